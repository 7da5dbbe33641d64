//! The rows of a list of jobs.

use hourhand_admin::json::job_out::finished_us;
use hourhand_admin::operate::search::PAYLOAD_PREVIEW_BYTES;
use hourhand_core::job::{ConcurrencyKey, JobState, JobView, Priority};
use maud::{Html, html};

use super::{JobListPageRequest, JobListSection, job_state_badge};
use crate::api::access::tokens::ApiCaller;
use crate::dashboard::form::ShownItemFingerprint;
use crate::dashboard::parts::text::{
    format_micros, from_now, job_url, last_error, time, truncated_link,
};

/// The columns of the table, without that of the check boxes.
const COLUMNS: u8 = 7;

/// One table for all sections, so that their columns line up.
pub(super) fn sectioned_table(
    list: &JobListPageRequest,
    sections: &[JobListSection],
    now_ms: u64,
) -> Html {
    let is_selectable = list.request.may_cancel();
    let columns = COLUMNS + u8::from(is_selectable);
    let across = |content: Html| html! { tr.across { td colspan=(columns) { (content) } } };
    let time_heading = if list.is_retries_page() {
        "Next attempt"
    } else {
        "Time"
    };

    html! {
        table.cards.jobs {
            (job_table_head(list.request.caller(), is_selectable, time_heading))
            @for section in sections {
                tbody {
                    @if !section.title.is_empty() { (across(html! { h2 { (section.title) } })) }
                    @for view in &section.found.items {
                        (job_row(list.request.caller(), view, is_selectable, now_ms))
                    }
                    @if let Some(more) = list.section_footer(section, now_ms) { (across(more)) }
                }
            }
        }
    }
}

/// A table without check boxes, for other pages.
pub(crate) fn plain_job_table(caller: &ApiCaller, jobs: &[JobView], now_ms: u64) -> Html {
    let is_selectable = false;
    html! {
        table.cards.jobs {
            (job_table_head(caller, is_selectable, "Time"))
            tbody { @for view in jobs { (job_row(caller, view, is_selectable, now_ms)) } }
        }
    }
}

fn job_table_head(caller: &ApiCaller, is_selectable: bool, time_heading: &str) -> Html {
    html! {
        thead {
            tr {
                @if is_selectable { th { span.sr { "Selected" } } }
                th { "State" } th { "Kind" } th { "Id" }
                th {
                    @if caller.may_read_payloads { "Payload and last error" } @else { "Last error" }
                }
                th { (time_heading) }
                th.n { "Duration" } th.n { "Attempts" }
            }
        }
    }
}

fn job_row(caller: &ApiCaller, view: &JobView, is_selectable: bool, now_ms: u64) -> Html {
    let job = &view.job;
    let id = job.id.as_str();
    html! {
        tr id=(format!("job-{}/{id}", job.queue)) {
            @if is_selectable {
                td.pick {
                    input type="checkbox" name="job" value=(format!("{}/{id}", job.queue))
                        aria-label=(format!("Select {id}"));
                    (ShownItemFingerprint::for_list_row(view).hidden_input())
                }
            }
            td { (job_state_badge(view)) }
            td {
                span.name title=(job.kind) { (job.kind) }
                @if job.queue != job.kind {
                    small.name.dim title=(job.queue) { "queue " (job.queue) }
                }
            }
            th scope="row" { (truncated_link(&job_url(&job.queue, &job.id), id)) }
            td.rest {
                @if caller.may_read_payloads && !job.payload.is_empty() {
                    code.cut { (payload_preview(&job.payload)) }
                }
                @if let Some(error) = last_error(view, caller) {
                    span.two-lines.bad title=(error) { (error) }
                }
                @if let Some(marks) = priority_and_key(view) { small.cut.dim title=(marks) { (marks) } }
            }
            td.when {
                @if let Some(ended_us) = finished_us(view) {
                    "ended " (time(ended_us / 1_000, now_ms))
                } @else if let (JobState::Running, Some(started_us)) = (view.state, view.started_us) {
                    "since " (time(started_us / 1_000, now_ms))
                } @else {
                    "due " (from_now(view.due_ms, now_ms))
                }
            }
            td.n { @if let Some(us) = last_attempt_duration_us(view, now_ms) { (format_micros(us)) } }
            td.n data-label="attempts" { (view.attempts_text(" of ")) }
        }
    }
}

/// The start of a payload, on one line.
fn payload_preview(payload: &[u8]) -> String {
    let start = &payload[..payload.len().min(PAYLOAD_PREVIEW_BYTES)];
    let is_text = match std::str::from_utf8(start) {
        Ok(_) => true,
        // The cut may be inside a character.
        Err(error) => error.error_len().is_none(),
    };

    match start.utf8_chunks().next() {
        Some(text) if is_text => {
            let ellipsis = if payload.len() >= PAYLOAD_PREVIEW_BYTES {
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
fn priority_and_key(view: &JobView) -> Option<String> {
    let key = view.job.key().map(|key| match key {
        ConcurrencyKey::Ordering(key) => format!("ordering key {key}"),
        ConcurrencyKey::Limit(key) => format!("limit key {key}"),
        ConcurrencyKey::AfterBatch(batch) => format!("after batch {batch}"),
    });
    let priority =
        (view.job.priority != Priority::Normal).then(|| format!("{} priority", view.job.priority));

    match (priority, key) {
        (Some(priority), Some(key)) => Some(format!("{priority}, {key}")),
        (priority, key) => priority.or(key),
    }
}

/// How long the current attempt has run, or the last one took.
fn last_attempt_duration_us(view: &JobView, now_ms: u64) -> Option<u64> {
    let ended_us = match view.state {
        JobState::Running => now_ms * 1_000,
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
