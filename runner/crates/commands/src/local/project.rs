//! Builds the project of a handler, and finds its modules.
//!
//! A project is a Rust crate or workspace (`Cargo.toml`), an npm project (`package.json` with `scripts.build`), or has
//! a script `build.sh`. A directory with `.sql` handlers or webhooks is a project that needs no build.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use hourhand_handlers::is_webhook;
use hourhand_sandbox::HandlerFileFormat;
use serde_json::Value;

pub use self::stop::BuildCanceller;
use self::stop::wait_and_reap;
use super::cargo::{BuildPurpose, CargoWorkspace};
use super::load::ModuleAndManifestPaths;

mod rust;
mod stop;

/// Directories in which npm projects and scripts leave their modules.
const OUTPUT_DIRS: [&str; 3] = ["", "dist", "build"];
/// Describes a project directory, for error messages.
pub const PROJECT_DESCRIPTION: &str = "a directory with a Cargo.toml, a package.json with a build script, or a build.sh, or with NAME.sql and NAME.toml, or with a NAME.toml that has [webhook]";

/// Builds call `handler snapshot` of this binary. It is read once: after an upgrade, Linux appends "(deleted)".
static BINARY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| crate::binary::launcher().or_else(|| std::env::current_exe().ok()));

/// How a project is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BuildTool {
    Cargo,
    Npm,
    Script,
    /// `.sql` handlers and webhooks are only copied.
    Copy,
}

/// A directory that can be built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandlerProject {
    /// The directory.
    pub dir: PathBuf,
    tool: BuildTool,
}

/// Why a build failed.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The tool ran and failed.
    #[error("{tool} failed ({status}): see its output above")]
    Failed {
        /// The tool.
        tool: String,
        /// Its exit status.
        status: std::process::ExitStatus,
    },
    /// The build of an npm project failed, and its packages are not installed.
    #[error("npm failed, and {0} has no node_modules: run `npm ci` there")]
    NotInstalled(String),
    /// The tool could not start.
    #[error("cannot run {tool}: {error}")]
    NoTool {
        /// The tool.
        tool: String,
        /// The error.
        error: std::io::Error,
    },
    /// The build made no module.
    #[error("{0}")]
    NoModule(String),
    /// Cargo failed for a reason outside the user's code, or its output can't be used.
    #[error("{0}")]
    Cargo(String),
    /// The manifests of a crate are invalid, or don't fit its module.
    #[error("{0}")]
    Manifests(String),
    /// The build was stopped.
    #[error("the build was stopped")]
    Stopped,
}

impl HandlerProject {
    /// The project in this directory, if there is one.
    pub fn find(dir: &Path) -> Option<Self> {
        let tool = if dir.join("Cargo.toml").is_file() {
            BuildTool::Cargo
        } else if has_npm_build(dir) {
            BuildTool::Npm
        } else if dir.join("build.sh").is_file() {
            BuildTool::Script
        } else if !native_handlers_in(dir).is_empty() {
            BuildTool::Copy
        } else {
            return None;
        };
        Some(Self {
            dir: dir.to_owned(),
            tool,
        })
    }

    /// Whether cargo builds it.
    pub fn is_rust(&self) -> bool {
        self.tool == BuildTool::Cargo
    }

    /// Whether all its handlers are webhooks.
    pub fn is_webhook(&self) -> bool {
        self.tool == BuildTool::Copy
            && native_handlers_in(&self.dir)
                .iter()
                .all(|artifact| artifact.module.extension() == Some("toml".as_ref()))
    }

    /// Its workspace, if it is in Rust. If cargo can't read that, the build reports why.
    pub fn cargo_workspace(&self) -> Option<CargoWorkspace> {
        match self.tool {
            BuildTool::Cargo => CargoWorkspace::read(&self.dir).ok(),
            BuildTool::Npm | BuildTool::Script | BuildTool::Copy => None,
        }
    }

    /// Its name in messages.
    pub fn name(&self) -> String {
        let dir = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        dir.file_name().map_or_else(
            || dir.display().to_string(),
            |name| name.to_string_lossy().into_owned(),
        )
    }

