//! One job: its life, attempts with their logs, payload and result, and what one can do with it.

use bytes::Bytes;
use hourhand_admin::json::job_out::{duration_us as ran_for, finished_us};
use hourhand_admin::operate::act;
use hourhand_admin::operate::find::{self, what_waits};
use hourhand_admin::operate::steps::{advice, steps_of};
use hourhand_core::job::facts::MAY_HAVE_WORKED;
use hourhand_core::job::{Due, JobView, Key, State};
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::is_live;
use hourhand_store::{Amendment, Change, JobRef};
use http::HeaderValue;
use http::header::{CONTENT_DISPOSITION, HeaderName};
use maud::{Markup, html};

use super::jobs::state_of;
use crate::api::call::Answer;
use crate::api::routes::jobs::{change_as, edit_as};
use crate::api::routes::page::{check_job, hide, hide_runners, steps_for};
use crate::api::{OpenedStore, Problem};
use crate::dashboard::form::Mark;
use crate::dashboard::parts::content::{self, plain_text};
use crate::dashboard::parts::fields::{self, Fields, Wrong};
use crate::dashboard::parts::frame::{Frame, note};
use crate::dashboard::parts::question::question;
use crate::dashboard::parts::text::{duration_us, exact_time, from_now, full_time, job_link, link};
use crate::dashboard::parts::{attempts, related, steps, timeline};
use crate::dashboard::visit::{Visit, lead_to};

pub(crate) const QUERY: &[&str] = &["queue", "id", "payload", "result"];
/// Those of the pages with the bytes of a payload or result.
pub(crate) const BYTES: &[&str] = &["queue", "id", "view"];

/// The longest payload that the page offers to edit, in bytes.
const EDITED_MAX: usize = 256 << 10;

pub(crate) async fn show(visit: Visit) -> Result<Answer, Problem> {
    page(&visit, None, None).await
}

/// The job that the query names, as it is stored.
async fn look(visit: &Visit, opened: &OpenedStore) -> Result<(JobRef, JobView), Problem> {
    let place = visit.job()?;
    let view = find::find(&*opened.store, Some(&place.queue), &place.id).await?;
    check_job(&view, visit.caller())?;
    Ok((place, view))
}

