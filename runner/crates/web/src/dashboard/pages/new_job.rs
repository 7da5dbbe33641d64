//! The form that enqueues a job.

use std::fmt::Display;
use std::str::FromStr;

use hourhand_client::AcceptedJob;
use hourhand_core::hex;
use hourhand_core::job::{DueTime, NewJob, OnConflict};
use hourhand_store::EnqueueDisposition;
use hourhand_store::checks::random_text;
use http::{HeaderMap, HeaderValue};
use maud::html;
use sha2::{Digest, Sha256};

use super::schedule::reasons_jobs_would_wait;
use crate::api::RouteResult;
use crate::api::access::tokens::TokenRole;
use crate::api::call::BufferedHttpResponse;
use crate::api::routes::enqueue;
use crate::dashboard::address::redirect_to;
use crate::dashboard::parts::fields::{
    self, Autofocus, FormError, FormFieldRenderer, trimmed_field,
};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::hidden;
use crate::dashboard::parts::text::{job_url, link};
use crate::dashboard::request::DashboardRequest;

pub(crate) const PARAMS: &[&str] = &["kind", "queue"];

/// The length of the random value that distinguishes one loaded form from another.
const NONCE_LEN: usize = 20;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    request.caller().check_role(TokenRole::Enqueue)?;
    render_form(&request, None, "").await
}

/// `warning` says why the job of the form would not start.
async fn render_form(
    request: &DashboardRequest,
    form_error: Option<FormError>,
    warning: &str,
) -> RouteResult {
    let fields = FormFieldRenderer::new(request, form_error);
    // The nonce stays after an error, because the job may have been enqueued all the same.
    let nonce = match trimmed_field(request, "once") {
        Some(nonce) => nonce.to_owned(),
        None => random_text(NONCE_LEN)?,
    };
    let kind = fields.kind_input("Which handler runs it.").await;

    let content = html! {
        h1 { "New job" }
        form.fields method="post" action=(link("/new-job", &[])) {
            (request.csrf_input())
            (hidden("once", &nonce))
            (fields.form_error())
            @if !warning.is_empty() {
                p.late.whole role="alert" { "Not enqueued yet: " (warning) "." }
            }
            (kind)
            (fields.input("queue", "Queue", "Empty: the name of the kind."))
            (fields.payload_input())
            (fields.due_input("Empty: now.", Autofocus::OnError))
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

    let page = PageLayout::new("New job", "/jobs").render(request, &content);
    Ok(fields.with_error_status(page))
}

/// Enqueues the form's job. If the job would not start, first asks the user to confirm a warning.
pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    if let Ok(job) = job_from_form(&request) {
        let warning = reasons_jobs_would_wait(&request, &job.kind, &job.queue)
            .await
            .join(", and ");
        let is_confirmed = request.field("despite") == Some(&warning);
        if !warning.is_empty() && !is_confirmed {
            return render_form(&request, None, &warning).await;
        }
    }

    match enqueue(&request).await {
        Ok(answer) => Ok(answer),
        Err(form_error) => render_form(&request, Some(form_error), "").await,
    }
}

async fn enqueue(request: &DashboardRequest) -> Result<BufferedHttpResponse, FormError> {
    let job = job_from_form(request)?;
    let api = &request.dashboard.api;
    let caller = request.caller();
    let is_awaited = false;
    let (jobs, mut answers) = enqueue::enqueue_as_caller(
        api,
        caller,
        &idempotency_header(request),
        vec![job],
        is_awaited,
    )
    .await?;

    let (Some(job), Some(AcceptedJob::Stored(stored))) = (jobs.first(), answers.pop()) else {
        let text = "The job waits in the spool, because the store doesn’t answer. The runner enqueues it when the store is back.";
        return Ok(request.redirect_with_notice("/", &[], text));
    };
    if stored.disposition == EnqueueDisposition::Conflict {
        let error = enqueue::id_taken_error(&*request.store()?.store, caller, job, &stored).await;
        return Err(FormError::in_field("id", error));
    }

    Ok(redirect_to(&job_url(&job.queue, &stored.id)))
}

fn job_from_form(request: &DashboardRequest) -> Result<NewJob, FormError> {
    let kind = parse_field(request, "kind")?.ok_or_else(|| {
        FormError::invalid_input("kind", "expected the kind of the job, got none")
    })?;
    let mut job = NewJob {
        source: request.caller().source(),
        ..NewJob::new(kind)
    };
    job.queue = parse_field(request, "queue")?.unwrap_or(job.queue);
    fields::check_bounds(request, &job.queue, &job.kind)?;

    job.payload = fields::read_payload(request).into();
    job.validate()
        .map_err(|error| FormError::invalid_input("payload", error))?;

    job.due = fields::parse_due(request)?.unwrap_or(DueTime::NOW);
    job.id = parse_field(request, "id")?;
    job.priority = parse_field(request, "priority")?.unwrap_or_default();
    if job.id.is_some() {
        job.on_conflict = OnConflict::Reject;
    }
    Ok(job)
}

fn parse_field<T: FromStr<Err: Display>>(
    request: &DashboardRequest,
    name: &'static str,
) -> Result<Option<T>, FormError> {
    trimmed_field(request, name)
        .map(|text| {
            text.parse()
                .map_err(|error| FormError::invalid_input(name, error))
        })
        .transpose()
}

/// The idempotency key. A form that is sent twice makes one job, unless it was changed in between.
fn idempotency_header(request: &DashboardRequest) -> HeaderMap {
    let sent = ["once", "kind", "queue", "payload", "due", "id", "priority"]
        .map(|name| request.field(name));
    let hash = hex::encode(Sha256::digest(format!("{sent:?}")));

    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_str(&hash) {
        headers.insert("idempotency-key", value);
    }
    headers
}
