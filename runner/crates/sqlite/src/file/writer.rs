//! The one thread that writes: one transaction for all waiting calls (group commit).
//!
//! The writer takes the file's write lock once for all of them. Each call after the first has a savepoint, so a failed
//! call rolls back only its own work. If the first fails, the transaction ends. After the commit, all calls are
//! answered. Calls whose callers have given up are skipped. The writer survives any error or panic of a call: without
//! the writer, the runner would stop.
//!
//! The writer waits for each `fsync` itself. With a separate thread for that, a power cut after a failed `fsync` could
//! lose jobs that were acknowledged later.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;

use super::clock_correction;
use super::database::{ConnectionPool, NeedsFsync, PooledConnection};
use super::errors::{breaks_connection, store_error};
use super::files::{file_size, touch_wal};
use super::open::set_busy_timeout;
use super::time::AccessMode;
use super::tx::Tx;
use crate::Durability;

/// Most calls in one transaction.
const CALLS_MAX: usize = 128;
/// After this time a transaction takes no further call: other programs wait for the lock, and the write-ahead log has
/// to hold the whole transaction.
const GROUP_COMMIT_WINDOW: Duration = Duration::from_millis(10);
/// The writer truncates a write-ahead log over this many bytes. SQLite does so by itself only at a moment without any reader.
const WAL_BYTES_MAX: u64 = 32 << 20;
/// How long a truncation waits for readers. It blocks all writing programs meanwhile.
const TRUNCATION_TIMEOUT: Duration = Duration::from_millis(20);
/// The pause before the next attempt to truncate.
const TRUNCATION_INTERVAL: Duration = Duration::from_secs(1);
/// From this log size on, a truncation waits longer for readers, once each time that the log has grown by a quarter.
const WAL_BYTES_URGENT: u64 = 44 << 20;
const URGENT_TRUNCATION_TIMEOUT: Duration = Duration::from_millis(500);

/// Sends the result of the commit to the caller.
pub(crate) type CommitResultCallback = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// The result of a call within its transaction.
pub(crate) enum WriteCallOutcome {
    /// Done; to be answered after the commit.
    Done(CommitResultCallback),
    /// Failed; to be answered after its work is undone.
    Failed(StoreError, CommitResultCallback),
    /// The caller has given up, and nothing was done.
    Abandoned,
}

/// Does a call's work, or fails it.
type WriteCallFn = Box<dyn FnOnce(Result<&Tx<'_>, StoreError>) -> WriteCallOutcome + Send>;

/// A call that waits for the writer.
pub(crate) struct QueuedWriteCall {
    pub(crate) needs_fsync: NeedsFsync,
    pub(crate) run: WriteCallFn,
}

impl QueuedWriteCall {
    fn fail(self, error: &StoreError) {
        if let WriteCallOutcome::Done(deliver) | WriteCallOutcome::Failed(_, deliver) =
            (self.run)(Err(error.clone()))
        {
            deliver(Err(error.clone()));
        }
    }
}

/// The calls of a transaction: the first, and those that arrive while it takes more.
struct GroupCommitCalls<'a> {
    first: Option<QueuedWriteCall>,
    calls: &'a mpsc::Receiver<QueuedWriteCall>,
    /// False if this commit skips a wait for the disk that durable calls need. Such a call is then left for the next transaction.
    accepts_durable_calls: bool,
    taken: usize,
    deadline: Monotonic,
    deferred_call: Option<QueuedWriteCall>,
}

impl Iterator for GroupCommitCalls<'_> {
    type Item = QueuedWriteCall;

    fn next(&mut self) -> Option<QueuedWriteCall> {
        self.taken += 1;
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        if self.taken > CALLS_MAX || self.deferred_call.is_some() || monotonic() > self.deadline {
            return None;
        }

        let call = self.calls.try_recv().ok()?;
        if self.accepts_durable_calls || call.needs_fsync == NeedsFsync::No {
            return Some(call);
        }
        self.deferred_call = Some(call);
        None
    }
}

