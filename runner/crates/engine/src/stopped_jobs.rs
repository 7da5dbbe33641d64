//! Ends a job that gets no further attempt, without starting new work for it: it has expired, or its cancel or its death has
//! waited for a look at its receipt.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_core::clock::{boot_time, monotonic};
use hourhand_core::job::Mark;
use hourhand_core::outcome::{FailureReason, Outcome, SandboxOutcome};
use hourhand_handlers::Handler;
use hourhand_sandbox::{AttemptGrantsAndServices, SandboxAttemptReport};
use hourhand_store::work::recovery::lost_letter_message;
use hourhand_store::{AttemptDetails, Settlement};
use hourhand_util::units::rfc3339;

use crate::claim::job_keys::bypasses_key_limits;
use crate::databases::attempt::{DatabaseBackedAttempt, receipt_database};
use crate::run::attempt::build_attempt_details;
use crate::run::deadline::passed_deadline_ms;
use crate::run::ended_attempt::{FinalReport, ReportSource};
use crate::run::executor::JobExecutor;
use crate::run::retry_policy::{AttemptRetrySettings, decide_outcome, default_retry_settings};
use crate::run::run_job::choose_version;
use crate::run::start_check::{StartCheck, StartVerdict};
use crate::run::stored_job::read_job_views;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::{build_guest_job, effective_limits};
use crate::shared::random_unit;
use crate::steps::call::send_result;
use crate::steps::driver::{AttemptSettlement, WorkflowStepDriver, released};
use crate::steps::routing::route_workflow_job;

pub(crate) struct StoppedJobCheck;

impl StartCheck for StoppedJobCheck {
    fn check_job<'a>(
        &'a self,
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
    ) -> Option<BoxFuture<'a, StartVerdict>> {
        let cause = find_stop_cause(executor, job)?;
        Some(Box::pin(async move {
            StartVerdict::Settle(end_job(executor, job, cause).await)
        }))
    }
}

/// Why a job gets no further attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JobStopCause {
    /// The job was to start by this time, in milliseconds since 1970.
    Expired(u64),
    Cancelled,
    /// Its last attempt has failed, or was lost.
    Dying,
    /// It would be retried, but a newer job does its work.
    Superseded,
    /// Its ordering key would let it exceed the limits of its limit key.
    TwoKeys,
}

impl JobStopCause {
    /// The end of a job whose work is not done.
    async fn settlement(self, executor: &JobExecutor, job: &ActiveJob) -> Settlement {
        let settlement = match self {
            Self::Expired(start_by_ms) => expired_settlement(executor, job, start_by_ms),
            Self::Cancelled => executor.settlement_without_run(job, Outcome::Cancelled),
            Self::Superseded => {
                let outcome = Outcome::NotStarted {
                    reason: FailureReason::Cancelled,
                    message: "a newer job with its id has superseded it".to_owned(),
                };
                executor.settlement_without_run(job, outcome)
            }
            Self::TwoKeys => {
                let outcome = Outcome::Dead {
                    reason: FailureReason::Permanent,
                    message: "it has an ordering key, so the limits in [fleet.key] can't apply to it: drop one of the two, or \
                              limit the whole kind. A retry runs it without those limits"
                        .to_owned(),
                };
                executor.settlement_without_run(job, outcome)
            }
            Self::Dying => match read_last_failure(executor, job).await {
                Some(outcome) => {
                    // With this mark, the store doesn't count the claim as an attempt.
                    job.set_mark(Mark::Dying, true);
                    executor.settlement_without_run(job, outcome)
                }
                None => return executor.retention.release(job),
            },
        };

        // There is no receipt, or none that can be found.
        job.set_mark(Mark::Unconfirmed, false);
        settlement
    }
}

fn find_stop_cause(executor: &JobExecutor, job: &ActiveJob) -> Option<JobStopCause> {
    if job.marks.has(Mark::Cancelling) {
        return Some(JobStopCause::Cancelled);
    }
    if job.marks.has(Mark::Superseded) {
        return Some(JobStopCause::Superseded);
    }
    // The limit may have been lowered since its last attempt.
    let is_over_limit = job.attempt > job.max_attempts && !job.marks.has(Mark::ExtraAttempt);
    if job.marks.has(Mark::Dying) || is_over_limit {
        return Some(JobStopCause::Dying);
    }
    // An event has an ordering key too, but runs no handler.
    let is_new_job = job.marks.is_untouched() && job.job.event().is_none();
    if is_new_job && bypasses_key_limits(&executor.served, &job.job) {
        return Some(JobStopCause::TwoKeys);
    }

    let missed_ms = passed_deadline_ms(job).or_else(|| missed_start_by_ms(job))?;
    Some(JobStopCause::Expired(missed_ms))
}

/// The time by which `expires_in` wanted the job to start, if the claim came later. The stores compare
/// in the same way: a job that was claimed in time keeps its id, so it must run.
fn missed_start_by_ms(job: &ActiveJob) -> Option<u64> {
    let is_untouched = job.attempt <= 1 && job.marks.is_untouched();
    let start_by_ms = job.job.start_by_ms(job.due_ms, is_untouched)?;
    (start_by_ms < job.taken_ms).then_some(start_by_ms)
}

