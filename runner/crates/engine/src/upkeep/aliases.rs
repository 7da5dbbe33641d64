//! Records the aliases of this runner's handlers in the store, and reads those of other runners.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_handlers::HandlersSnapshot;
use hourhand_store::records::aliases;
use hourhand_store::{HandlerStateStore, HeartbeatReply, StoreError};
use parking_lot::Mutex;

use crate::liveness::heartbeat_listener::HeartbeatListener;
use crate::liveness::store_handle::StoreHandle;
use crate::shared::served::ServedHandlers;

/// How often the record is compared while the handlers don't change. That repairs a write that another runner has overwritten.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct AliasRecorder {
    served: Arc<ServedHandlers>,
    /// The generation of the handlers at the last comparison, and its time.
    last_comparison: Mutex<Option<(u64, Monotonic)>>,
}

impl AliasRecorder {
    pub(crate) fn new(served: Arc<ServedHandlers>) -> Self {
        Self {
            served,
            last_comparison: Mutex::default(),
        }
    }

    fn is_comparison_due(&self, snapshot: &HandlersSnapshot) -> bool {
        self.last_comparison.lock().is_none_or(|(generation, at)| {
            generation != snapshot.generation || at.elapsed() >= COMPARISON_INTERVAL
        })
    }

    async fn update_record(&self, store: &dyn HandlerStateStore) -> Result<(), StoreError> {
        let recorded = aliases::read(store).await?;
        let updated = self.served.updated_aliases(&recorded);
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
        _peers: &PeerReports,
    ) {
        let snapshot = self.served.registry.snapshot();
        if !self.is_comparison_due(&snapshot) {
            return;
        }

        match self.update_record(&*store_handle.store).await {
            Ok(()) => *self.last_comparison.lock() = Some((snapshot.generation, monotonic())),
            // The next heartbeat tries again, and reports a store that is unavailable or full.
            Err(error) => tracing::debug!(%error, "cannot update the aliases of kinds"),
        }
    }
}
