//! One job, from its slot to its outcome: pick the handler, set the limits, run it, classify the end.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::backoff::Backoff;
use hourhand_core::clock::{BootTime, Monotonic, boot_time, monotonic};
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Reason, RunEnd, capped};
use hourhand_handlers::Handler;
use hourhand_handlers::route::{Route, Wait};
use hourhand_sandbox::RunReport;
use hourhand_store::{ClaimedJob, RunFacts, Settlement};

use super::deadline::{self, Timing};
use super::executor::{Executor, Slot};
use super::guest_job::guest_job;
use super::provisions::{Finished, Provisions};
use super::recording;
use super::retry_policy::{Attempt, outcome_of, retried_on_stable, unkept};
use super::routing::route_of;
use super::sql_run::{SqlRun, with_receipts};
use crate::canaries::runs;
use crate::random_unit;
use crate::settle::pending_outcomes::settlement_bytes;
use crate::shared::active_job::ActiveJob;
use crate::steps::call::send_result;
use crate::steps::turn::{Attempted, Turn};

/// Runs a job on a guest thread, and sends its outcome to be settled. A panic of the runner costs
/// the job an attempt, never the slot.
pub(crate) async fn run_in_slot(Slot { executor, job }: Slot) {
    executor.link.slots.begun(&job);

    let refusal = match deadline::check(&executor, &job).await {
        Timing::InTime => {
            let outcome = executor.start_check.refusal(&job).await;
            outcome.map(|outcome| executor.without_run(&job, outcome))
        }
        Timing::Expired(start_by_ms) => {
            Some(Box::pin(end_late(&executor, &job, start_by_ms)).await)
        }
        Timing::Unknown => Some(executor.policy.release(&job)),
    };
    if let Some(mut settlement) = refusal {
        deadline::bound_wait(&job, &mut settlement);
        free_slot(&executor, &job, &settlement);
        let job_with_log = settlement.run.is_some().then_some(job);
        executor.outcomes.send(settlement, job_with_log);
        return;
    }

    if let Some(events) = &executor.events {
        events.begun(&job, &job.log);
    }
    let traced = executor.tracer.as_ref().and_then(|tracer| {
        let trace = tracer.begin(&job, job.store_now_ms())?;
        Some((tracer, job.trace.get_or_init(|| trace)))
    });

    let run = AssertUnwindSafe(run_job(&executor, &job)).catch_unwind();
    let mut settlement = run.await.unwrap_or_else(|_| after_panic(&executor, &job));
    deadline::bound_wait(&job, &mut settlement);

    if let Some((tracer, trace)) = traced {
        tracer.end(trace, &job, &job.log, &settlement);
    }
    if let Some(events) = &executor.events {
        events.ended(&settlement);
    }
    executor
        .start_check
        .ended(&job, settlement.is_start())
        .await;

    free_slot(&executor, &job, &settlement);
    executor.outcomes.send(settlement, Some(job));
}

/// Frees the job's slot, and counts the memory that its log and outcome use until it is settled.
fn free_slot(executor: &Executor, job: &ActiveJob, settlement: &Settlement) {
    let outcome_bytes = job.log.bytes() + settlement_bytes(settlement);
    executor.in_flight.returned(job.token(), outcome_bytes);
}

/// The result of an attempt that releases its job without a run in the history.
fn released(executor: &Executor, job: &ActiveJob) -> Attempted {
    Attempted {
        settlement: executor.policy.release(job),
        step: None,
    }
}

/// Ends a job that has expired. If it has a receipt, it completes. After a loss of data, even a
/// first attempt may have one.
async fn end_late(executor: &Arc<Executor>, job: &Arc<ActiveJob>, start_by_ms: u64) -> Settlement {
    let handler = match route_of(executor, job).await {
        Some(Ok(route)) if job.job.has_stepped() => Some(route.handler),
        Some(Err(Wait::NoVersionWithSteps)) => {
            return deadline::expired(executor, job, start_by_ms);
        }
        // No canary tries a job that has expired.
        _ => executor.served.handler(&job.job.kind),
    };
    let Some(handler) = handler else {
        return executor.policy.release(job);
    };

    let may_have_finished = with_receipts(&handler).is_some() || handler.steps;
    if !may_have_finished || job.job.event().is_some() {
        return deadline::expired(executor, job, start_by_ms);
    }

    let ending = without_new_work(executor, job, &handler, start_by_ms);
    if handler.steps {
        Turn::new(executor, job, &handler).take(ending, true).await
    } else {
        ending.await.settlement
    }
}

