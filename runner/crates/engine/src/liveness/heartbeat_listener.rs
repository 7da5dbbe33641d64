//! The listeners of heartbeats, which add to the runner's report and act on the store's reply.
//!
//! `wiring/features.rs` has their list.

use async_trait::async_trait;
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_fleet::report::RunnerReport;
use hourhand_store::{
    ClaimedJob, HeartbeatReply, RunnerInfo, SessionId, SessionSnapshot, StoreError,
};

use super::loss_recovery::JobRestoreMode;
use super::store_handle::StoreHandle;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::served::ServedHandlers;

/// The methods are in the order of their calls. The claimer wakes after the last one.
#[async_trait]
pub(crate) trait HeartbeatListener: Send + Sync {
    /// Reads what must be known before the first claim.
    ///
    /// # Errors
    /// The store's error. The heartbeat fails with it.
    async fn before_send(&self, _store_handle: &StoreHandle) -> Result<(), StoreError> {
        Ok(())
    }

    fn add_to_report(&self, _heartbeat: &mut OutgoingHeartbeat<'_>) {}

    /// The store has answered. It may have lost data.
    fn on_reply(&self, _heartbeat: &AnsweredHeartbeat<'_>) {}

    /// The store has not answered, or has lost data.
    fn on_store_failure(&self) {}

    /// How a job in flight is restored after a loss of data, if it must not simply continue.
    fn restore_mode(&self, _job: &ClaimedJob) -> Option<JobRestoreMode> {
        None
    }

    /// The store has all jobs in flight: it has lost no data, or they are restored.
    async fn on_store_confirmed(
        &self,
        _store_handle: &StoreHandle,
        _reply: &HeartbeatReply,
        _peers: &PeerReports,
    ) {
    }
}

/// A heartbeat that is about to be sent, and the parts of the runner that it describes.
pub(crate) struct OutgoingHeartbeat<'a> {
    pub(crate) info: RunnerInfo,
    pub(crate) report: RunnerReport,
    pub(crate) store_handle: &'a StoreHandle,
    pub(crate) served: &'a ServedHandlers,
    pub(crate) in_flight: &'a InFlightJobs,
}

/// A heartbeat with its reply.
pub(crate) struct AnsweredHeartbeat<'a> {
    pub(crate) session: &'a SessionId,
    /// What this runner has sent.
    pub(crate) info: &'a RunnerInfo,
    pub(crate) reply: &'a HeartbeatReply,
    pub(crate) peers: &'a PeerReports,
    /// All sessions, each with only the kinds that it can run now.
    pub(crate) fleet: &'a [SessionSnapshot],
    /// On the store's clock, in milliseconds since 1970.
    pub(crate) now_ms: u64,
    pub(crate) lane_watcher: &'a DueLaneWatcher,
}
