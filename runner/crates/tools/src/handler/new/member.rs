//! `handler new --member`: what a workspace needs for a crate of handlers. The application's own profiles and flags stay as they are.

use std::path::{Component, Path, PathBuf};

use hourhand_admin::operate::exit::ActionError;
use hourhand_commands::local::cargo::{
    CargoDependency, CargoWorkspace, HANDLER_PROFILE, WasmTarget,
};
use hourhand_commands::print::output::print_note;
use toml_edit::InlineTable;

use super::template::POSTGRES_FLAGS;
use crate::cargo_files::CargoFile;
use crate::new_files::CreatedFilesGuard;
use crate::rust_sdk::{RUST_SDK_DIR, is_sdk_dir, rust_sdk_files};

/// The value after `hourhand-sdk = ` in the member's Cargo.toml.
pub(crate) const SDK_DEPENDENCY: &str = r#"{ workspace = true, features = ["log"] }"#;

const PROFILE: &str = include_str!("../../../templates/member/profile.toml.txt");
const WASM_FLAGS: &str = include_str!("../../../templates/rust/flags.toml.txt");

/// The changes at the root of the workspace.
pub(crate) struct WorkspaceChanges {
    root: PathBuf,
    manifest: CargoFile,
    config: CargoFile,
    needs_sdk_copy: bool,
}

impl WorkspaceChanges {
    /// The changes for a new crate of this name in `dir`. Nothing is written yet.
    pub(crate) fn plan(
        crate_name: &str,
        dir: &Path,
        target: WasmTarget,
    ) -> Result<Self, ActionError> {
        let (workspace, member_path) = locate_member(dir)?;
        check_is_free(&workspace, crate_name, &member_path)?;

        let mut manifest = CargoFile::root_manifest(&workspace.root)?;
        if manifest.get(&["workspace"]).is_none() {
            print_note(
                "the package becomes a workspace: add any independent crates below it to `exclude` in its Cargo.toml",
            );
        }
        manifest.add_member(&member_path);
        if manifest.get(&["profile", HANDLER_PROFILE]).is_none() {
            manifest.append(PROFILE);
        }

        let has_sdk_copy = is_sdk_dir(&workspace.root.join(RUST_SDK_DIR));
        let mut needs_sdk_copy = false;
        if manifest
            .get(&["workspace", "dependencies", "hourhand-sdk"])
            .is_none()
        {
            let mut dependencies = workspace
                .packages
                .iter()
                .flat_map(|package| &package.dependencies);
            let source_in_use =
                dependencies.find_map(|dependency| sdk_source(dependency, &workspace.root));
            needs_sdk_copy = source_in_use.is_none() && !has_sdk_copy;

            let source =
                source_in_use.unwrap_or_else(|| InlineTable::from_iter([("path", RUST_SDK_DIR)]));
            manifest.add_workspace_dependency("hourhand-sdk", source.into());
        }
        if has_sdk_copy || needs_sdk_copy {
            manifest.exclude_sdk();
        }

        Ok(Self {
            config: config_with_wasm_flags(&workspace.root, target)?,
            root: workspace.root,
            manifest,
            needs_sdk_copy,
        })
    }

    /// Also adds a member for job types, which needs `hourhand-jobs` from the same source as the SDK.
    pub(crate) fn with_types_crate(mut self, name: &str) -> Result<Self, ActionError> {
        let workspace = CargoWorkspace::read(&self.root).map_err(ActionError::usage)?;
        check_is_free(&workspace, name, name)?;
        self.manifest.add_member(name);

        let dependency = |name| self.manifest.get(&["workspace", "dependencies", name]);
        if dependency("hourhand-jobs").is_none()
            && let Some(mut source) = dependency("hourhand-sdk")
                .and_then(|sdk| sdk.as_inline_table())
                .cloned()
        {
            source.remove("features");
            if let Some(path) = source.get_mut("path") {
                *path = format!("{}/jobs", path.as_str().unwrap_or_default()).into();
            }
            source.fmt();
            self.manifest
                .add_workspace_dependency("hourhand-jobs", source.into());
        }
        Ok(self)
    }

