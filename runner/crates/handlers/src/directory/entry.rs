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
use crate::manifest;
use crate::versions::candidate::{served_stem, stable_stem};
use crate::versions::pinned_version::PinnedVersion;
use crate::versions::promoted_version::PromotedVersion;
use crate::versions::restore::{Restore, RestoreError, RestoreOrder, Restored, Which};
use crate::versions::rolled_back::RolledBack;
use crate::versions::version::{LoadedVersion, VersionKey};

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

    /// Applies the result of a scan. `at_start` is true for the runner's first scan.
    pub(crate) fn take_in(
        &mut self,
        seen: &ScannedName,
        at_start: bool,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.take_in_pin(seen);
        self.at_start |= at_start;
        self.manifest
            .take_in(&seen.path, &seen.manifest, now, wall_ms);
        if self
            .module
            .take_in(&seen.path, &seen.module, at_start, now, wall_ms)
        {
            // The module was deleted. Reset the entry, but keep the pin and the state that it needs.
            let fresh = Self::new(self.stem.clone(), now);
            let Self {
                manifest,
                pinned,
                rolled_back,
                promoted,
                last,
                restore,
                ..
            } = std::mem::replace(self, fresh);
            (self.manifest, self.pinned, self.last, self.restore) =
                (manifest, pinned, last, restore);
            self.promoted = promoted;
            self.rolled_back = rolled_back;
        }
        self.served_before_pin.clone_from(&seen.served_before_pin);
        if let Some(rolled_back) = &seen.rolled_back
            && *rolled_back != self.rolled_back
        {
            self.rolled_back = rolled_back.clone();
            // The restored version may be rolled back now.
            self.restore = Restore::default();
        }
        self.log_new_problem(&seen.path, now);
        self.take_in_other_format(seen, wall_ms);
    }

    fn take_in_other_format(&mut self, seen: &ScannedName, since_ms: u64) {
        let Some(file) = &seen.other_format else {
            return self.other_format = None;
        };
        self.other_format.get_or_insert_with(|| {
            let message = module_path::ignored_for(&seen.path);
            (
                file.clone(),
                Problem {
                    sha256: None,
                    message,
                    since_ms,
                },
            )
        });
    }

    fn take_in_pin(&mut self, seen: &ScannedName) {
        match (&seen.pin, &self.pinned) {
            (Some(pin), Some(pinned)) if pinned.pin == *pin => {}
            (Some(pin), _) => self.pinned = Some(PinnedVersion::new(&seen.path, pin.clone())),
            (None, Some(_)) => {
                tracing::info!(file = %seen.path.display(), "handler unpinned");
                self.pinned = None;
            }
            (None, None) => {}
        }
    }

    /// Pairs the loaded modules with their manifests. `agree` builds the handlers of a version, or returns why it can't.
    pub(crate) fn pair_up(
        &mut self,
        path: &Path,
        follow: Duration,
        now: Monotonic,
        wall_ms: u64,
        agree: &impl Fn(&mut LoadedVersion) -> Result<(), String>,
    ) {
        let manifest = self.manifest.state(now);
        if let Some(pinned) = &mut self.pinned {
            pinned.pair_up(path, &manifest, wall_ms, agree);
        }
        if self.last.is_none()
            && let Some(restored) = &self.restore.found
            && (!restored.was_removed || self.rolled_back_in_directory().is_some())
            && let Some(mut version) = restored.version(&manifest, wall_ms)
            && agree(&mut version).is_ok()
        {
            self.last = Some(version);
        }
        // The pin of a rollback was deleted before its version had loaded.
        if self.pinned.is_none() && self.last.as_ref().is_some_and(|it| self.is_rolled_back(it)) {
            self.last = None;
        }
        let is_whole = format_of(path) == Format::Webhook && self.module.timing.moved_in;
        let follow = if is_whole { Duration::ZERO } else { follow };
        let refused = self.pairing.update(
            self.module.state(now),
            manifest,
            follow,
            now,
            wall_ms,
            agree,
        );
        if let Some(Problem {
            sha256: Some(_),
            message,
            ..
        }) = self.pairing.problem.as_ref().filter(|_| refused)
        {
            tracing::error!(file = %path.display(), error = message, "handler does not serve");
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
        let pin_is_open = self.pinned.as_ref().is_some_and(PinnedVersion::is_open);
        let is_awaited = self.module.awaited || self.at_start && pin_is_open;
        match (
            self.promoted.promotions.stable(),
            &self.last,
            self.pairing.usable(),
        ) {
            (Some(promoted), ..) if self.awaits_promotion => &promoted.kinds,
            (_, Some(stable), _) | (_, _, Some(stable)) if self.awaits_promotion => &stable.kinds,
            (_, None, _) if is_awaited => &self.expected,
            _ => &[],
        }
    }

    /// Whether the module was present at startup and its kinds are still unknown. False for a file that keeps changing.
    pub(crate) fn is_unread(&self, now: Monotonic) -> bool {
        let is_new = self.at_start && self.last.is_none() && self.pairing.usable().is_none();
        is_new
            && !self.module.is_held()
            && !self.module.is_compiling()
            && self.keeps_the_start_waiting(now)
    }

    /// Whether only a version from before this runner started can serve. With `stands_in`, that includes the time in
    /// which the new version compiles.
    fn needs_restore(&self, stands_in: bool, now: Monotonic) -> bool {
        let cannot_serve = match &self.pinned {
            Some(pinned) => pinned.problem.is_some(),
            None if self.promoted.is_open() => false,
            None => {
                self.module.is_held()
                    || stands_in && self.module.is_compiling()
                    || self.module.problem(now).is_some()
                    || self.manifest.problem(now).is_some()
                    || self.pairing.problem.is_some()
                    || self.rolled_back_in_directory().is_some()
            }
        };
        self.last.is_none() && cannot_serve
    }

    /// The stored version to load now, if any: for a pin, for a promotion, or because nothing else can serve.
    pub(crate) fn restore_order(
        &mut self,
        path: &Path,
        stands_in: bool,
        now: Monotonic,
    ) -> Option<RestoreOrder> {
        let mut which = self.pinned.as_mut().and_then(|pinned| pinned.order(now));
        which = which.or_else(|| self.promoted.order(now));
        if which.is_none() && self.needs_restore(stands_in, now) && self.restore.order(now) {
            which = Some(Which::Last);
        }
        // A stand-in is only useful if its code is cached: compiling it too would only add to the wait.
        let compiled_only = which == Some(Which::Last) && !self.needs_restore(false, now);
        let last = self.last.as_ref().map(|last| &last.module);
        Some(RestoreOrder {
            path: path.to_owned(),
            stem: self.stem.clone(),
            which: which?,
            compiled_only,
            loaded: self.module.module.iter().chain(last).cloned().collect(),
        })
    }

    pub(crate) fn restored(
        &mut self,
        order: &RestoreOrder,
        restored: Result<Option<Restored>, RestoreError>,
        wall_ms: u64,
    ) {
        match (&order.which, &mut self.pinned) {
            (Which::Last, _) => {
                if let Some(error) = self.restore.loaded(restored) {
                    tracing::error!(
                        file = %order.path.display(), error,
                        "cannot load the version that served last"
                    );
                }
            }
            (Which::Pinned(pin), Some(pinned)) => pinned.loaded(&order.path, pin, restored),
            (Which::Pinned(_), None) | (Which::WithSteps(_), _) => {}
            (Which::Promoted(sha256), _) => {
                self.promoted.loaded(&order.path, sha256, restored, wall_ms)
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
        let manifest_waits = self.manifest.keeps_the_start_waiting(now);
        // With a manifest that keeps changing, the pinned version may never be known.
        let manifest_is_settled =
            manifest_waits || !matches!(self.manifest.state(now), FileState::Pending);
        self.module.keeps_the_start_waiting(now)
            || self.promoted.is_open()
            || self.at_start && manifest_waits
            || manifest_is_settled && self.pinned.as_ref().is_some_and(PinnedVersion::is_open)
            || self.at_start && self.needs_restore(false, now) && self.restore.is_open()
    }

    /// Records that a scan missed this entry. Returns whether the entry now counts as deleted.
    pub(crate) fn is_gone(&mut self, path: &Path, now: Monotonic) -> bool {
        let gone = self.module.timing.is_deleted(now);
        if gone && self.last.is_some() {
            match stable_stem(&self.stem) {
                Some(_) => tracing::info!(file = %path.display(), "candidate removed"),
                None => tracing::info!(file = %path.display(), "handler removed: its jobs wait"),
            }
        }
        gone
    }

    pub(crate) fn load_order(
        &mut self,
        path: &Path,
        bytes_max: u64,
        now: Monotonic,
        wall_ms: u64,
    ) -> Option<LoadOrder> {
        let order = self.module.order(path, &self.stem, bytes_max, now, wall_ms);
        self.log_new_problem(path, now);
        order
    }

    /// Records that the module needs compiling, which may take minutes. `declared` lists its handlers.
    pub(crate) fn compiles(
        &mut self,
        order: &LoadOrder,
        declared: &[HandlerMetadata],
        now: Monotonic,
    ) {
        if self.module.compiles(order)
            && let FileState::Ready(parsed, _) = self.manifest.state(now)
        {
            let manifest = parsed.as_ref().map(|parsed| &parsed.manifest);
            self.expected =
                manifest::kinds(served_stem(&self.stem), declared, manifest).unwrap_or_default();
        }
    }

    /// The kinds that it is meant to serve, as far as its files can be read.
    pub(crate) fn intended_kinds(&self, now: Monotonic) -> Vec<Name> {
        let declared = self
            .module
            .module
            .as_ref()
            .map_or(&[][..], |module| module.declared());
        let kinds = match self.manifest.state(now) {
            _ if stable_stem(&self.stem).is_some() => return Vec::new(),
            FileState::Ready(Some(parsed), _) => {
                manifest::kinds(&self.stem, declared, Some(&parsed.manifest))
            }
            _ => manifest::kinds(&self.stem, declared, None),
        };
        [kinds.unwrap_or_default(), self.expected.clone()].concat()
    }

    pub(crate) fn loaded(
        &mut self,
        order: &LoadOrder,
        loaded: Loaded,
        now: Monotonic,
        wall_ms: u64,
    ) {
        self.module.loaded(order, loaded, now, wall_ms);
        self.log_new_problem(&order.path, now);
    }

    fn log_new_problem(&mut self, path: &Path, now: Monotonic) {
        if let Some(Problem { message, .. }) = self.module.new_problem(now) {
            let serving = self
                .last
                .as_ref()
                .map_or("none", |last| &last.module.sha256()[..12]);
            tracing::error!(file = %path.display(), error = message, serving, "handler does not load");
        }
    }

    /// The time until this entry needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, follow: Duration, now: Monotonic) -> Option<Duration> {
        if let Some(wait) = self.module.timing.next_look_if_missing() {
            return Some(wait);
        }
        let restore = self
            .restore
            .next_check(now)
            .filter(|_| self.needs_restore(true, now));
        let checks = [
            self.module.next_check(now),
            self.manifest.next_check(now),
            self.pairing.next_check(follow, now),
            self.pinned
                .as_ref()
                .and_then(|pinned| pinned.next_check(now)),
            self.promoted.next_check(now),
            restore,
        ];
        checks
            .into_iter()
            .flatten()
            .min()
            .map(|wait| wait.max(SCAN_PAUSE))
    }
}
