//! Replaces or reschedules a job that a runner has prefetched, or is giving its key.
//!
//! Such a job has not started, but the store can't change it: the runner has its payload and its timer. So the store answers
//! `conflict` with the state `scheduled`. The client then recalls the job, and repeats the enqueue. The runner may prefetch the
//! job again before that. For a prefetched job this ends at its due time, because then it has started.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hourhand_core::clock::monotonic;
use hourhand_core::job::{NewJob, OnConflict, State};
use hourhand_store::{Counted, Disposition, Enqueued, JobRef, Store, StoreError, Verdict};

/// No runner prefetches a job that is due later than this, in milliseconds.
const PREFETCH_MS_MAX: u64 = 250;
/// The pause between two tries.
const TRY_EVERY: Duration = Duration::from_millis(1);
/// Ends the tries if other callers keep moving the due time, or a runner is lost while it gives keys. The answer then stays a
/// conflict: an error would also hide the answers for the other jobs of the call.
const TRY_FOR: Duration = Duration::from_secs(5);
/// How many jobs are recalled at the same time.
const RECALLS_AT_ONCE: usize = 16;

/// Like [`EnqueueJobs::enqueue`](hourhand_store::EnqueueJobs::enqueue), but a prefetched job is no conflict.
///
/// One call meets a job in one state. So if one event for an id must be repeated, all later ones that change the job are
/// repeated too, in their order.
pub async fn enqueue(store: &dyn Store, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError> {
    let mut answers = store.enqueue(jobs).await?;
    let mut left: Vec<usize> = (0..jobs.len().min(answers.len()))
        .filter(|n| may_be_prefetched(&jobs[*n], &answers[*n]))
        .collect();
    if left.is_empty() {
        return Ok(answers);
    }
    let place = |n: usize, answers: &[Enqueued]| JobRef {
        queue: jobs[n].queue.clone(),
        id: answers[n].id.clone(),
    };
    let began = monotonic();
    while !left.is_empty() && monotonic() < began + TRY_FOR {
        let asked = recall(store, left.iter().map(|n| place(*n, &answers)).collect()).await;
        let again: Vec<NewJob> = left.iter().map(|n| jobs[*n].clone()).collect();
        let new = store
            .enqueue(&again)
            .await
            .map_err(|error| in_part(error, &answers))?;
        left.iter()
            .zip(new)
            .for_each(|(n, answer)| answers[*n] = answer);
        left.retain(|n| may_be_prefetched(&jobs[*n], &answers[*n]));
        if left.iter().any(|n| !asked.contains(&place(*n, &answers))) {
            // The job was prefetched again just now, or the conflict has another reason, such as another kind.
            let horizon_ms = match store.counts_of(Counted::None).await {
                Ok(counts) => counts.now_ms + PREFETCH_MS_MAX,
                Err(_) if monotonic() < began + Duration::from_millis(PREFETCH_MS_MAX) => u64::MAX,
                Err(_) => 0,
            };
            left.retain(|n| {
                answers[*n].due_ms <= horizon_ms || asked.contains(&place(*n, &answers))
            });
        }
        if !left.is_empty() {
            tokio::time::sleep(TRY_EVERY).await;
        }
    }
    Ok(answers)
}

fn may_be_prefetched(job: &NewJob, answer: &Enqueued) -> bool {
    (answer.disposition, answer.state) == (Disposition::Conflict, State::Scheduled)
        && matches!(
            job.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        )
}

/// Asks for the release of these jobs, and returns those that were prefetched. A Redis user who may only enqueue gets errors
/// here, and waits for the job to start instead.
async fn recall(store: &dyn Store, jobs: HashSet<JobRef>) -> HashSet<JobRef> {
    let ask = |job: JobRef| async move {
        (store.release(&job).await == Ok(Verdict::Asked)).then_some(job)
    };
    let asked: Vec<_> = stream::iter(jobs)
        .map(ask)
        .buffer_unordered(RECALLS_AT_ONCE)
        .collect()
        .await;
    asked.into_iter().flatten().collect()
}

/// The error of a repeated call. It must not say that nothing was done if an earlier call has stored other jobs.
fn in_part(error: StoreError, answers: &[Enqueued]) -> StoreError {
    let is_stored = |answer: &Enqueued| {
        !matches!(
            answer.disposition,
            Disposition::Conflict | Disposition::Kept
        )
    };
    if error.is_unsure() || !answers.iter().any(is_stored) {
        return error;
    }
    StoreError::Unreachable(format!(
        "the store has taken only some of the jobs: {}",
        error.text()
    ))
}