/// `wrong` is the error of a due time that was typed.
async fn page(visit: &Visit, said: Option<&str>, wrong: Option<Wrong>) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let (place, mut view) = look(visit, &opened).await?;
    let runner = view.runner.clone();
    let steps = steps_for(&*opened.store, &view, visit.caller()).await?;
    hide(&mut view, visit.caller());
    let (mut waits, now_ms) = what_waits(&*opened.store, &view).await?;
    hide_runners(&mut waits, visit.caller());
    let logs = if visit.caller().payloads {
        opened.store.marked_logs(&place).await?
    } else {
        Vec::new()
    };
    let is_over = view.state.is_finished();
    let seen = opened.view.look().await?;
    let is_lost = view.state == State::Running
        && !seen.sessions.iter().any(|session| {
            let own = session
                .info
                .as_ref()
                .is_some_and(|info| Some(&info.name) == runner.as_ref());
            own && is_live(session, seen.counts.now_ms)
        });
    let is_waiting = matches!(view.state, State::Scheduled | State::Ready);
    let superseded = find::superseded(&*opened.store, &place).await;
    let held = related::held_by(&*opened.store, std::slice::from_ref(&view)).await;
    // The line above has the due time, in the zone of the viewer.
    waits.retain(|wait| wait.reason != Delay::DueTime);
    let fields = Fields::new(visit, wrong);
    let content = html! {
        div.job {
            div {
                @if !is_over {
                    p.as-of {
                        span { span #live-word { "As of" } " " span #as-of { (exact_time(now_ms * 1_000)) } }
                        button #live-pause type="button" hidden { "Pause updates" }
                    }
                }
                h1 { span.dim { (view.job.kind) } " " code #job-id { (place.id) } }
                p #state { (state_of(&view)) @if is_waiting { "," } " " (standing(&view, now_ms)) }
                @for wait in &waits { p.dim { "Waits for " (related::linked_wait(&view, wait)) } }
                @if !held.is_empty() { p.bad { "It holds " (related::held(&held)) " Retry or delete it to free the key." } }
                @if let Some(warning) = &superseded { p.late { "Warning: " (warning) "." } }
                @if view.may_have_worked() { p.late { "Note: " (MAY_HAVE_WORKED) "." } }
                @if view.warnings() > 0 { p.late { "Warnings in its log: " (view.warnings()) "." } }
                @if is_lost { p.late { "Its runner has not been heard of for a while. A live one takes the job over." } }
            }
            @if visit.may_change() { (buttons(visit, &place, &view)) }
        }
        @if visit.may_change() && is_waiting { (due_form(visit, &place, &view, &fields)) }
        @if let Some(said) = said { p.said role="status" { (said) } }
        @if let Some(progress) = &view.progress {
            div.progress #progress {
                progress value=(progress.percent) max="100" aria-label="Progress of the job" {}
                p {
                    b { (progress.percent) " %" } " " (progress.message) " "
                    span.dim { (from_now(progress.at_us / 1_000, now_ms)) }
                }
            }
        }
        @if steps.is_empty() { (timeline::show(&view, now_ms)) } @else { (steps::show(&steps, &logs, now_ms)) }
        div.pair {
            div { @if steps.is_empty() { (attempts::show(&view, &logs, visit.caller().payloads)) } @else { (attempts::show(&view, &[], false)) } }
            div {
                @if visit.caller().payloads {
                    (content::show(visit, &place, "payload", &view.job.payload))
                    @if let Some(result) = &view.result { (content::show(visit, &place, "result", result)) }
                } @else {
                    section { h2 { "Payload" } p.dim { "This token may not see payloads, results and logs. Texts of errors are hidden too." } }
                }
                (facts(&view, now_ms))
            }
        }
    };
    let title = format!("{} {}", view.job.kind, place.id);
    let reloads = !is_over && !fields.is_wrong();
    Ok(fields.answer(
        Frame {
            title: &title,
            place: "/jobs",
            reloads,
            ..Frame::default()
        }
        .around(visit, &content),
    ))
}

/// What follows the state of a job.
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
            "for " (duration_us((now_ms * 1_000).saturating_sub(started_us))) ", attempt " (view.attempt) " of " (view.max_attempts)
        } @else {
            "due " (from_now(view.due_ms, now_ms))
            @if view.attempt > 0 { ", after attempt " (view.attempt) " of " (view.max_attempts) }
        }
    }
}

fn buttons(visit: &Visit, place: &JobRef, view: &JobView) -> Markup {
    let (again, edit) = match view.state {
        State::Dead => ("Retry", "Edit and retry…"),
        State::Completed | State::Cancelled => ("Run again", "Edit and run again…"),
        _ => ("", "Edit…"),
    };
    let waits = matches!(view.state, State::Scheduled | State::Ready);
    // The payload of a batch's last job is the numbers of the batch.
    let is_fixed =
        view.state == State::Running || matches!(view.job.key(), Some(Key::AfterBatch(_)));
    let payload = plain_text(&view.job.payload).filter(|text| !is_fixed && can_be_edited(text));
    html! {
        form.row method="post" action=(job_link("/job", place)) {
            (visit.form_key())
            (Mark::of_job(view).field())
            @if view.state.is_finished() {
                button.main[view.state == State::Dead] name="action" value="retry" { (again) }
            }
            @if view.state == State::Scheduled { button name="action" value="run-now" { "Run now" } }
            @if waits { button type="button" popovertarget="ask-due" { "Change due time…" } }
            @if let Some(payload) = payload {
                button type="button" popovertarget="edit" { (edit) }
                div #edit popover role="dialog" aria-labelledby="edit-title" {
                    h2 #edit-title { (edit.trim_end_matches('…')) }
                    div {
                        label for="edit-payload" { "Payload" }
                        // The browser drops the first line end.
                        textarea #edit-payload name="payload" rows="12" spellcheck="false" { "\n" (payload) }
                    }
                    p.dim {
                        @if waits {
                            "The job keeps its id, its due time and its place in the order."
                        } @else {
                            "The job runs again with this payload, as after “" (again) "”. It keeps its id and its key."
                        }
                    }
                    p.row {
                        @if waits {
                            button.main name="action" value="save" { "Save" } " "
                        } @else {
                            button.main name="action" value="edit" { "Run with this payload" } " "
                        }
                        button type="button" popovertarget="edit" popovertargetaction="hide" { "Close" }
                    }
                }
            }
            @if !view.state.is_finished() { button name="action" value="cancel" { "Cancel" } }
            @if view.state != State::Running {
                button.bad type="button" popovertarget="ask-delete" { "Delete…" }
                @let text = html! { p { "Its payload, result and logs are deleted too. This can’t be undone." } };
                (question("ask-delete", "Delete this job?", text, html! { button.bad name="action" value="delete" { "Delete" } }, "Keep it"))
            }
        }
    }
}

