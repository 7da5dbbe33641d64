//! The state of all entries of the handlers directory. It applies the results of scans and loads, and decides what to
//! load next. It does no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use crate::directory::entry::Entry;
use crate::directory::module_file::ModuleFile;
use crate::files::loader::LoadOrder;
use crate::files::scan::{FileId, PathState, ScannedName};
use crate::versions::candidate::stable_stem;
use crate::versions::promoted_version::PromotedVersion;
use crate::versions::promotions::Promotions;
use crate::versions::restore::RestoreOrder;

mod choice;
pub(crate) mod entry;
pub(crate) mod file_check;
pub(crate) mod manifest_file;
pub(crate) mod module_file;
pub(crate) mod pairing;
pub(crate) mod problem;
pub(crate) mod retries;
pub(crate) mod when_to_load;
mod without_effect;

/// The entries of the directory, one for each name.
#[derive(Debug)]
pub(crate) struct Directory {
    bytes_max: u64,
    /// How long to wait for the second file when only the module or only its manifest has changed.
    follow: Duration,
    /// Whether the last served version keeps serving while a new one is compiled for the first time.
    stands_in: bool,
    /// Each entry with the path of its module file, which changes with the format.
    by_stem: BTreeMap<String, (PathBuf, Entry)>,
    /// Whether the first scan has happened. [`Registry::settled`](super::Registry::settled) waits only for the entries of that scan.
    is_scanned: bool,
    /// The modules that have served and are gone, until the history knows it.
    removed: Vec<PathBuf>,
    /// The promotions of names without files. They hold again if the same module comes back, as in a deploy that deletes first.
    parked: BTreeMap<String, PromotedVersion>,
}

impl Directory {
    pub(crate) fn new(bytes_max: u64, follow: Duration, stands_in: bool) -> Self {
        Self {
            bytes_max,
            follow,
            stands_in,
            by_stem: BTreeMap::new(),
            is_scanned: false,
            removed: Vec::new(),
            parked: BTreeMap::new(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&PathBuf, &Entry)> {
        self.by_stem.values().map(|(path, entry)| (path, entry))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&PathBuf, &mut Entry)> {
        self.by_stem
            .values_mut()
            .map(|(path, entry)| (&*path, entry))
    }

    /// The entry of a name that has a module file or a pin.
    pub(crate) fn get(&self, stem: &str) -> Option<&Entry> {
        self.by_stem.get(stem).map(|(_, entry)| entry)
    }

    /// The entry with the name of this module file.
    pub(crate) fn get_mut(&mut self, path: &Path) -> Option<&mut Entry> {
        self.by_stem
            .get_mut(&file_check::stem_of(path))
            .map(|(_, entry)| entry)
    }

    /// Whether every entry of the first scan serves, is broken or gone, or keeps changing.
    pub(crate) fn is_settled(&self, now: Monotonic) -> bool {
        !self
            .iter()
            .any(|(_, entry)| entry.keeps_the_start_waiting(now))
    }

    /// Takes the promotions that an earlier runner has followed. Call it before the first scan is applied.
    pub(crate) fn recall(&mut self, stem: String, promotions: Promotions) {
        self.parked.entry(stem).or_default().promotions = promotions;
    }

    /// Applies the result of a scan. Returns the modules to load.
    pub(crate) fn take_in(
        &mut self,
        scan: Vec<ScannedName>,
        now: Monotonic,
        wall_ms: u64,
    ) -> Vec<LoadOrder> {
        let mut there = BTreeSet::new();
        for seen in scan {
            there.insert(seen.stem.clone());
            let new = || {
                let mut entry = Entry::new(seen.stem.clone(), now);
                entry.promoted = self.parked.remove(&seen.stem).unwrap_or_default();
                (seen.path.clone(), entry)
            };
            let (path, entry) = self.by_stem.entry(seen.stem.clone()).or_insert_with(new);
            if *path != seen.path && seen.module != PathState::Missing {
                // The format has changed. The last version serves until the new file does.
                (*path, entry.module) = (seen.path.clone(), ModuleFile::new(now));
            }
            entry.take_in(&seen, !self.is_scanned, now, wall_ms);
        }
        self.is_scanned = true;
        let is_gone = |stem: &String, (path, entry): &mut (PathBuf, Entry)| {
            !there.contains(stem) && entry.is_gone(path, now)
        };
        for (stem, (path, entry)) in self.by_stem.extract_if(.., is_gone) {
            self.removed
                .extend((entry.last.is_some() && stable_stem(&stem).is_none()).then_some(path));
            if entry.promoted.promotions != Promotions::default() {
                self.parked.insert(stem, entry.promoted);
            }
        }
        let bytes_max = self.bytes_max;
        self.iter_mut()
            .filter(|(_, entry)| there.contains(&entry.stem))
            .filter_map(|(path, entry)| entry.load_order(path, bytes_max, now, wall_ms))
            .collect()
    }

    pub(crate) fn restores_due(&mut self, now: Monotonic) -> Vec<RestoreOrder> {
        let stands_in = self.stands_in;
        self.iter_mut()
            .filter_map(|(path, entry)| entry.restore_order(path, stands_in, now))
            .collect()
    }

    /// Retries all files that failed to load, whether or not they have changed.
    pub(crate) fn try_again(&mut self) {
        self.iter_mut().for_each(|(_, entry)| entry.try_again());
    }

    /// The manifests that are to be read now, by the path of their module.
    pub(crate) fn manifests_due(&self, now: Monotonic) -> Vec<(PathBuf, FileId)> {
        self.iter()
            .filter_map(|(path, entry)| Some((path.clone(), entry.manifest.due(now)?)))
            .collect()
    }

    /// The time until an entry needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        self.iter()
            .filter_map(|(_, entry)| entry.next_check(self.follow, now))
            .min()
    }
}

#[cfg(test)]
mod tests;
