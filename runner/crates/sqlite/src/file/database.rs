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
use super::time::{AccessMode, Reading, StoreTime};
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

/// The connections to the file, and the settings that writer, readers and subscribers share.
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
        let pool = Shared {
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
            shared: Arc::new(pool),
            calls: Mutex::new(None),
        }
    }

    /// Runs a call in a transaction that writes.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        durable: Durable,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply_sender, reply) = oneshot::channel();
        let run = move |tx: Result<&Tx<'_>, StoreError>| {
            if reply_sender.is_closed() {
                return Ran::Gone;
            }

            let result = tx.and_then(|tx| {
                guarded(|| {
                    let value = work(tx)?;
                    tx.end_call()?;
                    Ok(value)
                })
            });
            match result {
                Ok(value) => Ran::Done(Box::new(move |committed| {
                    drop(reply_sender.send(committed.map(|()| value)))
                })),
                Err(error) => Ran::Failed(
                    error.clone(),
                    Box::new(move |_| drop(reply_sender.send(Err(error)))),
                ),
            }
        };

        self.send(Call {
            durable,
            run: Box::new(run),
        })?;
        self.wait(reply).await
    }

    /// Runs a call on a snapshot, without writing.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let pool = Arc::clone(&self.shared);
        let (reply_sender, reply) = oneshot::channel();

        // Boxed, so that Tokio's task is compiled once, and not for each read.
        let read: Box<dyn FnOnce() + Send> =
            Box::new(move || drop(reply_sender.send(pool.read(work))));
        tokio::task::spawn_blocking(read);
        self.wait(reply).await
    }

    async fn wait<T>(
        &self,
        reply: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let path = self.shared.path.display();
        match timeout(self.shared.options.call_timeout, reply).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(StoreError::Unreachable(format!(
                "{path}: the call was cancelled"
            ))),
            Err(_) => Err(StoreError::Unreachable(format!(
                "{path}: no answer within {} s; another program may have locked the file",
                self.shared.options.call_timeout.as_secs_f32()
            ))),
        }
    }

    /// Passes a call to the writer. The first call starts it.
    fn send(&self, call: Call) -> Result<(), StoreError> {
        let mut call_sender = self.calls.lock();
        let call = match &*call_sender {
            None => call,
            Some(sender) => match sender.send(call) {
                Ok(()) => return Ok(()),
                // The writer thread has ended, which should never happen. Start a new one.
                Err(mpsc::SendError(call)) => call,
            },
        };

        let (sender, receiver) = mpsc::channel();
        let pool = Arc::clone(&self.shared);
        std::thread::Builder::new()
            .name("sqlite".to_owned())
            .spawn(move || Writer::new(pool).serve(&receiver))
            .map_err(|error| {
                StoreError::NotReady(format!("cannot start the store's writer: {error}"))
            })?;

        let sent = sender.send(call);
        *call_sender = Some(sender);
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
        let (sender, receiver) = mpsc::sync_channel(1);
        self.listeners.lock().push(sender.clone());
        (sender, receiver)
    }

    pub(crate) fn poke_listeners(&self) {
        self.listeners.lock().retain(|listener| {
            let sent = listener.try_send(());
            sent != Err(mpsc::TrySendError::Disconnected(()))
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
        if let Some(old) = current.as_ref()
            && old.paths.look() != old.files
        {
            self.leave(old)?;
        }

        // Whatever made the open fail, the call has not begun. So report `NotReady`: nothing was done.
        let connection = open::open(&self.path, self.patience()).map_err(|error| match error {
            StoreError::Unreachable(reason) => StoreError::NotReady(reason),
            error => error,
        })?;

        let paths = Paths::of(&self.path);
        let files = paths.look();
        let users = match current.take() {
            Some(current) if current.files == files => current.users,
            _ => Arc::default(),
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
        let path = self.path.display();
        let on_disk = old.paths.look();
        let is_replaced = on_disk.file != old.files.file;
        let has_old_wal = old.files.log.is_some() && on_disk.log == old.files.log;
        if is_replaced && bytes_of(&self.path) > 0 && has_old_wal && bytes_of(&old.paths.log) > 0 {
            return Err(StoreError::Refused(format!(
                "{path} was replaced, and the log of the old file is still beside it, which would damage the new one: \
                 end all programs that use it, and move {path}-wal and {path}-shm away"
            )));
        }

        self.close_all_connections(old)?;

        if is_replaced {
            tracing::warn!(file = %path, "the store's file was replaced or deleted: opening it again");
        } else {
            tracing::warn!(
                file = %path,
                "{path}-wal or {path}-shm was replaced or deleted while programs use the store, which can lose jobs: opening \
                 it anew; both belong to the store"
            );
        }
        Ok(())
    }

    /// Closes each connection to `old` as it becomes idle. The last one checkpoints a deleted log,
    /// after the others have closed.
    fn close_all_connections(&self, old: &Current) -> Result<(), StoreError> {
        let path = self.path.display();
        let deadline = monotonic() + CLOSING_MAX;
        let mut last_connection: Option<Opened> = None;

        loop {
            let mut idle = std::mem::take(&mut *self.readers.lock());
            idle.extend(self.writer.lock().take());
            if last_connection.is_none() {
                last_connection = idle.pop();
            }
            drop(idle);

            // `old` itself holds one reference.
            let open_connections = Arc::strong_count(&old.users) - 1;
            let others_are_closed = open_connections == usize::from(last_connection.is_some());
            if others_are_closed {
                let Some(connection) = &mut last_connection else {
                    return Ok(());
                };
                match connection.bring_in() {
                    Ok(true) => return Ok(()),
                    // A reader in another program still needs the log.
                    Ok(false) => {}
                    Err(error) => {
                        tracing::error!(
                            file = %path,
                            "jobs that were only in a deleted log are lost: {error}"
                        );
                        return Ok(());
                    }
                }
            }

            if monotonic() > deadline {
                *self.writer.lock() = last_connection;
                return Err(StoreError::NotReady(format!(
                    "{path}, or a file that SQLite keeps beside it, was replaced or deleted, \
                     and something still works on the old one; try again"
                )));
            }
            std::thread::sleep(CLOSING_NAP);
        }
    }

    /// As [`Database::read`], on this thread.
    pub(crate) fn read<T>(
        &self,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let idle = self.readers.lock().pop();
        let opened = match idle {
            Some(opened) if !opened.is_left() => opened,
            outdated => {
                // Put the connection back: `open` needs it to checkpoint a deleted log.
                self.readers.lock().extend(outdated);
                self.open()?
            }
        };

        let result = self.read_with(&opened, |tx| guarded(|| work(tx)));

        let is_reusable =
            !result.as_ref().is_err_and(is_broken) && opened.connection.is_autocommit();
        if is_reusable {
            let mut readers = self.readers.lock();
            if readers.len() < READERS_KEPT {
                readers.push(opened);
            }
        }
        result
    }

    fn read_with<T>(
        &self,
        opened: &Opened,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let fail = |error: rusqlite::Error| store_error(&error, &self.path);
        let _blocks_truncation = self.reading.read();
        let snapshot = opened.connection.unchecked_transaction().map_err(fail)?;

        let reading = self
            .time
            .read(&opened.connection, AccessMode::Read)
            .map_err(fail)?;
        let mut tx = self.tx(opened, reading);
        tx.enter(&self.namespace, AccessMode::Read)?;

        let value = work(&tx)?;
        snapshot.commit().map_err(fail)?;
        Ok(value)
    }

    pub(crate) fn tx<'a>(&'a self, opened: &'a Opened, reading: Reading) -> Tx<'a> {
        Tx::new(
            &opened.connection,
            &self.path,
            &opened.paths.log,
            &self.options,
            &opened.cache,
            reading,
        )
    }
}
