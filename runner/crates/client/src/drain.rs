//! Drains the spool: sends its jobs to the store in order, batch by batch.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::job::{ConcurrencyKey, NewJob, OnConflict};
use hourhand_core::names::Name;
use hourhand_sqlite::spool::{Spool, SpoolDrainLock, SpoolError, SpoolRowKey, WaitingSpoolRow};
use hourhand_store::{BATCH_MAX, EnqueueDisposition, EnqueueReply, StoreError};

use super::deliver::{EnqueueStore, JobToSend, ReplyDeadline, deliver};
use super::{conflict, run_blocking};

/// How long a store may take for a batch when no caller waits.
pub(super) const BATCH_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The counts of one drain of the spool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpoolDrainSummary {
    /// The number of jobs that the store has accepted.
    pub sent: u64,
    /// The number of jobs that the store has refused permanently. They stay in the spool, but are
    /// not sent again.
    pub set_aside: u64,
    /// Whether jobs are left in the spool because time ran out.
    pub left: bool,
}

/// Why a drain ended early.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// Another process is draining for this store.
    #[error("another process is draining the spool")]
    Busy,
    /// The store failed. Jobs that were not sent are still in the spool.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The spool cannot be used.
    #[error("{0}")]
    Spool(#[from] SpoolError),
}

/// After refusals for this many queues in a row, a drain assumes that the store refuses all jobs.
const CONSECUTIVE_REFUSALS_MAX: usize = 100;

/// Which jobs of the spool a drain sends.
#[derive(Clone, Copy)]
pub(super) enum SpoolDrainScope {
    /// Only the jobs that were spooled for this store's address.
    ThisStore,
    /// Also the jobs that were spooled for other addresses.
    AllStores,
}

/// Sends the spooled jobs to the store, until the deadline `until` if there is one.
///
/// The store may refuse a job temporarily, for example if its queue's key holds foreign data. That
/// job keeps its position, and blocks no other queue. The first drain after a repair sends it.
/// The last such refusal is returned with the counts.
pub(super) async fn drain(
    store: &dyn EnqueueStore,
    spool: &Spool,
    until: Option<Monotonic>,
    reply_timeout: Duration,
    scope: SpoolDrainScope,
) -> Result<(SpoolDrainSummary, Option<StoreError>), DrainError> {
    if !spool.exists() {
        return Ok((SpoolDrainSummary::default(), None));
    }

    let address = store.address();
    let drained_address = address.clone();
    let acquire = run_blocking(spool, move |spool| match scope {
        SpoolDrainScope::AllStores => spool.drainer_of_all(&drained_address),
        SpoolDrainScope::ThisStore => spool.drainer(&drained_address),
    });
    let drain_lock = Arc::new(acquire.await?.ok_or(DrainError::Busy)?);

    let mut drain = SpoolDrain {
        store,
        spool,
        drain_lock,
        until,
        reply_timeout,
        cursor: 0,
        summary: SpoolDrainSummary::default(),
        refusals: QueuesSkippedBySpoolDrain::default(),
    };
    drain.run().await?;

    if drain.summary.sent > 0 {
        // The store is available again, so reset its count of failures.
        run_blocking(spool, move |spool| spool.answered(&address)).await?;
    }
    Ok((drain.summary, drain.refusals.last_error))
}

/// A drain in progress.
struct SpoolDrain<'a> {
    store: &'a dyn EnqueueStore,
    spool: &'a Spool,
    /// The lock that keeps other processes from draining.
    drain_lock: Arc<SpoolDrainLock>,
    until: Option<Monotonic>,
    reply_timeout: Duration,
    /// The position in the spool up to which all jobs are sent or skipped.
    cursor: u64,
    summary: SpoolDrainSummary,
    refusals: QueuesSkippedBySpoolDrain,
}

/// The queues that a drain skips, because the store has temporarily refused one of their jobs.
#[derive(Default)]
struct QueuesSkippedBySpoolDrain {
    queues: HashSet<Name>,
    /// How many queues were added since the store last took a job.
    consecutive_count: usize,
    last_error: Option<StoreError>,
}

impl QueuesSkippedBySpoolDrain {
    fn blocks(&self, job: &NewJob) -> bool {
        self.queues.contains(&job.queue)
    }

    /// Adds a queue. Returns the error when the store seems to refuse every job.
    fn add(&mut self, queue: &Name, error: StoreError) -> Result<(), StoreError> {
        self.consecutive_count += 1;
        if error.is_locked_out() || self.consecutive_count >= CONSECUTIVE_REFUSALS_MAX {
            return Err(error);
        }

        self.queues.insert(queue.clone());
        self.last_error = Some(error);
        Ok(())
    }
}

/// The rows of a batch that are done, and those that the store refused, with the reason.
#[derive(Default)]
struct SpoolBatchResult {
    done: Vec<SpoolRowKey>,
    refused: Vec<(SpoolRowKey, String)>,
}

