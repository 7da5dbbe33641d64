//! One job, from its slot to its outcome: pick the handler, set the limits, run it, classify the end.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::backoff::Backoff;
use hourhand_core::clock::{BootTime, Monotonic, boot_time, monotonic};
use hourhand_core::effects::JOURNAL_BYTES_MAX;
use hourhand_core::job::BatchScope;
use hourhand_core::outcome::{Outcome, Reason, RunEnd};
use hourhand_handlers::Handler;
use hourhand_handlers::manifest::Record;
use hourhand_sandbox::{
    GuestJob, HostAccess, HostServices, Journal, Limits, Recorder, RunId, RunReport, Scrub,
};
use hourhand_store::{ClaimedJob, RunFacts, Settlement};

use super::executor::Executor;
use super::executor::Slot;
use super::retry_policy::{Attempt, backoff_fact, outcome_of, retried_on_stable, unkept};
use super::sql_run::SqlRun;
use super::webhook_key;
use crate::canaries::runs;
use crate::canaries::shadows::{ShadowOf, ShadowRun};
use crate::canaries::versions::Version;
use crate::random_unit;
use crate::settle::pending_outcomes::settlement_bytes;
use crate::shared::active_job::ActiveJob;

/// Runs a job on a guest thread, and sends its outcome to be settled. A panic of the runner costs the job an
/// attempt, never the slot.
pub(crate) async fn run_in_slot((executor, job): Slot) {
    executor.link.slots.begun(&job);
    if let Some(outcome) = executor.start_check.refusal(&job).await {
        let handler = executor.served.handler(&job.job.kind);
        let settlement = executor.policy.settlement(&job, handler.as_deref(), outcome, None);
        executor.in_flight.returned(job.token(), settlement_bytes(&settlement));
        executor.outcomes.send(settlement, None);
        return;
    }
    let events = executor.events.as_deref();
    events.inspect(|events| events.begun(&job, &job.log));
    let traced = executor.tracer.as_ref().and_then(|tracer| {
        let trace = tracer.begin(&job, job.clock.now_us() / 1_000)?;
        Some((tracer, job.trace.get_or_init(|| trace)))
    });
    let run = AssertUnwindSafe(run_job(&executor, &job)).catch_unwind();
    let settlement = run.await.unwrap_or_else(|_| after_panic(&executor, &job));
    if let Some((tracer, trace)) = traced {
        tracer.end(trace, &job, &job.log, &settlement);
    }
    events.inspect(|events| events.ended(&settlement));
    if settlement.run.is_some() {
        executor.start_check.ended(&job).await;
    }
    executor.in_flight.returned(job.token(), job.log.bytes() + settlement_bytes(&settlement));
    executor.outcomes.send(settlement, Some(job));
}

async fn run_job(executor: &Arc<Executor>, job: &Arc<ActiveJob>) -> Settlement {
    // The version that serves the kind at this moment is the job's for the whole run.
    let version = executor.served.version_for(job);
    match version {
        // The store rejects the release if another runner has the job. Otherwise the job can be claimed again.
        _ if executor.session.contact.is_lost() => executor.policy.release(job),
        Some(version) => run_on(executor, job, version).await,
        None => executor.policy.release(job),
    }
}

