//! The page of one job: its timeline, attempts, logs, payload and result, and its actions.

use bytes::Bytes;
use hourhand_admin::json::job_out::{duration_us as ran_for, finished_us};
use hourhand_admin::operate::act;
use hourhand_admin::operate::find::{self, what_waits};
use hourhand_admin::operate::steps::{advice, steps_of};
use hourhand_core::job::facts::MAY_HAVE_WORKED;
use hourhand_core::job::{Due, JobView, Key, State};
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::is_live;
use hourhand_store::store_view::Seen;
use hourhand_store::{Amendment, Change, JobRef};
use http::HeaderValue;
use http::header::CONTENT_DISPOSITION;
use maud::{Markup, html};

use super::jobs::state_of;
use crate::api::call::Answer;
use crate::api::routes::jobs::{change_as, edit_as};
use crate::api::routes::page::{check_job, hide, hide_runners, steps_for};
use crate::api::{OpenedStore, Problem};
use crate::dashboard::address::lead_to;
use crate::dashboard::form::Mark;
use crate::dashboard::parts::content::{self, plain_text};
use crate::dashboard::parts::fields::{self, Autofocus, Fields, Wrong};
use crate::dashboard::parts::frame::{Frame, note};
use crate::dashboard::parts::question::question;
use crate::dashboard::parts::text::{
    duration_us, from_now, full_time, job_link, link, live_timestamp,
};
use crate::dashboard::parts::{attempts, related, steps, timeline};
use crate::dashboard::visit::Visit;

pub(crate) const QUERY: &[&str] = &["queue", "id", "payload", "result"];
pub(crate) const BYTES: &[&str] = &["queue", "id", "view"];

/// The longest payload that the page offers to edit, in bytes.
const EDITED_MAX: usize = 256 << 10;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    page(&visit, None, None).await
}

/// The job that the query names, as it is stored.
async fn look(visit: &Visit, opened: &OpenedStore) -> Result<(JobRef, JobView), Problem> {
    let job_ref = visit.job()?;
    let view = find::find(&*opened.store, Some(&job_ref.queue), &job_ref.id).await?;
    check_job(&view, visit.caller())?;
    Ok((job_ref, view))
}

