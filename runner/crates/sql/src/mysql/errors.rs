//! Decides whose fault an error of MySQL is.

use mysql_async::{DriverError, IoError, ServerError};

use crate::{ANSWER_BYTES_MAX, DatabaseAccess, DatabaseOutage, DbError, SqlDriverError, receipts};

const NO_DATABASE: u32 = 1046;
pub(super) const DUPLICATE_ENTRY: u32 = 1062;
/// No right for a table, or for a column.
const ACCESS_DENIED: [u32; 2] = [1142, 1143];
const LOCK_WAIT_TIMEOUT: u32 = 1205;
const UNKNOWN_ZONE: u32 = 1298;
pub(super) const NO_SAVEPOINT: u32 = 1305;
pub(crate) const NO_LOCAL_FILES: &str =
    "a statement may not read the runner's files, and this one has LOCAL INFILE";

pub(super) const TABLE_FULL: u16 = 1114;
const DISK_FULL: [u16; 4] = [3, 1021, TABLE_FULL, 3675];
/// Its message has the error number of the operating system, which is 28 for a full disk.
const STORAGE_ENGINE_ERROR: u16 = 1030;
/// Its message names the server's option, which may be `read-only`.
const PREVENTED_BY_OPTION: u16 = 1290;
const READ_ONLY: [u16; 4] = [1036, PREVENTED_BY_OPTION, 1836, 1874];
const WRONG_BINLOG_FORMAT: u16 = 1665;
pub(super) const CONNECTION_LIMITS: [u16; 3] = [1040, 1203, 1226];
const TOO_MANY_PREPARED_STATEMENTS: u16 = 1461;
const UNKNOWN_COMMAND: u16 = 1047;
const PASSWORD_EXPIRED: u16 = 1820;
const PACKET_TOO_LARGE: u16 = 1153;
const UNIQUE_VIOLATIONS: [u16; 2] = [1062, 1586];
const ROW_IS_REFERENCED: u16 = 1451;
const NO_REFERENCED_ROW: u16 = 1452;
const MARIADB_CHECK_VIOLATION: u16 = 4025;
const MYSQL_CHECK_VIOLATION: u16 = 3819;
/// A row that has changed since it was read, a deadlock, and a rollback by group replication.
const CONFLICTS: [u16; 3] = [1020, 1213, 3101];
const INTERRUPTED: u32 = 1317;
const INTERRUPTED_SQLSTATE: &str = "70100";

/// The text of an error, without the library's prefixes.
pub(super) fn plain_message(error: &mysql_async::Error) -> String {
    match error {
        mysql_async::Error::Server(error) => format!("{} (code {})", error.message, error.code),
        mysql_async::Error::Io(IoError::Io(error)) => error.to_string(),
        mysql_async::Error::Io(IoError::Tls(error)) => error.to_string(),
        mysql_async::Error::Driver(error) => error.to_string(),
        other => other.to_string(),
    }
}

pub(super) fn named_placeholder() -> SqlDriverError {
    // The library loses track of quotes that follow `-` or `/`.
    SqlDriverError::Invalid("expected the placeholder ?, and got one such as :name: if that is inside quotes, pass the quoted text as a \
         parameter".into())
}

pub(super) fn transaction_ended() -> SqlDriverError {
    SqlDriverError::Invalid(
        "a statement has ended the attempt's transaction, so a part of its writes may stay: remove COMMIT, ROLLBACK and \
         DDL from the procedure, or grant \"autocommit\""
            .into(),
    )
}

pub(super) fn past_deadline() -> SqlDriverError {
    let message = "the statement ran past the job's timeout".into();
    SqlDriverError::Failed(DbError {
        sqlstate: INTERRUPTED_SQLSTATE.into(),
        code: INTERRUPTED,
        message,
        constraint: None,
    })
}

/// Turns a failure to set the session up into an outage.
pub(super) fn classify_setup_error(error: SqlDriverError) -> SqlDriverError {
    match error {
        SqlDriverError::Failed(error) if error.code == UNKNOWN_ZONE => {
            SqlDriverError::Unavailable(DatabaseOutage::total(format!("time_zone: {error}")))
        }
        SqlDriverError::Failed(error) => SqlDriverError::Unavailable(DatabaseOutage::total(
            format!("cannot set the session up: {error}: expected MySQL 8, MariaDB 10.5, or newer"),
        )),
        other => other,
    }
}

/// Turns a failure on the receipts table into a conflict or an outage.
pub(super) fn classify_receipt_error(error: SqlDriverError) -> SqlDriverError {
    match error {
        // The wait for another attempt has taken too long, or was interrupted.
        SqlDriverError::Failed(error)
            if error.code == LOCK_WAIT_TIMEOUT || error.sqlstate == INTERRUPTED_SQLSTATE =>
        {
            SqlDriverError::Conflict(error)
        }
        SqlDriverError::Failed(error) if error.code == UNKNOWN_ZONE => {
            classify_setup_error(SqlDriverError::Failed(error))
        }
        SqlDriverError::Failed(error) if error.code == NO_DATABASE => {
            SqlDriverError::Unavailable(DatabaseOutage {
                min_access: DatabaseAccess::Write,
                message:
                    "receipts need a database: add it to the URL, as in mysql://USER@HOST/DATABASE"
                        .into(),
            })
        }
        SqlDriverError::Failed(error) => {
            SqlDriverError::Unavailable(receipts::unusable_table(error.message))
        }
        other => other,
    }
}

