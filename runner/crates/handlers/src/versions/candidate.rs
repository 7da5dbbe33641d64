//! Names the files of candidates. `charge.next.wasm` is a new version of `charge.wasm`, and runs only the jobs that a
//! canary routes to it (see `canary`). A candidate without its own manifest uses that of the stable version.

use std::path::{Path, PathBuf};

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
