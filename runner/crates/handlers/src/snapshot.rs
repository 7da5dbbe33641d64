//! An immutable snapshot of the serving handlers and their statuses, for the runner and for listings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hourhand_core::aliases::KindAliases;
use hourhand_core::backoff::Backoff;
use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_sandbox::grants::Grants;
use hourhand_sandbox::{CompilationInfo, HandlerModule, JobLimits};
use hourhand_sql::DatabaseAccess;
use serde::{Deserialize, Serialize};

use crate::SHORT_HASH_LEN;
use crate::canary::{CanaryRamp, CanaryVersions};
use crate::directory::file_check::stem_of;
use crate::schedule::Schedule;
use crate::versions::candidate::served_stem;
use crate::versions::version::{HandlerVersionHashes, LoadedHandlerVersion};
use crate::which_serves::ServingVersionSource;

use super::manifest::{
    EffectiveHandlerSettings, FleetLimitSettings, RecordingMode, RetentionOverrides,
};

/// One version of the code for one kind.
#[derive(Debug, Clone)]
pub struct Handler {
    /// The kind that it serves, or its [pattern](crate::patterns).
    pub kind: Name,
    /// The module file.
    pub file: PathBuf,
    /// The name of its module: `charge` of `charge.wasm`, and of `charge.next.wasm`.
    pub name: String,
    /// Its module and manifest.
    pub version: HandlerVersionHashes,
    /// The [full name](HandlerVersionHashes::full_name) of that version.
    pub version_name: Arc<str>,
    /// The first 12 hex digits of [`sha256`](Self::sha256), as records of runs keep them.
    pub hash: String,
    /// The hash of the module: 64 hex digits.
    pub sha256: String,
    /// The code.
    pub module: Arc<HandlerModule>,
    /// The resource limits of a job.
    pub limits: JobLimits,
    /// The maximum attempts of a job that doesn't set its own.
    pub max_attempts: u32,
    /// How long failed jobs wait.
    pub backoff: Backoff,
    /// Keep results over 4 KiB.
    pub keep_results: bool,
    /// Its jobs are runs, which consist of steps.
    pub has_steps: bool,
    /// The handler's grants.
    pub grants: Arc<Grants>,
    /// Its requests that were reduced or not granted.
    pub not_granted: Vec<String>,
    /// Jobs of this kind that one runner runs at once; `None` for no limit of its own.
    pub concurrency: Option<u32>,
    /// Jobs of this kind that are claimed for each job of a kind of weight 1.
    pub weight: u32,
    /// Limits across all runners.
    pub fleet: FleetLimitSettings,
    /// The steps by which its candidate is promoted automatically.
    pub ramp: Option<CanaryRamp>,
    /// Which attempts are recorded for replay.
    pub record: RecordingMode,
    /// The operator's cap on attempts. It also applies to jobs that set their own number.
    pub attempts_cap: Option<u32>,
    /// The manifest's overrides of the retention of completed and cancelled jobs.
    pub retention_finished: RetentionOverrides,
    /// The manifest's overrides of the retention of dead letters.
    pub retention_dead: RetentionOverrides,
    /// The schedule of the kind, if the module declares one.
    pub schedule: Option<Schedule>,
}

impl Handler {
    /// Whether its jobs can lose a conflict with other jobs, in state or in a database.
    pub fn may_conflict(&self) -> bool {
        self.has_steps || self.grants.state.is_some() || !self.grants.sql.is_empty()
    }

    /// Whether its jobs can send requests or commit statements, which no rollback undoes.
    pub fn has_irreversible_grants(&self) -> bool {
        let mut databases = self.grants.sql.iter();
        !self.grants.http.allow.is_empty()
            || databases.any(|grant| grant.access == DatabaseAccess::Autocommit)
    }

    /// The handler of `kind` in the module file `path`.
    pub(crate) fn new(
        kind: &Name,
        path: &Path,
        version: &LoadedHandlerVersion,
        effective: EffectiveHandlerSettings,
    ) -> Self {
        let module = &version.module;
        let sha256 = module.sha256().to_owned();

        Self {
            kind: kind.clone(),
            file: path.to_owned(),
            name: served_stem(&stem_of(path)).to_owned(),
            version: version.key(),
            version_name: version.key().full_name().into(),
            hash: sha256.chars().take(SHORT_HASH_LEN).collect(),
            sha256,
            module: Arc::clone(module),
            limits: effective.limits,
            max_attempts: effective.max_attempts,
            backoff: effective.backoff,
            keep_results: effective.keep_results,
            has_steps: effective.has_steps,
            grants: Arc::new(effective.grants),
            not_granted: effective.not_granted,
            concurrency: effective.concurrency,
            weight: effective.weight,
            fleet: effective.fleet,
            ramp: effective.ramp,
            record: effective.record,
            attempts_cap: effective.attempts_cap,
            retention_finished: effective.retention_finished,
            retention_dead: effective.retention_dead,
            schedule: effective.schedule,
        }
    }
}