/// Classifies a failed update of a receipt. The insert has worked, so the handler has caused any
/// error except a missing right.
pub(super) fn classify_outcome_error(error: SqlDriverError) -> SqlDriverError {
    match &error {
        SqlDriverError::Failed(failed) if ACCESS_DENIED.contains(&failed.code) => {
            classify_receipt_error(error)
        }
        _ => error,
    }
}

impl From<mysql_async::Error> for SqlDriverError {
    fn from(error: mysql_async::Error) -> Self {
        match error {
            mysql_async::Error::Server(error) => classify_server_error(error),
            mysql_async::Error::Driver(DriverError::MixedParams | DriverError::Params(_)) => {
                named_placeholder()
            }
            mysql_async::Error::Driver(DriverError::LocalInfile(_)) => {
                Self::Invalid(NO_LOCAL_FILES.into())
            }
            // The library does not export the type of this error. After an upgrade, compare this
            // text with that of `PacketCodecError::PacketTooLarge` in mysql_common.
            other if plain_message(&other).contains("larger than max_allowed_packet") => {
                Self::Limit(format!(
                    "a row may have at most {ANSWER_BYTES_MAX} bytes, and this one has more"
                ))
            }
            other => Self::ConnectionLost(format!(
                "the connection was lost: {}",
                plain_message(&other)
            )),
        }
    }
}

fn classify_server_error(error: ServerError) -> SqlDriverError {
    let ServerError {
        code,
        mut message,
        state,
    } = error;

    // A handler's own SIGNAL has a SQLSTATE of this class, and can have any code.
    let is_signal = state.starts_with("45");
    if !is_signal {
        if let Some((min_access, advice)) = outage_advice(code, &message) {
            let message = format!("{message} (code {code}): {advice}");
            return SqlDriverError::Unavailable(DatabaseOutage {
                min_access,
                message,
            });
        }
        if is_connection_lost(code) {
            return SqlDriverError::ConnectionLost(format!(
                "the connection was lost: {message} (code {code})"
            ));
        }
        if u32::from(code) == UNKNOWN_ZONE {
            message += ": load the server's tables of time zones, or name an offset";
        }
    }

    let constraint = violated_constraint(code, &message).map(str::to_owned);
    // The duplicate entry is a row's value, which must not be logged.
    if UNIQUE_VIOLATIONS.contains(&code)
        && let Some((_, key)) = message.rsplit_once(" for key ")
    {
        message = format!("Duplicate entry for key {key}");
    }

    let error = DbError {
        sqlstate: state,
        code: code.into(),
        message,
        constraint,
    };
    if CONFLICTS.contains(&code) {
        SqlDriverError::Conflict(error)
    } else {
        SqlDriverError::Failed(error)
    }
}

/// For an error that the job has not caused: the lowest access that fails, and what to do.
fn outage_advice(code: u16, message: &str) -> Option<(DatabaseAccess, &'static str)> {
    let is_disk_full =
        DISK_FULL.contains(&code) || code == STORAGE_ENGINE_ERROR && message.contains("error 28 ");
    let is_at_limit = CONNECTION_LIMITS.contains(&code) || code == TOO_MANY_PREPARED_STATEMENTS;

    match code {
        _ if is_disk_full => Some((DatabaseAccess::Autocommit, "free space on the server")),
        PREVENTED_BY_OPTION if !message.contains("read-only") && !message.contains("read_only") => {
            None
        }
        _ if READ_ONLY.contains(&code) => Some((
            DatabaseAccess::Autocommit,
            "name a server that takes writes",
        )),
        WRONG_BINLOG_FORMAT => Some((
            DatabaseAccess::Autocommit,
            "set binlog_format to ROW or MIXED",
        )),
        _ if is_at_limit => Some((DatabaseAccess::Read, "raise the server's limit")),
        UNKNOWN_COMMAND | PASSWORD_EXPIRED => Some((
            DatabaseAccess::Read,
            "check the server and the user's password",
        )),
        _ => None,
    }
}

/// Whether the code means a shutdown, a network error, or a killed or expired session.
fn is_connection_lost(code: u16) -> bool {
    // A statement that is too large would fail on the next connection too.
    code != PACKET_TOO_LARGE && matches!(code, 1053 | 1152..=1161 | 1184 | 1927 | 3169 | 4031)
}

/// Extracts the name of the constraint from the server's message.
fn violated_constraint(code: u16, message: &str) -> Option<&str> {
    let between = |before: &str, after: char| {
        let (_, rest) = message.rsplit_once(before)?;
        rest.split(after).next()
    };

    match code {
        // MySQL puts the table before the name, and MariaDB does not.
        _ if UNIQUE_VIOLATIONS.contains(&code) => between(" for key '", '\'')?.rsplit('.').next(),
        ROW_IS_REFERENCED | NO_REFERENCED_ROW | MARIADB_CHECK_VIOLATION => {
            between("CONSTRAINT `", '`')
        }
        MYSQL_CHECK_VIOLATION => between("constraint '", '\''),
        _ => None,
    }
}
