//! Tracks whether this runner may still act for its jobs.
//!
//! A runner that has not reached its store for a whole lease may have lost its jobs to other
//! runners. Their side effects would then happen twice. So until the store answers again, no
//! prefetched job starts, nothing is claimed, and no job makes calls.
//!
//! Times come from the boot clock, which counts sleep: after a suspend the monotonic clock shows no gap.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_core::clock::{BootTime, boot_time};
use parking_lot::Mutex;

/// When every job in flight was last known to be this runner's own.
pub(crate) struct StoreContactTracker {
    lease: Duration,
    confirmed_at: Mutex<BootTime>,
    /// Other runners declared this session lost, and it is not yet known which jobs in flight they
    /// reclaimed.
    declared_lost: AtomicBool,
}

impl StoreContactTracker {
    /// Starts as if a heartbeat had just been confirmed.
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            lease,
            confirmed_at: Mutex::new(boot_time()),
            declared_lost: AtomicBool::new(false),
        }
    }

    /// How long this runner may be out of contact.
    pub(crate) fn lease(&self) -> Duration {
        self.lease
    }

    /// Whether other runners may have reclaimed this runner's jobs by now.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_expired() || self.is_declared_lost()
    }

    /// Whether a whole lease has passed since the last confirmed heartbeat.
    pub(crate) fn is_expired(&self) -> bool {
        self.expires_at() <= boot_time()
    }

    /// When the lease expires, unless another heartbeat is confirmed first.
    pub(crate) fn expires_at(&self) -> BootTime {
        *self.confirmed_at.lock() + self.lease
    }

    /// Whether other runners declared this session lost. A machine that was paused from outside can
    /// learn this only from the store.
    pub(crate) fn is_declared_lost(&self) -> bool {
        self.declared_lost.load(SeqCst)
    }

    /// Set when other runners declared this session lost. Cleared once the jobs that they reclaimed
    /// are given up.
    pub(crate) fn set_declared_lost(&self, is_declared_lost: bool) {
        self.declared_lost.store(is_declared_lost, SeqCst);
    }

    /// Records that the heartbeat from `sent_at` was answered, and that this runner owns every job
    /// in flight. Other runners count the lease from its arrival at the store, which is later.
    pub(crate) fn confirm_heartbeat(&self, sent_at: BootTime) {
        *self.confirmed_at.lock() = sent_at;
    }
}
