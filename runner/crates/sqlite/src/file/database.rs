//! Manages the connections to the file: passes writes to the writer thread, and runs reads.
//!
//! A call is a closure over a [`Tx`]. The writer puts all waiting calls into one transaction (see `writer`). A read has
//! its own connection and snapshot, and waits for nothing.
//!
//! The file may be replaced or deleted while it is open. So each transaction first checks the inodes of the file, its
//! `-wal` and its `-shm`. After a change, the path is reopened, and runners offer their jobs as they do after any data
//! loss. Only SQLite may open the file: closing any other descriptor for it would release all locks of this process.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_store::StoreError;
use parking_lot::{Mutex, RwLock};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::errors::{is_broken, store_error};
use super::files::{Files, Paths, bytes_of};
use super::open;
use super::open::wait_for_locks;
use super::time::{Reading, StoreTime};
use super::tx::{RowCache, Tx};
use super::writer::{Call, Ran, Writer};
use crate::SqliteOptions;

/// Most idle connections for reads.
const READERS_KEPT: usize = 4;
/// How long to wait for the connections to a replaced file to close.
const CLOSING_MAX: Duration = Duration::from_secs(2);
/// How long one attempt to checkpoint a deleted write-ahead log waits for readers.
const PARTING_PATIENCE: Duration = Duration::from_millis(20);
/// The pause between two checks whether the old connections are closed.
const CLOSING_NAP: Duration = Duration::from_millis(1);

/// Whether a successful call must survive a power failure. Enqueues, settles, reclaims and operator actions must.
/// Claims, heartbeats, logs and pruning need not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durable {
    /// Yes, if the store's durability is `full`.
    Yes,
    /// No: lost work would be done again.
    No,
}

/// The state that writer, readers and subscribers share.
pub(crate) struct Shared {
    pub(crate) path: PathBuf,
    pub(crate) namespace: Name,
    pub(crate) options: SqliteOptions,
    pub(crate) time: StoreTime,
    /// Shared by readers; the writer holds it exclusively while it truncates the log, which SQLite can do only without readers.
    pub(crate) reading: RwLock<()>,
    /// Idle connections, for reads and for the next transaction that writes.
    readers: Mutex<Vec<Opened>>,
    writer: Mutex<Option<Opened>>,
    /// The files that are in use.
    current: Mutex<Option<Current>>,
    /// Channels to the subscribers. A message means that there may be new signals.
    listeners: Mutex<Vec<mpsc::SyncSender<()>>>,
}

/// The handle through which all reads and writes reach the file.
pub(crate) struct Database {
    pub(crate) shared: Arc<Shared>,
    calls: Mutex<Option<mpsc::Sender<Call>>>,
}

/// A connection, with the identities of the files that it opened. The paths may point to other files later.
pub(crate) struct Opened {
    pub(crate) connection: Connection,
    pub(crate) cache: RefCell<RowCache>,
    pub(crate) paths: Paths,
    /// Whether a commit waits for the disk.
    pub(crate) full: bool,
    files: Files,
    _user: Arc<()>,
}

/// The files in use, and a counter of the connections to them.
struct Current {
    paths: Paths,
    files: Files,
    users: Arc<()>,
}

impl Database {
    pub(crate) fn new(path: PathBuf, namespace: Name, options: SqliteOptions) -> Self {
        let time = StoreTime::new(Arc::clone(&options.clock));
        let shared = Shared {
            path,
            namespace,
            options,
            time,
            reading: RwLock::new(()),
            readers: Mutex::default(),
            writer: Mutex::default(),
            current: Mutex::default(),
            listeners: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            calls: Mutex::new(None),
        }
    }

