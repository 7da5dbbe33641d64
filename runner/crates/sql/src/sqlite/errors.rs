//! SQLite's errors as those of a driver, with the SQLSTATEs that PostgreSQL has for them.

use std::path::Path;

use rusqlite::ffi;

use super::hooks::{GROWTH_BYTES_MAX, VALUE_BYTES_MAX};
use crate::{DatabaseAccess, DatabaseOutage, DbError, SqlDriverError};

/// Parts of the messages of `SQLITE_ERROR`, which is the code of most wrong statements.
const SQLSTATES_BY_MESSAGE: [(&str, &str); 10] = [
    ("no such table", "42P01"),
    ("no such column", "42703"),
    ("has no column named", "42703"),
    ("no such function", "42883"),
    ("no such savepoint", "3B001"),
    ("syntax error", "42601"),
    ("incomplete input", "42601"),
    ("unrecognized token", "42601"),
    ("integer overflow", "22003"),
    ("malformed JSON", "22P02"),
];

pub(super) fn statement_error(
    sqlstate: &str,
    code: i32,
    message: impl Into<String>,
) -> SqlDriverError {
    SqlDriverError::Failed(DbError {
        sqlstate: sqlstate.into(),
        code: code.unsigned_abs(),
        message: message.into(),
        constraint: None,
    })
}

pub(super) fn memory_limit_error() -> SqlDriverError {
    SqlDriverError::Limit(format!(
        "a statement may use at most {GROWTH_BYTES_MAX} bytes of memory, and this one needs more: work in pages"
    ))
}

/// Converts SQLite's error to an outage, a limit or a failed statement. `access` is the statement's,
/// because a lock that blocks a writer need not block readers.
pub(super) fn classify_error(
    error: rusqlite::Error,
    path: &Path,
    access: DatabaseAccess,
) -> SqlDriverError {
    let (code, message) = match error {
        rusqlite::Error::SqliteFailure(error, message) => (
            error.extended_code.get(),
            message.unwrap_or_else(|| error.to_string()),
        ),
        rusqlite::Error::SqlInputError { error, msg, .. } => (error.extended_code.get(), msg),
        other => return SqlDriverError::Invalid(other.to_string()),
    };
    let outage = |min_access, advice| {
        SqlDriverError::Unavailable(DatabaseOutage {
            min_access,
            message: format!("{}: {message}: {advice}", path.display()),
        })
    };

    let primary_code = code & 0xff;
    let sqlstate = match primary_code {
        ffi::SQLITE_BUSY | ffi::SQLITE_PROTOCOL => {
            return outage(access, "end the long transaction that holds the lock");
        }
        ffi::SQLITE_FULL => return outage(access, "free space on its disk"),
        ffi::SQLITE_READONLY | ffi::SQLITE_PERM | ffi::SQLITE_CANTOPEN => {
            let advice = "let the runner's user write the file, its -wal and -shm, and its directory; two users need a \
                          shared group and a setgid directory (chmod g+ws)";
            return outage(access, advice);
        }
        ffi::SQLITE_IOERR => return outage(access, "check its disk, and the space on it"),
        // A statement can cause this in an intact file, as by deleting from a full-text index what is not in it.
        ffi::SQLITE_CORRUPT if code == ffi::SQLITE_CORRUPT_VTAB => "XX002",
        ffi::SQLITE_CORRUPT | ffi::SQLITE_NOTADB => {
            return outage(DatabaseAccess::Read, "name an intact SQLite file");
        }
        ffi::SQLITE_NOMEM => return memory_limit_error(),
        ffi::SQLITE_TOOBIG => {
            return SqlDriverError::Limit(format!(
                "a value or a row may have at most {VALUE_BYTES_MAX} bytes, and this one has more"
            ));
        }
        ffi::SQLITE_INTERRUPT => {
            return statement_error("57014", code, "the statement ran past the job's timeout");
        }
        ffi::SQLITE_MISMATCH => "42804",
        ffi::SQLITE_CONSTRAINT => match code {
            ffi::SQLITE_CONSTRAINT_UNIQUE
            | ffi::SQLITE_CONSTRAINT_PRIMARYKEY
            | ffi::SQLITE_CONSTRAINT_ROWID => "23505",
            ffi::SQLITE_CONSTRAINT_NOTNULL => "23502",
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY => "23503",
            ffi::SQLITE_CONSTRAINT_CHECK => "23514",
            ffi::SQLITE_CONSTRAINT_DATATYPE => "42804",
            _ => "23000",
        },
        ffi::SQLITE_ERROR => SQLSTATES_BY_MESSAGE
            .iter()
            .find(|(part, _)| message.contains(part))
            .map_or("42000", |(_, state)| state),
        _ => "HY000",
    };

    let constraint = message
        .split_once(" constraint failed: ")
        .map(|(_, name)| name.to_owned());
    SqlDriverError::Failed(DbError {
        sqlstate: sqlstate.into(),
        code: code.unsigned_abs(),
        message,
        constraint,
    })
}
