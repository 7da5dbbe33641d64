//! This runner's view of the lanes that it serves: when the first job of each is due, and which
//! lane to claim from next.
//!
//! A claim reports on the lanes that it checked, and signals report changes. Heartbeats check a few
//! lanes at a time for lost signals. So lanes without due jobs cost nothing, however many there are.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use hourhand_core::names::Name;
use hourhand_handlers::{Handler, HandlersSnapshot};
use hourhand_store::{
    CLAIM_LANES_MAX, ClaimedJob, FleetLimits, Lane, LaneClaimRequest, LaneNextDue,
};

use self::fairness::KindTurns;
use super::claim_stagger::ClaimStagger;
use super::earliest;

mod backlogs;
pub(crate) mod fairness;
mod quotas;
#[cfg(test)]
mod tests;

/// The lanes that are served here. Times are milliseconds on the store's clock.
#[derive(Default)]
pub(crate) struct LaneScheduler {
    kinds: BTreeMap<Name, KindLanes>,
    pub(crate) stagger: ClaimStagger,
    /// The lanes whose first job falls due later, earliest first.
    planned_checks: BTreeSet<PlannedLaneCheck>,
    /// Lanes in which suspects wait while this runner has one in flight.
    lanes_with_suspects: BTreeSet<Lane>,
    /// Counts up whenever a kind is offered to a claim or delivers to one: see [`KindTurns`].
    turn: u64,
    /// Whether some kind has a weight above 1.
    has_weights: bool,
    pub(crate) all_lanes: Vec<Lane>,
    /// The index in [`Self::all_lanes`] at which the next heartbeat continues its check.
    heartbeat_cursor: usize,
}

/// When to claim from a lane. Ordered by time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PlannedLaneCheck {
    check_ms: u64,
    kind: Name,
    queue: Name,
}

/// The lanes of one kind, by queue.
struct KindLanes {
    settings: KindClaimSettings,
    lanes: HashMap<Name, LaneDueState>,
    /// The queues with due jobs, in round-robin order. An entry is valid only while the lane's
    /// state is [`LaneDueState::Due`].
    due: VecDeque<Name>,
    /// The same for unchecked lanes.
    unchecked: VecDeque<Name>,
    /// The queues whose lanes rest, the one that has rested longest first.
    resting: VecDeque<Name>,
    /// Alternates between due and unchecked lanes, so that neither starve the others.
    prefers_unchecked: bool,
    /// Claimed jobs divided by the weight, kept close to the other kinds' values. The kind with the
    /// lowest value goes first. It stays 0 unless some kind has a weight above 1.
    weighted_claims: f64,
    turns: KindTurns,
}

/// The settings of a kind's handler that claims need.
#[derive(Debug, Clone, Copy)]
struct KindClaimSettings {
    max_attempts: u32,
    attempts_cap: Option<u32>,
    weight: u32,
    fleet: Option<FleetLimits>,
}

/// The state of a lane, as far as this runner knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LaneDueState {
    /// Unknown: a claim must check the lane.
    Unchecked,
    /// Jobs are due.
    Due,
    /// It has a backlog of short jobs, and waits for its turn: see [`backlogs`].
    Resting,
    /// The first job is due at `due_ms`, and this runner checks at `check_ms`: see [`ClaimStagger`].
    Later { due_ms: u64, check_ms: u64 },
    /// No job waits there.
    Empty,
    /// A claim on the lane is in progress. Holds the earliest due time signalled meanwhile.
    Claiming(Option<u64>),
    /// The store refuses outcomes of its jobs: no more of them start.
    Blocked,
}

