//! Keeps attempts from starting after a job's `deadline`, and the first one after its `expires_in`.

use hourhand_core::outcome::{FailureReason, Outcome, SandboxOutcome};
use hourhand_handlers::Handler;
use hourhand_sandbox::{AttemptGrantsAndServices, SandboxAttemptReport};
use hourhand_store::checks::lasting_name;
use hourhand_store::{JobRanOrRequeuedFlags, JobRef, Settlement};
use hourhand_util::units::rfc3339;

use super::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::{build_guest_job, effective_limits};

/// A shortened wait ends this long after the deadline: runners only estimate the store's clock.
const MARGIN_MS: u64 = 100;

pub(crate) enum JobExpiryStatus {
    InTime,
    /// The job was to start by this time, in milliseconds since 1970.
    Expired(u64),
    /// The store doesn't answer.
    Unknown,
}

/// Whether an attempt may start now. Calls the store only if `expires_in` has passed.
pub(crate) async fn check_expiry(executor: &JobExecutor, job: &ActiveJob) -> JobExpiryStatus {
    if let Some(deadline_ms) = passed_deadline_ms(job) {
        return JobExpiryStatus::Expired(deadline_ms);
    }

    // `expires_in` is compared with the time of the claim, as in the stores: a job that was claimed
    // in time keeps its id, so it must run.
    let is_first_attempt = job.attempt <= 1;
    let start_by_ms = match job.job.start_by_ms(job.due_ms, is_first_attempt) {
        Some(start_by_ms) if start_by_ms < job.taken_ms => start_by_ms,
        _ => return JobExpiryStatus::InTime,
    };

    match Box::pin(read_lifecycle_flags(executor, job)).await {
        Some(life) if life.has_run || life.was_requeued => JobExpiryStatus::InTime,
        Some(_) => JobExpiryStatus::Expired(start_by_ms),
        None => JobExpiryStatus::Unknown,
    }
}

/// The job's `deadline`, if it has passed.
pub(crate) fn passed_deadline_ms(job: &ActiveJob) -> Option<u64> {
    let deadline_ms = job.job.deadline_ms()?;
    let now_ms = job.taken_ms.max(job.store_now_ms());
    (deadline_ms < now_ms).then_some(deadline_ms)
}

/// Reads from the store whether the job has run or was requeued before. `None` if the store doesn't
/// answer, or has lost the job.
pub(crate) async fn read_lifecycle_flags(
    executor: &JobExecutor,
    job: &ActiveJob,
) -> Option<JobRanOrRequeuedFlags> {
    let store = executor.store_handle.store.clone();
    let job_ref = JobRef {
        queue: job.job.queue.clone(),
        id: lasting_name(&job.job.id, job.current_lease().record),
    };

    let read = async move { store.life(&job_ref).await };
    match executor.state_reader.io.spawn(read).await {
        Ok(Ok(life)) => life,
        Ok(Err(_)) | Err(_) => None,
    }
}

/// Lets the handler of an expired run return if it has no step left, because its work is done.
/// `None` for any other job.
pub(crate) async fn finish_expired_run(
    executor: &JobExecutor,
    job: &ActiveJob,
    handler: &Handler,
) -> Option<SandboxAttemptReport> {
    // Only a run whose last step has ended can be done.
    let last_step = job.steps.get()?.done.last()?;
    last_step.ended_ms?;

    let access = AttemptGrantsAndServices {
        grants: handler.grants.clone(),
        ..AttemptGrantsAndServices::default()
    };
    let guest = build_guest_job(job, handler);
    let limits = effective_limits(job, handler);
    let run = executor.sandbox.run_with(
        &handler.module,
        guest,
        &limits,
        access,
        job.stop.clone(),
        job.log.clone(),
    );
    let report = run.await;

    match report.outcome {
        SandboxOutcome::Completed(_) | SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_) => {
            Some(report)
        }
        _ => None,
    }
}

/// Ends a job as expired, and frees its id unless it has stored a step.
pub(crate) fn expired_settlement(
    executor: &JobExecutor,
    job: &ActiveJob,
    start_by_ms: u64,
) -> Settlement {
    let subject = if job.job.has_stepped() {
        "its next step"
    } else {
        "it"
    };
    let outcome = Outcome::NotStarted {
        reason: FailureReason::Expired,
        message: format!("{subject} was to start by {}", rfc3339(start_by_ms)),
    };

    let mut settlement = executor.settlement_without_run(job, outcome);
    if !job.job.is_run() {
        settlement.id_memory.age_ms = 0;
    }
    settlement
}

/// Shortens a retry or snooze, so that the job ends when it expires, and frees its key and its batch.
pub(crate) fn cap_delay_at_expiry(job: &ActiveJob, settlement: &mut Settlement) {
    let is_start = settlement.is_start();
    let (Outcome::Retry { delay_ms, .. } | Outcome::Snoozed { delay_ms }) = &mut settlement.outcome
    else {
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
