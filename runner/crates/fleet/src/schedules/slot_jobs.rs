//! Reads what has become of the jobs of schedules, for commands and for runners.

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::job::{Job, JobState, Mark, TokenBatchNameSuffix};
use hourhand_core::names::Name;
use hourhand_handlers::schedule::{
    OverlapLockHolder, OverlapPolicy, Schedule, ScheduleRecord, ScheduleSlotJobState, job_source,
    slot_id,
};
use hourhand_store::{FindJobs, QueueSelection, Store, StoreError};

use crate::delay::ProblemCause;
use crate::liveness::{is_lane_served, serving_runners};
use crate::runners;
use crate::why_waiting::{LaneWaitReason, why_waiting};

/// How many slots of a schedule, and how many schedules of a list, are read at once.
const CONCURRENT_READS: usize = 16;
/// The value of `hourhand.overlap` for a triggered job that must not overlap.
pub const OVERLAP_WAIT: &str = "wait";

/// The state of the job that a schedule enqueued for the time `slot_ms`.
pub async fn read_slot_job(
    store: &dyn FindJobs,
    name: &Name,
    queue: &Name,
    slot_ms: u64,
) -> Result<ScheduleSlotJobState, StoreError> {
    let Some(id) = slot_id(name, slot_ms) else {
        return Ok(ScheduleSlotJobState::Gone);
    };
    let Some(view) = store.find(Some(queue), &id).await?.pop() else {
        return Ok(ScheduleSlotJobState::Gone);
    };

    if view.state == JobState::Cancelled {
        return Ok(ScheduleSlotJobState::Gone);
    }
    if view.state.is_finished() {
        return Ok(ScheduleSlotJobState::Ended);
    }
    if view.state == JobState::Running || view.marks.has(Mark::Started) {
        return Ok(ScheduleSlotJobState::Started);
    }

    Ok(ScheduleSlotJobState::Waiting {
        due_ms: view.due_ms,
        deadline_ms: view.job.deadline_ms(),
    })
}

/// Whether the schedule's `overlap` applies to a job.
pub fn overlap_applies_to(name: &Name, schedule: &Schedule, job: &Job) -> bool {
    let overlap = job.facts().overlap();
    let allows_overlap = overlap == Some(OverlapPolicy::Allow.as_str());

    // In another queue, the metadata may be forged, or that of a bound token's schedule of this name.
    let is_fired_or_triggered = job.source == job_source(name) || overlap == Some(OVERLAP_WAIT);
    let has_moved = is_fired_or_triggered && TokenBatchNameSuffix::of(&job.meta) == schedule.scope;

    // A handler may have passed its own metadata on to a follow-up job.
    let names_schedule = job.facts().schedule().is_some_and(|named| named == *name);
    let is_own = names_schedule && job.facts().parent().is_none();

    is_own && !allows_overlap && (job.queue == schedule.queue || has_moved)
}

/// The job that holds a schedule: it runs, or waits for its next attempt.
pub async fn find_holder(
    store: &dyn FindJobs,
    name: &Name,
    record: &ScheduleRecord,
    now_ms: u64,
) -> Result<Option<OverlapLockHolder>, StoreError> {
    let Some(holder) = record.last_holder(name, now_ms) else {
        return Ok(None);
    };
    let Some(view) = store.find(Some(&holder.queue), &holder.id).await?.pop() else {
        return Ok(None);
    };

    let is_past_deadline = || {
        view.job
            .deadline_ms()
            .is_some_and(|deadline_ms| deadline_ms < now_ms)
    };
    // A requeued job must take the schedule again: its ordering key may be with a job that waits for
    // the schedule.
    let was_requeued = view.marks.get(Mark::RequeuedAt) / 1_000 > holder.since_ms;
    let has_ended = view.state.is_finished() || is_past_deadline() || was_requeued;

    let holds = view.state == JobState::Running || (!has_ended && view.marks.has(Mark::Started));
    Ok((holds && overlap_applies_to(name, &record.schedule, &view.job)).then_some(holder))
}

