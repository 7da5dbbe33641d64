//! The job that stands in for a follow-up job with a conflict, because no caller gets that answer. A runner makes it a dead letter,
//! and its retry enqueues the follow-up job again.
//!
//! lua/includes/follow_ups.lua makes the same job.

use hourhand_core::job::facts::{self, META_CONFLICT, META_FOLLOWS, META_SUPERSEDES};
use hourhand_core::job::{DueTime, Job, NewJob, OnConflict};
use hourhand_core::names::JobId;

use super::repeats::digest;

/// The stand-in for `job`. Its id follows from the job, so a newer one replaces an equal one that still waits.
pub fn stand_in_for(job: &NewJob, wanted_id: &JobId, now_ms: u64) -> NewJob {
    let (_, due_ms) = job.times(now_ms);
    let content = [wanted_id.as_str().as_bytes(), b" ", &job.payload].concat();
    let id = format!("conflict-{}", digest(&job.kind, Some(&content)));

    let mut stand_in = NewJob {
        id: Some(JobId::new(&id).expect("it is short and plain")),
        due: DueTime::NOW,
        on_conflict: OnConflict::Replace,
        ..job.clone()
    };
    let wanted = format!("{due_ms} {wanted_id}");
    facts::set(&mut stand_in.meta, META_CONFLICT, wanted);
    stand_in
}

/// The follow-up job for which a job stands in. `None` for any other job. It needs a free id, because it must neither replace a job
/// that has come since, nor be dropped as its repeat.
pub fn wanted_job(stand_in: &Job) -> Option<NewJob> {
    let (due_ms, id) = facts::value(&stand_in.meta, META_CONFLICT)?.split_once(' ')?;

    let mut meta = stand_in.meta.clone();
    meta.retain(|(key, _)| ![META_CONFLICT, META_FOLLOWS, META_SUPERSEDES].contains(&key.as_str()));

    Some(NewJob {
        id: Some(JobId::new(id).ok()?),
        kind: stand_in.kind.clone(),
        queue: stand_in.queue.clone(),
        priority: stand_in.priority,
        due: DueTime::At(due_ms.parse().ok()?),
        age_ms: 0,
        payload: stand_in.payload.clone(),
        max_attempts: stand_in.max_attempts,
        timeout_ms: stand_in.timeout_ms,
        meta,
        traceparent: stand_in.traceparent.clone(),
        source: stand_in.source.clone(),
        on_conflict: OnConflict::Reject,
    })
}
