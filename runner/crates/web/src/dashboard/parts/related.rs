//! Links from a job to what it belongs to: its key, its batch, its parent, and the job that goes
//! before it.

use std::collections::BTreeSet;

use hourhand_admin::json::waits_out::WaitReasonOut;
use hourhand_core::effects::META_PARENT;
use hourhand_core::job::facts::{
    META_AFTER_BATCH, META_BATCH, META_LIMIT_KEY, META_ORDERING_KEY, META_TO,
};
use hourhand_core::job::{ConcurrencyKey, Job, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_fleet::delay::ProblemCause;
use hourhand_store::{ConcurrencyKeyRef, ConcurrencyKeyStatus, OperatorStore};
use maud::{Html, html};

use super::text::{format_count_with_noun, format_jobs, job_url, link};

/// The address of a key's page. Only a limit key has a kind.
pub(crate) fn key_url(queue: &Name, kind: Option<&Name>, key: &str) -> String {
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
pub(crate) async fn keys_held_by(
    store: &dyn OperatorStore,
    views: &[JobView],
) -> Vec<ConcurrencyKeyStatus> {
    let key_of_dead_letter = |view: &JobView| match (view.state, view.job.key()?) {
        (JobState::Dead, ConcurrencyKey::Ordering(key)) => Some(ConcurrencyKeyRef {
            queue: view.job.queue.clone(),
            kind: None,
            key: key.to_owned(),
        }),
        _ => None,
    };
    let names = Vec::from_iter(BTreeSet::from_iter(
        views.iter().filter_map(key_of_dead_letter),
    ));
    if names.is_empty() {
        return Vec::new();
    }

    // The store's user may lack the permission for keys.
    let mut keys = store.keys(&names).await.unwrap_or_default();
    keys.retain(|key| views.iter().any(|view| holds_key(view, key)));
    keys
}

pub(crate) fn holds_key(view: &JobView, key: &ConcurrencyKeyStatus) -> bool {
    key.first.state == JobState::Dead
        && key.first.id == view.job.id
        && key.name.queue == view.job.queue
}

/// What follows the word "holds": the first of these keys, and how many jobs wait for all of them.
pub(crate) fn describe_held_keys(keys: &[ConcurrencyKeyStatus]) -> Html {
    let waiting = keys.iter().map(|key| key.waiting).sum();
    html! {
        @if let [ConcurrencyKeyStatus { name, .. }, others @ ..] = keys {
            "the key " a href=(key_url(&name.queue, None, &name.key)) { (name.key) }
            @if !others.is_empty() { " and " (format_count_with_noun(others.len() as u64, "other")) }
            ": " (format_jobs(waiting)) @if waiting == 1 { " waits." } @else { " wait." }
        }
    }
}

/// A job's id as a link to its page.
pub(crate) fn linked_job(queue: &Name, id: &JobId) -> Html {
    html! { a href=(job_url(queue, id)) { (id) } }
}

/// Where a value of a job's metadata leads: to the page of the thing that it names, or else to the
/// jobs with the same value.
pub(crate) fn metadata_url(job: &Job, name: &str, value: &str) -> String {
    match (name, value.split_once('/')) {
        (META_ORDERING_KEY, _) => key_url(&job.queue, None, value),
        (META_LIMIT_KEY, _) => key_url(&job.queue, Some(&job.kind), value),
        (META_BATCH | META_AFTER_BATCH, _) => link("/batch", &[("name", value)]),
        (META_TO, _) => link("/job", &[("queue", job.queue.as_str()), ("id", value)]),
        (META_PARENT, Some((queue, id))) => link("/job", &[("queue", queue), ("id", id)]),
        _ => link("/jobs", &[("meta", &format!("{name}={value}"))]),
    }
}

/// What a job waits for, with links to the key or batch, and to the job that it names.
pub(crate) fn linked_wait(view: &JobView, wait: &WaitReasonOut) -> Html {
    let job = &view.job;
    let text = wait.message.as_str();
    let Some(key) = job.key().filter(|_| wait.reason == ProblemCause::Key) else {
        return html! { (text) };
    };

    let name = key.as_str();
    let (prefix, url) = match key {
        ConcurrencyKey::Ordering(_) => ("key ", key_url(&job.queue, None, name)),
        ConcurrencyKey::Limit(_) => ("key ", key_url(&job.queue, Some(&job.kind), name)),
        ConcurrencyKey::AfterBatch(_) => ("batch ", link("/batch", &[("name", name)])),
    };
    let mut links = vec![InlineLink {
        prefix,
        label: name,
        url,
    }];

    if let Some(blocked) = &view.blocked
        && let Some(blocker) = &blocked.by
    {
        let id = blocker.as_str();
        let (prefix, url) = match key {
            // The members of a batch can be in any queue.
            ConcurrencyKey::AfterBatch(_) => ("such as ", link("/jobs", &[("q", id)])),
            _ => (": ", job_url(&job.queue, blocker)),
        };
        links.push(InlineLink {
            prefix,
            label: id,
            url,
        });
    }

    // The message about a limit key names the job before the key.
    if matches!(key, ConcurrencyKey::Limit(_)) {
        links.reverse();
    }
    with_links(text, &links)
}

/// Words in a text that become a link.
struct InlineLink<'a> {
    /// The text just before the label, which identifies the right occurrence.
    prefix: &'a str,
    label: &'a str,
    url: String,
}

/// Inserts links into a text, in the given order. Skips a link whose words the text lacks.
fn with_links(text: &str, links: &[InlineLink<'_>]) -> Html {
    let Some((InlineLink { prefix, label, url }, others)) = links.split_first() else {
        return html! { (text) };
    };
    let Some((before, after)) = text.split_once(&format!("{prefix}{label}")) else {
        return with_links(text, others);
    };
    html! { (before) (prefix) a href=(url) { (label) } (with_links(after, others)) }
}
