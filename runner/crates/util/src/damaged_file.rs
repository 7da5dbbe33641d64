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

/// Reads a JSON file; `None` if there is none, or if it is [reported](report).
pub fn read_json_or_discard<T: DeserializeOwned>(path: &Path, loss: &str) -> Option<T> {
    let bytes = match fs::read(path).map_err(|error| error.kind()) {
        Ok(bytes) => bytes,
        // A directory that the runner can't use has a problem of its own.
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied) => {
            return None;
        }
        // The error may pass, so the file stays.
        Err(_) => {
            report(path, loss);
            return None;
        }
    };

    let value = serde_json::from_slice(&bytes).ok();
    if value.is_none() {
        report(path, loss);
        let _ = fs::remove_file(path);
    }
    value
}
