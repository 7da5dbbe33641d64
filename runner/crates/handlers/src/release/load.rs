//! Loads the files of a release, so that all its modules begin to serve at the same moment.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_sandbox::{Format, LoadError, Module, Sandbox};

use crate::directory::{file_check, manifest_file};
use crate::manifest::Operator;
use crate::publish::{Choice, Chosen, agree};
use crate::schedules_file::{self, FileSchedules};
use crate::snapshot::one_line;
use crate::versions::candidate::{candidate_stem, served_stem, stable_stem};
use crate::versions::version::{LoadedVersion, ParsedManifest};
use crate::which_serves::{Candidate, Candidates, Source, decide};
use crate::{Handler, HandlerStatus, sha256_of};

/// A module with its manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModuleFiles {
    /// Its name: `charge` of `charge.wasm`. A candidate has that of its stable version.
    pub name: String,
    /// Its format.
    pub format: Format,
    /// The module. For a webhook, its manifest.
    pub bytes: Bytes,
    /// The text of its manifest.
    pub manifest: Option<String>,
    /// Whether a pending deploy brings it. Only then does it get the checks that must not stop a rollback or a start.
    pub is_new: bool,
}

/// The files that a release serves.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contents {
    /// The stable versions.
    pub modules: Vec<ModuleFiles>,
    /// The candidates. Each counts as having a manifest of its own.
    pub candidates: Vec<ModuleFiles>,
    /// The kinds of the stable versions by the indexes, also of those whose files cannot be read.
    pub kinds: BTreeSet<Name>,
    /// The text of `schedules.toml`.
    pub schedules: Option<String>,
    /// When it was released, in milliseconds since 1970.
    pub changed_ms: u64,
}

/// A release that is loaded, as far as it loads. [`Registry::serve`](crate::Registry::serve) puts it into service.
#[derive(Debug, Clone)]
pub struct Prepared {
    pub(crate) choice: Choice,
    pub(crate) schedules: Arc<FileSchedules>,
    problems: Vec<String>,
    lacking: Vec<String>,
    /// The handlers of the [new](ModuleFiles::is_new) modules, each with the notes on its limits and grants.
    pub new: Vec<(Handler, Vec<String>)>,
}

impl Prepared {
    /// What doesn't load among the wanted modules and the schedules, each as `FILE: reason`.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// The names of the wanted modules that don't load. That of a candidate ends in `.next`.
    pub fn lacking(&self) -> &[String] {
        &self.lacking
    }

    /// Lists a module as broken whose files could not be read.
    pub fn add_broken(&mut self, name: &str, why: &str) {
        let since_ms = self.schedules.changed_ms;
        self.choice.broken.push(HandlerStatus::broken(
            name.into(),
            served_stem(name),
            None,
            why,
            since_ms,
        ));
    }

    /// Sets the time of its switch, in milliseconds since 1970. A pending release has none yet.
    #[must_use]
    pub fn released_at(mut self, at_ms: u64) -> Self {
        Arc::make_mut(&mut self.schedules).changed_ms = at_ms;
        self.choice
            .broken
            .iter_mut()
            .for_each(|file| file.since_ms = at_ms);
        self
    }
}

impl ModuleFiles {
    /// The name of its module file.
    pub fn file(&self) -> String {
        self.format.file_name(&self.name)
    }

    /// The kinds that it would serve. It is not compiled, so it may still fail to load.
    ///
    /// # Errors
    /// Why it serves none.
    pub fn kinds(&self) -> Result<Vec<Name>, String> {
        let parsed = self.parsed()?;
        let manifest = parsed.as_ref().map(|it| &it.manifest);
        if self.is_new {
            file_check::check_early_reads(&self.bytes, manifest)?;
        }
        file_check::kinds_of(self.format, &self.name, &self.bytes, manifest)
    }

    /// `FILE: reason`. The reason of a webhook begins with its file already.
    fn problem(&self, why: &str) -> String {
        let (file, why) = (format!("{}:", self.file()), one_line(why));
        if why.starts_with(&file) {
            why
        } else {
            format!("{file} {why}")
        }
    }

    fn parsed(&self) -> Result<Option<ParsedManifest>, String> {
        let parsed = self
            .manifest
            .clone()
            .map(|text| manifest_file::parsed(&format!("{}.toml", self.name), text));
        parsed
            .transpose()
            .map_err(|problems| one_line(&problems.to_string()))
    }

    /// Loads it as the file `path`, unless its module is among those that are `loaded`.
    fn load(&self, loaded: &[Arc<Module>], sandbox: &Sandbox) -> Result<LoadedVersion, LoadError> {
        self.kinds().map_err(LoadError::Refused)?;
        let sha256 = sha256_of(&self.bytes);
        let is_it = |module: &&Arc<Module>| module.sha256() == sha256 && module.name() == self.name;
        let module = match loaded.iter().find(is_it) {
            Some(module) => Arc::clone(module),
            None => {
                let load =
                    AssertUnwindSafe(|| sandbox.load_as(self.format, &self.name, &self.bytes));
                Arc::new(
                    catch_unwind(load)
                        .map_err(|_| LoadError::Refused("loading it panicked".to_owned()))??,
                )
            }
        };
        Ok(LoadedVersion::new(
            module,
            self.parsed().map_err(LoadError::Refused)?.map(Arc::new),
            clock::wall_ms(),
        ))
    }
}

