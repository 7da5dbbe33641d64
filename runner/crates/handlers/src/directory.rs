//! The state of all entries of the handlers directory. It applies the results of scans and loads, and decides what to
//! load next. It does no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;

use crate::directory::entry::HandlerFilesTracker;
use crate::directory::module_file::ModuleFileTracker;
use crate::files::loader::ModuleLoadRequest;
use crate::files::path_state::{FileFingerprint, PathState};
use crate::files::scan::ScannedFilesOfOneModule;
use crate::versions::candidate::is_candidate;
use crate::versions::promoted_version::PromotedVersionLoadState;
use crate::versions::promotions::ModulePromotionHistory;
use crate::versions::restore::VersionRestoreRequest;

pub(crate) mod backoff;
mod choice;
pub(crate) mod entry;
pub(crate) mod file_check;
pub(crate) mod manifest_file;
pub(crate) mod module_file;
pub(crate) mod pairing;
pub(crate) mod problem;
pub(crate) mod when_to_load;
mod without_effect;

/// The entries of the directory, one for each name.
#[derive(Debug)]
pub(crate) struct HandlersDirTracker {
    module_bytes_max: u64,
    /// How long to wait for the second file when only the module or only its manifest has changed.
    pairing_timeout: Duration,
    /// Whether the last served version keeps serving while a new one is compiled for the first time.
    serves_last_while_compiling: bool,
    /// Each entry with the path of its module file, which changes with the format.
    by_stem: BTreeMap<String, (PathBuf, HandlerFilesTracker)>,
    /// Whether the first scan has happened. Startup waits only for the entries of that scan.
    is_scanned: bool,
    /// Modules that have served and were deleted. The history has yet to record their removal.
    removed: Vec<PathBuf>,
    /// The promotions of names without files. They hold again if the same module comes back, as in a deploy that deletes first.
    promotions_without_files: BTreeMap<String, PromotedVersionLoadState>,
    /// The kinds that modules served at the last choice.
    served_kinds: BTreeSet<Name>,
    /// The kinds that modules have dropped, perhaps for a file whose kinds are unknown because it doesn't load.
    moving_kinds: BTreeSet<Name>,
}

impl HandlersDirTracker {
    pub(crate) fn new(
        module_bytes_max: u64,
        pairing_timeout: Duration,
        serves_last_while_compiling: bool,
    ) -> Self {
        Self {
            module_bytes_max,
            pairing_timeout,
            serves_last_while_compiling,
            by_stem: BTreeMap::new(),
            is_scanned: false,
            removed: Vec::new(),
            promotions_without_files: BTreeMap::new(),
            served_kinds: BTreeSet::new(),
            moving_kinds: BTreeSet::new(),
        }
    }

    pub(crate) fn module_count(&self) -> usize {
        self.by_stem.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&PathBuf, &HandlerFilesTracker)> {
        self.by_stem.values().map(|(path, entry)| (path, entry))
    }

    pub(crate) fn iter_mut(
        &mut self,
    ) -> impl Iterator<Item = (&PathBuf, &mut HandlerFilesTracker)> {
        self.by_stem
            .values_mut()
            .map(|(path, entry)| (&*path, entry))
    }

    /// The entry of a name that has a module file or a pin.
    pub(crate) fn get(&self, stem: &str) -> Option<&HandlerFilesTracker> {
        self.by_stem.get(stem).map(|(_, entry)| entry)
    }

    /// The entry with the name of this module file.
    pub(crate) fn get_mut(&mut self, path: &Path) -> Option<&mut HandlerFilesTracker> {
        self.by_stem
            .get_mut(&file_check::stem_of(path))
            .map(|(_, entry)| entry)
    }

    /// Whether every entry of the first scan serves, is broken or gone, or keeps changing.
    pub(crate) fn is_startup_complete(&self, now: Monotonic) -> bool {
        !self.iter().any(|(_, entry)| entry.blocks_startup(now))
    }

    /// Restores the promotions that an earlier runner has applied. Call it before the first scan.
    pub(crate) fn restore_promotions(&mut self, stem: String, promotions: ModulePromotionHistory) {
        self.promotions_without_files
            .entry(stem)
            .or_default()
            .promotions = promotions;
    }

