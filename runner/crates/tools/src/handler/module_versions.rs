//! The versions of the module that serves a kind, for `handler versions`, `rollback`, `pin` and `unpin`.

use std::io;
use std::path::PathBuf;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::names::Name;
use hourhand_handlers::CachedModuleVersion;
use hourhand_handlers::survey::{HandlersDirSurvey, SurveyedModuleVersions};
use hourhand_handlers::versions::history::ModuleVersionHistory;
use hourhand_handlers::versions::pins::{self, ModuleBytesAndManifest};
use hourhand_handlers::versions::version::{HandlerVersionHashes, ManifestIdentity};

use super::fleet::BestEffortFleetReader;

mod find;
pub(super) mod names;
mod rollback_target;

/// The module that serves a kind, with its versions.
pub(super) struct ModuleVersions<'a> {
    pub(super) kind: &'a Name,
    pub(super) survey: HandlersDirSurvey,
    pub(super) fleet: BestEffortFleetReader,
    /// The module's index in `survey.modules`.
    pub(super) index: usize,
    /// Kept versions, the newest first.
    pub(super) kept: Vec<CachedModuleVersion>,
    history: ModuleVersionHistory,
}

impl ModuleVersions<'_> {
    /// What the survey of the handlers directory has found for this module.
    pub(super) fn surveyed(&self) -> &SurveyedModuleVersions {
        &self.survey.modules[self.index]
    }

    pub(super) fn stem(&self) -> &str {
        &self.surveyed().stem
    }

    pub(super) fn file(&self) -> PathBuf {
        self.survey.module_file(self.stem())
    }

    pub(super) fn directory_version(&self) -> Option<&HandlerVersionHashes> {
        self.surveyed().in_directory().map(|found| &found.version)
    }

    pub(super) fn promoted_version(&self) -> Option<&HandlerVersionHashes> {
        self.surveyed().promoted().map(|(found, _)| &found.version)
    }

    /// The version of this module that serves now.
    pub(super) fn serving_version(&self) -> Option<&HandlerVersionHashes> {
        let source = self.survey.decide().sources[self.index]?;
        let found = self.surveyed().version_from(source)?;
        Some(&found.version)
    }

    /// The pinned version, if it can serve.
    pub(super) fn pinned_version(&self) -> Option<&HandlerVersionHashes> {
        let pinned = self.surveyed().pinned.as_ref()?;
        pinned.kinds.is_ok().then_some(&pinned.version)
    }

    /// The promoted version, the one in the directory and the pinned one, as far as they exist.
    fn present_versions(&self) -> impl Iterator<Item = &HandlerVersionHashes> {
        [
            self.promoted_version(),
            self.directory_version(),
            self.pinned_version(),
        ]
        .into_iter()
        .flatten()
    }

    pub(super) fn has_served(&self, version: &HandlerVersionHashes) -> bool {
        self.history
            .served()
            .iter()
            .any(|served| served.version == *version)
    }

    /// Hashes of all known modules. Modules that are not kept in the cache come first.
    fn module_hashes(&self) -> Vec<&str> {
        let is_kept = |sha256: &str| self.kept.iter().any(|version| version.sha256 == sha256);

        let mut hashes: Vec<&str> = Vec::new();
        for version in self.present_versions() {
            if !is_kept(&version.sha256) && !hashes.contains(&version.sha256.as_str()) {
                hashes.push(&version.sha256);
            }
        }

        hashes.extend(self.kept.iter().map(|version| version.sha256.as_str()));
        hashes
    }

    /// All known pairs of module and manifest, with the last served first.
    pub(super) fn known_versions(&self) -> Vec<HandlerVersionHashes> {
        let mut versions: Vec<HandlerVersionHashes> = Vec::new();
        for sha256 in self.module_hashes() {
            let count_before = versions.len();
            let newest_first = self.history.served().iter().rev();
            let served = newest_first.map(|served| &served.version);
            for version in self.present_versions().chain(served) {
                if version.sha256 == sha256 && !versions.contains(version) {
                    versions.push(version.clone());
                }
            }

            let is_manifest_unknown = versions.len() == count_before;
            if is_manifest_unknown {
                versions.push(HandlerVersionHashes {
                    sha256: sha256.to_owned(),
                    manifest: ManifestIdentity::Directory,
                });
            }
        }
        versions
    }

    /// Reads a version from the directory, the cache or the pin.
    fn read_version(
        &self,
        version: &HandlerVersionHashes,
    ) -> Result<Option<ModuleBytesAndManifest>, ActionError> {
        if let Some((promoted, stored)) = self.surveyed().promoted()
            && promoted.version == *version
        {
            return Ok(Some(stored.clone()));
        }

        if self.directory_version() == Some(version)
            && let Ok(stored) = self.survey.read_from_directory(self.stem())
        {
            return Ok(Some(stored));
        }

        if let Some(cache) = self.survey.versions() {
            let read = cache
                .read_version(self.stem(), version)
                .or_else(none_if_not_found);
            if let Some(stored) = read.map_err(|error| self.unreadable_cache_error(&error))? {
                return Ok(Some(stored));
            }
        }

        // Some versions exist only as the copy beside the pin file.
        if self.pinned_version() == Some(version) {
            return Ok(pins::read_pinned_copy(
                self.survey.dir(),
                self.stem(),
                &version.sha256,
            ));
        }
        Ok(None)
    }

    fn unreadable_cache_error(&self, error: &io::Error) -> ActionError {
        let dir = self
            .survey
            .versions()
            .map(|versions| versions.dir().display().to_string())
            .unwrap_or_default();
        ActionError::failed(format!(
            "cannot read the versions in {dir}: {error}; run this as the runner's user, and with its cache_dir"
        ))
    }
}

fn none_if_not_found<T>(error: io::Error) -> io::Result<Option<T>> {
    if error.kind() == io::ErrorKind::NotFound {
        Ok(None)
    } else {
        Err(error)
    }
}
