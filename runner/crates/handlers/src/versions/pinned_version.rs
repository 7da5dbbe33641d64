//! Tracks the loading of a pinned version. It does no IO and reads no clock.
//!
//! While there is a pin, no other version begins to serve. The last served version keeps serving until the pinned
//! version is loaded, or if that can't serve.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use super::pins::VersionPin;
use super::restore::{
    RestoredVersion, VersionRestoreError, VersionRestoreTracker, VersionToRestore,
};
use super::version::{LoadedHandlerVersion, ParsedManifest};
use crate::SHORT_HASH_LEN;
use crate::directory::pairing::FileLoadState;

/// A pin, and the result of loading its version.
#[derive(Debug)]
pub(crate) struct PinnedVersionLoadState {
    pub(crate) pin: VersionPin,
    restore: VersionRestoreTracker,
    /// The version that the pin names, if it may serve.
    pub(crate) usable: Option<LoadedHandlerVersion>,
    /// Why it does not serve.
    pub(crate) problem: Option<String>,
}

impl PinnedVersionLoadState {
    pub(crate) fn new(path: &Path, pin: VersionPin) -> Self {
        let mut pinned = Self {
            pin,
            restore: VersionRestoreTracker::default(),
            usable: None,
            problem: None,
        };

        match pinned.pin.hash_prefix.clone() {
            Ok(hash_prefix) => {
                tracing::info!(
                    file = %path.display(), hash = hash_prefix.get(..SHORT_HASH_LEN),
                    "handler pinned: the version in the handlers directory is ignored"
                );
            }
            Err(message) => pinned.record_problem(path, format!("its pin: {message}")),
        }

        pinned
    }

    /// Whether the pinned version has neither loaded nor failed yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.usable.is_none() && self.problem.is_none()
    }

    /// The load to start now for this pin, if one is due.
    pub(crate) fn next_restore_target(&mut self, now: Monotonic) -> Option<VersionToRestore> {
        let has_started = self.pin.hash_prefix.is_ok() && self.restore.start_if_due(now);
        has_started.then(|| VersionToRestore::Pinned(self.pin.clone()))
    }

    pub(crate) fn apply_restore_result(
        &mut self,
        path: &Path,
        pin: &VersionPin,
        loaded: Result<Option<RestoredVersion>, VersionRestoreError>,
    ) {
        if self.pin == *pin
            && let Some(message) = self.restore.apply_result(loaded)
        {
            self.record_problem(path, message);
        }
    }

    /// Pairs the pinned module with its manifest, which may be the one in the directory.
    pub(crate) fn pair_with_manifest(
        &mut self,
        path: &Path,
        manifest: &FileLoadState<Option<Arc<ParsedManifest>>>,
        wall_ms: u64,
        build_handlers: impl FnOnce(&mut LoadedHandlerVersion) -> Result<(), String>,
    ) {
        let Some(restored) = &self.restore.restored else {
            return;
        };
        let Some(mut version) = restored.to_loaded_version(manifest, wall_ms) else {
            if matches!(manifest, FileLoadState::Broken) && self.usable.is_none() {
                let message = format!(
                    "it is pinned to {}, and its manifest is broken",
                    self.hash_prefix()
                );
                self.record_problem(path, message);
            }
            return;
        };

        let is_unchanged = self
            .usable
            .as_ref()
            .is_some_and(|usable| usable.has_same_contents(&version));
        if is_unchanged {
            self.problem = None;
            return;
        }

        match build_handlers(&mut version) {
            Ok(()) => {
                self.usable = Some(version);
                self.problem = None;
            }
            Err(reason) => {
                let message = format!("it is pinned to {}: {reason}", self.hash_prefix());
                self.record_problem(path, message);
            }
        }
    }

    fn hash_prefix(&self) -> &str {
        self.pin.hash_prefix.as_deref().unwrap_or_default()
    }

    fn record_problem(&mut self, path: &Path, message: String) {
        if self.problem.as_ref() != Some(&message) {
            tracing::error!(file = %path.display(), error = message, "the pinned version does not serve");
            self.problem = Some(message);
        }
    }

    /// Retries at once if the pinned version was not found.
    pub(crate) fn retry_failed(&mut self) {
        if self.pin.hash_prefix.is_ok() && self.restore.restored.is_none() {
            self.problem = None;
            self.restore.retry_failed();
        }
    }

    /// The time until a failed load is retried.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        match self.pin.hash_prefix {
            Ok(_) => self.restore.next_check(now),
            Err(_) => None,
        }
    }
}
