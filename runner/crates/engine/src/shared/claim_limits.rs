//! The limits that start checks put on one claim, for kinds that share a server.

use std::collections::BTreeMap;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_handlers::HandlersSnapshot;
use hourhand_store::LaneClaimRequest;

use super::in_flight::{ClaimCapacity, InFlightJobs};
use super::lanes::LaneScheduler;

/// What the claimer would take without further limits.
pub(crate) struct ClaimDemand<'a> {
    pub(crate) lanes: &'a LaneScheduler,
    /// How many jobs of a kind the runner has room for. `None` if unlimited.
    pub(crate) kind_limit: &'a dyn Fn(&Name) -> Option<u32>,
    pub(crate) snapshot: &'a HandlersSnapshot,
    pub(crate) in_flight: &'a InFlightJobs,
}

/// Empty for plain jobs.
#[derive(Default)]
pub(crate) struct ClaimLimits {
    /// Replaces [`ClaimDemand::kind_limit`] for these kinds.
    pub(crate) max_jobs: BTreeMap<Name, u32>,
    pub(crate) oversubscribed: Vec<OversubscribedServer>,
    /// When the first pause ends that holds a kind back.
    pub(crate) pause_ends_at: Option<Monotonic>,
}

/// A server whose kinds together could take more jobs than it has capacity for.
pub(crate) struct OversubscribedServer {
    pub(crate) capacity: u32,
    /// In the order in which they get the capacity.
    pub(crate) kinds: Vec<Name>,
}

impl ClaimLimits {
    /// Cuts a claim down to the capacity of oversubscribed servers, and sorts their lanes. Their
    /// order then decides among kinds that hold equally many slots.
    pub(crate) fn restrict_claim(
        &self,
        capacity: &mut ClaimCapacity,
        lanes: &mut [LaneClaimRequest],
    ) {
        for server in &self.oversubscribed {
            capacity.due = capacity.due.min(server.capacity as usize);
            capacity.prefetch = 0;

            let rank = |claim: &LaneClaimRequest| {
                server
                    .kinds
                    .iter()
                    .position(|kind| *kind == claim.lane.kind)
            };
            let mut sorted: Vec<LaneClaimRequest> = lanes
                .iter()
                .filter(|claim| rank(claim).is_some())
                .cloned()
                .collect();
            sorted.sort_by_cached_key(rank);

            // All other lanes keep their positions.
            let positions = lanes.iter_mut().filter(|claim| rank(claim).is_some());
            for (position, claim) in positions.zip(sorted) {
                *position = claim;
            }

            // The lanes of a kind must follow each other again.
            let kinds = Vec::from_iter(lanes.iter().map(|claim| claim.lane.kind.clone()));
            lanes
                .sort_by_cached_key(|claim| kinds.iter().position(|kind| *kind == claim.lane.kind));
        }
    }
}
