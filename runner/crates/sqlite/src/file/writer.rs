//! The one thread that writes: one transaction for all waiting calls (group commit).
//!
//! The writer takes the file's write lock once for all of them. Each call after the first has a savepoint, so a failed
//! call rolls back only its own work. If the first fails, the transaction ends. After the commit, all calls are
//! answered. Calls whose callers have given up are skipped. The writer survives any error or panic of a call: without
//! the writer, the runner would stop.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;

use super::clock_correction;
use super::database::{Durable, Opened, Shared};
use super::errors::{is_broken, store_error};
use super::files::bytes_of;
use super::open::wait_for_locks;
use super::time::AccessMode;
use super::tx::Tx;
use crate::Durability;
use crate::work::subscriber::touch;

/// Most calls in one transaction.
const CALLS_MAX: usize = 128;
/// After this time a transaction takes no further call: other programs wait for the lock, and the write-ahead log has
/// to hold the whole transaction.
const TAKING_CALLS: Duration = Duration::from_millis(10);
/// The writer truncates a write-ahead log over this many bytes. SQLite does so by itself only at a moment without any reader.
const LOG_BYTES_MAX: u64 = 32 << 20;
/// How long a truncation waits for readers. It blocks all writing programs meanwhile.
const LOG_PATIENCE: Duration = Duration::from_millis(20);
/// The pause before the next attempt to truncate.
const LOG_PAUSE: Duration = Duration::from_secs(1);
/// From this log size on, a truncation waits longer for readers, once each time that the log has grown by a quarter.
const LOG_BYTES_URGENT: u64 = 44 << 20;
const LOG_PATIENCE_URGENT: Duration = Duration::from_millis(500);

/// Sends the result of the commit to the caller.
pub(crate) type Deliver = Box<dyn FnOnce(Result<(), StoreError>) + Send>;

/// The result of a call within its transaction.
pub(crate) enum Ran {
    /// Done; to be answered after the commit.
    Done(Deliver),
    /// Failed; to be answered after its work is undone.
    Failed(StoreError, Deliver),
    /// The caller has given up, and nothing was done.
    Gone,
}

/// Does a call's work, or fails it.
type Run = Box<dyn FnOnce(Result<&Tx<'_>, StoreError>) -> Ran + Send>;

/// A call that waits for the writer.
pub(crate) struct Call {
    pub(crate) durable: Durable,
    pub(crate) run: Run,
}

impl Call {
    fn fail(self, error: &StoreError) {
        if let Ran::Done(deliver) | Ran::Failed(_, deliver) = (self.run)(Err(error.clone())) {
            deliver(Err(error.clone()));
        }
    }
}

/// The calls of a transaction: the first, and those that arrive while it takes more.
struct Batch<'a> {
    first: Option<Call>,
    calls: &'a mpsc::Receiver<Call>,
    /// False if this commit skips a wait for the disk that durable calls need. Such a call is then left for the next transaction.
    takes_all: bool,
    taken: usize,
    until: Monotonic,
    left_over: Option<Call>,
}

impl Iterator for Batch<'_> {
    type Item = Call;

    fn next(&mut self) -> Option<Call> {
        self.taken += 1;
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        if self.taken > CALLS_MAX || self.left_over.is_some() || monotonic() > self.until {
            return None;
        }

        let call = self.calls.try_recv().ok()?;
        if self.takes_all || call.durable == Durable::No {
            return Some(call);
        }
        self.left_over = Some(call);
        None
    }
}

/// The one thread that writes.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    /// The earliest time for the next truncation of the log, unless that becomes urgent.
    log_after: Monotonic,
    log_grown: u64,
}

impl Writer {
    pub(crate) fn new(pool: Arc<Shared>) -> Self {
        Self {
            shared: pool,
            log_after: monotonic(),
            log_grown: LOG_BYTES_URGENT,
        }
    }

