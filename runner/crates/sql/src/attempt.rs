//! The statements of one attempt: their connections and transactions, and the end of those.

mod statements;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::{Monotonic, monotonic};
use tokio::sync::Mutex;

use crate::database::{Database, Databases, in_time};
use crate::driver::Caller;
use crate::pool::{Seat, Usage};
use crate::receipts::{self, Receipt};
use crate::transaction::Transaction;
use crate::{Access, Grant, Isolation, Listener, Verdict};

/// A timeout uses no attempt if the job has waited for connections for more than its time divided by this number.
const WAITING_PART: u32 = 10;

/// How long a job waits in a long queue for its start. It was claimed while transactions were short.
const START_WAIT_MAX: Duration = Duration::from_secs(1);

/// What an attempt needs of its job.
#[async_trait]
pub trait Job: Send + Sync {
    /// Its receipt.
    fn receipt(&self) -> Receipt<'_>;

    /// Whether the attempt is a step of a run. The grant covers all steps, so a step takes no connection until it needs one.
    fn is_step(&self) -> bool;

    /// Whether the job is still this runner's. Otherwise nothing is committed.
    fn is_leased(&self) -> bool;

    /// Whether the job had completed with this outcome before this attempt. Then an operator wants it to run again.
    ///
    /// # Errors
    /// When the store cannot be asked.
    async fn has_completed_with(&self, outcome: &[u8]) -> Result<bool, String>;
}

/// One attempt of a job, as its databases see it.
pub struct Attempt {
    databases: Arc<Databases>,
    rank: u64,
    /// `None` in a rehearsal.
    job: Option<Arc<dyn Job>>,
    listener: Listener,
    has_committed: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// One at most, except in a rehearsal.
    transactions: Vec<Transaction>,
    /// The database of a step's `write` grant, until the step has a transaction there.
    unconnected: Option<Arc<Database>>,
    /// The connection of statements that commit by themselves. For a module, it is here for one statement.
    session: Option<Seat>,
    /// The word with which a module's last statement has left something in its session.
    left: Option<String>,
    is_one_statement: bool,
    /// See [`Caller::counts_as_client`].
    counts_as_client: bool,
    /// The level that the handler has chosen for its transaction.
    isolation: Isolation,
    statements: u32,
    /// Whether a database has answered a statement.
    has_answers: bool,
    verdict: Option<Verdict>,
    /// The database of a statement that has no answer yet.
    unanswered: Option<(Arc<Database>, Access)>,
    /// The last database for whose connections it has waited, since when it waits now, and how long it has before.
    waited: Option<(Arc<Database>, Option<Monotonic>, Duration)>,
}

impl State {
    /// How long a statement waits for a connection: two attempts could each hold the one that the other one waits for.
    fn patience(&self) -> Option<Duration> {
        self.transactions
            .first()
            .map(|held| held.database.settings().idle_timeout / 2)
    }

    /// Resets the session, and ends a statement that was left running.
    async fn end_session(&mut self) {
        if let Some(mut seat) = self.session.take() {
            drop(in_time(seat.rollback()).await);
            seat.clean_up().await;
        }
    }
}

impl Attempt {
    /// Prepares an attempt, before its handler starts. It waits for the connection of a `write` grant, except for a
    /// step. If the job `may_have_run`, it also looks for the receipt.
    ///
    /// # Errors
    /// Why the handler must not start.
    pub async fn start(
        databases: &Arc<Databases>,
        grants: &[Grant],
        job: Arc<dyn Job>,
        listener: Listener,
        may_have_run: bool,
    ) -> Result<Self, Verdict> {
        let is_step = job.is_step();
        let attempt = Self {
            job: Some(job),
            ..Self::rehearsal(Arc::clone(databases), listener)
        };
        let mut state = State::default();
        for grant in grants {
            let Some(database) = grant
                .settings
                .as_ref()
                .map(|settings| databases.get(settings))
            else {
                continue;
            };
            if let Some(trouble) = database.trouble(grant.access) {
                return Err(Verdict::waits(&database, &trouble));
            }
            if grant.access != Access::Write {
                continue;
            }

            if is_step {
                state.unconnected = Some(Arc::clone(&database));
            }
            if !is_step || may_have_run {
                let Usage { waiting, max, .. } = database.usage();
                let patience = (waiting >= max).then_some(START_WAIT_MAX);
                let mut transaction = attempt.for_receipt(database, patience).await?;
                if may_have_run {
                    transaction.look_for_receipt().await?;
                }
                if !is_step {
                    state.transactions.push(transaction);
                }
            }
        }
        Ok(Self {
            state: Mutex::new(state),
            ..attempt
        })
    }

