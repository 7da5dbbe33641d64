//! Sends jobs to a store that may have some of them already, without storing any job twice.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{ConcurrencyKey, DueTime, JobView, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_store::records::aliases::KindAliasCache;
use hourhand_store::{
    EnqueueDisposition, EnqueueReply, JobChange, JobRef, QueueSelection, Store, StoreError,
};
use tokio::time::timeout_at;

const CONCURRENT_LOOKUPS_MAX: usize = 16;

/// The part of a store that a client needs. It is small, so that tests can fake it.
#[async_trait]
pub(super) trait EnqueueStore: Send + Sync {
    /// As [`Store::address`].
    fn address(&self) -> String;

    /// As [`Store::alive_until`].
    fn alive_until(&self, silence: Duration) -> Option<Monotonic>;

    /// As [`KindAliasCache::get`].
    async fn aliases(&self) -> Result<KindAliases, StoreError>;

    /// As [`KindAliasCache::last_read`].
    fn last_aliases(&self) -> KindAliases;

    /// As [`hourhand_store::EnqueueJobs::enqueue`], but a prefetched job is no conflict.
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError>;

    /// The job with this id in this queue.
    async fn find(&self, queue: &Name, id: &JobId) -> Result<Option<JobView>, StoreError>;

    /// Gives jobs that the store took late, from a call that had timed out, the due times that count from that call.
    /// Otherwise the next jobs of their keys would overtake them.
    async fn backdate(&self, jobs: &[&NewJob]) -> Result<(), StoreError>;
}

pub(super) struct StoreWithAliases {
    pub(super) store: Arc<dyn Store>,
    pub(super) aliases: KindAliasCache,
}

#[async_trait]
impl EnqueueStore for StoreWithAliases {
    fn address(&self) -> String {
        self.store.address()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        self.store.alive_until(silence)
    }

    async fn aliases(&self) -> Result<KindAliases, StoreError> {
        self.aliases.get(&*self.store).await
    }

    fn last_aliases(&self) -> KindAliases {
        self.aliases.last_read()
    }

    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        super::prefetched::enqueue(&*self.store, jobs).await
    }

    async fn find(&self, queue: &Name, id: &JobId) -> Result<Option<JobView>, StoreError> {
        Ok(self.store.find(Some(queue), id).await?.into_iter().next())
    }

    async fn backdate(&self, jobs: &[&NewJob]) -> Result<(), StoreError> {
        let now_ms = self.store.counts_of(QueueSelection::None).await?.now_ms;

        let mut late_jobs_by_due_ms = BTreeMap::<_, Vec<_>>::new();
        for job in jobs {
            let Some(id) = &job.id else { continue };
            let Some(view) = self.find(&job.queue, id).await? else {
                continue;
            };

            let (accepted_ms, due_ms) = job.times(now_ms);
            let late_ms = view.job.enqueued_ms.saturating_sub(accepted_ms);
            let is_unchanged = view.marks.is_empty()
                && view.job.key() == job.key()
                && view.job.payload == job.payload;
            if is_unchanged && late_ms > 0 && view.due_ms == due_ms + late_ms {
                late_jobs_by_due_ms.entry(due_ms).or_default().push(JobRef {
                    queue: view.job.queue,
                    id: view.job.id,
                });
            }
        }

        for (due_ms, jobs) in late_jobs_by_due_ms {
            self.store
                .change(&jobs, JobChange::Reschedule(DueTime::At(due_ms)), "spool")
                .await?;
        }
        Ok(())
    }
}

/// A job to be sent.
#[derive(Debug, Clone)]
pub(super) struct JobToSend {
    /// The job; it has an id.
    pub(super) job: NewJob,
    /// Whether an earlier call may have stored the job.
    pub(super) may_be_stored: bool,
    /// The sources of later jobs with the same queue and id. If the store has one of them, this job is done or out of
    /// date.
    pub(super) later_sources: Vec<String>,
}

/// Prepares jobs that are sent for the first time.
pub(super) fn prepare_first_send(jobs: &[NewJob]) -> Vec<JobToSend> {
    let mut pending = Vec::with_capacity(jobs.len());
    for (index, job) in jobs.iter().enumerate() {
        pending.push(JobToSend {
            job: job.clone(),
            may_be_stored: false,
            later_sources: sources_with_same_id(job, &jobs[index + 1..]),
        });
    }
    pending
}

/// The sources of the `others` that have the queue and id of `job`. Only those count whose sources have a unique mark.
/// A job with `keep` needs none.
fn sources_with_same_id(job: &NewJob, others: &[NewJob]) -> Vec<String> {
    if job.on_conflict == OnConflict::Keep {
        return Vec::new();
    }

    others
        .iter()
        .filter(|other| other.queue == job.queue && other.id == job.id)
        .filter(|other| !other.on_conflict.drops_repeats())
        .map(|other| other.source.clone())
        .collect()
}

/// How long a store may take to reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplyDeadline {
    /// The earliest time at which a call times out.
    pub(super) until: Monotonic,
    /// After `until`, a call times out once its connection has been silent for this long.
    pub(super) max_silence: Duration,
}

impl ReplyDeadline {
    pub(super) fn from_now(max_silence: Duration) -> Self {
        Self {
            until: monotonic() + max_silence,
            max_silence,
        }
    }

    /// The result of `call`, or `None` after a timeout.
    async fn wait<T>(self, store: &dyn EnqueueStore, call: impl Future<Output = T>) -> Option<T> {
        let mut until = self.until;
        let mut call = pin!(call);

        loop {
            if let Ok(output) = timeout_at(until.into(), &mut call).await {
                return Some(output);
            }

            until = store.alive_until(self.max_silence)?;
            if until <= monotonic() {
                return None;
            }
        }
    }
}

