//! Compares two releases, for people.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::record::{ModuleSourceSetIds, Release};
use super::set::HandlerSetsById;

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
    /// Schedules that `schedules.toml` loses.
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
        let schedule_names = |release: Option<&Release>| {
            let set = release.and_then(|release| sets.get(&release.set));
            Vec::from_iter(
                set.iter()
                    .flat_map(|set| &set.schedule_names)
                    .map(ToString::to_string),
            )
        };
        let old_schedules = schedule_names(current);
        let new_schedules = schedule_names(Some(next));

        let candidate_version = |release: Option<&Release>, name: &str| {
            let location: &ModuleSourceSetIds = &release?.candidates.get(name)?.place;
            Some(location.module(name, sets)?.version())
        };
        let old_candidates = current.iter().flat_map(|current| current.candidates.keys());

        Self {
            added: filter_names(after.keys(), |name| !before.contains_key(name)),
            changed: filter_names(after.keys(), |name| {
                before
                    .get(name)
                    .is_some_and(|old| old.version() != after[name].version())
            }),
            removed: filter_names(before.keys(), |name| !after.contains_key(name)),
            pinned: filter_names(next.pins.keys(), |name| {
                deployed.get(name) != after.get(name)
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
            schedules_added: filter_names(new_schedules.iter(), |name| {
                old_schedules.iter().all(|old| old != name)
            }),
            schedules_removed: filter_names(old_schedules.iter(), |name| {
                new_schedules.iter().all(|new| new != name)
            }),
            unchanged: current.is_some_and(|current| current.definition() == next.definition()),
        }
    }

    /// A line for each sort of change.
    pub fn lines(&self) -> Vec<String> {
        let categories = [
            ("added", &self.added),
            ("changed", &self.changed),
            ("REMOVED", &self.removed),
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

fn filter_names<'a>(
    names: impl Iterator<Item = &'a String>,
    predicate: impl Fn(&str) -> bool,
) -> Vec<String> {
    names.filter(|name| predicate(name)).cloned().collect()
}
