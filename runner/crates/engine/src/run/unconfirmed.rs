//! Keeps a job that may have committed from ending without a look at its receipt.

use hourhand_core::job::Mark;
use hourhand_core::outcome::Outcome;
use hourhand_store::Settlement;

use crate::shared::active_job::ActiveJob;

/// Returns such a job to its lane instead, with a mark. Its next claim ends it: see `stopped_jobs`.
pub(super) fn defer_end(job: &ActiveJob, settlement: &mut Settlement) {
    if !job.has_mark(Mark::Unconfirmed) {
        return;
    }

    match &settlement.outcome {
        Outcome::Dead { reason, message } => {
            job.set_mark(Mark::Dying, true);
            settlement.outcome = Outcome::Retry {
                reason: *reason,
                message: message.clone(),
                delay_ms: 0,
            };
        }
        Outcome::Cancelled | Outcome::NotStarted { .. } => {
            job.set_mark(Mark::Cancelling, true);
            settlement.outcome = Outcome::Released { message: None };
        }
        _ => {}
    }
}
