//! The candidates that have taken the place of a module in the handlers directory. Runners and commands both call
//! [`ModulePromotionHistory::sync`]. No IO, no clock.
//!
//! The store records each promotion. Each machine persists which ones it has applied, and over which
//! file. So a promoted version stays when its file is replaced by the next candidate, and ends when
//! the directory gets a new module.

use serde::{Deserialize, Serialize};

use super::rolled_back::RolledBackVersions;
use super::version::{HandlerVersionHashes, HandlerVersionMetadata, ManifestIdentity};
use crate::VERSIONS_KEPT;
use crate::canary::{CanariesRecord, Canary, CanaryVersions, PromotionStatus};

/// How many ended promotions are remembered.
const ENDED_KEPT: usize = 20;

/// The versions of one name in the handlers directory, as far as they can serve.
#[derive(Debug, Default)]
pub(crate) struct VersionsInDirectory {
    pub(crate) stable: Option<HandlerVersionMetadata>,
    /// In place of `stable`, a version that was rolled back.
    pub(crate) rolled_back: Option<HandlerVersionMetadata>,
    /// The version that serves in place of a stable file that can't.
    pub(crate) fallback: Option<HandlerVersionMetadata>,
    pub(crate) candidate: Option<HandlerVersionMetadata>,
}

/// The promoted versions of one name, the oldest first. The last one is the stable version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ModulePromotionHistory {
    /// The version in the directory that they replace.
    over: Option<HandlerVersionMetadata>,
    steps: Vec<AppliedPromotion>,
    /// The promotions that new versions in the directory have ended. The store may still have them, and their files may come back.
    ended: Vec<AppliedPromotion>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct AppliedPromotion {
    version: HandlerVersionMetadata,
    /// The trial that promoted it.
    trial: CanaryVersions,
    /// The time of the last decision in the store's record that this promotion has followed.
    decided_ms: u64,
}

impl ModulePromotionHistory {
    /// The promoted version that is the stable one now.
    pub(crate) fn stable(&self) -> Option<&HandlerVersionMetadata> {
        self.steps.last().map(|step| &step.version)
    }

    /// The stable version, and the one that comes back if its promotion is withdrawn.
    pub(crate) fn latest_two(&self) -> impl Iterator<Item = &HandlerVersionMetadata> {
        self.steps.iter().rev().take(2).map(|step| &step.version)
    }

    /// Whether the stable file's manifest was edited since the promotion, which has no effect on the promoted version.
    pub(crate) fn ignores_manifest_edit(&self, in_directory: &HandlerVersionMetadata) -> bool {
        let differs = |version: &HandlerVersionMetadata| version.manifest != in_directory.manifest;
        self.stable().is_some_and(differs) && self.over.as_ref().is_some_and(differs)
    }

    /// Updates the promotions from the directory, and from the store's record if that is known.
    /// Returns the versions whose promotion was withdrawn.
    pub(crate) fn sync(
        &mut self,
        directory: &VersionsInDirectory,
        canaries: Option<&CanariesRecord>,
    ) -> Vec<HandlerVersionHashes> {
        if let Some(stable) = &directory.stable {
            self.end_superseded_by(stable);
        }

        let mut withdrawn = Vec::new();
        if let Some(canaries) = canaries {
            // First, because the record voids a promotion if the version before it is promoted again.
            self.adopt_promoted_candidate(directory, canaries);
            withdrawn = self.pop_withdrawn(canaries);
            self.adopt_promoted_candidate(directory, canaries);

            if let Some(step) = self.steps.last_mut()
                && let Some(canary) = canaries.find(&step.version.kinds, &step.trial)
            {
                step.decided_ms = step.decided_ms.max(canary.since_ms);
            }
        }

        if let Some(stable) = &directory.stable {
            for step in &mut self.steps {
                if !step.version.has_own_manifest {
                    step.version.manifest.clone_from(&stable.manifest);
                }
            }
        }
        if self.steps.is_empty() {
            self.over = None;
        }

        withdrawn
    }

