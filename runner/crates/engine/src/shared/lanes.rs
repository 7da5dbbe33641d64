//! This runner's view of the lanes that it serves: when the first job of each is due, and which lane to claim from next.
//!
//! A claim reports on the lanes that it checked, and signals report changes. Heartbeats check a few lanes at a time for lost
//! signals. So lanes without due jobs cost nothing, however many there are.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use hourhand_core::names::Name;
use hourhand_handlers::{Handler, Snapshot};
use hourhand_store::{CLAIM_LANES_MAX, ClaimedJob, FleetLimits, Lane, LaneClaim, LaneHead};

pub(crate) use self::fairness::Window;
use super::turns::Turns;

mod fairness;
#[cfg(test)]
mod tests;

/// The lanes that are served here. Times are milliseconds on the store's clock.
#[derive(Default)]
pub(crate) struct Lanes {
    kinds: BTreeMap<Name, Kind>,
    pub(crate) turns: Turns,
    /// Lanes whose first job falls due later: when to look, the kind and the queue.
    later: BTreeSet<(u64, Name, Name)>,
    /// Lanes in which suspects wait while this runner has one in flight.
    suspects: BTreeSet<Lane>,
    /// Advances with each window, so that the kinds take turns at being first.
    turn: usize,
    /// All lanes. `watched` counts those that heartbeats have checked in this round.
    pub(crate) all: Vec<Lane>,
    watched: usize,
}

/// The lanes of one kind: one a queue.
struct Kind {
    terms: Terms,
    lanes: HashMap<Name, Known>,
    /// The queues of its lanes with due jobs, in round-robin order. An entry is valid only while the lane's state is [`Known::Due`].
    due: VecDeque<Name>,
    /// The same for unchecked lanes.
    unseen: VecDeque<Name>,
    /// Alternates between `due` and `unseen`, so that neither starves the other.
    unseen_next: bool,
    /// Claimed jobs divided by the weight: the kind with the lowest value goes first. Used only if some kind has a weight above 1.
    served: f64,
}

/// What a claim needs to know of a kind.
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
    /// The first job is due at `due_ms`, and this runner checks at `look_ms`: see [`Turns`].
    Later { due_ms: u64, look_ms: u64 },
    /// No job waits there.
    Empty,
    /// A claim on the lane is in progress. Holds the earliest due time signalled meanwhile.
    Claiming(Option<u64>),
    /// The store refuses outcomes of its jobs: no more of them start.
    Barred,
}

impl Lanes {
    /// Merges the store's list of lanes. Marks new lanes as unchecked, or every lane if `all` is set. A lane known only from a
    /// signal stays, because it may be newer than the list.
    pub(crate) fn learn(
        &mut self,
        listed: impl IntoIterator<Item = Lane>,
        snapshot: &Snapshot,
        serves: impl Fn(&Lane) -> bool,
        all: bool,
    ) {
        let terms = |kind: &Name| snapshot.handler(kind).map(|handler| Terms::of(handler));
        let own = snapshot.kinds.keys().map(|kind| Lane {
            queue: kind.clone(),
            kind: kind.clone(),
        });
        self.renew(listed.into_iter().chain(own).filter(serves), terms, all);
    }

    fn renew(
        &mut self,
        listed: impl Iterator<Item = Lane>,
        terms: impl Fn(&Name) -> Option<Terms>,
        all: bool,
    ) {
        let mut before = std::mem::take(&mut self.kinds);
        let least = before
            .values()
            .map(|kind| kind.served)
            .min_by(f64::total_cmp)
            .unwrap_or(0.0);
        let mut wanted: BTreeMap<Name, BTreeSet<Name>> = BTreeMap::new();
        for lane in listed {
            wanted.entry(lane.kind).or_default().insert(lane.queue);
        }
        for (name, kind) in &before {
            let busy = kind
                .lanes
                .iter()
                .filter(|(_, known)| **known != Known::Empty);
            wanted
                .entry(name.clone())
                .or_default()
                .extend(busy.map(|(queue, _)| queue.clone()));
        }
        (self.later, self.all, self.watched) = (BTreeSet::new(), Vec::new(), 0);
        for (name, queues) in wanted {
            let Some(terms) = terms(&name) else { continue };
            let known = before.remove(&name);
            // Under other limits, jobs may start earlier than known. Only a claim tells the store of them.
            let all = all
                || known
                    .as_ref()
                    .is_some_and(|kind| kind.terms.fleet != terms.fleet);
            // Each kind keeps its lead over the least served kind. A new kind starts level with that one.
            let served = known.as_ref().map_or(0.0, |kind| kind.served - least);
            let mut kind = Kind {
                terms,
                lanes: HashMap::new(),
                due: VecDeque::new(),
                unseen: VecDeque::new(),
                unseen_next: false,
                served,
            };
            let lanes = known.map(|kind| kind.lanes).unwrap_or_default();
            for queue in queues {
                let state = match lanes.get(&queue) {
                    Some(Known::Claiming(_)) if all => Known::Claiming(Some(0)),
                    Some(Known::Claiming(signalled)) => Known::Claiming(*signalled),
                    Some(known) if !all => *known,
                    _ => Known::Unseen,
                };
                match state {
                    Known::Due => kind.due.push_back(queue.clone()),
                    Known::Unseen => kind.unseen.push_back(queue.clone()),
                    Known::Later { look_ms, .. } => {
                        self.later.insert((look_ms, name.clone(), queue.clone()));
                    }
                    Known::Empty | Known::Claiming(_) | Known::Barred => {}
                }
                self.all.push(Lane {
                    queue: queue.clone(),
                    kind: name.clone(),
                });
                kind.lanes.insert(queue, state);
            }
            self.kinds.insert(name, kind);
        }
    }

