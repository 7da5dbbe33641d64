//! Builds the [`Snapshot`]: the handlers of the versions that [`decide`] selects, and the status of each file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_sandbox::Sandbox;
use hourhand_util::problems::Problems;

use super::directory::Directory;
use super::manifest::{self, Operator};
use super::snapshot::one_line;
use super::which_serves::{Candidate, Candidates, Decision, Source, decide};
use super::{Handler, HandlerStatus, PinStatus, Snapshot, Status};
use crate::directory::entry::Entry;
use crate::directory::file_check;
use crate::directory::problem::Problem;
use crate::versions::candidate::{manifest_of, served_stem, stable_stem, without_stable};
use crate::versions::history_file::{HistoryChange, HistoryUpdate};
use crate::versions::version::{LoadedVersion, VersionKey};

/// The contents of the last snapshot, and the replaced handlers that are still draining.
#[derive(Debug, Default)]
pub(crate) struct Published {
    generation: u64,
    handlers: Served,
    candidates: Served,
    files: Vec<HandlerStatus>,
    retired: Vec<Retired>,
    /// The serving version of each name.
    serving: BTreeMap<String, Serving>,
    /// Pending updates of the history.
    updates: Vec<HistoryUpdate>,
}

/// Handlers by kind.
type Served = BTreeMap<Name, Arc<Handler>>;

/// A serving version. Only running jobs hold other references to its handlers, so the reference count shows when it has drained.
#[derive(Debug)]
struct Serving {
    version: LoadedVersion,
    handlers: Vec<Arc<Handler>>,
}

/// A handler that gets no new jobs. Some may still run on it.
#[derive(Debug)]
struct Retired {
    handler: Weak<Handler>,
    status: HandlerStatus,
}

fn candidates<'a>(entry: &'a Entry, stays: bool, now: Monotonic) -> Candidates<'a> {
    let candidate = |is_there: bool, version: Option<&'a LoadedVersion>| match version {
        Some(version) => Candidate::Usable(&version.kinds),
        None if is_there => Candidate::Unusable,
        None => Candidate::Missing,
    };
    if stable_stem(&entry.stem).is_some() {
        // A canary candidate serves no kind by itself.
        let usable =
            |version: Option<&LoadedVersion>, else_| version.map_or(else_, |_| Candidate::Usable(&[]));
        return Candidates {
            stem: &entry.stem,
            pinned: Candidate::Missing,
            directory: usable(entry.pairing.usable().filter(|_| !stays), Candidate::Unusable),
            last: usable(entry.last.as_ref(), Candidate::Missing),
            awaited: &[],
            unread: false,
        };
    }
    let pinned = entry.pinned.as_ref();
    Candidates {
        stem: &entry.stem,
        pinned: candidate(pinned.is_some(), pinned.and_then(|pinned| pinned.usable.as_ref())),
        directory: candidate(entry.module.is_there(), entry.pairing.usable()),
        last: candidate(false, entry.last.as_ref()),
        awaited: entry.awaited(),
        unread: entry.is_unread(now),
    }
}

impl Published {
    /// Builds the next snapshot; `None` if nothing has changed.
    pub(crate) fn next(
        &mut self,
        directory: &mut Directory,
        sandbox: &Sandbox,
        operator: &Operator,
        now: Monotonic,
        wall_ms: u64,
    ) -> Option<Snapshot> {
        let follow = directory.follow;
        for (path, entry) in directory.iter_mut() {
            let agree = |version: &mut LoadedVersion| {
                let handlers = handlers_of(path, version, sandbox, operator);
                let handlers = handlers.map_err(|problems| one_line(&problems.to_string()))?;
                version.kinds = handlers.iter().map(|(handler, _)| handler.kind.clone()).collect();
                version.handlers = handlers.into();
                Ok(())
            };
            entry.pair_up(path, follow, now, wall_ms, &agree);
        }
        let known = directory.iter().map(|(_, entry)| candidates(entry, directory.stays(&entry.stem), now));
        let decision = decide(&known.collect::<Vec<_>>());
        self.choose(directory, &decision);

        let (handlers, mut statuses) = self.serving(directory, &decision);
        let (candidates, of_candidates) = self.candidates(directory, &handlers);
        statuses.extend(of_candidates);
        statuses.extend(broken_files(directory, now));
        self.retire(&handlers, &candidates, wall_ms);
        statuses.extend(self.retired.iter().map(|retired| retired.status.clone()));
        statuses.sort_by(|a, b| (&a.kind, &a.file, a.status as u8).cmp(&(&b.kind, &b.file, b.status as u8)));
        let are_same =
            same_handlers(&handlers, &self.handlers) && same_handlers(&candidates, &self.candidates);
        if statuses == self.files && are_same {
            return None;
        }
        self.log_news(&statuses);
        self.generation += 1;
        self.handlers = handlers.clone();
        self.candidates = candidates.clone();
        self.files = statuses.clone();
        Some(Snapshot { generation: self.generation, handlers, candidates, files: statuses })
    }

