//! Simulates a suspended machine: after it resumes, only `CLOCK_BOOTTIME` has jumped. A small preloaded library wraps
//! `clock_gettime`. The C compiler that Rust links with builds it.

use std::fs;
use std::os::unix::fs::FileExt;
use std::process::Command;

use tempfile::TempDir;

use crate::hourhand::Runner;

/// Adds the seconds in the file `$SLEPT` to `CLOCK_BOOTTIME`.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile long *slept;

__attribute__((constructor)) static void begin(void) {
  int file = open(getenv("SLEPT"), O_RDONLY);
  void *found = mmap(0, sizeof(long), PROT_READ, MAP_SHARED, file, 0);
  slept = found == MAP_FAILED ? 0 : found;
  close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int failed = syscall(SYS_clock_gettime, clock, now);
  if (!failed && clock == CLOCK_BOOTTIME && slept) now->tv_sec += *slept;
  return failed;
}
"#;

/// The compiled library, and the file with the suspended time.
pub struct SuspendableMachine {
    dir: TempDir,
}

impl SuspendableMachine {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let path_of = |name: &str| dir.path().join(name);
        fs::write(path_of("clock.c"), LIBRARY).expect("written");
        fs::write(path_of("slept"), 0i64.to_ne_bytes()).expect("written");

        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O1", "-o"])
            .arg(path_of("clock.so"))
            .arg(path_of("clock.c"));
        let output = cc.output().expect("the compiler that Rust links with");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );

        Self { dir }
    }

    /// The environment variables that put a process on this machine.
    pub fn variables(&self) -> Vec<(String, String)> {
        let path_of = |name: &str| self.dir.path().join(name).display().to_string();
        vec![
            ("LD_PRELOAD".to_owned(), path_of("clock.so")),
            ("SLEPT".to_owned(), path_of("slept")),
        ]
    }

    /// Suspends the runner while `meanwhile` runs. To the runner, an hour has passed afterwards.
    pub fn suspend_during(&self, runner: &Runner, meanwhile: impl FnOnce()) {
        runner.signal(libc::SIGSTOP);
        meanwhile();

        // The runner has mapped the file, so it must be overwritten in place.
        let file = fs::OpenOptions::new()
            .write(true)
            .open(self.dir.path().join("slept"))
            .expect("a file");
        file.write_all_at(&3_600i64.to_ne_bytes(), 0)
            .expect("written");

        runner.signal(libc::SIGCONT);
    }
}
