//! The driver for MySQL and MariaDB.
//!
//! Each use of a connection begins with one message that sets the session up, and ends with a reset, which also rolls
//! back. Statements without parameters may be sent as text. The driver's own have their values as hexadecimal literals.

mod answer;
mod deferred_commit;
mod errors;
mod init_connect;
mod login;
mod setup;
mod state;
mod statement_kind;
mod times;
mod values;
mod warnings;

use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::Monotonic;
use hourhand_core::hex;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use tokio::time::{timeout, timeout_at};

pub(crate) use self::errors::NO_LOCAL_FILES;
use self::errors::{
    DUPLICATE_ENTRY, NO_SAVEPOINT, classify_outcome_error, classify_receipt_error,
    classify_setup_error, past_deadline, transaction_ended,
};
use self::setup::{AutocommitMode, MysqlServerInfo};
use self::state::{
    ConnectionHealth, KeepOrResetSession, MysqlSessionState, MysqlTransactionMode, RowCountMode,
};
pub(crate) use self::statement_kind::{calls_function, fits_in_transaction};
pub(crate) use self::values::rfc3339_to_utc;
use crate::address::ServerConnectOptions;
use crate::driver::{AttemptConnectionOptions, CONNECT_TIMEOUT, DriverConnection, DriverQuery};
use crate::receipts::{self, Receipt, ReceiptKey};
use crate::{
    ANSWER_BYTES_MAX, DatabaseOutage, DatabaseSettings, IsolationLevel, ResultSet, SqlDriverError,
};

/// The largest statement, and the largest row that is read into memory.
const PACKET_BYTES_MAX: usize = ANSWER_BYTES_MAX + (1 << 20);
/// What a packet needs beside its values.
const PACKET_OVERHEAD_BYTES: usize = 256;
/// The largest outcome that is sent as a literal, which is twice as long and saves a round trip.
const LITERAL_BYTES_MAX: usize = 16 << 10;
/// A trial has an XA transaction, in which a procedure cannot commit. MySQL has temporary tables there only with this setting.
const TRIAL_SETTING: &str = "/*!80029 , xa_detach_on_prepare = off */";

struct MysqlConnection {
    /// `None` after it was closed.
    conn: Option<Conn>,
    server: ServerConnectOptions,
    /// Distinguishes the session from one with the same id on another server, after a restart or
    /// behind a load balancer.
    fingerprint: Vec<String>,
    server_info: MysqlServerInfo,
    idle_timeout: Duration,
    options: AttemptConnectionOptions,
    row_count_mode: RowCountMode,
    session: MysqlSessionState,
    health: ConnectionHealth,
    /// Whether a call has not returned. It stays true if the call's future is dropped.
    is_in_call: bool,
    /// See [`DriverConnection::has_sent`].
    has_sent: bool,
    /// See [`DriverConnection::has_incomplete_rollback`].
    has_incomplete_rollback: bool,
}

pub(crate) async fn connect(
    server: &ServerConnectOptions,
    settings: &DatabaseSettings,
) -> Result<Box<dyn DriverConnection>, DatabaseOutage> {
    let mut conn = login::login(server, RowCountMode::Matched).await?;
    let connect_error =
        |error| DatabaseOutage::total(format!("cannot connect to {server}: {error}"));
    let id = conn.id();

    let server_info = match MysqlServerInfo::read(&mut conn, settings).await {
        Ok(server_info) => server_info,
        Err(SqlDriverError::Unavailable(outage)) => {
            // Otherwise the server logs an aborted connection.
            let _ = conn.disconnect().await;
            return Err(outage);
        }
        Err(error) => return Err(connect_error(error)),
    };

    Ok(Box::new(MysqlConnection {
        server_info,
        fingerprint: session_fingerprint(&mut conn, id).await,
        conn: Some(conn),
        server: server.clone(),
        idle_timeout: settings.idle_timeout,
        options: AttemptConnectionOptions::default(),
        row_count_mode: RowCountMode::Matched,
        session: MysqlSessionState::default(),
        health: ConnectionHealth::Usable,
        is_in_call: false,
        has_sent: false,
        has_incomplete_rollback: false,
    }))
}