/// The states of the jobs of the record's waiting slots that are `wanted`.
pub async fn read_slot_jobs(
    store: &dyn FindJobs,
    name: &Name,
    record: &ScheduleRecord,
    wanted: impl Fn(u64) -> bool,
) -> Result<Vec<(u64, ScheduleSlotJobState)>, StoreError> {
    let slots: Vec<u64> = record
        .waiting
        .iter()
        .copied()
        .filter(|slot| wanted(*slot))
        .collect();

    let jobs = stream::iter(slots).map(|slot| async move {
        let job = read_slot_job(store, name, &record.schedule.queue, slot).await?;
        Ok((slot, job))
    });
    jobs.buffered(CONCURRENT_READS).try_collect().await
}

/// The record, up to date with the jobs of all its waiting slots.
pub async fn refresh_record(
    store: &dyn FindJobs,
    name: &Name,
    record: ScheduleRecord,
    now_ms: u64,
) -> Result<ScheduleRecord, StoreError> {
    let jobs = read_slot_jobs(store, name, &record, |_| true).await?;
    Ok(record.with_job_states(name, &jobs, now_ms))
}

/// The schedules for a list: a time whose job was cancelled, moved or run early is not their next one.
pub async fn refresh_next_times(
    store: &dyn FindJobs,
    schedules: Vec<(Name, ScheduleRecord)>,
    now_ms: u64,
) -> Result<Vec<(Name, ScheduleRecord)>, StoreError> {
    let followed = stream::iter(schedules).map(|(name, record)| async move {
        let may_be_next = |slot: u64| !record.is_last_run(slot) || slot > now_ms;
        let jobs = read_slot_jobs(store, &name, &record, may_be_next).await?;
        let record = record.with_job_states(&name, &jobs, now_ms);
        Ok((name, record))
    });
    followed.buffered(CONCURRENT_READS).try_collect().await
}

/// The schedules that add a job for every time although none can start, each with the reason.
pub async fn find_piling_up<'a>(
    store: &dyn Store,
    schedules: &'a [(Name, ScheduleRecord)],
) -> Result<Vec<(&'a Name, String)>, StoreError> {
    let is_unbounded = |record: &ScheduleRecord| {
        record.schedule.overlap == OverlapPolicy::Allow
            && record.schedule.job.deadline_ms.is_none()
            && record.fires_after(record.looked_ms)
    };
    if !schedules.iter().any(|(_, record)| is_unbounded(record)) {
        return Ok(Vec::new());
    }

    let counts = store.counts_of(QueueSelection::Busy).await?;
    let sessions = store.sessions().await?;
    let paused: Vec<&Name> = counts
        .queues
        .iter()
        .filter(|queue_counts| queue_counts.paused)
        .map(|queue_counts| &queue_counts.queue)
        .collect();
    // Without any runner, `missed` applies.
    let has_runners = serving_runners(&sessions, counts.now_ms).next().is_some();
    let runners = runners::read_live(store).await?;

    let mut piling = Vec::new();
    for (name, record) in schedules.iter().filter(|(_, record)| is_unbounded(record)) {
        let Schedule { queue, kind, .. } = &record.schedule;
        let reason = if paused.contains(&queue) {
            format!("queue {queue} is paused")
        } else if has_runners && !is_lane_served(kind, queue, &sessions, counts.now_ms) {
            format!("no live runner serves kind {kind} in queue {queue}")
        } else if let LaneWaitReason::Dependency(
            ProblemCause::UnavailableDatabase | ProblemCause::UnavailableOrigin,
            _,
        ) = why_waiting(&record.lane(), None, &runners)
        {
            format!("a database or server of kind {kind} is unavailable")
        } else {
            continue;
        };
        piling.push((name, reason));
    }
    Ok(piling)
}
