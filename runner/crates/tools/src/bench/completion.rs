//! Records the attempts of a benchmark's jobs, and waits for the jobs to complete.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use hourhand_admin::operate::exit::ActionError;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use hourhand_core::outcome::{AttemptFailure, Outcome};
use hourhand_engine::AttemptObserver;
use hourhand_sandbox::JobLog;
use hourhand_store::{
    ClaimedJob, CountJobs, FindJobs, JobListQuery, OperatorStore, QueueCounts, Settlement,
};
use parking_lot::Mutex;

/// The interval for polling the store. Each poll takes some of the store's time.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The polling interval when few jobs are left.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// If no job completes for this long, the measurement fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Most pages of the job list that are searched for a failed job.
const SEARCHED_PAGES_MAX: usize = 100;

/// Records the start and the end of each attempt.
#[derive(Debug, Default)]
pub(super) struct AttemptTimingRecorder(Mutex<RecordedAttemptTimings>);

#[derive(Debug, Default)]
struct RecordedAttemptTimings {
    start_times: Vec<Monotonic>,
    finished: Vec<MeasuredAttempt>,
}

#[derive(Debug, Clone)]
pub(super) struct MeasuredAttempt {
    /// The job's record number.
    pub(super) record: u64,
    pub(super) ended_at: Monotonic,
    pub(super) start_delay_us: u64,
    /// The handler's result; `None` if the job did not complete.
    pub(super) result: Option<Bytes>,
}

impl AttemptObserver for AttemptTimingRecorder {
    fn on_run_start(&self, _job: &ClaimedJob, _log: &Arc<JobLog>) {
        self.0.lock().start_times.push(monotonic());
    }

    fn on_run_end(&self, settlement: &Settlement) {
        let result = match &settlement.outcome {
            Outcome::Completed { result } => Some(result.clone().unwrap_or_default()),
            _ => None,
        };
        let attempt = MeasuredAttempt {
            record: settlement.lease.record,
            ended_at: monotonic(),
            start_delay_us: settlement.run.as_ref().map_or(0, |run| run.lateness_us),
            result,
        };
        self.0.lock().finished.push(attempt);
    }
}

impl AttemptTimingRecorder {
    /// When each attempt began.
    pub(super) fn start_times(&self) -> Vec<Monotonic> {
        self.0.lock().start_times.clone()
    }

    pub(super) fn finished_attempts(&self) -> Vec<MeasuredAttempt> {
        self.0.lock().finished.clone()
    }

    pub(super) fn finished_count(&self) -> usize {
        self.0.lock().finished.len()
    }

    pub(super) fn sorted_start_delays_ms(&self) -> Vec<f64> {
        let mut delays_ms: Vec<f64> = self
            .0
            .lock()
            .finished
            .iter()
            .map(|attempt| attempt.start_delay_us as f64 / 1_000.0)
            .collect();
        delays_ms.sort_by(f64::total_cmp);
        delays_ms
    }
}

/// Counts runs in memory, at almost no cost. Polling the store's counts adds load, which grows with the number of waiting jobs.
#[derive(Debug, Default)]
pub(super) struct CompletedJobCounter {
    completed: AtomicUsize,
    has_failure: AtomicBool,
}

impl AttemptObserver for CompletedJobCounter {
    fn on_run_start(&self, _job: &ClaimedJob, _log: &Arc<JobLog>) {}

    fn on_run_end(&self, settlement: &Settlement) {
        match settlement.outcome {
            Outcome::Completed { .. } => {
                self.completed.fetch_add(1, Relaxed);
            }
            Outcome::Retry { .. } | Outcome::Dead { .. } => self.has_failure.store(true, Relaxed),
            _ => {}
        }
    }
}

