//! A wall clock that a test sets for its processes, through libfaketime (Debian's `faketime` package). Monotonic clocks don't change.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::not_tried::not_tried;

/// The paths of the library's thread-safe build on Debian and Ubuntu. The other build sometimes gives a thread the real time.
const LIBRARIES: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// A clock that any number of processes can share.
pub struct FakeClock {
    library: &'static str,
    dir: TempDir,
}

impl FakeClock {
    /// A clock without an offset. Reports the test as not tried and returns `None` if the library is missing.
    pub fn new() -> Option<Self> {
        let Some(library) = LIBRARIES.into_iter().find(|path| Path::new(path).is_file()) else {
            not_tried("libfaketime is missing: make setup");
            return None;
        };

        let clock = Self {
            library,
            dir: tempfile::tempdir().expect("a folder"),
        };
        clock.set(0);
        Some(clock)
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("clock")
    }

    /// Sets the offset from the machine's clock. It takes effect immediately.
    pub fn set(&self, offset_s: i64) {
        let staged = self.dir.path().join("staged");
        fs::write(&staged, format!("{offset_s:+}s\n")).expect("written");
        fs::rename(staged, self.file()).expect("renamed");
    }

    /// The environment variables that make a process use this clock.
    pub fn variables(&self) -> Vec<(String, String)> {
        self.preloading(self.library.to_owned())
    }

    /// Like [`variables`](Self::variables), but also replaces the process's memory allocator with the C library's. A custom allocator
    /// would read the clock before libfaketime is ready.
    pub fn variables_without_allocator(&self) -> Vec<(String, String)> {
        self.preloading(format!("{} libc.so.6", self.library))
    }

    fn preloading(&self, libraries: String) -> Vec<(String, String)> {
        let file = self.file().display().to_string();
        [
            ("LD_PRELOAD", libraries),
            ("FAKETIME_TIMESTAMP_FILE", file),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            // The name has changed with the library's versions.
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .to_vec()
    }
}
