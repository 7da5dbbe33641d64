//! Walks through jobs for a bounded time, newest first, and keeps those that match.
//!
//! No store has an index of texts. So a search looks at jobs one page after the other, and says how far it came.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::monotonic;
use hourhand_core::job::{Job, JobView, Key, State};
use hourhand_core::names::Name;
use hourhand_store::operate::listing::{self, Phase};
use hourhand_store::{FindJobs, ListQuery, Page, StoreError};

use super::dead::{error_group, is_of_group, reason_of_group};

/// How long a page is searched for.
pub const SEARCH_FOR: Duration = Duration::from_millis(300);
/// Bytes of found payloads after which a page ends.
const PAYLOAD_BYTES: usize = 4 << 20;
/// Bytes that stay of a payload that is not kept.
pub const PAYLOAD_START: usize = 160;
/// The states of a job that waits for a retry.
pub const WAITING: [State; 2] = [State::Scheduled, State::Ready];
/// Jobs that one call of the store returns while most of them don't match.
const STEP: usize = 200;

/// What a job must have besides what a [`ListQuery`] asks for, and how to search.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// A text in its id, its metadata or its payload, whatever the case of ASCII letters, in one of these forms. None
    /// for any job.
    pub texts: Vec<String>,
    /// Whether the text may not be searched in payloads.
    pub without_payloads: bool,
    /// The group of its error, as [`error_group`] names it.
    pub group: Option<String>,
    /// The stored name of the batch that it belongs to, or waits for.
    pub batch: Option<String>,
    /// The runner of its current or last attempt.
    pub runner: Option<String>,
    /// A runner on which one of its attempts has failed.
    pub failed_on: Option<String>,
    /// Whether it must wait for another attempt after a failure.
    pub retrying: bool,
    /// Whether found jobs come with their whole payloads, or only with the start.
    pub keeps_payloads: bool,
    /// How long to search.
    pub within: Duration,
}

impl Default for Wanted {
    fn default() -> Self {
        Self {
            texts: Vec::new(),
            without_payloads: false,
            group: None,
            batch: None,
            runner: None,
            failed_on: None,
            retrying: false,
            keeps_payloads: true,
            within: SEARCH_FOR,
        }
    }
}

/// A page of jobs.
#[derive(Debug, Default)]
pub struct FoundJobs {
    pub items: Vec<JobView>,
    /// Where to go on; `None` at the end.
    pub cursor: Option<String>,
    /// Whether the time was over before the page was full.
    pub is_cut_short: bool,
    /// How far the search came: see [`listing::reached`].
    pub reached: Option<(Phase, u64)>,
}

impl Wanted {
    /// With this text. JSON may have other letters than those of ASCII as `\u00fc`.
    pub fn with_text(self, text: Option<&str>) -> Self {
        let Some(text) = text else { return self };
        let escape = |c: char| match c {
            c if c.is_ascii() => c.to_string(),
            c => c
                .encode_utf16(&mut [0; 2])
                .iter()
                .map(|unit| format!("\\u{unit:04x}"))
                .collect(),
        };
        let mut texts = vec![text.to_owned()];
        texts.extend((!text.is_ascii()).then(|| text.chars().map(escape).collect()));
        Self { texts, ..self }
    }

    /// One page of the store, with the jobs that match. `shown` removes the parts of a job that the caller may not see, and
    /// says whether the caller may see the job. What is hidden is not found either.
    pub async fn list(
        &self,
        store: &dyn FindJobs,
        query: &ListQuery,
        shown: impl Fn(&mut JobView) -> bool,
    ) -> Result<Page<JobView>, StoreError> {
        let mut asked = query.clone();
        // A store knows no groups, so it filters only by their reason.
        let group = query
            .error
            .as_deref()
            .filter(|text| reason_of_group(text).is_some());
        asked.error = group
            .and_then(reason_of_group)
            .map(str::to_owned)
            .or(asked.error);
        if self.retrying {
            asked.error = Some(String::new());
            asked.states = if query.states.is_empty() {
                WAITING.to_vec()
            } else {
                asked.states
            };
        }
        let mut page = store.list(&asked).await?;
        page.items.retain(|view| {
            listing::wanted(view, query) || group.is_some_and(|it| is_of_group(view, it))
        });
        // `shown` removes the scope from the name of a batch.
        page.items.retain(|view| self.is_of_batch(&view.job));
        page.items
            .retain_mut(|view| shown(view) && self.matches(view));
        Ok(page)
    }

