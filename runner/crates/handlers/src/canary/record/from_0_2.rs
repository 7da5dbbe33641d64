//! Converts the parts of a record that Hourhand 0.2 has stored.
//!
//! That version has one canary for each kind, counts without a kind, and lists earlier candidates
//! only by their modules. Versions up to 0.6 kept these fields when they rewrote the record.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use serde::Deserialize;

use super::{CanariesRecord, PastCanaryCandidate};
use crate::canary::{Canary, CanaryState, CanaryVersions, StableAndCandidateTallies};

/// The fields of a stored record that [`CanariesRecord`] lacks.
#[derive(Deserialize)]
pub(super) struct FieldsOf02 {
    kinds: BTreeMap<Name, CanaryOf02>,
    /// The modules of earlier candidates, oldest first, under each kind.
    #[serde(default)]
    tried: BTreeMap<Name, Vec<String>>,
}

#[derive(Deserialize)]
struct CanaryOf02 {
    count: CountsOf02,
}

/// Two parts of the counts of the current step.
#[derive(Default, Deserialize)]
#[serde(default)]
struct CountsOf02 {
    sides: StableAndCandidateTallies,
    before: StableAndCandidateTallies,
}

impl FieldsOf02 {
    /// Adds their facts to the record that was parsed from the same text.
    pub(super) fn convert_into(self, record: &mut CanariesRecord) {
        for (kind, canary) in &mut record.kinds {
            canary.add_kinds(std::slice::from_ref(kind));
        }

        for (kind, CanaryOf02 { count }) in self.kinds {
            let tallies = count.sides.plus(&count.before);
            if tallies != StableAndCandidateTallies::default()
                && let Some(canary) = record.kinds.get_mut(&kind)
            {
                canary.count.add_to_step(kind, &tallies);
            }
        }

        merge_canaries_of_one_module(record);
        for (kind, modules) in self.tried {
            add_earlier_candidates(record, kind, modules);
        }
    }
}

/// Of the canaries with the same versions, keeps the one that gives the candidate the fewest jobs.
/// It gets the kinds of the others.
fn merge_canaries_of_one_module(record: &mut CanariesRecord) {
    let is_of_0_2 = |_: &Name, canary: &mut Canary| {
        canary.module.is_none() && canary.versions.candidate_manifest.is_none()
    };
    let mut canaries: Vec<_> = record.kinds.extract_if(.., is_of_0_2).collect();
    canaries.sort_by_key(|(_, canary)| {
        (
            canary.percent(),
            canary.state != CanaryState::Aborted,
            canary.state == CanaryState::Promoted,
        )
    });

    let mut kept = BTreeMap::<CanaryVersions, (Name, Canary)>::new();
    for (kind, canary) in canaries {
        match kept.get_mut(&canary.versions) {
            Some((_, most_careful)) => most_careful.add_kinds(&canary.kinds),
            None => {
                kept.insert(canary.versions.clone(), (kind, canary));
            }
        }
    }
    record.kinds.extend(kept.into_values());
}

/// Adds the modules that the record doesn't mention, as the oldest candidates of the kind.
fn add_earlier_candidates(record: &mut CanariesRecord, kind: Name, modules: Vec<String>) {
    let current = record
        .entries(std::slice::from_ref(&kind))
        .map(|(_, canary)| &canary.versions);
    let earlier = record.earlier.values().flatten().map(|past| &past.versions);
    let mentioned: Vec<&String> = current
        .chain(earlier)
        .filter(|versions| !versions.stable.is_empty())
        .map(|versions| &versions.candidate)
        .collect();

    let mut candidates = Vec::new();
    for module in modules {
        if !mentioned.contains(&&module) {
            candidates.push(PastCanaryCandidate {
                // Its stable version is unknown.
                versions: CanaryVersions::from_modules(String::new(), module),
                is_open: false,
            });
        }
    }

    if !candidates.is_empty() {
        record
            .earlier
            .entry(kind)
            .or_default()
            .splice(..0, candidates);
    }
}