/// The one thread that writes.
pub(crate) struct WriterThread {
    pool: Arc<ConnectionPool>,
    /// The earliest time for the next truncation of the log, unless that becomes urgent.
    next_truncation: Monotonic,
    urgent_wal_bytes: u64,
}

impl WriterThread {
    pub(crate) fn new(pool: Arc<ConnectionPool>) -> Self {
        Self {
            pool,
            next_truncation: monotonic(),
            urgent_wal_bytes: WAL_BYTES_URGENT,
        }
    }

    /// Runs until all callers are gone.
    pub(crate) fn serve(mut self, calls: &mpsc::Receiver<QueuedWriteCall>) {
        let mut next = calls.recv().ok();
        while let Some(first) = next.take() {
            // A panic here drops the connection, which rolls back the transaction. The callers get an error.
            let transacted = catch_unwind(AssertUnwindSafe(|| self.run_transaction(first, calls)));
            next = match transacted {
                Ok(Some(deferred_call)) => Some(deferred_call),
                Ok(None) | Err(_) => calls.recv().ok(),
            };
        }
    }

    /// Runs one transaction. Returns a call that must wait for the next one.
    fn run_transaction(
        &mut self,
        first: QueuedWriteCall,
        calls: &mpsc::Receiver<QueuedWriteCall>,
    ) -> Option<QueuedWriteCall> {
        let has_full_durability = self.pool.options.durability == Durability::Full;
        let syncs_commit = has_full_durability && first.needs_fsync == NeedsFsync::Yes;
        let mut pooled = match self.begin(syncs_commit) {
            Ok(pooled) => pooled,
            Err(error) => {
                first.fail(&error);
                return None;
            }
        };

        let mut batch = GroupCommitCalls {
            first: Some(first),
            calls,
            accepts_durable_calls: syncs_commit || !has_full_durability,
            taken: 0,
            deadline: monotonic() + GROUP_COMMIT_WINDOW,
            deferred_call: None,
        };
        let mut replies = Vec::new();
        let outcome = run_calls(&self.pool, &pooled, &mut batch, &mut replies);

        let has_signalled = matches!(
            outcome,
            Ok(TransactionOutcome::ReadyToCommit { signalled: true })
        );
        let committed = match outcome {
            Ok(TransactionOutcome::ReadyToCommit { .. }) => {
                execute(&pooled, &self.pool.path, "COMMIT")
            }
            Ok(TransactionOutcome::RolledBack) => Ok(()),
            Err(error) => Err(error),
        };
        let is_reusable = match &committed {
            Ok(()) => true,
            Err(error) => self.roll_back(&pooled, error),
        };

        for reply in replies {
            reply(committed.clone());
        }
        if committed.is_ok() && has_signalled {
            self.pool.notify_listeners();
            touch_wal(&pooled.paths.wal);
        }

        if is_reusable {
            self.truncate_long_wal(&mut pooled);
            self.pool.return_writer(pooled);
        }
        batch.deferred_call
    }

    /// Ends a transaction that failed with `error`. Returns whether the connection can be reused.
    /// If not, dropping the connection rolls the transaction back.
    fn roll_back(&self, pooled: &PooledConnection, error: &StoreError) -> bool {
        // The cached rows may have been rolled back.
        pooled.cache.take();
        if breaks_connection(error) {
            return false;
        }

        let is_rolled_back = pooled.connection.is_autocommit();
        is_rolled_back || execute(pooled, &self.pool.path, "ROLLBACK").is_ok()
    }

