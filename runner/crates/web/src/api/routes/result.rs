//! Waits for the end of a job: `GET /v1/jobs/{id}/result`, and `POST /v1/jobs` with `wait`.

use std::time::Duration;

use futures_util::future::OptionFuture;
use hourhand_admin::json::job_out::JobOut;
use hourhand_admin::operate::find::{describe_removed_job, read_wait_reasons, removed_jobs};
use hourhand_admin::operate::follow::JobPoller;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::JobIdReservationStore;
use hourhand_util::units;
use http::header::RETRY_AFTER;
use http::{HeaderValue, StatusCode};
use tokio::time::sleep_until;

use super::jobs::{find_requested_job, job_id};
use super::page::{check_job_visible, redact_job, redact_waits};
use crate::api::access::tokens::ApiCaller;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, LONG_POLLS_MAX, RouteResult};

/// The longest wait, from the start of the request. It leaves time for the answer within the
/// request's timeout.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The pause between two reads of the store by all waiting requests together, for each
/// [`BYTES_PER_POLL`] of payload.
const SHARED_POLL_INTERVAL: Duration = Duration::from_millis(4);
const BYTES_PER_POLL: usize = 64 << 10;

pub(crate) async fn show(mut call: AuthorizedApiRequest) -> RouteResult {
    let until = wait_deadline(&call)?.unwrap_or(call.started_at);
    let backend = call.store()?;

    let view = match find_requested_job(&call, &*backend.store).await {
        Err(not_found) if not_found.status == StatusCode::NOT_FOUND => {
            let queue = call.query.parsed("queue")?;
            let id = job_id(&call)?;
            let gone = removed_job_error(&call, &*backend.store, queue.as_ref(), &id).await?;
            return Err(gone.unwrap_or(not_found));
        }
        view => view?,
    };
    if view.state.is_finished() || monotonic() >= until {
        return answer_with_result(&call, view).await;
    }

    let poller = JobPoller::from_view(&view);
    drop(view);
    wait_for_end(&mut call, poller, until).await
}

/// Until when the request waits, if it has the parameter `wait`.
pub(super) fn wait_deadline(call: &AuthorizedApiRequest) -> Result<Option<Monotonic>, ApiError> {
    let ms = call
        .query
        .text("wait")
        .map(units::parse_duration_ms_rounded)
        .transpose();
    let ms = ms.map_err(|error| ApiError::in_param("wait", error))?;
    Ok(ms.map(|ms| call.started_at + Duration::from_millis(ms).min(WAIT_MAX)))
}

/// Answers with the job at its end, or at `until`. The answer comes earlier if the API stops, too
/// many requests wait, or the client has closed its side.
pub(super) async fn wait_for_end(
    call: &mut AuthorizedApiRequest,
    mut poller: JobPoller,
    until: Monotonic,
) -> RouteResult {
    let mut may_wait = call.try_begin_long_poll();
    let backend = call.store()?;
    let mut ended = call.api.status.job_ends.subscribe(&poller.job.id);
    let mut stopping = call.api.stopping.subscribe();

    loop {
        let Some(view) = poller.read(&*backend.store).await? else {
            let id = &poller.job.id;
            let gone = || {
                ApiError::new(
                    StatusCode::GONE,
                    format!("{id} was deleted, or has ended without a record"),
                )
            };
            let error =
                removed_job_error(call, &*backend.store, Some(&poller.job.queue), id).await?;
            return Err(error.unwrap_or_else(gone));
        };
        check_job_visible(&view, call.caller()?)?;

        let is_over = view.state.is_finished() || monotonic() >= until;
        if is_over || !may_wait || *stopping.borrow_and_update() {
            call.check_token_again().await?;
            let answer = answer_with_result(call, view).await?;
            return Ok(if is_over {
                answer
            } else {
                with_retry_after(answer)
            });
        }

        // Only polling shows what other processes do to the job. All long polls share one rate.
        let long_polls = LONG_POLLS_MAX - call.api.long_poll_permits.available_permits();
        let read_cost = 1 + view.job.payload.len() / BYTES_PER_POLL;
        let min_pause = SHARED_POLL_INTERVAL * (long_polls * read_cost) as u32;
        drop(view);

        let next_poll = until.min(monotonic() + poller.next_poll_interval().max(min_pause));
        let disconnected = call.disconnect.as_mut().map(|signal| signal.0.changed());
        tokio::select! {
            () = sleep_until(next_poll.into()) => {}
            _ = ended.changed() => {}
            _ = stopping.changed() => {}
            Some(_) = OptionFuture::from(disconnected) => may_wait = false,
        }
    }
}

/// An answer before the end of the wait. The header keeps the client from asking again at once.
pub(super) fn with_retry_after(mut answer: BufferedHttpResponse) -> BufferedHttpResponse {
    answer
        .headers
        .push((RETRY_AFTER, HeaderValue::from_static("1")));
    answer
}

/// The job with its result and its error. Its payload needs a right of its own.
async fn answer_with_result(call: &AuthorizedApiRequest, mut view: JobView) -> RouteResult {
    let caller = call.caller()?;
    let has_ended = view.state.is_finished();
    redact_job(&mut view, &ApiCaller::with_payloads(caller.clone()));

    let mut waits = if has_ended {
        Vec::new()
    } else {
        let (waits, _) = read_wait_reasons(&*call.store()?.store, &view).await?;
        waits
    };
    redact_waits(&mut waits, caller);

    let mut out = JobOut::from(&view).with_wait_reasons(&waits);
    if !caller.may_read_payloads {
        out = out.with_result_only();
    }
    let status = if has_ended {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    BufferedHttpResponse::json(status, &out)
}

/// The error for a job in the caller's queues that has ended, and whose record was removed.
async fn removed_job_error(
    call: &AuthorizedApiRequest,
    store: &dyn JobIdReservationStore,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<Option<ApiError>, ApiError> {
    let caller = call.caller()?;
    let removed = removed_jobs(store, queue, id).await?;

    let visible = removed
        .iter()
        .find(|reservation| caller.may_use_queue(&reservation.queue));
    Ok(visible.map(|reservation| {
        ApiError::new(StatusCode::GONE, describe_removed_job(id, reservation))
            .with_cause("not_found", Some(reservation.state.as_str()))
    }))
}