    /// Runs until all callers are gone.
    pub(crate) fn serve(mut self, calls: &mpsc::Receiver<Call>) {
        let mut next = calls.recv().ok();
        while let Some(first) = next.take() {
            // A panic here drops the connection, which rolls back the transaction. The callers get an error.
            let transacted = catch_unwind(AssertUnwindSafe(|| self.transact(first, calls)));
            next = match transacted {
                Ok(Some(deferred_call)) => Some(deferred_call),
                Ok(None) | Err(_) => calls.recv().ok(),
            };
        }
    }

    /// Runs one transaction. Returns a call that must wait for the next one.
    fn transact(&mut self, first: Call, calls: &mpsc::Receiver<Call>) -> Option<Call> {
        let has_full_durability = self.shared.options.durability == Durability::Full;
        let syncs_commit = has_full_durability && first.durable == Durable::Yes;
        let mut opened = match self.begin(syncs_commit) {
            Ok(opened) => opened,
            Err(error) => {
                first.fail(&error);
                return None;
            }
        };

        let mut batch = Batch {
            first: Some(first),
            calls,
            takes_all: syncs_commit || !has_full_durability,
            taken: 0,
            until: monotonic() + TAKING_CALLS,
            left_over: None,
        };
        let mut replies = Vec::new();
        let outcome = work(&self.shared, &opened, &mut batch, &mut replies);

        let has_signalled = matches!(outcome, Ok(Worked::Done { signalled: true }));
        let committed = match outcome {
            Ok(Worked::Done { .. }) => run(&opened, &self.shared.path, "COMMIT"),
            Ok(Worked::Undone) => Ok(()),
            Err(error) => Err(error),
        };
        let is_reusable = match &committed {
            Ok(()) => true,
            Err(error) => self.roll_back(&opened, error),
        };

        for reply in replies {
            reply(committed.clone());
        }
        if committed.is_ok() && has_signalled {
            self.shared.poke_listeners();
            touch(&opened.paths.log);
        }

        if is_reusable {
            self.keep_log_short(&mut opened);
            self.shared.keep_writer(opened);
        }
        batch.left_over
    }

    /// Ends a transaction that failed with `error`. Returns whether the connection can be reused.
    /// If not, dropping the connection rolls the transaction back.
    fn roll_back(&self, opened: &Opened, error: &StoreError) -> bool {
        // The cached rows may have been rolled back.
        opened.cache.take();
        if is_broken(error) {
            return false;
        }

        let is_rolled_back = opened.connection.is_autocommit();
        is_rolled_back || run(opened, &self.shared.path, "ROLLBACK").is_ok()
    }

    /// Takes the file's write lock.
    fn begin(&mut self, syncs_commit: bool) -> Result<Opened, StoreError> {
        let pool = &self.shared;
        let mut opened = match pool.take_writer() {
            Some(opened) if !opened.is_left() => opened,
            Some(outdated) => {
                // Put the connection back: `open` needs it to checkpoint a deleted log.
                pool.keep_writer(outdated);
                pool.open()?
            }
            None => pool.open()?,
        };

        if opened.full != syncs_commit {
            let level = if syncs_commit { "FULL" } else { "NORMAL" };
            let set = opened.connection.pragma_update(None, "synchronous", level);
            set.map_err(|error| store_error(&error, &pool.path))?;
            opened.full = syncs_commit;
        }

        match run(&opened, &pool.path, "BEGIN IMMEDIATE") {
            Ok(()) => Ok(opened),
            Err(error) => {
                if !is_broken(&error) {
                    pool.keep_writer(opened);
                }
                Err(error)
            }
        }
    }

    /// Truncates a long log. If that is impossible now, a later attempt does it.
    fn keep_log_short(&mut self, opened: &mut Opened) {
        let bytes = bytes_of(&opened.paths.log);
        if bytes <= LOG_BYTES_MAX {
            self.log_grown = LOG_BYTES_URGENT;
            return;
        }

        let is_urgent = bytes >= self.log_grown;
        if !is_urgent && monotonic() < self.log_after {
            return;
        }

        let connection = &mut opened.connection;
        let timeout = if is_urgent {
            LOG_PATIENCE_URGENT
        } else {
            LOG_PATIENCE
        };
        // Try the checkpoint even if this process's readers don't finish in time.
        let _blocks_readers = self.shared.reading.try_write_for(timeout);
        let was_blocked = wait_for_locks(connection, timeout).and_then(|()| {
            connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| {
                row.get::<_, bool>(0)
            })
        });
        if was_blocked != Ok(false) {
            tracing::debug!(
                file = %self.shared.path.display(),
                cut = ?was_blocked,
                "the store's log cannot be cut back yet"
            );
        }

