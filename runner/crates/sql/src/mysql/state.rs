//! What the driver tracks about a connection and its session on the server.

use crate::SqlValue;

/// The state of a session since the login or the last reset.
#[derive(Default)]
pub(super) struct MysqlSessionState {
    pub(super) transaction_mode: MysqlTransactionMode,
    pub(super) is_read_only: bool,
    /// Whether the session's time zone is surely UTC.
    pub(super) is_in_utc: bool,
    /// Whether the settings or a handler's `SET` have chosen another zone.
    pub(super) is_outside_utc: bool,
    /// Whether the session may have state that a reset keeps: another default database, or a role.
    pub(super) survives_reset: bool,
    pub(super) has_temporary_table: bool,
    pub(super) unread_warnings: Option<UnreadWarnings>,
    /// The function, such as `row_count`, whose value a statement of the driver has overwritten
    /// since the handler's last statement.
    pub(super) clobbered_function: Option<&'static str>,
}

/// What a session stays set up for between calls.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum MysqlTransactionMode {
    /// Nothing: the next call sets the session up.
    #[default]
    Fresh,
    /// The runner's polls.
    Polling,
    /// A handler's statements, each of which commits by itself.
    Autocommit,
    /// The transaction that `begin` has opened.
    Transaction,
}

/// The warnings of the handler's last statement, which are still on the server.
pub(super) struct UnreadWarnings {
    pub(super) count: u16,
    /// The statement's parameters, which are masked in the log.
    pub(super) parameters: Vec<SqlValue>,
    /// See [`ValueChecks::has_parameters`](crate::driver::ValueChecks::has_parameters).
    pub(super) has_parameters: bool,
}

/// Whether a connection can be used after the current call, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionHealth {
    Usable,
    MustClose,
    /// The server may be running a statement whose answer will not be read. Closing the socket
    /// would not end that statement.
    MustKill,
}

impl ConnectionHealth {
    pub(super) fn degrade_to(&mut self, worse: Self) {
        *self = worse.max(*self);
    }
}

/// What happens to the session when a call ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeepOrResetSession {
    Keep,
    Reset,
}

/// Which rows the server counts for an update. Only a login can choose this.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RowCountMode {
    Matched,
    /// Only the rows whose values change, as in MySQL's own client.
    Changed,
}