/// Sends jobs to the store in one call, and returns an answer for each, in order. After an error
/// that leaves open whether the store has taken them, marks all of them as possibly stored.
pub(super) async fn deliver(
    store: &dyn EnqueueStore,
    pending: &mut [JobToSend],
    deadline: ReplyDeadline,
) -> Result<Vec<EnqueueReply>, StoreError> {
    let call = async {
        let aliases = store.aliases().await?;
        for item in &mut *pending {
            aliases.apply_to_job(&mut item.job);
        }

        backdate_ordered_jobs(store, pending).await?;
        enqueue_without_duplicates(store, pending).await
    };
    let reply = deadline.wait(store, call).await;
    let result = reply.unwrap_or_else(|| Err(timeout_error(store, deadline.max_silence)));

    if let Err(error) = &result
        && error.is_unsure()
    {
        for item in pending {
            item.may_be_stored = true;
        }
    }
    result
}

/// Restores the due times of spooled jobs with an ordering key that the store may have taken late.
async fn backdate_ordered_jobs(
    store: &dyn EnqueueStore,
    pending: &[JobToSend],
) -> Result<(), StoreError> {
    let ordered: Vec<&NewJob> = pending
        .iter()
        .filter(|item| item.may_be_stored && item.job.age_ms > 0)
        .map(|item| &item.job)
        .filter(|job| matches!(job.key(), Some(ConcurrencyKey::Ordering(_))))
        .collect();
    if ordered.is_empty() {
        return Ok(());
    }

    match store.backdate(&ordered).await {
        Err(error) if error.is_passing() => Err(error),
        // A Redis user who may only enqueue gets a permanent error, and must still send the jobs.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Enqueues the jobs. One that an earlier call has stored is kept, and is reported as created.
async fn enqueue_without_duplicates(
    store: &dyn EnqueueStore,
    pending: &[JobToSend],
) -> Result<Vec<EnqueueReply>, StoreError> {
    let lookups: Vec<_> = pending
        .iter()
        .map(|item| find_earlier_enqueue(store, item))
        .collect();
    let prior_deliveries: Vec<EarlierEnqueueOutcome> = stream::iter(lookups)
        .buffered(CONCURRENT_LOOKUPS_MAX)
        .try_collect()
        .await?;

    let mut jobs: Vec<NewJob> = pending.iter().map(|item| item.job.clone()).collect();
    for (job, prior) in jobs.iter_mut().zip(&prior_deliveries) {
        match prior {
            // The store answers as for any repeat, and waits for replicas.
            EarlierEnqueueOutcome::Stored => job.on_conflict = OnConflict::Keep,
            // A finished job with this id may be this very job.
            EarlierEnqueueOutcome::MayHaveRun => job.on_conflict = OnConflict::Reject,
            EarlierEnqueueOutcome::NotStored => {}
        }
    }

    let mut replies = store.enqueue(&jobs).await?;
    if replies.len() != jobs.len() {
        return Err(StoreError::refused(
            "the store answered for other jobs".to_owned(),
        ));
    }

    for (reply, prior) in replies.iter_mut().zip(prior_deliveries) {
        if prior == EarlierEnqueueOutcome::Stored {
            reply.disposition = EnqueueDisposition::Created;
        }
    }
    Ok(replies)
}

/// Whether an earlier call has stored a job that is about to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EarlierEnqueueOutcome {
    /// The store has the job, or a later one that has replaced it.
    Stored,
    /// No unfinished job has the id, so this job may have run and finished.
    MayHaveRun,
    /// The job was not sent before, or another job has its id.
    NotStored,
}

/// Looks for a job that an earlier call may have stored, or for a later job that it must not
/// replace. A job with `keep` needs no lookup, because the store recognises a repeat by its id.
async fn find_earlier_enqueue(
    store: &dyn EnqueueStore,
    item: &JobToSend,
) -> Result<EarlierEnqueueOutcome, StoreError> {
    let job = &item.job;
    let needs_lookup = match job.on_conflict {
        OnConflict::Keep => false,
        // A later job may have replaced its payload.
        OnConflict::Unset => !item.later_sources.is_empty(),
        OnConflict::Reject => item.may_be_stored,
        OnConflict::Replace | OnConflict::Reschedule => {
            item.may_be_stored || !item.later_sources.is_empty()
        }
    };
    let id = match &job.id {
        Some(id) if needs_lookup => id,
        _ => return Ok(EarlierEnqueueOutcome::NotStored),
    };

    // The source identifies a job, because `prepare` has added a unique mark to it.
    let has_mark = job.on_conflict != OnConflict::Unset;
    let is_this_or_later =
        |source: &String| has_mark && *source == job.source || item.later_sources.contains(source);
    match store.find(&job.queue, id).await? {
        Some(holder) if is_this_or_later(&holder.job.source) => Ok(EarlierEnqueueOutcome::Stored),
        Some(holder) if !holder.state.is_finished() => Ok(EarlierEnqueueOutcome::NotStored),
        _ if has_mark && item.may_be_stored => Ok(EarlierEnqueueOutcome::MayHaveRun),
        _ => Ok(EarlierEnqueueOutcome::NotStored),
    }
}

fn timeout_error(store: &dyn EnqueueStore, timeout: Duration) -> StoreError {
    let seconds = (timeout.as_secs_f32() * 10.0).round() / 10.0;
    StoreError::Unreachable(format!(
        "no answer from {} within {seconds} s",
        store.address()
    ))
}
