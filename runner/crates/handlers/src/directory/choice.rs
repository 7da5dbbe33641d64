//! Chooses the versions of a handlers directory that serve, by [`decide`]. It does no IO and reads no clock.

use std::collections::BTreeMap;
use std::path::Path;

use hourhand_core::clock::Monotonic;

use super::Directory;
use super::entry::Entry;
use super::problem::Problem;
use crate::canary::Canaries;
use crate::publish::{Agree, Choice, Chosen};
use crate::versions::candidate::{manifest_of, served_stem, stable_stem};
use crate::versions::history_file::{HistoryChange, HistoryUpdate};
use crate::versions::promotions::InDirectory;
use crate::versions::version::LoadedVersion;
use crate::which_serves::{Candidate, Candidates, Source, decide};
use crate::{HandlerStatus, PinStatus};

/// The candidate of a name.
#[derive(Default)]
struct Next {
    version: Option<LoadedVersion>,
    /// It was present at startup, and has neither loaded nor failed yet.
    is_open: bool,
}

impl Directory {
    /// Pairs modules with manifests, follows the promotions in `canaries`, and chooses. Adds what is to be remembered of
    /// promotions to `updates`.
    pub(crate) fn choose(
        &mut self,
        agree: Agree<'_>,
        canaries: Option<&Canaries>,
        (now, wall_ms): (Monotonic, u64),
        updates: &mut Vec<HistoryUpdate>,
    ) -> Choice {
        let (follow, stands_in) = (self.follow, self.stands_in);
        let mut candidates = BTreeMap::new();
        updates.extend(
            self.removed
                .drain(..)
                .map(|path| HistoryUpdate::new(&path, HistoryChange::Removed)),
        );
        for (path, entry) in self.iter_mut() {
            entry.pair_up(path, follow, now, wall_ms, &|version| agree(path, version));
            if let Some(stable) = stable_stem(&entry.stem) {
                let version = entry.pairing.usable().or(entry.last.as_ref()).cloned();
                let is_open = version.is_none() && entry.keeps_the_start_waiting(now);
                candidates.insert(stable.to_owned(), Next { version, is_open });
            }
        }
        for (path, entry) in self
            .iter_mut()
            .filter(|(_, entry)| stable_stem(&entry.stem).is_none())
        {
            let next = candidates.remove(&entry.stem).unwrap_or_default();
            let change = entry.follow_promotions(&next, canaries);
            updates.extend(change.map(|change| HistoryUpdate::new(path, change)));
            let loaded = [next.version.as_ref(), entry.last.as_ref()]
                .into_iter()
                .flatten();
            let loaded = loaded
                .map(|version| &version.module)
                .chain(&entry.module.module);
            entry
                .promoted
                .pair_up(path, loaded, wall_ms, |version| agree(path, version));
            // Without stand-ins, a new stable file is awaited, because it would end the promotion.
            let may_end = !stands_in && entry.module.awaited && entry.promoted.usable.is_some();
            let may_come =
                next.is_open && (entry.promoted.problem.is_some() || entry.has_successor(canaries));
            entry.awaits_promotion =
                !entry.has_begun && (may_end || may_come || entry.promoted.is_open());
        }
        let decision = decide(
            &self
                .iter()
                .map(|(_, entry)| entry.versions(now))
                .collect::<Vec<_>>(),
        );
        let chosen = self
            .iter_mut()
            .zip(&decision.sources)
            .map(|((path, entry), source)| {
                let chosen = entry.chosen(path, (*source)?)?;
                entry.last = Some(chosen.version.clone());
                entry.has_begun |= canaries.is_some();
                Some(chosen)
            });
        let chosen = chosen.collect();
        let broken = self
            .iter()
            .flat_map(|(path, entry)| entry.broken_files(path, now))
            .collect();
        let ignored = self
            .iter()
            .filter_map(|(path, entry)| entry.ignored_file(path))
            .collect();
        let idle = self
            .iter()
            .zip(&decision.sources)
            .filter(|(_, source)| source.is_none());
        let reserved = idle
            .flat_map(|((_, entry), _)| entry.intended_kinds(now))
            .collect();
        Choice {
            chosen,
            decision,
            broken,
            ignored,
            reserved,
        }
    }
}

impl Entry {
    /// The version in the directory, if it can serve and was not rolled back.
    fn allowed_in_directory(&self) -> Option<&LoadedVersion> {
        self.pairing.usable().filter(|it| !self.is_rolled_back(it))
    }

