//! Delivers wake-up signals. A call inserts signals as rows in its own transaction, and a subscriber reads the new rows.
//!
//! The subscriber checks when this process has signalled, and when inotify reports a change of the write-ahead log. Not
//! every file system supports that, so it also polls every [`POLL_INTERVAL`], or less often once inotify has reported an
//! event. A check reads a counter in shared memory, and queries the table only if the counter has changed.
//!
//! After committing a signal, a program updates the log's timestamp. Watching writes would not work: inotify reports a
//! write before the signal can be read, and also for every heartbeat.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::{Lane, SessionId, StoreError, WakeSignal, WakeSignalSource};
use inotify::{EventMask, Inotify, WatchDescriptor, WatchMask, Watches};
use rusqlite::Connection;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::SqliteStore;
use crate::file::database::ConnectionPool;
use crate::file::errors::store_error;
use crate::file::files::touch_wal;
use crate::file::tx::Tx;
use crate::tables::lanes::parse_lane;

/// The capacity of the channel to the receiver. On overflow, the receiver gets `WakeSignal::Missed` and checks all lanes.
const CHANNEL_CAPACITY: usize = 1_024;
/// The polling interval for signals of other processes, if the file system reports no changes.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The polling interval if the file system does report changes. Heartbeats check for lost signals equally often.
const POLL_INTERVAL_WITH_INOTIFY: Duration = Duration::from_secs(1);
/// Signals that are kept for slow subscribers.
const SIGNALS_KEPT: u64 = 4_096;
/// The pause before the next attempt to open the file.
const REOPEN_DELAY: Duration = Duration::from_millis(500);

impl WakeSignalSource for SqliteStore {
    fn tell_heads(&self, _is_enabled: bool) {
        // The few runners of one machine can poll for the same job.
    }

    fn tells_heads_of(&self, _lane: &Lane) -> bool {
        false
    }

    fn wakes(&self) -> mpsc::Receiver<WakeSignal> {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let pool = Arc::clone(&self.database.pool);
        let spawned = std::thread::Builder::new()
            .name("sqlite-wakes".to_owned())
            .spawn(move || WakeSignalListener { pool, sender }.listen());

        if let Err(error) = spawned {
            tracing::warn!(
                "cannot listen to wake-ups, so jobs may start up to a second late: {error}"
            );
            RunnerProblemKind::Resources.begin("the thread for wake-ups", error);
        }
        receiver
    }
}

struct WakeSignalListener {
    pool: Arc<ConnectionPool>,
    sender: mpsc::Sender<WakeSignal>,
}

impl WakeSignalListener {
    /// Whether the receiver is still there, and the store is open.
    fn is_needed(&self) -> bool {
        !self.sender.is_closed() && !self.pool.is_closed()
    }

    fn listen(self) {
        let (notifier, notifications) = self.pool.add_listener();
        while self.is_needed() {
            // If the file cannot be opened, the runner's own calls fail too, and report it.
            let _ = self.relay(&notifier, &notifications);
            if notifications.recv_timeout(REOPEN_DELAY) == Err(RecvTimeoutError::Disconnected) {
                std::thread::sleep(REOPEN_DELAY);
            }
        }
    }

    /// Passes signals on until nobody needs them or the file is replaced.
    fn relay(
        &self,
        notifier: &SyncSender<()>,
        notifications: &Receiver<()>,
    ) -> Result<(), StoreError> {
        let opened = self.pool.open()?;
        let inotify_works = Arc::new(AtomicBool::new(false));
        let _watch = InotifyWatch::open(
            &opened.paths.wal,
            notifier.clone(),
            Arc::clone(&inotify_works),
        );
        // Test whether inotify reports a touch on this file system.
        touch_wal(&opened.paths.wal);

        let connection = &opened.connection;
        let fail = |error: rusqlite::Error| store_error(&error, &self.pool.path);
        let mut last_id = last_signal_id(connection).map_err(fail)?;
        let mut seen_version = None;
        // Send `Missed` first, even if that blocks: until the receiver has it, other signals don't matter.
        if self.sender.blocking_send(WakeSignal::Missed).is_err() {
            return Ok(());
        }

        // Stop when the file is replaced or deleted: the old file gets no more writes.
        while self.is_needed() && !opened.is_outdated() {
            let current_version = data_version(connection).map_err(fail)?;
            if seen_version != Some(current_version) {
                seen_version = Some(current_version);
                let missed = self
                    .forward_new_signals(connection, &mut last_id)
                    .map_err(fail)?;
                if missed && self.sender.blocking_send(WakeSignal::Missed).is_err() {
                    return Ok(());
                }
            }

            let interval = if inotify_works.load(Ordering::Relaxed) {
                POLL_INTERVAL_WITH_INOTIFY
            } else {
                POLL_INTERVAL
            };
            match notifications.recv_timeout(interval) {
                Ok(()) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => std::thread::sleep(POLL_INTERVAL),
            }
        }
        Ok(())
    }

