//! A cache directory for one test. All tests share compiled code, but each has its own kept versions and releases.
//!
//! In one shared directory, the versions of earlier tests would reach the limit, and runners would remove those of running tests.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::paths;

/// A runner refuses a cache directory that other users may write.
const PRIVATE: u32 = 0o700;

/// A value for `HOURHAND_CACHE_DIR`. It has hard links to the shared code, so it is in the same file system.
pub struct CacheDir(TempDir);

impl CacheDir {
    pub fn new() -> Self {
        DirBuilder::new()
            .recursive(true)
            .mode(PRIVATE)
            .create(shared_code())
            .expect("a directory for compiled code");

        let dir = tempfile::Builder::new()
            .prefix("cache-")
            .permissions(Permissions::from_mode(PRIVATE))
            .tempdir_in(paths::scratch());
        Self(dir.expect("a cache directory"))
    }

    /// The path for a process that starts now. It has all the code that tests have shared so far.
    pub fn updated_path(&self) -> &Path {
        self.share_code();
        link_missing_code(&shared_code(), self.0.path());
        self.0.path()
    }

    /// Gives other tests the code that was compiled here.
    pub(crate) fn share_code(&self) {
        link_missing_code(self.0.path(), &shared_code());
    }
}

impl Drop for CacheDir {
    fn drop(&mut self) {
        self.share_code();
    }
}

/// The directory of the shared code. Only a process that keeps no versions may use it as its cache directory.
pub fn shared_code() -> PathBuf {
    paths::scratch().join("compiled")
}

fn link_missing_code(from: &Path, to: &Path) {
    for name in code_files(from).difference(&code_files(to)) {
        // Another test may have linked or removed it meanwhile. At worst, the module is compiled again.
        let _ = fs::hard_link(from.join(name), to.join(name));
    }
}

fn code_files(dir: &Path) -> HashSet<OsString> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name())
        .filter(|name| name.as_encoded_bytes().ends_with(b".code"))
        .collect()
}
