//! `handler versions`: lists the versions of the module that serves a kind.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::jobs::listing;
use hourhand_commands::print::output::{note, plain};
use hourhand_commands::print::table::Table;
use hourhand_core::names::Name;
use hourhand_handlers::survey::{Survey, SurveyedName};
use hourhand_handlers::versions::history::History;
use hourhand_handlers::versions::pins::{self, StoredVersion};
use hourhand_handlers::versions::version::{ManifestKey, NO_MANIFEST, VersionKey};
use hourhand_handlers::which_serves::Decision;
use hourhand_handlers::{Version, Versions};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::fleet::Fleet;

/// The module that serves a kind, with its versions.
pub(super) struct ModuleVersions<'a> {
    pub(super) kind: &'a Name,
    pub(super) survey: Survey,
    pub(super) fleet: Fleet,
    /// Its index in `survey.names`.
    pub(super) place: usize,
    /// Kept versions, the newest first.
    pub(super) kept: Vec<Version>,
    history: History,
}

/// A version in the answer.
#[derive(Debug, Serialize)]
pub(super) struct VersionOut {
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
pub(super) async fn run(context: &mut Context, kind: &Name) -> Result<ExitCode, ActionError> {
    let subject = ModuleVersions::find(context, kind).await?;
    let serving = subject
        .serving()
        .map(|version| (kind.clone(), version.full_name()));
    for line in subject
        .fleet
        .differing(&serving.into_iter().collect(), Duration::ZERO)
        .await
    {
        note(&plain(&format!("warning: {line}")));
    }
    Ok(show(context, subject.all(), "directory"))
}

/// Prints versions. `place` is the word for where new versions arrive.
pub(super) fn show(context: &mut Context, versions: Vec<VersionOut>, place: &str) -> ExitCode {
    if context.out.json() {
        listing::whole(context, versions);
        return ExitCode::Done;
    }
    let mut table = Table::new(&["sha256", "manifest", "loaded", "size", "where"]);
    for version in versions {
        let places = [
            (version.serves, "serves"),
            (version.pinned, "pinned"),
            (version.promoted, "promoted"),
            (version.in_folder, place),
            (version.kept, "kept"),
            (!version.served, "never served"),
            (version.rolled_back, "rolled back"),
            (version.before, "rollback goes here"),
        ];
        table.row([
            short(&version.sha256).to_owned(),
            version
                .manifest_sha256
                .as_deref()
                .map_or("-", short)
                .to_owned(),
            version.loaded_at.unwrap_or_default(),
            format!("{} bytes", version.size_bytes),
            places
                .iter()
                .filter(|(is, _)| *is)
                .map(|(_, place)| *place)
                .collect::<Vec<_>>()
                .join(", "),
        ]);
    }
    table.print(&mut context.out, "no versions");
    ExitCode::Done
}

impl<'a> ModuleVersions<'a> {
    pub(super) async fn find(context: &Context, kind: &'a Name) -> Result<Self, ActionError> {
        let mut subject = Self::find_without_versions(context, kind).await?;
        let kept = subject.survey.kept(subject.name());
        (subject.kept, subject.history) = kept.map_err(|error| subject.unreadable(&error))?;
        Ok(subject)
    }