/// The form for another due time. It opens over the page, and after a wrong input it is a part of the page.
fn due_form(visit: &Visit, place: &JobRef, view: &JobView, fields: &Fields<'_>) -> Markup {
    let is_open = fields.is_wrong();
    html! {
        form method="post" action=(job_link("/job", place)) {
            (visit.form_key())
            (Mark::of_job(view).field())
            div.fields #ask-due popover[!is_open] role=(if is_open { "group" } else { "dialog" }) aria-labelledby="ask-due-title" {
                h2.whole #ask-due-title { "Change the due time" }
                (fields.due("A past time puts the job before those that are due later.", true))
                p.row.whole {
                    button.main name="action" value="reschedule" { "Change" } " "
                    @if !is_open { button type="button" popovertarget="ask-due" popovertargetaction="hide" { "Close" } }
                }
            }
        }
    }
}

fn facts(view: &JobView, now_ms: u64) -> Markup {
    let job = &view.job;
    let others = view.history.iter().filter(|event| {
        matches!(
            event.event.as_str(),
            "edited" | "rescheduled" | "requeued" | "restored" | "cancelling" | "cancelled"
        )
    });
    html! {
        section #facts {
            h2 { "Facts" }
            dl.facts {
                dt { "Queue" } dd { a href=(link("/jobs", &[("queue", job.queue.as_str())])) { (job.queue) } }
                @if let Some(name) = job.source.strip_prefix("schedule:") {
                    dt { "Schedule" } dd { a href=(link("/schedule", &[("name", name)])) { (name) } }
                }
                dt { "Priority" } dd { (job.priority) }
                @if let Some(Key::Ordering(key)) = job.key() {
                    dt { "Order" } dd { "by key " a href=(related::key_link(&job.queue, None, key)) { code { (key) } } ", one job at a time" }
                }
                dt { "Due" } dd { (full_time(view.due_ms)) " " span.dim { (from_now(view.due_ms, now_ms)) } }
                @if let Some(ms) = job.deadline_ms() { dt { "Deadline" } dd { (full_time(ms)) " " span.dim { (from_now(ms, now_ms)) } } }
                dt { "Enqueued" } dd { (full_time(job.enqueued_ms)) }
                @if !job.source.is_empty() { dt { "Enqueued by" } dd { code { (job.source) } } }
                @if job.shown_meta().next().is_some() {
                    dt { "Metadata" }
                    dd { ul { @for (key, value) in job.shown_meta() { li { (key) ": " a href=(related::meta_link(job, key, value)) { (value) } } } } }
                }
                @if let Some(trace) = &job.traceparent { dt { "Trace" } dd { code { (trace) } } }
                @for event in others {
                    dt { (event.event) }
                    dd { (full_time(event.at_us / 1_000)) @if let Some(message) = &event.message { " " (message) } }
                }
            }
        }
    }
}

pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let place = visit.job()?;
    let (_, view) = look(&visit, &opened).await?;
    let mut shown = view.clone();
    hide(&mut shown, visit.caller());
    if !visit.has_seen(&Mark::of_job(&shown)) {
        let (id, state) = (&place.id, view.state_word());
        let detail = format!(
            "{id} has changed since this page was loaded, and is {state} now: nothing was done"
        );
        return Err(Problem::new(http::StatusCode::CONFLICT, detail));
    }
    let change = match visit.field("action").unwrap_or_default() {
        "retry" => Change::Requeue,
        "cancel" => Change::Cancel(visit.dashboard.api.retention.finished),
        "delete" => Change::Delete,
        "run-now" => {
            // A new due time would put a job that has become due behind the others.
            if view.state != State::Ready {
                reschedule(&visit, &place, Due::NOW).await?;
            }
            let but =
                advice(&steps_of(&*opened.store, &view).await?).map(|text| format!(", but {text}"));
            let said = format!("The job is due now{}.", but.unwrap_or_default());
            return page(&visit, Some(&said), None).await;
        }
        "reschedule" => {
            let none = || Wrong::input("due", "expected a delay or a time, got none");
            let due = match fields::due(&visit).and_then(|due| due.ok_or_else(none)) {
                Ok(due) => due,
                Err(wrong) => return page(&visit, None, Some(wrong)).await,
            };
            reschedule(&visit, &place, due).await?;
            return Ok(lead_to(&job_link("/job", &place)));
        }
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
            edit_as(visit.caller(), &*opened.store, &place, edit, None).await?;
            return Ok(lead_to(&job_link("/job", &place)));
        }
        other => return Err(Problem::wrong(format!("unknown action {other:?}"))),
    };
    let answer = change_as(
        visit.caller(),
        &*opened.store,
        change,
        &place.id,
        Some(&place.queue),
    )
    .await?;
    if change == Change::Delete {
        return Ok(note(&visit, "The job is deleted", &answer.message));
    }
    page(&visit, Some(&answer.message), None).await
}

async fn reschedule(visit: &Visit, place: &JobRef, due: Due) -> Result<(), Problem> {
    act::reschedule(&*visit.store()?.store, place, due, &visit.caller().source()).await?;
    tracing::info!(token = %visit.caller().name, id = %place.id, done = "rescheduled", "a job was changed over HTTP");
    Ok(())
}

/// Whether a text is not too long, and a browser returns it as it is: all line ends are LF, or all are CR LF.
fn can_be_edited(text: &str) -> bool {
    let (cr, lf, both) = (
        text.matches('\r').count(),
        text.matches('\n').count(),
        text.matches("\r\n").count(),
    );
    text.len() <= EDITED_MAX && cr == both && (cr == 0 || lf == both)
}

/// The payload that was typed. Browsers send each line end as CR LF: that is undone if the stored payload has none.
fn typed(text: &str, stored: &[u8]) -> String {
    let had = stored.windows(2).any(|pair| pair == b"\r\n");
    if had {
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
    what: &str,
    of: impl Fn(&JobView) -> Option<Bytes>,
) -> Result<Answer, Problem> {
    if !visit.caller().payloads {
        return Err(Problem::forbidden(
            "this token may not see payloads, results and logs",
        ));
    }
    let (_, mut view) = look(visit, &*visit.store()?).await?;
    hide(&mut view, visit.caller());
    let bytes = of(&view)
        .ok_or_else(|| Problem::new(http::StatusCode::NOT_FOUND, "the job has no result"))?;
    let picture = content::picture(&bytes).filter(|_| visit.query.text("view") == Some("picture"));
    let mut answer = Answer::text(picture.unwrap_or("application/octet-stream"), String::new());
    answer.body = bytes.to_vec();
    if picture.is_none() {
        // A name of our own: ids hold any text.
        let name = format!("attachment; filename=\"{}-{what}.bin\"", view.job.kind);
        let header: HeaderName = CONTENT_DISPOSITION;
        answer
            .headers
            .extend(HeaderValue::from_str(&name).ok().map(|name| (header, name)));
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
        let texts = ["", "a\nb\n", "a\r\nb\r\n", "a\r\nb\n", "a\rb", "a\rb\r\n"];
        assert_eq!(
            texts.map(can_be_edited),
            [true, true, true, false, false, false]
        );
    }
}