    /// Whether about every job that the store returns matches.
    pub fn wants_all(&self) -> bool {
        self.texts.is_empty()
            && self.group.is_none()
            && self.batch.is_none()
            && !self.names_a_runner()
    }

    pub fn names_a_runner(&self) -> bool {
        self.runner.is_some() || self.failed_on.is_some()
    }

    fn is_of_batch(&self, job: &Job) -> bool {
        let is_of = |batch| job.batch() == Some(batch) || job.key() == Some(Key::AfterBatch(batch));
        self.batch.as_deref().is_none_or(is_of)
    }

    /// Whether a job has all of it but the batch.
    pub fn matches(&self, view: &JobView) -> bool {
        let has = |bytes: &[u8]| self.texts.iter().any(|text| contains(bytes, text));
        let job = &view.job;
        let has_text = || {
            let mut meta = job.shown_meta().flat_map(|(key, value)| [key, value]);
            has(job.id.as_str().as_bytes())
                || meta.any(|part| has(part.as_bytes()))
                || !self.without_payloads && has(&job.payload)
        };
        let mut failures = view.history.iter().filter(|event| event.reason.is_some());
        (self.texts.is_empty() || has_text())
            && (self.runner.is_none() || view.runner == self.runner)
            && (self.failed_on.is_none() || failures.any(|event| event.runner == self.failed_on))
            && (!self.retrying || is_retrying(view))
            && self
                .group
                .as_ref()
                .is_none_or(|group| error_group(view) == *group)
    }
}

/// Whether a job waits for another attempt after a failure. One that has snoozed since keeps its error, but waits on purpose.
pub(super) fn is_retrying(view: &JobView) -> bool {
    let last_end = view
        .history
        .iter()
        .rfind(|event| event.reason.is_some() || event.event == "snoozed");
    let has_failed = view.attempt > 0 && view.error.is_some();
    WAITING.contains(&view.state)
        && has_failed
        && last_end.is_some_and(|event| event.reason.is_some())
}

fn contains(bytes: &[u8], text: &str) -> bool {
    let text = text.as_bytes();
    let Some(first) = text.first() else {
        return true;
    };
    let mut from = 0;
    while let Some(at) = bytes[from..]
        .iter()
        .position(|byte| byte.eq_ignore_ascii_case(first))
    {
        let rest = &bytes[from + at..];
        if rest.len() < text.len() {
            return false;
        }
        if rest[..text.len()].eq_ignore_ascii_case(text) {
            return true;
        }
        from += at + 1;
    }
    false
}

/// Fills a page as far as that goes quickly. When few jobs match, it may have some more than the limit. `shown` is as for
/// [`Wanted::list`].
pub async fn search(
    store: &dyn FindJobs,
    mut query: ListQuery,
    wanted: &Wanted,
    shown: impl Fn(&mut JobView) -> bool,
) -> Result<FoundJobs, StoreError> {
    let (began, limit) = (monotonic(), query.limit);
    let (mut found, mut bytes) = (FoundJobs::default(), 0);
    loop {
        query.limit = if wanted.wants_all() {
            limit - found.items.len()
        } else {
            STEP
        };
        let page = wanted.list(store, &query, &shown).await?;
        for mut view in page.items {
            if !wanted.keeps_payloads {
                let start = &view.job.payload[..view.job.payload.len().min(PAYLOAD_START)];
                (view.job.payload, view.result) = (Bytes::copy_from_slice(start), None);
            }
            bytes += view.job.payload.len();
            found.items.push(view);
        }
        query.cursor = page.cursor;
        let is_over =
            monotonic().saturating_duration_since(began) >= wanted.within || bytes >= PAYLOAD_BYTES;
        if found.items.len() >= limit || query.cursor.is_none() || is_over {
            found.is_cut_short = is_over && found.items.len() < limit;
            found.reached = query.cursor.as_deref().and_then(listing::reached);
            found.cursor = query.cursor;
            return Ok(found);
        }
    }
}

