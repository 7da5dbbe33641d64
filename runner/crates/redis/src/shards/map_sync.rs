//! Reads and changes the shard map in the store: the Rust side of lua/shards/shard_map.lua.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_core::names::Name;
use hourhand_store::{CountJobs, QueueCounts, StoreError};
use serde::Serialize;

use super::map::{ShardMap, VersionedShardMapFacts};
use super::search::OnMissingShardMap;
use super::{ClusterStore, HOME_SHARD, SHARDS_MAX, run_concurrently};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::connection::slot::SHARD_TAGS;
use crate::format::reply::ArrayReplyReader;

/// Most distinct bucket settings in the map. Every program keeps all of them in memory.
const BUCKET_SETTINGS_MAX: usize = 1_000;

/// How the jobs of a namespace are spread over shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ShardingOverview {
    /// The number of shards that get new jobs.
    pub shards: usize,
    /// The queues with more than one bucket.
    pub buckets: BTreeMap<Name, usize>,
    /// The shards that get new jobs, and those that have had jobs before.
    pub items: Vec<ShardStatus>,
}

/// One shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ShardStatus {
    /// Its number, from 0.
    pub shard: usize,
    /// Its slot in the cluster.
    pub slot: u16,
    /// Host and port of the primary with this slot.
    pub node: String,
    /// Scheduled, ready and blocked jobs.
    pub waiting: u64,
    /// Jobs that run.
    pub running: u64,
    /// Jobs on their way to another shard.
    pub outbox: u64,
    /// Jobs ever enqueued here.
    pub enqueued_total: u64,
}

impl ClusterStore {
    /// Spreads new jobs over this many shards. Safe to repeat.
    ///
    /// # Errors
    /// When the number is not 1 to [`SHARDS_MAX`], or a shard is unavailable or refuses.
    pub async fn set_shards(&self, shards: usize) -> Result<(), StoreError> {
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(StoreError::Invalid(format!(
                "{shards} shards: expected 1 to {SHARDS_MAX}"
            )));
        }

        self.search_map(OnMissingShardMap::StoreVersion).await?;
        // Check that each shard can be used before changing anything.
        run_concurrently(0..shards, |shard| self.exchange_facts(shard, &[])).await?;

        let map = self.read_map().await?;
        self.copy_pauses(shards).await?;
        if map.shard_count() != shards {
            self.add_fact(format!("shards {shards}")).await?;
            // A queue that was paused meanwhile is not paused in the new shards yet.
            self.copy_pauses(shards).await?;
        }

