//! The list of releases, and the one that is pending. Both are part of the canaries' record. No IO.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};

use super::set::{FileHash, FileHashAndSize, HandlerSetsById, ModuleIndexEntry};
use super::signature::DeploySignature;
use crate::canary::{CanariesRecord, CanaryVersions, PromotionStatus};

/// The maximum number of releases that are kept.
pub const RELEASES_KEPT: usize = 10;
/// How long a command's lease on the pending release lasts without renewal, in milliseconds.
pub const PENDING_RELEASE_LEASE_MS: u64 = 10_000;

/// All releases of a namespace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ReleaseHistory {
    /// Oldest first. The last one is current.
    pub list: Vec<Release>,
    /// The change in progress. Only one command at a time may make one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending: Option<PendingRelease>,
}

/// What the whole fleet serves, from one switch to the next.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// Its number for people, from 1; 0 while it is pending.
    pub number: u64,
    /// Identifies it from the start of its change on, also where a store has lost data and gives a number again.
    pub id: u64,
    /// The time of its switch by the store's clock, in milliseconds since 1970. Each release has a later one.
    pub at_ms: u64,
    /// Who made it.
    pub by: String,
    /// How it was made.
    pub what: ReleaseAction,
    /// The message of its deploy, such as a commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The set of the last full deploy. It has the schedules, and the modules that are neither promoted nor pinned.
    pub set: FileHash,
    /// Versions that serve in place of those of the set until the next deploy, by module: mostly promoted candidates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub promoted: BTreeMap<String, ModuleSourceSetIds>,
    /// Pinned versions, by module.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pins: BTreeMap<String, ModuleSourceSetIds>,
    /// Candidates, by module.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub candidates: BTreeMap<String, ReleaseCanaryCandidate>,
    /// The signatures of those of its sets that have one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<FileHash, DeploySignature>,
    /// Whether it was rolled back, or skipped by a rollback. No later rollback goes to it, except by
    /// its number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
}

/// How a release was made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseAction {
    /// A deploy of a whole set.
    Deploy,
    /// A deploy of candidates.
    Candidate,
    /// The promotion of the candidates of these modules.
    Promotion(Vec<String>),
    /// A rollback to the release with this number.
    Rollback(u64),
    /// A rollback of this module, which pins it.
    ModuleRollback(String),
    /// A pin of this module.
    Pin(String),
    /// The end of this module's pin.
    Unpin(String),
}

impl ReleaseAction {
    /// Whether it goes back to earlier versions.
    pub fn is_rollback(&self) -> bool {
        matches!(self, Self::Rollback(_) | Self::ModuleRollback(_))
    }

    /// Whether it brings new files. Only then do runners check more than whether the release loads.
    pub fn is_deploy(&self) -> bool {
        matches!(self, Self::Deploy | Self::Candidate)
    }
}

impl std::fmt::Display for ReleaseAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Deploy => write!(f, "deploy"),
            Self::Candidate => write!(f, "deploy of candidates"),
            Self::Promotion(modules) => write!(f, "promotion of {}", modules.join(", ")),
            Self::Rollback(number) => write!(f, "rollback to release {number}"),
            Self::ModuleRollback(module) => write!(f, "rollback of {module}"),
            Self::Pin(module) => write!(f, "pin of {module}"),
            Self::Unpin(module) => write!(f, "unpin of {module}"),
        }
    }
}

/// The sets that hold the files of a module version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleSourceSetIds {
    /// The set with the module.
    pub set: FileHash,
    /// The set with its manifest, if that is another one: a candidate without a manifest uses that of the stable version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest_set: Option<FileHash>,
}

impl ModuleSourceSetIds {
    /// The ids of its sets.
    pub fn sets(&self) -> impl Iterator<Item = &FileHash> {
        [&self.set].into_iter().chain(&self.manifest_set)
    }

    /// The version of the module `name` that is here; `None` if `sets` lacks it.
    pub fn module(&self, name: &str, sets: &HandlerSetsById) -> Option<ModuleIndexEntry> {
        let module_in = |set: &FileHash| sets.get(set)?.modules.get(name);
        let mut module = module_in(&self.set)?.clone();

        if let Some(set) = &self.manifest_set {
            let manifest_owner = module_in(set)?;
            module.manifest.clone_from(&manifest_owner.manifest);
            // A module that declares no kinds gets them from its manifest.
            if module.kinds.iter().all(|kind| kind.as_str() == name) {
                module.kinds.clone_from(&manifest_owner.kinds);
            }
        }

        Some(module)
    }
}

