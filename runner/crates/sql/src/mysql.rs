//! The driver for MySQL and MariaDB.
//!
//! Each use of a connection begins with one message that sets the session up, and ends with a reset, which also rolls
//! back. Statements without parameters may be sent as text. The driver's own have their values as hexadecimal literals.

mod answer;
mod errors;
mod init_connect;
mod login;
mod setup;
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
pub(crate) use self::times::is_in_rfc3339;
pub(crate) use self::words::fits_in_transaction;
use crate::address::Server;
use crate::driver::{CONNECT_TIME_MAX, Caller, Connection, Query};
use crate::receipts::{self, Key, Receipt};
use crate::{ANSWER_BYTES_MAX, Error, Isolation, Level, Rows, Settings, Trouble, Value};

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
    /// Tells the session from one with the same id on another server, after a restart or behind a balancer.
    mark: Vec<String>,
    facts: Facts,
    idle_timeout: Duration,
    caller: Caller,
    /// See [`Caller::counts_as_client`].
    counts_as_client: bool,
    is_read_only: bool,
    /// Whether the session's time zone is surely UTC.
    is_in_utc: bool,
    /// Whether statements commit by themselves, and no reset has followed.
    is_in_session: bool,
    /// Whether the session may have something that a reset keeps: another default database, or a role.
    has_traces: bool,
    has_sent: bool,
    /// The number of warnings that the last statement had, and its parameters.
    unread: Option<(u16, Vec<Value>)>,
    /// Whether `begin` has opened a transaction, and no reset has followed.
    is_open: bool,
    /// Whether the server may be running a statement whose answer will not be read.
    is_running: bool,
    /// Whether a call has not returned.
    is_in_call: bool,
    /// Whether the connection must not be used again.
    is_spent: bool,
    /// The function whose value a statement of the driver has changed since the handler's last one.
    lost: Option<&'static str>,
    /// Whether the session is set up for polls, and no reset has followed.
    is_polling: bool,
}