    /// Handles a signal that the lane's first job of some priority is due at `due_ms`. False if the kind is not known yet.
    pub(crate) fn signalled(&mut self, lane: &Lane, due_ms: u64) -> bool {
        let Some(kind) = self.kinds.get_mut(&lane.kind) else {
            return false;
        };
        if !kind.lanes.contains_key(&lane.queue) {
            self.all.push(lane.clone());
        }
        let known = kind.lanes.entry(lane.queue.clone()).or_insert(Known::Empty);
        let look_ms = due_ms + self.turns.delay_ms(lane, due_ms);
        match known {
            Known::Due | Known::Barred => {}
            Known::Claiming(signalled) => {
                *signalled = Some(signalled.map_or(due_ms, |before| before.min(due_ms)))
            }
            // The earlier job may already have been claimed.
            Known::Later {
                due_ms: before,
                look_ms: planned,
            } if *before <= due_ms => {
                let known = Known::Later {
                    due_ms: *before,
                    look_ms: look_ms.min(*planned),
                };
                self.put(lane, known);
            }
            Known::Later { .. } | Known::Empty => self.put(lane, Known::Later { due_ms, look_ms }),
            // Jobs of another priority may be due: a claim will show it.
            Known::Unseen => self.put(lane, Known::Due),
        }
        true
    }

    /// Changes the state of a lane.
    fn put(&mut self, lane: &Lane, now: Known) {
        let Some(kind) = self.kinds.get_mut(&lane.kind) else {
            return;
        };
        let Some(known) = kind.lanes.get_mut(&lane.queue) else {
            return;
        };
        let before = std::mem::replace(known, now);
        if before == now {
            return;
        }
        if let Known::Later { look_ms, .. } = before {
            self.later
                .remove(&(look_ms, lane.kind.clone(), lane.queue.clone()));
        }
        match now {
            Known::Due => kind.due.push_back(lane.queue.clone()),
            Known::Unseen => kind.unseen.push_back(lane.queue.clone()),
            Known::Later { look_ms, .. } => {
                self.later
                    .insert((look_ms, lane.kind.clone(), lane.queue.clone()));
            }
            Known::Empty | Known::Claiming(_) | Known::Barred => {}
        }
    }

    /// Blocks claims from this lane until [`unbar`](Self::unbar). True if the lane is newly barred.
    pub(crate) fn bar(&mut self, lane: &Lane) -> bool {
        let is_new = self.known(lane).is_some_and(|known| known != Known::Barred);
        if is_new {
            self.put(lane, Known::Barred);
        }
        is_new
    }

    /// Marks a barred lane as unchecked, so that claims resume.
    pub(crate) fn unbar(&mut self, lane: &Lane) {
        if self.known(lane) == Some(Known::Barred) {
            self.put(lane, Known::Unseen);
        }
    }

    /// Handles the store's report after another runner's claim: when the lane's first remaining job is due, if there is one.
    pub(crate) fn told(&mut self, lane: &Lane, next_ms: Option<u64>) {
        let known = self.known(lane);
        if known == Some(Known::Due)
            && let Some(kind) = self.kinds.get_mut(&lane.kind)
        {
            kind.due.retain(|queue| *queue != lane.queue);
        }
        if matches!(known, Some(Known::Later { .. } | Known::Due)) {
            let known = next_ms.map_or(Known::Empty, |due_ms| self.later_at(lane, due_ms));
            self.put(lane, known);
        }
    }

