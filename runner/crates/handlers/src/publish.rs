//! Builds the [`Snapshot`] from the versions that were chosen, of a directory or of a release.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use hourhand_core::names::Name;
use hourhand_sandbox::Sandbox;
use hourhand_util::problems::Problems;

use super::manifest::{self, Operator};
use super::snapshot::one_line;
use super::which_serves::{Decision, Source};
use super::{
    Handler, HandlerStatus, IgnoredFile, KindVersions, OnTrial, PinStatus, Snapshot, Status, Trial,
};
use crate::directory::file_check::{self, stem_of};
use crate::versions::candidate::{served_stem, stable_stem, without_stable};
use crate::versions::history_file::{HistoryChange, HistoryUpdate};
use crate::versions::version::{LoadedVersion, VersionKey};

/// Builds the handlers of the version in a file, or returns why it can't.
pub(crate) type Agree<'a> = &'a dyn Fn(&Path, &mut LoadedVersion) -> Result<(), String>;

/// What is to serve.
#[derive(Debug, Clone)]
pub(crate) struct Choice {
    /// The version of each name, candidates included, in the order of `decision`.
    pub(crate) chosen: Vec<Option<Chosen>>,
    pub(crate) decision: Decision,
    pub(crate) broken: Vec<HandlerStatus>,
    pub(crate) ignored: Vec<IgnoredFile>,
    /// The kinds of the modules that don't serve, as far as they are known.
    pub(crate) reserved: BTreeSet<Name>,
}

/// The version of one name.
#[derive(Debug, Clone)]
pub(crate) struct Chosen {
    pub(crate) path: PathBuf,
    pub(crate) version: LoadedVersion,
    pub(crate) source: Source,
    pub(crate) pin: Option<PinStatus>,
}

/// The last snapshot, and the replaced handlers that are still draining.
#[derive(Debug, Default)]
pub(crate) struct Published {
    last: Snapshot,
    retired: Vec<Retired>,
    /// The serving version of each name.
    pub(crate) serving: BTreeMap<String, Serving>,
    /// Pending updates of the history.
    pub(crate) updates: Vec<HistoryUpdate>,
    /// The kinds in the store that a pattern covers.
    pub(crate) covered: BTreeSet<Name>,
    /// The last version in which each kind had steps.
    pub(crate) with_steps: BTreeMap<Name, WithSteps>,
}

/// The version on which open runs continue after their kind has lost its steps.
#[derive(Debug)]
pub(crate) struct WithSteps {
    path: PathBuf,
    version: LoadedVersion,
    /// Built at its first use. It is not the serving handler, whose reference count shows when that has drained.
    handler: Option<Arc<Handler>>,
}

impl WithSteps {
    pub(crate) fn new(path: PathBuf, version: LoadedVersion) -> Self {
        Self {
            path,
            version,
            handler: None,
        }
    }

    /// `None` if the operator's settings no longer allow the version.
    fn handler(&mut self, kind: &Name, agree: Agree<'_>) -> Option<Arc<Handler>> {
        if self.handler.is_none() {
            agree(&self.path, &mut self.version).ok()?;
            let mut handlers = self.version.handlers.iter().map(|(handler, _)| handler);
            self.handler = handlers.find(|it| it.kind == *kind).cloned().map(Arc::new);
        }
        self.handler.clone()
    }

    /// Makes the next snapshot build the handler again, with new secrets and databases.
    pub(crate) fn renew(&mut self) {
        self.handler = None;
    }
}

/// A serving version. Only running jobs hold other references to its handlers, so the reference count shows when it has drained.
#[derive(Debug)]
pub(crate) struct Serving {
    chosen: Chosen,
    handlers: Vec<Arc<Handler>>,
}

/// A handler that gets no new jobs. Some may still run on it.
#[derive(Debug)]
struct Retired {
    handler: Weak<Handler>,
    status: HandlerStatus,
}

impl Serving {
    fn new(chosen: Chosen) -> Self {
        let handlers = chosen
            .version
            .handlers
            .iter()
            .map(|(handler, _)| Arc::new(handler.clone()))
            .collect();
        Self { chosen, handlers }
    }

    /// Builds the handlers again, because secrets or databases may have changed since the version was loaded.
    fn renewed(mut chosen: Chosen, agree: Agree<'_>) -> Result<Self, String> {
        agree(&chosen.path, &mut chosen.version).map(|()| Self::new(chosen))
    }

    /// Its handlers, each with its status if it serves.
    fn each(&self) -> impl Iterator<Item = (&Arc<Handler>, HandlerStatus)> {
        let Chosen {
            version,
            source,
            pin,
            ..
        } = &self.chosen;
        self.handlers
            .iter()
            .zip(&*version.handlers)
            .map(move |(handler, (_, notes))| {
                let active = HandlerStatus::active(handler, version.since_ms);
                (
                    handler,
                    HandlerStatus {
                        notes: notes.clone(),
                        pin: pin.clone(),
                        source: Some(*source),
                        ..active
                    },
                )
            })
    }
}