impl CompletedJobCounter {
    /// Waits until `jobs` jobs of the queue have run and the store has recorded them, or until
    /// `deadline`. Returns the store's count of completed jobs, which includes `completed_before`.
    ///
    /// # Errors
    /// As [`wait_until_completed`].
    pub(super) async fn wait_until_settled(
        &self,
        store: &dyn OperatorStore,
        queue: &Name,
        completed_before: usize,
        jobs: usize,
        deadline: Option<Monotonic>,
    ) -> Result<usize, ActionError> {
        let mut previous_done = 0;
        let mut last_progress = monotonic();

        loop {
            let done = self.completed.load(Relaxed);
            if done >= jobs
                || self.has_failure.load(Relaxed)
                || last_progress.elapsed() > STALL_TIMEOUT
            {
                return wait_until_completed(store, queue, completed_before + jobs, deadline).await;
            }
            if deadline.is_some_and(|deadline| monotonic() >= deadline) {
                return Ok(queue_counts(store, queue).await?.completed_total as usize);
            }

            if done > previous_done {
                previous_done = done;
                last_progress = monotonic();
            }
            tokio::time::sleep(FAST_POLL_INTERVAL).await;
        }
    }
}

/// Counts of the queue; all 0 before its first job.
pub(super) async fn queue_counts(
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

/// Waits until `jobs` jobs of the queue have completed, or until `deadline`. Returns how many have
/// completed.
///
/// # Errors
/// When a job fails, or none completes for [`STALL_TIMEOUT`].
pub(super) async fn wait_until_completed(
    store: &dyn OperatorStore,
    queue: &Name,
    jobs: usize,
    deadline: Option<Monotonic>,
) -> Result<usize, ActionError> {
    let mut previous_done = 0;
    let mut last_progress = monotonic();

    loop {
        let current = queue_counts(store, queue).await?;
        let done = current.completed_total as usize;
        if current.failed_total > 0 {
            return Err(failed_job_error(store, queue).await);
        }
        if done >= jobs || deadline.is_some_and(|deadline| monotonic() >= deadline) {
            return Ok(done);
        }

        let newly_done = done.saturating_sub(previous_done);
        if newly_done > 0 {
            previous_done = done;
            last_progress = monotonic();
        } else if last_progress.elapsed() > STALL_TIMEOUT {
            return Err(ActionError::failed(format!(
                "{done} of {jobs} jobs have completed, and none in the last {} s: a handler that snoozes, or takes \
                 so long, cannot be measured",
                STALL_TIMEOUT.as_secs()
            )));
        }

        // Polls faster near the end, so that the last completion is timed precisely.
        let is_near_end = jobs - done <= 2 * newly_done.max(50);
        let interval = if is_near_end {
            FAST_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        tokio::time::sleep(interval).await;
    }
}

/// The error that ends a measurement in which a job failed, with that job's error if it is found.
async fn failed_job_error(store: &dyn FindJobs, queue: &Name) -> ActionError {
    let cause = match find_job_failure(store, queue).await {
        Some(error) => {
            let first_line = error.message.lines().next().unwrap_or_default();
            format!(": {first_line} ({})", error.reason.as_str())
        }
        None => String::new(),
    };

    ActionError::failed(format!(
        "a job of kind {queue} failed, and only handlers that complete are measured{cause}"
    ))
}

/// The error of a failed job, if the first [`SEARCHED_PAGES_MAX`] pages of the list have one.
async fn find_job_failure(store: &dyn FindJobs, queue: &Name) -> Option<AttemptFailure> {
    let mut query = JobListQuery {
        queue: Some(queue.clone()),
        states: vec![JobState::Dead, JobState::Scheduled],
        limit: 250,
        ..JobListQuery::default()
    };

    for _ in 0..SEARCHED_PAGES_MAX {
        let page = store.list(&query).await.ok()?;
        if let Some(error) = page.items.into_iter().find_map(|view| view.error) {
            return Some(error);
        }
        query.cursor = Some(page.cursor?);
    }
    None
}

/// Polls until `condition` is true.
///
/// # Errors
/// When the condition fails, or is still false after `timeout`.
pub(super) async fn poll_until(
    timeout_message: &str,
    timeout: Duration,
    mut condition: impl AsyncFnMut() -> Result<bool, ActionError>,
) -> Result<(), ActionError> {
    let deadline = monotonic() + timeout;
    while !condition().await? {
        if monotonic() >= deadline {
            return Err(ActionError::failed(format!(
                "{timeout_message}: not within {} s",
                timeout.as_secs()
            )));
        }
        tokio::time::sleep(FAST_POLL_INTERVAL).await;
    }
    Ok(())
}
