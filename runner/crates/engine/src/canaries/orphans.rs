//! Finds the undecided canaries whose versions no live runner has any more. No IO, no clock.
//!
//! Only a runner that lacks a canary's versions looks at the others. It waits while any runner is loading, and while the
//! runners differ.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::report::LiveRunner;
use hourhand_handlers::canary::{Canaries, Canary, State, Versions};
use hourhand_handlers::{Snapshot, Trial};

/// How long the runners must agree before a canary begins again or ends.
const AGREED_FOR: Duration = Duration::from_secs(4);
/// A runner has seen a candidate go if the others have lost it too within this time.
const GONE_WITHIN: Duration = Duration::from_secs(15);
/// How long a candidate must be gone if this runner hasn't seen it go: the runners that have it may be restarting.
const RESTARTED_WITHIN: Duration = Duration::from_secs(300);

/// What becomes of a canary whose versions no live runner has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fate {
    /// Its candidate has a new stable version beside it.
    BeginsAgain(Trial),
    /// Its candidate is gone.
    Ends,
}

/// A canary whose fate is certain.
pub(super) struct Orphan {
    key: Name,
    versions: Versions,
    fate: Fate,
}

/// The undecided canaries of the kinds that this runner serves or has served, by the kind under which they are stored.
#[derive(Default)]
pub(super) struct Orphans(BTreeMap<Name, Watched>);

struct Watched {
    versions: Versions,
    is_here: bool,
    /// When this runner lost these versions.
    lost: Option<Monotonic>,
    /// The fate that all looks have shown, and since when.
    fate: Option<(Fate, Monotonic)>,
}

impl Orphans {
    /// Notes which canaries this runner has the versions of.
    pub(super) fn update(&mut self, canaries: &Canaries, snapshot: &Snapshot, now: Monotonic) {
        let mut before = std::mem::take(&mut self.0);
        for (key, canary) in canaries
            .kinds
            .iter()
            .filter(|(_, canary)| canary.is_undecided())
        {
            let known = before
                .remove(key)
                .filter(|known| known.versions == canary.versions);
            if known.is_none()
                && !canary
                    .kinds
                    .iter()
                    .any(|kind| snapshot.kinds.contains_key(kind))
            {
                continue;
            }
            let is_here = trial_here(canary, snapshot)
                .is_some_and(|it| canary.versions.matches(&it.versions));
            let (lost, fate) = match known {
                Some(known) if known.is_here => (Some(now), None),
                Some(known) => (known.lost, known.fate),
                None => (None, None),
            };
            self.0.insert(
                key.clone(),
                Watched {
                    versions: canary.versions.clone(),
                    is_here,
                    lost,
                    fate,
                },
            );
        }
    }

    /// Whether this runner lacks the versions of any.
    pub(super) fn lacks_any(&self) -> bool {
        self.0.values().any(|watched| !watched.is_here)
    }

    /// Starts all waits again. After an outage of the store, the heartbeats of other runners are missing for a moment.
    pub(super) fn interrupt(&mut self) {
        self.0.values_mut().for_each(|watched| watched.fate = None);
    }

    /// Compares with the live runners, and returns the canaries whose fate has stayed the same for long enough.
    pub(super) fn look(
        &mut self,
        canaries: &Canaries,
        snapshot: &Snapshot,
        live: &[LiveRunner],
        now: Monotonic,
    ) -> Vec<Orphan> {
        let mut orphans = Vec::new();
        for (key, watched) in self.0.iter_mut().filter(|(_, watched)| !watched.is_here) {
            let before = watched.fate.take();
            let Some(fate) = canaries
                .kinds
                .get(key)
                .and_then(|canary| fate(canary, snapshot, live))
            else {
                continue;
            };
            let since = before
                .filter(|(before, _)| *before == fate)
                .map_or(now, |(_, since)| since);
            let saw_it_go = watched.lost.is_some_and(|lost| since <= lost + GONE_WITHIN);
            let wait = if fate == Fate::Ends && !saw_it_go {
                RESTARTED_WITHIN
            } else {
                AGREED_FOR
            };
            if now >= since + wait {
                orphans.push(Orphan {
                    key: key.clone(),
                    versions: watched.versions.clone(),
                    fate: fate.clone(),
                });
            }
            watched.fate = Some((fate, since));
        }
        orphans
    }
}

impl Orphan {
    /// Applies its fate, unless another writer was faster. `version` is the record's next version.
    pub(super) fn settle(&self, canaries: &mut Canaries, now_ms: u64, version: u64) {
        let is_it =
            |canary: &&mut Canary| canary.is_undecided() && canary.versions == self.versions;
        let Some(canary) = canaries.kinds.get_mut(&self.key).filter(is_it) else {
            return;
        };
        let Fate::BeginsAgain(Trial {
            module,
            kinds,
            versions,
            ..
        }) = &self.fate
        else {
            return canary.end(now_ms);
        };
        let (new, old) = (versions.stable_name(), self.versions.stable_name());
        let again = Canary::new(versions.clone(), canary.ramp.clone(), now_ms, version);
        let again = again.of_module(Some(module.clone())).in_state(canary.state);
        canaries.begin(
            kinds,
            again,
            &format!("{new} has replaced the stable version {old}"),
        );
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

/// Whether this runner serves the module of a canary that should have an effect on it, and has other versions.
pub(super) fn is_missing(canary: &Canary, snapshot: &Snapshot) -> bool {
    let Some(serves) = canary.kinds.iter().find_map(|kind| snapshot.handler(kind)) else {
        return false;
    };
    let has_it =
        trial_here(canary, snapshot).is_some_and(|trial| canary.versions.matches(&trial.versions));
    canary.state != State::Aborted
        && !has_it
        && !canary.versions.is_candidate(&serves.version.full_name())
}

/// `None` while a runner has the canary's versions, may still load them, or differs from the others.
fn fate(canary: &Canary, snapshot: &Snapshot, live: &[LiveRunner]) -> Option<Fate> {
    if live.is_empty() || live.iter().any(|runner| runner.info.loading) {
        return None;
    }
    let has_candidate = |trial: &Trial| canary.versions.has_candidate_of(&trial.versions);
    let trials = live.iter().filter_map(|runner| runner.trial(&canary.kinds));
    let trials: Vec<Trial> = trials.filter(has_candidate).collect();
    let Some(here) = trial_here(canary, snapshot).filter(|trial| has_candidate(trial)) else {
        return trials.is_empty().then_some(Fate::Ends);
    };
    let mut serving = live
        .iter()
        .filter_map(|runner| runner.serving(&canary.kinds));
    let agree = trials
        .iter()
        .all(|trial| here.versions.matches(&trial.versions))
        && serving.all(|serving| here.versions.is_stable(&serving.version));
    agree.then(|| Fate::BeginsAgain(here.clone()))
}
