//! Decides which handlers of a candidate may run jobs in a canary, and gives the others a reason.

use std::sync::Arc;

use hourhand_core::names::Name;

use super::serving::ServingVersion;
use super::{HandlersSnapshotBuilder, ModuleVersionToServe};
use crate::canary::CanaryVersions;
use crate::files::module_path::missing_stable_message;
use crate::versions::candidate::stable_stem;
use crate::which_serves::ServingVersionSource;
use crate::{
    CandidateHandler, Handler, HandlerFileStatus, HandlerStatus, HandlersSnapshot,
    ModuleOnCanaryTrial,
};

impl HandlersSnapshotBuilder {
    /// Adds the candidate of each kind, and the status of every candidate's handler.
    pub(super) fn add_candidates(&self, next: &mut HandlersSnapshot) {
        let mut on_trial = Vec::new();
        let mut statuses = Vec::new();

        for (stem, candidate) in &self.serving {
            let Some(name) = stable_stem(stem) else {
                continue;
            };

            let stable = self.serving.get(name).map(|stable| &stable.chosen);
            let descriptor = candidate.chosen.version.descriptor();
            let versions =
                stable.and_then(|stable| descriptor.trial_against(&stable.version.key()));
            let is_already_promoted = versions.is_none()
                && stable.is_some_and(|stable| stable.source == ServingVersionSource::Promoted);
            if is_already_promoted {
                continue;
            }

            let pair = CandidateAndStable {
                stem,
                name,
                candidate,
                stable,
                snapshot: next,
            };
            let trial = versions.map(|versions| Arc::new(pair.trial(versions)));
            for (handler, mut status) in candidate.handlers_with_status() {
                on_trial.extend(pair.admit_to_trial(handler, trial.as_ref(), &mut status));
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
}

/// A candidate module with the stable version that it would replace.
struct CandidateAndStable<'a> {
    /// The candidate's file stem: `charge.next`.
    stem: &'a str,
    /// The name of the module: `charge`.
    name: &'a str,
    candidate: &'a ServingVersion,
    /// `None` if no stable version serves.
    stable: Option<&'a ModuleVersionToServe>,
    /// The new snapshot, which has the stable handlers already.
    snapshot: &'a HandlersSnapshot,
}

impl CandidateAndStable<'_> {
    /// The handler of `kind`, if the stable version of this module serves it.
    fn stable_handler(&self, kind: &Name) -> Option<&Arc<Handler>> {
        self.snapshot
            .handler(kind)
            .filter(|handler| handler.name == self.name)
    }

    /// The kinds of the candidate that the stable version serves.
    fn shared_kinds(&self) -> impl Iterator<Item = &Name> {
        let kinds = self.candidate.chosen.version.kinds.iter();
        kinds.filter(|kind| self.stable_handler(kind).is_some())
    }

    /// Describes how the candidate differs from the stable version, for its canary.
    fn trial(&self, versions: CanaryVersions) -> ModuleOnCanaryTrial {
        let mut drops_steps = Vec::new();
        for (_, handler) in self.snapshot.handlers() {
            let has_stable_steps = handler.has_steps && handler.name == self.name;
            if has_stable_steps && !self.candidate.has_steps_for(&handler.kind) {
                drops_steps.push(handler.kind.clone());
            }
        }

        let is_sql = self.candidate.chosen.version.module.script().is_some();
        ModuleOnCanaryTrial {
            module: self.name.to_owned(),
            kinds: self.shared_kinds().cloned().collect(),
            changes_sql: is_sql && versions.stable != versions.candidate,
            versions,
            drops_steps,
        }
    }

    /// Returns a handler of the candidate if it may run jobs, and completes its `status`. `trial` is
    /// `None` for a copy of the stable version.
    fn admit_to_trial(
        &self,
        handler: &Arc<Handler>,
        trial: Option<&Arc<ModuleOnCanaryTrial>>,
        status: &mut HandlerStatus,
    ) -> Option<CandidateHandler> {
        let Self { stem, name, .. } = self;
        let kind = &handler.kind;
        status.status = HandlerFileStatus::Candidate;

        let Some(stable_handler) = self.stable_handler(kind) else {
            self.explain_unshared_kind(kind, status);
            return None;
        };
        if self.stable.is_some_and(|stable| stable.pin.is_some()) {
            status.notes.push(format!(
                "{kind} is pinned: its candidate runs no jobs until `hourhand handler unpin`"
            ));
            return None;
        }
        let trial = trial?;

        status.apply_stable_claim_limits(stable_handler, handler);

        let is_manifest_promoted = self.stable.is_some_and(|stable| {
            stable.source == ServingVersionSource::Promoted && stable.version.has_own_manifest
        });
        let loses_promoted_manifest = is_manifest_promoted
            && !self.candidate.chosen.version.has_own_manifest
            && handler.version.manifest != stable_handler.version.manifest;
        if loses_promoted_manifest {
            status.notes.push(format!(
                "the candidate of {name} has no {stem}.toml, so it runs with {name}.toml, and not \
                 with the manifest of the promoted version"
            ));
        }

        Some(CandidateHandler {
            handler: Arc::clone(handler),
            trial: Arc::clone(trial),
        })
    }

    /// Adds a note for a kind that only the candidate has, or an error if it shares no kind at all.
    fn explain_unshared_kind(&self, kind: &Name, status: &mut HandlerStatus) {
        if self.shared_kinds().next().is_some() {
            let name = self.name;
            status.notes.push(format!(
                "only the candidate of {name} has the kind {kind}: it runs none of these jobs \
                 until it is promoted"
            ));
            return;
        }

        status.status = HandlerFileStatus::Broken;
        status.error = Some(missing_stable_message(&self.candidate.chosen.path, kind));
        // Otherwise the stable version may still be loading.
        status.has_lost_kind = self
            .stable
            .is_some_and(|stable| !stable.version.kinds.contains(kind));
    }
}
