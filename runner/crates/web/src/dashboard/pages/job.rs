//! The page of one job: its timeline, attempts, logs, payload and result, and its actions.

use bytes::Bytes;
use hourhand_admin::json::job_out::{duration_us, finished_us};
use hourhand_admin::operate::act;
use hourhand_admin::operate::find::{self, read_wait_reasons};
use hourhand_admin::operate::steps::{read_steps, retry_or_reschedule_advice};
use hourhand_core::job::facts::MAY_HAVE_WORKED;
use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, JobView};
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::liveness::is_live;
use hourhand_store::store_view::StoreStatsSnapshot;
use hourhand_store::{JobAmendment, JobChange, JobRef};
use http::HeaderValue;
use http::header::CONTENT_DISPOSITION;
use maud::{Html, html};

use super::jobs::job_state_badge;
use crate::api::access::tokens::TokenRole;
use crate::api::call::BufferedHttpResponse;
use crate::api::routes::jobs::{change_job_as, edit_job_as};
use crate::api::routes::page::{check_job_visible, redact_job, redact_waits, redacted_steps};
use crate::api::{ApiError, RouteResult, StoreWithCaches};
use crate::dashboard::address::redirect_to;
use crate::dashboard::form::ShownItemFingerprint;
use crate::dashboard::parts::confirmation::confirmation_dialog;
use crate::dashboard::parts::content::{self, plain_text};
use crate::dashboard::parts::fields::{self, Autofocus, FormError, FormFieldRenderer};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::live_timestamp;
use crate::dashboard::parts::text::{
    exact_time, format_count_with_noun, format_micros, from_now, full_time, job_url, link,
};
use crate::dashboard::parts::{attempts, related, steps, timeline};
use crate::dashboard::request::DashboardRequest;

pub(crate) const PARAMS: &[&str] = &["queue", "id", "payload", "result"];
pub(crate) const DOWNLOAD_PARAMS: &[&str] = &["queue", "id", "view"];

/// The longest payload that the page offers to edit, in bytes.
pub(crate) const EDITABLE_BYTES_MAX: usize = 256 << 10;

pub(crate) async fn show(request: DashboardRequest) -> RouteResult {
    render_job_page(&request, None).await
}

/// The job that the query names, as it is stored.
async fn load_job(
    request: &DashboardRequest,
    backend: &StoreWithCaches,
) -> Result<(JobRef, JobView), ApiError> {
    let job_ref = request.requested_job()?;
    let view = find::find_job(&*backend.store, Some(&job_ref.queue), &job_ref.id).await?;
    check_job_visible(&view, request.caller())?;
    Ok((job_ref, view))
}

