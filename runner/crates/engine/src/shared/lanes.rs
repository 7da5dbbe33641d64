//! This runner's view of the lanes that it serves: when the first job of each is due, and which
//! lane to claim from next.
//!
//! A claim reports on the lanes that it checked, and signals report changes. Heartbeats check a few
//! lanes at a time for lost signals. So lanes without due jobs cost nothing, however many there are.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use hourhand_core::names::Name;
use hourhand_handlers::{Handler, Snapshot};
use hourhand_store::{CLAIM_LANES_MAX, ClaimedJob, FleetLimits, Lane, LaneClaim, LaneHead};

pub(crate) use self::fairness::Window;
use super::earliest;
use super::turns::Turns;

mod fairness;
#[cfg(test)]
mod tests;

/// The lanes that are served here. Times are milliseconds on the store's clock.
#[derive(Default)]
pub(crate) struct Lanes {
    kinds: BTreeMap<Name, Kind>,
    pub(crate) turns: Turns,
    /// The lanes whose first job falls due later, earliest first.
    later: BTreeSet<PlannedLaneCheck>,
    /// Lanes in which suspects wait while this runner has one in flight.
    suspects: BTreeSet<Lane>,
    /// Advances with each claim, so that the kinds take turns at being first.
    turn: usize,
    pub(crate) all: Vec<Lane>,
    /// The index in [`Self::all`] at which the next heartbeat continues its check.
    watched: usize,
}

/// When to claim from a lane. Ordered by time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PlannedLaneCheck {
    check_ms: u64,
    kind: Name,
    queue: Name,
}

/// The lanes of one kind, by queue.
struct Kind {
    terms: Terms,
    lanes: HashMap<Name, Known>,
    /// The queues with due jobs, in round-robin order. An entry is valid only while the lane's
    /// state is [`Known::Due`].
    due: VecDeque<Name>,
    /// The same for unchecked lanes.
    unseen: VecDeque<Name>,
    /// Alternates between due and unchecked lanes, so that neither starve the others.
    unseen_next: bool,
    /// Claimed jobs divided by the weight: the kind with the lowest value goes first. Used only if
    /// some kind has a weight above 1.
    served: f64,
}

/// The settings of a kind's handler that a claim sends to the store.
#[derive(Debug, Clone, Copy)]
struct Terms {
    max_attempts: u32,
    attempts_cap: Option<u32>,
    weight: u32,
    fleet: Option<FleetLimits>,
}

/// The state of a lane, as far as this runner knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Known {
    /// Unknown: a claim must check the lane.
    Unseen,
    /// Jobs are due.
    Due,
    /// The first job is due at `due_ms`, and this runner checks at `check_ms`: see [`Turns`].
    Later { due_ms: u64, check_ms: u64 },
    /// No job waits there.
    Empty,
    /// A claim on the lane is in progress. Holds the earliest due time signalled meanwhile.
    Claiming(Option<u64>),
    /// The store refuses outcomes of its jobs: no more of them start.
    Barred,
}

impl Lanes {
    /// Merges the store's list of lanes. Marks new lanes as unchecked, or with `recheck_all` every
    /// lane. A lane known only from a signal stays, because it may be newer than the list.
    pub(crate) fn learn(
        &mut self,
        listed: impl IntoIterator<Item = Lane>,
        snapshot: &Snapshot,
        serves: impl Fn(&Lane) -> bool,
        recheck_all: bool,
    ) {
        let settings_for = |kind: &Name| snapshot.handler(kind).map(|handler| Terms::of(handler));
        let default_lanes = snapshot.kinds.keys().map(|kind| Lane {
            queue: kind.clone(),
            kind: kind.clone(),
        });

        let served_lanes = listed.into_iter().chain(default_lanes).filter(serves);
        self.renew(served_lanes, settings_for, recheck_all);
    }

    /// Rebuilds all indexes from the listed lanes and the known lanes that may have jobs. Drops the
    /// kinds that have no settings.
    fn renew(
        &mut self,
        listed: impl Iterator<Item = Lane>,
        settings_for: impl Fn(&Name) -> Option<Terms>,
        recheck_all: bool,
    ) {
        let mut old_kinds = std::mem::take(&mut self.kinds);
        let min_claims = old_kinds
            .values()
            .map(|kind| kind.served)
            .min_by(f64::total_cmp)
            .unwrap_or(0.0);
        let queues_by_kind = queues_to_keep(listed, &old_kinds);

        self.later = BTreeSet::new();
        self.all = Vec::new();
        self.watched = 0;

        for (name, queues) in queues_by_kind {
            let Some(settings) = settings_for(&name) else {
                continue;
            };
            let mut kind = Kind::new(settings);
            let mut old_states = HashMap::new();
            let mut recheck = recheck_all;

            if let Some(old) = old_kinds.remove(&name) {
                // Under new limits, jobs may start earlier. Only a claim sends limits to the store.
                recheck |= old.terms.fleet != settings.fleet;
                // A kind keeps its lead over the least served kind. A new kind starts without one.
                kind.served = old.served - min_claims;
                old_states = old.lanes;
            }

            for queue in queues {
                let state = match old_states.get(&queue) {
                    // As if a job were signalled, so that another claim follows this one.
                    Some(Known::Claiming(_)) if recheck => Known::Claiming(Some(0)),
                    Some(state) if !recheck => *state,
                    _ => Known::Unseen,
                };
                let lane = Lane {
                    queue: queue.clone(),
                    kind: name.clone(),
                };

                kind.index_lane(&lane, state, &mut self.later);
                kind.lanes.insert(queue, state);
                self.all.push(lane);
            }
            self.kinds.insert(name, kind);
        }
    }

