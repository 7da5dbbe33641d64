//! Picks the lanes for a claim fairly: kinds take turns by their weights, and the queues of each
//! kind take turns too. These turns decide among those that hold equally many slots.
//!
//! There may be more lanes than a claim can name, and fewer free slots than it has lanes. So two
//! orders apply, to kinds and to the queues of a kind:
//!
//! - A claim names those that were least recently *offered*, so that the store soon sees a job of
//!   a high priority in any lane. If a claim has room for only one queue of a kind, that queue
//!   stays until the kind has had its turn.
//! - It lists first those that have *delivered* the fewest jobs for their weights, and then those that
//!   have done so least recently. So small claims starve none.
//!
//! If kinds have weights, a few places of each claim go to the *least served* kinds: those that have
//! delivered the fewest jobs for their weights. Otherwise a kind with a large weight would be named too rarely.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use hourhand_core::names::Name;
use hourhand_store::{ClaimedJob, Lane, LaneClaimRequest};

use super::{KindLanes, LaneDueState, LaneScheduler};

/// The most by which a kind's `weighted_claims` may differ from that of the least served kind that has just delivered.
/// This limits the credit of an idle kind, and each kind's wait after a run of high-priority jobs.
const LEAD_MAX: f64 = 2.0;

/// If kinds have weights, one in this many places of a claim goes to the least served kinds.
const PLACES_PER_LEAST_SERVED: usize = 8;

/// Lanes for one claim.
pub(crate) struct LaneSelection {
    pub(crate) lanes: Vec<LaneClaimRequest>,
    /// Some kinds were skipped because they may start no more jobs now.
    pub(crate) has_skipped_kinds: bool,
    /// Some of the skipped kinds have due jobs.
    pub(crate) has_skipped_due_jobs: bool,
}

/// When a kind had its last turns, as values of [`LaneScheduler::turn`]. 0 means never.
#[derive(Default)]
pub(super) struct KindTurns {
    /// When a claim last named the kind.
    offered: u64,
    /// When a claim last returned one of its jobs.
    delivered: u64,
    pub(super) delivered_by_queue: HashMap<Name, u64>,
    /// When one of its resting lanes was last woken.
    pub(super) woken: u64,
    /// By queue: how many short jobs it has delivered since it last had none due.
    pub(super) short_jobs_in_a_row: HashMap<Name, usize>,
}

impl KindTurns {
    /// Puts the queues first that have least recently delivered a job.
    pub(super) fn sort_queues(&self, queues: &mut [Name]) {
        queues.sort_by_cached_key(|queue| self.delivered_by_queue.get(queue).copied());
    }

    pub(super) fn retain_queues(&mut self, queues: &BTreeSet<Name>) {
        self.delivered_by_queue
            .retain(|queue, _| queues.contains(queue));
        self.short_jobs_in_a_row
            .retain(|queue, _| queues.contains(queue));
    }
}

/// A kind with the queues that a claim names.
struct SelectedKind<'a> {
    name: &'a Name,
    kind: &'a mut KindLanes,
    kind_max: Option<u32>,
    queues: Vec<Name>,
}

impl SelectedKind<'_> {
    /// Adds the kind's lanes to a claim, in the order of their last deliveries.
    fn append_to(mut self, claims: &mut Vec<LaneClaimRequest>) {
        self.kind.turns.sort_queues(&mut self.queues);

        let settings = self.kind.settings;
        for queue in self.queues {
            claims.push(LaneClaimRequest {
                lane: Lane {
                    queue,
                    kind: self.name.clone(),
                },
                max_attempts: settings.max_attempts,
                quota: 0,
                kind_max: self.kind_max,
                attempts_cap: settings.attempts_cap,
                fleet: settings.fleet,
            });
        }
    }
}

