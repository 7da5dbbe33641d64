//! The state of one entry of the handlers directory, such as `charge.wasm` with `charge.toml` and `charge.pin`. It does
//! no IO and reads no clock.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_sandbox::{HandlerFileFormat, HandlerMetadata};

use super::file_check::format_of;
use super::manifest_file::ManifestFileTracker;
use super::module_file::ModuleFileTracker;
use super::pairing::{FileLoadState, ModuleManifestPairTracker};
use super::problem::HandlerFileProblem;
use super::when_to_load::SCAN_PAUSE;
use crate::files::loader::{ModuleLoadOutcome, ModuleLoadRequest};
use crate::files::module_path;
use crate::files::scan::ScannedFilesOfOneModule;
use crate::versions::candidate::{is_candidate, served_stem};
use crate::versions::new_version::check_new_version;
use crate::versions::pinned_version::PinnedVersionLoadState;
use crate::versions::promoted_version::PromotedVersionLoadState;
use crate::versions::restore::{
    RestoredVersion, VersionRestoreError, VersionRestoreRequest, VersionRestoreTracker,
    VersionToRestore,
};
use crate::versions::rolled_back::{DAMAGE_EFFECT, RolledBackVersions};
use crate::versions::version::{HandlerVersionHashes, LoadedHandlerVersion};
use crate::which_serves::ChoosableVersion;
use crate::{SHORT_HASH_LEN, manifest};

/// Tracks the module, the manifest and the pin of one name, and the versions loaded from them.
#[derive(Debug)]
pub(crate) struct HandlerFilesTracker {
    pub(crate) stem: String,
    pub(crate) module: ModuleFileTracker,
    /// A module file of this name in the other format.
    pub(crate) other_format: Option<(PathBuf, HandlerFileProblem)>,
    pub(crate) manifest: ManifestFileTracker,
    /// Combines the module and the manifest into a version.
    pub(crate) pairing: ModuleManifestPairTracker,
    pub(crate) pinned: Option<PinnedVersionLoadState>,
    /// The versions in the history, while there is a pin.
    pub(super) served_before_pin: Vec<HandlerVersionHashes>,
    pub(super) rolled_back: RolledBackVersions,
    pub(crate) promoted: PromotedVersionLoadState,
    /// Its kinds wait, because the version that should serve them may be a promoted one that is still loading.
    pub(crate) awaits_promotion: bool,
    /// Whether a version has served since the store's promotions are known. From then on, its kinds never wait.
    pub(crate) has_begun_serving: bool,
    /// The version that served last.
    pub(crate) last_served: Option<LoadedHandlerVersion>,
    /// The version that served before this runner started. It is restored once, and only if nothing else can serve.
    restore: VersionRestoreTracker,
    /// The kinds that the module is expected to serve, as far as they are known before it is loaded.
    expected_kinds: Vec<Name>,
    was_present_at_startup: bool,
}

impl HandlerFilesTracker {
    pub(crate) fn new(stem: String, now: Monotonic) -> Self {
        Self {
            module: ModuleFileTracker::new(now),
            other_format: None,
            manifest: ManifestFileTracker::new(now),
            pairing: ModuleManifestPairTracker::default(),
            pinned: None,
            served_before_pin: Vec::new(),
            rolled_back: RolledBackVersions::default(),
            promoted: PromotedVersionLoadState::default(),
            awaits_promotion: false,
            has_begun_serving: false,
            last_served: None,
            restore: VersionRestoreTracker::default(),
            expected_kinds: Name::new(served_stem(&stem)).into_iter().collect(),
            was_present_at_startup: false,
            stem,
        }
    }

    /// Applies the result of a scan.
    pub(crate) fn apply_scan(
        &mut self,
        scanned: &ScannedFilesOfOneModule,
        is_first_scan: bool,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.update_pin(scanned);
        self.was_present_at_startup |= is_first_scan;
        self.manifest
            .apply_scan(&scanned.path, &scanned.manifest, now, wall_ms);

        let is_deleted =
            self.module
                .apply_scan(&scanned.path, &scanned.module, is_first_scan, now, wall_ms);
        if is_deleted {
            self.reset_after_deletion(now);
        }

        self.served_before_pin
            .clone_from(&scanned.served_before_pin);
        if let Some(rolled_back) = &scanned.rolled_back
            && *rolled_back != self.rolled_back
        {
            if let Some(path) = rolled_back.damaged_file() {
                tracing::warn!(file = %path.display(), effect = DAMAGE_EFFECT, "damaged file");
            }

            self.rolled_back = rolled_back.clone();
            // The restored version may be rolled back now.
            self.restore = VersionRestoreTracker::default();
        }

        self.log_new_problem(&scanned.path, now);
        self.update_other_format(scanned, wall_ms);
    }

