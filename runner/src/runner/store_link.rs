//! The runner's handle to the store, with the store's clock, the health of its calls, and metrics.

use std::sync::Arc;

use hourhand_core::clock::{ClockTracker, Monotonic, StoreClock, monotonic};
use hourhand_store::Store;
use parking_lot::Mutex;

use super::run_counts::RunCounts;
use super::slot_runs::SlotRuns;
use super::store_health::StoreHealth;
use crate::metrics::Metrics;

pub(super) struct StoreLink {
    pub(super) store: Arc<dyn Store>,
    pub(super) health: StoreHealth,
    pub(super) metrics: Arc<Metrics>,
    pub(super) runs: RunCounts,
    pub(super) slots: SlotRuns,
    clock: Mutex<ClockTracker>,
}

impl StoreLink {
    pub(super) fn new(store: Arc<dyn Store>, metrics: Arc<Metrics>) -> Self {
        let (health, runs, slots) = (StoreHealth::default(), RunCounts::default(), SlotRuns::default());
        Self { store, health, metrics, runs, slots, clock: Mutex::default() }
    }

    /// Records a reading of the store's clock, in microseconds since 1970, from a call that was sent at `asked` and has just
    /// been answered.
    pub(super) fn read_clock(&self, store_us: u64, asked: Monotonic) -> StoreClock {
        self.clock.lock().observe(store_us, asked, monotonic())
    }

    /// The store's clock, once a call has brought a reading.
    pub(super) fn clock(&self) -> Option<StoreClock> {
        self.clock.lock().known()
    }

    /// The current time on the store's clock, in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> Option<u64> {
        Some(self.clock()?.now_us() / 1_000)
    }
}
