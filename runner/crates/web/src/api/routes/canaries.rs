//! Routes of canaries, and the roles that each decision needs.

use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::canaries::{self, CanaryDecision};
use hourhand_core::names::Name;
use hourhand_store::Store;
use hourhand_util::schema;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::releases::parse_json_body;
use crate::api::access::tokens::{ApiCaller, TokenRole};
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult};

/// Identifies the canary that a decision is about.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CanarySeen")]
pub(crate) struct CanaryDecisionIn {
    /// The canary's `mark` from the list. If the mark has changed since, the answer is 409.
    mark: String,
}

/// The outcome of a decision about a canary.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CanaryDecided")]
pub(crate) struct CanaryDecisionOut {
    #[schemars(with = "schema::NameSchema")]
    kind: Name,
    /// Runners that don't follow the decision after 15 s, or that it can't reach.
    notes: Vec<String>,
}

pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    let items = canaries::list_canaries(&*call.store()?.store).await?;
    let list = ListPageOut {
        items,
        cursor: None,
    };

    // `json!` sorts the keys, which is the released order of this answer.
    BufferedHttpResponse::json(StatusCode::OK, &json!(list))
}

pub(crate) async fn promote(call: AuthorizedApiRequest) -> RouteResult {
    handle_decision(call, CanaryDecision::Promote).await
}

pub(crate) async fn abort(call: AuthorizedApiRequest) -> RouteResult {
    handle_decision(call, CanaryDecision::Abort).await
}

pub(crate) async fn restart(call: AuthorizedApiRequest) -> RouteResult {
    handle_decision(call, CanaryDecision::Restart).await
}

async fn handle_decision(call: AuthorizedApiRequest, decision: CanaryDecision) -> RouteResult {
    let kind: Name = call.parse_path_param()?;
    let CanaryDecisionIn { mark } = parse_json_body(&call)?;
    let backend = call.store()?;

    let notes = decide_canary(&*backend.store, call.caller()?, &kind, &decision, &mark).await?;
    BufferedHttpResponse::json(StatusCode::OK, &CanaryDecisionOut { kind, notes })
}

/// Whether a caller may make a decision about the canary with this mark. Choosing the code that
/// serves is deploying. An administrator may only stop a trial, as that leaves the stable version
/// as it is.
pub(crate) fn may_decide(caller: &ApiCaller, decision: &CanaryDecision, mark: &str) -> bool {
    let stops_trial = *decision == CanaryDecision::Abort && !canaries::is_promoted_mark(mark);
    let is_fleet_admin = caller.has_role(TokenRole::Admin) && !caller.is_bound();
    caller.has_role(TokenRole::Deploy) || (stops_trial && is_fleet_admin)
}

/// Makes a decision if the canary still has this mark, and waits for the runners. Returns lines
/// about those that don't follow.
///
/// # Errors
/// When the caller may not make it, the canary has changed, or the store is unavailable.
pub(crate) async fn decide_canary(
    store: &dyn Store,
    caller: &ApiCaller,
    kind: &Name,
    decision: &CanaryDecision,
    mark: &str,
) -> Result<Vec<String>, ApiError> {
    if !may_decide(caller, decision, mark) {
        caller.check_role(TokenRole::Deploy)?;
    }

    let may_wait = false;
    let decided = canaries::apply_decision(
        store,
        kind,
        decision,
        &caller.source(),
        may_wait,
        Some(mark),
    )
    .await?;
    let Some(decided) = decided else {
        return Ok(Vec::new());
    };

    tracing::info!(token = %caller.name, %kind, ?decision, "a canary was changed over HTTP");
    Ok(canaries::wait_until_runners_follow(store, &decided).await?)
}
