//! The outage of one manifest's application: when the next probe is due, and when a job may try. No IO and no clock.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::{PROBE_TIMEOUT, Probe};

/// An outage is reported from so many failed requests on.
const FAILURES_MIN: u32 = 2;
/// The pause before the next request grows by this step with each failure.
const PAUSE_STEP: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A job that tries may be a long one. The next job waits for it at most this long.
const TRY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The pauses between jobs that try although probes fail: a receiver of the user's own may never mark a probe's answer.
const FALLBACK_PAUSES: [Duration; 3] = [
    Duration::from_secs(2),
    Duration::from_secs(15),
    Duration::from_secs(60),
];

pub(super) struct Outage {
    began: Monotonic,
    failures: u32,
    why: String,
    /// How many jobs have tried since it began, and when the last one began or failed.
    tries: usize,
    tried_at: Monotonic,
    /// How long after that the next job may try. `None` if none may.
    job_pause: Option<Duration>,
    /// `None` if only jobs show when it is over.
    probe_at: Option<Monotonic>,
    /// The status of the last failure that probes follow up, if it had one.
    status: Option<u16>,
}

impl Outage {
    pub(super) fn new(now: Monotonic) -> Self {
        Self {
            began: now,
            failures: 0,
            why: String::new(),
            tries: 0,
            tried_at: now,
            job_pause: None,
            probe_at: None,
            status: None,
        }
    }

    pub(super) fn reported_cause(&self) -> Option<&str> {
        (self.failures >= FAILURES_MIN).then_some(&self.why)
    }

    pub(super) fn holds_jobs(&self) -> bool {
        self.probe_at.is_some() || self.failures >= FAILURES_MIN
    }

    pub(super) fn next_job_at(&self) -> Option<Monotonic> {
        self.job_pause.map(|pause| self.tried_at + pause)
    }

    pub(super) fn next_probe_at(&self) -> Option<Monotonic> {
        self.probe_at
    }

    /// A process that is stopping still answers its earlier requests, while its proxy rejects the new ones.
    pub(super) fn is_ended_by_answer(&self, sent: Monotonic) -> bool {
        self.probe_at.is_none() || sent > self.began
    }

    pub(super) fn job_sent(&mut self, now: Monotonic) {
        self.tries += 1;
        self.tried_at = now;
        self.job_pause = self.job_pause.map(|pause| pause.max(TRY_WAIT_MAX));
    }

    /// After this failure, one job tries at a time.
    pub(super) fn check_by_jobs(&mut self, why: String, now: Monotonic) {
        self.job_pause = Some(self.count_failure(why));
        self.tried_at = now;
        self.probe_at = None;
    }

    /// After this failure, jobs wait for a probe.
    pub(super) fn check_by_probes(&mut self, status: Option<u16>, why: String, now: Monotonic) {
        self.count_failure(why);
        self.job_pause = None;
        self.tried_at = now;
        self.probe_at.get_or_insert(now);
        self.status = status;
    }

    /// Whether to send a probe now. No other one is due while it runs.
    pub(super) fn take_due_probe(&mut self, now: Monotonic) -> bool {
        let is_due = self.probe_at.is_some_and(|at| at <= now);
        if is_due {
            self.probe_at = Some(now + PROBE_TIMEOUT + PAUSE_MAX);
        }
        is_due
    }

    /// Returns whether the probe ends the outage.
    pub(super) fn probed(&mut self, probe: Probe, now: Monotonic) -> bool {
        if self.probe_at.is_none() {
            return false;
        }

        let fallback_pause = FALLBACK_PAUSES[self.tries.min(FALLBACK_PAUSES.len() - 1)];
        let (probe_pause, job_pause) = match probe {
            Probe::Marked => return true,
            Probe::Unanswered(why) => (self.count_failure(why), None),
            Probe::Unmarked(status) if status == self.status => {
                (self.count_failure(self.why.clone()), Some(fallback_pause))
            }
            // The application is up, and rejects the probe in its own way.
            Probe::Unmarked(_) => (PAUSE_STEP, Some(PAUSE_STEP)),
        };
        self.probe_at = Some(now + probe_pause);
        self.job_pause = job_pause;
        false
    }

    /// Returns the pause before the next request.
    fn count_failure(&mut self, why: String) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.why = why;
        (PAUSE_STEP * self.failures).min(PAUSE_MAX)
    }
}