    /// Applies the result of a scan. Returns the modules to load.
    pub(crate) fn apply_scan(
        &mut self,
        scan: Vec<ScannedFilesOfOneModule>,
        now: Monotonic,
        wall_ms: u64,
    ) -> Vec<ModuleLoadRequest> {
        let mut present = BTreeSet::new();
        for scanned in scan {
            self.update_entry(&scanned, now, wall_ms);
            present.insert(scanned.stem);
        }
        self.is_scanned = true;

        self.remove_deleted_entries(&present, now);

        let bytes_max = self.module_bytes_max;
        self.iter_mut()
            .filter(|(_, entry)| present.contains(&entry.stem))
            .filter_map(|(path, entry)| entry.next_load_request(path, bytes_max, now, wall_ms))
            .collect()
    }

    /// Applies the scanned files of one name to its entry, which is created if necessary.
    fn update_entry(&mut self, scanned: &ScannedFilesOfOneModule, now: Monotonic, wall_ms: u64) {
        let new_entry = || {
            let mut entry = HandlerFilesTracker::new(scanned.stem.clone(), now);
            entry.promoted = self
                .promotions_without_files
                .remove(&scanned.stem)
                .unwrap_or_default();
            (scanned.path.clone(), entry)
        };
        let (path, entry) = self
            .by_stem
            .entry(scanned.stem.clone())
            .or_insert_with(new_entry);

        let has_format_changed = *path != scanned.path && scanned.module != PathState::Missing;
        if has_format_changed {
            // The last version serves until the new file does.
            *path = scanned.path.clone();
            entry.module = ModuleFileTracker::new(now);
        }

        let is_first_scan = !self.is_scanned;
        entry.apply_scan(scanned, is_first_scan, now, wall_ms);
    }

    /// Removes the entries that scans have missed for long enough, but keeps their promotions.
    fn remove_deleted_entries(&mut self, present: &BTreeSet<String>, now: Monotonic) {
        if present.len() == self.by_stem.len() {
            return;
        }

        let present_entries = self
            .iter()
            .filter(|(_, entry)| present.contains(&entry.stem));
        let loading_kinds: BTreeSet<_> = present_entries
            .flat_map(|(_, entry)| entry.loading_kinds(now))
            .collect();
        let is_deleted = |stem: &String, (path, entry): &mut (PathBuf, HandlerFilesTracker)| {
            !present.contains(stem) && entry.record_missing(path, &loading_kinds, now)
        };

        for (stem, (path, entry)) in self.by_stem.extract_if(.., is_deleted) {
            if entry.last_served.is_some() && !is_candidate(&stem) {
                self.removed.push(path);
            }
            if entry.promoted.promotions != ModulePromotionHistory::default() {
                self.promotions_without_files.insert(stem, entry.promoted);
            }
        }
    }

    /// The stored versions to load now. Marks their loads as started.
    pub(crate) fn restores_due(&mut self, now: Monotonic) -> Vec<VersionRestoreRequest> {
        let serves_last_while_compiling = self.serves_last_while_compiling;
        self.iter_mut()
            .filter_map(|(path, entry)| {
                entry.next_restore_request(path, serves_last_while_compiling, now)
            })
            .collect()
    }

    /// Retries all files that failed to load, whether or not they have changed.
    pub(crate) fn retry_failed(&mut self) {
        for (_, entry) in self.iter_mut() {
            entry.retry_failed();
        }
    }

    /// The manifests that are to be read now, by the path of their module.
    pub(crate) fn manifests_due(&self, now: Monotonic) -> Vec<(PathBuf, FileFingerprint)> {
        self.iter()
            .filter_map(|(path, entry)| Some((path.clone(), entry.manifest.due_for_read(now)?)))
            .collect()
    }

    /// The time until an entry needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        self.iter()
            .filter_map(|(_, entry)| entry.next_check(self.pairing_timeout, now))
            .min()
    }
}

#[cfg(test)]
mod tests;
