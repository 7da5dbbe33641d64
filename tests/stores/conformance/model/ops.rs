//! The operations of a run, and the store's replies.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use bytes::Bytes;
use hourhand_core::effects::StateSnapshot;
use hourhand_core::job::{DueTime, JobView, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    AttemptLog, ClaimReply, ClaimRequest, ClaimedJob, DeleteBatchOutcome, EnqueueReply,
    HeartbeatReply, JobAmendment, JobChange, JobChangeOutcome, JobKeyAssignment, JobListQuery,
    JobRef, JobRestoreOutcome, KindRetention, Lane, ListedLease, LogWrite, LostRunner,
    PruneProgress, PurgeProgress, ReclaimCounts, Retention, RetentionInForce, ScheduleChange,
    ScheduleChangeOutcome, SessionId, SettleReply, Settlement, Store, StoreError, StoredSchedule,
};

use super::generate::{KINDS, MIXED};
use super::state::{JobKey, key_of_job};
use crate::fixture::{info, leases, list_all, name, pass};

/// Most calls that one purge or prune of a small store takes.
const CALLS_MAX: usize = 50;

/// One step.
#[derive(Debug, Clone)]
pub(super) enum StoreOp {
    Enqueue(Vec<NewJob>),
    Claim(ClaimRequest),
    GiveKeys(Vec<JobKeyAssignment>),
    Settle(Vec<Settlement>),
    WriteLogs(Vec<LogWrite>),
    Heartbeat(SessionId),
    EndSession(SessionId),
    Reclaim(Vec<ListedLease>, Retention, LostRunner),
    Offer(Vec<ClaimedJob>),
    Cancel(Vec<JobRef>, Retention),
    Reschedule(JobRef, DueTime),
    Requeue(Vec<JobRef>),
    Delete(Vec<JobRef>),
    Edit(JobRef, JobAmendment),
    Release(JobRef),
    DeleteBatch(String),
    ChangeSchedules(Vec<ScheduleChange>),
    Pause(Name),
    Resume(Name),
    /// Repeated until the store has no more, or only running jobs.
    Purge(Name),
    /// With the retention in force for the kinds that the runner serves. Repeated until nothing more is removed.
    Prune(BTreeMap<Name, KindRetention>),
    Find(Option<Name>, JobId),
    List(JobListQuery),
    Logs(JobRef),
    ReadState(Name, Vec<String>),
    SetState(Name, String, Bytes),
    DeleteState(Name, String),
    EmptyBucket(Name),
    /// Changes the wall clock of the store's machine by this many milliseconds, if possible.
    StepClock(i64),
    /// Lets time pass there, in milliseconds, if possible.
    PassTime(u64),
    /// The store must reject this operation, and change nothing.
    Invalid(Box<StoreOp>),
}