/// `form_error` is that of a submitted due time.
async fn render_job_page(request: &DashboardRequest, form_error: Option<FormError>) -> RouteResult {
    let backend = request.store()?;
    let (job_ref, mut view) = load_job(request, &backend).await?;

    // Before the name is redacted.
    let runner = view.runner.clone();
    let steps = redacted_steps(&*backend.store, &view, request.caller()).await?;
    redact_job(&mut view, request.caller());
    let (mut waits, now_ms) = read_wait_reasons(&*backend.store, &view).await?;
    redact_waits(&mut waits, request.caller());
    let logs = if request.caller().may_read_payloads {
        backend.store.marked_logs(&job_ref).await?
    } else {
        Vec::new()
    };

    let is_finished = view.state.is_finished();
    let snapshot = backend.stats_cache.look().await?;
    let is_lost = view.state == JobState::Running && !is_runner_live(&snapshot, runner.as_ref());
    let is_waiting = matches!(view.state, JobState::Scheduled | JobState::Ready);
    let superseded = find::superseded_warning(&*backend.store, &job_ref).await;
    let held = related::keys_held_by(&*backend.store, std::slice::from_ref(&view)).await;
    // The line above has the due time, in the zone of the viewer.
    waits.retain(|wait| wait.reason != ProblemCause::DueTime);
    let fields = FormFieldRenderer::new(request, form_error);
    // The logs of a run are shown with its steps.
    let shows_attempt_logs = steps.is_empty() && request.caller().may_read_payloads;

    let content = html! {
        div.job {
            div {
                @if !is_finished { (live_timestamp(exact_time(now_ms * 1_000))) }
                h1 { span.dim { (view.job.kind) } " " code #job-id { (job_ref.id) } }
                p #state { (job_state_badge(&view)) @if is_waiting { "," } " " (state_details(&view, now_ms)) }
                @for wait in &waits { p.dim { "Waits for " (related::linked_wait(&view, wait)) } }
                @if !held.is_empty() {
                    p.bad {
                        "It holds " (related::describe_held_keys(&held)) " Retry or delete it to free the key."
                    }
                }
                @if let Some(warning) = &superseded { p.late { "Warning: " (warning) "." } }
                @if view.may_have_worked() { p.late { "Note: " (MAY_HAVE_WORKED) "." } }
                @if view.warnings() > 0 { p.late { "Warnings in its log: " (view.warnings()) "." } }
                @if is_lost {
                    p.late {
                        "Its runner has not been heard of for a while. A live one takes the job over."
                    }
                }
            }
            @if request.may_cancel() { (action_buttons(request, &job_ref, &view)) }
        }
        @if request.may_cancel() && is_waiting { (due_form(request, &job_ref, &view, &fields)) }
        @if let Some(progress) = &view.progress {
            div.progress #progress {
                progress value=(progress.percent) max="100" aria-label="Progress of the job" {}
                p {
                    b { (progress.percent) " %" } " " (progress.message) " "
                    span.dim { (from_now(progress.at_us / 1_000, now_ms)) }
                }
            }
        }
        @if steps.is_empty() {
            (timeline::render(&view, now_ms))
        } @else {
            (steps::render(&steps, &logs, now_ms))
        }
        div.pair {
            div { (attempts::render(&view, shows_attempt_logs.then_some(&logs))) }
            div {
                @if request.caller().may_read_payloads {
                    (content::render(request, &job_ref, "payload", &view.job.payload))
                    @if let Some(result) = &view.result {
                        (content::render(request, &job_ref, "result", result))
                    }
                } @else {
                    section {
                        h2 { "Payload" }
                        p.dim {
                            "This token may not see payloads, results and logs. Texts of errors are hidden too."
                        }
                    }
                }
                (facts_section(&view, now_ms))
            }
        }
    };

    let title = format!("{} {}", view.job.kind, job_ref.id);
    let reloads = !is_finished && !fields.has_error();
    let layout = PageLayout::new(&title, "/jobs").with_reloads_if(reloads);
    Ok(fields.with_error_status(layout.render(request, &content)))
}

fn is_runner_live(snapshot: &StoreStatsSnapshot, name: Option<&String>) -> bool {
    snapshot.sessions.iter().any(|session| {
        let has_name = session
            .info
            .as_ref()
            .is_some_and(|info| Some(&info.name) == name);
        has_name && is_live(session, snapshot.counts.now_ms)
    })
}

/// The timing and the attempts of a job, as a phrase that follows its state.
fn state_details(view: &JobView, now_ms: u64) -> Html {
    if let Some(ended_us) = finished_us(view) {
        let attempts = format_count_with_noun(view.attempt.into(), "attempt");
        return html! {
            @if view.state == JobState::Completed {
                @if let Some(us) = duration_us(view) { "in " (format_micros(us)) ", " }
                @if let Some(us) = view.lateness_us { "started " (format_micros(us)) " late, " }
            } @else {
                "after " (attempts) ", "
            }
            "ended " (full_time(ended_us / 1_000))
        };
    }

    html! {
        @if let (JobState::Running, Some(started_us)) = (view.state, view.started_us) {
            "for " (format_micros((now_ms * 1_000).saturating_sub(started_us))) ", attempt "
            (view.attempt) " of " (view.max_attempts)
        } @else {
            "due " (from_now(view.due_ms, now_ms))
            @if view.attempt > 0 { ", after attempt " (view.attempt) " of " (view.max_attempts) }
        }
    }
}

