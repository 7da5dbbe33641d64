//! Stores the modules of recent versions for rollbacks and restarts. They are at
//! `versions/HANDLERS-DIRECTORY/NAME/HASH.wasm` in the cache directory, which no other user may write.
//!
//! A file is valid only if its contents match the hash in its name. Its modification time is when the module last
//! replaced another one. `history_file` records which versions have served.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use hourhand_core::clock;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_util::private_dir;

use super::history_file;
use super::version::is_sha256;
use crate::{SHORT_HASH_LEN, sha256_of};

/// How many versions of one module are kept: this many that have served, plus this many that were loaded most recently.
pub const VERSIONS_KEPT: usize = 5;
/// Limits of all versions in the cache directory, in bytes and in number. The oldest are removed first.
const BYTES_MAX: u64 = 1 << 30;
const FILES_MAX: usize = 5_000;
/// The extension of versions of either format: their first bytes show which one they have.
const EXTENSION: &str = "wasm";
/// The hex digits of a handlers directory's hashed path that name its subdirectory.
const DIR_KEY_LEN: usize = 16;

/// The kept versions of one handlers directory.
#[derive(Debug, Clone)]
pub struct HandlerVersionCache {
    /// The directory with the versions of all handlers directories.
    root: PathBuf,
    /// The subdirectory for this handlers directory.
    dir: PathBuf,
    is_writable: bool,
}

/// A module that is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedModuleVersion {
    /// The hash of its bytes: 64 hex digits.
    pub sha256: String,
    /// When it last replaced another one, in milliseconds since 1970.
    pub since_ms: u64,
    /// Its size, in bytes.
    pub size_bytes: u64,
}

impl HandlerVersionCache {
    /// The versions of the handlers directory `handlers`, below `cache_dir`. Does no IO yet.
    pub fn for_directory(cache_dir: &Path, handlers: &Path) -> Self {
        // One key for all ways to write the path. Links are not resolved: a deployment may replace the directory under
        // the same name.
        let handlers = normalize_lexically(handlers);
        let key = sha256_of(handlers.as_os_str().as_encoded_bytes());

        let root = cache_dir.join("versions");
        Self {
            dir: root.join(&key[..DIR_KEY_LEN]),
            root,
            is_writable: true,
        }
    }

    /// Disables writing: no versions are added or removed.
    pub fn read_only(self) -> Self {
        Self {
            is_writable: false,
            ..self
        }
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// The directory of the versions.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The kept versions of a module, newest first.
    ///
    /// # Errors
    /// When the directory cannot be read, or other users may write it.
    pub fn list(&self, stem: &str) -> io::Result<Vec<CachedModuleVersion>> {
        let dir = match private_dir::check(&self.dir.join(stem)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            checked => checked?,
        };

        let mut found: Vec<(Duration, CachedModuleVersion)> = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let name = entry.file_name();
            let metadata = entry.metadata()?;
            let Some(sha256) = name.to_str().and_then(hash_from_file_name) else {
                continue;
            };

            let mtime = metadata
                .modified()?
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            let since_ms = mtime.as_millis() as u64;
            let version = CachedModuleVersion {
                sha256: sha256.to_owned(),
                since_ms,
                size_bytes: metadata.len(),
            };
            found.push((mtime, version));
        }

        found.sort_by(|(a_mtime, a), (b_mtime, b)| {
            b_mtime.cmp(a_mtime).then_with(|| a.sha256.cmp(&b.sha256))
        });
        Ok(found.into_iter().map(|(_, version)| version).collect())
    }

    /// The names of the modules of which versions are kept.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn stems(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };

