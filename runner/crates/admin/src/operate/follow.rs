//! Follows one job to its end, for `enqueue --wait` and for requests that wait for a result.

use std::time::Duration;

use hourhand_core::effects::META_PARENT;
use hourhand_core::job::facts::{META_DEADLINE, META_EVENT, META_EXPIRES};
use hourhand_core::job::{IdUntil, JobView, NewJob, State, awaited, facts, id_until};
use hourhand_core::steps::event::Delivery;
use hourhand_store::checks::{is_lasting_name_of, unique_id};
use hourhand_store::{Disposition, Enqueued, FindJobs, JobRef, ListQuery, StoreError};

/// The page size of the search for a job whose id a newer job has taken.
const PAGE: usize = 200;
/// How many pages of unfinished jobs that search reads at most.
const PAGES_MAX: usize = 25;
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
pub async fn find_same(
    store: &dyn FindJobs,
    view: &JobView,
) -> Result<Option<JobView>, StoreError> {
    Followed::seen(view).read(store).await
}

/// Reads one job repeatedly, and finds it also after a newer job has taken its id.
pub struct Followed {
    pub place: JobRef,
    /// The start of its source: a spool appends to it.
    source: String,
    /// Known once the job was read. Until then, its due time tells it from others of its source.
    enqueued_ms: Option<u64>,
    due_ms: u64,
    yields_early: bool,
    /// Whether a newer job with its id can have taken its place, instead of coming after it.
    is_replaceable: bool,
    /// Whether the caller has sent an event, and the store has kept an earlier one instead.
    pub is_repeat: bool,
    pause: Duration,
}

/// Whether a newer job can take the id of a job before its end.
fn yields_early(meta: &[(String, String)]) -> bool {
    id_until(meta) == Some(IdUntil::Started)
        || meta
            .iter()
            .any(|(key, _)| [META_DEADLINE, META_EXPIRES, META_EVENT].contains(&key.as_str()))
}

impl Followed {
    /// The job that has the id after this enqueue.
    pub fn enqueued(job: &NewJob, answer: &Enqueued) -> Self {
        let is_own = matches!(
            answer.disposition,
            Disposition::Created | Disposition::Replaced
        );
        let source_prefix = if is_own {
            job.source.clone()
        } else {
            String::new()
        };

        Self {
            place: JobRef {
                queue: job.queue.clone(),
                id: answer.id.clone(),
            },
            source: source_prefix,
            enqueued_ms: None,
            due_ms: answer.due_ms,
            yields_early: yields_early(&job.meta),
            is_replaceable: true,
            is_repeat: !is_own && job.facts().event().is_some(),
            pause: FIRST_POLL_INTERVAL,
        }
    }

    pub fn seen(view: &JobView) -> Self {
        let job = &view.job;
        Self {
            place: JobRef {
                queue: job.queue.clone(),
                id: job.id.clone(),
            },
            source: job.source.clone(),
            enqueued_ms: Some(job.enqueued_ms),
            due_ms: view.due_ms,
            yields_early: yields_early(&job.meta),
            // This includes a running job, which can fail and be replaced between two reads.
            is_replaceable: view.attempt == 0 || id_until(&job.meta) != Some(IdUntil::Started),
            is_repeat: false,
            pause: FIRST_POLL_INTERVAL,
        }
    }

    /// Reads the job, or the one that has replaced it. `None` if its record was removed.
    pub async fn read(&mut self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        let JobRef { queue, id } = &self.place;
        let view = match store.find(Some(queue), id).await?.pop() {
            Some(other) if !self.is(&other) => {
                // A job that this one enqueued under the same id has not replaced it.
                let own_path = format!("{queue}/{id}");
                let is_follow_up = other
                    .job
                    .meta
                    .iter()
                    .any(|(key, parent)| key == META_PARENT && *parent == own_path);
                let is_replacement = self.is_replaceable && !is_follow_up;

                let original = self.renamed(store).await?;
                original.or(is_replacement.then_some(other))
            }
            view => view,
        };
        let Some(mut view) = view else {
            return Ok(None);
        };

        *self = Self {
            pause: self.pause,
            is_repeat: self.is_repeat,
            ..Self::seen(&view)
        };

        // The result is that of the earlier event. The caller's own event was only a repeat.
        let to_result = |delivery: Delivery| Some(format!("{:?}", delivery.as_str()).into());
        let is_event_stored = [Delivery::Delivered, Delivery::Late]
            .map(to_result)
            .contains(&view.result);
        if self.is_repeat && is_event_stored {
            view.result = to_result(Delivery::Repeat);
        }
        Ok(Some(view))
    }

    fn is(&self, JobView { job, due_ms, .. }: &JobView) -> bool {
        match self.enqueued_ms {
            Some(ms) => job.enqueued_ms == ms && job.source == self.source,
            None => *due_ms == self.due_ms && job.source.starts_with(&self.source),
        }
    }

    /// Searches for the job under its name `ID~NUMBER`, which only lists show.
    async fn renamed(&self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        use State::{Cancelled, Completed, Dead, Ready, Running, Scheduled};

        // The searches follow a job's lifecycle, so they find it even if its state changes meanwhile.
        let mut searches = Vec::new();
        if self.yields_early {
            let waiting_pages = if self.is_replaceable { 1 } else { PAGES_MAX };
            searches.push((vec![Running], PAGES_MAX));
            searches.push((vec![Scheduled, Ready], waiting_pages));
            searches.push((vec![Running], PAGES_MAX));
        }
        searches.push((vec![Completed, Cancelled, Dead], 1));

        for (states, max_pages) in searches {
            let queue = Some(self.place.queue.clone());
            let mut query = ListQuery {
                queue,
                states,
                limit: PAGE,
                ..ListQuery::default()
            };

            for _ in 0..max_pages {
                let page = store.list(&query).await?;
                let is_polled_job = |view: &JobView| {
                    is_lasting_name_of(&view.job.id, &self.place.id) && self.is(view)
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
    pub fn pause(&mut self) -> Duration {
        let next = (self.pause * 3 / 2).min(MAX_POLL_INTERVAL);
        std::mem::replace(&mut self.pause, next)
    }
}