impl SpoolDrain<'_> {
    /// Sends batches until the spool is drained or time runs out.
    ///
    /// A batch too large for a slow link would time out forever. So the first batch is minimal, and
    /// the size doubles after each success. After a timeout it starts again, with half of the
    /// failed batch as the limit.
    async fn run(&mut self) -> Result<(), DrainError> {
        let mut size = 1;
        let mut size_max = BATCH_MAX;

        loop {
            let cursor = self.cursor;
            let mut batch = self
                .with_spool(move |spool, drain_lock| spool.next(drain_lock, cursor, size_max))
                .await?;

            let has_timed_out = size == 1 && size_max < BATCH_MAX;
            let limit = if has_timed_out {
                1
            } else {
                size.max(min_batch_size(&batch))
            };
            batch.truncate(limit);
            if batch.is_empty() {
                return Ok(());
            }

            // The first batch is sent even after the deadline: it shows whether the store answers.
            let has_made_progress = self.summary.sent + self.summary.set_aside > 0;
            if has_made_progress && self.is_out_of_time() {
                self.summary.left = true;
                return Ok(());
            }

            let job_count = batch.len();
            match self.send_batch(batch).await {
                Ok(()) => size = (size * 2).min(size_max),
                Err(DrainError::Store(StoreError::Unreachable(_))) if job_count > 1 => {
                    size = 1;
                    size_max = job_count / 2;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn is_out_of_time(&self) -> bool {
        self.until.is_some_and(|until| monotonic() >= until)
    }

    async fn with_spool<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Spool, &SpoolDrainLock) -> Result<T, SpoolError> + Send + 'static,
    ) -> Result<T, SpoolError> {
        let drain_lock = Arc::clone(&self.drain_lock);
        run_blocking(self.spool, move |spool| work(spool, &drain_lock)).await
    }

    /// Sends a batch, and records the result in the spool, even if the store has failed.
    async fn send_batch(&mut self, batch: Vec<WaitingSpoolRow>) -> Result<(), DrainError> {
        let last_position = batch.last().map_or(0, |last| last.key.place());
        let mut result = SpoolBatchResult::default();
        let (keys, mut pending) = self.select_sendable(batch, &mut result);

        // Some jobs must not simply be sent twice. They are marked first, because this process may
        // crash after the store has taken them and before the spool records that.
        let rows_to_mark = rows_needing_mark(&keys, &pending).collect();
        self.set_may_be_stored(rows_to_mark, true).await?;
        let delivery = self.deliver(&keys, &mut pending, &mut result).await;

        let refused_keys = result.refused.iter().map(|(key, _)| key);
        let settled: HashSet<&SpoolRowKey> = result.done.iter().chain(refused_keys).collect();
        let is_batch_finished = delivery.is_ok()
            && keys
                .iter()
                .zip(&pending)
                .all(|(key, item)| settled.contains(key) || self.refusals.blocks(&item.job));
        if is_batch_finished {
            self.cursor = last_position;
        }

        let rows_not_taken = rows_needing_mark(&keys, &pending)
            .filter(|key| !settled.contains(key))
            .collect();
        self.set_may_be_stored(rows_not_taken, false).await?;

        let SpoolBatchResult { done, refused } = result;
        self.summary.sent += done.len() as u64;
        self.summary.set_aside += refused.len() as u64;
        self.with_spool(move |spool, drain_lock| spool.settle(drain_lock, &done, &refused))
            .await?;

        delivery.map_err(DrainError::Store)
    }

    /// Returns the keys and jobs of the rows to send. Adds damaged rows to `result` as refused.
    fn select_sendable(
        &self,
        batch: Vec<WaitingSpoolRow>,
        result: &mut SpoolBatchResult,
    ) -> (Vec<SpoolRowKey>, Vec<JobToSend>) {
        let mut keys = Vec::with_capacity(batch.len());
        let mut pending = Vec::with_capacity(batch.len());

        for row in batch {
            match row.job {
                // The job must not overtake the refused job of its queue.
                Ok(job) if self.refusals.blocks(&job) => {}
                Ok(job) => {
                    keys.push(row.key);
                    pending.push(JobToSend {
                        job,
                        may_be_stored: row.unsure,
                        later_sources: row.later,
                    });
                }
                Err(problem) => {
                    let reason = format!("its row is damaged: {problem}");
                    result.refused.push((row.key, reason));
                }
            }
        }
        (keys, pending)
    }

    /// Marks jobs that the store may have, or removes the mark.
    async fn set_may_be_stored(
        &self,
        keys: Vec<SpoolRowKey>,
        may_be_stored: bool,
    ) -> Result<(), SpoolError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.with_spool(move |spool, drain_lock| spool.unsure(drain_lock, &keys, may_be_stored))
            .await
    }

    /// Delivers a batch. If the store refuses it, one job may be the cause, so the jobs are then
    /// delivered one by one.
    async fn deliver(
        &mut self,
        keys: &[SpoolRowKey],
        pending: &mut [JobToSend],
        result: &mut SpoolBatchResult,
    ) -> Result<(), StoreError> {
        if pending.is_empty() {
            return Ok(());
        }

        match deliver(
            self.store,
            pending,
            ReplyDeadline::from_now(self.reply_timeout),
        )
        .await
        {
            Ok(replies) => {
                self.refusals.consecutive_count = 0;
                for ((key, item), reply) in keys.iter().zip(pending.iter()).zip(replies) {
                    record_reply(self.store, key.clone(), item, &reply, result).await;
                }
                Ok(())
            }
            Err(StoreError::Invalid(text)) if pending.len() == 1 => {
                let reason = text.trim_start_matches("job 0: ").to_owned();
                warn_refused(&pending[0].job, &reason);
                result.refused.push((keys[0].clone(), reason));
                Ok(())
            }
            Err(error @ StoreError::Refused { .. }) if pending.len() == 1 => {
                self.refusals.add(&pending[0].job.queue, error)
            }
            Err(StoreError::Invalid(_) | StoreError::Refused { .. }) => {
                self.deliver_one_by_one(keys, pending, result).await
            }
            Err(error) => Err(error),
        }
    }

    /// Delivers each job in its own call until time runs out, but at least the first.
    async fn deliver_one_by_one(
        &mut self,
        keys: &[SpoolRowKey],
        pending: &mut [JobToSend],
        result: &mut SpoolBatchResult,
    ) -> Result<(), StoreError> {
        for (index, (key, item)) in keys.iter().zip(pending).enumerate() {
            if index > 0 && self.is_out_of_time() {
                break;
            }
            if self.refusals.blocks(&item.job) {
                continue;
            }

            let key = std::slice::from_ref(key);
            let item = std::slice::from_mut(item);
            Box::pin(self.deliver(key, item, result)).await?;
        }
        Ok(())
    }
}