/// The same in several queues, one after the other. The cursor is `queue/` and the cursor in it. `None` if it is not one
/// of these.
pub async fn search_each(
    store: &dyn FindJobs,
    queues: &BTreeSet<Name>,
    query: ListQuery,
    wanted: &Wanted,
    shown: impl Fn(&mut JobView) -> bool,
) -> Result<Option<FoundJobs>, StoreError> {
    let (from, cursor) = match query.cursor.as_deref().map(|cursor| cursor.split_once('/')) {
        None => (queues.first(), None),
        Some(Some((queue, rest))) => (
            queues.iter().find(|own| own.as_str() == queue),
            (!rest.is_empty()).then(|| rest.to_owned()),
        ),
        Some(None) => (None, None),
    };
    let Some(from) = from else { return Ok(None) };
    let (began, mut items, mut cursor) = (monotonic(), Vec::new(), cursor);
    let left = || {
        wanted
            .within
            .saturating_sub(monotonic().saturating_duration_since(began))
    };
    let mut queues = queues.range(from.clone()..).peekable();
    while let Some(queue) = queues.next() {
        let limit = query.limit - items.len();
        let own = ListQuery {
            queue: Some(queue.clone()),
            cursor: cursor.take(),
            limit,
            ..query.clone()
        };
        let mut found = search(
            store,
            own,
            &Wanted {
                within: left(),
                ..wanted.clone()
            },
            &shown,
        )
        .await?;
        items.append(&mut found.items);
        let bytes: usize = items
            .iter()
            .map(|view: &JobView| view.job.payload.len())
            .sum();
        let is_full = items.len() >= query.limit || bytes >= PAYLOAD_BYTES;
        let cursor = match (found.cursor, queues.peek()) {
            (Some(cursor), _) => format!("{queue}/{cursor}"),
            (None, Some(next)) if is_full || left().is_zero() => format!("{next}/"),
            (None, _) => continue,
        };
        // The time that it has reached holds for one queue only.
        let reached = found
            .reached
            .filter(|_| queue == from && queues.peek().is_none());
        return Ok(Some(FoundJobs {
            items,
            cursor: Some(cursor),
            is_cut_short: !is_full,
            reached,
        }));
    }
    Ok(Some(FoundJobs {
        items,
        ..FoundJobs::default()
    }))
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::sample;

    use super::*;

    #[test]
    fn a_text_is_found_in_id_metadata_and_payload() {
        let view = sample();
        let has = |text: &str| Wanted::default().with_text(Some(text)).matches(&view);
        let job = &view.job;
        assert!(has(&job.id.as_str()[1..]) && has(&job.id.as_str().to_uppercase()));
        assert!(job.meta.iter().all(|(key, value)| has(key) && has(value)));
        assert!(has(&String::from_utf8_lossy(&job.payload)[1..]));
        assert!(!has("nowhere") && !has(&"x".repeat(5_000)));
    }

    #[test]
    fn a_text_is_found_as_json_has_escaped_it() {
        let mut view = sample();
        view.job.payload = Bytes::from_static(br#"{"name":"M\u00fcller \ud83d\ude00"}"#);
        let has = |text: &str| Wanted::default().with_text(Some(text)).matches(&view);
        assert!(has("Müller") && has("r 😀") && !has("Möller"));
    }

    #[test]
    fn a_text_that_begins_again_inside_itself_is_found() {
        assert!(contains(b"aab", "ab") && contains(b"xAaAb", "aab") && contains(b"", ""));
        assert!(!contains(b"aa", "ab") && !contains(b"a", "aa") && !contains(b"", "a"));
    }

    #[test]
    fn a_group_is_that_of_the_error() {
        let has = |group: &str| {
            Wanted {
                group: Some(group.to_owned()),
                ..Wanted::default()
            }
            .matches(&sample())
        };
        assert!(has("panic: bad id #") && !has("panic: bad id"));
    }
}
