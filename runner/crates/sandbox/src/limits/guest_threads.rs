//! The threads that run guests, and for how long all of them have been busy.
//!
//! Busy threads are late to read the reply to a guest's call. That delay can't be measured, because the reply has no timestamp.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

/// A busy thread reads its sockets after two time slices at the latest.
const REPLY_DELAY_MAX: Duration = Duration::from_millis(20);

/// One for the whole process, like its cores.
static LOAD: Mutex<ThreadLoad> = Mutex::new(ThreadLoad {
    idle_threads: 0,
    all_busy_since: None,
});

struct ThreadLoad {
    idle_threads: usize,
    all_busy_since: Option<Monotonic>,
}

/// Starts the guest threads of a runner: one for each of its cores.
///
/// # Errors
/// When the threads cannot be made.
pub fn build_guest_runtime(cores: usize) -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(cores)
        .thread_name("guest")
        .on_thread_park(record_idle_thread)
        .on_thread_unpark(record_busy_thread)
        .enable_all()
        .build()
}

fn record_idle_thread() {
    let mut load = LOAD.lock();
    load.idle_threads += 1;
    load.all_busy_since = None;
}

fn record_busy_thread() {
    let mut load = LOAD.lock();
    load.idle_threads -= 1;
    load.all_busy_since = (load.idle_threads == 0).then(monotonic);
}

/// The part of a wait for a reply, which ends now, that busy threads may have caused.
pub(crate) fn possible_reply_delay(wait: Duration, now: Monotonic) -> Duration {
    let Some(since) = LOAD.lock().all_busy_since else {
        return Duration::ZERO;
    };
    bounded_reply_delay(wait, now.duration_since(since))
}

fn bounded_reply_delay(wait: Duration, busy_for: Duration) -> Duration {
    // A tenth always counts, so that an endless loop of short calls ends on a busy runner too.
    let most_of_wait = wait - wait / 10;
    most_of_wait.min(busy_for).min(REPLY_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_threads_excuse_most_of_a_short_wait_and_little_of_a_long_one() {
        let ms = Duration::from_millis;
        for (wait, busy_for, expected) in [(10, 0, 0), (10, 3, 3), (10, 900, 9), (500, 900, 20)] {
            assert_eq!(bounded_reply_delay(ms(wait), ms(busy_for)), ms(expected));
        }
    }
}
