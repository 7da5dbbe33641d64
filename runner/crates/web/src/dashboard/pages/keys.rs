//! Ordering keys and limit keys: those that keep jobs waiting, and one with its jobs.

use std::time::Duration;

use hourhand_core::job::KEY_BYTES_MAX;
use hourhand_core::names::{JobId, Name};
use hourhand_store::operate::keys::by_backlog;
use hourhand_store::{Counts, HELD_KEYS_MAX, KeyRef, KeySeen, KeyWait};
use hourhand_util::phrases::span;
use maud::{Markup, html};

use super::jobs::names::{Names, trimmed};
use super::jobs::table::plain;
use crate::api::access::tokens::Caller;
use crate::api::call::Answer;
use crate::api::routes::page::hide;
use crate::api::{OpenedStore, Problem};
use crate::dashboard::parts::frame::Frame;
use crate::dashboard::parts::related::{key_link, linked_job};
use crate::dashboard::parts::text::{cut_link, jobs, link, number};
use crate::dashboard::visit::Visit;

pub(crate) const LIST: &[&str] = &["queue", "key"];
pub(crate) const ONE: &[&str] = &["queue", "kind", "key"];

/// Most keys in the list of backlogs, and most jobs of one key.
const SHOWN: usize = 50;
/// Most queues of a bound token whose keys one page lists.
const QUEUES_MAX: usize = 20;
/// Most queues and kinds in which a key is looked up.
const PLACES_MAX: usize = 2_000;

pub(crate) async fn list(visit: Visit) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let params = trimmed(&visit.query);
    let key = key_of(&visit)?;
    let snapshot = opened.view.look().await?;
    let names = Names::new(visit.caller(), &snapshot.counts, &params);
    let queue = match params.text("queue") {
        Some(text) if names.can_list() => Some(visit.queue(text)?),
        _ => None,
    };

    let _permit = visit.dashboard.api.pages.acquire().await;
    let results = match key {
        _ if !names.can_list() => html! { p.dim { "No queue has this name." } },
        Some(key) => {
            with_name(
                visit.caller(),
                &opened,
                &snapshot.counts,
                queue.as_ref(),
                key,
            )
            .await?
        }
        None => {
            waiting(
                visit.caller(),
                &opened,
                queue.as_ref(),
                snapshot.counts.now_ms,
            )
            .await?
        }
    };

    let content = html! {
        h1 { "Keys" }
        form.filters action=(link("/keys", &[])) aria-label="Filter" {
            div {
                label for="f-queue" { "Queue" }
                input #f-queue name="queue" value=[params.text("queue")] list="queue-names";
            }
            div {
                label for="f-key" { "Key" }
                input #f-key name="key" value=[key] placeholder="full name";
            }
            button.main { "Filter" } " " a.button href=(link("/keys", &[])) { "Reset" }
        }
        (names.suggestions())
        (names.offers("/keys"))
        (results)
    };

    Ok(Frame::new("Keys", "/keys").around(&visit, &content))
}

fn key_of(visit: &Visit) -> Result<Option<&str>, Problem> {
    match visit.query.text("key") {
        Some(key) if key.len() > KEY_BYTES_MAX || key.contains(char::is_control) => {
            Err(Problem::wrong(format!(
                "key: expected 1 to {KEY_BYTES_MAX} bytes without control characters"
            )))
        }
        key => Ok(key),
    }
}

/// All tokens of a queue share its ordering keys. A limit key belongs to a kind.
fn may_see(caller: &Caller, name: &KeyRef) -> bool {
    caller.may_use_queue(&name.queue)
        && name
            .kind
            .as_ref()
            .is_none_or(|kind| caller.may_use_kind(kind))
}

/// A table of the ordering keys and limit keys with this name.
async fn with_name(
    caller: &Caller,
    opened: &OpenedStore,
    counts: &Counts,
    queue: Option<&Name>,
    key: &str,
) -> Result<Markup, Problem> {
    let queues = counts
        .queues
        .iter()
        .filter(|counts| queue.is_none_or(|queue| *queue == counts.queue));
    let names = queues.flat_map(|counts| {
        let kinds = [None]
            .into_iter()
            .chain(counts.kinds.iter().cloned().map(Some));
        kinds.map(|kind| KeyRef {
            queue: counts.queue.clone(),
            kind,
            key: key.to_owned(),
        })
    });
    let names: Vec<KeyRef> = names
        .filter(|name| may_see(caller, name))
        .take(PLACES_MAX)
        .collect();

    let keys = by_backlog(opened.store.keys(&names).await?);
    Ok(html! {
        @if keys.is_empty() { (unused(queue, key)) } @else { (table(caller, &keys, counts.now_ms)) }
        @if names.len() == PLACES_MAX { p.more.dim { "Only some queues were searched: name one." } }
    })
}

