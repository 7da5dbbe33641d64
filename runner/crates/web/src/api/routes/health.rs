//! The liveness and readiness probes.

use std::time::Duration;

use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

/// How long a thread of the runner may take to start a new task.
const TURN_WITHIN: Duration = Duration::from_secs(5);

/// The outcome of a health check.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Health")]
pub(crate) struct HealthOut<'a> {
    ok: bool,
    /// Only for callers with a token: why the check fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    reason: Option<&'a str>,
}

async fn answer(call: &Call, problem: Option<&str>) -> Result<Answer, Problem> {
    let status = if problem.is_some() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::OK
    };
    let reason = if problem.is_some() && call.has_token().await {
        problem
    } else {
        None
    };

    let ok = problem.is_none();
    Answer::json(status, &HealthOut { ok, reason })
}

/// Answers once a thread of the runner has taken a task.
pub(crate) async fn live(call: Call) -> Result<Answer, Problem> {
    let is_stuck = match call.api.status.io() {
        Some(io) => timeout(TURN_WITHIN, io.spawn(async {})).await.is_err(),
        None => false,
    };
    answer(&call, is_stuck.then_some("the runner's threads are stuck")).await
}

pub(crate) async fn ready(call: Call) -> Result<Answer, Problem> {
    if !call.api.status.runs_jobs {
        return answer(&call, Some("this process runs no jobs")).await;
    }
    let problem = call.api.status.ready().err();
    answer(&call, problem.map(|problem| problem.to_string()).as_deref()).await
}
