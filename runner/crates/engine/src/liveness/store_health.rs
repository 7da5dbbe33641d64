//! Tracks and logs failures of store calls: one retry delay for each loop, one log line for all of them.
//!
//! All loops log through the shared [`StoreHealth`], so that an outage costs one line in three
//! seconds, not one for each loop and try. An outage is over when every call that failed has
//! succeeded again: a store that refuses claims and accepts heartbeats is not available.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::StoreError;
use parking_lot::Mutex;

/// Minimum time between log lines about the store.
const LOG_INTERVAL: Duration = Duration::from_secs(3);
/// The first and the largest upper bound of a [`RetryDelay`].
const RETRY_MS_FIRST: u64 = 50;
const RETRY_MS_MAX: u64 = 1_000;

#[derive(Default)]
pub(crate) struct StoreHealth {
    state: Mutex<StoreOutageState>,
}

#[derive(Default)]
struct StoreOutageState {
    /// The calls that failed when they were last tried.
    failing: BTreeSet<&'static str>,
    began_at: Option<Monotonic>,
    ended_at: Option<Monotonic>,
    logged_at: Option<Monotonic>,
    failures: u64,
    rejected_outcomes: u64,
    last_error: Option<StoreError>,
}

/// A line that may be logged now.
#[derive(Debug, PartialEq, Eq)]
enum StoreHealthLogLine {
    Unavailable { seconds: u64, failures: u64 },
    Available { outage_ms: u64, failures: u64 },
    Rejected { jobs: u64 },
}

impl StoreHealth {
    /// Records that the store call `verb` has failed, and logs that if the rate limit allows.
    pub(crate) fn record_failure(&self, verb: &'static str, error: &StoreError) {
        // An outage, a full store and failing claims are problems of their own.
        if !error.is_passing() && verb != "claim" {
            RunnerProblemKind::StoreCalls.recur(verb, error);
        }

        let line = {
            let mut state = self.state.lock();
            state.last_error = Some(error.clone());
            state.record_failure(verb, monotonic())
        };
        if let Some(StoreHealthLogLine::Unavailable { seconds, failures }) = line {
            tracing::warn!(
                verb,
                %error,
                outage_seconds = seconds,
                failures,
                "store unavailable, retrying"
            );
        }
    }

    /// Records that the store call `verb` has succeeded.
    pub(crate) fn record_success(&self, verb: &'static str) {
        self.state.lock().record_success(verb, monotonic());
    }

    /// Whether some call failed when it was last tried.
    pub(crate) fn is_failing(&self) -> bool {
        !self.state.lock().failing.is_empty()
    }

    /// The last error, while some call is failing.
    pub(crate) fn current_error(&self) -> Option<StoreError> {
        let state = self.state.lock();
        if state.failing.is_empty() {
            return None;
        }
        state.last_error.clone()
    }

    /// Counts outcomes that the store rejected because other runners have the jobs, or the jobs are gone.
    pub(crate) fn count_rejected_outcomes(&self, jobs: u64) {
        self.state.lock().rejected_outcomes += jobs;
    }

    /// Logs a pending line about recovery or rejected outcomes, if the rate limit allows. Call it periodically.
    pub(crate) fn log_pending(&self) {
        let line = self.state.lock().take_pending_line(monotonic());
        match line {
            Some(StoreHealthLogLine::Available {
                outage_ms,
                failures,
            }) => {
                tracing::info!(outage_ms, failures, "store available again");
            }
            Some(StoreHealthLogLine::Rejected { jobs }) => {
                tracing::warn!(jobs, "outcomes rejected: lease no longer held");
            }
            _ => {}
        }
    }
}

impl StoreOutageState {
    fn record_failure(&mut self, verb: &'static str, now: Monotonic) -> Option<StoreHealthLogLine> {
        self.failing.insert(verb);
        self.ended_at = None;
        self.failures += 1;
        let since = *self.began_at.get_or_insert(now);

        self.admit_line(now)
            .then(|| StoreHealthLogLine::Unavailable {
                seconds: now.duration_since(since).as_secs(),
                failures: self.failures,
            })
    }

    fn record_success(&mut self, verb: &'static str, now: Monotonic) {
        if self.failing.remove(verb) {
            RunnerProblemKind::StoreCalls.end(verb);
            self.ended_at = self.failing.is_empty().then_some(now);
        }
    }

