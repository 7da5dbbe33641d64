//! Names the two versions of a canary, and matches recorded ones with those of a runner.
//!
//! An edit of a manifest that both versions share changes neither name, so it neither restarts nor revives a canary.

use serde::{Deserialize, Serialize};

use crate::versions::version::HandlerVersionHashes;

/// Stands for the manifest of a candidate that uses that of the stable version.
const SHARED_MANIFEST: &str = "shared";

/// The versions of a canary, in the first 12 hex digits of their hashes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CanaryVersions {
    /// The module that has served so far.
    pub stable: String,
    /// The new module on trial.
    pub candidate: String,
    /// The manifest of the stable version, if both versions have the same module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable_manifest: Option<String>,
    /// The candidate's own manifest, or `shared`. Hourhand 0.2 records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate_manifest: Option<String>,
}

impl CanaryVersions {
    /// The versions of a trial; `None` if the candidate is a copy of the stable version.
    pub fn from_keys(
        stable: &HandlerVersionHashes,
        candidate: &HandlerVersionHashes,
        has_own_manifest: bool,
    ) -> Option<Self> {
        let has_same_module = stable.sha256 == candidate.sha256;
        if has_same_module && (!has_own_manifest || stable.manifest == candidate.manifest) {
            return None;
        }

        let split_name = |version: &HandlerVersionHashes| {
            let name = version.full_name();
            match name.split_once('+') {
                Some((module, manifest)) => (module.to_owned(), Some(manifest.to_owned())),
                None => (name, None),
            }
        };
        let (stable, stable_manifest) = split_name(stable);
        let (candidate, own_manifest) = split_name(candidate);

        Some(Self {
            stable,
            candidate,
            stable_manifest: stable_manifest.filter(|_| has_same_module),
            candidate_manifest: if has_own_manifest {
                own_manifest
            } else {
                Some(SHARED_MANIFEST.to_owned())
            },
        })
    }

    /// Two modules with any manifests.
    pub fn from_modules(stable: String, candidate: String) -> Self {
        Self {
            stable,
            candidate,
            stable_manifest: None,
            candidate_manifest: None,
        }
    }

    /// Whether these recorded versions are a runner's `local` ones.
    pub fn matches(&self, local: &Self) -> bool {
        self.stable == local.stable
            && self.stable_manifest == local.stable_manifest
            && self.has_same_candidate(local)
    }

    /// Whether the recorded candidate is a runner's `local` one, beside any stable version.
    pub fn has_same_candidate(&self, local: &Self) -> bool {
        if self.candidate != local.candidate {
            return false;
        }

        match (&self.candidate_manifest, local.own_manifest()) {
            (None, _) => !local.differs_only_in_manifest(),
            // The candidate's manifest may have been moved onto that of the stable version.
            (Some(_), None) => true,
            (Some(recorded), Some(own)) => recorded == own,
        }
    }

    /// Whether only the manifests differ.
    pub fn differs_only_in_manifest(&self) -> bool {
        self.stable == self.candidate
    }

    /// The hash of the candidate's manifest, if it has its own.
    pub fn own_manifest(&self) -> Option<&str> {
        self.candidate_manifest
            .as_deref()
            .filter(|manifest| *manifest != SHARED_MANIFEST)
    }

    /// Whether the version with this [full name](HandlerVersionHashes::full_name) is the stable one.
    pub fn is_stable(&self, full_name: &str) -> bool {
        full_name.starts_with(&self.stable_name())
    }

    /// Whether the version with this [full name](HandlerVersionHashes::full_name) is the candidate.
    pub fn is_candidate(&self, full_name: &str) -> bool {
        full_name.starts_with(&self.candidate_name())
    }

    /// The stable version's display name: `MODULE`, or `MODULE+MANIFEST` if only the manifests
    /// differ.
    pub fn stable_name(&self) -> String {
        display_name(&self.stable, self.stable_manifest.as_deref())
    }

    /// The candidate's display name: `MODULE`, or `MODULE+MANIFEST` if it has its own manifest.
    pub fn candidate_name(&self) -> String {
        display_name(&self.candidate, self.own_manifest())
    }
}

pub(super) fn display_name(module: &str, manifest: Option<&str>) -> String {
    match manifest {
        Some(manifest) => format!("{module}+{manifest}"),
        None => module.to_owned(),
    }
}
