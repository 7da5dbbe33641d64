//! Forwards to shard 0 the operations on data that exists once per namespace, and the export and
//! import of a namespace with one shard.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::effects::{StateBucketSummary, StateEffects, StateEntry, StateSnapshot};
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_store::maintain::copy::{
    CopyBookkeepingStore, CopySourceInfo, ExportedJob, ImportWrite,
};
use hourhand_store::operate::keys::KeyBacklogPage;
use hourhand_store::{
    ApiTokenStore, BatchQuery, BatchSnapshot, BatchStore, CanaryStore, ConcurrencyKeyRef,
    ConcurrencyKeyStatus, DeleteBatchOutcome, ExportJobs, ExportedItem, HandlerStateStore,
    ImportJobs, InspectJobKeys, JobRef, KindMinuteCounts, MinuteCountStore, Page, ScheduleChange,
    ScheduleChangeOutcome, ScheduleStore, SessionId, Store, StoreError, StoredApiToken,
    StoredCanaries, StoredSchedule,
};

use super::ClusterStore;
use crate::RedisStore;

impl ClusterStore {
    /// The shards that have had jobs, as the sources of a copy. Their outboxes are emptied first.
    ///
    /// # Errors
    /// When a shard is unavailable or refuses.
    pub async fn parts(&self) -> Result<Vec<Arc<dyn Store>>, StoreError> {
        self.relay_all_outboxes().await?;

        let mut stores: Vec<Arc<dyn Store>> = Vec::new();
        for shard in self.cached_map().used_shards() {
            stores.push(Arc::new(RedisStore {
                home_shard: Some(Arc::new(self.home_shard().clone())),
                ..self.shard(shard).clone()
            }));
        }
        Ok(stores)
    }

    /// Returns shard 0, or an error if other shards have had jobs.
    async fn only_shard(&self) -> Result<&RedisStore, StoreError> {
        if self.read_map().await?.uses_only_home() {
            return Ok(self.home_shard());
        }
        Err(StoreError::refused(format!(
            "{} has had jobs in several shards: copy into another store, and set its shards afterwards",
            self.describe()
        )))
    }
}

/// Implements the methods of a trait by forwarding them to another store.
macro_rules! forward {
    (
        $name:ident for $this:ident => $store:expr;
        $(fn $method:ident($($arg:ident: $type:ty),*) -> $answer:ty;)*
        $({ $($more:tt)* })?
    ) => {
        #[async_trait]
        impl $name for ClusterStore {
            $(async fn $method(&self, $($arg: $type),*) -> Result<$answer, StoreError> {
                let $this = self;
                $store.$method($($arg),*).await
            })*
            $($($more)*)?
        }
    };
}

forward! {
    HandlerStateStore for store => store.home_shard();
    fn read_state(bucket: &Name, keys: &[String]) -> StateSnapshot;
    fn buckets(cursor: Option<String>) -> Page<StateBucketSummary>;
    fn state_page(bucket: &Name, cursor: Option<String>) -> Page<StateEntry>;
    fn set_state(bucket: &Name, key: &str, value: &[u8]) -> u64;
    fn change_state(effects: &StateEffects) -> bool;
    fn delete_state(bucket: &Name, key: &str) -> bool;
    fn empty_bucket(bucket: &Name) -> (u64, bool);
    {
        fn expect_state(&self, kind: &Name) {
            self.0.kinds_with_state.lock().insert(kind.clone());
        }
    }
}

forward! {
    ApiTokenStore for store => store.home_shard();
    fn tokens() -> Vec<StoredApiToken>;
    fn add_token(token: &StoredApiToken) -> bool;
    fn revoke_token(name: &Name) -> bool;
}

forward! {
    ScheduleStore for store => store.home_shard();
    fn schedules(cursor: Option<String>) -> Page<StoredSchedule>;
    fn schedules_named(names: &[Name]) -> Vec<StoredSchedule>;
    fn schedules_due() -> Vec<StoredSchedule>;
    fn change_schedules(changes: &[ScheduleChange]) -> Vec<ScheduleChangeOutcome>;
}

forward! {
    BatchStore for store => store.home_shard();
    fn batches(query: &BatchQuery) -> Page<BatchSnapshot>;
    fn batch(name: &str) -> Option<BatchSnapshot>;
    fn delete_batch(name: &str) -> DeleteBatchOutcome;
}

forward! {
    InspectJobKeys for store => store.home_shard();
    fn keys(names: &[ConcurrencyKeyRef]) -> Vec<ConcurrencyKeyStatus>;
    fn key_jobs(name: &ConcurrencyKeyRef, limit: usize) -> Vec<JobView>;
    fn held_step(queue: Option<&Name>, cursor: &str) -> Page<ConcurrencyKeyRef>;
    fn backlog_step(queue: Option<&Name>, cursor: &str, samples: Option<usize>) -> KeyBacklogPage;
}

forward! {
    CanaryStore for store => store.home_shard();
    fn canaries() -> StoredCanaries;
    fn change_canaries(version: u64, record: &str) -> Option<u64>;
}

forward! {
    MinuteCountStore for store => store.home_shard();
    fn add_minute_counts(session: &SessionId, number: u64, minutes: &[KindMinuteCounts]) -> ();
    fn minute_counts_since(minute: u64) -> Vec<KindMinuteCounts>;
}

forward! {
    CopyBookkeepingStore for store => store.home_shard();
    fn copy_note(series: &str, topic: &str) -> Option<String>;
    fn set_copy_note(series: &str, topic: &str, text: Option<&str>) -> ();
}

forward! {
    ExportJobs for store => store.only_shard().await?;
    fn export_source() -> CopySourceInfo;
    fn export(cursor: Option<String>) -> Page<ExportedItem>;
    fn export_jobs(jobs: &[JobRef]) -> Vec<Option<ExportedJob>>;
}

forward! {
    ImportJobs for store => store.only_shard().await?;
    fn reserve_numbers(count: u64) -> u64;
    fn put(items: &[ImportWrite]) -> Vec<bool>;
    {
    }
}
