//! The state of all entries of the handlers directory. It applies the results of scans and loads, and decides what to
//! load next. It does no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use crate::directory::entry::Entry;
use crate::files::loader::LoadOrder;
use crate::files::scan::{FileId, ScannedName};
use crate::versions::candidate::stable_of;
use crate::versions::restore::RestoreOrder;

pub(crate) mod entry;
pub(crate) mod file_check;
pub(crate) mod manifest_file;
pub(crate) mod module_file;
pub(crate) mod pairing;
pub(crate) mod problem;
pub(crate) mod retries;
pub(crate) mod when_to_load;

/// The entries of the directory, keyed by the path of their module file.
#[derive(Debug)]
pub(crate) struct Directory {
    bytes_max: u64,
    /// How long to wait for the second file when only the module or only its manifest has changed.
    pub(crate) follow: Duration,
    /// Whether the last served version keeps serving while a new one is compiled for the first time.
    stands_in: bool,
    by_path: BTreeMap<PathBuf, Entry>,
    /// Whether the first scan has happened. [`Registry::settled`](super::Registry::settled) waits only for the entries of that scan.
    is_scanned: bool,
}

impl Directory {
    pub(crate) fn new(bytes_max: u64, follow: Duration, stands_in: bool) -> Self {
        Self { bytes_max, follow, stands_in, by_path: BTreeMap::new(), is_scanned: false }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&PathBuf, &Entry)> {
        self.by_path.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&PathBuf, &mut Entry)> {
        self.by_path.iter_mut()
    }

    /// Whether a candidate is kept although its files have changed. It may be being promoted: the stable version's files
    /// are being replaced, and the new ones don't serve yet.
    pub(crate) fn stays(&self, path: &Path) -> bool {
        let stable = stable_of(path).and_then(|stable| self.by_path.get(&stable));
        stable.is_some_and(Entry::is_being_replaced)
    }

    /// The entry whose module file has this path.
    pub(crate) fn get(&self, path: &Path) -> Option<&Entry> {
        self.by_path.get(path)
    }

    /// Like `get`, but mutable.
    pub(crate) fn get_mut(&mut self, path: &Path) -> Option<&mut Entry> {
        self.by_path.get_mut(path)
    }

    /// Whether there is a file or a pin for this path.
    pub(crate) fn has(&self, path: &Path) -> bool {
        self.by_path.contains_key(path)
    }

    /// Whether every entry of the first scan serves, is broken or gone, or keeps changing.
    pub(crate) fn is_settled(&self, now: Monotonic) -> bool {
        !self.by_path.values().any(|entry| entry.keeps_the_start_waiting(now))
    }

    /// Applies the result of a scan. Returns the modules to load.
    pub(crate) fn take_in(&mut self, scan: Vec<ScannedName>, now: Monotonic, wall_ms: u64) -> Vec<LoadOrder> {
        let mut there = BTreeSet::new();
        for seen in scan {
            there.insert(seen.path.clone());
            let entry =
                self.by_path.entry(seen.path.clone()).or_insert_with(|| Entry::new(seen.stem.clone(), now));
            entry.take_in(&seen, !self.is_scanned, now, wall_ms);
        }
        self.is_scanned = true;
        let moving: BTreeSet<PathBuf> =
            self.by_path.keys().filter(|path| self.stays(path)).cloned().collect();
        self.by_path
            .retain(|path, entry| there.contains(path) || moving.contains(path) || !entry.is_gone(path, now));
        let bytes_max = self.bytes_max;
        self.by_path
            .iter_mut()
            .filter(|(path, _)| there.contains(*path))
            .filter_map(|(path, entry)| entry.load_order(path, bytes_max, now, wall_ms))
            .collect()
    }

    pub(crate) fn restores_due(&mut self, now: Monotonic) -> Vec<RestoreOrder> {
        let stands_in = self.stands_in;
        self.by_path
            .iter_mut()
            .filter_map(|(path, entry)| entry.restore_order(path, stands_in, now))
            .collect()
    }

    /// Retries all files that failed to load, whether or not they have changed.
    pub(crate) fn try_again(&mut self) {
        self.by_path.values_mut().for_each(Entry::try_again);
    }

    /// The manifests that are to be read now, by the path of their module.
    pub(crate) fn manifests_due(&self, now: Monotonic) -> Vec<(PathBuf, FileId)> {
        self.by_path
            .iter()
            .filter_map(|(path, entry)| Some((path.clone(), entry.manifest.due(now)?)))
            .collect()
    }

    /// The time until an entry needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        self.by_path.values().filter_map(|entry| entry.next_check(self.follow, now)).min()
    }
}

#[cfg(test)]
mod tests;
