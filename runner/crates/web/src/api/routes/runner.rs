//! Routes of runners, their handlers and their metrics.

use hourhand_admin::json::handler_out::HandlerOut;
use hourhand_admin::json::job_out::List;
use hourhand_admin::json::stats_out;
use hourhand_monitor::metrics_page::CONTENT_TYPE;
use http::StatusCode;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

pub(crate) async fn handlers(call: Call) -> Result<Answer, Problem> {
    if !call.api.status.runs_jobs {
        let none = "this process runs no jobs, and has no handlers: ask a runner";
        return Err(Problem::new(StatusCode::NOT_FOUND, none));
    }
    let handlers = call.api.status.handlers();
    let snapshot = handlers
        .ok_or_else(|| Problem::unavailable("the runner starts, and has no handlers yet"))?;
    let items: Vec<HandlerOut<'_>> = snapshot.files.iter().map(HandlerOut::from).collect();
    Answer::json(
        StatusCode::OK,
        &List {
            items,
            cursor: None,
        },
    )
}

pub(crate) async fn runners(call: Call) -> Result<Answer, Problem> {
    let seen = call.store()?.view.look().await?;
    Answer::json(
        StatusCode::OK,
        &stats_out::runners(&seen.sessions, &seen.reports, seen.counts.now_ms),
    )
}

pub(crate) async fn metrics(call: Call) -> Result<Answer, Problem> {
    Ok(Answer::text(
        CONTENT_TYPE,
        call.store()?.metrics.text().await,
    ))
}
