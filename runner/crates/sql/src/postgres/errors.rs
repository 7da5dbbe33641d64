//! Decides whose fault an error of PostgreSQL is.

use super::Postgres;
use super::flight::{Failure, Role};
use crate::{Access, Error, Trouble, receipts};

/// The SQLSTATEs of a parameter whose type the server cannot infer, and of one for which it may have inferred another.
const UNTYPED: [&str; 2] = ["42P18", "42P08"];
const MISTYPED: [&str; 5] = ["42725", "42883", "42804", "22007", "22008"];

impl Postgres {
    /// The meaning of an error of the server.
    pub(super) fn classify(
        &mut self,
        Failure {
            role,
            mut error,
            may_be_stale,
            has_parameters,
            ..
        }: Failure,
    ) -> Error {
        let unavailable = |from, message| Error::Unavailable(Trouble { from, message });
        match (error.sqlstate.as_str(), role) {
            ("40001" | "40P01", _) | ("57014" | "55P03", Role::Receipt) => Error::Conflict(error),
            // A function has dropped the named statements, and may do so in the next attempt too.
            ("26000", _) if may_be_stale => {
                self.session.prepared.is_allowed = false;
                self.session.prepared.forget();
                Error::Conflict(error)
            }
            ("22023", Role::Setup) => unavailable(Access::Read, format!("time_zone: {error}")),
            ("53100", _) => unavailable(
                Access::Autocommit,
                format!("the server's disk is full: {error}"),
            ),
            ("53300" | "57P03", _) => unavailable(Access::Read, error.to_string()),
            ("25006", _) if self.asks_to_write && self.session.is_read_only => self.read_only(),
            ("23505", Role::Receipt) => Error::HasReceipt,
            (_, Role::Receipt) => Error::Unavailable(receipts::unusable(error)),
            ("22012", Role::Outcome) => {
                Error::Invalid("a statement has deleted the job's receipt".to_owned())
            }
            (sqlstate, _) => {
                error.message += match sqlstate {
                    _ if UNTYPED.contains(&sqlstate) => {
                        ": give the placeholder a type, as in $n::text"
                    }
                    _ if has_parameters && MISTYPED.contains(&sqlstate) => {
                        ": cast the parameter to the type that is needed, as in $n::int, $n::text or $n::timestamptz"
                    }
                    "22P02" if has_parameters && error.message.contains("json") => {
                        ": for a JSON string, write to_jsonb($n::text)"
                    }
                    "08P01" if has_parameters && error.message.ends_with("requires 0") => {
                        ": this statement takes no parameters"
                    }
                    _ => "",
                };
                Error::Failed(error)
            }
        }
    }

    pub(super) fn read_only(&mut self) -> Error {
        // After a failover, a new connection reaches the new primary.
        self.is_retired = true;
        let message = "the server or the role is read-only: connect to the primary, with a role that may write";
        Error::Unavailable(Trouble {
            from: Access::Autocommit,
            message: message.to_owned(),
        })
    }
}
