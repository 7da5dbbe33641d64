//! Picks the lanes for a claim fairly: kinds take turns by their weights, and so do the queues of each kind.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_store::{ClaimedJob, Lane, LaneClaim};

use super::{Kind, Known, Lanes, Terms};

/// Lanes for one claim.
pub(crate) struct Window {
    pub(crate) lanes: Vec<LaneClaim>,
    /// Some kinds were skipped because they may start no more jobs now.
    pub(crate) held_back: bool,
    /// Some of the skipped kinds have due jobs.
    pub(crate) late: bool,
}

impl Lanes {
    /// Picks up to `size` lanes for a claim, round-robin by kind, so that a kind with a thousand queues can't crowd out a kind
    /// with one. `most` returns how many jobs of a kind may start now, or `None` if there is no limit.
    pub(crate) fn window(&mut self, size: usize, most: impl Fn(&Name) -> Option<u32>) -> Window {
        let all: Vec<(Name, Option<u32>)> = self
            .open_kinds()
            .map(|name| (name.clone(), most(name)))
            .collect();
        let count = all.len();
        let late = all
            .iter()
            .any(|(name, most)| *most == Some(0) && !self.kinds[name].due.is_empty());
        let mut order: Vec<_> = all
            .into_iter()
            .filter(|(_, most)| *most != Some(0))
            .collect();
        let mut window = Window {
            lanes: Vec::new(),
            held_back: order.len() < count,
            late,
        };
        if order.is_empty() {
            return window;
        }
        self.turn = (self.turn + if order.len() > size { size } else { 1 }) % order.len();
        order.rotate_left(self.turn);
        if self.weighted() {
            order.sort_by(|(a, _), (b, _)| self.kinds[a].served.total_cmp(&self.kinds[b].served));
        }
        while !order.is_empty() && window.lanes.len() < size {
            order.retain(|(name, most)| {
                let Some(kind) = self
                    .kinds
                    .get_mut(name)
                    .filter(|_| window.lanes.len() < size)
                else {
                    return false;
                };
                let Some(queue) = kind.next() else {
                    return false;
                };
                let Terms {
                    max_attempts,
                    attempts_cap,
                    weight,
                    fleet,
                } = kind.terms;
                let lane = Lane {
                    queue,
                    kind: name.clone(),
                };
                window.lanes.push(LaneClaim {
                    lane,
                    max_attempts,
                    weight,
                    kind_max: *most,
                    attempts_cap,
                    fleet,
                });
                true
            });
        }
        window
    }

    /// The kinds that have due jobs or unchecked lanes.
    pub(crate) fn open_kinds(&self) -> impl Iterator<Item = &Name> {
        self.kinds
            .iter()
            .filter(|(_, kind)| !kind.due.is_empty() || !kind.unseen.is_empty())
            .map(|(name, _)| name)
    }

    /// Counts the claimed jobs against their kinds, so that weights also hold across many small claims.
    pub(crate) fn served(&mut self, window: &[LaneClaim], jobs: &[ClaimedJob]) {
        if jobs.is_empty() || !self.weighted() {
            return;
        }
        let mut got: BTreeMap<&Name, u32> = BTreeMap::new();
        for job in jobs {
            *got.entry(&job.job.kind).or_default() += 1;
        }
        for (name, count) in &got {
            if let Some(kind) = self.kinds.get_mut(*name) {
                kind.served += f64::from(*count) / f64::from(kind.terms.weight);
            }
        }
        let served = |name: &&Name| self.kinds.get(*name).map(|kind| kind.served);
        let least = got
            .keys()
            .filter_map(served)
            .min_by(f64::total_cmp)
            .unwrap_or(0.0);
        // Idle kinds save up no credit. A kind is idle if it has nothing due, or if it delivered nothing although a later lane
        // of the window did.
        let last = window
            .iter()
            .rposition(|claim| got.contains_key(&claim.lane.kind))
            .unwrap_or(0);
        let asked: BTreeSet<&Name> = window[..last]
            .iter()
            .map(|claim| &claim.lane.kind)
            .collect();
        let waiting: BTreeSet<&Name> = window[last..]
            .iter()
            .map(|claim| &claim.lane.kind)
            .collect();
        for (name, kind) in self
            .kinds
            .iter_mut()
            .filter(|(name, _)| !got.contains_key(name))
        {
            if asked.contains(name) || (kind.due.is_empty() && !waiting.contains(name)) {
                kind.served = kind.served.max(least);
            }
        }
    }

    fn weighted(&self) -> bool {
        self.kinds.values().any(|kind| kind.terms.weight > 1)
    }
}

impl Kind {
    /// The lane whose turn it is, for a claim.
    fn next(&mut self) -> Option<Name> {
        let mut both = [
            (&mut self.due, Known::Due),
            (&mut self.unseen, Known::Unseen),
        ];
        if self.unseen_next {
            both.reverse();
        }
        self.unseen_next = !self.unseen_next;
        for (turns, wanted) in both {
            while let Some(queue) = turns.pop_front() {
                if let Some(known) = self.lanes.get_mut(&queue).filter(|known| **known == wanted) {
                    *known = Known::Claiming(None);
                    return Some(queue);
                }
            }
        }
        None
    }
}
