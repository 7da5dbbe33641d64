//! Reads and changes the shard map in the store: the Rust side of lua/shards/shard_map.lua.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_core::names::Name;
use hourhand_store::{QueueCounts, StoreError};
use serde::Serialize;

use super::map::{Facts, Map};
use super::search::IfNone;
use super::{ClusterStore, HOME, SHARDS_MAX, each};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::connection::slot::TAGS;
use crate::format::layout::WITH_SHARDS;
use crate::format::reply::Items;

/// Most distinct bucket settings in the map. Every program keeps all of them in memory.
const SETTINGS_MAX: usize = 1_000;

/// How the jobs of a namespace are spread over shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Sharding {
    /// The number of shards that get new jobs.
    pub shards: usize,
    /// The queues with more than one bucket.
    pub buckets: BTreeMap<Name, usize>,
    /// The shards that get new jobs, and those that have had jobs before.
    pub items: Vec<ShardSeen>,
}

/// One shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ShardSeen {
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

        self.search(IfNone::StoreVersion).await?;
        // Check that each shard can be used before changing anything.
        each(0..shards, |shard| self.exchange(shard, &[])).await?;

        let map = self.read_map().await?;
        self.copy_pauses(shards).await?;
        if map.shards() != shards {
            self.add_fact(format!("shards {shards}")).await?;
            // A queue that was paused meanwhile is not paused in the new shards yet.
            self.copy_pauses(shards).await?;
        }

        self.spread_map().await.map(drop)
    }

    /// Spreads the new jobs of a queue over this many shards. Safe to repeat.
    ///
    /// # Errors
    /// When the namespace has fewer shards, or one is unavailable or refuses.
    pub async fn set_buckets(&self, queue: &Name, buckets: usize) -> Result<(), StoreError> {
        let map = self.read_map().await?;
        if !(1..=map.shards()).contains(&buckets) {
            return Err(StoreError::Invalid(format!(
                "{buckets} buckets: expected at least 1, and at most the number of shards, which is {} (`hourhand shards set`)",
                map.shards()
            )));
        }

        let fact = format!("buckets {buckets} {queue}");
        let settings = map
            .facts
            .keys()
            .filter(|known| known.starts_with("buckets ") && **known != fact);
        if buckets > 1 && settings.count() >= SETTINGS_MAX {
            return Err(StoreError::Invalid(format!(
                "this namespace has had {SETTINGS_MAX} different settings of buckets, which is the limit: use one of them"
            )));
        }

        if map.buckets_of(queue) != buckets {
            self.add_fact(fact).await?;
        }
        self.spread_map().await.map(drop)
    }

    /// How the namespace is spread now.
    ///
    /// # Errors
    /// When a shard is unavailable or refuses.
    pub async fn sharding(&self) -> Result<Sharding, StoreError> {
        let map = self.read_map().await?;
        let shown: BTreeSet<usize> = (0..map.shards()).chain(map.used()).collect();
        let items = each(shown, |shard| self.look_at(shard)).await?;

        Ok(Sharding {
            shards: map.shards(),
            buckets: map.buckets(),
            items,
        })
    }

    async fn look_at(&self, shard: usize) -> Result<ShardSeen, StoreError> {
        let store = self.shard(shard);
        let queues = store.counts().await?.queues;
        let sum = |field: fn(&QueueCounts) -> u64| queues.iter().map(field).sum();
        let (_tag, slot) = TAGS[shard];

        Ok(ShardSeen {
            shard,
            slot,
            node: store.connection.server().await?.info.addr().to_string(),
            waiting: sum(|queue| queue.scheduled + queue.ready + queue.blocked),
            running: sum(|queue| queue.running),
            outbox: self.exchange(shard, &[]).await?.outbox,
            enqueued_total: sum(|queue| queue.enqueued_total),
        })
    }

    /// The current map.
    pub(super) async fn read_map(&self) -> Result<Arc<Map>, StoreError> {
        self.share_map_at_home().await?;
        Ok(self.map())
    }

    async fn share_map_at_home(&self) -> Result<MapCopy, StoreError> {
        let copy = self.share_map(HOME).await?;
        if !copy.has_version {
            self.search_once(IfNone::WriteNothing).await?;
        }
        Ok(copy)
    }

    /// Sends the current map to all shards that have had jobs. Returns the shards whose outboxes
    /// have entries.
    pub(super) async fn spread_map(&self) -> Result<Vec<usize>, StoreError> {
        let home_copy = self.share_map_at_home().await?;
        let others = self.map().others();
        let copies = each(others.clone(), |shard| self.share_map(shard)).await?;

        let all = others.into_iter().zip(copies).chain([(HOME, home_copy)]);
        Ok(all
            .filter(|(_, copy)| copy.outbox > 0)
            .map(|(shard, _)| shard)
            .collect())
    }

    /// Makes sure that a shard refuses callers whose maps are older than this one.
    pub(super) async fn fence(&self, shard: usize, map: &Map) -> Result<(), StoreError> {
        if self.0.shards[shard].has_map.load(Relaxed) < map.version {
            self.share_map(shard).await?;
        }
        Ok(())
    }

    /// Merges this program's map with a shard's copy, in both directions.
    pub(super) async fn share_map(&self, shard: usize) -> Result<MapCopy, StoreError> {
        let mut version = self.map().version;
        let mut copy = self.exchange(shard, &[]).await?;

        if let Some(shard_facts) = &copy.facts {
            let map = self.map();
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
                copy = self.exchange(shard, &missing).await?;
            }
            version = map.version;
        }

        self.0.shards[shard].has_map.fetch_max(version, Relaxed);
        Ok(copy)
    }

    /// Adds a fact to the map in shard 0, which assigns its version.
    pub(super) async fn add_fact(&self, fact: String) -> Result<(), StoreError> {
        self.exchange(HOME, &[fact, String::new()]).await.map(drop)
    }

    /// Adds facts to a shard's copy of the map, and merges that copy into this program's map.
    async fn exchange(&self, shard: usize, added: &[String]) -> Result<MapCopy, StoreError> {
        let copy = self
            .shard(shard)
            .map_copy(&self.map(), added, IfNone::WriteNothing)
            .await?;

        if let Some(facts) = &copy.facts {
            self.learn(facts);
        }
        Ok(copy)
    }

    /// Merges facts into this program's map.
    pub(super) fn learn(&self, facts: &Facts) {
        self.0
            .map
            .send_modify(|map| *map = Arc::new(map.with(facts)));
    }
}

