//! Decides whose fault an error of MySQL is.

use mysql_async::{DriverError, IoError, ServerError};

use crate::{ANSWER_BYTES_MAX, Access, DbError, Error, Trouble, receipts};

const NO_DATABASE: u32 = 1046;
pub(super) const DUPLICATE: u32 = 1062;
/// No right for a table, or for a column.
const DENIED: [u32; 2] = [1142, 1143];
const LOCK_WAIT_TIMEOUT: u32 = 1205;
const UNKNOWN_ZONE: u32 = 1298;
pub(super) const NO_SAVEPOINT: u32 = 1305;
pub(crate) const NO_LOCAL_FILES: &str =
    "a statement may not read the runner's files, and this one has LOCAL INFILE";

/// The text of an error, without the library's prefixes.
pub(super) fn text(error: &mysql_async::Error) -> String {
    match error {
        mysql_async::Error::Server(error) => format!("{} (code {})", error.message, error.code),
        mysql_async::Error::Io(IoError::Io(error)) => error.to_string(),
        mysql_async::Error::Io(IoError::Tls(error)) => error.to_string(),
        mysql_async::Error::Driver(error) => error.to_string(),
        other => other.to_string(),
    }
}

pub(super) fn named_placeholder() -> Error {
    // The library loses track of quotes that follow `-` or `/`.
    Error::Invalid("expected the placeholder ?, and got one such as :name: if that is inside quotes, pass the quoted text as a \
         parameter".into())
}

pub(super) fn ended() -> Error {
    Error::Invalid(
        "a statement has ended the attempt's transaction, so a part of its writes may stay: remove COMMIT, ROLLBACK and \
         DDL from the procedure, or grant \"autocommit\""
            .into(),
    )
}

pub(super) fn past_deadline() -> Error {
    let message = "the statement ran past the job's timeout".into();
    Error::Failed(DbError {
        sqlstate: "70100".into(),
        code: 1317,
        message,
        constraint: None,
    })
}

/// For the statements that set the session up.
pub(super) fn of_setup(error: Error) -> Error {
    match error {
        Error::Failed(error) if error.code == UNKNOWN_ZONE => {
            Error::Unavailable(Trouble::down(format!("time_zone: {error}")))
        }
        Error::Failed(error) => Error::Unavailable(Trouble::down(format!(
            "cannot set the session up: {error}: expected MySQL 8, MariaDB 10.5, or newer"
        ))),
        other => other,
    }
}

/// For a statement on the table of receipts.
pub(super) fn of_receipts(error: Error) -> Error {
    match error {
        // The wait for another attempt has taken too long, or was interrupted.
        Error::Failed(error) if error.code == LOCK_WAIT_TIMEOUT || error.sqlstate == "70100" => {
            Error::Conflict(error)
        }
        Error::Failed(error) if error.code == UNKNOWN_ZONE => of_setup(Error::Failed(error)),
        Error::Failed(error) if error.code == NO_DATABASE => Error::Unavailable(Trouble {
            from: Access::Write,
            message:
                "receipts need a database: add it to the URL, as in mysql://USER@HOST/DATABASE"
                    .into(),
        }),
        Error::Failed(error) => Error::Unavailable(receipts::unusable(error.message)),
        other => other,
    }
}

/// For the update of a receipt. Its insert has worked, so any error but a missing right is the handler's doing.
pub(super) fn of_outcome(error: Error) -> Error {
    match &error {
        Error::Failed(failed) if DENIED.contains(&failed.code) => of_receipts(error),
        _ => error,
    }
}

impl From<mysql_async::Error> for Error {
    fn from(error: mysql_async::Error) -> Self {
        match error {
            mysql_async::Error::Server(error) => of_server(error),
            mysql_async::Error::Driver(DriverError::MixedParams | DriverError::Params(_)) => {
                named_placeholder()
            }
            mysql_async::Error::Driver(DriverError::LocalInfile(_)) => {
                Self::Invalid(NO_LOCAL_FILES.into())
            }
            // The library does not export the type of this error.
            other if text(&other).contains("larger than max_allowed_packet") => Self::Limit(
                format!("a row may have at most {ANSWER_BYTES_MAX} bytes, and this one has more"),
            ),
            other => Self::Broken(format!("the connection was lost: {}", text(&other))),
        }
    }
}

fn of_server(
    ServerError {
        code,
        mut message,
        state,
    }: ServerError,
) -> Error {
    let trouble = |from, advice| {
        Error::Unavailable(Trouble {
            from,
            message: format!("{message} (code {code}): {advice}"),
        })
    };
    match code {
        // A handler's own SIGNAL has a SQLSTATE of this class.
        _ if state.starts_with("45") => {}
        3 | 1021 | 1114 | 3675 => return trouble(Access::Autocommit, "free space on the server"),
        1030 if message.contains("error 28 ") => {
            return trouble(Access::Autocommit, "free space on the server");
        }
        1290 if !message.contains("read-only") && !message.contains("read_only") => {}
        1036 | 1290 | 1836 | 1874 => {
            return trouble(Access::Autocommit, "name a server that takes writes");
        }
        _ if u32::from(code) == UNKNOWN_ZONE => {
            message += ": load the server's tables of time zones, or name an offset"
        }
        1665 => return trouble(Access::Autocommit, "set binlog_format to ROW or MIXED"),
        1040 | 1203 | 1226 | 1461 => return trouble(Access::Read, "raise the server's limit"),
        1047 | 1820 => return trouble(Access::Read, "check the server and the user's password"),
        // The statement is too large, which the next connection would not change.
        1153 => {}
        1053 | 1152..=1161 | 1184 | 1927 | 3169 | 4031 => {
            return Error::Broken(format!("the connection was lost: {message} (code {code})"));
        }
        _ => {}
    }
    let between = |before: &str, after: char| {
        let (_, rest) = message.rsplit_once(before)?;
        rest.split(after).next().map(str::to_owned)
    };
    let constraint = match code {
        // MySQL puts the table before the name, and MariaDB does not.
        1062 | 1586 => {
            between(" for key '", '\'').and_then(|key| key.rsplit('.').next().map(str::to_owned))
        }
        1451 | 1452 | 4025 => between("CONSTRAINT `", '`'),
        3819 => between("constraint '", '\''),
        _ => None,
    };
    // The entry is a row's value.
    if let (1062 | 1586, Some((_, key))) = (code, message.rsplit_once(" for key ")) {
        message = format!("Duplicate entry for key {key}");
    }
    let error = DbError {
        sqlstate: state,
        code: code.into(),
        message,
        constraint,
    };
    if matches!(code, 1020 | 1213 | 3101) {
        Error::Conflict(error)
    } else {
        Error::Failed(error)
    }
}
