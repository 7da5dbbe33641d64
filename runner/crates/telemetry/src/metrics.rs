//! What a runner measures. Its loops record once for each call of the store, and the threads of handlers never do.

use std::collections::BTreeSet;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_handlers::canary::{CanariesRecord, CanaryEventType};
use hourhand_sandbox::{HttpConnectionStats, Sandbox};
use hourhand_sql::PoolUsage;
use hourhand_store::records::minutes::OTHERS;
use hourhand_store::{ClaimedJob, ReclaimCounts, SettleReply, Settlement};
use http::StatusCode;
use parking_lot::Mutex;

pub mod due_together;
pub mod histogram;
pub mod kinds;
mod loads;
mod outboxes;
pub mod recorded;

pub use loads::{ModuleLoadCounter, ModuleLoadCounts};
pub use outboxes::{
    DrainedOutboxRowCounts, OutboxMonitorRegistry, OutboxTableMetrics, OutboxTableMonitor,
};
use recorded::{EnqueueRejectionReason, RecordedRunnerMetrics};

/// The maximum number of canaries with a series of their own.
const CANARIES_MAX: usize = 100;

/// What a runner has measured since its start.
#[derive(Default)]
pub struct RunnerMetrics {
    /// One lock is enough: each loop takes it only once for each call of the store.
    recorded: Mutex<RecordedRunnerMetrics>,
    slots: OnceLock<Box<dyn Fn() -> RunnerSlotCounts + Send + Sync>>,
    /// It counts the connections of handlers. Weak, so that it ends with the runner.
    sandbox: OnceLock<Weak<Sandbox>>,
    databases: OnceLock<Box<dyn Fn() -> Vec<DatabaseMetricsSample> + Send + Sync>>,
    /// What the drainers of outbox tables report.
    pub outboxes: OutboxMonitorRegistry,
}

/// A database that handlers of this runner use. The settings file bounds their number.
#[derive(Debug, Clone)]
pub struct DatabaseMetricsSample {
    pub name: Name,
    /// Whether it can do all that they need.
    pub is_up: bool,
    pub usage: PoolUsage,
}

/// The slots of a runner, and its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunnerSlotCounts {
    /// How many jobs may run at once.
    pub total: usize,
    /// Jobs that run.
    pub running: usize,
    /// Jobs that were claimed a moment before they are due.
    pub prefetched: usize,
}

impl RunnerMetrics {
    /// A copy of the counters and histograms.
    pub fn snapshot(&self) -> RecordedRunnerMetrics {
        self.recorded.lock().clone()
    }

    /// The slots now; `None` until the runner claims jobs.
    pub fn slots(&self) -> Option<RunnerSlotCounts> {
        self.slots.get().map(|slots| slots())
    }

    /// Counts a request to enqueue that failed with this status.
    pub fn record_rejected_enqueue(&self, status: StatusCode) {
        self.recorded
            .lock()
            .count_rejections(EnqueueRejectionReason::from_status(status), 1);
    }

    /// Counts jobs from the spool that the store has rejected.
    pub fn record_rejected_spooled_jobs(&self, jobs: u64) {
        self.recorded
            .lock()
            .count_rejections(EnqueueRejectionReason::Spooled, jobs);
    }

    /// Sets the function that counts the runner's slots.
    pub fn watch_slots(&self, slots: impl Fn() -> RunnerSlotCounts + Send + Sync + 'static) {
        // A runner starts once.
        let _ = self.slots.set(Box::new(slots));
    }

    /// Sets the sandbox whose HTTP connections are reported.
    pub fn watch_sandbox(&self, sandbox: Weak<Sandbox>) {
        // A runner starts once.
        let _ = self.sandbox.set(sandbox);
    }

    /// Sets the function that samples the handlers' databases.
    pub fn watch_databases(
        &self,
        databases: impl Fn() -> Vec<DatabaseMetricsSample> + Send + Sync + 'static,
    ) {
        // A runner starts once.
        let _ = self.databases.set(Box::new(databases));
    }

    /// The current state of the handlers' databases; empty until the runner has started.
    pub fn databases(&self) -> Vec<DatabaseMetricsSample> {
        match self.databases.get() {
            Some(sample) => sample(),
            None => Vec::new(),
        }
    }

    /// The HTTP connections of handlers; `None` while the runner has no sandbox.
    pub fn http_connections(&self) -> Option<HttpConnectionStats> {
        Some(self.sandbox.get()?.upgrade()?.http_connections())
    }

    /// Records the latency of a claim, and the due times of its jobs.
    pub fn record_claim(&self, latency: Duration, jobs: &[ClaimedJob]) {
        let mut recorded = self.recorded.lock();
        recorded.claim_latency.observe(latency);
        let due_times_ms = jobs.iter().map(|job| job.ready_ms());
        recorded
            .due_together
            .record_claimed(due_times_ms, monotonic());
    }

    /// Records the latency of a heartbeat.
    pub fn record_heartbeat(&self, latency: Duration) {
        self.recorded.lock().heartbeat_latency.observe(latency);
    }

    /// Counts the outcomes that the store has written. `replies` has one entry for each settlement.
    pub fn record_settlements(&self, settlements: &[Settlement], replies: &[SettleReply]) {
        let mut recorded = self.recorded.lock();
        for (settlement, reply) in settlements.iter().zip(replies) {
            recorded.kinds.record_settlement(settlement, *reply);
        }
    }

    /// Counts jobs that were reclaimed from a lost runner.
    pub fn record_reclaimed(&self, jobs: &ReclaimCounts) {
        let recorded = &mut self.recorded.lock().reclaimed;
        recorded.ready += jobs.ready;
        recorded.dead += jobs.dead;
        recorded.cancelled += jobs.cancelled;
    }

    /// Replaces the reported shares of jobs that run on canaries.
    pub fn set_canary_shares(&self, canaries: &CanariesRecord) {
        let kinds: BTreeSet<&Name> = canaries
            .kinds
            .values()
            .flat_map(|canary| &canary.kinds)
            .collect();
        let share = |kind: &Name| {
            let (_, canary) = canaries.latest(std::slice::from_ref(kind))?;
            let percent = canary.percent();
            (percent > 0).then(|| (kind.clone(), f64::from(percent) / 100.0))
        };

        let shares = kinds.into_iter().filter_map(share).take(CANARIES_MAX);
        self.recorded.lock().canary_shares = shares.collect();
    }

    /// Counts a decision of this runner about a canary.
    pub fn record_canary_decision(&self, decision: CanaryEventType) {
        self.recorded.lock().canary_decisions[decision as usize] += 1;
    }

    /// Adds series for the kinds that the runner serves now, and counts the modules that have loaded
    /// or failed to load since the last call.
    pub fn record_handler_loads(&self, kinds: &[Name], counts: ModuleLoadCounts) {
        let mut recorded = self.recorded.lock();
        recorded.kinds.track(kinds);
        recorded.modules_loaded += counts.loaded;
        recorded.modules_failed += counts.failed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_enqueues_are_counted_by_http_status() {
        let metrics = RunnerMetrics::default();
        for status in [400, 401, 403, 409, 413, 415, 422, 429, 500, 503] {
            metrics.record_rejected_enqueue(StatusCode::from_u16(status).expect("a status"));
        }
        metrics.record_rejected_spooled_jobs(7);

        let rejected: Vec<_> = metrics.recorded.lock().rejected().collect();
        let wanted = [
            ("invalid", 3),
            ("conflict", 1),
            ("denied", 2),
            ("limit", 2),
            ("unavailable", 2),
            ("spooled", 7),
        ];
        assert_eq!(rejected, wanted);
    }
}
