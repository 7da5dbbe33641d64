//! Elects the runners that work for the whole fleet, such as the one that sends alerts, at each heartbeat.

use hourhand_fleet::reporter::RunnerRoleElection;

use crate::liveness::heartbeat_listener::{
    AnsweredHeartbeat, HeartbeatListener, OutgoingHeartbeat,
};

impl HeartbeatListener for RunnerRoleElection {
    fn add_to_report(&self, heartbeat: &mut OutgoingHeartbeat<'_>) {
        heartbeat.info.reports = self.has_webhook();
    }

    fn on_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        self.elect(
            heartbeat.session,
            &heartbeat.reply.sessions,
            heartbeat.peers,
            heartbeat.now_ms,
        );
    }
}
