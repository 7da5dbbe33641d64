//! The lifecycle of a job: enqueue, claim, settle, and recovery after a crash.

pub(crate) mod claim;
pub mod continuity;
pub(crate) mod enqueue_reply;
pub mod logs;
pub mod outbox_rows;
pub mod recovery;
pub mod repeats;
pub(crate) mod retention;
pub mod session;
pub(crate) mod settlement;
pub mod skipped_children;
pub mod stand_ins;
pub(crate) mod wake;

use async_trait::async_trait;
use hourhand_core::job::NewJob;
use serde_json::value::RawValue;
use tokio::sync::mpsc;

use crate::{
    AttemptLog, ClaimReply, ClaimRequest, ClaimedJob, CountJobs, EnqueueReply, HeartbeatReply,
    JobKeyAssignment, JobRef, JobRestoreOutcome, Lane, ListedLease, LogWrite, LostRunner, Page,
    PruneProgress, ReclaimCounts, RegisteredSessions, Retention, RetentionInForce, RunnerInfo,
    SessionId, SessionSnapshot, SettleReply, Settlement, StoreError, WakeSignal,
};

/// The role of a store for runners and for programs that enqueue.
pub trait JobLifecycleStore:
    EnqueueJobs
    + ClaimJobs
    + SettleJobs
    + JobLogStore
    + RunnerSessionStore
    + ReclaimJobs
    + RestoreJobs
    + PruneJobs
    + WakeSignalSource
    + CountJobs
{
}

impl<
    T: EnqueueJobs
        + ClaimJobs
        + SettleJobs
        + JobLogStore
        + RunnerSessionStore
        + ReclaimJobs
        + RestoreJobs
        + PruneJobs
        + WakeSignalSource
        + CountJobs,
> JobLifecycleStore for T
{
}

/// Enqueues jobs.
#[async_trait]
pub trait EnqueueJobs: Send + Sync {
    /// Enqueues up to [`BATCH_MAX`](crate::BATCH_MAX) jobs, all or none, and returns a result for
    /// each in order. Invalid input in any job is [`StoreError::Invalid`], which names its index.
    /// After a lost reply the store retries the call safely by itself; a caller may retry it only
    /// if all jobs have ids.
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError>;
}

/// Claims jobs for a runner.
#[async_trait]
pub trait ClaimJobs: Send + Sync {
    /// Every lane that a job was ever enqueued to. With more than [`LISTED_MAX`](crate::LISTED_MAX)
    /// lanes, those without waiting jobs may be omitted.
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError>;

    /// Takes due jobs under leases.
    async fn claim(&self, request: &ClaimRequest) -> Result<ClaimReply, StoreError>;

    /// Assigns keys to claimed jobs that had none, and returns them to waiting under those keys.
    /// The claim does not count as an attempt. Skips a job that is cancelled or whose lease is
    /// gone. Returns the number of jobs moved.
    async fn give_keys(&self, jobs: &[JobKeyAssignment]) -> Result<u64, StoreError>;
}

/// Settles claimed jobs.
#[async_trait]
pub trait SettleJobs: Send + Sync {
    /// Writes the outcomes of up to [`BATCH_MAX`](crate::BATCH_MAX) claimed jobs, and answers for
    /// each in order. Safe to repeat.
    ///
    /// Effects (jobs and state written by a handler) are committed atomically with a completion or a
    /// step, and dropped for any other outcome. Settlements with effects may be written one by one:
    /// if one is rejected, earlier ones may already be written.
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError>;
}

/// Writes and reads the logs of jobs.
#[async_trait]
pub trait JobLogStore: Send + Sync {
    /// Writes logs and progress of running jobs, and answers for each in order.
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<SettleReply>, StoreError>;

    /// The kept logs of a job's last attempts, oldest first, with those before a requeue. Empty
    /// when there is none.
    async fn logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        let mut logs = self.marked_logs(job).await?;
        logs.retain(|log| !log.is_requeue_marker());
        Ok(logs)
    }

    /// Like `logs`, but includes an empty log of attempt 0 as a marker if nothing was logged since
    /// the last requeue.
    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError>;
}

