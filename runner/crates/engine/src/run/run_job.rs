//! One job, from its slot to its outcome: pick the handler, set the limits, run it, classify the end.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::backoff::Backoff;
use hourhand_core::clock::{BootTime, Monotonic, boot_time, monotonic};
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Outcome, Reason, RunEnd, capped};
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

/// Runs a job on a guest thread, and sends its outcome to be settled. A panic of the runner costs the job an
/// attempt, never the slot.
pub(crate) async fn run_in_slot((executor, job): Slot) {
    executor.link.slots.begun(&job);
    let refusal = match deadline::check(&executor, &job).await {
        Timing::InTime => executor
            .start_check
            .refusal(&job)
            .await
            .map(|it| executor.without_run(&job, it)),
        Timing::Expired(by_ms) => Some(Box::pin(end_late(&executor, &job, by_ms)).await),
        Timing::Unknown => Some(executor.policy.release(&job)),
    };
    if let Some(mut settlement) = refusal {
        deadline::bound_wait(&job, &mut settlement);
        executor
            .in_flight
            .returned(job.token(), job.log.bytes() + settlement_bytes(&settlement));
        let with_log = settlement.run.is_some().then_some(job);
        return executor.outcomes.send(settlement, with_log);
    }
    let events = executor.events.as_deref();
    events.inspect(|events| events.begun(&job, &job.log));
    let traced = executor.tracer.as_ref().and_then(|tracer| {
        let trace = tracer.begin(&job, job.clock.now_us() / 1_000)?;
        Some((tracer, job.trace.get_or_init(|| trace)))
    });
    let run = AssertUnwindSafe(run_job(&executor, &job)).catch_unwind();
    let mut settlement = run.await.unwrap_or_else(|_| after_panic(&executor, &job));
    deadline::bound_wait(&job, &mut settlement);
    if let Some((tracer, trace)) = traced {
        tracer.end(trace, &job, &job.log, &settlement);
    }
    events.inspect(|events| events.ended(&settlement));
    executor
        .start_check
        .ended(&job, settlement.is_start())
        .await;
    executor
        .in_flight
        .returned(job.token(), job.log.bytes() + settlement_bytes(&settlement));
    executor.outcomes.send(settlement, Some(job));
}

/// Ends a job that has expired. If it has a receipt, it completes. Even a first attempt may have one, after a loss of data.
async fn end_late(executor: &Arc<Executor>, job: &Arc<ActiveJob>, by_ms: u64) -> Settlement {
    let handler = match route_of(executor, job).await {
        Some(Ok(route)) if job.job.has_stepped() => Some(route.handler),
        Some(Err(Wait::NoVersionWithSteps)) => return deadline::expired(executor, job, by_ms),
        // No canary tries a job that has expired.
        _ => executor.served.handler(&job.job.kind),
    };
    let Some(handler) = handler else {
        return executor.policy.release(job);
    };
    if with_receipts(&handler).is_none() && !handler.steps || job.job.event().is_some() {
        return deadline::expired(executor, job, by_ms);
    }
    let ending = without_new_work(executor, job, &handler, by_ms);
    if handler.steps {
        Turn::new(executor, job, &handler).take(ending, true).await
    } else {
        ending.await.0
    }
}

async fn without_new_work(
    executor: &Arc<Executor>,
    job: &Arc<ActiveJob>,
    handler: &Arc<Handler>,
    by_ms: u64,
) -> Attempted {
    let (started, began) = (monotonic(), boot_time());
    let mut finished = None;
    if with_receipts(handler).is_some() {
        finished = match SqlRun::start(executor, job, handler, true).await {
            Some(run) if run.peer().is_some() => None,
            Some(run) => Some(
                run.finish(RunReport::before_start(RunEnd::Released(String::new())))
                    .await,
            ),
            None => return (executor.policy.release(job), None),
        };
    }
    if finished.is_none() {
        finished = deadline::return_of_run(executor, job, handler)
            .await
            .map(Finished::Now);
    }
    let Some(finished) = finished else {
        return (deadline::expired(executor, job, by_ms), None);
    };
    let (Finished::Earlier(mut report) | Finished::Now(mut report)) = finished else {
        return (executor.policy.release(job), None);
    };
    send_result(job, &mut report);
    // If the receipts can't be read, the job becomes a dead letter: a retry would lift `expires_in`.
    let last = Attempt {
        max: job.attempt,
        keep_results: handler.keep_results,
        ..attempt(job)
    };
    let (outcome, facts) = (
        outcome_of(report.end, last, random_unit),
        facts(executor, job, handler, started, began),
    );
    let settlement = executor
        .policy
        .settlement(job, Some(handler), outcome, Some(facts));
    (
        Settlement {
            effects: report.effects,
            ..settlement
        },
        report.step,
    )
}

async fn run_job(executor: &Arc<Executor>, job: &Arc<ActiveJob>) -> Settlement {
    // The version that is chosen at this moment is the job's for the whole attempt.
    let routed = route_of(executor, job).await;

    // The store rejects the release if another runner has the job. Otherwise the job can be claimed again.
    if !executor.session.may_start(job.token()) {
        return executor.policy.release(job);
    }
    // Its claim may have waited through an outage.
    let now_ms = || job.clock.now_us() / 1_000;
    if executor.link.holds.holds(&job.job.kind, now_ms) {
        return executor.policy.release(job);
    }

    match routed {
        Some(Ok(route)) if route.handler.steps || job.job.event().is_some() => {
            Box::pin(run_with_steps(executor, job, route)).await
        }
        Some(Ok(route)) => run_on(executor, job, route).await.0,
        Some(Err(wait)) => executor.without_run(job, executor.served.steps.postpone(job, wait)),
        None => executor.policy.release(job),
    }
}

