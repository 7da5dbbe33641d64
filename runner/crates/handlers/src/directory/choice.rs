//! Chooses the versions of a handlers directory that serve, by [`decide`]. It does no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_sandbox::HandlerFileFormat;

use super::HandlersDirTracker;
use super::entry::HandlerFilesTracker;
use super::file_check::{format_of, stem_of};
use super::problem::HandlerFileProblem;
use crate::canary::CanariesRecord;
use crate::publish::{BuildHandlersFn, HandlersSnapshotInput, ModuleVersionToServe};
use crate::versions::candidate::{is_candidate, manifest_path_of, served_stem, stable_stem};
use crate::versions::history_file::{HistoryFileWriteRequest, VersionHistoryChange};
use crate::versions::version::{
    HandlerVersionHashes, HandlerVersionMetadata, LoadedHandlerVersion,
};
use crate::which_serves::{
    AvailableModuleVersions, ChoosableVersion, KindToModuleAssignment, ServingVersionSource,
    VersionAvailability, VersionsOfModule, decide,
};
use crate::{HandlerStatus, SHORT_HASH_LEN, VersionPinStatus};

/// A file that has been broken for longer belongs to an earlier deploy, in milliseconds.
const DEPLOY_MS_MAX: u64 = 120_000;

/// The state of a module's candidate file, such as `charge.next.wasm`.
#[derive(Default)]
struct CandidateLoadState {
    version: Option<LoadedHandlerVersion>,
    /// It was present at startup, and has neither loaded nor failed yet.
    is_pending: bool,
}

impl HandlersDirTracker {
    /// Pairs modules with manifests, applies the promotions in `canaries`, and chooses the serving
    /// version of each name. Appends the resulting history changes to `updates`.
    pub(crate) fn choose_versions(
        &mut self,
        build_handlers: BuildHandlersFn<'_>,
        canaries: Option<&CanariesRecord>,
        now: Monotonic,
        wall_ms: u64,
        updates: &mut Vec<HistoryFileWriteRequest>,
    ) -> HandlersSnapshotInput {
        for path in self.removed.drain(..) {
            updates.push(HistoryFileWriteRequest::new(
                &path,
                VersionHistoryChange::Removed,
            ));
        }

        self.pair_all(build_handlers, now, wall_ms);
        self.accept_dropped_kinds(now);

        let mut candidates = self.candidates(now);
        for (path, entry) in self.by_stem.values_mut() {
            if is_candidate(&entry.stem) {
                continue;
            }

            let candidate = candidates.remove(&entry.stem).unwrap_or_default();
            if let Some(change) = entry.sync_promotions(&candidate, canaries) {
                updates.push(HistoryFileWriteRequest::new(path, change));
            }
            entry.pair_promoted(path, &candidate, build_handlers, wall_ms);
            entry.awaits_promotion =
                entry.must_await_promotion(&candidate, canaries, self.serves_last_while_compiling);
        }

        let available: Vec<_> = self
            .iter()
            .map(|(_, entry)| entry.available_versions(now))
            .collect();
        let decision = decide(&available);

        let mut chosen = Vec::new();
        for ((path, entry), source) in self.iter_mut().zip(&decision.sources) {
            let serving = source.and_then(|source| entry.chosen_version(path, source));
            if let Some(serving) = &serving {
                entry.last_served = Some(serving.version.clone());
                entry.has_begun_serving |= canaries.is_some();
            }
            chosen.push(serving);
        }

        let mut broken = Vec::new();
        let mut ignored = Vec::new();
        for (path, entry) in self.iter() {
            broken.extend(entry.broken_files(path, now));
            ignored.extend(entry.ignored_file(path));
        }

        let mut reserved_kinds = self.kinds_of_unloaded_files(&decision, now);
        self.update_moving_kinds(&chosen, now, wall_ms);
        reserved_kinds.extend(self.moving_kinds.iter().cloned());

        HandlersSnapshotInput {
            chosen,
            decision,
            broken,
            ignored,
            reserved_kinds,
        }
    }

    /// The kinds of the files that are loading or broken, as far as they are known.
    fn kinds_of_unloaded_files(
        &self,
        decision: &KindToModuleAssignment,
        now: Monotonic,
    ) -> BTreeSet<Name> {
        let mut kinds = BTreeSet::new();
        for ((_, entry), source) in self.iter().zip(&decision.sources) {
            if source.is_none() {
                kinds.extend(entry.intended_kinds(now));
            }

            // While its last version serves, a new one may add kinds.
            if *source == Some(ServingVersionSource::Last) && entry.is_meant_to_serve_its_files() {
                let mut added_kinds = entry.manifest.listed_kinds();
                added_kinds.extend(entry.intended_kinds(now));
                added_kinds.retain(|kind| decision.serving_module_index(kind).is_none());
                kinds.extend(added_kinds);
            }
        }
        kinds
    }

