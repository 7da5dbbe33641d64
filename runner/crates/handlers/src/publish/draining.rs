//! Tracks replaced handlers until their last job has ended.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use super::HandlersSnapshotBuilder;
use crate::{Handler, HandlerFileStatus, HandlerStatus};

/// A handler that gets no new jobs. Some may still run on it.
#[derive(Debug)]
pub(super) struct DrainingHandler {
    handler: Weak<Handler>,
    pub(super) status: HandlerStatus,
}

impl HandlersSnapshotBuilder {
    /// Lists the replaced handlers as draining, and drops those on which no job runs any more.
    pub(super) fn update_draining(&mut self, since_ms: u64) {
        let handlers = self.serving.values().flat_map(|it| &it.handlers);
        let loaded: BTreeSet<*const Handler> = handlers.map(Arc::as_ptr).collect();

        for (kind, old) in self.last_snapshot.handlers_and_candidates() {
            let is_of_pattern = old.kind != *kind;
            // A candidate that is pinned away or promoted stays loaded, so its count would never fall.
            if is_of_pattern || loaded.contains(&Arc::as_ptr(old)) {
                continue;
            }

            let status = HandlerStatus {
                status: HandlerFileStatus::Draining,
                ..HandlerStatus::active(old, since_ms)
            };
            self.draining.push(DrainingHandler {
                handler: Arc::downgrade(old),
                status,
            });
        }

        self.draining
            .retain(|draining| draining.handler.strong_count() > 0);
    }
}
