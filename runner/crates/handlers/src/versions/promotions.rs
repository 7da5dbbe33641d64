//! The candidates that have taken the place of a module in the handlers directory. Runners and commands both call
//! [`Promotions::follow`]. No IO, no clock.
//!
//! The store's record says what was promoted. Each machine remembers what it has taken from there, and over which file. So a
//! promoted version stays when its file is replaced by the next candidate, and goes when the directory gets a new module.

use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};

use super::rolled_back::RolledBack;
use super::version::{ManifestKey, VersionKey};
use crate::VERSIONS_KEPT;
use crate::canary::{Canaries, Canary, Promotion, Versions};

/// How many ended promotions are remembered.
const ENDED_KEPT: usize = 20;

/// A version without the bytes of its module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outline {
    pub(crate) sha256: String,
    /// The text of its manifest.
    pub(crate) manifest: Option<String>,
    /// Whether the manifest is a candidate's own. Otherwise it is that of the stable file, and changes with it.
    pub(crate) has_own_manifest: bool,
    pub(crate) kinds: Vec<Name>,
}

impl Outline {
    pub(crate) fn key(&self) -> VersionKey {
        VersionKey {
            sha256: self.sha256.clone(),
            manifest: ManifestKey::of(self.manifest.as_deref()),
        }
    }

    /// The versions of this candidate's trial; `None` if it is a copy of the stable version.
    pub(crate) fn against(&self, stable: &VersionKey) -> Option<Versions> {
        let differs = self.has_own_manifest || self.sha256 != stable.sha256;
        Versions::of(stable, &self.key(), self.has_own_manifest).filter(|_| differs)
    }
}

/// The versions of one name in the handlers directory, as far as they can serve.
#[derive(Debug, Default)]
pub(crate) struct InDirectory {
    pub(crate) stable: Option<Outline>,
    /// In place of `stable`, a version that was rolled back.
    pub(crate) rolled_back: Option<Outline>,
    /// The version that serves in place of a stable file that can't.
    pub(crate) stand_in: Option<Outline>,
    pub(crate) candidate: Option<Outline>,
}

/// The promoted versions of one name, the oldest first. The last one is the stable version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Promotions {
    /// The version in the directory that they replace.
    over: Option<Outline>,
    steps: Vec<Step>,
    /// The promotions that new versions in the directory have ended. The store may still have them, and their files may come back.
    ended: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    version: Outline,
    /// The trial that promoted it.
    trial: Versions,
    /// The time of the last decision in the store's record that this promotion has followed.
    decided_ms: u64,
}

impl Promotions {
    /// The promoted version that is the stable one now.
    pub(crate) fn stable(&self) -> Option<&Outline> {
        self.steps.last().map(|step| &step.version)
    }

    /// The stable version, and the one that comes back if its promotion is withdrawn.
    pub(crate) fn latest(&self) -> impl Iterator<Item = &Outline> {
        self.steps.iter().rev().take(2).map(|step| &step.version)
    }

    /// Whether the stable file's manifest was edited since the promotion, which has no effect on the promoted version.
    pub(crate) fn ignores(&self, in_directory: &Outline) -> bool {
        let differs = |version: &Outline| version.manifest != in_directory.manifest;
        self.stable().is_some_and(differs) && self.over.as_ref().is_some_and(differs)
    }

