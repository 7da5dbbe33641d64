//! Builds the [`HandlersSnapshot`] from the versions that were chosen, of a directory or of a release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_core::names::Name;

use self::draining::DrainingHandler;
use self::serving::ServingVersion;
use crate::versions::candidate::is_candidate;
use crate::versions::history_file::HistoryFileWriteRequest;
use crate::{HandlerFileStatus, HandlersSnapshot, KindHandlerVersions};

mod build_handlers;
mod candidates;
mod draining;
mod input;
mod log;
mod serving;
mod with_steps;

pub(crate) use build_handlers::{BuildHandlersFn, build_handlers};
pub(crate) use input::{HandlersSnapshotInput, ModuleVersionToServe};
pub(crate) use with_steps::LastVersionWithSteps;

/// The last snapshot, and the replaced handlers that are still draining.
#[derive(Debug, Default)]
pub(crate) struct HandlersSnapshotBuilder {
    last_snapshot: HandlersSnapshot,
    draining: Vec<DrainingHandler>,
    /// The serving version of each name.
    pub(crate) serving: BTreeMap<String, ServingVersion>,
    /// Pending updates of the history.
    pub(crate) history_updates: Vec<HistoryFileWriteRequest>,
    /// The kinds in the store that a pattern covers.
    pub(crate) pattern_kinds: BTreeSet<Name>,
    /// The last version in which each kind had steps.
    pub(crate) last_with_steps: BTreeMap<Name, LastVersionWithSteps>,
}

impl HandlersSnapshotBuilder {
    /// Builds the next snapshot; `None` if nothing has changed. During startup, a module that still
    /// loads may have any kind, so patterns cover none.
    pub(crate) fn next_snapshot(
        &mut self,
        choice: &HandlersSnapshotInput,
        build_handlers: BuildHandlersFn<'_>,
        is_startup_complete: bool,
        wall_ms: u64,
    ) -> Option<HandlersSnapshot> {
        self.update_serving(choice, build_handlers);

        let mut next = HandlersSnapshot {
            generation: self.last_snapshot.generation + 1,
            ..HandlersSnapshot::default()
        };
        self.add_handlers(choice, &mut next);
        self.add_candidates(&mut next);
        next.aliases = next.declared_aliases();
        self.remember_steps(&next);
        self.add_last_with_steps(&mut next, build_handlers);

        next.files.extend(choice.broken.iter().cloned());
        next.ignored.clone_from(&choice.ignored);
        next.reserved_kinds.clone_from(&choice.reserved_kinds);
        if is_startup_complete {
            next.add_covered_kinds(&self.pattern_kinds);
        }

        self.update_draining(wall_ms);
        next.files
            .extend(self.draining.iter().map(|draining| draining.status.clone()));
        next.files.sort_by(|a, b| {
            (&a.kind, &a.file, a.status as u8).cmp(&(&b.kind, &b.file, b.status as u8))
        });

        let is_unchanged = next.files == self.last_snapshot.files
            && next.reserved_kinds == self.last_snapshot.reserved_kinds
            && next.ignored == self.last_snapshot.ignored
            && same_handlers(&next, &self.last_snapshot);
        if is_unchanged {
            return None;
        }

        self.log_new_errors_and_notes(&next.files);
        self.log_ignored(&next.ignored);
        self.last_snapshot = next.clone();
        Some(next)
    }

    /// Adds the handler of each kind, and the status of every handler that could serve one.
    fn add_handlers(&self, choice: &HandlersSnapshotInput, next: &mut HandlersSnapshot) {
        let chosen_at = |index: usize| choice.chosen[index].as_ref();

        for (stem, serving) in &self.serving {
            if is_candidate(stem) {
                continue;
            }

            for (handler, mut status) in serving.handlers_with_status() {
                match choice
                    .decision
                    .serving_module_index(&handler.kind)
                    .and_then(chosen_at)
                {
                    Some(owner) if owner.path == serving.chosen.path => {
                        let versions = KindHandlerVersions {
                            stable: Arc::clone(handler),
                            source: serving.chosen.source,
                            candidate: None,
                            last_with_steps: None,
                        };
                        next.kinds.insert(handler.kind.clone(), versions);
                    }
                    // The kind is moving from one module to the other.
                    Some(owner) if owner.is_outgoing || serving.chosen.is_outgoing => continue,
                    Some(owner) => {
                        status.status = HandlerFileStatus::Broken;
                        status.error = Some(format!(
                            "kind {} is already served by {}",
                            handler.kind,
                            owner.path.display()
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
}

fn same_handlers(a: &HandlersSnapshot, b: &HandlersSnapshot) -> bool {
    let mut pairs = a.kinds.values().zip(b.kinds.values());
    a.kinds.keys().eq(b.kinds.keys()) && pairs.all(|(a, b)| a.has_same_handlers(b))
}