/// The keys that keep jobs waiting, each list with the longest backlog first.
struct KeyBacklogs {
    /// The keys that a dead letter holds.
    held: Vec<KeySeen>,
    others: Vec<KeySeen>,
    /// Whether `held` is incomplete.
    more_held: bool,
    /// Keys with fewer waiting jobs than this may be missing from `others`.
    skipped_below: u64,
}

/// Reads the keys that the caller may see in the first of these queues. `None` stands for all.
async fn read_backlogs(
    caller: &Caller,
    opened: &OpenedStore,
    queues: &[Option<&Name>],
) -> Result<KeyBacklogs, Problem> {
    let mut held = Vec::new();
    let mut others = Vec::new();
    let mut more_held = false;
    let mut skipped_below = 1;

    for queue in queues.iter().copied().take(QUEUES_MAX) {
        let found = opened.store.held_keys_of(queue).await?;
        // The held keys may have the longest backlogs too.
        let longest = opened
            .store
            .longest_keys(queue, SHOWN + 1 + found.keys.len())
            .await?;

        let is_other = |key: &KeySeen| found.keys.iter().all(|held| held.name != key.name);
        // The name of a key is data of its jobs.
        let is_visible = |key: &KeySeen| caller.reaches(&key.name.queue, &key.first.kind);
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
    Ok(KeyBacklogs {
        held,
        others: by_backlog(others),
        more_held,
        skipped_below,
    })
}

/// Tables of the keys that a dead letter holds, and of the longest backlogs.
async fn waiting(
    caller: &Caller,
    opened: &OpenedStore,
    queue: Option<&Name>,
    now_ms: u64,
) -> Result<Markup, Problem> {
    let queues: Vec<Option<&Name>> = match (&caller.queues, queue) {
        (Some(own), None) => own.iter().map(Some).collect(),
        _ => vec![queue],
    };
    let KeyBacklogs {
        held,
        others,
        more_held,
        skipped_below,
    } = read_backlogs(caller, opened, &queues).await?;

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
                @if !held.is_empty() { (table(caller, &held, now_ms)) }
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
                (table(caller, &others[..others.len().min(SHOWN)], now_ms))
                @if skipped_below > 1 {
                    p.more.dim {
                        "There are too many keys to read all: keys with fewer than "
                        (jobs(skipped_below))
                        " waiting may be missing. Find any key by its name."
                    }
                } @else if others.len() > SHOWN {
                    p.more.dim {
                        "These are the " (SHOWN)
                        " keys with the most due jobs. Find any other key by its name."
                    }
                }
            }
        }
    })
}

fn table(caller: &Caller, keys: &[KeySeen], now_ms: u64) -> Markup {
    html! {
        table.cards.jobs {
            thead {
                tr {
                    th scope="col" { "Key" } th scope="col" { "Type" } th scope="col" { "Queue" }
                    th.n scope="col" { "Due" }
                    th.n scope="col" { "Not due yet" }
                    th.n scope="col" { "Oldest" }
                    th scope="col" { "Waits for" } th scope="col" { "First job" }
                }
            }
            tbody {
                @for status in keys {
                    @let KeyRef { queue, kind, key } = &status.name;
                    @let not_due = status.waiting.saturating_sub(status.due);
                    tr {
                        th scope="row" { (cut_link(&key_link(queue, kind.as_ref(), key), key)) }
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
                        td.n.zero[status.due == 0] data-label="due" { (number(status.due)) }
                        td.n.zero[not_due == 0] data-label="not due yet" { (number(not_due)) }
                        td.n data-label="for the oldest" {
                            @if let Some(age) = oldest(status, now_ms) { (age) }
                        }
                        td.when.bad[status.wait() == KeyWait::DeadLetter] data-label="waits for" {
                            (waits_for(status.wait()))
                        }
                        td data-label="first" { (first_job(caller, status, truncated_job_link)) }
                    }
                }
            }
        }
    }
}