async fn run_on(executor: &Arc<Executor>, job: &Arc<ActiveJob>, version: Version) -> Settlement {
    let Version { handler, is_trial, counted_as, shadow } = version;
    let (kind, limits, mut guest_job) = (&job.job.kind, limits(job, &handler), guest_job(job, &handler));
    if handler.grants.webhook.is_some() {
        let Some(key) = Box::pin(webhook_key::of(executor, job)).await else {
            return executor.policy.release(job);
        };
        guest_job.facts.push((GuestJob::KEY_FACT.to_owned(), key));
    }
    let is_recorded = shadow.is_some() || handler.record != Record::Off;
    let recorder = is_recorded.then(|| Recorder::record(&handler.sha256, &guest_job)).flatten();
    // Boxed, so that the future of a job without databases stays small.
    let sql = match handler.grants.sql.is_empty() {
        true => None,
        false => Box::pin(SqlRun::start(executor, job, &handler)).await,
    };
    if let Some(counted_as) = &counted_as {
        runs::begun(executor, job, counted_as);
    }
    let (started, began) = (monotonic(), boot_time());
    let services: Arc<dyn HostServices> = Arc::<ActiveJob>::clone(job);
    let access = HostAccess {
        grants: Arc::clone(&handler.grants),
        services: Some(services),
        http_answers: None,
        sql: sql.as_ref().and_then(SqlRun::peer),
        recorder: recorder.clone(),
    };
    let report = if sql.is_some() && access.sql.is_none() {
        RunReport { end: RunEnd::Released(String::new()), memory_bytes_peak: 0, effects: None }
    } else {
        let (stop, log) = (job.stop.clone(), Arc::clone(&job.log));
        executor.sandbox.run_with(&handler.module, guest_job, &limits, access, stop, log).await
    };
    match &report.end {
        RunEnd::NoRoom(why) => executor.memory.refused(kind, why),
        _ => executor.memory.served(kind),
    }
    // Of the handler's own report: a replay commits nothing, and has the names of batches as the handler gave them.
    let journal = recorder.map(|recorder| recorder.journal(&report, boot_time().since(began)));
    let (report, is_from_receipt) = match sql {
        Some(sql) => Box::pin(sql.finish(report)).await,
        None => (in_scope_of(job, report), false),
    };
    let journal = journal.filter(|_| !is_from_receipt);
    let attempt = Attempt { backoff: handler.backoff, keep_results: handler.keep_results, ..attempt(job) };
    let note = unkept(&report.end, attempt);
    let facts = RunFacts { note, ..facts(executor, job, &handler, started, began) };
    if let Some(counted_as) = counted_as.filter(|_| !is_from_receipt) {
        Box::pin(runs::ended(executor, job, counted_as, &report, facts.duration_us)).await;
    }
    let end = whose_timeout(report.end, job, &handler);
    let (end, attempt) = if is_trial { retried_on_stable(end, attempt) } else { (end, attempt) };
    let outcome = outcome_of(end, attempt, random_unit);
    let has_failed = matches!(outcome, Outcome::Retry { .. } | Outcome::Dead { .. });
    if let Some(journal) = journal.filter(|_| has_failed || matches!(outcome, Outcome::Completed { .. })) {
        if let Err(why) = keep_journal(job, &handler, journal.as_ref(), has_failed) {
            job.log.note(&format!("no journal of this attempt is kept: {why}"));
        }
        if let Some((versions, candidate)) = shadow {
            offer(
                executor,
                job,
                ShadowOf { versions, stable: Arc::clone(&handler), candidate },
                journal.ok(),
            );
        }
    }
    let settlement = executor.policy.settlement(job, Some(&handler), outcome, Some(facts));
    Settlement { effects: report.effects, ..settlement }
}

/// Keeps the children of a bound token's job in the batches of that token.
pub(super) fn in_scope_of(parent: &ClaimedJob, mut report: RunReport) -> RunReport {
    if let Some(effects) = &mut report.effects
        && let Some(scope) = BatchScope::of(&parent.job.meta)
        && let Err(error) = effects.children.iter_mut().try_for_each(|child| scope.add_to(child))
    {
        // Needs no scrubber: the sandbox has validated the job, so the error has only sizes, and no text of the handler.
        let message = format!("cannot enqueue a job: {error}");
        (report.end, report.effects) = (RunEnd::Permanent { reason: Reason::Permanent, message }, None);
    }
    report
}

/// Queues a shadow run of the same job. Without a journal, the job is counted as left out.
fn offer(executor: &Executor, job: &Arc<ActiveJob>, of: ShadowOf, journal: Option<Journal>) {
    let limits = limits(job, &of.candidate);
    let run = journal.map(|journal| ShadowRun { journal, limits, services: Arc::<ActiveJob>::clone(job) });
    executor.shadows.offer(of, run);
}

/// Keeps the journal of a run that has ended, if its manifest says so.
///
/// # Errors
/// Why it is not kept.
fn keep_journal(
    job: &ActiveJob,
    handler: &Handler,
    journal: Result<&Journal, &String>,
    has_failed: bool,
) -> Result<(), String> {
    if handler.record == Record::Off || !has_failed && handler.record == Record::Failures {
        return Ok(());
    }
    let [cleaned] = Scrub::new(&[&handler.grants]).clean([journal.map_err(Clone::clone)?.clone()]);
    let bytes = cleaned.bytes();
    if bytes.len() > JOURNAL_BYTES_MAX {
        return Err(format!("it has {} bytes, over the limit of {JOURNAL_BYTES_MAX}", bytes.len()));
    }
    job.set_journal(bytes);
    Ok(())
}

