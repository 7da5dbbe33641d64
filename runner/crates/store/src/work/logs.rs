//! The logs of a job's attempts, and the numbers under which they are kept.
//!
//! A requeue resets the attempts of a job, and keeps the earlier logs. So a log's number is its
//! attempt plus [`REQUEUE_STRIDE`] for each requeue since the first log, and the latest log has the highest
//! number. An attempt of 0 marks a requeue after which no attempt has logged anything yet.
//! lua/includes/logs.lua has the same numbers.

use hourhand_core::effects::JobProgress;

use crate::Lease;

/// A write to the log of a running job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogWrite {
    /// The lease of the job.
    pub lease: Lease,
    /// The attempt that logs.
    pub attempt: u32,
    /// The whole log of the attempt so far, cut to its limit by the caller. It replaces the earlier
    /// text.
    pub text: String,
    /// The attempt's progress, if it has reported any. `None` keeps the earlier report.
    pub progress: Option<JobProgress>,
}

/// The log of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptLog {
    /// The attempt's number.
    pub attempt: u32,
    /// Its stdout, stderr and log lines, in order.
    pub text: String,
    /// Distinguishes attempts with the same number: starts at 1, and increases with each requeue.
    pub life: u32,
}

/// Larger than any attempt number.
const REQUEUE_STRIDE: u64 = 1_000_000;

impl AttemptLog {
    /// Builds a log from its stored number and text.
    pub fn kept(number: u64, text: String) -> Self {
        Self {
            attempt: (number % REQUEUE_STRIDE) as u32,
            text,
            life: (number / REQUEUE_STRIDE) as u32 + 1,
        }
    }

    /// The number under which it is stored.
    pub fn number(&self) -> u64 {
        u64::from(self.life.saturating_sub(1)) * REQUEUE_STRIDE + u64::from(self.attempt)
    }

    /// Whether it only marks a requeue.
    pub(crate) fn is_requeue_marker(&self) -> bool {
        self.attempt == 0
    }
}

/// The number for an attempt's log. `latest` is the highest number of the job's logs, or 0.
pub fn number_for(latest: u64, attempt: u32) -> u64 {
    let attempt = u64::from(attempt);
    let last_attempt = latest % REQUEUE_STRIDE;
    let base = latest - last_attempt;

    // The attempts can go back without a marker, as when a snooze follows crashes.
    if attempt < last_attempt {
        return base + REQUEUE_STRIDE + attempt;
    }
    base + attempt
}

/// The number that marks a requeue. `None` if no attempt has logged anything since the last one.
pub fn opening_after(latest: u64) -> Option<u64> {
    let last_attempt = latest % REQUEUE_STRIDE;
    (last_attempt > 0).then(|| latest - last_attempt + REQUEUE_STRIDE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_after_a_requeue_have_higher_numbers_than_all_before_it() {
        let mut latest = 0;
        let mut write_log = |attempt| {
            latest = number_for(latest, attempt);
            latest
        };
        assert_eq!([write_log(1), write_log(1), write_log(3)], [1, 1, 3]);

        assert_eq!(opening_after(0), None, "there is nothing to tell apart");
        let opening = opening_after(3).expect("a life");
        assert_eq!((opening, opening_after(opening)), (1_000_000, None));
        assert_eq!(number_for(opening, 3), 1_000_003, "of the same attempt");
        assert_eq!(number_for(1_000_003, 1), 2_000_001, "nobody has opened it");

        let log = AttemptLog::kept(1_000_003, String::new());
        assert_eq!((log.life, log.attempt, log.number()), (2, 3, 1_000_003));
        assert!(
            AttemptLog::kept(opening, String::new()).is_requeue_marker()
                && !log.is_requeue_marker()
        );
    }
}
