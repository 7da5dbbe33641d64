//! Walks through jobs for a bounded time, newest first, and keeps those that match.
//!
//! No store has a text index. So a search scans the jobs page by page, and reports how far it came.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock::monotonic;
use hourhand_core::job::{ConcurrencyKey, Job, JobState, JobView, Mark};
use hourhand_core::names::Name;
use hourhand_store::operate::listing::{self, ListingPhase};
use hourhand_store::{FindJobs, JobListQuery, Page, StoreError};

use super::dead::{error_group, is_in_error_group, reason_of_group};

/// How long a search may take to fill a page.
pub const SEARCH_TIME_BUDGET: Duration = Duration::from_millis(300);
/// Bytes of found payloads after which a page ends.
const PAGE_PAYLOAD_BYTES_MAX: usize = 4 << 20;
/// The length to which payloads are truncated, unless the search keeps them whole.
pub const PAYLOAD_PREVIEW_BYTES: usize = 160;
/// The states of a job that waits for a retry.
pub const WAITING_STATES: [JobState; 2] = [JobState::Scheduled, JobState::Ready];
/// Jobs that one call of the store returns while most of them don't match.
const SCAN_PAGE_SIZE: usize = 200;

/// The criteria that a [`JobListQuery`] can't express, and the options of a search.
#[derive(Debug, Clone)]
pub struct JobSearchFilter {
    /// The spellings of a text to find in the id, the metadata or the payload, ignoring ASCII case.
    /// Empty to match any job.
    pub texts: Vec<String>,
    /// Whether the text may not be searched in payloads.
    pub without_payloads: bool,
    /// The keys and values that its metadata must all have.
    pub meta: Vec<(String, String)>,
    /// The group of its error, as [`error_group`] names it.
    pub error_group: Option<String>,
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
    pub time_budget: Duration,
}

impl Default for JobSearchFilter {
    fn default() -> Self {
        Self {
            texts: Vec::new(),
            without_payloads: false,
            meta: Vec::new(),
            error_group: None,
            batch: None,
            runner: None,
            failed_on: None,
            retrying: false,
            keeps_payloads: true,
            time_budget: SEARCH_TIME_BUDGET,
        }
    }
}

/// A page of jobs.
#[derive(Debug, Default)]
pub struct JobSearchPage {
    pub items: Vec<JobView>,
    /// Where to go on; `None` at the end.
    pub cursor: Option<String>,
    /// Whether the time was over before the page was full.
    pub is_cut_short: bool,
    /// How far the search came: see [`listing::reached`].
    pub reached: Option<(ListingPhase, u64)>,
}

impl JobSearchFilter {
    /// Searches for this text, and for its JSON spelling with escapes such as `\u00fc`.
    pub fn with_text(self, text: Option<&str>) -> Self {
        let Some(text) = text else { return self };

        let mut texts = vec![text.to_owned()];
        if !text.is_ascii() {
            texts.push(escape_non_ascii(text));
        }
        Self { texts, ..self }
    }

    /// Reads one page of the store, and keeps the jobs that match.
    ///
    /// `apply_access` removes the parts of a job that the caller may not see, and returns whether the
    /// caller may see the job at all. Hidden parts never match.
    pub async fn list(
        &self,
        store: &dyn FindJobs,
        query: &JobListQuery,
        apply_access: impl Fn(&mut JobView) -> bool,
    ) -> Result<Page<JobView>, StoreError> {
        let mut store_query = query.clone();

        // A store can't filter by error group, only by the group's failure reason.
        let mut group = None;
        if let Some(text) = query.error.as_deref()
            && let Some(reason) = reason_of_group(text)
        {
            group = Some(text);
            store_query.error = Some(reason.to_owned());
        }
        if self.retrying {
            store_query.error = Some(String::new());
            if query.states.is_empty() {
                store_query.states = WAITING_STATES.to_vec();
            }
        }

        let mut page = store.list(&store_query).await?;
        page.items.retain(|view| {
            listing::wanted(view, query)
                || group.is_some_and(|group| is_in_error_group(view, group))
        });
        // The batch is checked first, because `apply_access` removes the scope from its name.
        page.items.retain(|view| self.matches_batch(&view.job));
        page.items
            .retain_mut(|view| apply_access(view) && self.matches(view));
        Ok(page)
    }

    /// Whether about every job that the store returns matches.
    pub fn matches_most_jobs(&self) -> bool {
        self.texts.is_empty()
            && self.meta.is_empty()
            && self.error_group.is_none()
            && self.batch.is_none()
            && !self.names_a_runner()
    }

    pub fn names_a_runner(&self) -> bool {
        self.runner.is_some() || self.failed_on.is_some()
    }