    /// Takes the pending history updates: versions that began or stopped serving since the last call.
    pub(crate) fn history_updates(&mut self) -> Vec<HistoryUpdate> {
        std::mem::take(&mut self.updates)
    }

    /// Records the serving version of each file, and makes it the entry's last served version.
    fn choose(&mut self, directory: &mut Directory, decision: &Decision) {
        let mut before = std::mem::take(&mut self.serving);
        for (place, (path, entry)) in directory.iter_mut().enumerate() {
            let was = before.remove(&entry.stem);
            let Some(source) = decision.sources[place] else { continue };
            let chosen = match source {
                Source::Pin => entry.pinned.as_ref().and_then(|pinned| pinned.usable.clone()),
                Source::Directory => entry.pairing.usable().cloned(),
                Source::Last => entry.last.clone(),
            };
            let Some(version) = chosen else { continue };
            let serving = match was {
                // The same contents, loaded twice, are one version.
                Some(was) if was.version.is(&version) => was,
                was => {
                    if let Some(was) = was {
                        log_replaced(path, &version.key(), &was.version.key(), source);
                    }
                    let change = match source {
                        _ if stable_stem(&entry.stem).is_some() => None,
                        Source::Pin => Some(HistoryChange::Pinned(version.clone())),
                        Source::Directory => Some(HistoryChange::Deployed(version.clone())),
                        Source::Last => None,
                    };
                    let update =
                        |change| HistoryUpdate { path: path.clone(), stem: entry.stem.clone(), change };
                    self.updates.extend(change.map(update));
                    let handlers = version.handlers.iter().map(|(handler, _)| Arc::new(handler.clone()));
                    Serving { handlers: handlers.collect(), version }
                }
            };
            entry.last = Some(serving.version.clone());
            self.serving.insert(entry.stem.clone(), serving);
        }
        for stem in before.into_keys().filter(|stem| directory.get(stem).is_none()) {
            if stable_stem(&stem).is_some() {
                continue;
            }
            self.updates.push(HistoryUpdate {
                path: PathBuf::from(&stem),
                stem,
                change: HistoryChange::Removed,
            });
        }
    }

    /// The handler of each kind, and the status of every handler that could serve one.
    fn serving(&self, directory: &Directory, decision: &Decision) -> (Served, Vec<HandlerStatus>) {
        let (mut handlers, mut statuses) = (BTreeMap::new(), Vec::new());
        let paths: Vec<&PathBuf> = directory.iter().map(|(path, _)| path).collect();
        for (place, (_, entry)) in directory.iter().enumerate() {
            let Some(Serving { version, handlers: of_version }) = self.serving.get(&entry.stem) else {
                continue;
            };
            if stable_stem(&entry.stem).is_some() {
                continue;
            }
            for (handler, (_, notes)) in of_version.iter().zip(&*version.handlers) {
                let mut status = HandlerStatus {
                    notes: notes.clone(),
                    pin: pin_status(entry),
                    ..HandlerStatus::active(handler, version.since_ms)
                };
                match decision.server(&handler.kind) {
                    Some(first) if first == place => {
                        handlers.insert(handler.kind.clone(), Arc::clone(handler));
                    }
                    Some(first) => {
                        status.status = Status::Broken;
                        let server = paths[first].display();
                        status.error = Some(format!("kind {} is already served by {server}", handler.kind));
                        status.has_lost_kind = true;
                    }
                    // Another module that may take precedence for this kind is still loading.
                    None => continue,
                }
                statuses.push(status);
            }
        }
        (handlers, statuses)
    }

    /// The candidate of each kind, and the status of every candidate's handler.
    fn candidates(&self, directory: &Directory, served: &Served) -> (Served, Vec<HandlerStatus>) {
        let (mut candidates, mut statuses) = (BTreeMap::new(), Vec::new());
        for (path, entry) in directory.iter() {
            let (Some(stable), Some(serving)) = (stable_stem(&entry.stem), self.serving.get(&entry.stem))
            else {
                continue;
            };
            for (handler, (_, notes)) in serving.handlers.iter().zip(&*serving.version.handlers) {
                let mut status = HandlerStatus {
                    status: Status::Candidate,
                    notes: notes.clone(),
                    ..HandlerStatus::active(handler, serving.version.since_ms)
                };
                if served.get(&handler.kind).is_none_or(|serves| file_check::stem_of(&serves.file) != stable)
                {
                    status.status = Status::Broken;
                    status.error = Some(without_stable(path, &handler.kind));
                } else if directory.get(stable).is_some_and(|stable| stable.pinned.is_some()) {
                    status.notes.push(format!(
                        "{} is pinned: its candidate runs no jobs until `hourhand handler unpin`",
                        handler.kind
                    ));
                } else {
                    candidates.insert(handler.kind.clone(), Arc::clone(handler));
                }
                statuses.push(status);
            }
        }
        (candidates, statuses)
    }

