//! A crate with a directory of manifests. Its module is installed under the name of each, so each has its own grants and versions.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use hourhand_core::names::Name;
use hourhand_handlers::kinds_if_placed_at;
use hourhand_sandbox::read_handler_metadata;

use crate::local::load::ModuleAndManifestPaths;

/// The module with each manifest in `dir`. Fails unless each of its kinds belongs to exactly one.
pub(super) fn pair_with_each(
    module: &Path,
    dir: &Path,
) -> Result<Vec<ModuleAndManifestPaths>, String> {
    let in_dir = |problem: String| format!("{}: {problem}", dir.display());
    let in_module = |problem: String| format!("{}: {problem}", module.display());

    let manifests = list_manifests(dir)
        .map_err(|error| in_dir(format!("cannot read the manifests: {error}")))?;
    let bytes = fs::read(module).map_err(|error| in_module(error.to_string()))?;
    let handlers = read_handler_metadata(&bytes).map_err(|error| in_module(error.to_string()))?;

    let mut pairs = Vec::new();
    let mut claims = Vec::new();
    for manifest in manifests {
        let pair = ModuleAndManifestPaths {
            module: module.to_owned(),
            name: manifest
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
            manifest: Some(manifest),
        };

        let kinds = kinds_if_placed_at(&pair.path_next_to_manifest(), &bytes).map_err(in_dir)?;
        claims.push((format!("{}.toml", pair.name), kinds));
        pairs.push(pair);
    }

    for handler in handlers {
        check_one_claim(&handler.kind, &claims).map_err(in_dir)?;
    }
    Ok(pairs)
}

pub(super) fn list_manifests(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut manifests = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".toml") && !name.starts_with('.') {
            manifests.push(dir.join(name));
        }
    }

    manifests.sort();
    Ok(manifests)
}

/// `claims` has the file name and the kinds of each manifest.
fn check_one_claim(kind: &Name, claims: &[(String, Vec<Name>)]) -> Result<(), String> {
    let claiming = claims.iter().filter(|(_, kinds)| kinds.contains(kind));
    let files: Vec<&str> = claiming.map(|(file, _)| file.as_str()).collect();

    match files.len() {
        1 => Ok(()),
        0 => Err(format!(
            "expected one manifest for the kind {kind}, got none: add it to `kinds` in a manifest"
        )),
        _ => Err(format!(
            "expected one manifest for the kind {kind}, got {}: give each a list of `kinds`, and name it in only one",
            files.join(" and ")
        )),
    }
}
