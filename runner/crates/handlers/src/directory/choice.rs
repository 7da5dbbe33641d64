//! Chooses the versions of a handlers directory that serve, by [`decide`]. It does no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hourhand_core::clock::Monotonic;

use super::Directory;
use super::entry::Entry;
use super::problem::Problem;
use crate::canary::Canaries;
use crate::publish::{Agree, Choice, Chosen};
use crate::versions::candidate::{is_candidate, manifest_of, served_stem, stable_stem};
use crate::versions::history_file::{HistoryChange, HistoryUpdate};
use crate::versions::promotions::InDirectory;
use crate::versions::version::LoadedVersion;
use crate::which_serves::{Candidate, Candidates, Source, decide};
use crate::{HandlerStatus, PinStatus, SHORT_HASH_LEN};

/// The state of a module's candidate file, such as `charge.next.wasm`.
#[derive(Default)]
struct Next {
    version: Option<LoadedVersion>,
    /// It was present at startup, and has neither loaded nor failed yet.
    is_open: bool,
}

impl Directory {
    /// Pairs modules with manifests, applies the promotions in `canaries`, and chooses the serving
    /// version of each name. Appends the resulting history changes to `updates`.
    pub(crate) fn choose(
        &mut self,
        build_handlers: Agree<'_>,
        canaries: Option<&Canaries>,
        now: Monotonic,
        wall_ms: u64,
        updates: &mut Vec<HistoryUpdate>,
    ) -> Choice {
        for path in self.removed.drain(..) {
            updates.push(HistoryUpdate::new(&path, HistoryChange::Removed));
        }

        let mut candidates = self.pair_all(build_handlers, now, wall_ms);
        for (path, entry) in self.by_stem.values_mut() {
            if is_candidate(&entry.stem) {
                continue;
            }

            let candidate = candidates.remove(&entry.stem).unwrap_or_default();
            if let Some(change) = entry.follow_promotions(&candidate, canaries) {
                updates.push(HistoryUpdate::new(path, change));
            }
            entry.pair_promoted(path, &candidate, build_handlers, wall_ms);
            entry.awaits_promotion =
                entry.must_await_promotion(&candidate, canaries, self.stands_in);
        }

        let available: Vec<_> = self.iter().map(|(_, entry)| entry.versions(now)).collect();
        let decision = decide(&available);

        let mut chosen = Vec::new();
        for ((path, entry), source) in self.iter_mut().zip(&decision.sources) {
            let serving = source.and_then(|source| entry.chosen(path, source));
            if let Some(serving) = &serving {
                entry.last = Some(serving.version.clone());
                entry.has_begun |= canaries.is_some();
            }
            chosen.push(serving);
        }

        let mut broken = Vec::new();
        let mut ignored = Vec::new();
        let mut reserved = BTreeSet::new();
        for ((path, entry), source) in self.iter().zip(&decision.sources) {
            broken.extend(entry.broken_files(path, now));
            ignored.extend(entry.ignored_file(path));
            if source.is_none() {
                reserved.extend(entry.intended_kinds(now));
            }
        }

        Choice {
            chosen,
            decision,
            broken,
            ignored,
            reserved,
        }
    }

    /// Pairs each module with its manifest. Returns the candidates, by their stable module's name.
    fn pair_all(
        &mut self,
        build_handlers: Agree<'_>,
        now: Monotonic,
        wall_ms: u64,
    ) -> BTreeMap<String, Next> {
        let mut candidates = BTreeMap::new();

        for (path, entry) in self.by_stem.values_mut() {
            entry.pair_up(path, self.follow, now, wall_ms, &|version| {
                build_handlers(path, version)
            });

            if let Some(stable) = stable_stem(&entry.stem) {
                let version = entry.pairing.usable().or(entry.last.as_ref()).cloned();
                let is_pending = version.is_none() && entry.keeps_the_start_waiting(now);
                candidates.insert(
                    stable.to_owned(),
                    Next {
                        version,
                        is_open: is_pending,
                    },
                );
            }
        }

        candidates
    }
}

impl Entry {
    /// Makes the promoted version usable, if this entry or its candidate has loaded that module.
    fn pair_promoted(
        &mut self,
        path: &Path,
        candidate: &Next,
        build_handlers: Agree<'_>,
        wall_ms: u64,
    ) {
        let loaded_versions = candidate.version.iter().chain(&self.last);
        let loaded_modules = loaded_versions
            .map(|version| &version.module)
            .chain(&self.module.module);

        self.promoted
            .pair_up(path, loaded_modules, wall_ms, |version| {
                build_handlers(path, version)
            });
    }

    /// Whether the entry's kinds must wait at startup, because a pending load may begin or end a
    /// promotion.
    fn must_await_promotion(
        &self,
        candidate: &Next,
        canaries: Option<&Canaries>,
        serves_last_while_compiling: bool,
    ) -> bool {
        // Without a fallback, a new stable file is awaited, because it would end the promotion.
        let may_end =
            !serves_last_while_compiling && self.module.awaited && self.promoted.usable.is_some();
        let may_begin =
            candidate.is_open && (self.promoted.problem.is_some() || self.has_successor(canaries));

        !self.has_begun && (may_end || may_begin || self.promoted.is_open())
    }

    /// The version in the directory, if it can serve and was not rolled back.
    fn allowed_in_directory(&self) -> Option<&LoadedVersion> {
        self.pairing.usable().filter(|it| !self.is_rolled_back(it))
    }

    /// The version that serves if the stable file can't. `None` under a pin or a promotion.
    fn stand_in(&self) -> Option<&LoadedVersion> {
        if self.pinned.is_some() || self.promoted.promotions.stable().is_some() {
            return None;
        }

        self.last.as_ref()
    }

