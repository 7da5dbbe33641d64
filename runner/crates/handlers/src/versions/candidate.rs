//! Names the files of candidates. `charge.next.wasm` is a new version of `charge.wasm`, and runs only the jobs that a
//! canary routes to it (see `canary`). A candidate without its own manifest uses that of the stable version.

use std::path::{Path, PathBuf};

use hourhand_core::names::Name;

use crate::files::module_path;

/// The suffix of a candidate's file stem.
const CANDIDATE_SUFFIX: &str = ".next";

/// The file stem of the stable version; `None` if the module is not a candidate.
pub fn stable_stem(stem: &str) -> Option<&str> {
    stem.strip_suffix(CANDIDATE_SUFFIX)
        .filter(|stable| !stable.is_empty())
}

/// Whether this is the file stem of a candidate, such as `charge.next`.
pub(crate) fn is_candidate(stem: &str) -> bool {
    stable_stem(stem).is_some()
}

/// The file stem of a module's candidate.
pub(crate) fn candidate_stem(stable: &str) -> String {
    format!("{stable}{CANDIDATE_SUFFIX}")
}

/// The module file of the stable version; `None` if the module is not a candidate.
pub(crate) fn stable_path_of(path: &Path) -> Option<PathBuf> {
    let stem = path.file_stem()?.to_string_lossy();
    let stable = module_path::resolve_from_files(path.parent()?, stable_stem(&stem)?);
    if stable.exists() {
        return Some(stable);
    }

    // A missing stable file is expected in the candidate's format.
    Some(stable.with_extension(path.extension()?))
}

/// The name by which a module serves: that of its stable version, or its own.
pub fn served_stem(stem: &str) -> &str {
    stable_stem(stem).unwrap_or(stem)
}

/// The manifest of the module at `path`, which need not exist. A candidate without its own gets
/// that of the stable version.
pub(crate) fn manifest_path_of(path: &Path) -> PathBuf {
    let own = path.with_extension("toml");
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();

    match stable_stem(&stem) {
        Some(stable) if own.symlink_metadata().is_err() => {
            path.with_file_name(format!("{stable}.toml"))
        }
        _ => own,
    }
}

/// The message for a candidate whose stable version is missing, or serves none of its kinds.
pub(crate) fn missing_stable_message(path: &Path, kind: &Name) -> String {
    let stable = stable_path_of(path).unwrap_or_default();
    let name = stable.file_name().unwrap_or_default().to_string_lossy();

    if stable.exists() {
        format!("it is a candidate for {name}, which does not serve {kind}")
    } else {
        format!("it is a candidate for {name}, which is missing")
    }
}