impl LaneScheduler {
    /// Merges the store's list of lanes. Marks new lanes as unchecked, or with `recheck_all` every
    /// lane. A lane known only from a signal stays, because it may be newer than the list.
    pub(crate) fn merge_lane_list(
        &mut self,
        listed: impl IntoIterator<Item = Lane>,
        snapshot: &HandlersSnapshot,
        serves: impl Fn(&Lane) -> bool,
        recheck_all: bool,
    ) {
        let settings_for = |kind: &Name| {
            snapshot
                .handler(kind)
                .map(|handler| KindClaimSettings::from_handler(handler))
        };
        let default_lanes = snapshot.kinds.keys().map(|kind| Lane {
            queue: kind.clone(),
            kind: kind.clone(),
        });

        let served_lanes = listed.into_iter().chain(default_lanes).filter(serves);
        self.rebuild(served_lanes, settings_for, recheck_all);
    }

    /// Rebuilds all indexes from the listed lanes and the known lanes that may have jobs. Drops the
    /// kinds that have no settings.
    fn rebuild(
        &mut self,
        listed: impl Iterator<Item = Lane>,
        settings_for: impl Fn(&Name) -> Option<KindClaimSettings>,
        recheck_all: bool,
    ) {
        let mut old_kinds = std::mem::take(&mut self.kinds);
        let queues_by_kind = queues_to_keep(listed, &old_kinds);

        self.planned_checks = BTreeSet::new();
        self.all_lanes = Vec::new();
        self.heartbeat_cursor = 0;

        for (name, queues) in queues_by_kind {
            let Some(settings) = settings_for(&name) else {
                continue;
            };
            let mut kind = KindLanes::new(settings);
            let mut old_states = HashMap::new();
            let mut recheck = recheck_all;

            if let Some(old) = old_kinds.remove(&name) {
                // Under new limits, jobs may start earlier. Only a claim sends limits to the store.
                recheck |= old.settings.fleet != settings.fleet;
                kind.weighted_claims = old.weighted_claims;
                kind.turns = old.turns;
                kind.turns.retain_queues(&queues);
                old_states = old.lanes;
            }

            for queue in queues {
                let state = match old_states.get(&queue) {
                    // As if a job were signalled, so that another claim follows this one.
                    Some(LaneDueState::Claiming(_)) if recheck => LaneDueState::Claiming(Some(0)),
                    // A claim checks a due lane anyway.
                    Some(LaneDueState::Due | LaneDueState::Resting) => LaneDueState::Due,
                    Some(state) if !recheck => *state,
                    _ => LaneDueState::Unchecked,
                };
                let lane = Lane {
                    queue: queue.clone(),
                    kind: name.clone(),
                };

                kind.index_lane(&lane, state, &mut self.planned_checks);
                kind.lanes.insert(queue, state);
                self.all_lanes.push(lane);
            }

            kind.turns.sort_queues(kind.due.make_contiguous());
            self.kinds.insert(name, kind);
        }

        self.has_weights = self.kinds.values().any(|kind| kind.settings.weight > 1);
        if !self.has_weights {
            for kind in self.kinds.values_mut() {
                kind.weighted_claims = 0.0;
            }
        }
    }

    /// Handles a signal that the lane's first job of some priority is due at `due_ms`. Returns
    /// false if the kind is not known yet.
    pub(crate) fn on_due_signal(&mut self, lane: &Lane, due_ms: u64) -> bool {
        let Some(kind) = self.kinds.get_mut(&lane.kind) else {
            return false;
        };
        if !kind.lanes.contains_key(&lane.queue) {
            self.all_lanes.push(lane.clone());
        }

        let state = kind
            .lanes
            .entry(lane.queue.clone())
            .or_insert(LaneDueState::Empty);
        let check_ms = due_ms + self.stagger.delay_ms(lane, due_ms);
        match state {
            LaneDueState::Due | LaneDueState::Blocked => {}
            LaneDueState::Claiming(signalled_ms) => {
                *signalled_ms = earliest(*signalled_ms, Some(due_ms))
            }
            // The earlier job may already have been claimed.
            LaneDueState::Later {
                due_ms: old_due_ms,
                check_ms: old_check_ms,
            } if *old_due_ms <= due_ms => {
                let state = LaneDueState::Later {
                    due_ms: *old_due_ms,
                    check_ms: check_ms.min(*old_check_ms),
                };
                self.set_state(lane, state);
            }
            LaneDueState::Later { .. } | LaneDueState::Empty => {
                self.set_state(lane, LaneDueState::Later { due_ms, check_ms })
            }
            // Jobs of another priority may be due: a claim will show it.
            LaneDueState::Unchecked | LaneDueState::Resting => {
                self.set_state(lane, LaneDueState::Due)
            }
        }
        true
    }

