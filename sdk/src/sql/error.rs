//! Why a statement has no answer, or none that the handler can read.

use std::error::Error;
use std::fmt;

use crate::Refused;

/// Why a statement has no answer, or none that the handler can read. With `?` it is a retry, like any error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SqlError {
    /// The server rejected the statement.
    Failed {
        /// Five characters, such as `23505`.
        sqlstate: String,
        /// The number of the error in MySQL or SQLite; 0 for PostgreSQL.
        code: u32,
        /// What the server said.
        message: String,
        /// The constraint that was violated, if the server names it.
        constraint: Option<String>,
    },
    /// It is not granted, is over a limit, or makes no sense.
    Refused(Refused),
    /// A row is not what the handler reads it as. The text names the column, and never its value.
    Decode(String),
    /// One row was expected, and so many came.
    RowCount(usize),
}

impl SqlError {
    /// The SQLSTATE, if the server rejected the statement.
    pub fn sqlstate(&self) -> Option<&str> {
        if let Self::Failed { sqlstate, .. } = self {
            Some(sqlstate)
        } else {
            None
        }
    }

    /// The number of the error, if MySQL or SQLite rejected the statement.
    pub fn code(&self) -> Option<u32> {
        if let Self::Failed {
            code: code @ 1.., ..
        } = self
        {
            Some(*code)
        } else {
            None
        }
    }

    /// The constraint that was violated, if the server names it.
    pub fn constraint(&self) -> Option<&str> {
        if let Self::Failed { constraint, .. } = self {
            constraint.as_deref()
        } else {
            None
        }
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed {
                message,
                sqlstate,
                code: 0,
                ..
            } => write!(f, "{message} (SQLSTATE {sqlstate})"),
            Self::Failed {
                message,
                sqlstate,
                code,
                ..
            } => {
                write!(f, "{message} (SQLSTATE {sqlstate}, code {code})")
            }
            Self::Refused(refused) => refused.fmt(f),
            Self::Decode(text) => f.write_str(text),
            Self::RowCount(0) => {
                f.write_str("expected one row, got none: use optional if there may be none")
            }
            Self::RowCount(count) => write!(
                f,
                "expected one row, got {count}: use query, or add LIMIT 1"
            ),
        }
    }
}

impl Error for SqlError {}

impl From<Refused> for SqlError {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}
