//! Exponential backoff for transient failures: 2 s at first, doubling up to 256 s. It reads no clock.

use std::time::Duration;

use hourhand_core::clock::Monotonic;

/// The pause after the first failure.
const PAUSE: Duration = Duration::from_secs(2);
/// The maximum number of times that the pause is doubled.
const DOUBLED_MAX: u32 = 7;

/// The backoff state of one operation.
#[derive(Debug, Default)]
pub(crate) struct Retries {
    last: Option<Monotonic>,
    failures: u32,
}

impl Retries {
    /// Whether the next attempt may begin now.
    pub(crate) fn may_begin(&self, now: Monotonic) -> bool {
        self.last
            .is_none_or(|last| now.duration_since(last) >= self.pause())
    }

    pub(crate) fn begin(&mut self, now: Monotonic) {
        self.last = Some(now);
    }

    pub(crate) fn failed(&mut self) {
        self.failures += 1;
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// The time between the last attempt and the next.
    pub(crate) fn pause(&self) -> Duration {
        let doublings = self.failures.saturating_sub(1).min(DOUBLED_MAX);
        PAUSE * (1 << doublings)
    }

    /// The time until the next attempt may begin; `None` before the first.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        let next_attempt_at = self.last? + self.pause();
        Some(next_attempt_at.saturating_duration_since(now))
    }
}
