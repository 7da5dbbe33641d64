//! The runner's handle to the store, with the store's clock, the health of its calls, and metrics.

use std::sync::Arc;

use hourhand_core::clock::{ClockTracker, Monotonic, StoreClock, monotonic};
use hourhand_store::Store;
use hourhand_telemetry::metrics::Metrics;
use hourhand_telemetry::status::{Ends, RunnerStatus};
use parking_lot::Mutex;

use super::store_health::StoreHealth;
use crate::outbox::Holds;
use crate::schedules::slot_runs::SlotRuns;
use crate::shared::run_counts::RunCounts;

pub(crate) struct StoreLink {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) health: StoreHealth,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) ends: Arc<Ends>,
    pub(crate) runs: RunCounts,
    pub(crate) slots: SlotRuns,
    pub(crate) holds: Holds,
    clock: Mutex<ClockTracker>,
}

impl StoreLink {
    pub(crate) fn new(store: Arc<dyn Store>, status: &RunnerStatus) -> Self {
        Self {
            store,
            health: StoreHealth::default(),
            metrics: Arc::clone(&status.metrics),
            ends: Arc::clone(&status.ends),
            runs: RunCounts::default(),
            slots: SlotRuns::default(),
            holds: Holds::default(),
            clock: Mutex::default(),
        }
    }

    /// Records a reading of the store's clock, in microseconds since 1970, from a call that was
    /// sent at `sent_at` and has just been answered.
    pub(crate) fn read_clock(&self, store_us: u64, sent_at: Monotonic) -> StoreClock {
        self.clock.lock().observe(store_us, sent_at, monotonic())
    }

    /// The store's clock, once a call has brought a reading.
    pub(crate) fn clock(&self) -> Option<StoreClock> {
        self.clock.lock().known()
    }

    /// The current time on the store's clock, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> Option<u64> {
        Some(self.clock()?.now_us() / 1_000)
    }
}
