//! The on-disk cache of compiled code, kept between starts.
//!
//! There is one file for each module and engine, in a directory that only this user may write, because the code is
//! native. A file that is damaged or belongs to another engine counts as missing, and the module is compiled again.

use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use hourhand_core::troubles::RunnerProblemKind;
use hourhand_util::{private_dir, process_user};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use wasmtime::Engine;

use super::code::CompiledCode;
use super::world::JOB_WIT;
use super::wrap::WRAPPER;
use super::{image, return_checks};

const MAGIC: &[u8; 8] = b"HHCODE01";
const LENGTH_BYTES: usize = 8;
const HASH_BYTES: usize = 32;
const HEADER_BYTES: usize = MAGIC.len() + LENGTH_BYTES + HASH_BYTES;
/// The size limit of the cache, in bytes. The least recently used files are evicted first. While a series of modules
/// loads, the limit is doubled. Otherwise each start could evict the code that it loads next.
const BYTES_MAX: u64 = 512 << 20;
const EXTENSION: &str = "code";

#[derive(Debug)]
pub(crate) struct CodeCache {
    dir: PathBuf,
    /// See [`engine_compatibility`]: files with another number are not read.
    compatibility: u64,
    bytes_max: u64,
    /// The size at the last trim, plus what this process has written since. `None` before the first trim.
    estimated_bytes: Mutex<Option<u64>>,
}

impl CodeCache {
    pub(crate) fn open(dir: PathBuf, engine: &Engine) -> io::Result<Self> {
        let dir = private_dir::create(&dir)?;
        Ok(Self {
            dir,
            compatibility: engine_compatibility(engine),
            bytes_max: BYTES_MAX,
            estimated_bytes: Mutex::new(None),
        })
    }

    fn path(&self, sha256: &str) -> PathBuf {
        self.dir
            .join(format!("{sha256}-{:016x}.{EXTENSION}", self.compatibility))
    }

    /// Whether there is a file for the module, damaged or not.
    pub(crate) fn contains(&self, sha256: &str) -> bool {
        self.path(sha256).is_file()
    }

    /// The compiled code of the module with this hash, if it is there and undamaged.
    pub(crate) fn get(&self, sha256: &str, engine: &Engine) -> Option<CompiledCode> {
        // The cache's user wrote this native code, and must not gain root's access to files through it.
        if process_user::has_root_file_access() {
            return None;
        }

        let path = self.path(sha256);
        let file = fs::read(&path).ok()?;
        let code = verify_and_strip_header(&file)?;

        // SAFETY: this user's runner wrote the code into a directory that no other user may write (checked in `open`,
        // or declared by `private_volumes`), its hash is right, and wasmtime checks version and settings again.
        let code = unsafe { CompiledCode::deserialize(engine, code) }.ok()?;
        touch(&path);
        Some(code)
    }

    /// Counts the module's file as used now: its code is in use, but was not read from it.
    pub(crate) fn touch(&self, sha256: &str) {
        touch(&self.path(sha256));
    }

    /// Writes the output of [`add_header`] to the cache. A failure is logged, and the next start compiles again.
    pub(crate) fn put(&self, sha256: &str, contents: &[u8]) {
        let make_private_and_sync = |file: &File| {
            file.set_permissions(Permissions::from_mode(0o600))
                .and_then(|()| file.sync_all())
        };
        let written =
            private_dir::write_atomically(&self.path(sha256), contents, make_private_and_sync);

        RunnerProblemKind::CacheDir.set("compiled code", written.as_ref().err());
        match written {
            Ok(()) => self.trim_after_write(contents.len() as u64),
            Err(error) => {
                tracing::warn!(
                    dir = %self.dir.display(), %error,
                    "cannot keep compiled code: the next start compiles it again"
                );
            }
        }
    }

    /// Removes the least recently used files until the rest is within the limit.
    pub(crate) fn trim(&self) {
        self.trim_to(self.bytes_max);
    }

    /// Lists the directory only if it may be over the doubled limit.
    fn trim_after_write(&self, written_bytes: u64) {
        let bytes_max = 2 * self.bytes_max;

        if let Some(estimated_bytes) = self.estimated_bytes.lock().as_mut() {
            *estimated_bytes += written_bytes;
            if *estimated_bytes <= bytes_max {
                return;
            }
        }
        self.trim_to(bytes_max);
    }

