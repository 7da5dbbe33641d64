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

/// The longest wait, from the start of the request. It leaves time for the answer within the
/// request's timeout.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The pause between two reads of the store by all waiting requests together, for each
/// [`READ_BYTES`] of payload.
const READ_EVERY: Duration = Duration::from_millis(4);
const READ_BYTES: usize = 64 << 10;

pub(crate) async fn show(mut call: Call) -> Result<Answer, Problem> {
    let until = until(&call)?.unwrap_or(call.began);
    let opened = call.store()?;

    let view = match found(&call, &*opened.store).await {
        Err(not_found) if not_found.status == StatusCode::NOT_FOUND => {
            let queue = call.query.parsed("queue")?;
            let id = job_id(&call)?;
            let gone = removed(&call, &*opened.store, queue.as_ref(), &id).await?;
            return Err(gone.unwrap_or(not_found));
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

/// Answers with the job at its end, or at `until`. The answer comes earlier if the API stops, too
/// many requests wait, or the client has closed its side.
pub(super) async fn wait(
    call: &mut Call,
    mut job: Followed,
    until: Monotonic,
) -> Result<Answer, Problem> {
    let mut may_wait = call.begin_waiting();
    let opened = call.store()?;
    let mut ended = call.api.status.ends.watch(&job.place.id);
    let mut stopping = call.api.stopping.subscribe();

    loop {
        let Some(view) = job.read(&*opened.store).await? else {
            let id = &job.place.id;
            let gone = || {
                Problem::new(
                    StatusCode::GONE,
                    format!("{id} was deleted, or has ended without a record"),
                )
            };
            let error = removed(call, &*opened.store, Some(&job.place.queue), id).await?;
            return Err(error.unwrap_or_else(gone));
        };
        check_job(&view, call.caller()?)?;

        let is_over = view.state.is_finished() || monotonic() >= until;
        if is_over || !may_wait || *stopping.borrow_and_update() {
            call.check_token_again().await?;
            let answer = answer(call, view).await?;
            return Ok(if is_over { answer } else { early(answer) });
        }

        // Only polling shows what other processes do to the job. All long polls share one rate.
        let long_polls = WAITING_MAX - call.api.waiting.available_permits();
        let read_cost = 1 + view.job.payload.len() / READ_BYTES;
        let min_pause = READ_EVERY * (long_polls * read_cost) as u32;
        drop(view);

        let next_poll = until.min(monotonic() + job.pause().max(min_pause));
        let disconnected = call.open.as_mut().map(|signal| signal.0.changed());
        tokio::select! {
            () = sleep_until(next_poll.into()) => {}
            _ = ended.changed() => {}
            _ = stopping.changed() => {}
            Some(_) = OptionFuture::from(disconnected) => may_wait = false,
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
    let caller = call.caller()?;
    let has_ended = view.state.is_finished();
    hide(&mut view, &Caller::with_payloads(caller.clone()));

    let mut waits = if has_ended {
        Vec::new()
    } else {
        let (waits, _) = what_waits(&*call.store()?.store, &view).await?;
        waits
    };
    hide_runners(&mut waits, caller);

    let mut out = JobOut::from(&view).waiting_for(&waits);
    if !caller.payloads {
        out = out.with_result_only();
    }
    let status = if has_ended {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    Answer::json(status, &out)
}

/// The error for a job in the caller's queues that has ended, and whose record was removed.
async fn removed(
    call: &Call,
    store: &dyn JobIds,
    queue: Option<&Name>,
    id: &JobId,
) -> Result<Option<Problem>, Problem> {
    let caller = call.caller()?;
    let removed = removed_jobs(store, queue, id).await?;

    let visible = removed
        .iter()
        .find(|kept| caller.may_use_queue(&kept.queue));
    Ok(visible.map(|kept| {
        Problem::new(StatusCode::GONE, removed_text(id, kept))
            .because("not_found", Some(kept.state.as_str()))
    }))
}
