//! The numbers behind [`RunnerMetrics`](super::RunnerMetrics).

use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_handlers::canary::CanaryEventType;
use hourhand_store::ReclaimCounts;
use http::StatusCode;

use super::due_together::SimultaneousDueJobsGauge;
use super::histogram::DurationHistogram;
use super::kinds::MetricsByJobKind;

#[derive(Debug, Clone, Default)]
pub struct RecordedRunnerMetrics {
    /// Time until the store answered a claim.
    pub claim_latency: DurationHistogram,
    /// Time until it answered a heartbeat.
    pub heartbeat_latency: DurationHistogram,
    pub due_together: SimultaneousDueJobsGauge,
    pub kinds: MetricsByJobKind,
    pub reclaimed: ReclaimCounts,
    pub modules_loaded: u64,
    pub modules_failed: u64,
    /// Decisions about canaries, in the order of [`CanaryEventType::ALL`].
    pub canary_decisions: [u64; CanaryEventType::ALL.len()],
    /// The share of each candidate that runs jobs.
    pub canary_shares: Vec<(Name, f64)>,
    /// In the order of [`EnqueueRejectionReason::ALL`].
    rejected: [u64; EnqueueRejectionReason::ALL.len()],
}

spelled! {
    /// Why a job was not enqueued.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(super) enum EnqueueRejectionReason {
        /// The request is wrong.
        Invalid = "invalid",
        /// Another job has the id.
        Conflict = "conflict",
        /// The token may not do it.
        Denied = "denied",
        /// There were too many requests, or too large ones.
        Limit = "limit",
        /// The store did not take it.
        Unavailable = "unavailable",
        /// The spool had taken it, and the store refused it later.
        Spooled = "spooled",
    }
}

impl EnqueueRejectionReason {
    pub(super) fn from_status(status: StatusCode) -> Self {
        match status {
            StatusCode::CONFLICT => Self::Conflict,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Self::Denied,
            StatusCode::PAYLOAD_TOO_LARGE | StatusCode::TOO_MANY_REQUESTS => Self::Limit,
            status if status.is_server_error() => Self::Unavailable,
            _ => Self::Invalid,
        }
    }
}

impl RecordedRunnerMetrics {
    pub(super) fn count_rejections(&mut self, reason: EnqueueRejectionReason, count: u64) {
        self.rejected[reason as usize] += count;
    }

    /// How many enqueues were rejected, by reason.
    pub fn rejected(&self) -> impl Iterator<Item = (&'static str, u64)> {
        EnqueueRejectionReason::ALL
            .into_iter()
            .map(EnqueueRejectionReason::as_str)
            .zip(self.rejected)
    }
}
