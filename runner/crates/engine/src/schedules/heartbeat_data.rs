//! What heartbeats carry about schedules: this runner's errors to the store, and the store's times back.

use std::collections::BTreeMap;

use hourhand_core::names::NAME_BYTES_MAX;
use hourhand_core::outcome::capped;
use hourhand_fleet::report::RejectedSchedule;
use hourhand_store::{FleetDowntime, StoreError};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::heartbeat_listener::{
    AnsweredHeartbeat, HeartbeatListener, OutgoingHeartbeat,
};
use crate::shared::served::file_reports::FILES_MAX;

/// Longest error of a schedule in a heartbeat, in bytes.
const SCHEDULE_ERROR_BYTES_MAX: usize = 300;

#[derive(Default)]
pub(crate) struct ScheduleHeartbeatData {
    /// Each reply updates them.
    pub(super) times: watch::Sender<ScheduleTimesFromHeartbeat>,
    rejected: Mutex<BTreeMap<ScheduleInFileOrStore, Vec<RejectedSchedule>>>,
}

/// The data about schedules in the last heartbeat reply. Times are on the store's clock, in
/// milliseconds since 1970.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ScheduleTimesFromHeartbeat {
    pub(crate) now_ms: u64,
    /// When the next schedule needs an update.
    pub(crate) wake_ms: Option<u64>,
    /// The last period in which no runner was alive.
    pub(crate) downtime: Option<FleetDowntime>,
}

/// Where a schedule was read from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ScheduleInFileOrStore {
    File,
    Store,
}

impl ScheduleHeartbeatData {
    /// Sets the errors that the heartbeats report for the schedules in one location, by name.
    pub(crate) fn report_errors(
        &self,
        location: ScheduleInFileOrStore,
        errors: BTreeMap<String, String>,
    ) {
        let rejected: Vec<_> = errors
            .into_iter()
            .take(FILES_MAX)
            .map(|(name, error)| RejectedSchedule {
                name: capped(name, NAME_BYTES_MAX),
                error: capped(error, SCHEDULE_ERROR_BYTES_MAX),
                is_stored: location == ScheduleInFileOrStore::Store,
            })
            .collect();

        self.rejected.lock().insert(location, rejected);
    }

    /// The last period without any runner, from a reply at or after `store_ms`. Sends a heartbeat
    /// if the last reply is older.
    ///
    /// # Errors
    /// As [`HeartbeatSender::send`].
    pub(crate) async fn last_downtime_as_of(
        &self,
        heartbeat: &HeartbeatSender,
        store_ms: u64,
    ) -> Result<Option<FleetDowntime>, StoreError> {
        let last_reply = *self.times.borrow();
        if last_reply.now_ms >= store_ms {
            return Ok(last_reply.downtime);
        }

        heartbeat.send(None).await?;
        Ok(self.times.borrow().downtime)
    }
}

impl HeartbeatListener for ScheduleHeartbeatData {
    fn add_to_report(&self, heartbeat: &mut OutgoingHeartbeat<'_>) {
        let rejected = self.rejected.lock();
        heartbeat.report.schedules = rejected.values().flatten().cloned().collect();
    }

    fn on_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        let AnsweredHeartbeat { reply, now_ms, .. } = *heartbeat;

        // A period that ends in the future is from before the store's clock was set back.
        let downtime = reply.away.filter(|away| away.to_ms <= now_ms);
        self.times.send_replace(ScheduleTimesFromHeartbeat {
            now_ms,
            wake_ms: reply.schedules_ms,
            downtime,
        });
    }
}