/// A candidate of a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseCanaryCandidate {
    /// The sets with its files.
    pub place: ModuleSourceSetIds,
    /// The kinds of the stable version. With `versions`, they find its canary.
    pub kinds: Vec<Name>,
    /// The stable version and the candidate.
    pub versions: CanaryVersions,
}

/// The change that is under way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PendingRelease {
    /// The release that it makes.
    pub release: Release,
    /// The id of the release that was current at its start.
    pub base: Option<u64>,
    /// The end of its lease by the store's clock, in milliseconds since 1970. From then on another
    /// command may replace it.
    pub until_ms: u64,
    /// Since when its command has reached the store without a break, by the same clock.
    #[serde(default)]
    pub since_ms: u64,
    /// How many of its files are verified, in the order of their hashes.
    pub verified: usize,
    /// Whether all files are verified, so that runners load them.
    pub loading: bool,
    /// Whether it never switches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

impl PendingRelease {
    /// Whether its lease lasts. One that ends far ahead is from before a jump of the store's clock.
    pub fn is_lease_valid(&self, now_ms: u64) -> bool {
        let plausible_ends_ms = now_ms + 1..=now_ms + 2 * PENDING_RELEASE_LEASE_MS;
        plausible_ends_ms.contains(&self.until_ms)
    }
}

/// Files with a name for people, by hash.
pub type NamedFilesByHash = BTreeMap<FileHash, (String, FileHashAndSize)>;

impl Release {
    /// A release of this set alone.
    pub(super) fn from_set(set: &FileHash) -> Self {
        Self {
            number: 0,
            id: 0,
            at_ms: 0,
            by: String::new(),
            what: ReleaseAction::Deploy,
            message: None,
            set: set.clone(),
            promoted: BTreeMap::new(),
            pins: BTreeMap::new(),
            candidates: BTreeMap::new(),
            signatures: BTreeMap::new(),
            left: false,
        }
    }

    /// The ids of all sets that it uses.
    pub fn sets(&self) -> BTreeSet<&FileHash> {
        self.override_locations()
            .flat_map(|(_, location)| location.sets())
            .chain([&self.set])
            .collect()
    }

    /// Whether it has a signature, and the same key has signed all its sets.
    pub fn is_signed(&self) -> bool {
        self.sets().into_iter().all(|set| self.has_same_signer(set))
    }

    /// Whether one key has signed both `set` and the set of the last full deploy.
    pub(super) fn has_same_signer(&self, set: &FileHash) -> bool {
        match (self.signatures.get(set), self.signatures.get(&self.set)) {
            (Some(given), Some(deployed)) => given.signer() == deployed.signer(),
            _ => false,
        }
    }

    /// The locations of all promoted, pinned and candidate versions, by module.
    fn override_locations(&self) -> impl Iterator<Item = (&String, &ModuleSourceSetIds)> {
        let candidates = self
            .candidates
            .iter()
            .map(|(name, candidate)| (name, &candidate.place));
        self.promoted.iter().chain(&self.pins).chain(candidates)
    }

    /// The location of a module's serving version: a pin comes first, then a promotion, then the set.
    pub fn module_location(&self, name: &str) -> ModuleSourceSetIds {
        let location = self.pins.get(name).or_else(|| self.promoted.get(name));
        location.cloned().unwrap_or_else(|| ModuleSourceSetIds {
            set: self.set.clone(),
            manifest_set: None,
        })
    }

    /// The versions that serve, by module; `None` if `sets` lacks one.
    pub fn modules(&self, sets: &HandlerSetsById) -> Option<BTreeMap<String, ModuleIndexEntry>> {
        let names = sets
            .get(&self.set)?
            .modules
            .keys()
            .chain(self.promoted.keys())
            .chain(self.pins.keys());
        names
            .map(|name| Some((name.clone(), self.module_location(name).module(name, sets)?)))
            .collect()
    }

    /// All files that the store keeps for it, as far as `sets` has its indexes. The indexes are among them.
    pub fn files(&self, sets: &HandlerSetsById) -> NamedFilesByHash {
        let index_file = |id: &FileHash| {
            let file = FileHashAndSize {
                hash: id.clone(),
                bytes: sets.get(id)?.index_bytes,
            };
            Some((format!("the index of set {}", id.short()), file))
        };
        let override_files = self
            .override_locations()
            .filter_map(|(name, location)| Some(location.module(name, sets)?.files(name)));
        let deployed_files = sets.get(&self.set).into_iter().flat_map(|set| set.files());

        let all = self
            .sets()
            .into_iter()
            .filter_map(index_file)
            .chain(deployed_files)
            .chain(override_files.flatten());
        all.map(|(name, file)| (file.hash.clone(), (name, file)))
            .collect()
    }

