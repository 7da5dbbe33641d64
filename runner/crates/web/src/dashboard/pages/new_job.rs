//! The form that enqueues a job.

use std::fmt::Display;
use std::str::FromStr;

use hourhand_client::Accepted;
use hourhand_core::hex;
use hourhand_core::job::{Due, NewJob, OnConflict};
use hourhand_store::checks::random_text;
use hourhand_store::{Disposition, JobRef};
use http::{HeaderMap, HeaderValue};
use maud::html;
use sha2::{Digest, Sha256};

use super::schedule::obstacles;
use crate::api::Problem;
use crate::api::access::tokens::Role;
use crate::api::call::Answer;
use crate::api::routes::enqueue;
use crate::dashboard::address::lead_to;
use crate::dashboard::parts::fields::{self, Autofocus, Fields, Wrong, typed};
use crate::dashboard::parts::frame::{Frame, note};
use crate::dashboard::parts::text::{job_link, link};
use crate::dashboard::visit::Visit;

pub(crate) const QUERY: &[&str] = &["kind", "queue"];

/// The length of the random value that distinguishes one loaded form from another.
const NONCE_LEN: usize = 20;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    visit.caller().check_role(Role::Enqueue)?;
    page(&visit, None, "").await
}

/// `warning` says why the job of the form would not start.
async fn page(visit: &Visit, form_error: Option<Wrong>, warning: &str) -> Result<Answer, Problem> {
    let fields = Fields::new(visit, form_error);
    // The nonce stays after an error, because the job may have been enqueued all the same.
    let nonce = match typed(visit, "once") {
        Some(nonce) => nonce.to_owned(),
        None => random_text(NONCE_LEN)?,
    };
    let kind = fields.kind("Which handler runs it.").await;

    let content = html! {
        h1 { "New job" }
        form.fields method="post" action=(link("/new-job", &[])) {
            (visit.form_key())
            input type="hidden" name="once" value=(nonce);
            (fields.error())
            @if !warning.is_empty() {
                p.late.whole role="alert" { "Not enqueued yet: " (warning) "." }
            }
            (kind)
            (fields.input("queue", "Queue", "Empty: the name of the kind."))
            (fields.payload())
            (fields.due("Empty: now.", Autofocus::OnError))
            (fields.input("id", "Id", "Empty: a new one."))
            (fields.select(
                "priority",
                "Priority",
                &["normal", "high", "low"],
                "Due jobs of a higher priority start first.",
            ))
            p.whole {
                button.main name="despite" value=(warning) {
                    "Enqueue" @if !warning.is_empty() { " anyway" }
                }
            }
        }
    };

    let page = Frame::new("New job", "/jobs").around(visit, &content);
    Ok(fields.answer(page))
}

/// Enqueues the form's job. If the job would not start, first asks the user to confirm a warning.
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    if let Ok(job) = read(&visit) {
        let warning = obstacles(&visit, &job.kind, &job.queue)
            .await
            .join(", and ");
        let is_confirmed = visit.field("despite") == Some(&warning);
        if !warning.is_empty() && !is_confirmed {
            return page(&visit, None, &warning).await;
        }
    }

    match enqueue(&visit).await {
        Ok(answer) => Ok(answer),
        Err(form_error) => page(&visit, Some(form_error), "").await,
    }
}

async fn enqueue(visit: &Visit) -> Result<Answer, Wrong> {
    let job = read(visit)?;
    let api = &visit.dashboard.api;
    let caller = visit.caller();
    let is_awaited = false;
    let (jobs, mut answers) =
        enqueue::store(api, caller, &key(visit), vec![job], is_awaited).await?;

    let (Some(job), Some(Accepted::Stored(stored))) = (jobs.first(), answers.pop()) else {
        let text = "The store doesn’t answer. The runner has kept the job, and enqueues it when the store is back.";
        return Ok(note(visit, "The job waits in the spool", text));
    };
    if stored.disposition == Disposition::Conflict {
        let error = enqueue::taken(&*visit.store()?.store, caller, job, &stored).await;
        return Err(Wrong::of("id", error));
    }

    let job_ref = JobRef {
        queue: job.queue.clone(),
        id: stored.id,
    };
    Ok(lead_to(&job_link("/job", &job_ref)))
}

fn read(visit: &Visit) -> Result<NewJob, Wrong> {
    let kind = parsed(visit, "kind")?
        .ok_or_else(|| Wrong::input("kind", "expected the kind of the job, got none"))?;
    let mut job = NewJob {
        source: visit.caller().source(),
        ..NewJob::new(kind)
    };
    job.queue = parsed(visit, "queue")?.unwrap_or(job.queue);
    fields::check_bounds(visit, &job.queue, &job.kind)?;

    job.payload = fields::payload(visit).into();
    job.validate()
        .map_err(|error| Wrong::input("payload", error))?;

    job.due = fields::due(visit)?.unwrap_or(Due::NOW);
    job.id = parsed(visit, "id")?;
    job.priority = parsed(visit, "priority")?.unwrap_or_default();
    if job.id.is_some() {
        job.on_conflict = OnConflict::Reject;
    }
    Ok(job)
}

fn parsed<T: FromStr<Err: Display>>(visit: &Visit, name: &'static str) -> Result<Option<T>, Wrong> {
    typed(visit, name)
        .map(|text| text.parse().map_err(|error| Wrong::input(name, error)))
        .transpose()
}

/// The idempotency key. A form that is sent twice makes one job, unless it was changed in between.
fn key(visit: &Visit) -> HeaderMap {
    let sent =
        ["once", "kind", "queue", "payload", "due", "id", "priority"].map(|name| visit.field(name));
    let hash = hex::encode(Sha256::digest(format!("{sent:?}")));

    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_str(&hash) {
        headers.insert("idempotency-key", value);
    }
    headers
}