/// Completes an expired job from its receipt or its finished steps. Otherwise ends it as expired.
async fn without_new_work(
    executor: &Arc<Executor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    start_by_ms: u64,
) -> Attempted {
    let started_at = monotonic();
    let started_boot_time = boot_time();

    let mut finished = None;
    if with_receipts(handler).is_some() {
        let may_have_run = true;
        let Some(run) = SqlRun::start(executor, job, handler, may_have_run).await else {
            return released(executor, job);
        };
        // The handler could start only if there is neither a receipt nor a database error.
        if run.peer().is_none() {
            let empty_report = RunReport::before_start(RunEnd::Released(String::new()));
            finished = Some(run.finish(empty_report).await);
        }
    }
    if finished.is_none() {
        finished = deadline::return_of_run(executor, job, handler)
            .await
            .map(Finished::Now);
    }

    let mut report = match finished {
        Some(Finished::Earlier(report) | Finished::Now(report)) => report,
        Some(Finished::Unstarted(_) | Finished::Waits(..)) => return released(executor, job),
        None => {
            return Attempted {
                settlement: deadline::expired(executor, job, start_by_ms),
                step: None,
            };
        }
    };
    send_result(job, &mut report);

    // If the receipts can't be read, the job becomes a dead letter: after a retry, `expires_in`
    // would no longer apply.
    let last_attempt = Attempt {
        max: job.attempt,
        keep_results: handler.keep_results,
        ..attempt(job)
    };
    let outcome = outcome_of(report.end, last_attempt, random_unit);
    let metadata = facts(executor, job, handler, started_at, started_boot_time);

    let mut settlement = executor
        .policy
        .settlement(job, Some(handler), outcome, Some(metadata));
    settlement.effects = report.effects;
    Attempted {
        settlement,
        step: report.step,
    }
}

/// Chooses the handler's version and runs the job, or releases it if it may no longer start.
async fn run_job(executor: &Arc<Executor>, job: &Arc<ActiveJob>) -> Settlement {
    // The version that is chosen at this moment is the job's for the whole attempt.
    let routed = route_of(executor, job).await;

    // The store rejects the release if another runner has the job. Otherwise the job can be claimed again.
    if !executor.session.may_start(job.token()) {
        return executor.policy.release(job);
    }
    // The claim may have waited through an outage, after which an outbox table holds the kind.
    let now_ms = || job.store_now_ms();
    if executor.link.holds.holds(&job.job.kind, now_ms) {
        return executor.policy.release(job);
    }

    match routed {
        Some(Ok(route)) if route.handler.steps || job.job.event().is_some() => {
            Box::pin(run_with_steps(executor, job, route)).await
        }
        Some(Ok(route)) => run_on(executor, job, route).await.settlement,
        Some(Err(wait)) => {
            let outcome = executor.served.steps.postpone(job, wait);
            executor.without_run(job, outcome)
        }
        None => executor.policy.release(job),
    }
}

/// Delivers an event to its run, or executes the next step of a run.
async fn run_with_steps(
    executor: &Arc<Executor>,
    job: &Arc<ActiveJob>,
    route: Route,
) -> Settlement {
    let turn = Turn::new(executor, job, &route.handler);
    if job.job.event().is_some() {
        return turn.deliver().await;
    }

    let attempt = Box::pin(run_on(executor, job, route));
    turn.take(attempt, false).await
}

