//! Waiting for something to become true, with a deadline and a message.

use std::time::{Duration, Instant};

/// The deadline against hangs. It is so long that a busy machine doesn't reach it, so it proves no speed.
pub const PATIENCE: Duration = Duration::from_secs(120);

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Polls until `found` returns a value.
///
/// # Panics
/// With `what`, after [`PATIENCE`].
#[track_caller]
pub fn eventually<T>(what: &str, found: impl FnMut() -> Option<T>) -> T {
    eventually_within(what, PATIENCE, found)
}

/// Like [`eventually`], for work that can take longer than [`PATIENCE`], such as a build or a test at full size.
/// A shorter deadline is raised to `PATIENCE`.
#[track_caller]
pub fn eventually_within<T>(what: &str, within: Duration, found: impl FnMut() -> Option<T>) -> T {
    let within = within.max(PATIENCE);
    let Some(value) = poll(within, found) else {
        panic!("{what}: not within {within:?}")
    };
    value
}

/// Polls until `found` returns a value, and returns `None` after exactly `within`.
///
/// A cheap check runs every 10 ms. A costly one, such as a command, backs off so that it leaves the CPU to other tests. Beyond
/// those 10 ms, a pause is at most half of the wait so far, so a short state early in the wait is still seen.
pub fn poll<T>(within: Duration, mut found: impl FnMut() -> Option<T>) -> Option<T> {
    #[allow(clippy::disallowed_methods, reason = "a test's own deadline")]
    let start = Instant::now();

    loop {
        let before = start.elapsed();
        if let Some(value) = found() {
            return Some(value);
        }

        let waited = start.elapsed();
        if waited >= within {
            return None;
        }

        let check_time = waited.saturating_sub(before);
        let pause = (check_time * 50)
            .min(waited / 2)
            .clamp(PAUSE_MIN, PAUSE_MAX);
        std::thread::sleep(pause.min(within.saturating_sub(waited)));
    }
}