/// A shard's answer about its copy of the map.
pub(super) struct MapCopy {
    /// The number of entries in the shard's outbox.
    outbox: u64,
    /// False in a new shard, and in one that has lost its data.
    pub(super) has_version: bool,
    /// `None` if the shard has the same facts as the caller's map.
    pub(super) facts: Option<Facts>,
}

impl RedisStore {
    /// Adds facts to this shard's copy of the map, and compares that with the caller's map. `added`
    /// has alternating facts and versions.
    pub(super) async fn map_copy(
        &self,
        map: &Map,
        added: &[String],
        on_missing: IfNone,
    ) -> Result<MapCopy, StoreError> {
        let keys = [&self.keys.some(&["meta"])[..], &self.keys.of_shards()].concat();
        let numbers = [
            map.version,
            map.facts.len() as u64,
            WITH_SHARDS,
            u64::from(on_missing == IfNone::StoreVersion),
        ];
        let args = [&numbers.map(|number| number.to_string()), added].concat();

        // Use the heartbeat connection: heartbeats wait for this call, so it must not queue behind
        // payloads.
        let reply = self
            .heartbeats
            .script(&self.scripts.shard_map, &keys, &args, Repeat::Once)
            .await;
        self.connection.follow(&self.heartbeats, reply.is_err());

        let mut reply = Items::of(reply?)?;
        let mut copy = MapCopy {
            outbox: reply.number()?,
            has_version: reply.number::<u8>()? > 0,
            facts: None,
        };
        if !reply.is_empty() {
            let mut list = reply.list()?;
            let mut facts = Facts::new();
            while !list.is_empty() {
                let fact = list.text()?;
                let version = list.next_score()?.unwrap_or(0);
                facts.insert(fact, version);
            }
            copy.facts = Some(facts);
        }
        Ok(copy)
    }
}