    /// Finds the module that serves a kind, or could serve it, or has served it. Does not read the kept versions:
    /// removing a pin needs no right to read them.
    pub(super) async fn find_without_versions(
        context: &Context,
        kind: &'a Name,
    ) -> Result<Self, ActionError> {
        let (dir, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
        hourhand_config::setup::check_handlers_dir(&dir)
            .map_err(|e| ActionError::usage(format!("{e:#}")))?;
        let versions = cache_dir.map(|cache| Versions::of_folder(&cache, &dir).read_only());
        let fleet = Fleet::ask(context).await;
        let survey = Survey::of(&dir, versions, fleet.canaries.as_deref()).map_err(|error| {
            ActionError::usage(format!("cannot read {}: {error}", dir.display()))
        })?;
        let decision = survey.decide();
        // A module with the name of the kind comes first.
        let mut places: Vec<usize> = (0..survey.names.len()).collect();
        places.sort_by_key(|place| survey.names[*place].stem != kind.as_str());
        let first = |knows: &dyn Fn(&SurveyedName) -> bool| {
            places
                .iter()
                .copied()
                .find(|place| knows(&survey.names[*place]))
        };
        let place = decision
            .server(kind)
            .or_else(|| {
                first(&|name| name.knows(kind) || name.stem == kind.as_str() && name.pin.is_some())
            })
            .or_else(|| first(&|name| survey.has_served(&name.stem, kind)));
        let place = place.ok_or_else(|| unknown(kind, &dir, &decision))?;
        Ok(Self {
            kind,
            survey,
            fleet,
            place,
            kept: Vec::new(),
            history: History::default(),
        })
    }

    pub(super) fn name(&self) -> &SurveyedName {
        &self.survey.names[self.place]
    }

    pub(super) fn stem(&self) -> &str {
        &self.name().stem
    }

    pub(super) fn file(&self) -> PathBuf {
        self.survey.file(self.stem())
    }

    pub(super) fn in_folder(&self) -> Option<&VersionKey> {
        self.name().in_folder().map(|found| &found.version)
    }

    fn promoted(&self) -> Option<&VersionKey> {
        self.name().promoted().map(|(found, _)| &found.version)
    }

    /// The version of this module that serves now.
    fn serving(&self) -> Option<&VersionKey> {
        Some(
            &self
                .name()
                .of(self.survey.decide().sources[self.place]?)?
                .version,
        )
    }

    /// The pinned version, if it can serve.
    pub(super) fn pinned(&self) -> Option<&VersionKey> {
        self.name()
            .pinned
            .as_ref()
            .filter(|found| found.kinds.is_ok())
            .map(|found| &found.version)
    }

    /// The version that served before the current one, or before a stable version that has never served.
    fn before(&self) -> Option<&VersionKey> {
        let served = match (self.pinned(), &self.name().pin) {
            (Some(pinned), _) => self.history.before(pinned),
            // The pinned version cannot serve, so the last one keeps serving.
            (None, Some(_)) => self.history.before(&self.history.newest()?.version),
            (None, None) => self
                .history
                .before_folder(self.promoted().or(self.in_folder())),
        };
        served.map(|served| &served.version)
    }

    pub(super) fn left_by_rollback_to(&self, target: &VersionKey) -> Vec<VersionKey> {
        let mut about_to_serve = Vec::new();
        // Behind a pin, the directory may have a fix already.
        if self.name().pin.is_none() {
            about_to_serve.extend(self.promoted());
            about_to_serve.extend(self.in_folder());
        }
        self.history.left_by_rollback(target, &about_to_serve)
    }

    /// The version before `target`, if it has the same module, and `target` has the manifest that serves now. After a slow
    /// copy, `target` is then a mixture of two deploys.
    pub(super) fn with_earlier_manifest(&self, target: &VersionKey) -> Option<&VersionKey> {
        let earlier = &self.history.before(target)?.version;
        let keeps_manifest = self.serving()?.manifest == target.manifest;
        (keeps_manifest && earlier.sha256 == target.sha256).then_some(earlier)
    }

    /// Hashes of all known modules. Modules that are not kept in the cache come first.
    fn hashes(&self) -> Vec<&str> {
        let kept = |sha256: &str| self.kept.iter().any(|version| version.sha256 == sha256);
        let mut all: Vec<&str> = Vec::new();
        for version in [self.promoted(), self.in_folder(), self.pinned()]
            .into_iter()
            .flatten()
        {
            if !kept(&version.sha256) && !all.contains(&version.sha256.as_str()) {
                all.push(&version.sha256);
            }
        }
        all.extend(self.kept.iter().map(|version| version.sha256.as_str()));
        all
    }

    /// All known pairs of module and manifest, with the last served first.
    fn versions(&self) -> Vec<VersionKey> {
        let served = || {
            self.history
                .served()
                .iter()
                .rev()
                .map(|served| &served.version)
        };
        let mut all: Vec<VersionKey> = Vec::new();
        for sha256 in self.hashes() {
            let before = all.len();
            let known = [self.promoted(), self.in_folder(), self.pinned()]
                .into_iter()
                .flatten()
                .chain(served());
            for version in known.filter(|version| version.sha256 == sha256) {
                if !all.contains(version) {
                    all.push(version.clone());
                }
            }
            if all.len() == before {
                all.push(VersionKey {
                    sha256: sha256.to_owned(),
                    manifest: ManifestKey::Directory,
                });
            }
        }
        all
    }

    fn all(&self) -> Vec<VersionOut> {
        let line = |version: VersionKey| {
            let kept = self.kept.iter().find(|kept| kept.sha256 == version.sha256);
            let beside = [
                self.name().stable(),
                self.name().in_folder(),
                self.name().pinned.as_ref(),
            ]
            .into_iter()
            .flatten();
            let size = beside
                .filter(|found| found.version.sha256 == version.sha256)
                .map(|f| f.size_bytes)
                .next();
            VersionOut {
                manifest_sha256: version.manifest.hash().map(str::to_owned),
                loaded_at: kept.map(|version| rfc3339(version.since_ms)),
                size_bytes: kept
                    .map(|version| version.size_bytes)
                    .or(size)
                    .unwrap_or_default(),
                in_folder: self.in_folder() == Some(&version),
                pinned: self.pinned() == Some(&version),
                promoted: self.promoted() == Some(&version),
                serves: self.serving() == Some(&version),
                kept: kept.is_some(),
                served: self
                    .history
                    .served()
                    .iter()
                    .any(|served| served.version == version),
                before: self.before() == Some(&version),
                rolled_back: self.name().rolled_back.has(&version),
                sha256: version.sha256,
            }
        };
        self.versions().into_iter().map(line).collect()
    }

    /// Refuses to choose a version while a runner serves a promoted one that this machine has no trace of. The choice would be
    /// one version too early.
    pub(super) async fn check_promoted_is_known(&self) -> Result<(), ActionError> {
        let known: Vec<String> = self.versions().iter().map(VersionKey::full_name).collect();
        let promoted = self.fleet.promoted(self.kind).await;
        let Some((version, runner)) = promoted
            .iter()
            .find(|(version, _)| !known.contains(version))
        else {
            return Ok(());
        };
        Err(ActionError::conflict(format!(
            "nothing was changed: runner {runner} serves the promoted version {version}, which is neither in the directory nor \
             in this cache_dir. Use the runner's cache_dir, or name a version; {}",
            self.existing()
        )))
    }

    pub(super) fn version_before(&self) -> Result<StoredVersion, ActionError> {
        let Some(before) = self.before() else {
            let kept = match self.survey.versions() {
                None => "no versions are kept, as cache_dir is off".to_owned(),
                Some(versions) => format!("kept in {}", versions.dir().display()),
            };
            let how = if self.hashes().len() > 1 {
                ": --to HASH pins any of them"
            } else {
                ""
            };
            return Err(ActionError::not_found(format!(
                "no earlier version of {} has served from {}; {} ({kept}){how}",
                self.kind,
                self.file().display(),
                self.existing()
            )));
        };
        self.stored(before)?.ok_or_else(|| {
            let name = self.call(before);
            ActionError::not_found(format!(
                "version {name} served before, but is no longer kept; {}",
                self.existing()
            ))
        })
    }

    /// Finds a version by its name: see [`matching`].
    pub(super) fn named(&self, name: &str, hold: bool) -> Result<StoredVersion, ActionError> {
        let serving = self
            .pinned()
            .or(self.promoted())
            .or_else(|| self.history.last().map(|last| &last.version));
        let found = matching(name, self.versions(), serving, hold)?;
        let has_served = |version: &&VersionKey| {
            self.history
                .served()
                .iter()
                .any(|it| it.version == **version)
        };
        let chosen = found.iter().find(has_served).or(found.first());
        let Some(version) = chosen else {
            let file = self.file();
            return Err(ActionError::not_found(format!(
                "{} has no version {name}; {}",
                file.display(),
                self.existing()
            )));
        };
        let gone = || {
            ActionError::failed(format!(
                "version {} is damaged or gone; {}",
                self.call(version),
                self.existing()
            ))
        };
        self.stored(version)?.ok_or_else(gone)
    }

    /// Reads a version from the directory, the cache or the pin.
    fn stored(&self, version: &VersionKey) -> Result<Option<StoredVersion>, ActionError> {
        if let Some((_, stored)) = self
            .name()
            .promoted()
            .filter(|(found, _)| found.version == *version)
        {
            return Ok(Some(stored.clone()));
        }
        if self.in_folder() == Some(version)
            && let Ok(stored) = self.survey.in_folder(self.stem())
        {
            return Ok(Some(stored));
        }
        if let Some(versions) = self.survey.versions()
            && let Some(stored) = versions
                .stored(self.stem(), version)
                .or_else(gone)
                .map_err(|e| self.unreadable(&e))?
        {
            return Ok(Some(stored));
        }
        // Some versions exist only as the copy beside the pin file.
        Ok(self
            .pinned()
            .filter(|pinned| *pinned == version)
            .and_then(|_| pins::copy(self.survey.dir(), self.stem(), &version.sha256)))
    }

    /// The short name of a version: the module's hash, with that of the manifest if the module has several.
    pub(super) fn call(&self, version: &VersionKey) -> String {
        let others = self.versions();
        let has_several = others
            .iter()
            .any(|other| other.sha256 == version.sha256 && other != version);
        if has_several {
            version.full_name()
        } else {
            short(&version.sha256).to_owned()
        }
    }

    fn existing(&self) -> String {
        let all: Vec<String> = self
            .versions()
            .iter()
            .map(|version| self.call(version))
            .collect();
        if all.is_empty() {
            "there are no versions".to_owned()
        } else {
            format!("there are: {}", all.join(", "))
        }
    }

    fn unreadable(&self, error: &io::Error) -> ActionError {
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

/// The versions that `name` may mean: the first digits of a module's hash. If the module has had several manifests, `+` and the
/// first digits of a manifest's hash select one. Without that suffix, `hold` allows selecting the version that serves now.
pub(super) fn matching(
    name: &str,
    mut found: Vec<VersionKey>,
    serving: Option<&VersionKey>,
    hold: bool,
) -> Result<Vec<VersionKey>, ActionError> {
    let (module, manifest) = name
        .split_once('+')
        .map_or((name, None), |(module, rest)| (module, Some(rest)));
    let wanted = pins::wanted(module).map_err(ActionError::usage)?;
    found.retain(|version| version.sha256.starts_with(&wanted));
    if let Some(first) = found.first()
        && let Some(other) = found.iter().find(|version| version.sha256 != first.sha256)
    {
        let both = format!("{} and of {}", first.sha256, other.sha256);
        return Err(ActionError::conflict(format!(
            "{module} is the start of {both}"
        )));
    }
    match manifest {
        Some(NO_MANIFEST) => found.retain(|version| version.manifest.hash().is_none()),
        Some(manifest) => {
            let manifest = pins::wanted(manifest).map_err(ActionError::usage)?;
            found.retain(|version| {
                version
                    .manifest
                    .hash()
                    .is_some_and(|hash| hash.starts_with(&manifest))
            });
        }
        None => {}
    }
    match serving.filter(|serving| found.len() > 1 && found.contains(serving)) {
        None => Ok(found),
        Some(serving) if hold => Ok(vec![serving.clone()]),
        Some(_) => {
            let all = Vec::from_iter(found.iter().map(VersionKey::full_name)).join(", ");
            Err(ActionError::conflict(format!(
                "{module} serves already, and has had several manifests: name one of {all}"
            )))
        }
    }
}

fn gone<T>(error: io::Error) -> io::Result<Option<T>> {
    if error.kind() == io::ErrorKind::NotFound {
        Ok(None)
    } else {
        Err(error)
    }
}

/// The first 12 digits of a hash, as in the records of jobs.
fn short(sha256: &str) -> &str {
    sha256.get(..12).unwrap_or(sha256)
}

fn unknown(kind: &Name, dir: &Path, decision: &Decision) -> ActionError {
    let kinds: Vec<&str> = decision.by_kind.keys().map(Name::as_str).collect();
    let there = if kinds.is_empty() {
        "none".to_owned()
    } else {
        kinds.join(", ")
    };
    ActionError::not_found(format!(
        "no module in {} serves {kind}; served kinds: {there}",
        dir.display()
    ))
}
