//! The rules of a change: which release it makes, where a rollback goes, which releases are kept, and the switch. No IO.

use std::collections::BTreeMap;

use hourhand_sandbox::HandlerFileFormat;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::record::{
    ModuleSourceSetIds, NamedFilesByHash, RELEASES_KEPT, Release, ReleaseAction,
    ReleaseCanaryCandidate, ReleaseHistory,
};
use super::set::{FileHash, HandlerSetsById, ModuleIndexEntry};
use super::signature::DeploySignature;
use crate::canary::{CanariesRecord, Canary, CanaryState, CanaryVersions};

/// What a command asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "what", rename_all = "snake_case", deny_unknown_fields)]
#[schemars(inline)]
pub enum ReleaseChangeRequest {
    /// Serve this set. Promotions and candidates end, and pins stay.
    Deploy {
        /// For `deploy` and `candidate`: the index of the set, as `hourhand deploy` writes it.
        index: String,
        /// For `deploy` and `candidate`: the signature of the set, followed by the 32 bytes of its public key, in base64.
        signature: Option<DeploySignature>,
    },
    /// Try the modules of this set that differ from those that serve.
    Candidate {
        index: String,
        signature: Option<DeploySignature>,
    },
    /// Make all candidates the stable versions.
    Promote {},
    /// End all candidates.
    Abort {},
    /// Serve what an earlier release served, without its candidates. Pins stay.
    Rollback {
        /// For `rollback`: the number of a release. By default, a rollback ends the candidates. If there are none, it returns
        /// to the last release with other versions.
        to: Option<u64>,
    },
    /// Pin a module to its last other version.
    ModuleRollback {
        /// For `module_rollback`, `pin` and `unpin`: the name of the module.
        module: String,
    },
    /// Pin a module to the version that served in the release with this number.
    Pin {
        module: String,
        /// For `pin`: the number of a release in which the version served.
        release: u64,
    },
    /// End the pin of a module.
    Unpin { module: String },
}

impl ReleaseChangeRequest {
    /// The index and the signature of the set that it uploads.
    pub fn upload(&self) -> Option<(&str, Option<&DeploySignature>)> {
        match self {
            Self::Deploy { index, signature } | Self::Candidate { index, signature } => {
                Some((index, signature.as_ref()))
            }
            _ => None,
        }
    }

    /// The id of the set that it uploads.
    fn uploaded_set(&self) -> Option<FileHash> {
        let (index, _) = self.upload()?;
        Some(FileHash::from_contents(index.as_bytes()))
    }
}

/// Why a change is refused. Each message includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseChangeError {
    /// The release, module, pin or canary does not exist.
    NotFound(String),
    /// The change conflicts with the current release.
    Conflict(String),
}

/// The size of these files together.
pub fn total_bytes(files: &NamedFilesByHash) -> u64 {
    files.values().map(|(_, file)| file.bytes).sum()
}

