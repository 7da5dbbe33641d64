//! The operations with which operators find, count and change jobs and queues.

pub(crate) mod batches;
pub mod change;
pub(crate) mod change_outcome;
pub mod counts;
pub mod edit;
pub mod keys;
pub mod listing;

use async_trait::async_trait;
use hourhand_core::job::{DueTime, JobView};
use hourhand_core::names::{JobId, Name};

use self::counts::DueJobsByMinute;
use crate::{
    BatchQuery, BatchSnapshot, DeleteBatchOutcome, InspectJobKeys, JobAmendment, JobChange,
    JobChangeOutcome, JobListQuery, JobRef, NamespaceCounts, Page, PurgeProgress,
    QueueAndLaneCounts, QueueSelection, ReservedJobId, Retention, RunnerSessionStore, StoreError,
};

/// The role of a store for operators: it finds, counts and changes jobs, and lists runners.
pub trait OperatorStore:
    FindJobs
    + JobIdReservationStore
    + ChangeJobs
    + ManageQueues
    + BatchStore
    + InspectJobKeys
    + CountJobs
    + RunnerSessionStore
{
}

impl<
    T: FindJobs
        + JobIdReservationStore
        + ChangeJobs
        + ManageQueues
        + BatchStore
        + InspectJobKeys
        + CountJobs
        + RunnerSessionStore,
> OperatorStore for T
{
}

/// Finds and lists jobs.
#[async_trait]
pub trait FindJobs: Send + Sync {
    /// The jobs with this id in a queue, or in all queues. When a newer job has taken over an id,
    /// the older job is named `<id>~<record>` here, in lists, and in operator commands. Its handler
    /// still sees the original id.
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError>;

    /// A page of jobs.
    async fn list(&self, query: &JobListQuery) -> Result<Page<JobView>, StoreError>;

    /// The batch that a last job waits for, or would wait for after a requeue. `None` once the job has that batch's final
    /// counts, and for any other job.
    async fn awaited_batch(&self, job: &JobRef) -> Result<Option<String>, StoreError>;
}

/// The ids that are still reserved by finished jobs.
#[async_trait]
pub trait JobIdReservationStore: Send + Sync {
    /// The finished jobs that still reserve this id, in a queue or in all queues. Enqueueing a job
    /// with this id keeps the old job or is a conflict, unless the new job asks to replace or
    /// reschedule.
    async fn kept_ids(
        &self,
        queue: Option<&Name>,
        id: &JobId,
    ) -> Result<Vec<ReservedJobId>, StoreError>;

    /// Frees up to [`BATCH_MAX`](crate::BATCH_MAX) ids of finished jobs whose records are gone.
    /// Returns for each id whether it was still reserved by such a job.
    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError>;
}

/// Operator actions on jobs.
#[async_trait]
pub trait ChangeJobs: Send + Sync {
    /// Applies a change to each job, and returns an outcome for each in order. `by` names the actor
    /// for the job's history, such as `http:shop` or `cli:ada@web-1`. It has at most 256 bytes
    /// without control characters, and may be empty.
    async fn change(
        &self,
        jobs: &[JobRef],
        change: JobChange,
        by: &str,
    ) -> Result<Vec<JobChangeOutcome>, StoreError>;

    /// Gives a waiting or finished job another payload or metadata, and adds the event `edited`.
    /// The job keeps its id, state, due time, attempts, key, batch and place. An edit that changes
    /// nothing adds no event, so a caller may repeat it.
    ///
    /// A prefetched job is only recalled, and a running job is in conflict. `by` is as for
    /// [`change`](Self::change).
    ///
    /// # Errors
    /// [`StoreError::Invalid`] for a payload over the limit, or for the last job of a batch.
    /// [`StoreError::Full`] if the store has no room for an enqueue.
    async fn amend(
        &self,
        job: &JobRef,
        edit: &JobAmendment,
        by: &str,
    ) -> Result<JobChangeOutcome, StoreError>;

