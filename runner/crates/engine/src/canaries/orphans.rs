//! Finds the undecided canaries whose versions no live runner has any more. No IO, no clock.
//!
//! Only a runner that lacks a canary's versions checks the other runners. It waits while any runner
//! is loading, and while the runners differ.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::canary::{CanariesRecord, Canary, CanaryState, CanaryVersions};
use hourhand_handlers::{HandlersSnapshot, ModuleOnCanaryTrial};

/// How long the runners must agree before a canary begins again or ends.
const AGREEMENT_DELAY: Duration = Duration::from_secs(4);
/// A candidate counts as removed if all runners lose it within this time after this runner.
const REMOVAL_WINDOW: Duration = Duration::from_secs(15);
/// How long any other candidate must be missing: the runners that have it may be restarting.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(300);

/// What becomes of a canary whose versions no live runner has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OrphanedCanaryAction {
    /// Its candidate has a new stable version beside it.
    Restart(ModuleOnCanaryTrial),
    /// Its candidate is gone.
    End,
}

/// A canary whose versions have been missing for long enough to act.
pub(super) struct OrphanedCanary {
    key: Name,
    versions: CanaryVersions,
    action: OrphanedCanaryAction,
}

#[derive(Default)]
pub(super) struct OrphanedCanaryDetector {
    /// The undecided canaries of the kinds that this runner serves or has served, by the kind under
    /// which they are stored.
    watched: BTreeMap<Name, WatchedCanary>,
}

struct WatchedCanary {
    versions: CanaryVersions,
    is_loaded: bool,
    /// When this runner lost these versions.
    unloaded_at: Option<Monotonic>,
    /// The action that every recent check has chosen, and the time of the first such check.
    pending_action: Option<(OrphanedCanaryAction, Monotonic)>,
}

impl OrphanedCanaryDetector {
    /// Records for each undecided canary whether this runner has its versions.
    pub(super) fn update(
        &mut self,
        canaries: &CanariesRecord,
        snapshot: &HandlersSnapshot,
        now: Monotonic,
    ) {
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
                Some(previous) if previous.is_loaded => (Some(now), None),
                Some(previous) => (previous.unloaded_at, previous.pending_action),
                None => (None, None),
            };
            let watched = WatchedCanary {
                versions: canary.versions.clone(),
                is_loaded: has_both_versions(canary, snapshot),
                unloaded_at,
                pending_action,
            };
            self.watched.insert(key.clone(), watched);
        }
    }

    pub(super) fn has_missing_versions(&self) -> bool {
        self.watched.values().any(|watched| !watched.is_loaded)
    }

    /// Starts all waits again. After an outage of the store, the heartbeats of other runners are missing for a moment.
    pub(super) fn restart_waits(&mut self) {
        for watched in self.watched.values_mut() {
            watched.pending_action = None;
        }
    }

    /// Returns the canaries for which the live runners have implied one action for long enough.
    pub(super) fn find_orphans(
        &mut self,
        canaries: &CanariesRecord,
        snapshot: &HandlersSnapshot,
        live: &[LiveRunner],
        now: Monotonic,
    ) -> Vec<OrphanedCanary> {
        let mut orphans = Vec::new();
        for (key, watched) in &mut self.watched {
            if watched.is_loaded {
                continue;
            }

            let pending_action = watched.pending_action.take();
            let Some(canary) = canaries.kinds.get(key) else {
                continue;
            };
            let Some(action) = choose_action(canary, snapshot, live) else {
                continue;
            };

            let since = match pending_action {
                Some((pending, since)) if pending == action => since,
                _ => now,
            };
            let was_removed = watched
                .unloaded_at
                .is_some_and(|unloaded_at| since <= unloaded_at + REMOVAL_WINDOW);
            let wait = if action == OrphanedCanaryAction::End && !was_removed {
                RESTART_GRACE_PERIOD
            } else {
                AGREEMENT_DELAY
            };

            if now >= since + wait {
                orphans.push(OrphanedCanary {
                    key: key.clone(),
                    versions: watched.versions.clone(),
                    action: action.clone(),
                });
            }
            watched.pending_action = Some((action, since));
        }
        orphans
    }
}

impl OrphanedCanary {
    /// Does nothing if another writer was faster. `version` is the record's next version.
    pub(super) fn restart_or_end(&self, canaries: &mut CanariesRecord, now_ms: u64, version: u64) {
        let Some(canary) = canaries.kinds.get_mut(&self.key) else {
            return;
        };
        if !canary.is_undecided() || canary.versions != self.versions {
            return;
        }

        let trial = match &self.action {
            OrphanedCanaryAction::End => return canary.end_without_verdict(now_ms),
            OrphanedCanaryAction::Restart(trial) => trial,
        };

        let new = trial.versions.stable_name();
        let old = self.versions.stable_name();
        let reason = format!("{new} has replaced the stable version {old}");
        let restarted = Canary::new(trial.versions.clone(), canary.ramp.clone(), now_ms, version)
            .with_module(Some(trial.module.clone()))
            .with_state(canary.state);
        canaries.begin(&trial.kinds, restarted, &reason);
    }
}

/// This runner's trial of a canary's module, with any versions.
fn local_trial<'a>(
    canary: &Canary,
    snapshot: &'a HandlersSnapshot,
) -> Option<&'a ModuleOnCanaryTrial> {
    canary
        .kinds
        .iter()
        .find_map(|kind| snapshot.kinds.get(kind)?.candidate.as_ref())
        .map(|candidate| &*candidate.trial)
}

/// Whether this runner has loaded the canary's stable version and its candidate.
fn has_both_versions(canary: &Canary, snapshot: &HandlersSnapshot) -> bool {
    local_trial(canary, snapshot).is_some_and(|trial| canary.versions.matches(&trial.versions))
}

/// Whether a canary should apply to this runner, but the runner has other versions of its module.
pub(super) fn lacks_canary_versions(canary: &Canary, snapshot: &HandlersSnapshot) -> bool {
    let Some(handler) = canary.kinds.iter().find_map(|kind| snapshot.handler(kind)) else {
        return false;
    };

    canary.state != CanaryState::Aborted
        && !has_both_versions(canary, snapshot)
        && !canary.versions.is_candidate(&handler.version.full_name())
}

/// `None` while a runner has the canary's versions, may still load them, or differs from the others.
fn choose_action(
    canary: &Canary,
    snapshot: &HandlersSnapshot,
    live: &[LiveRunner],
) -> Option<OrphanedCanaryAction> {
    if live.is_empty() || live.iter().any(|runner| runner.info.loading) {
        return None;
    }

    let has_candidate =
        |trial: &ModuleOnCanaryTrial| canary.versions.has_same_candidate(&trial.versions);
    let trials = live.iter().filter_map(|runner| runner.trial(&canary.kinds));
    let trials: Vec<ModuleOnCanaryTrial> = trials.filter(has_candidate).collect();
    let Some(local) = local_trial(canary, snapshot).filter(|trial| has_candidate(trial)) else {
        return trials.is_empty().then_some(OrphanedCanaryAction::End);
    };

    let mut serving = live
        .iter()
        .filter_map(|runner| runner.stable_version(&canary.kinds));
    let runners_agree = trials
        .iter()
        .all(|trial| local.versions.matches(&trial.versions))
        && serving.all(|serving| local.versions.is_stable(&serving.version));
    runners_agree.then(|| OrphanedCanaryAction::Restart(local.clone()))
}
