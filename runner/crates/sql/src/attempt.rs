//! The connections and transactions of one attempt, and their commit or rollback.

mod keep_alive;
mod relayed;
mod statements;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_util::attempt_clock::AttemptClock;
use tokio::sync::Mutex;

use self::keep_alive::KeepAliveTask;
use crate::database::{Database, DatabaseRegistry, with_timeout};
use crate::driver::AttemptConnectionOptions;
use crate::pool::{ConnectionPoolSlot, PoolUsage};
use crate::receipts::{self, Receipt};
use crate::transaction::AttemptTransaction;
use crate::{
    DatabaseAccess, DatabaseAttemptVerdict, DatabaseGrant, IsolationLevel, ServerNoticeLog,
};

/// How long a job waits for its first connection if the pool's queue is long. The job was claimed
/// while transactions were short.
const START_WAIT_MAX: Duration = Duration::from_secs(1);

/// The job that an attempt writes a receipt for.
pub trait JobWithReceipt: Send + Sync {
    /// The job's kind.
    fn kind(&self) -> &Name;

    /// The job's receipt.
    fn receipt(&self) -> Receipt<'_>;

    /// Whether the attempt is a step of a run. The grant covers all steps, so a step takes no connection until it needs one.
    fn is_step(&self) -> bool;

    /// Whether the job runs again after a conflict. It then waits for a connection however long that takes, because a
    /// return to the store would cost it an attempt.
    fn is_repeat(&self) -> bool;

    /// Whether this runner still holds the job's lease. Otherwise nothing is committed.
    fn is_leased(&self) -> bool;

    /// Whether the job had completed with this outcome before this attempt. Then an operator wants it to run again.
    fn has_completed_with(&self, outcome: &[u8]) -> bool;

    /// Records whether the job may have committed, so that its receipt must be checked.
    fn set_unconfirmed(&self, is_unconfirmed: bool);
}

/// One attempt of a job, as its databases see it.
pub struct DatabaseAttempt {
    databases: Arc<DatabaseRegistry>,
    /// The attempt's position in the queues of the pools. The lowest rank is served first.
    rank: u64,
    /// `None` in a rehearsal.
    job: Option<Arc<dyn JobWithReceipt>>,
    notice_log: ServerNoticeLog,
    /// Set when the handler starts.
    clock: OnceLock<AttemptClock>,
    has_committed: AtomicBool,
    state: Arc<Mutex<DatabaseAttemptState>>,
    /// Set when the first transaction opens.
    keep_alive: OnceLock<KeepAliveTask>,
}

#[derive(Default)]
struct DatabaseAttemptState {
    /// One at most, apart from those of a rehearsal, and those that the handler's own driver has begun.
    transactions: Vec<AttemptTransaction>,
    /// The database of a step's `write` grant, until the step has a transaction there.
    unconnected_database: Option<Arc<Database>>,
    /// The connection of statements that commit by themselves. For a module, it is here for one statement.
    session: Option<ConnectionPoolSlot>,
    /// The keyword, such as `SET`, with which a module's last statement has changed its session.
    session_keyword: Option<String>,
    /// Whether the statements with the grant `write` are relayed. `None` before the first.
    are_writes_relayed: Option<bool>,
    is_one_statement: bool,
    has_passed_parameters: bool,
    /// See [`AttemptConnectionOptions::counts_only_changed_rows`].
    counts_only_changed_rows: bool,
    /// The level that the handler has chosen for its transaction.
    isolation: Option<IsolationLevel>,
    statement_count: u64,
    verdict: Option<DatabaseAttemptVerdict>,
    /// The database of a statement that has no answer yet.
    unanswered: Option<(Arc<Database>, DatabaseAccess)>,
    /// The deadline with which the current statement was sent. A wait for a core may have moved the job's since.
    sent_deadline: Option<Monotonic>,
}

impl DatabaseAttemptState {
    fn transaction_in(&mut self, database: &Arc<Database>) -> Option<&mut AttemptTransaction> {
        let mut transactions = self.transactions.iter_mut();
        transactions.find(|transaction| Arc::ptr_eq(&transaction.database, database))
    }

    /// How long a statement may wait for a connection. The wait is limited while the attempt holds
    /// another connection, because two attempts could deadlock.
    fn pool_timeout(&self) -> Option<Duration> {
        let transaction = self.transactions.first()?;
        Some(transaction.database.settings().idle_timeout / 2)
    }

    /// Resets the session, and ends a statement that was left running.
    async fn end_session(&mut self) {
        if let Some(mut slot) = self.session.take() {
            drop(with_timeout(slot.rollback()).await);
            slot.disconnect_if_dirty().await;
        }
    }
}