    /// Asks the runner that has prefetched a job to release it. A job without a lease is
    /// [`JobChangeOutcome::Done`], and a running job is in conflict.
    async fn release(&self, job: &JobRef) -> Result<JobChangeOutcome, StoreError>;

    /// Cancels jobs: see [`JobChange::Cancel`].
    async fn cancel(
        &self,
        jobs: &[JobRef],
        retention: Retention,
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        self.change(jobs, JobChange::Cancel(retention), "").await
    }

    /// Changes a job's due time: see [`JobChange::Reschedule`].
    async fn reschedule(&self, job: &JobRef, due: DueTime) -> Result<JobChangeOutcome, StoreError> {
        let outcomes = self
            .change(std::slice::from_ref(job), JobChange::Reschedule(due), "")
            .await?;
        outcomes
            .first()
            .copied()
            .ok_or_else(|| StoreError::refused("no verdict".to_owned()))
    }

    /// Deletes jobs that are not running: see [`JobChange::Delete`].
    async fn delete(&self, jobs: &[JobRef]) -> Result<Vec<JobChangeOutcome>, StoreError> {
        self.change(jobs, JobChange::Delete, "").await
    }
}

/// Operator actions on whole queues.
#[async_trait]
pub trait ManageQueues: Send + Sync {
    /// Stops claims from a queue, and recalls its prefetched jobs. The queue need not have a job
    /// yet.
    async fn pause(&self, queue: &Name) -> Result<(), StoreError>;

    /// Lets claims take from a queue again.
    async fn resume(&self, queue: &Name) -> Result<(), StoreError>;

    /// Deletes scheduled and ready jobs of a queue, up to a bound, if they were waiting at the first
    /// step. Later steps pass the mark that the first step returned. So a purge ends even while new
    /// jobs arrive, and does not delete them.
    async fn purge_step(
        &self,
        queue: &Name,
        mark: Option<u64>,
    ) -> Result<PurgeProgress, StoreError>;

    /// The mark that the first step of a purge would return now. Deletes nothing. A purge with this
    /// mark spares all jobs that arrive later.
    async fn purge_mark(&self, queue: &Name) -> Result<u64, StoreError>;
}

/// Batches of jobs, by their stored names.
#[async_trait]
pub trait BatchStore: Send + Sync {
    /// A page of batches, in no particular order. If batches are added or removed meanwhile, one
    /// may appear on two pages. A cursor reveals only names with the query's suffix, so a bound
    /// token may see it.
    async fn batches(&self, query: &BatchQuery) -> Result<Page<BatchSnapshot>, StoreError>;

    /// The batch with this name.
    async fn batch(&self, name: &str) -> Result<Option<BatchSnapshot>, StoreError>;

    /// Deletes a batch that has no unfinished member and no waiting last job. Its jobs stay.
    async fn delete_batch(&self, name: &str) -> Result<DeleteBatchOutcome, StoreError>;
}

/// Counts jobs.
#[async_trait]
pub trait CountJobs: Send + Sync {
    /// Counts of every queue.
    async fn counts(&self) -> Result<NamespaceCounts, StoreError> {
        self.counts_of(QueueSelection::All).await
    }

    /// Counts of some queues.
    async fn counts_of(&self, queues: QueueSelection<'_>) -> Result<NamespaceCounts, StoreError> {
        Ok(self.count_lanes(queues).await?.counts)
    }

    /// Counts of some queues, and of their lanes at the same moment.
    async fn count_lanes(
        &self,
        queues: QueueSelection<'_>,
    ) -> Result<QueueAndLaneCounts, StoreError>;

    /// The waiting jobs of all queues that fall due in the hour after this timestamp.
    async fn count_due_by_minute(&self, after_ms: u64) -> Result<DueJobsByMinute, StoreError>;

    /// Fails if the store would refuse any enqueue now, as a full one does. Writes nothing.
    async fn takes_jobs(&self) -> Result<(), StoreError>;
}
