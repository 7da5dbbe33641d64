//! Tracks the manifest file of one entry: when to read it, and the result. Only [`read`] and [`manifest_beside`] do IO.
//!
//! A manifest is small, so the scan thread reads it directly. A change never waits for the compiler.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_util::problems::Problems;
use hourhand_util::text;

use super::pairing::FileState;
use super::problem::{Problem, UnreadablePath};
use super::when_to_load::{HOLD_BACK, LoadTiming, RESTLESS, RETRY, ReadPolicy};
use crate::files::scan::{FileId, PathState};
use crate::manifest::{self, MANIFEST_BYTES_MAX, Manifest};
use crate::versions::candidate::manifest_of;
use crate::versions::version::ParsedManifest;

/// The state of one manifest file.
#[derive(Debug)]
pub(crate) struct ManifestFile {
    timing: LoadTiming,
    /// The last manifest that was valid.
    good: Option<Arc<ParsedManifest>>,
    problem: Option<Problem>,
    /// The file is invalid but may still be being written, so the error is not reported yet.
    is_held: bool,
    unreadable: Option<UnreadablePath>,
}

/// The result of reading a manifest.
#[derive(Debug)]
pub(crate) enum ManifestRead {
    Good(Arc<ParsedManifest>),
    /// The manifest is invalid, for these reasons.
    Broken(String),
    Unreadable(String),
    /// It has changed since the scan.
    Changed,
}

impl ManifestFile {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self {
            timing: LoadTiming::new(now),
            good: None,
            problem: None,
            is_held: false,
            unreadable: None,
        }
    }

    /// The state of the manifest in the directory. It is `Ready` with `None` if there is no file.
    pub(crate) fn state(&self, now: Monotonic) -> FileState<Option<Arc<ParsedManifest>>> {
        if self.problem(now).is_some() {
            return FileState::Broken;
        }
        if self.unreadable.is_some() || self.timing.is_missing() || self.is_held {
            return FileState::Pending;
        }

        match self.timing.id {
            None => FileState::Ready(None, None),
            Some(fingerprint) if self.timing.read == Some(fingerprint) => {
                FileState::Ready(self.good.clone(), Some(fingerprint))
            }
            Some(_) => FileState::Pending,
        }
    }

    /// Why the newest contents are unreadable or invalid.
    pub(crate) fn problem(&self, now: Monotonic) -> Option<&Problem> {
        match &self.unreadable {
            Some(unreadable) => unreadable.problem(now),
            None => self.problem.as_ref(),
        }
    }

    pub(crate) fn keeps_the_start_waiting(&self, now: Monotonic) -> bool {
        matches!(self.state(now), FileState::Pending) && self.timing.unread_for(now) < RESTLESS
    }

    /// Applies what a scan saw of the manifest of the module at `path`.
    pub(crate) fn take_in(
        &mut self,
        path: &Path,
        scanned: &PathState,
        now: Monotonic,
        wall_ms: u64,
    ) {
        if let PathState::Unreadable(reason) = scanned {
            let path = manifest_of(path);
            self.unreadable
                .get_or_insert_with(|| UnreadablePath::new(&path, reason, now, wall_ms))
                .new_problem(now);
            return;
        }
        self.unreadable = None;

        if let PathState::File(fingerprint) = scanned {
            self.timing.is_there();
            if self.timing.id != Some(*fingerprint) {
                self.is_held = false;
                self.timing.changed(*fingerprint, now, wall_ms);
            }
        } else if self.timing.id.is_some() {
            let is_deleted = self.timing.is_deleted(now);
            if is_deleted {
                *self = Self::new(now);
            }
        }
    }

    /// Clears the error, so that the same contents are read again.
    pub(crate) fn try_again(&mut self) {
        if self.problem.take().is_some() {
            self.timing.forget();
        }
    }

    /// The fingerprint of the file, if a read is due now.
    pub(crate) fn due(&self, now: Monotonic) -> Option<FileId> {
        let fingerprint = self.timing.id?;
        if self.timing.read == Some(fingerprint) || self.timing.is_missing() {
            return None;
        }

        let policy = ReadPolicy {
            interval: RETRY,
            rereads_unchanged: true,
            reads_while_changing: true,
        };
        self.timing.is_due(policy, now).then_some(fingerprint)
    }

    /// Applies the result of a read.
    pub(crate) fn read(
        &mut self,
        fingerprint: FileId,
        read: ManifestRead,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.timing.tried(now);
        self.is_held = false;

        match read {
            ManifestRead::Good(manifest) => {
                self.good = Some(manifest);
                self.problem = None;
                self.timing.read = Some(fingerprint);
            }
            ManifestRead::Broken(_) if self.is_young(&fingerprint, now, wall_ms) => {
                self.is_held = true
            }
            ManifestRead::Broken(message) => {
                self.report(message, wall_ms);
                self.timing.read = Some(fingerprint);
            }
            ManifestRead::Unreadable(message) => self.report(message, wall_ms),
            ManifestRead::Changed => self.timing.not_tried(),
        }
    }

    /// Whether the file may still be being written. The modification time may be in the future, so this also checks when
    /// the change was seen and how long the file has kept changing.
    fn is_young(&self, fingerprint: &FileId, now: Monotonic, wall_ms: u64) -> bool {
        Duration::from_millis(fingerprint.age_ms(wall_ms)) < HOLD_BACK
            && now.duration_since(self.timing.changed_at) < HOLD_BACK
            && self.timing.unread_for(now) < RESTLESS
    }

    fn report(&mut self, message: String, since_ms: u64) {
        let is_new = self
            .problem
            .as_ref()
            .is_none_or(|previous| previous.message != message);
        if is_new {
            self.problem = Some(Problem::without_hash(message, since_ms));
        }
    }

    /// The time until this file needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        if let Some(wait) = self.timing.next_look_if_missing() {
            return Some(wait);
        }

        match &self.unreadable {
            Some(unreadable) => unreadable.next_check(now),
            None => self.timing.next_read(RETRY, now),
        }
    }
}

