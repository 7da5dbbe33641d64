//! Records the runs of a benchmark's jobs, and waits for them to complete.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::State;
use hourhand_core::names::Name;
use hourhand_core::outcome::{Failure, Outcome};
use hourhand_engine::RunnerEvents;
use hourhand_sandbox::JobLog;
use hourhand_store::{
    ClaimedJob, CountJobs, FindJobs, ListQuery, Operate, QueueCounts, Settlement,
};
use parking_lot::Mutex;

/// The interval for polling the store. Each poll takes some of the store's time.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The polling interval when few jobs are left.
const LOOK_SOON: Duration = Duration::from_millis(2);
/// If no job completes for this long, the measurement fails.
const STANDSTILL: Duration = Duration::from_secs(60);

/// Most pages of the job list that are searched for a failed job.
const PAGES: usize = 100;

/// Records the start and the end of each run.
#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    begun: Vec<Monotonic>,
    ended: Vec<Run>,
}

/// A finished run.
#[derive(Debug, Clone)]
pub(super) struct Run {
    /// The job's record number.
    pub(super) record: u64,
    /// When the run ended.
    pub(super) at: Monotonic,
    /// Start delay, in microseconds.
    pub(super) lateness_us: u64,
    /// What it returned; `None` when it did not complete.
    pub(super) result: Option<Bytes>,
}

impl RunnerEvents for Tally {
    fn begun(&self, _job: &ClaimedJob, _log: &Arc<JobLog>) {
        self.0.lock().begun.push(monotonic());
    }

    fn ended(&self, settlement: &Settlement) {
        let result = match &settlement.outcome {
            Outcome::Completed { result } => Some(result.clone().unwrap_or_default()),
            _ => None,
        };
        let run = Run {
            record: settlement.lease.record,
            at: monotonic(),
            lateness_us: settlement.run.as_ref().map_or(0, |run| run.lateness_us),
            result,
        };
        self.0.lock().ended.push(run);
    }
}

impl Tally {
    /// When each run began.
    pub(super) fn begun(&self) -> Vec<Monotonic> {
        self.0.lock().begun.clone()
    }

    /// The finished runs.
    pub(super) fn runs(&self) -> Vec<Run> {
        self.0.lock().ended.clone()
    }

    /// The number of finished runs.
    pub(super) fn count(&self) -> usize {
        self.0.lock().ended.len()
    }

    /// The start delays of the finished runs in milliseconds, sorted.
    pub(super) fn lateness_ms(&self) -> Vec<f64> {
        let mut late: Vec<f64> = self
            .0
            .lock()
            .ended
            .iter()
            .map(|run| run.lateness_us as f64 / 1_000.0)
            .collect();
        late.sort_by(f64::total_cmp);
        late
    }
}

/// Counts runs in memory, at almost no cost. Polling the store's counts adds load, which grows with the number of waiting jobs.
#[derive(Debug, Default)]
pub(super) struct Counter {
    completed: AtomicUsize,
    failed: AtomicBool,
}

impl RunnerEvents for Counter {
    fn begun(&self, _job: &ClaimedJob, _log: &Arc<JobLog>) {}

    fn ended(&self, settlement: &Settlement) {
        match settlement.outcome {
            Outcome::Completed { .. } => {
                self.completed.fetch_add(1, Relaxed);
            }
            Outcome::Retry { .. } | Outcome::Dead { .. } => self.failed.store(true, Relaxed),
            _ => {}
        }
    }
}

