//! A machine that sleeps, for the processes that are started on it: when it wakes up, only the clock that counts sleep (CLOCK_BOOTTIME)
//! tells of it. A small library stands before the system's clock; the C compiler that Rust links with makes it.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::hourhand::Runner;

/// Adds the seconds in a file to what the clock says.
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

/// One machine.
pub struct SuspendableMachine {
    dir: TempDir,
}

impl SuspendableMachine {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let at = |name: &str| dir.path().join(name);
        fs::write(at("clock.c"), LIBRARY).expect("written");
        fs::write(at("slept"), 0i64.to_ne_bytes()).expect("written");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-O1", "-o"])
            .arg(at("clock.so"))
            .arg(at("clock.c"));
        let made = cc.output().expect("the compiler that Rust links with");
        assert!(
            made.status.success(),
            "{}",
            String::from_utf8_lossy(&made.stderr)
        );
        Self { dir }
    }

    /// The environment of a process on it.
    pub fn variables(&self) -> Vec<(String, String)> {
        let at = |name: &str| self.dir.path().join(name).display().to_string();
        vec![
            ("LD_PRELOAD".to_owned(), at("clock.so")),
            ("SLEPT".to_owned(), at("slept")),
        ]
    }

    /// Sleeps for an hour, and lets others do something meanwhile. For those who are awake it takes as long as that.
    pub fn suspend_during(&self, runner: &Runner, meanwhile: impl FnOnce()) {
        runner.signal(libc::SIGSTOP);
        meanwhile();
        // In place: it is mapped.
        let file = fs::OpenOptions::new()
            .write(true)
            .open(self.dir.path().join("slept"))
            .expect("a file");
        std::os::unix::fs::FileExt::write_all_at(&file, &3_600i64.to_ne_bytes(), 0)
            .expect("written");
        runner.signal(libc::SIGCONT);
    }
}
