//! Builds a project with cargo, and finds the modules of its members.

use std::fs;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use hourhand_sandbox::mark_development_build;
use serde::Deserialize;

use super::{BuildCanceller, BuildError, HandlerProject, ModuleAndManifestPaths};
use crate::local::cargo::{BuildPurpose, CargoPackage, CargoWorkspace, WasmTarget};

/// A line of cargo's JSON about a crate that it has built.
#[derive(Deserialize)]
struct CargoArtifact {
    package_id: String,
    filenames: Vec<PathBuf>,
}

impl HandlerProject {
    pub(super) fn build_with_cargo(
        &self,
        purpose: BuildPurpose,
        canceller: &BuildCanceller,
    ) -> Result<Vec<ModuleAndManifestPaths>, BuildError> {
        let workspace = CargoWorkspace::read(&self.dir).map_err(BuildError::Cargo)?;
        for package in workspace.built_crates() {
            package.check_manifests().map_err(BuildError::Manifests)?;
        }

        let crates = workspace.built_crates();
        let is_application = workspace.handler_crates().is_some();
        let has_driver = crates
            .iter()
            .any(|package| package.wasm_target() == WasmTarget::Preview2);

        let mut artifacts = Vec::new();
        if is_application || has_driver {
            // Each crate by itself. Otherwise cargo unifies their features, and a module depends on what is built with it.
            for package in crates
                .iter()
                .filter(|package| is_application || package.makes_module())
            {
                let mut built = self.run_cargo(&workspace, Some(package), purpose, canceller)?;
                built.retain(|artifact| artifact.package_id == package.id);
                artifacts.extend(built);
            }
        } else {
            artifacts = self.run_cargo(&workspace, None, purpose, canceller)?;
        }

        let mut handlers = Vec::new();
        for package in crates {
            for module in modules_of(package, &artifacts) {
                if is_application {
                    handlers.extend(
                        package
                            .with_manifests(module)
                            .map_err(BuildError::Manifests)?,
                    );
                } else {
                    handlers.push(ModuleAndManifestPaths::with_manifest_in(
                        module.clone(),
                        package.dir(),
                    ));
                }
            }
        }

        if purpose == BuildPurpose::Development {
            for handler in &mut handlers {
                handler.module = marked_copy(&handler.module).map_err(|error| {
                    BuildError::Cargo(format!("cannot copy {}: {error}", handler.module.display()))
                })?;
            }
        }
        handlers.sort();
        Ok(handlers)
    }

    /// Builds one crate, or else the default members.
    fn run_cargo(
        &self,
        workspace: &CargoWorkspace,
        package: Option<&CargoPackage>,
        purpose: BuildPurpose,
        canceller: &BuildCanceller,
    ) -> Result<Vec<CargoArtifact>, BuildError> {
        let target = package.map_or(WasmTarget::Preview1, CargoPackage::wasm_target);
        let mut command = workspace.build_command(purpose, target);
        command
            .args(package.map(CargoPackage::build_flags).unwrap_or_default())
            .arg("--message-format=json-render-diagnostics")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        if io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none() {
            command.arg("--color=always");
        }

        let mut artifacts = Vec::new();
        let mut output = String::new();
        let result = self.run_tool(canceller, &mut command, |child| {
            let (Some(stdout), Some(stderr)) = (child.stdout.take(), child.stderr.take()) else {
                return;
            };

            std::thread::scope(|scope| {
                scope.spawn(|| output = print_and_keep(stderr));

                // Other lines are about build scripts, or are their output.
                let lines = BufReader::new(stdout).lines().map_while(Result::ok);
                artifacts
                    .extend(lines.flat_map(|line| serde_json::from_str::<CargoArtifact>(&line)));
            });
        });

        if let Err(BuildError::Failed { .. }) = result
            && let Some(explanation) = workspace.explain_failure(&output, target)
        {
            return Err(BuildError::Cargo(explanation));
        }
        result.map(|()| artifacts)
    }
}

/// A dependency can make a module too, and may even lie in the project's directory.
fn modules_of<'a>(
    package: &'a CargoPackage,
    artifacts: &'a [CargoArtifact],
) -> impl Iterator<Item = &'a PathBuf> {
    artifacts
        .iter()
        .filter(|artifact| artifact.package_id == package.id)
        .flat_map(|artifact| &artifact.filenames)
        .filter(|file| file.extension() == Some("wasm".as_ref()))
}

/// Passes cargo's messages on to stderr as they come, and returns them all.
fn print_and_keep(messages: impl Read) -> String {
    let mut kept = String::new();
    for line in BufReader::new(messages).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line) + "\n";
        _ = io::stderr().write_all(line.as_bytes());
        kept += &line;
    }
    kept
}

/// Copies a module, and marks the copy as a development build. Cargo's own file must stay as it is.
fn marked_copy(module: &Path) -> io::Result<PathBuf> {
    let mut bytes = fs::read(module)?;
    mark_development_build(&mut bytes);

    let dir = module.with_file_name("marked");
    fs::create_dir_all(&dir)?;
    let copy = dir.join(module.file_name().unwrap_or_default());

    // `dev` and `handler test` may run at the same time.
    let mut staged = tempfile::NamedTempFile::new_in(&dir)?;
    staged.write_all(&bytes)?;
    staged.persist(&copy)?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_module_of_a_vendored_dependency_is_no_handler() {
        let package = json!({
            "id": "greet", "name": "greet", "manifest_path": "/greet/Cargo.toml",
            "dependencies": [], "targets": [], "metadata": null,
        });
        let artifacts = json!([
            {"package_id": "vendored", "filenames": ["/t/vendored.wasm"]},
            {"package_id": "greet", "filenames": ["/t/greet.wasm", "/t/libgreet.rlib"]},
        ]);
        let package = serde_json::from_value(package).expect("a package");
        let artifacts: Vec<_> = serde_json::from_value(artifacts).expect("artifacts");

        assert_eq!(
            Vec::from_iter(modules_of(&package, &artifacts)),
            [Path::new("/t/greet.wasm")]
        );
    }
}
