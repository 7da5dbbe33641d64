//! Sending jobs to a store that may have some of them already: no job is stored twice.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{Due, JobView, Key, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{Change, Counted, Disposition, Enqueued, JobRef, Store, StoreError};
use tokio::time::timeout_at;

/// How many jobs are looked up at the same time.
const FINDS_AT_ONCE: usize = 16;

/// What a client needs of a store: little enough for a test to stand in for it.
#[async_trait]
pub(super) trait EnqueueStore: Send + Sync {
    /// As [`Store::address`].
    fn address(&self) -> String;

    /// As [`Store::alive_until`].
    fn alive_until(&self, silence: Duration) -> Option<Monotonic>;

    /// As [`Store::enqueue`], but a prefetched job is no conflict.
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError>;

    /// The job with this id in this queue.
    async fn find(&self, queue: &Name, id: &JobId) -> Result<Option<JobView>, StoreError>;

    /// Gives jobs that the store took late, from a call that had timed out, the due times that count from that call.
    /// Otherwise the next jobs of their keys would overtake them.
    async fn backdate(&self, jobs: &[&NewJob]) -> Result<(), StoreError>;
}

#[async_trait]
impl EnqueueStore for Arc<dyn Store> {
    fn address(&self) -> String {
        (**self).address()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        (**self).alive_until(silence)
    }

    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError> {
        super::prefetched::enqueue(&**self, jobs).await
    }

    async fn find(&self, queue: &Name, id: &JobId) -> Result<Option<JobView>, StoreError> {
        Ok((**self).find(Some(queue), id).await?.into_iter().next())
    }

    async fn backdate(&self, jobs: &[&NewJob]) -> Result<(), StoreError> {
        let (now_ms, mut late) = (
            self.counts_of(Counted::None).await?.now_ms,
            BTreeMap::<_, Vec<_>>::new(),
        );
        for (job, id) in jobs.iter().filter_map(|job| Some((job, job.id.as_ref()?))) {
            let Some(view) = EnqueueStore::find(self, &job.queue, id).await? else {
                continue;
            };
            let (accepted_ms, due_ms) = job.times(now_ms);
            let late_ms = view.job.enqueued_ms.saturating_sub(accepted_ms);
            let is_as_sent = view.history.len() == 1
                && view.job.key() == job.key()
                && view.job.payload == job.payload;
            if is_as_sent && late_ms > 0 && view.due_ms == due_ms + late_ms {
                late.entry(due_ms).or_default().push(JobRef {
                    queue: view.job.queue,
                    id: view.job.id,
                });
            }
        }
        for (due_ms, jobs) in late {
            self.change(&jobs, Change::Reschedule(Due::At(due_ms)), "spool")
                .await?;
        }
        Ok(())
    }
}

/// A job to be sent.
#[derive(Debug, Clone)]
pub(super) struct PendingJob {
    /// The job; it has an id.
    pub(super) job: NewJob,
    /// Whether the store may have it.
    pub(super) unsure: bool,
    /// The sources of later jobs with the same queue and id. If the store has one of them, this job is done or out of
    /// date.
    pub(super) later: Vec<String>,
}

/// Prepares jobs that are sent for the first time.
pub(super) fn pending(jobs: &[NewJob]) -> Vec<PendingJob> {
    let later = |at: usize, job: &NewJob| {
        let same = |other: &&NewJob| other.queue == job.queue && other.id == job.id;
        let marked = |other: &&NewJob| other.on_conflict != OnConflict::Keep;
        jobs[at + 1..]
            .iter()
            .filter(same)
            .filter(marked)
            .map(|other| other.source.clone())
            .collect()
    };
    jobs.iter()
        .enumerate()
        .map(|(at, job)| PendingJob {
            job: job.clone(),
            unsure: false,
            later: if job.on_conflict == OnConflict::Keep {
                Vec::new()
            } else {
                later(at, job)
            },
        })
        .collect()
}

/// How long a store may take to reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplyTime {
    /// At least until then.
    pub(super) until: Monotonic,
    /// Longer, as long as the connection is never silent for this time.
    pub(super) silence: Duration,
}

impl ReplyTime {
    /// From now on.
    pub(super) fn of(silence: Duration) -> Self {
        Self {
            until: monotonic() + silence,
            silence,
        }
    }