/// `notice` reports a finished action. `form_error` is that of a submitted due time.
async fn page(
    visit: &Visit,
    notice: Option<&str>,
    form_error: Option<Wrong>,
) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let (job_ref, mut view) = look(visit, &opened).await?;

    // Before the name is redacted.
    let runner = view.runner.clone();
    let steps = steps_for(&*opened.store, &view, visit.caller()).await?;
    hide(&mut view, visit.caller());
    let (mut waits, now_ms) = what_waits(&*opened.store, &view).await?;
    hide_runners(&mut waits, visit.caller());
    let logs = if visit.caller().payloads {
        opened.store.marked_logs(&job_ref).await?
    } else {
        Vec::new()
    };

    let is_finished = view.state.is_finished();
    let snapshot = opened.view.look().await?;
    let is_lost = view.state == State::Running && !is_runner_live(&snapshot, runner.as_ref());
    let is_waiting = matches!(view.state, State::Scheduled | State::Ready);
    let superseded = find::superseded(&*opened.store, &job_ref).await;
    let held = related::held_by(&*opened.store, std::slice::from_ref(&view)).await;
    // The line above has the due time, in the zone of the viewer.
    waits.retain(|wait| wait.reason != Delay::DueTime);
    let fields = Fields::new(visit, form_error);

    let content = html! {
        div.job {
            div {
                @if !is_finished { (live_timestamp(now_ms)) }
                h1 { span.dim { (view.job.kind) } " " code #job-id { (job_ref.id) } }
                p #state { (state_of(&view)) @if is_waiting { "," } " " (standing(&view, now_ms)) }
                @for wait in &waits { p.dim { "Waits for " (related::linked_wait(&view, wait)) } }
                @if !held.is_empty() {
                    p.bad {
                        "It holds " (related::held(&held)) " Retry or delete it to free the key."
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
            @if visit.may_change() { (buttons(visit, &job_ref, &view)) }
        }
        @if visit.may_change() && is_waiting { (due_form(visit, &job_ref, &view, &fields)) }
        @if let Some(notice) = notice { p.said role="status" { (notice) } }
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
            (timeline::show(&view, now_ms))
        } @else {
            (steps::show(&steps, &logs, now_ms))
        }
        div.pair {
            div {
                @if steps.is_empty() {
                    (attempts::show(&view, &logs, visit.caller().payloads))
                } @else {
                    (attempts::show(&view, &[], false))
                }
            }
            div {
                @if visit.caller().payloads {
                    (content::show(visit, &job_ref, "payload", &view.job.payload))
                    @if let Some(result) = &view.result {
                        (content::show(visit, &job_ref, "result", result))
                    }
                } @else {
                    section {
                        h2 { "Payload" }
                        p.dim {
                            "This token may not see payloads, results and logs. Texts of errors are hidden too."
                        }
                    }
                }
                (facts(&view, now_ms))
            }
        }
    };

    let title = format!("{} {}", view.job.kind, job_ref.id);
    let reloads = !is_finished && !fields.is_wrong();
    let frame = Frame {
        reloads,
        ..Frame::new(&title, "/jobs")
    };
    Ok(fields.answer(frame.around(visit, &content)))
}

fn is_runner_live(snapshot: &Seen, name: Option<&String>) -> bool {
    snapshot.sessions.iter().any(|session| {
        let has_name = session
            .info
            .as_ref()
            .is_some_and(|info| Some(&info.name) == name);
        has_name && is_live(session, snapshot.counts.now_ms)
    })
}

/// The timing and the attempts of a job, as a phrase that follows its state.
fn standing(view: &JobView, now_ms: u64) -> Markup {
    if let Some(ended_us) = finished_us(view) {
        let attempts = if view.attempt == 1 {
            "1 attempt".to_owned()
        } else {
            format!("{} attempts", view.attempt)
        };
        return html! {
            @if view.state == State::Completed {
                @if let Some(us) = ran_for(view) { "in " (duration_us(us)) ", " }
                @if let Some(us) = view.lateness_us { "started " (duration_us(us)) " late, " }
            } @else {
                "after " (attempts) ", "
            }
            "ended " (full_time(ended_us / 1_000))
        };
    }

    html! {
        @if let (State::Running, Some(started_us)) = (view.state, view.started_us) {
            "for " (duration_us((now_ms * 1_000).saturating_sub(started_us))) ", attempt "
            (view.attempt) " of " (view.max_attempts)
        } @else {
            "due " (from_now(view.due_ms, now_ms))
            @if view.attempt > 0 { ", after attempt " (view.attempt) " of " (view.max_attempts) }
        }
    }
}

fn buttons(visit: &Visit, job_ref: &JobRef, view: &JobView) -> Markup {
    let (retry_label, edit) = match view.state {
        State::Dead => ("Retry", "Edit and retry…"),
        State::Completed | State::Cancelled => ("Run again", "Edit and run again…"),
        _ => ("", "Edit…"),
    };
    let is_waiting = matches!(view.state, State::Scheduled | State::Ready);
    // The payload of a batch's last job is the numbers of the batch.
    let is_read_only =
        view.state == State::Running || matches!(view.job.key(), Some(Key::AfterBatch(_)));
    let payload = plain_text(&view.job.payload).filter(|text| !is_read_only && can_be_edited(text));

    html! {
        form.row method="post" action=(job_link("/job", job_ref)) {
            (visit.form_key())
            (Mark::of_job(view).field())
            @if view.state.is_finished() {
                button.main[view.state == State::Dead] name="action" value="retry" { (retry_label) }
            }
            @if view.state == State::Scheduled {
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
            @if view.state != State::Running {
                button.bad type="button" popovertarget="ask-delete" { "Delete…" }
                @let text = html! {
                    p { "Its payload, result and logs are deleted too. This can’t be undone." }
                };
                (question(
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
fn due_form(visit: &Visit, job_ref: &JobRef, view: &JobView, fields: &Fields<'_>) -> Markup {
    let is_open = fields.is_wrong();
    html! {
        form method="post" action=(job_link("/job", job_ref)) {
            (visit.form_key())
            (Mark::of_job(view).field())
            div.fields #ask-due popover[!is_open] role=(if is_open { "group" } else { "dialog" })
                aria-labelledby="ask-due-title" {
                h2.whole #ask-due-title { "Change the due time" }
                (fields.due(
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

fn facts(view: &JobView, now_ms: u64) -> Markup {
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
                @if let Some(Key::Ordering(key)) = job.key() {
                    dt { "Order" }
                    dd {
                        "by key "
                        a href=(related::key_link(&job.queue, None, key)) { code { (key) } }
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
                                    a href=(related::meta_link(job, key, value)) { (value) }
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
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let job_ref = visit.job()?;
    let (_, view) = look(&visit, &opened).await?;

    let mut shown = view.clone();
    hide(&mut shown, visit.caller());
    if !visit.has_seen(&Mark::of_job(&shown)) {
        let id = &job_ref.id;
        let state = view.state_word();
        let detail = format!(
            "{id} has changed since this page was loaded, and is {state} now: nothing was done"
        );
        return Err(Problem::new(http::StatusCode::CONFLICT, detail));
    }

    let change = match visit.field("action").unwrap_or_default() {
        "retry" => Change::Requeue,
        "cancel" => Change::Cancel(visit.dashboard.api.retention.finished),
        "delete" => Change::Delete,
        "run-now" => return run_now(&visit, &opened, &job_ref, &view).await,
        "reschedule" => return reschedule_from_form(&visit, &job_ref).await,
        action @ ("save" | "edit") => {
            let text = visit
                .field("payload")
                .ok_or_else(|| Problem::wrong("expected a payload, got none"))?;
            let payload = Some(typed(text, &view.job.payload).into());
            let edit = Amendment {
                payload,
                meta: Vec::new(),
                requeue: action == "edit",
            };
            edit_as(visit.caller(), &*opened.store, &job_ref, edit, None).await?;
            return Ok(lead_to(&job_link("/job", &job_ref)));
        }
        other => return Err(Problem::wrong(format!("unknown action {other:?}"))),
    };

    let answer = change_as(
        visit.caller(),
        &*opened.store,
        change,
        &job_ref.id,
        Some(&job_ref.queue),
    )
    .await?;
    if change == Change::Delete {
        return Ok(note(&visit, "The job is deleted", &answer.message));
    }
    page(&visit, Some(&answer.message), None).await
}

async fn run_now(
    visit: &Visit,
    opened: &OpenedStore,
    job_ref: &JobRef,
    view: &JobView,
) -> Result<Answer, Problem> {
    // A new due time would put a job that has become due behind the others.
    if view.state != State::Ready {
        reschedule(visit, job_ref, Due::NOW).await?;
    }

    let steps = steps_of(&*opened.store, view).await?;
    let caveat = advice(&steps).map(|text| format!(", but {text}"));
    let notice = format!("The job is due now{}.", caveat.unwrap_or_default());
    page(visit, Some(&notice), None).await
}

/// Sets the submitted due time, or shows the page again with the error in that field.
async fn reschedule_from_form(visit: &Visit, job_ref: &JobRef) -> Result<Answer, Problem> {
    let missing = || Wrong::input("due", "expected a delay or a time, got none");
    let due = match fields::due(visit).and_then(|due| due.ok_or_else(missing)) {
        Ok(due) => due,
        Err(error) => return page(visit, None, Some(error)).await,
    };

    reschedule(visit, job_ref, due).await?;
    Ok(lead_to(&job_link("/job", job_ref)))
}

async fn reschedule(visit: &Visit, job_ref: &JobRef, due: Due) -> Result<(), Problem> {
    act::reschedule(
        &*visit.store()?.store,
        job_ref,
        due,
        &visit.caller().source(),
    )
    .await?;
    tracing::info!(
        token = %visit.caller().name,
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
    text.len() <= EDITED_MAX && has_uniform_line_ends
}

/// The payload that was typed. Browsers send each line end as CR LF: that is undone if the stored
/// payload has none.
fn typed(text: &str, stored: &[u8]) -> String {
    let stored_has_crlf = stored.windows(2).any(|pair| pair == b"\r\n");
    if stored_has_crlf {
        text.to_owned()
    } else {
        text.replace("\r\n", "\n")
    }
}

pub(crate) async fn payload(visit: Visit) -> Result<Answer, Problem> {
    bytes(&visit, "payload", |view| Some(view.job.payload.clone())).await
}

pub(crate) async fn result(visit: Visit) -> Result<Answer, Problem> {
    bytes(&visit, "result", |view| view.result.clone()).await
}

/// The bytes as a download, or as a picture if they are one.
async fn bytes(
    visit: &Visit,
    part_name: &str,
    select: impl Fn(&JobView) -> Option<Bytes>,
) -> Result<Answer, Problem> {
    if !visit.caller().payloads {
        return Err(Problem::forbidden(
            "this token may not see payloads, results and logs",
        ));
    }

    let (_, mut view) = look(visit, &*visit.store()?).await?;
    hide(&mut view, visit.caller());
    let bytes = select(&view)
        .ok_or_else(|| Problem::new(http::StatusCode::NOT_FOUND, "the job has no result"))?;

    let image_type =
        content::picture(&bytes).filter(|_| visit.query.text("view") == Some("picture"));
    let mut answer = Answer::text(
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
        assert_eq!(typed("a\r\nb", b"a\nb\n"), "a\nb");
        assert_eq!(typed("a\r\nb", b"a\r\n"), "a\r\nb");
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
