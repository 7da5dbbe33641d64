//! The form that filters a list, and the tabs of states with their counts.

use hourhand_admin::operate::search::Wanted;
use hourhand_core::job::State;
use hourhand_core::names::Name;
use hourhand_store::{Counts, ListQuery, QueueCounts};
use maud::{Markup, html};

use super::List;
use crate::api::access::tokens::Caller;
use crate::api::routes::filter::Filter;
use crate::dashboard::parts::text::{link, number};

/// Times to choose from.
const SINCE: [(&str, &str); 5] = [
    ("", "any time"),
    ("10m", "10 minutes"),
    ("1h", "1 hour"),
    ("1d", "1 day"),
    ("7d", "7 days"),
];
/// States to choose from.
const TABS: [&str; 7] = [
    "scheduled",
    "ready",
    "blocked",
    "running",
    "dead",
    "completed",
    "cancelled",
];

pub(super) fn form(list: &List) -> Markup {
    let since = list.value("since");
    html! {
        form.filters action=(link(list.path, &[])) aria-label="Filter" {
            @for name in ["state", "group", "failed_on"] {
                @if !list.value(name).is_empty() {
                    input type="hidden" name=(name) value=(list.value(name));
                }
            }
            @for (name, label) in [("kind", "Kind"), ("queue", "Queue")] {
                div {
                    label for={ "f-" (name) } { (label) }
                    input id={ "f-" (name) } name=(name) value=(list.value(name))
                        list={ (name) "-names" } autocomplete="off";
                }
            }
            div {
                label for="f-since" { "Since" }
                select #f-since name="since" {
                    @for (value, word) in SINCE {
                        option value=(value) selected[value == since] { (word) }
                    }
                    @if !SINCE.iter().any(|(value, _)| *value == since) {
                        option value=(since) selected { (since) }
                    }
                }
            }
            @if list.visit.caller().payloads {
                div {
                    label for="f-error" { "Error contains" }
                    input #f-error name="error" value=(list.value("error"));
                }
            }
            @if !list.visit.caller().is_bound() {
                div {
                    label for="f-runner" { "Runner" }
                    input #f-runner name="runner" value=(list.value("runner"));
                }
            }
            div {
                label for="f-q" { "Text" }
                input #f-q name="q" value=(list.value("q")) placeholder="id, metadata, payload";
            }
            button.main { "Filter" } " " a.button href=(link(list.path, &[])) { "Reset" }
        }
        @for (name, words) in [("group", "with this error: "), ("failed_on", "with a failed attempt on ")] {
            @if let Some(value) = list.given.text(name) {
                p {
                    "Only jobs " (words)
                    b { (value) } " "
                    a href=(list.link(&[(name, "")])) { "Show others too" }
                }
            }
        }
    }
}

pub(super) fn tabs(list: &List, filter: Option<&Filter>, counts: &Counts) -> Markup {
    let count = |state: &str| {
        let filter = filter?;
        let mut query = filter.query.clone();
        query.states.clear();
        let query = query.in_states([state]).ok()?;
        count(list.visit.caller(), &query, &filter.wanted, counts)
    };
    let tab = |state: &str, content: Markup| {
        let is_current = (list.value("state") == state).then_some("true");
        html! { a href=(list.link(&[("state", state)])) aria-current=[is_current] { (content) } }
    };

    html! {
        nav.tabs aria-label="State" {
            (tab("", html! { "all" }))
            @for state in TABS {
                (tab(state, html! {
                    (if state == "dead" { "dead letters" } else { state })
                    small { @if let Some(count) = count(state) { " " (number(count)) } }
                }))
            }
        }
    }
}

/// The number of jobs that match a filter, if the queues' counters can provide it.
pub(super) fn count(
    caller: &Caller,
    query: &ListQuery,
    wanted: &Wanted,
    counts: &Counts,
) -> Option<u64> {
    let needs_jobs =
        query.error.is_some() || query.since_ms.is_some() || wanted.retrying || !wanted.wants_all();
    let needs_idle_queues = query
        .states
        .iter()
        .any(|state| matches!(state, State::Completed | State::Cancelled));
    if needs_jobs || (counts.left_out && needs_idle_queues) {
        return None;
    }

    counts
        .queues
        .iter()
        .map(|queue| count_in_queue(caller, query, queue))
        .sum()
}

/// `None` if only some of the queue's kinds match, because its counters cover all kinds.
fn count_in_queue(caller: &Caller, query: &ListQuery, queue: &QueueCounts) -> Option<u64> {
    let is_listed = |kind: &&Name| {
        caller.reaches(&queue.queue, kind)
            && query
                .queue
                .as_ref()
                .is_none_or(|wanted| *wanted == queue.queue)
            && query.kind.as_ref().is_none_or(|wanted| wanted == *kind)
    };
    let listed_kinds = queue.kinds.iter().filter(is_listed).count();
    if listed_kinds == 0 {
        return Some(0);
    }
    if listed_kinds < queue.kinds.len() {
        return None;
    }

    let count_in_state = |state: &State| match (state, query.blocked) {
        (State::Scheduled, _) => queue.scheduled,
        (State::Ready, None) => queue.ready + queue.blocked,
        (State::Ready, Some(false)) => queue.ready,
        (State::Ready, Some(true)) => queue.blocked,
        (State::Running, _) => queue.running,
        (State::Completed, _) => queue.completed,
        (State::Cancelled, _) => queue.cancelled,
        (State::Dead, _) => queue.dead,
    };
    Some(query.states.iter().map(count_in_state).sum())
}
