//! Finds the undecided canaries whose versions no live runner has any more. No IO, no clock.
//!
//! Only a runner that lacks a canary's versions checks the other runners. It waits while any runner
//! is loading, and while the runners differ.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::canary::{Canaries, Canary, State, Versions};
use hourhand_handlers::{Snapshot, Trial};

/// How long the runners must agree before a canary begins again or ends.
const AGREED_FOR: Duration = Duration::from_secs(4);
/// A candidate counts as removed if all runners lose it within this time after this runner.
const GONE_WITHIN: Duration = Duration::from_secs(15);
/// How long any other candidate must be missing: the runners that have it may be restarting.
const RESTARTED_WITHIN: Duration = Duration::from_secs(300);

/// What becomes of a canary whose versions no live runner has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fate {
    /// Its candidate has a new stable version beside it.
    BeginsAgain(Trial),
    /// Its candidate is gone.
    Ends,
}

/// A canary whose versions have been missing for long enough to act.
pub(super) struct Orphan {
    key: Name,
    versions: Versions,
    fate: Fate,
}

#[derive(Default)]
pub(super) struct Orphans {
    /// The undecided canaries of the kinds that this runner serves or has served, by the kind under
    /// which they are stored.
    watched: BTreeMap<Name, Watched>,
}

struct Watched {
    versions: Versions,
    is_here: bool,
    /// When this runner lost these versions.
    lost: Option<Monotonic>,
    /// The action that every recent check has chosen, and the time of the first such check.
    fate: Option<(Fate, Monotonic)>,
}

impl Orphans {
    /// Records for each undecided canary whether this runner has its versions.
    pub(super) fn update(&mut self, canaries: &Canaries, snapshot: &Snapshot, now: Monotonic) {
        let mut before = std::mem::take(&mut self.watched);
        for (key, canary) in &canaries.kinds {
            if !canary.is_undecided() {
                continue;
            }

            let previous = before
                .remove(key)
                .filter(|watched| watched.versions == canary.versions);
            let is_served = |kind| snapshot.kinds.contains_key(kind);
            if previous.is_none() && !canary.kinds.iter().any(is_served) {
                continue;
            }

            let (unloaded_at, pending_action) = match previous {
                Some(previous) if previous.is_here => (Some(now), None),
                Some(previous) => (previous.lost, previous.fate),
                None => (None, None),
            };
            let watched = Watched {
                versions: canary.versions.clone(),
                is_here: has_both_versions(canary, snapshot),
                lost: unloaded_at,
                fate: pending_action,
            };
            self.watched.insert(key.clone(), watched);
        }
    }

    pub(super) fn lacks_any(&self) -> bool {
        self.watched.values().any(|watched| !watched.is_here)
    }

    /// Starts all waits again. After an outage of the store, the heartbeats of other runners are missing for a moment.
    pub(super) fn interrupt(&mut self) {
        for watched in self.watched.values_mut() {
            watched.fate = None;
        }
    }

    /// Returns the canaries for which the live runners have implied one action for long enough.
    pub(super) fn look(
        &mut self,
        canaries: &Canaries,
        snapshot: &Snapshot,
        live: &[LiveRunner],
        now: Monotonic,
    ) -> Vec<Orphan> {
        let mut orphans = Vec::new();
        for (key, watched) in &mut self.watched {
            if watched.is_here {
                continue;
            }

            let pending_action = watched.fate.take();
            let Some(canary) = canaries.kinds.get(key) else {
                continue;
            };
            let Some(action) = fate(canary, snapshot, live) else {
                continue;
            };

            let since = match pending_action {
                Some((pending, since)) if pending == action => since,
                _ => now,
            };
            let was_removed = watched
                .lost
                .is_some_and(|unloaded_at| since <= unloaded_at + GONE_WITHIN);
            let wait = if action == Fate::Ends && !was_removed {
                RESTARTED_WITHIN
            } else {
                AGREED_FOR
            };

            if now >= since + wait {
                orphans.push(Orphan {
                    key: key.clone(),
                    versions: watched.versions.clone(),
                    fate: action.clone(),
                });
            }
            watched.fate = Some((action, since));
        }
        orphans
    }
}

impl Orphan {
    /// Does nothing if another writer was faster. `version` is the record's next version.
    pub(super) fn settle(&self, canaries: &mut Canaries, now_ms: u64, version: u64) {
        let Some(canary) = canaries.kinds.get_mut(&self.key) else {
            return;
        };
        if !canary.is_undecided() || canary.versions != self.versions {
            return;
        }

        let trial = match &self.fate {
            Fate::Ends => return canary.end(now_ms),
            Fate::BeginsAgain(trial) => trial,
        };

        let new = trial.versions.stable_name();
        let old = self.versions.stable_name();
        let reason = format!("{new} has replaced the stable version {old}");
        let restarted = Canary::new(trial.versions.clone(), canary.ramp.clone(), now_ms, version)
            .of_module(Some(trial.module.clone()))
            .in_state(canary.state);
        canaries.begin(&trial.kinds, restarted, &reason);
    }
}

/// This runner's trial of a canary's module, with any versions.
fn trial_here<'a>(canary: &Canary, snapshot: &'a Snapshot) -> Option<&'a Trial> {
    canary
        .kinds
        .iter()
        .find_map(|kind| snapshot.kinds.get(kind)?.candidate.as_ref())
        .map(|candidate| &*candidate.trial)
}

/// Whether this runner has loaded the canary's stable version and its candidate.
fn has_both_versions(canary: &Canary, snapshot: &Snapshot) -> bool {
    trial_here(canary, snapshot).is_some_and(|trial| canary.versions.matches(&trial.versions))
}

/// Whether a canary should apply to this runner, but the runner has other versions of its module.
pub(super) fn is_missing(canary: &Canary, snapshot: &Snapshot) -> bool {
    let Some(handler) = canary.kinds.iter().find_map(|kind| snapshot.handler(kind)) else {
        return false;
    };

    canary.state != State::Aborted
        && !has_both_versions(canary, snapshot)
        && !canary.versions.is_candidate(&handler.version.full_name())
}

/// `None` while a runner has the canary's versions, may still load them, or differs from the others.
fn fate(canary: &Canary, snapshot: &Snapshot, live: &[LiveRunner]) -> Option<Fate> {
    if live.is_empty() || live.iter().any(|runner| runner.info.loading) {
        return None;
    }

    let has_candidate = |trial: &Trial| canary.versions.has_candidate_of(&trial.versions);
    let trials = live.iter().filter_map(|runner| runner.trial(&canary.kinds));
    let trials: Vec<Trial> = trials.filter(has_candidate).collect();
    let Some(local) = trial_here(canary, snapshot).filter(|trial| has_candidate(trial)) else {
        return trials.is_empty().then_some(Fate::Ends);
    };

    let mut serving = live
        .iter()
        .filter_map(|runner| runner.serving(&canary.kinds));
    let runners_agree = trials
        .iter()
        .all(|trial| local.versions.matches(&trial.versions))
        && serving.all(|serving| local.versions.is_stable(&serving.version));
    runners_agree.then(|| Fate::BeginsAgain(local.clone()))
}
