//! The clocks of a recorded or replayed run.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use wasmtime_wasi::{HostMonotonicClock, HostWallClock};

use super::Recorder;

/// The maximum number of readings per clock in a journal.
const READINGS_MAX: usize = 20_000;

/// The readings of one clock, in nanoseconds. They are recorded as deltas and replayed in order.
#[derive(Debug)]
pub(super) struct Readings {
    pub(super) differences: Vec<i64>,
    /// The last reading.
    last: i64,
    /// How many readings were replayed; `None` while recording.
    given: Option<usize>,
    /// When the replay ran out of recorded readings. From then on, the clock advances in real time.
    over: Option<Monotonic>,
}

impl Readings {
    pub(super) fn new() -> Self {
        Self {
            differences: Vec::new(),
            last: 0,
            given: None,
            over: None,
        }
    }

    pub(super) fn replay(differences: Vec<i64>) -> Self {
        Self {
            differences,
            last: 0,
            given: Some(0),
            over: None,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.differences.len() >= READINGS_MAX
    }

    /// Records or replays one reading. `now` is the real clock value.
    fn read(&mut self, now: u64) -> u64 {
        let now = i64::try_from(now).unwrap_or(i64::MAX);
        let Some(given) = &mut self.given else {
            if self.differences.len() < READINGS_MAX {
                self.differences.push(now - self.last);
            }
            self.last = now;
            return now as u64;
        };
        if let Some(difference) = self.differences.get(*given) {
            *given += 1;
            self.last += difference;
            return self.last.max(0) as u64;
        }
        // The replayed version reads the clock more often than the recorded one did.
        let over = *self.over.get_or_insert_with(clock::monotonic);
        let since = clock::monotonic()
            .saturating_duration_since(over)
            .as_nanos() as i64;
        (self.last + since).max(0) as u64
    }
}

/// The wall clock.
pub(crate) struct RecordedWall(pub(crate) Arc<Recorder>);

/// The monotonic clock.
pub(crate) struct RecordedMonotonic(pub(crate) Arc<Recorder>, pub(crate) Monotonic);

impl HostWallClock for RecordedWall {
    fn resolution(&self) -> Duration {
        Duration::from_nanos(1)
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.0.wall.lock().read(clock::wall_ns()))
    }
}

impl HostMonotonicClock for RecordedMonotonic {
    fn resolution(&self) -> u64 {
        1
    }

    fn now(&self) -> u64 {
        let since = clock::monotonic().saturating_duration_since(self.1);
        self.0.monotonic.lock().read(since.as_nanos() as u64)
    }
}
