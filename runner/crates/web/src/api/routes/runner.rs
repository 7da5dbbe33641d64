//! Routes of runners, their handlers and their metrics.

use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::json::stats_out;
use hourhand_monitor::metrics_page::CONTENT_TYPE;
use http::StatusCode;

use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult};

pub(crate) async fn list_handlers(call: AuthorizedApiRequest) -> RouteResult {
    if !call.api.status.runs_jobs {
        let detail = "this process runs no jobs, and has no handlers: ask a runner";
        return Err(ApiError::new(StatusCode::NOT_FOUND, detail));
    }

    let handlers = call.api.status.handlers();
    let snapshot = handlers
        .ok_or_else(|| ApiError::unavailable("the runner starts, and has no handlers yet"))?;
    BufferedHttpResponse::complete_list(snapshot.files.iter().map(HandlerOut::from).collect())
}

pub(crate) async fn list_runners(call: AuthorizedApiRequest) -> RouteResult {
    let snapshot = call.store()?.stats_cache.look().await?;
    let out = stats_out::runners_out(
        &snapshot.sessions,
        &snapshot.reports,
        snapshot.counts.now_ms,
    );
    BufferedHttpResponse::json(StatusCode::OK, &out)
}

pub(crate) async fn metrics(call: AuthorizedApiRequest) -> RouteResult {
    let text = call.store()?.metrics.render().await;
    Ok(BufferedHttpResponse::text(CONTENT_TYPE, text))
}
