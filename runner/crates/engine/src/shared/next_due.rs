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
    /// The store's list of lanes is to be read again.
    list_wanted: AtomicBool,
    /// Signals may have been lost: all lanes are to be looked at once the list is read.
    all_wanted: AtomicBool,
    /// How many lanes the store listed at the last heartbeat.
    listed: AtomicU64,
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
        if !self.lanes().signalled(lane, due_ms) {
            self.list_wanted.store(true, Relaxed);
        }
        self.wake();
    }

    /// Handles the store's report of the next due times after other runners' claims. Usually the claimer need not wake.
    pub(crate) fn told(&self, heads: &[(Lane, Option<u64>)]) {
        let mut lanes = self.lanes();
        let before = lanes.next_ms();
        heads
            .iter()
            .for_each(|(lane, next_ms)| lanes.told(lane, *next_ms));
        // This runner may be among the first to check for the new first job, which can be earlier than its planned wake-up.
        if lanes
            .next_ms()
            .is_some_and(|next| before.is_none_or(|before| next < before))
        {
            self.wake();
        }
    }

    /// Handles the reply to a heartbeat that checked these lanes.
    pub(crate) fn watched(&self, lanes: &[Lane], pulse: &Pulse) {
        if let Some(next_ms) = pulse.next_due_ms {
            self.lanes().watched(lanes, next_ms);
        }
        if self.listed.swap(pulse.lanes, Relaxed) != pulse.lanes {
            self.list_wanted.store(true, Relaxed);
        }
        // The store's clock may have advanced more than the monotonic one, for example after this machine slept.
        self.wake();
    }

    /// Whether the store's list of lanes must be reread, and whether all lanes must then be rechecked.
    pub(crate) fn wanted(&self) -> (bool, bool) {
        (
            self.list_wanted.load(Relaxed),
            self.all_wanted.load(Relaxed),
        )
    }

    /// Reads the store's list of lanes.
    ///
    /// # Errors
    /// The store's error. The request to reread the list stays set.
    pub(crate) async fn read_list(&self, store: &dyn Store) -> Result<(), StoreError> {
        // Clear the flags first: a request that arrives from now on may be newer than the list.
        self.list_wanted.store(false, Relaxed);
        let all = self.all_wanted.swap(false, Relaxed);
        let snapshot = self.served.registry.snapshot();
        let versions = snapshot.handlers_and_candidates().map(|(_, it)| it);
        let with_state = versions.filter(|handler| handler.steps || handler.grants.state.is_some());
        with_state.for_each(|it| store.expect_state(&it.kind));
        let listed = store.lanes().await.inspect_err(|_| {
            self.list_wanted.store(true, Relaxed);
            self.all_wanted.fetch_or(all, Relaxed);
        })?;
        // New kinds make a new snapshot, for which the list is read again.
        self.served.registry.cover(
            listed
                .iter()
                .map(|lane| &lane.kind)
                .filter(|kind| self.served.wants(kind)),
        );
        self.lanes()
            .learn(listed, &snapshot, |lane| self.served.has(lane), all);
        Ok(())
    }
}