impl ReleaseHistory {
    /// The release that a change would make. `sets` has the uploaded set, and all that the store still has of the others.
    ///
    /// # Errors
    /// Why the change is refused.
    pub fn plan_release(
        &self,
        change: &ReleaseChangeRequest,
        id: u64,
        by: &str,
        sets: &HandlerSetsById,
    ) -> Result<Release, ReleaseChangeError> {
        let set = change.uploaded_set();
        let mut next = match (self.current(), change, &set) {
            (Some(current), ..) => current.clone(),
            (None, ReleaseChangeRequest::Deploy { .. }, Some(set)) => Release::from_set(set),
            _ => {
                return Err(ReleaseChangeError::NotFound(
                    "there is no release yet: run `hourhand deploy DIR`".to_owned(),
                ));
            }
        };

        let uploaded = set.unwrap_or_else(|| next.set.clone());
        if let Some((_, Some(signature))) = change.upload() {
            next.signatures.insert(uploaded.clone(), signature.clone());
        }

        next.what = match change {
            ReleaseChangeRequest::Deploy { .. } => {
                next.set = uploaded;
                next.promoted.clear();
                next.candidates.clear();
                check_pins_signed(&next, change)?;
                ReleaseAction::Deploy
            }
            ReleaseChangeRequest::Candidate { .. } => {
                add_candidates(&mut next, &uploaded, sets)?;
                ReleaseAction::Candidate
            }
            ReleaseChangeRequest::Promote {} | ReleaseChangeRequest::Abort {}
                if next.candidates.is_empty() =>
            {
                return Err(no_canary_error(&next));
            }
            ReleaseChangeRequest::Promote {} => ReleaseAction::Promotion(next.promote(|_| true)),
            ReleaseChangeRequest::Abort {} => self.end_candidates(&mut next),
            ReleaseChangeRequest::Rollback { to: None } if !next.candidates.is_empty() => {
                self.end_candidates(&mut next)
            }
            ReleaseChangeRequest::Rollback { to } => {
                let target = match to {
                    Some(number) => self.find_by_number(*number)?,
                    None => self
                        .rollback_target(sets)
                        .ok_or_else(|| no_rollback_target_error(&describe_other_versions(&next)))?,
                };
                next = rollback_release(target, &next);
                ReleaseAction::Rollback(target.number)
            }
            ReleaseChangeRequest::ModuleRollback { module } => {
                let target = self.module_rollback_target(module, sets).ok_or_else(|| {
                    no_rollback_target_error(&format!("another version of {module}"))
                })?;
                pin_module(&mut next, module, target, sets)?;
                ReleaseAction::ModuleRollback(module.clone())
            }
            ReleaseChangeRequest::Pin { module, release } => {
                pin_module(&mut next, module, self.find_by_number(*release)?, sets)?;
                ReleaseAction::Pin(module.clone())
            }
            ReleaseChangeRequest::Unpin { module } => {
                next.pins.remove(module).ok_or_else(|| {
                    ReleaseChangeError::NotFound(format!("{module} is not pinned"))
                })?;
                ReleaseAction::Unpin(module.clone())
            }
        };

        let next = Release {
            number: 0,
            id,
            at_ms: 0,
            by: by.to_owned(),
            left: false,
            ..next
        }
        .without_unused_signatures();

        // An unpin needs no other set than the release before it, and is the way out of a pin that is lost.
        if matches!(change, ReleaseChangeRequest::Unpin { .. }) {
            return Ok(next);
        }
        check_stored(next, sets)
    }

    /// Removes all candidates from `next`. That counts as a rollback to the release before them.
    fn end_candidates(&self, next: &mut Release) -> ReleaseAction {
        next.candidates.clear();
        let definition = next.clone().without_unused_signatures().definition();
        let same = self
            .list
            .iter()
            .rfind(|release| release.definition() == definition);

        ReleaseAction::Rollback(same.unwrap_or(next).number)
    }

    fn find_by_number(&self, number: u64) -> Result<&Release, ReleaseChangeError> {
        if let Some(release) = self.list.iter().find(|release| release.number == number) {
            return Ok(release);
        }

        let kept = Vec::from_iter(self.list.iter().map(|release| release.number.to_string()));
        Err(ReleaseChangeError::NotFound(format!(
            "there is no release {number}: expected one of {}",
            kept.join(", ")
        )))
    }

    /// Where `deploy rollback` goes if there is no candidate: the last release with other versions or schedules that no rollback has left.
    /// Modules that are pinned now make no difference.
    pub fn rollback_target(&self, sets: &HandlerSetsById) -> Option<&Release> {
        let current = self.current()?;
        self.last_differing(|release| {
            let release = rollback_release(release, current);
            let versions = release
                .modules(sets)?
                .into_iter()
                .map(|(name, module)| (name, module.version()));
            let schedules = sets.get(&release.set)?.schedules.clone();

            Some((Vec::from_iter(versions), schedules))
        })
    }

    /// Where `handler rollback` goes: the last release with another version of this module that no rollback has left.
    pub fn module_rollback_target(&self, name: &str, sets: &HandlerSetsById) -> Option<&Release> {
        self.last_differing(|release| {
            Some(release.module_location(name).module(name, sets)?.version())
        })
    }

