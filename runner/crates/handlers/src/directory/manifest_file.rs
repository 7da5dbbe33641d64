//! Tracks the manifest file of one entry: when to read it, and the result. The tracker does no IO;
//! the free functions do.
//!
//! A manifest is small, so the scan thread reads it directly. A change never waits for the compiler.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_util::problems::ValidationErrors;
use hourhand_util::text;

use super::pairing::FileLoadState;
use super::problem::{HandlerFileProblem, UnreadablePath};
use super::when_to_load::{
    CHANGING_FILE_TIMEOUT, ERROR_REPORT_DELAY, FileReadDebouncer, FileRereadPolicy, REREAD_INTERVAL,
};
use crate::files::path_state::{FileFingerprint, PathState};
use crate::manifest::{self, MANIFEST_BYTES_MAX, Manifest};
use crate::versions::candidate::manifest_path_of;
use crate::versions::version::ParsedManifest;

/// The state of one manifest file.
#[derive(Debug)]
pub(crate) struct ManifestFileTracker {
    debouncer: FileReadDebouncer,
    /// The last manifest that was valid.
    last_valid: Option<Arc<ParsedManifest>>,
    problem: Option<HandlerFileProblem>,
    /// The file is invalid but may still be being written, so the error is not reported yet.
    is_error_deferred: bool,
    unreadable: Option<UnreadablePath>,
}

/// The result of reading a manifest.
#[derive(Debug)]
pub(crate) enum ManifestReadOutcome {
    Valid(Arc<ParsedManifest>),
    /// The manifest is invalid, for these reasons.
    Invalid(String),
    Unreadable(String),
    /// It has changed since the scan.
    Changed,
}

impl ManifestFileTracker {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self {
            debouncer: FileReadDebouncer::new(now),
            last_valid: None,
            problem: None,
            is_error_deferred: false,
            unreadable: None,
        }
    }

    /// The state of the manifest in the directory. It is `Ready` with `None` if there is no file.
    pub(crate) fn state(&self, now: Monotonic) -> FileLoadState<Option<Arc<ParsedManifest>>> {
        if self.problem(now).is_some() {
            return FileLoadState::Broken;
        }
        if self.unreadable.is_some() || self.debouncer.is_missing() || self.is_error_deferred {
            return FileLoadState::Pending;
        }

        match self.debouncer.last_seen {
            None => FileLoadState::Ready(None, None),
            Some(fingerprint) if self.debouncer.last_read == Some(fingerprint) => {
                FileLoadState::Ready(self.last_valid.clone(), Some(fingerprint))
            }
            Some(_) => FileLoadState::Pending,
        }
    }

    /// The value of the key `kinds` in the last valid contents. Empty without that key.
    pub(crate) fn listed_kinds(&self) -> Vec<Name> {
        if let Some(parsed) = &self.last_valid
            && let Some((kinds, _)) = &parsed.manifest.kinds
        {
            return kinds.clone();
        }
        Vec::new()
    }

    /// Whether a change is about to be read.
    pub(crate) fn is_loading(&self, now: Monotonic) -> bool {
        self.debouncer.has_recent_unread_change(now)
    }

    /// Why the newest contents are unreadable or invalid.
    pub(crate) fn problem(&self, now: Monotonic) -> Option<&HandlerFileProblem> {
        match &self.unreadable {
            Some(unreadable) => unreadable.problem(now),
            None => self.problem.as_ref(),
        }
    }

    pub(crate) fn blocks_startup(&self, now: Monotonic) -> bool {
        matches!(self.state(now), FileLoadState::Pending)
            && self.debouncer.unread_for(now) < CHANGING_FILE_TIMEOUT
    }

    /// Applies what a scan saw of the manifest of the module at `path`.
    pub(crate) fn apply_scan(
        &mut self,
        path: &Path,
        scanned: &PathState,
        now: Monotonic,
        wall_ms: u64,
    ) {
        if let PathState::Unreadable(reason) = scanned {
            let path = manifest_path_of(path);
            self.unreadable
                .get_or_insert_with(|| UnreadablePath::new(&path, reason, now, wall_ms))
                .take_unreported_problem(now);
            return;
        }
        self.unreadable = None;

        if let PathState::File(fingerprint) = scanned {
            self.debouncer.record_present();
            if self.debouncer.last_seen != Some(*fingerprint) {
                self.is_error_deferred = false;
                self.debouncer.record_change(*fingerprint, now, wall_ms);
            }
        } else if self.debouncer.last_seen.is_some() {
            let is_deleted = self.debouncer.record_missing(now);
            if is_deleted {
                *self = Self::new(now);
            }
        }
    }

    /// Clears the error, so that the same contents are read again.
    pub(crate) fn retry_failed(&mut self) {
        if self.problem.take().is_some() {
            self.debouncer.force_reread();
        }
    }

    /// The fingerprint of the file, if a read is due now.
    pub(crate) fn due_for_read(&self, now: Monotonic) -> Option<FileFingerprint> {
        let fingerprint = self.debouncer.last_seen?;
        if self.debouncer.last_read == Some(fingerprint) || self.debouncer.is_missing() {
            return None;
        }

        let policy = FileRereadPolicy {
            interval: REREAD_INTERVAL,
            rereads_unchanged: true,
            reads_while_changing: true,
        };
        self.debouncer.is_due(policy, now).then_some(fingerprint)
    }

    /// Applies the result of a read.
    pub(crate) fn apply_read_result(
        &mut self,
        fingerprint: FileFingerprint,
        read: ManifestReadOutcome,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.debouncer.record_attempt(now);
        self.is_error_deferred = false;

        match read {
            ManifestReadOutcome::Valid(manifest) => {
                self.last_valid = Some(manifest);
                self.problem = None;
                self.debouncer.last_read = Some(fingerprint);
            }
            ManifestReadOutcome::Invalid(_)
                if self.may_be_incomplete(&fingerprint, now, wall_ms) =>
            {
                self.is_error_deferred = true
            }
            ManifestReadOutcome::Invalid(message) => {
                self.record_problem(message, wall_ms);
                self.debouncer.last_read = Some(fingerprint);
            }
            ManifestReadOutcome::Unreadable(message) => self.record_problem(message, wall_ms),
            ManifestReadOutcome::Changed => self.debouncer.discard_attempt(),
        }
    }

    /// Whether the file may still be being written. The modification time may be in the future, so this also checks when
    /// the change was seen and how long the file has kept changing.
    fn may_be_incomplete(
        &self,
        fingerprint: &FileFingerprint,
        now: Monotonic,
        wall_ms: u64,
    ) -> bool {
        Duration::from_millis(fingerprint.age_ms(wall_ms)) < ERROR_REPORT_DELAY
            && now.duration_since(self.debouncer.changed_at) < ERROR_REPORT_DELAY
            && self.debouncer.unread_for(now) < CHANGING_FILE_TIMEOUT
    }

    fn record_problem(&mut self, message: String, since_ms: u64) {
        let is_new = self
            .problem
            .as_ref()
            .is_none_or(|previous| previous.message != message);
        if is_new {
            self.problem = Some(HandlerFileProblem::without_hash(message, since_ms));
        }
    }

    /// The time until this file needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        if let Some(wait) = self.debouncer.next_check_if_missing() {
            return Some(wait);
        }

        match &self.unreadable {
            Some(unreadable) => unreadable.next_check(now),
            None => self.debouncer.next_read(REREAD_INTERVAL, now),
        }
    }
}

