//! The client that enqueues jobs, with a spool on this machine for outages. Programs use it as `hourhand::client`.
//!
//! A spooled job is sent with its age, as measured on this machine. The store subtracts the age from
//! its own time, so no two clocks are compared.
//!
//! Only a client's calls count as failures of the store. Otherwise a runner that is cut off would
//! keep the clients on its machine from a store that they can reach.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::job::{NewJob, facts};
use hourhand_core::names::JobId;
use hourhand_core::steps::event;
pub use hourhand_sqlite::spool::{
    Spool, SpoolCounts, SpoolDeleteOutcome, SpoolEntry, SpoolError, SpoolOptions,
};
use hourhand_store::checks::check_batch;
use hourhand_store::records::aliases::KindAliasCache;
use hourhand_store::{EnqueueDisposition, EnqueueReply, Store, StoreError};
use parking_lot::RwLock;

use self::deliver::{EnqueueStore, ReplyDeadline, StoreWithAliases, deliver, prepare_first_send};
use self::drain::SpoolDrainScope;

pub mod conflict;
mod deliver;
mod drain;
#[cfg(test)]
mod fake;
pub mod prefetched;
mod prepare;
#[cfg(test)]
mod tests;

pub use self::drain::{DrainError, SpoolDrainSummary};

/// How long a store may be silent before a job goes to the spool. A reply may take longer while data keeps arriving.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The pause between two attempts within that time.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a call drains the spool before its own jobs join the end of it.
const DRAIN_TIME_LIMIT: Duration = Duration::from_secs(1);

/// Enqueues jobs in a store, or in a spool if it has one and the store is unavailable.
pub struct Client {
    store: Arc<dyn EnqueueStore>,
    spool: RwLock<Option<Spool>>,
}

/// A job that the store or the spool has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcceptedJob {
    /// In the store.
    Stored(EnqueueReply),
    /// In the spool.
    Spooled(SpooledJob),
}

/// A job that waits in the spool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpooledJob {
    /// The job's id, which it keeps in the store.
    pub id: JobId,
    /// The job's position among those that wait for the same store. 1 is the next.
    pub position: u64,
    /// The due time by this machine's wall clock, in milliseconds since 1970.
    pub due_ms: u64,
    /// The reason why the job went to the spool instead of the store.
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
        /// The reason why the jobs went to the spool.
        why: Arc<str>,
        /// Why the spool failed.
        spool: SpoolError,
        /// Whether the store may have the jobs, for example because its reply was lost.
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

/// The result of sending jobs to the store, for a client that has a spool.
enum StoreSendOutcome {
    Stored(Vec<EnqueueReply>),
    MustSpool(SpoolReason),
}

/// Why jobs go to the spool.
struct SpoolReason {
    message: Arc<str>,
    /// Whether the store may have the jobs.
    may_be_stored: bool,
    /// Whether the store was asked and did not take them.
    store_failed: bool,
}

impl SpoolReason {
    /// The store was not asked.
    fn not_asked(message: &str) -> Self {
        Self {
            message: message.into(),
            may_be_stored: false,
            store_failed: false,
        }
    }

    /// The store was asked, and failed.
    fn unavailable(error: &StoreError, may_be_stored: bool) -> Self {
        let text = error.text();
        Self {
            message: format!("the store is unavailable ({text})").into(),
            may_be_stored,
            store_failed: true,
        }
    }
}

impl Client {
    /// A client without a spool: errors of the store go to the caller.
    pub fn new(store: Arc<dyn Store>) -> Self {
        let aliases = KindAliasCache::default();
        Self::from_enqueue_store(Arc::new(StoreWithAliases { store, aliases }))
    }

    fn from_enqueue_store(store: Arc<dyn EnqueueStore>) -> Self {
        Self {
            store,
            spool: RwLock::new(None),
        }
    }

    /// Uses another spool, or none, from the next call on. Jobs in the old one stay there until it is drained.
    pub fn set_spool(&self, spool: Option<Spool>) {
        *self.spool.write() = spool;
    }

    /// The spool that the client uses, if any.
    #[doc(hidden)]
    pub fn spool(&self) -> Option<Spool> {
        self.spool.read().clone()
    }

    /// The aliases of renamed kinds.
    #[doc(hidden)]
    pub async fn aliases(&self) -> Result<KindAliases, StoreError> {
        self.store.aliases().await
    }

    /// The aliases that the last call has used.
    #[doc(hidden)]
    pub fn last_aliases(&self) -> KindAliases {
        self.store.last_aliases()
    }

    /// Gives jobs that have just been enqueued the kinds and queues under which the store has them.
    #[doc(hidden)]
    pub fn use_stored_names(&self, jobs: &mut [NewJob]) {
        let aliases = self.store.last_aliases();
        for job in jobs {
            aliases.apply_to_job(job);
        }
    }

