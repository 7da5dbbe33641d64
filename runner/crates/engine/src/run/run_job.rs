//! One job, from its slot to its outcome. The numbers are those of "Inside a slot" in ARCHITECTURE.md.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::outcome::{FailureReason, Outcome, SandboxOutcome};
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_store::{SettleReply, Settlement};

use super::attempt::JobAttempt;
use super::executor::{JobExecutor, JobWithExecutor};
use super::retry_policy::{decide_outcome, default_retry_settings};
use super::sent_requests::{charge_attempt_if_sent, keep_lease_if_sent, prepare_repeat};
use super::start_check::StartVerdict;
use super::{deadline, unconfirmed};
use crate::settle::pending_outcomes::settlement_bytes;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::build_guest_job;
use crate::shared::random_unit;

/// Runs a job on a guest thread, and sends its outcome to be settled. A panic of the runner costs
/// the job an attempt, never the slot.
pub(crate) async fn run_in_slot(JobWithExecutor { executor, job }: JobWithExecutor) {
    for listener in &executor.listeners {
        listener.on_slot_taken(&job);
    }

    // 1. Check that the job may start.
    if let StartVerdict::Settle(mut settlement) = check_start(&executor, &job).await {
        apply_final_rules(&executor, &job, &mut settlement);
        free_slot(&executor, &job, &settlement);
        let job_with_log = (settlement.run.is_some() || job.sent.is_repeat()).then_some(job);
        executor.outcomes.send(settlement, job_with_log);
        return;
    }
    for listener in &executor.listeners {
        listener.on_start(&job);
    }

    // 2. to 5.
    let run = AssertUnwindSafe(run_job(&executor, &job)).catch_unwind();
    let mut settlement = run
        .await
        .unwrap_or_else(|_| settlement_after_panic(&executor, &job));
    apply_final_rules(&executor, &job, &mut settlement);
    keep_lease_if_sent(&job, &mut settlement);

    for listener in &executor.listeners {
        if let Some(listening) = listener.on_end(&job, &settlement) {
            listening.await;
        }
    }

    if job.sent.has_lost_database_conflict() {
        for listener in &executor.listeners {
            listener.on_settled(
                &executor,
                std::slice::from_ref(&settlement),
                &[SettleReply::Conflict],
            );
        }
        executor.repeat(job.token());
        return;
    }

    // 6. Free the slot unless a repeat may need it, and hand the outcome to the outcome writer.
    if !settlement.keeps_lease_on_conflict() {
        free_slot(&executor, &job, &settlement);
    }
    executor.outcomes.send(settlement, Some(job));
}

/// Applies the rules for all outcomes, from a handler or from a start check.
fn apply_final_rules(executor: &JobExecutor, job: &ActiveJob, settlement: &mut Settlement) {
    charge_attempt_if_sent(executor, job, settlement);
    deadline::cap_delay_at_expiry(job, settlement);
    unconfirmed::defer_end(job, settlement);
    settlement.marks = job.mark_changes();
}

/// Runs one attempt of the job, or releases the job if it can no longer start.
async fn run_job(executor: &Arc<JobExecutor>, job: &Arc<ActiveJob>) -> Settlement {
    // 2. Choose the version, which is the job's for the whole attempt.
    let Some(route) = choose_version(executor, job) else {
        return executor.retention.release(job);
    };
    if !may_still_start(executor, job) {
        return executor.retention.release(job);
    }

    // For some sorts of handler, a feature does 3. to 5., with its own work in between.
    for check in &executor.start_checks {
        if let Some(running) = check.run_instead(executor, job, &route) {
            return running.await;
        }
    }

    // 3. Run the handler in a new instance.
    let guest_job = build_guest_job(&executor.served, job, &route.handler);
    let Some(mut attempt) = JobAttempt::begin(executor, job, &route, &guest_job).await else {
        return executor.retention.release(job);
    };
    let report = attempt.run_handler(guest_job).await;

    // 4. Commit or roll back its transaction, if it has one.
    let final_report = attempt.end_transaction(report).await;

    // 5. Decide the outcome.
    let ended = attempt.end(final_report).await;
    ended.into_settlement(executor)
}

/// The verdict of the first check that doesn't let the job start.
async fn check_start(executor: &Arc<JobExecutor>, job: &Arc<ActiveJob>) -> StartVerdict {
    // A repeat has passed the checks in its first run.
    if job.sent.is_repeat() {
        return match Box::pin(prepare_repeat(executor, job)).await {
            Ok(()) => StartVerdict::Start,
            Err(reason) => {
                let outcome = Outcome::Released {
                    message: Some(reason),
                };
                StartVerdict::Settle(executor.settlement_without_run(job, outcome))
            }
        };
    }

    for check in &executor.start_checks {
        if let Some(checking) = check.check_job(executor, job)
            && let refusal @ StartVerdict::Settle(_) = checking.await
        {
            return refusal;
        }
    }
    StartVerdict::Start
}

/// The version that runs the job if it starts now. `None` if its kind no longer has a handler.
pub(crate) fn choose_version(
    executor: &JobExecutor,
    job: &ActiveJob,
) -> Option<HandlerVersionRoute> {
    let snapshot = executor.served.registry.snapshot();
    let versions = snapshot.kinds.get(&job.job.kind)?;

    for check in &executor.start_checks {
        if let Some(route) = check.choose_version(job, versions) {
            return Some(route);
        }
    }
    Some(HandlerVersionRoute::direct_to(&versions.stable, versions))
}

/// A claim may have waited through an outage. By then, another runner may have the job, or a check
/// may block its kind. Releasing the job is safe in both cases, because the store rejects a stale lease.
pub(crate) fn may_still_start(executor: &JobExecutor, job: &ActiveJob) -> bool {
    let now_ms = || job.store_now_ms();
    executor.session.may_start(job.token()) && !executor.is_kind_blocked(&job.job.kind, &now_ms)
}

/// Frees the job's slot, and counts the memory that its log and outcome use until it is settled.
fn free_slot(executor: &JobExecutor, job: &ActiveJob, settlement: &Settlement) {
    if let Some(run) = &settlement.run {
        executor
            .in_flight
            .record_attempt(&job.job.kind, run.duration_us);
    }

    let outcome_bytes = job.log.bytes() + settlement_bytes(settlement);
    executor.in_flight.free_slot(job.token(), outcome_bytes);
}

/// The settlement of a job during which the runner panicked.
fn settlement_after_panic(executor: &JobExecutor, job: &ActiveJob) -> Settlement {
    tracing::error!(
        job.id = %job.job.id,
        job.kind = %job.job.kind,
        trace_id = job.trace_id(),
        "the runner panicked while it ran a job"
    );

    let end = SandboxOutcome::Failed {
        reason: FailureReason::Trap,
        message: "the runner failed while it ran this job; its log has the reason".to_owned(),
        after_ms: None,
    };
    executor.settlement_without_run(
        job,
        decide_outcome(end, default_retry_settings(job), random_unit),
    )
}