        let restored = wait_for_locks(connection, self.shared.patience());
        if let Err(error) = restored {
            tracing::debug!("the store's patience could not be restored: {error}");
        }

        self.log_after = monotonic() + LOG_PAUSE;
        if is_urgent {
            self.log_grown = bytes + bytes / 4;
        }
    }
}

fn run(opened: &Opened, path: &Path, sql: &str) -> Result<(), StoreError> {
    opened
        .connection
        .prepare_cached(sql)
        .and_then(|mut statement| statement.execute([]))
        .map(drop)
        .map_err(|error| store_error(&error, path))
}

/// What the calls of a transaction have done.
enum Worked {
    /// To be committed. There may be signals for runners.
    Done { signalled: bool },
    /// The transaction is over: its only call has failed.
    Undone,
}

/// Prepares the open transaction for calls: reads the clock, selects the namespace, and continues
/// an unfinished clock correction.
fn prepare_transaction<'a>(pool: &'a Shared, opened: &'a Opened) -> Result<Tx<'a>, StoreError> {
    let reading = pool
        .time
        .read(&opened.connection, AccessMode::Write)
        .map_err(|error| store_error(&error, &pool.path))?;

    let mut tx = pool.tx(opened, reading);
    tx.enter(&pool.namespace, AccessMode::Write)?;
    if tx.correcting {
        tx.correcting = clock_correction::go_on(&tx)?;
    }
    Ok(tx)
}

/// Advances the transaction's time for a call that may have arrived after the transaction began.
fn refresh_time(pool: &Shared, tx: &mut Tx<'_>) -> Result<(), StoreError> {
    let reading = pool
        .time
        .read(tx.connection(), AccessMode::Read)
        .map_err(|error| tx.error(&error))?;
    tx.tell_time(reading.now_us);
    Ok(())
}

