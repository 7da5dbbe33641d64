//! Follows one job to its end, for `enqueue --wait` and for requests that wait for a result.

use std::time::Duration;

use hourhand_core::effects::META_PARENT;
use hourhand_core::job::facts::{META_DEADLINE, META_EVENT, META_EXPIRES};
use hourhand_core::job::{IdReservation, JobState, JobView, NewJob, awaited, facts, id_until};
use hourhand_core::steps::event::EventDeliveryResult;
use hourhand_store::checks::{is_lasting_name_of, unique_id};
use hourhand_store::{
    EnqueueDisposition, EnqueueReply, FindJobs, JobListQuery, JobRef, StoreError,
};

/// The page size of the search for a job whose id a newer job has taken.
const SEARCH_PAGE_SIZE: usize = 200;
/// How many pages of unfinished jobs that search reads at most.
const SEARCH_PAGES_MAX: usize = 25;
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Prepares a job whose caller waits for its end.
pub fn make_awaited(job: &mut NewJob) -> Result<(), StoreError> {
    job.source = awaited(&job.source);
    facts::set_awaited(job);
    if job.id.is_none() {
        // The store remembers the final state of a job with a chosen id, even after its record is removed.
        job.id = Some(unique_id("wait-")?);
    }
    Ok(())
}

/// Reads a job again, even if a newer job has its id by now. `None` if its record was removed.
pub async fn reread_job(
    store: &dyn FindJobs,
    view: &JobView,
) -> Result<Option<JobView>, StoreError> {
    JobPoller::from_view(view).read(store).await
}

/// Reads one job repeatedly, and finds it also after a newer job has taken its id.
pub struct JobPoller {
    pub job: JobRef,
    /// The start of its source: a spool appends to it.
    source_prefix: String,
    /// Known once the job was read. Until then, its due time tells it from others of its source.
    enqueued_ms: Option<u64>,
    due_ms: u64,
    can_lose_id_early: bool,
    /// Whether a newer job with its id can have taken its place, instead of coming after it.
    is_replaceable: bool,
    /// Whether the caller has sent an event, and the store has kept an earlier one instead.
    pub is_repeat: bool,
    poll_interval: Duration,
}

/// Whether a newer job can take the id of a job before its end.
fn can_lose_id_early(meta: &[(String, String)]) -> bool {
    id_until(meta) == Some(IdReservation::Started)
        || meta
            .iter()
            .any(|(key, _)| [META_DEADLINE, META_EXPIRES, META_EVENT].contains(&key.as_str()))
}

impl JobPoller {
    /// The job that has the id after this enqueue.
    pub fn after_enqueue(job: &NewJob, answer: &EnqueueReply) -> Self {
        let is_own = matches!(
            answer.disposition,
            EnqueueDisposition::Created | EnqueueDisposition::Replaced
        );
        let source_prefix = if is_own {
            job.source.clone()
        } else {
            String::new()
        };

        Self {
            job: JobRef {
                queue: job.queue.clone(),
                id: answer.id.clone(),
            },
            source_prefix,
            enqueued_ms: None,
            due_ms: answer.due_ms,
            can_lose_id_early: can_lose_id_early(&job.meta),
            is_replaceable: true,
            is_repeat: !is_own && job.facts().event_name().is_some(),
            poll_interval: FIRST_POLL_INTERVAL,
        }
    }

    pub fn from_view(view: &JobView) -> Self {
        let job = &view.job;
        Self {
            job: JobRef {
                queue: job.queue.clone(),
                id: job.id.clone(),
            },
            source_prefix: job.source.clone(),
            enqueued_ms: Some(job.enqueued_ms),
            due_ms: view.due_ms,
            can_lose_id_early: can_lose_id_early(&job.meta),
            // This includes a running job, which can fail and be replaced between two reads.
            is_replaceable: view.attempt == 0
                || id_until(&job.meta) != Some(IdReservation::Started),
            is_repeat: false,
            poll_interval: FIRST_POLL_INTERVAL,
        }
    }

    /// Reads the job, or the one that has replaced it. `None` if its record was removed.
    pub async fn read(&mut self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        let JobRef { queue, id } = &self.job;
        let view = match store.find(Some(queue), id).await?.pop() {
            Some(other) if !self.is_same_job(&other) => {
                // A job that this one enqueued under the same id has not replaced it.
                let own_path = format!("{queue}/{id}");
                let is_follow_up = other
                    .job
                    .meta
                    .iter()
                    .any(|(key, parent)| key == META_PARENT && *parent == own_path);
                let is_replacement = self.is_replaceable && !is_follow_up;

                let original = self.find_renamed(store).await?;
                original.or(is_replacement.then_some(other))
            }
            view => view,
        };
        let Some(mut view) = view else {
            return Ok(None);
        };

        *self = Self {
            poll_interval: self.poll_interval,
            is_repeat: self.is_repeat,
            ..Self::from_view(&view)
        };

        // The result is that of the earlier event. The caller's own event was only a repeat.
        let to_result =
            |delivery: EventDeliveryResult| Some(format!("{:?}", delivery.as_str()).into());
        let is_event_stored = [EventDeliveryResult::Delivered, EventDeliveryResult::Late]
            .map(to_result)
            .contains(&view.result);
        if self.is_repeat && is_event_stored {
            view.result = to_result(EventDeliveryResult::Repeat);
        }
        Ok(Some(view))
    }

    fn is_same_job(&self, JobView { job, due_ms, .. }: &JobView) -> bool {
        match self.enqueued_ms {
            Some(ms) => job.enqueued_ms == ms && job.source == self.source_prefix,
            None => *due_ms == self.due_ms && job.source.starts_with(&self.source_prefix),
        }
    }

    /// Searches for the job under its name `ID~NUMBER`, which only lists show.
    async fn find_renamed(&self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        use JobState::{Cancelled, Completed, Dead, Ready, Running, Scheduled};

        // The searches follow a job's lifecycle, so they find it even if its state changes meanwhile.
        let mut searches = Vec::new();
        if self.can_lose_id_early {
            let waiting_pages = if self.is_replaceable {
                1
            } else {
                SEARCH_PAGES_MAX
            };
            searches.push((vec![Running], SEARCH_PAGES_MAX));
            searches.push((vec![Scheduled, Ready], waiting_pages));
            searches.push((vec![Running], SEARCH_PAGES_MAX));
        }
        searches.push((vec![Completed, Cancelled, Dead], 1));

        for (states, max_pages) in searches {
            let queue = Some(self.job.queue.clone());
            let mut query = JobListQuery {
                queue,
                states,
                limit: SEARCH_PAGE_SIZE,
                ..JobListQuery::default()
            };

            for _ in 0..max_pages {
                let page = store.list(&query).await?;
                let is_polled_job = |view: &JobView| {
                    is_lasting_name_of(&view.job.id, &self.job.id) && self.is_same_job(view)
                };
                if let Some(view) = page.items.into_iter().find(is_polled_job) {
                    return Ok(Some(view));
                }

                let Some(cursor) = page.cursor else { break };
                query.cursor = Some(cursor);
            }
        }
        Ok(None)
    }

    /// The pause before the next read. It grows with each call.
    pub fn next_poll_interval(&mut self) -> Duration {
        let next = (self.poll_interval * 3 / 2).min(MAX_POLL_INTERVAL);
        std::mem::replace(&mut self.poll_interval, next)
    }
}