    /// An attempt that can only roll back, for tests of a handler. It has no receipt, and `autocommit` doesn't commit.
    pub fn rehearsal(databases: Arc<Databases>, listener: Listener) -> Self {
        let (rank, has_committed) = (databases.next_rank(), AtomicBool::new(false));
        Self {
            rank,
            databases,
            job: None,
            listener,
            has_committed,
            state: Mutex::default(),
        }
    }

    /// Whether a statement with the grant `autocommit` may have written. A repetition of the job would write again.
    pub fn has_committed(&self) -> bool {
        self.has_committed.load(Relaxed)
    }

    /// Lets a rehearsal go on with the next step. Undoes this step's writes under the `write` grants in `undone`.
    /// False if the writes of earlier steps are lost.
    pub async fn end_step(&self, undone: &[Grant]) -> bool {
        let (state, mut is_whole) = (&mut *self.state.lock().await, true);
        (state.statements, state.left) = (0, None);
        for open in &mut state.transactions {
            let writes =
                |it: &Grant| it.access == Access::Write && it.name == open.database.settings().name;
            is_whole &= open.end_step(undone.iter().any(writes)).await;
        }
        is_whole
    }

    /// Why a rehearsal could not commit now, if so. Its transactions stay open until [`Self::stop`].
    pub async fn try_commit(&self) -> Option<String> {
        let state = &mut *self.state.lock().await;
        state.end_session().await;
        for transaction in &mut state.transactions {
            state.verdict = state
                .verdict
                .take()
                .or(transaction.try_commit().await.err());
        }
        match state.verdict.take()? {
            Verdict::Receipt(_) => None,
            Verdict::Wait(why) | Verdict::Again(why) | Verdict::Failed(why) => Some(why),
        }
    }

    /// Commits after the handler has succeeded. `outcome` goes into the receipt.
    ///
    /// # Errors
    /// Why the job does not complete with this outcome.
    pub async fn commit(&self, outcome: &[u8]) -> Result<(), Verdict> {
        let mut state = std::mem::take(&mut *self.state.lock().await);
        state.end_session().await;
        let mut result = state.verdict.map_or(Ok(()), Err);
        if result.is_ok()
            && let Some(database) = state.unconnected.filter(|it| it.settings().receipts)
        {
            let transaction = self.for_receipt(database, None).await?;
            state.transactions.push(transaction);
        }

        for transaction in &mut state.transactions {
            if result.is_ok() {
                result = match self.check_lease() {
                    Ok(())
                        if outcome.len() + size_of::<crate::Value>()
                            > receipts::OUTCOME_BYTES_MAX =>
                    {
                        Err(Verdict::failed(
                            &transaction.database,
                            receipts::too_large(outcome.len()),
                        ))
                    }
                    Ok(()) => transaction.commit(outcome).await,
                    Err(lost) => Err(lost),
                };
            }
            transaction.roll_back().await;
        }
        result
    }

    /// Rolls back after the run was stopped from outside.
    pub async fn stop(&self) -> Option<Verdict> {
        let mut state = self.state.lock().await;
        state.end_session().await;
        for transaction in &mut state.transactions {
            transaction.roll_back().await;
        }
        state.verdict.take()
    }