/// Runs one attempt on the version in `route`, and builds its settlement.
async fn run_on(executor: &Arc<Executor>, job: &Arc<ActiveJob>, route: Route) -> Attempted {
    let handler = &route.handler;
    let mut guest_job = guest_job(job, handler);
    let Some(provisions) = Provisions::obtain(executor, job, &route, &mut guest_job).await else {
        return released(executor, job);
    };
    // The wait for a connection may have been long. The next claim ends the job.
    if deadline::passed(job).is_some() {
        return released(executor, job);
    }

    let recorder = recording::begin(&route, &guest_job);
    runs::begun(executor, job, &route);

    let started_at = monotonic();
    let started_boot_time = boot_time();
    let report = provisions.run(guest_job, recorder.clone()).await;
    executor.memory.ended(&job.job.kind, &report.end);

    // The journal gets the handler's own report: a replay commits nothing, and has the names of
    // batches as the handler gave them.
    let mut journal =
        recorder.map(|recorder| recorder.journal(&report, boot_time().since(started_boot_time)));
    // After a commit, a further attempt on the stable version would write again.
    let retries_on_stable = route.is_trial && !provisions.has_committed();
    let mut wait_reason = match &report.end {
        RunEnd::NoRoom(reason) if !provisions.has_committed() => Some(reason.clone()),
        _ => None,
    };

    let finished = provisions.finish(report).await;
    let has_started = !matches!(finished, Finished::Unstarted(_));
    let mut counted_as = route.counted_as.as_ref();
    let mut report = match finished {
        Finished::Now(report) | Finished::Unstarted(report) => report,
        Finished::Waits(report, reason) => {
            wait_reason = Some(capped(reason, MESSAGE_BYTES_MAX));
            report
        }
        // The outcome is that of an earlier attempt, so no replay or canary may use this one.
        Finished::Earlier(report) => {
            journal = None;
            counted_as = None;
            report
        }
    };

    let attempt = Attempt {
        backoff: handler.backoff,
        keep_results: handler.keep_results,
        ..attempt(job)
    };
    let note = match report.end {
        RunEnd::Completed(_) => note(job, &report.end, attempt),
        _ => wait_reason,
    };
    let metadata = RunFacts {
        note,
        ..facts(executor, job, handler, started_at, started_boot_time)
    };

    if let Some(counted_as) = counted_as {
        let duration_us = metadata.duration_us;
        Box::pin(runs::ended(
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
    let end = whose_timeout(report.end, job, handler);
    let outcome = if retries_on_stable {
        let (end, attempt) = retried_on_stable(end, attempt);
        outcome_of(end, attempt, random_unit)
    } else {
        outcome_of(end, attempt, random_unit)
    };
    recording::end(executor, job, &route, journal, &outcome);

    let mut settlement = executor
        .policy
        .settlement(job, Some(handler), outcome, Some(metadata));
    settlement.effects = report.effects;
    Attempted {
        settlement,
        step: report.step,
    }
}

/// The note for the `completed` event: why the result or log is not kept, and the log's warnings.
fn note(job: &ActiveJob, end: &RunEnd, attempt: Attempt) -> Option<String> {
    let unkept = unkept(end, attempt).or_else(|| job.log.unkept());
    let note = CompletionNote {
        unkept: unkept.as_deref(),
        warnings: job.log.warnings(),
    };
    note.encode()
}

/// The settlement of a job during which the runner panicked.
fn after_panic(executor: &Executor, job: &ActiveJob) -> Settlement {
    tracing::error!(
        job.id = %job.job.id,
        job.kind = %job.job.kind,
        trace_id = job.trace_id(),
        "the runner panicked while it ran a job"
    );

    let end = RunEnd::Failed {
        reason: Reason::Trap,
        message: "the runner failed while it ran this job; its log has the reason".to_owned(),
        after_ms: None,
    };
    executor.without_run(job, outcome_of(end, attempt(job), random_unit))
}

/// The job's attempt, with the default backoff and result retention.
pub(crate) fn attempt(claimed: &ClaimedJob) -> Attempt {
    Attempt {
        number: claimed.attempt,
        max: claimed.max_attempts,
        backoff: Backoff::default(),
        keep_results: false,
    }
}

/// Adds to a timeout's message whether the job's or the handler's limit applied.
fn whose_timeout(end: RunEnd, claimed: &ClaimedJob, handler: &Handler) -> RunEnd {
    let RunEnd::Failed {
        reason: Reason::Timeout,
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

    RunEnd::Failed {
        reason: Reason::Timeout,
        message: format!("{message} ({source})"),
        after_ms,
    }
}

/// The run's metadata, with times on the store's clock. The start is also given on the boot clock,
/// because a run's duration includes time in which the machine slept.
pub(crate) fn facts(
    executor: &Executor,
    job: &ActiveJob,
    handler: &Handler,
    started_at: Monotonic,
    started_boot_time: BootTime,
) -> RunFacts {
    let started_us = job.clock.us_at(started_at);
    RunFacts {
        started_us,
        duration_us: boot_time().since(started_boot_time).as_micros() as u64,
        lateness_us: started_us.saturating_sub(job.ready_ms().saturating_mul(1_000)),
        runner: executor.name.clone(),
        handler: handler.hash.clone(),
        note: None,
    }
}
