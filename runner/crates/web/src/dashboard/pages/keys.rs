//! Ordering keys and limit keys: those that keep jobs waiting, and one with its jobs.

use std::time::Duration;

use hourhand_core::job::KEY_BYTES_MAX;
use hourhand_core::names::{JobId, Name};
use hourhand_store::operate::keys::by_backlog;
use hourhand_store::{
    ConcurrencyKeyRef, ConcurrencyKeyStatus, HELD_KEYS_MAX, KeyWaitReason, NamespaceCounts,
};
use hourhand_util::phrases::human_duration;
use maud::{Html, html};

use super::jobs::names::{KindAndQueueSuggestions, trim_params};
use super::jobs::table::plain_job_table;
use crate::api::access::tokens::ApiCaller;
use crate::api::routes::page::redact_job;
use crate::api::{ApiError, RouteResult, StoreWithCaches};
use crate::dashboard::parts::layout::PageLayout;
use crate::dashboard::parts::markup::{count_cell, filter_field, filter_form};
use crate::dashboard::parts::related::{key_url, linked_job};
use crate::dashboard::parts::text::{format_count, format_jobs, job_url, link, truncated_link};
use crate::dashboard::request::DashboardRequest;

pub(crate) const LIST_PARAMS: &[&str] = &["queue", "key"];
pub(crate) const DETAIL_PARAMS: &[&str] = &["queue", "kind", "key"];

/// Most keys in the list of backlogs, and most jobs of one key.
const ROWS_MAX: usize = 50;
/// Most queues of a bound token whose keys one page lists.
const QUEUES_MAX: usize = 20;
/// Most queues and kinds in which a key is looked up.
const LOOKUPS_MAX: usize = 2_000;

pub(crate) async fn show_list(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let params = trim_params(&request.query);
    let key = key_param(&request)?;
    let snapshot = backend.stats_cache.look().await?;
    let names = KindAndQueueSuggestions::new(request.caller(), &snapshot.counts, &params);
    let queue = match params.text("queue") {
        Some(text) if names.can_list() => Some(request.parse_allowed_queue(text)?),
        _ => None,
    };

    let _permit = request.dashboard.api.list_permits.acquire().await;
    let results = match key {
        _ if !names.can_list() => html! { p.dim { "No queue has this name." } },
        Some(key) => {
            search_results(
                request.caller(),
                &backend,
                &snapshot.counts,
                queue.as_ref(),
                key,
            )
            .await?
        }
        None => {
            backlog_sections(
                request.caller(),
                &backend,
                queue.as_ref(),
                snapshot.counts.now_ms,
            )
            .await?
        }
    };

    let content = html! {
        h1 { "Keys" }
        (filter_form("/keys", html! {
            (filter_field("queue", "Queue", &params, ""))
            (filter_field("key", "Key", &params, "full name"))
        }))
        (names.datalists())
        (names.did_you_mean_links("/keys"))
        (results)
    };

    Ok(PageLayout::new("Keys", "/keys").render(&request, &content))
}

fn key_param(request: &DashboardRequest) -> Result<Option<&str>, ApiError> {
    match request.query.text("key") {
        Some(key) if key.len() > KEY_BYTES_MAX || key.contains(char::is_control) => {
            Err(ApiError::bad_request(format!(
                "key: expected 1 to {KEY_BYTES_MAX} bytes without control characters"
            )))
        }
        key => Ok(key),
    }
}

/// All tokens of a queue share its ordering keys. A limit key belongs to a kind.
fn may_see(caller: &ApiCaller, name: &ConcurrencyKeyRef) -> bool {
    caller.may_use_queue(&name.queue)
        && name
            .kind
            .as_ref()
            .is_none_or(|kind| caller.may_use_kind(kind))
}

