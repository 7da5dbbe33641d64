//! The state of one entry of the handlers directory, such as `charge.wasm` with `charge.toml` and `charge.pin`. It does
//! no IO and reads no clock.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_sandbox::{Format, HandlerMetadata};

use super::file_check::format_of;
use super::manifest_file::ManifestFile;
use super::module_file::ModuleFile;
use super::pairing::{FileState, Pairing};
use super::problem::Problem;
use super::when_to_load::SCAN_PAUSE;
use crate::files::loader::{LoadOrder, Loaded};
use crate::files::module_path;
use crate::files::scan::ScannedName;
use crate::versions::candidate::{is_candidate, served_stem};
use crate::versions::pinned_version::PinnedVersion;
use crate::versions::promoted_version::PromotedVersion;
use crate::versions::restore::{Restore, RestoreError, RestoreOrder, Restored, Which};
use crate::versions::rolled_back::RolledBack;
use crate::versions::version::{LoadedVersion, VersionKey};
use crate::{SHORT_HASH_LEN, manifest};

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) stem: String,
    pub(crate) module: ModuleFile,
    /// A module file of this name in the other format.
    pub(crate) other_format: Option<(PathBuf, Problem)>,
    pub(crate) manifest: ManifestFile,
    /// Combines the module and the manifest into a version.
    pub(crate) pairing: Pairing,
    pub(crate) pinned: Option<PinnedVersion>,
    /// The versions in the history, while there is a pin.
    pub(super) served_before_pin: Vec<VersionKey>,
    pub(super) rolled_back: RolledBack,
    pub(crate) promoted: PromotedVersion,
    /// Its kinds wait, because the version that should serve them may be a promoted one that is still loading.
    pub(crate) awaits_promotion: bool,
    /// Whether a version has served since the store's promotions are known. From then on, its kinds never wait.
    pub(crate) has_begun: bool,
    /// The version that served last.
    pub(crate) last: Option<LoadedVersion>,
    /// The version that served before this runner started. It is restored once, and only if nothing else can serve.
    restore: Restore,
    /// The kinds that the module is expected to serve, as far as they are known before it is loaded.
    expected: Vec<Name>,
    at_start: bool,
}

impl Entry {
    pub(crate) fn new(stem: String, now: Monotonic) -> Self {
        Self {
            module: ModuleFile::new(now),
            other_format: None,
            manifest: ManifestFile::new(now),
            pairing: Pairing::default(),
            pinned: None,
            served_before_pin: Vec::new(),
            rolled_back: RolledBack::default(),
            promoted: PromotedVersion::default(),
            awaits_promotion: false,
            has_begun: false,
            last: None,
            restore: Restore::default(),
            expected: Name::new(served_stem(&stem)).into_iter().collect(),
            at_start: false,
            stem,
        }
    }

    /// Applies the result of a scan.
    pub(crate) fn take_in(
        &mut self,
        scanned: &ScannedName,
        is_first_scan: bool,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.take_in_pin(scanned);
        self.at_start |= is_first_scan;
        self.manifest
            .take_in(&scanned.path, &scanned.manifest, now, wall_ms);

        let is_deleted =
            self.module
                .take_in(&scanned.path, &scanned.module, is_first_scan, now, wall_ms);
        if is_deleted {
            self.reset_after_deletion(now);
        }

        self.served_before_pin
            .clone_from(&scanned.served_before_pin);
        if let Some(rolled_back) = &scanned.rolled_back
            && *rolled_back != self.rolled_back
        {
            self.rolled_back = rolled_back.clone();
            // The restored version may be rolled back now.
            self.restore = Restore::default();
        }

        self.log_new_problem(&scanned.path, now);
        self.take_in_other_format(scanned, wall_ms);
    }