fn action_buttons(request: &DashboardRequest, job_ref: &JobRef, view: &JobView) -> Html {
    let (retry_label, edit) = match view.state {
        JobState::Dead => ("Retry", "Edit and retry…"),
        JobState::Completed | JobState::Cancelled => ("Run again", "Edit and run again…"),
        _ => ("", "Edit…"),
    };
    let is_waiting = matches!(view.state, JobState::Scheduled | JobState::Ready);
    // The payload of a batch's last job is the numbers of the batch.
    let is_read_only = !request.may_change()
        || view.state == JobState::Running
        || matches!(view.job.key(), Some(ConcurrencyKey::AfterBatch(_)));
    let payload = plain_text(&view.job.payload).filter(|text| !is_read_only && can_be_edited(text));

    html! {
        form.row method="post" action=(job_url(&job_ref.queue, &job_ref.id)) {
            (request.csrf_input())
            (ShownItemFingerprint::for_job_page(view).hidden_input())
            @if is_waiting { (ShownItemFingerprint::for_payload(view).hidden_input()) }
            @if view.state.is_finished() && request.may_change() {
                button.main[view.state == JobState::Dead] name="action" value="retry" { (retry_label) }
            }
            @if view.state == JobState::Scheduled {
                button name="action" value="run-now" { "Run now" }
            }
            @if is_waiting { button type="button" popovertarget="ask-due" { "Change due time…" } }
            @if let Some(payload) = payload {
                button type="button" popovertarget="edit" { (edit) }
                div #edit popover role="dialog" aria-labelledby="edit-title" {
                    h2 #edit-title { (edit.trim_end_matches('…')) }
                    div {
                        label for="edit-payload" { "Payload" }
                        // The browser drops the first line end.
                        textarea #edit-payload name="payload" rows="12" spellcheck="false" {
                            "\n" (payload)
                        }
                    }
                    p.dim {
                        @if is_waiting {
                            "The job keeps its id, its due time and its place in the order."
                        } @else {
                            "The job runs again with this payload, as after “" (retry_label)
                            "”. It keeps its id and its key."
                        }
                    }
                    p.row {
                        @if is_waiting {
                            button.main name="action" value="save" { "Save" } " "
                        } @else {
                            button.main name="action" value="edit" { "Run with this payload" } " "
                        }
                        button type="button" popovertarget="edit" popovertargetaction="hide" {
                            "Close"
                        }
                    }
                }
            }
            @if !view.state.is_finished() { button name="action" value="cancel" { "Cancel" } }
            @if view.state != JobState::Running && request.may_change() {
                button.bad type="button" popovertarget="ask-delete" { "Delete…" }
                @let text = html! {
                    p { "Its payload, result and logs are deleted too. This can’t be undone." }
                };
                (confirmation_dialog(
                    "ask-delete",
                    "Delete this job?",
                    text,
                    html! { button.bad name="action" value="delete" { "Delete" } },
                    "Keep it",
                ))
            }
        }
    }
}

/// The form for another due time. It opens over the page, and after a wrong input it is a part of
/// the page.
fn due_form(
    request: &DashboardRequest,
    job_ref: &JobRef,
    view: &JobView,
    fields: &FormFieldRenderer<'_>,
) -> Html {
    let is_open = fields.has_error();
    html! {
        form method="post" action=(job_url(&job_ref.queue, &job_ref.id)) {
            (request.csrf_input())
            (ShownItemFingerprint::for_job_page(view).hidden_input())
            div.fields #ask-due popover[!is_open] role=(if is_open { "group" } else { "dialog" })
                aria-labelledby="ask-due-title" {
                h2.whole #ask-due-title { "Change the due time" }
                (fields.due_input(
                    "A past time puts the job before those that are due later.",
                    Autofocus::Always,
                ))
                p.row.whole {
                    button.main name="action" value="reschedule" { "Change" } " "
                    @if !is_open {
                        button type="button" popovertarget="ask-due" popovertargetaction="hide" {
                            "Close"
                        }
                    }
                }
            }
        }
    }
}