    /// Removes the latest promotions, as far as the store has withdrawn them. Returns their versions.
    fn pop_withdrawn(&mut self, canaries: &CanariesRecord) -> Vec<HandlerVersionHashes> {
        let is_withdrawn = |step: &mut AppliedPromotion| {
            canaries.promotion(&step.version.kinds, &step.trial) == PromotionStatus::Withdrawn
        };

        let mut withdrawn = Vec::new();
        while let Some(AppliedPromotion { version, .. }) = self.steps.pop_if(is_withdrawn) {
            // A version that shared its manifest may have served with several, so its key names none.
            let manifest = if version.has_own_manifest {
                version.key().manifest
            } else {
                ManifestIdentity::Directory
            };
            withdrawn.push(HandlerVersionHashes {
                sha256: version.sha256,
                manifest,
            });
        }

        withdrawn
    }

    /// Ends the latest promotions, as far as their versions were rolled back. Call it only without a pin: after `unpin`,
    /// the promoted version serves again.
    pub(crate) fn end_rolled_back(&mut self, rolled_back: &RolledBackVersions) {
        while let Some(step) = self
            .steps
            .pop_if(|it| rolled_back.contains(&it.version.key()))
        {
            self.ended.push(step);
        }

        if self.steps.is_empty() {
            self.over = None;
        }
    }

    /// A new module in the directory ends all promotions. So does a new manifest, if it is for the promoted module. A directory
    /// that only catches up with an earlier promotion leaves the later ones.
    fn end_superseded_by(&mut self, stable: &HandlerVersionMetadata) {
        let (Some(replaced), Some(promoted)) = (&self.over, self.stable()) else {
            return;
        };

        let has_new_module = stable.sha256 != replaced.sha256;
        let has_new_manifest_for_promoted =
            stable.sha256 == promoted.sha256 && stable.manifest != replaced.manifest;
        if !has_new_module && !has_new_manifest_for_promoted {
            return;
        }

        let same_version = self
            .steps
            .iter()
            .rposition(|step| step.version.key() == stable.key());
        let same_module = self
            .steps
            .iter()
            .rposition(|step| step.version.sha256 == stable.sha256);
        let ended_count = match same_version.or(same_module) {
            Some(index) => index + 1,
            None => self.steps.len(),
        };

        self.ended.extend(self.steps.drain(..ended_count));
        keep_newest(&mut self.ended, ENDED_KEPT);
        self.over = Some(stable.clone());
    }

    /// Whether the directory has ended the promotion of this candidate, and its `canary` has had no decision since.
    fn has_ended(&self, candidate: &HandlerVersionMetadata, canary: Option<&Canary>) -> bool {
        let last_ended = self
            .ended
            .iter()
            .rfind(|step| step.version.sha256 == candidate.sha256);
        let Some(last_ended) = last_ended else {
            return false;
        };

        canary.is_none_or(|canary| canary.since_ms <= last_ended.decided_ms)
    }

    /// Makes the candidate the stable version, if the store has promoted it over the current one.
    fn adopt_promoted_candidate(
        &mut self,
        directory: &VersionsInDirectory,
        canaries: &CanariesRecord,
    ) {
        let stable = self
            .stable()
            .or(directory.stable.as_ref())
            .or(directory.fallback.as_ref());
        let (Some(stable), Some(candidate)) = (stable, &directory.candidate) else {
            return;
        };
        let Some(trial) = candidate.trial_against(&stable.key()) else {
            return;
        };

        let is_promoted = canaries.promotion(&candidate.kinds, &trial) == PromotionStatus::InEffect;
        if !is_promoted || self.has_ended(candidate, canaries.find(&candidate.kinds, &trial)) {
            return;
        }

        let decided_ms = canaries
            .latest(&candidate.kinds)
            .map_or(0, |(_, canary)| canary.since_ms);
        self.over = directory
            .stable
            .clone()
            .or(directory.rolled_back.clone())
            .or(self.over.take())
            .or(directory.fallback.clone());

        self.steps.push(AppliedPromotion {
            version: candidate.clone(),
            trial,
            decided_ms,
        });
        keep_newest(&mut self.steps, VERSIONS_KEPT);
    }
}

fn keep_newest(oldest_first: &mut Vec<AppliedPromotion>, max: usize) {
    let excess = oldest_first.len().saturating_sub(max);
    oldest_first.drain(..excess);
}

impl HandlerVersionMetadata {
    /// The versions of this candidate's trial; `None` if it is a copy of the stable version.
    pub(crate) fn trial_against(&self, stable: &HandlerVersionHashes) -> Option<CanaryVersions> {
        if !self.has_own_manifest && self.sha256 == stable.sha256 {
            return None;
        }

        CanaryVersions::from_keys(stable, &self.key(), self.has_own_manifest)
    }
}

#[cfg(test)]
mod tests;
