//! The errors of statements and connections. No message contains a password.

use crate::DatabaseAccess;

/// The SQLSTATE of a syntax error in PostgreSQL and SQLite.
pub(crate) const SYNTAX_ERROR: &str = "42601";

/// The URL or the time zone of a database is missing or invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DatabaseSettingError(pub(crate) String);

hourhand_core::error_into_string!(DatabaseSettingError);

/// Why the runner does not send a statement, and what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RefusedStatementError(pub(crate) String);

hourhand_core::error_into_string!(RefusedStatementError);

/// An error that the server reported for a statement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message} (SQLSTATE {sqlstate}{})", if *code == 0 { String::new() } else { format!(", code {code}") })]
pub struct DbError {
    /// Five characters, such as `23505`.
    pub sqlstate: String,
    /// The number of the error in MySQL or SQLite. 0 for PostgreSQL.
    pub code: u32,
    /// The server's message, without its details, which quote rows.
    pub message: String,
    /// The constraint that was violated, if the server names it.
    pub constraint: Option<String>,
}

/// Why jobs must wait for a database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DatabaseOutage {
    /// The lowest access that does not work. Handlers with a lower one keep running.
    pub min_access: DatabaseAccess,
    /// The cause, and what to do. It does not name the database.
    pub message: String,
}

impl DatabaseOutage {
    /// An outage of every access, reads included.
    pub fn total(message: impl Into<String>) -> Self {
        Self {
            min_access: DatabaseAccess::Read,
            message: message.into(),
        }
    }
}

/// The error of a driver.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SqlDriverError {
    /// The server rejected the statement.
    #[error(transparent)]
    Failed(DbError),
    /// The server rolled back because of another transaction, as after a deadlock. A repetition may succeed.
    #[error(transparent)]
    Conflict(DbError),
    /// The answer is too large.
    #[error("{0}")]
    Limit(String),
    /// The driver does not send this statement or parameter.
    #[error("{0}")]
    Invalid(String),
    /// A file is refused before its first statement runs, because of the statement at `index`.
    #[error("{reason}")]
    InvalidInFile { index: usize, reason: String },
    /// The statement would change a value or choose other rows than its author means. The message has what to write instead.
    #[error("{0}")]
    WrongValue(String),
    /// The connection is lost. After a commit was sent, its result is unknown.
    #[error("{0}")]
    ConnectionLost(String),
    /// The job is not at fault: no connection, a full disk, a read-only server, or no receipts table.
    #[error(transparent)]
    Unavailable(DatabaseOutage),
    /// An earlier attempt has committed this job's receipt.
    #[error("the job has a receipt")]
    HasReceipt,
}

/// What a handler gets instead of rows.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum SqlCallError {
    /// The server rejected the statement. The message quotes no parameter.
    #[error(transparent)]
    Failed(DbError),
    /// The statement exceeds one of the job's limits.
    #[error("{0}")]
    Limit(String),
    /// The statement is not allowed here. The message has what was expected, and what was found.
    #[error("{0}")]
    Invalid(String),
    /// A file is refused before its first statement runs, because of the statement at `index`.
    #[error("{reason}")]
    InvalidInFile { index: usize, reason: String },
    /// The attempt cannot go on, and the handler must be stopped. The [`SqlExecutor`](crate::SqlExecutor) has the reason.
    #[error("the database has ended the attempt")]
    AttemptEnded,
}