impl Counter {
    /// Waits until `jobs` jobs of the queue have run and the store has recorded them, or until the deadline `until`.
    /// Returns the store's count of completed jobs, which includes the `before` earlier ones.
    ///
    /// # Errors
    /// As [`completed`].
    pub(super) async fn settled(
        &self,
        store: &dyn Operate,
        queue: &Name,
        before: usize,
        jobs: usize,
        until: Option<Monotonic>,
    ) -> Result<usize, ActionError> {
        let (mut last, mut moved) = (0, monotonic());
        loop {
            let done = self.completed.load(Relaxed);
            if done >= jobs || self.failed.load(Relaxed) || moved.elapsed() > STANDSTILL {
                return completed(store, queue, before + jobs, until).await;
            }
            if until.is_some_and(|until| monotonic() >= until) {
                return Ok(counts(store, queue).await?.completed_total as usize);
            }
            if done > last {
                (last, moved) = (done, monotonic());
            }
            tokio::time::sleep(LOOK_SOON).await;
        }
    }
}

/// Counts of the queue; all 0 before its first job.
pub(super) async fn counts(
    store: &dyn CountJobs,
    queue: &Name,
) -> Result<QueueCounts, ActionError> {
    let counts = store.counts().await?;
    let found = counts
        .queues
        .into_iter()
        .find(|counts| counts.queue == *queue);
    Ok(found.unwrap_or_else(|| QueueCounts::none(queue.clone())))
}

/// Waits until `jobs` jobs of the queue have completed, or until the deadline `until`. Returns how many have completed.
///
/// # Errors
/// When a job fails, or none completes for `STANDSTILL`.
pub(super) async fn completed(
    store: &dyn Operate,
    queue: &Name,
    jobs: usize,
    until: Option<Monotonic>,
) -> Result<usize, ActionError> {
    let (mut before, mut moved) = (0, monotonic());
    loop {
        let now = counts(store, queue).await?;
        let done = now.completed_total as usize;
        if now.failed_total > 0 {
            return Err(failure(store, queue).await);
        }
        if done >= jobs || until.is_some_and(|until| monotonic() >= until) {
            return Ok(done);
        }
        let step = done - before.min(done);
        if step > 0 {
            (before, moved) = (done, monotonic());
        } else if moved.elapsed() > STANDSTILL {
            return Err(ActionError::failed(format!(
                "{done} of {jobs} jobs have completed, and none in the last {} s: a handler that snoozes, or takes \
                 so long, cannot be measured",
                STANDSTILL.as_secs()
            )));
        }
        // Polls faster near the end, so that the last completion is timed precisely.
        let soon = jobs - done <= 2 * step.max(50);
        tokio::time::sleep(if soon { LOOK_SOON } else { LOOK_EVERY }).await;
    }
}

/// Why a job of the queue has failed.
async fn failure(store: &dyn FindJobs, queue: &Name) -> ActionError {
    let why = first_error(store, queue)
        .await
        .map_or_else(String::new, |error| {
            format!(
                ": {} ({})",
                error.message.lines().next().unwrap_or_default(),
                error.reason.as_str()
            )
        });
    ActionError::failed(format!(
        "a job of kind {queue} failed, and only handlers that complete are measured{why}"
    ))
}

/// The error of a failed job, if the first `PAGES` pages of the list have one.
async fn first_error(store: &dyn FindJobs, queue: &Name) -> Option<Failure> {
    let mut query = ListQuery {
        queue: Some(queue.clone()),
        states: vec![State::Dead, State::Scheduled],
        limit: 250,
        ..ListQuery::default()
    };
    for _ in 0..PAGES {
        let page = store.list(&query).await.ok()?;
        if let Some(error) = page.items.into_iter().find_map(|view| view.error) {
            return Some(error);
        }
        query.cursor = Some(page.cursor?);
    }
    None
}

/// Polls until the condition `so` is true.
///
/// # Errors
/// When the condition fails, or is still false after `within`. `what` begins the timeout's message.
pub(super) async fn until(
    what: &str,
    within: Duration,
    mut so: impl AsyncFnMut() -> Result<bool, ActionError>,
) -> Result<(), ActionError> {
    let end = monotonic() + within;
    while !so().await? {
        if monotonic() >= end {
            return Err(ActionError::failed(format!(
                "{what}: not within {} s",
                within.as_secs()
            )));
        }
        tokio::time::sleep(LOOK_SOON).await;
    }
    Ok(())
}