        let mut stems: Vec<String> = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .collect();
        stems.sort();
        Ok(stems)
    }

    /// The bytes of a version, if it is there and undamaged.
    ///
    /// # Errors
    /// When they cannot be read.
    pub fn read_module(&self, stem: &str, sha256: &str) -> io::Result<Option<Vec<u8>>> {
        let dir = private_dir::check(&self.dir.join(stem))?;
        match fs::read(module_path_in(&dir, sha256)) {
            Ok(bytes) => Ok((sha256_of(&bytes) == sha256).then_some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Keeps a version that was loaded. Failures are logged.
    pub(crate) fn keep(&self, stem: &str, sha256: &str, bytes: &[u8]) {
        if !self.is_writable {
            return;
        }

        let kept = self.try_keep(stem, sha256, bytes);
        RunnerProblemKind::CacheDir.set("versions for rollbacks", kept.as_ref().err());
        if let Err(error) = kept {
            tracing::warn!(
                dir = %self.dir.display(), handler = stem, hash = &sha256[..SHORT_HASH_LEN], %error,
                "cannot keep this version: no rollback to it is possible"
            );
        }
    }

    /// Removes old versions. It reads all directories, so call it only when no more loads are pending.
    pub(crate) fn trim(&self) {
        if self.is_writable {
            trim_to_limits(self, BYTES_MAX, FILES_MAX);
        }
    }

    /// Keeps a version that another machine may have loaded. A version that is already kept stays at its position in the order.
    pub(crate) fn keep_if_new(&self, stem: &str, sha256: &str, bytes: &[u8]) {
        let is_kept = self
            .list(stem)
            .is_ok_and(|kept| kept.iter().any(|version| version.sha256 == sha256));
        if !is_kept {
            self.keep(stem, sha256, bytes);
        }
    }

    fn try_keep(&self, stem: &str, sha256: &str, bytes: &[u8]) -> io::Result<()> {
        let kept = self.list(stem)?;
        let is_newest = kept.first().is_some_and(|newest| newest.sha256 == sha256);
        if is_newest && self.read_module(stem, sha256)?.is_some() {
            return Ok(());
        }

        let dir = private_dir::create(&self.dir.join(stem))?;
        self.ensure_history_file(stem, &dir)?;
        write_with_current_mtime(&module_path_in(&dir, sha256), bytes)?;

        self.remove_unused_modules(stem, &dir)
    }

    /// Deletes all but the newest modules of a name, unless the history or a promotion needs them.
    fn remove_unused_modules(&self, stem: &str, dir: &Path) -> io::Result<()> {
        let history = self.history(stem)?;
        let promotions = self.promotions(stem);

        for old in self.list(stem)?.iter().skip(VERSIONS_KEPT) {
            let has_served = history
                .served()
                .iter()
                .any(|served| served.version.sha256 == old.sha256);
            let is_promoted = promotions
                .latest_two()
                .any(|promoted| promoted.sha256 == old.sha256);
            if !has_served && !is_promoted {
                fs::remove_file(module_path_in(dir, &old.sha256))?;
            }
        }

        Ok(())
    }
}

/// Makes a path absolute and removes its `..`, without resolving links.
fn normalize_lexically(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());

    let mut normalized = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(component);
        }
    }
    normalized
}

/// The file of a version, in the directory of its module.
pub(crate) fn module_path_in(dir: &Path, sha256: &str) -> PathBuf {
    dir.join(format!("{sha256}.{EXTENSION}"))
}

/// Writes a file with a modification time of now.
pub(crate) fn write_with_current_mtime(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let now = UNIX_EPOCH + Duration::from_micros(clock::wall_us());
    private_dir::write_atomically(path, bytes, |file| file.set_modified(now))
}

fn hash_from_file_name(name: &str) -> Option<&str> {
    let hash = name.strip_suffix(EXTENSION)?.strip_suffix('.')?;
    is_sha256(hash).then_some(hash)
}

/// Removes the oldest versions in the cache until the rest is within the limits. Versions that may serve go after all
/// others, and those of this handlers directory last.
fn trim_to_limits(cache: &HandlerVersionCache, bytes_max: u64, files_max: usize) {
    let mut files_by_module = Vec::new();
    let mut total_bytes = 0;
    let mut file_count = 0;
    for handlers_dir in paths_in(&cache.root) {
        for module_dir in paths_in(&handlers_dir) {
            let module_files = module_files_in(&module_dir);
            total_bytes += module_files.iter().map(|file| file.size_bytes).sum::<u64>();
            file_count += module_files.len();
            files_by_module.push((module_dir, module_files));
        }
    }

    // Usually nothing is removed, so no history has to be read.
    if total_bytes <= bytes_max && file_count <= files_max {
        return;
    }

    let mut files = Vec::new();
    for (module_dir, mut module_files) in files_by_module {
        mark_files_that_may_serve(&module_dir, &mut module_files);
        files.append(&mut module_files);
    }
    files.sort_by_key(|file| {
        let may_serve_here = file.may_serve && file.path.starts_with(&cache.dir);
        (file.may_serve, may_serve_here, file.mtime)
    });

    for file in files {
        if total_bytes <= bytes_max && file_count <= files_max {
            return;
        }

        if fs::remove_file(&file.path).is_ok() {
            total_bytes -= file.size_bytes;
            file_count -= 1;
        }

        // Remove the module's directory with its last version, and the parent if that is then empty.
        if let Some(module_dir) = file.path.parent()
            && module_files_in(module_dir).is_empty()
        {
            let _ = fs::remove_dir_all(module_dir);
            let _ = module_dir.parent().map(fs::remove_dir);
        }
    }
}

/// A kept module, or the temporary file of one, that counts towards the cache's limits.
struct CachedModuleFile {
    path: PathBuf,
    size_bytes: u64,
    /// Since 1970.
    mtime: Duration,
    /// Whether it served last or is the newest of its name.
    may_serve: bool,
}

/// The module files in the cache directory of one name. Unreadable ones are skipped.
fn module_files_in(dir: &Path) -> Vec<CachedModuleFile> {
    let inspect = |path: PathBuf| {
        let metadata = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        let mtime = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let is_module = path
            .extension()
            .is_some_and(|extension| extension == EXTENSION || extension == "tmp");

        is_module.then_some(CachedModuleFile {
            may_serve: false,
            path,
            size_bytes: metadata.len(),
            mtime,
        })
    };
    paths_in(dir).into_iter().filter_map(inspect).collect()
}

