//! Determines, for CLI commands, which versions of a handlers directory serve. It uses the same [`decide`] as a runner, but loads no code.
//!
//! It does not check whether a module can run, or whether the operator allows what its manifest requests. So an urgent
//! rollback needs neither a compiler nor the runner's settings.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use hourhand_core::names::Name;
use hourhand_sandbox::Format;

use super::manifest::MANIFEST_BYTES_MAX;
use super::which_serves::{Candidate, Candidates, Decision, Source, decide};
use super::{MODULE_BYTES_MAX, Version, Versions, sha256_of};
use crate::canary::Canaries;
use crate::directory::{file_check, manifest_file};
use crate::files::scan::PathState;
use crate::files::{module_path, read};
use crate::versions::candidate::{candidate_stem, manifest_of, served_stem, stable_stem};
use crate::versions::history::History;
use crate::versions::history_file::was_webhook;
use crate::versions::pins::{self, Pin, StoredManifest, StoredVersion};
use crate::versions::promotions::{InDirectory, Outline};
use crate::versions::rolled_back::RolledBack;
use crate::versions::version::{ManifestKey, VersionKey};

/// A handlers directory at one moment.
#[derive(Debug)]
pub struct Survey {
    dir: PathBuf,
    versions: Option<Versions>,
    /// All module names, sorted: those in the directory, and those with kept versions.
    pub names: Vec<SurveyedName>,
}

/// The versions of one name.
#[derive(Debug, Clone)]
pub struct SurveyedName {
    /// The name: `charge` of `charge.wasm`.
    pub stem: String,
    /// The version in the directory, or why it cannot be read.
    folder: Option<Result<FoundVersion, String>>,
    /// Its pin.
    pub pin: Option<Pin>,
    /// The version that the pin names, if it is found.
    pub pinned: Option<FoundVersion>,
    /// The versions that were rolled back.
    pub rolled_back: RolledBack,
    /// The candidate that was promoted over the version in the directory; `Some(None)` if it is no longer kept.
    promoted: Option<Option<(FoundVersion, StoredVersion)>>,
    /// Promotions that the store has withdrawn, and that no runner has taken back yet.
    withdrawn: Vec<VersionKey>,
    /// The version that served last.
    last: Option<FoundVersion>,
    /// Whether the module was removed after it last served.
    removed: bool,
}

/// A version that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundVersion {
    /// The hashes that identify the version.
    pub version: VersionKey,
    /// The text of its manifest.
    manifest: Option<String>,
    /// The format of its module.
    pub format: Format,
    /// The size of its module, in bytes.
    pub size_bytes: u64,
    /// The kinds that it serves, or why it serves none.
    pub kinds: Result<Vec<Name>, String>,
    /// The kinds for which it declares steps.
    pub steps: Vec<Name>,
}

