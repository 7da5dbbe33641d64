//! Routes of queues.

use hourhand_admin::json::job_out::List;
use hourhand_admin::operate::queues::{self, PausedOut, details, look, unknown};
use hourhand_core::names::Name;
use hourhand_store::Counted;
use http::StatusCode;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

/// Queues in order of name. They are read at most once a second for all callers.
pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let (caller, limit) = (call.caller()?, call.limit()?);
    let after = call.query.parsed::<Name>("cursor")?;
    let seen = call.store()?.view.look().await?;
    let wanted = |queue: &Name| {
        after.as_ref().is_none_or(|after| queue > after) && caller.check_queue(queue).is_ok()
    };
    let mut queues = seen
        .counts
        .queues
        .iter()
        .filter(|counts| wanted(&counts.queue));
    let items: Vec<_> = queues.by_ref().take(limit).collect();
    let cursor = items
        .last()
        .filter(|_| queues.next().is_some())
        .map(|last| last.queue.to_string());
    let items = items
        .into_iter()
        .map(|counts| details(counts, &seen.sessions, seen.counts.now_ms))
        .collect();
    Answer::json(StatusCode::OK, &List { items, cursor })
}

pub(crate) async fn show(call: Call) -> Result<Answer, Problem> {
    let (opened, queue) = (call.store()?, queue(&call)?);
    let (counts, runners) = look(&*opened.store, Counted::One(&queue)).await?;
    let found = counts.queues.first().ok_or_else(|| unknown(&queue))?;
    Answer::json(
        StatusCode::OK,
        &details(found, &runners.sessions, counts.now_ms),
    )
}

pub(crate) async fn pause(call: Call) -> Result<Answer, Problem> {
    let (opened, queue) = (call.store()?, queue(&call)?);
    queues::pause(&*opened.store, &queue).await?;
    changed(&call, &queue, true)
}

pub(crate) async fn resume(call: Call) -> Result<Answer, Problem> {
    let (opened, queue) = (call.store()?, queue(&call)?);
    queues::resume(&*opened.store, &queue).await?;
    changed(&call, &queue, false)
}

fn changed(call: &Call, queue: &Name, paused: bool) -> Result<Answer, Problem> {
    tracing::info!(token = %call.caller()?.name, %queue, paused, "a queue was changed over HTTP");
    Answer::json(
        StatusCode::OK,
        &PausedOut {
            queue: queue.as_str(),
            paused,
        },
    )
}

/// The queue in the path, if the caller may use it.
fn queue(call: &Call) -> Result<Name, Problem> {
    let queue = call.named()?;
    call.caller()?.check_queue(&queue)?;
    Ok(queue)
}