    fn matches_batch(&self, job: &Job) -> bool {
        match self.batch.as_deref() {
            Some(batch) => {
                job.batch() == Some(batch) || job.key() == Some(ConcurrencyKey::AfterBatch(batch))
            }
            None => true,
        }
    }

    fn matches_text(&self, job: &Job) -> bool {
        if self.texts.is_empty() {
            return true;
        }

        let has_text = |bytes: &[u8]| {
            self.texts
                .iter()
                .any(|text| contains_ignore_ascii_case(bytes, text))
        };
        let mut meta = job.shown_meta().flat_map(|(key, value)| [key, value]);
        has_text(job.id.as_str().as_bytes())
            || meta.any(|part| has_text(part.as_bytes()))
            || !self.without_payloads && has_text(&job.payload)
    }

    /// Whether a job meets all criteria except the batch.
    pub fn matches(&self, view: &JobView) -> bool {
        let mut failures = view.history.iter().filter(|event| event.reason.is_some());
        let has_meta = |wanted| view.job.shown_meta().any(|pair| pair == wanted);

        self.matches_text(&view.job)
            && self.meta.iter().all(has_meta)
            && (self.runner.is_none() || view.runner == self.runner)
            && (self.failed_on.is_none() || failures.any(|event| event.runner == self.failed_on))
            && (!self.retrying || is_retrying(view))
            && self
                .error_group
                .as_ref()
                .is_none_or(|group| error_group(view) == *group)
    }
}

fn escape_non_ascii(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_ascii() {
            escaped.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            escaped += &format!("\\u{unit:04x}");
        }
    }
    escaped
}

/// Whether a job waits for another attempt after a failure. One that has snoozed since keeps its error, but waits on purpose.
pub(super) fn is_retrying(view: &JobView) -> bool {
    WAITING_STATES.contains(&view.state) && view.marks.has(Mark::RetryingSince)
}

fn contains_ignore_ascii_case(bytes: &[u8], text: &str) -> bool {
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

/// Fills a page within the filter's time budget. When few jobs match, the page may have some more
/// than the limit. `apply_access` is as for [`JobSearchFilter::list`].
pub async fn search_jobs(
    store: &dyn FindJobs,
    mut query: JobListQuery,
    filter: &JobSearchFilter,
    apply_access: impl Fn(&mut JobView) -> bool,
) -> Result<JobSearchPage, StoreError> {
    let began = monotonic();
    let limit = query.limit;
    let mut found = JobSearchPage::default();
    let mut payload_bytes = 0;

    loop {
        query.limit = if filter.matches_most_jobs() {
            limit - found.items.len()
        } else {
            SCAN_PAGE_SIZE
        };
        let page = filter.list(store, &query, &apply_access).await?;

        for mut view in page.items {
            if !filter.keeps_payloads {
                let preview_len = view.job.payload.len().min(PAYLOAD_PREVIEW_BYTES);
                view.job.payload = Bytes::copy_from_slice(&view.job.payload[..preview_len]);
                view.result = None;
            }
            payload_bytes += view.job.payload.len();
            found.items.push(view);
        }
        query.cursor = page.cursor;

        let elapsed = monotonic().saturating_duration_since(began);
        let is_over_budget =
            elapsed >= filter.time_budget || payload_bytes >= PAGE_PAYLOAD_BYTES_MAX;
        let is_full = found.items.len() >= limit;
        if is_full || query.cursor.is_none() || is_over_budget {
            found.is_cut_short = is_over_budget && !is_full;
            found.reached = query.cursor.as_deref().and_then(listing::reached);
            found.cursor = query.cursor;
            return Ok(found);
        }
    }
}

/// Splits a cursor of [`search_queues`] into its queue and the store's cursor in that queue.
fn parse_queue_cursor<'a>(
    queues: &'a BTreeSet<Name>,
    cursor: Option<&str>,
) -> Option<(&'a Name, Option<String>)> {
    let Some(cursor) = cursor else {
        return Some((queues.first()?, None));
    };

    let (name, store_cursor) = cursor.split_once('/')?;
    let queue = queues.iter().find(|queue| queue.as_str() == name)?;
    let store_cursor = (!store_cursor.is_empty()).then(|| store_cursor.to_owned());
    Some((queue, store_cursor))
}

