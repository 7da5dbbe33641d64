//! Tracks the loading of stored versions: the pinned one, the promoted one, and the one that served last. It does no IO and reads no
//! clock; `loader` does the loading.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::Module;

use super::pins::Pin;
use super::version::{LoadedVersion, ParsedManifest};
use crate::directory::pairing::FileState;
use crate::directory::retries::Retries;

#[derive(Debug, Clone)]
pub(crate) struct RestoreOrder {
    /// The path of the module file, which may be missing.
    pub(crate) path: PathBuf,
    pub(crate) stem: String,
    pub(crate) which: Which,
    /// Restore the version only if its compiled code is cached.
    pub(crate) compiled_only: bool,
    /// Modules that are already loaded and can be reused.
    pub(crate) loaded: Vec<Arc<Module>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Which {
    /// The one that a pin names.
    Pinned(Pin),
    /// The promoted one, whose module has this hash.
    Promoted(String),
    /// The one that served last.
    Last,
    /// The last one in which this kind has steps.
    WithSteps(hourhand_core::names::Name),
}

/// A stored version that was loaded.
#[derive(Debug, Clone)]
pub(crate) struct Restored {
    pub(crate) module: Arc<Module>,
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

impl Restored {
    /// The version; `None` while its manifest is not known. `manifest` is the one in the directory.
    pub(crate) fn version(
        &self,
        manifest: &FileState<Option<Arc<ParsedManifest>>>,
        since_ms: u64,
    ) -> Option<LoadedVersion> {
        let manifest = match (&self.manifest, manifest) {
            (RestoredManifest::Own(own), _) => own.clone(),
            (RestoredManifest::Directory, FileState::Ready(manifest, _)) => manifest.clone(),
            (RestoredManifest::Directory, _) => return None,
        };

        Some(LoadedVersion::new(
            Arc::clone(&self.module),
            manifest,
            since_ms,
        ))
    }
}

/// Why a stored version was not loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RestoreError {
    /// It would have to be compiled first.
    NotCompiled,
    /// The load failed, with this message.
    Failed(String),
}

impl From<String> for RestoreError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

/// A stored version and the attempts to load it.
#[derive(Debug, Default)]
pub(crate) struct Restore {
    pub(crate) found: Option<Restored>,
    /// There is no such version.
    is_missing: bool,
    is_loading: bool,
    retries: Retries,
    /// The last failure.
    failure: Option<String>,
}

impl Restore {
    /// Whether a load should start now. If so, marks it as started.
    pub(crate) fn order(&mut self, now: Monotonic) -> bool {
        let is_due = self.is_wanted() && !self.is_loading && self.retries.may_begin(now);
        if is_due {
            self.is_loading = true;
            self.retries.begin(now);
        }
        is_due
    }

    /// Applies the result of a load. Returns the error if it differs from the previous one.
    pub(crate) fn loaded(
        &mut self,
        loaded: Result<Option<Restored>, RestoreError>,
    ) -> Option<String> {
        self.is_loading = false;

        match loaded {
            Ok(found) => {
                self.is_missing = found.is_none();
                self.found = found;
                None
            }
            Err(error) => {
                self.retries.failed();
                let RestoreError::Failed(message) = error else {
                    return None;
                };

                let is_new = self.failure.as_ref() != Some(&message);
                self.failure = Some(message.clone());
                is_new.then_some(message)
            }
        }
    }

    fn is_wanted(&self) -> bool {
        self.found.is_none() && !self.is_missing
    }

    /// Whether the first load has no result yet.
    pub(crate) fn is_open(&self) -> bool {
        self.is_wanted() && self.retries.failures() == 0
    }

    /// Resets the backoff, so that a version that was not found is retried at once.
    pub(crate) fn try_again(&mut self) {
        self.is_missing = false;
        self.retries = Retries::default();
    }

    /// The time until a failed load is retried.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        if !self.is_wanted() || self.is_loading {
            return None;
        }

        self.retries.next_check(now)
    }
}
