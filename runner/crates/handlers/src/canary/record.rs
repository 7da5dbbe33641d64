//! The store's record of all canaries: the latest one of each module, and what was decided before.
//!
//! A module is found by its kinds, and its canary is stored under one of them.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_store::StoreError;
use serde::{Deserialize, Serialize};

use super::promotions::follows;
use super::{Canary, CanaryState, CanaryVersions};
use crate::release::ReleaseHistory;

/// How many earlier candidates of a module are remembered.
const PAST_KEPT: usize = 20;

/// All canaries of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CanariesRecord {
    /// The latest canary of each module that has had any, under one of its kinds.
    pub kinds: BTreeMap<Name, Canary>,
    /// Earlier candidates with their manifests, oldest first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    earlier: BTreeMap<Name, Vec<PastCanaryCandidate>>,
    /// Earlier promotions, oldest first.
    #[serde(default)]
    pub(super) promoted: BTreeMap<Name, Vec<CanaryVersions>>,
    /// The releases. They share the record, so that a promotion and its release are one write.
    #[serde(default, skip_serializing_if = "ReleaseHistory::is_empty")]
    pub releases: ReleaseHistory,
}

/// A candidate whose canary was replaced or forgotten.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct PastCanaryCandidate {
    #[serde(flatten)]
    versions: CanaryVersions,
    /// Its ramp may begin again.
    is_open: bool,
}

/// Whether a candidate has had a canary, and whether it may get another.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CanaryRestartEligibility {
    /// The record does not mention the candidate.
    Unseen,
    /// Its ramp may begin again.
    MayRestart,
    /// Its ramp does not begin by itself.
    Tried,
}

impl CanariesRecord {
    /// Reads the record of a store; empty text means no canaries.
    ///
    /// # Errors
    /// When it is damaged, or a newer version of Hourhand has written it.
    pub fn parse(record: &str) -> Result<Self, StoreError> {
        if record.is_empty() {
            return Ok(Self::default());
        }

        serde_json::from_str(record).map_err(|error| {
            let error = hourhand_util::problems::truncate_middle(error.to_string());
            StoreError::refused(format!(
                "the canaries cannot be read by this version: {error}"
            ))
        })
    }

