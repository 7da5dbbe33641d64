//! Links from a job to what it belongs to: its key, its batch, its parent, and the job that goes before it.

use std::collections::BTreeSet;

use hourhand_admin::json::waits_out::WaitOut;
use hourhand_core::effects::META_PARENT;
use hourhand_core::job::facts::{
    META_AFTER_BATCH, META_BATCH, META_LIMIT_KEY, META_ORDERING_KEY, META_TO,
};
use hourhand_core::job::{Job, JobView, Key, State};
use hourhand_core::names::{JobId, Name};
use hourhand_fleet::delay::Delay;
use hourhand_store::{KeyRef, KeySeen, Operate};
use maud::{Markup, html};

use super::text::{counted, jobs, link};

/// The address of a key's page. Only a limit key has a kind.
pub(crate) fn key_link(queue: &Name, kind: Option<&Name>, key: &str) -> String {
    link(
        "/key",
        &[
            ("queue", queue.as_str()),
            ("kind", kind.map_or("", Name::as_str)),
            ("key", key),
        ],
    )
}

/// The ordering keys that these dead letters hold.
pub(crate) async fn held_by(store: &dyn Operate, views: &[JobView]) -> Vec<KeySeen> {
    let name = |view: &JobView| match (view.state, view.job.key()?) {
        (State::Dead, Key::Ordering(key)) => Some(KeyRef {
            queue: view.job.queue.clone(),
            kind: None,
            key: key.to_owned(),
        }),
        _ => None,
    };
    let names = Vec::from_iter(BTreeSet::from_iter(views.iter().filter_map(name)));
    if names.is_empty() {
        return Vec::new();
    }
    // The store's user may lack the permission for keys.
    let mut keys = store.keys(&names).await.unwrap_or_default();
    keys.retain(|key| views.iter().any(|view| holds(view, key)));
    keys
}

pub(crate) fn holds(view: &JobView, key: &KeySeen) -> bool {
    key.first.state == State::Dead
        && key.first.id == view.job.id
        && key.name.queue == view.job.queue
}

/// What follows the word "holds": the first of these keys, and how many jobs wait for all of them.
pub(crate) fn held(keys: &[KeySeen]) -> Markup {
    let waiting = keys.iter().map(|key| key.waiting).sum();
    html! {
        @if let [KeySeen { name, .. }, others @ ..] = keys {
            "the key " a href=(key_link(&name.queue, None, &name.key)) { (name.key) }
            @if !others.is_empty() { " and " (counted(others.len() as u64, "other")) }
            ": " (jobs(waiting)) @if waiting == 1 { " waits." } @else { " wait." }
        }
    }
}

/// A job's id as a link to its page.
pub(crate) fn linked_job(queue: &Name, id: &JobId) -> Markup {
    html! { a href=(link("/job", &[("queue", queue.as_str()), ("id", id.as_str())])) { (id) } }
}

/// Where a value of a job's metadata leads: to the page of the thing that it names, or else to a search for it.
pub(crate) fn meta_link(job: &Job, name: &str, value: &str) -> String {
    match (name, value.split_once('/')) {
        (META_ORDERING_KEY, _) => key_link(&job.queue, None, value),
        (META_LIMIT_KEY, _) => key_link(&job.queue, Some(&job.kind), value),
        (META_BATCH | META_AFTER_BATCH, _) => link("/batch", &[("name", value)]),
        (META_TO, _) => link("/job", &[("queue", job.queue.as_str()), ("id", value)]),
        (META_PARENT, Some((queue, id))) => link("/job", &[("queue", queue), ("id", id)]),
        _ => link("/jobs", &[("q", value)]),
    }
}

/// What a job waits for, with links to the key or batch, and to the job that it names.
pub(crate) fn linked_wait(view: &JobView, wait: &WaitOut) -> Markup {
    let (job, text) = (&view.job, wait.message.as_str());
    let Some(key) = job.key().filter(|_| wait.reason == Delay::Key) else {
        return html! { (text) };
    };
    let name = key.as_str();
    let of_key = match key {
        Key::Ordering(_) => ("key ", name, key_link(&job.queue, None, name)),
        Key::Limit(_) => ("key ", name, key_link(&job.queue, Some(&job.kind), name)),
        Key::AfterBatch(_) => ("batch ", name, link("/batch", &[("name", name)])),
    };
    let by = view
        .blocked
        .as_ref()
        .and_then(|blocked| blocked.by.as_ref())
        .map(JobId::as_str);
    let of_job = by.map(|id| match key {
        // The members of a batch can be in any queue.
        Key::AfterBatch(_) => ("such as ", id, link("/jobs", &[("q", id)])),
        _ => (
            ": ",
            id,
            link("/job", &[("queue", job.queue.as_str()), ("id", id)]),
        ),
    });
    let mut links: Vec<_> = [Some(of_key), of_job].into_iter().flatten().collect();
    if matches!(key, Key::Limit(_)) {
        links.reverse();
    }
    with_links(text, &links)
}

/// A text with links in the given order. Each is the words before it, its own words, and its address.
fn with_links(text: &str, links: &[(&str, &str, String)]) -> Markup {
    let Some(((lead, words, address), others)) = links.split_first() else {
        return html! { (text) };
    };
    let Some((before, after)) = text.split_once(&format!("{lead}{words}")) else {
        return with_links(text, others);
    };
    html! { (before) (lead) a href=(address) { (words) } (with_links(after, others)) }
}
