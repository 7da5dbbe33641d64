//! The order in which many jobs are changed, so that those of an ordering key keep theirs, and batches wait for theirs.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_core::job::{JobState, JobView, Mark};
use hourhand_store::checks::lasting_record;
use hourhand_store::{
    BATCH_MAX, JobChange, JobChangeOutcome, JobRef, OperatorStore, QueueSelection, StoreError,
};

use super::BulkChangeCounts;
use crate::json::job_out::finished_us;
use crate::operate::act::{change_jobs_once_released, requeues};
use crate::operate::batches::{is_batch_gone, is_cancelled_last_job};
use crate::operate::removal::{self, JobBlockingProperties, cancels_or_deletes};

/// A job's position in a bulk change.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BulkChangeSortKey {
    /// Such a job is retried after all others, because it starts as soon as its batch has no unfinished job.
    is_cancelled_last_job: bool,
    /// When the job finished, or when it started if it held its key. `u64::MAX` for an unfinished job,
    /// so that finished jobs come first.
    at_us: u64,
    /// Breaks ties. It is 0 if the due time doesn't matter.
    due_ms: u64,
}

/// A listed job, with everything that decides its position in a bulk change.
pub struct ListedJobWithSortKey {
    pub job: JobRef,
    pub(super) dependencies: JobBlockingProperties,
    /// Jobs are changed in ascending order of this key.
    pub sort_key: BulkChangeSortKey,
    /// Whether the job's position differs from that in a list. This applies to a cancelled last job, and to a job
    /// that was cancelled while it held its ordering key, because the jobs behind it may have ended before it.
    pub(super) is_out_of_list_order: bool,
    deadline_ms: Option<u64>,
    /// Whether it has ended, and a newer job has taken its id.
    is_superseded: bool,
}

impl From<&JobView> for ListedJobWithSortKey {
    fn from(view: &JobView) -> Self {
        let dependencies = JobBlockingProperties::from_view(view);
        let is_cancelled_with_key =
            dependencies.ordering_key.is_some() && view.state == JobState::Cancelled;
        let held_key_since_us = view.last_start_us().filter(|&started_us| {
            is_cancelled_with_key && view.marks.get(Mark::RequeuedAt) <= started_us
        });

        let (at_us, due_ms) = match (held_key_since_us, finished_us(view)) {
            (Some(started_us), _) => (started_us, 0),
            (None, Some(ended_us)) if is_cancelled_with_key => (ended_us, view.due_ms),
            (None, Some(ended_us)) => (ended_us, 0),
            (None, None) => (u64::MAX, view.due_ms),
        };

        let is_cancelled_last_job = is_cancelled_last_job(view);

        let job = JobRef {
            queue: view.job.queue.clone(),
            id: view.job.id.clone(),
        };
        Self {
            job,
            dependencies,
            sort_key: BulkChangeSortKey {
                is_cancelled_last_job,
                at_us,
                due_ms,
            },
            is_out_of_list_order: held_key_since_us.is_some() || is_cancelled_last_job,
            deadline_ms: view.job.deadline_ms(),
            is_superseded: view.state.is_finished() && lasting_record(&view.job.id).is_some(),
        }
    }
}

/// How many of these sorted jobs can be retried before the next page is read. Stores list the jobs that were cancelled in one
/// millisecond by their order of enqueue, so that page may have some that go before the last ones here.
pub(super) fn count_safe_to_retry(jobs: &[ListedJobWithSortKey]) -> usize {
    let last_ms = jobs.last().map_or(0, |job| job.sort_key.at_us / 1_000);
    let may_have_unread_predecessor = |job: &ListedJobWithSortKey| {
        job.sort_key.at_us / 1_000 == last_ms && job.sort_key.due_ms > 0
    };

    jobs.iter()
        .position(may_have_unread_predecessor)
        .unwrap_or(jobs.len())
}

/// Splits sorted jobs into calls of [`change_in_one_call`]. Jobs that are rescheduled to the same time run
/// in their order of enqueue, so each old due time of an ordering key needs a call of its own.
pub fn split_into_store_calls(
    jobs: &[ListedJobWithSortKey],
    change: JobChange,
) -> Vec<Vec<&ListedJobWithSortKey>> {
    if cancels_or_deletes(change) {
        let dependencies = Vec::from_iter(jobs.iter().map(|job| &job.dependencies));
        return removal::plan_store_calls(&dependencies, change)
            .iter()
            .map(|indexes| indexes.iter().map(|&index| &jobs[index]).collect())
            .collect();
    }

    let (last_jobs, others): (Vec<_>, Vec<_>) = jobs
        .iter()
        .partition(|job| job.sort_key.is_cancelled_last_job);
    let last_jobs = removal::outermost_first(last_jobs, |job| &job.dependencies);
    let jobs = others.into_iter().chain(last_jobs.into_iter().rev());

    let is_reschedule = matches!(change, JobChange::Reschedule(_));
    let mut rounds: Vec<Vec<&ListedJobWithSortKey>> = Vec::new();
    let mut latest_by_key = HashMap::new();
    for job in jobs {
        let mut round = 0;
        if is_reschedule && let Some(key) = &job.dependencies.ordering_key {
            let (latest_round, latest_sort_key) =
                latest_by_key.entry(key).or_insert((0, job.sort_key));
            if *latest_sort_key != job.sort_key {
                *latest_round += 1;
                *latest_sort_key = job.sort_key;
            }
            round = *latest_round;
        }

        rounds.resize_with(rounds.len().max(round + 1), Vec::new);
        rounds[round].push(job);
    }

    rounds
        .iter()
        .flat_map(|round| round.chunks(BATCH_MAX))
        .map(<[_]>::to_vec)
        .collect()
}