/// Reads the manifest of the module at `path`, if it is the one that the scan saw.
pub(crate) fn read_if_unchanged(path: &Path, fingerprint: &FileFingerprint) -> ManifestReadOutcome {
    let path = manifest_path_of(path);
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    if fingerprint.len > MANIFEST_BYTES_MAX {
        let message = format!(
            "{file_name}: expected at most {MANIFEST_BYTES_MAX} bytes, got {}",
            fingerprint.len
        );
        return ManifestReadOutcome::Invalid(message);
    }

    let text = match crate::files::read::if_unchanged(&path, fingerprint, FileFingerprint::eq) {
        Ok(Some(bytes)) => {
            text::decode_text(&bytes).map_err(|message| format!("{file_name}: {message}"))
        }
        Ok(None) => return ManifestReadOutcome::Changed,
        // Deleted since the scan: the next scan sees that.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return ManifestReadOutcome::Changed;
        }
        Err(error) => {
            return ManifestReadOutcome::Unreadable(format!(
                "{file_name}: cannot be read: {error}"
            ));
        }
    };

    match text.and_then(|text| parse(&file_name, text).map_err(|problems| problems.to_string())) {
        Ok(parsed) => ManifestReadOutcome::Valid(Arc::new(parsed)),
        Err(message) => ManifestReadOutcome::Invalid(message),
    }
}

/// The manifest of the module at `path` as it is now, for commands that do not watch the directory. Blocking.
///
/// # Errors
/// All errors in the manifest, or why it can't be read.
pub fn manifest_beside(path: &Path) -> Result<Option<Manifest>, ValidationErrors> {
    let manifest_path = manifest_path_of(path);
    let fingerprint = match PathState::at(&manifest_path) {
        PathState::File(fingerprint) => fingerprint,
        PathState::Missing => return Ok(None),
        PathState::Unreadable(reason) => {
            return Err(ValidationErrors::one(format!(
                "{}: cannot be accessed: {reason}",
                manifest_path.display()
            )));
        }
    };

    match read_if_unchanged(path, &fingerprint) {
        ManifestReadOutcome::Valid(parsed) => Ok(Some(parsed.manifest.clone())),
        ManifestReadOutcome::Invalid(message) | ManifestReadOutcome::Unreadable(message) => {
            Err(ValidationErrors::one(message))
        }
        ManifestReadOutcome::Changed => Err(ValidationErrors::one(format!(
            "{}: it has just changed: try again",
            manifest_path.display()
        ))),
    }
}

/// Parses a manifest, and makes its directories canonical. Error messages use `file_name`.
///
/// # Errors
/// All errors in the manifest.
pub(crate) fn parse(file_name: &str, text: String) -> Result<ParsedManifest, ValidationErrors> {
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
            problems.starts_with("k.toml: line 1: expected UTF-8, got other bytes"),
            "{problems}"
        );
    }
}