    fn trim_to(&self, bytes_max: u64) {
        let Ok(entries) = fs::read_dir(&self.dir) else {
            return;
        };
        let mut files: Vec<CodeCacheFile> = entries
            .flatten()
            .filter_map(|entry| CodeCacheFile::from_entry(&entry))
            .collect();
        files.sort();

        let mut total_bytes: u64 = files.iter().map(|file| file.bytes).sum();
        for file in files {
            if total_bytes <= bytes_max {
                break;
            }
            if fs::remove_file(&file.path).is_ok() {
                total_bytes -= file.bytes;
            }
        }
        *self.estimated_bytes.lock() = Some(total_bytes);
    }
}

/// Sorts from the least to the most recently used.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CodeCacheFile {
    /// Since 1970.
    last_used: Duration,
    bytes: u64,
    path: PathBuf,
}

impl CodeCacheFile {
    /// `None` for an entry that the cache has not written, or that cannot be read.
    fn from_entry(entry: &fs::DirEntry) -> Option<Self> {
        let metadata = entry.metadata().ok()?;
        let name = entry.file_name().into_string().ok()?;
        let is_ours = name.ends_with(EXTENSION) || name.ends_with(".tmp");
        if !metadata.is_file() || !is_ours {
            return None;
        }

        Some(Self {
            last_used: metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?,
            bytes: metadata.len(),
            path: entry.path(),
        })
    }
}

/// A hash of everything that compiled code depends on: engine version and settings, the interface, and the code that rewrites modules.
pub(crate) fn engine_compatibility(engine: &Engine) -> u64 {
    let mut hasher = DefaultHasher::new();
    engine.precompile_compatibility_hash().hash(&mut hasher);
    (
        WRAPPER,
        JOB_WIT,
        return_checks::RULE_VERSION,
        image::LINK_VERSION,
    )
        .hash(&mut hasher);
    hasher.finish()
}

/// Puts `code` into the cache file format: a header with magic bytes, length and hash, then the code.
pub(crate) fn add_header(code: &[u8]) -> Vec<u8> {
    let length = (code.len() as u64).to_le_bytes();
    let hash = digest(&SHA256, code);
    [MAGIC, &length[..], hash.as_ref(), code].concat()
}

/// The code in a file, if the file is undamaged.
pub(crate) fn verify_and_strip_header(file: &[u8]) -> Option<&[u8]> {
    let (header, code) = file.split_at_checked(HEADER_BYTES)?;
    let (magic, header) = header.split_at_checked(MAGIC.len())?;
    let (length, hash) = header.split_at_checked(LENGTH_BYTES)?;

    let is_intact = magic == MAGIC
        && u64::from_le_bytes(length.try_into().ok()?) == code.len() as u64
        && digest(&SHA256, code).as_ref() == hash;
    is_intact.then_some(code)
}

/// Marks a file as used now. If that fails, it is only removed earlier.
fn touch(path: &Path) {
    if let Ok(file) = File::open(path) {
        let now = UNIX_EPOCH + Duration::from_micros(hourhand_core::clock::wall_us());
        let _ = file.set_modified(now);
    }
}

#[cfg(test)]
mod tests {
    use super::super::code::CompilerInput;
    use super::*;

    /// An empty component.
    const EMPTY: &[u8] = b"\0asm\x0d\0\x01\0";

    fn engine() -> Engine {
        Engine::default()
    }

    fn empty_component_file(engine: &Engine) -> Vec<u8> {
        add_header(
            &CompilerInput::Component(EMPTY.to_vec())
                .compile(engine)
                .unwrap(),
        )
    }

    fn only_file(dir: &Path) -> PathBuf {
        let files: Vec<PathBuf> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .collect();
        assert_eq!(files.len(), 1, "{files:?}");
        files[0].clone()
    }

    #[test]
    fn cached_code_is_returned_unless_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("code");
        let engine = engine();
        let cache = CodeCache::open(dir.clone(), &engine).unwrap();
        assert!(cache.get("aa", &engine).is_none());
        cache.put("aa", &empty_component_file(&engine));
        assert!(cache.get("aa", &engine).is_some());
        assert!(cache.get("bb", &engine).is_none());

