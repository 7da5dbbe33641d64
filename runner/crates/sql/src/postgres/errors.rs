//! Decides whose fault an error of PostgreSQL is.

use super::PostgresConnection;
use super::pipeline::{PipelineFailure, SqlPipelineStepRole};
use crate::{DatabaseAccess, DatabaseOutage, DbError, SqlDriverError, receipts};

const SERIALIZATION_FAILURE: &str = "40001";
const DEADLOCK: &str = "40P01";
const QUERY_CANCELED: &str = "57014";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const UNKNOWN_PREPARED_STATEMENT: &str = "26000";
const INVALID_PARAMETER_VALUE: &str = "22023";
const DISK_FULL: &str = "53100";
const TOO_MANY_CONNECTIONS: &str = "53300";
const CANNOT_CONNECT_NOW: &str = "57P03";
const READ_ONLY_TRANSACTION: &str = "25006";
const UNIQUE_VIOLATION: &str = "23505";
const DIVISION_BY_ZERO: &str = "22012";
const INVALID_TEXT_REPRESENTATION: &str = "22P02";
const PROTOCOL_VIOLATION: &str = "08P01";

/// The SQLSTATEs of a parameter whose type the server cannot infer, and of one for which it may have inferred another.
const UNTYPED: [&str; 2] = ["42P18", "42P08"];
const MISTYPED: [&str; 5] = ["42725", "42883", "42804", "22007", "22008"];

impl PostgresConnection {
    /// Converts a server's error to the driver's, by its SQLSTATE and the step that has failed.
    pub(super) fn classify(&mut self, failure: PipelineFailure) -> SqlDriverError {
        let mut error = failure.error;
        let unavailable = |min_access, message| {
            SqlDriverError::Unavailable(DatabaseOutage {
                min_access,
                message,
            })
        };

        match (error.sqlstate.as_str(), failure.role) {
            (SERIALIZATION_FAILURE | DEADLOCK, _)
            | (QUERY_CANCELED | LOCK_NOT_AVAILABLE, SqlPipelineStepRole::Receipt) => {
                SqlDriverError::Conflict(error)
            }
            // A function has dropped the named statements, and may do so in the next attempt too.
            (UNKNOWN_PREPARED_STATEMENT, _) if failure.may_be_stale => {
                self.session.prepared.is_allowed = false;
                self.session.prepared.invalidate();
                SqlDriverError::Conflict(error)
            }

            (INVALID_PARAMETER_VALUE, SqlPipelineStepRole::Setup) => {
                unavailable(DatabaseAccess::Read, format!("time_zone: {error}"))
            }
            (DISK_FULL, _) => unavailable(
                DatabaseAccess::Autocommit,
                format!("the server's disk is full: {error}"),
            ),
            (TOO_MANY_CONNECTIONS | CANNOT_CONNECT_NOW, _) => {
                unavailable(DatabaseAccess::Read, error.to_string())
            }
            (READ_ONLY_TRANSACTION, _) if self.asks_to_write && self.session.is_read_only => {
                self.retire_as_read_only()
            }

            (UNIQUE_VIOLATION, SqlPipelineStepRole::Receipt) => SqlDriverError::HasReceipt,
            (_, SqlPipelineStepRole::Receipt) => {
                SqlDriverError::Unavailable(receipts::unusable_table(error))
            }
            // The statement that writes the outcome divides by the number of updated receipts.
            (DIVISION_BY_ZERO, SqlPipelineStepRole::Outcome) => {
                SqlDriverError::Invalid("a statement has deleted the job's receipt".to_owned())
            }
            (DIVISION_BY_ZERO, SqlPipelineStepRole::DeferredTriggerCheck) => SqlDriverError::Invalid(
                "the job has written to a table with a deferrable trigger, which may run when the job commits, without this \
                 connection's settings: remove the SET or the DO block, or grant \"autocommit\" and try it with `hourhand dev`".to_owned(),
            ),
            (DIVISION_BY_ZERO, SqlPipelineStepRole::DirtyReadCheck) => SqlDriverError::Invalid(
                "this statement reads a table that the job has written to, and would see the uncommitted rows of another \
                 connection's transaction: run it in that transaction, or before that begins".to_owned(),
            ),
            (DIVISION_BY_ZERO, SqlPipelineStepRole::ReadOnlyCheck) => SqlDriverError::Invalid(
                "a read-only transaction has written, or taken a transaction id, and is rolled back: grant \"write\"".to_owned(),
            ),

            _ => {
                error.message += parameter_advice(&error, failure.has_parameters);
                SqlDriverError::Failed(error)
            }
        }
    }

    pub(super) fn retire_as_read_only(&mut self) -> SqlDriverError {
        // After a failover, a new connection reaches the new primary.
        self.is_retired = true;
        let message = "the server or the role is read-only: connect to the primary, with a role that may write";
        SqlDriverError::Unavailable(DatabaseOutage {
            min_access: DatabaseAccess::Autocommit,
            message: message.to_owned(),
        })
    }
}

/// The advice to append to an error that a parameter may have caused. Empty for other errors.
fn parameter_advice(error: &DbError, has_parameters: bool) -> &'static str {
    match error.sqlstate.as_str() {
        sqlstate if UNTYPED.contains(&sqlstate) => ": give the placeholder a type, as in $n::text",
        _ if !has_parameters => "",
        sqlstate if MISTYPED.contains(&sqlstate) => {
            ": cast the parameter to the type that is needed, as in $n::int, $n::text or $n::timestamptz"
        }
        INVALID_TEXT_REPRESENTATION if error.message.contains("json") => {
            ": for a JSON string, write to_jsonb($n::text)"
        }
        PROTOCOL_VIOLATION if error.message.ends_with("requires 0") => {
            ": this statement takes no parameters"
        }
        _ => "",
    }
}
