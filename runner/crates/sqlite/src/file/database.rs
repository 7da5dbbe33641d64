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
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_store::StoreError;
use parking_lot::{Mutex, RwLock};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::errors::{breaks_connection, store_error};
use super::files::{DatabaseFileIds, DatabasePaths, file_size};
use super::open::set_busy_timeout;
use super::time::{AccessMode, AnchoredClock, StoreClockReading};
use super::tx::{RowIdCache, Tx};
use super::writer::{QueuedWriteCall, WriteCallOutcome, WriterThread};
use super::{closing, open};
use crate::SqliteOptions;

/// Most idle connections for reads.
const IDLE_READERS_MAX: usize = 4;
/// How long to wait for the connections to a replaced file to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one attempt to checkpoint a deleted write-ahead log waits for readers.
const RESCUE_CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(20);
/// The pause between two checks whether the old connections are closed.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Whether a successful call must survive a power failure. Enqueues, settles, reclaims and operator actions must.
/// Claims, heartbeats, logs and pruning need not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NeedsFsync {
    /// Yes, if the store's durability is `full`.
    Yes,
    /// No: lost work would be done again.
    No,
}

/// The connections to the file, and the settings that writer, readers and subscribers share.
pub(crate) struct ConnectionPool {
    pub(crate) path: PathBuf,
    pub(crate) namespace: Name,
    pub(crate) options: SqliteOptions,
    pub(crate) clock: AnchoredClock,
    /// Shared by readers; the writer holds it exclusively while it truncates the log, which SQLite can do only without readers.
    pub(crate) wal_truncation_lock: RwLock<()>,
    /// Idle connections, for reads and for the next transaction that writes.
    idle_readers: Mutex<Vec<PooledConnection>>,
    idle_writer: Mutex<Option<PooledConnection>>,
    files_in_use: Mutex<Option<OpenDatabaseFiles>>,
    /// Channels to the subscribers. A message means that there may be new signals.
    listeners: Mutex<Vec<mpsc::SyncSender<()>>>,
    is_closed: AtomicBool,
}

/// The handle through which all reads and writes reach the file.
pub(crate) struct StoreDatabase {
    pub(crate) pool: Arc<ConnectionPool>,
    call_sender: Mutex<Option<mpsc::Sender<QueuedWriteCall>>>,
}

/// A connection, with the identities of the files that it opened. The paths may point to other files later.
pub(crate) struct PooledConnection {
    pub(crate) connection: Connection,
    pub(crate) cache: RefCell<RowIdCache>,
    pub(crate) paths: DatabasePaths,
    /// Whether a commit waits for the disk.
    pub(crate) syncs_commits: bool,
    files: DatabaseFileIds,
    _connection_counter: Arc<()>,
}

/// The files in use, and a counter of the connections to them.
struct OpenDatabaseFiles {
    paths: DatabasePaths,
    files: DatabaseFileIds,
    connection_counter: Arc<()>,
}

impl StoreDatabase {
    pub(crate) fn new(path: PathBuf, namespace: Name, options: SqliteOptions) -> Self {
        let clock = AnchoredClock::new(Arc::clone(&options.clock));
        let pool = ConnectionPool {
            path,
            namespace,
            options,
            clock,
            wal_truncation_lock: RwLock::new(()),
            idle_readers: Mutex::default(),
            idle_writer: Mutex::default(),
            files_in_use: Mutex::default(),
            listeners: Mutex::default(),
            is_closed: AtomicBool::new(false),
        };
        let pool = Arc::new(pool);
        closing::register(&pool);

        Self {
            pool,
            call_sender: Mutex::new(None),
        }
    }

    /// Runs a call in a transaction that writes.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        needs_fsync: NeedsFsync,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply_sender, reply) = oneshot::channel();
        let run = move |tx: Result<&Tx<'_>, StoreError>| {
            if reply_sender.is_closed() {
                return WriteCallOutcome::Abandoned;
            }