/// Reads the manifest of the module at `path`, if it is the one that the scan saw.
pub(crate) fn read(path: &Path, fingerprint: &FileId) -> ManifestRead {
    let path = manifest_of(path);
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    if fingerprint.len > MANIFEST_BYTES_MAX {
        let message = format!(
            "{file_name}: expected at most {MANIFEST_BYTES_MAX} bytes, got {}",
            fingerprint.len
        );
        return ManifestRead::Broken(message);
    }

    let text = match crate::files::read::unchanged(&path, fingerprint, FileId::eq) {
        Ok(Some(bytes)) => {
            text::decoded(&bytes).map_err(|message| format!("{file_name}: {message}"))
        }
        Ok(None) => return ManifestRead::Changed,
        // Deleted since the scan: the next scan sees that.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return ManifestRead::Changed,
        Err(error) => {
            return ManifestRead::Unreadable(format!("{file_name}: cannot be read: {error}"));
        }
    };

    match text.and_then(|text| parsed(&file_name, text).map_err(|problems| problems.to_string())) {
        Ok(parsed) => ManifestRead::Good(Arc::new(parsed)),
        Err(message) => ManifestRead::Broken(message),
    }
}

/// The manifest of the module at `path` as it is now, for commands that do not watch the directory. Blocking.
///
/// # Errors
/// All errors in the manifest, or why it can't be read.
pub(crate) fn manifest_beside(path: &Path) -> Result<Option<Manifest>, Problems> {
    let manifest_path = manifest_of(path);
    let fingerprint = match PathState::at(&manifest_path) {
        PathState::File(fingerprint) => fingerprint,
        PathState::Missing => return Ok(None),
        PathState::Unreadable(reason) => {
            return Err(Problems::one(format!(
                "{}: cannot be accessed: {reason}",
                manifest_path.display()
            )));
        }
    };

    match read(path, &fingerprint) {
        ManifestRead::Good(parsed) => Ok(Some(parsed.manifest.clone())),
        ManifestRead::Broken(message) | ManifestRead::Unreadable(message) => {
            Err(Problems::one(message))
        }
        ManifestRead::Changed => Err(Problems::one(format!(
            "{}: it has just changed: try again",
            manifest_path.display()
        ))),
    }
}

/// Parses a manifest, and makes its directories canonical. Error messages use `file_name`.
///
/// # Errors
/// All errors in the manifest.
pub(crate) fn parsed(file_name: &str, text: String) -> Result<ParsedManifest, Problems> {
    let mut manifest = manifest::parse(file_name, &text)?;
    for dir in &mut manifest.allow.dirs {
        // Resolve symlinks, as for the operator's directories, so that no link leads outside those. A missing directory is left unchanged.
        if let Ok(canonical) = fs::canonicalize(&dir.host) {
            dir.host = canonical;
        }
    }

    Ok(ParsedManifest { text, manifest })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_may_be_utf_16_and_another_encoding_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let module = dir.path().join("k.wasm");
        let manifest = dir.path().join("k.toml");

        let text = "\u{feff}timeout = '3s'\r\n";
        fs::write(
            &manifest,
            text.encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect::<Vec<u8>>(),
        )
        .unwrap();
        assert_eq!(
            manifest_beside(&module).unwrap().unwrap().timeout_ms,
            Some(3_000)
        );

        fs::write(&manifest, b"# f\xfcr Zo\xeb\n").unwrap();
        let problems = manifest_beside(&module).unwrap_err().to_string();
        assert!(
            problems.starts_with("k.toml: line 1: expected UTF-8, got Windows-1252"),
            "{problems}"
        );
    }
}
