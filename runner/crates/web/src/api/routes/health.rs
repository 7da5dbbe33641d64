//! The liveness and readiness probes.

use std::time::Duration;

use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;

use crate::api::RouteResult;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};

/// How long a thread of the runner may take to start a new task.
const TASK_START_TIMEOUT: Duration = Duration::from_secs(5);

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

async fn answer_probe(call: &AuthorizedApiRequest, problem: Option<&str>) -> RouteResult {
    let status = if problem.is_some() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::OK
    };
    let reason = if problem.is_some() && call.has_valid_token().await {
        problem
    } else {
        None
    };

    let ok = problem.is_none();
    BufferedHttpResponse::json(status, &HealthOut { ok, reason })
}

/// Answers once a thread of the runner has taken a task.
pub(crate) async fn liveness(call: AuthorizedApiRequest) -> RouteResult {
    let is_stuck = match call.api.status.io_runtime() {
        Some(io) => timeout(TASK_START_TIMEOUT, io.spawn(async {}))
            .await
            .is_err(),
        None => false,
    };
    answer_probe(&call, is_stuck.then_some("the runner's threads are stuck")).await
}

pub(crate) async fn readiness(call: AuthorizedApiRequest) -> RouteResult {
    if !call.api.status.runs_jobs {
        return answer_probe(&call, Some("this process runs no jobs")).await;
    }
    let problem = call.api.status.check_ready().err();
    answer_probe(&call, problem.map(|problem| problem.to_string()).as_deref()).await
}