impl Survey {
    /// Reads the handlers directory `dir`, and the versions that are kept of it. Without the store's `canaries`, the
    /// promotions are those that the runners of this machine have followed. Blocking.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn of(
        dir: &Path,
        versions: Option<Versions>,
        canaries: Option<&Canaries>,
    ) -> io::Result<Self> {
        let mut stems = BTreeSet::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            // Most manifests are no handlers by themselves. A webhook that has served is among the kept versions.
            let module = file_check::stem(&name).filter(|_| {
                module_path::all(&dir.join(&*name), &|_| false)
                    .next()
                    .is_some()
            });
            stems.extend(module.or_else(|| pins::stem(&name)).map(str::to_owned));
        }
        // An error is ignored here, because `kept` reports it.
        stems.extend(
            versions
                .as_ref()
                .and_then(|versions| versions.stems().ok())
                .unwrap_or_default(),
        );
        // A candidate serves nothing by itself.
        stems.retain(|stem| stable_stem(stem).is_none());
        let mut survey = Self {
            dir: dir.to_owned(),
            versions,
            names: Vec::new(),
        };
        survey.names = stems
            .into_iter()
            .map(|stem| survey.look_at(stem, canaries))
            .collect();
        Ok(survey)
    }

    fn look_at(&self, stem: String, canaries: Option<&Canaries>) -> SurveyedName {
        let file = self.file(&stem);
        let read = || {
            self.in_folder(&stem)
                .map(|stored| self.found(&stem, &stored))
                .map_err(|e| e.to_string())
        };
        let folder = (PathState::at(&file) != PathState::Missing).then(read);
        let pin = pins::read(&self.dir, &stem);
        let wanted = pin.as_ref().and_then(|pin| pin.wanted.as_ref().ok());
        let pinned = wanted.and_then(|wanted| {
            let stored =
                pins::find(&file, wanted, self.versions.as_ref(), MODULE_BYTES_MAX).ok()?;
            Some(self.found(&stem, &stored))
        });
        let history = self
            .versions
            .as_ref()
            .and_then(|versions| versions.history_with_rollbacks(&stem).ok())
            .unwrap_or_default();
        let last = history.newest().and_then(|last| {
            let stored = self
                .versions
                .as_ref()?
                .stored(&stem, &last.version)
                .ok()??;
            Some(self.found(&stem, &stored))
        });
        let removed = history.last().is_none();
        let rolled_back = self
            .versions
            .as_ref()
            .and_then(|it| it.rolled_back(&stem).ok());
        let mut name = SurveyedName {
            rolled_back: rolled_back.unwrap_or_default(),
            stem,
            folder,
            pin,
            pinned,
            promoted: None,
            withdrawn: Vec::new(),
            last,
            removed,
        };
        if name.folder.is_some() {
            self.follow_promotions(&mut name, canaries);
        }
        name
    }

    fn follow_promotions(&self, name: &mut SurveyedName, canaries: Option<&Canaries>) {
        let (stem, versions) = (name.stem.as_str(), self.versions.as_ref());
        let next = candidate_stem(stem);
        let mut promotions = versions
            .map(|versions| versions.promotions(stem))
            .unwrap_or_default();
        let stored_next = self.in_folder(&next).ok();
        let has_own_manifest =
            manifest_of(&self.file(&next)) == self.file(&next).with_extension("toml");
        let found = InDirectory {
            stable: name
                .allowed_in_folder()
                .and_then(|found| found.outline(false)),
            rolled_back: name
                .rolled_back_in_folder()
                .and_then(|found| found.outline(false)),
            stand_in: name
                .last
                .as_ref()
                .filter(|_| name.pin.is_none())
                .and_then(|last| last.outline(false)),
            candidate: stored_next
                .as_ref()
                .and_then(|it| self.found(&next, it).outline(has_own_manifest)),
        };
        name.withdrawn = promotions.follow(&found, canaries);
        if name.pin.is_none() {
            promotions.end_rolled_back(&name.rolled_back);
        }
        name.promoted = promotions.stable().map(|promoted| {
            let beside = stored_next
                .map(|stored| stored.bytes)
                .filter(|it| sha256_of(it) == promoted.sha256);
            let bytes = beside.or_else(|| versions?.of_either(stem, &promoted.sha256))?;
            let manifest = promoted
                .manifest
                .clone()
                .map_or(StoredManifest::None, StoredManifest::Text);
            let stored = StoredVersion { bytes, manifest };
            Some((self.found(stem, &stored), stored))
        });
    }

    /// The handlers directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The module file of a name.
    pub fn file(&self, stem: &str) -> PathBuf {
        module_path::first(&self.dir, stem, &|stem| {
            was_webhook(self.versions.as_ref(), stem)
        })
    }

    /// The version in the directory.
    ///
    /// # Errors
    /// When the module cannot be read, or is too large.
    pub fn in_folder(&self, stem: &str) -> io::Result<StoredVersion> {
        let bytes = read::whole(&self.file(stem), MODULE_BYTES_MAX)?;
        Ok(StoredVersion {
            bytes,
            manifest: self.manifest_in_folder(stem),
        })
    }

    /// The manifest in the directory. One that cannot be read is `Unknown`: [`found`](Self::found) returns the error.
    fn manifest_in_folder(&self, stem: &str) -> StoredManifest {
        let toml = manifest_of(&self.file(stem));
        if PathState::at(&toml) == PathState::Missing {
            return StoredManifest::None;
        }
        let text = read::whole(&toml, MANIFEST_BYTES_MAX).ok();
        text.and_then(|bytes| hourhand_util::text::decoded(&bytes).ok())
            .map_or(StoredManifest::Unknown, StoredManifest::Text)
    }

    /// Describes a stored version. If its manifest is unknown, the one in the directory applies.
    pub fn found(&self, stem: &str, stored: &StoredVersion) -> FoundVersion {
        let manifest = match stored.applied_manifest() {
            StoredManifest::Unknown => self.manifest_in_folder(stem),
            own => own,
        };
        let parsed = match &manifest {
            StoredManifest::None => Ok(None),
            StoredManifest::Text(text) => {
                manifest_file::parsed(&format!("{stem}.toml"), text.clone()).map(Some)
            }
            StoredManifest::Unknown => {
                manifest_file::manifest_beside(&self.file(stem)).map(|_| None)
            }
        };
        let format = self.format_of(stem, &stored.bytes);
        let kinds = parsed
            .map_err(|problems| problems.to_string())
            .and_then(|parsed| {
                let manifest = parsed.as_ref().map(|parsed| &parsed.manifest);
                file_check::check_early_reads(&stored.bytes, manifest)?;
                file_check::kinds_of(format, stem, &stored.bytes, manifest)
            });
        let (key, manifest) = match manifest {
            StoredManifest::None => (ManifestKey::None, None),
            StoredManifest::Text(text) => (ManifestKey::of(Some(&text)), Some(text)),
            StoredManifest::Unknown => (ManifestKey::Directory, None),
        };
        let version = VersionKey {
            sha256: sha256_of(&stored.bytes),
            manifest: key,
        };
        let steps = file_check::kinds_with_steps(&stored.bytes);
        FoundVersion {
            version,
            manifest,
            format,
            size_bytes: stored.bytes.len() as u64,
            kinds,
            steps,
        }
    }

    /// The format of a version. The file in the directory may be broken, so only its name shows what it should be.
    fn format_of(&self, stem: &str, bytes: &[u8]) -> Format {
        let file = self.file(stem);
        let (by_name, by_bytes) = (file_check::format_of(&file), Format::of_stored(bytes));
        let is_the_file = || read::whole(&file, MODULE_BYTES_MAX).is_ok_and(|there| there == bytes);
        if by_name != by_bytes && is_the_file() {
            by_name
        } else {
            by_bytes
        }
    }

    /// Which versions serve.
    pub fn decide(&self) -> Decision {
        decide(
            &self
                .names
                .iter()
                .map(SurveyedName::candidates)
                .collect::<Vec<_>>(),
        )
    }

    /// Which versions would serve if the name at index `place` were pinned to `pinned`, or unpinned for `None`.
    pub fn decide_with(&self, place: usize, pinned: Option<&FoundVersion>) -> Decision {
        let mut candidates: Vec<Candidates<'_>> =
            self.names.iter().map(SurveyedName::candidates).collect();
        candidates[place].pinned = candidate(pinned.is_some(), pinned);
        // `unpin` also ends a rollback.
        let name = &self.names[place];
        candidates[place].directory = candidate(name.folder.is_some(), name.in_folder());
        decide(&candidates)
    }

    /// Whether any version in the history of `stem` served `kind`.
    pub fn has_served(&self, stem: &str, kind: &Name) -> bool {
        let Some(versions) = &self.versions else {
            return false;
        };
        let history = versions.history(stem).unwrap_or_default();
        history.served().iter().any(|served| {
            let stored = versions.stored(stem, &served.version).ok().flatten();
            stored.is_some_and(|stored| self.found(stem, &stored).serves(kind))
        })
    }

    /// Where versions are kept; `None` when the cache is off.
    pub fn versions(&self) -> Option<&Versions> {
        self.versions.as_ref()
    }

    /// The kept versions of a name, newest first, and its history.
    ///
    /// # Errors
    /// When they cannot be read.
    pub fn kept(&self, name: &SurveyedName) -> io::Result<(Vec<Version>, History)> {
        let Some(versions) = &self.versions else {
            return Ok(Default::default());
        };
        let mut history = versions.history_with_rollbacks(&name.stem)?;
        name.withdrawn
            .iter()
            .for_each(|version| history.withdrawn(version));
        Ok((versions.list(&name.stem)?, history))
    }
}