    /// Changes the state of a known lane, and updates the indexes.
    fn set_state(&mut self, lane: &Lane, new_state: LaneDueState) {
        let Some(kind) = self.kinds.get_mut(&lane.kind) else {
            return;
        };
        let Some(state) = kind.lanes.get_mut(&lane.queue) else {
            return;
        };

        let old_state = std::mem::replace(state, new_state);
        if old_state == new_state {
            return;
        }

        if let LaneDueState::Later { check_ms, .. } = old_state {
            self.planned_checks
                .remove(&PlannedLaneCheck::new(lane, check_ms));
        }
        if old_state == LaneDueState::Resting
            && let Some(index) = kind.resting.iter().position(|queue| *queue == lane.queue)
        {
            kind.resting.remove(index);
        }
        if matches!(new_state, LaneDueState::Later { .. } | LaneDueState::Empty) {
            kind.turns.short_jobs_in_a_row.remove(&lane.queue);
        }
        kind.index_lane(lane, new_state, &mut self.planned_checks);
    }

    /// Blocks claims from this lane until [`Self::unblock`]. Returns whether it is newly blocked.
    pub(crate) fn block(&mut self, lane: &Lane) -> bool {
        let is_new = self
            .state(lane)
            .is_some_and(|state| state != LaneDueState::Blocked);
        if is_new {
            self.set_state(lane, LaneDueState::Blocked);
        }
        is_new
    }

    /// Marks a blocked lane as unchecked, so that claims resume.
    pub(crate) fn unblock(&mut self, lane: &Lane) {
        if self.state(lane) == Some(LaneDueState::Blocked) {
            self.set_state(lane, LaneDueState::Unchecked);
        }
    }

    /// Handles the store's signal after another runner's claim. `next_ms` is when the lane's first
    /// remaining job is due, if there is one.
    pub(crate) fn on_head_signal(&mut self, lane: &Lane, next_ms: Option<u64>) {
        let state = self.state(lane);
        if state == Some(LaneDueState::Due)
            && let Some(kind) = self.kinds.get_mut(&lane.kind)
        {
            kind.due.retain(|queue| *queue != lane.queue);
        }

        if matches!(
            state,
            Some(LaneDueState::Later { .. } | LaneDueState::Due | LaneDueState::Resting)
        ) {
            let new_state = match next_ms {
                Some(due_ms) => self.state_for_later_job(lane, due_ms),
                None => LaneDueState::Empty,
            };
            self.set_state(lane, new_state);
        }
    }

    fn state_for_later_job(&self, lane: &Lane, due_ms: u64) -> LaneDueState {
        LaneDueState::Later {
            due_ms,
            check_ms: due_ms + self.stagger.delay_ms(lane, due_ms),
        }
    }

    /// Marks as due the lanes whose check is planned by `horizon_ms`. With `allows_suspect`, also
    /// marks those in which suspects wait.
    pub(crate) fn mark_due_lanes(&mut self, horizon_ms: u64, allows_suspect: bool) {
        while self
            .next_check_ms()
            .is_some_and(|check_ms| check_ms <= horizon_ms)
            && let Some(PlannedLaneCheck { kind, queue, .. }) = self.planned_checks.pop_first()
        {
            self.set_state(&Lane { queue, kind }, LaneDueState::Due);
        }

        if allows_suspect {
            for lane in std::mem::take(&mut self.lanes_with_suspects) {
                self.set_state(&lane, LaneDueState::Due);
            }
        }
    }