/// A table of the ordering keys and limit keys with this name.
async fn search_results(
    caller: &ApiCaller,
    backend: &StoreWithCaches,
    counts: &NamespaceCounts,
    queue: Option<&Name>,
    key: &str,
) -> Result<Html, ApiError> {
    let queues = counts
        .queues
        .iter()
        .filter(|counts| queue.is_none_or(|queue| *queue == counts.queue));
    let names = queues.flat_map(|counts| {
        let kinds = [None]
            .into_iter()
            .chain(counts.kinds.iter().cloned().map(Some));
        kinds.map(|kind| ConcurrencyKeyRef {
            queue: counts.queue.clone(),
            kind,
            key: key.to_owned(),
        })
    });
    let names: Vec<ConcurrencyKeyRef> = names
        .filter(|name| may_see(caller, name))
        .take(LOOKUPS_MAX)
        .collect();

    let keys = by_backlog(backend.store.keys(&names).await?);
    Ok(html! {
        @if keys.is_empty() { (unused_key_notice(queue, key)) } @else { (keys_table(caller, &keys, counts.now_ms)) }
        @if names.len() == LOOKUPS_MAX { p.more.dim { "Only some queues were searched: name one." } }
    })
}

/// The keys that keep jobs waiting, each list with the longest backlog first.
struct ConcurrencyKeyBacklogs {
    /// The keys that a dead letter holds.
    held: Vec<ConcurrencyKeyStatus>,
    others: Vec<ConcurrencyKeyStatus>,
    /// Whether `held` is incomplete.
    more_held: bool,
    /// Keys with fewer waiting jobs than this may be missing from `others`.
    skipped_below: u64,
}

/// Reads the keys that the caller may see in the first of these queues. `None` stands for all.
async fn read_backlogs(
    caller: &ApiCaller,
    backend: &StoreWithCaches,
    queues: &[Option<Name>],
) -> Result<ConcurrencyKeyBacklogs, ApiError> {
    let mut held = Vec::new();
    let mut others = Vec::new();
    let mut more_held = false;
    let mut skipped_below = 1;

    for queue in queues.iter().map(Option::as_ref).take(QUEUES_MAX) {
        let found = backend.store.held_keys_of(queue).await?;
        // The held keys may have the longest backlogs too.
        let longest = backend
            .store
            .longest_keys(queue, ROWS_MAX + 1 + found.keys.len())
            .await?;

        let is_other =
            |key: &ConcurrencyKeyStatus| found.keys.iter().all(|held| held.name != key.name);
        // The name of a key is data of its jobs.
        let is_visible =
            |key: &ConcurrencyKeyStatus| caller.may_access(&key.name.queue, &key.first.kind);
        others.extend(
            longest
                .keys
                .into_iter()
                .filter(|key| is_other(key) && is_visible(key)),
        );
        held.extend(found.keys.into_iter().filter(is_visible));
        more_held |= found.is_part;
        skipped_below = skipped_below.max(longest.skipped_below);
    }

    let mut held = by_backlog(held);
    more_held |= held.len() > HELD_KEYS_MAX;
    held.truncate(HELD_KEYS_MAX);
    Ok(ConcurrencyKeyBacklogs {
        held,
        others: by_backlog(others),
        more_held,
        skipped_below,
    })
}