/// The values of all rows of one of the driver's statements.
async fn query_strings(conn: &mut Conn, text: &str) -> Result<Vec<String>, SqlDriverError> {
    let rows: Vec<Row> = conn.query(text).await?;
    let values = rows.into_iter().flat_map(Row::unwrap_raw).flatten();
    Ok(values
        .map(|value| mysql_async::from_value_opt(value).unwrap_or_default())
        .collect())
}

/// The server's name and port, and the client's address, of the session `id`. Empty if the session
/// is gone, or if a proxy does not show it.
async fn session_fingerprint(conn: &mut Conn, id: u32) -> Vec<String> {
    let text = format!(
        "select @@hostname, @@port, host from information_schema.processlist where id = {id}"
    );
    query_strings(conn, &text).await.unwrap_or_default()
}

fn hex_literal(bytes: &[u8]) -> String {
    format!("x'{}'", hex::encode(bytes))
}

fn closed_error() -> SqlDriverError {
    SqlDriverError::ConnectionLost("the connection is closed".into())
}

fn insert_receipt_sql(Receipt { key, job }: Receipt<'_>) -> String {
    format!(
        "insert into hourhand_receipts (job_key, job) values ({}, _utf8mb4 {})",
        hex_literal(key),
        hex_literal(job.as_bytes())
    )
}

impl MysqlConnection {
    fn conn(&mut self) -> Result<&mut Conn, SqlDriverError> {
        self.conn.as_mut().ok_or_else(closed_error)
    }

    async fn send(&mut self, text: &str) -> Result<(), SqlDriverError> {
        Ok(self.conn()?.query_drop(text).await?)
    }

    async fn ping(&mut self) -> Result<(), SqlDriverError> {
        Ok(self.conn()?.ping().await?)
    }

    fn begin_call(&mut self) -> Result<(), SqlDriverError> {
        if !self.is_usable() {
            return Err(closed_error());
        }

        self.is_in_call = true;
        self.has_sent = false;
        Ok(())
    }

    /// Begins a call that needs an open transaction. Without one, its statement would commit.
    fn begin_call_in_transaction(&mut self) -> Result<(), SqlDriverError> {
        if self.session.transaction_mode != MysqlTransactionMode::Transaction {
            return Err(closed_error());
        }
        self.begin_call()
    }

    /// Runs after each call, and closes the connection or resets its session where needed. `result`
    /// is `None` if the call has passed its deadline.
    async fn end_call<T>(
        &mut self,
        result: Option<Result<T, SqlDriverError>>,
        cleanup: KeepOrResetSession,
    ) -> Result<T, SqlDriverError> {
        let is_timed_out = result.is_none();
        let result = result.unwrap_or_else(|| Err(past_deadline()));

        // The library closes its socket after an error of its own, while the server keeps working.
        let is_closed_by_library = self.conn.as_ref().is_some_and(Conn::is_disconnected)
            && !matches!(result, Err(SqlDriverError::ConnectionLost(_)));
        if is_timed_out || is_closed_by_library {
            self.health.degrade_to(ConnectionHealth::MustKill);
        }
        // After an outage, the host name may lead to another server.
        if matches!(
            result,
            Err(SqlDriverError::ConnectionLost(_) | SqlDriverError::Unavailable(_))
        ) {
            self.health.degrade_to(ConnectionHealth::MustClose);
        }

        let is_transaction_over = self.session.transaction_mode != MysqlTransactionMode::Autocommit
            && matches!(
                result,
                Err(SqlDriverError::Conflict(_) | SqlDriverError::HasReceipt)
            );
        if self.health != ConnectionHealth::Usable {
            self.disconnect().await;
        } else if cleanup == KeepOrResetSession::Reset || is_transaction_over {
            self.reset_or_disconnect().await?;
        }

        self.is_in_call = false;
        result
    }

