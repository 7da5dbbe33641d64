//! The transaction of an attempt, from its receipt to its commit.

use std::sync::Arc;

use hourhand_core::clock::{Monotonic, monotonic};

use crate::database::{
    Database, in_time, in_time_after, internal_query, read_internal, write_internal,
};
use crate::driver::Query;
use crate::pool::Seat;
use crate::rules::ignored_failure;
use crate::verdict::StatementError;
use crate::{Bounds, Error, Job, Rows, Value, Verdict, receipts};

/// How often beginning is tried. A connection of the pool may be stale, and a receipt may be deleted while it is read.
const TRIES: usize = 5;

pub(crate) struct Transaction {
    pub(crate) database: Arc<Database>,
    pub(crate) seat: Seat,
    /// `None` without receipts.
    job: Option<Arc<dyn Job>>,
    /// Whether this attempt has inserted the receipt, which proves that no other had committed one.
    is_first: bool,
    /// Since when the open transaction waits for its next statement. `None` if none is open, or a statement runs.
    idle_since: Option<Monotonic>,
    /// The job's deadline. Deferred triggers may use the time until then.
    deadline: Monotonic,
    /// The error of a statement. Only a rollback to a savepoint clears it.
    pub(crate) spoiled_by: Option<String>,
    /// In a rehearsal: a savepoint has the writes of earlier steps.
    has_steps: bool,
}

impl Transaction {
    pub(crate) fn new(database: Arc<Database>, slot: Seat, job: Option<Arc<dyn Job>>) -> Self {
        let job = job.filter(|_| database.settings().receipts);
        Self {
            database,
            seat: slot,
            job,
            is_first: false,
            idle_since: None,
            deadline: monotonic(),
            spoiled_by: None,
            has_steps: false,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Runs a statement, and begins the transaction with the first one.
    pub(crate) async fn run(&mut self, query: Query<'_>) -> Result<Rows, StatementError> {
        self.deadline = query.bounds.deadline;
        if !self.is_open() {
            return self.begin(query).await;
        }
        self.check_idle()?;

        self.idle_since = None;
        let answer = self.seat.run(query).await;
        let is_still_open = answer.is_ok() || self.seat.is_usable();
        self.idle_since = is_still_open.then(monotonic);

        answer.map_err(|error| StatementError::classify(&self.database, error))
    }

    /// Runs a statement without parameters. Returns only an error that ends the attempt.
    pub(crate) async fn run_ignoring_rejection(
        &mut self,
        text: &str,
        limits: Bounds,
    ) -> Result<(), Verdict> {
        let query = Query {
            text,
            parameters: &[],
            bounds: limits,
        };
        match self.run(query).await {
            Ok(_) | Err(StatementError::ForHandler(_)) => Ok(()),
            Err(StatementError::EndsAttempt(verdict)) => Err(verdict),
        }
    }

    /// Begins the transaction, inserts the receipt and runs the first statement.
    async fn begin(&mut self, first: Query<'_>) -> Result<Rows, StatementError> {
        let mut error = Error::HasReceipt;
        for _ in 0..TRIES {
            let connected = self.database.connect(&mut self.seat).await;
            let is_new_connection =
                connected.map_err(|outage| Verdict::unavailable(&self.database, &outage))?;

            let receipt = self.job.as_ref().map(|job| job.receipt());
            error = match self.seat.begin(receipt, first).await {
                Ok(rows) => {
                    self.is_first = true;
                    self.idle_since = Some(monotonic());
                    return Ok(rows);
                }
                Err(error) => error,
            };

            // No savepoint can precede the first statement, so the whole transaction is rolled back.
            self.idle_since = Some(monotonic());
            self.roll_back().await;
            match error {
                Error::HasReceipt => self.read_receipt().await?,
                Error::Broken(_) if !is_new_connection => {}
                _ => break,
            }
        }

        Err(StatementError::classify(&self.database, error))
    }

    /// Ends the attempt with the job's receipt. Returns `Ok` if that is gone, or belongs to a completed run.
    async fn read_receipt(&mut self) -> Result<(), Verdict> {
        let (Some(job), Ok(dialect)) = (&self.job, self.database.dialect()) else {
            return Ok(());
        };
        let to_verdict = |error| Verdict::of_receipt(&self.database, error);

        let select = receipts::select(dialect);
        let mut parameters = vec![Value::Bytes(job.receipt().key.to_vec())];
        let outcome = match read_internal(&mut self.seat, &select, &parameters).await {
            Ok(mut rows) => match rows.values.pop() {
                None => return Ok(()),
                Some(Value::Bytes(outcome)) => outcome,
                Some(_) => Vec::new(),
            },
            Err(Error::Limit(_)) => Vec::new(),
            Err(error) => return Err(to_verdict(error)),
        };

        let is_requeued = job
            .has_completed_with(&outcome)
            .await
            .map_err(Verdict::Wait)?;
        if !is_requeued {
            return Err(Verdict::Receipt(outcome));
        }

        // An operator wants the completed job to run again, so its old receipt is deleted.
        let delete = receipts::delete(dialect);
        parameters.push(Value::Bytes(outcome));
        write_internal(&mut self.seat, &delete, &parameters)
            .await
            .map_err(to_verdict)?;
        Ok(())
    }

    /// Ends the attempt with the job's receipt, if there is one. Waits for any other attempt whose transaction is open.
    pub(crate) async fn look_for_receipt(&mut self) -> Result<(), Verdict> {
        if self.job.is_none() || self.is_first {
            return Ok(());
        }

        let begun = self.begin_with_receipt().await;
        self.roll_back().await;
        begun
    }

    /// Begins without a statement of the handler.
    async fn begin_with_receipt(&mut self) -> Result<(), Verdict> {
        let query = internal_query("select 1", &[]);
        let begin = async { Ok(self.begin(query).await) };

        let error = match in_time(begin).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(StatementError::EndsAttempt(verdict))) => return Err(verdict),
            Ok(Err(StatementError::ForHandler(error))) => error,
            Err(timeout_error) => timeout_error,
        };
        Err(Verdict::of_receipt(&self.database, error))
    }

