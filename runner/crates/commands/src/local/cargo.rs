//! A user's Cargo workspace, as `cargo metadata` describes it: which crates are handlers, and how to build them.

mod build;
mod failure;
mod manifests;
mod package;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde::de::DeserializeOwned;

pub use self::build::{BuildPurpose, WasmTarget};
pub use self::package::{CargoDependency, CargoPackage};

/// The profile of handlers in an application's workspace. A project of nothing but handlers may use `release`.
pub const HANDLER_PROFILE: &str = "hourhand";

/// A workspace, or a package that is in none.
#[derive(Debug, Deserialize)]
pub struct CargoWorkspace {
    /// Its directory, as an absolute path.
    #[serde(rename = "workspace_root")]
    pub root: PathBuf,
    /// Its members.
    pub packages: Vec<CargoPackage>,
    /// The ids of the members that a plain `cargo build` in `dir` builds.
    workspace_default_members: Vec<String>,
    target_directory: PathBuf,
    /// The directory from which it was read.
    #[serde(skip)]
    dir: PathBuf,
}

impl CargoWorkspace {
    /// The workspace that `dir` is in. This needs no network, and writes no lock file.
    ///
    /// # Errors
    /// When cargo is missing, or finds no valid Cargo.toml.
    pub fn read(dir: &Path) -> Result<Self, String> {
        let dir = dir
            .canonicalize()
            .map_err(|error| format!("{}: {error}", dir.display()))?;
        let workspace = query(&dir, &["metadata", "--no-deps", "--format-version=1"])?;
        Ok(Self { dir, ..workspace })
    }

    /// Like [`read`](Self::read), for a directory that may have nothing to do with Rust. Cargo doesn't run there.
    pub fn around(dir: &Path) -> Option<Self> {
        let dir = std::path::absolute(dir).ok()?;
        let package_dir = dir
            .ancestors()
            .find(|dir| dir.join("Cargo.toml").is_file())?;
        Self::read(package_dir).ok()
    }

    /// Whether a member has `[package.metadata.hourhand]`, which `handler new --member` writes.
    pub fn has_marked_crate(&self) -> bool {
        self.packages.iter().any(CargoPackage::is_marked)
    }

    /// The handler crates in or below the directory, or else all of the workspace.
    ///
    /// `None` for a project of nothing but handlers. There, each program that `cargo build` makes is a handler too.
    pub fn handler_crates(&self) -> Option<Vec<&CargoPackage>> {
        let has_only_handlers = self.default_members().any(CargoPackage::makes_module)
            && !self.default_members().any(CargoPackage::is_application)
            && !self.has_marked_crate();
        if has_only_handlers {
            return None;
        }

        let handlers = self.packages.iter().filter(|package| package.is_handler());
        let (below, others): (Vec<_>, Vec<_>) =
            handlers.partition(|package| package.dir().starts_with(&self.dir));
        Some(if below.is_empty() { others } else { below })
    }

    /// The members that a build of the handlers begins with.
    pub(super) fn built_crates(&self) -> Vec<&CargoPackage> {
        self.handler_crates()
            .unwrap_or_else(|| self.default_members().collect())
    }

    fn default_members(&self) -> impl Iterator<Item = &CargoPackage> {
        self.packages
            .iter()
            .filter(|package| self.workspace_default_members.contains(&package.id))
    }

    /// The member from which cargo has built this file.
    pub(super) fn package_of_module(&self, module: &Path) -> Option<&CargoPackage> {
        let target_dir = self.target_directory.canonicalize().ok()?;
        if !module.canonicalize().ok()?.starts_with(target_dir) {
            return None;
        }

        self.packages.iter().find(|package| package.builds(module))
    }

    /// The files and directories whose changes need another build. In an application, that excludes its own code.
    pub fn sources(&self) -> BTreeSet<PathBuf> {
        let mut sources = BTreeSet::new();
        for package in self.built_crates() {
            self.add_with_path_dependencies(package.dir(), &mut sources);
        }
        for dir in self.patch_dirs() {
            self.add_with_path_dependencies(&dir, &mut sources);
        }

        if self.handler_crates().is_none() {
            sources.insert(self.dir.clone());
        }
        sources.extend(["Cargo.toml", "Cargo.lock", ".cargo"].map(|name| self.root.join(name)));

        let mut included = self.files_in_dep_info();
        included.retain(|file| {
            !file.starts_with(&self.target_directory)
                && !sources.iter().any(|dir| file.starts_with(dir))
        });
        sources.extend(included);
        sources
    }