    /// Rolls back and clears the session. Disconnects if a reset cannot do that.
    async fn reset_or_disconnect(&mut self) -> Result<(), SqlDriverError> {
        if self.session.survives_reset {
            self.disconnect().await;
            return Ok(());
        }

        self.session = MysqlSessionState::default();
        let reset = timeout(CONNECT_TIMEOUT, self.conn()?.reset()).await;
        if !matches!(reset, Ok(Ok(true))) {
            self.disconnect().await;
        }
        Ok(())
    }

    async fn disconnect(&mut self) {
        let Some(conn) = self.conn.take() else { return };
        let id = conn.id();

        // The zero timeout allows one try: the library would first read the rest of an answer. It
        // also does so for a connection that is just dropped.
        let _ = timeout(Duration::ZERO, conn.disconnect()).await;

        if self.health == ConnectionHealth::MustKill {
            let killing = kill_session(
                self.server.clone(),
                id,
                std::mem::take(&mut self.fingerprint),
            );
            // A task continues if this future is dropped.
            let _ = tokio::spawn(timeout(CONNECT_TIMEOUT, killing)).await;
        }
    }

    /// Sets the session up, begins a transaction and inserts the receipt.
    async fn open_transaction(
        &mut self,
        receipt: Option<Receipt<'_>>,
        deadline: Monotonic,
    ) -> Result<(), SqlDriverError> {
        self.has_incomplete_rollback = false;
        let isolation = match self.options.isolation {
            IsolationLevel::ReadCommitted => String::new(),
            chosen => format!(
                "; set session transaction isolation level {}",
                chosen.as_sql()
            ),
        };

        if self.options.is_trial {
            let xid = hex_literal(&receipts::random_key());
            let begin = format!(" {TRIAL_SETTING}{isolation}; xa start {xid}; savepoint hourhand");
            let result = self
                .set_up_session(deadline, AutocommitMode::Explicit, &begin)
                .await;
            // A compatible server may lack XA, and then gets an ordinary transaction.
            if result.is_ok() {
                return Ok(());
            }
        }

        // The savepoint ends with the transaction, also if a procedure then begins another.
        let Some(receipt) = receipt else {
            let begin = format!("{isolation}; start transaction; savepoint hourhand");
            return self
                .set_up_session(deadline, AutocommitMode::Explicit, &begin)
                .await
                .map_err(classify_setup_error);
        };

        let begin = format!(
            "{isolation}; start transaction; {}; savepoint hourhand",
            insert_receipt_sql(receipt)
        );
        loop {
            match self
                .set_up_session(deadline, AutocommitMode::Explicit, &begin)
                .await
            {
                // If an attempt rolls back while two others wait for its key, these deadlock.
                Err(SqlDriverError::Conflict(_)) => {}
                Err(SqlDriverError::Failed(error)) if error.code == DUPLICATE_ENTRY => {
                    return Err(SqlDriverError::HasReceipt);
                }
                result => return result.map_err(classify_receipt_error),
            }
        }
    }

