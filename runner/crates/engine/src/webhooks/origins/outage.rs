//! The outage of one manifest's application, in which one job at a time checks whether it is back.
//! No IO and no clock.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::WebhookProbeResult;

/// The runner reports an outage after this number of consecutive failed requests.
const FAILURES_MIN: u32 = 2;
/// The pause before the next check grows by this step with each failure.
const PAUSE_STEP: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// If the checking job is still running after this time, the next job may check too.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often a job is sent although a proxy rejects the probes. A user's own receiver may crash on each probe.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct WebhookReceiverOutage {
    began_at: Monotonic,
    failures: u32,
    cause: String,
    /// Set once a request may have started its function. From then on, each check begins with a probe.
    pub(super) needs_probe: bool,
    pub(super) next_check_at: Monotonic,
    fallback_at: Monotonic,
}

impl WebhookReceiverOutage {
    pub(super) fn new(now: Monotonic) -> Self {
        Self {
            began_at: now,
            failures: 0,
            cause: String::new(),
            needs_probe: false,
            next_check_at: now,
            fallback_at: now + FALLBACK_INTERVAL,
        }
    }

    pub(super) fn reported_cause(&self) -> Option<&str> {
        (self.failures >= FAILURES_MIN).then_some(&self.cause)
    }

    pub(super) fn holds_jobs(&self) -> bool {
        self.needs_probe || self.failures >= FAILURES_MIN
    }

    /// Whether a response to a request from `sent_at` ends the outage. A process that is stopping
    /// still answers its earlier requests, while its proxy rejects the new ones.
    pub(super) fn is_ended_by_answer(&self, sent_at: Monotonic) -> bool {
        !self.needs_probe || sent_at > self.began_at
    }

    pub(super) fn begin_check(&mut self, now: Monotonic) {
        self.next_check_at = now + CHECK_WAIT_MAX;
    }

    pub(super) fn record_failure(&mut self, cause: String, now: Monotonic) {
        self.next_check_at = now + (PAUSE_STEP * self.failures).min(PAUSE_MAX);
        self.failures = self.failures.saturating_add(1);
        self.cause = cause;
    }

    /// Whether to send the job although its probe has failed. That happens once in [`FALLBACK_INTERVAL`].
    pub(super) fn take_fallback(&mut self, probe: &WebhookProbeResult, now: Monotonic) -> bool {
        let is_due = matches!(probe, WebhookProbeResult::Rejected(_)) && self.fallback_at <= now;
        if is_due {
            self.fallback_at = now + FALLBACK_INTERVAL;
        }
        is_due
    }
}