    /// Runs a call in a transaction that writes.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        durable: Durable,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (answer, answered) = oneshot::channel();
        let run = move |tx: Result<&Tx<'_>, StoreError>| {
            if answer.is_closed() {
                return Ran::Gone;
            }
            match tx
                .and_then(|tx| guarded(|| work(tx).and_then(|done| tx.end_call().map(|()| done))))
            {
                Ok(done) => Ran::Done(Box::new(move |committed| {
                    drop(answer.send(committed.map(|()| done)))
                })),
                Err(error) => Ran::Failed(
                    error.clone(),
                    Box::new(move |_| drop(answer.send(Err(error)))),
                ),
            }
        };
        self.send(Call {
            durable,
            run: Box::new(run),
        })?;
        self.wait(answered).await
    }

    /// Runs a call on a snapshot, without writing.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let shared = Arc::clone(&self.shared);
        let (answer, answered) = oneshot::channel();
        // Boxed, so that Tokio's task is compiled once, and not for each read.
        let read: Box<dyn FnOnce() + Send> = Box::new(move || drop(answer.send(shared.read(work))));
        tokio::task::spawn_blocking(read);
        self.wait(answered).await
    }

    async fn wait<T>(
        &self,
        answered: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let place = self.shared.path.display();
        match timeout(self.shared.options.call_timeout, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(StoreError::Unreachable(format!(
                "{place}: the call was cancelled"
            ))),
            Err(_) => Err(StoreError::Unreachable(format!(
                "{place}: no answer within {} s; another program may have locked the file",
                self.shared.options.call_timeout.as_secs_f32()
            ))),
        }
    }

    /// Passes a call to the writer. The first call starts it.
    fn send(&self, call: Call) -> Result<(), StoreError> {
        let mut calls = self.calls.lock();
        let call = match &*calls {
            None => call,
            Some(sender) => match sender.send(call) {
                Ok(()) => return Ok(()),
                // The writer thread has ended, which should never happen. Start a new one.
                Err(mpsc::SendError(call)) => call,
            },
        };
        let (sender, receiver) = mpsc::channel();
        let shared = Arc::clone(&self.shared);
        std::thread::Builder::new()
            .name("sqlite".to_owned())
            .spawn(move || Writer::new(shared).serve(&receiver))
            .map_err(|error| {
                StoreError::NotReady(format!("cannot start the store's writer: {error}"))
            })?;
        let sent = sender.send(call);
        *calls = Some(sender);
        sent.map_err(|_| StoreError::Unreachable("the store's writer ended; try again".to_owned()))
    }
}

impl Opened {
    /// Whether one of its files was replaced or deleted. Other connections may then not see its writes.
    pub(crate) fn is_left(&self) -> bool {
        self.paths.look() != self.files
    }

    /// Checkpoints a deleted write-ahead log into the file. Returns false while a reader still needs the log.
    fn bring_in(&mut self) -> rusqlite::Result<bool> {
        if !self.paths.miss_the_log(&self.files) {
            return Ok(true);
        }
        wait_for_locks(&mut self.connection, PARTING_PATIENCE)?;
        self.connection
            .query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| {
                Ok(row.get::<_, i64>(0)? == 0)
            })
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        // Other programs may have written to the log using a new `-shm` index. SQLite would delete those writes on close.
        if self.is_left() {
            let kept = self
                .connection
                .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
            if let Err(error) = kept {
                tracing::debug!(
                    "closing a connection to a deleted file may delete the new log: {error}"
                );
            }
        }
    }
}

/// Runs a call, and turns a panic into an error of that call alone.
fn guarded<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        Err(StoreError::Refused(
            "an internal error of the store; please report the message in the log".to_owned(),
        ))
    })
}

impl Shared {
    /// Subscribes to notifications: a message in the returned channel means that there may be new signals.
    pub(crate) fn listen(&self) -> (mpsc::SyncSender<()>, mpsc::Receiver<()>) {
        let (poke, poked) = mpsc::sync_channel(1);
        self.listeners.lock().push(poke.clone());
        (poke, poked)
    }

    pub(crate) fn poke_listeners(&self) {
        self.listeners.lock().retain(|listener| {
            !matches!(
                listener.try_send(()),
                Err(mpsc::TrySendError::Disconnected(()))
            )
        });
    }

    /// How long a connection waits for other programs' locks. It is shorter than the call timeout, so that the caller
    /// gets an error that guarantees that nothing was done.
    pub(crate) fn patience(&self) -> Duration {
        self.options.call_timeout * 9 / 10
    }

    /// Takes the idle connection of the last write transaction.
    pub(crate) fn take_writer(&self) -> Option<Opened> {
        self.writer.lock().take()
    }

    pub(crate) fn keep_writer(&self, opened: Opened) {
        *self.writer.lock() = Some(opened);
    }