    /// Rolls back after the handler has failed or snoozed, and finds out whether that counts. `timeout` is the time
    /// that it has run out of, if it has.
    pub async fn fail(&self, timeout: Option<Duration>) -> Option<Verdict> {
        let unanswered = self
            .state
            .lock()
            .await
            .unanswered
            .take()
            .filter(|_| timeout.is_some());
        // A slow statement is the job's, a silent server is not. Only a look at this moment tells them apart.
        let examining = async {
            match &unanswered {
                Some((database, _)) => database.takes_a_login().await,
                None => Ok(true),
            }
        };
        let (verdict, takes_a_login) = tokio::join!(self.stop(), examining);
        let State {
            mut transactions,
            unconnected,
            waited,
            has_answers,
            ..
        } = std::mem::take(&mut *self.state.lock().await);
        if let Some(verdict) = verdict.or(takes_a_login.clone().err()) {
            return Some(verdict);
        }
        if let Some(database) = unconnected.filter(|it| it.settings().receipts) {
            match self.for_receipt(database, None).await {
                Ok(transaction) => transactions.push(transaction),
                Err(verdict) => return Some(verdict),
            }
        }
        for mut transaction in transactions {
            if let Err(verdict) = transaction.look_for_receipt().await {
                return Some(verdict);
            }
        }
        // The server may only lack room for a further connection. The check needs the seat that is free now.
        if let (Some((database, access)), Ok(false)) = (unanswered, takes_a_login)
            && let Some(trouble) = database.examine(access).await
        {
            return Some(Verdict::waits(&database, &trouble));
        }
        let (database, since, before) = waited?;
        let waited = before + since.map_or(Duration::ZERO, |since| since.elapsed());
        // Jobs that are too long by themselves also make each other wait. A step may have made its requests before it waited.
        let is_step = self.job.as_ref().is_some_and(|job| job.is_step());
        let verdict = if has_answers || is_step {
            Verdict::Again
        } else {
            Verdict::Wait
        };
        (waited > timeout? / WAITING_PART).then(|| verdict(database.too_busy()))
    }

    fn check_lease(&self) -> Result<(), Verdict> {
        match &self.job {
            Some(job) if !job.is_leased() => {
                Err(Verdict::Wait("the runner had lost its lease".to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// The transaction that has the job's receipt, for use before or after the handler.
    async fn for_receipt(
        &self,
        database: Arc<Database>,
        patience: Option<Duration>,
    ) -> Result<Transaction, Verdict> {
        let seat = self
            .connected(&database, Access::Write, patience, &mut State::default())
            .await?;
        Ok(Transaction::new(database, seat, self.job.clone()))
    }

    /// Waits for a seat, and gives it a connection.
    async fn connected(
        &self,
        database: &Arc<Database>,
        access: Access,
        patience: Option<Duration>,
        state: &mut State,
    ) -> Result<Seat, Verdict> {
        loop {
            let (since, before) = (
                monotonic(),
                state
                    .waited
                    .take()
                    .map_or(Duration::ZERO, |waited| waited.2),
            );
            state.waited = Some((Arc::clone(database), Some(since), before));
            let mut seat = match patience {
                Some(most) => tokio::time::timeout(most, database.seat(self.rank))
                    .await
                    .map_err(|_| Verdict::Wait(database.too_busy()))?,
                None => database.seat(self.rank).await,
            };
            state.waited = Some((Arc::clone(database), None, before + since.elapsed()));
            if let Some(trouble) = database.trouble(access) {
                return Err(Verdict::waits(database, &trouble));
            }
            let (listener, counts_as_client) = (self.listener.clone(), state.counts_as_client);
            seat.caller = Caller {
                listener,
                counts_as_client,
                isolation: Isolation::default(),
                is_one_statement: state.is_one_statement,
                is_trial: self.job.is_none(),
            };
            match database.connect(&mut seat).await {
                Ok(_) => return Ok(seat),
                Err(trouble) if database.makes_do(&trouble) => {}
                Err(trouble) => return Err(Verdict::unavailable(database, &trouble)),
            }
        }
    }
}
