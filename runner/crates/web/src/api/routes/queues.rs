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
    let caller = call.caller()?;
    let limit = call.limit()?;
    let after = call.query.parsed::<Name>("cursor")?;
    let snapshot = call.store()?.view.look().await?;

    let is_listed = |queue: &Name| {
        after.as_ref().is_none_or(|after| queue > after) && caller.may_use_queue(queue)
    };
    let mut queues = snapshot
        .counts
        .queues
        .iter()
        .filter(|counts| is_listed(&counts.queue));
    let items: Vec<_> = queues.by_ref().take(limit).collect();
    let cursor = match items.last() {
        Some(last) if queues.next().is_some() => Some(last.queue.to_string()),
        _ => None,
    };

    let items = items
        .into_iter()
        .map(|counts| details(counts, &snapshot.sessions, snapshot.counts.now_ms))
        .collect();
    Answer::json(StatusCode::OK, &List { items, cursor })
}

pub(crate) async fn show(call: Call) -> Result<Answer, Problem> {
    let opened = call.store()?;
    let queue = queue(&call)?;

    let (counts, runners) = look(&*opened.store, Counted::One(&queue)).await?;
    let found = counts.queues.first().ok_or_else(|| unknown(&queue))?;
    let out = details(found, &runners.sessions, counts.now_ms);
    Answer::json(StatusCode::OK, &out)
}

pub(crate) async fn pause(call: Call) -> Result<Answer, Problem> {
    let opened = call.store()?;
    let queue = queue(&call)?;
    queues::pause(&*opened.store, &queue).await?;
    changed(&call, &queue, true)
}

pub(crate) async fn resume(call: Call) -> Result<Answer, Problem> {
    let opened = call.store()?;
    let queue = queue(&call)?;
    queues::resume(&*opened.store, &queue).await?;
    changed(&call, &queue, false)
}

fn changed(call: &Call, queue: &Name, paused: bool) -> Result<Answer, Problem> {
    tracing::info!(token = %call.caller()?.name, %queue, paused, "a queue was changed over HTTP");

    let queue = queue.as_str();
    Answer::json(StatusCode::OK, &PausedOut { queue, paused })
}

/// The queue in the path, if the caller may use it.
fn queue(call: &Call) -> Result<Name, Problem> {
    let queue = call.named()?;
    call.caller()?.check_queue(&queue)?;
    Ok(queue)
}