/// Sets `may_serve` for the files in the cache directory of one name.
fn mark_files_that_may_serve(dir: &Path, files: &mut [CachedModuleFile]) {
    let last_served = history_file::last_served_in(dir).map(|sha256| module_path_in(dir, &sha256));
    for file in files.iter_mut() {
        file.may_serve = last_served.as_ref() == Some(&file.path);
    }

    // A version serves before the history has it.
    if let Some(newest) = files.iter_mut().max_by_key(|file| file.mtime) {
        newest.may_serve = true;
    }
}

/// The paths in a directory; none if it can't be read.
fn paths_in(dir: &Path) -> Vec<PathBuf> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn versions(cache: &Path) -> HandlerVersionCache {
        HandlerVersionCache::for_directory(cache, Path::new("/srv/handlers"))
    }

    fn hashes(versions: &HandlerVersionCache) -> Vec<String> {
        versions
            .list("k")
            .unwrap()
            .into_iter()
            .map(|version| version.sha256)
            .collect()
    }

    #[test]
    fn five_newest_versions_are_kept_and_a_reloaded_one_becomes_newest() {
        let cache = tempfile::tempdir().unwrap();
        let versions = versions(cache.path());
        assert_eq!(versions.list("k").unwrap(), []);

        let all: Vec<String> = (0..7_u8).map(|n| sha256_of(&[n])).collect();
        for (n, sha256) in (0..7_u8).zip(&all) {
            versions.keep("k", sha256, &[n]);
            versions.keep("k", sha256, &[n]);
        }
        let newest_first: Vec<String> = all.iter().rev().take(5).cloned().collect();
        assert_eq!(hashes(&versions), newest_first);

        versions.keep("k", &all[3], &[3]);
        assert_eq!(hashes(&versions)[..2], [all[3].clone(), all[6].clone()]);
        assert_eq!(versions.read_module("k", &all[3]).unwrap(), Some(vec![3]));
        assert_eq!(versions.read_module("k", &all[0]).unwrap(), None);
        assert_eq!(versions.stems().unwrap(), ["k"]);

        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(
            (mode(versions.dir()), mode(&versions.dir().join("k"))),
            (0o700, 0o700)
        );

        let same =
            HandlerVersionCache::for_directory(cache.path(), Path::new("/srv/x/.././/handlers/"));
        assert_eq!(same.dir(), versions.dir());
        // Another directory has no versions.
        let other = HandlerVersionCache::for_directory(cache.path(), Path::new("/srv/other"));
        assert_eq!(other.list("k").unwrap(), []);
    }

    #[test]
    fn damaged_modules_and_world_writable_directories_are_not_read() {
        let cache = tempfile::tempdir().unwrap();
        let versions = versions(cache.path());
        let sha256 = sha256_of(b"module");
        versions.keep("k", &sha256, b"module");
        fs::write(
            module_path_in(&versions.dir().join("k"), &sha256),
            b"mOdule",
        )
        .unwrap();
        assert_eq!(versions.read_module("k", &sha256).unwrap(), None);

        fs::set_permissions(versions.dir().join("k"), fs::Permissions::from_mode(0o777)).unwrap();
        let error = versions.list("k").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert!(versions.read_module("k", &sha256).is_err());
    }

    #[test]
    fn read_only_cache_writes_nothing() {
        let cache = tempfile::tempdir().unwrap();
        let versions = versions(cache.path()).read_only();
        versions.keep("k", &sha256_of(b"module"), b"module");
        assert!(!versions.dir().exists());
    }

    #[test]
    fn trim_removes_the_oldest_first_and_serving_versions_last() {
        let cache = tempfile::tempdir().unwrap();
        let versions = versions(cache.path());
        let other = HandlerVersionCache::for_directory(cache.path(), Path::new("/srv/other"));
        for (of, byte) in [(&versions, 1), (&versions, 2), (&versions, 3), (&other, 4)] {
            of.keep("k", &sha256_of(&[byte; 100]), &[byte; 100]);
        }
        for (of, byte) in [(&versions, 1), (&other, 4)] {
            fs::write(
                of.dir().join("k/served"),
                format!("{} - 1\n", sha256_of(&[byte; 100])),
            )
            .unwrap();
        }

        // By the history the oldest version serves, and the newest is about to.
        let may_serve = [3, 1].map(|byte| sha256_of(&[byte; 100]));
        trim_to_limits(&other, 350, 10);
        assert!(hashes(&versions) == may_serve && other.dir().exists());
        trim_to_limits(&versions, 350, 2);
        assert!(hashes(&versions) == may_serve && !other.dir().exists());
        trim_to_limits(&versions, 0, 1);
        assert!(!versions.dir().exists() && versions.root.exists());
    }

    #[test]
    fn an_empty_history_counts_as_damaged_only_beside_several_modules() {
        let cache = tempfile::tempdir().unwrap();
        let versions = versions(cache.path());

        for (module, is_damaged) in [(b"first", false), (b"later", true)] {
            versions.keep("k", &sha256_of(module), module);
            fs::write(versions.dir().join("k/served"), "").unwrap();
            assert_eq!(versions.history("k").unwrap().is_damaged(), is_damaged);
        }
    }
}
