//! Reports a damaged file of the cache or the state directory, so that it doesn't count as missing in silence.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use hourhand_core::troubles::RunnerProblemKind;
use serde::de::DeserializeOwned;

/// Logs a file that the runner replaces or deletes, and records a problem until the next restart. `loss` says what the runner
/// no longer knows.
pub fn report(path: &Path, loss: &str) {
    tracing::warn!(file = %path.display(), effect = loss, "damaged file");

    let error = format!("{loss}. A restart ends this problem");
    RunnerProblemKind::DamagedFile.begin(&path.display().to_string(), error);
}

/// Reads a JSON file; `None` if there is none. A damaged one is [reported](report) and deleted.
pub fn read_json_or_report<T: DeserializeOwned>(path: &Path, loss: &str) -> Option<T> {
    let value = match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).ok(),
        // A directory that the runner can't use has a problem of its own.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
            ) =>
        {
            return None;
        }
        Err(_) => None,
    };

    if value.is_none() {
        report(path, loss);
        let _ = fs::remove_file(path);
    }
    value
}