    /// The latest release whose `served_by` differs from the current one's, and that was not rolled
    /// back. Of releases that serve the same, only the last counts: rolling it back excludes them all.
    fn last_differing<T: PartialEq>(
        &self,
        served_by: impl Fn(&Release) -> Option<T>,
    ) -> Option<&Release> {
        let (current, earlier) = self.list.split_last()?;
        // `None` skips the releases whose set or module is missing.
        let mut seen = vec![None, served_by(current)];

        for release in earlier.iter().rev() {
            let served = served_by(release);
            if !seen.contains(&served) && !release.left {
                return Some(release);
            }
            seen.push(served);
        }

        None
    }

    /// The files of all releases and of the pending one, each once.
    pub fn files(&self, sets: &HandlerSetsById) -> NamedFilesByHash {
        self.all().flat_map(|release| release.files(sets)).collect()
    }

    /// Drops the oldest releases until `fits`, but neither the current one nor the one that a rollback goes to. Returns
    /// whether the rest fits.
    pub fn drop_oldest_until(
        &mut self,
        sets: &HandlerSetsById,
        fits: impl Fn(&Self) -> bool,
    ) -> bool {
        let protected =
            [self.current(), self.rollback_target(sets)].map(|it| it.map(|release| release.number));

        while !fits(self) {
            let Some(oldest) = self
                .list
                .iter()
                .position(|release| !protected.contains(&Some(release.number)))
            else {
                return false;
            };
            self.list.remove(oldest);
        }

        true
    }
}

impl CanariesRecord {
    /// Like [`ReleaseHistory::plan_release`], but also checks the decisions of canaries.
    ///
    /// # Errors
    /// Also when it deploys a candidate again that the current release has, and that was aborted.
    pub fn plan_release(
        &self,
        change: &ReleaseChangeRequest,
        id: u64,
        by: &str,
        sets: &HandlerSetsById,
    ) -> Result<Release, ReleaseChangeError> {
        let next = self.releases.plan_release(change, id, by, sets)?;
        let uploaded = change.uploaded_set();

        for (name, candidate) in &next.candidates {
            let is_redeployed = Some(&candidate.place.set) == uploaded.as_ref()
                && self
                    .releases
                    .has_candidate(&candidate.kinds, &candidate.versions);
            if is_redeployed && self.is_candidate_aborted(candidate) {
                return Err(ReleaseChangeError::Conflict(format!(
                    "this candidate of {name} was aborted, and gets no jobs: change it, or leave it out. To try it anew, \
                     first end it with `hourhand deploy abort`"
                )));
            }
        }

        Ok(next)
    }

    fn is_candidate_aborted(&self, candidate: &ReleaseCanaryCandidate) -> bool {
        self.find(&candidate.kinds, &candidate.versions)
            .is_some_and(Canary::was_aborted_after_running)
    }

    /// Makes the pending release the current one, with a number greater than `number_above`. If both
    /// have the same definition, the current one only takes over the id. Either way none is pending then.
    ///
    /// # Errors
    /// When another release has come since the change was planned, or it promotes an aborted candidate.
    pub fn switch_to_pending(
        &mut self,
        sets: &HandlerSetsById,
        now_ms: u64,
        number_above: u64,
    ) -> Result<(), ReleaseChangeError> {
        let Some(pending) = self.releases.pending.clone() else {
            return Ok(());
        };
        let next = pending.release;

        if let Some(current) = self.releases.list.last_mut() {
            let has_base_changed = pending.base != Some(current.id);
            // A deploy takes nothing but the pins from the release before it.
            let depends_on_base = next.what != ReleaseAction::Deploy || next.pins != current.pins;
            if has_base_changed && depends_on_base {
                return Err(ReleaseChangeError::Conflict(format!(
                    "release {} ({}) came meanwhile: run the command again",
                    current.number, current.what
                )));
            }

            if current.definition() == next.definition() {
                current.id = next.id;
                self.releases.pending = None;
                return Ok(());
            }
            current.left = next.what.is_rollback();
        }

        if matches!(next.what, ReleaseAction::Promotion(_)) {
            self.promote_canaries(now_ms, &next.by)?;
        }
        if let ReleaseAction::Rollback(target) = next.what {
            for release in &mut self.releases.list {
                release.left |= release.number > target;
            }
        }

        let before = self.releases.clone();
        self.releases.pending = None;
        self.releases.push(next.clone(), now_ms, number_above);

        if let Some(previous) = before.current() {
            self.end_canaries_of_removed_candidates(previous, now_ms);
        }
        self.reset_canaries_of_new_candidates(&before, &next);

        self.releases
            .drop_oldest_until(sets, |releases| releases.list.len() <= RELEASES_KEPT);
        Ok(())
    }