impl DatabaseAttempt {
    /// Prepares an attempt, before its handler starts. It waits for the connection of a `write` grant, except for a
    /// step. If the job `may_have_run`, it also looks for the receipt.
    ///
    /// # Errors
    /// Why the handler must not start.
    pub async fn start(
        databases: &Arc<DatabaseRegistry>,
        grants: &[DatabaseGrant],
        job: Arc<dyn JobWithReceipt>,
        notice_log: ServerNoticeLog,
        may_have_run: bool,
    ) -> Result<Self, DatabaseAttemptVerdict> {
        let is_step = job.is_step();
        let is_repeat = job.is_repeat();
        let attempt = Self {
            job: Some(job),
            ..Self::rehearsal(Arc::clone(databases), notice_log)
        };

        let mut state = DatabaseAttemptState::default();
        for grant in grants {
            let Some(settings) = &grant.settings else {
                continue;
            };
            let database = databases.get(settings);
            if let Some(outage) = database.outage(grant.access) {
                return Err(DatabaseAttemptVerdict::wait_out(&database, &outage));
            }
            if grant.access != DatabaseAccess::Write {
                continue;
            }

            if is_step {
                state.unconnected_database = Some(Arc::clone(&database));
            }
            if !is_step || may_have_run {
                let PoolUsage { waiting, max, .. } = database.usage();
                let pool_timeout = (waiting >= max && !is_repeat).then_some(START_WAIT_MAX);
                let mut transaction = attempt.receipt_transaction(database, pool_timeout).await?;
                if may_have_run {
                    transaction.check_for_receipt().await?;
                }
                if !is_step {
                    state.transactions.push(transaction);
                }
            }
        }

        Ok(Self {
            state: Arc::new(Mutex::new(state)),
            ..attempt
        })
    }

    /// An attempt that can only roll back, for tests of a handler. It has no receipt, and `autocommit` doesn't commit.
    pub fn rehearsal(databases: Arc<DatabaseRegistry>, notice_log: ServerNoticeLog) -> Self {
        Self {
            rank: databases.next_rank(),
            databases,
            job: None,
            notice_log,
            clock: OnceLock::new(),
            has_committed: AtomicBool::new(false),
            state: Arc::default(),
            keep_alive: OnceLock::new(),
        }
    }

    /// Whether a statement with the grant `autocommit` may have written. A repetition of the job would write again.
    pub fn has_committed(&self) -> bool {
        self.has_committed.load(Relaxed)
    }

    /// Lets a rehearsal go on with the next step. Undoes this step's writes under the `write` grants in `undone`.
    /// False if the writes of earlier steps are lost.
    pub async fn end_step(&self, undone: &[DatabaseGrant]) -> bool {
        let state = &mut *self.state.lock().await;
        state.statement_count = 0;
        state.session_keyword = None;
        state.are_writes_relayed = None;

        let mut keeps_earlier_steps = true;
        for transaction in &mut state.transactions {
            let name = transaction.database.name();
            let is_undone = undone
                .iter()
                .any(|grant| grant.access == DatabaseAccess::Write && grant.name == *name);
            keeps_earlier_steps &= transaction.end_step(is_undone).await;
        }
        keeps_earlier_steps
    }

    /// Why a rehearsal could not commit now, if so. Its transactions stay open until [`Self::stop`].
    pub async fn check_commit(&self) -> Option<DatabaseAttemptVerdict> {
        let state = &mut *self.state.lock().await;
        state.end_session().await;

        for transaction in &mut state.transactions {
            let earlier_verdict = state.verdict.take();
            let commit_verdict = transaction.check_commit().await.err();
            state.verdict = earlier_verdict.or(commit_verdict);
        }

        state.verdict.take()
    }

    /// Commits after the handler has succeeded. `outcome` goes into the receipt.
    ///
    /// # Errors
    /// Why the job does not complete with this outcome.
    pub async fn commit(&self, outcome: &[u8]) -> Result<(), DatabaseAttemptVerdict> {
        let mut state = std::mem::take(&mut *self.state.lock().await);
        state.end_session().await;

        let mut result = state.verdict.map_or(Ok(()), Err);
        if result.is_ok()
            && let Some(database) = state.unconnected_database
            && database.settings().receipts
        {
            let transaction = self.receipt_transaction(database, None).await?;
            state.transactions.push(transaction);
        }

        for transaction in &mut state.transactions {
            if result.is_ok() {
                result = self.commit_transaction(transaction, outcome).await;
            }
            transaction.roll_back().await;
            if let Some(verdict) = transaction.incomplete_rollback() {
                result = Err(verdict);
            }
        }
        result
    }

    async fn commit_transaction(
        &self,
        transaction: &mut AttemptTransaction,
        outcome: &[u8],
    ) -> Result<(), DatabaseAttemptVerdict> {
        self.check_lease()?;

        // A later attempt must be able to read the outcome as one value.
        let value_bytes = outcome.len() + size_of::<crate::SqlValue>();
        if value_bytes > receipts::OUTCOME_BYTES_MAX {
            let reason = receipts::outcome_too_large(outcome.len());
            return Err(DatabaseAttemptVerdict::failed(
                &transaction.database,
                reason,
            ));
        }

        transaction.commit(outcome).await
    }