    /// Takes the file's write lock.
    fn begin(&mut self, syncs_commit: bool) -> Result<PooledConnection, StoreError> {
        let pool = &self.pool;
        let mut pooled = match pool.take_writer() {
            Some(pooled) if !pooled.is_outdated() => pooled,
            Some(outdated) => {
                // Put the connection back: `open` needs it to checkpoint a deleted log.
                pool.return_writer(outdated);
                pool.open()?
            }
            None => pool.open()?,
        };

        if pooled.syncs_commits != syncs_commit {
            let level = if syncs_commit { "FULL" } else { "NORMAL" };
            let set = pooled.connection.pragma_update(None, "synchronous", level);
            set.map_err(|error| store_error(&error, &pool.path))?;
            pooled.syncs_commits = syncs_commit;
        }

        match execute(&pooled, &pool.path, "BEGIN IMMEDIATE") {
            Ok(()) => Ok(pooled),
            Err(error) => {
                if !breaks_connection(&error) {
                    pool.return_writer(pooled);
                }
                Err(error)
            }
        }
    }

    /// Truncates a long log. If that is impossible now, a later attempt does it.
    fn truncate_long_wal(&mut self, pooled: &mut PooledConnection) {
        let bytes = file_size(&pooled.paths.wal);
        if bytes <= WAL_BYTES_MAX {
            self.urgent_wal_bytes = WAL_BYTES_URGENT;
            return;
        }

        let is_urgent = bytes >= self.urgent_wal_bytes;
        if !is_urgent && monotonic() < self.next_truncation {
            return;
        }

        let connection = &mut pooled.connection;
        let timeout = if is_urgent {
            URGENT_TRUNCATION_TIMEOUT
        } else {
            TRUNCATION_TIMEOUT
        };
        // Try the checkpoint even if this process's readers don't finish in time.
        let _blocks_readers = self.pool.wal_truncation_lock.try_write_for(timeout);
        let was_blocked = set_busy_timeout(connection, timeout).and_then(|()| {
            connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| {
                row.get::<_, bool>(0)
            })
        });
        if was_blocked != Ok(false) {
            tracing::debug!(
                file = %self.pool.path.display(),
                cut = ?was_blocked,
                "the store's log cannot be cut back yet"
            );
        }

        let restored = set_busy_timeout(connection, self.pool.busy_timeout());
        if let Err(error) = restored {
            tracing::debug!("the store's patience could not be restored: {error}");
        }

        self.next_truncation = monotonic() + TRUNCATION_INTERVAL;
        if is_urgent {
            self.urgent_wal_bytes = bytes + bytes / 4;
        }
    }
}

fn execute(pooled: &PooledConnection, path: &Path, sql: &str) -> Result<(), StoreError> {
    pooled
        .connection
        .prepare_cached(sql)
        .and_then(|mut statement| statement.execute([]))
        .map(drop)
        .map_err(|error| store_error(&error, path))
}

/// What the calls of a transaction have done.
enum TransactionOutcome {
    /// To be committed. There may be signals for runners.
    ReadyToCommit { signalled: bool },
    /// The transaction is over: its only call has failed.
    RolledBack,
}

/// Prepares the open transaction for calls: reads the clock, selects the namespace, and continues
/// an unfinished clock correction.
fn prepare_transaction<'a>(
    pool: &'a ConnectionPool,
    pooled: &'a PooledConnection,
) -> Result<Tx<'a>, StoreError> {
    let reading = pool
        .clock
        .read(&pooled.connection, AccessMode::Write)
        .map_err(|error| store_error(&error, &pool.path))?;

    let mut tx = pool.tx(pooled, reading);
    tx.select_namespace(&pool.namespace, AccessMode::Write)?;
    if tx.is_correcting_clock {
        tx.is_correcting_clock = clock_correction::continue_correction(&tx)?;
    }
    Ok(tx)
}

/// Advances the transaction's time for a call that may have arrived after the transaction began.
fn refresh_time(pool: &ConnectionPool, tx: &mut Tx<'_>) -> Result<(), StoreError> {
    let reading = pool
        .clock
        .read(tx.connection(), AccessMode::Read)
        .map_err(|error| tx.convert_error(&error))?;
    tx.set_time(reading.now_us);
    Ok(())
}