impl Published {
    /// Builds the next snapshot; `None` if nothing has changed. Until the start `is_settled`, a module that still loads
    /// may have any kind, so patterns cover none.
    pub(crate) fn next(
        &mut self,
        choice: &Choice,
        agree: Agree<'_>,
        is_settled: bool,
        wall_ms: u64,
    ) -> Option<Snapshot> {
        self.take(choice, agree);
        let mut next = Snapshot {
            generation: self.last.generation + 1,
            ..Snapshot::default()
        };
        self.add_handlers(choice, &mut next);
        self.add_candidates(&mut next);
        self.remember_steps(&next);
        self.add_last_with_steps(&mut next, agree);
        next.files.extend(choice.broken.iter().cloned());
        next.ignored.clone_from(&choice.ignored);
        next.reserved.clone_from(&choice.reserved);
        if is_settled {
            next.cover(&self.covered);
        }
        self.retire(wall_ms);
        next.files
            .extend(self.retired.iter().map(|retired| retired.status.clone()));
        next.files.sort_by(|a, b| {
            (&a.kind, &a.file, a.status as u8).cmp(&(&b.kind, &b.file, b.status as u8))
        });
        if next.files == self.last.files
            && next.reserved == self.last.reserved
            && next.ignored == self.last.ignored
            && same_handlers(&next, &self.last)
        {
            return None;
        }
        self.log_news(&next.files);
        self.log_ignored(&next.ignored);
        self.last = next.clone();
        Some(next)
    }

    /// The serving versions with new handlers, or why one of them could not serve.
    pub(crate) fn renewed(&self, agree: Agree<'_>) -> Result<BTreeMap<String, Serving>, String> {
        let all = self.serving.iter();
        all.map(|(stem, was)| Ok((stem.clone(), Serving::renewed(was.chosen.clone(), agree)?)))
            .collect()
    }

    /// Records the serving version of each name.
    fn take(&mut self, choice: &Choice, agree: Agree<'_>) {
        let mut before = std::mem::take(&mut self.serving);
        for chosen in choice.chosen.iter().flatten() {
            let (stem, version) = (stem_of(&chosen.path), &chosen.version);
            let serving = match before.remove(&stem) {
                // The same contents, loaded twice, are one version.
                Some(was) if was.chosen.version.is(version) => Serving {
                    chosen: Chosen {
                        version: was.chosen.version,
                        ..chosen.clone()
                    },
                    ..was
                },
                was => {
                    if let Some(was) = was {
                        log_replaced(
                            &chosen.path,
                            &version.key(),
                            &was.chosen.version.key(),
                            chosen.source,
                        );
                    }
                    let change = match chosen.source {
                        _ if stable_stem(&stem).is_some() => None,
                        Source::Pin => Some(HistoryChange::Pinned(version.clone())),
                        Source::Directory | Source::Promoted => {
                            Some(HistoryChange::Deployed(version.clone()))
                        }
                        Source::Last | Source::Release => None,
                    };
                    self.updates
                        .extend(change.map(|change| HistoryUpdate::new(&chosen.path, change)));
                    Serving::renewed(chosen.clone(), agree)
                        .unwrap_or_else(|_| Serving::new(chosen.clone()))
                }
            };
            self.serving.insert(stem, serving);
        }
    }

    /// Adds the handler of each kind, and the status of every handler that could serve one.
    fn add_handlers(&self, choice: &Choice, next: &mut Snapshot) {
        let path = |place: usize| choice.chosen[place].as_ref().map(|chosen| &chosen.path);
        for (_, serving) in self
            .serving
            .iter()
            .filter(|(stem, _)| stable_stem(stem).is_none())
        {
            for (handler, mut status) in serving.each() {
                match choice.decision.server(&handler.kind).and_then(path) {
                    Some(server) if *server == serving.chosen.path => {
                        let versions = KindVersions {
                            stable: Arc::clone(handler),
                            source: serving.chosen.source,
                            candidate: None,
                            last_with_steps: None,
                        };
                        next.kinds.insert(handler.kind.clone(), versions);
                    }
                    Some(server) => {
                        status.status = Status::Broken;
                        status.error = Some(format!(
                            "kind {} is already served by {}",
                            handler.kind,
                            server.display()
                        ));
                        status.has_lost_kind = true;
                    }
                    // Another module that may take precedence for this kind is still loading.
                    None => continue,
                }
                next.files.push(status);
            }
        }
    }

