//! Wakes the claimer when there may be something to claim, and holds the lanes that it claims from.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use hourhand_store::{Lane, Pulse, Store, StoreError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::lanes::Lanes;
use super::served::Served;

pub(crate) struct NextDue {
    pub(crate) served: Arc<Served>,
    lanes: Mutex<Lanes>,
    changed: Notify,
    /// The store's list of lanes must be reread.
    list_wanted: AtomicBool,
    /// Signals may have been lost: all lanes must be rechecked once the list is read.
    all_wanted: AtomicBool,
    /// How many lanes the store listed at the last heartbeat.
    listed: AtomicU64,
}

/// How much of its view of the lanes the claimer must refresh.
pub(crate) struct LaneRefreshRequest {
    pub(crate) reread_list: bool,
    /// Recheck all lanes after the list is read.
    pub(crate) recheck_all: bool,
}

impl NextDue {
    pub(crate) fn new(served: Arc<Served>) -> Self {
        Self {
            served,
            lanes: Mutex::default(),
            changed: Notify::new(),
            list_wanted: AtomicBool::new(true),
            all_wanted: AtomicBool::new(false),
            listed: AtomicU64::new(0),
        }
    }

    pub(crate) fn lanes(&self) -> MutexGuard<'_, Lanes> {
        self.lanes.lock()
    }

    /// Ends the claimer's sleep.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    /// Resolves when there may be something to claim earlier than was known.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Makes the claimer recheck all lanes, because signals may have been lost.
    pub(crate) fn look_at_all(&self) {
        self.all_wanted.store(true, Relaxed);
        self.list_wanted.store(true, Relaxed);
        self.wake();
    }

    /// Handles a signal that a job in this lane is due at `due_ms`, in milliseconds since 1970.
    pub(crate) fn signalled(&self, lane: &Lane, due_ms: u64) {
        if !self.served.has(lane) {
            return;
        }

        let is_known_kind = self.lanes().signalled(lane, due_ms);
        if !is_known_kind {
            self.list_wanted.store(true, Relaxed);
        }
        self.wake();
    }

    /// Handles the store's signal with the next due times after other runners' claims. Usually the
    /// claimer need not wake.
    pub(crate) fn told(&self, heads: &[(Lane, Option<u64>)]) {
        let mut lanes = self.lanes();
        let old_check_ms = lanes.next_ms();
        for (lane, next_ms) in heads {
            lanes.told(lane, *next_ms);
        }

        // This runner may be among the first to check for the new first job, which can be earlier
        // than its planned wake-up.
        if let Some(check_ms) = lanes.next_ms()
            && old_check_ms.is_none_or(|old_ms| check_ms < old_ms)
        {
            self.wake();
        }
    }

    /// Handles the reply to a heartbeat that checked these lanes.
    pub(crate) fn watched(&self, lanes: &[Lane], pulse: &Pulse) {
        if let Some(next_ms) = pulse.next_due_ms {
            self.lanes().watched(lanes, next_ms);
        }

        let old_lane_count = self.listed.swap(pulse.lanes, Relaxed);
        if old_lane_count != pulse.lanes {
            self.list_wanted.store(true, Relaxed);
        }

        // The store's clock may have advanced more than the monotonic one, for example after this
        // machine slept.
        self.wake();
    }

    pub(crate) fn wanted(&self) -> LaneRefreshRequest {
        LaneRefreshRequest {
            reread_list: self.list_wanted.load(Relaxed),
            recheck_all: self.all_wanted.load(Relaxed),
        }
    }

    /// Reads the store's list of lanes.
    ///
    /// # Errors
    /// The store's error. The request to reread the list stays set.
    pub(crate) async fn read_list(&self, store: &dyn Store) -> Result<(), StoreError> {
        // Clear the flags first: a request that arrives from now on may be newer than the list.
        self.list_wanted.store(false, Relaxed);
        let recheck_all = self.all_wanted.swap(false, Relaxed);

        let snapshot = self.served.registry.snapshot();
        for (_, handler) in snapshot.handlers_and_candidates() {
            if handler.steps || handler.grants.state.is_some() {
                store.expect_state(&handler.kind);
            }
        }

        let listed = store.lanes().await.inspect_err(|_| {
            self.list_wanted.store(true, Relaxed);
            self.all_wanted.fetch_or(recheck_all, Relaxed);
        })?;

        // New kinds make a new snapshot, for which the list is read again.
        let listed_kinds = listed.iter().map(|lane| &lane.kind);
        let wanted_kinds = listed_kinds.filter(|kind| self.served.wants(kind));
        self.served.registry.cover(wanted_kinds);

        self.lanes()
            .learn(listed, &snapshot, |lane| self.served.has(lane), recheck_all);
        Ok(())
    }
}
