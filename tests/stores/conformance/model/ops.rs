//! The steps of a run, and the answers of the store.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use bytes::Bytes;
use hourhand_core::effects::StateSnapshot;
use hourhand_core::job::{DueTime, JobView, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    AttemptLog, ClaimReply, ClaimRequest, ClaimedJob, DeleteBatchOutcome, EnqueueReply,
    HeartbeatReply, JobChangeOutcome, JobKeyAssignment, JobListQuery, JobRanOrRequeuedFlags,
    JobRef, JobRestoreOutcome, Lane, ListedLease, LogWrite, PayloadEdit, PruneProgress,
    ReclaimCounts, Retention, ScheduleChange, ScheduleChangeOutcome, SessionId, SettleReply,
    Settlement, Store, StoreError, StoredSchedule,
};

use super::generate::{KINDS, MIXED};
use super::state::Key;
use crate::fixture::{info, leases, list_all, name};

/// Most calls that one purge or prune of a small store takes.
const CALLS_MAX: usize = 50;

/// One step.
#[derive(Debug, Clone)]
pub(super) enum Op {
    Enqueue(Vec<NewJob>),
    Claim(ClaimRequest),
    GiveKeys(Vec<JobKeyAssignment>),
    Settle(Vec<Settlement>),
    WriteLogs(Vec<LogWrite>),
    Heartbeat(SessionId),
    EndSession(SessionId),
    Reclaim(Vec<ListedLease>, Retention),
    Offer(Vec<ClaimedJob>),
    Cancel(Vec<JobRef>, Retention),
    Reschedule(JobRef, DueTime),
    Requeue(Vec<JobRef>),
    Delete(Vec<JobRef>),
    Edit(JobRef, PayloadEdit),
    Release(JobRef),
    Life(JobRef),
    DeleteBatch(String),
    ChangeSchedules(Vec<ScheduleChange>),
    Pause(Name),
    Resume(Name),
    /// Repeated until the store has no more, or only running jobs.
    Purge(Name),
    /// Repeated until nothing more is removed.
    Prune,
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
    /// Invalid: the store must refuse it and change nothing.
    Refused(Box<Op>),
}