        self.sync_map_with_all().await.map(drop)
    }

    /// Spreads the new jobs of a queue over this many shards. Safe to repeat.
    ///
    /// # Errors
    /// When the namespace has fewer shards, or one is unavailable or refuses.
    pub async fn set_buckets(&self, queue: &Name, buckets: usize) -> Result<(), StoreError> {
        let map = self.read_map().await?;
        if !(1..=map.shard_count()).contains(&buckets) {
            return Err(StoreError::Invalid(format!(
                "{buckets} buckets: expected at least 1, and at most the number of shards, which is {} (`hourhand shards set`)",
                map.shard_count()
            )));
        }

        let fact = format!("buckets {buckets} {queue}");
        let settings = map
            .facts
            .keys()
            .filter(|known| known.starts_with("buckets ") && **known != fact);
        if buckets > 1 && settings.count() >= BUCKET_SETTINGS_MAX {
            return Err(StoreError::Invalid(format!(
                "this namespace has had {BUCKET_SETTINGS_MAX} different settings of buckets, which is the limit: use one of them"
            )));
        }

        if map.bucket_count(queue) != buckets {
            self.add_fact(fact).await?;
        }
        self.sync_map_with_all().await.map(drop)
    }

    /// How the namespace is spread now.
    ///
    /// # Errors
    /// When a shard is unavailable or refuses.
    pub async fn sharding(&self) -> Result<ShardingOverview, StoreError> {
        let map = self.read_map().await?;
        let shown: BTreeSet<usize> = (0..map.shard_count()).chain(map.used_shards()).collect();
        let items = run_concurrently(shown, |shard| self.shard_status(shard)).await?;

        Ok(ShardingOverview {
            shards: map.shard_count(),
            buckets: map.bucket_counts(),
            items,
        })
    }

    async fn shard_status(&self, shard: usize) -> Result<ShardStatus, StoreError> {
        let store = self.shard(shard);
        let queues = store.counts().await?.queues;
        let sum = |field: fn(&QueueCounts) -> u64| queues.iter().map(field).sum();
        let (_tag, slot) = SHARD_TAGS[shard];

        Ok(ShardStatus {
            shard,
            slot,
            node: store
                .connection
                .current_endpoint()
                .await?
                .info
                .addr()
                .to_string(),
            waiting: sum(|queue| queue.scheduled + queue.ready + queue.blocked),
            running: sum(|queue| queue.running),
            outbox: self.exchange_facts(shard, &[]).await?.outbox_len,
            enqueued_total: sum(|queue| queue.enqueued_total),
        })
    }

    /// The current map.
    pub(super) async fn read_map(&self) -> Result<Arc<ShardMap>, StoreError> {
        self.sync_map_with_home().await?;
        Ok(self.cached_map())
    }

    async fn sync_map_with_home(&self) -> Result<ShardMapReply, StoreError> {
        let copy = self.sync_map_with(HOME_SHARD).await?;
        if !copy.has_version {
            self.search_map_once(OnMissingShardMap::WriteNothing)
                .await?;
        }
        Ok(copy)
    }

    /// Sends the current map to all shards that have had jobs. Returns the shards whose outboxes
    /// have entries.
    pub(super) async fn sync_map_with_all(&self) -> Result<Vec<usize>, StoreError> {
        let home_copy = self.sync_map_with_home().await?;
        let others = self.cached_map().other_used_shards();
        let copies = run_concurrently(others.clone(), |shard| self.sync_map_with(shard)).await?;

        let all = others
            .into_iter()
            .zip(copies)
            .chain([(HOME_SHARD, home_copy)]);
        Ok(all
            .filter(|(_, copy)| copy.outbox_len > 0)
            .map(|(shard, _)| shard)
            .collect())
    }

    /// Makes sure that a shard refuses callers whose maps are older than this one.
    pub(super) async fn fence_older_maps(
        &self,
        shard: usize,
        map: &ShardMap,
    ) -> Result<(), StoreError> {
        if self.0.shards[shard].min_map_version.load(Relaxed) < map.version {
            self.sync_map_with(shard).await?;
        }
        Ok(())
    }

    /// Merges this program's map with a shard's copy, in both directions.
    pub(super) async fn sync_map_with(&self, shard: usize) -> Result<ShardMapReply, StoreError> {
        let mut version = self.cached_map().version;
        let mut copy = self.exchange_facts(shard, &[]).await?;

        if let Some(shard_facts) = &copy.facts {
            let map = self.cached_map();
            let mut missing = Vec::new();
            for (fact, fact_version) in &map.facts {
                if shard_facts
                    .get(fact)
                    .is_none_or(|stored| stored < fact_version)
                {
                    missing.extend([fact.clone(), fact_version.to_string()]);
                }
            }

            if !missing.is_empty() {
                copy = self.exchange_facts(shard, &missing).await?;
            }
            version = map.version;
        }

        self.0.shards[shard]
            .min_map_version
            .fetch_max(version, Relaxed);
        Ok(copy)
    }

    /// Adds a fact to the map in shard 0, which assigns its version.
    pub(super) async fn add_fact(&self, fact: String) -> Result<(), StoreError> {
        self.exchange_facts(HOME_SHARD, &[fact, String::new()])
            .await
            .map(drop)
    }

    /// Adds facts to a shard's copy of the map, and merges that copy into this program's map.
    async fn exchange_facts(
        &self,
        shard: usize,
        added: &[String],
    ) -> Result<ShardMapReply, StoreError> {
        let copy = self
            .shard(shard)
            .update_shard_map(&self.cached_map(), added, OnMissingShardMap::WriteNothing)
            .await?;

        if let Some(facts) = &copy.facts {
            self.merge_facts(facts);
        }
        Ok(copy)
    }

    /// Merges facts into this program's map.
    pub(super) fn merge_facts(&self, facts: &VersionedShardMapFacts) {
        self.0
            .map
            .send_modify(|map| *map = Arc::new(map.merged_with(facts)));
    }
}

/// A shard's answer about its copy of the map.
pub(super) struct ShardMapReply {
    /// The number of entries in the shard's outbox.
    outbox_len: u64,
    /// False in a new shard, and in one that has lost its data.
    pub(super) has_version: bool,
    /// `None` if the shard has the same facts as the caller's map.
    pub(super) facts: Option<VersionedShardMapFacts>,
}

impl RedisStore {
    /// Adds facts to this shard's copy of the map, and compares that with the caller's map. `added`
    /// has alternating facts and versions.
    pub(super) async fn update_shard_map(
        &self,
        map: &ShardMap,
        added: &[String],
        on_missing: OnMissingShardMap,
    ) -> Result<ShardMapReply, StoreError> {
        let keys = [
            &[self.keys.global("meta").to_owned()][..],
            &self.keys.sharding_keys(),
        ]
        .concat();
        let numbers = [
            map.version,
            map.facts.len() as u64,
            u64::from(on_missing == OnMissingShardMap::StoreVersion),
        ];
        let args = [&numbers.map(|number| number.to_string()), added].concat();

        // Use the heartbeat connection: heartbeats wait for this call, so it must not queue behind
        // payloads.
        let reply = self
            .heartbeat_connection
            .run_script(&self.scripts.shard_map, &keys, &args, ResendPolicy::Once)
            .await;
        self.connection
            .disconnect_along_with(&self.heartbeat_connection, reply.is_err());

        let mut reply = ArrayReplyReader::new(reply?)?;
        let mut copy = ShardMapReply {
            outbox_len: reply.next_number()?,
            has_version: reply.next_number::<u8>()? > 0,
            facts: None,
        };
        if !reply.is_empty() {
            let mut list = reply.next_list()?;
            let mut facts = VersionedShardMapFacts::new();
            while !list.is_empty() {
                let fact = list.next_text()?;
                let version = list.next_score()?.unwrap_or(0);
                facts.insert(fact, version);
            }
            copy.facts = Some(facts);
        }
        Ok(copy)
    }
}