    async fn write_outcome(
        &mut self,
        key: &ReceiptKey,
        outcome: &[u8],
    ) -> Result<(), SqlDriverError> {
        let update = |value: &str| {
            format!(
                "update hourhand_receipts set outcome = {value} where job_key = {}",
                hex_literal(key)
            )
        };

        // The handler may have changed the default database.
        if self.session.survives_reset
            && let Some(database) = &self.server.database
        {
            self.send(&format!("use `{}`", database.replace('`', "``")))
                .await?;
        }

        if outcome.len() + PACKET_OVERHEAD_BYTES > self.server_info.packet_max {
            return Err(SqlDriverError::Limit(format!(
                "the job's result and new jobs take {} bytes in its receipt: expected at most {}, by the server's \
                 max_allowed_packet or the runner's limit",
                outcome.len(),
                self.server_info
                    .packet_max
                    .saturating_sub(PACKET_OVERHEAD_BYTES)
            )));
        }

        let fits_in_literal =
            outcome.len() <= LITERAL_BYTES_MAX.min(self.server_info.packet_max / 4);
        if fits_in_literal {
            self.send(&update(&hex_literal(outcome)))
                .await
                .map_err(classify_outcome_error)?;
        } else {
            self.conn()?
                .exec_drop(update("?"), (outcome,))
                .await
                .map_err(|error| classify_outcome_error(error.into()))?;
        }

        match self.conn()?.affected_rows() {
            1 => Ok(()),
            _ => Err(SqlDriverError::Invalid(
                "the job's receipt is gone: a statement has deleted it, or a procedure has rolled back"
                    .into(),
            )),
        }
    }

    /// `before` is empty, or a statement with its semicolon. The reset that follows makes `completion_type` harmless.
    async fn send_commit(&mut self, before: &str) -> Result<(), SqlDriverError> {
        self.send(&format!("{before}commit"))
            .await
            .map_err(|error| match error {
                SqlDriverError::Failed(error) if error.code == NO_SAVEPOINT => transaction_ended(),
                // MySQL defers no constraint. So the commit was interrupted or has failed
                // internally, and may have taken effect.
                SqlDriverError::Failed(error) => {
                    SqlDriverError::ConnectionLost(format!("the commit has no result: {error}"))
                }
                other => other,
            })
    }
}

/// Ends a session from a second connection. The server would notice a closed socket only when it has an answer.
async fn kill_session(server: ServerConnectOptions, id: u32, fingerprint: Vec<String>) {
    let Ok(mut conn) = login::login(&server, RowCountMode::Matched).await else {
        return;
    };

    if session_fingerprint(&mut conn, id).await == fingerprint {
        let _ = conn.query_drop(format!("kill {id}")).await;
    }
    let _ = conn.disconnect().await;
}

#[async_trait]
impl DriverConnection for MysqlConnection {
    fn is_usable(&mut self) -> bool {
        !self.is_in_call && self.conn.is_some()
    }

    fn set_options(&mut self, options: &AttemptConnectionOptions) {
        self.options.clone_from(options);
    }

    fn has_incomplete_rollback(&self) -> bool {
        self.has_incomplete_rollback
    }

    fn has_sent(&self) -> bool {
        self.has_sent
    }

    async fn run_in_session(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        self.begin_call()?;

        let work = async {
            if self.session.transaction_mode != MysqlTransactionMode::Autocommit {
                self.session.is_read_only = is_read_only;
                self.set_up_session(query.limits.deadline, AutocommitMode::Autocommit, "")
                    .await?;
                self.session.transaction_mode = MysqlTransactionMode::Autocommit;
            }
            self.run_statement(query).await
        };

        let result = timeout_at(query.limits.deadline.into(), work).await.ok();
        self.end_call(result, KeepOrResetSession::Keep).await
    }

    async fn run_standalone(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        self.begin_call()?;
        self.session.is_read_only = is_read_only;

        let work = async {
            self.set_up_session(query.limits.deadline, AutocommitMode::Explicit, "")
                .await?;
            let rows = self.run_statement(query).await?;
            self.read_warnings("").await?;
            Ok(rows)
        };

        let mut result = timeout_at(query.limits.deadline.into(), work).await.ok();
        if !is_read_only
            && let Some(Ok(_)) = result
            && let Err(error) = self.send_commit("").await
        {
            result = Some(Err(error));
        }
        self.end_call(result, KeepOrResetSession::Reset).await
    }