impl StoreOp {
    /// The jobs that it enqueues.
    pub(super) fn new_jobs(&self) -> Vec<&NewJob> {
        match self {
            Self::Enqueue(jobs) => jobs.iter().collect(),
            Self::ChangeSchedules(changes) => {
                changes.iter().flat_map(|change| &change.jobs).collect()
            }
            Self::Settle(settlements) => settlements
                .iter()
                .flat_map(|settlement| &settlement.effects)
                .flat_map(|effects| &effects.children)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// The chosen ids of the jobs that it enqueues or offers.
    pub(super) fn new_ids(&self) -> Vec<JobKey> {
        if let Self::Offer(jobs) = self {
            return jobs
                .iter()
                .map(|offered| key_of_job(&offered.job))
                .collect();
        }

        self.new_jobs()
            .into_iter()
            .filter_map(|job| Some((job.queue.clone(), job.id.clone()?)))
            .collect()
    }

    /// Whether only a runner takes this step.
    pub(super) fn needs_runner(&self) -> bool {
        matches!(
            self,
            Self::Claim(_)
                | Self::GiveKeys(_)
                | Self::Settle(_)
                | Self::WriteLogs(_)
                | Self::Heartbeat(_)
                | Self::EndSession(_)
                | Self::Reclaim(..)
                | Self::Offer(_)
                | Self::Prune(_)
        )
    }
}

/// What the store answered.
#[derive(Debug, Clone)]
pub(super) enum StoreReply {
    Nothing,
    Enqueued(Vec<EnqueueReply>),
    Claimed(ClaimReply),
    KeysAssigned(u64),
    Settled(Vec<SettleReply>),
    Heartbeat(HeartbeatReply),
    Reclaimed(ReclaimCounts),
    /// With all leases, as they were a moment later.
    Offered(Vec<JobRestoreOutcome>, Vec<ListedLease>),
    JobsChanged(Vec<JobChangeOutcome>),
    BatchDeleted(DeleteBatchOutcome),
    /// With all schedules, as they were a moment later.
    SchedulesChanged(Vec<ScheduleChangeOutcome>, Vec<StoredSchedule>),
    Purged(u64, bool),
    Pruned(PruneProgress),
    Views(Vec<JobView>),
    Logs(Vec<AttemptLog>),
    State(StateSnapshot),
    Version(u64),
    Deleted(bool),
    Emptied(u64, bool),
}

/// Calls the store.
pub(super) async fn perform(store: &dyn Store, op: &StoreOp) -> Result<StoreReply> {
    if let StoreOp::Invalid(op) = op {
        return match call_store(store, op).await {
            Err(StoreError::Invalid(_)) => Ok(StoreReply::Nothing),
            Err(error) => bail!("expected to be refused as invalid, got {error:?}"),
            Ok(reply) => bail!("expected to be refused, got {reply:?}"),
        };
    }

    match call_store(store, op).await {
        Ok(reply) => Ok(reply),
        Err(error) => bail!("the store failed: {error:?}"),
    }
}

async fn call_store(store: &dyn Store, op: &StoreOp) -> Result<StoreReply, StoreError> {
    Ok(match op {
        StoreOp::Enqueue(jobs) => StoreReply::Enqueued(store.enqueue(jobs).await?),
        StoreOp::Claim(request) => StoreReply::Claimed(store.claim(request).await?),
        StoreOp::GiveKeys(jobs) => StoreReply::KeysAssigned(store.give_keys(jobs).await?),
        StoreOp::Settle(settlements) => StoreReply::Settled(store.settle(settlements).await?),
        StoreOp::WriteLogs(logs) => StoreReply::Settled(store.write_logs(logs).await?),
        StoreOp::Heartbeat(session) => {
            let lanes: Vec<Lane> = all_lanes().into_iter().collect();
            StoreReply::Heartbeat(
                store
                    .heartbeat(session, &info(session), None, 0, &lanes)
                    .await?,
            )
        }
        StoreOp::EndSession(session) => {
            store.end_session(session).await?;
            StoreReply::Nothing
        }
        StoreOp::Reclaim(leases, dead, lost) => {
            StoreReply::Reclaimed(store.reclaim(leases, None, *dead, lost).await?)
        }
        StoreOp::Offer(jobs) => {
            let offered = store.offer(jobs).await?;
            StoreReply::Offered(offered, leases(store).await)
        }

        StoreOp::Cancel(jobs, retention) => {
            StoreReply::JobsChanged(store.cancel(jobs, *retention).await?)
        }
        StoreOp::Reschedule(job, due) => {
            StoreReply::JobsChanged(vec![store.reschedule(job, *due).await?])
        }
        StoreOp::Requeue(jobs) => {
            StoreReply::JobsChanged(store.change(jobs, JobChange::Requeue, "").await?)
        }
        StoreOp::Delete(jobs) => StoreReply::JobsChanged(store.delete(jobs).await?),
        StoreOp::Edit(job, edit) => {
            StoreReply::JobsChanged(vec![store.amend(job, edit, "").await?])
        }
        StoreOp::Release(job) => StoreReply::JobsChanged(vec![store.release(job).await?]),
        StoreOp::DeleteBatch(name) => StoreReply::BatchDeleted(store.delete_batch(name).await?),
        StoreOp::ChangeSchedules(changes) => {
            let changed = store.change_schedules(changes).await?;
            StoreReply::SchedulesChanged(changed, store.schedules(None).await?.items)
        }

        StoreOp::Pause(queue) => {
            store.pause(queue).await?;
            StoreReply::Nothing
        }
        StoreOp::Resume(queue) => {
            store.resume(queue).await?;
            StoreReply::Nothing
        }
        StoreOp::Purge(queue) => purge(store, queue).await?,
        StoreOp::Prune(by_kind) => StoreReply::Pruned(prune(store, by_kind.clone()).await?),

        StoreOp::Find(queue, id) => StoreReply::Views(store.find(queue.as_ref(), id).await?),
        StoreOp::List(query) => list(store, query).await?,
        StoreOp::Logs(job) => StoreReply::Logs(store.logs(job).await?),

        StoreOp::ReadState(bucket, keys) => {
            StoreReply::State(store.read_state(bucket, keys).await?)
        }
        StoreOp::SetState(bucket, key, value) => {
            StoreReply::Version(store.set_state(bucket, key, value).await?)
        }
        StoreOp::DeleteState(bucket, key) => {
            StoreReply::Deleted(store.delete_state(bucket, key).await?)
        }
        StoreOp::EmptyBucket(bucket) => {
            let (deleted, more) = store.empty_bucket(bucket).await?;
            StoreReply::Emptied(deleted, more)
        }

        StoreOp::StepClock(_) | StoreOp::PassTime(_) | StoreOp::Invalid(_) => StoreReply::Nothing,
    })
}

async fn purge(store: &dyn Store, queue: &Name) -> Result<StoreReply, StoreError> {
    let mut purged = 0;
    for _ in 0..CALLS_MAX {
        let PurgeProgress {
            jobs: count, more, ..
        } = store.purge_step(queue, None).await?;
        purged += count;
        if !more || count == 0 {
            return Ok(StoreReply::Purged(purged, more));
        }
    }
    panic!("purge never ends");
}

/// The lanes of heartbeats: all that a run may have.
pub(super) fn all_lanes() -> BTreeSet<Lane> {
    let mut lanes = BTreeSet::new();
    for queue in KINDS.into_iter().chain([MIXED]) {
        for kind in KINDS {
            lanes.insert(Lane {
                queue: name(queue),
                kind: name(kind),
            });
        }
    }
    lanes
}

async fn prune(
    store: &dyn Store,
    by_kind: BTreeMap<Name, KindRetention>,
) -> Result<PruneProgress, StoreError> {
    // A job gets no new date in the millisecond of its end.
    pass(store, 1).await;

    let in_force = RetentionInForce::new(move |lane| by_kind.get(&lane.kind).copied());
    let mut total = PruneProgress::default();
    let mut idle_calls = 0;

    for _ in 0..CALLS_MAX {
        let pruned = store.prune(&in_force).await?;
        total.jobs += pruned.jobs;
        total.ids += pruned.ids;

        // One call that removes nothing may be the first half of a sweep, so wait for two.
        let is_idle = pruned.jobs == 0 && pruned.ids == 0 && !pruned.more;
        idle_calls = if is_idle { idle_calls + 1 } else { 0 };
        if idle_calls == 2 {
            return Ok(total);
        }
    }
    panic!("prune never ends");
}

/// Lists all pages. The first call returns the error of an invalid query, on which `list_all` would panic.
async fn list(store: &dyn Store, query: &JobListQuery) -> Result<StoreReply, StoreError> {
    store.list(query).await?;
    Ok(StoreReply::Views(list_all(store, query).await))
}