/// The settlement of a job during which the runner panicked.
fn after_panic(executor: &Executor, job: &ActiveJob) -> Settlement {
    tracing::error!(job.id = %job.job.id, job.kind = %job.job.kind, trace_id = job.trace_id(), "the runner panicked while it ran a job");
    let end = RunEnd::Failed {
        reason: Reason::Trap,
        message: "the runner failed while it ran this job; its log has the reason".to_owned(),
        after_ms: None,
    };
    let handler = executor.served.handler(&job.job.kind);
    let outcome: Outcome = outcome_of(end, attempt(job), random_unit);
    executor.policy.settlement(job, handler.as_deref(), outcome, None)
}

/// The job's attempt, with the default backoff and result retention.
fn attempt(claimed: &ClaimedJob) -> Attempt {
    Attempt {
        number: claimed.attempt,
        max: claimed.max_attempts,
        backoff: Backoff::default(),
        keep_results: false,
    }
}

/// What the guest sees of its job.
pub(super) fn guest_job(claimed: &ActiveJob, handler: &Handler) -> GuestJob {
    let job = &claimed.job;
    // The jobs that it enqueues inherit this, and its journal has it for replays.
    let of_attempt = claimed.trace.get().map(|trace| trace.context.to_string());
    let traceparent = of_attempt.or_else(|| job.traceparent.clone()).map(|t| ("traceparent".to_owned(), t));
    // From the id, because a random number would cost every job a system call.
    let draw = BuildHasherDefault::<DefaultHasher>::new().hash_one(job.id.as_str()) as f64 / u64::MAX as f64;
    let facts =
        traceparent.into_iter().chain([backoff_fact(&handler.backoff, claimed.attempt, draw)]).collect();
    let (mut meta, mut payload) = (job.meta.clone(), job.payload.clone());
    if let Some(scope) = BatchScope::of(&meta) {
        scope.remove_from(&mut meta, &mut payload);
    }
    GuestJob {
        id: job.id.to_string(),
        kind: job.kind.to_string(),
        queue: job.queue.to_string(),
        attempt: claimed.attempt,
        // A job that failed on a candidate may have one attempt more than it allows.
        max_attempts: claimed.max_attempts.max(claimed.attempt),
        enqueued_ms: job.enqueued_ms,
        due_ms: claimed.due_ms,
        meta,
        facts,
        payload,
        run_id: RunId {
            record: claimed.lease.record,
            session: Arc::clone(&claimed.lease.session.0),
            token: claimed.lease.token,
        },
    }
}

/// The handler's limits. The timeout is the smaller of the job's and the handler's.
pub(super) fn limits(claimed: &ClaimedJob, handler: &Handler) -> Limits {
    let mut limits = handler.limits.clone();
    if let Some(timeout_ms) = claimed.job.timeout_ms {
        limits.timeout_ms = limits.timeout_ms.min(timeout_ms);
    }
    limits
}

/// Adds to a timeout's message whether the job's or the handler's limit applied.
fn whose_timeout(end: RunEnd, claimed: &ClaimedJob, handler: &Handler) -> RunEnd {
    let RunEnd::Failed { reason: Reason::Timeout, message, after_ms } = end else { return end };
    let whose = match claimed.job.timeout_ms {
        Some(ms) if ms < handler.limits.timeout_ms => "the job's own timeout".to_owned(),
        Some(ms) if ms > handler.limits.timeout_ms => {
            format!("the handler's timeout, as the job asks for {ms} ms")
        }
        _ => "the handler's timeout".to_owned(),
    };
    RunEnd::Failed { reason: Reason::Timeout, message: format!("{message} ({whose})"), after_ms }
}

/// The run's metadata, with times on the store's clock. `began` is the same moment as `started`, on the boot clock: a run's
/// duration includes time in which the machine slept.
fn facts(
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
        lateness_us: started_us.saturating_sub(job.due_ms.saturating_mul(1_000)),
        runner: executor.name.clone(),
        handler: handler.hash.clone(),
        note: None,
    }
}
