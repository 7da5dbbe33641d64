//! The clock of an attempt's timeout. It is paused while the attempt waits for a core or a database connection, because
//! other jobs cause those waits.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;

/// The clock of one attempt. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AttemptClock(Arc<Mutex<ClockState>>);

#[derive(Debug)]
struct ClockState {
    /// The deadline without pauses.
    first_deadline: Monotonic,
    /// The sum of the pauses that have ended.
    paused: Duration,
    paused_since: Option<Monotonic>,
}

/// Keeps a clock paused until it is dropped. An attempt has one pause at a time.
pub struct ClockPause<'a>(&'a AttemptClock);

impl AttemptClock {
    /// A clock that runs out at `deadline`, unless it is paused.
    pub fn until(deadline: Monotonic) -> Self {
        Self(Arc::new(Mutex::new(ClockState {
            first_deadline: deadline,
            paused: Duration::ZERO,
            paused_since: None,
        })))
    }

    /// When the attempt times out if the clock runs from now on.
    pub fn deadline(&self) -> Monotonic {
        let state = self.0.lock();
        state.first_deadline + state.time_paused()
    }

    /// The sum of all pauses so far.
    pub fn time_paused(&self) -> Duration {
        self.0.lock().time_paused()
    }

    /// Begins a pause.
    pub fn pause(&self) -> ClockPause<'_> {
        self.0.lock().paused_since = Some(monotonic());
        ClockPause(self)
    }

    /// Adds a pause that is known only afterwards.
    pub fn add_pause(&self, duration: Duration) {
        self.0.lock().paused += duration;
    }
}

impl ClockState {
    fn time_paused(&self) -> Duration {
        match self.paused_since {
            Some(since) => self.paused + monotonic().duration_since(since),
            None => self.paused,
        }
    }
}

impl Drop for ClockPause<'_> {
    fn drop(&mut self) {
        let AttemptClock(state) = self.0;
        let mut state = state.lock();
        state.paused = state.time_paused();
        state.paused_since = None;
    }
}
