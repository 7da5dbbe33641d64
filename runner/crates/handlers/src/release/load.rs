//! Loads the files of a release, so that all its modules begin to serve at the same moment.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_sandbox::{
    HandlerFileFormat, HandlerModule, ModuleLoadError, Sandbox, is_module_stripped,
};

use super::InvalidReleaseError;
use crate::directory::{file_check, manifest_file};
use crate::manifest::RuntimeOperatorSettings;
use crate::publish::{HandlersSnapshotInput, ModuleVersionToServe, build_handlers};
use crate::schedules_file::{self, ParsedSchedulesFile};
use crate::snapshot::one_line;
use crate::versions::candidate::{candidate_stem, is_candidate, served_stem};
use crate::versions::new_version::check_new_version;
use crate::versions::version::{LoadedHandlerVersion, ParsedManifest};
use crate::which_serves::{
    AvailableModuleVersions, KindToModuleAssignment, ServingVersionSource, VersionAvailability,
    decide,
};
use crate::{Handler, HandlerStatus, sha256_of};

/// A module with its manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseModuleFiles {
    /// Its name: `charge` of `charge.wasm`. A candidate has that of its stable version.
    pub name: String,
    /// Its format.
    pub format: HandlerFileFormat,
    /// The module. For a webhook, its manifest.
    pub bytes: Bytes,
    /// The text of its manifest.
    pub manifest: Option<String>,
    /// Whether a pending deploy brings it. Only then does it get the checks that must not stop a rollback or a start.
    pub is_new: bool,
}

/// The files that a release serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReleaseContents {
    /// The stable versions.
    pub modules: Vec<ReleaseModuleFiles>,
    /// The candidates. Each counts as having a manifest of its own.
    pub candidates: Vec<ReleaseModuleFiles>,
    /// The kinds of the stable versions by the indexes, also of those whose files cannot be read.
    pub kinds: BTreeSet<Name>,
    /// The text of `schedules.toml`.
    pub schedules: Option<String>,
    /// When it was released, in milliseconds since 1970.
    pub changed_ms: u64,
}

/// A release that is loaded, as far as it loads. [`HandlerRegistry::serve_release`](crate::HandlerRegistry::serve_release) puts it into service.
#[derive(Debug, Clone)]
pub struct CompiledRelease {
    pub(crate) choice: HandlersSnapshotInput,
    pub(crate) schedules: Arc<ParsedSchedulesFile>,
    problems: Vec<String>,
    failed_modules: Vec<String>,
    /// The handlers of the [new](ReleaseModuleFiles::is_new) modules, each with the notes on its limits and grants.
    pub new_handlers: Vec<(Handler, Vec<String>)>,
}

impl CompiledRelease {
    /// The load errors of the wanted modules and the schedules, each as `FILE: reason`.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// The names of the wanted modules that don't load. That of a candidate ends in `.next`.
    pub fn failed_modules(&self) -> &[String] {
        &self.failed_modules
    }

    /// Lists a module as broken whose files could not be read.
    pub fn add_broken(&mut self, name: &str, reason: &str) {
        let since_ms = self.schedules.changed_ms;
        self.choice.broken.push(HandlerStatus::broken(
            name.into(),
            served_stem(name),
            None,
            reason,
            since_ms,
        ));
    }

    /// Sets the time of its switch, in milliseconds since 1970. A pending release has none yet.
    #[must_use]
    pub fn released_at(mut self, at_ms: u64) -> Self {
        Arc::make_mut(&mut self.schedules).changed_ms = at_ms;
        for file in &mut self.choice.broken {
            file.since_ms = at_ms;
        }

        self
    }
}

impl ReleaseModuleFiles {
    /// The name of its module file.
    pub fn file_name(&self) -> String {
        self.format.file_name(&self.name)
    }