    /// The sources in cargo's dep-info files, which are the only record of the paths of `include_str!`.
    fn files_in_dep_info(&self) -> Vec<PathBuf> {
        let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let target_dirs = WasmTarget::ALL.map(|target| self.target_directory.join(target.name()));
        let lists = target_dirs
            .iter()
            .flat_map(|dir| entries(dir))
            .flat_map(|dir| entries(&dir.path()))
            .map(|entry| entry.path())
            .filter(|file| file.extension() == Some("d".as_ref()));

        let mut files = Vec::new();
        for text in lists.flat_map(std::fs::read_to_string) {
            // Make's syntax: `MODULE: FILE FILE`, where a backslash escapes a space.
            let text = text.replace("\\ ", "\0");
            let paths = text
                .split_whitespace()
                .skip(1)
                .map(|path| path.replace('\0', " "));
            files.extend(paths.flat_map(|path| self.root.join(path).canonicalize()));
        }
        files
    }

    fn add_with_path_dependencies(&self, dir: &Path, dirs: &mut BTreeSet<PathBuf>) {
        if !dirs.insert(dir.to_owned()) {
            return;
        }

        // Only its own workspace lists the dependencies of a crate that is no member.
        let is_member = self.packages.iter().any(|package| package.dir() == dir);
        let other = if is_member {
            None
        } else {
            Self::read(dir).ok()
        };
        let workspace = other.as_ref().unwrap_or(self);

        let package = workspace
            .packages
            .iter()
            .find(|package| package.dir() == dir);
        for dependency in package
            .into_iter()
            .flat_map(CargoPackage::path_dependencies)
        {
            workspace.add_with_path_dependencies(dependency, dirs);
        }
    }

    /// The directories that `[patch]` puts in the place of other sources.
    fn patch_dirs(&self) -> Vec<PathBuf> {
        let patches_by_source = self.root_table("patch").unwrap_or_default();
        let patches = patches_by_source
            .values()
            .filter_map(toml::Value::as_table)
            .flat_map(toml::Table::values);
        let paths = patches.filter_map(|patch| patch.get("path")?.as_str());
        paths
            .filter_map(|path| self.root.join(path).canonicalize().ok())
            .collect()
    }

    /// A table of the root's Cargo.toml that `cargo metadata` doesn't print.
    fn root_table(&self, name: &str) -> Option<toml::Table> {
        let text = std::fs::read_to_string(self.root.join("Cargo.toml")).ok()?;
        let manifest: toml::Table = toml::from_str(&text).ok()?;
        manifest.get(name)?.as_table().cloned()
    }
}

/// Runs a subcommand that prints JSON.
fn query<T: DeserializeOwned>(dir: &Path, args: &[&str]) -> Result<T, String> {
    let output = cargo()
        .args(args)
        .current_dir(dir)
        .stdin(Stdio::null())
        .output();
    let output = output.map_err(|error| format!("cannot run cargo: {error}"))?;

    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(format!(
            "cargo: {}",
            message.trim().trim_start_matches("error: ")
        ));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("cannot read the output of cargo: {error}"))
}

fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn package(name: &str) -> Value {
        let (kind, dependency) = match name {
            "server" => ("bin", "tokio"),
            "client" => ("bin", "hourhand-jobs"),
            "types" => ("lib", "hourhand-jobs"),
            "jobs" | "marked" => ("cdylib", "hourhand-sdk"),
            _ => ("bin", "serde"),
        };
        json!({
            "id": name, "name": name, "manifest_path": format!("/{name}/Cargo.toml"),
            "targets": [{"name": name, "kind": [kind]}],
            "dependencies": [{"name": dependency, "features": ["full"], "optional": false}],
            "metadata": (name == "marked").then(|| json!({"hourhand": {}})),
        })
    }

    #[test]
    fn an_application_is_left_out_and_a_project_of_handlers_is_built_whole() {
        for (members, dir, expected) in [
            ("jobs plain types", "", None),
            ("jobs plain server", "plain", None),
            ("jobs server types", "", Some("jobs")),
            ("jobs client types", "client", Some("jobs")),
            ("jobs server types", "types", Some("jobs")),
            ("jobs marked plain", "", Some("jobs marked")),
            ("jobs marked plain", "jobs", Some("jobs")),
            ("server", "", Some("")),
        ] {
            let default_members = if dir.is_empty() { members } else { dir };
            let mut workspace: CargoWorkspace = serde_json::from_value(json!({
                "workspace_root": "/", "target_directory": "/target",
                "packages": Vec::from_iter(members.split(' ').map(package)),
                "workspace_default_members": Vec::from_iter(default_members.split(' ')),
            }))
            .expect("a workspace");
            workspace.dir = Path::new("/").join(dir);

            let names = |crates: Vec<&CargoPackage>| {
                Vec::from_iter(crates.iter().map(|it| it.name.as_str())).join(" ")
            };
            assert_eq!(
                workspace.handler_crates().map(names).as_deref(),
                expected,
                "{members} in /{dir}"
            );
        }
    }
}