    fn end_canaries_of_removed_candidates(&mut self, previous: &Release, now_ms: u64) {
        for candidate in previous.candidates.values() {
            let ReleaseCanaryCandidate {
                kinds, versions, ..
            } = candidate;
            let is_removed = !self.releases.has_candidate(kinds, versions);

            if let Some(canary) = self.find_mut(kinds, versions)
                && is_removed
                && canary.is_undecided()
            {
                canary.end_without_verdict(now_ms);
            }
        }
    }

    /// A new candidate starts over, whatever was decided about that version before.
    fn reset_canaries_of_new_candidates(&mut self, before: &ReleaseHistory, next: &Release) {
        for candidate in next.candidates.values() {
            let ReleaseCanaryCandidate {
                kinds, versions, ..
            } = candidate;

            if !before.has_candidate(kinds, versions) && self.has_seen(kinds, versions) {
                self.forget(kinds, versions);
            }
        }
    }

    /// Marks the canaries of all candidates as promoted. This is part of the switch, because runners
    /// may abort a candidate until then.
    fn promote_canaries(&mut self, now_ms: u64, by: &str) -> Result<(), ReleaseChangeError> {
        let candidates = self
            .releases
            .current()
            .map(|it| it.candidates.clone())
            .unwrap_or_default();

        for (name, candidate) in &candidates {
            if self.is_candidate_aborted(candidate) {
                return Err(ReleaseChangeError::Conflict(format!(
                    "the canary of {name} was aborted: deploy a fix with --canary, or run `hourhand deploy abort`"
                )));
            }
            self.decide(
                &candidate.kinds,
                &candidate.versions,
                CanaryState::Promoted,
                now_ms,
                by,
            );
        }

        Ok(())
    }
}

/// What a rollback to `target` serves. The pins of `current` hold, and those that have ended don't come back as pins.
fn rollback_release(target: &Release, current: &Release) -> Release {
    let mut next = Release {
        candidates: BTreeMap::new(),
        pins: current.pins.clone(),
        ..target.clone()
    };

    for (name, location) in &target.pins {
        if !current.pins.contains_key(name) {
            next.promoted.insert(name.clone(), location.clone());
        }
    }

    next.signatures.extend(current.signatures.clone());
    next
}

/// A signed deploy is what makes a key usable in `deploy_keys`, so that key must cover the pins too.
fn check_pins_signed(
    next: &Release,
    change: &ReleaseChangeRequest,
) -> Result<(), ReleaseChangeError> {
    let is_signed = change
        .upload()
        .is_some_and(|(_, signature)| signature.is_some());
    if !is_signed {
        return Ok(());
    }

    let unsigned_pin = next
        .pins
        .iter()
        .find(|(_, location)| !location.sets().all(|set| next.has_same_signer(set)));
    let Some((name, _)) = unsigned_pin else {
        return Ok(());
    };

    Err(ReleaseChangeError::Conflict(format!(
        "{name} is pinned to a version that this key has not signed, so runners with only this key would not serve it: \
         put the version that is to serve into the directory, deploy that as before, run `hourhand handler unpin {name} \
         --handlers-from store`, and then sign with this key"
    )))
}

/// Refuses a release that needs a set which the store has lost.
fn check_stored(next: Release, sets: &HandlerSetsById) -> Result<Release, ReleaseChangeError> {
    let lost_pin = next
        .pins
        .iter()
        .find(|(name, location)| location.module(name, sets).is_none());
    if let Some((name, _)) = lost_pin {
        return Err(ReleaseChangeError::Conflict(format!(
            "the store has lost the version that {name} is pinned to: deploy the directory that had it, or run \
             `hourhand handler unpin {name} --handlers-from store`"
        )));
    }

    for set in next.sets() {
        if !sets.contains_key(set) {
            return Err(lost_set_error(set));
        }
    }

    Ok(next)
}