/// Finds the module with this hash in the handlers directory `dir` or its kept versions. Returns the name under which it
/// serves, its bytes, and its current manifest. Of several names with these bytes, the one that serves `kind` goes first. Blocking.
pub fn find_module(
    dir: &Path,
    versions: Option<&Versions>,
    (kind, sha256): (&str, &str),
) -> Option<(String, Vec<u8>, Option<String>)> {
    let mut stems: BTreeSet<String> = versions
        .and_then(|it| it.stems().ok())
        .unwrap_or_default()
        .into_iter()
        .collect();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        stems.extend(file_check::stem(&entry.file_name().to_string_lossy()).map(str::to_owned));
    }
    let survey = Survey {
        dir: dir.to_owned(),
        versions: None,
        names: Vec::new(),
    };
    let all = stems.into_iter().filter_map(|stem| {
        let stored = pins::find(&survey.file(&stem), sha256, versions, MODULE_BYTES_MAX).ok()?;
        let FoundVersion {
            kinds, manifest, ..
        } = survey.found(&stem, &stored);
        let serves = kinds.is_ok_and(|kinds| kinds.iter().any(|it| it.as_str() == kind));
        // A name that is only among the kept versions may be the one that the module had before.
        let is_there = survey.file(&stem).exists();
        Some((
            (!serves, !is_there),
            (served_stem(&stem).to_owned(), stored.bytes, manifest),
        ))
    });
    all.min_by_key(|(rank, _)| *rank).map(|(_, module)| module)
}