    /// The record for the store.
    pub fn to_json(&self) -> String {
        // Cannot fail: strings, numbers and names all serialize to JSON.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Replaces everything under `kind` with what the record of another store has there.
    pub fn copy_kind_from(&mut self, kind: &Name, other: &Self) {
        fn copy_entry<T: Clone>(
            target: &mut BTreeMap<Name, T>,
            kind: &Name,
            source: &BTreeMap<Name, T>,
        ) {
            match source.get(kind) {
                Some(value) => target.insert(kind.clone(), value.clone()),
                None => target.remove(kind),
            };
        }

        copy_entry(&mut self.kinds, kind, &other.kinds);
        copy_entry(&mut self.earlier, kind, &other.earlier);
        copy_entry(&mut self.promoted, kind, &other.promoted);
    }

    /// Whether any canary is running, and so needs judging.
    pub fn any_running(&self) -> bool {
        self.kinds
            .values()
            .any(|canary| canary.state == CanaryState::Running)
    }

    /// The canary of the module with these kinds, if these are its versions.
    pub fn find(&self, kinds: &[Name], versions: &CanaryVersions) -> Option<&Canary> {
        self.kinds
            .values()
            .find(|canary| canary.has_any_kind(kinds) && canary.versions.matches(versions))
    }

    /// The mutable form of [`find`](Self::find).
    pub fn find_mut(&mut self, kinds: &[Name], versions: &CanaryVersions) -> Option<&mut Canary> {
        self.kinds
            .values_mut()
            .find(|canary| canary.has_any_kind(kinds) && canary.versions.matches(versions))
    }

    /// The latest canary of the module with these kinds, and the kind under which it is stored.
    pub fn latest(&self, kinds: &[Name]) -> Option<(&Name, &Canary)> {
        self.entries(kinds)
            .max_by_key(|(_, canary)| canary.since_ms)
    }

    /// Whether this candidate has or had a canary, beside any stable version. Then its ramp does not begin by itself.
    pub fn has_tried(&self, kinds: &[Name], versions: &CanaryVersions) -> bool {
        self.restart_eligibility(kinds, versions) == CanaryRestartEligibility::Tried
    }

    /// Begins a canary in place of the one before. `kinds` are those of the module: at least one.
    pub fn begin(&mut self, kinds: &[Name], mut canary: Canary, reason: &str) {
        let previous = self.latest(kinds).map(|(_, previous)| previous.clone());
        let Some(key) = self.retire(kinds, &canary.versions) else {
            return;
        };

        if let Some(previous) = previous {
            canary.events = previous.events;
            if previous.versions.matches(&canary.versions) {
                canary.shadow = previous.shadow;
            }
        }

        canary.add_kinds(kinds);
        canary.record_event(
            canary.state.entry_event(),
            canary.since_ms,
            reason.to_owned(),
        );
        self.kinds.insert(key, canary);
    }

    /// Applies an operator's decision to the canary of these versions. Returns whether there is one.
    pub fn decide(
        &mut self,
        kinds: &[Name],
        versions: &CanaryVersions,
        state: CanaryState,
        now_ms: u64,
        reason: &str,
    ) -> bool {
        let mut was_found = false;
        for canary in self.kinds.values_mut() {
            if canary.has_any_kind(kinds) && canary.versions.matches(versions) {
                canary.decide(state, now_ms, reason);
                was_found = true;
            }
        }
        was_found
    }

    /// Forgets what was decided about these versions. Runners that serve their candidate go back to the stable version.
    pub fn forget(&mut self, kinds: &[Name], versions: &CanaryVersions) {
        let Some(key) = self.retire(kinds, versions) else {
            return;
        };

        let forgotten = PastCanaryCandidate {
            versions: versions.clone(),
            is_open: true,
        };
        push_to_history(self.earlier.entry(key).or_default(), forgotten);
    }

    /// Whether the record mentions this candidate.
    pub(crate) fn has_seen(&self, kinds: &[Name], versions: &CanaryVersions) -> bool {
        self.restart_eligibility(kinds, versions) != CanaryRestartEligibility::Unseen
    }

    /// The status of a candidate according to the latest entry that mentions it.
    fn restart_eligibility(
        &self,
        kinds: &[Name],
        versions: &CanaryVersions,
    ) -> CanaryRestartEligibility {
        let keys = self.history_keys(kinds);
        let earlier = keys
            .iter()
            .filter_map(|key| self.earlier.get(key))
            .flatten();
        let current = self
            .entries(kinds)
            .map(|(_, canary)| (&canary.versions, canary.is_gone));
        let latest = earlier
            .map(|past| (&past.versions, past.is_open))
            .chain(current)
            .filter(|(recorded, _)| recorded.has_same_candidate(versions))
            .last();

        match latest {
            Some((_, true)) => CanaryRestartEligibility::MayRestart,
            Some((_, false)) => CanaryRestartEligibility::Tried,
            None => CanaryRestartEligibility::Unseen,
        }
    }

    /// The entries of the module with these kinds. There are several if its kinds were in different modules before.
    pub(super) fn entries(&self, kinds: &[Name]) -> impl Iterator<Item = (&Name, &Canary)> {
        self.kinds
            .iter()
            .filter(|(_, canary)| canary.has_any_kind(kinds))
    }

    /// The kinds under which the past of a module may be stored.
    pub(super) fn history_keys(&self, kinds: &[Name]) -> BTreeSet<Name> {
        kinds
            .iter()
            .chain(self.entries(kinds).map(|(key, _)| key))
            .cloned()
            .collect()
    }

    /// Moves the module's canary into its history, and withdraws any promotion of `versions`.
    /// Returns the kind under which the history is now stored.
    fn retire(&mut self, kinds: &[Name], versions: &CanaryVersions) -> Option<Name> {
        let key = kinds
            .iter()
            .find(|kind| self.kinds.contains_key(*kind))
            .or(kinds.first())?
            .clone();

        let mut promoted: Vec<CanaryVersions> = Vec::new();
        for promotion in self.promotions(kinds) {
            if !promotion.matches(versions) {
                promoted.retain(|older| older != promotion);
                promoted.push(promotion.clone());
            }
        }
        trim_promotions(&mut promoted);

        let keys = self.history_keys(kinds);
        let mut earlier = Vec::new();
        for key in &keys {
            self.promoted.remove(key);
            earlier.extend(self.earlier.remove(key).unwrap_or_default());
        }
        for canary in keys.iter().filter_map(|key| self.kinds.remove(key)) {
            let retired = PastCanaryCandidate {
                versions: canary.versions,
                is_open: canary.is_gone,
            };
            push_to_history(&mut earlier, retired);
        }

        if !promoted.is_empty() {
            self.promoted.insert(key.clone(), promoted);
        }
        if !earlier.is_empty() {
            self.earlier.insert(key.clone(), earlier);
        }
        Some(key)
    }
}

/// Makes `new` the last entry, without a duplicate, and drops the oldest ones over the limit.
fn push_to_history<T: PartialEq>(history: &mut Vec<T>, new: T) {
    history.retain(|entry| *entry != new);
    history.push(new);
    history.drain(..history.len().saturating_sub(PAST_KEPT));
}

/// Drops the oldest promotions. The start of a chain stays, because directories may still have that version.
fn trim_promotions(promoted: &mut Vec<CanaryVersions>) {
    while promoted.len() > PAST_KEPT {
        let oldest = promoted.remove(0);
        if let Some(next) = promoted.first_mut()
            && follows(next, &oldest)
        {
            next.stable = oldest.stable;
            next.stable_manifest = oldest.stable_manifest;
        }
    }
}

#[cfg(test)]
mod tests;
