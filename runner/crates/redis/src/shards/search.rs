//! Searches all possible shards for the map, because shard 0 may have lost it with its data.
//!
//! Without a map, a namespace looks like a new one, and its ids look free. So a program searches
//! when shard 0 has no version of the map. If it reads every slot, finds none and is about to
//! write, it stores the version 0, which saves later programs the search. A runner searches at its
//! start in any case: shard 0 may have gone back to an older map.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use hourhand_store::{StoreError, StoreErrorCause};

use super::map::ShardMap;
use super::{ClusterStore, ClusterStoreState, HOME_SHARD, SHARDS_MAX};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::connection::cluster_address::is_cluster;
use crate::format::keys::{RedisKeyNames, ServerMode};
use crate::format::reply::into_number;

/// The first and the longest pause before unavailable slots are asked again. Each pause is twice
/// the one before.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(3);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// What a search does if no shard has a map.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnMissingShardMap {
    StoreVersion,
    WriteNothing,
}

impl ClusterStore {
    /// Searches, unless this program has done so. While a slot is unavailable, it goes on in the
    /// background: that slot may have no keys of this namespace, and must not stop the program.
    pub(super) async fn search_map_once(
        &self,
        on_missing: OnMissingShardMap,
    ) -> Result<(), StoreError> {
        let mut has_searched = self.0.has_searched.lock().await;
        if *has_searched {
            return Ok(());
        }

        self.search_map_with_retries(on_missing, &mut has_searched)
            .await
    }

    /// Searches if shard 0 has no version of the map, which lua/includes/guard.lua wants before the
    /// first job.
    pub(super) async fn search_map_before_writing(&self) -> Result<(), StoreError> {
        let mut has_searched = self.0.has_searched.lock().await;
        if self.sync_map_with(HOME_SHARD).await?.has_version {
            return Ok(());
        }

        let has_fallback_version = self.cached_map().version == 0 && self.version_without_map() > 0;
        if has_fallback_version {
            return Ok(());
        }

        self.search_map_with_retries(OnMissingShardMap::StoreVersion, &mut has_searched)
            .await
    }

    /// The version for the guard while this program has no map. After a search that could store no
    /// version, it is one that passes in a shard without a version, and is older than every map.
    pub(super) fn version_without_map(&self) -> u64 {
        self.0.was_search_incomplete.load(Relaxed).into()
    }

    /// Searches. The first search also starts a task that retries the unavailable shards.
    async fn search_map_with_retries(
        &self,
        on_missing: OnMissingShardMap,
        has_searched: &mut bool,
    ) -> Result<(), StoreError> {
        let unavailable = self.search_map(on_missing).await?;

        if !*has_searched {
            *has_searched = true;
            tokio::spawn(retry_unavailable_shards(
                Arc::downgrade(&self.0),
                unavailable,
            ));
        }
        Ok(())
    }

    /// Merges the maps of all shards. If shard 0 has lost a part of the map, restores that part and
    /// the paused queues. Returns the shards that are unavailable.
    pub(super) async fn search_map(
        &self,
        on_missing: OnMissingShardMap,
    ) -> Result<Vec<usize>, StoreError> {
        self.search_map_in(&Vec::from_iter(1..SHARDS_MAX), on_missing)
            .await
    }