    /// The result of `call`, or `None` after a timeout.
    async fn wait<T>(self, store: &dyn EnqueueStore, call: impl Future<Output = T>) -> Option<T> {
        let (mut until, mut call) = (self.until, pin!(call));
        loop {
            if let Ok(done) = timeout_at(until.into(), &mut call).await {
                return Some(done);
            }
            until = store.alive_until(self.silence)?;
            if until <= monotonic() {
                return None;
            }
        }
    }
}

/// Sends jobs to the store in one call, and returns an answer for each, in order. After an error that leaves open
/// whether the store took them, all are marked as unsure.
pub(super) async fn deliver(
    store: &dyn EnqueueStore,
    pending: &mut [PendingJob],
    time: ReplyTime,
) -> Result<Vec<Enqueued>, StoreError> {
    let call = async {
        let spooled = pending
            .iter()
            .filter(|item| item.unsure && item.job.age_ms > 0)
            .map(|item| &item.job);
        let ordered: Vec<_> = spooled
            .filter(|job| matches!(job.key(), Some(Key::Ordering(_))))
            .collect();
        // A user of Redis who may only enqueue must still get rid of the jobs.
        if !ordered.is_empty()
            && let Err(error) = store.backdate(&ordered).await
            && error.is_passing()
        {
            return Err(error);
        }
        let looks: Vec<_> = pending.iter().map(|item| is_there(store, item)).collect();
        let looks: Vec<Look> = stream::iter(looks)
            .buffered(FINDS_AT_ONCE)
            .try_collect()
            .await?;
        let mut jobs: Vec<NewJob> = pending.iter().map(|item| item.job.clone()).collect();
        for (job, look) in jobs.iter_mut().zip(&looks) {
            match look {
                // The store answers as for any repeat, and waits for replicas.
                Look::There => job.on_conflict = OnConflict::Keep,
                // A finished job with this id may be this very job.
                Look::MayHaveRun => job.on_conflict = OnConflict::Reject,
                Look::New => {}
            }
        }
        let mut answers = store.enqueue(&jobs).await?;
        if answers.len() != jobs.len() {
            return Err(StoreError::Refused(
                "the store answered for other jobs".to_owned(),
            ));
        }
        for (answer, _) in answers
            .iter_mut()
            .zip(looks)
            .filter(|(_, look)| *look == Look::There)
        {
            answer.disposition = Disposition::Created;
        }
        Ok(answers)
    };
    let sent = time
        .wait(store, call)
        .await
        .unwrap_or_else(|| Err(no_answer(store, time.silence)));
    sent.inspect_err(|error| {
        if error.is_unsure() {
            pending.iter_mut().for_each(|item| item.unsure = true);
        }
    })
}

/// What the store has of a job that may be sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Look {
    /// The job, or a later one that replaced it.
    There,
    /// No waiting job: this one may have run and finished.
    MayHaveRun,
    /// Nothing of this job: it was not sent before, or another job has its id.
    New,
}

/// Looks for a job that an earlier call may have stored, or a later job that must not be replaced by it. With `keep`
/// the store itself recognises a repeat by its id, so only other jobs are looked up.
async fn is_there(store: &dyn EnqueueStore, item: &PendingJob) -> Result<Look, StoreError> {
    let PendingJob { job, unsure, later } = item;
    let wanted = match job.on_conflict {
        OnConflict::Keep => false,
        OnConflict::Reject => *unsure,
        OnConflict::Replace | OnConflict::Reschedule => *unsure || !later.is_empty(),
    };
    let Some(id) = job.id.as_ref().filter(|_| wanted) else {
        return Ok(Look::New);
    };
    // The mark in its source is unique (`prepare`).
    let there = store.find(&job.queue, id).await?;
    Ok(match there {
        Some(there) if there.job.source == job.source || later.contains(&there.job.source) => {
            Look::There
        }
        Some(there) if !there.state.is_finished() => Look::New,
        _ if *unsure => Look::MayHaveRun,
        _ => Look::New,
    })
}

fn no_answer(store: &dyn EnqueueStore, within: Duration) -> StoreError {
    let seconds = (within.as_secs_f32() * 10.0).round() / 10.0;
    StoreError::Unreachable(format!(
        "no answer from {} within {seconds} s",
        store.address()
    ))
}
