//! The ways in which a database ends an attempt, whatever the handler returns.

use std::sync::Arc;

use crate::{Database, DbError, Error, Trouble};

/// An outcome of an attempt that overrides the handler's.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// An attempt has committed. Its outcome is empty if the receipt has none.
    Receipt(Vec<u8>),
    /// The job is not at fault. It waits, and this doesn't count as an attempt.
    Wait(String),
    /// A deadlock, a lost connection or a timeout. The job is at fault only if this repeats.
    Again(String),
    /// The attempt has failed.
    Failed(String),
}

impl Verdict {
    /// Marks the database as unavailable, so that this job and its other jobs wait.
    pub(crate) fn unavailable(database: &Arc<Database>, outage: &Trouble) -> Self {
        database.report(outage);
        Self::waits(database, outage)
    }

    pub(crate) fn waits(database: &Database, outage: &Trouble) -> Self {
        Self::Wait(format!(
            "database {} is unavailable: {outage}",
            database.name()
        ))
    }

    pub(crate) fn failed(database: &Database, reason: String) -> Self {
        Self::Failed(format!("database {}: {reason}", database.name()))
    }

    /// The verdict for an error while reading the receipt.
    pub(crate) fn of_receipt(database: &Arc<Database>, error: Error) -> Self {
        match error {
            Error::Unavailable(outage) => Self::unavailable(database, &outage),
            error => Self::Again(format!(
                "database {}: cannot read the receipt: {error}",
                database.name()
            )),
        }
    }
}

/// Why a statement of an attempt returns no rows.
pub(crate) enum StatementError {
    /// The statement itself has failed, and the handler gets the error.
    ForHandler(Error),
    /// The attempt cannot continue.
    EndsAttempt(Verdict),
}

impl StatementError {
    pub(crate) fn invalid(reason: String) -> Self {
        Self::ForHandler(Error::Invalid(reason))
    }

    /// Separates the errors that end the attempt from those of the statement itself. Reports an
    /// outage to `database`.
    pub(crate) fn classify(database: &Arc<Database>, error: Error) -> Self {
        let name = database.name();
        let verdict = match error {
            Error::Unavailable(outage) => Verdict::unavailable(database, &outage),
            // The server's message is left out, because it may quote a parameter.
            Error::Conflict(DbError { sqlstate, .. }) => Verdict::Again(format!(
                "database {name}: a deadlock or a conflict with another transaction (SQLSTATE {sqlstate})"
            )),
            Error::Broken(_) | Error::HasReceipt => {
                Verdict::Again(format!("database {name}: {error}"))
            }
            Error::Failed(_) | Error::Limit(_) | Error::Invalid(_) => {
                return Self::ForHandler(error);
            }
        };

        Self::EndsAttempt(verdict)
    }
}

impl From<Verdict> for StatementError {
    fn from(verdict: Verdict) -> Self {
        Self::EndsAttempt(verdict)
    }
}
