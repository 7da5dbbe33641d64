//! Closes the stores at the end of a process, so that their files are whole.
//!
//! SQLite moves the write-ahead log into the file when the last connection closes. A process that
//! just ends closes none, and leaves the latest jobs in the log, where a copy of the file misses them.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use parking_lot::Mutex;

use super::database::ConnectionPool;

/// How long a program waits for another one that is closing the store.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(1);

static POOLS: Mutex<Vec<Weak<ConnectionPool>>> = Mutex::new(Vec::new());

pub(super) fn register(pool: &Arc<ConnectionPool>) {
    let mut pools = POOLS.lock();
    pools.retain(|pool| pool.strong_count() > 0);
    pools.push(Arc::downgrade(pool));
}

/// Closes the stores that background threads still hold. Dropping a store closes it too.
pub fn close_all_stores() {
    let pools = std::mem::take(&mut *POOLS.lock());
    for pool in pools.iter().filter_map(Weak::upgrade) {
        pool.close();
    }
}

/// Locks the directory of this log. Two programs that close at once would each leave the log to the other.
pub(super) fn wait_for_turn(wal: &Path) -> Option<File> {
    // Not a file of the store, because closing a descriptor of one would release SQLite's locks.
    let directory = File::open(std::path::absolute(wal).ok()?.parent()?).ok()?;

    let deadline = monotonic() + TURN_TIMEOUT;
    while matches!(directory.try_lock(), Err(TryLockError::WouldBlock)) && monotonic() < deadline {
        std::thread::sleep(TURN_POLL_INTERVAL);
    }
    Some(directory)
}
