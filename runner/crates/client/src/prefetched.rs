//! Replaces or reschedules a job that a runner has prefetched, or has claimed to give it its key.
//!
//! Such a job has not started, but the store can't change it: the runner has its payload and its timer. So the store answers
//! `conflict` with the state `scheduled`. The client then recalls the job, and repeats the enqueue. The runner may prefetch the
//! job again before that. For a prefetched job this ends at its due time, because then it has started.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{JobState, NewJob};
use hourhand_store::{
    EnqueueDisposition, EnqueueReply, JobChangeOutcome, JobRef, QueueSelection, Store, StoreError,
};

/// No runner prefetches a job that is due later than this, in milliseconds.
const PREFETCH_MS_MAX: u64 = 250;
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// Ends the tries if other callers keep moving the due time, or a runner is lost while it gives keys. The answer then stays a
/// conflict: an error would also hide the answers for the other jobs of the call.
const RETRY_TIME_LIMIT: Duration = Duration::from_secs(5);
const CONCURRENT_RECALLS_MAX: usize = 16;

/// Like [`EnqueueJobs::enqueue`](hourhand_store::EnqueueJobs::enqueue), but a prefetched job is no conflict.
///
/// All jobs of a call with the same id find the stored job in the same state. So if one of them is
/// repeated, all later ones that change the job are repeated too, in their order.
pub async fn enqueue(store: &dyn Store, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
    let mut replies = store.enqueue(jobs).await?;
    let mut conflicts: Vec<usize> = (0..jobs.len().min(replies.len()))
        .filter(|&index| may_be_prefetched(&jobs[index], &replies[index]))
        .collect();
    if conflicts.is_empty() {
        return Ok(replies);
    }

    let job_ref = |index: usize, replies: &[EnqueueReply]| JobRef {
        queue: jobs[index].queue.clone(),
        id: replies[index].id.clone(),
    };
    let started_at = monotonic();
    while !conflicts.is_empty() && monotonic() < started_at + RETRY_TIME_LIMIT {
        let holders = conflicts
            .iter()
            .map(|&index| job_ref(index, &replies))
            .collect();
        let recalled = recall(store, holders).await;

        let repeats: Vec<NewJob> = conflicts.iter().map(|&index| jobs[index].clone()).collect();
        let new_replies = store
            .enqueue(&repeats)
            .await
            .map_err(|error| partial_enqueue_error(error, &replies))?;
        for (&index, reply) in conflicts.iter().zip(new_replies) {
            replies[index] = reply;
        }
        conflicts.retain(|&index| may_be_prefetched(&jobs[index], &replies[index]));

        let was_recalled = |index: usize| recalled.contains(&job_ref(index, &replies));
        if conflicts.iter().any(|&index| !was_recalled(index)) {
            // The job was prefetched again just now, or the conflict has another reason, such as
            // another kind.
            let horizon_ms = prefetch_horizon_ms(store, started_at).await;
            conflicts.retain(|&index| replies[index].due_ms <= horizon_ms || was_recalled(index));
        }

        if !conflicts.is_empty() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(replies)
}

/// The latest due time that a prefetched job can have, by the store's clock.
///
/// If that clock cannot be read, every job counts as prefetched for [`PREFETCH_MS_MAX`] after
/// `started_at`, and none afterwards.
async fn prefetch_horizon_ms(store: &dyn Store, started_at: Monotonic) -> u64 {
    match store.counts_of(QueueSelection::None).await {
        Ok(counts) => counts.now_ms + PREFETCH_MS_MAX,
        Err(_) if monotonic() < started_at + Duration::from_millis(PREFETCH_MS_MAX) => u64::MAX,
        Err(_) => 0,
    }
}

fn may_be_prefetched(job: &NewJob, reply: &EnqueueReply) -> bool {
    let changes_holder = job.on_conflict.changes_holder();

    changes_holder
        && reply.disposition == EnqueueDisposition::Conflict
        && reply.state == JobState::Scheduled
}

/// Asks for the release of these jobs, and returns those that were prefetched. A Redis user who may only enqueue gets errors
/// here, and waits for the job to start instead.
async fn recall(store: &dyn Store, jobs: HashSet<JobRef>) -> HashSet<JobRef> {
    let request_release = |job: JobRef| async move {
        let was_prefetched = store.release(&job).await == Ok(JobChangeOutcome::Asked);
        was_prefetched.then_some(job)
    };

    let recalled: Vec<_> = stream::iter(jobs)
        .map(request_release)
        .buffer_unordered(CONCURRENT_RECALLS_MAX)
        .collect()
        .await;
    recalled.into_iter().flatten().collect()
}

/// The error of a repeated call. If an earlier call has stored other jobs, the error must not imply
/// that nothing was stored.
fn partial_enqueue_error(error: StoreError, replies: &[EnqueueReply]) -> StoreError {
    let is_stored = |reply: &EnqueueReply| {
        !matches!(
            reply.disposition,
            EnqueueDisposition::Conflict | EnqueueDisposition::Kept
        )
    };
    if error.is_unsure() || !replies.iter().any(is_stored) {
        return error;
    }

    StoreError::Unreachable(format!(
        "the store has taken only some of the jobs: {}",
        error.text()
    ))
}
