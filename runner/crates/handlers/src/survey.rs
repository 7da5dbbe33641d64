//! Determines, for CLI commands, which versions of a handlers directory serve. It uses the same [`decide`] as a runner, but loads no code.
//!
//! It does not check whether a module can run, or whether the operator allows what its manifest requests. So an urgent
//! rollback needs neither a compiler nor the runner's settings.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use hourhand_core::names::Name;
use hourhand_sandbox::HandlerFileFormat;

use super::manifest::MANIFEST_BYTES_MAX;
use super::which_serves::{
    AvailableModuleVersions, ChoosableVersion, KindToModuleAssignment, ServingVersionSource,
    VersionsOfModule, decide,
};
use super::{CachedModuleVersion, HandlerVersionCache, MODULE_BYTES_MAX, sha256_of};
use crate::canary::CanariesRecord;
use crate::directory::{file_check, manifest_file};
use crate::files::path_state::PathState;
use crate::files::{module_path, read};
use crate::versions::candidate::{candidate_stem, is_candidate, manifest_path_of, served_stem};
use crate::versions::history::ModuleVersionHistory;
use crate::versions::history_file::was_webhook;
use crate::versions::pins::{self, ModuleBytesAndManifest, SavedManifestText, VersionPin};
use crate::versions::promotions::ModulePromotionHistory;
use crate::versions::rolled_back::RolledBackVersions;
use crate::versions::version::{HandlerVersionHashes, HandlerVersionMetadata, ManifestIdentity};

/// A handlers directory at one moment.
#[derive(Debug)]
pub struct HandlersDirSurvey {
    dir: PathBuf,
    versions: Option<HandlerVersionCache>,
    /// All module names, sorted: those in the directory, and those with kept versions.
    pub modules: Vec<SurveyedModuleVersions>,
}

/// The versions of one name.
#[derive(Debug, Clone)]
pub struct SurveyedModuleVersions {
    /// The name: `charge` of `charge.wasm`.
    pub stem: String,
    /// The version in the directory, or why it cannot be read.
    directory: Option<Result<InspectedHandlerVersion, String>>,
    /// Its pin.
    pub pin: Option<VersionPin>,
    /// The version that the pin names, if it is found.
    pub pinned: Option<InspectedHandlerVersion>,
    /// The versions that were rolled back.
    pub rolled_back: RolledBackVersions,
    /// The candidates that were promoted over the version in the directory.
    promotions: ModulePromotionHistory,
    /// The promoted version, if it is still kept.
    promoted: Option<(InspectedHandlerVersion, ModuleBytesAndManifest)>,
    /// Promotions that the store has withdrawn, and that no runner has taken back yet.
    withdrawn: Vec<HandlerVersionHashes>,
    /// The version that served last.
    last_served: Option<InspectedHandlerVersion>,
    /// Whether the module was removed after it last served.
    was_removed: bool,
}

/// The metadata of a version, read from its files without compiling it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectedHandlerVersion {
    /// The hashes that identify the version.
    pub version: HandlerVersionHashes,
    /// The text of its manifest.
    manifest: Option<String>,
    /// The format of its module.
    pub format: HandlerFileFormat,
    /// The size of its module, in bytes.
    pub size_bytes: u64,
    /// The kinds that it serves, or why it serves none.
    pub kinds: Result<Vec<Name>, String>,
    /// The kinds for which it declares steps.
    pub kinds_with_steps: Vec<Name>,
}

