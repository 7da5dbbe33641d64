//! Picks the lanes for a claim fairly: kinds take turns by their weights, and the queues of each
//! kind take turns too. These turns decide among those that hold equally many slots.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_store::{ClaimedJob, HeldSlots, Lane, LaneClaimRequest};

use super::{KindLanes, LaneDueState, LaneScheduler};

/// Lanes for one claim.
pub(crate) struct LaneSelection {
    pub(crate) lanes: Vec<LaneClaimRequest>,
    /// Some kinds were skipped because they may start no more jobs now.
    pub(crate) has_skipped_kinds: bool,
    /// Some of the skipped kinds have due jobs.
    pub(crate) has_skipped_due_jobs: bool,
}

/// Puts the kinds first that hold the fewest slots for their weights. The store shares a claim in rounds of
/// `weight` jobs, so this order decides within a round.
pub(crate) fn sort_by_held_slots(lanes: &mut [LaneClaimRequest], held: &HeldSlots) {
    lanes.sort_by_cached_key(|claim| {
        let millionths = u64::from(held.of_kind(&claim.lane.kind)) * 1_000_000;
        millionths / u64::from(claim.weight)
    });
}

impl LaneScheduler {
    /// Picks up to `max_lanes` lanes for a claim, round-robin by kind, so that a kind with a
    /// thousand queues can't crowd out a kind with one. `max_jobs` returns how many jobs of a kind
    /// may start now, or `None` if there is no limit.
    pub(crate) fn select_lanes(
        &mut self,
        max_lanes: usize,
        max_jobs: impl Fn(&Name) -> Option<u32>,
    ) -> LaneSelection {
        let mut selection = LaneSelection {
            lanes: Vec::new(),
            has_skipped_kinds: false,
            has_skipped_due_jobs: false,
        };

        let mut candidates = Vec::new();
        for name in self.claimable_kinds() {
            let kind_max = max_jobs(name);
            if kind_max == Some(0) {
                selection.has_skipped_kinds = true;
                selection.has_skipped_due_jobs |= !self.kinds[name].due.is_empty();
            } else {
                candidates.push((name.clone(), kind_max));
            }
        }
        if candidates.is_empty() {
            return selection;
        }

        let step = if candidates.len() > max_lanes {
            max_lanes
        } else {
            1
        };
        self.rotation = (self.rotation + step) % candidates.len();
        candidates.rotate_left(self.rotation);
        if self.has_weights() {
            candidates.sort_by(|(a, _), (b, _)| {
                self.kinds[a]
                    .weighted_claims
                    .total_cmp(&self.kinds[b].weighted_claims)
            });
        }

        // Each round takes one lane of each kind, and drops the kinds that have none left.
        while !candidates.is_empty() && selection.lanes.len() < max_lanes {
            candidates.retain(|(name, kind_max)| {
                if selection.lanes.len() >= max_lanes {
                    return false;
                }
                let Some(claim) = self.take_next_lane(name, *kind_max) else {
                    return false;
                };
                selection.lanes.push(claim);
                true
            });
        }
        selection
    }

    /// Builds the claim for the kind's next due or unchecked lane, and marks it as being claimed.
    fn take_next_lane(&mut self, name: &Name, kind_max: Option<u32>) -> Option<LaneClaimRequest> {
        let kind = self.kinds.get_mut(name)?;
        let queue = kind.take_next_queue()?;

        Some(LaneClaimRequest {
            lane: Lane {
                queue,
                kind: name.clone(),
            },
            max_attempts: kind.settings.max_attempts,
            weight: kind.settings.weight,
            kind_max,
            attempts_cap: kind.settings.attempts_cap,
            fleet: kind.settings.fleet,
        })
    }

    /// The kinds that have due jobs or unchecked lanes.
    pub(crate) fn claimable_kinds(&self) -> impl Iterator<Item = &Name> {
        self.kinds
            .iter()
            .filter(|(_, kind)| !kind.due.is_empty() || !kind.unchecked.is_empty())
            .map(|(name, _)| name)
    }

    /// Counts the claimed jobs against their kinds, so that weights also hold across many small claims.
    pub(crate) fn count_claimed_jobs(&mut self, claims: &[LaneClaimRequest], jobs: &[ClaimedJob]) {
        if jobs.is_empty() || !self.has_weights() {
            return;
        }

        let mut jobs_by_kind: BTreeMap<&Name, u32> = BTreeMap::new();
        for job in jobs {
            *jobs_by_kind.entry(&job.job.kind).or_default() += 1;
        }
        for (name, count) in &jobs_by_kind {
            if let Some(kind) = self.kinds.get_mut(*name) {
                kind.weighted_claims += f64::from(*count) / f64::from(kind.settings.weight);
            }
        }

        self.advance_idle_kinds(claims, &jobs_by_kind);
    }

    /// Raises idle kinds to the level of the least served busy kind, so that they save up no
    /// credit. A kind is idle if it has nothing due, or if it delivered nothing although a later
    /// lane of the claim did.
    fn advance_idle_kinds(
        &mut self,
        claims: &[LaneClaimRequest],
        jobs_by_kind: &BTreeMap<&Name, u32>,
    ) {
        let min_claims = jobs_by_kind
            .keys()
            .filter_map(|name| self.kinds.get(*name))
            .map(|kind| kind.weighted_claims)
            .min_by(f64::total_cmp)
            .unwrap_or(0.0);

        let last_with_jobs = claims
            .iter()
            .rposition(|claim| jobs_by_kind.contains_key(&claim.lane.kind))
            .unwrap_or(0);
        let (passed, unreached) = claims.split_at(last_with_jobs);
        let passed: BTreeSet<&Name> = passed.iter().map(|claim| &claim.lane.kind).collect();
        let unreached: BTreeSet<&Name> = unreached.iter().map(|claim| &claim.lane.kind).collect();

        for (name, kind) in &mut self.kinds {
            if jobs_by_kind.contains_key(name) {
                continue;
            }

            let is_idle =
                passed.contains(name) || (kind.due.is_empty() && !unreached.contains(name));
            if is_idle {
                kind.weighted_claims = kind.weighted_claims.max(min_claims);
            }
        }
    }

    fn has_weights(&self) -> bool {
        self.kinds.values().any(|kind| kind.settings.weight > 1)
    }
}

impl KindLanes {
    /// Returns the queue whose turn it is, and marks its lane as being claimed.
    fn take_next_queue(&mut self) -> Option<Name> {
        let mut indexes = [
            (&mut self.due, LaneDueState::Due),
            (&mut self.unchecked, LaneDueState::Unchecked),
        ];
        if self.prefers_unchecked {
            indexes.reverse();
        }
        self.prefers_unchecked = !self.prefers_unchecked;

        for (queues, valid_state) in indexes {
            while let Some(queue) = queues.pop_front() {
                if let Some(state) = self.lanes.get_mut(&queue)
                    && *state == valid_state
                {
                    *state = LaneDueState::Claiming(None);
                    return Some(queue);
                }
            }
        }
        None
    }
}