/// The end of a dying job, with the error of its last attempt. `None` if the store doesn't answer, or has lost the job.
async fn read_last_failure(executor: &JobExecutor, job: &ActiveJob) -> Option<Outcome> {
    let view = read_job_views(executor, job).await.ok()?.pop()?;

    let (reason, message) = match view.error {
        Some(error) if error.reason != FailureReason::Lost => (error.reason, error.message),
        lost => {
            let cause = lost.map_or("its runner went away".to_owned(), |error| error.message);
            (
                FailureReason::Lost,
                lost_letter_message(&cause, job.crashes),
            )
        }
    };
    Some(Outcome::Dead { reason, message })
}

/// Ends a stopped job. If it has a receipt, it completes. After a loss of data, even a first attempt
/// may have one.
async fn end_job(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    cause: JobStopCause,
) -> Settlement {
    let Some(chosen) = choose_version(executor, job) else {
        return executor.retention.release(job);
    };
    let handler = if job.job.has_stepped() {
        match route_workflow_job(executor, job, &chosen).await {
            Some(Ok(route)) => route.handler,
            Some(Err(_)) => return cause.settlement(executor, job).await,
            None => return executor.retention.release(job),
        }
    } else {
        // No canary tries a stopped job.
        chosen.stable
    };

    let may_have_finished = receipt_database(&handler).is_some() || handler.has_steps;
    if !may_have_finished || job.job.event().is_some() {
        return cause.settlement(executor, job).await;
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
    if finished.is_none() && matches!(cause, JobStopCause::Expired(_)) {
        finished = finish_expired_run(executor, job, handler)
            .await
            .map(FinalReport::ran);
    }

    let Some(FinalReport { mut report, source }) = finished else {
        let settlement = cause.settlement(executor, job).await;
        if cause != JobStopCause::Dying {
            return AttemptSettlement {
                settlement,
                step: None,
            };
        }

        let details =
            || build_attempt_details(executor, job, handler, started_at, started_boot_time);
        return let_step_catch(executor, job, handler, settlement, details).await;
    };
    if matches!(
        source,
        ReportSource::NotStarted | ReportSource::Postponed { .. }
    ) {
        return released(executor, job);
    }
    send_result(job, &mut report);
    job.set_mark(Mark::Unconfirmed, false);

    // If the receipts can't be read, an expired job becomes a dead letter: after a retry, `expires_in`
    // would no longer apply. A cancelled job doesn't, because a retry of all dead letters would run it.
    let last_attempt = AttemptRetrySettings {
        max_attempts: job.attempt,
        keep_results: handler.keep_results || job.job.is_awaited(),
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

    let mut settlement = executor.retention.settlement(job, outcome, Some(details));
    settlement.effects = report.effects;
    AttemptSettlement {
        settlement,
        step: report.step,
    }
}

/// Lets the handler of an expired run return if it has no step left, because its work is done.
/// `None` for any other job.
async fn finish_expired_run(
    executor: &JobExecutor,
    job: &ActiveJob,
    handler: &Handler,
) -> Option<SandboxAttemptReport> {
    // Only a run whose last step has ended can be done.
    let last_step = job.steps.get()?.done.last()?;
    last_step.ended_ms?;

    let report = replay_stored_steps(executor, job, handler).await;
    match report.outcome {
        SandboxOutcome::Completed(_) | SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_) => {
            Some(report)
        }
        _ => None,
    }
}

/// Adds the step of a dying run to its settlement, if that step catches the failure that is now known to have committed
/// nothing.
async fn let_step_catch(
    executor: &JobExecutor,
    job: &ActiveJob,
    handler: &Handler,
    mut settlement: Settlement,
    details: impl FnOnce() -> AttemptDetails,
) -> AttemptSettlement {
    let is_catchable =
        matches!(settlement.outcome, Outcome::Dead { .. }) && job.marks.has(Mark::FailedStep);
    let may_have_committed =
        job.marks.has(Mark::Unconfirmed) && receipt_database(handler).is_none();
    if !handler.has_steps || !is_catchable || may_have_committed {
        return AttemptSettlement {
            settlement,
            step: None,
        };
    }

    let report = replay_stored_steps(executor, job, handler).await;
    if matches!(
        report.outcome,
        SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_)
    ) {
        return released(executor, job);
    }

    // After a deploy, the next step may be another one than that which has failed.
    let step = report.step.filter(|next| {
        next.catches_failure && next.step.identity() == job.marks.get(Mark::FailedStep)
    });
    if let Some(next) = &step
        && let Outcome::Dead { message, .. } = &mut settlement.outcome
    {
        // The job's error shows the step's title, but the handler gets the error as it has raised it.
        let title = job.log.scrubber().redacted(&next.step.to_string());
        if let Some(error) = message.strip_prefix(&format!("{title}: ")) {
            *message = error.to_owned();
        }
        settlement.run = Some(details());
    }
    AttemptSettlement { settlement, step }
}

/// Runs the handler of a stopped run up to its next step, which doesn't begin.
async fn replay_stored_steps(
    executor: &JobExecutor,
    job: &ActiveJob,
    handler: &Handler,
) -> SandboxAttemptReport {
    let access = AttemptGrantsAndServices {
        grants: handler.grants.clone(),
        ..AttemptGrantsAndServices::default()
    };
    let guest = build_guest_job(&executor.served, job, handler);
    let limits = effective_limits(job, handler);
    let run = executor.sandbox.run_with(
        &handler.module,
        guest,
        &limits,
        access,
        job.stop.clone(),
        job.log.clone(),
    );
    run.await
}

/// Ends a job as expired, and frees its id unless it has stored a step.
fn expired_settlement(executor: &JobExecutor, job: &ActiveJob, start_by_ms: u64) -> Settlement {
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