fn no_canary_error(current: &Release) -> ReleaseChangeError {
    ReleaseChangeError::NotFound(format!(
        "release {} ({}) has no canary: `hourhand deploy DIR --canary 10` starts one, and `hourhand deploy rollback` \
         undoes a promotion",
        current.number, current.what
    ))
}

/// Describes the missing rollback target for an error message, with the pinned modules.
fn describe_other_versions(current: &Release) -> String {
    let pinned = Vec::from_iter(current.pins.keys().map(String::as_str)).join(", ");

    if pinned.is_empty() {
        "other versions".to_owned()
    } else {
        format!("other versions of unpinned modules (held by a pin: {pinned})")
    }
}

fn no_rollback_target_error(what: &str) -> ReleaseChangeError {
    ReleaseChangeError::NotFound(format!(
        "no earlier release has {what} to go back to: `hourhand deploy list` shows the releases"
    ))
}

fn lost_set_error(set: &FileHash) -> ReleaseChangeError {
    ReleaseChangeError::Conflict(format!(
        "the store has lost the index of set {}: deploy a directory",
        set.short()
    ))
}

/// Pins the module `name` in `next` to its version in the release `from`, and ends its candidate.
fn pin_module(
    next: &mut Release,
    name: &str,
    from: &Release,
    sets: &HandlerSetsById,
) -> Result<(), ReleaseChangeError> {
    let location = from.module_location(name);
    if location.module(name, sets).is_none() {
        return Err(ReleaseChangeError::NotFound(format!(
            "release {} has no module {name}",
            from.number
        )));
    }

    for (set, signature) in &from.signatures {
        next.signatures
            .entry(set.clone())
            .or_insert_with(|| signature.clone());
    }

    next.pins.insert(name.to_owned(), location);
    next.candidates.remove(name);
    Ok(())
}

/// Makes each module of the set a candidate if it differs from the serving version. If it is the
/// same, the module loses its candidate. Modules outside the set keep theirs.
fn add_candidates(
    next: &mut Release,
    set: &FileHash,
    sets: &HandlerSetsById,
) -> Result<(), ReleaseChangeError> {
    let serving = next
        .modules(sets)
        .ok_or_else(|| lost_set_error(&next.set))?;
    let uploaded = sets.get(set).ok_or_else(|| lost_set_error(set))?;
    let count_before = next.candidates.len();
    let mut has_added = false;

    for (name, module) in &uploaded.modules {
        let stable: &ModuleIndexEntry = serving.get(name).ok_or_else(|| {
            ReleaseChangeError::NotFound(format!(
                "{name} has no stable version to compare with: deploy it without --canary"
            ))
        })?;

        // The manifest of a webhook is its module.
        let shares_manifest = module.manifest.is_none()
            && stable.manifest.is_some()
            && stable.format != HandlerFileFormat::Webhook;
        let ModuleSourceSetIds {
            set: stable_set,
            manifest_set,
        } = next.module_location(name);
        let place = ModuleSourceSetIds {
            set: set.clone(),
            manifest_set: shares_manifest.then(|| manifest_set.unwrap_or(stable_set)),
        };
        let candidate = place
            .module(name, sets)
            .ok_or_else(|| lost_set_error(set))?;
        let has_own_manifest = true;
        let Some(versions) =
            CanaryVersions::from_keys(&stable.version(), &candidate.version(), has_own_manifest)
        else {
            next.candidates.remove(name);
            continue;
        };

        if next.pins.contains_key(name) {
            return Err(ReleaseChangeError::Conflict(format!(
                "{name} is pinned, so a candidate would never serve: unpin it, or leave it out of the directory"
            )));
        }

        has_added = true;
        next.candidates.insert(
            name.clone(),
            ReleaseCanaryCandidate {
                place,
                kinds: stable.kinds.clone(),
                versions,
            },
        );
    }

    let has_removed = next.candidates.len() < count_before;
    if has_added || has_removed {
        return Ok(());
    }
    Err(ReleaseChangeError::Conflict(
        "no module differs from the version that serves, so there is no candidate".to_owned(),
    ))
}
