//! Starts prefetched jobs to a fraction of a millisecond: a thread that sleeps on a condition variable.
//!
//! tokio's timer rounds up to whole milliseconds, and its threads may be busy.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::thread;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::{Condvar, Mutex};

/// A thread that calls back with each token at its time. Dropping the timer ends the thread, and
/// pending tokens never fire.
pub(crate) struct PrefetchTimer {
    shared: Arc<SharedTimerQueue>,
}

#[derive(Default)]
struct SharedTimerQueue {
    state: Mutex<TimerQueue>,
    changed: Condvar,
}

#[derive(Default)]
struct TimerQueue {
    pending: BinaryHeap<Reverse<(Monotonic, u64)>>,
    is_closed: bool,
}

impl PrefetchTimer {
    /// Starts the thread. `fire` is called on it and must not block; a panic in it ends the thread, which
    /// `monitored` reports.
    ///
    /// # Errors
    /// When the thread cannot be made.
    pub(crate) fn start(
        monitored: LoopProgressReporter,
        fire: impl Fn(u64) + Send + 'static,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(SharedTimerQueue::default());
        let thread_shared = Arc::clone(&shared);
        thread::Builder::new()
            .name("timer".to_owned())
            .spawn(move || fire_due_tokens(&thread_shared, &monitored, fire))?;
        Ok(Self { shared })
    }

    /// Fires `token` at `at`, or at once when that is past.
    pub(crate) fn schedule(&self, at: Monotonic, token: u64) {
        let mut state = self.shared.state.lock();
        let is_first = state
            .pending
            .peek()
            .is_none_or(|Reverse((first, _))| at < *first);

        state.pending.push(Reverse((at, token)));
        if is_first {
            self.shared.changed.notify_one();
        }
    }
}

impl Drop for PrefetchTimer {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_one();
    }
}

fn fire_due_tokens(
    shared: &SharedTimerQueue,
    monitored: &LoopProgressReporter,
    fire: impl Fn(u64),
) {
    let mut state = shared.state.lock();
    while !state.is_closed {
        let Some(&Reverse((at, token))) = state.pending.peek() else {
            let _idle = monitored.idle();
            shared.changed.wait(&mut state);
            continue;
        };
        if monotonic() < at {
            let _idle = monitored.idle();
            shared.changed.wait_until(&mut state, at);
            continue;
        }

        state.pending.pop();
        monitored.step();
        parking_lot::MutexGuard::unlocked(&mut state, || fire(token));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn tokens_fire_in_order_of_time_and_never_early() {
        let (sender, fired) = mpsc::channel();
        let monitored = hourhand_util::loop_monitor::LoopMonitor::default().register("timer");
        let (all_set, gate) = mpsc::channel::<()>();
        let fire = move |token| {
            let when = monotonic();
            // The first token holds the thread until the others are set.
            let _ = gate.recv();
            sender.send((token, when)).unwrap();
        };
        let timer = PrefetchTimer::start(monitored, fire).unwrap();

        let start = monotonic();
        let at = |ms| start + Duration::from_millis(ms);
        timer.schedule(start, 0);
        timer.schedule(at(30), 3);
        timer.schedule(at(10), 1);
        timer.schedule(at(20), 2);
        drop(all_set);

        for expected in 0..4 {
            let (token, when) = fired.recv().unwrap();
            assert_eq!(token, expected);
            assert!(when >= at(expected * 10));
        }
    }
}
