//! One job, from its slot to its outcome: pick the handler, set the limits, run it, classify the end.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::clock::{boot_time, monotonic};
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, SandboxOutcome, capped};
use hourhand_handlers::Handler;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_store::{AttemptDetails, ClaimedJob, Settlement};

use super::attempt_resources::AttemptResources;
use super::attempt_settlement::{AttemptSettlement, build_attempt_details, released};
use super::deadline;
use super::executor::{JobExecutor, JobWithExecutor};
use super::finished_attempt::FinishedAttempt;
use super::recording;
use super::retry_policy::{
    AttemptRetrySettings, decide_outcome, default_retry_settings, dropped_result_note,
    make_retryable_on_stable,
};
use crate::canaries::attempt_counter;
use crate::random_unit;
use crate::settle::pending_outcomes::settlement_bytes;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::build_guest_job;
use crate::steps::call::send_result;
use crate::steps::driver::WorkflowStepDriver;
use crate::steps::routing::route_job;
use crate::stopped_jobs::settle_if_stopped;

/// Runs a job on a guest thread, and sends its outcome to be settled. A panic of the runner costs
/// the job an attempt, never the slot.
pub(crate) async fn run_in_slot(JobWithExecutor { executor, job }: JobWithExecutor) {
    executor.store_handle.schedule_runs.record_start(&job);

    let refusal = match settle_if_stopped(&executor, &job).await {
        Some(settlement) => Some(settlement),
        None => {
            let outcome = executor.schedule_gate.refusal(&job).await;
            outcome.map(|outcome| executor.settlement_without_run(&job, outcome))
        }
    };
    if let Some(mut settlement) = refusal {
        deadline::cap_delay_at_expiry(&job, &mut settlement);
        free_slot(&executor, &job, &settlement);
        let job_with_log = settlement.run.is_some().then_some(job);
        executor.outcomes.send(settlement, job_with_log);
        return;
    }

    if let Some(observer) = &executor.observer {
        observer.on_run_start(&job, &job.log);
    }
    let traced = executor.tracer.as_ref().and_then(|tracer| {
        let trace = tracer.begin(&job, job.store_now_ms())?;
        Some((tracer, job.trace.get_or_init(|| trace)))
    });

    let run = AssertUnwindSafe(run_job(&executor, &job)).catch_unwind();
    let mut settlement = run
        .await
        .unwrap_or_else(|_| settlement_after_panic(&executor, &job));
    deadline::cap_delay_at_expiry(&job, &mut settlement);

    if let Some((tracer, trace)) = traced {
        tracer.end(trace, &job, &job.log, &settlement);
    }
    if let Some(observer) = &executor.observer {
        observer.on_run_end(&settlement);
    }
    executor
        .schedule_gate
        .record_attempt_end(&job, settlement.is_start())
        .await;

    free_slot(&executor, &job, &settlement);
    executor.outcomes.send(settlement, Some(job));
}

/// Frees the job's slot, and counts the memory that its log and outcome use until it is settled.
fn free_slot(executor: &JobExecutor, job: &ActiveJob, settlement: &Settlement) {
    let outcome_bytes = job.log.bytes() + settlement_bytes(settlement);
    executor.in_flight.free_slot(job.token(), outcome_bytes);
}

/// Chooses the handler's version and runs the job, or releases it if it may no longer start.
async fn run_job(executor: &Arc<JobExecutor>, job: &Arc<ActiveJob>) -> Settlement {
    // The version that is chosen at this moment is the job's for the whole attempt.
    let routed = route_job(executor, job).await;

    // The store rejects the release if another runner has the job. Otherwise the job can be claimed again.
    if !executor.session.may_start(job.token()) {
        return executor.retention.release(job);
    }
    // The claim may have waited through an outage, after which an outbox table holds the kind.
    let now_ms = || job.store_now_ms();
    if executor
        .store_handle
        .outbox_gate
        .blocks_kind(&job.job.kind, now_ms)
    {
        return executor.retention.release(job);
    }

    match routed {
        Some(Ok(route)) if route.handler.has_steps || job.job.event().is_some() => {
            Box::pin(run_with_steps(executor, job, route)).await
        }
        Some(Ok(route)) => run_attempt(executor, job, route).await.settlement,
        Some(Err(wait)) => {
            let outcome = executor.served.step_support.postpone(job, wait);
            executor.settlement_without_run(job, outcome)
        }
        None => executor.retention.release(job),
    }
}

/// Delivers an event to its run, or executes the next step of a run.
async fn run_with_steps(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    route: HandlerVersionRoute,
) -> Settlement {
    let driver = WorkflowStepDriver::new(executor, job, &route.handler);
    if job.job.event().is_some() {
        return driver.deliver_event().await;
    }

    let attempt = Box::pin(run_attempt(executor, job, route));
    driver.advance_run(attempt).await
}

