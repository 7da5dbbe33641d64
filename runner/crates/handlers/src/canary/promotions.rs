//! Decides which promotions are in effect.
//!
//! Promotions form chains: after v1 → v2 and v2 → v3, a machine whose directory still has v1 serves v3 too.

use hourhand_core::names::Name;

use super::{CanariesRecord, Canary, CanaryState, CanaryVersions};

/// The recorded status of a candidate's promotion over a stable version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromotionStatus {
    /// The candidate serves.
    InEffect,
    /// The stable version serves: the candidate was aborted, is on trial, or was forgotten by `restart`.
    Withdrawn,
    /// The record doesn't mention it, as after a loss of data.
    Unknown,
}

impl CanariesRecord {
    /// Whether the candidate of `versions` was promoted over their stable version. `kinds` are those of the module.
    pub fn promotion(&self, kinds: &[Name], versions: &CanaryVersions) -> PromotionStatus {
        // For a candidate of a release only its own canary counts: a rollback may have undone a chain.
        let is_on_trial = match self.find(kinds, versions) {
            Some(canary) => canary.state != CanaryState::Promoted,
            None => self.releases.has_candidate(kinds, versions),
        };
        if is_on_trial {
            return PromotionStatus::Withdrawn;
        }

        let all = self.promotions(kinds);
        let in_effect = promotions_in_effect(&all);
        if has_chain(&in_effect, versions) {
            return PromotionStatus::InEffect;
        }

        let is_promoted_over_another = in_effect
            .iter()
            .any(|promoted| promoted.has_same_candidate(versions));
        if has_chain(&all, versions)
            || (!is_promoted_over_another && self.has_seen(kinds, versions))
        {
            return PromotionStatus::Withdrawn;
        }

        PromotionStatus::Unknown
    }

    /// Whether a promotion over the module with this hash is in effect. The hash has at least 12
    /// hex digits.
    pub fn has_successor(&self, kinds: &[Name], stable_hash: &str) -> bool {
        promotions_in_effect(&self.promotions(kinds))
            .iter()
            .any(|promoted| stable_hash.starts_with(&promoted.stable))
    }

    /// The promotions of a module that no operator has withdrawn, oldest first.
    pub(super) fn promotions(&self, kinds: &[Name]) -> Vec<&CanaryVersions> {
        let is_promoted = |canary: &Canary| canary.state == CanaryState::Promoted;
        let mut current: Vec<&Canary> = self.entries(kinds).map(|(_, canary)| canary).collect();
        current.retain(|canary| is_promoted(canary));
        current.sort_by_key(|canary| canary.since_ms);

        let earlier = self
            .history_keys(kinds)
            .into_iter()
            .filter_map(|key| self.promoted.get(&key))
            .flatten();
        let mut all: Vec<&CanaryVersions> = earlier
            .chain(current.iter().map(|canary| &canary.versions))
            .collect();

        all.retain(|promoted| self.find(kinds, promoted).is_none_or(is_promoted));
        all
    }
}

/// Whether `next` was promoted over the candidate of `before`.
pub(super) fn follows(next: &CanaryVersions, before: &CanaryVersions) -> bool {
    starts_at(next, &before.candidate, before.own_manifest())
}

/// Whether the stable version of a promotion is this one. An unknown manifest matches any.
fn starts_at(promoted: &CanaryVersions, module: &str, manifest: Option<&str>) -> bool {
    let is_same_manifest = match (promoted.stable_manifest.as_deref(), manifest) {
        (Some(recorded), Some(given)) => recorded == given,
        _ => true,
    };
    promoted.stable == module && is_same_manifest
}

/// Leaves out the promotions over a version that was itself promoted later.
fn promotions_in_effect<'a>(all: &[&'a CanaryVersions]) -> Vec<&'a CanaryVersions> {
    let mut in_effect = Vec::new();
    for (index, promotion) in all.iter().enumerate() {
        let is_undone = all[index + 1..]
            .iter()
            .any(|later| follows(promotion, later));
        if !is_undone {
            in_effect.push(*promotion);
        }
    }
    in_effect
}

/// Whether these promotions, in their order, lead from the stable version of `versions` to their candidate.
fn has_chain(promotions: &[&CanaryVersions], versions: &CanaryVersions) -> bool {
    let mut reached: Vec<&CanaryVersions> = Vec::new();
    for promoted in promotions {
        let starts_chain = starts_at(
            promoted,
            &versions.stable,
            versions.stable_manifest.as_deref(),
        );
        if starts_chain || reached.iter().any(|before| follows(promoted, before)) {
            reached.push(promoted);
        }
    }

    reached
        .iter()
        .any(|promoted| promoted.has_same_candidate(versions))
}
