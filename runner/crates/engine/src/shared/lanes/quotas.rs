//! Shares the free slots among the lanes of a claim. The store fills each lane's quota, and splits the rest equally.
//!
//! A slot goes to the kind that holds the fewest for its weight, and then to the queue of that kind that holds the fewest.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use hourhand_core::names::Name;
use hourhand_store::LaneClaimRequest;

use super::LaneScheduler;
use super::backlogs::WokenKinds;
use crate::shared::held_slots::HeldSlots;

/// A kind, or a lane within its kind.
#[derive(Debug, Clone, Copy)]
struct Claimant {
    held: u32,
    weight: u32,
    /// See [`WokenKinds::share_multiplier`]; 1 for all others.
    share_multiplier: u32,
    /// The most slots that it may get.
    max: u32,
}

impl Claimant {
    fn new(held: u32) -> Self {
        Self {
            held,
            weight: 1,
            share_multiplier: 1,
            max: u32::MAX,
        }
    }

    /// Orders claimants for their next slot. Each gets `weight` slots in a round. A woken kind gets its further
    /// shares only after everyone has had a first.
    fn rank(self, given: u32) -> (u32, u32) {
        let own_round = (self.held + given) / self.weight;
        (own_round / self.share_multiplier, own_round)
    }
}

/// How many of `slots` each claimant gets. Among equals, the earlier one goes first.
fn share(slots: u32, claimants: &[Claimant]) -> Vec<u32> {
    if let [only] = claimants {
        return vec![slots.min(only.max)];
    }

    let mut given = vec![0; claimants.len()];
    let mut next: BinaryHeap<_> = (0..claimants.len())
        .filter(|index| claimants[*index].max > 0)
        .map(|index| Reverse((claimants[index].rank(0), index)))
        .collect();

    for _ in 0..slots {
        let Some(Reverse((_, index))) = next.pop() else {
            break;
        };

        given[index] += 1;
        if given[index] < claimants[index].max {
            next.push(Reverse((claimants[index].rank(given[index]), index)));
        }
    }
    given
}

impl LaneScheduler {
    pub(super) fn weight_of(&self, kind: &Name) -> u32 {
        self.kinds
            .get(kind)
            .map_or(1, |kind| kind.settings.weight.max(1))
    }

    /// Puts the kinds first that hold the fewest slots for their weights. This order decides within a round, and about the
    /// slots that a lane leaves unused.
    pub(crate) fn sort_by_held_slots(&self, lanes: &mut [LaneClaimRequest], held: &HeldSlots) {
        lanes.sort_by_cached_key(|LaneClaimRequest { lane, .. }| {
            let millionths = u64::from(held.of_kind(&lane.kind)) * 1_000_000;
            millionths / u64::from(self.weight_of(&lane.kind))
        });
    }

    /// Sets the quota of each lane. The lanes of a kind must follow each other.
    pub(crate) fn assign_quotas(
        &self,
        lanes: &mut [LaneClaimRequest],
        free_slots: usize,
        held: &HeldSlots,
        woken: &WokenKinds,
    ) {
        let by_kind: Vec<_> = lanes
            .chunk_by_mut(|one, next| one.lane.kind == next.lane.kind)
            .collect();

        let as_claimant = |LaneClaimRequest { lane, kind_max, .. }: &LaneClaimRequest| Claimant {
            held: held.of_kind(&lane.kind),
            weight: self.weight_of(&lane.kind),
            share_multiplier: if woken.names.contains(&lane.kind) {
                woken.share_multiplier
            } else {
                1
            },
            max: kind_max.unwrap_or(u32::MAX),
        };
        let kinds = Vec::from_iter(by_kind.iter().map(|lanes| as_claimant(&lanes[0])));

        for (lanes, slots) in by_kind.into_iter().zip(share(free_slots as u32, &kinds)) {
            let queues = Vec::from_iter(
                lanes
                    .iter()
                    .map(|claim| Claimant::new(held.of_lane(&claim.lane))),
            );
            for (claim, quota) in lanes.iter_mut().zip(share(slots, &queues)) {
                claim.quota = quota;
            }
        }
    }
}
