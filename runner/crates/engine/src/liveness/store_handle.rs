//! The runner's handle to the store, with the store's clock, the health of its calls, and metrics.

use std::sync::Arc;

use hourhand_core::clock::{Monotonic, StoreClock, StoreClockEstimator, monotonic};
use hourhand_store::Store;
use hourhand_telemetry::metrics::RunnerMetrics;
use hourhand_telemetry::status::{JobEndNotifier, RunnerStatus};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::store_health::StoreHealth;
use crate::shared::attempt_counts::AttemptCountReporter;

pub(crate) struct StoreHandle {
    pub(crate) store: Arc<dyn Store>,
    /// The store's identity. A store that has lost its identity gets a new one.
    pub(crate) identity: watch::Sender<String>,
    /// The IO runtime, where store calls make progress even while all guest threads are busy.
    pub(crate) io: Handle,
    pub(crate) health: StoreHealth,
    pub(crate) metrics: Arc<RunnerMetrics>,
    pub(crate) job_end_signals: Arc<JobEndNotifier>,
    pub(crate) run_counts: AttemptCountReporter,
    clock: Mutex<StoreClockEstimator>,
}

impl StoreHandle {
    /// Call it on the IO runtime.
    pub(crate) fn new(store: Arc<dyn Store>, identity: String, status: &RunnerStatus) -> Self {
        Self {
            store,
            identity: watch::Sender::new(identity),
            io: Handle::current(),
            health: StoreHealth::default(),
            metrics: Arc::clone(&status.metrics),
            job_end_signals: Arc::clone(&status.job_ends),
            run_counts: AttemptCountReporter::default(),
            clock: Mutex::default(),
        }
    }

    /// Records a reading of the store's clock, in microseconds since 1970, from a call that was
    /// sent at `sent_at` and has just been answered.
    pub(crate) fn sync_clock(&self, store_us: u64, sent_at: Monotonic) -> StoreClock {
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
