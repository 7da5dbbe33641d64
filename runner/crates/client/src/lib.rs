//! The client that enqueues jobs, with a spool on this machine for outages. Programs use it as `hourhand::client`.
//!
//! A spooled job's age travels with it, measured on this machine, and the store subtracts that from its own time: no two clocks are compared.
//! Only calls of clients count failures. A runner that is cut off must not keep the clients beside it from a store that they reach.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::job::{NewJob, facts};
use hourhand_core::names::JobId;
use hourhand_core::steps::event;
pub use hourhand_sqlite::spool::{
    Spool, SpoolDeleted, SpoolEntry, SpoolError, SpoolOptions, SpoolRest,
};
use hourhand_store::checks::check_batch;
use hourhand_store::{Disposition, Enqueued, Store, StoreError};
use parking_lot::RwLock;

use self::deliver::{EnqueueStore, ReplyTime, deliver, pending};

pub mod conflict;
mod deliver;
mod drain;
#[cfg(test)]
mod fake;
pub mod prefetched;
mod prepare;
#[cfg(test)]
mod tests;

pub use self::drain::{DrainError, Drained};

/// How long a store may be silent before a job goes to the spool. A reply may take longer while data keeps arriving.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The pause between two attempts within that time.
const TRY_EVERY: Duration = Duration::from_millis(50);
/// How long a call drains the spool before its own jobs join the end of it.
const DRAIN_FOR: Duration = Duration::from_secs(1);

/// Enqueues jobs in a store, or in a spool if it has one and the store is unavailable.
pub struct Client {
    store: Arc<dyn EnqueueStore>,
    spool: RwLock<Option<Spool>>,
}

/// Where a job is now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Accepted {
    /// In the store.
    Stored(Enqueued),
    /// In the spool.
    Spooled(Spooled),
}

/// A job that waits in the spool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spooled {
    /// The id that it has from now on.
    pub id: JobId,
    /// Its place among the jobs that wait for the same store: 1 is the next.
    pub position: u64,
    /// When it is due by this machine's wall clock, in milliseconds since 1970.
    pub due_ms: u64,
    /// Why it is there.
    pub why: Arc<str>,
}

/// Why the jobs of a call were not enqueued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnqueueError {
    /// The store failed. [`StoreError::Unreachable`] and [`StoreError::Unreplicated`] leave open whether the store has
    /// the jobs; after other errors neither the store nor the spool has them.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The spool cannot be used, and the store was not asked.
    #[error("{0}")]
    Spool(#[from] SpoolError),
    /// The store was unavailable, and the spool failed too. With `unsure` the store may have the jobs.
    #[error("{why}, and {spool}")]
    Neither {
        /// Why they went to the spool.
        why: Arc<str>,
        /// Why the spool failed.
        spool: SpoolError,
        /// Whether the store may have them.
        unsure: bool,
    },
}

impl EnqueueError {
    /// Whether the store may have the jobs.
    pub fn is_unsure(&self) -> bool {
        match self {
            Self::Store(error) => error.is_unsure(),
            Self::Neither { unsure, .. } => *unsure,
            Self::Spool(_) => false,
        }
    }
}

/// Why jobs go to the spool.
struct SpoolReason {
    why: Arc<str>,
    /// Whether the store may have the jobs.
    unsure: bool,
    /// Whether the store was asked and did not take them.
    failed: bool,
}

impl SpoolReason {
    /// The store was not asked.
    fn not_asked(why: &str) -> Self {
        Self {
            why: why.into(),
            unsure: false,
            failed: false,
        }
    }

    /// The store was asked, and failed.
    fn unavailable(error: &StoreError, unsure: bool) -> Self {
        let text = error.text();
        Self {
            why: format!("the store is unavailable ({text})").into(),
            unsure,
            failed: true,
        }
    }
}

