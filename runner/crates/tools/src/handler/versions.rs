//! `handler versions`: lists the versions of the module that serves a kind.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::jobs::listing;
use hourhand_commands::print::table::TextTable;
use hourhand_config::HandlerDirs;
use hourhand_core::names::Name;
use hourhand_handlers::survey::{HandlersDirSurvey, SurveyedModuleVersions};
use hourhand_handlers::versions::history::ModuleVersionHistory;
use hourhand_handlers::versions::pins::{self, ModuleBytesAndManifest};
use hourhand_handlers::versions::version::{HandlerVersionHashes, ManifestIdentity, NO_MANIFEST};
use hourhand_handlers::which_serves::KindToModuleAssignment;
use hourhand_handlers::{CachedModuleVersion, HandlerVersionCache};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::fleet::BestEffortFleetReader;
use crate::{SHORT_HASH_DIGITS, print_warnings};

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

/// What to do if a name matches several versions of one module, one of which serves now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AmbiguousVersionPolicy {
    /// For a pin, which may hold the current version in place.
    PreferServing,
    /// For a rollback, which is meant to change the version.
    Reject,
}

/// A row of `handler versions`.
#[derive(Debug, Serialize)]
pub(super) struct HandlerVersionOut {
    pub(super) sha256: String,
    /// Hash of its manifest; `null` without a manifest, or if it is unknown.
    pub(super) manifest_sha256: Option<String>,
    /// When it last replaced another version.
    pub(super) loaded_at: Option<String>,
    pub(super) size_bytes: u64,
    pub(super) in_folder: bool,
    pub(super) pinned: bool,
    /// Whether it was promoted over the version in the directory.
    pub(super) promoted: bool,
    /// Whether it serves now.
    pub(super) serves: bool,
    pub(super) kept: bool,
    /// Whether it has ever served.
    pub(super) served: bool,
    /// Whether `rollback` would pin it.
    pub(super) before: bool,
    /// Whether a rollback keeps it from serving from the directory.
    pub(super) rolled_back: bool,
}

/// Runs `handler versions`.
pub(super) async fn run(
    context: &mut CommandContext,
    kind: &Name,
) -> Result<ExitCode, ActionError> {
    let module = ModuleVersions::find(context, kind).await?;

    let mut serving = BTreeMap::new();
    if let Some(version) = module.serving_version() {
        serving.insert(kind.clone(), version.full_name());
    }
    print_warnings(
        &module
            .fleet
            .describe_differing_runners(&serving, Duration::ZERO)
            .await,
    );

    Ok(print_versions(context, module.version_rows(), "directory"))
}

/// Prints versions. `origin_label` is the word for where new versions arrive.
pub(super) fn print_versions(
    context: &mut CommandContext,
    versions: Vec<HandlerVersionOut>,
    origin_label: &str,
) -> ExitCode {
    if context.out.is_json() {
        listing::print_json_list(context, versions);
        return ExitCode::Done;
    }

    let mut table = TextTable::new(&["sha256", "manifest", "loaded", "size", "where"]);
    for version in versions {
        let flags = [
            (version.serves, "serves"),
            (version.pinned, "pinned"),
            (version.promoted, "promoted"),
            (version.in_folder, origin_label),
            (version.kept, "kept"),
            (!version.served, "never served"),
            (version.rolled_back, "rolled back"),
            (version.before, "rollback goes here"),
        ];
        let labels: Vec<_> = flags
            .into_iter()
            .filter_map(|(is_set, label)| is_set.then_some(label))
            .collect();
        let manifest = version.manifest_sha256.as_deref().map_or("-", short_hash);

        table.add_row([
            short_hash(&version.sha256).to_owned(),
            manifest.to_owned(),
            version.loaded_at.unwrap_or_default(),
            format!("{} bytes", version.size_bytes),
            labels.join(", "),
        ]);
    }
    table.print(&mut context.out, "no versions");
    ExitCode::Done
}

impl<'a> ModuleVersions<'a> {
    /// Finds the module of a kind, and reads its kept versions and its history.
    pub(super) async fn find(
        context: &CommandContext,
        kind: &'a Name,
    ) -> Result<Self, ActionError> {
        let mut module = Self::find_without_versions(context, kind).await?;
        let kept = module.survey.kept_versions_and_history(module.surveyed());
        (module.kept, module.history) =
            kept.map_err(|error| module.unreadable_cache_error(&error))?;
        Ok(module)
    }

