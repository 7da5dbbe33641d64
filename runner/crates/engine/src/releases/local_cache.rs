//! A runner's copy of the releases: their list, and the files that it has fetched. All calls block.
//!
//! It is at `releases/KEY` in the cache directory. Files that can't be written there stay in memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use hourhand_config::RunnerSettings;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_handlers::release::{
    FileHash, FileHashAndSize, HandlerSetIndex, HandlerSetsById, Release, ReleaseHistory,
};
use hourhand_handlers::sha256_of;
use hourhand_util::{damaged_file, private_dir};
use parking_lot::Mutex;

const LIST_FILE: &str = "releases.json";
// The most copies for other stores in the cache directory, and their total size.
const OTHER_CACHES_MAX: usize = 100;
const OTHER_CACHES_BYTES_MAX: u64 = 1 << 30;
/// A temporary file of this age has no writer any more.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

pub(super) struct LocalReleaseCache {
    dir: Option<PathBuf>,
    bytes_max: u64,
    in_memory: Mutex<BTreeMap<FileHash, Bytes>>,
    /// Keeps the cleanup from running during a save. It finds a release's files through the index, which may be written last.
    save_or_cleanup: Mutex<()>,
    warned: Once,
}

impl LocalReleaseCache {
    /// The key is made of settings, because a store that loses its data also loses its identity. Does no IO.
    pub(super) fn new(settings: &RunnerSettings) -> Self {
        let absolute = |path: &Path| {
            std::path::absolute(path)
                .unwrap_or_default()
                .display()
                .to_string()
        };
        let url = &settings.store.url;
        let store = match url.file() {
            Some(path) => absolute(path),
            None => url.to_string(),
        };
        let namespace = &settings.store.namespace;
        let state_dir = absolute(&settings.state_dir);

        let key = sha256_of(format!("{store}\n{namespace}\n{state_dir}").as_bytes());
        let dir_in = |cache_dir: &PathBuf| cache_dir.join("releases").join(&key[..16]);

        Self {
            dir: settings.cache_dir.as_ref().map(dir_in),
            bytes_max: settings.deploy.bytes_max,
            in_memory: Mutex::default(),
            save_or_cleanup: Mutex::default(),
            warned: Once::new(),
        }
    }

    pub(super) fn read_list(&self) -> ReleaseHistory {
        let loss = "the runner has lost its copy of the list of releases: deploy again if the store has none";
        self.checked_dir()
            .and_then(|dir| damaged_file::read_json_or_discard(&dir.join(LIST_FILE), loss))
            .unwrap_or_default()
    }

    pub(super) fn save_list(&self, list: &[Release]) {
        let releases = ReleaseHistory {
            list: list.to_vec(),
            pending: None,
        };
        // Cannot fail: all keys are strings.
        let json = serde_json::to_vec(&releases).unwrap_or_default();
        self.write(LIST_FILE, &json);
    }

    /// A file, which may be damaged.
    pub(super) fn read_unverified(&self, hash: &FileHash) -> Option<Bytes> {
        let in_memory = self.in_memory.lock().get(hash).cloned();
        in_memory.or_else(|| self.read(hash.as_str()))
    }

    /// A file, if its contents match its hash.
    pub(super) fn read_verified(&self, hash: &FileHash) -> Option<Bytes> {
        self.read_unverified(hash)
            .filter(|bytes| FileHash::from_contents(bytes) == *hash)
    }

    pub(super) fn save_files(&self, files: BTreeMap<FileHash, Bytes>) {
        let _guard = self.save_or_cleanup.lock();

        for (hash, bytes) in files {
            let is_cached = self.read_unverified(&hash).as_ref() == Some(&bytes);
            if is_cached {
                continue;
            }

            let is_on_disk = self.write(hash.as_str(), &bytes);
            if !is_on_disk {
                self.in_memory.lock().insert(hash, bytes);
            }
        }
    }

    /// The files of a release, as far as its indexes are here.
    pub(super) fn files_of(
        &self,
        release: &Release,
    ) -> impl Iterator<Item = FileHashAndSize> + use<> {
        let read_set = |id: &FileHash| {
            Some((
                id.clone(),
                HandlerSetIndex::parse(&self.read_verified(id)?).ok()?,
            ))
        };
        let sets: HandlerSetsById = release.sets().into_iter().filter_map(read_set).collect();
        release.files(&sets).into_values().map(|(_, file)| file)
    }