/// For how long the oldest due job has been due.
fn oldest(key: &KeySeen, now_ms: u64) -> Option<String> {
    key.oldest_due_ms
        .map(|due_ms| span(Duration::from_millis(now_ms.saturating_sub(due_ms))))
}

fn waits_for(wait: KeyWait) -> &'static str {
    match wait {
        KeyWait::DeadLetter => "a dead letter",
        KeyWait::Running => "a running job",
        KeyWait::Limit => "its limit",
        KeyWait::Rate => "its rate",
        KeyWait::NextAttempt => "a next attempt",
        KeyWait::DueTime => "a due time",
        KeyWait::Runner => "its turn to start",
    }
}

/// What follows the name of the first job: its state, and what helps.
fn advice(wait: KeyWait) -> &'static str {
    match wait {
        KeyWait::DeadLetter => {
            "is a dead letter, and holds the key. No other job of the key runs until you retry it, edit and retry it, or delete it."
        }
        KeyWait::Running => {
            "is running. The next job starts when it has ended. If it hangs, cancel it."
        }
        KeyWait::Limit => {
            "is running, and the key has reached its limit. To run more jobs at once, raise “concurrency” in [fleet.key] of the manifest."
        }
        KeyWait::Rate => {
            "starts when the key’s rate allows. To start more jobs, raise “rate” in [fleet.key] of the manifest."
        }
        KeyWait::NextAttempt => {
            "goes first, and waits for its next attempt. To go on sooner, run it now or cancel it."
        }
        KeyWait::DueTime => "goes first, and is not due yet.",
        KeyWait::Runner => {
            "goes first, and the key lets it start. If it doesn’t start, its page shows why."
        }
    }
}

/// A link to the first job of a key, if the caller may see that job.
fn first_job(caller: &Caller, key: &KeySeen, render: fn(&Name, &JobId) -> Markup) -> Markup {
    if caller.check_kind(&key.first.kind).is_err() {
        return html! { "A job of another kind" };
    }
    render(&key.name.queue, &key.first.id)
}

fn truncated_job_link(queue: &Name, id: &JobId) -> Markup {
    let url = link("/job", &[("queue", queue.as_str()), ("id", id.as_str())]);
    cut_link(&url, id.as_str())
}

fn unused(queue: Option<&Name>, key: &str) -> Markup {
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

pub(crate) async fn one(visit: Visit) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let caller = visit.caller();
    let queue = visit.queue(visit.query.text("queue").unwrap_or_default())?;
    let key = key_of(&visit)?.ok_or_else(|| Problem::wrong("key: expected its name, got none"))?;
    let name = KeyRef {
        queue,
        kind: visit.query.parsed("kind")?,
        key: key.to_owned(),
    };
    if let Some(kind) = &name.kind {
        caller.check_kind(kind)?;
    }

    let now_ms = opened.view.look().await?.counts.now_ms;
    let _permit = visit.dashboard.api.pages.acquire().await;
    let status = opened.store.keys(std::slice::from_ref(&name)).await?.pop();
    let mut views = opened.store.key_jobs(&name, SHOWN + 1).await?;
    let has_more = views.len() > SHOWN;
    views.truncate(SHOWN);
    views.retain(|view| caller.reaches(&view.job.queue, &view.job.kind));
    for view in &mut views {
        hide(view, caller);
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
                        "Waiting: " b { (jobs(status.waiting)) }
                        @if status.due < status.waiting { ", " (number(status.due)) " of them due" }
                        "."
                        @if let Some(age) = oldest(status, now_ms) {
                            " The oldest has been due for " (age) "."
                        }
                    }
                    p #advice .bad[status.wait() == KeyWait::DeadLetter] {
                        b { (first_job(caller, status, linked_job)) } " " (advice(status.wait()))
                    }
                }
            }
        }
        @if status.is_none() { (unused(Some(&name.queue), key)) }
        @if !views.is_empty() {
            section {
                h2 { "Its jobs, in order" }
                (plain(caller, &views, now_ms))
                @if has_more {
                    p.more.dim { "The list ends after the first " (SHOWN) " jobs of the key." }
                }
            }
        }
    };

    let title = format!("{key_type} {key}");
    Ok(Frame::new(&title, "/keys").around(&visit, &content))
}
