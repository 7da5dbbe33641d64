//! Compares two releases, for people.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::record::{ModuleSourceSetIds, Release};
use super::set::{HandlerSetsById, ModuleIndexEntry};
use crate::patterns::{self, covers};

/// How a release differs from the previous one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReleaseChanges")]
pub struct ReleaseDiff {
    /// Modules that begin to serve.
    pub added: Vec<String>,
    /// Modules whose version changes.
    pub changed: Vec<String>,
    /// Modules that no longer serve.
    pub removed: Vec<String>,
    /// Kinds that lose their handler, at once or after a promotion or an unpin.
    #[serde(default)]
    pub kinds_removed: Vec<String>,
    /// How many jobs of those kinds wait. Only the answer to a new deploy or rollback has this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting_jobs: BTreeMap<String, u64>,
    /// Modules that stay on a pinned version instead of the deployed one.
    pub pinned: Vec<String>,
    /// Modules that get a new candidate.
    pub candidates: Vec<String>,
    /// Modules that lose their candidate.
    pub candidates_ended: Vec<String>,
    /// Modules that still serve, but lose their manifest.
    pub manifests_removed: Vec<String>,
    /// Whether `schedules.toml` differs.
    pub schedules: bool,
    /// Schedules that `schedules.toml` gains.
    pub schedules_added: Vec<String>,
    /// Schedules that end, from `schedules.toml` or from modules.
    pub schedules_removed: Vec<String>,
    /// Whether nothing differs, so that no release is made.
    pub unchanged: bool,
}

impl ReleaseDiff {
    /// The changes from `current` to `next`.
    pub fn between(current: Option<&Release>, next: &Release, sets: &HandlerSetsById) -> Self {
        let modules =
            |release: Option<&Release>| release.and_then(|it| it.modules(sets)).unwrap_or_default();
        let before = modules(current);
        let after = modules(Some(next));
        let deployed = modules(Some(&Release {
            pins: BTreeMap::new(),
            ..next.clone()
        }));

        let schedules = |release: &Release| sets.get(&release.set)?.schedules.as_ref();
        let in_file = sets
            .get(&next.set)
            .into_iter()
            .flat_map(|set| &set.schedule_names);
        let old_schedules = current
            .map(|current| schedules_of(current, sets))
            .unwrap_or_default();

        let candidate_version = |release: Option<&Release>, name: &str| {
            let location: &ModuleSourceSetIds = &release?.candidates.get(name)?.place;
            Some(location.module(name, sets)?.version())
        };
        let old_candidates = current.iter().flat_map(|current| current.candidates.keys());

        // A webhook may widen its patterns.
        let mut kinds_removed = lost_names(current, next, |release| kinds_of(release, sets));
        kinds_removed.retain(|kind| {
            let still_covers = |module: &ModuleIndexEntry| {
                module
                    .kinds
                    .iter()
                    .any(|served| served != kind && covers(served, kind.as_str()))
            };
            !before.iter().any(|(name, old)| {
                old.kinds.contains(kind) && after.get(name).is_some_and(still_covers)
            })
        });
        let schedules_removed = lost_names(current, next, |release| schedules_of(release, sets));

        Self {
            added: filter_names(after.keys(), |name| !before.contains_key(name)),
            changed: filter_names(after.keys(), |name| {
                before
                    .get(name)
                    .is_some_and(|old| old.version() != after[name].version())
            }),
            removed: filter_names(before.keys(), |name| !after.contains_key(name)),
            kinds_removed: kinds_removed.iter().map(patterns::format).collect(),
            waiting_jobs: BTreeMap::new(),
            pinned: filter_names(next.pins.keys(), |name| {
                deployed.get(name).map(ModuleIndexEntry::version)
                    != after.get(name).map(ModuleIndexEntry::version)
            }),
            candidates: filter_names(next.candidates.keys(), |name| {
                candidate_version(current, name) != candidate_version(Some(next), name)
            }),
            candidates_ended: filter_names(old_candidates, |name| {
                !next.candidates.contains_key(name)
            }),
            manifests_removed: filter_names(after.keys(), |name| {
                after[name].manifest.is_none()
                    && before.get(name).is_some_and(|old| old.manifest.is_some())
            }),
            schedules: current.and_then(schedules) != schedules(next),
            schedules_added: in_file
                .filter(|name| !old_schedules.contains(*name))
                .map(Name::to_string)
                .collect(),
            schedules_removed: schedules_removed.iter().map(Name::to_string).collect(),
            unchanged: current.is_some_and(|current| current.definition() == next.definition()),
        }
    }

