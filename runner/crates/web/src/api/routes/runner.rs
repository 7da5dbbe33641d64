//! Routes of runners, their handlers and their metrics.

use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::json::stats_out;
use hourhand_monitor::metrics_page::CONTENT_TYPE;
use http::StatusCode;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

pub(crate) async fn handlers(call: Call) -> Result<Answer, Problem> {
    if !call.api.status.runs_jobs {
        let detail = "this process runs no jobs, and has no handlers: ask a runner";
        return Err(Problem::new(StatusCode::NOT_FOUND, detail));
    }

    let handlers = call.api.status.handlers();
    let snapshot = handlers
        .ok_or_else(|| Problem::unavailable("the runner starts, and has no handlers yet"))?;
    Answer::complete_list(snapshot.files.iter().map(HandlerOut::from).collect())
}

pub(crate) async fn runners(call: Call) -> Result<Answer, Problem> {
    let snapshot = call.store()?.view.look().await?;
    let out = stats_out::runners(
        &snapshot.sessions,
        &snapshot.reports,
        snapshot.counts.now_ms,
    );
    Answer::json(StatusCode::OK, &out)
}

pub(crate) async fn metrics(call: Call) -> Result<Answer, Problem> {
    let text = call.store()?.metrics.text().await;
    Ok(Answer::text(CONTENT_TYPE, text))
}