        let file = only_file(&dir);
        let whole = fs::read(&file).unwrap();
        let cuts = (0..HEADER_BYTES + 2)
            .chain((HEADER_BYTES..whole.len()).step_by(4_096))
            .chain([whole.len() - 1]);
        for cut in cuts {
            fs::write(&file, &whole[..cut]).unwrap();
            assert!(cache.get("aa", &engine).is_none(), "cut at {cut}");
        }
        for at in (0..HEADER_BYTES).chain((HEADER_BYTES..whole.len()).step_by(97)) {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            fs::write(&file, &flipped).unwrap();
            assert!(cache.get("aa", &engine).is_none(), "flipped at {at}");
        }
        // A damaged file is replaced.
        cache.put("aa", &empty_component_file(&engine));
        assert!(cache.get("aa", &engine).is_some());
    }

    #[test]
    fn an_engine_with_other_settings_misses_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let one = engine();
        let cache = CodeCache::open(dir.path().join("code"), &one).unwrap();
        cache.put("aa", &empty_component_file(&one));
        let other = Engine::new(wasmtime::Config::new().epoch_interruption(true)).unwrap();
        let cache = CodeCache::open(dir.path().join("code"), &other).unwrap();
        assert!(cache.get("aa", &other).is_none());
    }

    #[test]
    fn the_least_recently_used_files_are_evicted_first() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine();
        let mut cache = CodeCache::open(dir.path().join("code"), &engine).unwrap();
        let code = empty_component_file(&engine);
        for (age_s, hash) in [(30, "aa"), (20, "bb"), (10, "cc")] {
            cache.put(hash, &code);
            let used =
                Duration::from_micros(hourhand_core::clock::wall_us()) - Duration::from_secs(age_s);
            File::open(cache.path(hash))
                .unwrap()
                .set_modified(UNIX_EPOCH + used)
                .unwrap();
        }

        assert!(cache.get("aa", &engine).is_some(), "used just now");
        let size = fs::metadata(cache.path("aa")).unwrap().len();
        cache.bytes_max = 2 * size;
        cache.trim();
        assert!(cache.get("bb", &engine).is_none());
        assert!(cache.get("aa", &engine).is_some() && cache.get("cc", &engine).is_some());
    }

    #[test]
    fn where_one_module_too_many_is_loaded_at_each_start_only_that_one_is_compiled() {
        let dir = tempfile::tempdir().unwrap();
        let engine = engine();
        let mut cache = CodeCache::open(dir.path().join("code"), &engine).unwrap();
        let code = empty_component_file(&engine);
        cache.bytes_max = 3 * code.len() as u64;

        let compiled = (0..5).map(|_| {
            let missed = ["aa", "bb", "cc", "dd"].into_iter().filter(|hash| {
                // Modification times have a limited resolution.
                std::thread::sleep(Duration::from_millis(10));
                let missed = cache.get(hash, &engine).is_none();
                if missed {
                    cache.put(hash, &code);
                }
                missed
            });
            let missed = missed.count();
            cache.trim();
            missed
        });
        assert_eq!(compiled.collect::<Vec<_>>(), [4, 1, 1, 1, 1]);
    }

    #[test]
    fn writes_stay_within_twice_the_limit_including_the_files_of_an_earlier_start() {
        let dir = tempfile::tempdir().unwrap();
        let mut cache = CodeCache::open(dir.path().join("code"), &engine()).unwrap();
        cache.bytes_max = 20;
        fs::write(cache.path("earlier"), [0_u8; 10]).unwrap();

        for (hash, files) in [("aa", 2), ("bb", 3), ("cc", 4), ("dd", 4), ("ee", 4)] {
            cache.put(hash, &[0; 10]);
            assert_eq!(fs::read_dir(&cache.dir).unwrap().count(), files, "{hash}");
        }
    }

    #[test]
    fn a_folder_that_others_may_write_is_not_trusted() {
        let dir = tempfile::tempdir().unwrap();
        let shared = dir.path().join("code");
        fs::create_dir(&shared).unwrap();
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o777)).unwrap();
        let error = CodeCache::open(shared, &engine()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
    }
}