    async fn prepare(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<(), SqlDriverError> {
        self.begin_call()?;
        self.session.is_read_only = is_read_only;
        let result = self.prepare_without_running(query).await;
        self.end_call(Some(result), KeepOrResetSession::Reset).await
    }

    async fn poll(&mut self, query: DriverQuery<'_>) -> Result<Option<i64>, SqlDriverError> {
        self.begin_call()?;

        let work = async {
            if self.session.transaction_mode != MysqlTransactionMode::Polling {
                self.send("set autocommit = 1, time_zone = '+00:00'")
                    .await?;
                self.session.transaction_mode = MysqlTransactionMode::Polling;
            }
            let values = query_strings(self.conn()?, query.text).await?;
            Ok(values.first().and_then(|text| text.parse().ok()))
        };

        let result = timeout_at(query.limits.deadline.into(), work).await.ok();
        self.end_call(result, KeepOrResetSession::Keep).await
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        self.begin_call()?;

        let deadline = first.limits.deadline;
        let opened = timeout_at(deadline.into(), self.open_transaction(receipt, deadline))
            .await
            .ok();
        self.end_call(opened, KeepOrResetSession::Keep).await?;

        self.session.transaction_mode = MysqlTransactionMode::Transaction;
        self.run(first).await
    }

    async fn run(&mut self, query: DriverQuery<'_>) -> Result<ResultSet, SqlDriverError> {
        self.begin_call_in_transaction()?;
        let result = timeout_at(query.limits.deadline.into(), self.run_statement(query))
            .await
            .ok();
        self.end_call(result, KeepOrResetSession::Keep).await
    }

    async fn keep_alive(&mut self) -> Result<(), SqlDriverError> {
        self.begin_call_in_transaction()?;
        let result = self.ping().await;
        self.end_call(Some(result), KeepOrResetSession::Keep).await
    }

    async fn check_commit(&mut self) -> Result<(), SqlDriverError> {
        self.begin_call_in_transaction()?;
        let result = self.read_warnings("").await;
        self.end_call(Some(result), KeepOrResetSession::Keep).await
    }

    async fn commit(
        &mut self,
        outcome: Option<(Receipt<'_>, &[u8])>,
    ) -> Result<(), SqlDriverError> {
        self.begin_call_in_transaction()?;

        let work = async {
            self.read_warnings("").await?;
            if let Some((receipt, outcome)) = outcome {
                self.write_outcome(receipt.key, outcome).await?;
            }
            self.send_commit("release savepoint hourhand; ").await
        };

        let result = work.await;
        self.end_call(Some(result), KeepOrResetSession::Reset).await
    }

    async fn rollback(&mut self) -> Result<(), SqlDriverError> {
        // A connection that is closed has rolled back.
        if self.conn.is_none() {
            return Ok(());
        }
        self.begin_call()?;

        let work = async {
            // A wrong value no longer matters.
            drop(self.read_warnings("").await);

            // Only the warning of a rollback shows a write to a table without transactions. A temporary
            // table causes the same one. The rollback fails if a procedure has ended the savepoint.
            self.has_incomplete_rollback = self.session.transaction_mode
                == MysqlTransactionMode::Transaction
                && !self.session.has_temporary_table
                && self.send("rollback to hourhand").await.is_ok()
                && self.conn()?.get_warnings() > 0;
            Ok(())
        };

        let result = work.await;
        self.end_call(Some(result), KeepOrResetSession::Reset).await
    }

    async fn check(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        self.begin_call()?;
        let result = self
            .check_server(receipts)
            .await
            .map_err(|error| match error {
                SqlDriverError::Conflict(error) => {
                    SqlDriverError::Unavailable(receipts::unusable_table(error.message))
                }
                other => other,
            });
        self.end_call(Some(result), KeepOrResetSession::Reset).await
    }

    async fn close(mut self: Box<Self>) {
        if self.is_in_call {
            self.health.degrade_to(ConnectionHealth::MustKill);
        }
        self.disconnect().await;
    }
}