    /// Resets the entry, but keeps the pin and the state that a pinned version needs.
    fn reset_after_deletion(&mut self, now: Monotonic) {
        let fresh = Self::new(self.stem.clone(), now);
        let previous = std::mem::replace(self, fresh);

        self.manifest = previous.manifest;
        self.pinned = previous.pinned;
        self.last = previous.last;
        self.restore = previous.restore;
        self.promoted = previous.promoted;
        self.rolled_back = previous.rolled_back;
    }

    /// Records or clears the problem of a second module file with this name.
    fn take_in_other_format(&mut self, scanned: &ScannedName, since_ms: u64) {
        let Some(file) = &scanned.other_format else {
            self.other_format = None;
            return;
        };

        if self.other_format.is_none() {
            let message = module_path::ignored_for(&scanned.path);
            self.other_format = Some((file.clone(), Problem::without_hash(message, since_ms)));
        }
    }

    fn take_in_pin(&mut self, scanned: &ScannedName) {
        match (&scanned.pin, &self.pinned) {
            (Some(pin), Some(pinned)) if pinned.pin == *pin => {}
            (Some(pin), _) => self.pinned = Some(PinnedVersion::new(&scanned.path, pin.clone())),
            (None, Some(_)) => {
                tracing::info!(file = %scanned.path.display(), "handler unpinned");
                self.pinned = None;
            }
            (None, None) => {}
        }
    }

    /// Pairs the pinned module, the restored one and the one in the directory with their manifests.
    pub(crate) fn pair_up(
        &mut self,
        path: &Path,
        pairing_timeout: Duration,
        now: Monotonic,
        wall_ms: u64,
        build_handlers: &impl Fn(&mut LoadedVersion) -> Result<(), String>,
    ) {
        let manifest = self.manifest.state(now);
        if let Some(pinned) = &mut self.pinned {
            pinned.pair_up(path, &manifest, wall_ms, build_handlers);
        }

        if self.last.is_none()
            && let Some(restored) = &self.restore.found
            && (!restored.was_removed || self.rolled_back_in_directory().is_some())
            && let Some(mut version) = restored.version(&manifest, wall_ms)
            && build_handlers(&mut version).is_ok()
        {
            self.last = Some(version);
        }

        // The pin of a rollback was deleted before its version had loaded.
        if self.pinned.is_none() && self.last.as_ref().is_some_and(|it| self.is_rolled_back(it)) {
            self.last = None;
        }

        // A webhook has no second file, so one that was moved in is complete.
        let is_complete = format_of(path) == Format::Webhook && self.module.timing.moved_in;
        let timeout = if is_complete {
            Duration::ZERO
        } else {
            pairing_timeout
        };
        let module = self.module.state(now);
        let has_new_problem =
            self.pairing
                .update(module, manifest, timeout, now, wall_ms, build_handlers);

        // A problem without a module hash is the manifest's, and is logged with the next snapshot.
        if has_new_problem
            && let Some(problem) = &self.pairing.problem
            && problem.sha256.is_some()
        {
            tracing::error!(file = %path.display(), error = problem.message, "handler does not serve");
        }
    }

    pub(crate) fn is_rolled_back(&self, version: &LoadedVersion) -> bool {
        !self.rolled_back.is_empty() && self.rolled_back.has(&version.key())
    }

    /// The version in the directory, if it was rolled back.
    pub(super) fn rolled_back_in_directory(&self) -> Option<&LoadedVersion> {
        self.pairing.usable().filter(|it| self.is_rolled_back(it))
    }

    /// The kinds reserved for this module while it loads: it was present at startup and most likely serves them.
    pub(crate) fn awaited(&self) -> &[Name] {
        if self.awaits_promotion {
            if let Some(promoted) = self.promoted.promotions.stable() {
                return &promoted.kinds;
            }
            if let Some(stable) = self.last.as_ref().or(self.pairing.usable()) {
                return &stable.kinds;
            }
        }

        let is_loading = self.module.awaited || (self.at_start && self.is_pin_pending());
        if is_loading && self.last.is_none() {
            &self.expected
        } else {
            &[]
        }
    }