impl HandlersDirSurvey {
    /// Reads the handlers directory `dir`, and the versions that are kept of it. Without the store's `canaries`, the
    /// promotions are those that the runners of this machine have followed. Blocking.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn read(
        dir: &Path,
        versions: Option<HandlerVersionCache>,
        canaries: Option<&CanariesRecord>,
    ) -> io::Result<Self> {
        let mut stems = BTreeSet::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();

            // Most manifests are no handlers by themselves. A webhook that has served is among the
            // kept versions.
            if let Some(stem) = file_check::stem(&name)
                && module_path::existing_files(&dir.join(&*name), &|_| false)
                    .next()
                    .is_some()
            {
                stems.insert(stem.to_owned());
            } else if let Some(stem) = pins::stem(&name) {
                stems.insert(stem.to_owned());
            }
        }

        if let Some(versions) = &versions {
            // An error is ignored here, because listing the kept versions reports it.
            stems.extend(versions.stems().unwrap_or_default());
        }
        // A candidate serves nothing by itself.
        stems.retain(|stem| !is_candidate(stem));

        let mut survey = Self {
            dir: dir.to_owned(),
            versions,
            modules: Vec::new(),
        };
        survey.modules = stems
            .into_iter()
            .map(|stem| survey.survey_module(stem, canaries))
            .collect();
        Ok(survey)
    }

    /// Finds all versions of one name: in the directory, pinned, promoted, and last served.
    fn survey_module(
        &self,
        stem: String,
        canaries: Option<&CanariesRecord>,
    ) -> SurveyedModuleVersions {
        let versions = self.versions.as_ref();
        let file = self.module_file(&stem);

        let exists = PathState::at(&file) != PathState::Missing;
        let directory = exists.then(|| match self.read_from_directory(&stem) {
            Ok(stored) => Ok(self.inspect_version(&stem, &stored)),
            Err(error) => Err(error.to_string()),
        });

        let pin = pins::read(&self.dir, &stem);
        let pinned = pin.as_ref().and_then(|pin| {
            let hash_prefix = pin.hash_prefix.as_ref().ok()?;
            let stored = pins::find_version(&file, hash_prefix, versions, MODULE_BYTES_MAX).ok()?;
            Some(self.inspect_version(&stem, &stored))
        });

        let history = versions
            .and_then(|versions| versions.history_with_rollbacks(&stem).ok())
            .unwrap_or_default();
        let last_served = history.newest().and_then(|newest| {
            let stored = versions?.read_version(&stem, &newest.version).ok()??;
            Some(self.inspect_version(&stem, &stored))
        });
        let rolled_back = versions.and_then(|versions| versions.rolled_back(&stem).ok());

        let mut module = SurveyedModuleVersions {
            rolled_back: rolled_back.unwrap_or_default(),
            stem,
            directory,
            pin,
            pinned,
            promotions: ModulePromotionHistory::default(),
            promoted: None,
            withdrawn: Vec::new(),
            last_served,
            was_removed: history.newest_unless_removed().is_none(),
        };
        if exists {
            self.apply_promotions(&mut module, canaries);
        }
        module
    }

    /// Fills in the module's promoted and withdrawn versions as a runner would, but persists nothing.
    fn apply_promotions(
        &self,
        module: &mut SurveyedModuleVersions,
        canaries: Option<&CanariesRecord>,
    ) {
        let stem = module.stem.as_str();
        if let Some(versions) = &self.versions {
            module.promotions = versions.promotions(stem);
        }

        let next_stem = candidate_stem(stem);
        let stored_candidate = self.read_from_directory(&next_stem).ok();
        let candidate_file = self.module_file(&next_stem);
        let has_own_manifest =
            manifest_path_of(&candidate_file) == candidate_file.with_extension("toml");
        let candidate = stored_candidate.as_ref().and_then(|stored| {
            Some(HandlerVersionMetadata {
                has_own_manifest,
                ..self.inspect_version(&next_stem, stored).metadata()?
            })
        });

        let (promotions, withdrawn) = module.versions().synced_promotions(candidate, canaries);
        module.promotions = promotions;
        module.withdrawn = withdrawn;

        if let Some(promoted) = module.promotions.stable() {
            module.promoted = self.read_promoted(stem, promoted, stored_candidate);
        }
    }

    /// Reads a promoted version from the candidate's file, or else from the kept versions.
    fn read_promoted(
        &self,
        stem: &str,
        promoted: &HandlerVersionMetadata,
        candidate: Option<ModuleBytesAndManifest>,
    ) -> Option<(InspectedHandlerVersion, ModuleBytesAndManifest)> {
        let bytes = match candidate {
            Some(candidate) if sha256_of(&candidate.bytes) == promoted.sha256 => candidate.bytes,
            _ => self
                .versions
                .as_ref()?
                .read_stable_or_candidate(stem, &promoted.sha256)?,
        };
        let manifest = match &promoted.manifest {
            Some(text) => SavedManifestText::Text(text.clone()),
            None => SavedManifestText::None,
        };

        let stored = ModuleBytesAndManifest { bytes, manifest };
        Some((self.inspect_version(stem, &stored), stored))
    }

    /// The handlers directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The module file of a name.
    pub fn module_file(&self, stem: &str) -> PathBuf {
        module_path::resolve(&self.dir, stem, &|stem| {
            was_webhook(self.versions.as_ref(), stem)
        })
    }

    /// The version in the directory.
    ///
    /// # Errors
    /// When the module cannot be read, or is too large.
    pub fn read_from_directory(&self, stem: &str) -> io::Result<ModuleBytesAndManifest> {
        let bytes = read::whole_file(&self.module_file(stem), MODULE_BYTES_MAX)?;
        Ok(ModuleBytesAndManifest {
            bytes,
            manifest: self.manifest_in_directory(stem),
        })
    }

    /// The manifest in the directory. One that cannot be read is `Unknown`: [`inspect_version`](Self::inspect_version) returns the error.
    fn manifest_in_directory(&self, stem: &str) -> SavedManifestText {
        let toml = manifest_path_of(&self.module_file(stem));
        if PathState::at(&toml) == PathState::Missing {
            return SavedManifestText::None;
        }

        let Ok(bytes) = read::whole_file(&toml, MANIFEST_BYTES_MAX) else {
            return SavedManifestText::Unknown;
        };
        hourhand_util::text::decode_text(&bytes)
            .map_or(SavedManifestText::Unknown, SavedManifestText::Text)
    }

    /// Describes a stored version. If its manifest is unknown, the one in the directory applies.
    pub fn inspect_version(
        &self,
        stem: &str,
        stored: &ModuleBytesAndManifest,
    ) -> InspectedHandlerVersion {
        let manifest = match stored.applied_manifest() {
            SavedManifestText::Unknown => self.manifest_in_directory(stem),
            own => own,
        };
        let parsed = match &manifest {
            SavedManifestText::None => Ok(None),
            SavedManifestText::Text(text) => {
                manifest_file::parse(&format!("{stem}.toml"), text.clone()).map(Some)
            }
            SavedManifestText::Unknown => {
                manifest_file::manifest_beside(&self.module_file(stem)).map(|_| None)
            }
        };

        let format = self.format_of(stem, &stored.bytes);
        let kinds = parsed
            .map_err(|problems| problems.to_string())
            .and_then(|parsed| {
                let manifest = parsed.as_ref().map(|parsed| &parsed.manifest);
                file_check::check_early_reads(&stored.bytes, manifest)?;
                file_check::module_kinds(format, stem, &stored.bytes, manifest)
            });

        let (key, manifest) = match manifest {
            SavedManifestText::None => (ManifestIdentity::None, None),
            SavedManifestText::Text(text) => (ManifestIdentity::from_text(Some(&text)), Some(text)),
            SavedManifestText::Unknown => (ManifestIdentity::Directory, None),
        };
        let version = HandlerVersionHashes {
            sha256: sha256_of(&stored.bytes),
            manifest: key,
        };
        let kinds_with_steps = file_check::kinds_with_steps(&stored.bytes);

        InspectedHandlerVersion {
            version,
            manifest,
            format,
            size_bytes: stored.bytes.len() as u64,
            kinds,
            kinds_with_steps,
        }
    }

    /// The format of a version. The file in the directory may be broken, so only its name shows what it should be.
    fn format_of(&self, stem: &str, bytes: &[u8]) -> HandlerFileFormat {
        let file = self.module_file(stem);
        let by_name = file_check::format_of(&file);
        let by_bytes = HandlerFileFormat::from_contents(bytes);
        let is_in_directory =
            || read::whole_file(&file, MODULE_BYTES_MAX).is_ok_and(|contents| contents == bytes);

        if by_name != by_bytes && is_in_directory() {
            by_name
        } else {
            by_bytes
        }
    }

    /// Which versions serve.
    pub fn decide(&self) -> KindToModuleAssignment {
        decide(&self.available_versions())
    }

    fn available_versions(&self) -> Vec<AvailableModuleVersions<'_>> {
        self.modules
            .iter()
            .map(|module| module.versions().available())
            .collect()
    }

    /// Which versions would serve if the module at `index` were pinned to `pinned`, or unpinned for
    /// `None`.
    pub fn decide_with_pin(
        &self,
        index: usize,
        pinned: Option<&InspectedHandlerVersion>,
    ) -> KindToModuleAssignment {
        let changed = VersionsOfModule {
            has_pin: pinned.is_some(),
            pinned,
            // `unpin` also ends a rollback.
            rolled_back: &RolledBackVersions::default(),
            ..self.modules[index].versions()
        };

        let mut available = self.available_versions();
        available[index] = changed.available();
        decide(&available)
    }

    /// Whether any version in the history of `stem` served `kind`.
    pub fn has_served(&self, stem: &str, kind: &Name) -> bool {
        let Some(versions) = &self.versions else {
            return false;
        };

        let history = versions.history(stem).unwrap_or_default();
        history.served().iter().any(|served| {
            let stored = versions.read_version(stem, &served.version).ok().flatten();
            stored.is_some_and(|stored| self.inspect_version(stem, &stored).serves(kind))
        })
    }

    /// Where versions are kept; `None` when the cache is off.
    pub fn versions(&self) -> Option<&HandlerVersionCache> {
        self.versions.as_ref()
    }

    /// The kept versions of a name, newest first, and its history.
    ///
    /// # Errors
    /// When they cannot be read.
    pub fn kept_versions_and_history(
        &self,
        module: &SurveyedModuleVersions,
    ) -> io::Result<(Vec<CachedModuleVersion>, ModuleVersionHistory)> {
        let Some(versions) = &self.versions else {
            return Ok(Default::default());
        };

        let mut history = versions.history_with_rollbacks(&module.stem)?;
        for version in &module.withdrawn {
            history.record_withdrawal(version);
        }

        Ok((versions.list(&module.stem)?, history))
    }
}