impl Op {
    /// The jobs that it enqueues.
    pub(super) fn new_jobs(&self) -> Vec<&NewJob> {
        match self {
            Self::Enqueue(jobs) => jobs.iter().collect(),
            Self::ChangeSchedules(changes) => {
                changes.iter().flat_map(|change| &change.jobs).collect()
            }
            Self::Settle(all) => all
                .iter()
                .flat_map(|one| &one.effects)
                .flat_map(|of| &of.children)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// The chosen ids of the jobs that it enqueues or offers.
    pub(super) fn new_ids(&self) -> Vec<Key> {
        if let Self::Offer(jobs) = self {
            return jobs
                .iter()
                .map(|of| (of.job.queue.clone(), of.job.id.clone()))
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
                | Self::Prune
        )
    }
}

/// What the store answered.
#[derive(Debug, Clone)]
pub(super) enum Answer {
    Nothing,
    Enqueued(Vec<EnqueueReply>),
    Claimed(ClaimReply),
    Given(u64),
    Settled(Vec<SettleReply>),
    Pulse(HeartbeatReply),
    Reclaimed(ReclaimCounts),
    /// With all leases, as they were a moment later.
    Offered(Vec<JobRestoreOutcome>, Vec<ListedLease>),
    Verdicts(Vec<JobChangeOutcome>),
    Life(Option<JobRanOrRequeuedFlags>),
    BatchDeleted(DeleteBatchOutcome),
    /// With all schedules, as they were a moment later.
    Changed(Vec<ScheduleChangeOutcome>, Vec<StoredSchedule>),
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
pub(super) async fn perform(store: &dyn Store, op: &Op) -> Result<Answer> {
    if let Op::Refused(op) = op {
        return match ask(store, op).await {
            Err(StoreError::Invalid(_)) => Ok(Answer::Nothing),
            Err(error) => bail!("expected to be refused as invalid, got {error:?}"),
            Ok(answer) => bail!("expected to be refused, got {answer:?}"),
        };
    }
    match ask(store, op).await {
        Ok(answer) => Ok(answer),
        Err(error) => bail!("the store failed: {error:?}"),
    }
}

async fn ask(store: &dyn Store, op: &Op) -> Result<Answer, StoreError> {
    Ok(match op {
        Op::Enqueue(jobs) => Answer::Enqueued(store.enqueue(jobs).await?),
        Op::Claim(request) => Answer::Claimed(store.claim(request).await?),
        Op::GiveKeys(jobs) => Answer::Given(store.give_keys(jobs).await?),
        Op::Settle(settlements) => Answer::Settled(store.settle(settlements).await?),
        Op::WriteLogs(logs) => Answer::Settled(store.write_logs(logs).await?),
        Op::Heartbeat(session) => {
            let lanes: Vec<Lane> = lanes().into_iter().collect();
            Answer::Pulse(store.heartbeat(session, &info(session), 0, &lanes).await?)
        }
        Op::EndSession(session) => {
            store.end_session(session).await?;
            Answer::Nothing
        }
        Op::Reclaim(leases, dead) => Answer::Reclaimed(store.reclaim(leases, *dead).await?),
        Op::Offer(jobs) => {
            let offered = store.offer(jobs).await?;
            Answer::Offered(offered, leases(store).await)
        }
        Op::Cancel(jobs, retention) => Answer::Verdicts(store.cancel(jobs, *retention).await?),
        Op::Reschedule(job, due) => Answer::Verdicts(vec![store.reschedule(job, *due).await?]),
        Op::Requeue(jobs) => Answer::Verdicts(store.requeue(jobs).await?),
        Op::Delete(jobs) => Answer::Verdicts(store.delete(jobs).await?),
        Op::Edit(job, edit) => Answer::Verdicts(vec![store.edit(job, edit, "").await?]),
        Op::Release(job) => Answer::Verdicts(vec![store.release(job).await?]),
        Op::Life(job) => Answer::Life(store.life(job).await?),
        Op::DeleteBatch(name) => Answer::BatchDeleted(store.delete_batch(name).await?),
        Op::ChangeSchedules(changes) => {
            let changed = store.change_schedules(changes).await?;
            Answer::Changed(changed, store.schedules(None).await?.items)
        }
        Op::Pause(queue) => {
            store.pause(queue).await?;
            Answer::Nothing
        }
        Op::Resume(queue) => {
            store.resume(queue).await?;
            Answer::Nothing
        }
        Op::Purge(queue) => purge(store, queue).await?,
        Op::Prune => Answer::Pruned(prune(store).await?),
        Op::Find(queue, id) => Answer::Views(store.find(queue.as_ref(), id).await?),
        Op::List(query) => list(store, query).await?,
        Op::Logs(job) => Answer::Logs(store.logs(job).await?),
        Op::ReadState(bucket, keys) => Answer::State(store.read_state(bucket, keys).await?),
        Op::SetState(bucket, key, value) => {
            Answer::Version(store.set_state(bucket, key, value).await?)
        }
        Op::DeleteState(bucket, key) => Answer::Deleted(store.delete_state(bucket, key).await?),
        Op::EmptyBucket(bucket) => {
            let (deleted, more) = store.empty_bucket(bucket).await?;
            Answer::Emptied(deleted, more)
        }
        Op::StepClock(_) | Op::PassTime(_) | Op::Refused(_) => Answer::Nothing,
    })
}

async fn purge(store: &dyn Store, queue: &Name) -> Result<Answer, StoreError> {
    let mut purged = 0;
    for _ in 0..CALLS_MAX {
        let (some, more) = store.purge(queue).await?;
        purged += some;
        if !more || some == 0 {
            return Ok(Answer::Purged(purged, more));
        }
    }
    panic!("purge never ends");
}

/// The lanes of heartbeats: all that a run may have.
pub(super) fn lanes() -> BTreeSet<Lane> {
    let queues = KINDS.iter().chain(&[MIXED]);
    let lane = |queue: &str, kind: &str| Lane {
        queue: name(queue),
        kind: name(kind),
    };
    queues
        .flat_map(|queue| KINDS.iter().map(|kind| lane(queue, kind)))
        .collect()
}

async fn prune(store: &dyn Store) -> Result<PruneProgress, StoreError> {
    let (mut total, mut idle) = (PruneProgress::default(), 0);
    for _ in 0..CALLS_MAX {
        let pruned = store.prune().await?;
        total.jobs += pruned.jobs;
        total.ids += pruned.ids;
        // If it removed nothing, it may have been the first half of a sweep.
        idle = if pruned.jobs == 0 && pruned.ids == 0 && !pruned.more {
            idle + 1
        } else {
            0
        };
        if idle == 2 {
            return Ok(total);
        }
    }
    panic!("prune never ends");
}

/// Only the first page if it is refused, otherwise all.
async fn list(store: &dyn Store, query: &JobListQuery) -> Result<Answer, StoreError> {
    store.list(query).await?;
    Ok(Answer::Views(list_all(store, query).await))
}
