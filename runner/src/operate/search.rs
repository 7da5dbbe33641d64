//! Walks through jobs for a bounded time, newest first, and keeps those that match.
//!
//! No store has an index of texts. So a search looks at jobs one page after the other, and says how far it came.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::monotonic;
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_store::{FindJobs, ListQuery, StoreError};

use super::dead::error_group;

/// How long a page is searched for.
pub(crate) const SEARCH_FOR: Duration = Duration::from_millis(300);
/// Bytes of found payloads after which a page ends.
const PAYLOAD_BYTES: usize = 4 << 20;
/// Jobs that one call of the store returns while most of them don't match.
const STEP: usize = 200;

/// What a job must have besides what a [`ListQuery`] asks for, and how to search.
#[derive(Debug, Clone)]
pub(crate) struct Wanted {
    /// A text in its id, its metadata or its payload, whatever the case of ASCII letters, in one of these forms. None
    /// for any job.
    pub(crate) texts: Vec<String>,
    /// Whether the text may not be searched in payloads.
    pub(crate) without_payloads: bool,
    /// The group of its error, as [`error_group`] names it.
    pub(crate) group: Option<String>,
    /// Whether found jobs come with their payloads.
    pub(crate) keeps_payloads: bool,
    /// How long to search.
    pub(crate) within: Duration,
}

impl Default for Wanted {
    fn default() -> Self {
        Self {
            texts: Vec::new(),
            without_payloads: false,
            group: None,
            keeps_payloads: true,
            within: SEARCH_FOR,
        }
    }
}

/// A page of jobs.
#[derive(Debug, Default)]
pub(crate) struct FoundJobs {
    pub(crate) items: Vec<JobView>,
    /// Where to go on; `None` at the end.
    pub(crate) cursor: Option<String>,
    /// Jobs that were looked at.
    pub(crate) seen: usize,
    /// The time of the last of them, in milliseconds since 1970: its end, or when it is due.
    pub(crate) reached_ms: Option<u64>,
}

impl Wanted {
    /// With this text. JSON may have other letters than those of ASCII as `\u00fc`.
    pub(crate) fn with_text(self, text: Option<&str>) -> Self {
        let Some(text) = text else { return self };
        let escape = |c: char| match c {
            c if c.is_ascii() => c.to_string(),
            c => c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect(),
        };
        let mut texts = vec![text.to_owned()];
        texts.extend((!text.is_ascii()).then(|| text.chars().map(escape).collect()));
        Self { texts, ..self }
    }

    /// Whether every job matches.
    fn wants_all(&self) -> bool {
        self.texts.is_empty() && self.group.is_none()
    }

    /// Whether a job has all of it.
    pub(crate) fn matches(&self, view: &JobView) -> bool {
        let has = |bytes: &[u8]| self.texts.iter().any(|text| contains(bytes, text));
        let job = &view.job;
        let has_text = || {
            let mut meta = job.meta.iter().flat_map(|(key, value)| [key, value]);
            has(job.id.as_str().as_bytes())
                || meta.any(|part| has(part.as_bytes()))
                || !self.without_payloads && has(&job.payload)
        };
        (self.texts.is_empty() || has_text())
            && self.group.as_ref().is_none_or(|group| error_group(view) == *group)
    }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    let text = text.as_bytes();
    let Some(first) = text.first() else { return true };
    let mut from = 0;
    while let Some(at) = bytes[from..].iter().position(|byte| byte.eq_ignore_ascii_case(first)) {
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

/// Fills a page as far as that goes quickly. When few jobs match, it may have some more than the limit. `shown` removes
/// the parts of a job that the caller may not see, and says whether the caller may see the job.
pub(crate) async fn search(
    store: &dyn FindJobs,
    mut query: ListQuery,
    wanted: &Wanted,
    shown: impl Fn(&mut JobView) -> bool,
) -> Result<FoundJobs, StoreError> {
    let (began, limit) = (monotonic(), query.limit);
    let (mut found, mut bytes) = (FoundJobs::default(), 0);
    loop {
        query.limit = if wanted.wants_all() { limit - found.items.len() } else { STEP };
        let page = store.list(&query).await?;
        found.seen += page.items.len();
        if let Some(last) = page.items.last() {
            let ended_ms = last.ended_us.filter(|_| last.state.is_finished()).map(|us| us / 1_000);
            found.reached_ms = Some(ended_ms.unwrap_or(last.due_ms));
        }
        for mut view in page.items {
            // What is hidden is not found either.
            if !shown(&mut view) || !wanted.matches(&view) {
                continue;
            }
            if !wanted.keeps_payloads {
                (view.job.payload, view.result) = (Bytes::new(), None);
            }
            bytes += view.job.payload.len();
            found.items.push(view);
        }
        query.cursor = page.cursor;
        let is_over = monotonic().saturating_duration_since(began) >= wanted.within || bytes >= PAYLOAD_BYTES;
        if found.items.len() >= limit || query.cursor.is_none() || is_over {
            found.cursor = query.cursor;
            return Ok(found);
        }
    }
}

/// The same in several queues, one after the other. The cursor is `queue/` and the cursor in it. `None` if it is not one
/// of these.
pub(crate) async fn search_each(
    store: &dyn FindJobs,
    queues: &BTreeSet<Name>,
    query: ListQuery,
    wanted: &Wanted,
    shown: impl Fn(&mut JobView) -> bool,
) -> Result<Option<FoundJobs>, StoreError> {
    let (from, cursor) = match query.cursor.as_deref().map(|cursor| cursor.split_once('/')) {
        None => (queues.first(), None),
        Some(Some((queue, rest))) => {
            (queues.iter().find(|own| own.as_str() == queue), (!rest.is_empty()).then(|| rest.to_owned()))
        }
        Some(None) => (None, None),
    };
    let Some(queue) = from else { return Ok(None) };
    let mut found =
        search(store, ListQuery { queue: Some(queue.clone()), cursor, ..query }, wanted, shown).await?;
    let next = queues.range(queue.clone()..).nth(1);
    found.cursor = match found.cursor {
        Some(cursor) => Some(format!("{queue}/{cursor}")),
        None => next.map(|next| format!("{next}/")),
    };
    Ok(Some(found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::job_out::tests::sample;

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
        let has =
            |group: &str| Wanted { group: Some(group.to_owned()), ..Wanted::default() }.matches(&sample());
        assert!(has("panic: bad id #") && !has("panic: bad id"));
    }
}
