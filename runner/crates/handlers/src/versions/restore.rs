//! Tracks the loading of stored versions: the pinned one, the promoted one, and the one that served last. It does no IO and reads no
//! clock; `loader` does the loading.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::HandlerModule;

use super::pins::VersionPin;
use super::version::{LoadedHandlerVersion, ParsedManifest};
use crate::directory::backoff::ModuleLoadBackoff;
use crate::directory::pairing::FileLoadState;

#[derive(Debug, Clone)]
pub(crate) struct VersionRestoreRequest {
    /// The path of the module file, which may be missing.
    pub(crate) path: PathBuf,
    pub(crate) stem: String,
    pub(crate) target: VersionToRestore,
    /// Restore the version only if its compiled code is cached.
    pub(crate) compiled_only: bool,
    /// Modules that are already loaded and can be reused.
    pub(crate) loaded: Vec<Arc<HandlerModule>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VersionToRestore {
    /// The one that a pin names.
    Pinned(VersionPin),
    /// The promoted one, whose module has this hash.
    Promoted(String),
    /// The one that served last.
    LastServed,
    /// The last one in which this kind has steps.
    WithSteps(hourhand_core::names::Name),
}

/// A stored version that was loaded.
#[derive(Debug, Clone)]
pub(crate) struct RestoredVersion {
    pub(crate) module: Arc<HandlerModule>,
    pub(crate) manifest: RestoredManifest,
    /// Its module was removed after it served. So it may only stand in for a rolled-back version.
    pub(crate) was_removed: bool,
}

/// The manifest of a stored version.
#[derive(Debug, Clone)]
pub(crate) enum RestoredManifest {
    /// The manifest stored with the version; `None` if it had none.
    Own(Option<Arc<ParsedManifest>>),
    /// Unknown: the manifest in the handlers directory applies.
    Directory,
}

impl RestoredVersion {
    /// The version; `None` while its manifest is not known. `manifest` is the one in the directory.
    pub(crate) fn to_loaded_version(
        &self,
        manifest: &FileLoadState<Option<Arc<ParsedManifest>>>,
        since_ms: u64,
    ) -> Option<LoadedHandlerVersion> {
        let manifest = match (&self.manifest, manifest) {
            (RestoredManifest::Own(own), _) => own.clone(),
            (RestoredManifest::Directory, FileLoadState::Ready(manifest, _)) => manifest.clone(),
            (RestoredManifest::Directory, _) => return None,
        };

        Some(LoadedHandlerVersion::new(
            Arc::clone(&self.module),
            manifest,
            since_ms,
        ))
    }
}

/// Why a stored version was not loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VersionRestoreError {
    /// It would have to be compiled first.
    NotCompiled,
    /// The load failed, with this message.
    Failed(String),
}

impl From<String> for VersionRestoreError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

/// A stored version and the attempts to load it.
#[derive(Debug, Default)]
pub(crate) struct VersionRestoreTracker {
    pub(crate) restored: Option<RestoredVersion>,
    /// There is no such version.
    is_missing: bool,
    is_loading: bool,
    backoff: ModuleLoadBackoff,
    /// The last failure.
    failure: Option<String>,
}

impl VersionRestoreTracker {
    /// Whether a load should start now. If so, marks it as started.
    pub(crate) fn start_if_due(&mut self, now: Monotonic) -> bool {
        let is_due = self.needs_loading() && !self.is_loading && self.backoff.may_begin(now);
        if is_due {
            self.is_loading = true;
            self.backoff.record_attempt(now);
        }
        is_due
    }

    /// Applies the result of a load. Returns the error if it differs from the previous one.
    pub(crate) fn apply_result(
        &mut self,
        loaded: Result<Option<RestoredVersion>, VersionRestoreError>,
    ) -> Option<String> {
        self.is_loading = false;

        match loaded {
            Ok(found) => {
                self.is_missing = found.is_none();
                self.restored = found;
                None
            }
            Err(error) => {
                self.backoff.record_failure();
                let VersionRestoreError::Failed(message) = error else {
                    return None;
                };

                let is_new = self.failure.as_ref() != Some(&message);
                self.failure = Some(message.clone());
                is_new.then_some(message)
            }
        }
    }

    fn needs_loading(&self) -> bool {
        self.restored.is_none() && !self.is_missing
    }

    /// Whether the first load has no result yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.needs_loading() && self.backoff.failures() == 0
    }

    /// Resets the backoff, so that a version that was not found is retried at once.
    pub(crate) fn retry_failed(&mut self) {
        self.is_missing = false;
        self.backoff = ModuleLoadBackoff::default();
    }

    /// The time until a failed load is retried.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        if !self.needs_loading() || self.is_loading {
            return None;
        }

        self.backoff.next_check(now)
    }
}