fn facts_section(view: &JobView, now_ms: u64) -> Html {
    let job = &view.job;
    let manual_events = view.history.iter().filter(|event| {
        matches!(
            event.event.as_str(),
            "edited" | "rescheduled" | "requeued" | "restored" | "cancelling" | "cancelled"
        )
    });

    html! {
        section #facts {
            h2 { "Facts" }
            dl.facts {
                dt { "Queue" }
                dd { a href=(link("/jobs", &[("queue", job.queue.as_str())])) { (job.queue) } }
                @if let Some(name) = job.source.strip_prefix("schedule:") {
                    dt { "Schedule" }
                    dd { a href=(link("/schedule", &[("name", name)])) { (name) } }
                }
                dt { "Priority" } dd { (job.priority) }
                @if let Some(ConcurrencyKey::Ordering(key)) = job.key() {
                    dt { "Order" }
                    dd {
                        "by key "
                        a href=(related::key_url(&job.queue, None, key)) { code { (key) } }
                        ", one job at a time"
                    }
                }
                dt { "Due" }
                dd { (full_time(view.due_ms)) " " span.dim { (from_now(view.due_ms, now_ms)) } }
                @if let Some(ms) = job.deadline_ms() {
                    dt { "Deadline" } dd { (full_time(ms)) " " span.dim { (from_now(ms, now_ms)) } }
                }
                dt { "Enqueued" } dd { (full_time(job.enqueued_ms)) }
                @if !job.source.is_empty() { dt { "Enqueued by" } dd { code { (job.source) } } }
                @if job.shown_meta().next().is_some() {
                    dt { "Metadata" }
                    dd {
                        ul {
                            @for (key, value) in job.shown_meta() {
                                li {
                                    (key) ": "
                                    a href=(related::metadata_url(job, key, value)) { (value) }
                                }
                            }
                        }
                    }
                }
                @if let Some(trace) = &job.traceparent { dt { "Trace" } dd { code { (trace) } } }
                @for event in manual_events {
                    dt { (event.event) }
                    dd {
                        (full_time(event.at_us / 1_000))
                        @if let Some(message) = &event.message { " " (message) }
                    }
                }
            }
        }
    }
}

/// Applies the form's action to the job, unless the job has changed since the page was loaded.
pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    let action = request.field("action").unwrap_or_default();
    if !matches!(action, "cancel" | "run-now" | "reschedule") {
        request.caller().check_role(TokenRole::Admin)?;
    }

    let backend = request.store()?;
    let (job_ref, view) = load_job(&request, &backend).await?;

    let mut shown = view.clone();
    redact_job(&mut shown, request.caller());
    let is_unchanged = request.has_fingerprint(&ShownItemFingerprint::for_job_page(&shown))
        || action == "save"
            && !view.state.is_finished()
            && request.has_fingerprint(&ShownItemFingerprint::for_payload(&shown));
    if !is_unchanged {
        let id = &job_ref.id;
        let state = view.state_word();
        let detail = format!(
            "{id} has changed since this page was loaded, and is {state} now: nothing was done"
        );
        return Err(ApiError::new(http::StatusCode::CONFLICT, detail));
    }

    let change = match action {
        // The page of a completed job has the button "Run again".
        "retry" if view.state == JobState::Completed => JobChange::Requeue,
        "retry" => JobChange::RequeueUnlessCompleted,
        "cancel" => JobChange::Cancel(request.dashboard.api.retention.for_cancels()),
        "delete" => JobChange::Delete,
        "run-now" => return run_now(&request, &backend, &job_ref, &view).await,
        "reschedule" => return reschedule_from_form(&request, &job_ref).await,
        "save" | "edit" => {
            let text = request
                .field("payload")
                .ok_or_else(|| ApiError::bad_request("expected a payload, got none"))?;
            let payload = Some(restore_line_ends(text, &view.job.payload).into());
            let edit = JobAmendment {
                payload,
                priority: None,
                meta: Vec::new(),
                requeue: action == "edit",
            };
            let again = view.state == JobState::Completed;
            edit_job_as(
                request.caller(),
                &*backend.store,
                &job_ref,
                edit,
                None,
                again,
            )
            .await?;
            return Ok(redirect_to(&job_url(&job_ref.queue, &job_ref.id)));
        }
        other => return Err(ApiError::bad_request(format!("unknown action {other:?}"))),
    };

    let answer = change_job_as(
        request.caller(),
        &*backend.store,
        change,
        &job_ref.id,
        Some(&job_ref.queue),
    )
    .await?;
    if change == JobChange::Delete {
        let query = [("queue", job_ref.queue.as_str())];
        return Ok(request.redirect_with_notice("/jobs", &query, &answer.message));
    }
    Ok(redirect_to_job(&request, &job_ref, &answer.message))
}

fn redirect_to_job(request: &DashboardRequest, job: &JobRef, notice: &str) -> BufferedHttpResponse {
    let query = [("queue", job.queue.as_str()), ("id", job.id.as_str())];
    request.redirect_with_notice("/job", &query, notice)
}

async fn run_now(
    request: &DashboardRequest,
    backend: &StoreWithCaches,
    job_ref: &JobRef,
    view: &JobView,
) -> RouteResult {
    // A new due time would put a job that has become due behind the others.
    if view.state != JobState::Ready {
        reschedule(request, job_ref, DueTime::NOW).await?;
    }

    let steps = read_steps(&*backend.store, view).await?;
    let caveat = retry_or_reschedule_advice(&steps).map(|text| format!(", but {text}"));
    let notice = format!("The job is due now{}.", caveat.unwrap_or_default());
    Ok(redirect_to_job(request, job_ref, &notice))
}