    fn is_pin_pending(&self) -> bool {
        self.pinned.as_ref().is_some_and(PinnedVersion::is_open)
    }

    /// Whether the module was present at startup and its kinds are still unknown. False for a file that keeps changing.
    pub(crate) fn is_unread(&self, now: Monotonic) -> bool {
        let is_new = self.at_start && self.last.is_none() && self.pairing.usable().is_none();
        is_new
            && !self.module.is_held()
            && !self.module.is_compiling()
            && self.keeps_the_start_waiting(now)
    }

    /// Whether only a version from before this runner started can serve.
    fn needs_restore(&self, now: Monotonic) -> bool {
        let cannot_serve = match &self.pinned {
            Some(pinned) => pinned.problem.is_some(),
            None if self.promoted.is_open() => false,
            None => {
                self.module.is_held()
                    || self.module.problem(now).is_some()
                    || self.manifest.problem(now).is_some()
                    || self.pairing.problem.is_some()
                    || self.rolled_back_in_directory().is_some()
            }
        };

        self.last.is_none() && cannot_serve
    }

    /// Whether nothing serves until the module in the directory is compiled.
    fn waits_for_compiler(&self) -> bool {
        self.last.is_none()
            && self.pinned.is_none()
            && !self.promoted.is_open()
            && self.module.is_compiling()
    }

    /// The stored version to load now, if any: for a pin, for a promotion, or because nothing else can serve.
    pub(crate) fn restore_order(
        &mut self,
        path: &Path,
        serves_last_while_compiling: bool,
        now: Monotonic,
    ) -> Option<RestoreOrder> {
        let pinned = self.pinned.as_mut().and_then(|pinned| pinned.order(now));
        let pinned_or_promoted = pinned.or_else(|| self.promoted.order(now));

        let needs_last = self.needs_restore(now);
        let wants_last = needs_last || (serves_last_while_compiling && self.waits_for_compiler());
        let target = match pinned_or_promoted {
            Some(target) => target,
            None if wants_last && self.restore.order(now) => Which::Last,
            None => return None,
        };

        // During a compilation, a fallback is only useful if its code is cached: compiling it too
        // would only add to the wait.
        let compiled_only = target == Which::Last && !needs_last;
        let last = self.last.as_ref().map(|last| &last.module);
        Some(RestoreOrder {
            path: path.to_owned(),
            stem: self.stem.clone(),
            which: target,
            compiled_only,
            loaded: self.module.module.iter().chain(last).cloned().collect(),
        })
    }

    pub(crate) fn restored(
        &mut self,
        request: &RestoreOrder,
        restored: Result<Option<Restored>, RestoreError>,
        wall_ms: u64,
    ) {
        match (&request.which, &mut self.pinned) {
            (Which::Last, _) => {
                if let Some(error) = self.restore.loaded(restored) {
                    tracing::error!(
                        file = %request.path.display(), error,
                        "cannot load the version that served last"
                    );
                }
            }
            (Which::Pinned(pin), Some(pinned)) => pinned.loaded(&request.path, pin, restored),
            (Which::Pinned(_), None) | (Which::WithSteps(_), _) => {}
            (Which::Promoted(sha256), _) => {
                self.promoted
                    .loaded(&request.path, sha256, restored, wall_ms)
            }
        }
    }

    /// Clears all recorded failures, so that the files are loaded again.
    pub(crate) fn try_again(&mut self) {
        self.module.try_again();
        self.manifest.try_again();
        self.pairing.try_again();
        self.restore.try_again();
        self.promoted.try_again();
        if let Some(pinned) = &mut self.pinned {
            pinned.try_again();
        }
    }