    fn retire(&mut self, handlers: &Served, candidates: &Served, since_ms: u64) {
        for (before, now) in [(&self.handlers, handlers), (&self.candidates, candidates)] {
            for (kind, old) in before {
                if !now.get(kind).is_some_and(|new| Arc::ptr_eq(old, new)) {
                    let status =
                        HandlerStatus { status: Status::Draining, ..HandlerStatus::active(old, since_ms) };
                    self.retired.push(Retired { handler: Arc::downgrade(old), status });
                }
            }
        }
        self.retired.retain(|retired| retired.handler.strong_count() > 0);
    }

    /// Logs problems and notes that are new in the list, and are not logged elsewhere.
    fn log_news(&self, statuses: &[HandlerStatus]) {
        let errors = |of: &'_ [HandlerStatus]| -> BTreeSet<(PathBuf, String, bool)> {
            let error = |status: &HandlerStatus| {
                Some((status.file.clone(), status.error.clone()?, status.has_lost_kind))
            };
            of.iter().filter_map(error).collect()
        };
        let known = errors(&self.files);
        for (file, error, has_lost_kind) in errors(statuses).difference(&known) {
            if *has_lost_kind {
                tracing::error!(file = %file.display(), error, "handler does not serve");
            } else if file.extension().is_some_and(|extension| extension == "toml") {
                tracing::error!(file = %file.display(), error, "manifest rejected");
            }
        }
        let known: BTreeSet<&String> = self.files.iter().flat_map(|status| &status.notes).collect();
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
    tracing::info!(file = %path.display(), hash, was, from = source.as_str(), "another version serves");
}

/// The statuses of files that fail to load or conflict, and of pins whose version can't serve.
fn broken_files(directory: &Directory, now: Monotonic) -> Vec<HandlerStatus> {
    let mut all = Vec::new();
    for (path, entry) in directory.iter() {
        let toml = manifest_of(path);
        let mut add = |file: &Path, Problem { sha256, message, since_ms }: &Problem| {
            let stem = served_stem(&entry.stem);
            let broken = HandlerStatus::broken(file.to_owned(), stem, sha256.clone(), message, *since_ms);
            all.push(HandlerStatus { pin: pin_status(entry), ..broken });
        };
        // A webhook's one file is listed once.
        let is_listed = *path == toml && entry.manifest.problem(now).is_some();
        if let Some(problem) = entry.module.problem(now).filter(|_| !is_listed) {
            add(path, problem);
        }
        if let Some((file, problem)) = &entry.ignored {
            add(file, problem);
        }
        if let Some(pinned) = &entry.pinned
            && let Some(message) = pinned.problem.clone()
        {
            add(path, &Problem { sha256: None, message, since_ms: pinned.pin.since_ms });
        }
        if let Some(problem) = entry.manifest.problem(now) {
            add(&toml, problem);
        }
        if let Some(problem) = &entry.pairing.problem {
            add(if problem.sha256.is_some() { path } else { &toml }, problem);
        }
    }
    all
}

fn same_handlers(a: &Served, b: &Served) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|((ka, ha), (kb, hb))| ka == kb && Arc::ptr_eq(ha, hb))
}

/// The handlers of a version, each with the notes on its limits and grants.
fn handlers_of(
    path: &Path,
    version: &LoadedVersion,
    sandbox: &Sandbox,
    operator: &Operator,
) -> Result<Vec<(Handler, Vec<String>)>, Problems> {
    let manifest = version.manifest.as_ref().map(|parsed| &parsed.manifest);
    let declared = version.module.declared();
    let (format, stem) = (version.module.format(), file_check::stem_of(path));
    // A stored version may have another format than the file in the directory.
    let path = &path.with_extension(format.extension());
    let kinds = manifest::kinds(served_stem(&stem), declared, manifest)?;
    let handler = |(kind, mut effective): (Name, manifest::Effective)| {
        let notes = std::mem::take(&mut effective.notes);
        effective.limits.memory_bytes = effective.limits.memory_bytes.min(sandbox.memory_bytes_max());
        (Handler::new(&kind, path, &version.module, effective), notes)
    };
    Ok(file_check::effective_of(format, &stem, &kinds, declared, manifest, operator)?
        .into_iter()
        .map(handler)
        .collect())
}

fn pin_status(entry: &Entry) -> Option<PinStatus> {
    let pin = &entry.pinned.as_ref()?.pin;
    Some(PinStatus {
        wanted: pin.wanted.clone().unwrap_or_else(|error| error),
        since_ms: pin.since_ms,
        folder_sha256: entry.module.sha256(),
    })
}