/// Fills a claim that has one queue of each kind. Each round adds another queue of each kind that has one left.
fn add_further_queues(kinds: &mut [SelectedKind<'_>], max_lanes: usize) {
    let mut room = max_lanes - kinds.len();
    let mut unexhausted: VecDeque<_> = kinds.iter_mut().collect();

    while room > 0
        && let Some(selected) = unexhausted.pop_front()
    {
        if let Some(queue) = selected.kind.take_next_queue() {
            selected.queues.push(queue);
            unexhausted.push_back(selected);
            room -= 1;
        }
    }
}

impl LaneScheduler {
    /// Picks up to `max_lanes` lanes for a claim, round-robin by kind, so that a kind with a
    /// thousand queues can't crowd out a kind with one. `max_jobs` returns how many jobs of a kind
    /// may start now, or `None` if there is no limit. It is called only until the claim is full.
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

        let mut candidates: Vec<_> = self
            .kinds
            .iter_mut()
            .filter(|(_, kind)| kind.is_claimable())
            .collect();

        let mut rotation_start = 0;
        if self.has_weights {
            candidates.sort_by(|(_, a), (_, b)| a.compare_turns(b));

            // Kinds that may not start take no place.
            let places = max_lanes / PLACES_PER_LEAST_SERVED;
            let may_start = |index: &usize| max_jobs(candidates[*index].0) != Some(0);
            let least_served = (0..candidates.len()).filter(may_start).take(places);
            rotation_start = least_served.last().map_or(0, |index| index + 1);
        }
        candidates[rotation_start..].sort_by_key(|(_, kind)| kind.turns.offered);

        let mut selected_kinds = Vec::new();
        for (name, kind) in candidates {
            if selected_kinds.len() == max_lanes {
                break;
            }

            let kind_max = max_jobs(name);
            if kind_max == Some(0) {
                selection.has_skipped_kinds = true;
                selection.has_skipped_due_jobs |= !kind.due.is_empty();
            } else if let Some(queue) = kind.take_next_queue() {
                self.turn += 1;
                kind.turns.offered = self.turn;
                selected_kinds.push(SelectedKind {
                    name,
                    kind,
                    kind_max,
                    queues: vec![queue],
                });
            }
        }

        selected_kinds.sort_by(|a, b| a.kind.compare_turns(b.kind));
        add_further_queues(&mut selected_kinds, max_lanes);

        for selected in selected_kinds {
            selected.append_to(&mut selection.lanes);
        }
        selection
    }

    /// Records the turns of the kinds and queues that delivered jobs. Returns how many of its lanes
    /// the claim reached: those up to the last kind that delivered, or all if none did.
    pub(super) fn record_deliveries(
        &mut self,
        claims: &[LaneClaimRequest],
        jobs: &[ClaimedJob],
    ) -> usize {
        let previous_turn = self.turn;
        for jobs_of_lane in jobs.chunk_by(|job, next| job.lane == next.lane) {
            let job = &jobs_of_lane[0].job;
            if let Some(kind) = self.kinds.get_mut(&job.kind) {
                self.turn += 1;
                kind.turns.delivered = self.turn;
                kind.turns
                    .delivered_by_queue
                    .insert(job.queue.clone(), self.turn);
            }
        }

        let last_delivery = claims.iter().rposition(|claim| {
            let kind = self.kinds.get(&claim.lane.kind);
            kind.is_some_and(|kind| kind.turns.delivered > previous_turn)
        });
        last_delivery.map_or(claims.len(), |index| index + 1)
    }

    /// Keeps the first lane of each unreached kind for the next claim. If all of a kind's queues
    /// rotated in claims that don't reach the kind, its turn could always fall to the same queue.
    pub(super) fn retry_unreached_queues_first(&mut self, unreached: &[LaneClaimRequest]) {
        for claims_of_kind in unreached.chunk_by(|one, next| one.lane.kind == next.lane.kind) {
            let lane = &claims_of_kind[0].lane;
            if let Some(kind) = self.kinds.get_mut(&lane.kind)
                && let Some(index) = kind.due.iter().rposition(|queue| *queue == lane.queue)
            {
                kind.due.remove(index);
                kind.due.push_front(lane.queue.clone());
            }
        }
    }

    /// The kinds that have due jobs or unchecked lanes.
    pub(crate) fn claimable_kinds(&self) -> impl Iterator<Item = &Name> {
        self.kinds
            .iter()
            .filter(|(_, kind)| kind.has_due() || !kind.unchecked.is_empty())
            .map(|(name, _)| name)
    }

    /// Counts the claimed jobs against their kinds, so that weights also hold across many small claims.
    pub(crate) fn count_claimed_jobs(&mut self, jobs: &[ClaimedJob]) {
        if jobs.is_empty() || !self.has_weights {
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

        let least_served = jobs_by_kind
            .keys()
            .filter_map(|name| self.kinds.get(*name))
            .map(|kind| kind.weighted_claims)
            .min_by(f64::total_cmp);
        if let Some(level) = least_served {
            self.limit_leads(level);
        }
    }

    fn limit_leads(&mut self, level: f64) {
        let lowest = level - LEAD_MAX;
        let highest = level + LEAD_MAX;

        for kind in self.kinds.values_mut() {
            kind.weighted_claims = kind.weighted_claims.clamp(lowest, highest);
        }
    }
}

impl KindLanes {
    /// Whether it has a lane that the next claim may name.
    fn is_claimable(&self) -> bool {
        !self.due.is_empty() || !self.unchecked.is_empty()
    }

    /// Orders kinds by their weighted claims, and then by their last deliveries.
    fn compare_turns(&self, other: &Self) -> Ordering {
        let by_weight = self.weighted_claims.total_cmp(&other.weighted_claims);
        let by_turn = self.turns.delivered.cmp(&other.turns.delivered);
        by_weight.then(by_turn)
    }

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
