//! The driver for MySQL and MariaDB.
//!
//! Each use of a connection begins with one message that sets the session up, and ends with a reset, which also rolls
//! back. Statements without parameters may be sent as text. The driver's own have their values as hexadecimal literals.

mod answer;
mod errors;
mod init_connect;
mod login;
mod setup;
mod state;
mod times;
mod values;
mod warnings;
mod words;

use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::Monotonic;
use hourhand_core::hex;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use tokio::time::{timeout, timeout_at};

pub(crate) use self::errors::NO_LOCAL_FILES;
use self::errors::{
    DUPLICATE, NO_SAVEPOINT, ended, of_outcome, of_receipts, of_setup, past_deadline,
};
use self::setup::{Commits, Facts};
use self::state::{ConnectionHealth, MysqlSessionState, RowCountMode, SessionCleanup, SessionMode};
pub(crate) use self::times::is_in_rfc3339;
pub(crate) use self::words::fits_in_transaction;
use crate::address::Server;
use crate::driver::{CONNECT_TIME_MAX, Caller, Connection, Query};
use crate::receipts::{self, Key, Receipt};
use crate::{ANSWER_BYTES_MAX, Error, Isolation, Level, Rows, Settings, Trouble};

/// The largest statement, and the largest row that is read into memory.
const PACKET_BYTES_MAX: usize = ANSWER_BYTES_MAX + (1 << 20);
/// What a packet needs beside its values.
const PACKET_BYTES_SPARE: usize = 256;
/// The largest outcome that is sent as a literal, which is twice as long and saves a round trip.
const LITERAL_BYTES_MAX: usize = 16 << 10;
/// A trial has an XA transaction, in which a procedure cannot commit. MySQL has temporary tables there only with this setting.
const TRIAL_SETTING: &str = "/*!80029 , xa_detach_on_prepare = off */";

struct Mysql {
    /// `None` after it was closed.
    conn: Option<Conn>,
    server: Server,
    /// Distinguishes the session from one with the same id on another server, after a restart or
    /// behind a load balancer.
    mark: Vec<String>,
    facts: Facts,
    idle_timeout: Duration,
    caller: Caller,
    row_count_mode: RowCountMode,
    session: MysqlSessionState,
    health: ConnectionHealth,
    /// Whether a call has not returned. It stays true if the call's future is dropped.
    is_in_call: bool,
    /// See [`Connection::has_sent`].
    has_sent: bool,
}

pub(crate) async fn connect(
    server: &Server,
    settings: &Settings,
) -> Result<Box<dyn Connection>, Trouble> {
    let mut conn = login::login(server, RowCountMode::Matched).await?;
    let connect_error = |error| Trouble::down(format!("cannot connect to {server}: {error}"));
    let id = conn.id();

    Ok(Box::new(Mysql {
        facts: Facts::read(&mut conn, settings)
            .await
            .map_err(connect_error)?,
        mark: mark(&mut conn, id).await,
        conn: Some(conn),
        server: server.clone(),
        idle_timeout: settings.idle_timeout,
        caller: Caller::default(),
        row_count_mode: RowCountMode::Matched,
        session: MysqlSessionState::default(),
        health: ConnectionHealth::Usable,
        is_in_call: false,
        has_sent: false,
    }))
}

/// The values of all rows of one of the driver's statements.
async fn strings(conn: &mut Conn, text: &str) -> Result<Vec<String>, Error> {
    let rows: Vec<Row> = conn.query(text).await?;
    let values = rows.into_iter().flat_map(Row::unwrap_raw).flatten();
    Ok(values
        .map(|value| mysql_async::from_value_opt(value).unwrap_or_default())
        .collect())
}

/// The server's name and port, and the client's address, of the session `id`. Empty if the session
/// is gone, or if a proxy does not show it.
async fn mark(conn: &mut Conn, id: u32) -> Vec<String> {
    let text = format!(
        "select @@hostname, @@port, host from information_schema.processlist where id = {id}"
    );
    strings(conn, &text).await.unwrap_or_default()
}

