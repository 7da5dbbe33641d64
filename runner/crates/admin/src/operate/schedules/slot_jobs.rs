//! Reads what has become of the jobs of schedules, for commands and for runners.

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::job::{JobView, State};
use hourhand_core::names::Name;
use hourhand_handlers::schedule::{Overlap, Record, SlotJob, slot_id};
use hourhand_store::{Counted, FindJobs, JobRef, Store, StoreError};

use crate::json::stats_out::{is_lane_served, serving};

/// How many slots of a schedule, and how many schedules of a list, are read at once.
const AT_ONCE: usize = 16;

/// What has become of the job of a slot in this queue.
pub async fn job_of(
    store: &dyn FindJobs,
    name: &Name,
    queue: &Name,
    slot_ms: u64,
) -> Result<SlotJob, StoreError> {
    let Some(id) = slot_id(name, slot_ms) else { return Ok(SlotJob::Gone) };
    let Some(view) = store.find(Some(queue), &id).await?.pop() else { return Ok(SlotJob::Gone) };
    Ok(if view.state == State::Cancelled {
        SlotJob::Gone
    } else if view.state.is_finished() {
        SlotJob::Ended
    } else if view.state == State::Running || has_run(store, &view).await? {
        SlotJob::Started
    } else {
        SlotJob::Waits {
            enqueued_ms: view.job.enqueued_ms,
            due_ms: view.due_ms,
            deadline_ms: view.job.deadline_ms(),
        }
    })
}

/// Whether a job has had a run before its current lease, if any.
pub async fn has_run(store: &dyn FindJobs, view: &JobView) -> Result<bool, StoreError> {
    let job = JobRef { queue: view.job.queue.clone(), id: view.job.id.clone() };
    Ok(store.life(&job).await?.is_some_and(|life| life.has_run))
}

/// What has become of the jobs of the record's waiting slots that are `wanted`.
pub async fn jobs_of(
    store: &dyn FindJobs,
    name: &Name,
    record: &Record,
    wanted: impl Fn(u64) -> bool,
) -> Result<Vec<(u64, SlotJob)>, StoreError> {
    let slots: Vec<u64> = record.waiting.iter().copied().filter(|slot| wanted(*slot)).collect();
    let jobs = stream::iter(slots)
        .map(|slot| async move { Ok((slot, job_of(store, name, &record.schedule.queue, slot).await?)) });
    jobs.buffered(AT_ONCE).try_collect().await
}

/// The record, up to date with the jobs of all its waiting slots.
pub async fn follow(
    store: &dyn FindJobs,
    name: &Name,
    record: Record,
    now_ms: u64,
) -> Result<Record, StoreError> {
    let jobs = jobs_of(store, name, &record, |_| true).await?;
    Ok(record.following(name, &jobs, now_ms))
}

/// The schedules for a list: a time whose job was cancelled, moved or run early is not their next one.
pub async fn follow_next(
    store: &dyn FindJobs,
    schedules: Vec<(Name, Record)>,
    now_ms: u64,
) -> Result<Vec<(Name, Record)>, StoreError> {
    let followed = stream::iter(schedules).map(|(name, record)| async move {
        let jobs = jobs_of(store, &name, &record, |slot| !record.has_ended(slot) || slot > now_ms).await?;
        let record = record.following(&name, &jobs, now_ms);
        Ok((name, record))
    });
    followed.buffered(AT_ONCE).try_collect().await
}

/// The schedules that add a job for every time although none can start, each with the reason.
pub async fn piling_up<'a>(
    store: &dyn Store,
    schedules: &'a [(Name, Record)],
) -> Result<Vec<(&'a Name, String)>, StoreError> {
    let is_unbounded =
        |record: &Record| record.schedule.overlap == Overlap::Allow && record.fires_after(record.looked_ms);
    if !schedules.iter().any(|(_, record)| is_unbounded(record)) {
        return Ok(Vec::new());
    }
    let (counts, sessions) = (store.counts_of(Counted::Busy).await?, store.sessions().await?);
    let paused: Vec<&Name> = counts.queues.iter().filter(|of| of.paused).map(|of| &of.queue).collect();
    // Without any runner, `missed` applies.
    let has_runners = serving(&sessions, counts.now_ms).next().is_some();
    let mut piling = Vec::new();
    for (name, record) in schedules.iter().filter(|(_, record)| is_unbounded(record)) {
        let (queue, kind) = (&record.schedule.queue, &record.schedule.kind);
        if paused.contains(&queue) {
            piling.push((name, format!("queue {queue} is paused")));
        } else if has_runners && !is_lane_served(kind, queue, &sessions, counts.now_ms) {
            piling.push((name, format!("no live runner serves kind {kind} in queue {queue}")));
        }
    }
    Ok(piling)
}