/// Runs the calls in the open transaction, and collects their `replies` for after the commit.
/// After an error, the whole transaction must be rolled back.
fn work(
    pool: &Shared,
    opened: &Opened,
    batch: &mut Batch<'_>,
    replies: &mut Vec<Deliver>,
) -> Result<Worked, StoreError> {
    let changes_at_begin = opened.connection.total_changes();
    let mut tx = match prepare_transaction(pool, opened) {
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
        let needs_savepoint = index > 0 || opened.connection.total_changes() != changes_at_begin;
        if needs_savepoint && let Err(error) = run(opened, &pool.path, "SAVEPOINT call") {
            call.fail(&error);
            return Err(error);
        }

        match (call.run)(Ok(&tx)) {
            Ran::Done(reply) => {
                for (lane, delta) in tx.take_waiting() {
                    *waiting_deltas.entry(lane).or_default() += delta;
                }
                replies.push(reply);
            }
            Ran::Failed(error, reply) => {
                tx.take_waiting();
                // The cached rows may have been rolled back.
                opened.cache.take();

                let rolled_back = if opened.connection.is_autocommit() {
                    // Some errors, such as a full disk, end the whole transaction.
                    Err(error)
                } else if needs_savepoint {
                    run(opened, &pool.path, "ROLLBACK TO call")
                } else {
                    run(opened, &pool.path, "ROLLBACK")
                };
                // A failed call replies with its own error, whatever the argument is.
                reply(Ok(()));
                rolled_back?;

                if !needs_savepoint {
                    return Ok(Worked::Undone);
                }
            }
            Ran::Gone => {}
        }

        if needs_savepoint {
            run(opened, &pool.path, "RELEASE call")?;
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
    Ok(Worked::Done {
        signalled: tx.has_signalled(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use rusqlite::Connection;
    use tempfile::TempDir;

    use super::super::database::Database;
    use super::*;
    use crate::SqliteOptions;
    use hourhand_core::clock::{HostClock, SystemClock};
    use hourhand_core::names::Name;

    fn database(options: SqliteOptions) -> (TempDir, Database) {
        let directory = tempfile::tempdir().expect("a folder");
        let database = Database::new(
            directory.path().join("jobs.db"),
            Name::new("n").expect("a name"),
            options,
        );
        (directory, database)
    }

    async fn keep(database: &Database, name: &'static str) -> Result<usize, StoreError> {
        database
            .write(Durable::Yes, move |tx| {
                tx.exec("INSERT INTO queues (ns, name) VALUES (1, ?1)", [name])
            })
            .await
    }

    async fn kept(database: &Database) -> Vec<String> {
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
    fn hold(database: &Database) -> Connection {
        let client = Connection::open(&database.shared.path).expect("opened");
        client.execute_batch("BEGIN IMMEDIATE").expect("held");
        client
    }

    #[tokio::test]
    async fn a_fault_in_a_call_fails_that_call_alone() {
        let (_directory, database) = database(SqliteOptions::default());
        assert_eq!(keep(&database, "a").await, Ok(1));

        let client = hold(&database);
        let faulty = database.write::<()>(Durable::Yes, |tx| {
            tx.exec("DELETE FROM queues", [])?;
            panic!("on purpose");
        });
        let (before, failed, after, _) =
            tokio::join!(keep(&database, "b"), faulty, keep(&database, "c"), async {
                client.execute_batch("ROLLBACK")
            });

        assert_eq!((before, after), (Ok(1), Ok(1)));
        assert!(matches!(&failed, Err(StoreError::Refused(_))), "{failed:?}");

        let read = database.read::<()>(|_| panic!("on purpose")).await;
        assert!(matches!(&read, Err(StoreError::Refused(_))), "{read:?}");
        assert_eq!(kept(&database).await, ["a", "b", "c"]);
    }

    /// A clock that fails on demand.
    #[derive(Default)]
    struct Faulty(AtomicBool);

    impl HostClock for Faulty {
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
    async fn a_fault_outside_of_the_calls_does_not_end_the_writer() {
        let clock = Arc::<Faulty>::default();
        let (_directory, database) = database(SqliteOptions {
            clock: clock.clone(),
            ..SqliteOptions::default()
        });
        assert_eq!(keep(&database, "a").await, Ok(1));

        clock.0.store(true, Relaxed);
        for _ in 0..2 {
            let failed = keep(&database, "b").await;
            assert!(
                matches!(&failed, Err(StoreError::Unreachable(_))),
                "{failed:?}"
            );
        }

        clock.0.store(false, Relaxed);
        assert_eq!(keep(&database, "c").await, Ok(1));
        assert_eq!(kept(&database).await, ["a", "c"]);
    }

    #[tokio::test]
    async fn calls_that_share_a_transaction_with_one_that_finds_no_room_are_told_so() {
        let (_directory, database) = database(SqliteOptions::default());
        assert_eq!(keep(&database, "a").await, Ok(1));
        let limit = |pages: u32| {
            database.write(Durable::No, move |tx| {
                tx.number(&format!("PRAGMA max_page_count = {pages}"), [])
            })
        };
        limit(40).await.expect("set");

        let client = hold(&database);
        let large = database.write(Durable::Yes, |tx| {
            tx.exec("INSERT INTO logs VALUES (1, 1, hex(zeroblob(1000000)))", [])
        });
        let (before, failed, after, _) =
            tokio::join!(keep(&database, "b"), large, keep(&database, "c"), async {
                client.execute_batch("ROLLBACK")
            });

        for answer in [before, failed] {
            assert!(matches!(&answer, Err(StoreError::Full(_))), "{answer:?}");
        }
        assert_eq!(after, Ok(1), "it comes in the next transaction");
        assert_eq!(kept(&database).await, ["a", "c"]);

        limit(1_000_000).await.expect("set");
        assert_eq!(keep(&database, "d").await, Ok(1));
    }
}