/// The problems that show without a compiler and without a runner's settings, each as `FILE: reason`.
pub fn check(contents: &Contents) -> Vec<String> {
    let mut problems = schedules(contents).problems();
    let mut served: Vec<(Name, &ModuleFiles)> = Vec::new();
    for module in &contents.modules {
        let kinds = module.kinds().unwrap_or_else(|why| {
            problems.push(module.problem(&why));
            Vec::new()
        });
        for kind in kinds {
            if let Some((_, other)) = served.iter().find(|(known, _)| *known == kind) {
                let (file, other) = (module.file(), other.file());
                problems.push(format!(
                    "{file}: {other} has the kind {kind} too: take it out of one of them"
                ));
            }
            served.push((kind, module));
        }
    }
    for candidate in &contents.candidates {
        let server = |kind: &Name| {
            served
                .iter()
                .find(|(known, _)| known == kind)
                .map(|(_, module)| *module)
        };
        let why = candidate.kinds().map_or_else(Some, |kinds| {
            let mut servers = kinds
                .iter()
                .filter_map(|kind| Some((kind, server(kind)?)))
                .peekable();
            if servers.peek().is_none() {
                return Some(
                    "it has no kind of a stable version: deploy it without --canary".to_owned(),
                );
            }
            let (kind, other) = servers.find(|(_, module)| module.name != candidate.name)?;
            Some(format!(
                "{} has the kind {kind} too: take it out of one of them",
                other.file()
            ))
        });
        problems.extend(why.map(|why| candidate.problem(&why)));
    }
    problems
}

fn schedules(contents: &Contents) -> FileSchedules {
    let file = schedules_file::parse(contents.schedules.as_deref().unwrap_or_default());
    FileSchedules {
        changed_ms: contents.changed_ms,
        ..file
    }
}

/// Loads all modules. A problem counts if its module has a `wanted` kind, or is new and would load on no runner. Blocking.
pub(crate) fn prepare(
    contents: &Contents,
    wanted: &dyn Fn(&Name) -> bool,
    loaded: &[Arc<Module>],
    (sandbox, operator): (&Sandbox, &Operator),
) -> Prepared {
    let schedules = schedules(contents);
    let mut problems = schedules.problems();
    let (mut chosen, mut broken, mut lacking, mut new) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let strict = Operator {
        allows_early_reads: false,
        ..operator.clone()
    };
    let stable = contents
        .modules
        .iter()
        .map(|module| (module.name.clone(), module));
    for (stem, module) in stable.chain(
        contents
            .candidates
            .iter()
            .map(|it| (candidate_stem(&it.name), it)),
    ) {
        let path = PathBuf::from(module.format.file_name(&stem));
        let version = module.load(loaded, sandbox);
        let loads_nowhere = !matches!(
            version,
            Ok(_) | Err(LoadError::TooLarge(_) | LoadError::NotNow(_))
        );
        let version = version
            .map_err(|error| error.to_string())
            .and_then(|mut version| {
                version.has_own_manifest = stable_stem(&stem).is_some();
                agree(
                    &path,
                    &mut version,
                    sandbox,
                    if module.is_new { &strict } else { operator },
                )
                .map(|()| version)
            });
        match version {
            Ok(version) => {
                new.extend(version.handlers.iter().filter(|_| module.is_new).cloned());
                chosen.push((
                    stem,
                    Chosen {
                        path,
                        version,
                        source: Source::Release,
                        pin: None,
                    },
                ));
            }
            Err(why) => {
                let is_wanted = module
                    .kinds()
                    .map_or(true, |kinds| kinds.iter().any(wanted));
                if is_wanted || module.is_new && loads_nowhere {
                    let of = if stable_stem(&stem).is_some() {
                        "candidate "
                    } else {
                        ""
                    };
                    problems.push(format!("{of}{}", module.problem(&why)));
                    lacking.push(stem.clone());
                }
                let sha256 = Some(sha256_of(&module.bytes));
                broken.push(HandlerStatus::broken(
                    path,
                    served_stem(&stem),
                    sha256,
                    &why,
                    contents.changed_ms,
                ));
            }
        }
    }
    let versions = chosen.iter().map(|(stem, chosen)| Candidates {
        directory: Candidate::Usable(if stable_stem(stem).is_some() {
            &[]
        } else {
            chosen.version.kinds()
        }),
        ..Candidates::of(stem)
    });
    let decision = decide(&versions.collect::<Vec<_>>());
    let reserved = contents
        .kinds
        .iter()
        .filter(|kind| decision.server(kind).is_none())
        .cloned()
        .collect();
    let chosen = chosen.into_iter().map(|(_, chosen)| Some(chosen)).collect();
    let choice = Choice {
        chosen,
        decision,
        broken,
        ignored: Vec::new(),
        reserved,
    };
    Prepared {
        choice,
        schedules: Arc::new(schedules),
        problems,
        lacking,
        new,
    }
}