    /// A dropped kind is moving if a new file may have any kind. It stays so until it is served, or no such file is left.
    fn update_moving_kinds(
        &mut self,
        chosen: &[Option<ModuleVersionToServe>],
        now: Monotonic,
        wall_ms: u64,
    ) {
        let served: BTreeSet<Name> = chosen
            .iter()
            .flatten()
            .filter(|serving| !is_candidate(&stem_of(&serving.path)))
            .flat_map(|serving| serving.version.kinds())
            .cloned()
            .collect();

        let mut has_unknown_file = false;
        let mut has_new_unknown_file = false;
        for (path, entry) in self.iter() {
            if entry.may_have_any_kind(path, now) {
                let problem = entry.module.problem(now);
                has_unknown_file = true;
                has_new_unknown_file |=
                    problem.is_none_or(|problem| wall_ms < problem.since_ms + DEPLOY_MS_MAX);
            }
        }

        if has_new_unknown_file {
            self.moving_kinds.append(&mut self.served_kinds);
        }
        self.moving_kinds
            .retain(|kind| has_unknown_file && !served.contains(kind));
        self.served_kinds = served;
    }

    /// Pairs each module with its manifest.
    fn pair_all(&mut self, build_handlers: BuildHandlersFn<'_>, now: Monotonic, wall_ms: u64) {
        for (path, entry) in self.by_stem.values_mut() {
            entry.pair_with_manifest(path, self.pairing_timeout, now, wall_ms, &|version| {
                build_handlers(path, version)
            });
        }
    }

    /// Lets the versions that drop a kind serve, once no other module is loading. So a kind moves between modules
    /// within one snapshot. In a gap, its schedule would be removed, and a webhook's pattern could take its jobs.
    fn accept_dropped_kinds(&mut self, now: Monotonic) {
        let may_kinds_move = self
            .iter()
            .any(|(_, entry)| !entry.pairing.is_held_back() && entry.may_gain_kinds(now));

        for (_, entry) in self.iter_mut() {
            // A candidate serves no kind by itself, so it leaves no gap.
            if !may_kinds_move || is_candidate(&entry.stem) {
                entry.pairing.accept_held_back();
            }
        }
    }

    /// The candidates, by their stable module's name.
    fn candidates(&self, now: Monotonic) -> BTreeMap<String, CandidateLoadState> {
        let mut candidates = BTreeMap::new();

        for (_, entry) in self.iter() {
            if let Some(stable) = stable_stem(&entry.stem) {
                let version = entry
                    .pairing
                    .usable()
                    .or(entry.last_served.as_ref())
                    .cloned();
                let is_pending = version.is_none() && entry.blocks_startup(now);
                candidates.insert(
                    stable.to_owned(),
                    CandidateLoadState {
                        version,
                        is_pending,
                    },
                );
            }
        }

        candidates
    }
}

impl ChoosableVersion for LoadedHandlerVersion {
    fn hashes(&self) -> HandlerVersionHashes {
        self.key()
    }

    fn usable_kinds(&self) -> Option<&[Name]> {
        Some(self.kinds())
    }

    fn metadata(&self) -> Option<HandlerVersionMetadata> {
        Some(self.descriptor())
    }
}

impl HandlerFilesTracker {
    /// False for a candidate, and where a pin, a promotion or a rollback overrides the directory.
    fn is_meant_to_serve_its_files(&self) -> bool {
        let is_pinned_or_promoted =
            self.pinned.is_some() || self.promoted.promotions.stable().is_some();
        let is_rolled_back = self.versions().rolled_back_in_directory().is_some();

        !is_candidate(&self.stem) && !is_pinned_or_promoted && !is_rolled_back
    }

    /// Whether its module is loading or doesn't load, and no manifest lists its kinds.
    fn may_have_any_kind(&self, path: &Path, now: Monotonic) -> bool {
        let is_unread = self.module.is_loading(now)
            || self.module.has_deferred_problem()
            || self.module.problem(now).is_some();

        is_unread
            && format_of(path) == HandlerFileFormat::Wasm
            && self.manifest.listed_kinds().is_empty()
            && self.is_meant_to_serve_its_files()
    }

