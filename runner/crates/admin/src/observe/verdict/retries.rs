//! The jobs that wait for a retry: how many there are, and which are a problem. No store counts them, so a bounded search does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::store_view::LastHour;
use hourhand_store::{Counts, FindJobs, ListQuery, QueueCounts, StoreError};

use super::failures::runs_since;
use super::words::{jobs, span};
use super::{Problem, State};
use crate::fleet::delay::Delay;
use crate::fleet::work::Runs;
use crate::operate::search::{SEARCH_FOR, Wanted, search};

/// Most queues with a search of their own, in which the backlog of another queue can't hide a retry.
const QUEUES_MAX: usize = 20;
/// Most jobs that one search finds.
const FOUND_MAX: usize = 1_000;
/// The pause after a search, as a multiple of its duration, and at most.
const PAUSE: (u32, Duration) = (100, Duration::from_secs(120));
/// Retries are long if they delay a job by this many milliseconds. The default retries end earlier.
const LONG_MS: u64 = 300_000;
/// So many failures of one job are not occasional.
const REPEATED: u32 = 3;
/// After this many milliseconds, the counts of runs include the jobs that ran beside a failed one.
const COUNTED_MS: u64 = 15_000;

/// The retrying jobs that a search has found.
#[derive(Debug, Default)]
pub struct Retries {
    pub(super) found: Vec<Retry>,
    /// The queues that may have more.
    pub(super) partial: BTreeSet<Name>,
}

#[derive(Debug)]
pub(super) struct Retry {
    queue: Name,
    kind: Name,
    id: JobId,
    attempt: u32,
    max_attempts: u32,
    /// Its first failure and its next attempt, in milliseconds since 1970.
    failed_ms: u64,
    due_ms: u64,
}

/// A number of retrying jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Retrying {
    /// How many were found.
    pub jobs: u64,
    /// Whether the search ended early, so that there may be more.
    #[serde(rename = "partial")]
    pub is_partial: bool,
}

impl Retrying {
    /// The words beside a headline; `None` if no job is retrying.
    pub fn text(self) -> Option<String> {
        let least = if self.is_partial { "at least " } else { "" };
        match self.jobs {
            0 => self.is_partial.then(|| "only the jobs due next were checked for retries".to_owned()),
            1 => Some(format!("{least}1 job is retrying")),
            jobs => Some(format!("{least}{jobs} jobs are retrying")),
        }
    }

    /// The headline if all problems are [calm](Problem::is_calm).
    pub fn on_time(self) -> String {
        self.text().map_or_else(|| "All on time".to_owned(), |text| format!("All on time, but {text}"))
    }
}

impl Retries {
    /// Counts the jobs of the wanted queues.
    pub fn count(&self, is_wanted: impl Fn(&Name) -> bool) -> Retrying {
        let jobs = self.found.iter().filter(|retry| is_wanted(&retry.queue)).count() as u64;
        Retrying { jobs, is_partial: self.partial.iter().any(is_wanted) }
    }

    /// Counts the jobs of one queue.
    pub fn of_queue(&self, queue: &Name) -> Retrying {
        self.count(|other| other == queue)
    }

    /// One problem for each kind with stuck jobs, unless `known` has the kind as failing.
    pub(super) fn problems(&self, hour: &LastHour, known: &[Problem], now_ms: u64) -> Vec<Problem> {
        let (runs, mut stuck) = (runs_since(hour, 0), BTreeMap::<&Name, Vec<&Retry>>::new());
        for retry in &self.found {
            if retry.is_stuck(runs.get(retry.kind.as_str()).copied().unwrap_or_default(), now_ms) {
                stuck.entry(&retry.kind).or_default().push(retry);
            }
        }
        for kind in known.iter().filter(|one| one.cause == Delay::Failing).flat_map(|one| &one.kinds) {
            stuck.remove(kind);
        }
        let problem =
            |all: Vec<&Retry>| Some(all.iter().min_by_key(|it| it.failed_ms)?.problem(all.len(), now_ms));
        stuck.into_values().filter_map(problem).collect()
    }
}

