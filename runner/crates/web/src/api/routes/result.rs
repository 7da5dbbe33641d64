//! Waits for the end of a job: `GET /v1/jobs/{id}/result`, and `POST /v1/jobs` with `wait`.

use std::time::Duration;

use futures_util::future::OptionFuture;
use hourhand_admin::json::job_out::JobOut;
use hourhand_admin::operate::find::{removed_jobs, removed_text, what_waits};
use hourhand_admin::operate::follow::Followed;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::JobIds;
use hourhand_util::units;
use http::header::RETRY_AFTER;
use http::{HeaderValue, StatusCode};
use tokio::time::sleep_until;

use super::jobs::{found, job_id};
use super::page::{check_job, hide, hide_runners};
use crate::api::access::tokens::Caller;
use crate::api::call::{Answer, Call};
use crate::api::{Problem, WAITING_MAX};

/// The longest wait, from the start of the request. It leaves time for the answer within the request's timeout.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The pause between two reads of the store by all waiting requests together, for each [`READ_BYTES`] of payload.
const READ_EVERY: Duration = Duration::from_millis(4);
const READ_BYTES: usize = 64 << 10;

pub(crate) async fn show(mut call: Call) -> Result<Answer, Problem> {
    let (until, opened) = (until(&call)?.unwrap_or(call.began), call.store()?);
    let view = match found(&call, &*opened.store).await {
        Err(none) if none.status == StatusCode::NOT_FOUND => {
            let (queue, id) = (call.query.parsed("queue")?, job_id(&call)?);
            return Err(removed(&call, &*opened.store, queue.as_ref(), &id)
                .await?
                .unwrap_or(none));
        }
        view => view?,
    };
    if view.state.is_finished() || monotonic() >= until {
        return answer(&call, view).await;
    }
    let job = Followed::seen(&view);
    drop(view);
    wait(&mut call, job, until).await
}

/// Until when the request waits, if it has the parameter `wait`.
pub(super) fn until(call: &Call) -> Result<Option<Monotonic>, Problem> {
    let ms = call.query.text("wait").map(units::rounded_ms).transpose();
    let ms = ms.map_err(|error| Problem::wrong(format!("wait: {error}")))?;
    Ok(ms.map(|ms| call.began + Duration::from_millis(ms).min(WAIT_MAX)))
}

/// Answers with the job at its end, or at `until`. The answer comes earlier if the API stops, too many requests wait, or
/// the client has closed its side.
pub(super) async fn wait(
    call: &mut Call,
    mut job: Followed,
    until: Monotonic,
) -> Result<Answer, Problem> {
    let (mut may_wait, opened) = (call.begin_waiting(), call.store()?);
    let (mut ended, mut stopping) = (
        call.api.status.ends.watch(&job.place.id),
        call.api.stopping.subscribe(),
    );
    loop {
        let Some(view) = job.read(&*opened.store).await? else {
            let (queue, id) = (&job.place.queue, &job.place.id);
            let gone = || {
                Problem::new(
                    StatusCode::GONE,
                    format!("{id} was deleted, or has ended without a record"),
                )
            };
            return Err(removed(call, &*opened.store, Some(queue), id)
                .await?
                .unwrap_or_else(gone));
        };
        check_job(&view, call.caller()?)?;
        let is_over = view.state.is_finished() || monotonic() >= until;
        if is_over || !may_wait || *stopping.borrow_and_update() {
            call.check_token_again().await?;
            let answer = answer(call, view).await?;
            return Ok(if is_over { answer } else { early(answer) });
        }
        // Only reads show what other processes do to the job.
        let waiting = WAITING_MAX - call.api.waiting.available_permits();
        let shared = READ_EVERY * (waiting * (1 + view.job.payload.len() / READ_BYTES)) as u32;
        drop(view);
        tokio::select! {
            () = sleep_until(until.min(monotonic() + job.pause().max(shared)).into()) => {}
            _ = ended.changed() => {}
            _ = stopping.changed() => {}
            Some(_) = OptionFuture::from(call.open.as_mut().map(|open| open.0.changed())) => may_wait = false,
        }
    }
}

/// An answer before the end of the wait. The header keeps the client from asking again at once.
pub(super) fn early(mut answer: Answer) -> Answer {
    answer
        .headers
        .push((RETRY_AFTER, HeaderValue::from_static("1")));
    answer
}

/// The job with its result and its error. Its payload needs a right of its own.
async fn answer(call: &Call, mut view: JobView) -> Result<Answer, Problem> {
    let (caller, has_ended) = (call.caller()?, view.state.is_finished());
    hide(&mut view, &Caller::with_payloads(caller.clone()));
    let mut waits = if has_ended {
        Vec::new()
    } else {
        what_waits(&*call.store()?.store, &view).await?.0
    };
    hide_runners(&mut waits, caller);
    let out = JobOut::from(&view).waiting_for(&waits);
    let status = if has_ended {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    Answer::json(
        status,
        &if caller.payloads {
            out
        } else {
            out.with_result_only()
        },
    )
}

/// The error for a job in the caller's queues that has ended, and whose record was removed.
async fn removed(
    call: &Call,
    store: &dyn JobIds,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<Option<Problem>, Problem> {
    let (caller, removed) = (call.caller()?, removed_jobs(store, queue, id).await?);
    let own = removed
        .iter()
        .find(|kept| caller.check_queue(&kept.queue).is_ok());
    Ok(own.map(|kept| {
        Problem::new(StatusCode::GONE, removed_text(id, kept))
            .because("not_found", Some(kept.state.as_str()))
    }))
}