/// Keeps the sessions of runners.
#[async_trait]
pub trait RunnerSessionStore: Send + Sync {
    /// Records that a session is alive, and returns what has changed. An idle runner calls it every
    /// second.
    ///
    /// `known_beat` is the highest beat (the session's counter) that the runner has received, or 0.
    /// The store does not increment a lower stored beat, so data loss stays detectable until a
    /// reply has reported it. `lanes` are up to [`CLAIM_LANES_MAX`](crate::CLAIM_LANES_MAX) lanes
    /// for which the reply has the next due time.
    ///
    /// The store keeps the report with the session until its next heartbeat, and returns the reports
    /// of the reply's sessions. Each claim rewrites the session, and all runners read it every
    /// second, so a report must be small.
    async fn heartbeat(
        &self,
        session: &SessionId,
        info: &RunnerInfo,
        report: Option<&RawValue>,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<HeartbeatReply, StoreError>;

    /// Removes a session that has no lease.
    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError>;

    /// Every registered session, with its report.
    async fn registered(&self) -> Result<RegisteredSessions, StoreError>;

    /// Like `registered`, without the reports.
    async fn sessions(&self) -> Result<Vec<SessionSnapshot>, StoreError> {
        Ok(self.registered().await?.sessions)
    }
}

/// Reclaims the jobs of lost runners.
#[async_trait]
pub trait ReclaimJobs: Send + Sync {
    /// A page of all leases, in no order. Each lease that exists during the whole iteration comes
    /// at least once.
    async fn leases(&self, cursor: Option<String>) -> Result<Page<ListedLease>, StoreError>;

    /// Reclaims up to [`BATCH_MAX`](crate::BATCH_MAX) leases of a lost session. Records the
    /// [cost](LostRunner::cost) for each job, and returns the job to its position in its lane or makes it a dead letter. The
    /// caller must have verified that the session is lost.
    ///
    /// With a `beat`, the session must still have that beat (0 when it is not registered). A
    /// different beat means that its runner is alive: the store then reclaims no lease, and counts
    /// all as stale.
    async fn reclaim(
        &self,
        leases: &[ListedLease],
        beat: Option<u64>,
        dead_retention: Retention,
        lost: &LostRunner,
    ) -> Result<ReclaimCounts, StoreError>;
}

/// Restores jobs to a store that has lost data.
#[async_trait]
pub trait RestoreJobs: Send + Sync {
    /// Restores jobs that a runner has in flight, and answers for each in order. Safe to repeat.
    /// Takes up to [`BATCH_MAX`](crate::BATCH_MAX) jobs with
    /// [`BATCH_PAYLOAD_BYTES_MAX`](crate::BATCH_PAYLOAD_BYTES_MAX) of payload; a larger payload
    /// travels alone.
    ///
    /// A waiting job with no later attempt is leased again. A job that is missing from the store is
    /// recreated. So the caller must be sure that the store has lost data: otherwise a job that
    /// ended long ago, and was pruned, would run again.
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<JobRestoreOutcome>, StoreError>;
}

/// Removes expired jobs and ids.
#[async_trait]
pub trait PruneJobs: Send + Sync {
    /// Removes finished jobs and remembered ids that have expired, up to a bound.
    ///
    /// Where limits are `in_force`, it first gives each stored job the date that their age says, and
    /// also removes the oldest jobs over their count and bytes. A dead letter's date only moves later.
    async fn prune(&self, in_force: &RetentionInForce) -> Result<PruneProgress, StoreError>;
}

/// Signals to runners.
pub trait WakeSignalSource: Send + Sync {
    /// Subscribes to signals about jobs that become claimable earlier than a runner expects.
    /// [`WakeSignal::Missed`] follows whenever signals may have been lost. The subscription ends when the
    /// receiver is dropped.
    fn wakes(&self) -> mpsc::Receiver<WakeSignal>;

    /// Sets whether each claim broadcasts its lanes' next due times to all runners
    /// ([`WakeSignal::Heads`]). This costs one signal per claim, and pays off when many runners would
    /// poll for the same job.
    fn tell_heads(&self, is_enabled: bool);

    /// Whether claims from this lane broadcast its next due time.
    fn tells_heads_of(&self, lane: &Lane) -> bool;
}