    /// The kinds that it would serve. It is not compiled, so it may still fail to load.
    ///
    /// # Errors
    /// Why it serves none.
    pub fn kinds(&self) -> Result<Vec<Name>, InvalidReleaseError> {
        let parsed = self.parse_manifest().map_err(InvalidReleaseError)?;
        let manifest = parsed.as_ref().map(|it| &it.manifest);
        if self.is_new {
            let script = file_check::parse_if_script(self.format, &self.bytes);
            check_new_version(is_module_stripped(&self.bytes), script.as_ref(), manifest)
                .map_err(InvalidReleaseError)?;
            file_check::check_early_reads(&self.bytes, manifest).map_err(InvalidReleaseError)?;
        }
        file_check::module_kinds(self.format, &self.name, &self.bytes, manifest)
            .map_err(InvalidReleaseError)
    }

    /// `FILE: reason`. The reason of a webhook begins with its file already.
    fn format_problem(&self, reason: &str) -> String {
        let prefix = format!("{}:", self.file_name());
        let reason = one_line(reason);

        if reason.starts_with(&prefix) {
            reason
        } else {
            format!("{prefix} {reason}")
        }
    }

    fn parse_manifest(&self) -> Result<Option<ParsedManifest>, String> {
        let Some(text) = &self.manifest else {
            return Ok(None);
        };

        manifest_file::parse(&format!("{}.toml", self.name), text.clone())
            .map(Some)
            .map_err(|problems| one_line(&problems.to_string()))
    }

    /// Checks and loads this version. Reuses its module if that is among the `loaded` ones.
    fn load(
        &self,
        loaded: &[Arc<HandlerModule>],
        sandbox: &Sandbox,
    ) -> Result<LoadedHandlerVersion, ModuleLoadError> {
        self.kinds()
            .map_err(|error| ModuleLoadError::Refused(error.to_string()))?;

        let sha256 = sha256_of(&self.bytes);
        let reusable = loaded
            .iter()
            .find(|module| module.sha256() == sha256 && module.name() == self.name);
        let module = match reusable {
            Some(module) => Arc::clone(module),
            None => Arc::new(self.load_catching_panics(sandbox)?),
        };

        let manifest = self
            .parse_manifest()
            .map_err(ModuleLoadError::Refused)?
            .map(Arc::new);
        Ok(LoadedHandlerVersion::new(
            module,
            manifest,
            clock::wall_ms(),
        ))
    }

    fn load_catching_panics(&self, sandbox: &Sandbox) -> Result<HandlerModule, ModuleLoadError> {
        let load = AssertUnwindSafe(|| sandbox.load_as(self.format, &self.name, &self.bytes));
        catch_unwind(load)
            .map_err(|_| ModuleLoadError::Refused("loading it panicked".to_owned()))?
    }
}

/// The problems that show without a compiler and without a runner's settings, each as `FILE: reason`.
pub fn check_contents(contents: &ReleaseContents) -> Vec<String> {
    let mut problems = parse_schedules(contents).problems();

    // The first module with each kind.
    let mut modules_by_kind: BTreeMap<Name, &ReleaseModuleFiles> = BTreeMap::new();
    for module in &contents.modules {
        let kinds = match module.kinds() {
            Ok(kinds) => kinds,
            Err(reason) => {
                problems.push(module.format_problem(&reason.to_string()));
                continue;
            }
        };

        for kind in kinds {
            if let Some(other) = modules_by_kind.get(&kind) {
                problems.push(format!(
                    "{}: {} has the kind {kind} too: take it out of one of them",
                    module.file_name(),
                    other.file_name()
                ));
            } else {
                modules_by_kind.insert(kind, module);
            }
        }
    }

    for candidate in &contents.candidates {
        if let Err(reason) = check_candidate(candidate, &modules_by_kind) {
            problems.push(candidate.format_problem(&reason));
        }
    }

    problems
}

/// Checks that a candidate shares a kind with its stable version, and none with another module.
fn check_candidate(
    candidate: &ReleaseModuleFiles,
    modules_by_kind: &BTreeMap<Name, &ReleaseModuleFiles>,
) -> Result<(), String> {
    let kinds = candidate.kinds()?;
    if !kinds.iter().any(|kind| modules_by_kind.contains_key(kind)) {
        return Err("it has no kind of a stable version: deploy it without --canary".to_owned());
    }

    for kind in &kinds {
        if let Some(other) = modules_by_kind.get(kind)
            && other.name != candidate.name
        {
            return Err(format!(
                "{} has the kind {kind} too: take it out of one of them",
                other.file_name()
            ));
        }
    }

    Ok(())
}

