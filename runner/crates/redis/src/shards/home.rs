//! Forwards to shard 0 the operations on data that exists once per namespace, and the export and
//! import of a namespace with one shard.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::effects::{BucketSeen, StateEffects, StateEntry, StateFound};
use hourhand_core::job::JobView;
use hourhand_core::names::Name;
use hourhand_store::maintain::copy::{self, CopyNotes, ExportedJob, Origin, Put};
use hourhand_store::operate::keys::BacklogStep;
use hourhand_store::{
    ApiTokens, BatchDeleted, BatchQuery, BatchSeen, Batches, Canaries, ExportJobs, Exported,
    HandlerState, ImportJobs, Imported, JobKeys, JobRef, KeyRef, KeySeen, KindMinute, MinuteCounts,
    Page, ScheduleChange, ScheduleChanged, Schedules, SessionId, Source, Store, StoreError,
    StoredCanaries, StoredSchedule, StoredToken,
};

use super::ClusterStore;
use crate::RedisStore;

impl ClusterStore {
    /// The shards that have had jobs, as the sources of a copy. Their outboxes are emptied first.
    ///
    /// # Errors
    /// When a shard is unavailable or refuses.
    pub async fn parts(&self) -> Result<Vec<Arc<dyn Store>>, StoreError> {
        self.relay_all().await?;

        let mut stores: Vec<Arc<dyn Store>> = Vec::new();
        for shard in self.map().used() {
            stores.push(Arc::new(self.shard(shard).clone()));
        }
        Ok(stores)
    }

    /// Returns shard 0, or an error if other shards have had jobs.
    async fn only_shard(&self) -> Result<&RedisStore, StoreError> {
        if self.read_map().await?.is_single() {
            return Ok(self.home());
        }
        Err(StoreError::Refused(format!(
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
    HandlerState for store => store.home();
    fn read_state(bucket: &Name, keys: &[String]) -> StateFound;
    fn buckets(cursor: Option<String>) -> Page<BucketSeen>;
    fn state_page(bucket: &Name, cursor: Option<String>) -> Page<StateEntry>;
    fn set_state(bucket: &Name, key: &str, value: &[u8]) -> u64;
    fn change_state(effects: &StateEffects) -> bool;
    fn delete_state(bucket: &Name, key: &str) -> bool;
    fn empty_bucket(bucket: &Name) -> (u64, bool);
    {
        fn expect_state(&self, kind: &Name) {
            self.0.with_state.lock().insert(kind.clone());
        }
    }
}

forward! {
    ApiTokens for store => store.home();
    fn tokens() -> Vec<StoredToken>;
    fn add_token(token: &StoredToken) -> bool;
    fn revoke_token(name: &Name) -> bool;
}

forward! {
    Schedules for store => store.home();
    fn schedules(cursor: Option<String>) -> Page<StoredSchedule>;
    fn schedules_named(names: &[Name]) -> Vec<StoredSchedule>;
    fn schedules_due() -> Vec<StoredSchedule>;
    fn change_schedules(changes: &[ScheduleChange]) -> Vec<ScheduleChanged>;
}

forward! {
    Batches for store => store.home();
    fn batches(query: &BatchQuery) -> Page<BatchSeen>;
    fn batch(name: &str) -> Option<BatchSeen>;
    fn delete_batch(name: &str) -> BatchDeleted;
}

forward! {
    JobKeys for store => store.home();
    fn keys(names: &[KeyRef]) -> Vec<KeySeen>;
    fn key_jobs(name: &KeyRef, limit: usize) -> Vec<JobView>;
    fn held_step(queue: Option<&Name>, cursor: &str) -> Page<KeyRef>;
    fn backlog_step(queue: Option<&Name>, cursor: &str, samples: Option<usize>) -> BacklogStep;
}

forward! {
    Canaries for store => store.home();
    fn canaries() -> StoredCanaries;
    fn change_canaries(version: u64, record: &str) -> Option<u64>;
}

forward! {
    MinuteCounts for store => store.home();
    fn count_runs(session: &SessionId, number: u64, minutes: &[KindMinute]) -> ();
    fn runs_since(minute: u64) -> Vec<KindMinute>;
}

forward! {
    CopyNotes for store => store.only_shard().await?;
    fn copy_note(line: &str, what: &str) -> Option<String>;
    fn set_copy_note(line: &str, what: &str, text: Option<&str>) -> ();
}

forward! {
    ExportJobs for store => store.only_shard().await?;
    fn export_source() -> Origin;
    fn export(cursor: Option<String>) -> Page<Exported>;
    fn export_jobs(jobs: &[JobRef]) -> Vec<Option<ExportedJob>>;
}

forward! {
    ImportJobs for store => store.only_shard().await?;
    fn reserve_numbers(count: u64) -> u64;
    fn put(items: &[Put]) -> Vec<bool>;
    {
        async fn import(
            &self,
            source: &Source,
            items: &[Exported],
        ) -> Result<Vec<Imported>, StoreError> {
            copy::import(self, source, items).await
        }
    }
}
