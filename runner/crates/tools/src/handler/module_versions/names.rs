//! The names of versions, as users type them and as messages show them.

use hourhand_admin::operate::exit::ActionError;
use hourhand_handlers::versions::pins::{self, ModuleBytesAndManifest};
use hourhand_handlers::versions::version::{HandlerVersionHashes, NO_MANIFEST};

use super::ModuleVersions;
use crate::SHORT_HASH_DIGITS;

/// What to do if a name matches several versions of one module, one of which serves now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AmbiguousVersionPolicy {
    /// For a pin, which may hold the current version in place.
    PreferServing,
    /// For a rollback, which is meant to change the version.
    Reject,
}

impl ModuleVersions<'_> {
    /// Finds a version by its name: see [`match_version_name`].
    pub(crate) fn read_named_version(
        &self,
        name: &str,
        if_ambiguous: AmbiguousVersionPolicy,
    ) -> Result<ModuleBytesAndManifest, ActionError> {
        let serving = self
            .pinned_version()
            .or(self.promoted_version())
            .or_else(|| {
                self.history
                    .newest_unless_removed()
                    .map(|last| &last.version)
            });
        let candidates = match_version_name(name, self.known_versions(), serving, if_ambiguous)?;

        let served = candidates.iter().find(|version| self.has_served(version));
        let Some(version) = served.or(candidates.first()) else {
            let file = self.file();
            return Err(ActionError::not_found(format!(
                "{} has no version {name}; {}",
                file.display(),
                self.describe_known_versions()
            )));
        };

        let damaged_error = || {
            ActionError::failed(format!(
                "version {} is damaged or gone; {}",
                self.display_name(version),
                self.describe_known_versions()
            ))
        };
        self.read_version(version)?.ok_or_else(damaged_error)
    }

    /// The short name of a version: the module's hash, with that of the manifest if the module has several.
    pub(crate) fn display_name(&self, version: &HandlerVersionHashes) -> String {
        let others = self.known_versions();
        let has_several_manifests = others
            .iter()
            .any(|other| other.sha256 == version.sha256 && other != version);
        if has_several_manifests {
            version.full_name()
        } else {
            short_hash(&version.sha256).to_owned()
        }
    }

    pub(super) fn describe_known_versions(&self) -> String {
        let names: Vec<String> = self
            .known_versions()
            .iter()
            .map(|version| self.display_name(version))
            .collect();
        if names.is_empty() {
            "there are no versions".to_owned()
        } else {
            format!("there are: {}", names.join(", "))
        }
    }
}

/// The candidates that `name` may mean. A name is the first digits of a module's hash. If the module
/// has had several manifests, `+` and the first digits of a manifest's hash select one.
pub(crate) fn match_version_name(
    name: &str,
    mut candidates: Vec<HandlerVersionHashes>,
    serving: Option<&HandlerVersionHashes>,
    if_ambiguous: AmbiguousVersionPolicy,
) -> Result<Vec<HandlerVersionHashes>, ActionError> {
    let (module, manifest) = match name.split_once('+') {
        Some((module, manifest)) => (module, Some(manifest)),
        None => (name, None),
    };

    let hash_prefix = pins::parse_hash_prefix(module).map_err(ActionError::usage)?;
    candidates.retain(|version| version.sha256.starts_with(&hash_prefix));
    if let Some(first) = candidates.first()
        && let Some(other) = candidates
            .iter()
            .find(|version| version.sha256 != first.sha256)
    {
        let both = format!("{} and of {}", first.sha256, other.sha256);
        return Err(ActionError::conflict(format!(
            "{module} is the start of {both}"
        )));
    }

    match manifest {
        Some(NO_MANIFEST) => candidates.retain(|version| version.manifest.hash().is_none()),
        Some(manifest) => {
            let manifest = pins::parse_hash_prefix(manifest).map_err(ActionError::usage)?;
            candidates.retain(|version| {
                version
                    .manifest
                    .hash()
                    .is_some_and(|hash| hash.starts_with(&manifest))
            });
        }
        None => {}
    }

    let serving = match serving {
        Some(serving) if candidates.len() > 1 && candidates.contains(serving) => serving,
        _ => return Ok(candidates),
    };
    match if_ambiguous {
        AmbiguousVersionPolicy::PreferServing => Ok(vec![serving.clone()]),
        AmbiguousVersionPolicy::Reject => {
            let names: Vec<_> = candidates
                .iter()
                .map(HandlerVersionHashes::full_name)
                .collect();
            Err(ActionError::conflict(format!(
                "{module} serves already, and has had several manifests: name one of {}",
                names.join(", ")
            )))
        }
    }
}

pub(crate) fn short_hash(sha256: &str) -> &str {
    sha256.get(..SHORT_HASH_DIGITS).unwrap_or(sha256)
}