/// Searches several queues, one after the other. A cursor is `QUEUE/` followed by the cursor in that
/// queue. Returns `None` if the cursor names none of the `queues`.
pub async fn search_queues(
    store: &dyn FindJobs,
    queues: &BTreeSet<Name>,
    query: JobListQuery,
    filter: &JobSearchFilter,
    apply_access: impl Fn(&mut JobView) -> bool,
) -> Result<Option<JobSearchPage>, StoreError> {
    let Some((first_queue, mut cursor)) = parse_queue_cursor(queues, query.cursor.as_deref())
    else {
        return Ok(None);
    };

    let began = monotonic();
    let time_left = || {
        let elapsed = monotonic().saturating_duration_since(began);
        filter.time_budget.saturating_sub(elapsed)
    };

    let mut items = Vec::new();
    let mut queues = queues.range(first_queue.clone()..).peekable();
    while let Some(queue) = queues.next() {
        let queue_query = JobListQuery {
            queue: Some(queue.clone()),
            cursor: cursor.take(),
            limit: query.limit - items.len(),
            ..query.clone()
        };
        let queue_filter = JobSearchFilter {
            time_budget: time_left(),
            ..filter.clone()
        };
        let mut found = search_jobs(store, queue_query, &queue_filter, &apply_access).await?;
        items.append(&mut found.items);

        let payload_bytes: usize = items
            .iter()
            .map(|view: &JobView| view.job.payload.len())
            .sum();
        let is_full = items.len() >= query.limit || payload_bytes >= PAGE_PAYLOAD_BYTES_MAX;
        let cursor = match (found.cursor, queues.peek()) {
            (Some(cursor), _) => format!("{queue}/{cursor}"),
            (None, Some(next)) if is_full || time_left().is_zero() => format!("{next}/"),
            (None, _) => continue,
        };

        // The time that a search has reached is meaningful only within one queue.
        let is_only_queue = queue == first_queue && queues.peek().is_none();
        let reached = if is_only_queue { found.reached } else { None };
        return Ok(Some(JobSearchPage {
            items,
            cursor: Some(cursor),
            is_cut_short: !is_full,
            reached,
        }));
    }

    Ok(Some(JobSearchPage {
        items,
        ..JobSearchPage::default()
    }))
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn a_text_is_found_in_id_metadata_and_payload() {
        let view = dead_job();
        let has = |text: &str| {
            JobSearchFilter::default()
                .with_text(Some(text))
                .matches(&view)
        };
        let job = &view.job;
        assert!(has(&job.id.as_str()[1..]) && has(&job.id.as_str().to_uppercase()));
        assert!(job.meta.iter().all(|(key, value)| has(key) && has(value)));
        assert!(has(&String::from_utf8_lossy(&job.payload)[1..]));
        assert!(!has("nowhere") && !has(&"x".repeat(5_000)));
    }

    #[test]
    fn every_pair_of_metadata_must_match_exactly() {
        let pairs = |pairs: &[(&str, &str)]| {
            Vec::from_iter(pairs.iter().map(|&(key, value)| (key.into(), value.into())))
        };
        let mut view = dead_job();
        view.job.meta = pairs(&[("customer", "42"), ("shop", "a")]);
        let has = |wanted: &[(&str, &str)]| {
            let filter = JobSearchFilter {
                meta: pairs(wanted),
                ..JobSearchFilter::default()
            };
            filter.matches(&view)
        };

        assert!(has(&[("shop", "a")]) && has(&[("shop", "a"), ("customer", "42")]));
        assert!(!has(&[("customer", "4")]) && !has(&[("shop", "A")]) && !has(&[("shop", "42")]));
        assert!(!has(&[("shop", "a"), ("customer", "7")]));
    }

    #[test]
    fn a_text_is_found_as_json_has_escaped_it() {
        let mut view = dead_job();
        view.job.payload = Bytes::from_static(br#"{"name":"M\u00fcller \ud83d\ude00"}"#);
        let has = |text: &str| {
            JobSearchFilter::default()
                .with_text(Some(text))
                .matches(&view)
        };
        assert!(has("Müller") && has("r 😀") && !has("Möller"));
    }

    #[test]
    fn a_text_that_begins_again_inside_itself_is_found() {
        assert!(
            contains_ignore_ascii_case(b"aab", "ab")
                && contains_ignore_ascii_case(b"xAaAb", "aab")
                && contains_ignore_ascii_case(b"", "")
        );
        assert!(
            !contains_ignore_ascii_case(b"aa", "ab")
                && !contains_ignore_ascii_case(b"a", "aa")
                && !contains_ignore_ascii_case(b"", "a")
        );
    }

    #[test]
    fn the_group_filter_matches_only_the_whole_error_group() {
        let has = |group: &str| {
            JobSearchFilter {
                error_group: Some(group.to_owned()),
                ..JobSearchFilter::default()
            }
            .matches(&dead_job())
        };
        assert!(has("panic: bad id #") && !has("panic: bad id"));
    }
}
