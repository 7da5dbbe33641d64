//! Routes of runners, their handlers and their metrics.

use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::json::stats_out;
use hourhand_monitor::metrics_page::CONTENT_TYPE;
use http::StatusCode;

use crate::api::ApiError;
use crate::api::call::{ApiCall, HttpAnswer};

pub(crate) async fn list_handlers(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    if !call.api.status.runs_jobs {
        let detail = "this process runs no jobs, and has no handlers: ask a runner";
        return Err(ApiError::new(StatusCode::NOT_FOUND, detail));
    }

    let handlers = call.api.status.handlers();
    let snapshot = handlers
        .ok_or_else(|| ApiError::unavailable("the runner starts, and has no handlers yet"))?;
    HttpAnswer::complete_list(snapshot.files.iter().map(HandlerOut::from).collect())
}

pub(crate) async fn list_runners(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let snapshot = call.store()?.view.look().await?;
    let out = stats_out::runners_out(
        &snapshot.sessions,
        &snapshot.reports,
        snapshot.counts.now_ms,
    );
    HttpAnswer::json(StatusCode::OK, &out)
}

pub(crate) async fn metrics(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let text = call.store()?.metrics.render().await;
    Ok(HttpAnswer::text(CONTENT_TYPE, text))
}
