//! This runner's copy of the canaries' record. `record_sync` keeps it up to date.

use std::sync::Arc;

use arc_swap::ArcSwap;
use hourhand_handlers::canary::CanariesRecord;
use tokio::sync::{Mutex, watch};

#[derive(Default)]
pub(crate) struct CanariesRecordCache {
    current: ArcSwap<CachedCanariesRecord>,
    adopted: watch::Sender<()>,
    /// Held from a call of the store until its answer is adopted, so that no older answer replaces a newer one.
    pub(super) store_call_lock: Mutex<()>,
}

#[derive(Default)]
pub(crate) struct CachedCanariesRecord {
    /// The record's version in the store.
    pub(crate) version: u64,
    pub(crate) canaries: Arc<CanariesRecord>,
    /// A newer version of Hourhand wrote the record: this runner ignores all canaries and changes nothing.
    pub(crate) is_unreadable: bool,
}

impl CanariesRecordCache {
    pub(crate) fn get(&self) -> Arc<CachedCanariesRecord> {
        self.current.load_full()
    }

    /// Replaces the record, and notifies the subscribers.
    pub(super) fn set(&self, record: CachedCanariesRecord) {
        self.current.store(Arc::new(record));
        self.adopted.send_replace(());
    }

    /// Subscribes to each record that this runner adopts.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.adopted.subscribe()
    }
}