    fn later_at(&self, lane: &Lane, due_ms: u64) -> Known {
        Known::Later {
            due_ms,
            look_ms: due_ms + self.turns.delay_ms(lane, due_ms),
        }
    }

    /// Lanes whose first job falls due by `horizon_ms` count as due; with `suspect`, so do those with waiting
    /// suspects.
    pub(crate) fn ripen(&mut self, horizon_ms: u64, suspect: bool) {
        while self
            .later
            .first()
            .is_some_and(|(look_ms, ..)| *look_ms <= horizon_ms)
        {
            let Some((_, kind, queue)) = self.later.pop_first() else {
                break;
            };
            self.put(&Lane { queue, kind }, Known::Due);
        }
        if suspect {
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

    /// When to look for the next job that is not due yet.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.later.first().map(|(look_ms, ..)| *look_ms)
    }

    /// Whether no job is known to wait in any of them.
    pub(crate) fn are_empty(&self) -> bool {
        let has_none = |kind: &Kind| kind.due.is_empty() && kind.unseen.is_empty();
        self.later.is_empty() && self.suspects.is_empty() && self.kinds.values().all(has_none)
    }

    /// Updates the lanes of a window from the claim's reply. Unless `suspect` is set, waiting suspects can't be claimed now.
    /// Lanes that delivered `jobs` go to the back, for fairness when slots come free one at a time.
    pub(crate) fn looked(
        &mut self,
        window: &[LaneClaim],
        heads: &[LaneHead],
        jobs: &[ClaimedJob],
        (horizon_ms, suspect): (u64, bool),
    ) {
        let got: HashSet<(&Name, &Name)> = jobs
            .iter()
            .map(|job| (&job.job.queue, &job.job.kind))
            .collect();
        let (served, others): (Vec<_>, Vec<_>) = window
            .iter()
            .zip(heads)
            .partition(|(claim, _)| got.contains(&(&claim.lane.queue, &claim.lane.kind)));
        for (LaneClaim { lane, .. }, head) in others.into_iter().chain(served) {
            let Some(Known::Claiming(signalled)) = self.known(lane) else {
                continue;
            };
            let mut next = [head.due_ms, signalled].into_iter().flatten().min();
            match head.suspect_ms {
                Some(due_ms) if suspect => {
                    next = Some(next.map_or(due_ms, |next| next.min(due_ms)))
                }
                Some(_) => _ = self.suspects.insert(lane.clone()),
                None => {}
            }
            let known = match next {
                None => Known::Empty,
                Some(due_ms) if due_ms <= horizon_ms => Known::Due,
                Some(due_ms) => self.later_at(lane, due_ms),
            };
            self.put(lane, known);
        }
    }

    /// Marks the lanes of a window as unchecked, because its claim failed or was not sent.
    pub(crate) fn not_looked(&mut self, window: &[LaneClaim]) {
        for LaneClaim { lane, .. } in window {
            self.put(lane, Known::Unseen);
        }
    }

    /// The next lanes for a heartbeat to check, round-robin among those with no known due jobs.
    pub(crate) fn watch_next(&mut self) -> Vec<Lane> {
        if self.watched >= self.all.len() {
            self.watched = 0;
        }
        let mut some = Vec::new();
        while some.len() < CLAIM_LANES_MAX
            && let Some(lane) = self.all.get(self.watched)
        {
            self.watched += 1;
            let is_quiet = matches!(self.known(lane), Some(Known::Later { .. } | Known::Empty));
            if is_quiet && !self.suspects.contains(lane) {
                some.push(lane.clone());
            }
        }
        some
    }

    /// Handles a heartbeat's finding that the first job of these lanes is due at `next_ms`. If that is earlier than known, a
    /// signal was lost, and the lanes are marked as unchecked.
    pub(crate) fn watched(&mut self, lanes: &[Lane], next_ms: u64) {
        // A lane that was claimed from or signalled since the heartbeat has newer information.
        let known = |lane: &Lane| match self.known(lane) {
            Some(Known::Later { due_ms, .. }) => due_ms,
            Some(Known::Unseen | Known::Due | Known::Claiming(_) | Known::Barred) => 0,
            Some(Known::Empty) | None => u64::MAX,
        };
        if lanes
            .iter()
            .map(known)
            .min()
            .is_some_and(|known| next_ms < known)
        {
            lanes.iter().for_each(|lane| self.put(lane, Known::Unseen));
        }
    }
}

impl Terms {
    fn of(handler: &Handler) -> Self {
        let Handler {
            max_attempts,
            attempts_cap,
            weight,
            ..
        } = *handler;
        Self {
            max_attempts,
            attempts_cap,
            weight,
            fleet: handler.fleet.claimed(),
        }
    }
}
