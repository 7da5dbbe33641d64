//! Identifies versions. A version is a module with its manifest, and is named by their hashes.

use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_sandbox::HandlerModule;
use serde::{Deserialize, Serialize};

use super::candidate::is_candidate;
use crate::manifest::Manifest;
use crate::{Handler, SHORT_HASH_LEN, sha256_of};

/// The placeholder for the manifest hash in the name of a version without a manifest.
pub const NO_MANIFEST: &str = "none";

/// The hashes that identify a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandlerVersionHashes {
    /// The hash of the module: 64 hex digits.
    pub sha256: String,
    /// The manifest.
    pub manifest: ManifestIdentity,
}

/// Identifies the manifest of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ManifestIdentity {
    /// There is none.
    None,
    /// The manifest whose text has this hash.
    Hash(String),
    /// Unknown: the manifest in the handlers directory applies.
    Directory,
}

impl HandlerVersionHashes {
    /// The name `MODULE+MANIFEST` in short hashes. It distinguishes versions that share a module.
    pub fn full_name(&self) -> String {
        let short = |hash: &str| hash.chars().take(SHORT_HASH_LEN).collect::<String>();
        match &self.manifest {
            ManifestIdentity::None => format!("{}+{NO_MANIFEST}", short(&self.sha256)),
            ManifestIdentity::Hash(hash) => format!("{}+{}", short(&self.sha256), short(hash)),
            ManifestIdentity::Directory => short(&self.sha256),
        }
    }

    /// Whether this key has the same module as `other` and an unknown manifest.
    pub(crate) fn is_partial_key_of(&self, other: &Self) -> bool {
        self.manifest == ManifestIdentity::Directory && self.sha256 == other.sha256
    }
}

impl ManifestIdentity {
    /// The hash of the manifest, if there is one and it is known.
    pub fn hash(&self) -> Option<&str> {
        match self {
            Self::Hash(hash) => Some(hash),
            Self::None | Self::Directory => None,
        }
    }

    /// The key of a manifest with this text. An empty one counts as none.
    pub(crate) fn from_text(text: Option<&str>) -> Self {
        match text {
            None | Some("") => Self::None,
            Some(text) => Self::Hash(sha256_of(text.as_bytes())),
        }
    }
}

/// Whether `text` is a full SHA-256 hash in hex digits.
pub(crate) fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// A manifest with its text.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ParsedManifest {
    pub(crate) text: String,
    pub manifest: Manifest,
}

/// A version without the bytes of its module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandlerVersionMetadata {
    pub(crate) sha256: String,
    /// The text of its manifest.
    pub(crate) manifest: Option<String>,
    /// Whether the manifest is a candidate's own. Otherwise it is that of the stable file, and
    /// changes with it.
    pub(crate) has_own_manifest: bool,
    pub(crate) kinds: Vec<Name>,
}

impl HandlerVersionMetadata {
    pub(crate) fn key(&self) -> HandlerVersionHashes {
        HandlerVersionHashes {
            sha256: self.sha256.clone(),
            manifest: ManifestIdentity::from_text(self.manifest.as_deref()),
        }
    }
}

/// A version whose module is loaded.
#[derive(Debug, Clone)]
pub(crate) struct LoadedHandlerVersion {
    pub(crate) module: Arc<HandlerModule>,
    pub manifest: Option<Arc<ParsedManifest>>,
    /// Whether that is a candidate's own manifest.
    pub(crate) has_own_manifest: bool,
    pub(crate) since_ms: u64,
    /// Its handlers, once they are made, each with the notes on its limits and grants.
    pub(crate) handlers: Arc<[(Handler, Vec<String>)]>,
    /// The kinds of the handlers.
    pub(crate) kinds: Arc<[Name]>,
}

impl LoadedHandlerVersion {
    pub(crate) fn new(
        module: Arc<HandlerModule>,
        manifest: Option<Arc<ParsedManifest>>,
        since_ms: u64,
    ) -> Self {
        let manifest_stem = manifest
            .as_ref()
            .and_then(|parsed| parsed.manifest.file.strip_suffix(".toml"));
        let has_own_manifest = manifest_stem.is_some_and(is_candidate);

        Self {
            module,
            manifest,
            has_own_manifest,
            since_ms,
            handlers: Arc::default(),
            kinds: Arc::default(),
        }
    }

    pub(crate) fn kinds(&self) -> &[Name] {
        &self.kinds
    }

    pub(crate) fn descriptor(&self) -> HandlerVersionMetadata {
        HandlerVersionMetadata {
            sha256: self.module.sha256().to_owned(),
            manifest: self.manifest.as_ref().map(|parsed| parsed.text.clone()),
            has_own_manifest: self.has_own_manifest,
            kinds: self.kinds.to_vec(),
        }
    }

    pub(crate) fn key(&self) -> HandlerVersionHashes {
        let manifest =
            ManifestIdentity::from_text(self.manifest.as_ref().map(|parsed| parsed.text.as_str()));
        HandlerVersionHashes {
            sha256: self.module.sha256().to_owned(),
            manifest,
        }
    }

    /// Whether both have the same contents.
    pub(crate) fn has_same_contents(&self, other: &Self) -> bool {
        self.module.sha256() == other.module.sha256() && self.manifest == other.manifest
    }
}