    /// Handles a signal that the lane's first job of some priority is due at `due_ms`. Returns
    /// false if the kind is not known yet.
    pub(crate) fn signalled(&mut self, lane: &Lane, due_ms: u64) -> bool {
        let Some(kind) = self.kinds.get_mut(&lane.kind) else {
            return false;
        };
        if !kind.lanes.contains_key(&lane.queue) {
            self.all.push(lane.clone());
        }

        let state = kind.lanes.entry(lane.queue.clone()).or_insert(Known::Empty);
        let check_ms = due_ms + self.turns.delay_ms(lane, due_ms);
        match state {
            Known::Due | Known::Barred => {}
            Known::Claiming(signalled_ms) => *signalled_ms = earliest(*signalled_ms, Some(due_ms)),
            // The earlier job may already have been claimed.
            Known::Later {
                due_ms: old_due_ms,
                check_ms: old_check_ms,
            } if *old_due_ms <= due_ms => {
                let state = Known::Later {
                    due_ms: *old_due_ms,
                    check_ms: check_ms.min(*old_check_ms),
                };
                self.put(lane, state);
            }
            Known::Later { .. } | Known::Empty => self.put(lane, Known::Later { due_ms, check_ms }),
            // Jobs of another priority may be due: a claim will show it.
            Known::Unseen => self.put(lane, Known::Due),
        }
        true
    }

    /// Changes the state of a known lane, and updates the indexes.
    fn put(&mut self, lane: &Lane, new_state: Known) {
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

        if let Known::Later { check_ms, .. } = old_state {
            self.later.remove(&PlannedLaneCheck::new(lane, check_ms));
        }
        kind.index_lane(lane, new_state, &mut self.later);
    }

    /// Blocks claims from this lane until [`Self::unbar`]. Returns whether it is newly blocked.
    pub(crate) fn bar(&mut self, lane: &Lane) -> bool {
        let is_new = self.known(lane).is_some_and(|state| state != Known::Barred);
        if is_new {
            self.put(lane, Known::Barred);
        }
        is_new
    }

    /// Marks a blocked lane as unchecked, so that claims resume.
    pub(crate) fn unbar(&mut self, lane: &Lane) {
        if self.known(lane) == Some(Known::Barred) {
            self.put(lane, Known::Unseen);
        }
    }

    /// Handles the store's signal after another runner's claim. `next_ms` is when the lane's first
    /// remaining job is due, if there is one.
    pub(crate) fn told(&mut self, lane: &Lane, next_ms: Option<u64>) {
        let state = self.known(lane);
        if state == Some(Known::Due)
            && let Some(kind) = self.kinds.get_mut(&lane.kind)
        {
            kind.due.retain(|queue| *queue != lane.queue);
        }

        if matches!(state, Some(Known::Later { .. } | Known::Due)) {
            let new_state = match next_ms {
                Some(due_ms) => self.later_at(lane, due_ms),
                None => Known::Empty,
            };
            self.put(lane, new_state);
        }
    }

    fn later_at(&self, lane: &Lane, due_ms: u64) -> Known {
        Known::Later {
            due_ms,
            check_ms: due_ms + self.turns.delay_ms(lane, due_ms),
        }
    }

    /// Marks as due the lanes whose check is planned by `horizon_ms`. With `allows_suspect`, also
    /// marks those in which suspects wait.
    pub(crate) fn ripen(&mut self, horizon_ms: u64, allows_suspect: bool) {
        while self
            .next_ms()
            .is_some_and(|check_ms| check_ms <= horizon_ms)
            && let Some(PlannedLaneCheck { kind, queue, .. }) = self.later.pop_first()
        {
            self.put(&Lane { queue, kind }, Known::Due);
        }

        if allows_suspect {
            for lane in std::mem::take(&mut self.suspects) {
                self.put(&lane, Known::Due);
            }
        }
    }

    fn known(&self, lane: &Lane) -> Option<Known> {
        self.kinds.get(&lane.kind)?.lanes.get(&lane.queue).copied()
    }

    /// Whether jobs are due.
    pub(crate) fn has_due(&self) -> bool {
        self.kinds.values().any(|kind| !kind.due.is_empty())
    }