    /// Follows the directory, and the store's record if that is known. Returns the versions whose promotion was withdrawn.
    /// One that shared its manifest may have served with several, so its key names none.
    pub(crate) fn follow(
        &mut self,
        found: &InDirectory,
        canaries: Option<&Canaries>,
    ) -> Vec<VersionKey> {
        if let Some(stable) = &found.stable {
            self.follow_directory(stable);
        }
        let mut withdrawn = Vec::new();
        if let Some(canaries) = canaries {
            // First, because the record voids a promotion if the version before it is promoted again.
            self.adopt(found, canaries);
            let said = |step: &Step| canaries.promotion(&step.version.kinds, &step.trial);
            while let Some(Step { version, .. }) =
                self.steps.pop_if(|it| said(it) == Promotion::Withdrawn)
            {
                let manifest = if version.has_own_manifest {
                    version.key().manifest
                } else {
                    ManifestKey::Directory
                };
                withdrawn.push(VersionKey {
                    sha256: version.sha256,
                    manifest,
                });
            }
            self.adopt(found, canaries);
            if let Some(step) = self.steps.last_mut()
                && let Some(canary) = canaries.of(&step.version.kinds, &step.trial)
            {
                step.decided_ms = step.decided_ms.max(canary.since_ms);
            }
        }
        if let Some(stable) = &found.stable {
            let sharing = self
                .steps
                .iter_mut()
                .filter(|step| !step.version.has_own_manifest);
            sharing.for_each(|step| step.version.manifest.clone_from(&stable.manifest));
        }
        self.over.take_if(|_| self.steps.is_empty());
        withdrawn
    }

    /// Ends the latest promotions, as far as their versions were rolled back. Call it only without a pin: after `unpin`,
    /// the promoted version serves again.
    pub(crate) fn end_rolled_back(&mut self, rolled_back: &RolledBack) {
        while let Some(step) = self.steps.pop_if(|it| rolled_back.has(&it.version.key())) {
            self.ended.push(step);
        }
        self.over.take_if(|_| self.steps.is_empty());
    }

    /// A new module in the directory ends all promotions. So does a new manifest, if it is for the promoted module. A directory
    /// that only catches up with an earlier promotion leaves the later ones.
    fn follow_directory(&mut self, stable: &Outline) {
        let (Some(over), Some(promoted)) = (&self.over, self.stable()) else {
            return;
        };
        if stable.sha256 == over.sha256
            && (stable.sha256 != promoted.sha256 || stable.manifest == over.manifest)
        {
            return;
        }
        let reached = self
            .steps
            .iter()
            .rposition(|step| step.version.key() == stable.key());
        let reached = reached.or(self
            .steps
            .iter()
            .rposition(|step| step.version.sha256 == stable.sha256));
        let end = reached.map_or(self.steps.len(), |place| place + 1);
        self.ended.extend(self.steps.drain(..end));
        self.ended
            .drain(..self.ended.len().saturating_sub(ENDED_KEPT));
        self.over = Some(stable.clone());
    }

    /// Whether the directory has ended the promotion of this candidate, and its `canary` has had no decision since.
    fn has_ended(&self, candidate: &Outline, canary: Option<&Canary>) -> bool {
        let is_it = |ended: &&Step| ended.version.sha256 == candidate.sha256;
        let last = self.ended.iter().rfind(is_it);
        last.is_some_and(|ended| canary.is_none_or(|canary| canary.since_ms <= ended.decided_ms))
    }

    /// Takes the candidate as the stable version, if it was promoted over that.
    fn adopt(&mut self, found: &InDirectory, canaries: &Canaries) {
        let in_directory = found.stable.as_ref().or(found.stand_in.as_ref());
        if let (Some(stable), Some(candidate)) = (self.stable().or(in_directory), &found.candidate)
            && let Some(trial) = candidate.against(&stable.key())
            && canaries.promotion(&candidate.kinds, &trial) == Promotion::Stands
            && !self.has_ended(candidate, canaries.of(&candidate.kinds, &trial))
        {
            let decided_ms = canaries
                .latest(&candidate.kinds)
                .map_or(0, |(_, canary)| canary.since_ms);
            self.over = found
                .stable
                .clone()
                .or(found.rolled_back.clone())
                .or(self.over.take())
                .or(found.stand_in.clone());
            self.steps.push(Step {
                version: candidate.clone(),
                trial,
                decided_ms,
            });
            self.steps
                .drain(..self.steps.len().saturating_sub(VERSIONS_KEPT));
        }
    }
}

#[cfg(test)]
mod tests;
