//! Keeps attempts from starting after a job's `deadline`, and the first one after its `expires_in`.

use hourhand_core::outcome::{Outcome, Reason, RunEnd};
use hourhand_handlers::Handler;
use hourhand_sandbox::{HostAccess, RunReport};
use hourhand_store::checks::lasting_name;
use hourhand_store::{JobRef, Life, Settlement};
use hourhand_util::units::rfc3339;

use super::executor::Executor;
use super::guest_job::{guest_job, limits};
use crate::shared::active_job::ActiveJob;

/// A shortened wait ends this long after the deadline, in milliseconds: runners only estimate the store's clock.
const MARGIN_MS: u64 = 100;

pub(super) enum Timing {
    InTime,
    /// The job was to start by this time, in milliseconds since 1970.
    Expired(u64),
    /// The store doesn't answer.
    Unknown,
}

/// Whether an attempt may start now. Calls the store only if `expires_in` has passed.
pub(super) async fn check(executor: &Executor, job: &ActiveJob) -> Timing {
    if let Some(deadline_ms) = passed(job) {
        return Timing::Expired(deadline_ms);
    }
    // `expires_in` goes by the claim, as in the stores: a job that was taken in time keeps its id, so it must run.
    let by_ms = job.job.start_by_ms(job.due_ms, job.attempt <= 1);
    let Some(by_ms) = by_ms.filter(|ms| *ms < job.taken_ms) else {
        return Timing::InTime;
    };
    match Box::pin(stored_life(executor, job)).await {
        Some(life) if life.has_run || life.was_requeued => Timing::InTime,
        Some(_) => Timing::Expired(by_ms),
        None => Timing::Unknown,
    }
}

/// The job's `deadline`, if it has passed.
pub(super) fn passed(job: &ActiveJob) -> Option<u64> {
    job.job
        .deadline_ms()
        .filter(|ms| *ms < job.taken_ms.max(job.clock.now_us() / 1_000))
}

/// `None` if the store doesn't answer, or has lost the job.
pub(super) async fn stored_life(executor: &Executor, job: &ActiveJob) -> Option<Life> {
    let id = lasting_name(&job.job.id, job.current_lease().record);
    let (store, place) = (
        executor.link.store.clone(),
        JobRef {
            queue: job.job.queue.clone(),
            id,
        },
    );
    executor
        .state
        .io
        .spawn(async move { store.life(&place).await })
        .await
        .ok()?
        .ok()?
}

/// Lets an expired run return if it has no step left, because its work is done. `None` for any other job.
pub(super) async fn return_of_run(
    executor: &Executor,
    job: &ActiveJob,
    handler: &Handler,
) -> Option<RunReport> {
    job.steps.get()?.done.last()?.ended_ms?;
    let access = HostAccess {
        grants: handler.grants.clone(),
        ..HostAccess::default()
    };
    let (guest, limits) = (guest_job(job, handler), limits(job, handler));
    let ran = executor.sandbox.run_with(
        &handler.module,
        guest,
        &limits,
        access,
        job.stop.clone(),
        job.log.clone(),
    );
    Some(ran.await).filter(|it| {
        matches!(
            it.end,
            RunEnd::Completed(_) | RunEnd::Released(_) | RunEnd::NoRoom(_)
        )
    })
}

/// Ends a job as expired, and frees its id unless it has stored a step.
pub(super) fn expired(executor: &Executor, job: &ActiveJob, by_ms: u64) -> Settlement {
    let subject = if job.job.has_stepped() {
        "its next step"
    } else {
        "it"
    };
    let message = format!("{subject} was to start by {}", rfc3339(by_ms));
    let mut settlement = executor.without_run(
        job,
        Outcome::NotStarted {
            reason: Reason::Expired,
            message,
        },
    );
    if !job.job.is_run() {
        settlement.id_memory.age_ms = 0;
    }
    settlement
}

/// Shortens a retry or snooze, so that the job ends when it expires, and frees its key and its batch.
pub(super) fn bound_wait(job: &ActiveJob, settlement: &mut Settlement) {
    let is_start = settlement.is_start();
    let (Outcome::Retry { delay_ms, .. } | Outcome::Snoozed { delay_ms }) = &mut settlement.outcome
    else {
        return;
    };
    let now_ms = job.clock.now_us() / 1_000;
    if let Some(deadline_ms) = job.job.deadline_ms() {
        *delay_ms = (deadline_ms + MARGIN_MS)
            .saturating_sub(now_ms)
            .min(*delay_ms);
    }
    // A due time beyond `expires_in` would lift it.
    if let Some(expires_ms) = job
        .job
        .expires_ms()
        .filter(|ms| !is_start && job.taken_ms <= *ms)
    {
        match expires_ms.checked_sub(now_ms) {
            Some(left_ms) => *delay_ms = left_ms.min(*delay_ms),
            None => settlement.outcome = Outcome::Released { message: None },
        }
    }
}