/// A version of a module, with the text of its manifest.
pub struct ModuleWithManifest {
    /// The name under which it serves.
    pub name: String,
    pub bytes: Vec<u8>,
    pub manifest: Option<String>,
}

/// Finds the module with this hash in the handlers directory `dir` or its kept versions. Returns the name under which it
/// serves, its bytes, and its current manifest. Of several names with these bytes, the one that serves `kind` goes first. Blocking.
pub fn find_module(
    dir: &Path,
    versions: Option<&HandlerVersionCache>,
    kind: &str,
    sha256: &str,
) -> Option<ModuleWithManifest> {
    let mut stems: BTreeSet<String> = versions
        .and_then(|it| it.stems().ok())
        .unwrap_or_default()
        .into_iter()
        .collect();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        stems.extend(file_check::stem(&entry.file_name().to_string_lossy()).map(str::to_owned));
    }

    let survey = HandlersDirSurvey {
        dir: dir.to_owned(),
        versions: None,
        modules: Vec::new(),
    };
    let matches = stems.into_iter().filter_map(|stem| {
        let stored = pins::find_version(
            &survey.module_file(&stem),
            sha256,
            versions,
            MODULE_BYTES_MAX,
        )
        .ok()?;
        let InspectedHandlerVersion {
            kinds, manifest, ..
        } = survey.inspect_version(&stem, &stored);

        let serves_kind = kinds.is_ok_and(|kinds| kinds.iter().any(|it| it.as_str() == kind));
        // A name that is only among the kept versions may be the one that the module had before.
        let is_in_directory = survey.module_file(&stem).exists();
        let rank = (!serves_kind, !is_in_directory);

        let module = ModuleWithManifest {
            name: served_stem(&stem).to_owned(),
            bytes: stored.bytes,
            manifest,
        };
        Some((rank, module))
    });

    let (_, best) = matches.min_by_key(|(rank, _)| *rank)?;
    Some(best)
}

