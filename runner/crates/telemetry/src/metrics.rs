//! What a runner measures. Its loops record once for each call of the store, and the threads of handlers never do.

use std::collections::BTreeSet;
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_handlers::canary::{Canaries, What};
use hourhand_sandbox::{HttpConnections, Sandbox};
use hourhand_sql::Usage;
use hourhand_store::records::minutes::OTHERS;
use hourhand_store::{ClaimedJob, Reclaimed, Settled, Settlement};
use http::StatusCode;
use parking_lot::Mutex;

pub mod due_together;
pub mod histogram;
pub mod kinds;
mod loads;
mod outboxes;
pub mod recorded;

pub use loads::Loads;
pub use outboxes::{OutboxWatch, Outboxes, RowCounts};
use recorded::{EnqueueRejectionReason, Recorded};

/// The maximum number of canaries with a series of their own.
const CANARIES_MAX: usize = 100;

/// What a runner has measured since its start.
#[derive(Default)]
pub struct Metrics {
    /// One lock is enough: each loop takes it only once for each call of the store.
    recorded: Mutex<Recorded>,
    slots: OnceLock<Box<dyn Fn() -> Slots + Send + Sync>>,
    /// It counts the connections of handlers. Weak, so that it ends with the runner.
    sandbox: OnceLock<Weak<Sandbox>>,
    databases: OnceLock<Box<dyn Fn() -> Vec<DatabaseSample> + Send + Sync>>,
    /// What the drainers of outbox tables report.
    pub outboxes: Outboxes,
}

/// A database that handlers of this runner use. The settings file bounds their number.
#[derive(Debug, Clone)]
pub struct DatabaseSample {
    pub name: Name,
    /// Whether it can do all that they need.
    pub is_up: bool,
    pub usage: Usage,
}

/// The slots of a runner, and its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slots {
    /// How many jobs may run at once.
    pub all: usize,
    /// Jobs that run.
    pub running: usize,
    /// Jobs that were claimed a moment before they are due.
    pub prefetched: usize,
}

impl Metrics {
    /// A copy of the counters and histograms.
    pub fn recorded(&self) -> Recorded {
        self.recorded.lock().clone()
    }

    /// The slots now; `None` until the runner claims jobs.
    pub fn slots(&self) -> Option<Slots> {
        self.slots.get().map(|slots| slots())
    }

    /// Counts a request to enqueue that failed with this status.
    pub fn enqueue_rejected(&self, status: StatusCode) {
        self.recorded
            .lock()
            .reject(EnqueueRejectionReason::from_status(status), 1);
    }

    /// Counts jobs from the spool that the store has rejected.
    pub fn spooled_rejected(&self, jobs: u64) {
        self.recorded
            .lock()
            .reject(EnqueueRejectionReason::Spooled, jobs);
    }

    /// Sets the function that counts the runner's slots.
    pub fn watch_slots(&self, slots: impl Fn() -> Slots + Send + Sync + 'static) {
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
        databases: impl Fn() -> Vec<DatabaseSample> + Send + Sync + 'static,
    ) {
        // A runner starts once.
        let _ = self.databases.set(Box::new(databases));
    }

    /// The current state of the handlers' databases; empty until the runner has started.
    pub fn databases(&self) -> Vec<DatabaseSample> {
        match self.databases.get() {
            Some(sample) => sample(),
            None => Vec::new(),
        }
    }

    /// The HTTP connections of handlers; `None` while the runner has no sandbox.
    pub fn http_connections(&self) -> Option<HttpConnections> {
        Some(self.sandbox.get()?.upgrade()?.http_connections())
    }

    /// Records the latency of a claim, and the due times of its jobs.
    pub fn claimed(&self, latency: Duration, jobs: &[ClaimedJob]) {
        let mut recorded = self.recorded.lock();
        recorded.claims.observe(latency);
        let due_times_ms = jobs.iter().map(|job| job.ready_ms());
        recorded.due_together.claimed(due_times_ms, monotonic());
    }

    /// Records the latency of a heartbeat.
    pub fn heartbeat(&self, latency: Duration) {
        self.recorded.lock().heartbeats.observe(latency);
    }

    /// Counts the outcomes that the store has written. `replies` has one entry for each settlement.
    pub fn settled(&self, settlements: &[Settlement], replies: &[Settled]) {
        let mut recorded = self.recorded.lock();
        for (settlement, reply) in settlements.iter().zip(replies) {
            recorded.kinds.settled(settlement, *reply);
        }
    }

    /// Counts jobs that were reclaimed from a lost runner.
    pub fn reclaimed(&self, jobs: &Reclaimed) {
        let recorded = &mut self.recorded.lock().reclaimed;
        recorded.ready += jobs.ready;
        recorded.dead += jobs.dead;
        recorded.cancelled += jobs.cancelled;
    }

    /// Replaces the reported shares of jobs that run on canaries.
    pub fn canaries(&self, canaries: &Canaries) {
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
    pub fn canary_decided(&self, decision: What) {
        self.recorded.lock().canaries[decision as usize] += 1;
    }

    /// Adds series for the kinds that the runner serves now, and counts the modules that have loaded
    /// or failed to load since the last call.
    pub fn handlers(&self, kinds: &[Name], (loaded, failed): (u64, u64)) {
        let mut recorded = self.recorded.lock();
        recorded.kinds.serve(kinds);
        recorded.modules_loaded += loaded;
        recorded.modules_failed += failed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_a_program_says_why_its_job_was_rejected() {
        let metrics = Metrics::default();
        for status in [400, 401, 403, 409, 413, 415, 422, 429, 500, 503] {
            metrics.enqueue_rejected(StatusCode::from_u16(status).expect("a status"));
        }
        metrics.spooled_rejected(7);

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
