//! `POST /v1/bulk`: changes all jobs of a filter.

use std::time::Duration;

use hourhand_admin::operate::bulk::selection::BulkCutoff;
use hourhand_admin::operate::bulk::{BulkAction, cutoff_ms};
use hourhand_core::job::JobState;
use hourhand_store::Store;
use hourhand_util::schema;
use hourhand_util::units::{parse_timestamp_ms, rfc3339};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep_until;

use super::filter::JobFilter;
use super::result;
use crate::api::bulks::{BulkOperation, BulkRequest};
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::query::QueryParams;
use crate::api::{ApiError, RouteResult};

/// How long a request waits for the end, unless it has `wait`.
const DEFAULT_WAIT: Duration = Duration::from_secs(20);

/// The progress of a change to many jobs.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Bulk")]
pub(crate) struct BulkProgressOut {
    /// `stopped` means that an operator has stopped the change in the dashboard.
    #[schemars(extend("enum" = ["running", "done", "stopped"]))]
    state: &'static str,
    /// Jobs that were changed so far.
    done: u64,
    /// Jobs whose runner was asked to stop them.
    asked: u64,
    /// Jobs that changed just before their turn.
    skipped: u64,
    /// Jobs that were enqueued or changed after this time stay as they are.
    #[schemars(with = "schema::TimestampSchema")]
    until: String,
    /// Only if jobs were left out, because newer jobs have taken their ids, they are past their deadline, or their batches are gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    warning: Option<String>,
}

pub(crate) async fn change_jobs(mut call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let caller = call.caller()?.clone();
    let params = &call.query;

    let action = params.text("action").unwrap_or_default().parse();
    let action = action.map_err(|error| ApiError::in_param("action", error))?;
    let filter = JobFilter::from_params(params, &*backend.store).await?;
    if filter.query.states.is_empty() {
        return Err(ApiError::bad_request(
            "expected state or retrying=true: nothing selects the jobs",
        ));
    }
    let repeats_work =
        action == BulkAction::Retry && filter.query.states.contains(&JobState::Completed);
    if repeats_work && !params.parsed("again")?.unwrap_or(false) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "a retry of completed jobs would repeat their work: if you want that, add again=true",
        ));
    }
    let wait_until = result::wait_deadline(&call)?.unwrap_or(call.started_at + DEFAULT_WAIT);
    let until_ms = parse_cutoff_ms(params, &*backend.store).await?;
    let cutoff = match params.text("until") {
        Some(_) => BulkCutoff::Given(until_ms),
        None => BulkCutoff::AtRequest(until_ms),
    };

    let order = BulkRequest::new(&call.api, &caller, action, filter, params, cutoff)?;
    let bulk = call.api.bulk_operations.start(&call.api, caller, order)?;
    if wait_until > call.started_at && call.try_begin_long_poll() {
        let mut stopping = call.api.stopping.subscribe();
        tokio::select! {
            () = bulk.wait_for_end() => {}
            () = sleep_until(wait_until.into()) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    answer_with_progress(&bulk, until_ms)
}

/// The parameter `until`, by the store's clock. It defaults to now, and may not be in the future.
async fn parse_cutoff_ms(params: &QueryParams, store: &dyn Store) -> Result<u64, ApiError> {
    let until = params.text("until").map(parse_timestamp_ms).transpose();
    let until = until.map_err(|error| ApiError::in_param("until", error))?;

    let now_ms = cutoff_ms(store).await?;
    let until_ms = until.unwrap_or(now_ms);
    if until_ms > now_ms {
        // A retry would never end, and a repeated request would change later jobs.
        let now = rfc3339(now_ms);
        let until = rfc3339(until_ms);
        return Err(ApiError::bad_request(format!(
            "until: expected {now} or earlier, got {until}"
        )));
    }
    Ok(until_ms)
}

fn answer_with_progress(bulk: &BulkOperation, until_ms: u64) -> RouteResult {
    let outcome = bulk.outcome();
    let counts = bulk.counts();
    let until = rfc3339(until_ms);

    let (status, state) = match outcome {
        None => (StatusCode::ACCEPTED, "running"),
        Some(Ok(())) if bulk.was_stopped() => (StatusCode::OK, "stopped"),
        Some(Ok(())) => (StatusCode::OK, "done"),
        Some(Err(error)) => {
            let done = counts.done;
            let verb = bulk.change.done();
            let detail = format!(
                "{}: {done} {verb} so far. Repeat it with until={until}",
                error.detail
            );
            return Err(ApiError::new(error.status, detail));
        }
    };

    let out = BulkProgressOut {
        state,
        done: counts.done,
        asked: counts.stop_requested,
        skipped: counts.skipped(),
        until,
        warning: counts.warning(),
    };
    BufferedHttpResponse::json(status, &out)
}