    /// Resets the entry, but keeps the pin and the state that a pinned version needs.
    fn reset_after_deletion(&mut self, now: Monotonic) {
        let fresh = Self::new(self.stem.clone(), now);
        let previous = std::mem::replace(self, fresh);

        self.manifest = previous.manifest;
        self.pinned = previous.pinned;
        self.last_served = previous.last_served;
        self.restore = previous.restore;
        self.promoted = previous.promoted;
        self.rolled_back = previous.rolled_back;
    }

    /// Records or clears the problem of a second module file with this name.
    fn update_other_format(&mut self, scanned: &ScannedFilesOfOneModule, since_ms: u64) {
        let Some(file) = &scanned.other_format else {
            self.other_format = None;
            return;
        };

        if self.other_format.is_none() {
            let message = module_path::shadowed_message(&scanned.path);
            self.other_format = Some((
                file.clone(),
                HandlerFileProblem::without_hash(message, since_ms),
            ));
        }
    }

    fn update_pin(&mut self, scanned: &ScannedFilesOfOneModule) {
        match (&scanned.pin, &self.pinned) {
            (Some(pin), Some(pinned)) if pinned.pin == *pin => {}
            (Some(pin), _) => {
                self.pinned = Some(PinnedVersionLoadState::new(&scanned.path, pin.clone()))
            }
            (None, Some(_)) => {
                tracing::info!(file = %scanned.path.display(), "handler unpinned");
                self.pinned = None;
            }
            (None, None) => {}
        }
    }

    /// Pairs the pinned module, the restored one and the one in the directory with their manifests.
    pub(crate) fn pair_with_manifest(
        &mut self,
        path: &Path,
        pairing_timeout: Duration,
        now: Monotonic,
        wall_ms: u64,
        build_handlers: &impl Fn(&mut LoadedHandlerVersion) -> Result<(), String>,
    ) {
        let manifest = self.manifest.state(now);
        if let Some(pinned) = &mut self.pinned {
            pinned.pair_with_manifest(path, &manifest, wall_ms, build_handlers);
        }

        if self.last_served.is_none()
            && let Some(restored) = &self.restore.restored
            && self
                .versions()
                .may_restore_last_served(restored.was_removed)
            && let Some(mut version) = restored.to_loaded_version(&manifest, wall_ms)
            && build_handlers(&mut version).is_ok()
        {
            self.last_served = Some(version);
        }

        // The pin of a rollback was deleted before its version had loaded.
        if self.pinned.is_none()
            && self
                .last_served
                .as_ref()
                .is_some_and(|it| self.is_rolled_back(it))
        {
            self.last_served = None;
        }

        // A webhook has no second file, so one that was moved in is complete.
        let is_complete =
            format_of(path) == HandlerFileFormat::Webhook && self.module.debouncer.was_moved_in;
        let timeout = if is_complete {
            Duration::ZERO
        } else {
            pairing_timeout
        };
        let module = self.module.state(now);
        let check_and_build = |version: &mut LoadedHandlerVersion| {
            let manifest = version.manifest.as_ref().map(|parsed| &parsed.manifest);
            check_new_version(
                version.module.is_stripped(),
                version.module.script(),
                manifest,
            )?;
            build_handlers(version)
        };
        let has_new_problem =
            self.pairing
                .update(module, manifest, timeout, now, wall_ms, check_and_build);

        // A problem without a module hash is the manifest's, and is logged with the next snapshot.
        if has_new_problem
            && let Some(problem) = &self.pairing.problem
            && problem.sha256.is_some()
        {
            tracing::error!(file = %path.display(), error = problem.message, "handler does not serve");
        }
    }

    pub(crate) fn is_rolled_back(&self, version: &LoadedHandlerVersion) -> bool {
        version.is_rolled_back(&self.rolled_back)
    }

    /// The kinds reserved for this module while it loads: it was present at startup and most likely serves them.
    pub(crate) fn reserved_kinds(&self) -> &[Name] {
        if self.awaits_promotion {
            if let Some(promoted) = self.promoted.promotions.stable() {
                return &promoted.kinds;
            }
            if let Some(stable) = self.last_served.as_ref().or(self.pairing.usable()) {
                return &stable.kinds;
            }
        }

        let is_loading = self.module.is_awaited_at_startup
            || (self.was_present_at_startup && self.is_pin_pending());
        if is_loading && self.last_served.is_none() {
            &self.expected_kinds
        } else {
            &[]
        }
    }

    fn is_pin_pending(&self) -> bool {
        self.pinned
            .as_ref()
            .is_some_and(PinnedVersionLoadState::is_pending)
    }

