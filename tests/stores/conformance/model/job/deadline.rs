//! Until when a job of the model may start.

use anyhow::{Context, Result};
use hourhand_core::job::Job;
use hourhand_core::job::facts::{META_DEADLINE, META_EXPIRES, set, value};

use super::ModelJob;
use crate::model::window::TimeWindow;

/// The time that `expires_in` means for a job that was enqueued at `enqueued`.
pub(crate) fn expiry_of(meta: &[(String, String)], enqueued: TimeWindow) -> Option<TimeWindow> {
    let expires_in_ms = value(meta, META_EXPIRES)?.parse().ok()?;
    Some(enqueued.plus(expires_in_ms))
}

/// The time that `deadline` means. Its value is a duration, or `@` and a timestamp.
pub(crate) fn deadline_of(meta: &[(String, String)], enqueued: TimeWindow) -> Option<TimeWindow> {
    let text = value(meta, META_DEADLINE)?;
    Some(match text.strip_prefix('@') {
        Some(ms) => TimeWindow::exact(ms.parse().ok()?),
        None => enqueued.plus(text.parse().ok()?),
    })
}

impl ModelJob {
    pub(crate) fn can_expire(&self) -> bool {
        self.expiry.or(self.deadline).is_some()
    }

    /// Such a job keeps its id after it has expired.
    pub(crate) fn may_have_written(&self) -> bool {
        self.history.has_steps || self.crashes > 0 || self.doubt.is_unconfirmed
    }

    /// `expires_in` no longer applies after a start, a requeue, or a reschedule beyond it. A deadline always applies.
    /// For a running job, the time of its claim counts.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        let running = self
            .active_lease()
            .filter(|_| self.is_running(TimeWindow::exact(now_ms)));
        let is_lifted = |ms: u64| {
            self.has_run
                || self.was_requeued
                || running.is_some_and(|active| active.claimed_ms <= ms)
                || (self.due() > ms && self.follows.is_empty())
        };
        let start_ms = running.map_or(now_ms, |active| active.claimed_ms);

        let is_past_expiry = self
            .expiry
            .is_some_and(|expiry| expiry.lo < now_ms && !is_lifted(expiry.lo));
        let is_past_deadline = self.deadline.is_some_and(|deadline| deadline.lo < start_ms);
        is_past_expiry || is_past_deadline
    }

    /// Whether later jobs of its id wait for it.
    pub(crate) fn is_open(&self, now_ms: u64) -> bool {
        self.active_lease().is_some() || self.is_waiting() && !self.has_expired(now_ms)
    }

    /// Checks the expiry and the deadline, and copies their metadata from the store, which may have rewritten it.
    pub(super) fn check_deadlines(&mut self, observed: &Job) -> Result<()> {
        let enqueued = TimeWindow::exact(observed.enqueued_ms);
        let expiry = expiry_of(&observed.meta, enqueued);
        let deadline = deadline_of(&observed.meta, enqueued);

        for (name, expected, actual) in [
            (META_EXPIRES, &mut self.expiry, expiry),
            (META_DEADLINE, &mut self.deadline, deadline),
        ] {
            let Some(expected) = expected else { continue };
            let actual = actual.with_context(|| format!("it has no {name}"))?;
            expected.narrow_to(name, actual.lo)?;

            let text = value(&observed.meta, name).unwrap_or_default();
            set(&mut self.job.meta, name, text.to_owned());
        }
        Ok(())
    }
}
