//! The rules of a change: which release it makes, where a rollback goes, which releases are kept, and the switch. No IO.

use std::collections::BTreeMap;

use hourhand_sandbox::Format;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::record::{Candidate, NamedFiles, Place, RELEASES_KEPT, Release, Releases, What};
use super::set::{FileHash, Module, Sets};
use super::signature::Signature;
use crate::canary::{Canaries, Canary, State, Versions};

/// What a command asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "what", rename_all = "snake_case", deny_unknown_fields)]
#[schemars(inline)]
pub enum Change {
    /// Serve this set. Promotions and candidates end, and pins stay.
    Deploy {
        /// For `deploy` and `candidate`: the index of the set, as `hourhand deploy` writes it.
        index: String,
        /// For `deploy` and `candidate`: the signature of the set, followed by the 32 bytes of its public key, in base64.
        signature: Option<Signature>,
    },
    /// Try the modules of this set that differ from those that serve.
    Candidate {
        index: String,
        signature: Option<Signature>,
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

impl Change {
    /// The index and the signature of the set that it uploads.
    pub fn upload(&self) -> Option<(&str, Option<&Signature>)> {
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
        Some(FileHash::of(index.as_bytes()))
    }
}

/// Why a change is refused. Each message includes the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refused {
    /// The release, module, pin or canary does not exist.
    NotFound(String),
    /// The change conflicts with the current release.
    Conflict(String),
}

/// The size of these files together.
pub fn bytes_of(files: &NamedFiles) -> u64 {
    files.values().map(|(_, file)| file.bytes).sum()
}

impl Releases {
    /// The release that a change would make. `sets` has the uploaded set, and all that the store still has of the others.
    ///
    /// # Errors
    /// Why the change is refused.
    pub fn plan(
        &self,
        change: &Change,
        id: u64,
        by: &str,
        sets: &Sets,
    ) -> Result<Release, Refused> {
        let set = change.uploaded_set();
        let mut next = match (self.current(), change, &set) {
            (Some(current), ..) => current.clone(),
            (None, Change::Deploy { .. }, Some(set)) => Release::of_set(set),
            _ => {
                return Err(Refused::NotFound(
                    "there is no release yet: run `hourhand deploy DIR`".to_owned(),
                ));
            }
        };

        let uploaded = set.unwrap_or_else(|| next.set.clone());
        if let Some((_, Some(signature))) = change.upload() {
            next.signatures.insert(uploaded.clone(), signature.clone());
        }

        next.what = match change {
            Change::Deploy { .. } => {
                next.set = uploaded;
                next.promoted.clear();
                next.candidates.clear();
                check_pins_signed(&next, change)?;
                What::Deploy
            }
            Change::Candidate { .. } => {
                add_candidates(&mut next, &uploaded, sets)?;
                What::Candidate
            }
            Change::Promote {} | Change::Abort {} if next.candidates.is_empty() => {
                return Err(no_canary(&next));
            }
            Change::Promote {} => What::Promotion(next.promote(|_| true)),
            Change::Abort {} => self.end_candidates(&mut next),
            Change::Rollback { to: None } if !next.candidates.is_empty() => {
                self.end_candidates(&mut next)
            }
            Change::Rollback { to } => {
                let target = match to {
                    Some(number) => self.numbered(*number)?,
                    None => self
                        .rollback_target(sets)
                        .ok_or_else(|| no_way_back(&other_versions(&next)))?,
                };
                next = back_to(target, &next);
                What::Rollback(target.number)
            }
            Change::ModuleRollback { module } => {
                let target = self
                    .module_rollback_target(module, sets)
                    .ok_or_else(|| no_way_back(&format!("another version of {module}")))?;
                pin(&mut next, module, target, sets)?;
                What::ModuleRollback(module.clone())
            }
            Change::Pin { module, release } => {
                pin(&mut next, module, self.numbered(*release)?, sets)?;
                What::Pin(module.clone())
            }
            Change::Unpin { module } => {
                next.pins
                    .remove(module)
                    .ok_or_else(|| Refused::NotFound(format!("{module} is not pinned")))?;
                What::Unpin(module.clone())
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
        .tidied();

        // An unpin needs no other set than the release before it, and is the way out of a pin that is lost.
        if matches!(change, Change::Unpin { .. }) {
            return Ok(next);
        }
        check_stored(next, sets)
    }

    /// Removes all candidates from `next`. That counts as a rollback to the release before them.
    fn end_candidates(&self, next: &mut Release) -> What {
        next.candidates.clear();
        let definition = next.clone().tidied().definition();
        let same = self
            .list
            .iter()
            .rfind(|release| release.definition() == definition);

        What::Rollback(same.unwrap_or(next).number)
    }

    fn numbered(&self, number: u64) -> Result<&Release, Refused> {
        if let Some(release) = self.list.iter().find(|release| release.number == number) {
            return Ok(release);
        }

        let kept = Vec::from_iter(self.list.iter().map(|release| release.number.to_string()));
        Err(Refused::NotFound(format!(
            "there is no release {number}: expected one of {}",
            kept.join(", ")
        )))
    }

    /// Where `deploy rollback` goes if there is no candidate: the last release with other versions or schedules that no rollback has left.
    /// Modules that are pinned now make no difference.
    pub fn rollback_target(&self, sets: &Sets) -> Option<&Release> {
        let current = self.current()?;
        self.last_other(|release| {
            let release = back_to(release, current);
            let versions = release
                .modules(sets)?
                .into_iter()
                .map(|(name, module)| (name, module.version()));
            let schedules = sets.get(&release.set)?.schedules.clone();

            Some((Vec::from_iter(versions), schedules))
        })
    }

    /// Where `handler rollback` goes: the last release with another version of this module that no rollback has left.
    pub fn module_rollback_target(&self, name: &str, sets: &Sets) -> Option<&Release> {
        self.last_other(|release| Some(release.place(name).module(name, sets)?.version()))
    }

    /// The latest release whose `served_by` differs from the current one's, and that was not rolled
    /// back. Of releases that serve the same, only the last counts: rolling it back excludes them all.
    fn last_other<T: PartialEq>(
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
    pub fn files(&self, sets: &Sets) -> NamedFiles {
        self.all().flat_map(|release| release.files(sets)).collect()
    }

    /// Drops the oldest releases until `fits`, but neither the current one nor the one that a rollback goes to. Returns
    /// whether the rest fits.
    pub fn drop_until(&mut self, sets: &Sets, fits: impl Fn(&Self) -> bool) -> bool {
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

impl Canaries {
    /// Like [`Releases::plan`], but also checks the decisions of canaries.
    ///
    /// # Errors
    /// Also when it deploys a candidate again that the current release has, and that was aborted.
    pub fn plan(
        &self,
        change: &Change,
        id: u64,
        by: &str,
        sets: &Sets,
    ) -> Result<Release, Refused> {
        let next = self.releases.plan(change, id, by, sets)?;
        let uploaded = change.uploaded_set();

        for (name, candidate) in &next.candidates {
            let is_redeployed = Some(&candidate.place.set) == uploaded.as_ref()
                && self
                    .releases
                    .has_candidate(&candidate.kinds, &candidate.versions);
            if is_redeployed && self.is_candidate_aborted(candidate) {
                return Err(Refused::Conflict(format!(
                    "this candidate of {name} was aborted, and gets no jobs: change it, or leave it out. To try it anew, \
                     first end it with `hourhand deploy abort`"
                )));
            }
        }

        Ok(next)
    }

    fn is_candidate_aborted(&self, candidate: &Candidate) -> bool {
        self.of(&candidate.kinds, &candidate.versions)
            .is_some_and(Canary::is_given_up)
    }

    /// Makes the pending release the current one, with a number above `above`, and frees the slot. If it is the same as the
    /// current one, that only gets its id.
    ///
    /// # Errors
    /// When another release has come since the change was planned, or it promotes an aborted candidate.
    pub fn switch(&mut self, sets: &Sets, now_ms: u64, above: u64) -> Result<(), Refused> {
        let Some(pending) = self.releases.pending.clone() else {
            return Ok(());
        };
        let next = pending.release;

        if let Some(current) = self.releases.list.last_mut() {
            let has_base_changed = pending.base != Some(current.id);
            // A deploy takes nothing but the pins from the release before it.
            let depends_on_base = next.what != What::Deploy || next.pins != current.pins;
            if has_base_changed && depends_on_base {
                return Err(Refused::Conflict(format!(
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

        if matches!(next.what, What::Promotion(_)) {
            self.promote_canaries(now_ms, &next.by)?;
        }
        if let What::Rollback(target) = next.what {
            for release in &mut self.releases.list {
                release.left |= release.number > target;
            }
        }

        let before = self.releases.clone();
        self.releases.pending = None;
        self.releases.push(next.clone(), now_ms, above);

        if let Some(previous) = before.current() {
            self.end_canaries_of_removed_candidates(previous, now_ms);
        }
        self.reset_canaries_of_new_candidates(&before, &next);

        self.releases
            .drop_until(sets, |releases| releases.list.len() <= RELEASES_KEPT);
        Ok(())
    }

    fn end_canaries_of_removed_candidates(&mut self, previous: &Release, now_ms: u64) {
        for candidate in previous.candidates.values() {
            let Candidate {
                kinds, versions, ..
            } = candidate;
            let is_removed = !self.releases.has_candidate(kinds, versions);

            if let Some(canary) = self.of_mut(kinds, versions)
                && is_removed
                && canary.is_undecided()
            {
                canary.end(now_ms);
            }
        }
    }

    /// A new candidate starts over, whatever was decided about that version before.
    fn reset_canaries_of_new_candidates(&mut self, before: &Releases, next: &Release) {
        for candidate in next.candidates.values() {
            let Candidate {
                kinds, versions, ..
            } = candidate;

            if !before.has_candidate(kinds, versions) && self.has_seen(kinds, versions) {
                self.forget(kinds, versions);
            }
        }
    }

    /// Marks the canaries of all candidates as promoted. This is part of the switch, because runners
    /// may abort a candidate until then.
    fn promote_canaries(&mut self, now_ms: u64, by: &str) -> Result<(), Refused> {
        let candidates = self
            .releases
            .current()
            .map(|it| it.candidates.clone())
            .unwrap_or_default();

        for (name, candidate) in &candidates {
            if self.is_candidate_aborted(candidate) {
                return Err(Refused::Conflict(format!(
                    "the canary of {name} was aborted: deploy a fix with --canary, or run `hourhand deploy abort`"
                )));
            }
            self.decide(
                &candidate.kinds,
                &candidate.versions,
                State::Promoted,
                now_ms,
                by,
            );
        }

        Ok(())
    }
}

/// What a rollback to `target` serves. The pins of `current` hold, and those that have ended don't come back as pins.
fn back_to(target: &Release, current: &Release) -> Release {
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
fn check_pins_signed(next: &Release, change: &Change) -> Result<(), Refused> {
    let is_signed = change
        .upload()
        .is_some_and(|(_, signature)| signature.is_some());
    if !is_signed {
        return Ok(());
    }

    let unsigned_pin = next
        .pins
        .iter()
        .find(|(_, location)| !location.sets().all(|set| next.is_signed_alike(set)));
    let Some((name, _)) = unsigned_pin else {
        return Ok(());
    };

    Err(Refused::Conflict(format!(
        "{name} is pinned to a version that this key has not signed, so runners with only this key would not serve it: \
         put the version that is to serve into the directory, deploy that as before, run `hourhand handler unpin {name} \
         --handlers-from store`, and then sign with this key"
    )))
}

/// Refuses a release that needs a set which the store has lost.
fn check_stored(next: Release, sets: &Sets) -> Result<Release, Refused> {
    let lost_pin = next
        .pins
        .iter()
        .find(|(name, location)| location.module(name, sets).is_none());
    if let Some((name, _)) = lost_pin {
        return Err(Refused::Conflict(format!(
            "the store has lost the version that {name} is pinned to: deploy the directory that had it, or run \
             `hourhand handler unpin {name} --handlers-from store`"
        )));
    }

    for set in next.sets() {
        if !sets.contains_key(set) {
            return Err(lost(set));
        }
    }

    Ok(next)
}

fn no_canary(current: &Release) -> Refused {
    Refused::NotFound(format!(
        "release {} ({}) has no canary: `hourhand deploy DIR --canary 10` starts one, and `hourhand deploy rollback` \
         undoes a promotion",
        current.number, current.what
    ))
}

/// Describes the missing rollback target for an error message, with the pinned modules.
fn other_versions(current: &Release) -> String {
    let pinned = Vec::from_iter(current.pins.keys().map(String::as_str)).join(", ");

    if pinned.is_empty() {
        "other versions".to_owned()
    } else {
        format!("other versions of unpinned modules (held by a pin: {pinned})")
    }
}

fn no_way_back(what: &str) -> Refused {
    Refused::NotFound(format!(
        "no earlier release has {what} to go back to: `hourhand deploy list` shows the releases"
    ))
}

fn lost(set: &FileHash) -> Refused {
    Refused::Conflict(format!(
        "the store has lost the index of set {}: deploy a directory",
        set.short()
    ))
}

/// Pins the module `name` in `next` to its version in the release `from`, and ends its candidate.
fn pin(next: &mut Release, name: &str, from: &Release, sets: &Sets) -> Result<(), Refused> {
    let location = from.place(name);
    if location.module(name, sets).is_none() {
        return Err(Refused::NotFound(format!(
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
fn add_candidates(next: &mut Release, set: &FileHash, sets: &Sets) -> Result<(), Refused> {
    let serving = next.modules(sets).ok_or_else(|| lost(&next.set))?;
    let uploaded = sets.get(set).ok_or_else(|| lost(set))?;
    let count_before = next.candidates.len();
    let mut has_added = false;

    for (name, module) in &uploaded.modules {
        let stable: &Module = serving.get(name).ok_or_else(|| {
            Refused::NotFound(format!(
                "{name} has no stable version to compare with: deploy it without --canary"
            ))
        })?;

        // The manifest of a webhook is its module.
        let shares_manifest = module.manifest.is_none()
            && stable.manifest.is_some()
            && stable.format != Format::Webhook;
        let Place {
            set: stable_set,
            manifest_set,
        } = next.place(name);
        let place = Place {
            set: set.clone(),
            manifest_set: shares_manifest.then(|| manifest_set.unwrap_or(stable_set)),
        };
        let candidate = place.module(name, sets).ok_or_else(|| lost(set))?;
        let has_own_manifest = true;
        let Some(versions) =
            Versions::of(&stable.version(), &candidate.version(), has_own_manifest)
        else {
            next.candidates.remove(name);
            continue;
        };

        if next.pins.contains_key(name) {
            return Err(Refused::Conflict(format!(
                "{name} is pinned, so a candidate would never serve: unpin it, or leave it out of the directory"
            )));
        }

        has_added = true;
        next.candidates.insert(
            name.clone(),
            Candidate {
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
    Err(Refused::Conflict(
        "no module differs from the version that serves, so there is no candidate".to_owned(),
    ))
}