impl SurveyedModuleVersions {
    /// The version in the directory, if it can be read.
    pub fn in_directory(&self) -> Option<&InspectedHandlerVersion> {
        self.directory.as_ref()?.as_ref().ok()
    }

    /// The version in the directory, if it was rolled back.
    pub fn rolled_back_in_directory(&self) -> Option<&InspectedHandlerVersion> {
        self.versions().rolled_back_in_directory()
    }

    /// The candidate that was promoted over the version in the directory, with its files.
    pub fn promoted(&self) -> Option<&(InspectedHandlerVersion, ModuleBytesAndManifest)> {
        self.promoted.as_ref()
    }

    /// The version that is to serve unless there is a pin.
    pub fn stable(&self) -> Option<&InspectedHandlerVersion> {
        self.promoted()
            .map(|(version, _)| version)
            .or(self.in_directory())
    }

    /// The version that comes from this source.
    pub fn version_from(&self, source: ServingVersionSource) -> Option<&InspectedHandlerVersion> {
        self.versions().version_from(source)
    }

    /// The versions that a runner would have after its start.
    fn versions(&self) -> VersionsOfModule<'_, InspectedHandlerVersion> {
        let mut versions = VersionsOfModule {
            stem: &self.stem,
            has_pin: self.pin.is_some(),
            pinned: self.pinned.as_ref(),
            promotions: &self.promotions,
            promoted: self.promoted().map(|(version, _)| version),
            has_module_file: self.directory.is_some(),
            in_directory: self.in_directory(),
            last_served: None,
            rolled_back: &self.rolled_back,
        };

