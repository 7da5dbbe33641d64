//! The transaction of an attempt, from its receipt to its commit.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_util::attempt_clock::AttemptClock;

use crate::database::{
    Database, internal_limits, internal_query, read_internal, with_timeout, with_timeout_after,
    write_internal,
};
use crate::driver::{DriverQuery, ValueChecks};
use crate::pool::ConnectionPoolSlot;
use crate::postgres::{Savepoint, TRANSACTION_SAVEPOINT};
use crate::rules::{INCOMPLETE_ROLLBACK, commit_after_failure};
use crate::verdict::StatementError;
use crate::{
    DatabaseAttemptVerdict, JobWithReceipt, ResultSet, SqlDialect, SqlDriverError, SqlValue,
    StatementLimits, receipts,
};

/// How often beginning is tried. A connection of the pool may be stale, and a receipt may be deleted while it is read.
const BEGIN_TRIES_MAX: usize = 5;

pub(crate) struct AttemptTransaction {
    pub(crate) database: Arc<Database>,
    pub(crate) slot: ConnectionPoolSlot,
    /// `None` without receipts.
    job: Option<Arc<dyn JobWithReceipt>>,
    /// Whether this attempt has inserted the receipt, which proves that no other had committed one.
    is_receipt_absent: bool,
    /// Since when the open transaction waits for its next statement. `None` if none is open, or a statement runs.
    idle_since: Option<Monotonic>,
    /// When it last sent a sign of life.
    kept_alive_at: Option<Monotonic>,
    /// The job's deadline as of its last statement.
    deadline: Monotonic,
    /// The clock of the job's timeout. `None` before its first statement.
    pub(crate) clock: Option<AttemptClock>,
    /// The error of a statement. Only a rollback to a savepoint clears it.
    pub(crate) statement_error: Option<String>,
    /// The open transaction of the handler's own driver.
    pub(crate) relayed: Option<RelayedTransaction>,
    /// In a rehearsal: a savepoint has the writes of earlier steps.
    has_step_savepoint: bool,
    has_incomplete_rollback: bool,
}

/// What a transaction of the handler's own driver is on the server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelayedTransaction {
    /// A savepoint in the attempt's transaction.
    Savepoint,
    /// A transaction of its own, which has no receipt.
    Real,
}

