//! What a database makes of an attempt, whatever its handler returns.

use std::sync::Arc;

use crate::{Database, DbError, Error, Trouble};

/// An end of an attempt that goes before the handler's own.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
    /// An attempt has committed. Its outcome is empty if the receipt has none.
    Receipt(Vec<u8>),
    /// The cause is not the job's, which waits and uses no attempt.
    Wait(String),
    /// A deadlock, a lost connection, or a timeout that may not be the job's. The cause is the job's only if it repeats.
    Again(String),
    /// The attempt has failed.
    Failed(String),
}

impl Verdict {
    /// Also lets the other jobs of the database wait.
    pub(crate) fn unavailable(database: &Arc<Database>, trouble: &Trouble) -> Self {
        database.report(trouble);
        Self::waits(database, trouble)
    }

    pub(crate) fn waits(database: &Database, trouble: &Trouble) -> Self {
        Self::Wait(format!(
            "database {} is unavailable: {trouble}",
            database.name()
        ))
    }

    pub(crate) fn failed(database: &Database, why: String) -> Self {
        Self::Failed(format!("database {}: {why}", database.name()))
    }

    /// For an error while the receipt is looked for.
    pub(crate) fn of_receipt(database: &Arc<Database>, error: Error) -> Self {
        match error {
            Error::Unavailable(trouble) => Self::unavailable(database, &trouble),
            error => Self::Again(format!(
                "database {}: cannot read the receipt: {error}",
                database.name()
            )),
        }
    }

    /// Separates the errors that end the attempt from those of the statement itself.
    pub(crate) fn unless_own<T>(
        database: &Arc<Database>,
        answer: Result<T, Error>,
    ) -> Result<Result<T, Error>, Self> {
        let name = database.name();
        match answer {
            Err(Error::Unavailable(trouble)) => Err(Self::unavailable(database, &trouble)),
            // Not the server's message, which may quote a parameter.
            Err(Error::Conflict(DbError { sqlstate, .. })) => Err(Self::Again(format!(
                "database {name}: a deadlock or a conflict with another transaction (SQLSTATE {sqlstate})"
            ))),
            Err(error @ (Error::Broken(_) | Error::HasReceipt)) => {
                Err(Self::Again(format!("database {name}: {error}")))
            }
            own => Ok(own),
        }
    }
}
