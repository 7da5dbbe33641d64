//! Claims backlogs of short jobs deeply: many jobs from each of a few lanes.
//!
//! In a store's call, each lane costs as much as several jobs. So a lane *rests* once it has delivered [`DEPTH`] short jobs in
//! a row and still has more. Each claim *wakes* only as many resting lanes as it takes to fill it, in turns. All other lanes
//! are named as usual, so one that has just become due gets into the next claim.
//!
//! A claim can't see a job of another priority in a lane that it doesn't name. So only a lane without such jobs rests, and a
//! signal wakes it.

use hourhand_core::names::Name;
use hourhand_store::{CLAIM_LANES_MAX, ClaimedJob, Lane, LaneNextDue};

use super::{LaneDueState, LaneScheduler};
use crate::shared::held_slots::HeldSlots;

/// About how many jobs a claim takes from a lane that it has woken.
pub(super) const DEPTH: usize = 16;

/// The kinds that a claim has woken.
#[derive(Default)]
pub(crate) struct WokenKinds {
    pub(super) names: Vec<Name>,
    /// How many kinds with resting lanes there are for each of them. It gets the shares of all these.
    pub(super) stands_for: u32,
}

impl LaneScheduler {
    /// Counts the jobs of a claim towards the rest of their lanes. Call it before [`Self::on_claim_reply`].
    pub(crate) fn count_short_jobs(
        &mut self,
        jobs: &[ClaimedJob],
        is_short: impl Fn(&Name) -> bool,
    ) {
        for jobs_of_lane in jobs.chunk_by(|job, next| job.lane == next.lane) {
            let job = &jobs_of_lane[0].job;
            let Some(kind) = self.kinds.get_mut(&job.kind) else {
                continue;
            };

            let in_a_row = &mut kind.turns.short_jobs_in_a_row;
            if is_short(&job.kind) {
                *in_a_row.entry(job.queue.clone()).or_default() += jobs_of_lane.len();
            } else {
                in_a_row.clear();
            }
        }
    }

    /// Whether a lane rests that a claim has left with due jobs.
    pub(super) fn may_rest(&self, lane: &Lane, head: &LaneNextDue) -> bool {
        let Some(kind) = self.kinds.get(&lane.kind) else {
            return false;
        };
        let in_a_row = kind.turns.short_jobs_in_a_row.get(&lane.queue);

        // Resting kinds take equal turns.
        kind.settings.weight == 1
            && in_a_row.is_some_and(|jobs| *jobs >= DEPTH)
            && !head.may_have_other_priorities
            && head.suspect_ms.is_none()
    }

    /// Wakes enough lanes to fill `free_slots`: first those of the kinds that hold the fewest slots, and then those that have
    /// rested longest. `max_jobs` is that of [`Self::select_lanes`].
    pub(crate) fn wake_backlogs(
        &mut self,
        free_slots: usize,
        held: &HeldSlots,
        max_jobs: impl Fn(&Name) -> Option<u32>,
    ) -> WokenKinds {
        let with_resting = self
            .kinds
            .iter()
            .filter(|(_, kind)| !kind.resting.is_empty());
        let mut in_turn: Vec<_> = with_resting
            .map(|(name, kind)| (held.of_kind(name), kind.turns.woken, name.clone()))
            .collect();
        in_turn.sort_unstable_by_key(|(slots, woken, _)| (*slots, *woken));

        // One lane of each kind. That of a kind that may start no job adds nothing, and the selection skips it.
        let mut slots_left = free_slots;
        let mut woken = Vec::new();
        for (_, _, name) in &in_turn {
            if slots_left == 0 || woken.len() == CLAIM_LANES_MAX / 2 {
                break;
            }

            let room = max_jobs(name).map_or(usize::MAX, |max| max as usize);
            self.wake_next_lane(name, held);
            if room > 0 {
                slots_left = slots_left.saturating_sub(room.min(DEPTH));
                woken.push((name.clone(), room.saturating_sub(DEPTH)));
            }
        }
        let names: Vec<Name> = woken.iter().map(|(name, _)| name.clone()).collect();

        // Further lanes of those kinds, round by round.
        while slots_left > 0 && !woken.is_empty() {
            woken.retain_mut(|(name, room)| {
                let is_woken = slots_left > 0 && *room > 0 && self.wake_next_lane(name, held);
                if is_woken {
                    slots_left = slots_left.saturating_sub(DEPTH.min(*room));
                    *room = room.saturating_sub(DEPTH);
                }
                is_woken
            });
        }

        let still_resting = |(_, _, name): &&(u32, u64, Name)| {
            !self.kinds[name].resting.is_empty() && !names.contains(name)
        };
        let represented = names.len() + in_turn.iter().filter(still_resting).count();
        WokenKinds {
            stands_for: represented.div_ceil(names.len().max(1)) as u32,
            names,
        }
    }

    /// Wakes the lane of a kind that holds the fewest slots, among those that have rested longest. False if none rests.
    fn wake_next_lane(&mut self, name: &Name, held: &HeldSlots) -> bool {
        let Some(kind) = self.kinds.get_mut(name) else {
            return false;
        };
        let lanes = kind.resting.iter().take(CLAIM_LANES_MAX).map(|queue| Lane {
            queue: queue.clone(),
            kind: name.clone(),
        });
        let Some(lane) = lanes.min_by_key(|lane| held.of_lane(lane)) else {
            return false;
        };

        self.turn += 1;
        kind.turns.woken = self.turn;
        self.set_state(&lane, LaneDueState::Due);
        true
    }
}
