//! Routes of queues.

use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::queues::{
    self, QueuePausedOut, no_such_queue, queue_details_out, read_counts_and_runners,
};
use hourhand_core::names::Name;
use hourhand_store::QueueSelection;
use http::StatusCode;

use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult};

/// Queues in order of name. They are read at most once a second for all callers.
pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    let caller = call.caller()?;
    let limit = call.page_limit()?;
    let after = call.query.parsed::<Name>("cursor")?;
    let snapshot = call.store()?.stats_cache.look().await?;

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
        .map(|counts| queue_details_out(counts, &snapshot.sessions, snapshot.counts.now_ms))
        .collect();
    BufferedHttpResponse::json(StatusCode::OK, &ListPageOut { items, cursor })
}

pub(crate) async fn show(call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let queue = requested_queue(&call)?;

    let (counts, runners) =
        read_counts_and_runners(&*backend.store, QueueSelection::One(&queue)).await?;
    let found = counts.queues.first().ok_or_else(|| no_such_queue(&queue))?;
    let out = queue_details_out(found, &runners.sessions, counts.now_ms);
    BufferedHttpResponse::json(StatusCode::OK, &out)
}

pub(crate) async fn pause(call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let queue = requested_queue(&call)?;
    queues::pause(&*backend.store, &queue).await?;
    let paused = true;
    log_and_answer(&call, &queue, paused)
}

pub(crate) async fn resume(call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let queue = requested_queue(&call)?;
    queues::resume(&*backend.store, &queue).await?;
    let paused = false;
    log_and_answer(&call, &queue, paused)
}

fn log_and_answer(call: &AuthorizedApiRequest, queue: &Name, paused: bool) -> RouteResult {
    tracing::info!(token = %call.caller()?.name, %queue, paused, "a queue was changed over HTTP");

    let queue = queue.as_str();
    BufferedHttpResponse::json(StatusCode::OK, &QueuePausedOut { queue, paused })
}

/// The queue in the path, if the caller may use it.
fn requested_queue(call: &AuthorizedApiRequest) -> Result<Name, ApiError> {
    let queue = call.parse_path_param()?;
    call.caller()?.check_queue(&queue)?;
    Ok(queue)
}