/// Tables of the keys that a dead letter holds, and of the longest backlogs.
async fn backlog_sections(
    caller: &ApiCaller,
    backend: &StoreWithCaches,
    queue: Option<&Name>,
    now_ms: u64,
) -> Result<Html, ApiError> {
    let queues = caller.queues_to_list(queue);
    let ConcurrencyKeyBacklogs {
        held,
        others,
        more_held,
        skipped_below,
    } = read_backlogs(caller, backend, &queues).await?;

    Ok(html! {
        @if queues.len() > QUEUES_MAX {
            p.dim {
                "These are the keys of your first " (QUEUES_MAX)
                " queues: name a queue for the others."
            }
        }
        @if caller.kinds.is_some() {
            p.dim {
                "Keys whose first job is not of your kinds are left out: find such a key by its name."
            }
        }
        @if !held.is_empty() || more_held {
            section #held {
                h2 { "Held by a dead letter" }
                p.dim { "These jobs wait until you retry or delete the dead letter." }
                @if !held.is_empty() { (keys_table(caller, &held, now_ms)) }
                @if more_held {
                    p.more.dim { "This list is a part: dead letters may hold more keys." }
                }
            }
        }
        section #backlogs {
            @if others.is_empty() && skipped_below == 1 {
                h2 {
                    @if held.is_empty() {
                        "No job waits for a key"
                    } @else {
                        "No job waits for another key"
                    }
                    @if let Some(queue) = queue { " in queue " (queue) }
                }
                p.dim {
                    "Jobs with the same ordering key run one after another. Jobs with the same limit key share its limits."
                }
            } @else {
                h2 { "Longest backlogs" }
                (keys_table(caller, &others[..others.len().min(ROWS_MAX)], now_ms))
                @if skipped_below > 1 {
                    p.more.dim {
                        "There are too many keys to read all: keys with fewer than "
                        (format_jobs(skipped_below))
                        " waiting may be missing. Find any key by its name."
                    }
                } @else if others.len() > ROWS_MAX {
                    p.more.dim {
                        "These are the " (ROWS_MAX)
                        " keys with the most due jobs. Find any other key by its name."
                    }
                }
            }
        }
    })
}

fn keys_table(caller: &ApiCaller, keys: &[ConcurrencyKeyStatus], now_ms: u64) -> Html {
    html! {
        table.cards.jobs {
            thead {
                tr {
                    th { "Key" } th { "Type" } th { "Queue" }
                    th.n { "Due" }
                    th.n { "Not due yet" }
                    th.n { "Oldest" }
                    th { "Waits for" } th { "First job" }
                }
            }
            tbody {
                @for status in keys {
                    @let ConcurrencyKeyRef { queue, kind, key } = &status.name;
                    @let not_due = status.waiting.saturating_sub(status.due);
                    tr {
                        th scope="row" { (truncated_link(&key_url(queue, kind.as_ref(), key), key)) }
                        td {
                            span.name {
                                @if let Some(kind) = kind {
                                    "limit of " (kind)
                                } @else {
                                    "ordering"
                                }
                            }
                        }
                        td.dim data-label="queue" { span.name title=(queue) { (queue) } }
                        (count_cell("due", status.due))
                        (count_cell("not due yet", not_due))
                        td.n data-label="for the oldest" {
                            @if let Some(age) = oldest_due_age(status, now_ms) { (age) }
                        }
                        td.when.bad[status.wait() == KeyWaitReason::DeadLetter] data-label="waits for" {
                            (wait_label(status.wait()))
                        }
                        td data-label="first" { (first_job(caller, status, truncated_job_link)) }
                    }
                }
            }
        }
    }
}

/// For how long the oldest due job has been due.
fn oldest_due_age(key: &ConcurrencyKeyStatus, now_ms: u64) -> Option<String> {
    key.oldest_due_ms
        .map(|due_ms| human_duration(Duration::from_millis(now_ms.saturating_sub(due_ms))))
}

fn wait_label(wait: KeyWaitReason) -> &'static str {
    match wait {
        KeyWaitReason::DeadLetter => "a dead letter",
        KeyWaitReason::Running => "a running job",
        KeyWaitReason::Limit => "its limit",
        KeyWaitReason::Rate => "its rate",
        KeyWaitReason::NextAttempt => "a next attempt",
        KeyWaitReason::DueTime => "a due time",
        KeyWaitReason::Runner => "its turn to start",
    }
}

/// What follows the name of the first job: its state, and what helps.
fn advice(wait: KeyWaitReason) -> &'static str {
    match wait {
        KeyWaitReason::DeadLetter => {
            "is a dead letter, and holds the key. No other job of the key runs until you retry it, edit and retry it, or delete it."
        }
        KeyWaitReason::Running => {
            "is running. The next job starts when it has ended. If it hangs, cancel it."
        }
        KeyWaitReason::Limit => {
            "is running, and the key has reached its limit. To run more jobs at once, raise “concurrency” in [fleet.key] of the manifest."
        }
        KeyWaitReason::Rate => {
            "starts when the key’s rate allows. To start more jobs, raise “rate” in [fleet.key] of the manifest."
        }
        KeyWaitReason::NextAttempt => {
            "goes first, and waits for its next attempt. To go on sooner, run it now or cancel it."
        }
        KeyWaitReason::DueTime => "goes first, and is not due yet.",
        KeyWaitReason::Runner => {
            "goes first, and the key lets it start. If it doesn’t start, its page shows why."
        }
    }
}