/// Sets the submitted due time, or shows the page again with the error in that field.
async fn reschedule_from_form(request: &DashboardRequest, job_ref: &JobRef) -> RouteResult {
    let missing = || FormError::invalid_input("due", "expected a delay or a time, got none");
    let due = match fields::parse_due(request).and_then(|due| due.ok_or_else(missing)) {
        Ok(due) => due,
        Err(error) => return render_job_page(request, Some(error)).await,
    };

    reschedule(request, job_ref, due).await?;
    Ok(redirect_to(&job_url(&job_ref.queue, &job_ref.id)))
}

async fn reschedule(
    request: &DashboardRequest,
    job_ref: &JobRef,
    due: DueTime,
) -> Result<(), ApiError> {
    act::reschedule(
        &*request.store()?.store,
        job_ref,
        due,
        &request.caller().source(),
    )
    .await?;
    tracing::info!(
        token = %request.caller().name,
        id = %job_ref.id,
        done = "rescheduled",
        "a job was changed over HTTP"
    );
    Ok(())
}

/// Whether a text is not too long, and a browser returns it as it is: all line ends are LF, or all
/// are CR LF.
fn can_be_edited(text: &str) -> bool {
    let cr = text.matches('\r').count();
    let lf = text.matches('\n').count();
    let crlf = text.matches("\r\n").count();

    let has_uniform_line_ends = cr == 0 || (cr == crlf && lf == crlf);
    text.len() <= EDITABLE_BYTES_MAX && has_uniform_line_ends
}

/// The payload that was typed. Browsers send each line end as CR LF: that is undone if the stored
/// payload has none.
fn restore_line_ends(text: &str, stored: &[u8]) -> String {
    let stored_has_crlf = stored.windows(2).any(|pair| pair == b"\r\n");
    if stored_has_crlf {
        text.to_owned()
    } else {
        text.replace("\r\n", "\n")
    }
}

pub(crate) async fn download_payload(request: DashboardRequest) -> RouteResult {
    download(&request, "payload", |view| Some(view.job.payload.clone())).await
}

pub(crate) async fn download_result(request: DashboardRequest) -> RouteResult {
    download(&request, "result", |view| view.result.clone()).await
}

/// The bytes as a download, or as a picture if they are one.
async fn download(
    request: &DashboardRequest,
    part_name: &str,
    select: impl Fn(&JobView) -> Option<Bytes>,
) -> RouteResult {
    if !request.caller().may_read_payloads {
        return Err(ApiError::forbidden(
            "this token may not see payloads, results and logs",
        ));
    }

    let (_, mut view) = load_job(request, &*request.store()?).await?;
    redact_job(&mut view, request.caller());
    let bytes = select(&view)
        .ok_or_else(|| ApiError::new(http::StatusCode::NOT_FOUND, "the job has no result"))?;

    let image_type =
        content::safe_image_type(&bytes).filter(|_| request.query.text("view") == Some("picture"));
    let mut answer = BufferedHttpResponse::text(
        image_type.unwrap_or("application/octet-stream"),
        String::new(),
    );
    answer.body = bytes.to_vec();
    if image_type.is_none() {
        // The file is named after the kind, because an id can have any characters.
        let disposition = format!("attachment; filename=\"{}-{part_name}.bin\"", view.job.kind);
        if let Ok(disposition) = HeaderValue::from_str(&disposition) {
            answer.headers.push((CONTENT_DISPOSITION, disposition));
        }
    }
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_ends_of_a_typed_payload_are_those_of_the_stored_one() {
        assert_eq!(restore_line_ends("a\r\nb", b"a\nb\n"), "a\nb");
        assert_eq!(restore_line_ends("a\r\nb", b"a\r\n"), "a\r\nb");
    }

    #[test]
    fn payload_with_mixed_line_ends_cannot_be_edited() {
        let texts = ["", "a\nb\n", "a\r\nb\r\n", "a\r\nb\n", "a\rb", "a\rb\r\n"];
        assert_eq!(
            texts.map(can_be_edited),
            [true, true, true, false, false, false]
        );
    }
}