            let result = tx.and_then(|tx| {
                catch_panic(|| {
                    let value = work(tx)?;
                    tx.end_call()?;
                    Ok(value)
                })
            });
            match result {
                Ok(value) => WriteCallOutcome::Done(Box::new(move |committed| {
                    drop(reply_sender.send(committed.map(|()| value)))
                })),
                Err(error) => WriteCallOutcome::Failed(
                    error.clone(),
                    Box::new(move |_| drop(reply_sender.send(Err(error)))),
                ),
            }
        };

        self.send_to_writer(QueuedWriteCall {
            needs_fsync,
            run: Box::new(run),
        })?;
        self.await_reply(reply).await
    }

    /// Runs a call on a snapshot, without writing.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let pool = Arc::clone(&self.pool);
        let (reply_sender, reply) = oneshot::channel();

        // Boxed, so that Tokio's task is compiled once, and not for each read.
        let read: Box<dyn FnOnce() + Send> =
            Box::new(move || drop(reply_sender.send(pool.read(work))));
        tokio::task::spawn_blocking(read);
        self.await_reply(reply).await
    }

    async fn await_reply<T>(
        &self,
        reply: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let path = self.pool.path.display();
        match timeout(self.pool.options.call_timeout, reply).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(StoreError::Unreachable(format!(
                "{path}: the call was cancelled"
            ))),
            Err(_) => Err(StoreError::Unreachable(format!(
                "{path}: no answer within {} s; another program may have locked the file",
                self.pool.options.call_timeout.as_secs_f32()
            ))),
        }
    }

    /// Passes a call to the writer. The first call starts it.
    fn send_to_writer(&self, call: QueuedWriteCall) -> Result<(), StoreError> {
        let mut call_sender = self.call_sender.lock();
        let call = match &*call_sender {
            None => call,
            Some(sender) => match sender.send(call) {
                Ok(()) => return Ok(()),
                // The writer thread has ended, which should never happen. Start a new one.
                Err(mpsc::SendError(call)) => call,
            },
        };

        let (sender, receiver) = mpsc::channel();
        let pool = Arc::clone(&self.pool);
        std::thread::Builder::new()
            .name("sqlite".to_owned())
            .spawn(move || WriterThread::new(pool).serve(&receiver))
            .map_err(|error| {
                StoreError::not_ready(format!("cannot start the store's writer: {error}"))
            })?;

        let sent = sender.send(call);
        *call_sender = Some(sender);
        sent.map_err(|_| StoreError::Unreachable("the store's writer ended; try again".to_owned()))
    }
}

impl Drop for StoreDatabase {
    fn drop(&mut self) {
        self.pool.close();
    }
}

impl PooledConnection {
    /// Whether one of its files was replaced or deleted. Other connections may then not see its writes.
    pub(crate) fn is_outdated(&self) -> bool {
        self.paths.current_ids() != self.files
    }

    /// Checkpoints a deleted write-ahead log into the file. Returns false while a reader still needs the log.
    fn checkpoint_deleted_wal(&mut self) -> rusqlite::Result<bool> {
        if !self.paths.was_wal_deleted(&self.files) {
            return Ok(true);
        }

        set_busy_timeout(&mut self.connection, RESCUE_CHECKPOINT_TIMEOUT)?;
        self.connection
            .query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| {
                Ok(row.get::<_, i64>(0)? == 0)
            })
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        // Other programs may have written to the log using a new `-shm` index. SQLite would delete those writes on close.
        if self.is_outdated() {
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
fn catch_panic<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        Err(StoreError::refused(
            "an internal error of the store; please report the message in the log".to_owned(),
        ))
    })
}

impl ConnectionPool {
    /// Subscribes to notifications: a message in the returned channel means that there may be new signals.
    pub(crate) fn add_listener(&self) -> (mpsc::SyncSender<()>, mpsc::Receiver<()>) {
        let (sender, receiver) = mpsc::sync_channel(1);
        self.listeners.lock().push(sender.clone());
        (sender, receiver)
    }

    pub(crate) fn notify_listeners(&self) {
        self.listeners.lock().retain(|listener| {
            let sent = listener.try_send(());
            sent != Err(mpsc::TrySendError::Disconnected(()))
        });
    }

    /// How long a connection waits for other programs' locks. It is shorter than the call timeout, so that the caller
    /// gets an error that guarantees that nothing was done.
    pub(crate) fn busy_timeout(&self) -> Duration {
        self.options.call_timeout * 9 / 10
    }

    /// Takes the idle connection of the last write transaction.
    pub(crate) fn take_writer(&self) -> Option<PooledConnection> {
        self.idle_writer.lock().take()
    }

    pub(crate) fn return_writer(&self, pooled: PooledConnection) {
        *self.idle_writer.lock() = Some(pooled);
    }

    /// Opens the file. The caller has no other connection to it.
    pub(crate) fn open(&self) -> Result<PooledConnection, StoreError> {
        let mut current = self.files_in_use.lock();
        if self.is_closed() {
            return Err(StoreError::not_ready("the store is closed".to_owned()));
        }
        if let Some(old) = current.as_ref()
            && old.paths.current_ids() != old.files
        {
            self.abandon_outdated_files(old)?;
        }

        // Whatever made the open fail, the call has not begun. So report `NotReady`: nothing was done.
        let connection =
            open::open(&self.path, self.busy_timeout()).map_err(|error| match error {
                StoreError::Unreachable(reason) => StoreError::not_ready(reason),
                error => error,
            })?;

        let paths = DatabasePaths::new(&self.path);
        let files = paths.current_ids();
        let connection_counter = match current.take() {
            Some(current) if current.files == files => current.connection_counter,
            _ => Arc::default(),
        };
        *current = Some(OpenDatabaseFiles {
            paths: paths.clone(),
            files,
            connection_counter: Arc::clone(&connection_counter),
        });

        Ok(PooledConnection {
            connection,
            cache: RefCell::default(),
            paths,
            syncs_commits: false,
            files,
            _connection_counter: connection_counter,
        })
    }

