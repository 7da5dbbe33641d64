//! The form that filters a list, and the tabs of states with their counts.

use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use hourhand_store::{JobListQuery, NamespaceCounts, QueueCounts};
use maud::{Html, html};

use super::JobListPageRequest;
use crate::api::access::tokens::ApiCaller;
use crate::api::routes::filter::JobFilter;
use crate::dashboard::parts::markup::{filter_field, filter_form, hidden, tab};
use crate::dashboard::parts::text::format_count;

/// Times to choose from.
const SINCE_OPTIONS: [(&str, &str); 5] = [
    ("", "any time"),
    ("10m", "10 minutes"),
    ("1h", "1 hour"),
    ("1d", "1 day"),
    ("7d", "7 days"),
];
/// States to choose from.
const STATE_TABS: [&str; 7] = [
    "scheduled",
    "ready",
    "blocked",
    "running",
    "dead",
    "completed",
    "cancelled",
];

pub(super) fn form(list: &JobListPageRequest) -> Html {
    let since = list.param("since");
    let field = |name, label, placeholder| filter_field(name, label, &list.params, placeholder);

    let fields = html! {
        @for name in ["state", "group", "failed_on"] {
            @if let Some(value) = list.params.text(name) { (hidden(name, value)) }
        }
        (field("kind", "Kind", ""))
        (field("queue", "Queue", ""))
        div {
            label for="f-since" { "Since" }
            select #f-since name="since" {
                @for (value, word) in SINCE_OPTIONS {
                    option value=(value) selected[value == since] { (word) }
                }
                @if !SINCE_OPTIONS.iter().any(|(value, _)| *value == since) {
                    option value=(since) selected { (since) }
                }
            }
        }
        @if list.request.caller().may_read_payloads { (field("error", "Error contains", "")) }
        @if !list.request.caller().is_bound() { (field("runner", "Runner", "")) }
        // One field for each pair, and an empty one for a further pair.
        @for pair in list.params.all("meta").chain([""]) {
            div { label { "Metadata" input name="meta" value=(pair) placeholder="key=value"; } }
        }
        (field("q", "Text", "id, metadata, payload"))
    };

    html! {
        (filter_form(list.path, fields))
        @for (name, words) in [("group", "with this error: "), ("failed_on", "with a failed attempt on ")] {
            @if let Some(value) = list.params.text(name) {
                p {
                    "Only jobs " (words)
                    b { (value) } " "
                    a href=(list.url_with(&[(name, "")])) { "Show others too" }
                }
            }
        }
    }
}

pub(super) fn state_tabs(
    list: &JobListPageRequest,
    filter: Option<&JobFilter>,
    counts: &NamespaceCounts,
) -> Html {
    let count = |state: &str| {
        let filter = filter?;
        let mut query = filter.query.clone();
        query.states.clear();
        let query = query.in_states([state]).ok()?;
        count_from_counters(list.request.caller(), &query, &filter.search, counts)
    };
    let state_tab = |state: &str, label| {
        tab(
            &list.url_with(&[("state", state)]),
            list.param("state") == state,
            label,
        )
    };

    html! {
        nav.tabs aria-label="State" {
            (state_tab("", html! { "all" }))
            @for state in STATE_TABS {
                (state_tab(state, html! {
                    (if state == "dead" { "dead letters" } else { state })
                    small { @if let Some(count) = count(state) { " " (format_count(count)) } }
                }))
            }
        }
    }
}

/// The number of jobs that match a filter, if the queues' counters can provide it.
pub(super) fn count_from_counters(
    caller: &ApiCaller,
    query: &JobListQuery,
    search: &JobSearchFilter,
    counts: &NamespaceCounts,
) -> Option<u64> {
    let needs_jobs = query.error.is_some()
        || query.since_ms.is_some()
        || search.retrying
        || !search.matches_most_jobs();
    let needs_idle_queues = query
        .states
        .iter()
        .any(|state| matches!(state, JobState::Completed | JobState::Cancelled));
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
fn count_in_queue(caller: &ApiCaller, query: &JobListQuery, queue: &QueueCounts) -> Option<u64> {
    let is_listed = |kind: &&Name| {
        caller.may_access(&queue.queue, kind)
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

    let count_in_state = |state: &JobState| match (state, query.blocked) {
        (JobState::Scheduled, _) => queue.scheduled,
        (JobState::Ready, None) => queue.ready + queue.blocked,
        (JobState::Ready, Some(false)) => queue.ready,
        (JobState::Ready, Some(true)) => queue.blocked,
        (JobState::Running, _) => queue.running,
        (JobState::Completed, _) => queue.completed,
        (JobState::Cancelled, _) => queue.cancelled,
        (JobState::Dead, _) => queue.dead,
    };
    Some(query.states.iter().map(count_in_state).sum())
}
