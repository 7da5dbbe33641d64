//! The rows of a list of jobs.

use hourhand_admin::json::job_out::finished_us;
use hourhand_admin::operate::search::PAYLOAD_START;
use hourhand_core::job::{JobView, Key, Priority, State};
use hourhand_store::JobRef;
use maud::{Markup, html};

use super::{List, Section, state_of};
use crate::api::access::tokens::Caller;
use crate::dashboard::form::Mark;
use crate::dashboard::parts::text::{cut_link, duration_us, from_now, job_link, last_error, time};

/// The columns of the table, without that of the check boxes.
const COLUMNS: u8 = 7;

/// One table for all sections, so that their columns line up.
pub(super) fn table(list: &List, sections: &[Section], now_ms: u64) -> Markup {
    let may_change = list.visit.may_change();
    let columns = COLUMNS + u8::from(may_change);
    let across = |content: Markup| html! { tr.across { td colspan=(columns) { (content) } } };
    let time_heading = if list.is_of_retries() {
        "Next attempt"
    } else {
        "Time"
    };

    html! {
        table.cards.jobs {
            (head(list.visit.caller(), may_change, time_heading))
            @for section in sections {
                tbody {
                    @if !section.title.is_empty() { (across(html! { h2 { (section.title) } })) }
                    @for view in &section.found.items {
                        (row(list.visit.caller(), view, may_change, now_ms))
                    }
                    @if let Some(more) = list.more(section, now_ms) { (across(more)) }
                }
            }
        }
    }
}

/// A table without check boxes, for other pages.
pub(crate) fn plain(caller: &Caller, jobs: &[JobView], now_ms: u64) -> Markup {
    let may_change = false;
    html! {
        table.cards.jobs {
            (head(caller, may_change, "Time"))
            tbody { @for view in jobs { (row(caller, view, may_change, now_ms)) } }
        }
    }
}

fn head(caller: &Caller, may_change: bool, time_heading: &str) -> Markup {
    html! {
        thead {
            tr {
                @if may_change { th scope="col" { span.sr { "Selected" } } }
                th scope="col" { "State" } th scope="col" { "Kind" } th scope="col" { "Id" }
                th scope="col" {
                    @if caller.payloads { "Payload and last error" } @else { "Last error" }
                }
                th scope="col" { (time_heading) }
                th.n scope="col" { "Duration" } th.n scope="col" { "Attempts" }
            }
        }
    }
}

fn row(caller: &Caller, view: &JobView, may_change: bool, now_ms: u64) -> Markup {
    let job = &view.job;
    let id = job.id.as_str();
    let job_ref = JobRef {
        queue: job.queue.clone(),
        id: job.id.clone(),
    };

    html! {
        tr id=(format!("job-{}/{id}", job.queue)) {
            @if may_change {
                td.pick {
                    input type="checkbox" name="job" value=(format!("{}/{id}", job.queue))
                        aria-label=(format!("Select {id}"));
                    (Mark::of_row(view).field())
                }
            }
            td { (state_of(view)) }
            td {
                span.name title=(job.kind) { (job.kind) }
                @if job.queue != job.kind {
                    small.name.dim title=(job.queue) { "queue " (job.queue) }
                }
            }
            th scope="row" { (cut_link(&job_link("/job", &job_ref), id)) }
            td.rest {
                @if caller.payloads && !job.payload.is_empty() {
                    code.cut { (start_of(&job.payload)) }
                }
                @if let Some(error) = last_error(view, caller) {
                    span.two-lines.bad title=(error) { (error) }
                }
                @if let Some(marks) = marks(view) { small.cut.dim title=(marks) { (marks) } }
            }
            td.when {
                @if let Some(ended_us) = finished_us(view) {
                    "ended " (time(ended_us / 1_000, now_ms))
                } @else if let (State::Running, Some(started_us)) = (view.state, view.started_us) {
                    "since " (time(started_us / 1_000, now_ms))
                } @else {
                    "due " (from_now(view.due_ms, now_ms))
                }
            }
            td.n { @if let Some(us) = took_us(view, now_ms) { (duration_us(us)) } }
            td.n data-label="attempts" { (view.attempt) " of " (view.max_attempts) }
        }
    }
}

/// The start of a payload, on one line.
fn start_of(payload: &[u8]) -> String {
    let start = &payload[..payload.len().min(PAYLOAD_START)];
    let is_text = match std::str::from_utf8(start) {
        Ok(_) => true,
        // The cut may be inside a character.
        Err(error) => error.error_len().is_none(),
    };

    match start.utf8_chunks().next() {
        Some(text) if is_text => {
            let ellipsis = if payload.len() >= PAYLOAD_START {
                "…"
            } else {
                ""
            };
            text.valid().replace(char::is_control, " ") + ellipsis
        }
        _ => "(binary)".to_owned(),
    }
}

/// The key and the priority of a job, if it has a key or another priority than the default.
fn marks(view: &JobView) -> Option<String> {
    let key = view.job.key().map(|key| match key {
        Key::Ordering(key) => format!("ordering key {key}"),
        Key::Limit(key) => format!("limit key {key}"),
        Key::AfterBatch(batch) => format!("after batch {batch}"),
    });
    let priority =
        (view.job.priority != Priority::Normal).then(|| format!("{} priority", view.job.priority));

    match (priority, key) {
        (Some(priority), Some(key)) => Some(format!("{priority}, {key}")),
        (priority, key) => priority.or(key),
    }
}

/// How long the current attempt has run, or the last one took.
fn took_us(view: &JobView, now_ms: u64) -> Option<u64> {
    let ended_us = match view.state {
        State::Running => now_ms * 1_000,
        // Only the events of a run name a handler. `ended_us` may be the time of a later cancel.
        _ => {
            let last = view.history.iter().rfind(|event| event.handler.is_some())?;
            if last.event == "started" {
                return None;
            }
            last.at_us
        }
    };
    ended_us.checked_sub(view.started_us?)
}