impl Retry {
    pub(super) fn new(JobView { job, attempt, max_attempts, due_ms, history, .. }: JobView) -> Self {
        let failures = || history.iter().filter(|event| event.reason.is_some());
        // An operator's retry of a dead letter starts at attempt 1 again.
        let first = failures().rfind(|event| event.attempt == 1).or_else(|| failures().next());
        let failed_ms = first.map_or(due_ms, |event| event.at_us / 1_000);
        Self { queue: job.queue, kind: job.kind, id: job.id, attempt, max_attempts, failed_ms, due_ms }
    }

    /// Whether this is more than an occasional retry. `hour` has the runs of its kind.
    fn is_stuck(&self, hour: Runs, now_ms: u64) -> bool {
        let keeps_failing = self.attempt >= REPEATED && now_ms >= self.failed_ms + LONG_MS;
        let waits_long = self.due_ms >= self.failed_ms + LONG_MS;
        let few_complete = hour.completed <= hour.failed && now_ms >= self.failed_ms + COUNTED_MS;
        self.attempt > self.max_attempts || keeps_failing || waits_long && few_complete
    }

    /// The problem of `count` stuck jobs, of which this is the oldest.
    fn problem(&self, count: usize, now_ms: u64) -> Problem {
        let Self { kind, id, attempt, max_attempts, .. } = self;
        let wait = span(Duration::from_millis(self.due_ms.saturating_sub(now_ms)));
        let summary = format!("{kind}: {} delayed by retries", jobs(count as u64));
        let problem = Problem::new(State::Failing, Delay::Retrying, summary)
            .about(kind.as_str(), count)
            .because(format!(
                "job {id} has failed attempt {attempt} of {max_attempts}, and runs again in {wait}"
            ))
            .next(format!(
                "`hourhand job list --retrying --kind {kind}` shows the errors; then retry or cancel the jobs"
            ));
        let age = Duration::from_millis(now_ms.saturating_sub(self.failed_ms));
        Problem { kinds: vec![kind.clone()], age: Some(age), ..problem }
    }
}

/// Repeats the search, less often if it takes long or nothing fails.
#[derive(Default)]
pub(super) struct RetrySearch {
    last: Arc<Retries>,
    took: Duration,
    began: Option<Monotonic>,
    pause: Duration,
    /// The attempts that had ever failed in its queues.
    failed: u64,
}

impl RetrySearch {
    pub(super) async fn read(
        &mut self,
        store: &dyn FindJobs,
        counts: &Counts,
    ) -> Result<Arc<Retries>, StoreError> {
        let waiting = |queue: &&QueueCounts| queue.scheduled + queue.ready + queue.blocked;
        let mut queues: Vec<_> =
            counts.queues.iter().filter(|queue| queue.failed_total > 0 && waiting(queue) > 0).collect();
        let began = monotonic();
        let failed = queues.iter().map(|queue| queue.failed_total).sum();
        let is_quiet = self.last.found.is_empty() && failed == self.failed;
        let pause = if is_quiet { PAUSE.1 } else { self.pause };
        if !queues.is_empty() && self.began.is_some_and(|then| began < then + pause) {
            return Ok(Arc::clone(&self.last));
        }
        queues.sort_by_key(waiting);
        // Each search reads the list of all lanes.
        let together = if counts.left_out || queues.len() > QUEUES_MAX { usize::MAX } else { 1 };
        let (mut retries, took) = (Retries::default(), || monotonic().saturating_duration_since(began));
        for some in queues.chunks(together) {
            let queue = (some.len() == 1).then(|| some[0].queue.clone());
            let query = ListQuery { queue, limit: FOUND_MAX, ..ListQuery::default() };
            let within = SEARCH_FOR.saturating_sub(took());
            let wanted = Wanted { retrying: true, keeps_payloads: false, within, ..Wanted::default() };
            let found = search(store, query, &wanted, |_| true).await?;
            retries.found.extend(found.items.into_iter().map(Retry::new));
            if found.cursor.is_some() {
                retries.partial.extend(some.iter().map(|counts| counts.queue.clone()));
            }
        }
        // One slow search is no reason for a long pause.
        let pause = (took().min(self.took) * PAUSE.0).min(PAUSE.1);
        *self = Self { last: Arc::new(retries), took: took(), began: Some(began), pause, failed };
        Ok(Arc::clone(&self.last))
    }
}
