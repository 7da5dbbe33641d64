//! The clocks of a recorded or replayed run.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use wasmtime_wasi::{HostMonotonicClock, HostWallClock};

use super::JournalRecorder;

/// The maximum number of readings per clock in a journal.
const READINGS_MAX: usize = 20_000;

/// The readings of one clock, in nanoseconds. They are recorded as deltas and replayed in order.
#[derive(Debug)]
pub(super) struct RecordedClockReadings {
    pub(super) deltas_ns: Vec<i64>,
    /// The last reading.
    last_ns: i64,
    /// How many readings were replayed; `None` while recording.
    replayed_count: Option<usize>,
    /// When the replay ran out of recorded readings. From then on, the clock advances in real time.
    exhausted_at: Option<Monotonic>,
    /// Whether the run repeats an earlier one. After that one's readings, it catches up with the real clock, and records.
    is_repeat: bool,
}

impl RecordedClockReadings {
    pub(super) fn new() -> Self {
        Self {
            deltas_ns: Vec::new(),
            last_ns: 0,
            replayed_count: None,
            exhausted_at: None,
            is_repeat: false,
        }
    }

    pub(super) fn replay(deltas_ns: Vec<i64>) -> Self {
        Self {
            deltas_ns,
            last_ns: 0,
            replayed_count: Some(0),
            exhausted_at: None,
            is_repeat: false,
        }
    }

    /// The clock of a run that repeats this one.
    pub(super) fn repeat(&self) -> Self {
        Self {
            is_repeat: true,
            ..Self::replay(self.deltas_ns.clone())
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.deltas_ns.len() >= READINGS_MAX
    }

    /// Records or replays one reading. `now_ns` is the real clock value.
    fn read(&mut self, now_ns: u64) -> u64 {
        let now_ns = i64::try_from(now_ns).unwrap_or(i64::MAX);
        let Some(replayed_count) = &mut self.replayed_count else {
            if !self.is_full() {
                self.deltas_ns.push(now_ns - self.last_ns);
            }
            self.last_ns = now_ns;
            return now_ns as u64;
        };

        if let Some(delta_ns) = self.deltas_ns.get(*replayed_count) {
            *replayed_count += 1;
            self.last_ns += delta_ns;
            return self.last_ns.max(0) as u64;
        }

        // The replayed version reads the clock more often than the recorded one did.
        let exhausted_at = *self.exhausted_at.get_or_insert_with(clock::monotonic);
        let elapsed_ns = clock::monotonic()
            .saturating_duration_since(exhausted_at)
            .as_nanos() as i64;
        if !self.is_repeat {
            return (self.last_ns + elapsed_ns).max(0) as u64;
        }

        // The monotonic clock of a repeat begins at zero again, so it may be behind the earlier readings.
        let reading_ns = now_ns.max(self.last_ns + elapsed_ns);
        if self.deltas_ns.len() < READINGS_MAX {
            self.deltas_ns.push(reading_ns - self.last_ns);
            *replayed_count += 1;
        }
        self.last_ns = reading_ns;
        self.exhausted_at = Some(clock::monotonic());
        reading_ns as u64
    }
}

/// The wall clock.
pub(crate) struct RecordedWallClock(pub(crate) Arc<JournalRecorder>);

/// The monotonic clock, and the instant at which it reads zero.
pub(crate) struct RecordedMonotonicClock(pub(crate) Arc<JournalRecorder>, pub(crate) Monotonic);

impl HostWallClock for RecordedWallClock {
    fn resolution(&self) -> Duration {
        Duration::from_nanos(1)
    }

    fn now(&self) -> Duration {
        let Self(recorder) = self;
        Duration::from_nanos(recorder.wall.lock().read(clock::wall_ns()))
    }
}

impl HostMonotonicClock for RecordedMonotonicClock {
    fn resolution(&self) -> u64 {
        1
    }

    fn now(&self) -> u64 {
        let Self(recorder, started_at) = self;
        let elapsed = clock::monotonic().saturating_duration_since(*started_at);
        recorder.monotonic.lock().read(elapsed.as_nanos() as u64)
    }
}
