//! Follows one job to its end, for `enqueue --wait` and for requests that wait for a result.

use std::time::Duration;

use hourhand_core::effects::META_PARENT;
use hourhand_core::job::facts::{META_DEADLINE, META_EVENT, META_EXPIRES};
use hourhand_core::job::{IdUntil, JobView, NewJob, State, awaited, facts, id_until};
use hourhand_core::steps::event::Delivery;
use hourhand_store::checks::{is_lasting_name_of, unique_id};
use hourhand_store::{Disposition, Enqueued, FindJobs, JobRef, ListQuery, StoreError};

/// The search for a job whose id a newer job has: the jobs of a page, and the most pages of unfinished jobs.
const PAGE: usize = 200;
const PAGES_MAX: usize = 25;
/// The first and the longest pause between two reads of the job.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));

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

/// Reads a job again that was `seen` before. A newer job may have its id by now. `None` if its record was removed.
pub async fn find_same(
    store: &dyn FindJobs,
    seen: &JobView,
) -> Result<Option<JobView>, StoreError> {
    Followed::seen(seen).read(store).await
}

/// Identifies a job, also after a newer job has taken its id.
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
        Self {
            place: JobRef {
                queue: job.queue.clone(),
                id: answer.id.clone(),
            },
            source: if is_own {
                job.source.clone()
            } else {
                String::new()
            },
            enqueued_ms: None,
            due_ms: answer.due_ms,
            yields_early: yields_early(&job.meta),
            is_replaceable: true,
            is_repeat: !is_own && job.facts().event().is_some(),
            pause: PAUSES.0,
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
            // Also if it runs: it can fail and be replaced between two reads.
            is_replaceable: view.attempt == 0 || id_until(&job.meta) != Some(IdUntil::Started),
            is_repeat: false,
            pause: PAUSES.0,
        }
    }

    /// Reads the job, or the one that has replaced it. `None` if its record was removed.
    pub async fn read(&mut self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        let JobRef { queue, id } = &self.place;
        let mut view = match store.find(Some(queue), id).await?.pop() {
            Some(other) if !self.is(&other) => {
                // A job that this one enqueued under the same id has not replaced it.
                let place = format!("{queue}/{id}");
                let goes_on = other
                    .job
                    .meta
                    .iter()
                    .any(|(key, parent)| key == META_PARENT && *parent == place);
                self.renamed(store)
                    .await?
                    .or((self.is_replaceable && !goes_on).then_some(other))
            }
            view => view,
        };
        if let Some(view) = &mut view {
            *self = Self {
                pause: self.pause,
                is_repeat: self.is_repeat,
                ..Self::seen(view)
            };
            let result = |delivery: Delivery| Some(format!("{:?}", delivery.as_str()).into());
            let is_stored = [Delivery::Delivered, Delivery::Late]
                .map(result)
                .contains(&view.result);
            if self.is_repeat && is_stored {
                view.result = result(Delivery::Repeat);
            }
        }
        Ok(view)
    }

    fn is(&self, JobView { job, due_ms, .. }: &JobView) -> bool {
        match self.enqueued_ms {
            Some(ms) => job.enqueued_ms == ms && job.source == self.source,
            None => *due_ms == self.due_ms && job.source.starts_with(&self.source),
        }
    }

    /// Searches for the job under its lasting name, which only lists show.
    async fn renamed(&self, store: &dyn FindJobs) -> Result<Option<JobView>, StoreError> {
        use State::{Cancelled, Completed, Dead, Ready, Running, Scheduled};
        // In the order in which a job moves, so that it is met even if it moves during the search.
        let mut lists = vec![(vec![Completed, Cancelled, Dead], 1)];
        if self.yields_early {
            let retries = (
                vec![Scheduled, Ready],
                if self.is_replaceable { 1 } else { PAGES_MAX },
            );
            lists.splice(
                ..0,
                [
                    (vec![Running], PAGES_MAX),
                    retries,
                    (vec![Running], PAGES_MAX),
                ],
            );
        }
        for (states, pages) in lists {
            let queue = Some(self.place.queue.clone());
            let mut query = ListQuery {
                queue,
                states,
                limit: PAGE,
                ..ListQuery::default()
            };
            for _ in 0..pages {
                let page = store.list(&query).await?;
                let is_it = |view: &JobView| {
                    is_lasting_name_of(&view.job.id, &self.place.id) && self.is(view)
                };
                if let Some(view) = page.items.into_iter().find(is_it) {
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
        let next = (self.pause * 3 / 2).min(PAUSES.1);
        std::mem::replace(&mut self.pause, next)
    }
}