fn parse_schedules(contents: &ReleaseContents) -> ParsedSchedulesFile {
    let file = schedules_file::parse(contents.schedules.as_deref().unwrap_or_default());
    ParsedSchedulesFile {
        changed_ms: contents.changed_ms,
        ..file
    }
}

/// Loads all modules. A problem counts if its module has a wanted kind, or is new and would load on
/// no runner. Blocking.
pub(crate) fn prepare(
    contents: &ReleaseContents,
    is_wanted: &dyn Fn(&Name) -> bool,
    loaded: &[Arc<HandlerModule>],
    sandbox: &Sandbox,
    operator: &RuntimeOperatorSettings,
) -> CompiledRelease {
    let schedules = parse_schedules(contents);
    let strict = RuntimeOperatorSettings {
        allows_early_reads: false,
        ..operator.clone()
    };

    let mut problems = schedules.problems();
    let mut chosen = Vec::new();
    let mut broken = Vec::new();
    let mut failed_modules = Vec::new();
    let mut new_handlers = Vec::new();

    let stable = contents
        .modules
        .iter()
        .map(|module| (module.name.clone(), module));
    let candidates = contents
        .candidates
        .iter()
        .map(|module| (candidate_stem(&module.name), module));
    for (stem, module) in stable.chain(candidates) {
        let path = PathBuf::from(module.format.file_name(&stem));
        let operator = if module.is_new { &strict } else { operator };

        let load_result = module.load(loaded, sandbox);
        let fails_on_every_runner = !matches!(
            load_result,
            Ok(_) | Err(ModuleLoadError::TooLarge(_) | ModuleLoadError::Transient(_))
        );
        let built = match load_result {
            Ok(mut version) => {
                version.has_own_manifest = is_candidate(&stem);
                build_handlers(&path, &mut version, sandbox, operator).map(|()| version)
            }
            Err(error) => Err(error.to_string()),
        };

        match built {
            Ok(version) => {
                if module.is_new {
                    new_handlers.extend_from_slice(&version.handlers);
                }

                let serving = ModuleVersionToServe {
                    path,
                    version,
                    source: ServingVersionSource::Release,
                    pin: None,
                    is_outgoing: false,
                };
                chosen.push((stem, serving));
            }
            Err(reason) => {
                let may_have_wanted_kind = match module.kinds() {
                    Ok(kinds) => kinds.iter().any(is_wanted),
                    Err(_) => true,
                };
                if may_have_wanted_kind || (module.is_new && fails_on_every_runner) {
                    let prefix = if is_candidate(&stem) {
                        "candidate "
                    } else {
                        ""
                    };
                    problems.push(format!("{prefix}{}", module.format_problem(&reason)));
                    failed_modules.push(stem.clone());
                }

                let sha256 = Some(sha256_of(&module.bytes));
                broken.push(HandlerStatus::broken(
                    path,
                    served_stem(&stem),
                    sha256,
                    &reason,
                    contents.changed_ms,
                ));
            }
        }
    }

    let decision = assign_kinds(&chosen);
    let reserved_kinds = contents
        .kinds
        .iter()
        .filter(|kind| decision.serving_module_index(kind).is_none())
        .cloned()
        .collect();
    let chosen = chosen.into_iter().map(|(_, chosen)| Some(chosen)).collect();
    let choice = HandlersSnapshotInput {
        chosen,
        decision,
        broken,
        ignored: Vec::new(),
        reserved_kinds,
    };

    CompiledRelease {
        choice,
        schedules: Arc::new(schedules),
        problems,
        failed_modules,
        new_handlers,
    }
}

/// Decides which of the loaded modules, each given with its file stem, serves each kind.
fn assign_kinds(modules: &[(String, ModuleVersionToServe)]) -> KindToModuleAssignment {
    let mut available = Vec::new();
    for (stem, chosen) in modules {
        // A canary's candidate serves no kind by itself.
        let kinds = if is_candidate(stem) {
            &[]
        } else {
            chosen.version.kinds()
        };
        available.push(AvailableModuleVersions {
            directory: VersionAvailability::Usable(kinds),
            ..AvailableModuleVersions::empty(stem)
        });
    }

    decide(&available)
}
