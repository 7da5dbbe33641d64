//! Wakes the claimer when there may be something to claim, and holds the lanes that it claims from.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use hourhand_store::{HeartbeatReply, Lane, Store, StoreError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::lanes::LaneScheduler;
use super::served::ServedHandlers;

pub(crate) struct DueLaneWatcher {
    pub(crate) served: Arc<ServedHandlers>,
    lanes: Mutex<LaneScheduler>,
    changed: Notify,
    /// The store's list of lanes must be reread.
    needs_lane_list: AtomicBool,
    /// Signals may have been lost: all lanes must be rechecked once the list is read.
    needs_full_recheck: AtomicBool,
    /// How many lanes the store listed at the last heartbeat.
    listed_lane_count: AtomicU64,
}

/// How much of its view of the lanes the claimer must refresh.
pub(crate) struct LaneRefreshRequest {
    pub(crate) reread_list: bool,
    /// Recheck all lanes after the list is read.
    pub(crate) recheck_all: bool,
}

impl DueLaneWatcher {
    pub(crate) fn new(served: Arc<ServedHandlers>) -> Self {
        Self {
            served,
            lanes: Mutex::default(),
            changed: Notify::new(),
            needs_lane_list: AtomicBool::new(true),
            needs_full_recheck: AtomicBool::new(false),
            listed_lane_count: AtomicU64::new(0),
        }
    }

    pub(crate) fn lanes(&self) -> MutexGuard<'_, LaneScheduler> {
        self.lanes.lock()
    }

    /// Ends the claimer's sleep.
    pub(crate) fn wake_claimer(&self) {
        self.changed.notify_one();
    }

    /// Resolves when there may be something to claim earlier than was known.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Makes the claimer recheck all lanes, because signals may have been lost.
    pub(crate) fn recheck_all_lanes(&self) {
        self.needs_full_recheck.store(true, Relaxed);
        self.needs_lane_list.store(true, Relaxed);
        self.wake_claimer();
    }

    /// Handles a signal that a job in this lane is due at `due_ms`, in milliseconds since 1970.
    pub(crate) fn on_due_signal(&self, lane: &Lane, due_ms: u64) {
        if !self.served.serves_lane(lane) {
            return;
        }

        let is_known_kind = self.lanes().on_due_signal(lane, due_ms);
        if !is_known_kind {
            self.needs_lane_list.store(true, Relaxed);
        }
        self.wake_claimer();
    }

    /// Handles the store's signal with the next due times after other runners' claims. Usually the
    /// claimer need not wake.
    pub(crate) fn on_heads_signal(&self, heads: &[(Lane, Option<u64>)]) {
        let mut lanes = self.lanes();
        let old_check_ms = lanes.next_check_ms();
        for (lane, next_ms) in heads {
            lanes.on_head_signal(lane, *next_ms);
        }

        // This runner may be among the first to check for the new first job, which can be earlier
        // than its planned wake-up.
        if let Some(check_ms) = lanes.next_check_ms()
            && old_check_ms.is_none_or(|old_ms| check_ms < old_ms)
        {
            self.wake_claimer();
        }
    }

    /// Handles the reply to a heartbeat that checked these lanes.
    pub(crate) fn on_heartbeat_reply(&self, lanes: &[Lane], reply: &HeartbeatReply) {
        if let Some(next_ms) = reply.next_due_ms {
            self.lanes().on_heartbeat_reply(lanes, next_ms);
        }

        let old_lane_count = self.listed_lane_count.swap(reply.lanes, Relaxed);
        if old_lane_count != reply.lanes {
            self.needs_lane_list.store(true, Relaxed);
        }

        // The store's clock may have advanced more than the monotonic one, for example after this
        // machine slept.
        self.wake_claimer();
    }

    pub(crate) fn requested_refresh(&self) -> LaneRefreshRequest {
        LaneRefreshRequest {
            reread_list: self.needs_lane_list.load(Relaxed),
            recheck_all: self.needs_full_recheck.load(Relaxed),
        }
    }

    /// Reads the store's list of lanes.
    ///
    /// # Errors
    /// The store's error. The request to reread the list stays set.
    pub(crate) async fn read_lane_list(&self, store: &dyn Store) -> Result<(), StoreError> {
        // Clear the flags first: a request that arrives from now on may be newer than the list.
        self.needs_lane_list.store(false, Relaxed);
        let recheck_all = self.needs_full_recheck.swap(false, Relaxed);

        let snapshot = self.served.registry.snapshot();
        for (_, handler) in snapshot.handlers_and_candidates() {
            if handler.has_steps || handler.grants.state.is_some() {
                store.expect_state(&handler.kind);
            }
        }

        let listed = store.lanes().await.inspect_err(|_| {
            self.needs_lane_list.store(true, Relaxed);
            self.needs_full_recheck.fetch_or(recheck_all, Relaxed);
        })?;

        // New kinds make a new snapshot, for which the list is read again.
        let listed_kinds = listed.iter().map(|lane| &lane.kind);
        let wanted_kinds = listed_kinds.filter(|kind| self.served.allows_kind(kind));
        self.served.registry.serve_pattern_kinds(wanted_kinds);

        self.lanes().merge_lane_list(
            listed,
            &snapshot,
            |lane| self.served.serves_lane(lane),
            recheck_all,
        );
        Ok(())
    }
}
