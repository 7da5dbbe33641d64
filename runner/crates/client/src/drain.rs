//! Draining the spool: its jobs go to the store in order, batch by batch.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::job::{Key, NewJob, OnConflict};
use hourhand_core::names::Name;
use hourhand_sqlite::spool::{Drainer, RowKey, Spool, SpoolError, Waiting};
use hourhand_store::{BATCH_MAX, Disposition, Enqueued, StoreError};

use super::deliver::{EnqueueStore, PendingJob, ReplyTime, deliver};
use super::{blocking, conflict};

/// How long a store may take for a batch when no caller waits.
pub(super) const REPLY_MAX: Duration = Duration::from_secs(5);

/// What a drain did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Drained {
    /// Jobs that the store has.
    pub sent: u64,
    /// Jobs that it refused for good. They stay in the spool, apart from the waiting ones.
    pub set_aside: u64,
    /// Whether time ran out before all were sent.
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

/// After refusals for this many queues in a row, the store is taken to refuse all jobs.
const REFUSED_MAX: usize = 100;

/// Sends the jobs in the spool to the store, until `until` if there is one. The store has `reply_max` for each batch.
///
/// A job that the store refuses for now, as for a queue whose key holds foreign data, keeps its place and blocks no
/// other job. Once a person has repaired the store, the next drain sends it. The last such refusal is returned too.
pub(super) async fn drain(
    store: &dyn EnqueueStore,
    spool: &Spool,
    until: Option<Monotonic>,
    reply_max: Duration,
    foreign: bool,
) -> Result<(Drained, Option<StoreError>), DrainError> {
    if !spool.exists() {
        return Ok((Drained::default(), None));
    }
    let address = store.address();
    let of = address.clone();
    let drainer = blocking(spool, move |spool| match foreign {
        true => spool.drainer_of_all(&of),
        false => spool.drainer(&of),
    });
    let drainer = Arc::new(drainer.await?.ok_or(DrainError::Busy)?);
    let (drained, refusals) = (Drained::default(), Refusals::default());
    let mut drain = Drain {
        store,
        spool,
        drainer,
        until,
        reply_max,
        drained,
        refusals,
    };
    drain.run().await?;
    if drain.drained.sent > 0 {
        // The store answers again: forget its earlier failures.
        blocking(spool, move |spool| spool.answered(&address)).await?;
    }
    Ok((drain.drained, drain.refusals.why))
}

/// A drain in progress.
struct Drain<'a> {
    store: &'a dyn EnqueueStore,
    spool: &'a Spool,
    /// The right to drain.
    drainer: Arc<Drainer>,
    until: Option<Monotonic>,
    reply_max: Duration,
    drained: Drained,
    refusals: Refusals,
}

/// Queues whose jobs keep their place, because the store refuses one of them for now.
#[derive(Default)]
struct Refusals {
    /// The place up to which jobs are sent or skipped.
    after: u64,
    queues: HashSet<Name>,
    /// How many queues were added since the store last took a job.
    in_a_row: usize,
    why: Option<StoreError>,
}

impl Refusals {
    /// Adds a queue. Returns the error when the store seems to refuse every job.
    fn add(&mut self, queue: &Name, error: StoreError) -> Result<(), StoreError> {
        self.in_a_row += 1;
        if error.is_locked_out() || self.in_a_row >= REFUSED_MAX {
            return Err(error);
        }
        self.queues.insert(queue.clone());
        self.why = Some(error);
        Ok(())
    }
}

/// The rows of a batch that are done, and those that the store refused, with the reason.
#[derive(Default)]
struct BatchResult {
    done: Vec<RowKey>,
    refused: Vec<(RowKey, String)>,
}