    /// Finds the module that serves a kind, or could serve it, or has served it. Does not read the kept versions:
    /// removing a pin needs no right to read them.
    pub(super) async fn find_without_versions(
        context: &CommandContext,
        kind: &'a Name,
    ) -> Result<Self, ActionError> {
        let HandlerDirs {
            handlers: dir,
            cache_dir,
        } = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?;
        hourhand_config::setup::check_handlers_dir(&dir)
            .map_err(|error| ActionError::usage(format!("{error:#}")))?;

        let versions =
            cache_dir.map(|cache| HandlerVersionCache::for_directory(&cache, &dir).read_only());
        let fleet = BestEffortFleetReader::connect_or_offline(context).await;
        let survey = HandlersDirSurvey::read(&dir, versions, fleet.canaries.as_deref()).map_err(
            |error| ActionError::usage(format!("cannot read {}: {error}", dir.display())),
        )?;

        let decision = survey.decide();
        let index = find_module_index(&survey, &decision, kind)
            .ok_or_else(|| unknown_kind_error(kind, &dir, &decision))?;

        Ok(Self {
            kind,
            survey,
            fleet,
            index,
            kept: Vec::new(),
            history: ModuleVersionHistory::default(),
        })
    }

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

    fn promoted_version(&self) -> Option<&HandlerVersionHashes> {
        self.surveyed().promoted().map(|(found, _)| &found.version)
    }