    /// The name of its build tool in messages.
    pub fn tool_name(&self) -> &'static str {
        match self.tool {
            BuildTool::Cargo => "cargo",
            BuildTool::Npm => "npm",
            BuildTool::Script => "build.sh",
            BuildTool::Copy => "no compiler",
        }
    }

    /// Builds the project and returns its modules. The tool's output goes to stderr.
    ///
    /// # Errors
    /// [`BuildError`].
    pub fn build(
        &self,
        purpose: BuildPurpose,
        canceller: &BuildCanceller,
    ) -> Result<Vec<ModuleAndManifestPaths>, BuildError> {
        let artifacts = match self.tool {
            BuildTool::Cargo => self.build_with_cargo(purpose, canceller)?,
            BuildTool::Npm => self.build_with_script(
                canceller,
                Command::new("npm").args(["run", "--silent", "build"]),
            )?,
            BuildTool::Script => {
                self.build_with_script(canceller, Command::new("sh").arg("build.sh"))?
            }
            BuildTool::Copy => native_handlers_in(&self.dir),
        };
        if artifacts.is_empty() {
            return Err(BuildError::NoModule(self.no_module_message()));
        }
        Ok(artifacts)
    }

    fn no_module_message(&self) -> String {
        match self.tool {
            BuildTool::Cargo => format!(
                "{}: the build made no module: the crate needs crate-type = [\"cdylib\"], or must be a program. \
                 To add handlers to an application, run `hourhand handler new NAME --member`",
                self.dir.display()
            ),
            BuildTool::Npm | BuildTool::Script => {
                format!(
                    "{}: no *.wasm in it, nor in its dist or build",
                    self.dir.display()
                )
            }
            BuildTool::Copy => {
                format!(
                    "{}: no NAME.sql with a NAME.toml in it, and no webhook",
                    self.dir.display()
                )
            }
        }
    }

    fn build_with_script(
        &self,
        canceller: &BuildCanceller,
        command: &mut Command,
    ) -> Result<Vec<ModuleAndManifestPaths>, BuildError> {
        // stdout is for the answer of this command.
        command.stdout(std::io::stderr());
        command.envs(BINARY.iter().map(|binary| ("HOURHAND_BIN", binary)));

        let lacks_packages = self.tool == BuildTool::Npm && !self.dir.join("node_modules").exists();
        match self.run_tool(canceller, command, |_| {}) {
            Err(BuildError::Failed { .. }) if lacks_packages => {
                Err(BuildError::NotInstalled(self.name()))
            }
            result => result.map(|()| self.output_modules()),
        }
    }

    fn run_tool(
        &self,
        canceller: &BuildCanceller,
        command: &mut Command,
        while_running: impl FnOnce(&mut Child),
    ) -> Result<(), BuildError> {
        let tool = command.get_program().to_string_lossy().into_owned();
        let cannot_run = |error| BuildError::NoTool {
            tool: tool.clone(),
            error,
        };

        command.current_dir(&self.dir).stdin(Stdio::null());
        let Some(mut child) = canceller.spawn(command).map_err(cannot_run)? else {
            return Err(BuildError::Stopped);
        };
        while_running(&mut child);
        let status = wait_and_reap(&mut child, canceller).map_err(cannot_run)?;

        if canceller.is_cancelled() {
            return Err(BuildError::Stopped);
        }
        if !status.success() {
            return Err(BuildError::Failed { tool, status });
        }
        Ok(())
    }

    fn output_modules(&self) -> Vec<ModuleAndManifestPaths> {
        OUTPUT_DIRS
            .iter()
            .flat_map(|output_dir| {
                modules_in(
                    HandlerFileFormat::Wasm,
                    &self.dir.join(output_dir),
                    &self.dir,
                )
            })
            .collect()
    }
}

fn has_npm_build(dir: &Path) -> bool {
    let text = std::fs::read(dir.join("package.json")).ok();
    let package = text.and_then(|text| serde_json::from_slice::<Value>(&text).ok());
    package.is_some_and(|package| package["scripts"]["build"].is_string())
}

/// The `.sql` files in `dir` that have a manifest, and the webhooks. Other files, such as a schema, are no handlers.
fn native_handlers_in(dir: &Path) -> Vec<ModuleAndManifestPaths> {
    let scripts = modules_in(HandlerFileFormat::Sql, dir, dir)
        .into_iter()
        .filter(|artifact| artifact.manifest.is_some());
    let webhooks = modules_in(HandlerFileFormat::Webhook, dir, dir)
        .into_iter()
        .filter(|artifact| is_webhook(&artifact.module));
    scripts.chain(webhooks).collect()
}

/// The modules in `dir`, with their manifests in `manifest_dir`.
fn modules_in(
    format: HandlerFileFormat,
    dir: &Path,
    manifest_dir: &Path,
) -> Vec<ModuleAndManifestPaths> {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return Vec::new();
    };

    let files = entries.filter_map(|entry| Some(entry.ok()?.path()));
    let is_module =
        |file: &PathBuf| HandlerFileFormat::from_path(file) == Some(format) && file.is_file();
    let mut modules: Vec<ModuleAndManifestPaths> = files
        .filter(is_module)
        .map(|module| ModuleAndManifestPaths::with_manifest_in(module, manifest_dir))
        .collect();
    modules.sort();
    modules
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_build_tool_is_detected_from_the_files() {
        let dir = tempfile::tempdir().expect("a folder");
        let tool = || HandlerProject::find(dir.path()).map(|project| project.tool);
        let write =
            |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("a file");
        assert_eq!(tool(), None);
        write("build.sh", "");
        assert_eq!(tool(), Some(BuildTool::Script));
        write("package.json", "{\"scripts\":{\"test\":\"x\"}}");
        assert_eq!(tool(), Some(BuildTool::Script), "it has no build script");
        write("package.json", "{\"scripts\":{\"build\":\"x\"}}");
        assert_eq!(tool(), Some(BuildTool::Npm));
        write("Cargo.toml", "");
        assert_eq!(tool(), Some(BuildTool::Cargo));
    }

    #[test]
    fn stopping_a_build_kills_its_child_processes() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::write(
            dir.path().join("build.sh"),
            "sleep 1000 & echo $! > child\nwait\n",
        )
        .expect("a script");
        let project = HandlerProject::find(dir.path()).expect("a project");
        let canceller = BuildCanceller::default();
        let building = {
            let canceller = canceller.clone();
            std::thread::spawn(move || project.build(BuildPurpose::Release, &canceller))
        };
        let child: i32 = loop {
            let text = fs::read_to_string(dir.path().join("child")).unwrap_or_default();
            match text.strip_suffix('\n') {
                Some(pid) => break pid.parse().expect("a pid"),
                None => std::thread::sleep(std::time::Duration::from_millis(5)),
            }
        };
        canceller.cancel();
        let ended = building.join().expect("no panic");
        assert!(matches!(ended, Err(BuildError::Stopped)), "{ended:?}");
        // The child is an orphan now, so init reaps it. Waits until it is gone or a zombie.
        let stat = PathBuf::from(format!("/proc/{child}/stat"));
        while fs::read_to_string(&stat).is_ok_and(|stat| !stat.contains(") Z ")) {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        let again = HandlerProject::find(dir.path())
            .expect("a project")
            .build(BuildPurpose::Release, &canceller);
        assert!(matches!(again, Err(BuildError::Stopped)), "{again:?}");
    }
}