    /// Whether startup must wait for this entry: it was present at startup, and what it serves is not yet known. The
    /// wait for a file that keeps changing times out.
    pub(crate) fn keeps_the_start_waiting(&self, now: Monotonic) -> bool {
        let waits_for_manifest = self.manifest.keeps_the_start_waiting(now);
        // With a manifest that keeps changing, the pinned version may never be known.
        let has_manifest_timed_out =
            !waits_for_manifest && matches!(self.manifest.state(now), FileState::Pending);
        let waits_for_pin = self.is_pin_pending() && !has_manifest_timed_out;
        let waits_for_restore = self.needs_restore(now) && self.restore.is_open();

        self.module.keeps_the_start_waiting(now)
            || self.promoted.is_open()
            || waits_for_pin
            || (self.at_start && (waits_for_manifest || waits_for_restore))
    }

    /// Records that a scan missed this entry. Returns whether the entry now counts as deleted.
    pub(crate) fn is_gone(&mut self, path: &Path, now: Monotonic) -> bool {
        let is_deleted = self.module.timing.is_deleted(now);

        if is_deleted && self.last.is_some() {
            if is_candidate(&self.stem) {
                tracing::info!(file = %path.display(), "candidate removed");
            } else {
                tracing::info!(file = %path.display(), "handler removed: its jobs wait");
            }
        }

        is_deleted
    }

    pub(crate) fn load_order(
        &mut self,
        path: &Path,
        bytes_max: u64,
        now: Monotonic,
        wall_ms: u64,
    ) -> Option<LoadOrder> {
        let request = self.module.order(path, &self.stem, bytes_max, now, wall_ms);
        self.log_new_problem(path, now);
        request
    }

    /// Records that the module needs compiling, which may take minutes. `declared` lists its handlers.
    pub(crate) fn compiles(
        &mut self,
        request: &LoadOrder,
        declared: &[HandlerMetadata],
        now: Monotonic,
    ) {
        if self.module.compiles(request)
            && let FileState::Ready(parsed, _) = self.manifest.state(now)
        {
            let manifest = parsed.as_ref().map(|parsed| &parsed.manifest);
            self.expected =
                manifest::kinds(served_stem(&self.stem), declared, manifest).unwrap_or_default();
        }
    }

    /// The kinds that the entry is meant to serve, as far as its files can be read.
    pub(crate) fn intended_kinds(&self, now: Monotonic) -> Vec<Name> {
        if is_candidate(&self.stem) {
            return Vec::new();
        }

        let declared = match &self.module.module {
            Some(module) => module.declared(),
            None => &[],
        };
        let manifest_state = self.manifest.state(now);
        let manifest = match &manifest_state {
            FileState::Ready(Some(parsed), _) => Some(&parsed.manifest),
            _ => None,
        };

        let mut kinds = manifest::kinds(&self.stem, declared, manifest).unwrap_or_default();
        kinds.extend_from_slice(&self.expected);
        kinds
    }

    pub(crate) fn loaded(
        &mut self,
        request: &LoadOrder,
        loaded: Loaded,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.module.loaded(request, loaded, now, wall_ms);
        self.log_new_problem(&request.path, now);
    }

    fn log_new_problem(&mut self, path: &Path, now: Monotonic) {
        let Some(Problem { message, .. }) = self.module.new_problem(now) else {
            return;
        };

        let serving = match &self.last {
            Some(last) => &last.module.sha256()[..SHORT_HASH_LEN],
            None => "none",
        };
        tracing::error!(file = %path.display(), error = message, serving, "handler does not load");
    }

    /// The time until this entry needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, pairing_timeout: Duration, now: Monotonic) -> Option<Duration> {
        if let Some(wait) = self.module.timing.next_look_if_missing() {
            return Some(wait);
        }

        let restore = if self.needs_restore(now) || self.waits_for_compiler() {
            self.restore.next_check(now)
        } else {
            None
        };
        let checks = [
            self.module.next_check(now),
            self.manifest.next_check(now),
            self.pairing.next_check(pairing_timeout, now),
            self.pinned
                .as_ref()
                .and_then(|pinned| pinned.next_check(now)),
            self.promoted.next_check(now),
            restore,
        ];

        let soonest = checks.into_iter().flatten().min()?;
        Some(soonest.max(SCAN_PAUSE))
    }
}
