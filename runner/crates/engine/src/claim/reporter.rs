//! The one place to which the claimer reports how a claim went. From here, the facts reach the log,
//! the runner's readiness and its heartbeats.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_core::throttled::LogThrottle;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_store::{ClaimReply, LaneClaimRequest, StoreError};
use hourhand_telemetry::status::ClaimHealth;

use super::obstacles::ClaimObstacleTracker;
use super::stall_log::{ClaimStallCause, ClaimStallLogger};
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;

/// Why the claimer has made no successful claim.
#[derive(Clone, Copy)]
pub(super) enum NoClaimReason<'a> {
    /// No job is due, or the due jobs are left alone on purpose.
    NothingToClaim,
    /// The runner has no room for jobs.
    NoRoom {
        cause: ClaimStallCause,
        has_due_jobs: bool,
    },
    /// Other runners may have reclaimed this runner's jobs.
    ContactLost,
    /// The claim has failed, or a call that must precede it.
    CallFailed {
        verb: &'static str,
        error: &'a StoreError,
    },
}

pub(crate) struct ClaimReporter {
    store_handle: Arc<StoreHandle>,
    heartbeat: Arc<HeartbeatSender>,
    readiness: Arc<ClaimHealth>,
    obstacles: Arc<ClaimObstacleTracker>,
    stall_log: ClaimStallLogger,
    damage_log_throttle: LogThrottle,
}

impl ClaimReporter {
    pub(crate) fn new(
        store_handle: Arc<StoreHandle>,
        heartbeat: Arc<HeartbeatSender>,
        readiness: Arc<ClaimHealth>,
        obstacles: Arc<ClaimObstacleTracker>,
    ) -> Self {
        Self {
            store_handle,
            heartbeat,
            readiness,
            obstacles,
            stall_log: ClaimStallLogger::default(),
            damage_log_throttle: LogThrottle::new(),
        }
    }

    pub(super) fn report_claim(
        &mut self,
        lanes: &[LaneClaimRequest],
        claimed: &ClaimReply,
        sent_at: Monotonic,
    ) {
        self.readiness.record_success(sent_at);
        self.store_handle.health.record_success("lanes");
        self.store_handle.health.record_success("claim");

        self.log_damage(claimed.damaged);
        if !claimed.jobs.is_empty() {
            self.stall_log.reset();
        }
        if self.obstacles.on_claim_reply(lanes, claimed, monotonic) {
            self.announce_new_limit();
        }
    }

    pub(super) fn report_no_claim(&mut self, reason: NoClaimReason<'_>) {
        match reason {
            NoClaimReason::NothingToClaim => self.stall_log.reset(),
            NoClaimReason::NoRoom {
                cause,
                has_due_jobs,
            } => {
                match cause {
                    ClaimStallCause::SlotsBusy(slots)
                    | ClaimStallCause::SlotsAndCoresBusy(slots) => {
                        self.readiness.record_slots_full(slots);
                        self.obstacles.record_slots_full(monotonic());
                    }
                    ClaimStallCause::UnsettledOutcomes => self.blame_failing_call(),
                    ClaimStallCause::OnlyReservedSlots => {
                        self.obstacles.record_slots_full(monotonic())
                    }
                    ClaimStallCause::CoresBusy
                    | ClaimStallCause::KindLimits
                    | ClaimStallCause::Suspects => {}
                }
                self.stall_log
                    .warn_if_stalled(has_due_jobs.then_some(cause));
            }
            NoClaimReason::ContactLost => self.blame_failing_call(),
            NoClaimReason::CallFailed { verb, error } => {
                self.store_handle.health.record_failure(verb, error);
                self.obstacles.on_claim_failed(error);
                self.readiness.record_failure(error);
            }
        }
    }

    /// A limit of this runner lets no job of the kind start. Other kinds may still be claimed.
    pub(super) fn report_kind_at_limit(&self, kind: &Name) {
        if self.obstacles.record_kind_at_limit(kind, monotonic()) {
            self.announce_new_limit();
        }
    }

    /// No job of the kind may start, because its running jobs wait for cores.
    pub(super) fn report_kind_short_of_cores(&self, kind: &Name) {
        self.obstacles.record_kind_short_of_cores(kind, monotonic());
        self.report_kind_at_limit(kind);
    }

    /// The time until readiness needs another claim, even if no job is due.
    pub(super) fn next_probe_in(&self) -> Duration {
        self.readiness.next_claim_in()
    }

    /// The next regular heartbeat may come only after the kind's jobs look late.
    fn announce_new_limit(&self) {
        self.heartbeat.request();
    }

    /// Marks claims as failing while they are held up by another store call that fails.
    fn blame_failing_call(&self) {
        if let Some(error) = self.store_handle.health.current_error() {
            self.readiness.record_failure(&error);
        }
    }

    /// Logs, once in a while, that the store holds foreign or damaged entries.
    fn log_damage(&mut self, damaged: u64) {
        if damaged > 0
            && let Some(left_out) = self.damage_log_throttle.admit(monotonic())
        {
            tracing::warn!(
                damaged,
                left_out,
                "index entries that name no job were quarantined, or whole indexes skipped"
            );
            RunnerProblemKind::StoreCalls.recur("indexes", "claims keep finding damaged entries");
        }
    }
}
