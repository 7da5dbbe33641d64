//! The driver for SQLite files. Each connection has a thread, which blocks in place of the runner.

mod errors;
mod functions;
mod guard;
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

use self::guard::Guard;
pub(crate) use self::guard::{check_support, fits_in_transaction, sets_pragma};
use self::session::{SHORT_LOCK_WAIT, Session};
use crate::driver::{CONNECT_TIME_MAX, Connection, Query};
use crate::receipts::Receipt;
use crate::{Error, Rows, Settings, TimeZone, Trouble};

type Call = Box<dyn FnOnce(&mut Session) + Send>;

struct Sqlite {
    calls: mpsc::Sender<Call>,
    guard: Arc<Mutex<Guard>>,
    is_usable: bool,
    /// Closes when the thread has closed the file.
    ended: Option<oneshot::Receiver<()>>,
}

pub(crate) async fn connect(
    path: &Path,
    settings: &Settings,
) -> Result<Box<dyn Connection>, Trouble> {
    if let Some(zone) = &settings.time_zone
        && ![TimeZone::Server, TimeZone::utc()].contains(zone)
    {
        return Err(Trouble::down(
            "SQLite computes in UTC: set time_zone to \"server\", or remove it",
        ));
    }

    let guard = Guard::new(monotonic() + SHORT_LOCK_WAIT);
    let (calls, inbox) = mpsc::channel();
    let (opened_sender, opened) = oneshot::channel();
    let (ended_sender, ended) = oneshot::channel();

    let path = path.to_owned();
    let thread_guard = guard.clone();
    let idle_timeout = settings.idle_timeout;
    let work = move || {
        // Dropping this sender signals that the file is closed.
        let _ended_sender = ended_sender;
        match Session::open(&path, thread_guard) {
            Ok(session) => {
                let _ = opened_sender.send(Ok(()));
                serve(session, &inbox, idle_timeout);
            }
            Err(outage) => drop(opened_sender.send(Err(outage))),
        }
    };
    std::thread::Builder::new()
        .name("database".into())
        .spawn(work)
        .map_err(|error| Trouble::down(format!("cannot start a thread: {error}")))?;

    opened.await.map_err(|_| Trouble::down(THREAD_ENDED))??;
    Ok(Box::new(Sqlite {
        calls,
        guard,
        is_usable: true,
        ended: Some(ended),
    }))
}

const THREAD_ENDED: &str = "the thread of the connection has ended";

/// Answers calls until the connection is dropped. Closing the file rolls back.
fn serve(mut session: Session, inbox: &mpsc::Receiver<Call>, idle_timeout: Duration) {
    loop {
        let timeout = if session.is_in_transaction() {
            idle_timeout
        } else {
            Duration::MAX
        };

        match inbox.recv_timeout(timeout) {
            Ok(call) => call(&mut session),
            Err(mpsc::RecvTimeoutError::Timeout) => {
                session.end_with(Error::Broken(
                    "the transaction was idle for too long".into(),
                ));
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
    }
}

impl Sqlite {
    /// Runs `work` on the connection's thread, and waits for its result.
    async fn call<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Session) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();

        // The connection stays unusable if this future is dropped.
        self.is_usable = false;
        let _ = self.calls.send(Box::new(move |session| {
            let result = work(session);
            drop(reply.send((result, session.is_usable())));
        }));

        let (result, is_usable) = answer
            .await
            .map_err(|_| Error::Broken(THREAD_ENDED.into()))?;
        self.is_usable = is_usable;
        result
    }

    /// Like [`Self::call`], with a copy of the query, because the thread may outlive the original.
    async fn query<T: Send + 'static>(
        &mut self,
        query: Query<'_>,
        work: impl FnOnce(&mut Session, Query<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let text = query.text.to_owned();
        let parameters = query.parameters.to_vec();
        let limits = query.bounds;

        self.call(move |session| {
            let query = Query {
                text: &text,
                parameters: &parameters,
                bounds: limits,
            };
            work(session, query)
        })
        .await
    }
}

impl Drop for Sqlite {
    fn drop(&mut self) {
        self.guard.lock().is_closed = true;
    }
}

#[async_trait]
impl Connection for Sqlite {
    fn is_usable(&mut self) -> bool {
        self.is_usable
    }

    async fn in_session(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        self.query(query, move |session, query| {
            session.in_session(query, is_read_only)
        })
        .await
    }

    async fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        self.query(query, move |session, query| {
            session.alone(query, is_read_only)
        })
        .await
    }

    async fn prepare(&mut self, query: Query<'_>, is_read_only: bool) -> Result<(), Error> {
        self.query(query, move |session, query| {
            session.prepare(query, is_read_only)
        })
        .await
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        let receipt = receipt.map(|receipt| (*receipt.key, receipt.job.to_owned()));
        self.query(first, move |session, first| {
            let receipt = receipt.as_ref().map(|(key, job)| Receipt { key, job });
            session.begin(receipt, first)
        })
        .await
    }

    async fn run(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        self.query(query, Session::run).await
    }

    async fn commit(&mut self, outcome: Option<(Receipt<'_>, &[u8])>) -> Result<(), Error> {
        let outcome = outcome.map(|(receipt, outcome)| (*receipt.key, outcome.to_vec()));
        self.call(move |session| {
            session.commit(outcome.as_ref().map(|(key, bytes)| (key, &bytes[..])))
        })
        .await
    }

    async fn try_commit(&mut self) -> Result<(), Error> {
        self.call(|session| session.try_commit()).await
    }

    async fn rollback(&mut self) -> Result<(), Error> {
        self.call(|session| {
            session.rollback();
            Ok(())
        })
        .await
    }

    async fn check(&mut self, receipts: bool) -> Result<(), Error> {
        self.call(move |session| session.check(receipts)).await
    }

    async fn close(mut self: Box<Self>) {
        let ended = self.ended.take();
        drop(self);
        if let Some(ended) = ended {
            let _ = tokio::time::timeout(CONNECT_TIME_MAX, ended).await;
        }
    }
}
