//! The ways in which a database ends an attempt, whatever the handler returns.

use std::sync::Arc;

use crate::{Database, DatabaseOutage, DbError, SqlDriverError};

/// An outcome of an attempt that overrides the handler's.
#[derive(Debug, Clone, PartialEq)]
pub enum DatabaseAttemptVerdict {
    /// An attempt has committed. Its outcome is empty if the receipt has none.
    AlreadyCommitted(Vec<u8>),
    /// The job is not at fault. It waits, and this doesn't count as an attempt.
    Wait(String),
    /// A lost connection or a timeout. The job is at fault only if this repeats.
    Retry(String),
    /// A deadlock or a serialisation failure: another transaction has won, and nothing is written.
    Conflict(String),
    /// The job has kept SQLite's one writer waiting for longer than `idle_timeout`, and nothing is written.
    IdleTooLong(String),
    /// The attempt has failed.
    Failed(String),
    /// The attempt has failed, and a retry would fail too, or write again.
    Permanent(String),
}

impl DatabaseAttemptVerdict {
    /// Marks the database as unavailable, so that this job and its other jobs wait.
    pub(crate) fn report_outage(database: &Arc<Database>, outage: &DatabaseOutage) -> Self {
        database.report_outage(outage);
        Self::wait_out(database, outage)
    }

    pub(crate) fn wait_out(database: &Database, outage: &DatabaseOutage) -> Self {
        Self::Wait(format!(
            "database {} is unavailable: {outage}",
            database.name()
        ))
    }

    pub(crate) fn failed(database: &Database, reason: String) -> Self {
        Self::Failed(format!("database {}: {reason}", database.name()))
    }

    pub(crate) fn permanent(database: &Database, reason: &str) -> Self {
        Self::Permanent(format!("database {}: {reason}", database.name()))
    }

    /// The same verdict of a search for the receipt, after a commit without a reply.
    pub(crate) fn after_unanswered_commit(mut self) -> Self {
        if let Self::Wait(reason)
        | Self::Retry(reason)
        | Self::Conflict(reason)
        | Self::Failed(reason) = &mut self
        {
            reason.push_str("; it may have committed");
        }
        self
    }

    /// The verdict for an error while reading the receipt.
    pub(crate) fn from_receipt_error(database: &Arc<Database>, error: SqlDriverError) -> Self {
        match error {
            SqlDriverError::Unavailable(outage) => Self::report_outage(database, &outage),
            error => Self::Retry(format!(
                "database {}: cannot read the receipt: {error}",
                database.name()
            )),
        }
    }
}

/// Why a statement of an attempt returns no rows.
pub(crate) enum StatementError {
    /// The statement itself has failed, and the handler gets the error.
    ForHandler(SqlDriverError),
    /// The attempt cannot continue.
    EndsAttempt(DatabaseAttemptVerdict),
}

impl StatementError {
    pub(crate) fn invalid(reason: String) -> Self {
        Self::ForHandler(SqlDriverError::Invalid(reason))
    }

    pub(crate) fn invalid_in_file(index: usize, reason: String) -> Self {
        Self::ForHandler(SqlDriverError::InvalidInFile { index, reason })
    }

    /// Separates the errors that end the attempt from those of the statement itself. Reports an
    /// outage to `database`.
    pub(crate) fn classify(database: &Arc<Database>, error: SqlDriverError) -> Self {
        let name = database.name();
        let verdict = match error {
            SqlDriverError::Unavailable(outage) => {
                DatabaseAttemptVerdict::report_outage(database, &outage)
            }
            // The server's message is left out, because it may quote a parameter.
            SqlDriverError::Conflict(DbError { sqlstate, .. }) => {
                DatabaseAttemptVerdict::Conflict(format!(
                    "database {name}: a deadlock or a conflict with another transaction (SQLSTATE {sqlstate})"
                ))
            }
            SqlDriverError::ConnectionLost(_) | SqlDriverError::HasReceipt => {
                DatabaseAttemptVerdict::Retry(format!("database {name}: {error}"))
            }
            SqlDriverError::WrongValue(reason) => {
                DatabaseAttemptVerdict::permanent(database, &reason)
            }
            SqlDriverError::Failed(_)
            | SqlDriverError::Limit(_)
            | SqlDriverError::Invalid(_)
            | SqlDriverError::InvalidInFile { .. } => {
                return Self::ForHandler(error);
            }
        };

        Self::EndsAttempt(verdict)
    }
}

impl From<DatabaseAttemptVerdict> for StatementError {
    fn from(verdict: DatabaseAttemptVerdict) -> Self {
        Self::EndsAttempt(verdict)
    }
}