    /// Whether the module was present at startup and its kinds are still unknown. False for a file that keeps changing.
    pub(crate) fn has_unknown_kinds(&self, now: Monotonic) -> bool {
        let is_new = self.was_present_at_startup
            && self.last_served.is_none()
            && self.pairing.usable().is_none();
        is_new
            && !self.module.has_deferred_problem()
            && !self.module.is_compiling()
            && self.blocks_startup(now)
    }

    /// Whether only a version from before this runner started can serve.
    fn needs_restore(&self, now: Monotonic) -> bool {
        let cannot_serve = match &self.pinned {
            Some(pinned) => pinned.problem.is_some(),
            None if self.promoted.is_pending() => false,
            None => {
                self.module.has_deferred_problem()
                    || self.module.problem(now).is_some()
                    || self.manifest.problem(now).is_some()
                    || self.pairing.problem.is_some()
                    || self.versions().rolled_back_in_directory().is_some()
            }
        };

        self.last_served.is_none() && cannot_serve
    }

    /// Whether nothing serves until the module in the directory is compiled.
    fn waits_for_compiler(&self) -> bool {
        self.last_served.is_none()
            && self.pinned.is_none()
            && !self.promoted.is_pending()
            && self.module.is_compiling()
    }

    /// The stored version to load now, if any: for a pin, for a promotion, or because nothing else can serve.
    pub(crate) fn next_restore_request(
        &mut self,
        path: &Path,
        serves_last_while_compiling: bool,
        now: Monotonic,
    ) -> Option<VersionRestoreRequest> {
        let pinned = self
            .pinned
            .as_mut()
            .and_then(|pinned| pinned.next_restore_target(now));
        let pinned_or_promoted = pinned.or_else(|| self.promoted.next_restore_target(now));

        let needs_last = self.needs_restore(now);
        let wants_last = needs_last || (serves_last_while_compiling && self.waits_for_compiler());
        let target = match pinned_or_promoted {
            Some(target) => target,
            None if wants_last && self.restore.start_if_due(now) => VersionToRestore::LastServed,
            None => return None,
        };

        // During a compilation, a fallback is only useful if its code is cached: compiling it too
        // would only add to the wait.
        let compiled_only = target == VersionToRestore::LastServed && !needs_last;
        let last = self.last_served.as_ref().map(|last| &last.module);
        Some(VersionRestoreRequest {
            path: path.to_owned(),
            stem: self.stem.clone(),
            target,
            compiled_only,
            loaded: self
                .module
                .last_loaded
                .iter()
                .chain(last)
                .cloned()
                .collect(),
        })
    }

    pub(crate) fn apply_restore_result(
        &mut self,
        request: &VersionRestoreRequest,
        restored: Result<Option<RestoredVersion>, VersionRestoreError>,
        wall_ms: u64,
    ) {
        match (&request.target, &mut self.pinned) {
            (VersionToRestore::LastServed, _) => {
                if let Some(error) = self.restore.apply_result(restored) {
                    tracing::error!(
                        file = %request.path.display(), error,
                        "cannot load the version that served last"
                    );
                }
            }
            (VersionToRestore::Pinned(pin), Some(pinned)) => {
                pinned.apply_restore_result(&request.path, pin, restored)
            }
            (VersionToRestore::Pinned(_), None) | (VersionToRestore::WithSteps(_), _) => {}
            (VersionToRestore::Promoted(sha256), _) => {
                self.promoted
                    .apply_restore_result(&request.path, sha256, restored, wall_ms)
            }
        }
    }

    /// Clears all recorded failures, so that the files are loaded again.
    pub(crate) fn retry_failed(&mut self) {
        self.module.retry_failed();
        self.manifest.retry_failed();
        self.pairing.retry_failed();
        self.restore.retry_failed();
        self.promoted.retry_failed();
        if let Some(pinned) = &mut self.pinned {
            pinned.retry_failed();
        }
    }

    /// Whether startup must wait for this entry: it was present at startup, and what it serves is not yet known. The
    /// wait for a file that keeps changing times out.
    pub(crate) fn blocks_startup(&self, now: Monotonic) -> bool {
        let waits_for_manifest = self.manifest.blocks_startup(now);
        // With a manifest that keeps changing, the pinned version may never be known.
        let has_manifest_timed_out =
            !waits_for_manifest && matches!(self.manifest.state(now), FileLoadState::Pending);
        let waits_for_pin = self.is_pin_pending() && !has_manifest_timed_out;
        let waits_for_restore = self.needs_restore(now) && self.restore.is_pending();

        self.module.blocks_startup(now)
            || self.promoted.is_pending()
            || waits_for_pin
            || (self.was_present_at_startup && (waits_for_manifest || waits_for_restore))
    }