    /// What runners load, as JSON. Two releases with the same value differ only in their history.
    pub fn definition(&self) -> serde_json::Value {
        serde_json::json!([
            self.set,
            self.promoted,
            self.pins,
            self.candidates,
            self.signatures
        ])
    }

    /// Makes the chosen candidates the stable versions. Returns their names.
    pub(super) fn promote(
        &mut self,
        is_chosen: impl Fn(&ReleaseCanaryCandidate) -> bool,
    ) -> Vec<String> {
        let mut names = Vec::new();
        for (name, candidate) in self
            .candidates
            .extract_if(.., |_, candidate| is_chosen(candidate))
        {
            self.promoted.insert(name.clone(), candidate.place);
            names.push(name);
        }

        names
    }

    /// Drops the signatures of sets that it no longer uses.
    pub(super) fn without_unused_signatures(mut self) -> Self {
        let used: BTreeSet<FileHash> = self.sets().into_iter().cloned().collect();
        self.signatures.retain(|set, _| used.contains(set));
        self
    }
}

impl ReleaseHistory {
    /// Whether there is no release, not even a pending one.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty() && self.pending.is_none()
    }

    /// The release that runners serve.
    pub fn current(&self) -> Option<&Release> {
        self.list.last()
    }

    /// Whether the current release has this candidate for the module with these kinds.
    pub fn has_candidate(&self, kinds: &[Name], versions: &CanaryVersions) -> bool {
        let Some(current) = self.current() else {
            return false;
        };

        current.candidates.values().any(|candidate| {
            candidate.versions.matches(versions)
                && candidate.kinds.iter().any(|kind| kinds.contains(kind))
        })
    }

    /// The release that runners are to load beside the current one.
    pub fn loading(&self) -> Option<&PendingRelease> {
        self.pending.as_ref().filter(|pending| pending.loading)
    }

    /// The kept releases and the pending one.
    pub fn all(&self) -> impl Iterator<Item = &Release> {
        self.list
            .iter()
            .chain(self.pending.iter().map(|pending| &pending.release))
    }

    /// Takes the list of `known` if its last switch is later, as after a loss of data. Returns whether it did.
    ///
    /// The candidates end: the abort of one may be lost too.
    pub fn restore_if_newer(&mut self, known: &Self) -> bool {
        let at_ms = |releases: &Self| releases.current().map(|release| release.at_ms);
        let is_later = at_ms(known) > at_ms(self);

        if is_later {
            self.list.clone_from(&known.list);
            if let Some(current) = self.list.last_mut() {
                current.candidates.clear();
            }
        }

        is_later
    }

    /// Makes a release the current one. Its number exceeds `number_above` and all earlier numbers.
    pub(super) fn push(&mut self, release: Release, now_ms: u64, number_above: u64) {
        let last_number = self.current().map_or(0, |current| current.number);
        let last_at_ms = self.current().map_or(0, |current| current.at_ms);

        self.list.push(Release {
            number: last_number.max(number_above).saturating_add(1),
            at_ms: now_ms.max(last_at_ms.saturating_add(1)),
            left: false,
            ..release
        });
    }
}

impl CanariesRecord {
    /// Makes a new release of the candidates that are promoted. Call it after each change, before the record is written.
    /// Returns whether there were any.
    pub fn release_promoted(&mut self, by: &str, now_ms: u64) -> bool {
        let Some(mut next) = self.releases.current().cloned() else {
            return false;
        };
        let promoted = next.promote(|candidate| {
            self.promotion(&candidate.kinds, &candidate.versions) == PromotionStatus::InEffect
        });
        if promoted.is_empty() {
            return false;
        }

        next.what = ReleaseAction::Promotion(promoted);
        // The time of the switch serves as the id: no other release has it.
        next.id = now_ms.max(next.at_ms.saturating_add(1));
        next.by = by.to_owned();
        self.releases
            .push(next.without_unused_signatures(), now_ms, 0);

        // A rollback goes to the release before, so the oldest ones can go.
        let excess = self.releases.list.len().saturating_sub(RELEASES_KEPT);
        self.releases.list.drain(..excess);
        true
    }
}
