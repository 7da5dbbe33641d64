//! Starts prefetched jobs to a fraction of a millisecond: a thread that sleeps on a condition variable.
//!
//! tokio's timer rounds up to whole milliseconds, and its threads may be busy.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::thread;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_util::loop_monitor::MonitoredLoop;
use parking_lot::{Condvar, Mutex};

/// A thread that calls back with each token at its time. Dropping the timer ends the thread, and
/// pending tokens never fire.
pub(crate) struct Timer {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    sooner: Condvar,
}

#[derive(Default)]
struct State {
    pending: BinaryHeap<Reverse<(Monotonic, u64)>>,
    closed: bool,
}

impl Timer {
    /// Starts the thread. `fire` is called on it and must not block; a panic in it ends the thread, which
    /// `monitored` reports.
    ///
    /// # Errors
    /// When the thread cannot be made.
    pub(crate) fn start(
        monitored: MonitoredLoop,
        fire: impl Fn(u64) + Send + 'static,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let thread_shared = Arc::clone(&shared);
        thread::Builder::new()
            .name("timer".to_owned())
            .spawn(move || run(&thread_shared, &monitored, fire))?;
        Ok(Self { shared })
    }

    /// Fires `token` at `at`, or at once when that is past.
    pub(crate) fn at(&self, at: Monotonic, token: u64) {
        let mut state = self.shared.state.lock();
        let is_first = state
            .pending
            .peek()
            .is_none_or(|Reverse((first, _))| at < *first);

        state.pending.push(Reverse((at, token)));
        if is_first {
            self.shared.sooner.notify_one();
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.shared.state.lock().closed = true;
        self.shared.sooner.notify_one();
    }
}

fn run(shared: &Shared, monitored: &MonitoredLoop, fire: impl Fn(u64)) {
    let mut state = shared.state.lock();
    while !state.closed {
        let Some(&Reverse((at, token))) = state.pending.peek() else {
            let _idle = monitored.idle();
            shared.sooner.wait(&mut state);
            continue;
        };
        if monotonic() < at {
            let _idle = monitored.idle();
            shared.sooner.wait_until(&mut state, at);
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
        let monitored = hourhand_util::loop_monitor::LoopMonitor::default().enter("timer");
        let (all_set, gate) = mpsc::channel::<()>();
        let fire = move |token| {
            let when = monotonic();
            // The first token holds the thread until the others are set.
            let _ = gate.recv();
            sender.send((token, when)).unwrap();
        };
        let timer = Timer::start(monitored, fire).unwrap();

        let start = monotonic();
        let at = |ms| start + Duration::from_millis(ms);
        timer.at(start, 0);
        timer.at(at(30), 3);
        timer.at(at(10), 1);
        timer.at(at(20), 2);
        drop(all_set);

        for expected in 0..4 {
            let (token, when) = fired.recv().unwrap();
            assert_eq!(token, expected);
            assert!(when >= at(expected * 10));
        }
    }
}
