//! Closes the stores at the end of a process, so that their files are whole.
//!
//! SQLite moves the write-ahead log into the file when the last connection closes. A process that
//! just ends closes none, and leaves the latest jobs in the log, where a copy of the file misses them.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::database::ConnectionPool;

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