    /// Returns the paths that it has written.
    pub(crate) fn apply(self) -> Result<Vec<PathBuf>, ActionError> {
        let mut written = Vec::new();
        let mut sdk_files = Vec::new();
        if self.needs_sdk_copy {
            sdk_files = rust_sdk_files();
            written.push(self.root.join(RUST_SDK_DIR));
        }
        let sdk_copy = CreatedFilesGuard::write(&self.root, &sdk_files)?;

        // The manifest comes last, because it must not name a member whose files are removed after an error.
        for file in [self.config, self.manifest] {
            if file.save()? {
                written.push(file.path);
            }
        }
        sdk_copy.keep();
        Ok(written)
    }
}

/// The workspace around `dir`, which needn't exist, and the path from its root to `dir`.
fn locate_member(dir: &Path) -> Result<(CargoWorkspace, String), ActionError> {
    let invalid = |problem: String| ActionError::usage(format!("--member: {problem}"));
    let absolute = std::path::absolute(dir).map_err(|error| invalid(error.to_string()))?;

    let mut resolved = PathBuf::new();
    let mut existing = PathBuf::new();
    for component in absolute.components() {
        match component {
            Component::ParentDir => _ = resolved.pop(),
            _ => resolved.push(component),
        }
        if let Ok(real) = resolved.canonicalize() {
            resolved.clone_from(&real);
            existing = real;
        }
    }

    let workspace = CargoWorkspace::read(&existing).map_err(invalid)?;
    match resolved.strip_prefix(&workspace.root) {
        Ok(path) => Ok((workspace, path.display().to_string())),
        Err(_) => Err(invalid(format!(
            "expected a directory in {}",
            workspace.root.display()
        ))),
    }
}

fn check_is_free(
    workspace: &CargoWorkspace,
    crate_name: &str,
    member_path: &str,
) -> Result<(), ActionError> {
    if workspace
        .packages
        .iter()
        .any(|package| package.name.replace('-', "_") == crate_name)
    {
        return Err(ActionError::conflict(format!(
            "the workspace has a crate {crate_name} already: choose another name"
        )));
    }
    if ["handlers", RUST_SDK_DIR].contains(&member_path) {
        return Err(ActionError::usage(format!(
            "Hourhand uses the {member_path} directory itself: choose another name, such as jobs"
        )));
    }
    Ok(())
}

/// Where the SDK must come from to share its `Job` trait with this dependency, if that is one of Hourhand's crates.
fn sdk_source(dependency: &CargoDependency, root: &Path) -> Option<InlineTable> {
    let sdk_dir = match dependency.name.as_str() {
        "hourhand-sdk" => dependency.path.as_deref(),
        "hourhand-jobs" => dependency.path.as_deref().and_then(Path::parent),
        _ => return None,
    };
    if let Some(dir) = sdk_dir {
        return Some(InlineTable::from_iter([(
            "path",
            relative_path(root, dir)?,
        )]));
    }

    let mut url = url::Url::parse(dependency.source.as_ref()?.strip_prefix("git+")?).ok()?;
    let reference: Vec<(String, String)> = url.query_pairs().into_owned().collect();
    url.set_query(None);

    let mut source = InlineTable::from_iter([("git", url.as_str())]);
    source.extend(reference);
    Some(source)
}

fn relative_path(from: &Path, to: &Path) -> Option<String> {
    let (levels_up, shared) = from
        .ancestors()
        .enumerate()
        .find(|(_, dir)| to.starts_with(dir))?;
    Some("../".repeat(levels_up) + to.strip_prefix(shared).ok()?.to_str()?)
}

fn config_with_wasm_flags(root: &Path, target: WasmTarget) -> Result<CargoFile, ActionError> {
    let flags = match target {
        WasmTarget::Preview1 => WASM_FLAGS,
        WasmTarget::Preview2 => POSTGRES_FLAGS,
    };
    let target = target.name();

    let mut config = CargoFile::config(root)?;
    match config.get(&["target", target]) {
        None => config.append(flags),
        Some(own) if own.to_string().contains("stack-size") => {}
        Some(_) => print_note(&format!(
            "{} has its own settings for {target}, which stay. Handlers run faster with these:\n{flags}",
            config.path.display()
        )),
    }
    Ok(config)
}