    /// Adds the candidate of each kind, and the status of every candidate's handler.
    fn add_candidates(&self, next: &mut Snapshot) {
        let mut on_trial = Vec::new();
        let mut statuses = Vec::new();
        for (stem, candidate) in &self.serving {
            let Some(name) = stable_stem(stem) else {
                continue;
            };
            let stable = self.serving.get(name).map(|stable| &stable.chosen);
            let outline = candidate.chosen.version.outline();
            let versions = stable.and_then(|stable| outline.against(&stable.version.key()));
            if versions.is_none() && stable.is_some_and(|stable| stable.source == Source::Promoted)
            {
                continue;
            }
            let of_stable = |kind: &Name| next.handler(kind).filter(|serves| serves.name == name);
            let kinds: Vec<Name> = outline
                .kinds
                .into_iter()
                .filter(|it| of_stable(it).is_some())
                .collect();
            let has_steps = |kind: &Name| {
                candidate
                    .handlers
                    .iter()
                    .any(|it| it.steps && it.kind == *kind)
            };
            let had_steps = next
                .handlers()
                .map(|(_, handler)| handler)
                .filter(|it| it.steps && it.name == name);
            let drops_steps = had_steps
                .map(|it| it.kind.clone())
                .filter(|it| !has_steps(it))
                .collect();
            let is_alone = kinds.is_empty();
            let is_sql = candidate.chosen.version.module.script().is_some();
            let changes_sql = is_sql
                && versions
                    .as_ref()
                    .is_some_and(|it| it.stable != it.candidate);
            let trial = versions.map(|versions| {
                Arc::new(Trial {
                    module: name.to_owned(),
                    kinds,
                    versions,
                    changes_sql,
                    drops_steps,
                })
            });
            for (handler, status) in candidate.each() {
                let (kind, mut status) = (
                    &handler.kind,
                    HandlerStatus {
                        status: Status::Candidate,
                        ..status
                    },
                );
                match (of_stable(kind), &trial) {
                    (None, _) if is_alone => {
                        status.status = Status::Broken;
                        status.error = Some(without_stable(&candidate.chosen.path, kind));
                        // Otherwise the stable version may still be loading.
                        status.has_lost_kind = stable.is_some_and(|it| !it.version.kinds.contains(kind));
                    }
                    (None, _) => status.notes.push(format!(
                        "only the candidate of {name} has the kind {kind}: it runs none of these jobs until it is promoted"
                    )),
                    _ if stable.is_some_and(|stable| stable.pin.is_some()) => status.notes.push(format!(
                        "{kind} is pinned: its candidate runs no jobs until `hourhand handler unpin`"
                    )),
                    (Some(_), None) => {}
                    (Some(serves), Some(trial)) => {
                        status.is_claimed_as(serves, handler);
                        if !candidate.chosen.version.has_own_manifest
                            && stable.is_some_and(|it| it.source == Source::Promoted && it.version.has_own_manifest)
                            && handler.version.manifest != serves.version.manifest
                        {
                            status.notes.push(format!(
                                "the candidate of {name} has no {stem}.toml, so it runs with {name}.toml, and not with the \
                                 manifest of the promoted version"
                            ));
                        }
                        on_trial.push(OnTrial {
                            handler: Arc::clone(handler),
                            trial: Arc::clone(trial),
                        });
                    }
                }
                statuses.push(status);
            }
        }

        next.files.extend(statuses);
        for candidate in on_trial {
            if let Some(versions) = next.kinds.get_mut(&candidate.handler.kind) {
                versions.candidate = Some(candidate);
            }
        }
    }

    /// Remembers the versions with steps, a stable one over a candidate.
    fn remember_steps(&mut self, next: &Snapshot) {
        for (kind, versions) in &next.kinds {
            let candidate = versions.candidate.as_ref().map(|it| &it.handler);
            let mut handlers = [&versions.stable].into_iter().chain(candidate);
            let Some(handler) = handlers.find(|it| it.steps) else {
                continue;
            };
            let Some(Serving { chosen, .. }) = self.serving.get(&stem_of(&handler.file)) else {
                continue;
            };

            let known = self.with_steps.get(kind);
            if known.is_none_or(|known| !known.version.is(&chosen.version)) {
                let with_steps = WithSteps::new(chosen.path.clone(), chosen.version.clone());
                self.with_steps.insert(kind.clone(), with_steps);
            }
        }
    }

    /// Gives the kinds that have lost their steps the last version with steps, and a note.
    fn add_last_with_steps(&mut self, next: &mut Snapshot, agree: Agree<'_>) {
        for (kind, with_steps) in &mut self.with_steps {
            if let Some(versions) = next.kinds.get_mut(kind).filter(|it| !it.stable.steps) {
                versions.last_with_steps = with_steps.handler(kind, agree);
            }

            let hash = &with_steps.version.module.sha256()[..12];
            let note = format!("{kind} has a version without steps: open runs continue on {hash}");
            for file in &mut next.files {
                if !file.steps && file.kind == kind.as_str() {
                    file.notes.push(note.clone());
                }
            }
        }
    }