    /// Opens the file. The caller has no other connection to it.
    pub(crate) fn open(&self) -> Result<Opened, StoreError> {
        let mut current = self.current.lock();
        if let Some(old) = current.as_ref().filter(|old| old.paths.look() != old.files) {
            self.leave(old)?;
        }
        // Whatever made the open fail, the call has not begun. So report `NotReady`: nothing was done.
        let connection = open::open(&self.path, self.patience()).map_err(|error| match error {
            StoreError::Unreachable(why) => StoreError::NotReady(why),
            error => error,
        })?;
        let paths = Paths::of(&self.path);
        let files = paths.look();
        let users = match current.take().filter(|current| current.files == files) {
            Some(current) => current.users,
            None => Arc::default(),
        };
        let user = Arc::clone(&users);
        *current = Some(Current {
            paths: paths.clone(),
            files,
            users,
        });
        Ok(Opened {
            connection,
            cache: RefCell::default(),
            paths,
            full: false,
            files,
            _user: user,
        })
    }

    /// Closes all connections after the file, its `-wal` or its `-shm` was replaced or deleted.
    ///
    /// They must be closed before the next one is opened. A process holds its locks by file, not by connection, and
    /// both connections may share a file. So closing the old one would free the locks of the new one.
    fn leave(&self, old: &Current) -> Result<(), StoreError> {
        let place = self.path.display();
        let now = old.paths.look();
        let is_replaced = now.file != old.files.file;
        let same_log = old.files.log.is_some() && now.log == old.files.log;
        if is_replaced && bytes_of(&self.path) > 0 && same_log && bytes_of(&old.paths.log) > 0 {
            return Err(StoreError::Refused(format!(
                "{place} was replaced, and the log of the old file is still beside it, which would damage the new one: \
                 end all programs that use it, and move {place}-wal and {place}-shm away"
            )));
        }
        let until = monotonic() + CLOSING_MAX;
        // The last connection checkpoints a deleted log, after the others have closed.
        let mut last: Option<Opened> = None;
        loop {
            let mut kept = std::mem::take(&mut *self.readers.lock());
            kept.extend(self.writer.lock().take());
            last = last.or_else(|| kept.pop());
            drop(kept);
            if Arc::strong_count(&old.users) == 1 + usize::from(last.is_some()) {
                let brought = last.as_mut().map_or(Ok(true), Opened::bring_in);
                if let Err(error) = &brought {
                    tracing::error!(file = %place, "jobs that were only in a deleted log are lost: {error}");
                }
                if brought.unwrap_or(true) {
                    break;
                }
            }
            if monotonic() > until {
                *self.writer.lock() = last;
                return Err(StoreError::NotReady(format!(
                    "{place}, or a file that SQLite keeps beside it, was replaced or deleted, and something still works on the \
                     old one; try again"
                )));
            }
            std::thread::sleep(CLOSING_NAP);
        }
        if is_replaced {
            tracing::warn!(file = %place, "the store's file was replaced or deleted: opening it again");
        } else {
            tracing::warn!(
                file = %place,
                "{place}-wal or {place}-shm was replaced or deleted while programs use the store, which can lose jobs: opening \
                 it anew; both belong to the store"
            );
        }
        Ok(())
    }

    /// As [`Database::read`], on this thread.
    pub(crate) fn read<T>(
        &self,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let kept = self.readers.lock().pop();
        let opened = match kept {
            Some(opened) if !opened.is_left() => opened,
            left => {
                // Put the outdated connection back: `leave` needs it to checkpoint a deleted log.
                self.readers.lock().extend(left);
                self.open()?
            }
        };
        let done = self.read_with(&opened, |tx| guarded(|| work(tx)));
        let whole = !done.as_ref().is_err_and(is_broken) && opened.connection.is_autocommit();
        if whole {
            let mut readers = self.readers.lock();
            if readers.len() < READERS_KEPT {
                readers.push(opened);
            }
        }
        done
    }

    fn read_with<T>(
        &self,
        opened: &Opened,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let fail = |error: rusqlite::Error| store_error(&error, &self.path);
        let _reads = self.reading.read();
        let snapshot = opened.connection.unchecked_transaction().map_err(fail)?;
        let reading = self.time.read(&opened.connection, false).map_err(fail)?;
        let mut tx = self.tx(opened, reading);
        tx.enter(&self.namespace, false)?;
        let done = work(&tx)?;
        snapshot.commit().map_err(fail)?;
        Ok(done)
    }

    pub(crate) fn tx<'a>(&'a self, opened: &'a Opened, reading: Reading) -> Tx<'a> {
        Tx::new(
            &opened.connection,
            (&self.path, &opened.paths.log),
            &self.options,
            &opened.cache,
            reading,
        )
    }
}