    /// Closes all connections, and opens no more. The last connection of all programs moves the log into the file.
    pub(super) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.notify_listeners();

        // A second caller must wait for the first, or it would end the process in the middle of the move.
        let mut files_in_use = self.files_in_use.lock();
        let Some(files) = files_in_use.take() else {
            return;
        };

        let _turn = closing::wait_for_turn(&files.paths.wal);
        if let Err(error) = self.close_all_connections(&files) {
            tracing::debug!("a connection to the store stays open: {error}");
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }

    /// Closes all connections after the file, its `-wal` or its `-shm` was replaced or deleted.
    ///
    /// They must be closed before the next one is opened. A process holds its locks by file, not by connection, and
    /// both connections may share a file. So closing the old one would free the locks of the new one.
    fn abandon_outdated_files(&self, old: &OpenDatabaseFiles) -> Result<(), StoreError> {
        let path = self.path.display();
        let on_disk = old.paths.current_ids();
        let is_replaced = on_disk.file != old.files.file;
        let has_old_wal = old.files.wal.is_some() && on_disk.wal == old.files.wal;
        if is_replaced && file_size(&self.path) > 0 && has_old_wal && file_size(&old.paths.wal) > 0
        {
            return Err(StoreError::refused(format!(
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
    fn close_all_connections(&self, old: &OpenDatabaseFiles) -> Result<(), StoreError> {
        let path = self.path.display();
        let deadline = monotonic() + CLOSE_TIMEOUT;
        let mut last_connection: Option<PooledConnection> = None;

        loop {
            let mut idle = std::mem::take(&mut *self.idle_readers.lock());
            idle.extend(self.idle_writer.lock().take());
            if last_connection.is_none() {
                last_connection = idle.pop();
            }
            drop(idle);

            // `old` itself holds one reference.
            let open_connections = Arc::strong_count(&old.connection_counter) - 1;
            let others_are_closed = open_connections == usize::from(last_connection.is_some());
            if others_are_closed {
                let Some(connection) = &mut last_connection else {
                    return Ok(());
                };
                match connection.checkpoint_deleted_wal() {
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
                *self.idle_writer.lock() = last_connection;
                return Err(StoreError::not_ready(format!(
                    "{path}, or a file that SQLite keeps beside it, was replaced or deleted, \
                     and something still works on the old one; try again"
                )));
            }
            std::thread::sleep(CLOSE_POLL_INTERVAL);
        }
    }

    /// As [`StoreDatabase::read`], on this thread.
    pub(crate) fn read<T>(
        &self,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let idle = self.idle_readers.lock().pop();
        let pooled = match idle {
            Some(pooled) if !pooled.is_outdated() => pooled,
            outdated => {
                // Put the connection back: `open` needs it to checkpoint a deleted log.
                self.idle_readers.lock().extend(outdated);
                self.open()?
            }
        };

        let result = self.read_snapshot(&pooled, |tx| catch_panic(|| work(tx)));

        let is_reusable =
            !result.as_ref().is_err_and(breaks_connection) && pooled.connection.is_autocommit();
        if is_reusable {
            let mut readers = self.idle_readers.lock();
            if readers.len() < IDLE_READERS_MAX {
                readers.push(pooled);
            }
        }
        result
    }

    fn read_snapshot<T>(
        &self,
        pooled: &PooledConnection,
        work: impl FnOnce(&Tx<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let fail = |error: rusqlite::Error| store_error(&error, &self.path);
        let _blocks_truncation = self.wal_truncation_lock.read();
        let snapshot = pooled.connection.unchecked_transaction().map_err(fail)?;

        let reading = self
            .clock
            .read(&pooled.connection, AccessMode::Read)
            .map_err(fail)?;
        let mut tx = self.tx(pooled, reading);
        tx.select_namespace(&self.namespace, AccessMode::Read)?;

        let value = work(&tx)?;
        snapshot.commit().map_err(fail)?;
        Ok(value)
    }

    pub(crate) fn tx<'a>(
        &'a self,
        pooled: &'a PooledConnection,
        reading: StoreClockReading,
    ) -> Tx<'a> {
        Tx::new(
            &pooled.connection,
            &self.path,
            &pooled.paths.wal,
            &self.options,
            &pooled.cache,
            reading,
        )
    }
}