/// Removes the jobs that can't start properly after this change, and counts them by reason.
pub async fn drop_unable_to_start(
    store: &dyn OperatorStore,
    jobs: &mut Vec<&ListedJobWithSortKey>,
    change: JobChange,
) -> Result<BulkChangeCounts, StoreError> {
    let expired = drop_past_deadline(store, jobs, change).await?;
    let without_batch = drop_without_batch(store, jobs, change).await?;

    Ok(BulkChangeCounts {
        expired,
        without_batch,
        ..BulkChangeCounts::default()
    })
}

/// Removes the jobs that this change would run after their deadline, and counts them.
async fn drop_past_deadline(
    store: &dyn OperatorStore,
    jobs: &mut Vec<&ListedJobWithSortKey>,
    change: JobChange,
) -> Result<u64, StoreError> {
    let count_before = jobs.len();
    let will_run = change
        .state_after()
        .is_some_and(|state| !state.is_finished());

    if will_run && jobs.iter().any(|job| job.deadline_ms.is_some()) {
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        jobs.retain(|job| job.deadline_ms.is_none_or(|ms| now_ms < ms));
    }
    Ok((count_before - jobs.len()) as u64)
}

/// Removes the last jobs that this change would retry although their batches are gone, and counts them.
async fn drop_without_batch(
    store: &dyn OperatorStore,
    jobs: &mut Vec<&ListedJobWithSortKey>,
    change: JobChange,
) -> Result<u64, StoreError> {
    if !requeues(change) {
        return Ok(0);
    }

    let mut without_batch = Vec::new();
    for listed in jobs.iter() {
        if listed.sort_key.is_cancelled_last_job && is_batch_gone(store, &listed.job).await? {
            without_batch.push(listed.job.clone());
        }
    }

    jobs.retain(|listed| !without_batch.contains(&listed.job));
    Ok(without_batch.len() as u64)
}

/// Removes the jobs whose retry would apply an old payload after that of a newer job with their id, and counts them.
pub(super) fn drop_superseded(jobs: &mut Vec<&ListedJobWithSortKey>, change: JobChange) -> u64 {
    let count_before = jobs.len();
    if requeues(change) {
        jobs.retain(|job| !job.is_superseded);
    }
    (count_before - jobs.len()) as u64
}

/// Changes one group of jobs from [`split_into_store_calls`].
pub async fn change_in_one_call(
    store: &dyn OperatorStore,
    jobs: &[&ListedJobWithSortKey],
    change: JobChange,
    by: &str,
) -> Result<Vec<JobChangeOutcome>, StoreError> {
    if matches!(change, JobChange::Reschedule(_)) {
        // These jobs must get a later due time than those of the previous call.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    let jobs: Vec<JobRef> = jobs.iter().map(|job| job.job.clone()).collect();
    change_jobs_once_released(store, &jobs, change, by).await
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::facts::{META_AFTER_BATCH, META_BATCH};
    use hourhand_core::names::JobId;
    use hourhand_fleet::samples::dead_job;

    use super::*;

    fn cancelled(id: &str, meta: &[(&str, &str)]) -> ListedJobWithSortKey {
        let mut view = dead_job();
        view.state = JobState::Cancelled;
        view.job.id = JobId::new(id).unwrap();
        view.job.meta = Vec::from_iter(
            meta.iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
        );

        ListedJobWithSortKey::from(&view)
    }

    #[test]
    fn a_last_job_is_retried_after_all_jobs_of_its_batch_at_any_depth() {
        let jobs = [
            cancelled("middle", &[(META_AFTER_BATCH, "b"), (META_BATCH, "c")]),
            cancelled("outer", &[(META_AFTER_BATCH, "c")]),
            cancelled("inner", &[(META_AFTER_BATCH, "a"), (META_BATCH, "b")]),
            cancelled("member", &[(META_BATCH, "a")]),
        ];

        let calls = split_into_store_calls(&jobs, JobChange::Requeue).concat();
        let ids = Vec::from_iter(calls.iter().map(|listed| listed.job.id.as_str()));
        assert_eq!(ids, ["member", "inner", "middle", "outer"]);
    }
}
