//! Tracks and logs failures of store calls: one retry delay for each loop, one log line for all of them.
//!
//! All loops log through the shared [`StoreHealth`], so that an outage costs one line in three
//! seconds, not one for each loop and try. An outage is over when every call that failed has
//! succeeded again: a store that refuses claims and accepts heartbeats is not available.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::Trouble;
use hourhand_store::StoreError;
use parking_lot::Mutex;

/// Minimum time between log lines about the store.
const LINE_EVERY: Duration = Duration::from_secs(3);
/// The first and the largest upper bound of a [`RetryDelay`].
const RETRY_MS_FIRST: u64 = 50;
const RETRY_MS_MAX: u64 = 1_000;

#[derive(Default)]
pub(crate) struct StoreHealth {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The calls that failed when they were last tried.
    failing: BTreeSet<&'static str>,
    since: Option<Monotonic>,
    ended: Option<Monotonic>,
    logged: Option<Monotonic>,
    failures: u64,
    rejected: u64,
    error: Option<StoreError>,
}

/// A line that may be logged now.
#[derive(Debug, PartialEq, Eq)]
enum Line {
    Unavailable { seconds: u64, failures: u64 },
    Available { outage_ms: u64, failures: u64 },
    Rejected { jobs: u64 },
}

impl StoreHealth {
    /// Records that the store call `verb` has failed, and logs that if the rate limit allows.
    pub(crate) fn failed(&self, verb: &'static str, error: &StoreError) {
        // An outage, a full store and failing claims are problems of their own.
        if !error.is_passing() && verb != "claim" {
            Trouble::StoreCalls.recur(verb, error);
        }

        let line = {
            let mut state = self.state.lock();
            state.error = Some(error.clone());
            state.failed(verb, monotonic())
        };
        if let Some(Line::Unavailable { seconds, failures }) = line {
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
    pub(crate) fn succeeded(&self, verb: &'static str) {
        self.state.lock().succeeded(verb, monotonic());
    }

    /// Whether some call failed when it was last tried.
    pub(crate) fn is_failing(&self) -> bool {
        !self.state.lock().failing.is_empty()
    }

    /// The last error, while some call is failing.
    pub(crate) fn error(&self) -> Option<StoreError> {
        let state = self.state.lock();
        if state.failing.is_empty() {
            return None;
        }
        state.error.clone()
    }

    /// Counts outcomes that the store rejected because other runners have the jobs, or the jobs are gone.
    pub(crate) fn rejected(&self, jobs: u64) {
        self.state.lock().rejected += jobs;
    }

    /// Logs a pending line about recovery or rejected outcomes, if the rate limit allows. Call it periodically.
    pub(crate) fn log_pending(&self) {
        let line = self.state.lock().pending(monotonic());
        match line {
            Some(Line::Available {
                outage_ms,
                failures,
            }) => {
                tracing::info!(outage_ms, failures, "store available again");
            }
            Some(Line::Rejected { jobs }) => {
                tracing::warn!(jobs, "outcomes rejected: lease no longer held");
            }
            _ => {}
        }
    }
}

impl State {
    fn failed(&mut self, verb: &'static str, now: Monotonic) -> Option<Line> {
        self.failing.insert(verb);
        self.ended = None;
        self.failures += 1;
        let since = *self.since.get_or_insert(now);

        self.may_log(now).then(|| Line::Unavailable {
            seconds: now.duration_since(since).as_secs(),
            failures: self.failures,
        })
    }

    fn succeeded(&mut self, verb: &'static str, now: Monotonic) {
        if self.failing.remove(verb) {
            Trouble::StoreCalls.end(verb);
            self.ended = self.failing.is_empty().then_some(now);
        }
    }

    fn pending(&mut self, now: Monotonic) -> Option<Line> {
        if let (Some(since), Some(ended)) = (self.since, self.ended)
            && self.may_log(now)
        {
            let failures = std::mem::take(&mut self.failures);
            self.since = None;
            self.ended = None;
            return Some(Line::Available {
                outage_ms: ended.duration_since(since).as_millis() as u64,
                failures,
            });
        }

        if self.rejected > 0 && self.may_log(now) {
            let jobs = std::mem::take(&mut self.rejected);
            return Some(Line::Rejected { jobs });
        }
        None
    }

    /// True at most once in [`LINE_EVERY`].
    fn may_log(&mut self, now: Monotonic) -> bool {
        let is_allowed = self
            .logged
            .is_none_or(|logged_at| now.duration_since(logged_at) >= LINE_EVERY);
        if is_allowed {
            self.logged = Some(now);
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

        let jitter_ms = (crate::random_unit() * (max_ms as f64) / 2.0) as u64;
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
        let mut state = State::default();
        let start = monotonic();

        let mut lines = 0;
        for ms in (0..9_000).step_by(10) {
            let now = start + Duration::from_millis(ms);
            lines += usize::from(state.failed("claim", now).is_some());
            // A call that succeeds beside it does not end the outage.
            state.succeeded("heartbeat", now);
            lines += usize::from(state.pending(now).is_some());
        }
        assert_eq!(lines, 3);
    }

    #[test]
    fn the_end_is_logged_once_every_call_succeeds_and_not_in_a_hurry() {
        let mut state = State::default();
        let start = monotonic();
        let at = |ms| start + Duration::from_millis(ms);

        assert_eq!(
            state.failed("claim", at(0)),
            Some(Line::Unavailable {
                seconds: 0,
                failures: 1
            })
        );
        assert_eq!(state.failed("settle", at(10)), None);

        state.succeeded("claim", at(1_000));
        assert_eq!(state.pending(at(4_000)), None, "settle still fails");

        state.succeeded("settle", at(5_000));
        assert_eq!(
            state.pending(at(5_000)),
            Some(Line::Available {
                outage_ms: 5_000,
                failures: 2
            })
        );
        assert_eq!(state.pending(at(9_000)), None);
    }

    #[test]
    fn rejected_outcomes_are_summed_up() {
        let mut state = State::default();
        let start = monotonic();

        state.rejected += 60;
        assert_eq!(state.pending(start), Some(Line::Rejected { jobs: 60 }));

        state.rejected += 1;
        assert_eq!(state.pending(start + Duration::from_secs(1)), None);
        assert_eq!(
            state.pending(start + Duration::from_secs(3)),
            Some(Line::Rejected { jobs: 1 })
        );
    }
}
