//! Counts refused enqueues, and adds them to the fleet's events every few seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use http::StatusCode;
use parking_lot::Mutex;

use super::ApiState;

const RECORD_INTERVAL: Duration = Duration::from_secs(3);

/// The refusals that the store doesn't have yet, by status. Each entry has a task that records it.
#[derive(Default)]
pub(super) struct RefusedEnqueueCounts(Mutex<BTreeMap<StatusCode, u64>>);

/// Counts a refused enqueue. A conflict doesn't count: applications use ids to get that answer.
pub(super) fn count_refusal(api: &Arc<ApiState>, status: StatusCode) {
    if status == StatusCode::CONFLICT {
        return;
    }

    let mut unrecorded = api.refusals.0.lock();
    let count = unrecorded.entry(status).or_insert_with(|| {
        tokio::spawn(record_until_drained(Arc::clone(api), status));
        0
    });
    *count += 1;
}

/// Periodically writes the count of this status as an event, until no new refusals have come.
async fn record_until_drained(api: Arc<ApiState>, status: StatusCode) {
    let text = format!(
        "the HTTP API refused enqueues with status {}: {}",
        status.as_str(),
        explain_status(status)
    );
    let event = FleetEventRecord::new(FleetEventType::EnqueuesRefused, status.as_str(), text);

    loop {
        tokio::time::sleep(RECORD_INTERVAL).await;
        let Ok(backend) = api.store() else { continue };
        let times = api.refusals.0.lock()[&status];
        let recorded = events::record(&*backend.store, event.clone().with_count(times)).await;
        if recorded.is_err() {
            continue;
        }

        let mut unrecorded = api.refusals.0.lock();
        let total = unrecorded.remove(&status).unwrap_or_default();
        if total <= times {
            return;
        }
        unrecorded.insert(status, total - times);
    }
}

fn explain_status(status: StatusCode) -> &'static str {
    match status {
        StatusCode::UNAUTHORIZED => "the token is missing, revoked or unknown",
        StatusCode::FORBIDDEN => "the token or the request's origin is not allowed to enqueue them",
        StatusCode::PAYLOAD_TOO_LARGE => "they are too large",
        StatusCode::TOO_MANY_REQUESTS => "they exceed the rate limit of their token",
        _ if status.is_server_error() => "the store or the runner could not take them",
        _ => "the requests are invalid",
    }
}
