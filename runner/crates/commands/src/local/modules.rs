//! Finds the modules and manifests that a command's argument means.

use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::ActionError;

use super::cargo::{BuildPurpose, CargoWorkspace};
use super::load::ModuleAndManifestPaths;
use super::project::{BuildCanceller, BuildError, HandlerProject, PROJECT_DESCRIPTION};

/// The modules of a project after its build, or else the module in this file. Each comes once for each of its manifests.
///
/// # Errors
/// When a directory is no project, or its build fails.
pub fn build_or_find(
    path: &Path,
    purpose: BuildPurpose,
) -> Result<Vec<ModuleAndManifestPaths>, ActionError> {
    if !path.is_dir() {
        return with_its_manifests(path);
    }

    let Some(project) = HandlerProject::find(&enclosing_project(path)) else {
        return Err(ActionError::usage(format!(
            "{}: expected a module, or {PROJECT_DESCRIPTION}",
            path.display()
        )));
    };
    project
        .build(purpose, &BuildCanceller::default())
        .map_err(|error| match error {
            BuildError::NoTool { .. } | BuildError::NoModule(_) | BuildError::Manifests(_) => {
                ActionError::usage(error.to_string())
            }
            BuildError::Failed { .. }
            | BuildError::Cargo(_)
            | BuildError::NotInstalled(_)
            | BuildError::Stopped => ActionError::failed(error.to_string()),
        })
}

/// As for cargo, a working directory inside a crate means that crate, unless it is a project itself. Other paths stay.
pub fn enclosing_project(path: &Path) -> PathBuf {
    if path == Path::new(".")
        && HandlerProject::find(path).is_none()
        && let Ok(working_dir) = std::env::current_dir()
        && let Some(crate_dir) = working_dir
            .ancestors()
            .find(|dir| dir.join("Cargo.toml").is_file())
    {
        return crate_dir.to_owned();
    }
    path.to_owned()
}

/// A module with the manifest next to it. If there is none, and cargo has built the module, it gets those of its crate.
///
/// # Errors
/// When the manifests of its crate don't fit the module.
pub fn with_its_manifests(module: &Path) -> Result<Vec<ModuleAndManifestPaths>, ActionError> {
    let dir = module.parent().unwrap_or(Path::new(""));
    let alone = ModuleAndManifestPaths::with_manifest_in(module.to_owned(), dir);
    if alone.manifest.is_some() {
        return Ok(vec![alone]);
    }

    // The target directory may lie outside the workspace.
    for start in [dir, Path::new(".")] {
        if let Some(workspace) = CargoWorkspace::around(start)
            && let Some(package) = workspace.package_of_module(module)
        {
            return package.with_manifests(module).map_err(ActionError::usage);
        }
    }
    Ok(vec![alone])
}