spelled! {
    /// The state of a file, or of one of its kinds.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum HandlerFileStatus {
        /// Serves its kind.
        Active = "active",
        /// Does not serve; `error` has the reason. An older version may serve in its place.
        Broken = "broken",
        /// A new version that runs only the jobs that a canary gives it.
        Candidate = "candidate",
        /// Replaced or removed, while jobs still run on it.
        Draining = "draining",
    }
}

/// One line of `hourhand handler list`.
#[derive(Debug, Clone, PartialEq)]
pub struct HandlerStatus {
    /// The kind. For a file that never loaded, its name without the extension.
    pub kind: String,
    /// The file.
    pub file: PathBuf,
    /// The hash of the module, once it was read.
    pub sha256: Option<String>,
    /// Its module and manifest; `None` for a version that never loaded.
    pub version: Option<HandlerVersionHashes>,
    /// Where the version comes from; `None` for one that never loaded, or is draining.
    pub source: Option<ServingVersionSource>,
    /// Whether it serves.
    pub status: HandlerFileStatus,
    /// When it got this status, in milliseconds since 1970.
    pub since_ms: u64,
    /// Why it is broken.
    pub error: Option<String>,
    /// Whether it may load, but may not serve its kind: another module serves it, or a candidate's stable version lacks it.
    pub has_lost_kind: bool,
    /// Whether it has steps.
    pub has_steps: bool,
    /// The resource limits of a job.
    pub limits: JobLimits,
    /// How its code was compiled; `None` for a module that never loaded.
    pub build: Option<CompilationInfo>,
    /// The pin of its module.
    pub pin: Option<VersionPinStatus>,
    /// The handler's grants. Listings do not show its secrets.
    pub grants: Arc<Grants>,
    /// Jobs of this kind that one runner runs at once; `None` for no limit of its own.
    pub concurrency: Option<u32>,
    /// Jobs of this kind that are claimed for each job of a kind of weight 1.
    pub weight: u32,
    /// Limits across all runners.
    pub fleet: FleetLimitSettings,
    /// Warnings where module, manifest and operator limits disagree. The smallest value applies.
    pub notes: Vec<String>,
}

impl HandlerStatus {
    pub(crate) fn active(handler: &Handler, since_ms: u64) -> Self {
        Self {
            kind: handler.kind.to_string(),
            file: handler.file.clone(),
            sha256: Some(handler.sha256.clone()),
            version: Some(handler.version.clone()),
            source: None,
            status: HandlerFileStatus::Active,
            since_ms,
            error: None,
            has_lost_kind: false,
            has_steps: handler.has_steps,
            limits: handler.limits.clone(),
            build: Some(handler.module.compilation().clone()),
            pin: None,
            grants: Arc::clone(&handler.grants),
            concurrency: handler.concurrency,
            weight: handler.weight,
            fleet: handler.fleet.clone(),
            notes: Vec::new(),
        }
    }

    /// Gives the status of `candidate` the limits that claims apply. Those are the stable version's, because a job is
    /// claimed before its version is chosen.
    pub(crate) fn apply_stable_claim_limits(&mut self, stable: &Handler, candidate: &Handler) {
        let differences = [
            ("concurrency", candidate.concurrency != stable.concurrency),
            ("[fleet]", candidate.fleet != stable.fleet),
            ("attempts", candidate.max_attempts != stable.max_attempts),
            ("weight", candidate.weight != stable.weight),
        ];
        let differing: Vec<&str> = differences
            .iter()
            .filter(|(_, differs)| *differs)
            .map(|(setting, _)| *setting)
            .collect();

        if !differing.is_empty() {
            self.notes.push(format!(
                "{}: its candidate runs with the {} of the stable version until it is promoted",
                self.kind,
                differing.join(", ")
            ));
        }

        self.concurrency = stable.concurrency;
        self.weight = stable.weight;
        self.fleet = stable.fleet.clone();
    }

    /// A file that does not serve, for this reason.
    pub(crate) fn broken(
        file: PathBuf,
        stem: &str,
        sha256: Option<String>,
        error: &str,
        since_ms: u64,
    ) -> Self {
        Self {
            kind: stem.to_owned(),
            file,
            sha256,
            version: None,
            source: None,
            status: HandlerFileStatus::Broken,
            since_ms,
            error: Some(one_line(error)),
            has_lost_kind: false,
            has_steps: false,
            limits: JobLimits::default(),
            build: None,
            pin: None,
            grants: Arc::default(),
            concurrency: None,
            weight: 1,
            fleet: FleetLimitSettings::default(),
            notes: Vec::new(),
        }
    }
}

/// Joins the lines of a message into one line.
pub(crate) fn one_line(message: &str) -> String {
    message.replace('\n', "; ")
}

/// A pin, and the version in the directory that it overrides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionPinStatus {
    /// The pinned hash or hash prefix, or the error in the pin file.
    pub hash_or_error: String,
    /// When the pin was written, in milliseconds since 1970.
    pub since_ms: u64,
    /// The hash of the module in the handlers directory, once it has been read.
    pub directory_sha256: Option<String>,
}