impl Drain<'_> {
    /// Sends batch after batch. A batch too large for a slow link would time out forever. So the first is minimal, and the
    /// size doubles after each success. After a timeout it starts again, with half of that batch as the limit.
    async fn run(&mut self) -> Result<(), DrainError> {
        let (mut size, mut size_max) = (1, BATCH_MAX);
        loop {
            let after = self.refusals.after;
            let mut batch = self
                .on_spool(move |spool, drainer| spool.next(drainer, after, size_max))
                .await?;
            let has_timed_out = size == 1 && size_max < BATCH_MAX;
            batch.truncate(if has_timed_out {
                1
            } else {
                size.max(inseparable(&batch))
            });
            if batch.is_empty() {
                return Ok(());
            }
            // The first batch goes out in any case: it shows whether the store answers.
            if self.drained.sent + self.drained.set_aside > 0 && self.is_over() {
                self.drained.left = true;
                return Ok(());
            }
            let jobs = batch.len();
            match self.send(batch).await? {
                Ok(()) => size = (size * 2).min(size_max),
                Err(StoreError::Unreachable(_)) if jobs > 1 => (size, size_max) = (1, jobs / 2),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| monotonic() >= until)
    }

    async fn on_spool<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Spool, &Drainer) -> Result<T, SpoolError> + Send + 'static,
    ) -> Result<T, SpoolError> {
        let drainer = Arc::clone(&self.drainer);
        blocking(self.spool, move |spool| work(spool, &drainer)).await
    }

    /// Sends a batch, and records the result in the spool.
    async fn send(&mut self, batch: Vec<Waiting>) -> Result<Result<(), StoreError>, SpoolError> {
        let mut result = BatchResult::default();
        let (mut keys, mut pending) = (
            Vec::with_capacity(batch.len()),
            Vec::with_capacity(batch.len()),
        );
        let last = batch.last().map_or(0, |last| last.key.place());
        for Waiting {
            key,
            job,
            unsure,
            later,
        } in batch
        {
            match job {
                // An earlier job of its queue is refused: the order stays.
                Ok(job) if self.refusals.queues.contains(&job.queue) => {}
                Ok(job) => {
                    keys.push(key);
                    pending.push(PendingJob { job, unsure, later });
                }
                Err(problem) => result
                    .refused
                    .push((key, format!("its row is damaged: {problem}"))),
            }
        }
        // Some jobs must not simply be sent twice. They are marked first, as this process may crash after the store has
        // taken them and before the spool knows.
        self.mark(unmarked(&keys, &pending).collect(), true).await?;
        let sent = self.deliver(&keys, &mut pending, &mut result).await;
        let refused = result.refused.iter().map(|(key, _)| key);
        let settled: HashSet<&RowKey> = result.done.iter().chain(refused).collect();
        let is_refused = |item: &PendingJob| self.refusals.queues.contains(&item.job.queue);
        let mut both = keys.iter().zip(&pending);
        if sent.is_ok() && both.all(|(key, item)| settled.contains(key) || is_refused(item)) {
            self.refusals.after = last;
        }
        let not_taken = unmarked(&keys, &pending)
            .filter(|key| !settled.contains(key))
            .collect();
        self.mark(not_taken, false).await?;
        self.drained.sent += result.done.len() as u64;
        self.drained.set_aside += result.refused.len() as u64;
        let BatchResult { done, refused } = result;
        self.on_spool(move |spool, drainer| spool.settle(drainer, &done, &refused))
            .await?;
        Ok(sent)
    }

    /// Marks jobs that the store may have, or removes the mark.
    async fn mark(&self, keys: Vec<RowKey>, unsure: bool) -> Result<(), SpoolError> {
        if keys.is_empty() {
            return Ok(());
        }
        self.on_spool(move |spool, drainer| spool.unsure(drainer, &keys, unsure))
            .await
    }

    /// Delivers a batch. If the store refuses it, maybe because of a single job, its jobs go one by one while there is
    /// time.
    async fn deliver(
        &mut self,
        keys: &[RowKey],
        pending: &mut [PendingJob],
        result: &mut BatchResult,
    ) -> Result<(), StoreError> {
        if pending.is_empty() {
            return Ok(());
        }
        match deliver(self.store, pending, ReplyTime::of(self.reply_max)).await {
            Ok(answers) => {
                self.refusals.in_a_row = 0;
                for ((key, item), answer) in keys.iter().zip(pending.iter()).zip(answers) {
                    settle(self.store, key.clone(), item, &answer, result).await;
                }
                Ok(())
            }
            Err(StoreError::Invalid(text)) if pending.len() == 1 => {
                let why = text.trim_start_matches("job 0: ").to_owned();
                warn_refused(&pending[0].job, &why);
                result.refused.push((keys[0].clone(), why));
                Ok(())
            }
            Err(error @ StoreError::Refused(_)) if pending.len() == 1 => {
                self.refusals.add(&pending[0].job.queue, error)
            }
            Err(StoreError::Invalid(_) | StoreError::Refused(_)) => {
                for (at, (key, item)) in keys.iter().zip(pending).enumerate() {
                    if at > 0 && self.is_over() {
                        break;
                    }
                    if !self.refusals.queues.contains(&item.job.queue) {
                        let (key, item) = (std::slice::from_ref(key), std::slice::from_mut(item));
                        Box::pin(self.deliver(key, item, result)).await?;
                    }
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

/// How many rows must go in one call, or a runner would start an overdue job before an earlier due one of its key arrives.
fn inseparable(page: &[Waiting]) -> usize {
    let (now_ms, mut latest, mut rows) = (wall_ms(), HashMap::new(), 0);
    for (at, row) in page.iter().enumerate() {
        let Ok(job) = &row.job else { continue };
        let due_ms = job.times(now_ms).1;
        let Some(Key::Ordering(key)) = job.key().filter(|_| due_ms <= now_ms) else {
            continue;
        };
        match latest.entry((&job.queue, key)).or_insert(0) {
            latest_ms if due_ms < *latest_ms => rows = at + 1,
            latest_ms => *latest_ms = due_ms,
        }
    }
    rows
}

/// The rows of jobs with another `on_conflict` than `keep` that the store cannot have yet.
fn unmarked(keys: &[RowKey], pending: &[PendingJob]) -> impl Iterator<Item = RowKey> {
    let both = keys.iter().zip(pending);
    both.filter(|(_, item)| !item.unsure && item.job.on_conflict != OnConflict::Keep)
        .map(|(key, _)| key.clone())
}

async fn settle(
    store: &dyn EnqueueStore,
    key: RowKey,
    item: &PendingJob,
    answer: &Enqueued,
    result: &mut BatchResult,
) {
    let PendingJob { job, unsure, .. } = item;
    if answer.disposition != Disposition::Conflict {
        if answer.disposition == Disposition::Kept && answer.state.is_finished() && !unsure {
            tracing::warn!(
                id = %answer.id, queue = %job.queue, state = %answer.state,
                "job from the spool not enqueued: a finished job still has its id"
            );
        }
        result.done.push(key);
        return;
    }
    let holder = store.find(&job.queue, &answer.id).await.ok().flatten();
    if *unsure
        && job.on_conflict == OnConflict::Reschedule
        && conflict::cause(job, holder.as_ref()).is_none()
    {
        // A reschedule leaves no mark on the job. Most likely it was done, and the job started when it was due.
        tracing::warn!(
            id = %answer.id, queue = %job.queue, state = %answer.state,
            "a reschedule from the spool may have been done: the reply was lost, and the job no longer waits"
        );
        result.done.push(key);
        return;
    }
    let why = conflict::text(job, answer, holder.as_ref());
    warn_refused(job, &why);
    result.refused.push((key, why));
}

fn warn_refused(job: &NewJob, why: &str) {
    let id = job.id.as_ref().map(ToString::to_string).unwrap_or_default();
    tracing::warn!(
        id, queue = %job.queue, why,
        "the store refused a job from the spool: hourhand spool list shows it"
    );
}
