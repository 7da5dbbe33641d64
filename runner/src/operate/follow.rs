//! Follows one job to its end, for `enqueue --wait` and for requests that wait for a result.

use std::time::Duration;

use hourhand_core::job::{Job, JobView, NewJob, awaited};
use hourhand_store::checks::unique_id;
use hourhand_store::{Disposition, Enqueued, FindJobs, JobRef, StoreError};

use super::find::find_matching;

/// The first and the longest pause between two reads of the job.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));

/// Prepares a job whose caller waits for its end.
pub(crate) fn make_awaited(job: &mut NewJob) -> Result<(), StoreError> {
    job.source = awaited(&job.source);
    if job.id.is_none() {
        // The store remembers the final state of a job with a chosen id, even after its record is removed.
        job.id = Some(unique_id("wait-")?);
    }
    Ok(())
}

/// A job, told from a later one that takes its id.
pub(crate) struct Followed {
    pub(crate) place: JobRef,
    /// The start of its source: a spool appends to it.
    source: String,
    /// Known once the job was read.
    enqueued_ms: Option<u64>,
    pause: Duration,
}

impl Followed {
    /// The job that has the id after this enqueue.
    pub(crate) fn enqueued(job: &NewJob, answer: &Enqueued) -> Self {
        let place = JobRef { queue: job.queue.clone(), id: answer.id.clone() };
        let source = if answer.disposition == Disposition::Created { &job.source } else { "" };
        Self { place, source: source.to_owned(), enqueued_ms: None, pause: PAUSES.0 }
    }

    pub(crate) fn seen(job: &Job) -> Self {
        let place = JobRef { queue: job.queue.clone(), id: job.id.clone() };
        Self { place, source: job.source.clone(), enqueued_ms: Some(job.enqueued_ms), pause: PAUSES.0 }
    }

    /// Reads the job, or the one that has replaced it. `None` if its record was removed.
    pub(crate) async fn read(&mut self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        let is_it = |JobView { job, .. }: &JobView| match self.enqueued_ms {
            Some(ms) => job.enqueued_ms == ms && job.source == self.source,
            None => job.source.starts_with(&self.source),
        };
        let view = find_matching(store, &self.place.queue, &self.place.id, is_it).await?;
        if let Some(view) = &view {
            *self = Self { pause: self.pause, ..Self::seen(&view.job) };
        }
        Ok(view)
    }

    /// The pause before the next read. It grows with each call.
    pub(crate) fn pause(&mut self) -> Duration {
        let next = (self.pause * 3 / 2).min(PAUSES.1);
        std::mem::replace(&mut self.pause, next)
    }
}
