//! Compares the start of an attempt, and the delay after it, with the job's `deadline` and `expires_in`.

use hourhand_core::outcome::Outcome;
use hourhand_store::Settlement;

use crate::shared::active_job::ActiveJob;

/// A shortened wait ends this long after the deadline: runners only estimate the store's clock.
const MARGIN_MS: u64 = 100;

/// The job's `deadline`, if it has passed.
pub(crate) fn passed_deadline_ms(job: &ActiveJob) -> Option<u64> {
    let deadline_ms = job.job.deadline_ms()?;
    let now_ms = job.taken_ms.max(job.store_now_ms());
    (deadline_ms < now_ms).then_some(deadline_ms)
}

/// Shortens a retry or snooze, so that the job ends when it expires, and frees its key and its batch.
pub(crate) fn cap_delay_at_expiry(job: &ActiveJob, settlement: &mut Settlement) {
    let is_start = settlement.is_start();
    let Some(delay_ms) = settlement.outcome.delay_ms_mut() else {
        return;
    };
    let now_ms = job.store_now_ms();

    if let Some(deadline_ms) = job.job.deadline_ms() {
        let left_ms = (deadline_ms + MARGIN_MS).saturating_sub(now_ms);
        *delay_ms = left_ms.min(*delay_ms);
    }

    // A due time beyond `expires_in` would keep the job from expiring.
    if let Some(expires_ms) = job.job.expires_ms()
        && !is_start
        && job.taken_ms <= expires_ms
    {
        match expires_ms.checked_sub(now_ms) {
            Some(left_ms) => *delay_ms = left_ms.min(*delay_ms),
            None => settlement.outcome = Outcome::Released { message: None },
        }
    }
}
