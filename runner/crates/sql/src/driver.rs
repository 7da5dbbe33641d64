//! The interface of the drivers. The pool, retries and the rules of an attempt are built on it.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;

use crate::receipts::Receipt;
use crate::relay::RelayedQuery;
use crate::{
    DatabaseOutage, DatabaseSettings, DatabaseUrl, IsolationLevel, ResultSet, ServerNoticeLog,
    SqlDialect, SqlDriverError, SqlValue, StatementLimits, mysql, postgres, sqlite,
};

/// How long connecting and logging in may take, and how long ending a connection may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A statement with the placeholders of its dialect.
#[derive(Debug, Clone, Copy)]
pub struct DriverQuery<'a> {
    /// One statement.
    pub text: &'a str,
    /// The values for its placeholders.
    pub parameters: &'a [SqlValue],
    /// What the driver must check for a handler.
    pub checks: ValueChecks,
    /// Its limits.
    pub limits: StatementLimits,
    /// For PostgreSQL: a statement of the handler's own driver, whose values are here instead of in `parameters`.
    pub relayed: Option<&'a RelayedQuery<'a>>,
}

/// The facts by which a driver refuses a wrong value. The runner's own statements have none.
#[derive(Debug, Clone, Copy, Default)]
pub struct ValueChecks {
    /// Whether the handler has passed parameters. Some are written into the text, such as booleans for MySQL.
    pub has_parameters: bool,
    /// Whether the next statement calls MySQL's `ROW_COUNT()`, which each statement of the driver resets.
    pub is_row_count_read_next: bool,
    /// Whether SQLite compares a column with the text of a decimal.
    pub compares_decimal_as_text: bool,
}

/// The options of the attempt that is using a connection.
#[derive(Clone, Default)]
pub struct AttemptConnectionOptions {
    /// Gets the server's notices and warnings.
    pub notice_log: ServerNoticeLog,
    /// Whether MySQL's `ROW_COUNT()` must leave out rows that keep their values, as in its own client.
    pub counts_only_changed_rows: bool,
    /// The level of the transaction that [`DriverConnection::begin`] begins.
    pub isolation: IsolationLevel,
    /// Whether MySQL uses its own level instead, as it does for its client. The runner's own statements don't, because their
    /// gap locks would block the application.
    pub keeps_server_isolation: bool,
    /// Whether its session has only one statement.
    pub is_one_statement: bool,
    /// Whether its transactions are never committed.
    pub is_trial: bool,
}

/// One connection. Whenever a call leaves no transaction open, except [`Self::run_in_session`], the session is as new: no
/// setting, role, lock, cursor or temporary table is left. After a future was dropped, the only call is [`Self::close`].
#[async_trait]
pub trait DriverConnection: Send {
    /// Whether another call may follow. False after [`SqlDriverError::ConnectionLost`], after an answer that was not read to its end, and
    /// if the server is known to have closed it. Never waits.
    fn is_usable(&mut self) -> bool;

    /// Sets the options for the next call. The pool calls this before each statement.
    fn set_options(&mut self, _: &AttemptConnectionOptions) {}

    /// Whether a pooler may give each transaction another session of the server.
    fn is_pooled(&self) -> bool {
        false
    }

    /// Whether a rollback has left writes to a table without transactions. The next transaction resets it.
    fn has_incomplete_rollback(&self) -> bool {
        false
    }

    /// False if the last statement has surely not reached the server.
    fn has_sent(&self) -> bool {
        true
    }

