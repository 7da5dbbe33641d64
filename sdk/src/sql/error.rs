//! The error of a SQL statement.

use std::error::Error;
use std::fmt;

use crate::Refused;

/// Why a statement has failed, or its rows cannot be read. With `?` it is a retry, like any error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SqlError {
    /// The server rejected the statement.
    Failed {
        /// Five characters, such as `23505`.
        sqlstate: String,
        /// The number of the error in MySQL or SQLite; 0 for PostgreSQL.
        code: u32,
        /// The server's error message.
        message: String,
        /// The constraint that was violated, if the server names it.
        constraint: Option<String>,
    },
    /// The statement is not granted, exceeds a limit, or is invalid.
    Refused(Refused),
    /// A row cannot be read as the requested type. The message names the column, never its value.
    Decode(String),
    /// One row was expected. Holds the actual number of rows.
    RowCount(usize),
}

impl SqlError {
    /// The SQLSTATE, if the server rejected the statement.
    pub fn sqlstate(&self) -> Option<&str> {
        match self {
            Self::Failed { sqlstate, .. } => Some(sqlstate),
            _ => None,
        }
    }

    /// The number of the error, if MySQL or SQLite rejected the statement.
    pub fn code(&self) -> Option<u32> {
        match self {
            Self::Failed { code, .. } if *code != 0 => Some(*code),
            _ => None,
        }
    }

    /// The constraint that was violated, if the server names it.
    pub fn constraint(&self) -> Option<&str> {
        match self {
            Self::Failed { constraint, .. } => constraint.as_deref(),
            _ => None,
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
