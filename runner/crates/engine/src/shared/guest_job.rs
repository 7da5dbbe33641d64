//! A job as its handler sees it, and the limits of its run.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use hourhand_core::aliases::KindAliases;
use hourhand_core::job::TokenBatchNameSuffix;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_core::steps::EVENT_BYTES_MAX;
use hourhand_handlers::Handler;
use hourhand_sandbox::{GuestJob, JobLimits, SandboxAttemptReport};
use hourhand_store::ClaimedJob;

use super::active_job::ActiveJob;
use super::retention_policy::run_id;
use super::served::ServedHandlers;
use crate::databases::receipt::idempotency_key;
use crate::run::retry_policy::backoff_fact;

/// What the guest sees of its job.
pub(crate) fn build_guest_job(
    served: &ServedHandlers,
    claimed: &ActiveJob,
    handler: &Handler,
) -> GuestJob {
    let job = &claimed.job;

    // Follow-up jobs inherit the trace context, and the journal keeps it for replays.
    let traceparent = match claimed.trace.get() {
        Some(trace) => Some(trace.context.to_string()),
        None => job.traceparent.clone(),
    };
    let trace_fact = traceparent.map(|value| ("traceparent".to_owned(), value));

    // Jitter comes from the id, because a random number would cost every job a system call.
    let id_hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(job.id.as_str());
    let jitter = id_hash as f64 / u64::MAX as f64;
    let backoff = backoff_fact(&handler.backoff, claimed.attempt, jitter);

    let key = idempotency_key(&served.namespace, job);
    let key_fact = (GuestJob::IDEMPOTENCY_KEY_FACT.to_owned(), key);
    let facts = trace_fact.into_iter().chain([backoff, key_fact]).collect();

    let mut meta: Vec<_> = job.shown_meta().cloned().collect();
    let mut payload = job.payload.clone();
    if let Some(scope) = TokenBatchNameSuffix::of(&meta) {
        scope.remove_from(&mut meta, &mut payload);
    }

    let aliases = match handler.grants.enqueue {
        Some(_) => served.aliases(),
        None => KindAliases::default(),
    };

    GuestJob {
        aliases,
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
        attempt_id: run_id(&claimed.lease),
        weight: handler.weight,
        steps: claimed.steps.get().cloned(),
    }
}

/// The handler's limits, lowered for this job. The timeout is the smaller of the job's and the
/// handler's. The result of a job that a run has called must fit into an event.
pub(crate) fn effective_limits(claimed: &ClaimedJob, handler: &Handler) -> JobLimits {
    let mut limits = handler.limits.clone();
    if let Some(timeout_ms) = claimed.job.timeout_ms {
        limits.timeout_ms = limits.timeout_ms.min(timeout_ms);
    }
    if claimed.job.facts().has_caller() {
        limits.output_bytes = limits.output_bytes.min(EVENT_BYTES_MAX);
    }
    limits
}

/// Keeps the follow-up jobs of a bound token's job in the batches of that token. Fails the job
/// permanently if one of them then exceeds a size limit.
pub(crate) fn inherit_batch_scope(
    parent: &ClaimedJob,
    mut report: SandboxAttemptReport,
) -> SandboxAttemptReport {
    let Some(effects) = &mut report.effects else {
        return report;
    };
    let Some(scope) = TokenBatchNameSuffix::of(&parent.job.meta) else {
        return report;
    };

    let mut children = effects.children.iter_mut();
    if let Err(error) = children.try_for_each(|child| scope.add_to(child)) {
        // Needs no scrubber: the sandbox has validated the job, so the error has only sizes, and no
        // text of the handler.
        report.outcome = SandboxOutcome::Permanent {
            reason: FailureReason::Permanent,
            message: format!("cannot enqueue a job: {error}"),
        };
        report.effects = None;
    }
    report
}
