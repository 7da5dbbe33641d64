//! Ends a job that has expired, without starting new work for it.

use std::sync::Arc;

use hourhand_core::clock::{boot_time, monotonic};
use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::Handler;
use hourhand_handlers::route::RoutingWaitReason;
use hourhand_sandbox::SandboxAttemptReport;
use hourhand_store::Settlement;

use super::attempt_settlement::{AttemptSettlement, build_attempt_details, released};
use super::deadline;
use super::executor::JobExecutor;
use super::finished_attempt::FinishedAttempt;
use super::retry_policy::{AttemptRetrySettings, decide_outcome, default_retry_settings};
use super::routing::route_job;
use super::sql_run::{DatabaseBackedAttempt, receipt_database};
use crate::random_unit;
use crate::shared::active_job::ActiveJob;
use crate::steps::call::send_result;
use crate::steps::turn::WorkflowStepDriver;

/// Ends a job that has expired. If it has a receipt, it completes. After a loss of data, even a
/// first attempt may have one.
pub(super) async fn end_expired_job(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    start_by_ms: u64,
) -> Settlement {
    let handler = match route_job(executor, job).await {
        Some(Ok(route)) if job.job.has_stepped() => Some(route.handler),
        Some(Err(RoutingWaitReason::NoVersionWithSteps)) => {
            return deadline::expired_settlement(executor, job, start_by_ms);
        }
        // No canary tries a job that has expired.
        _ => executor.served.handler(&job.job.kind),
    };
    let Some(handler) = handler else {
        return executor.retention.release(job);
    };

    let may_have_finished = receipt_database(&handler).is_some() || handler.has_steps;
    if !may_have_finished || job.job.event().is_some() {
        return deadline::expired_settlement(executor, job, start_by_ms);
    }

    let ending = finish_without_new_work(executor, job, &handler, start_by_ms);
    if handler.has_steps {
        WorkflowStepDriver::new(executor, job, &handler)
            .advance_expired_run(ending)
            .await
    } else {
        ending.await.settlement
    }
}

/// Completes an expired job from its receipt or its finished steps. Otherwise ends it as expired.
async fn finish_without_new_work(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    start_by_ms: u64,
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
    if finished.is_none() {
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
                settlement: deadline::expired_settlement(executor, job, start_by_ms),
                step: None,
            };
        }
    };
    send_result(job, &mut report);

    // If the receipts can't be read, the job becomes a dead letter: after a retry, `expires_in`
    // would no longer apply.
    let last_attempt = AttemptRetrySettings {
        max_attempts: job.attempt,
        keep_results: handler.keep_results,
        ..default_retry_settings(job)
    };
    let outcome = decide_outcome(report.outcome, last_attempt, random_unit);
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
