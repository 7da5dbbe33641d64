//! Routes of canaries, and the roles that each decision needs.

use hourhand_admin::json::job_out::List;
use hourhand_admin::operate::canaries::{self, Decision};
use hourhand_core::names::Name;
use hourhand_store::Store;
use hourhand_util::schema;
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::releases::body;
use crate::api::Problem;
use crate::api::access::tokens::{Caller, Role};
use crate::api::call::{Answer, Call};

/// Identifies the canary that a decision is about.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CanarySeen")]
pub(crate) struct Seen {
    /// The canary's `mark` from the list. If the mark has changed since, the answer is 409.
    mark: String,
}

/// The outcome of a decision about a canary.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CanaryDecided")]
pub(crate) struct Decided {
    #[schemars(with = "schema::Name")]
    kind: Name,
    /// Runners that don't follow the decision after 15 s, or that it can't reach.
    notes: Vec<String>,
}

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let items = canaries::all(&*call.store()?.store).await?;
    let list = List {
        items,
        cursor: None,
    };

    // `json!` sorts the keys, which is the released order of this answer.
    Answer::json(StatusCode::OK, &json!(list))
}

pub(crate) async fn promote(call: Call) -> Result<Answer, Problem> {
    answer(call, Decision::Promote).await
}

pub(crate) async fn abort(call: Call) -> Result<Answer, Problem> {
    answer(call, Decision::Abort).await
}

pub(crate) async fn restart(call: Call) -> Result<Answer, Problem> {
    answer(call, Decision::Restart).await
}

async fn answer(call: Call, decision: Decision) -> Result<Answer, Problem> {
    let kind: Name = call.named()?;
    let Seen { mark } = body(&call)?;
    let opened = call.store()?;

    let notes = decide(&*opened.store, call.caller()?, &kind, &decision, &mark).await?;
    Answer::json(StatusCode::OK, &Decided { kind, notes })
}

/// Whether a caller may make a decision about the canary with this mark. Choosing the code that
/// serves is deploying. An administrator may only stop a trial, as that leaves the stable version
/// as it is.
pub(crate) fn may_decide(caller: &Caller, decision: &Decision, mark: &str) -> bool {
    let stops_trial = *decision == Decision::Abort && !canaries::is_promoted(mark);
    let is_fleet_admin = caller.may(Role::Admin) && !caller.is_bound();
    caller.may(Role::Deploy) || (stops_trial && is_fleet_admin)
}

/// Makes a decision if the canary still has this mark, and waits for the runners. Returns lines
/// about those that don't follow.
///
/// # Errors
/// When the caller may not make it, the canary has changed, or the store is unavailable.
pub(crate) async fn decide(
    store: &dyn Store,
    caller: &Caller,
    kind: &Name,
    decision: &Decision,
    mark: &str,
) -> Result<Vec<String>, Problem> {
    if !may_decide(caller, decision, mark) {
        caller.check_role(Role::Deploy)?;
    }

    let decided =
        canaries::decide(store, kind, decision, (&caller.source(), false), Some(mark)).await?;
    let Some(decided) = decided else {
        return Ok(Vec::new());
    };

    tracing::info!(token = %caller.name, %kind, ?decision, "a canary was changed over HTTP");
    Ok(canaries::followed(store, &decided).await?)
}