    /// Whether a new version is loading that may take over kinds. Its kinds are certain only once it is paired.
    pub(super) fn may_gain_kinds(&self, now: Monotonic) -> bool {
        if self.pinned.is_some() || is_candidate(&self.stem) {
            return false;
        }

        self.module.is_loading(now) || self.manifest.is_loading(now) || self.pairing.is_waiting
    }

    /// Whether the serving version is about to be removed or replaced.
    pub(super) fn is_outgoing(&self) -> bool {
        self.module.debouncer.is_missing()
            || self.module.is_compiling()
            || self.pairing.is_waiting
            || self.pairing.is_held_back()
    }

    /// The kinds of a new version that is being compiled, or waits for its second file or for other modules.
    pub(crate) fn loading_kinds(&self, now: Monotonic) -> Vec<Name> {
        let is_pending = matches!(self.module.state(now), FileLoadState::Pending);
        let is_waiting = self.pairing.is_waiting || self.pairing.is_held_back();
        if self.pinned.is_none() && (is_pending || is_waiting) {
            self.intended_kinds(now)
        } else {
            Vec::new()
        }
    }

    /// Records that a scan missed this entry. Returns whether the entry now counts as deleted.
    ///
    /// A renamed module serves until its successor has loaded. In a gap, its schedules would be removed, and a
    /// webhook's pattern could take its jobs.
    pub(crate) fn record_missing(
        &mut self,
        path: &Path,
        loading_kinds: &BTreeSet<Name>,
        now: Monotonic,
    ) -> bool {
        let has_successor = self
            .intended_kinds(now)
            .iter()
            .any(|kind| loading_kinds.contains(kind));
        let is_deleted = self.module.debouncer.record_missing(now) && !has_successor;

        if is_deleted && self.last_served.is_some() {
            if is_candidate(&self.stem) {
                tracing::info!(file = %path.display(), "candidate removed");
            } else {
                tracing::info!(file = %path.display(), "handler removed: its jobs wait, unless another handler serves them");
            }
        }

        is_deleted
    }

    pub(crate) fn next_load_request(
        &mut self,
        path: &Path,
        bytes_max: u64,
        now: Monotonic,
        wall_ms: u64,
    ) -> Option<ModuleLoadRequest> {
        let request = self
            .module
            .next_load_request(path, &self.stem, bytes_max, now, wall_ms);
        self.log_new_problem(path, now);
        request
    }

    /// Records that the module needs compiling, which may take minutes. `declared` lists its handlers.
    pub(crate) fn record_compiling(
        &mut self,
        request: &ModuleLoadRequest,
        declared: &[HandlerMetadata],
        now: Monotonic,
    ) {
        if self.module.record_compiling(request)
            && let FileLoadState::Ready(parsed, _) = self.manifest.state(now)
        {
            let manifest = parsed.as_ref().map(|parsed| &parsed.manifest);
            self.expected_kinds =
                manifest::served_kinds(served_stem(&self.stem), declared, manifest)
                    .unwrap_or_default();
        }
    }

    /// The kinds that the entry is meant to serve, as far as its files can be read.
    pub(crate) fn intended_kinds(&self, now: Monotonic) -> Vec<Name> {
        if is_candidate(&self.stem) {
            return Vec::new();
        }

        let declared = match &self.module.last_loaded {
            Some(module) => module.declared(),
            None => &[],
        };
        let manifest_state = self.manifest.state(now);
        let manifest = match &manifest_state {
            FileLoadState::Ready(Some(parsed), _) => Some(&parsed.manifest),
            _ => None,
        };

        let mut kinds = manifest::served_kinds(&self.stem, declared, manifest).unwrap_or_default();
        kinds.extend_from_slice(&self.expected_kinds);
        kinds
    }

    pub(crate) fn apply_load_result(
        &mut self,
        request: &ModuleLoadRequest,
        loaded: ModuleLoadOutcome,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.module.apply_load_result(request, loaded, now, wall_ms);
        self.log_new_problem(&request.path, now);
    }

    fn log_new_problem(&mut self, path: &Path, now: Monotonic) {
        let Some(HandlerFileProblem { message, .. }) = self.module.take_unlogged_problem(now)
        else {
            return;
        };

        let serving = match &self.last_served {
            Some(last) => &last.module.sha256()[..SHORT_HASH_LEN],
            None => "none",
        };
        tracing::error!(file = %path.display(), error = message, serving, "handler does not load");
    }

    /// The time until this entry needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, pairing_timeout: Duration, now: Monotonic) -> Option<Duration> {
        if let Some(wait) = self.module.debouncer.next_check_if_missing() {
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