/// A link to the first job of a key, if the caller may see that job.
fn first_job(
    caller: &ApiCaller,
    key: &ConcurrencyKeyStatus,
    render: fn(&Name, &JobId) -> Html,
) -> Html {
    if caller.check_kind(&key.first.kind).is_err() {
        return html! { "A job of another kind" };
    }
    render(&key.name.queue, &key.first.id)
}

fn truncated_job_link(queue: &Name, id: &JobId) -> Html {
    truncated_link(&job_url(queue, id), id.as_str())
}

fn unused_key_notice(queue: Option<&Name>, key: &str) -> Html {
    html! {
        section {
            h2 { "No job waits or runs with this key" }
            p {
                a href=(link("/jobs", &[("queue", queue.map_or("", Name::as_str)), ("q", key)])) {
                    "Search all jobs for it"
                }
            }
        }
    }
}

pub(crate) async fn show_key(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let caller = request.caller();
    let queue = request.parse_allowed_queue(request.query.text("queue").unwrap_or_default())?;
    let key = key_param(&request)?
        .ok_or_else(|| ApiError::bad_request("key: expected its name, got none"))?;
    let name = ConcurrencyKeyRef {
        queue,
        kind: request.query.parsed("kind")?,
        key: key.to_owned(),
    };
    if let Some(kind) = &name.kind {
        caller.check_kind(kind)?;
    }

    let now_ms = backend.stats_cache.look().await?.counts.now_ms;
    let _permit = request.dashboard.api.list_permits.acquire().await;
    let status = backend.store.keys(std::slice::from_ref(&name)).await?.pop();
    let mut views = backend.store.key_jobs(&name, ROWS_MAX + 1).await?;
    let has_more = views.len() > ROWS_MAX;
    views.truncate(ROWS_MAX);
    views.retain(|view| caller.may_access(&view.job.queue, &view.job.kind));
    for view in &mut views {
        redact_job(view, caller);
    }

    let key_type = if name.kind.is_some() {
        "Limit key"
    } else {
        "Ordering key"
    };
    let content = html! {
        div.job {
            div {
                h1 { span.dim { (key_type) } " " code { (key) } }
                p.dim {
                    @if let Some(kind) = &name.kind {
                        "Kind " (kind) " in queue "
                    } @else {
                        "Queue "
                    }
                    a href=(link("/keys", &[("queue", name.queue.as_str())])) { (name.queue) }
                }
                @if let Some(status) = &status {
                    p #backlog {
                        "Waiting: " b { (format_jobs(status.waiting)) }
                        @if status.due < status.waiting { ", " (format_count(status.due)) " of them due" }
                        "."
                        @if let Some(age) = oldest_due_age(status, now_ms) {
                            " The oldest has been due for " (age) "."
                        }
                    }
                    p #advice .bad[status.wait() == KeyWaitReason::DeadLetter] {
                        b { (first_job(caller, status, linked_job)) } " " (advice(status.wait()))
                    }
                }
            }
        }
        @if status.is_none() { (unused_key_notice(Some(&name.queue), key)) }
        @if !views.is_empty() {
            section {
                h2 { "Its jobs, in order" }
                (plain_job_table(caller, &views, now_ms))
                @if has_more {
                    p.more.dim { "The list ends after the first " (ROWS_MAX) " jobs of the key." }
                }
            }
        }
    };

    let title = format!("{key_type} {key}");
    Ok(PageLayout::new(&title, "/keys").render(&request, &content))
}