    /// Runs a statement that commits by itself, as in the server's own client. The session lasts until [`Self::rollback`].
    async fn run_in_session(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError>;

    /// Runs a statement in a transaction of its own. After [`SqlDriverError::Limit`], it has changed nothing.
    async fn run_standalone(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError>;

    /// Prepares a statement without running it, and waits only briefly for a lock. One that cannot be prepared alone passes.
    /// [`SqlDriverError::Invalid`] is an error that no migration would fix, such as a syntax error.
    async fn prepare(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<(), SqlDriverError>;

    /// Reads the number that a frequent statement of the runner selects, if possible without any other statement. Only for a
    /// connection that no handler uses, as it may leave settings behind.
    async fn poll(&mut self, query: DriverQuery<'_>) -> Result<Option<i64>, SqlDriverError> {
        let is_read_only = true;
        let rows = self.run_standalone(query, is_read_only).await?;
        Ok(rows.first_integer())
    }

    /// Begins a transaction at the caller's level, inserts the receipt, and then runs the first statement. The insert waits
    /// for any other transaction with this key.
    ///
    /// After [`SqlDriverError::Failed`], [`SqlDriverError::Invalid`] and [`SqlDriverError::Limit`], which are those of the first statement, the
    /// caller rolls back. After any other error no transaction is open, or the connection is not usable.
    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError>;

    /// Runs a further statement of the transaction. If the transaction has ended with it, that is an error, and the
    /// connection is not usable. After [`SqlDriverError::Failed`], a rollback to a savepoint may follow.
    async fn run(&mut self, query: DriverQuery<'_>) -> Result<ResultSet, SqlDriverError>;

    /// Restarts the timer that ends an idle transaction. Changes nothing, and also works after a failed statement.
    async fn keep_alive(&mut self) -> Result<(), SqlDriverError>;

    /// Writes the outcome into the receipt, and commits. If the receipt is gone, it rolls back and fails. No transaction
    /// is open afterwards. Only after [`SqlDriverError::ConnectionLost`] is it unknown whether the transaction has committed.
    async fn commit(&mut self, outcome: Option<(Receipt<'_>, &[u8])>)
    -> Result<(), SqlDriverError>;

    /// Fails if a deferred constraint would fail the commit. Changes nothing.
    async fn check_commit(&mut self) -> Result<(), SqlDriverError> {
        Ok(())
    }

    /// Rolls back, also if no transaction is open, and ends the session.
    async fn rollback(&mut self) -> Result<(), SqlDriverError>;

    /// Checks that the server answers and takes writes. With `receipts`, also that their table is there, has
    /// transactions, and may be read and written. Changes nothing.
    ///
    /// # Errors
    /// [`SqlDriverError::Unavailable`] or [`SqlDriverError::ConnectionLost`].
    async fn check(&mut self, receipts: bool) -> Result<(), SqlDriverError>;

    /// Ends the statement that may be running on the server, so that its locks are free, and disconnects.
    async fn close(self: Box<Self>);
}

/// Connects and logs in. `first_tried` is the index of the listed host to try first.
///
/// # Errors
/// The cause, and what to do.
pub async fn connect(
    url: &DatabaseUrl,
    settings: &DatabaseSettings,
    first_tried: &AtomicUsize,
) -> Result<Box<dyn DriverConnection>, DatabaseOutage> {
    let Some(first) = url.server() else {
        return connect_to_host(url, settings).await;
    };

    let mut failures = Vec::new();
    for group in first.host_groups() {
        // A host that is down costs its timeout, so the next connection begins with the one that has answered.
        let start = first_tried.load(Relaxed) % group.len();
        for index in (start..group.len()).chain(0..start) {
            let server = group[index].clone();
            let host_url = if url.dialect() == SqlDialect::Mysql {
                DatabaseUrl::Mysql(server)
            } else {
                DatabaseUrl::Postgres(server)
            };

            match connect_to_host(&host_url, settings).await {
                Ok(connection) => {
                    first_tried.store(index, Relaxed);
                    return Ok(connection);
                }
                Err(outage) => failures.push(outage.message),
            }
        }
    }

    let mut message = failures.join("; ");
    if first.tls.is_mode_implicit && message.contains("TLS") {
        message += " (the URL has no sslmode: here that means verify-full, while other clients default to prefer)";
    }
    Err(DatabaseOutage::total(message))
}

async fn connect_to_host(
    url: &DatabaseUrl,
    settings: &DatabaseSettings,
) -> Result<Box<dyn DriverConnection>, DatabaseOutage> {
    let connecting = async {
        match url {
            DatabaseUrl::Postgres(server) => postgres::connect(server, settings).await,
            DatabaseUrl::Mysql(server) => mysql::connect(server, settings).await,
            DatabaseUrl::Sqlite(path) => sqlite::connect(path, settings).await,
        }
    };
    let server = url.server();
    let timeout = server
        .and_then(|server| server.connect_timeout)
        .unwrap_or(CONNECT_TIMEOUT);
    if let Ok(result) = tokio::time::timeout(timeout, connecting).await {
        return result;
    }

    let to_server = server
        .map(|server| format!(" to {server}"))
        .unwrap_or_default();
    Err(DatabaseOutage::total(format!(
        "cannot connect{to_server}: no answer within {} s",
        timeout.as_secs()
    )))
}
