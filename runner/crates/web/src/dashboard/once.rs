//! Lets a form act once, however often it is sent and whichever runners get it.
//!
//! The first request adds a record to the store, acts, and writes its answer there. A repeat waits for that answer. An
//! action answers with a redirect, so a reload repeats nothing either.

use std::time::Duration;

use hourhand_admin::operate::actions;
use hourhand_core::clock::wall_ms;
use hourhand_core::hex;
use hourhand_store::records::expiring::{self, Expiring};
use hourhand_store::records::own::{self, SentFormKey};
use hourhand_store::{Store, StoreError};
use http::StatusCode;
use http::header::LOCATION;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::{sleep, timeout};

use super::address::redirect_to;
use super::request::DashboardRequest;
use super::visit::PageFuture;
use crate::api::{ApiError, REQUEST_TIMEOUT, RouteResult};

/// How long a repeat is recognized at least.
const RECORD_LIFETIME_MS: u64 = 10 * 60_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
enum FormState {
    Acting,
    /// It has acted, and redirects to this URL.
    Done(String),
    /// It has failed with this message, and may have acted.
    InDoubt(String),
}

/// Runs a form's action, or returns the answer that the same form has got before.
pub(super) async fn submit(
    request: DashboardRequest,
    action: fn(DashboardRequest) -> PageFuture,
) -> RouteResult {
    let store = request.store()?.store.clone();
    let operator = request.caller().operator_name();
    // Stopping a bulk change is safe to repeat, and must not wait for the store that the change keeps busy.
    if request.field("action") == Some("stop") {
        return actions::run_and_record(&*store, &operator, action(request)).await;
    }

    // The fields include the key of the loaded page. The query can change on the way to a runner.
    let hash = hex::encode(Sha256::digest(format!(
        "{} {:?} {:?}",
        request.uri.path(),
        request.query.pairs(),
        request.form
    )));

    let once = async move {
        let key = SentFormKey(&hash);
        match wait_for_turn(&*store, key).await {
            Ok(Some(earlier_answer)) => return earlier_answer,
            Ok(None) => {}
            // A full store must still take deletes.
            Err(StoreError::Full(error)) => tracing::debug!(error, "cannot record a form"),
            Err(error) => return Err(error.into()),
        }

        let answer = actions::run_and_record(&*store, &operator, action(request)).await;
        if let Err(error) = record_answer(&*store, key, &answer).await {
            tracing::debug!(%error, "cannot record the answer to a form");
        }
        answer
    };

    // In a task, because the second click of a double click closes the connection of the first.
    match tokio::spawn(timeout(REQUEST_TIMEOUT, once)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) | Err(_) => Err(ApiError::timed_out()),
    }
}

fn record(value: FormState) -> Expiring<FormState> {
    Expiring {
        until_ms: wall_ms() + RECORD_LIFETIME_MS,
        value,
    }
}

/// Waits until this request may act, or an earlier one has an answer.
async fn wait_for_turn(
    store: &dyn Store,
    key: SentFormKey<'_>,
) -> Result<Option<RouteResult>, StoreError> {
    while !record(FormState::Acting).add(store, key).await? {
        match expiring::read(store, key).await? {
            Some(FormState::Done(url)) => return Ok(Some(Ok(redirect_to(&url)))),
            Some(FormState::InDoubt(detail)) => {
                return Ok(Some(Err(ApiError::unavailable(detail))));
            }
            Some(FormState::Acting) | None => sleep(POLL_INTERVAL).await,
        }
    }
    Ok(None)
}

async fn record_answer(
    store: &dyn Store,
    key: SentFormKey<'_>,
    answer: &RouteResult,
) -> Result<(), StoreError> {
    let state = match answer {
        Ok(answer) if answer.status == StatusCode::SEE_OTHER => {
            let location = answer.headers.iter().find(|(name, _)| name == LOCATION);
            let url = location.and_then(|(_, url)| url.to_str().ok());
            FormState::Done(url.unwrap_or("/").to_owned())
        }
        Err(error) if error.status.is_server_error() => FormState::InDoubt(error.detail.clone()),
        // It was refused, or asks for a confirmation. So a repeat may try for itself.
        _ => return own::delete(store, key).await,
    };
    record(state).replace(store, key).await
}