    /// Removes all files but those of the releases `in_use`. On disk, those of the newest releases of `list` stay too, as far
    /// as `deploy_bytes` has room.
    pub(super) fn remove_unused_files(&self, in_use: &[Release], list: &[Release]) {
        let _guard = self.save_or_cleanup.lock();

        let sizes = |release| {
            self.files_of(release)
                .map(|file| (file.hash.to_string(), file.bytes))
        };
        let mut kept: BTreeMap<String, u64> = in_use.iter().flat_map(sizes).collect();
        self.in_memory
            .lock()
            .retain(|hash, _| kept.contains_key(hash.as_str()));

        for release in list.iter().rev() {
            let with_release: BTreeMap<String, u64> =
                kept.clone().into_iter().chain(sizes(release)).collect();
            if with_release.values().sum::<u64>() <= self.bytes_max {
                kept = with_release;
            }
        }

        let Some(dir) = self.checked_dir() else {
            return;
        };
        for entry in dir_entries(&dir) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            let is_being_written =
                name.starts_with('.') && age().is_none_or(|age| age < ABANDONED_AFTER);
            if name != LIST_FILE && !kept.contains_key(&name) && !is_being_written {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    /// Removes the oldest copies for other stores, until the rest are within the limits.
    pub(super) fn trim_other_caches(&self) {
        let Some(own) = &self.dir else { return };
        let Some(root) = own.parent().and_then(|root| private_dir::check(root).ok()) else {
            return;
        };

        let is_other = |entry: &fs::DirEntry| Some(&*entry.file_name()) != own.file_name();
        let mut others = Vec::from_iter(dir_entries(&root).filter(is_other));
        others.sort_by_cached_key(|other| {
            let modified = other.metadata().and_then(|metadata| metadata.modified());
            Reverse(modified.ok())
        });

        let mut total_bytes = 0;
        for (index, other) in others.iter().enumerate() {
            total_bytes += dir_bytes(&other.path());
            if index >= OTHER_CACHES_MAX || total_bytes > OTHER_CACHES_BYTES_MAX {
                let _ = fs::remove_dir_all(other.path());
            }
        }
    }

    fn checked_dir(&self) -> Option<PathBuf> {
        private_dir::check(self.dir.as_ref()?).ok()
    }

    fn read(&self, name: &str) -> Option<Bytes> {
        fs::read(self.checked_dir()?.join(name))
            .ok()
            .map(Bytes::from)
    }

    /// Returns whether the file is now on disk. Only the first failure is logged.
    fn write(&self, name: &str, bytes: &[u8]) -> bool {
        let Some(dir) = &self.dir else { return false };
        let written = private_dir::create(dir).and_then(|dir| {
            private_dir::write_atomically(&dir.join(name), bytes, fs::File::sync_all)
        });
        RunnerProblemKind::CacheDir.set("releases", written.as_ref().err());

        if let Err(error) = &written {
            self.warned.call_once(|| {
                tracing::warn!(
                    %error, dir = %dir.display(),
                    "cannot keep the releases on disk: keeping them in memory"
                );
            });
        }
        written.is_ok()
    }
}

fn dir_bytes(dir: &Path) -> u64 {
    let files = dir_entries(dir).filter_map(|entry| entry.metadata().ok());
    files.map(|metadata| metadata.len()).sum()
}

/// Ignores all errors.
fn dir_entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

#[cfg(test)]
mod tests {
    use std::{slice, thread};

    use serde_json::json;

    use super::*;

    /// A release of 50 SQL handlers, and its files.
    fn sample_release() -> (Release, BTreeMap<FileHash, Bytes>) {
        let mut files = BTreeMap::new();
        let mut modules = BTreeMap::new();
        for number in 0..50 {
            let name = format!("handler_{number}");
            let contents = Bytes::from(format!("SELECT {number}"));
            let hash = FileHash::from_contents(&contents);
            let file = FileHashAndSize {
                hash: hash.clone(),
                bytes: contents.len() as u64,
            };

            let entry = json!({"format": "sql", "file": file, "kinds": [name]});
            modules.insert(name, serde_json::from_value(entry).unwrap());
            files.insert(hash, contents);
        }

        let index = Bytes::from(HandlerSetIndex::serialize_index(modules, None));
        let set = FileHash::from_contents(&index);
        let release =
            json!({"number": 1, "id": 1, "at_ms": 1, "by": "test", "what": "deploy", "set": set});
        files.insert(set, index);

        (serde_json::from_value(release).unwrap(), files)
    }

    #[test]
    fn a_cleanup_removes_no_file_of_a_release_that_is_being_saved() {
        let directory = tempfile::tempdir().unwrap();
        let cache = LocalReleaseCache {
            dir: Some(directory.path().join("releases")),
            bytes_max: 1 << 20,
            in_memory: Mutex::default(),
            save_or_cleanup: Mutex::default(),
            warned: Once::new(),
        };
        let (release, files) = sample_release();
        let releases = slice::from_ref(&release);

        thread::scope(|scope| {
            let saver = scope.spawn(|| cache.save_files(files.clone()));
            while !saver.is_finished() {
                cache.remove_unused_files(releases, releases);
            }
        });

        for (hash, contents) in files {
            assert_eq!(cache.read_verified(&hash), Some(contents));
        }
    }
}