/// How many leading rows must be sent in one call. With fewer, a runner could start an overdue job
/// before a job with the same ordering key and an earlier due time has arrived.
fn min_batch_size(page: &[WaitingSpoolRow]) -> usize {
    let now_ms = wall_ms();
    let mut latest_due_ms_by_key = HashMap::new();
    let mut min_size = 0;

    for (index, row) in page.iter().enumerate() {
        let Ok(job) = &row.job else { continue };
        let (_, due_ms) = job.times(now_ms);
        let key = match job.key() {
            Some(ConcurrencyKey::Ordering(key)) if due_ms <= now_ms => key,
            _ => continue,
        };

        let latest_due_ms = latest_due_ms_by_key.entry((&job.queue, key)).or_insert(0);
        if due_ms < *latest_due_ms {
            min_size = index + 1;
        } else {
            *latest_due_ms = due_ms;
        }
    }
    min_size
}

/// The rows of jobs that the store cannot have yet, and that are unsafe to send twice because of their
/// `on_conflict`.
fn rows_needing_mark(
    keys: &[SpoolRowKey],
    pending: &[JobToSend],
) -> impl Iterator<Item = SpoolRowKey> {
    keys.iter()
        .zip(pending)
        .filter(|(_, item)| !item.may_be_stored && !item.job.on_conflict.drops_repeats())
        .map(|(key, _)| key.clone())
}

/// Adds a row to `result` as done or as refused, according to the store's answer for its job.
async fn record_reply(
    store: &dyn EnqueueStore,
    key: SpoolRowKey,
    item: &JobToSend,
    reply: &EnqueueReply,
    result: &mut SpoolBatchResult,
) {
    let job = &item.job;
    if reply.disposition != EnqueueDisposition::Conflict {
        let is_id_of_finished_job =
            reply.disposition == EnqueueDisposition::Kept && reply.state.is_finished();
        if is_id_of_finished_job && !item.may_be_stored {
            tracing::warn!(
                id = %reply.id, queue = %job.queue, state = %reply.state,
                "job from the spool not enqueued: a finished job still has its id"
            );
        }
        result.done.push(key);
        return;
    }

    let holder = store.find(&job.queue, &reply.id).await.ok().flatten();
    let may_have_been_rescheduled = item.may_be_stored
        && job.on_conflict == OnConflict::Reschedule
        && conflict::cause(job, holder.as_ref()).is_none();
    if may_have_been_rescheduled {
        // A reschedule leaves no mark on the job. Most likely it was done, and the job started when it was due.
        tracing::warn!(
            id = %reply.id, queue = %job.queue, state = %reply.state,
            "a reschedule from the spool may have been done: the reply was lost, and the job no longer waits"
        );
        result.done.push(key);
        return;
    }

    let reason = conflict::text(job, reply, holder.as_ref());
    warn_refused(job, &reason);
    result.refused.push((key, reason));
}

fn warn_refused(job: &NewJob, reason: &str) {
    let id = job.id.as_ref().map(ToString::to_string).unwrap_or_default();
    tracing::warn!(
        id, queue = %job.queue, why = reason,
        "the store refused a job from the spool: hourhand spool list shows it"
    );
}
