//! Runs tests in a process of their own, where they must not share one.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// Marks the process of a test.
const INSIDE: &str = "HOURHAND_TEST_INSIDE";

/// Runs a test's `body` in a process of its own: this program again, with nothing but that test.
pub(crate) fn in_its_own_process(test: &str, body: impl FnOnce()) {
    in_a_process_with(None, test, body);
}

/// For a test that needs a shared sandbox to itself. Runs the calling test in a process of its own and returns true, after
/// which the caller returns. In that process it returns false.
pub(crate) fn ran_in_its_own_process() -> bool {
    let thread = std::thread::current();
    // A test's thread has the test's name. On the main thread, tests run one at a time.
    let Some(test) = thread.name().filter(|name| *name != "main") else {
        return false;
    };
    let mut is_inside = false;
    in_its_own_process(test, || is_inside = true);
    !is_inside
}

/// As [`in_its_own_process`], with at most so many bytes of address space.
pub(crate) fn in_a_process_with(address_space: Option<u64>, test: &str, body: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        return body();
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "yes");
    if let Some(bytes) = address_space {
        let limit = libc::rlimit {
            rlim_cur: bytes,
            rlim_max: bytes,
        };
        // SAFETY: setrlimit may be called between fork and exec, and reads `limit` only.
        unsafe {
            command.pre_exec(
                move || match libc::setrlimit(libc::RLIMIT_AS, &raw const limit) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                },
            );
        }
    }
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && said.contains("1 passed"),
        "{said}"
    );
}
