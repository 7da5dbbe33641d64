//! The jobs that wait for a retry: how many there are, and which are a problem.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::job::{Job, JobView, Key};
use hourhand_core::names::{JobId, Name};
use hourhand_fleet::delay::Delay;
use hourhand_fleet::work::Runs;
use hourhand_store::store_view::LastHour;
use hourhand_util::phrases::{jobs, span};

use super::failures::runs_since;
use super::{Problem, State};

pub(super) mod search;

/// Retries are long if they delay a job by this many milliseconds. The default retries end earlier.
const LONG_MS: u64 = 300_000;
/// From this number on, one job's failures are not occasional.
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
    has_ordering_key: bool,
    /// Its first failure and its next attempt, in milliseconds since 1970.
    failed_ms: u64,
    due_ms: u64,
}

/// A number of retrying jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Retrying {
    /// How many were found.
    pub jobs: u64,
    /// Whether the search ended early where more are likely.
    #[serde(rename = "partial")]
    pub is_partial: bool,
}

impl Retrying {
    /// The words beside a headline; `None` if no job is retrying.
    pub fn text(self) -> Option<String> {
        let least = if self.is_partial { "at least " } else { "" };
        match self.jobs {
            0 => self
                .is_partial
                .then(|| "some jobs may be retrying".to_owned()),
            1 => Some(format!("{least}1 job is retrying")),
            jobs => Some(format!("{least}{jobs} jobs are retrying")),
        }
    }

    /// The headline if all problems are [calm](Problem::is_calm).
    pub fn on_time(self) -> String {
        self.text().map_or_else(
            || "All on time".to_owned(),
            |text| format!("All on time, but {text}"),
        )
    }
}

impl Retries {
    /// Counts the jobs of the wanted queues.
    pub fn count(&self, is_wanted: impl Fn(&Name) -> bool) -> Retrying {
        let jobs = self
            .found
            .iter()
            .filter(|retry| is_wanted(&retry.queue))
            .count() as u64;
        Retrying {
            jobs,
            is_partial: self.partial.iter().any(is_wanted),
        }
    }

    /// Counts the jobs of one queue.
    pub fn of_queue(&self, queue: &Name) -> Retrying {
        self.count(|other| other == queue)
    }

    /// One problem for each kind with stuck jobs, unless `known` has the kind as failing.
    pub(super) fn problems(&self, hour: &LastHour, known: &[Problem], now_ms: u64) -> Vec<Problem> {
        let (runs, mut stuck) = (runs_since(hour, 0), BTreeMap::<&Name, Vec<&Retry>>::new());
        for retry in &self.found {
            if retry.is_stuck(
                runs.get(retry.kind.as_str()).copied().unwrap_or_default(),
                known,
                now_ms,
            ) {
                stuck.entry(&retry.kind).or_default().push(retry);
            }
        }
        for kind in known
            .iter()
            .filter(|one| one.cause == Delay::Failing)
            .flat_map(|one| &one.kinds)
        {
            stuck.remove(kind);
        }
        let problem = |all: Vec<&Retry>| {
            Some(
                all.iter()
                    .min_by_key(|it| it.failed_ms)?
                    .problem(all.len(), now_ms),
            )
        };
        stuck.into_values().filter_map(problem).collect()
    }
}

impl Retry {
    pub(super) fn new(
        JobView {
            job,
            attempt,
            max_attempts,
            due_ms,
            history,
            ..
        }: JobView,
    ) -> Self {
        // A job that has snoozed had recovered from its earlier failures.
        let history = history
            .rsplit(|event| event.event == "snoozed")
            .next()
            .unwrap_or_default();
        let failures = || history.iter().filter(|event| event.reason.is_some());
        // An operator's retry of a dead letter starts at attempt 1 again.
        let first = failures()
            .rfind(|event| event.attempt == 1)
            .or_else(|| failures().next());
        let failed_ms = first.map_or(due_ms, |event| event.at_us / 1_000);
        let has_ordering_key = matches!(job.key(), Some(Key::Ordering(_)));
        let Job {
            queue, kind, id, ..
        } = job;
        Self {
            queue,
            kind,
            id,
            attempt,
            max_attempts,
            has_ordering_key,
            failed_ms,
            due_ms,
        }
    }

    /// Whether this is more than an occasional retry. `hour` has the runs of its kind.
    fn is_stuck(&self, hour: Runs, known: &[Problem], now_ms: u64) -> bool {
        let keeps_failing = self.attempt >= REPEATED && now_ms >= self.failed_ms + LONG_MS;
        let waits_long = self.due_ms >= self.failed_ms + LONG_MS;
        let few_complete = hour.completed <= hour.failed && now_ms >= self.failed_ms + COUNTED_MS;
        let is_blocked =
            |one: &Problem| one.cause == Delay::Key && one.queue.as_ref() == Some(&self.queue);
        let may_block = self.has_ordering_key && known.iter().any(is_blocked);
        keeps_failing || waits_long && (few_complete || may_block)
    }

    /// The problem of `count` stuck jobs, of which this is the oldest.
    fn problem(&self, count: usize, now_ms: u64) -> Problem {
        let Self {
            kind,
            id,
            attempt,
            max_attempts,
            ..
        } = self;
        let wait = span(Duration::from_millis(self.due_ms.saturating_sub(now_ms)));
        let key = if self.has_ordering_key {
            "; it holds its ordering key"
        } else {
            ""
        };
        let summary = format!("{kind}: {} delayed by retries", jobs(count as u64));
        let problem = Problem::new(State::Failing, Delay::Retrying, summary)
            .about(kind.as_str(), count)
            .because(format!(
                "job {id} has failed attempt {attempt} of {max_attempts}, and runs again in {wait}{key}"
            ))
            .next(format!(
                "`hourhand job list --retrying --kind {kind}` shows the errors; then retry or cancel the jobs"
            ));
        let age = Duration::from_millis(now_ms.saturating_sub(self.failed_ms));
        Problem {
            kinds: vec![kind.clone()],
            age: Some(age),
            ..problem
        }
    }
}