    /// The version that serves for a stable file that can't.
    fn stand_in(&self) -> Option<&LoadedVersion> {
        self.last
            .as_ref()
            .filter(|_| self.pinned.is_none() && self.promoted.promotions.stable().is_none())
    }

    /// Returns what is to be remembered, if the promotions have changed.
    fn follow_promotions(
        &mut self,
        next: &Next,
        canaries: Option<&Canaries>,
    ) -> Option<HistoryChange> {
        if next.version.is_none() && self.promoted.promotions.stable().is_none() {
            return None;
        }
        let before = self.promoted.promotions.clone();
        let found = InDirectory {
            stable: self.allowed_in_directory().map(LoadedVersion::outline),
            rolled_back: self.rolled_back_in_directory().map(LoadedVersion::outline),
            stand_in: self.stand_in().map(LoadedVersion::outline),
            candidate: next.version.as_ref().map(LoadedVersion::outline),
        };
        let promotions = &mut self.promoted.promotions;
        let withdrawn = promotions.follow(&found, canaries);
        if self.pinned.is_none() {
            promotions.end_rolled_back(&self.rolled_back);
        }
        (*promotions != before)
            .then(|| HistoryChange::Promotions(Box::new(promotions.clone()), withdrawn))
    }

    /// Whether the store knows of a version that was promoted over the stable one here.
    fn has_successor(&self, canaries: Option<&Canaries>) -> bool {
        let stable = self
            .promoted
            .usable
            .as_ref()
            .or(self.allowed_in_directory())
            .or(self.stand_in());
        let both = canaries.zip(stable);
        both.is_some_and(|(all, stable)| {
            all.has_successor(&stable.kinds, &stable.module.sha256()[..12])
        })
    }

    fn versions(&self, now: Monotonic) -> Candidates<'_> {
        // A canary's candidate serves no kind by itself.
        if stable_stem(&self.stem).is_some() {
            return Candidates {
                directory: Candidate::of(true, self.pairing.usable().map(|_| &[][..])),
                last: Candidate::of(false, self.last.as_ref().map(|_| &[][..])),
                ..Candidates::of(&self.stem)
            };
        }
        let pinned = self.pinned.as_ref();
        let promoted = &self.promoted;
        let in_directory = self.allowed_in_directory();
        let kinds = LoadedVersion::kinds;
        Candidates {
            stem: &self.stem,
            pinned: Candidate::of(
                pinned.is_some(),
                pinned.and_then(|it| it.usable.as_ref()).map(kinds),
            ),
            promoted: match self.awaits_promotion {
                _ if !self.module.is_there() => Candidate::Missing,
                true => Candidate::Awaited,
                false => Candidate::of(
                    promoted.promotions.stable().is_some(),
                    promoted.usable.as_ref().map(kinds),
                ),
            },
            directory: Candidate::of(self.module.is_there(), in_directory.map(kinds)),
            last: Candidate::of(false, self.last.as_ref().map(kinds)),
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
        let (mut all, toml) = (Vec::new(), manifest_of(path));
        let mut add = |file: &Path,
                       Problem {
                           sha256,
                           message,
                           since_ms,
                       }: &Problem| {
            let stem = served_stem(&self.stem);
            let broken =
                HandlerStatus::broken(file.to_owned(), stem, sha256.clone(), message, *since_ms);
            all.push(HandlerStatus {
                pin: self.pin_status(),
                ..broken
            });
        };
        // A webhook's one file is listed once.
        let is_listed = *path == toml && self.manifest.problem(now).is_some();
        if let Some(problem) = self.module.problem(now).filter(|_| !is_listed) {
            add(path, problem);
        }
        let of_pin = self
            .pinned
            .as_ref()
            .and_then(|it| Some((it.problem.clone()?, it.pin.since_ms)));
        for (message, since_ms) in of_pin.into_iter().chain(self.promoted.problem.clone()) {
            add(
                path,
                &Problem {
                    sha256: None,
                    message,
                    since_ms,
                },
            );
        }
        if let Some(problem) = self.manifest.problem(now) {
            add(&toml, problem);
        }
        if let Some(problem) = &self.pairing.problem {
            add(
                if problem.sha256.is_some() {
                    path
                } else {
                    &toml
                },
                problem,
            );
        }
        if let Some((file, problem)) = &self.other_format {
            let stem = served_stem(&self.stem);
            let broken =
                HandlerStatus::broken(file.clone(), stem, None, &problem.message, problem.since_ms);
            all.push(HandlerStatus {
                pin: self.pin_status(),
                has_lost_kind: true,
                ..broken
            });
        }
        all
    }
}
