//! Keeps each shard near its memory limit, although it must take the jobs that other shards have
//! accepted.
//!
//! A full shard still takes jobs from outboxes, because stored jobs must run. It is then noted as
//! overfull in the map, and every enqueue needs room there too, as it would without shards. Any job
//! may lead to another one for that shard.

use hourhand_store::{CountJobs, StoreError};

use super::ClusterStore;

/// A shard counts as overfull for at least this long. Each change of the map costs all callers a
/// retry.
const OVERFULL_MS_MIN: u64 = 2_000;

impl ClusterStore {
    /// Fails if the shard accepts no new jobs.
    pub(super) async fn check_room(&self, shard: usize) -> Result<(), StoreError> {
        self.shard(shard).takes_jobs().await
    }

    pub(super) async fn is_full(&self, shard: usize) -> Result<bool, StoreError> {
        match self.check_room(shard).await {
            Ok(()) => Ok(false),
            Err(StoreError::Full(_)) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Marks a full shard as overfull in the map. Call it with each delivery to a shard. After a
    /// failure, the next delivery tries again.
    pub(super) async fn mark_if_overfull(&self, shard: usize) {
        let is_marked = self.cached_map().overfull.contains_key(&shard);
        if is_marked || self.is_full(shard).await != Ok(true) {
            return;
        }

        if self.add_fact(format!("overfull {shard}")).await.is_ok() {
            tracing::warn!(
                shard,
                "a full shard had to take jobs: all shards refuse new jobs until it has room"
            );
            self.sync_map_with_all().await.ok();
        }
    }

    /// Notes in the background which overfull shards have room again. `now_ms` is the clock of
    /// shard 0, as in the versions of facts. After a failure, the next heartbeat tries again.
    pub(super) fn recheck_overfull_shards(&self, now_ms: u64) {
        for (&shard, &since_ms) in &self.cached_map().overfull {
            if now_ms < since_ms + OVERFULL_MS_MIN {
                continue;
            }

            let store = self.clone();
            tokio::spawn(async move {
                store.check_room(shard).await?;
                store.add_fact(format!("room {shard}")).await
            });
        }
    }
}