    fn retire(&mut self, since_ms: u64) {
        let handlers = self.serving.values().flat_map(|it| &it.handlers);
        let loaded: BTreeSet<*const Handler> = handlers.map(Arc::as_ptr).collect();

        for (kind, old) in self.last.handlers_and_candidates() {
            let is_of_pattern = old.kind != *kind;
            // A candidate that is pinned away or promoted stays loaded, so its count would never fall.
            if is_of_pattern || loaded.contains(&Arc::as_ptr(old)) {
                continue;
            }

            let status = HandlerStatus {
                status: Status::Draining,
                ..HandlerStatus::active(old, since_ms)
            };
            self.retired.push(Retired {
                handler: Arc::downgrade(old),
                status,
            });
        }
        self.retired
            .retain(|retired| retired.handler.strong_count() > 0);
    }

    fn log_ignored(&self, ignored: &[IgnoredFile]) {
        for new in ignored.iter().filter(|it| !self.last.ignored.contains(it)) {
            tracing::warn!(file = %new.file.display(), reason = new.reason, "file has no effect");
        }
    }

    /// Logs problems and notes that are new in the list, and are not logged elsewhere.
    fn log_news(&self, statuses: &[HandlerStatus]) {
        let errors = |of: &'_ [HandlerStatus]| -> BTreeSet<(PathBuf, String, bool)> {
            let error = |status: &HandlerStatus| {
                Some((
                    status.file.clone(),
                    status.error.clone()?,
                    status.has_lost_kind,
                ))
            };
            of.iter().filter_map(error).collect()
        };
        let known = errors(&self.last.files);
        for (file, error, has_lost_kind) in errors(statuses).difference(&known) {
            if *has_lost_kind {
                tracing::error!(file = %file.display(), error, "handler does not serve");
            } else if file
                .extension()
                .is_some_and(|extension| extension == "toml")
            {
                tracing::error!(file = %file.display(), error, "manifest rejected");
            }
        }
        let known: BTreeSet<&String> = self
            .last
            .files
            .iter()
            .flat_map(|status| &status.notes)
            .collect();
        let notes: BTreeSet<&String> = statuses.iter().flat_map(|status| &status.notes).collect();
        for note in notes.difference(&known) {
            tracing::warn!("{note}");
        }
    }
}

fn log_replaced(path: &Path, new: &VersionKey, old: &VersionKey, source: Source) {
    // Where only the manifest differs, both modules have one hash.
    let name = |version: &VersionKey| match new.sha256 == old.sha256 {
        true => version.full_name(),
        false => version.sha256.chars().take(12).collect(),
    };
    let (hash, was) = (name(new), name(old));
    if hash != was {
        tracing::info!(file = %path.display(), hash, was, from = source.as_str(), "another version serves");
    }
}

fn same_handlers(a: &Snapshot, b: &Snapshot) -> bool {
    let mut pairs = a.kinds.values().zip(b.kinds.values());
    a.kinds.keys().eq(b.kinds.keys()) && pairs.all(|(a, b)| a.is(b))
}

/// Gives the version in the file `path` its handlers, each with the notes on its limits and grants.
///
/// # Errors
/// Where module, manifest and operator disagree.
pub(crate) fn agree(
    path: &Path,
    version: &mut LoadedVersion,
    sandbox: &Sandbox,
    operator: &Operator,
) -> Result<(), String> {
    let said = |problems: Problems| one_line(&problems.to_string());
    let manifest = version.manifest.as_ref().map(|parsed| &parsed.manifest);
    let declared = version.module.declared();
    let (format, stem) = (version.module.format(), stem_of(path));
    // A stored version may have another format than the file in the directory.
    let path = &path.with_extension(format.extension());
    let kinds = manifest::kinds(served_stem(&stem), declared, manifest).map_err(said)?;
    let effective = file_check::effective_of(format, &stem, &kinds, declared, manifest, operator)
        .map_err(said)?;
    let name = path.file_name().unwrap_or_default().display();
    file_check::review(version.module.script(), &effective)
        .map_err(|why| format!("{name}: {why}"))?;
    let handler = |(kind, mut effective): (Name, manifest::Effective)| {
        let notes =
            file_check::take_notes(&name.to_string(), version.module.script(), &mut effective);
        effective.limits.memory_bytes = effective
            .limits
            .memory_bytes
            .min(sandbox.memory_bytes_max());
        (Handler::new(&kind, path, version, effective), notes)
    };
    let handlers: Vec<_> = effective.into_iter().map(handler).collect();
    version.kinds = handlers
        .iter()
        .map(|(handler, _)| handler.kind.clone())
        .collect();
    version.handlers = handlers.into();
    Ok(())
}
