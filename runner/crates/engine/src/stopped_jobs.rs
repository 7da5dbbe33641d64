//! Ends a job that has expired or whose cancel is deferred, without starting new work for it.

use std::sync::Arc;

use hourhand_core::clock::{boot_time, monotonic};
use hourhand_core::outcome::{FailureReason, Outcome, SandboxOutcome};
use hourhand_handlers::Handler;
use hourhand_handlers::route::RoutingWaitReason;
use hourhand_sandbox::SandboxAttemptReport;
use hourhand_store::Settlement;
use hourhand_store::work::unconfirmed::has_deferred_cancel;

use crate::databases::attempt::{DatabaseBackedAttempt, read_job_views, receipt_database};
use crate::random_unit;
use crate::run::attempt_settlement::{AttemptSettlement, build_attempt_details, released};
use crate::run::deadline::{self, JobExpiryStatus};
use crate::run::executor::JobExecutor;
use crate::run::finished_attempt::FinishedAttempt;
use crate::run::retry_policy::{AttemptRetrySettings, decide_outcome, default_retry_settings};
use crate::shared::active_job::ActiveJob;
use crate::steps::call::send_result;
use crate::steps::driver::WorkflowStepDriver;
use crate::steps::routing::route_job;

/// Why a job gets no further attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobStopCause {
    /// The job was to start by this time, in milliseconds since 1970.
    Expired(u64),
    Cancelled,
}

impl JobStopCause {
    /// The end of a job whose work is not done.
    fn settlement(self, executor: &JobExecutor, job: &ActiveJob) -> Settlement {
        match self {
            Self::Expired(start_by_ms) => deadline::expired_settlement(executor, job, start_by_ms),
            Self::Cancelled => executor.settlement_without_run(job, Outcome::Cancelled),
        }
    }
}

/// The settlement of a job that must not start an attempt. `None` for any other job.
pub(crate) async fn settle_if_stopped(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
) -> Option<Settlement> {
    // Only the cancel of a job whose runner was lost is deferred.
    if job.crashes > 0 {
        let Ok(views) = Box::pin(read_job_views(executor, job)).await else {
            return Some(executor.retention.release(job));
        };

        if views.iter().any(has_deferred_cancel) {
            return Some(Box::pin(end_job(executor, job, JobStopCause::Cancelled)).await);
        }
    }

    match deadline::check_expiry(executor, job).await {
        JobExpiryStatus::InTime => None,
        JobExpiryStatus::Expired(start_by_ms) => {
            Some(Box::pin(end_job(executor, job, JobStopCause::Expired(start_by_ms))).await)
        }
        JobExpiryStatus::Unknown => Some(executor.retention.release(job)),
    }
}

/// Ends a stopped job. If it has a receipt, it completes. After a loss of data, even a first attempt
/// may have one.
async fn end_job(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    cause: JobStopCause,
) -> Settlement {
    let handler = match route_job(executor, job).await {
        Some(Ok(route)) if job.job.has_stepped() => Some(route.handler),
        Some(Err(RoutingWaitReason::NoVersionWithSteps)) => {
            return cause.settlement(executor, job);
        }
        // No canary tries a stopped job.
        _ => executor.served.handler(&job.job.kind),
    };
    let Some(handler) = handler else {
        return executor.retention.release(job);
    };

    let may_have_finished = receipt_database(&handler).is_some() || handler.has_steps;
    if !may_have_finished || job.job.event().is_some() {
        return cause.settlement(executor, job);
    }

    let ending = finish_without_new_work(executor, job, &handler, cause);
    if handler.has_steps {
        WorkflowStepDriver::new(executor, job, &handler)
            .advance_stopped_run(ending)
            .await
    } else {
        ending.await.settlement
    }
}

/// Completes a job from its receipt, or an expired run from its finished steps. Otherwise ends the
/// job as cancelled.
async fn finish_without_new_work(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    cause: JobStopCause,
) -> AttemptSettlement {
    let started_at = monotonic();
    let started_boot_time = boot_time();

    let mut finished = None;
    if receipt_database(handler).is_some() {
        let may_have_run = true;
        let Some(run) = DatabaseBackedAttempt::start(executor, job, handler, may_have_run).await
        else {
            return released(executor, job);
        };
        // The handler could start only if there is neither a receipt nor a database error.
        if run.sql_executor().is_none() {
            let empty_report =
                SandboxAttemptReport::before_start(SandboxOutcome::Released(String::new()));
            finished = Some(run.finish(empty_report).await);
        }
    }
    if finished.is_none() && cause != JobStopCause::Cancelled {
        finished = deadline::finish_expired_run(executor, job, handler)
            .await
            .map(FinishedAttempt::Ran);
    }

    let mut report = match finished {
        Some(FinishedAttempt::FromReceipt(report) | FinishedAttempt::Ran(report)) => report,
        Some(FinishedAttempt::NotStarted(_) | FinishedAttempt::Postponed(..)) => {
            return released(executor, job);
        }
        None => {
            return AttemptSettlement {
                settlement: cause.settlement(executor, job),
                step: None,
            };
        }
    };
    send_result(job, &mut report);

    // If the receipts can't be read, an expired job becomes a dead letter: after a retry, `expires_in`
    // would no longer apply. A cancelled job doesn't, because a retry of all dead letters would run it.
    let last_attempt = AttemptRetrySettings {
        max_attempts: job.attempt,
        keep_results: handler.keep_results,
        ..default_retry_settings(job)
    };
    let outcome = match decide_outcome(report.outcome, last_attempt, random_unit) {
        Outcome::Dead { message, .. } if cause == JobStopCause::Cancelled => {
            tracing::warn!(
                job.id = %job.job.id,
                job.kind = %job.job.kind,
                error = message,
                "a cancelled job may have written, but its receipt can't be used"
            );
            let reason = FailureReason::Cancelled;
            Outcome::NotStarted { reason, message }
        }
        outcome => outcome,
    };
    let details = build_attempt_details(executor, job, handler, started_at, started_boot_time);

    let mut settlement = executor
        .retention
        .settlement(job, Some(handler), outcome, Some(details));
    settlement.effects = report.effects;
    AttemptSettlement {
        settlement,
        step: report.step,
    }
}