impl Client {
    /// A client without a spool: errors of the store go to the caller.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self::at(Arc::new(store))
    }

    fn at(store: Arc<dyn EnqueueStore>) -> Self {
        Self {
            store,
            spool: RwLock::new(None),
        }
    }

    /// Uses another spool, or none, from the next call on. Jobs in the old one stay there until it is drained.
    pub fn set_spool(&self, spool: Option<Spool>) {
        *self.spool.write() = spool;
    }

    pub fn spool(&self) -> Option<Spool> {
        self.spool.read().clone()
    }

    /// Enqueues up to [`BATCH_MAX`](hourhand_store::BATCH_MAX) jobs, all or none, and returns an answer for each, in
    /// order.
    ///
    /// With a spool, jobs without an id get one, and the store has [`ANSWER_WITHIN`] to answer. After five failed calls
    /// in a row it is not asked for 30 s. Jobs that wait in the spool are sent first, for a second at most; if some are
    /// left, the new jobs join the spool behind them.
    ///
    /// # Errors
    /// When neither the store nor the spool has taken them.
    pub async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Accepted>, EnqueueError> {
        let mut accepted = Cow::Borrowed(jobs);
        for (index, job) in jobs.iter().enumerate() {
            // Most calls have no hidden key, and need no copy.
            let checked = match job.meta.iter().any(|(key, _)| facts::is_hidden(key)) {
                true => facts::accept_given(&mut accepted.to_mut()[index].meta, &[]),
                false => facts::check_given(&job.meta, &[]),
            };
            let invalid = |error| StoreError::Invalid(format!("job {index}: {error}"));
            checked.map_err(invalid)?;
            if job.meta.iter().any(|(key, _)| {
                [facts::META_TO, facts::META_EVENT, facts::META_EVENT_ID].contains(&key.as_str())
            }) {
                accepted.to_mut()[index] =
                    event::from_meta(accepted[index].clone()).map_err(invalid)?;
            }
        }
        self.enqueue_checked(&accepted).await
    }

    /// The same for jobs whose metadata was checked before Hourhand added its own.
    pub async fn enqueue_checked(&self, jobs: &[NewJob]) -> Result<Vec<Accepted>, EnqueueError> {
        let Some(spool) = self.spool() else {
            return Ok(stored(self.store.enqueue(jobs).await?));
        };
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        check_batch(jobs)?;
        let made: Vec<bool> = jobs.iter().map(|job| job.id.is_none()).collect();
        let jobs = prepare::with_ids(jobs)?;
        match self.send(&spool, &jobs).await? {
            Ok(mut answers) => {
                // The store has an id that was made here from an earlier attempt of this call.
                for answer in answers
                    .iter_mut()
                    .zip(made)
                    .filter_map(|(answer, made)| made.then_some(answer))
                {
                    answer.disposition = Disposition::Created;
                }
                Ok(stored(answers))
            }
            Err(reason) => self.append_to_spool(spool, jobs, reason).await,
        }
    }

    /// Sends the jobs to the store, after those in the spool. Returns the reason if they must go to the spool.
    async fn send(
        &self,
        spool: &Spool,
        jobs: &[NewJob],
    ) -> Result<Result<Vec<Enqueued>, SpoolReason>, EnqueueError> {
        let address = self.store.address();
        let outlook = blocking(spool, move |spool| spool.outlook(&address)).await?;
        if outlook.resting {
            return Ok(Err(SpoolReason::not_asked(
                "the store is unavailable (it failed five times in a row and is not asked for 30 s)",
            )));
        }
        if outlook.waiting
            && let Some(reason) = self.drain_before(spool).await?
        {
            return Ok(Err(reason));
        }
        let sent = self.send_with_retries(jobs).await?;
        if sent.is_ok() && outlook.failures > 0 {
            let address = self.store.address();
            // The jobs are stored, so a failure here does not fail the call.
            let _ = blocking(spool, move |spool| spool.answered(&address)).await;
        }
        Ok(sent)
    }

    /// Drains the spool for [`DRAIN_FOR`]. Returns the reason if new jobs must join the spool.
    async fn drain_before(&self, spool: &Spool) -> Result<Option<SpoolReason>, EnqueueError> {
        let until = monotonic() + DRAIN_FOR;
        loop {
            match drain::drain(&*self.store, spool, Some(until), ANSWER_WITHIN, false).await {
                Ok((drained, _)) if drained.left => {
                    return Ok(Some(SpoolReason::not_asked(
                        "jobs before it still wait in the spool",
                    )));
                }
                Ok(_) => return Ok(None),
                Err(DrainError::Busy) => {
                    return Ok(Some(SpoolReason::not_asked(
                        "another process is draining the jobs before it",
                    )));
                }
                Err(DrainError::Store(error)) if !error.is_passing() => return Err(error.into()),
                Err(DrainError::Store(error)) if is_over(&error, until) => {
                    return Ok(Some(SpoolReason::unavailable(&error, false)));
                }
                Err(DrainError::Store(_)) => tokio::time::sleep(TRY_EVERY).await,
                Err(DrainError::Spool(error)) => return Err(error.into()),
            }
        }
    }

    /// Repeats the call until the store answers or time runs out.
    async fn send_with_retries(
        &self,
        jobs: &[NewJob],
    ) -> Result<Result<Vec<Enqueued>, SpoolReason>, StoreError> {
        let until = monotonic() + ANSWER_WITHIN;
        let mut pending = pending(jobs);
        loop {
            match deliver(
                &*self.store,
                &mut pending,
                ReplyTime {
                    until,
                    silence: ANSWER_WITHIN,
                },
            )
            .await
            {
                Ok(answers) => return Ok(Ok(answers)),
                Err(error) if !error.is_passing() && pending.iter().any(|item| item.unsure) => {
                    return Err(error.after_lost_reply());
                }
                Err(error) if !error.is_passing() => return Err(error),
                Err(error) if is_over(&error, until) => {
                    return Ok(Err(SpoolReason::unavailable(
                        &error,
                        pending.iter().any(|item| item.unsure),
                    )));
                }
                Err(_) => tokio::time::sleep(TRY_EVERY).await,
            }
        }
    }

    async fn append_to_spool(
        &self,
        spool: Spool,
        jobs: Vec<NewJob>,
        reason: SpoolReason,
    ) -> Result<Vec<Accepted>, EnqueueError> {
        let SpoolReason {
            why,
            unsure,
            failed,
        } = reason;
        let (address, batch) = (self.store.address(), jobs.clone());
        let put = blocking(&spool, move |spool| {
            spool.append(&address, &batch, unsure, failed)
        })
        .await;
        let waiting = put.map_err(|spool| EnqueueError::Neither {
            why: Arc::clone(&why),
            spool,
            unsure,
        })?;
        let now_ms = wall_ms();
        let first = (waiting + 1).saturating_sub(jobs.len() as u64);
        Ok(jobs
            .into_iter()
            .zip(first..)
            .filter_map(|(job, position)| {
                let due_ms = job.times(now_ms).1;
                Some(Accepted::Spooled(Spooled {
                    id: job.id?,
                    position,
                    due_ms,
                    why: Arc::clone(&why),
                }))
            })
            .collect())
    }

    /// Sends the jobs in the spool to the store, in order, until `until` if there is one. With `foreign`, jobs for
    /// stores with other addresses go to this one too: use it when the address of the store has changed.
    ///
    /// # Errors
    /// When another process is draining, the store is unavailable or refuses some jobs for now, or the spool cannot be
    /// used. Jobs that were not sent are still in the spool.
    pub async fn drain(
        &self,
        until: Option<Monotonic>,
        foreign: bool,
    ) -> Result<Drained, DrainError> {
        match self.drain_with_refusal(until, foreign).await? {
            (_, Some(refused)) => Err(refused.into()),
            (drained, None) => Ok(drained),
        }
    }

    /// The same, but a store that refuses some jobs for now is no error: the refusal is returned beside the result.
    pub async fn drain_with_refusal(
        &self,
        until: Option<Monotonic>,
        foreign: bool,
    ) -> Result<(Drained, Option<StoreError>), DrainError> {
        match self.spool() {
            Some(spool) => {
                drain::drain(&*self.store, &spool, until, drain::REPLY_MAX, foreign).await
            }
            None => Ok((Drained::default(), None)),
        }
    }
}

/// Whether another attempt before `until` is useless.
fn is_over(error: &StoreError, until: Monotonic) -> bool {
    matches!(error, StoreError::Full(_)) || monotonic() + TRY_EVERY >= until
}

fn stored(answers: Vec<Enqueued>) -> Vec<Accepted> {
    answers.into_iter().map(Accepted::Stored).collect()
}

/// Works on the spool's file in a thread that may wait for the disk.
async fn blocking<T: Send + 'static>(
    spool: &Spool,
    work: impl FnOnce(&Spool) -> Result<T, SpoolError> + Send + 'static,
) -> Result<T, SpoolError> {
    let spool = spool.clone();
    tokio::task::spawn_blocking(move || work(&spool))
        .await
        .unwrap_or_else(|error| {
            Err(SpoolError::Busy(format!(
                "the work on it was given up: {error}"
            )))
        })
}
