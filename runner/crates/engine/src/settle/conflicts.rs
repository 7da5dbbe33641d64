//! Logs runs that are repeated because of a conflict: another writer changed state that they had
//! read, or filled the bucket. Occasional conflicts are normal, so the warning is rate-limited.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_core::clock::monotonic;
use hourhand_core::throttled::LogThrottle;
use hourhand_store::{SettleReply, Settlement};
use parking_lot::Mutex;

use crate::run::attempt_listener::AttemptListener;
use crate::run::executor::JobExecutor;

pub(crate) struct StateConflictLogger {
    ignored_bucket: &'static str,
    total: AtomicU64,
    throttle: Mutex<LogThrottle>,
}

impl StateConflictLogger {
    pub(crate) fn ignoring_bucket(ignored_bucket: &'static str) -> Self {
        Self {
            ignored_bucket,
            total: AtomicU64::default(),
            throttle: Mutex::default(),
        }
    }

    fn log_conflict(&self, settlement: &Settlement) {
        let state = settlement
            .commits()
            .and_then(|effects| effects.state.as_ref());
        if state.is_none_or(|state| state.bucket.as_str() == self.ignored_bucket) {
            return;
        }

        let kind = settlement.lane.served_kind();
        let record = settlement.lease.record;
        let total = self.total.fetch_add(1, Relaxed) + 1;

        match self.throttle.lock().admit(monotonic()) {
            Some(left_out) => tracing::warn!(
                %kind, record, total, left_out,
                "state changed while a job ran: the job runs again"
            ),
            None => tracing::debug!(
                %kind, record, total,
                "state changed while a job ran: the job runs again"
            ),
        }
    }
}

impl AttemptListener for StateConflictLogger {
    fn on_settled(
        &self,
        _executor: &JobExecutor,
        settlements: &[Settlement],
        answers: &[SettleReply],
    ) {
        for (settlement, answer) in settlements.iter().zip(answers) {
            if *answer == SettleReply::Conflict {
                self.log_conflict(settlement);
            }
        }
    }
}