/// Runs the calls in the open transaction, and collects their `replies` for after the commit.
/// After an error, the whole transaction must be rolled back.
fn run_calls(
    pool: &ConnectionPool,
    pooled: &PooledConnection,
    batch: &mut GroupCommitCalls<'_>,
    replies: &mut Vec<CommitResultCallback>,
) -> Result<TransactionOutcome, StoreError> {
    let changes_at_begin = pooled.connection.total_changes();
    let mut tx = match prepare_transaction(pool, pooled) {
        Ok(tx) => tx,
        Err(error) => {
            if let Some(first) = batch.first.take() {
                first.fail(&error);
            }
            return Err(error);
        }
    };

    let mut waiting_deltas: HashMap<i64, i64> = HashMap::new();
    for (index, call) in batch.enumerate() {
        if index > 0
            && let Err(error) = refresh_time(pool, &mut tx)
        {
            call.fail(&error);
            return Err(error);
        }

        // Most transactions have one call. It needs no savepoint, which would make SQLite copy each
        // page before changing it.
        let needs_savepoint = index > 0 || pooled.connection.total_changes() != changes_at_begin;
        if needs_savepoint && let Err(error) = execute(pooled, &pool.path, "SAVEPOINT call") {
            call.fail(&error);
            return Err(error);
        }

        match (call.run)(Ok(&tx)) {
            WriteCallOutcome::Done(reply) => {
                for (lane, delta) in tx.take_waiting_deltas() {
                    *waiting_deltas.entry(lane).or_default() += delta;
                }
                replies.push(reply);
            }
            WriteCallOutcome::Failed(error, reply) => {
                tx.take_waiting_deltas();
                // The cached rows may have been rolled back.
                pooled.cache.take();

                let rolled_back = if pooled.connection.is_autocommit() {
                    // Some errors, such as a full disk, end the whole transaction.
                    Err(error)
                } else if needs_savepoint {
                    execute(pooled, &pool.path, "ROLLBACK TO call")
                } else {
                    execute(pooled, &pool.path, "ROLLBACK")
                };
                // A failed call replies with its own error, whatever the argument is.
                reply(Ok(()));
                rolled_back?;

                if !needs_savepoint {
                    return Ok(TransactionOutcome::RolledBack);
                }
            }
            WriteCallOutcome::Abandoned => {}
        }

        if needs_savepoint {
            execute(pooled, &pool.path, "RELEASE call")?;
        }
    }

    for (lane, delta) in waiting_deltas {
        if delta != 0 {
            tx.exec(
                "UPDATE lanes SET jobs = jobs + ?2 WHERE lane = ?1",
                (lane, delta),
            )?;
        }
    }
    Ok(TransactionOutcome::ReadyToCommit {
        signalled: tx.has_signalled(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use rusqlite::Connection;
    use tempfile::TempDir;

    use super::super::database::StoreDatabase;
    use super::*;
    use crate::SqliteOptions;
    use hourhand_core::clock::{HostClock, SystemClock};
    use hourhand_core::names::Name;

    fn database(options: SqliteOptions) -> (TempDir, StoreDatabase) {
        let directory = tempfile::tempdir().expect("a folder");
        let database = StoreDatabase::new(
            directory.path().join("jobs.db"),
            Name::new("n").expect("a name"),
            options,
        );
        (directory, database)
    }

    async fn insert_queue(
        database: &StoreDatabase,
        name: &'static str,
    ) -> Result<usize, StoreError> {
        database
            .write(NeedsFsync::Yes, move |tx| {
                tx.exec("INSERT INTO queues (ns, name) VALUES (1, ?1)", [name])
            })
            .await
    }

    async fn queue_names(database: &StoreDatabase) -> Vec<String> {
        database
            .read(|tx| {
                tx.rows("SELECT name FROM queues ORDER BY queue", [], |row| {
                    row.get(0)
                })
            })
            .await
            .expect("read")
    }

    /// Takes the write lock as another program would, so that the next calls queue up and share a transaction.
    fn hold_write_lock(database: &StoreDatabase) -> Connection {
        let client = Connection::open(&database.pool.path).expect("opened");
        client.execute_batch("BEGIN IMMEDIATE").expect("held");
        client
    }

    #[tokio::test]
    async fn panic_in_a_call_fails_only_that_call() {
        let (_directory, database) = database(SqliteOptions::default());
        assert_eq!(insert_queue(&database, "a").await, Ok(1));

        let client = hold_write_lock(&database);
        let faulty = database.write::<()>(NeedsFsync::Yes, |tx| {
            tx.exec("DELETE FROM queues", [])?;
            panic!("on purpose");
        });
        let (before, failed, after, _) = tokio::join!(
            insert_queue(&database, "b"),
            faulty,
            insert_queue(&database, "c"),
            async { client.execute_batch("ROLLBACK") }
        );

        assert_eq!((before, after), (Ok(1), Ok(1)));
        assert!(
            matches!(&failed, Err(StoreError::Refused { .. })),
            "{failed:?}"
        );

        let read = database.read::<()>(|_| panic!("on purpose")).await;
        assert!(matches!(&read, Err(StoreError::Refused { .. })), "{read:?}");
        assert_eq!(queue_names(&database).await, ["a", "b", "c"]);
    }

    /// A clock that fails on demand.
    #[derive(Default)]
    struct PanickingClock(AtomicBool);

    impl HostClock for PanickingClock {
        fn wall_us(&self) -> u64 {
            assert!(!self.0.load(Relaxed), "on purpose");
            SystemClock.wall_us()
        }
        fn boot_us(&self) -> u64 {
            SystemClock.boot_us()
        }
        fn boot_id(&self) -> &str {
            SystemClock.boot_id()
        }
    }

    #[tokio::test]
    async fn writer_survives_a_panic_outside_of_calls() {
        let clock = Arc::<PanickingClock>::default();
        let (_directory, database) = database(SqliteOptions {
            clock: clock.clone(),
            ..SqliteOptions::default()
        });
        assert_eq!(insert_queue(&database, "a").await, Ok(1));

        clock.0.store(true, Relaxed);
        for _ in 0..2 {
            let failed = insert_queue(&database, "b").await;
            assert!(
                matches!(&failed, Err(StoreError::Unreachable(_))),
                "{failed:?}"
            );
        }

        clock.0.store(false, Relaxed);
        assert_eq!(insert_queue(&database, "c").await, Ok(1));
        assert_eq!(queue_names(&database).await, ["a", "c"]);
    }

    #[tokio::test]
    async fn full_disk_fails_all_calls_of_the_transaction() {
        let (_directory, database) = database(SqliteOptions::default());
        assert_eq!(insert_queue(&database, "a").await, Ok(1));
        let limit = |pages: u32| {
            database.write(NeedsFsync::No, move |tx| {
                tx.number(&format!("PRAGMA max_page_count = {pages}"), [])
            })
        };
        limit(40).await.expect("set");

        let client = hold_write_lock(&database);
        let large = database.write(NeedsFsync::Yes, |tx| {
            tx.exec("INSERT INTO logs VALUES (1, 1, hex(zeroblob(1000000)))", [])
        });
        let (before, failed, after, _) = tokio::join!(
            insert_queue(&database, "b"),
            large,
            insert_queue(&database, "c"),
            async { client.execute_batch("ROLLBACK") }
        );

        for answer in [before, failed] {
            assert!(matches!(&answer, Err(StoreError::Full(_))), "{answer:?}");
        }
        assert_eq!(after, Ok(1), "it comes in the next transaction");
        assert_eq!(queue_names(&database).await, ["a", "c"]);

        limit(1_000_000).await.expect("set");
        assert_eq!(insert_queue(&database, "d").await, Ok(1));
    }
}