    /// Like [`Self::search_map`], for only these shards.
    async fn search_map_in(
        &self,
        shards: &[usize],
        on_missing: OnMissingShardMap,
    ) -> Result<Vec<usize>, StoreError> {
        let ClusterStoreState { url, options, .. } = &*self.0;
        let home = self.home_shard();
        let read_copy = |shard| async move {
            // A store of its own closes its connections afterwards. Most of these shards will never
            // be used.
            let store = RedisStore::open(
                url,
                &home.namespace,
                options,
                Arc::clone(&home.scripts),
                Some(shard),
            )?;
            store
                .update_shard_map(&ShardMap::default(), &[], OnMissingShardMap::WriteNothing)
                .await
        };

        let mut copies = join_all(shards.iter().copied().take(1).map(read_copy)).await;
        // A user who is limited to shard 0 searches in every command, so one refusal must be
        // enough.
        let is_denied =
            matches!(&*copies, [Err(error)] if error.is_caused_by(StoreErrorCause::Permission));
        if !is_denied {
            copies.extend(join_all(shards.iter().copied().skip(1).map(read_copy)).await);
        }
        let has_read_all = copies.iter().all(Result::is_ok);

        let mut merged = ShardMap::from_facts(self.cached_map().facts.clone());
        for copy in copies.iter().flatten() {
            if let Some(facts) = &copy.facts {
                merged = merged.merged_with(facts);
            }
        }

        let on_missing = if merged.version == 0 && has_read_all {
            on_missing
        } else {
            OnMissingShardMap::WriteNothing
        };
        let home_facts = home.update_shard_map(&merged, &[], on_missing).await?.facts;
        self.merge_facts(&merged.facts);
        if let Some(home_facts) = home_facts {
            self.merge_facts(&home_facts);

            let has_home_lost_facts = merged
                .facts
                .keys()
                .any(|fact| !home_facts.contains_key(fact));
            if has_home_lost_facts {
                self.restore_home_shard().await?;
            }
        }

        let is_incomplete = merged.version == 0 && !has_read_all;
        self.0.was_search_incomplete.store(is_incomplete, Relaxed);

        let mut unavailable = Vec::new();
        for (&shard, copy) in shards.iter().zip(copies) {
            if copy.is_err_and(|error| error.is_passing()) {
                unavailable.push(shard);
            }
        }
        Ok(unavailable)
    }

    /// Writes the paused queues and the map back to shard 0, which has lost data.
    async fn restore_home_shard(&self) -> Result<(), StoreError> {
        self.restore_pauses(HOME_SHARD).await?;
        self.copy_pauses(self.cached_map().max_shard_count())
            .await?;
        self.sync_map_with(HOME_SHARD).await?;

        self.0.has_restored_map.store(true, Relaxed);
        tracing::warn!("shard 0 had lost data: the shard counts were restored from other shards");
        Ok(())
    }
}

/// Searches these shards for the map, with backoff, until all have answered or the store is
/// dropped.
async fn retry_unavailable_shards(state: Weak<ClusterStoreState>, mut unavailable: Vec<usize>) {
    let mut delay = RETRY_DELAY_MIN;

    while !unavailable.is_empty() {
        tokio::time::sleep(delay).await;
        delay = RETRY_DELAY_MAX.min(2 * delay);

        let Some(store) = state.upgrade().map(ClusterStore) else {
            return;
        };
        unavailable = store
            .search_map_in(&unavailable, OnMissingShardMap::WriteNothing)
            .await
            .unwrap_or(unavailable);
    }
}

impl RedisStore {
    /// Fails if this is a single server without jobs in shard 0, but with the data of another
    /// shard: the backup of one node of a cluster. That server would look like a store without
    /// jobs.
    pub(crate) async fn reject_partial_cluster_backup(&self) -> Result<(), StoreError> {
        let query_number = async |cmd: redis::Cmd| {
            into_number::<u64>(
                self.connection
                    .run_command(&cmd, ResendPolicy::Once)
                    .await?,
            )
        };
        let label = self.connection.label();
        if is_cluster(label) || query_number(redis::Cmd::hlen(self.keys.global("jobs"))).await? > 0
        {
            return Ok(());
        }

        for shard in 1..SHARDS_MAX {
            let keys = RedisKeyNames::new(&self.namespace, ServerMode::Standalone, Some(shard));
            match query_number(redis::Cmd::hexists(keys.global("meta"), "shards")).await {
                // A user may have access to shard 0 alone.
                Ok(0) | Err(StoreError::Refused { .. }) => {}
                Ok(_) => {
                    return Err(StoreError::refused(format!(
                        "{label} holds shard {shard} of a namespace, but not shard 0: expected all shards. Open the backups of \
                         all its nodes as a cluster, and use the URL of that (redis+cluster://)"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
