//! The driver for SQLite files. Each connection has a thread, which blocks in place of the runner.

mod decimals;
mod errors;
mod functions;
mod hooks;
mod session;
mod times;
mod values;

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::monotonic;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::hooks::SqliteHookState;
pub(crate) use self::hooks::{check_support, fits_in_transaction, sets_pragma};
use self::session::{BlockingSqliteConnection, SHORT_LOCK_WAIT};
use crate::driver::{CONNECT_TIMEOUT, DriverConnection, DriverQuery};
use crate::receipts::Receipt;
use crate::{DatabaseOutage, DatabaseSettings, ResultSet, SessionTimeZone, SqlDriverError};

type SqliteThreadTask = Box<dyn FnOnce(&mut BlockingSqliteConnection) + Send>;

struct SqliteConnection {
    calls: mpsc::Sender<SqliteThreadTask>,
    hook_state: Arc<Mutex<SqliteHookState>>,
    is_usable: bool,
    /// Closes when the thread has closed the file.
    thread_ended: Option<oneshot::Receiver<()>>,
}

pub(crate) async fn connect(
    path: &Path,
    settings: &DatabaseSettings,
) -> Result<Box<dyn DriverConnection>, DatabaseOutage> {
    if let Some(zone) = &settings.time_zone
        && ![SessionTimeZone::Server, SessionTimeZone::utc()].contains(zone)
    {
        return Err(DatabaseOutage::total(
            "SQLite computes in UTC: set time_zone to \"server\", or remove it",
        ));
    }

    let hook_state = SqliteHookState::new(monotonic() + SHORT_LOCK_WAIT);
    let (calls, inbox) = mpsc::channel();
    let (opened_sender, opened) = oneshot::channel();
    let (ended_sender, ended) = oneshot::channel();

    let path = path.to_owned();
    let thread_hook_state = hook_state.clone();
    let idle_timeout = settings.idle_timeout;
    let work = move || {
        // Dropping this sender signals that the file is closed.
        let _ended_sender = ended_sender;
        match BlockingSqliteConnection::open(&path, thread_hook_state) {
            Ok(session) => {
                let _ = opened_sender.send(Ok(()));
                serve_calls(session, &inbox, idle_timeout);
            }
            Err(outage) => drop(opened_sender.send(Err(outage))),
        }
    };
    std::thread::Builder::new()
        .name("database".into())
        .spawn(work)
        .map_err(|error| DatabaseOutage::total(format!("cannot start a thread: {error}")))?;

    opened
        .await
        .map_err(|_| DatabaseOutage::total(THREAD_ENDED))??;
    Ok(Box::new(SqliteConnection {
        calls,
        hook_state,
        is_usable: true,
        thread_ended: Some(ended),
    }))
}

const THREAD_ENDED: &str = "the thread of the connection has ended";

/// Answers calls until the connection is dropped. Closing the file rolls back.
fn serve_calls(
    mut session: BlockingSqliteConnection,
    inbox: &mpsc::Receiver<SqliteThreadTask>,
    idle_timeout: Duration,
) {
    loop {
        let timeout = if session.is_in_transaction() {
            idle_timeout
        } else {
            Duration::MAX
        };

        match inbox.recv_timeout(timeout) {
            Ok(call) => call(&mut session),
            Err(mpsc::RecvTimeoutError::Timeout) => {
                session.poison(SqlDriverError::ConnectionLost(
                    "the transaction was idle for too long".into(),
                ));
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl SqliteConnection {
    /// Runs `work` on the connection's thread, and waits for its result.
    async fn on_thread<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut BlockingSqliteConnection) -> Result<T, SqlDriverError> + Send + 'static,
    ) -> Result<T, SqlDriverError> {
        let (reply, answer) = oneshot::channel();

        // The connection stays unusable if this future is dropped.
        self.is_usable = false;
        let _ = self.calls.send(Box::new(move |session| {
            let result = work(session);
            drop(reply.send((result, session.is_usable())));
        }));

        let (result, is_usable) = answer
            .await
            .map_err(|_| SqlDriverError::ConnectionLost(THREAD_ENDED.into()))?;
        self.is_usable = is_usable;
        result
    }

    /// Like [`Self::on_thread`], with a copy of the query, because the thread may outlive the original.
    async fn query_on_thread<T: Send + 'static>(
        &mut self,
        query: DriverQuery<'_>,
        work: impl FnOnce(&mut BlockingSqliteConnection, DriverQuery<'_>) -> Result<T, SqlDriverError>
        + Send
        + 'static,
    ) -> Result<T, SqlDriverError> {
        let text = query.text.to_owned();
        let parameters = query.parameters.to_vec();
        let DriverQuery { checks, limits, .. } = query;

        self.on_thread(move |session| {
            let query = DriverQuery {
                relayed: None,
                text: &text,
                parameters: &parameters,
                checks,
                limits,
            };
            work(session, query)
        })
        .await
    }
}

impl Drop for SqliteConnection {
    fn drop(&mut self) {
        self.hook_state.lock().is_closed = true;
    }
}

#[async_trait]
impl DriverConnection for SqliteConnection {
    fn is_usable(&mut self) -> bool {
        self.is_usable
    }

    async fn run_in_session(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        self.query_on_thread(query, move |session, query| {
            session.run_in_session(query, is_read_only)
        })
        .await
    }

    async fn run_standalone(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        self.query_on_thread(query, move |session, query| {
            session.run_standalone(query, is_read_only)
        })
        .await
    }

    async fn prepare(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<(), SqlDriverError> {
        self.query_on_thread(query, move |session, query| {
            session.prepare(query, is_read_only)
        })
        .await
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        let receipt = receipt.map(|receipt| (*receipt.key, receipt.job.to_owned()));
        self.query_on_thread(first, move |session, first| {
            let receipt = receipt.as_ref().map(|(key, job)| Receipt { key, job });
            session.begin(receipt, first)
        })
        .await
    }

    async fn run(&mut self, query: DriverQuery<'_>) -> Result<ResultSet, SqlDriverError> {
        self.query_on_thread(query, BlockingSqliteConnection::run)
            .await
    }

    async fn commit(
        &mut self,
        outcome: Option<(Receipt<'_>, &[u8])>,
    ) -> Result<(), SqlDriverError> {
        let outcome = outcome.map(|(receipt, outcome)| (*receipt.key, outcome.to_vec()));
        self.on_thread(move |session| {
            session.commit(outcome.as_ref().map(|(key, bytes)| (key, &bytes[..])))
        })
        .await
    }

    async fn check_commit(&mut self) -> Result<(), SqlDriverError> {
        self.on_thread(|session| session.check_commit()).await
    }

    async fn keep_alive(&mut self) -> Result<(), SqlDriverError> {
        self.on_thread(|_| Ok(())).await
    }

    async fn rollback(&mut self) -> Result<(), SqlDriverError> {
        self.on_thread(|session| {
            session.rollback();
            Ok(())
        })
        .await
    }

    async fn check(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        self.on_thread(move |session| session.check(receipts)).await
    }

    async fn close(mut self: Box<Self>) {
        let ended = self.thread_ended.take();
        drop(self);
        if let Some(ended) = ended {
            let _ = tokio::time::timeout(CONNECT_TIMEOUT, ended).await;
        }
    }
}
