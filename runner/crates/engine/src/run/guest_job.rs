//! A job as its handler sees it, and the limits of its run.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use hourhand_core::job::BatchScope;
use hourhand_core::outcome::{Reason, RunEnd};
use hourhand_core::steps::EVENT_BYTES_MAX;
use hourhand_handlers::Handler;
use hourhand_sandbox::{GuestJob, Limits, RunReport};
use hourhand_store::ClaimedJob;

use super::retry_policy::backoff_fact;
use crate::shared::active_job::ActiveJob;
use crate::shared::record_policy::run_id;
use crate::steps::call::is_called;

/// What the guest sees of its job.
pub(super) fn guest_job(claimed: &ActiveJob, handler: &Handler) -> GuestJob {
    let job = &claimed.job;
    // The jobs that it enqueues inherit this, and its journal has it for replays.
    let of_attempt = claimed.trace.get().map(|trace| trace.context.to_string());
    let traceparent = of_attempt
        .or_else(|| job.traceparent.clone())
        .map(|t| ("traceparent".to_owned(), t));
    // From the id, because a random number would cost every job a system call.
    let draw = BuildHasherDefault::<DefaultHasher>::new().hash_one(job.id.as_str()) as f64
        / u64::MAX as f64;
    let facts = traceparent
        .into_iter()
        .chain([backoff_fact(&handler.backoff, claimed.attempt, draw)])
        .collect();
    let (mut meta, mut payload) = (
        job.shown_meta().cloned().collect::<Vec<_>>(),
        job.payload.clone(),
    );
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
        run_id: run_id(&claimed.lease),
        steps: claimed.steps.get().cloned(),
    }
}

/// The handler's limits. The timeout is the smaller of the job's and the handler's. The result of a child must fit an event.
pub(super) fn limits(claimed: &ClaimedJob, handler: &Handler) -> Limits {
    let mut limits = handler.limits.clone();
    if let Some(timeout_ms) = claimed.job.timeout_ms {
        limits.timeout_ms = limits.timeout_ms.min(timeout_ms);
    }
    if is_called(&claimed.job) {
        limits.output_bytes = limits.output_bytes.min(EVENT_BYTES_MAX);
    }
    limits
}

/// Keeps the children of a bound token's job in the batches of that token.
pub(super) fn in_scope_of(parent: &ClaimedJob, mut report: RunReport) -> RunReport {
    if let Some(effects) = &mut report.effects
        && let Some(scope) = BatchScope::of(&parent.job.meta)
        && let Err(error) = effects
            .children
            .iter_mut()
            .try_for_each(|child| scope.add_to(child))
    {
        // Needs no scrubber: the sandbox has validated the job, so the error has only sizes, and no text of the handler.
        let message = format!("cannot enqueue a job: {error}");
        (report.end, report.effects) = (
            RunEnd::Permanent {
                reason: Reason::Permanent,
                message,
            },
            None,
        );
    }
    report
}