    /// Whether suspects wait until the one in flight has ended.
    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// When to check for the next job that is not due yet.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.later.first().map(|check| check.check_ms)
    }

    /// Whether all lanes are checked, and no job is known to wait in them.
    pub(crate) fn are_empty(&self) -> bool {
        let has_none = |kind: &Kind| kind.due.is_empty() && kind.unseen.is_empty();
        self.later.is_empty() && self.suspects.is_empty() && self.kinds.values().all(has_none)
    }

    /// Updates the lanes of a claim from its reply. Unless `allows_suspect` is set, waiting
    /// suspects can't be claimed now.
    pub(crate) fn looked(
        &mut self,
        claims: &[LaneClaim],
        heads: &[LaneHead],
        jobs: &[ClaimedJob],
        horizon_ms: u64,
        allows_suspect: bool,
    ) {
        // Lanes that delivered jobs go to the back, for fairness when slots come free one by one.
        let delivered: HashSet<(&Name, &Name)> = jobs
            .iter()
            .map(|job| (&job.job.queue, &job.job.kind))
            .collect();
        let (with_jobs, without_jobs): (Vec<_>, Vec<_>) = claims
            .iter()
            .zip(heads)
            .partition(|(claim, _)| delivered.contains(&(&claim.lane.queue, &claim.lane.kind)));

        for (LaneClaim { lane, .. }, head) in without_jobs.into_iter().chain(with_jobs) {
            let Some(Known::Claiming(signalled_ms)) = self.known(lane) else {
                continue;
            };

            let mut next_due_ms = earliest(head.due_ms, signalled_ms);
            if allows_suspect {
                next_due_ms = earliest(next_due_ms, head.suspect_ms);
            } else if head.suspect_ms.is_some() {
                self.suspects.insert(lane.clone());
            }

            let state = match next_due_ms {
                None => Known::Empty,
                Some(due_ms) if due_ms <= horizon_ms => Known::Due,
                Some(due_ms) => self.later_at(lane, due_ms),
            };
            self.put(lane, state);
        }
    }

    /// Marks the lanes of a claim as unchecked, because the claim failed or was not sent.
    pub(crate) fn not_looked(&mut self, claims: &[LaneClaim]) {
        for LaneClaim { lane, .. } in claims {
            self.put(lane, Known::Unseen);
        }
    }

    /// The next lanes for a heartbeat to check, round-robin among those with no known due jobs.
    pub(crate) fn watch_next(&mut self) -> Vec<Lane> {
        if self.watched >= self.all.len() {
            self.watched = 0;
        }

        let mut lanes = Vec::new();
        while lanes.len() < CLAIM_LANES_MAX
            && let Some(lane) = self.all.get(self.watched)
        {
            self.watched += 1;
            let is_quiet = matches!(self.known(lane), Some(Known::Later { .. } | Known::Empty));
            if is_quiet && !self.suspects.contains(lane) {
                lanes.push(lane.clone());
            }
        }
        lanes
    }

    /// Handles a heartbeat's finding that the first job of these lanes is due at `next_ms`. If that
    /// is earlier than expected, marks the lanes as unchecked.
    pub(crate) fn watched(&mut self, lanes: &[Lane], next_ms: u64) {
        // A lane that was claimed from or signalled since the heartbeat has newer information.
        let expected_due_ms = |lane: &Lane| match self.known(lane) {
            Some(Known::Later { due_ms, .. }) => due_ms,
            Some(Known::Unseen | Known::Due | Known::Claiming(_) | Known::Barred) => 0,
            Some(Known::Empty) | None => u64::MAX,
        };
        let expected_ms = lanes.iter().map(expected_due_ms).min();

        let was_signal_lost = expected_ms.is_some_and(|expected_ms| next_ms < expected_ms);
        if was_signal_lost {
            for lane in lanes {
                self.put(lane, Known::Unseen);
            }
        }
    }
}

impl Kind {
    fn new(terms: Terms) -> Self {
        Self {
            terms,
            lanes: HashMap::new(),
            due: VecDeque::new(),
            unseen: VecDeque::new(),
            unseen_next: false,
            served: 0.0,
        }
    }

    /// Adds a lane of this kind to the index for its new state, if that state has one.
    fn index_lane(&mut self, lane: &Lane, state: Known, checks: &mut BTreeSet<PlannedLaneCheck>) {
        match state {
            Known::Due => self.due.push_back(lane.queue.clone()),
            Known::Unseen => self.unseen.push_back(lane.queue.clone()),
            Known::Later { check_ms, .. } => {
                checks.insert(PlannedLaneCheck::new(lane, check_ms));
            }
            Known::Empty | Known::Claiming(_) | Known::Barred => {}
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

impl Terms {
    fn of(handler: &Handler) -> Self {
        Self {
            max_attempts: handler.max_attempts,
            attempts_cap: handler.attempts_cap,
            weight: handler.weight,
            fleet: handler.fleet.claimed(),
        }
    }
}

/// The queues of each kind that are listed, or that may still have jobs.
fn queues_to_keep(
    listed: impl Iterator<Item = Lane>,
    old_kinds: &BTreeMap<Name, Kind>,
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
            if *state != Known::Empty {
                queues.insert(queue.clone());
            }
        }
    }
    queues_by_kind
}
