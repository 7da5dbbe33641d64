//! Claims backlogs of short jobs deeply: many jobs from each of a few lanes.
//!
//! In a store's call, each lane costs as much as several jobs. So a lane *rests* once it has delivered [`JOBS_PER_TURN`] short
//! jobs in a row and still has more: claims don't name it. Each claim *wakes* only as many resting lanes as it takes to fill
//! it, in turns. All other lanes are named as usual, so one that has just become due gets into the next claim.
//!
//! A store can't apply priorities to a lane that the claim doesn't name. So only a lane whose jobs are all normal rests, a
//! signal wakes it, and no job of low priority is claimed while a lane rests.

use hourhand_core::job::Priority;
use hourhand_core::names::Name;
use hourhand_store::{CLAIM_LANES_MAX, ClaimedJob, Lane, LaneNextDue};

use super::{LaneDueState, LaneScheduler};
use crate::shared::held_slots::HeldSlots;

/// About how many jobs a claim takes from a lane that it has woken.
pub(super) const JOBS_PER_TURN: usize = 16;
/// The other half of a claim's lanes is for those that don't rest.
const WOKEN_KINDS_MAX: usize = CLAIM_LANES_MAX / 2;

/// The kinds that a claim has woken.
#[derive(Default)]
pub(crate) struct WokenKinds {
    pub(super) names: Vec<Name>,
    /// They also take the shares of the kinds that go on resting. With 4 of 300 woken, each gets 75 shares.
    pub(super) share_multiplier: u32,
}

/// A woken kind, and how many more of its jobs may start.
struct KindWithRoom {
    name: Name,
    room: usize,
}

impl KindWithRoom {
    /// Returns the number of jobs in the kind's next turn.
    fn take_turn(&mut self) -> usize {
        let jobs = self.room.min(JOBS_PER_TURN);
        self.room -= jobs;
        jobs
    }
}

/// Held slots count only in whole turns. Otherwise one long job would keep its lane behind all that hold none.
fn held_turns(slots: u32) -> usize {
    slots as usize / JOBS_PER_TURN
}

impl LaneScheduler {
    /// Counts the jobs of a claim, to find backlogs of short jobs. Call it before [`Self::on_claim_reply`].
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

    /// Whether a lane that still has due jobs may skip the next claims. `turn_before_claim` is the scheduler's turn before it
    /// recorded this claim's jobs: a lane that got none has not had its turn.
    pub(super) fn may_rest(&self, lane: &Lane, head: &LaneNextDue, turn_before_claim: u64) -> bool {
        let Some(kind) = self.kinds.get(&lane.kind) else {
            return false;
        };
        let in_a_row = kind.turns.short_jobs_in_a_row.get(&lane.queue);
        let delivered = kind.turns.delivered_by_queue.get(&lane.queue);

        in_a_row.is_some_and(|jobs| *jobs >= JOBS_PER_TURN)
            && delivered.is_some_and(|turn| *turn > turn_before_claim)
            && !head.may_have_other_priorities
            && head.suspect_ms.is_none()
    }

    /// The lowest priority that the next claim may take. Call it after [`Self::wake_backlogs`].
    pub(crate) fn lowest_claimable_priority(&self) -> Priority {
        if self.kinds.values().any(|kind| !kind.resting.is_empty()) {
            Priority::Normal
        } else {
            Priority::Low
        }
    }

    /// Wakes enough lanes to fill `free_slots`. `max_jobs` is that of [`Self::select_lanes`].
    pub(crate) fn wake_backlogs(
        &mut self,
        free_slots: usize,
        held: &HeldSlots,
        max_jobs: impl Fn(&Name) -> Option<u32>,
    ) -> WokenKinds {
        let resting_kinds = self.resting_kinds_in_turn(held);
        let mut slots_left = free_slots;
        let mut woken = Vec::new();
        let mut blocked_count = 0;

        for name in &resting_kinds {
            if slots_left == 0 || woken.len() == WOKEN_KINDS_MAX {
                break;
            }

            let room = max_jobs(name).map_or(usize::MAX, |max| max as usize);
            if room == 0 {
                // Its lanes must not hold back low jobs, and the selection reports why they wait.
                while self.wake_next_lane(name, held) {}
                blocked_count += 1;
            } else {
                let mut kind = KindWithRoom {
                    name: name.clone(),
                    room,
                };
                self.wake_next_lane(name, held);
                slots_left = slots_left.saturating_sub(kind.take_turn());
                woken.push(kind);
            }
        }

        let names = Vec::from_iter(woken.iter().map(|kind| kind.name.clone()));
        self.wake_further_lanes(woken, slots_left, held);

        let share_multiplier = (resting_kinds.len() - blocked_count).div_ceil(names.len().max(1));
        WokenKinds {
            names,
            share_multiplier: share_multiplier as u32,
        }
    }

    /// First the kinds that hold the fewest slots, and among them those that were woken least recently.
    fn resting_kinds_in_turn(&self, held: &HeldSlots) -> Vec<Name> {
        let mut kinds = Vec::from_iter(
            self.kinds
                .iter()
                .filter(|(_, kind)| !kind.resting.is_empty()),
        );
        kinds.sort_by_cached_key(|(name, kind)| (held_turns(held.of_kind(name)), kind.turns.woken));
        kinds.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// Each round wakes another lane of each kind that has one, and has room for it.
    fn wake_further_lanes(
        &mut self,
        mut kinds: Vec<KindWithRoom>,
        mut slots_left: usize,
        held: &HeldSlots,
    ) {
        while slots_left > 0 && !kinds.is_empty() {
            kinds.retain_mut(|kind| {
                let is_woken =
                    slots_left > 0 && kind.room > 0 && self.wake_next_lane(&kind.name, held);
                if is_woken {
                    slots_left = slots_left.saturating_sub(kind.take_turn());
                }
                is_woken
            });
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
        let Some(lane) = lanes.min_by_key(|lane| held_turns(held.of_lane(lane))) else {
            return false;
        };

        self.turn += 1;
        kind.turns.woken = self.turn;
        self.set_state(&lane, LaneDueState::Due);
        true
    }
}