    fn take_pending_line(&mut self, now: Monotonic) -> Option<StoreHealthLogLine> {
        if let (Some(since), Some(ended)) = (self.began_at, self.ended_at)
            && self.admit_line(now)
        {
            let failures = std::mem::take(&mut self.failures);
            self.began_at = None;
            self.ended_at = None;
            return Some(StoreHealthLogLine::Available {
                outage_ms: ended.duration_since(since).as_millis() as u64,
                failures,
            });
        }

        if self.rejected_outcomes > 0 && self.admit_line(now) {
            let jobs = std::mem::take(&mut self.rejected_outcomes);
            return Some(StoreHealthLogLine::Rejected { jobs });
        }
        None
    }

    /// True at most once in [`LOG_INTERVAL`].
    fn admit_line(&mut self, now: Monotonic) -> bool {
        let is_allowed = self
            .logged_at
            .is_none_or(|logged_at| now.duration_since(logged_at) >= LOG_INTERVAL);
        if is_allowed {
            self.logged_at = Some(now);
        }
        is_allowed
    }
}

/// Jittered exponential delay between the tries of one loop: 50 ms doubling to 1 s.
#[derive(Default)]
pub(crate) struct RetryDelay {
    failures: u32,
}

impl RetryDelay {
    /// How long to wait after one more failure.
    pub(crate) fn after_failure(&mut self) -> Duration {
        let doublings = self.failures.min(5);
        let max_ms = (RETRY_MS_FIRST << doublings).min(RETRY_MS_MAX);
        self.failures = self.failures.saturating_add(1);

        let jitter_ms = (crate::shared::random_unit() * (max_ms as f64) / 2.0) as u64;
        Duration::from_millis(max_ms / 2 + jitter_ms)
    }

    /// Starts over after a success.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_to_a_second_and_is_reset() {
        let mut delay = RetryDelay::default();
        let waits: Vec<u64> = (0..12)
            .map(|_| delay.after_failure().as_millis() as u64)
            .collect();
        assert!((25..=50).contains(&waits[0]), "{waits:?}");
        assert!(
            waits[6..].iter().all(|w| (500..=1_000).contains(w)),
            "{waits:?}"
        );

        delay.reset();
        assert!(delay.after_failure().as_millis() <= 50);
    }

    #[test]
    fn an_outage_costs_a_line_in_three_seconds_however_many_loops_fail() {
        let mut state = StoreOutageState::default();
        let start = monotonic();

        let mut lines = 0;
        for ms in (0..9_000).step_by(10) {
            let now = start + Duration::from_millis(ms);
            lines += usize::from(state.record_failure("claim", now).is_some());
            // A call that succeeds beside it does not end the outage.
            state.record_success("heartbeat", now);
            lines += usize::from(state.take_pending_line(now).is_some());
        }
        assert_eq!(lines, 3);
    }

    #[test]
    fn recovery_is_logged_once_after_every_call_has_succeeded() {
        let mut state = StoreOutageState::default();
        let start = monotonic();
        let at = |ms| start + Duration::from_millis(ms);

        assert_eq!(
            state.record_failure("claim", at(0)),
            Some(StoreHealthLogLine::Unavailable {
                seconds: 0,
                failures: 1
            })
        );
        assert_eq!(state.record_failure("settle", at(10)), None);

        state.record_success("claim", at(1_000));
        assert_eq!(
            state.take_pending_line(at(4_000)),
            None,
            "settle still fails"
        );

        state.record_success("settle", at(5_000));
        assert_eq!(
            state.take_pending_line(at(5_000)),
            Some(StoreHealthLogLine::Available {
                outage_ms: 5_000,
                failures: 2
            })
        );
        assert_eq!(state.take_pending_line(at(9_000)), None);
    }

    #[test]
    fn rejected_outcomes_are_summed_up() {
        let mut state = StoreOutageState::default();
        let start = monotonic();

        state.rejected_outcomes += 60;
        assert_eq!(
            state.take_pending_line(start),
            Some(StoreHealthLogLine::Rejected { jobs: 60 })
        );

        state.rejected_outcomes += 1;
        assert_eq!(
            state.take_pending_line(start + Duration::from_secs(1)),
            None
        );
        assert_eq!(
            state.take_pending_line(start + Duration::from_secs(3)),
            Some(StoreHealthLogLine::Rejected { jobs: 1 })
        );
    }
}