    /// The version of this module that serves now.
    fn serving_version(&self) -> Option<&HandlerVersionHashes> {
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

    fn has_served(&self, version: &HandlerVersionHashes) -> bool {
        self.history
            .served()
            .iter()
            .any(|served| served.version == *version)
    }

    /// The version that served before the current one, or before a stable version that has never served.
    fn rollback_target(&self) -> Option<&HandlerVersionHashes> {
        let served = match (self.pinned_version(), &self.surveyed().pin) {
            (Some(pinned), _) => self.history.rollback_target(pinned),
            // The pinned version cannot serve, so the last one keeps serving.
            (None, Some(_)) => self
                .history
                .rollback_target(&self.history.newest()?.version),
            (None, None) => {
                let stable = self.promoted_version().or(self.directory_version());
                self.history.rollback_target_for_directory(stable)
            }
        };
        served.map(|served| &served.version)
    }

    /// The versions that a rollback to `target` marks as rolled back.
    pub(super) fn abandoned_by_rollback_to(
        &self,
        target: &HandlerVersionHashes,
    ) -> Vec<HandlerVersionHashes> {
        let promoted = self.promoted_version();
        let is_target_in_history = self
            .history
            .served()
            .iter()
            .any(|served| served.version == *target && !served.rolled_back);
        // The file behind a promotion may be older than the target, and a later rollback may need it.
        let does_history_decide =
            |file| promoted.is_some() && is_target_in_history && self.has_served(file);

        let mut about_to_serve = Vec::new();
        // Behind a pin, the directory may have a fix already.
        if self.surveyed().pin.is_none() {
            let file = self.directory_version();
            about_to_serve.extend(promoted);
            about_to_serve.extend(file.filter(|&file| !does_history_decide(file)));
        }
        self.history.versions_to_roll_back(target, &about_to_serve)
    }

    /// The version before `target`, if it has the same module, and `target` has the manifest that serves now. After a slow
    /// copy, `target` is then a mixture of two deploys.
    pub(super) fn with_earlier_manifest(
        &self,
        target: &HandlerVersionHashes,
    ) -> Option<&HandlerVersionHashes> {
        let earlier = &self.history.rollback_target(target)?.version;
        let keeps_manifest = self.serving_version()?.manifest == target.manifest;
        (keeps_manifest && earlier.sha256 == target.sha256).then_some(earlier)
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
    fn known_versions(&self) -> Vec<HandlerVersionHashes> {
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

    /// The rows that `handler versions` prints.
    fn version_rows(&self) -> Vec<HandlerVersionOut> {
        self.known_versions()
            .into_iter()
            .map(|version| self.version_row(version))
            .collect()
    }

    fn version_row(&self, version: HandlerVersionHashes) -> HandlerVersionOut {
        let module = self.surveyed();
        let kept = self.kept.iter().find(|kept| kept.sha256 == version.sha256);
        let surveyed = [
            module.stable(),
            module.in_directory(),
            module.pinned.as_ref(),
        ]
        .into_iter()
        .flatten()
        .find(|found| found.version.sha256 == version.sha256);
        let size_bytes = match (kept, surveyed) {
            (Some(kept), _) => kept.size_bytes,
            (None, Some(found)) => found.size_bytes,
            (None, None) => 0,
        };

        HandlerVersionOut {
            manifest_sha256: version.manifest.hash().map(str::to_owned),
            loaded_at: kept.map(|kept| rfc3339(kept.since_ms)),
            size_bytes,
            in_folder: self.directory_version() == Some(&version),
            pinned: self.pinned_version() == Some(&version),
            promoted: self.promoted_version() == Some(&version),
            serves: self.serving_version() == Some(&version),
            kept: kept.is_some(),
            served: self.has_served(&version),
            before: self.rollback_target() == Some(&version),
            rolled_back: module.rolled_back.contains(&version),
            sha256: version.sha256,
        }
    }

    /// Refuses to choose a version while a runner serves a promoted one that this machine has no trace of. The choice would be
    /// one version too early.
    pub(super) async fn check_promoted_is_known(&self) -> Result<(), ActionError> {
        let known: Vec<String> = self
            .known_versions()
            .iter()
            .map(HandlerVersionHashes::full_name)
            .collect();
        let promoted = self.fleet.promoted_versions(self.kind).await;
        let Some((version, runner)) = promoted
            .iter()
            .find(|(version, _)| !known.contains(version))
        else {
            return Ok(());
        };

        Err(ActionError::conflict(format!(
            "nothing was changed: runner {runner} serves the promoted version {version}, which is neither in the directory nor \
             in this cache_dir. Use the runner's cache_dir, or name a version; {}",
            self.describe_known_versions()
        )))
    }

    pub(super) fn read_rollback_target(&self) -> Result<ModuleBytesAndManifest, ActionError> {
        let Some(target) = self.rollback_target() else {
            let location = match self.survey.versions() {
                None => "no versions are kept, as cache_dir is off".to_owned(),
                Some(versions) => format!("kept in {}", versions.dir().display()),
            };
            let hint = if self.module_hashes().len() > 1 {
                ": --to HASH pins any of them"
            } else {
                ""
            };
            return Err(ActionError::not_found(format!(
                "no earlier version of {} has served from {}; {} ({location}){hint}",
                self.kind,
                self.file().display(),
                self.describe_known_versions()
            )));
        };

        self.read_version(target)?.ok_or_else(|| {
            let name = self.display_name(target);
            ActionError::not_found(format!(
                "version {name} served before, but is no longer kept; {}",
                self.describe_known_versions()
            ))
        })
    }

    /// Finds a version by its name: see [`match_version_name`].
    pub(super) fn read_named_version(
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

    /// The short name of a version: the module's hash, with that of the manifest if the module has several.
    pub(super) fn display_name(&self, version: &HandlerVersionHashes) -> String {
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

    fn describe_known_versions(&self) -> String {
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

/// The index in `survey.modules` of the module that serves `kind`, or else could serve it, or else
/// has served it.
fn find_module_index(
    survey: &HandlersDirSurvey,
    decision: &KindToModuleAssignment,
    kind: &Name,
) -> Option<usize> {
    if let Some(index) = decision.serving_module_index(kind) {
        return Some(index);
    }

    // A module with the name of the kind comes first.
    let mut modules: Vec<_> = survey.modules.iter().enumerate().collect();
    modules.sort_by_key(|(_, module)| module.stem != kind.as_str());

    for (index, module) in &modules {
        let is_pinned_namesake = module.stem == kind.as_str() && module.pin.is_some();
        if module.any_version_has_kind(kind) || is_pinned_namesake {
            return Some(*index);
        }
    }

    modules
        .into_iter()
        .find(|(_, module)| survey.has_served(&module.stem, kind))
        .map(|(index, _)| index)
}

/// The candidates that `name` may mean. A name is the first digits of a module's hash. If the module
/// has had several manifests, `+` and the first digits of a manifest's hash select one.
pub(super) fn match_version_name(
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

fn none_if_not_found<T>(error: io::Error) -> io::Result<Option<T>> {
    if error.kind() == io::ErrorKind::NotFound {
        Ok(None)
    } else {
        Err(error)
    }
}

fn short_hash(sha256: &str) -> &str {
    sha256.get(..SHORT_HASH_DIGITS).unwrap_or(sha256)
}

fn unknown_kind_error(kind: &Name, dir: &Path, decision: &KindToModuleAssignment) -> ActionError {
    let kinds: Vec<&str> = decision.by_kind.keys().map(Name::as_str).collect();
    let served = if kinds.is_empty() {
        "none".to_owned()
    } else {
        kinds.join(", ")
    };
    ActionError::not_found(format!(
        "no module in {} serves {kind}; served kinds: {served}",
        dir.display()
    ))
}