        if versions.may_restore_last_served(self.was_removed) {
            versions.last_served = self.last_served.as_ref();
        }
        versions
    }

    /// Whether the pinned version, the stable one, the one in the directory or the one that served last has the kind.
    pub fn any_version_has_kind(&self, kind: &Name) -> bool {
        let versions = [
            self.pinned.as_ref(),
            self.stable(),
            self.in_directory(),
            self.last_served.as_ref(),
        ];
        versions
            .into_iter()
            .flatten()
            .any(|version| version.serves(kind))
    }
}

impl ChoosableVersion for InspectedHandlerVersion {
    fn hashes(&self) -> HandlerVersionHashes {
        self.version.clone()
    }

    fn usable_kinds(&self) -> Option<&[Name]> {
        self.kinds.as_deref().ok()
    }

    /// Describes it as a version with the stable file's manifest.
    fn metadata(&self) -> Option<HandlerVersionMetadata> {
        Some(HandlerVersionMetadata {
            sha256: self.version.sha256.clone(),
            manifest: self.manifest.clone(),
            has_own_manifest: false,
            kinds: self.kinds.clone().ok()?,
        })
    }
}

impl InspectedHandlerVersion {
    /// Whether it has the kind.
    pub fn serves(&self, kind: &Name) -> bool {
        self.kinds.as_ref().is_ok_and(|kinds| kinds.contains(kind))
    }
}