fn hex_literal(bytes: &[u8]) -> String {
    format!("x'{}'", hex::encode(bytes))
}

fn closed() -> Error {
    Error::Broken("the connection is closed".into())
}

fn insert(Receipt { key, job }: Receipt<'_>) -> String {
    format!(
        "insert into hourhand_receipts (job_key, job) values ({}, _utf8mb4 {})",
        hex_literal(key),
        hex_literal(job.as_bytes())
    )
}

impl Mysql {
    fn conn(&mut self) -> Result<&mut Conn, Error> {
        self.conn.as_mut().ok_or_else(closed)
    }

    async fn send(&mut self, text: &str) -> Result<(), Error> {
        Ok(self.conn()?.query_drop(text).await?)
    }

    fn enter(&mut self) -> Result<(), Error> {
        if !self.is_usable() {
            return Err(closed());
        }

        self.is_in_call = true;
        self.has_sent = false;
        Ok(())
    }

    /// Begins a call that needs an open transaction. Without one, its statement would commit.
    fn begin_call_in_transaction(&mut self) -> Result<(), Error> {
        if self.session.mode != SessionMode::Transaction {
            return Err(closed());
        }
        self.enter()
    }

    /// Runs after each call, and closes the connection or resets its session where needed. `result`
    /// is `None` if the call has passed its deadline.
    async fn leave<T>(
        &mut self,
        result: Option<Result<T, Error>>,
        cleanup: SessionCleanup,
    ) -> Result<T, Error> {
        let is_timed_out = result.is_none();
        let result = result.unwrap_or_else(|| Err(past_deadline()));

        // The library closes its socket after an error of its own, while the server keeps working.
        let is_closed_by_library = self.conn.as_ref().is_some_and(Conn::is_disconnected)
            && !matches!(result, Err(Error::Broken(_)));
        if is_timed_out || is_closed_by_library {
            self.health.degrade_to(ConnectionHealth::MustKill);
        }
        // After an outage, the host name may lead to another server.
        if matches!(result, Err(Error::Broken(_) | Error::Unavailable(_))) {
            self.health.degrade_to(ConnectionHealth::MustClose);
        }

        let is_transaction_over = self.session.mode != SessionMode::Autocommit
            && matches!(result, Err(Error::Conflict(_) | Error::HasReceipt));
        if self.health != ConnectionHealth::Usable {
            self.disconnect().await;
        } else if cleanup == SessionCleanup::Reset || is_transaction_over {
            self.reset_or_disconnect().await?;
        }

        self.is_in_call = false;
        result
    }

