//! Exponential backoff for transient failures: 2 s at first, doubling up to 256 s. It reads no clock.

use std::time::Duration;

use hourhand_core::clock::Monotonic;

/// The pause after the first failure.
const INITIAL_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of times that the pause is doubled.
const DOUBLINGS_MAX: u32 = 7;

/// Delays the retries of a failed compilation, or of a failed load of a stored version.
#[derive(Debug, Default)]
pub(crate) struct ModuleLoadBackoff {
    last_attempt_at: Option<Monotonic>,
    failures: u32,
}

impl ModuleLoadBackoff {
    /// Whether the next attempt may begin now.
    pub(crate) fn may_begin(&self, now: Monotonic) -> bool {
        self.last_attempt_at
            .is_none_or(|last| now.duration_since(last) >= self.delay())
    }

    pub(crate) fn record_attempt(&mut self, now: Monotonic) {
        self.last_attempt_at = Some(now);
    }

    pub(crate) fn record_failure(&mut self) {
        self.failures += 1;
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// The time between the last attempt and the next.
    pub(crate) fn delay(&self) -> Duration {
        let doublings = self.failures.saturating_sub(1).min(DOUBLINGS_MAX);
        INITIAL_DELAY * (1 << doublings)
    }

    /// The time until the next attempt may begin; `None` before the first.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        let next_attempt_at = self.last_attempt_at? + self.delay();
        Some(next_attempt_at.saturating_duration_since(now))
    }
}