async fn run_with_steps(
    executor: &Arc<Executor>,
    job: &Arc<ActiveJob>,
    route: Route,
) -> Settlement {
    let turn = Turn::new(executor, job, &route.handler);
    match job.job.event() {
        Some(_) => turn.deliver().await,
        None => {
            turn.take(Box::pin(run_on(executor, job, route)), false)
                .await
        }
    }
}

async fn run_on(executor: &Arc<Executor>, job: &Arc<ActiveJob>, route: Route) -> Attempted {
    let handler = &route.handler;
    let mut guest_job = guest_job(job, handler);
    let Some(provisions) = Provisions::obtain(executor, job, &route, &mut guest_job).await else {
        return (executor.policy.release(job), None);
    };
    // The wait for a connection may have been long. The next claim ends the job.
    if deadline::passed(job).is_some() {
        return (executor.policy.release(job), None);
    }
    let recorder = recording::begin(&route, &guest_job);
    runs::begun(executor, job, &route);

    let (started, began) = (monotonic(), boot_time());
    let report = provisions.run(guest_job, recorder.clone()).await;
    executor.memory.ended(&job.job.kind, &report.end);
    // Of the handler's own report: a replay commits nothing, and has the names of batches as the handler gave them.
    let journal = recorder.map(|recorder| recorder.journal(&report, boot_time().since(began)));
    // A further attempt on the stable version would write again.
    let gets_another = route.is_trial && !provisions.has_committed();
    let mut waits_for = match &report.end {
        RunEnd::NoRoom(why) if !provisions.has_committed() => Some(why.clone()),
        _ => None,
    };
    let finished = provisions.finish(report).await;
    let has_started = !matches!(finished, Finished::Unstarted(_));
    let attempt = Attempt {
        backoff: handler.backoff,
        keep_results: handler.keep_results,
        ..attempt(job)
    };
    let (mut report, journal, counted_as) = match finished {
        Finished::Now(report) | Finished::Unstarted(report) => {
            (report, journal, route.counted_as.as_ref())
        }
        Finished::Waits(report, why) => {
            waits_for = Some(capped(why, MESSAGE_BYTES_MAX));
            (report, journal, route.counted_as.as_ref())
        }
        Finished::Earlier(report) => (report, None, None),
    };

    let note = if matches!(report.end, RunEnd::Completed(_)) {
        note(job, &report.end, attempt)
    } else {
        waits_for
    };
    let facts = RunFacts {
        note,
        ..facts(executor, job, handler, started, began)
    };
    if let Some(counted_as) = counted_as {
        Box::pin(runs::ended(
            executor,
            job,
            counted_as.clone(),
            &report,
            facts.duration_us,
        ))
        .await;
    }
    if !has_started {
        return (executor.policy.release(job), None);
    }
    send_result(job, &mut report);
    let outcome = outcome(job, &route.handler, gets_another, report.end, attempt);
    recording::end(executor, job, &route, journal, &outcome);
    let settlement = executor
        .policy
        .settlement(job, Some(handler), outcome, Some(facts));
    (
        Settlement {
            effects: report.effects,
            ..settlement
        },
        report.step,
    )
}

/// The note for the event of a completion.
fn note(job: &ActiveJob, end: &RunEnd, attempt: Attempt) -> Option<String> {
    let unkept = unkept(end, attempt).or_else(|| job.log.unkept());
    let note = CompletionNote {
        unkept: unkept.as_deref(),
        warnings: job.log.warnings(),
    };
    note.encode()
}

/// What becomes of the job after this end of its run.
fn outcome(
    job: &ClaimedJob,
    handler: &Handler,
    gets_another: bool,
    end: RunEnd,
    attempt: Attempt,
) -> Outcome {
    let end = whose_timeout(end, job, handler);
    let (end, attempt) = if gets_another {
        retried_on_stable(end, attempt)
    } else {
        (end, attempt)
    };
    outcome_of(end, attempt, random_unit)
}

/// The settlement of a job during which the runner panicked.
fn after_panic(executor: &Executor, job: &ActiveJob) -> Settlement {
    tracing::error!(job.id = %job.job.id, job.kind = %job.job.kind, trace_id = job.trace_id(), "the runner panicked while it ran a job");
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
    let whose = match claimed.job.timeout_ms {
        Some(ms) if ms < handler.limits.timeout_ms => "the job's own timeout".to_owned(),
        Some(ms) if ms > handler.limits.timeout_ms => {
            format!("the handler's timeout, as the job asks for {ms} ms")
        }
        _ => "the handler's timeout".to_owned(),
    };
    RunEnd::Failed {
        reason: Reason::Timeout,
        message: format!("{message} ({whose})"),
        after_ms,
    }
}

/// The run's metadata, with times on the store's clock. `began` is the same moment as `started`, on the boot clock: a run's
/// duration includes time in which the machine slept.
pub(crate) fn facts(
    executor: &Executor,
    job: &ActiveJob,
    handler: &Handler,
    started: Monotonic,
    began: BootTime,
) -> RunFacts {
    let started_us = job.clock.us_at(started);
    RunFacts {
        started_us,
        duration_us: boot_time().since(began).as_micros() as u64,
        lateness_us: started_us.saturating_sub(job.ready_ms().saturating_mul(1_000)),
        runner: executor.name.clone(),
        handler: handler.hash.clone(),
        note: None,
    }
}