pub(crate) async fn connect(
    server: &Server,
    settings: &Settings,
) -> Result<Box<dyn Connection>, Trouble> {
    let mut conn = login::login(server, false).await?;
    let cannot = |error| Trouble::down(format!("cannot connect to {server}: {error}"));
    let id = conn.id();
    Ok(Box::new(Mysql {
        facts: Facts::read(&mut conn, settings).await.map_err(cannot)?,
        mark: mark(&mut conn, id).await,
        conn: Some(conn),
        server: server.clone(),
        idle_timeout: settings.idle_timeout,
        caller: Caller::default(),
        counts_as_client: false,
        is_read_only: false,
        is_in_utc: true,
        is_in_session: false,
        has_traces: false,
        has_sent: false,
        unread: None,
        is_open: false,
        is_running: false,
        is_in_call: false,
        is_spent: false,
        lost: None,
        is_polling: false,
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

/// Empty if the session is gone, or if a proxy does not show it.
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

    /// Begins a call. Outside a transaction, a statement that `needs_transaction` would commit by itself.
    fn enter(&mut self, needs_transaction: bool) -> Result<(), Error> {
        if !self.is_usable() || needs_transaction && !self.is_open {
            return Err(closed());
        }
        (self.is_in_call, self.has_sent) = (true, false);
        Ok(())
    }

    /// Ends a call, which has no result if its deadline has passed. Resets the connection if the call `ends` its use,
    /// or if no statement can follow.
    async fn leave<T>(&mut self, result: Option<Result<T, Error>>, ends: bool) -> Result<T, Error> {
        self.is_running |= result.is_none();
        let result = result.unwrap_or_else(|| Err(past_deadline()));
        // After trouble, the name of the host may lead to another server.
        self.is_spent |= matches!(result, Err(Error::Broken(_) | Error::Unavailable(_)));
        // The library closes its socket after an error of its own, which leaves the server at work.
        let is_cut = self.conn.as_ref().is_some_and(Conn::is_disconnected);
        self.is_running |= is_cut && !matches!(result, Err(Error::Broken(_)));
        let ends = ends
            || !self.is_in_session && matches!(result, Err(Error::Conflict(_) | Error::HasReceipt));
        if self.is_running || self.is_spent || ends && self.has_traces {
            self.disconnect().await;
        } else if ends {
            (
                self.is_open,
                self.is_in_session,
                self.is_read_only,
                self.is_polling,
            ) = (false, false, false, false);
            (self.lost, self.unread) = (None, None);
            let reset = timeout(CONNECT_TIME_MAX, self.conn()?.reset()).await;
            if !matches!(reset, Ok(Ok(true))) {
                self.disconnect().await;
            }
        }
        self.is_in_call = false;
        result
    }

    async fn disconnect(&mut self) {
        let Some(conn) = self.conn.take() else { return };
        let id = conn.id();
        // Only one try: it would read the rest of an answer first. So would a connection that is just dropped.
        let _ = timeout(Duration::ZERO, conn.disconnect()).await;
        if self.is_running {
            // In a task, so that it goes on if this future is dropped.
            let kill = timeout(
                CONNECT_TIME_MAX,
                kill(self.server.clone(), id, std::mem::take(&mut self.mark)),
            );
            let _ = tokio::spawn(kill).await;
        }
    }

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
        let trial = || {
            format!(
                " {TRIAL_SETTING}{isolation}; xa start {}; savepoint hourhand",
                hex_literal(&receipts::key_of_a_check())
            )
        };
        // A compatible server may lack XA.
        if self.caller.is_trial
            && self
                .set_up(deadline, Commits::Together, &trial())
                .await
                .is_ok()
        {
            return Ok(());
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
        if let (true, Some(database)) = (self.has_traces, &self.server.database) {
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
        } else if outcome.len() <= LITERAL_BYTES_MAX.min(self.facts.packet_max / 4) {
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
                // MySQL defers no constraint. So it was interrupted or has failed inside, and may have committed.
                Error::Failed(error) => Error::Broken(format!("the commit has no result: {error}")),
                other => other,
            })
    }
}

/// Ends a session from a second connection. The server would notice a closed socket only when it has an answer.
async fn kill(server: Server, id: u32, expected: Vec<String>) {
    let Ok(mut conn) = login::login(&server, false).await else {
        return;
    };
    if mark(&mut conn, id).await == expected {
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
        self.enter(false)?;
        let work = async {
            if !self.is_in_session {
                self.is_read_only = is_read_only;
                self.set_up(query.bounds.deadline, Commits::Each, "")
                    .await?;
                self.is_in_session = true;
            }
            self.answer(query).await
        };
        let result = timeout_at(query.bounds.deadline.into(), work).await.ok();
        self.leave(result, false).await
    }

    async fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        self.enter(false)?;
        self.is_read_only = is_read_only;
        let work = async {
            self.set_up(query.bounds.deadline, Commits::Together, "")
                .await?;
            let rows = self.answer(query).await?;
            self.log_warnings("").await.map(|()| rows)
        };
        let mut result = timeout_at(query.bounds.deadline.into(), work).await.ok();
        if !is_read_only
            && let Some(Ok(_)) = result
            && let Err(error) = self.send_commit("").await
        {
            result = Some(Err(error));
        }
        self.leave(result, true).await
    }

    async fn prepare(&mut self, query: Query<'_>, is_read_only: bool) -> Result<(), Error> {
        self.enter(false)?;
        self.is_read_only = is_read_only;
        let result = self.only_prepare(query).await;
        self.leave(Some(result), true).await
    }

    async fn poll(&mut self, query: Query<'_>) -> Result<Option<i64>, Error> {
        self.enter(false)?;
        let work = async {
            if !self.is_polling {
                self.send("set autocommit = 1, time_zone = '+00:00'")
                    .await?;
                self.is_polling = true;
            }
            Ok(strings(self.conn()?, query.text)
                .await?
                .first()
                .and_then(|text| text.parse().ok()))
        };
        let result = timeout_at(query.bounds.deadline.into(), work).await.ok();
        self.leave(result, false).await
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        self.enter(false)?;
        let deadline = first.bounds.deadline;
        let opened = timeout_at(deadline.into(), self.open(receipt, deadline))
            .await
            .ok();
        self.leave(opened, false).await?;
        self.is_open = true;
        self.run(first).await
    }

    async fn run(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        self.enter(true)?;
        let result = timeout_at(query.bounds.deadline.into(), self.answer(query))
            .await
            .ok();
        self.leave(result, false).await
    }

    async fn commit(&mut self, outcome: Option<(Receipt<'_>, &[u8])>) -> Result<(), Error> {
        self.enter(true)?;
        let work = async {
            self.log_warnings("").await?;
            if let Some((receipt, outcome)) = outcome {
                self.write_outcome(receipt.key, outcome).await?;
            }
            self.send_commit("release savepoint hourhand; ").await
        };
        let result = work.await;
        self.leave(Some(result), true).await
    }

    async fn rollback(&mut self) -> Result<(), Error> {
        // A connection that is closed has rolled back.
        if self.conn.is_none() {
            return Ok(());
        }
        self.enter(false)?;
        let work = async {
            self.log_warnings("").await?;
            // Only this shows a write to a table without transactions. A procedure may have ended the savepoint.
            if self.is_open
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
        self.leave(Some(result), true).await
    }

    async fn check(&mut self, receipts: bool) -> Result<(), Error> {
        self.enter(false)?;
        let result = self.probe(receipts).await.map_err(|error| match error {
            Error::Conflict(error) => Error::Unavailable(receipts::unusable(error.message)),
            other => other,
        });
        self.leave(Some(result), true).await
    }

    async fn close(mut self: Box<Self>) {
        self.is_running |= self.is_in_call;
        self.disconnect().await;
    }
}
