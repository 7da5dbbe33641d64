//! Explains the answer `conflict`. `holder` is the job that has the id, if it was found.

use hourhand_core::clock::wall_ms;
use hourhand_core::job::{JobView, NewJob, OnConflict, State};
use hourhand_store::{Enqueued, FindJobs};

/// Reads the job that holds the id, and returns the [`text`] of the conflict.
pub async fn explain(store: &dyn FindJobs, job: &NewJob, answer: &Enqueued) -> String {
    let found = store.find(Some(&job.queue), &answer.id).await;
    text(job, answer, found.unwrap_or_default().first())
}

/// The cause and its remedy, unless `on_conflict` and the holder's state explain the conflict.
pub fn cause(job: &NewJob, holder: Option<&JobView>) -> Option<&'static str> {
    if job.on_conflict == OnConflict::Keep || holder?.job.kind != job.kind {
        return Some("the kinds of a queue share their ids: choose another id, such as KIND-ID");
    }
    let holder = holder.filter(|view| matches!(view.state, State::Scheduled | State::Ready))?;
    let deadline_ms = job.deadline_ms(wall_ms()).or(holder.job.deadline_ms())?;
    (job.on_conflict == OnConflict::Reschedule && deadline_ms < job.times(wall_ms()).1)
        .then_some("it would be due after its deadline: pass a later deadline too")
}

/// The whole message.
pub fn text(job: &NewJob, answer: &Enqueued, holder: Option<&JobView>) -> String {
    let state = holder
        .filter(|view| view.state == answer.state)
        .map_or(answer.state.as_str(), JobView::state_word);
    let other = holder
        .map(|view| &view.job.kind)
        .filter(|kind| **kind != job.kind);
    let kinds = other
        .map(|kind| format!(", of kind {kind} and not {}", job.kind))
        .unwrap_or_default();
    let refused = match (cause(job, holder), job.on_conflict) {
        (Some(cause), _) => format!("not enqueued, because {cause}"),
        (None, OnConflict::Reject) => "not enqueued, because on_conflict is reject".to_owned(),
        (None, how) => format!("cannot {} it", how.as_str()),
    };
    format!(
        "{} exists in queue {} and is {state}{kinds}: {refused}",
        answer.id, job.queue
    )
}
