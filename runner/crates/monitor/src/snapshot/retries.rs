//! The jobs that wait for a retry.

use std::collections::BTreeSet;

use hourhand_core::job::{ConcurrencyKey, JobView, Mark};
use hourhand_core::names::{JobId, Name};

use super::JobErrorSample;

/// Retries are long if they delay a job by this many milliseconds. The default retries end earlier.
pub(crate) const LONG_RETRY_MS: u64 = 300_000;

/// The retrying jobs that a search has found.
#[derive(Debug, Default)]
pub struct RetryingJobs {
    pub(crate) found: Vec<RetryingJob>,
    /// The queues that may have more.
    pub(crate) partial_queues: BTreeSet<Name>,
}

#[derive(Debug)]
pub(crate) struct RetryingJob {
    pub queue: Name,
    pub kind: Name,
    pub id: JobId,
    pub attempt: u32,
    pub max_attempts: u32,
    pub has_ordering_key: bool,
    /// Its first failure and its next attempt, in milliseconds since 1970.
    pub first_failure_ms: u64,
    pub due_ms: u64,
    pub error: JobErrorSample,
}

/// A number of retrying jobs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct RetryingJobCount {
    /// How many were found.
    pub jobs: u64,
    /// Whether the search ended early where more are likely.
    #[serde(rename = "partial")]
    pub is_partial: bool,
}

impl RetryingJobCount {
    /// The words beside a headline; `None` if no job is retrying.
    pub fn text(self) -> Option<String> {
        let at_least = if self.is_partial { "at least " } else { "" };
        match self.jobs {
            0 if self.is_partial => Some("some jobs may be retrying".to_owned()),
            0 => None,
            1 => Some(format!("{at_least}1 job is retrying")),
            jobs => Some(format!("{at_least}{jobs} jobs are retrying")),
        }
    }

    /// The headline if no problem delays a job.
    pub fn on_time_headline(self) -> String {
        match self.text() {
            Some(text) => format!("All on time, but {text}"),
            None => "All on time".to_owned(),
        }
    }
}

impl RetryingJobs {
    /// Counts the jobs of the wanted queues.
    pub fn count(&self, is_wanted: impl Fn(&Name) -> bool) -> RetryingJobCount {
        let jobs = self
            .found
            .iter()
            .filter(|retry| is_wanted(&retry.queue))
            .count() as u64;
        RetryingJobCount {
            jobs,
            is_partial: self.partial_queues.iter().any(is_wanted),
        }
    }
}

impl RetryingJob {
    pub(crate) fn new(view: JobView) -> Self {
        Self {
            error: JobErrorSample::new(&view),
            has_ordering_key: matches!(view.job.key(), Some(ConcurrencyKey::Ordering(_))),
            first_failure_ms: view.marks.get(Mark::RetryingSince) / 1_000,
            due_ms: view.due_ms,
            attempt: view.attempt,
            max_attempts: view.max_attempts,
            queue: view.job.queue,
            kind: view.job.kind,
            id: view.job.id,
        }
    }
}
