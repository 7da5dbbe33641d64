//! Tracks the serving version of each name, so that an unchanged version keeps its handlers in the next snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use hourhand_core::names::Name;

use super::log::log_replaced;
use super::{
    BuildHandlersFn, HandlersSnapshotBuilder, HandlersSnapshotInput, ModuleVersionToServe,
};
use crate::directory::file_check::stem_of;
use crate::versions::candidate::is_candidate;
use crate::versions::history_file::{HistoryFileWriteRequest, VersionHistoryChange};
use crate::which_serves::ServingVersionSource;
use crate::{Handler, HandlerStatus};

/// A serving version. Only running jobs hold other references to its handlers, so the reference count shows when it has drained.
#[derive(Debug)]
pub(crate) struct ServingVersion {
    pub(super) chosen: ModuleVersionToServe,
    pub(super) handlers: Vec<Arc<Handler>>,
}

impl ServingVersion {
    fn new(chosen: ModuleVersionToServe) -> Self {
        let handlers = chosen
            .version
            .handlers
            .iter()
            .map(|(handler, _)| Arc::new(handler.clone()))
            .collect();
        Self { chosen, handlers }
    }

    /// Builds the handlers again, because secrets or databases may have changed since the version was loaded.
    fn with_rebuilt_handlers(
        mut chosen: ModuleVersionToServe,
        build_handlers: BuildHandlersFn<'_>,
    ) -> Result<Self, String> {
        build_handlers(&chosen.path, &mut chosen.version)?;
        Ok(Self::new(chosen))
    }

    /// The version's handlers, each with the status that it has if it serves its kind.
    pub(super) fn handlers_with_status(
        &self,
    ) -> impl Iterator<Item = (&Arc<Handler>, HandlerStatus)> {
        let chosen = &self.chosen;
        let notes = chosen.version.handlers.iter().map(|(_, notes)| notes);

        self.handlers
            .iter()
            .zip(notes)
            .map(move |(handler, notes)| {
                let status = HandlerStatus {
                    notes: [notes.clone(), chosen.module_warnings()].concat(),
                    pin: chosen.pin.clone(),
                    source: Some(chosen.source),
                    ..HandlerStatus::active(handler, chosen.version.since_ms)
                };
                (handler, status)
            })
    }

    pub(super) fn has_steps_for(&self, kind: &Name) -> bool {
        self.handlers
            .iter()
            .any(|handler| handler.has_steps && handler.kind == *kind)
    }
}

impl HandlersSnapshotBuilder {
    /// The serving versions with new handlers, or why one of them could not serve.
    pub(crate) fn rebuild_serving(
        &self,
        build_handlers: BuildHandlersFn<'_>,
    ) -> Result<BTreeMap<String, ServingVersion>, String> {
        let mut rebuilt = BTreeMap::new();
        for (stem, serving) in &self.serving {
            let serving =
                ServingVersion::with_rebuilt_handlers(serving.chosen.clone(), build_handlers)?;
            rebuilt.insert(stem.clone(), serving);
        }

        Ok(rebuilt)
    }

    /// Records the serving version of each name.
    pub(super) fn update_serving(
        &mut self,
        choice: &HandlersSnapshotInput,
        build_handlers: BuildHandlersFn<'_>,
    ) {
        let mut previously_serving = std::mem::take(&mut self.serving);

        for chosen in choice.chosen.iter().flatten() {
            let stem = stem_of(&chosen.path);
            let serving = match previously_serving.remove(&stem) {
                // The same contents, loaded twice, are one version.
                Some(previous) if previous.chosen.version.has_same_contents(&chosen.version) => {
                    ServingVersion {
                        chosen: ModuleVersionToServe {
                            version: previous.chosen.version,
                            ..chosen.clone()
                        },
                        handlers: previous.handlers,
                    }
                }
                previous => {
                    if let Some(previous) = previous {
                        log_replaced(chosen, &previous.chosen.version.key());
                    }
                    if !is_candidate(&stem) {
                        self.queue_history_update(chosen);
                    }

                    ServingVersion::with_rebuilt_handlers(chosen.clone(), build_handlers)
                        .unwrap_or_else(|_| ServingVersion::new(chosen.clone()))
                }
            };
            self.serving.insert(stem, serving);
        }
    }

    /// Queues the history entry of a version that begins to serve.
    fn queue_history_update(&mut self, chosen: &ModuleVersionToServe) {
        let change = match chosen.source {
            ServingVersionSource::Pin => VersionHistoryChange::Pinned(chosen.version.clone()),
            ServingVersionSource::Directory | ServingVersionSource::Promoted => {
                VersionHistoryChange::Deployed(chosen.version.clone())
            }
            ServingVersionSource::Last | ServingVersionSource::Release => return,
        };

        self.history_updates
            .push(HistoryFileWriteRequest::new(&chosen.path, change));
    }
}