impl SurveyedName {
    /// The version in the directory, if it can be read.
    pub fn in_folder(&self) -> Option<&FoundVersion> {
        self.folder.as_ref()?.as_ref().ok()
    }

    /// The version in the directory, if it was rolled back.
    pub fn rolled_back_in_folder(&self) -> Option<&FoundVersion> {
        self.in_folder()
            .filter(|it| self.rolled_back.has(&it.version))
    }

    fn allowed_in_folder(&self) -> Option<&FoundVersion> {
        self.in_folder()
            .filter(|it| !self.rolled_back.has(&it.version))
    }

    /// The candidate that was promoted over the version in the directory, with its files.
    pub fn promoted(&self) -> Option<&(FoundVersion, StoredVersion)> {
        self.promoted.as_ref()?.as_ref()
    }

    /// The version that is to serve unless there is a pin.
    pub fn stable(&self) -> Option<&FoundVersion> {
        self.promoted().map(|(found, _)| found).or(self.in_folder())
    }

    /// The version that comes from this source.
    pub fn of(&self, source: Source) -> Option<&FoundVersion> {
        match source {
            Source::Pin => self.pinned.as_ref(),
            Source::Promoted => self.stable(),
            Source::Directory | Source::Release => self.in_folder(),
            Source::Last => self.last.as_ref(),
        }
    }

    fn candidates(&self) -> Candidates<'_> {
        let may_stand_in = !self.removed || self.rolled_back_in_folder().is_some();
        Candidates {
            stem: &self.stem,
            pinned: candidate(self.pin.is_some(), self.pinned.as_ref()),
            promoted: candidate(
                self.promoted.is_some(),
                self.promoted().map(|(found, _)| found),
            ),
            directory: candidate(self.folder.is_some(), self.allowed_in_folder()),
            last: candidate(false, self.last.as_ref().filter(|_| may_stand_in)),
            awaited: &[],
            unread: false,
        }
    }

    /// Whether the pinned version, the stable one, the one in the directory or the one that served last has the kind.
    pub fn knows(&self, kind: &Name) -> bool {
        let found = [
            self.pinned.as_ref(),
            self.stable(),
            self.in_folder(),
            self.last.as_ref(),
        ];
        found.into_iter().flatten().any(|found| found.serves(kind))
    }
}

impl FoundVersion {
    fn outline(&self, has_own_manifest: bool) -> Option<Outline> {
        let (sha256, manifest) = (self.version.sha256.clone(), self.manifest.clone());
        Some(Outline {
            sha256,
            manifest,
            has_own_manifest,
            kinds: self.kinds.clone().ok()?,
        })
    }

    /// Whether it has the kind.
    pub fn serves(&self, kind: &Name) -> bool {
        self.kinds.as_ref().is_ok_and(|kinds| kinds.contains(kind))
    }
}

fn candidate(is_there: bool, found: Option<&FoundVersion>) -> Candidate<'_> {
    Candidate::of(
        is_there,
        found.and_then(|found| found.kinds.as_deref().ok()),
    )
}