    fn state(&self, lane: &Lane) -> Option<LaneDueState> {
        self.kinds.get(&lane.kind)?.lanes.get(&lane.queue).copied()
    }

    /// Whether jobs are due.
    pub(crate) fn has_due(&self) -> bool {
        self.kinds.values().any(KindLanes::has_due)
    }

    /// Whether suspects wait until the one in flight has ended.
    pub(crate) fn has_suspects(&self) -> bool {
        !self.lanes_with_suspects.is_empty()
    }

    /// When to check for the next job that is not due yet.
    pub(crate) fn next_check_ms(&self) -> Option<u64> {
        self.planned_checks.first().map(|check| check.check_ms)
    }

    /// Whether all lanes are checked, and no job is known to wait in them.
    pub(crate) fn are_empty(&self) -> bool {
        let has_none = |kind: &KindLanes| !kind.has_due() && kind.unchecked.is_empty();
        self.planned_checks.is_empty()
            && self.lanes_with_suspects.is_empty()
            && self.kinds.values().all(has_none)
    }

    /// Updates the lanes of a claim from its reply. Unless `allows_suspect` is set, waiting
    /// suspects can't be claimed now.
    pub(crate) fn on_claim_reply(
        &mut self,
        claims: &[LaneClaimRequest],
        heads: &[LaneNextDue],
        jobs: &[ClaimedJob],
        horizon_ms: u64,
        allows_suspect: bool,
    ) {
        let turn_before_claim = self.turn;
        let reached_count = self.record_deliveries(claims, jobs);

        // Resting lanes take equal turns, which would distort the weights.
        let has_weighted_backlog = self.has_weights
            && claims.iter().zip(heads).any(|(claim, head)| {
                self.weight_of(&claim.lane.kind) > 1
                    && head.due_ms.is_some_and(|ms| ms <= horizon_ms)
            });

        for (LaneClaimRequest { lane, .. }, head) in claims.iter().zip(heads) {
            let Some(LaneDueState::Claiming(signalled_ms)) = self.state(lane) else {
                continue;
            };

            let mut next_due_ms = earliest(head.due_ms, signalled_ms);
            if allows_suspect {
                next_due_ms = earliest(next_due_ms, head.suspect_ms);
            } else if head.suspect_ms.is_some() {
                self.lanes_with_suspects.insert(lane.clone());
            }

            let state = match next_due_ms {
                None => LaneDueState::Empty,
                Some(due_ms) if due_ms <= horizon_ms => {
                    let may_rest = signalled_ms.is_none() && !has_weighted_backlog;
                    if may_rest && self.may_rest(lane, head, turn_before_claim) {
                        LaneDueState::Resting
                    } else {
                        LaneDueState::Due
                    }
                }
                Some(due_ms) => self.state_for_later_job(lane, due_ms),
            };
            self.set_state(lane, state);
        }

        self.retry_unreached_queues_first(&claims[reached_count..]);
    }

    /// Marks the lanes of a claim as unchecked, because the claim failed or was not sent.
    pub(crate) fn on_claim_failed(&mut self, claims: &[LaneClaimRequest]) {
        for LaneClaimRequest { lane, .. } in claims {
            self.set_state(lane, LaneDueState::Unchecked);
        }
    }

    /// The next lanes for a heartbeat to check, round-robin among those with no known due jobs.
    pub(crate) fn next_lanes_for_heartbeat(&mut self) -> Vec<Lane> {
        if self.heartbeat_cursor >= self.all_lanes.len() {
            self.heartbeat_cursor = 0;
        }

        let mut lanes = Vec::new();
        while lanes.len() < CLAIM_LANES_MAX
            && let Some(lane) = self.all_lanes.get(self.heartbeat_cursor)
        {
            self.heartbeat_cursor += 1;
            let is_quiet = matches!(
                self.state(lane),
                Some(LaneDueState::Later { .. } | LaneDueState::Empty)
            );
            if is_quiet && !self.lanes_with_suspects.contains(lane) {
                lanes.push(lane.clone());
            }
        }
        lanes
    }