impl AttemptTransaction {
    pub(crate) fn new(
        database: Arc<Database>,
        slot: ConnectionPoolSlot,
        job: Option<Arc<dyn JobWithReceipt>>,
    ) -> Self {
        let job = job.filter(|_| database.settings().receipts);
        Self {
            database,
            slot,
            job,
            is_receipt_absent: false,
            idle_since: None,
            kept_alive_at: None,
            deadline: monotonic(),
            clock: None,
            statement_error: None,
            relayed: None,
            has_step_savepoint: false,
            has_incomplete_rollback: false,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Runs a statement, and begins the transaction with the first one.
    pub(crate) async fn run(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<ResultSet, StatementError> {
        self.check_idle()?;
        self.deadline = query.limits.deadline;
        if !self.is_open() {
            return self.begin(query).await;
        }

        self.idle_since = None;
        let answer = self.slot.run(query).await;
        let is_still_open = answer.is_ok() || self.slot.is_usable();
        self.idle_since = is_still_open.then(monotonic);

        answer.map_err(|error| StatementError::classify(&self.database, error))
    }

    /// Runs a statement without parameters. Returns only an error that ends the attempt.
    pub(crate) async fn run_ignoring_rejection(
        &mut self,
        text: &str,
        limits: StatementLimits,
    ) -> Result<(), DatabaseAttemptVerdict> {
        let query = DriverQuery {
            text,
            parameters: &[],
            checks: ValueChecks::default(),
            limits,
            relayed: None,
        };
        match self.run(query).await {
            Ok(_) | Err(StatementError::ForHandler(_)) => Ok(()),
            Err(StatementError::EndsAttempt(verdict)) => Err(verdict),
        }
    }

    /// Undoes what came after a savepoint, and releases it. If the server rejects that, the transaction can't commit.
    pub(crate) async fn undo_savepoint(
        &mut self,
        savepoint: &Savepoint,
    ) -> Result<(), DatabaseAttemptVerdict> {
        let limits = StatementLimits {
            deadline: self.current_deadline(),
            ..internal_limits()
        };

        for text in [savepoint.roll_back, savepoint.release] {
            self.run_ignoring_rejection(text, limits).await?;
            if !self.is_open() {
                let reason =
                    "the transaction has ended during a rollback to a savepoint".to_owned();
                return Err(DatabaseAttemptVerdict::failed(&self.database, reason));
            }
        }
        Ok(())
    }

    /// Rolls back the transaction of the handler's own driver, if one is open. The end of the job does that too.
    pub(crate) async fn roll_back_relayed(&mut self) -> Result<(), DatabaseAttemptVerdict> {
        match self.relayed.take() {
            // Boxed, so that the future of a usual commit stays small.
            Some(RelayedTransaction::Savepoint) => {
                Box::pin(self.undo_savepoint(&TRANSACTION_SAVEPOINT)).await?
            }
            Some(RelayedTransaction::Real) => self.roll_back().await,
            None => {}
        }
        Ok(())
    }

    /// Commits a real transaction of the handler's own driver, which gets the error of a deferred constraint.
    pub(crate) async fn commit_relayed(&mut self) -> Result<(), StatementError> {
        self.relayed = None;
        self.idle_since = None;

        let committed = self.slot.commit(None).await;
        committed.map_err(|error| StatementError::classify(&self.database, error))
    }

    /// Begins the transaction, inserts the receipt and runs the first statement.
    async fn begin(&mut self, first: DriverQuery<'_>) -> Result<ResultSet, StatementError> {
        let mut error = SqlDriverError::HasReceipt;
        for _ in 0..BEGIN_TRIES_MAX {
            let connected = self.database.connect(&mut self.slot).await;
            let is_new_connection = connected
                .map_err(|outage| DatabaseAttemptVerdict::report_outage(&self.database, &outage))?;

            let receipt = self.job.as_ref().map(|job| job.receipt());
            error = match self.slot.begin(receipt, first).await {
                Ok(rows) => {
                    self.set_receipt_absent(true);
                    self.idle_since = Some(monotonic());
                    return Ok(rows);
                }
                Err(error) => error,
            };

            // No savepoint can precede the first statement, so the whole transaction is rolled back.
            self.idle_since = Some(monotonic());
            self.roll_back().await;
            match error {
                SqlDriverError::HasReceipt => Box::pin(self.read_receipt()).await?,
                SqlDriverError::ConnectionLost(_) if !is_new_connection => {}
                _ => break,
            }
        }

        Err(StatementError::classify(&self.database, error))
    }

    fn set_receipt_absent(&mut self, is_certain: bool) {
        self.is_receipt_absent = is_certain;
        if let Some(job) = &self.job {
            job.set_unconfirmed(!is_certain);
        }
    }

    /// Ends the attempt with the job's receipt. Returns `Ok` if that is gone, or belongs to a completed run.
    async fn read_receipt(&mut self) -> Result<(), DatabaseAttemptVerdict> {
        let (Some(job), Ok(dialect)) = (&self.job, self.database.dialect()) else {
            return Ok(());
        };
        let to_verdict = |error| DatabaseAttemptVerdict::from_receipt_error(&self.database, error);

        let select = receipts::select_outcome_sql(dialect);
        let mut parameters = vec![SqlValue::Bytes(job.receipt().key.to_vec())];
        let outcome = match read_internal(&mut self.slot, &select, &parameters).await {
            Ok(mut rows) => match rows.values.pop() {
                None => return Ok(()),
                Some(SqlValue::Bytes(outcome)) => outcome,
                Some(_) => Vec::new(),
            },
            Err(SqlDriverError::Limit(_)) => Vec::new(),
            Err(error) => return Err(to_verdict(error)),
        };

        if !job.has_completed_with(&outcome) {
            job.set_unconfirmed(false);
            return Err(DatabaseAttemptVerdict::AlreadyCommitted(outcome));
        }

        // An operator wants the completed job to run again, so its old receipt is deleted.
        let delete = receipts::delete_sql(dialect);
        parameters.push(SqlValue::Bytes(outcome));
        write_internal(&mut self.slot, &delete, &parameters)
            .await
            .map_err(to_verdict)?;
        Ok(())
    }

    /// Ends the attempt with the job's receipt, if there is one. Waits for any other attempt whose transaction is open.
    pub(crate) async fn check_for_receipt(&mut self) -> Result<(), DatabaseAttemptVerdict> {
        if self.job.is_none() || self.is_receipt_absent {
            return Ok(());
        }

        let begun = self.begin_with_receipt().await;
        self.roll_back().await;
        begun
    }

    /// Begins without a statement of the handler.
    async fn begin_with_receipt(&mut self) -> Result<(), DatabaseAttemptVerdict> {
        let query = internal_query("select 1", &[]);
        // Boxed, so that the futures of a usual start and commit stay small.
        let begin = Box::pin(async { Ok(self.begin(query).await) });

        let error = match with_timeout(begin).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(StatementError::EndsAttempt(verdict))) => return Err(verdict),
            Ok(Err(StatementError::ForHandler(error))) => error,
            Err(timeout_error) => timeout_error,
        };
        Err(DatabaseAttemptVerdict::from_receipt_error(
            &self.database,
            error,
        ))
    }

    /// Commits, with the outcome in the receipt. A job without statements also gets a receipt, for
    /// the keys of its follow-up jobs.
    pub(crate) async fn commit(&mut self, outcome: &[u8]) -> Result<(), DatabaseAttemptVerdict> {
        self.check_may_commit()?;
        self.roll_back_relayed().await?;
        if !self.is_open() && self.job.is_some() {
            self.begin_with_receipt().await?;
        }
        if self.idle_since.take().is_none() {
            return Ok(());
        }

        // Deferred triggers may use the rest of the job's time.
        let deadline = self.current_deadline();
        let receipt = self.job.as_ref().map(|job| (job.receipt(), outcome));
        let Err(error) = with_timeout_after(deadline, self.slot.commit(receipt)).await else {
            return Ok(());
        };

        if let SqlDriverError::ConnectionLost(_) = error {
            // Only the receipt shows whether the transaction has committed.
            self.set_receipt_absent(false);
            self.check_for_receipt()
                .await
                .map_err(DatabaseAttemptVerdict::after_unanswered_commit)?;
        }
        Err(match StatementError::classify(&self.database, error) {
            StatementError::EndsAttempt(verdict) => verdict,
            StatementError::ForHandler(error) => DatabaseAttemptVerdict::failed(
                &self.database,
                format!("the commit failed: {error}"),
            ),
        })
    }

    /// For a rehearsal: fails as a commit would, and stays open.
    pub(crate) async fn check_commit(&mut self) -> Result<(), DatabaseAttemptVerdict> {
        self.check_may_commit()?;
        self.roll_back_relayed().await?;
        if !self.is_open() {
            return Ok(());
        }

        let answer = with_timeout_after(self.deadline, self.slot.check_commit()).await;
        answer.map_err(|error| match error {
            SqlDriverError::WrongValue(reason) => {
                DatabaseAttemptVerdict::permanent(&self.database, &reason)
            }
            error => DatabaseAttemptVerdict::failed(
                &self.database,
                format!("the commit would fail: {error}"),
            ),
        })
    }

    /// For a rehearsal: keeps or undoes the writes of a step. False if those of earlier steps are lost.
    pub(crate) async fn end_step(&mut self, is_undone: bool) -> bool {
        self.statement_error = None;
        self.relayed = None;
        self.has_step_savepoint |= self.is_open() && !is_undone;
        if !self.has_step_savepoint {
            self.roll_back().await;
            return true;
        }

        let text = if is_undone {
            "rollback to savepoint hourhand_step"
        } else {
            "savepoint hourhand_step"
        };
        let query = internal_query(text, &[]);
        self.is_open() && self.run(query).await.is_ok()
    }

    /// Fails if the handler has ignored a failed statement, or was idle for too long.
    fn check_may_commit(&self) -> Result<(), DatabaseAttemptVerdict> {
        if let Some(error) = &self.statement_error {
            return Err(DatabaseAttemptVerdict::failed(
                &self.database,
                commit_after_failure(error),
            ));
        }
        self.check_idle()
    }

    /// Since when the server has got nothing in the open transaction. `None` if none is open.
    pub(crate) fn silent_since(&self) -> Option<Monotonic> {
        self.idle_since.and(self.idle_since.max(self.kept_alive_at))
    }

    /// Shows the database that the attempt lives. If that fails, the next call finds the connection lost.
    pub(crate) async fn keep_alive(&mut self) {
        if !self.is_open() {
            return;
        }
        if self.check_idle().is_ok() {
            drop(with_timeout(self.slot.keep_alive()).await);
        } else {
            // The transaction still counts as open, so that its next statement and its commit fail.
            drop(with_timeout(self.slot.rollback()).await);
        }
        self.kept_alive_at = Some(monotonic());
    }

    /// Fails if the handler has left a transaction of SQLite idle for too long. SQLite has one writer, so all others wait
    /// meanwhile. The time in which the job waits for a core or a connection doesn't count.
    fn check_idle(&self) -> Result<(), DatabaseAttemptVerdict> {
        let (Some(idle_since), Ok(SqlDialect::Sqlite)) = (self.idle_since, self.database.dialect())
        else {
            return Ok(());
        };

        let idle = idle_since
            .elapsed()
            .saturating_sub(self.time_paused_while_idle());
        let idle_timeout = self.database.settings().idle_timeout;
        if idle < idle_timeout {
            return Ok(());
        }

        Err(DatabaseAttemptVerdict::IdleTooLong(format!(
            "database {}: nothing was written, because the transaction waited {} ms for the handler, and idle_timeout is \
             {} ms: do slow work before the first statement",
            self.database.name(),
            idle.as_millis(),
            idle_timeout.as_millis()
        )))
    }

    fn time_paused_while_idle(&self) -> Duration {
        self.current_deadline().duration_since(self.deadline)
    }

    fn current_deadline(&self) -> Monotonic {
        let clock = self.clock.as_ref();
        clock.map_or(self.deadline, AttemptClock::deadline)
    }

    /// Ends the transaction, and a statement that was left running.
    pub(crate) async fn roll_back(&mut self) {
        self.relayed = None;
        if self.idle_since.take().is_some() {
            drop(with_timeout(self.slot.rollback()).await);
            self.has_incomplete_rollback |= self.slot.has_incomplete_rollback();
        }
        self.slot.disconnect_if_dirty().await;
    }

    /// The verdict if a rollback has left some writes, which a retry would repeat.
    pub(crate) fn incomplete_rollback(&self) -> Option<DatabaseAttemptVerdict> {
        if !self.has_incomplete_rollback {
            return None;
        }

        let reason = match &self.statement_error {
            Some(error) => format!("{INCOMPLETE_ROLLBACK}. A statement had failed: {error}"),
            None => INCOMPLETE_ROLLBACK.to_owned(),
        };
        Some(DatabaseAttemptVerdict::permanent(&self.database, &reason))
    }
}
