//! The transaction of an attempt, from its receipt to its commit.

use std::sync::Arc;

use hourhand_core::clock::{Monotonic, monotonic};

use crate::database::{Database, in_time, in_time_after, own, own_bounds};
use crate::driver::Query;
use crate::pool::Seat;
use crate::rules::ignored_failure;
use crate::{Error, Job, Rows, Value, Verdict, receipts};

/// How often beginning is tried. A connection of the pool may be stale, and a receipt may be deleted while it is read.
const TRIES: usize = 5;

pub(crate) struct Transaction {
    pub(crate) database: Arc<Database>,
    pub(crate) seat: Seat,
    /// `None` without receipts.
    job: Option<Arc<dyn Job>>,
    /// The job is known to have had no receipt.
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

/// The answer to a statement, unless the attempt ends.
pub(crate) type Answered = Result<Result<Rows, Error>, Verdict>;

impl Transaction {
    pub(crate) fn new(database: Arc<Database>, seat: Seat, job: Option<Arc<dyn Job>>) -> Self {
        let job = job.filter(|_| database.settings().receipts);
        Self {
            database,
            seat,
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
    pub(crate) async fn run(&mut self, query: Query<'_>) -> Answered {
        self.deadline = query.bounds.deadline;
        if !self.is_open() {
            return self.begin(query).await;
        }
        self.check_idle()?;
        self.idle_since = None;
        let answer = self.seat.run(query).await;
        self.idle_since = (answer.is_ok() || self.seat.is_usable()).then(monotonic);
        Verdict::unless_own(&self.database, answer)
    }

    async fn begin(&mut self, first: Query<'_>) -> Answered {
        let mut error = Error::HasReceipt;
        for _ in 0..TRIES {
            let connected = self.database.connect(&mut self.seat).await;
            let is_new =
                connected.map_err(|trouble| Verdict::unavailable(&self.database, &trouble))?;
            let receipt = self.job.as_ref().map(|job| job.receipt());
            error = match self.seat.begin(receipt, first).await {
                Ok(rows) => {
                    (self.is_first, self.idle_since) = (true, Some(monotonic()));
                    return Ok(Ok(rows));
                }
                Err(error) => error,
            };
            // No savepoint can precede the first statement.
            self.idle_since = Some(monotonic());
            self.roll_back().await;
            match error {
                Error::HasReceipt => self.read_receipt().await?,
                Error::Broken(_) if !is_new => {}
                _ => break,
            }
        }
        Verdict::unless_own(&self.database, Err(error))
    }

    /// Ends the attempt with the job's receipt. Returns `Ok` if that is gone, or belongs to a completed run.
    async fn read_receipt(&mut self) -> Result<(), Verdict> {
        let (Some(job), Ok(dialect)) = (&self.job, self.database.dialect()) else {
            return Ok(());
        };
        let failed = |error| Verdict::of_receipt(&self.database, error);
        let mut parameters = vec![Value::Bytes(job.receipt().key.to_vec())];
        let outcome = match own(
            &mut self.seat,
            &receipts::select(dialect),
            &parameters,
            true,
        )
        .await
        {
            Ok(mut rows) => match rows.values.pop() {
                None => return Ok(()),
                Some(Value::Bytes(outcome)) => outcome,
                Some(_) => Vec::new(),
            },
            Err(Error::Limit(_)) => Vec::new(),
            Err(error) => return Err(failed(error)),
        };
        if !job
            .has_completed_with(&outcome)
            .await
            .map_err(Verdict::Wait)?
        {
            return Err(Verdict::Receipt(outcome));
        }
        parameters.push(Value::Bytes(outcome));
        own(
            &mut self.seat,
            &receipts::delete(dialect),
            &parameters,
            false,
        )
        .await
        .map(drop)
        .map_err(failed)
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
        let query = Query {
            text: "select 1",
            parameters: &[],
            bounds: own_bounds(),
        };
        let answer = in_time(async { Ok(self.begin(query).await) }).await;
        let answer = answer.unwrap_or_else(|silent| Ok(Err(silent)))?;
        answer
            .map(drop)
            .map_err(|error| Verdict::of_receipt(&self.database, error))
    }

    /// Commits, with the outcome in the receipt. A job without statements gets one too, for the keys of its children.
    pub(crate) async fn commit(&mut self, outcome: &[u8]) -> Result<(), Verdict> {
        self.check()?;
        if !self.is_open() && self.job.is_some() {
            self.begin_with_receipt().await?;
        }
        if self.idle_since.take().is_none() {
            return Ok(());
        }
        let receipt = self.job.as_ref().map(|job| (job.receipt(), outcome));
        let answer = in_time_after(self.deadline, self.seat.commit(receipt)).await;
        if let Err(Error::Broken(_)) = answer {
            // Only the receipt shows whether it has committed.
            self.is_first = false;
            self.look_for_receipt().await?;
        }
        let failed = |error| Verdict::failed(&self.database, format!("the commit failed: {error}"));
        Verdict::unless_own(&self.database, answer)?.map_err(failed)
    }

    /// For a rehearsal: fails as a commit would, and stays open.
    pub(crate) async fn try_commit(&mut self) -> Result<(), Verdict> {
        self.check()?;
        let answer = if self.is_open() {
            in_time_after(self.deadline, self.seat.try_commit()).await
        } else {
            Ok(())
        };
        answer.map_err(|error| {
            Verdict::failed(&self.database, format!("the commit would fail: {error}"))
        })
    }

    /// For a rehearsal: keeps or undoes the writes of a step. False if those of earlier steps are lost.
    pub(crate) async fn end_step(&mut self, is_undone: bool) -> bool {
        (self.spoiled_by, self.has_steps) = (None, self.has_steps || self.is_open() && !is_undone);
        if !self.has_steps {
            self.roll_back().await;
            return true;
        }
        let text = if is_undone {
            "rollback to savepoint hourhand_step"
        } else {
            "savepoint hourhand_step"
        };
        let query = Query {
            text,
            parameters: &[],
            bounds: own_bounds(),
        };
        self.is_open() && matches!(self.run(query).await, Ok(Ok(_)))
    }

    /// Whether it may commit.
    fn check(&self) -> Result<(), Verdict> {
        let Some(error) = &self.spoiled_by else {
            return self.check_idle();
        };
        Err(Verdict::failed(&self.database, ignored_failure(error)))
    }

    /// The server has ended a transaction that was idle for too long, or soon will.
    fn check_idle(&self) -> Result<(), Verdict> {
        let (idle, most) = (
            self.idle_since.map(|since| since.elapsed()),
            self.database.settings().idle_timeout,
        );
        let Some(idle) = idle.filter(|idle| *idle >= most) else {
            return Ok(());
        };
        let why = format!(
            "nothing was written, because the transaction waited {} ms for the handler, and idle_timeout is {} ms: do \
             slow work before the first statement",
            idle.as_millis(),
            most.as_millis()
        );
        Err(Verdict::failed(&self.database, why))
    }

    /// Ends the transaction, and a statement that was left running.
    pub(crate) async fn roll_back(&mut self) {
        if self.idle_since.take().is_some() {
            drop(in_time(self.seat.rollback()).await);
        }
        self.seat.clean_up().await;
    }
}