/// A module whose candidate may run jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleOnCanaryTrial {
    /// The name of the module.
    pub module: String,
    /// The kinds that both versions have.
    pub kinds: Vec<Name>,
    /// Both versions.
    pub versions: CanaryVersions,
    /// Whether the candidate is a `.sql` handler with another text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub changes_sql: bool,
    /// The kinds that have steps only in the stable version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drops_steps: Vec<Name>,
}

/// A file in the handlers directory that has no effect, although it may be valid.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct IgnoredFile {
    /// The file.
    pub file: PathBuf,
    /// Why, and what to do.
    pub reason: String,
}

/// The versions that may run the jobs of one kind. [`route`](crate::route) chooses among them.
#[derive(Debug, Clone)]
pub struct KindHandlerVersions {
    /// The version that serves the kind.
    pub stable: Arc<Handler>,
    /// Where that version comes from.
    pub source: ServingVersionSource,
    /// The version that a canary may try. A copy of the stable version is none.
    pub candidate: Option<CandidateHandler>,
    /// The last version with steps, if the stable one has none.
    pub last_with_steps: Option<Arc<Handler>>,
}

/// A candidate, with the trial of its module.
#[derive(Debug, Clone)]
pub struct CandidateHandler {
    /// The candidate.
    pub handler: Arc<Handler>,
    /// The trial.
    pub trial: Arc<ModuleOnCanaryTrial>,
}

impl KindHandlerVersions {
    /// Whether both have the very same handlers. Equal copies differ, because their secrets may.
    pub(crate) fn has_same_handlers(&self, other: &Self) -> bool {
        self.handler_addresses() == other.handler_addresses()
    }

    fn handler_addresses(&self) -> [Option<*const Handler>; 3] {
        let candidate = self.candidate.as_ref().map(|it| &it.handler);
        [Some(&self.stable), candidate, self.last_with_steps.as_ref()].map(|it| it.map(Arc::as_ptr))
    }
}

/// All handlers at one moment, of a directory or of a release. Immutable.
#[derive(Debug, Clone, Default)]
pub struct HandlersSnapshot {
    /// Counts the changes.
    pub generation: u64,
    /// The kinds of modules that are broken or still load. No pattern takes their jobs.
    pub reserved_kinds: BTreeSet<Name>,
    /// The kinds that are served.
    pub kinds: BTreeMap<Name, KindHandlerVersions>,
    /// The aliases of its renamed kinds, including those that only a candidate has renamed.
    pub aliases: KindAliases,
    /// Every module with its state, by kind.
    pub files: Vec<HandlerStatus>,
    /// The files without effect that `files` doesn't list as broken.
    pub ignored: Vec<IgnoredFile>,
}

impl HandlersSnapshot {
    /// The stable version of a kind.
    pub fn handler(&self, kind: &Name) -> Option<&Arc<Handler>> {
        Some(&self.kinds.get(kind)?.stable)
    }

    /// The stable version of each kind.
    pub fn handlers(&self) -> impl Iterator<Item = (&Name, &Arc<Handler>)> {
        self.kinds
            .iter()
            .map(|(kind, versions)| (kind, &versions.stable))
    }

    /// The candidate of each kind that has one.
    pub fn candidates(&self) -> impl Iterator<Item = (&Name, &CandidateHandler)> {
        let all = self.kinds.iter();
        all.filter_map(|(kind, versions)| Some((kind, versions.candidate.as_ref()?)))
    }

    /// All stable versions, followed by all candidates.
    pub fn handlers_and_candidates(&self) -> impl Iterator<Item = (&Name, &Arc<Handler>)> {
        let candidates = self.candidates().map(|(kind, it)| (kind, &it.handler));
        self.handlers().chain(candidates)
    }

    /// The aliases that its handlers declare. A module can't redirect the jobs of a kind that another module serves.
    pub(crate) fn declared_aliases(&self) -> KindAliases {
        let mut aliases = BTreeMap::new();
        for (_, handler) in self.handlers_and_candidates() {
            for (kind, alias) in handler.grants.aliases.iter() {
                if self
                    .handler(kind)
                    .is_none_or(|serving| serving.name == handler.name)
                {
                    aliases.insert(kind.clone(), alias.clone());
                }
            }
        }
        aliases.into()
    }

    /// Whether these handlers end an alias that an earlier version has declared, because they serve the new name by itself.
    ///
    /// A pattern doesn't count, because its runner may never have had the alias. So an alias outlasts a rollback, and
    /// applications that already use the new name keep working.
    pub fn ends_alias(&self, kind: &Name) -> bool {
        let has_own_handler = self
            .handler(kind)
            .is_some_and(|handler| handler.kind == *kind);
        has_own_handler && self.aliases.alias_of(kind).is_none()
    }

    /// Whether a release serves the kind.
    pub fn is_from_release(&self, kind: &Name) -> bool {
        let versions = self.kinds.get(kind);
        versions.is_some_and(|it| it.source == ServingVersionSource::Release)
    }
}
