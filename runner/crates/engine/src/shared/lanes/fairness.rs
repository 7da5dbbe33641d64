//! Picks the lanes for a claim fairly: kinds take turns by their weights, and the queues of each
//! kind take turns too.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_store::{ClaimedJob, Lane, LaneClaim};

use super::{Kind, Known, Lanes};

/// Lanes for one claim.
pub(crate) struct Window {
    pub(crate) lanes: Vec<LaneClaim>,
    /// Some kinds were skipped because they may start no more jobs now.
    pub(crate) held_back: bool,
    /// Some of the skipped kinds have due jobs.
    pub(crate) late: bool,
}

impl Lanes {
    /// Picks up to `max_lanes` lanes for a claim, round-robin by kind, so that a kind with a
    /// thousand queues can't crowd out a kind with one. `max_jobs` returns how many jobs of a kind
    /// may start now, or `None` if there is no limit.
    pub(crate) fn window(
        &mut self,
        max_lanes: usize,
        max_jobs: impl Fn(&Name) -> Option<u32>,
    ) -> Window {
        let mut selection = Window {
            lanes: Vec::new(),
            held_back: false,
            late: false,
        };

        let mut candidates = Vec::new();
        for name in self.open_kinds() {
            let kind_max = max_jobs(name);
            if kind_max == Some(0) {
                selection.held_back = true;
                selection.late |= !self.kinds[name].due.is_empty();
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
        self.turn = (self.turn + step) % candidates.len();
        candidates.rotate_left(self.turn);
        if self.weighted() {
            candidates
                .sort_by(|(a, _), (b, _)| self.kinds[a].served.total_cmp(&self.kinds[b].served));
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
    fn take_next_lane(&mut self, name: &Name, kind_max: Option<u32>) -> Option<LaneClaim> {
        let kind = self.kinds.get_mut(name)?;
        let queue = kind.next()?;

        Some(LaneClaim {
            lane: Lane {
                queue,
                kind: name.clone(),
            },
            max_attempts: kind.terms.max_attempts,
            weight: kind.terms.weight,
            kind_max,
            attempts_cap: kind.terms.attempts_cap,
            fleet: kind.terms.fleet,
        })
    }

    /// The kinds that have due jobs or unchecked lanes.
    pub(crate) fn open_kinds(&self) -> impl Iterator<Item = &Name> {
        self.kinds
            .iter()
            .filter(|(_, kind)| !kind.due.is_empty() || !kind.unseen.is_empty())
            .map(|(name, _)| name)
    }

    /// Counts the claimed jobs against their kinds, so that weights also hold across many small claims.
    pub(crate) fn served(&mut self, claims: &[LaneClaim], jobs: &[ClaimedJob]) {
        if jobs.is_empty() || !self.weighted() {
            return;
        }

        let mut jobs_by_kind: BTreeMap<&Name, u32> = BTreeMap::new();
        for job in jobs {
            *jobs_by_kind.entry(&job.job.kind).or_default() += 1;
        }
        for (name, count) in &jobs_by_kind {
            if let Some(kind) = self.kinds.get_mut(*name) {
                kind.served += f64::from(*count) / f64::from(kind.terms.weight);
            }
        }

        self.advance_idle_kinds(claims, &jobs_by_kind);
    }

    /// Raises idle kinds to the level of the least served busy kind, so that they save up no
    /// credit. A kind is idle if it has nothing due, or if it delivered nothing although a later
    /// lane of the claim did.
    fn advance_idle_kinds(&mut self, claims: &[LaneClaim], jobs_by_kind: &BTreeMap<&Name, u32>) {
        let min_claims = jobs_by_kind
            .keys()
            .filter_map(|name| self.kinds.get(*name))
            .map(|kind| kind.served)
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
                kind.served = kind.served.max(min_claims);
            }
        }
    }

    fn weighted(&self) -> bool {
        self.kinds.values().any(|kind| kind.terms.weight > 1)
    }
}

impl Kind {
    /// Returns the queue whose turn it is, and marks its lane as being claimed.
    fn next(&mut self) -> Option<Name> {
        let mut indexes = [
            (&mut self.due, Known::Due),
            (&mut self.unseen, Known::Unseen),
        ];
        if self.unseen_next {
            indexes.reverse();
        }
        self.unseen_next = !self.unseen_next;

        for (queues, valid_state) in indexes {
            while let Some(queue) = queues.pop_front() {
                if let Some(state) = self.lanes.get_mut(&queue)
                    && *state == valid_state
                {
                    *state = Known::Claiming(None);
                    return Some(queue);
                }
            }
        }
        None
    }
}
