//! Keeps the last version with steps in the snapshot after a kind has lost its steps.

use std::path::PathBuf;
use std::sync::Arc;

use hourhand_core::names::Name;

use super::serving::ServingVersion;
use super::{BuildHandlersFn, HandlersSnapshotBuilder};
use crate::directory::file_check::stem_of;
use crate::versions::version::LoadedHandlerVersion;
use crate::{Handler, HandlersSnapshot, SHORT_HASH_LEN};

/// The version on which open runs continue after their kind has lost its steps.
#[derive(Debug)]
pub(crate) struct LastVersionWithSteps {
    path: PathBuf,
    version: LoadedHandlerVersion,
    /// Built at its first use. It is not the serving handler, whose reference count shows when that has drained.
    handler: Option<Arc<Handler>>,
}

impl LastVersionWithSteps {
    pub(crate) fn new(path: PathBuf, version: LoadedHandlerVersion) -> Self {
        Self {
            path,
            version,
            handler: None,
        }
    }

    /// `None` if the operator's settings no longer allow the version.
    fn handler(
        &mut self,
        kind: &Name,
        build_handlers: BuildHandlersFn<'_>,
    ) -> Option<Arc<Handler>> {
        if self.handler.is_none() {
            build_handlers(&self.path, &mut self.version).ok()?;
            let mut handlers = self.version.handlers.iter().map(|(handler, _)| handler);
            self.handler = handlers.find(|it| it.kind == *kind).cloned().map(Arc::new);
        }
        self.handler.clone()
    }

    /// Makes the next snapshot build the handler again, with new secrets and databases.
    pub(crate) fn invalidate_handler(&mut self) {
        self.handler = None;
    }
}

impl HandlersSnapshotBuilder {
    /// Remembers the versions with steps, a stable one over a candidate.
    pub(super) fn remember_steps(&mut self, next: &HandlersSnapshot) {
        for (kind, versions) in &next.kinds {
            let candidate = versions.candidate.as_ref().map(|it| &it.handler);
            let mut handlers = [&versions.stable].into_iter().chain(candidate);
            let Some(handler) = handlers.find(|it| it.has_steps) else {
                continue;
            };
            let Some(ServingVersion { chosen, .. }) = self.serving.get(&stem_of(&handler.file))
            else {
                continue;
            };

            let known = self.last_with_steps.get(kind);
            if known.is_none_or(|known| !known.version.has_same_contents(&chosen.version)) {
                let with_steps =
                    LastVersionWithSteps::new(chosen.path.clone(), chosen.version.clone());
                self.last_with_steps.insert(kind.clone(), with_steps);
            }
        }
    }

    /// Gives the kinds that have lost their steps the last version with steps, and a note.
    pub(super) fn add_last_with_steps(
        &mut self,
        next: &mut HandlersSnapshot,
        build_handlers: BuildHandlersFn<'_>,
    ) {
        for (kind, with_steps) in &mut self.last_with_steps {
            if let Some(versions) = next.kinds.get_mut(kind)
                && !versions.stable.has_steps
            {
                versions.last_with_steps = with_steps.handler(kind, build_handlers);
            }

            let hash = &with_steps.version.module.sha256()[..SHORT_HASH_LEN];
            let note =
                format!("{kind} has a version without steps: open workflows continue on {hash}");
            for file in &mut next.files {
                if !file.has_steps && file.kind == kind.as_str() {
                    file.notes.push(note.clone());
                }
            }
        }
    }
}