    /// Enqueues up to [`BATCH_MAX`](hourhand_store::BATCH_MAX) jobs, all or none, and returns an answer for each, in
    /// order. A job of a renamed kind is stored under the kind's alias.
    ///
    /// With a spool, jobs without an id get one, and the store has [`ANSWER_WITHIN`] to answer. After five failed calls
    /// in a row it is not asked for 30 s. Jobs that wait in the spool are sent first, for a second at most; if some are
    /// left, the new jobs join the spool behind them.
    ///
    /// # Errors
    /// When neither the store nor the spool has taken them.
    pub async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<AcceptedJob>, EnqueueError> {
        let jobs = check_caller_metadata(jobs)?;
        self.enqueue_checked(&jobs).await
    }

    /// Like [`enqueue`](Self::enqueue), for jobs whose metadata was checked before Hourhand added
    /// its own.
    #[doc(hidden)]
    pub async fn enqueue_checked(&self, jobs: &[NewJob]) -> Result<Vec<AcceptedJob>, EnqueueError> {
        let Some(spool) = self.spool() else {
            let aliases = self.store.aliases().await?;
            let replies = self.store.enqueue(&with_aliases(jobs, &aliases)).await?;
            return Ok(accepted_by_store(replies));
        };
        if jobs.is_empty() {
            return Ok(Vec::new());
        }

        check_batch(jobs)?;
        let prepared = prepare::with_ids(jobs)?;
        let mut replies = match self.send(&spool, &prepared).await? {
            StoreSendOutcome::Stored(replies) => replies,
            StoreSendOutcome::MustSpool(reason) => {
                return self.append_to_spool(spool, prepared, reason).await;
            }
        };

        // If the store had a generated id already, an earlier attempt of this call created the job.
        for (reply, job) in replies.iter_mut().zip(jobs) {
            if job.id.is_none() {
                reply.disposition = EnqueueDisposition::Created;
            }
        }
        Ok(accepted_by_store(replies))
    }

    /// Sends the jobs to the store, after those that wait in the spool.
    async fn send(&self, spool: &Spool, jobs: &[NewJob]) -> Result<StoreSendOutcome, EnqueueError> {
        let address = self.store.address();
        let outlook = run_blocking(spool, move |spool| spool.outlook(&address)).await?;
        if outlook.resting {
            return Ok(StoreSendOutcome::MustSpool(SpoolReason::not_asked(
                "the store is unavailable (it failed five times in a row and is not asked for 30 s)",
            )));
        }
        if outlook.waiting
            && let Some(reason) = self.drain_earlier_jobs(spool).await?
        {
            return Ok(StoreSendOutcome::MustSpool(reason));
        }

        let outcome = self.send_with_retries(jobs).await?;
        if matches!(outcome, StoreSendOutcome::Stored(_)) && outlook.failures > 0 {
            let address = self.store.address();
            // The jobs are stored, so a failure here does not fail the call.
            let _ = run_blocking(spool, move |spool| spool.answered(&address)).await;
        }
        Ok(outcome)
    }

    /// Drains the spool for [`DRAIN_TIME_LIMIT`]. Returns the reason if new jobs must join the spool.
    async fn drain_earlier_jobs(&self, spool: &Spool) -> Result<Option<SpoolReason>, EnqueueError> {
        let until = monotonic() + DRAIN_TIME_LIMIT;
        let scope = SpoolDrainScope::ThisStore;

        let reason = loop {
            match drain::drain(&*self.store, spool, Some(until), ANSWER_WITHIN, scope).await {
                Ok((drained, _)) if drained.left => {
                    break SpoolReason::not_asked("jobs before it still wait in the spool");
                }
                Ok(_) => return Ok(None),
                Err(DrainError::Busy) => {
                    break SpoolReason::not_asked("another process is draining the jobs before it");
                }
                Err(DrainError::Store(error)) if !error.is_passing() => return Err(error.into()),
                Err(DrainError::Store(error)) if should_stop_retrying(&error, until) => {
                    // The new jobs have not been sent.
                    let may_be_stored = false;
                    break SpoolReason::unavailable(&error, may_be_stored);
                }
                Err(DrainError::Store(_)) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(DrainError::Spool(error)) => return Err(error.into()),
            }
        };
        Ok(Some(reason))
    }