    /// Rolls back after the run was stopped from outside.
    pub async fn stop(&self) -> Option<DatabaseAttemptVerdict> {
        let state = &mut *self.state.lock().await;
        state.end_session().await;
        for transaction in &mut state.transactions {
            transaction.roll_back().await;
            if let Some(verdict) = transaction.incomplete_rollback() {
                state.verdict = Some(verdict);
            }
        }
        state.verdict.take()
    }

    /// Rolls back after the handler has failed or snoozed. Returns the verdict that overrides the
    /// handler's outcome, if any.
    pub async fn fail(&self, has_timed_out: bool) -> Option<DatabaseAttemptVerdict> {
        let unanswered = self.state.lock().await.unanswered.take();
        let timed_out_statement = unanswered.filter(|_| has_timed_out);

        // A slow statement is the job's fault, and an unresponsive server is not. Only a login at
        // this moment distinguishes them.
        let login_probe = async {
            match &timed_out_statement {
                Some((database, _)) => database.accepts_login().await,
                None => Ok(true),
            }
        };
        let (verdict, accepts_login) = tokio::join!(self.stop(), login_probe);

        let DatabaseAttemptState {
            mut transactions,
            unconnected_database,
            ..
        } = std::mem::take(&mut *self.state.lock().await);
        if verdict.is_some() {
            return verdict;
        }
        let accepts_login = match accepts_login {
            Ok(accepts_login) => accepts_login,
            Err(verdict) => return Some(verdict),
        };

        // The receipt of another attempt overrides this failure.
        if let Some(database) = unconnected_database.filter(|database| database.settings().receipts)
        {
            match self.receipt_transaction(database, None).await {
                Ok(transaction) => transactions.push(transaction),
                Err(verdict) => return Some(verdict),
            }
        }
        for mut transaction in transactions {
            if let Err(verdict) = transaction.check_for_receipt().await {
                return Some(verdict);
            }
        }

        // The server may only be at its connection limit. The check uses the pool's connection that
        // is free now.
        if !accepts_login
            && let Some((database, access)) = timed_out_statement
            && let Some(outage) = database.check_and_report(access).await
        {
            return Some(DatabaseAttemptVerdict::wait_out(&database, &outage));
        }
        None
    }

    fn check_lease(&self) -> Result<(), DatabaseAttemptVerdict> {
        match &self.job {
            Some(job) if !job.is_leased() => Err(DatabaseAttemptVerdict::Wait(
                "the runner had lost its lease".to_owned(),
            )),
            _ => Ok(()),
        }
    }

    /// The transaction that has the job's receipt, for use before or after the handler.
    async fn receipt_transaction(
        &self,
        database: Arc<Database>,
        pool_timeout: Option<Duration>,
    ) -> Result<AttemptTransaction, DatabaseAttemptVerdict> {
        let slot = self
            .acquire_connection(
                &database,
                DatabaseAccess::Write,
                pool_timeout,
                &mut DatabaseAttemptState::default(),
            )
            .await?;
        Ok(AttemptTransaction::new(database, slot, self.job.clone()))
    }

    /// Waits for a slot in the pool, and connects it for this attempt.
    async fn acquire_connection(
        &self,
        database: &Arc<Database>,
        access: DatabaseAccess,
        pool_timeout: Option<Duration>,
        state: &mut DatabaseAttemptState,
    ) -> Result<ConnectionPoolSlot, DatabaseAttemptVerdict> {
        loop {
            let mut slot = self.wait_for_pool(database, pool_timeout).await?;
            if let Some(outage) = database.outage(access) {
                return Err(DatabaseAttemptVerdict::wait_out(database, &outage));
            }

            slot.options = AttemptConnectionOptions {
                notice_log: self.notice_log.clone(),
                counts_only_changed_rows: state.counts_only_changed_rows,
                isolation: IsolationLevel::default(),
                keeps_server_isolation: true,
                is_one_statement: state.is_one_statement,
                is_trial: self.job.is_none(),
            };
            match database.connect(&mut slot).await {
                Ok(_) => return Ok(slot),
                Err(outage) if database.shrink_pool(&outage) => {}
                Err(outage) => {
                    return Err(DatabaseAttemptVerdict::report_outage(database, &outage));
                }
            }
        }
    }

    /// Waits for a slot in the pool. That time doesn't count against the handler's timeout.
    async fn wait_for_pool(
        &self,
        database: &Database,
        timeout: Option<Duration>,
    ) -> Result<ConnectionPoolSlot, DatabaseAttemptVerdict> {
        let _pause = self.clock.get().map(AttemptClock::pause);

        let kind = self.job.as_ref().map(|job| job.kind());
        let acquiring = database.acquire_slot(self.rank, kind);
        let Some(timeout) = timeout else {
            return Ok(acquiring.await);
        };

        tokio::time::timeout(timeout, acquiring)
            .await
            .map_err(|_| DatabaseAttemptVerdict::Wait(database.busy_message()))
    }
}