    /// Handles a heartbeat's finding that the first job of these lanes is due at `next_ms`. If that
    /// is earlier than expected, marks the lanes as unchecked.
    pub(crate) fn on_heartbeat_reply(&mut self, lanes: &[Lane], next_ms: u64) {
        // A lane that was claimed from or signalled since the heartbeat has newer information.
        let expected_due_ms = |lane: &Lane| match self.state(lane) {
            Some(LaneDueState::Later { due_ms, .. }) => due_ms,
            Some(
                LaneDueState::Unchecked
                | LaneDueState::Due
                | LaneDueState::Resting
                | LaneDueState::Claiming(_)
                | LaneDueState::Blocked,
            ) => 0,
            Some(LaneDueState::Empty) | None => u64::MAX,
        };
        let expected_ms = lanes.iter().map(expected_due_ms).min();

        let was_signal_lost = expected_ms.is_some_and(|expected_ms| next_ms < expected_ms);
        if was_signal_lost {
            for lane in lanes {
                self.set_state(lane, LaneDueState::Unchecked);
            }
        }
    }
}

impl KindLanes {
    fn new(settings: KindClaimSettings) -> Self {
        Self {
            settings,
            lanes: HashMap::new(),
            due: VecDeque::new(),
            unchecked: VecDeque::new(),
            resting: VecDeque::new(),
            prefers_unchecked: false,
            weighted_claims: 0.0,
            turns: KindTurns::default(),
        }
    }

    fn has_due(&self) -> bool {
        !self.due.is_empty() || !self.resting.is_empty()
    }

    /// Adds a lane of this kind to the index for its new state, if that state has one.
    fn index_lane(
        &mut self,
        lane: &Lane,
        state: LaneDueState,
        checks: &mut BTreeSet<PlannedLaneCheck>,
    ) {
        match state {
            LaneDueState::Due => self.due.push_back(lane.queue.clone()),
            LaneDueState::Resting => self.resting.push_back(lane.queue.clone()),
            LaneDueState::Unchecked => self.unchecked.push_back(lane.queue.clone()),
            LaneDueState::Later { check_ms, .. } => {
                checks.insert(PlannedLaneCheck::new(lane, check_ms));
            }
            LaneDueState::Empty | LaneDueState::Claiming(_) | LaneDueState::Blocked => {}
        }
    }
}

impl PlannedLaneCheck {
    fn new(lane: &Lane, check_ms: u64) -> Self {
        Self {
            check_ms,
            kind: lane.kind.clone(),
            queue: lane.queue.clone(),
        }
    }
}

impl KindClaimSettings {
    fn from_handler(handler: &Handler) -> Self {
        Self {
            max_attempts: handler.max_attempts,
            attempts_cap: handler.attempts_cap,
            weight: handler.weight,
            fleet: handler.fleet.claim_limits(),
        }
    }
}

/// The queues of each kind that are listed, or that may still have jobs.
fn queues_to_keep(
    listed: impl Iterator<Item = Lane>,
    old_kinds: &BTreeMap<Name, KindLanes>,
) -> BTreeMap<Name, BTreeSet<Name>> {
    let mut queues_by_kind: BTreeMap<Name, BTreeSet<Name>> = BTreeMap::new();
    for lane in listed {
        queues_by_kind
            .entry(lane.kind)
            .or_default()
            .insert(lane.queue);
    }

    for (name, kind) in old_kinds {
        let queues = queues_by_kind.entry(name.clone()).or_default();
        for (queue, state) in &kind.lanes {
            if *state != LaneDueState::Empty {
                queues.insert(queue.clone());
            }
        }
    }
    queues_by_kind
}