    /// Repeats the call until the store answers or time runs out.
    async fn send_with_retries(&self, jobs: &[NewJob]) -> Result<StoreSendOutcome, StoreError> {
        let deadline = ReplyDeadline::from_now(ANSWER_WITHIN);
        let mut pending = prepare_first_send(jobs);

        loop {
            let error = match deliver(&*self.store, &mut pending, deadline).await {
                Ok(replies) => return Ok(StoreSendOutcome::Stored(replies)),
                Err(error) => error,
            };

            let may_be_stored = pending.iter().any(|item| item.may_be_stored);
            if !error.is_passing() {
                return if may_be_stored {
                    Err(error.after_lost_reply())
                } else {
                    Err(error)
                };
            }
            if should_stop_retrying(&error, deadline.until) {
                let reason = SpoolReason::unavailable(&error, may_be_stored);
                return Ok(StoreSendOutcome::MustSpool(reason));
            }

            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn append_to_spool(
        &self,
        spool: Spool,
        jobs: Vec<NewJob>,
        reason: SpoolReason,
    ) -> Result<Vec<AcceptedJob>, EnqueueError> {
        let address = self.store.address();
        let batch = jobs.clone();
        let append = run_blocking(&spool, move |spool| {
            spool.append(&address, &batch, reason.may_be_stored, reason.store_failed)
        });
        let waiting_count = append.await.map_err(|error| EnqueueError::Neither {
            why: Arc::clone(&reason.message),
            spool: error,
            unsure: reason.may_be_stored,
        })?;

        let now_ms = wall_ms();
        let first_position = (waiting_count + 1).saturating_sub(jobs.len() as u64);
        let mut accepted = Vec::with_capacity(jobs.len());
        for (job, position) in jobs.into_iter().zip(first_position..) {
            let (_, due_ms) = job.times(now_ms);
            let Some(id) = job.id else { continue };
            accepted.push(AcceptedJob::Spooled(SpooledJob {
                id,
                position,
                due_ms,
                why: Arc::clone(&reason.message),
            }));
        }
        Ok(accepted)
    }

    /// Sends the jobs in the spool to the store, in order, until `until` if there is one. With `foreign`, jobs for
    /// stores with other addresses go to this one too: use it when the address of the store has changed.
    ///
    /// # Errors
    /// When another process is draining, the store is unavailable or refuses some jobs for now, or the spool cannot be
    /// used. Jobs that were not sent are still in the spool.
    #[doc(hidden)]
    pub async fn drain(
        &self,
        until: Option<Monotonic>,
        foreign: bool,
    ) -> Result<SpoolDrainSummary, DrainError> {
        match self.drain_with_refusal(until, foreign).await? {
            (_, Some(refused)) => Err(refused.into()),
            (drained, None) => Ok(drained),
        }
    }

    /// Like [`drain`](Self::drain), but a temporary refusal of some jobs is no error. It is
    /// returned with the counts.
    #[doc(hidden)]
    pub async fn drain_with_refusal(
        &self,
        until: Option<Monotonic>,
        foreign: bool,
    ) -> Result<(SpoolDrainSummary, Option<StoreError>), DrainError> {
        let Some(spool) = self.spool() else {
            return Ok((SpoolDrainSummary::default(), None));
        };

        let scope = if foreign {
            SpoolDrainScope::AllStores
        } else {
            SpoolDrainScope::ThisStore
        };
        drain::drain(
            &*self.store,
            &spool,
            until,
            drain::BATCH_REPLY_TIMEOUT,
            scope,
        )
        .await
    }
}

/// Checks the metadata that a caller has set, drops hidden keys, and converts jobs with an event's
/// metadata to events. Most calls need neither change, and then the jobs are not copied.
fn check_caller_metadata(jobs: &[NewJob]) -> Result<Cow<'_, [NewJob]>, StoreError> {
    const EVENT_KEYS: [&str; 3] = [facts::META_TO, facts::META_EVENT, facts::META_EVENT_ID];

    let mut checked = Cow::Borrowed(jobs);
    for (index, job) in jobs.iter().enumerate() {
        let invalid = |error| StoreError::Invalid(format!("job {index}: {error}"));

        let has_hidden_key = job.meta.iter().any(|(key, _)| facts::is_hidden(key));
        if has_hidden_key {
            facts::accept_given(&mut checked.to_mut()[index].meta, &[]).map_err(invalid)?;
        } else {
            facts::check_given(&job.meta, &[]).map_err(invalid)?;
        }

        let is_event = job
            .meta
            .iter()
            .any(|(key, _)| EVENT_KEYS.contains(&key.as_str()));
        if is_event {
            checked.to_mut()[index] = event::from_meta(checked[index].clone())
                .map_err(|error| invalid(error.to_string()))?;
        }
    }
    Ok(checked)
}

/// The jobs with the names under which they are stored. They are copied only if one is of a renamed kind.
fn with_aliases<'a>(jobs: &'a [NewJob], aliases: &KindAliases) -> Cow<'a, [NewJob]> {
    let mut renamed = Cow::Borrowed(jobs);
    for (index, job) in jobs.iter().enumerate() {
        if aliases.alias_of(&job.kind).is_some() {
            aliases.apply_to_job(&mut renamed.to_mut()[index]);
        }
    }
    renamed
}

/// Whether another attempt before `until` is useless.
fn should_stop_retrying(error: &StoreError, until: Monotonic) -> bool {
    matches!(error, StoreError::Full(_)) || monotonic() + RETRY_INTERVAL >= until
}

fn accepted_by_store(replies: Vec<EnqueueReply>) -> Vec<AcceptedJob> {
    replies.into_iter().map(AcceptedJob::Stored).collect()
}

/// Works on the spool's file in a thread that may wait for the disk.
async fn run_blocking<T: Send + 'static>(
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