/// Runs one attempt on the version in `route`, and builds its settlement.
async fn run_attempt(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    route: HandlerVersionRoute,
) -> AttemptSettlement {
    let handler = &route.handler;
    let mut guest_job = build_guest_job(job, handler);
    let Some(resources) = AttemptResources::acquire(executor, job, &route, &mut guest_job).await
    else {
        return released(executor, job);
    };
    // The wait for a connection may have been long. The next claim ends the job.
    if deadline::passed_deadline_ms(job).is_some() {
        return released(executor, job);
    }

    let recorder = recording::start_recorder(&route, &guest_job);
    attempt_counter::count_canary_start(executor, job, &route);

    let started_at = monotonic();
    let started_boot_time = boot_time();
    let report = resources.run_handler(guest_job, recorder.clone()).await;
    executor
        .memory_pressure
        .record_run_end(&job.job.kind, &report.outcome);

    // The journal gets the handler's own report: a replay commits nothing, and has the names of
    // batches as the handler gave them.
    let mut journal = recorder.map(|recorder| {
        let duration = boot_time().since(started_boot_time);
        recorder.journal(&report, duration).map(Box::new)
    });
    // After a commit, a further attempt on the stable version would write again.
    let retries_on_stable = route.is_trial && !resources.has_committed();
    let mut wait_reason = match &report.outcome {
        SandboxOutcome::NoRoom(reason) if !resources.has_committed() => Some(reason.clone()),
        _ => None,
    };

    let finished = resources.finish(report).await;
    let has_started = !matches!(finished, FinishedAttempt::NotStarted(_));
    let mut counted_as = route.canary_counter.as_ref();
    let mut report = match finished {
        FinishedAttempt::Ran(report) | FinishedAttempt::NotStarted(report) => report,
        FinishedAttempt::Postponed(report, reason) => {
            wait_reason = Some(capped(reason, MESSAGE_BYTES_MAX));
            report
        }
        // The outcome is that of an earlier attempt, so no replay or canary may use this one.
        FinishedAttempt::FromReceipt(report) => {
            journal = None;
            counted_as = None;
            report
        }
    };

    let attempt = AttemptRetrySettings {
        backoff: handler.backoff,
        keep_results: handler.keep_results,
        ..default_retry_settings(job)
    };
    let note = match report.outcome {
        SandboxOutcome::Completed(_) => completion_note(job, &report.outcome, attempt),
        _ => wait_reason,
    };
    let details = AttemptDetails {
        note,
        ..build_attempt_details(executor, job, handler, started_at, started_boot_time)
    };

    if let Some(counted_as) = counted_as {
        let duration_us = details.duration_us;
        Box::pin(attempt_counter::record_canary_end(
            executor,
            job,
            counted_as.clone(),
            &report,
            duration_us,
        ))
        .await;
    }
    if !has_started {
        return released(executor, job);
    }

    send_result(job, &mut report);
    let end = explain_timeout(report.outcome, job, handler);
    let outcome = if retries_on_stable {
        let (end, attempt) = make_retryable_on_stable(end, attempt);
        decide_outcome(end, attempt, random_unit)
    } else {
        decide_outcome(end, attempt, random_unit)
    };
    recording::finish_recording(executor, job, &route, journal, &outcome);

    let mut settlement = executor
        .retention
        .settlement(job, Some(handler), outcome, Some(details));
    settlement.effects = report.effects;
    AttemptSettlement {
        settlement,
        step: report.step,
    }
}

/// The note for the `completed` event: why the result or log is not kept, and the log's warnings.
fn completion_note(
    job: &ActiveJob,
    end: &SandboxOutcome,
    attempt: AttemptRetrySettings,
) -> Option<String> {
    let unkept = dropped_result_note(end, attempt).or_else(|| job.log.result_drop_reason());
    let note = CompletionNote {
        dropped_result_reason: unkept.as_deref(),
        warnings: job.log.warning_count(),
    };
    note.encode()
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

/// Adds to a timeout's message whether the job's or the handler's limit applied.
fn explain_timeout(end: SandboxOutcome, claimed: &ClaimedJob, handler: &Handler) -> SandboxOutcome {
    let SandboxOutcome::Failed {
        reason: FailureReason::Timeout,
        message,
        after_ms,
    } = end
    else {
        return end;
    };

    let source = match claimed.job.timeout_ms {
        Some(ms) if ms < handler.limits.timeout_ms => "the job's own timeout".to_owned(),
        Some(ms) if ms > handler.limits.timeout_ms => {
            format!("the handler's timeout, as the job asks for {ms} ms")
        }
        _ => "the handler's timeout".to_owned(),
    };

    SandboxOutcome::Failed {
        reason: FailureReason::Timeout,
        message: format!("{message} ({source})"),
        after_ms,
    }
}
