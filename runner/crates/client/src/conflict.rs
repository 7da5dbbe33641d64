//! Explains the reply `conflict`. `holder` is the job that has the id, if it was found.

use hourhand_core::clock::wall_ms;
use hourhand_core::job::{JobState, JobView, Mark, NewJob, OnConflict};
use hourhand_core::steps::event::{self, EventIdCollision};
use hourhand_store::checks::lasting_record;
use hourhand_store::{EnqueueReply, FindJobs};

/// Reads the job that holds the id, and returns the [`text`] of the conflict.
pub async fn explain(store: &dyn FindJobs, job: &NewJob, reply: &EnqueueReply) -> String {
    let found = store.find(Some(&job.queue), &reply.id).await;
    text(job, reply, found.unwrap_or_default().first())
}

/// The cause and its remedy, unless `on_conflict` and the holder's state explain the conflict.
pub fn cause(job: &NewJob, holder: Option<&JobView>) -> Option<&'static str> {
    let collision = holder.map(|holder| event::collision_with(job, &holder.job));
    if collision == Some(EventIdCollision::TooMany) {
        return Some(
            "too many events of this name wait without an id: give each event an id, or send it later",
        );
    }

    let is_other_kind = job.conflict_rule() == OnConflict::Keep || holder?.job.kind != job.kind;
    if is_other_kind {
        return Some("the kinds of a queue share their ids: choose another id, such as KIND-ID");
    }

    let holder = holder?;
    if !matches!(holder.state, JobState::Scheduled | JobState::Ready) {
        return None;
    }
    let deadline_ms = job.deadline_ms(wall_ms()).or(holder.job.deadline_ms())?;
    if job.on_conflict != OnConflict::Reschedule {
        return None;
    }

    let (_, due_ms) = job.times(wall_ms());
    (deadline_ms < due_ms)
        .then_some("it would be due after its deadline: pass a later deadline too")
}

/// Why a job without `on_conflict` is no repeat of the holder, and the remedy.
fn why_no_repeat(state: JobState, holder: Option<&JobView>, job: &NewJob) -> &'static str {
    let is_equal = holder.is_some_and(|holder| holder.job.payload == job.payload);
    let has_started = holder.is_none_or(|holder| holder.marks.has(Mark::Started));

    match state {
        _ if job.id.as_ref().and_then(lasting_record).is_some() => {
            "that name stays with its job: choose another id"
        }
        JobState::Dead if holder.is_some() => {
            "that job may be half done: retry it, or set on_conflict to replace for a new job"
        }
        JobState::Dead => "that job may be half done: set on_conflict to replace for a new job",
        JobState::Cancelled if has_started => {
            "that job may have started before its cancel: set on_conflict to replace for a new job"
        }
        JobState::Cancelled => {
            "this enqueue may have begun before the cancel: send a new one if you still want the job"
        }
        _ if holder.is_none() => {
            "that job had another kind or payload: choose another id, or set on_conflict to replace"
        }
        _ if is_equal => "that job is being cancelled: enqueue again once it has ended",
        _ => {
            "the bytes of the payloads differ: set on_conflict to keep or replace, or choose another id"
        }
    }
}

/// The error message for a conflict: the job that holds the id, and why the enqueue was refused.
pub fn text(job: &NewJob, reply: &EnqueueReply, holder: Option<&JobView>) -> String {
    let state = match holder {
        Some(holder) if holder.state == reply.state => holder.state_word(),
        _ => reply.state.as_str(),
    };
    let kinds = match holder {
        Some(holder) if holder.job.kind != job.kind => {
            format!(", of kind {} and not {}", holder.job.kind, job.kind)
        }
        _ => String::new(),
    };
    let refused = match (cause(job, holder), job.on_conflict) {
        (Some(cause), _) => format!("not enqueued, because {cause}"),
        (None, OnConflict::Unset) => format!(
            "not enqueued, because {}",
            why_no_repeat(reply.state, holder, job)
        ),
        (None, OnConflict::Reject) => "not enqueued, because on_conflict is reject".to_owned(),
        (None, on_conflict) => format!("cannot {} it", on_conflict.as_str()),
    };

    format!(
        "{} exists in queue {} and is {state}{kinds}: {refused}",
        reply.id, job.queue
    )
}
