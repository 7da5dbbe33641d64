//! The cache of a store's counts and runners, with the released counts of minutes.

use std::sync::Arc;

use tokio::sync::Mutex;

#[doc(hidden)]
pub use self::{
    LastHourCounts as LastHour, StoreStatsCache as StoreView, StoreStatsSnapshot as Seen,
};
use super::KindMinuteCounts;
pub use crate::store_view::{StoreStatsSnapshot, StoreStatsWithLanes};
use crate::{Store, StoreError, store_view};

/// The run counts of the last 60 minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastHourCounts {
    /// The current minute, since 1970 by the store's clock. Its counts still grow.
    pub minute: u64,
    /// The counts of all runners, in order of minute. A minute without runs has none.
    pub counts: Vec<KindMinuteCounts>,
}

/// Caches a store's counts and runners for several viewers.
pub struct StoreStatsCache {
    inner: store_view::StoreStatsCache,
    /// The last reading and its conversion, which the viewers of that reading share.
    last_hour: Mutex<Option<(Arc<store_view::LastHourCounts>, Arc<LastHourCounts>)>>,
}

impl StoreStatsCache {
    /// An empty cache. Doesn't contact the store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            inner: store_view::StoreStatsCache::new(store),
            last_hour: Mutex::default(),
        }
    }

    /// The store itself.
    pub fn store(&self) -> &Arc<dyn Store> {
        self.inner.store()
    }

    /// The snapshot or the error of the last reading.
    pub async fn look(&self) -> Result<Arc<StoreStatsSnapshot>, StoreError> {
        self.inner.look().await
    }

    /// Like [`look`](Self::look), with the waiting jobs of each lane.
    pub async fn snapshot_with_lanes(&self) -> Result<Arc<StoreStatsWithLanes>, StoreError> {
        self.inner.snapshot_with_lanes().await
    }

    /// Invalidates the cached snapshot.
    pub async fn forget(&self) {
        self.inner.forget().await;
    }

    /// The run counts of the last hour, or the error of the last reading.
    pub async fn last_hour(&self) -> Result<Arc<LastHourCounts>, StoreError> {
        let hour = self.inner.last_hour().await?;
        let mut last_hour = self.last_hour.lock().await;
        if let Some((reading, converted)) = &*last_hour
            && Arc::ptr_eq(reading, &hour)
        {
            return Ok(Arc::clone(converted));
        }

        let counts = hour.counts.iter().map(KindMinuteCounts::from_inner);
        let converted = Arc::new(LastHourCounts {
            minute: hour.minute,
            counts: counts.collect(),
        });
        *last_hour = Some((hour, Arc::clone(&converted)));
        Ok(converted)
    }
}