    /// Updates the promotions from the directory and the store. Returns the change to persist.
    fn follow_promotions(
        &mut self,
        candidate: &Next,
        canaries: Option<&Canaries>,
    ) -> Option<HistoryChange> {
        if candidate.version.is_none() && self.promoted.promotions.stable().is_none() {
            return None;
        }

        let before = self.promoted.promotions.clone();
        let in_directory = InDirectory {
            stable: self.allowed_in_directory().map(LoadedVersion::outline),
            rolled_back: self.rolled_back_in_directory().map(LoadedVersion::outline),
            stand_in: self.stand_in().map(LoadedVersion::outline),
            candidate: candidate.version.as_ref().map(LoadedVersion::outline),
        };

        let promotions = &mut self.promoted.promotions;
        let withdrawn = promotions.follow(&in_directory, canaries);
        if self.pinned.is_none() {
            promotions.end_rolled_back(&self.rolled_back);
        }

        (*promotions != before)
            .then(|| HistoryChange::Promotions(Box::new(promotions.clone()), withdrawn))
    }

    /// Whether the store records a promotion over this entry's stable version.
    fn has_successor(&self, canaries: Option<&Canaries>) -> bool {
        let stable = self
            .promoted
            .usable
            .as_ref()
            .or(self.allowed_in_directory())
            .or(self.stand_in());
        let (Some(canaries), Some(stable)) = (canaries, stable) else {
            return false;
        };

        canaries.has_successor(&stable.kinds, &stable.module.sha256()[..SHORT_HASH_LEN])
    }

    /// The versions of this entry among which [`decide`] chooses.
    fn versions(&self, now: Monotonic) -> Candidates<'_> {
        // A canary's candidate serves no kind by itself.
        if is_candidate(&self.stem) {
            let no_kinds: &[_] = &[];
            return Candidates {
                directory: Candidate::or_unusable(self.pairing.usable().map(|_| no_kinds)),
                last: Candidate::or_missing(self.last.as_ref().map(|_| no_kinds)),
                ..Candidates::of(&self.stem)
            };
        }

        let kinds = LoadedVersion::kinds;
        let pinned = match &self.pinned {
            Some(pinned) => Candidate::or_unusable(pinned.usable.as_ref().map(kinds)),
            None => Candidate::Missing,
        };
        let promoted = if !self.module.is_there() {
            Candidate::Missing
        } else if self.awaits_promotion {
            Candidate::Awaited
        } else {
            let has_promotion = self.promoted.promotions.stable().is_some();
            Candidate::of(has_promotion, self.promoted.usable.as_ref().map(kinds))
        };
        let directory_kinds = self.allowed_in_directory().map(kinds);

        Candidates {
            stem: &self.stem,
            pinned,
            promoted,
            directory: Candidate::of(self.module.is_there(), directory_kinds),
            last: Candidate::or_missing(self.last.as_ref().map(kinds)),
            awaited: self.awaited(),
            unread: self.is_unread(now),
        }
    }

    fn chosen(&self, path: &Path, source: Source) -> Option<Chosen> {
        let version = match source {
            Source::Pin => self.pinned.as_ref()?.usable.as_ref(),
            Source::Promoted => self.promoted.usable.as_ref(),
            Source::Directory | Source::Release => self.pairing.usable(),
            Source::Last => self.last.as_ref(),
        };

        Some(Chosen {
            path: path.to_owned(),
            version: version?.clone(),
            source,
            pin: self.pin_status(),
        })
    }

    fn pin_status(&self) -> Option<PinStatus> {
        let pin = &self.pinned.as_ref()?.pin;
        Some(PinStatus {
            wanted: pin.wanted.clone().unwrap_or_else(|error| error),
            since_ms: pin.since_ms,
            folder_sha256: self.module.sha256(),
        })
    }

    /// The statuses of files that fail to load or conflict, and of pinned and promoted versions that can't serve.
    fn broken_files(&self, path: &Path, now: Monotonic) -> Vec<HandlerStatus> {
        let manifest_path = manifest_of(path);
        let stem = served_stem(&self.stem);
        let status_for = |file: &Path, problem: &Problem| HandlerStatus {
            pin: self.pin_status(),
            ..HandlerStatus::broken(
                file.to_owned(),
                stem,
                problem.sha256.clone(),
                &problem.message,
                problem.since_ms,
            )
        };
        let mut statuses = Vec::new();

        // A webhook's one file is listed once.
        let is_listed_as_manifest = *path == manifest_path && self.manifest.problem(now).is_some();
        if !is_listed_as_manifest && let Some(problem) = self.module.problem(now) {
            statuses.push(status_for(path, problem));
        }

        if let Some(pinned) = &self.pinned
            && let Some(message) = &pinned.problem
        {
            let problem = Problem::without_hash(message.clone(), pinned.pin.since_ms);
            statuses.push(status_for(path, &problem));
        }
        if let Some(problem) = &self.promoted.problem {
            statuses.push(status_for(path, problem));
        }

        if let Some(problem) = self.manifest.problem(now) {
            statuses.push(status_for(&manifest_path, problem));
        }
        if let Some(problem) = &self.pairing.problem {
            let file = match problem.sha256 {
                Some(_) => path,
                None => &manifest_path,
            };
            statuses.push(status_for(file, problem));
        }

        if let Some((file, problem)) = &self.other_format {
            statuses.push(HandlerStatus {
                has_lost_kind: true,
                ..status_for(file, problem)
            });
        }

        statuses
    }
}
