//! Makes the store calls of one claim: it gives keys to jobs that need them, and takes the jobs
//! that may start.

use std::sync::Arc;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::{
    BATCH_MAX, CLAIM_LANES_MAX, ClaimReply, ClaimRequest, JobKeyAssignment, LaneNextDue, StoreError,
};

use super::job_keys::{
    keyed_lane_claim, needs_keys, take_misplaced, unkeyed_lane_claims, with_payload_key,
};
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::served::ServedHandlers;

pub(super) struct ClaimClient {
    store_handle: Arc<StoreHandle>,
    session: Arc<RunnerSession>,
    heartbeat: Arc<HeartbeatSender>,
    served: Arc<ServedHandlers>,
    /// Moving average, in microseconds.
    pub(super) round_trip_us: f64,
}

pub(super) enum ClaimError {
    /// A heartbeat must first show that the store knows this session and its jobs.
    NeedsHeartbeat,
    /// The store call failed. The caller must end the session's claim.
    Store(StoreError),
}

impl ClaimClient {
    pub(super) fn new(runner: &SharedRunnerState, heartbeat: Arc<HeartbeatSender>) -> Self {
        Self {
            store_handle: runner.store_handle.clone(),
            session: runner.session.clone(),
            served: runner.served.clone(),
            heartbeat,
            round_trip_us: 500.0,
        }
    }

    /// The heartbeat counter that a claim may rely on. `None` while this runner may not own all its
    /// jobs in flight.
    pub(super) fn trusted_beat(&self) -> Option<u64> {
        let beat = self.heartbeat.loss_recovery.trusted_beat()?;
        if self.session.contact.is_declared_lost() {
            return None;
        }
        Some(beat)
    }

    /// Claims jobs, and fills in the request's beat and tokens. Also returns when the call was
    /// sent. The caller ends the session's claim once it has the jobs in flight.
    pub(super) async fn claim(
        &mut self,
        request: &mut ClaimRequest,
    ) -> Result<(ClaimReply, Monotonic), ClaimError> {
        let keyed_indexes: Vec<usize> = (0..request.lanes.len())
            .filter(|index| needs_keys(&self.served, &request.lanes[*index]))
            .collect();
        let (mut claimed, sent_at) = if keyed_indexes.is_empty() {
            self.send_claim(request).await?
        } else {
            self.claim_by_keys(request, &keyed_indexes).await?
        };

        let misplaced = take_misplaced(&self.served, &mut claimed.jobs);
        self.move_to_keyed_lanes(&misplaced).await;

        let elapsed = monotonic().duration_since(sent_at);
        self.store_handle
            .metrics
            .record_claim(elapsed, &claimed.jobs);
        Ok((claimed, sent_at))
    }

    /// Moves the first jobs of the lanes at `keyed_indexes` into their lanes for keys, and then
    /// claims from there.
    async fn claim_by_keys(
        &mut self,
        request: &ClaimRequest,
        keyed_indexes: &[usize],
    ) -> Result<(ClaimReply, Monotonic), ClaimError> {
        let mut unkeyed_heads: Vec<LaneNextDue> = Vec::new();
        for chunk in keyed_indexes.chunks(CLAIM_LANES_MAX / 2) {
            let lanes = chunk
                .iter()
                .flat_map(|index| unkeyed_lane_claims(&request.lanes[*index]))
                .collect();
            let mut unkeyed_request = ClaimRequest {
                lanes,
                due_max: BATCH_MAX,
                suspect: true,
                ..request.clone()
            };
            let (ClaimReply { jobs, heads, .. }, _) = self.send_claim(&mut unkeyed_request).await?;

            let jobs: Vec<JobKeyAssignment> = jobs
                .into_iter()
                .map(|job| with_payload_key(&self.served, job))
                .collect();
            self.move_to_keyed_lanes(&jobs).await;
            self.session.end_claim();

            // The request has two lanes for each index, and the ordinary lane comes first.
            unkeyed_heads.extend(heads.into_iter().step_by(2));
        }

        let mut keyed_request = request.clone();
        for &index in keyed_indexes {
            keyed_request.lanes[index] = keyed_lane_claim(&request.lanes[index]);
        }
        let (mut claimed, sent_at) = self.send_claim(&mut keyed_request).await?;

        for (&index, unkeyed_head) in keyed_indexes.iter().zip(unkeyed_heads) {
            claimed.heads[index] = claimed.heads[index].merged_with(unkeyed_head);
        }
        Ok((claimed, sent_at))
    }

    /// Begins a claim of the session, and makes one store call.
    async fn send_claim(
        &mut self,
        request: &mut ClaimRequest,
    ) -> Result<(ClaimReply, Monotonic), ClaimError> {
        request.beat = self.trusted_beat().ok_or(ClaimError::NeedsHeartbeat)?;
        request.first_token = self.session.begin_claim(2 * BATCH_MAX as u64);

        let sent_at = monotonic();
        let reply = self.store_handle.store.claim(request).await;
        let claimed = reply.map_err(ClaimError::Store)?;

        let round_trip = monotonic().duration_since(sent_at);
        self.round_trip_us += (round_trip.as_micros() as f64 - self.round_trip_us) / 8.0;

        let is_store_behind = claimed.beat < request.beat;
        if is_store_behind {
            self.session.end_claim();
            return Err(ClaimError::NeedsHeartbeat);
        }
        self.heartbeat.loss_recovery.record_claim_beat(claimed.beat);
        Ok((claimed, sent_at))
    }

    /// Returns claimed jobs to the store, into their lanes for keys.
    async fn move_to_keyed_lanes(&self, jobs: &[JobKeyAssignment]) {
        if jobs.is_empty() {
            return;
        }

        let given = self.store_handle.store.give_keys(jobs).await;
        let are_all_moved = matches!(given, Ok(count) if count == jobs.len() as u64);
        if !are_all_moved {
            // The lease recovery finds their leases, as it does after a lost claim reply, and releases them.
            tracing::debug!(
                jobs = jobs.len(),
                ?given,
                "jobs did not get their keys: they are claimed again"
            );
            self.session.record_lost_claim();
        }
    }
}
