//! Why a call of the spool failed.

use std::path::Path;

use hourhand_store::StoreError;
use rusqlite::ErrorCode;

use super::Spool;
use crate::file::errors::store_error;

/// Why a call of the spool failed. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpoolError {
    /// The spool or its disk is full.
    #[error("the spool is full: {0}")]
    Full(String),
    /// Other programs have locked the file for too long.
    #[error("the spool is busy: {0}")]
    Busy(String),
    /// Waiting does not help: the file is damaged, belongs to another program, or is read-only.
    #[error("the spool cannot be used: {0}")]
    Unusable(String),
}

/// A function for `map_err` that converts SQLite errors on the file of `spool`.
pub(super) fn sql_error(spool: &Spool) -> impl Fn(rusqlite::Error) -> SpoolError + '_ {
    |error| spool_error(&error, &spool.path())
}

/// Converts an SQLite error on the spool's file.
pub(super) fn spool_error(error: &rusqlite::Error, path: &Path) -> SpoolError {
    let shown_path = path.display();
    match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase) => SpoolError::Unusable(format!(
            "{shown_path} is not an SQLite database: move it away, and another is made, or name another directory with --spool-dir"
        )),
        Some(ErrorCode::DatabaseCorrupt) => SpoolError::Unusable(format!(
            "{shown_path} is damaged ({error}): move it away and keep it, for jobs in it may not be in the store; `sqlite3 FILE .recover` \
             shows what can be read"
        )),
        _ => store_error(error, path).into(),
    }
}

impl From<StoreError> for SpoolError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Full(text) => Self::Full(text),
            StoreError::NotReady { message: text, .. } => Self::Busy(text),
            StoreError::Invalid(text)
            | StoreError::Unreachable(text)
            | StoreError::Unreplicated(text)
            | StoreError::Refused { message: text, .. } => Self::Unusable(text),
        }
    }
}