    /// Forwards new signals. Returns true if some were missed, because the channel was full or they were already deleted.
    fn forward_new_signals(
        &self,
        connection: &Connection,
        last_id: &mut i64,
    ) -> rusqlite::Result<bool> {
        // Most writes add no signal.
        if last_signal_id(connection)? == *last_id {
            return Ok(false);
        }

        // Use one snapshot: otherwise a signal written between the two queries would be skipped.
        let _snapshot = connection.unchecked_transaction()?;
        let mut statement = connection.prepare_cached(
            "SELECT wake, queues.name, kind, due_ms, session FROM wakes \
             JOIN namespaces ON namespaces.ns = wakes.ns \
             LEFT JOIN lanes ON lanes.lane = wakes.lane LEFT JOIN queues ON queues.queue = lanes.queue \
             WHERE wake > ?1 AND namespaces.name = ?2 ORDER BY wake",
        )?;

        let mut missed = false;
        let mut rows = statement.query((*last_id, self.pool.namespace.as_str()))?;
        while let Some(row) = rows.next()? {
            *last_id = row.get(0)?;
            let Some(wake) = read_wake(row)? else {
                continue;
            };
            missed |= matches!(self.sender.try_send(wake), Err(TrySendError::Full(_)));
        }
        drop(rows);

        // Advance past the signals of other namespaces too, so that only later signals count as new.
        let (oldest_id, newest_id): (Option<i64>, Option<i64>) = connection
            .prepare_cached("SELECT min(wake), max(wake) FROM wakes")?
            .query_row([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let has_gap = oldest_id.is_some_and(|oldest_id| oldest_id > *last_id + 1);
        missed |= has_gap && newest_id > Some(*last_id);
        *last_id = newest_id.unwrap_or(*last_id).max(*last_id);
        Ok(missed)
    }
}

fn read_wake(row: &rusqlite::Row<'_>) -> rusqlite::Result<Option<WakeSignal>> {
    if let Some(session) = row.get::<_, Option<String>>(4)? {
        return Ok(Some(WakeSignal::Recall(SessionId(session.into()))));
    }

    let queue: Option<String> = row.get(1)?;
    let kind: Option<String> = row.get(2)?;
    let (Some(queue), Some(kind)) = (queue, kind) else {
        return Ok(None);
    };
    let Some(lane) = parse_lane(&queue, &kind) else {
        return Ok(None);
    };

    Ok(Some(WakeSignal::Due {
        lane: lane.served(),
        due_ms: row.get(3)?,
    }))
}

/// Changes after each write of another connection.
fn data_version(connection: &Connection) -> rusqlite::Result<i64> {
    connection
        .prepare_cached("PRAGMA data_version")?
        .query_row([], |row| row.get(0))
}

fn last_signal_id(connection: &Connection) -> rusqlite::Result<i64> {
    connection
        .prepare_cached("SELECT ifnull(max(wake), 0) FROM wakes")?
        .query_row([], |row| row.get(0))
}

/// An inotify watch on the timestamp of the write-ahead log. Dropping it ends the watch.
struct InotifyWatch {
    watches: Watches,
    descriptor: WatchDescriptor,
}

impl InotifyWatch {
    /// Starts the watch. Each touch of the log sends to `notifier` and sets `inotify_works`. It
    /// watches only attribute changes, because an event for every write would slow the writer.
    fn open(
        wal: &Path,
        notifier: SyncSender<()>,
        inotify_works: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let mut inotify = Inotify::init()?;
        let mut watches = inotify.watches();
        let descriptor = watches.add(wal, WatchMask::ATTRIB)?;

        std::thread::Builder::new()
            .name("sqlite-touches".to_owned())
            .spawn(move || {
                let mut buffer = [0; 1_024];
                while let Ok(mut events) = inotify.read_events_blocking(&mut buffer) {
                    // The watch has ended.
                    if events.any(|event| event.mask.contains(EventMask::IGNORED)) {
                        return;
                    }
                    inotify_works.store(true, Ordering::Relaxed);
                    // One waiting message is enough.
                    let _ = notifier.try_send(());
                }
            })?;
        Ok(Self {
            watches,
            descriptor,
        })
    }
}

impl Drop for InotifyWatch {
    fn drop(&mut self) {
        // If the log is deleted, the watch has ended already.
        let _ = self.watches.remove(self.descriptor.clone());
    }
}

/// Removes signals that every subscriber has had time to read.
pub(crate) fn trim_signals(tx: &Tx<'_>) -> Result<(), StoreError> {
    tx.exec(
        "DELETE FROM wakes WHERE wake < (SELECT max(wake) FROM wakes) - ?1",
        [SIGNALS_KEPT],
    )
    .map(drop)
}