    /// Commits, with the outcome in the receipt. A job without statements also gets a receipt, for
    /// the keys of its follow-up jobs.
    pub(crate) async fn commit(&mut self, outcome: &[u8]) -> Result<(), Verdict> {
        self.check()?;
        if !self.is_open() && self.job.is_some() {
            self.begin_with_receipt().await?;
        }
        if self.idle_since.take().is_none() {
            return Ok(());
        }

        let receipt = self.job.as_ref().map(|job| (job.receipt(), outcome));
        let Err(error) = in_time_after(self.deadline, self.seat.commit(receipt)).await else {
            return Ok(());
        };

        if let Error::Broken(_) = error {
            // Only the receipt shows whether the transaction has committed.
            self.is_first = false;
            self.look_for_receipt().await?;
        }
        Err(match StatementError::classify(&self.database, error) {
            StatementError::EndsAttempt(verdict) => verdict,
            StatementError::ForHandler(error) => {
                Verdict::failed(&self.database, format!("the commit failed: {error}"))
            }
        })
    }

    /// For a rehearsal: fails as a commit would, and stays open.
    pub(crate) async fn try_commit(&mut self) -> Result<(), Verdict> {
        self.check()?;
        if !self.is_open() {
            return Ok(());
        }

        let answer = in_time_after(self.deadline, self.seat.try_commit()).await;
        answer.map_err(|error| {
            Verdict::failed(&self.database, format!("the commit would fail: {error}"))
        })
    }

    /// For a rehearsal: keeps or undoes the writes of a step. False if those of earlier steps are lost.
    pub(crate) async fn end_step(&mut self, is_undone: bool) -> bool {
        self.spoiled_by = None;
        self.has_steps |= self.is_open() && !is_undone;
        if !self.has_steps {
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
    fn check(&self) -> Result<(), Verdict> {
        if let Some(error) = &self.spoiled_by {
            return Err(Verdict::failed(&self.database, ignored_failure(error)));
        }
        self.check_idle()
    }

    /// Fails if the transaction was idle for too long. The server has ended it then, or soon will.
    fn check_idle(&self) -> Result<(), Verdict> {
        let Some(idle_since) = self.idle_since else {
            return Ok(());
        };
        let idle = idle_since.elapsed();
        let idle_timeout = self.database.settings().idle_timeout;
        if idle < idle_timeout {
            return Ok(());
        }

        let reason = format!(
            "nothing was written, because the transaction waited {} ms for the handler, and idle_timeout is {} ms: do \
             slow work before the first statement",
            idle.as_millis(),
            idle_timeout.as_millis()
        );
        Err(Verdict::failed(&self.database, reason))
    }

    /// Ends the transaction, and a statement that was left running.
    pub(crate) async fn roll_back(&mut self) {
        if self.idle_since.take().is_some() {
            drop(in_time(self.seat.rollback()).await);
        }
        self.seat.clean_up().await;
    }
}
