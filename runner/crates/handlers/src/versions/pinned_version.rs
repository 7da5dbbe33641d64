//! Tracks the loading of a pinned version. It does no IO and reads no clock.
//!
//! While there is a pin, no other version begins to serve. The last served version keeps serving until the pinned
//! version is loaded, or if that can't serve.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use super::pins::Pin;
use super::restore::{Restore, RestoreError, Restored, Which};
use super::version::{LoadedVersion, ParsedManifest};
use crate::SHORT_HASH_LEN;
use crate::directory::pairing::FileState;

/// A pin, and the result of loading its version.
#[derive(Debug)]
pub(crate) struct PinnedVersion {
    pub(crate) pin: Pin,
    restore: Restore,
    /// The version that the pin names, if it may serve.
    pub(crate) usable: Option<LoadedVersion>,
    /// Why it does not serve.
    pub(crate) problem: Option<String>,
}

impl PinnedVersion {
    pub(crate) fn new(path: &Path, pin: Pin) -> Self {
        let mut pinned = Self {
            pin,
            restore: Restore::default(),
            usable: None,
            problem: None,
        };

        match pinned.pin.wanted.clone() {
            Ok(hash_prefix) => {
                tracing::info!(
                    file = %path.display(), hash = hash_prefix.get(..SHORT_HASH_LEN),
                    "handler pinned: the version in the handlers directory is ignored"
                );
            }
            Err(message) => pinned.report(path, format!("its pin: {message}")),
        }

        pinned
    }

    /// Whether the pinned version has neither loaded nor failed yet.
    pub(crate) fn is_open(&self) -> bool {
        self.usable.is_none() && self.problem.is_none()
    }

    /// The load to start now for this pin, if one is due.
    pub(crate) fn order(&mut self, now: Monotonic) -> Option<Which> {
        let has_started = self.pin.wanted.is_ok() && self.restore.order(now);
        has_started.then(|| Which::Pinned(self.pin.clone()))
    }

    pub(crate) fn loaded(
        &mut self,
        path: &Path,
        pin: &Pin,
        loaded: Result<Option<Restored>, RestoreError>,
    ) {
        if self.pin == *pin
            && let Some(message) = self.restore.loaded(loaded)
        {
            self.report(path, message);
        }
    }

    /// Pairs the pinned module with its manifest, which may be the one in the directory.
    pub(crate) fn pair_up(
        &mut self,
        path: &Path,
        manifest: &FileState<Option<Arc<ParsedManifest>>>,
        wall_ms: u64,
        build_handlers: impl FnOnce(&mut LoadedVersion) -> Result<(), String>,
    ) {
        let Some(restored) = &self.restore.found else {
            return;
        };
        let Some(mut version) = restored.version(manifest, wall_ms) else {
            if matches!(manifest, FileState::Broken) && self.usable.is_none() {
                let message = format!(
                    "it is pinned to {}, and its manifest is broken",
                    self.wanted()
                );
                self.report(path, message);
            }
            return;
        };

        let is_unchanged = self
            .usable
            .as_ref()
            .is_some_and(|usable| usable.is(&version));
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
                let message = format!("it is pinned to {}: {reason}", self.wanted());
                self.report(path, message);
            }
        }
    }

    fn wanted(&self) -> &str {
        self.pin.wanted.as_deref().unwrap_or_default()
    }

    fn report(&mut self, path: &Path, message: String) {
        if self.problem.as_ref() != Some(&message) {
            tracing::error!(file = %path.display(), error = message, "the pinned version does not serve");
            self.problem = Some(message);
        }
    }

    /// Retries at once if the pinned version was not found.
    pub(crate) fn try_again(&mut self) {
        if self.pin.wanted.is_ok() && self.restore.found.is_none() {
            self.problem = None;
            self.restore.try_again();
        }
    }

    /// The time until a failed load is retried.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        match self.pin.wanted {
            Ok(_) => self.restore.next_check(now),
            Err(_) => None,
        }
    }
}