    /// A line for each sort of change.
    pub fn lines(&self) -> Vec<String> {
        // A module is mostly named after its kind.
        let kinds_removed = filter_names(self.kinds_removed.iter(), |kind| {
            self.removed.iter().all(|module| module != kind)
        });
        let categories = [
            ("added", &self.added),
            ("changed", &self.changed),
            ("REMOVED", &self.removed),
            ("kinds REMOVED", &kinds_removed),
            ("manifests REMOVED", &self.manifests_removed),
            ("held by a pin", &self.pinned),
            ("candidates", &self.candidates),
            ("candidates ended", &self.candidates_ended),
            ("schedules added", &self.schedules_added),
            ("schedules REMOVED", &self.schedules_removed),
        ];

        let mut lines = Vec::new();
        if self.unchanged {
            lines.push("nothing has changed".to_owned());
        }
        for (label, names) in categories {
            if !names.is_empty() {
                lines.push(format!("{label}: {}", names.join(", ")));
            }
        }
        if self.schedules {
            lines.push("schedules.toml changed".to_owned());
        }

        lines
    }

    /// Lists the removed kinds and schedules, if any, as in `kind mail (3 waiting jobs), schedule nightly`.
    pub fn describe_removals(&self) -> Option<String> {
        let mut removed = Vec::new();
        for kind in &self.kinds_removed {
            removed.push(match self.waiting_jobs.get(kind) {
                None => format!("kind {kind}"),
                Some(0) => format!("kind {kind} (no waiting jobs)"),
                Some(1) => format!("kind {kind} (1 waiting job)"),
                Some(jobs) => format!("kind {kind} ({jobs} waiting jobs)"),
            });
        }
        for name in &self.schedules_removed {
            removed.push(format!("schedule {name}"));
        }

        (!removed.is_empty()).then(|| removed.join(", "))
    }

    /// All changes in one line.
    pub fn summary(&self) -> String {
        let lines = self.lines();
        if lines.is_empty() {
            "the same versions".to_owned()
        } else {
            lines.join("; ")
        }
    }
}

fn kinds_of(release: &Release, sets: &HandlerSetsById) -> BTreeSet<Name> {
    let modules = release.modules(sets).unwrap_or_default();
    modules
        .into_values()
        .flat_map(|module| module.kinds)
        .collect()
}

fn schedules_of(release: &Release, sets: &HandlerSetsById) -> BTreeSet<Name> {
    let mut names = BTreeSet::new();
    if let Some(set) = sets.get(&release.set) {
        names.extend(set.schedule_names.iter().cloned());
    }
    for module in release.modules(sets).unwrap_or_default().into_values() {
        names.extend(module.schedules);
    }
    names
}

/// The names that `current` has and `next` lacks. A deploy also answers for those that a later promotion or unpin
/// removes, because these ask no question.
fn lost_names(
    current: Option<&Release>,
    next: &Release,
    names_of: impl Fn(&Release) -> BTreeSet<Name>,
) -> BTreeSet<Name> {
    let Some(current) = current else {
        return BTreeSet::new();
    };
    let mut lost = &names_of(current) - &names_of(next);

    if next.what.is_deploy() {
        let without_pins = |release: &Release| Release {
            pins: BTreeMap::new(),
            ..release.clone()
        };
        let mut eventual = without_pins(next);
        eventual.promote(|_| true);
        lost.extend(&names_of(&without_pins(current)) - &names_of(&eventual));
    }
    lost
}

fn filter_names<'a>(
    names: impl Iterator<Item = &'a String>,
    predicate: impl Fn(&str) -> bool,
) -> Vec<String> {
    names.filter(|name| predicate(name)).cloned().collect()
}