    /// Rolls back and clears the session. Disconnects if a reset cannot do that.
    async fn reset_or_disconnect(&mut self) -> Result<(), Error> {
        if self.session.survives_reset {
            self.disconnect().await;
            return Ok(());
        }

        self.session = MysqlSessionState::default();
        let reset = timeout(CONNECT_TIME_MAX, self.conn()?.reset()).await;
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
            let killing = kill(self.server.clone(), id, std::mem::take(&mut self.mark));
            // A task continues if this future is dropped.
            let _ = tokio::spawn(timeout(CONNECT_TIME_MAX, killing)).await;
        }
    }

    /// Sets the session up, begins a transaction and inserts the receipt.
    async fn open(
        &mut self,
        receipt: Option<Receipt<'_>>,
        deadline: Monotonic,
    ) -> Result<(), Error> {
        let isolation = match self.caller.isolation {
            Isolation::ReadCommitted => String::new(),
            chosen => format!(
                "; set session transaction isolation level {}",
                chosen.words()
            ),
        };

        if self.caller.is_trial {
            let xid = hex_literal(&receipts::key_of_a_check());
            let begin = format!(" {TRIAL_SETTING}{isolation}; xa start {xid}; savepoint hourhand");
            let result = self.set_up(deadline, Commits::Together, &begin).await;
            // A compatible server may lack XA, and then gets an ordinary transaction.
            if result.is_ok() {
                return Ok(());
            }
        }

        // The savepoint ends with the transaction, also if a procedure then begins another.
        let Some(receipt) = receipt else {
            let begin = format!("{isolation}; start transaction; savepoint hourhand");
            return self
                .set_up(deadline, Commits::Together, &begin)
                .await
                .map_err(of_setup);
        };

        let begin = format!(
            "{isolation}; start transaction; {}; savepoint hourhand",
            insert(receipt)
        );
        loop {
            match self.set_up(deadline, Commits::Together, &begin).await {
                // If an attempt rolls back while two others wait for its key, these deadlock.
                Err(Error::Conflict(_)) => {}
                Err(Error::Failed(error)) if error.code == DUPLICATE => {
                    return Err(Error::HasReceipt);
                }
                result => return result.map_err(of_receipts),
            }
        }
    }

    async fn write_outcome(&mut self, key: &Key, outcome: &[u8]) -> Result<(), Error> {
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

        if outcome.len() + PACKET_BYTES_SPARE > self.facts.packet_max {
            return Err(Error::Limit(format!(
                "the job's result and new jobs take {} bytes in its receipt: expected at most {}, by the server's \
                 max_allowed_packet or the runner's limit",
                outcome.len(),
                self.facts.packet_max.saturating_sub(PACKET_BYTES_SPARE)
            )));
        }

        let fits_in_literal = outcome.len() <= LITERAL_BYTES_MAX.min(self.facts.packet_max / 4);
        if fits_in_literal {
            self.send(&update(&hex_literal(outcome)))
                .await
                .map_err(of_outcome)?;
        } else {
            self.conn()?
                .exec_drop(update("?"), (outcome,))
                .await
                .map_err(|error| of_outcome(error.into()))?;
        }

        match self.conn()?.affected_rows() {
            1 => Ok(()),
            _ => Err(Error::Invalid(
                "the job's receipt is gone: a statement has deleted it, or a procedure has rolled back"
                    .into(),
            )),
        }
    }

    /// `before` is empty, or a statement with its semicolon. The reset that follows makes `completion_type` harmless.
    async fn send_commit(&mut self, before: &str) -> Result<(), Error> {
        self.send(&format!("{before}commit"))
            .await
            .map_err(|error| match error {
                Error::Failed(error) if error.code == NO_SAVEPOINT => ended(),
                // MySQL defers no constraint. So the commit was interrupted or has failed
                // internally, and may have taken effect.
                Error::Failed(error) => Error::Broken(format!("the commit has no result: {error}")),
                other => other,
            })
    }
}

/// Ends a session from a second connection. The server would notice a closed socket only when it has an answer.
async fn kill(server: Server, id: u32, fingerprint: Vec<String>) {
    let Ok(mut conn) = login::login(&server, RowCountMode::Matched).await else {
        return;
    };

    if mark(&mut conn, id).await == fingerprint {
        let _ = conn.query_drop(format!("kill {id}")).await;
    }
    let _ = conn.disconnect().await;
}

#[async_trait]
impl Connection for Mysql {
    fn is_usable(&mut self) -> bool {
        !self.is_in_call && self.conn.is_some()
    }

    fn serve(&mut self, caller: &Caller) {
        self.caller.clone_from(caller);
    }

    fn caveat(&self) -> Option<String> {
        self.facts.caveat.clone()
    }

    fn has_sent(&self) -> bool {
        self.has_sent
    }

    async fn in_session(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        self.enter()?;

        let work = async {
            if self.session.mode != SessionMode::Autocommit {
                self.session.is_read_only = is_read_only;
                self.set_up(query.bounds.deadline, Commits::Each, "")
                    .await?;
                self.session.mode = SessionMode::Autocommit;
            }
            self.answer(query).await
        };

        let result = timeout_at(query.bounds.deadline.into(), work).await.ok();
        self.leave(result, SessionCleanup::Keep).await
    }

