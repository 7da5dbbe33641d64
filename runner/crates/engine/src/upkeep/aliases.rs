//! Keeps the store's record of aliases up to date.
//!
//! The record has every alias that a runner declares, so runners agree on it during a rolling deploy. It also keeps each
//! earlier alias, until a runner's handlers [end](hourhand_handlers::HandlersSnapshot::ends_alias) it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_store::records::aliases;
use hourhand_store::{HandlerStateStore, HeartbeatReply, StoreError};
use parking_lot::Mutex;

use crate::liveness::heartbeat_listener::HeartbeatListener;
use crate::liveness::store_handle::StoreHandle;
use crate::shared::served::ServedHandlers;

/// How often the record is read while nothing changes. That repairs a write that another runner has overwritten.
const UPDATE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct AliasRecorder {
    served: Arc<ServedHandlers>,
    last_update: Mutex<Option<(AliasSources, Monotonic)>>,
}

/// What the record depends on.
#[derive(PartialEq)]
struct AliasSources {
    /// That of this runner's handlers.
    generation: u64,
    /// The aliases in the reports of all runners.
    declared: KindAliases,
}

impl AliasRecorder {
    pub(crate) fn new(served: Arc<ServedHandlers>) -> Self {
        Self {
            served,
            last_update: Mutex::default(),
        }
    }

    fn is_update_due(&self, sources: &AliasSources) -> bool {
        match &*self.last_update.lock() {
            Some((last, at)) => last != sources || at.elapsed() >= UPDATE_INTERVAL,
            None => true,
        }
    }

    async fn update_record(
        &self,
        store: &dyn HandlerStateStore,
        declared: &KindAliases,
    ) -> Result<(), StoreError> {
        let recorded = aliases::read(store).await?;

        // A module that is still loading may have an alias, or one of its kinds.
        let is_loaded = self.served.registry.is_startup_complete();
        let snapshot = self.served.registry.snapshot();
        let has_ended =
            |kind| is_loaded && snapshot.ends_alias(kind) && self.served.allows_kind(kind);

        let kept = recorded.iter().filter(|(kind, _)| !has_ended(kind));
        let own = self.served.own_aliases(&snapshot).filter(|_| is_loaded);
        let updated: KindAliases = kept.chain(own).chain(declared.iter()).collect();
        *self.served.recorded_aliases.lock() = updated.clone();

        if updated != recorded {
            aliases::write(store, &updated).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl HeartbeatListener for AliasRecorder {
    async fn on_store_confirmed(
        &self,
        store_handle: &StoreHandle,
        _reply: &HeartbeatReply,
        peers: &PeerReports,
    ) {
        let sources = AliasSources {
            generation: self.served.registry.snapshot().generation,
            declared: peers
                .values()
                .flat_map(|report| report.aliases.iter())
                .collect(),
        };
        if !self.is_update_due(&sources) {
            return;
        }

        match self
            .update_record(&*store_handle.store, &sources.declared)
            .await
        {
            Ok(()) => *self.last_update.lock() = Some((sources, monotonic())),
            // The next heartbeat tries again, and reports a store that is unavailable or full.
            Err(error) => tracing::debug!(%error, "cannot update the aliases of kinds"),
        }
    }
}