    /// The versions that this entry has loaded.
    pub(super) fn versions(&self) -> VersionsOfModule<'_, LoadedHandlerVersion> {
        VersionsOfModule {
            stem: &self.stem,
            has_pin: self.pinned.is_some(),
            pinned: self.pinned.as_ref().and_then(|it| it.usable.as_ref()),
            promotions: &self.promoted.promotions,
            promoted: self.promoted.usable.as_ref(),
            has_module_file: self.module.exists(),
            in_directory: self.pairing.usable(),
            last_served: self.last_served.as_ref(),
            rolled_back: &self.rolled_back,
        }
    }

    /// Makes the promoted version usable, if this entry or its candidate has loaded that module.
    fn pair_promoted(
        &mut self,
        path: &Path,
        candidate: &CandidateLoadState,
        build_handlers: BuildHandlersFn<'_>,
        wall_ms: u64,
    ) {
        let loaded_versions = candidate.version.iter().chain(&self.last_served);
        let loaded_modules = loaded_versions
            .map(|version| &version.module)
            .chain(&self.module.last_loaded);

        self.promoted
            .pair_with_manifest(path, loaded_modules, wall_ms, |version| {
                build_handlers(path, version)
            });
    }

    /// Whether the entry's kinds must wait at startup, because a pending load may begin or end a
    /// promotion.
    fn must_await_promotion(
        &self,
        candidate: &CandidateLoadState,
        canaries: Option<&CanariesRecord>,
        serves_last_while_compiling: bool,
    ) -> bool {
        // Without a fallback, a new stable file is awaited, because it would end the promotion.
        let may_end = !serves_last_while_compiling
            && self.module.is_awaited_at_startup
            && self.promoted.usable.is_some();
        let may_begin = candidate.is_pending
            && (self.promoted.problem.is_some() || self.has_successor(canaries));

        !self.has_begun_serving && (may_end || may_begin || self.promoted.is_pending())
    }

    /// Updates the promotions from the directory and the store. Returns the change to persist.
    fn sync_promotions(
        &mut self,
        candidate: &CandidateLoadState,
        canaries: Option<&CanariesRecord>,
    ) -> Option<VersionHistoryChange> {
        if candidate.version.is_none() && self.promoted.promotions.stable().is_none() {
            return None;
        }

        let candidate = candidate
            .version
            .as_ref()
            .map(LoadedHandlerVersion::descriptor);
        let (promotions, withdrawn) = self.versions().synced_promotions(candidate, canaries);
        if promotions == self.promoted.promotions {
            return None;
        }

        self.promoted.promotions.clone_from(&promotions);
        Some(VersionHistoryChange::Promotions(
            Box::new(promotions),
            withdrawn,
        ))
    }

    /// Whether the store records a promotion over this entry's stable version.
    fn has_successor(&self, canaries: Option<&CanariesRecord>) -> bool {
        let versions = self.versions();
        let stable = versions
            .promoted
            .or(versions.allowed_in_directory())
            .or(versions.fallback());
        let (Some(canaries), Some(stable)) = (canaries, stable) else {
            return false;
        };

        canaries.has_successor(&stable.kinds, &stable.module.sha256()[..SHORT_HASH_LEN])
    }

    /// The versions of this entry among which [`decide`] chooses, and the kinds that wait for its loads.
    fn available_versions(&self, now: Monotonic) -> AvailableModuleVersions<'_> {
        // A canary's candidate serves no kind by itself.
        if is_candidate(&self.stem) {
            let no_kinds: &[_] = &[];
            return AvailableModuleVersions {
                directory: VersionAvailability::usable_or_unusable(
                    self.pairing.usable().map(|_| no_kinds),
                ),
                last_served: VersionAvailability::usable_or_missing(
                    self.last_served.as_ref().map(|_| no_kinds),
                ),
                ..AvailableModuleVersions::empty(&self.stem)
            };
        }

        let mut available = self.versions().available();
        available.reserved_kinds = self.reserved_kinds();
        available.has_unknown_kinds = self.has_unknown_kinds(now);
        if self.awaits_promotion && self.module.exists() {
            available.promoted = VersionAvailability::Awaited;
        }

        available
    }

    fn chosen_version(
        &self,
        path: &Path,
        source: ServingVersionSource,
    ) -> Option<ModuleVersionToServe> {
        let version = self.versions().version_from(source)?;

        Some(ModuleVersionToServe {
            path: path.to_owned(),
            version: version.clone(),
            is_outgoing: self.is_outgoing(),
            source,
            pin: self.pin_status(),
        })
    }

    fn pin_status(&self) -> Option<VersionPinStatus> {
        let pin = &self.pinned.as_ref()?.pin;
        Some(VersionPinStatus {
            hash_or_error: pin.hash_prefix.clone().unwrap_or_else(|error| error),
            since_ms: pin.since_ms,
            directory_sha256: self.module.sha256(),
        })
    }

    /// The statuses of files that fail to load or conflict, and of pinned and promoted versions that can't serve.
    fn broken_files(&self, path: &Path, now: Monotonic) -> Vec<HandlerStatus> {
        let manifest_path = manifest_path_of(path);
        let stem = served_stem(&self.stem);
        let status_for = |file: &Path, problem: &HandlerFileProblem| HandlerStatus {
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
            let problem = HandlerFileProblem::without_hash(message.clone(), pinned.pin.since_ms);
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