    async fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        self.enter()?;
        self.session.is_read_only = is_read_only;

        let work = async {
            self.set_up(query.bounds.deadline, Commits::Together, "")
                .await?;
            let rows = self.answer(query).await?;
            self.log_warnings("").await?;
            Ok(rows)
        };

        let mut result = timeout_at(query.bounds.deadline.into(), work).await.ok();
        if !is_read_only
            && let Some(Ok(_)) = result
            && let Err(error) = self.send_commit("").await
        {
            result = Some(Err(error));
        }
        self.leave(result, SessionCleanup::Reset).await
    }

    async fn prepare(&mut self, query: Query<'_>, is_read_only: bool) -> Result<(), Error> {
        self.enter()?;
        self.session.is_read_only = is_read_only;
        let result = self.only_prepare(query).await;
        self.leave(Some(result), SessionCleanup::Reset).await
    }

    async fn poll(&mut self, query: Query<'_>) -> Result<Option<i64>, Error> {
        self.enter()?;

        let work = async {
            if self.session.mode != SessionMode::Polling {
                self.send("set autocommit = 1, time_zone = '+00:00'")
                    .await?;
                self.session.mode = SessionMode::Polling;
            }
            let values = strings(self.conn()?, query.text).await?;
            Ok(values.first().and_then(|text| text.parse().ok()))
        };

        let result = timeout_at(query.bounds.deadline.into(), work).await.ok();
        self.leave(result, SessionCleanup::Keep).await
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        self.enter()?;

        let deadline = first.bounds.deadline;
        let opened = timeout_at(deadline.into(), self.open(receipt, deadline))
            .await
            .ok();
        self.leave(opened, SessionCleanup::Keep).await?;

        self.session.mode = SessionMode::Transaction;
        self.run(first).await
    }

    async fn run(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        self.begin_call_in_transaction()?;
        let result = timeout_at(query.bounds.deadline.into(), self.answer(query))
            .await
            .ok();
        self.leave(result, SessionCleanup::Keep).await
    }

    async fn commit(&mut self, outcome: Option<(Receipt<'_>, &[u8])>) -> Result<(), Error> {
        self.begin_call_in_transaction()?;

        let work = async {
            self.log_warnings("").await?;
            if let Some((receipt, outcome)) = outcome {
                self.write_outcome(receipt.key, outcome).await?;
            }
            self.send_commit("release savepoint hourhand; ").await
        };

        let result = work.await;
        self.leave(Some(result), SessionCleanup::Reset).await
    }

    async fn rollback(&mut self) -> Result<(), Error> {
        // A connection that is closed has rolled back.
        if self.conn.is_none() {
            return Ok(());
        }
        self.enter()?;

        let work = async {
            self.log_warnings("").await?;

            // Only the warning of a rollback shows a write to a table without transactions. The
            // rollback fails if a procedure has ended the savepoint.
            if self.session.mode == SessionMode::Transaction
                && self.send("rollback to hourhand").await.is_ok()
                && self.conn()?.get_warnings() > 0
            {
                self.caller.listener.log(
                    Level::Warning,
                    "writes to a table without transactions were not rolled back, unless that was a temporary one",
                    &[],
                );
            }
            Ok(())
        };

        let result = work.await;
        self.leave(Some(result), SessionCleanup::Reset).await
    }

    async fn check(&mut self, receipts: bool) -> Result<(), Error> {
        self.enter()?;
        let result = self.probe(receipts).await.map_err(|error| match error {
            Error::Conflict(error) => Error::Unavailable(receipts::unusable(error.message)),
            other => other,
        });
        self.leave(Some(result), SessionCleanup::Reset).await
    }

    async fn close(mut self: Box<Self>) {
        if self.is_in_call {
            self.health.degrade_to(ConnectionHealth::MustKill);
        }
        self.disconnect().await;
    }
}
