//! A namespace in a Redis Cluster: one or more shards, each a [`RedisStore`] in a slot of its own.
//!
//! Shard 0 holds everything that exists once per namespace: state, schedules, tokens, canaries, run
//! counts, and gates with their jobs. The `map` assigns the other jobs to shards, `placing` keeps
//! their ids unique, and the `outbox` carries jobs from one shard to another. A change of the map
//! moves no job: it applies only to new jobs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_store::checks::RECORDS;
use hourhand_store::{Lease, SessionId, Store, StoreError};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::map::ShardMap;
pub use self::map_sync::{ShardStatus, ShardingOverview};
pub(super) use self::placing::ShardWritePreconditions;
use self::search::OnMissingShardMap;
use super::{RedisOptions, RedisStore, RedisUrl, is_cluster, load_scripts};
use crate::connection::slot::SHARD_TAGS;

mod claim;
mod enqueue;
mod home;
mod jobs;
mod map;
mod map_sync;
mod moving;
mod next_due;
mod outbox;
mod outbox_rows;
mod placing;
mod queues;
mod room;
mod search;
mod sessions;
mod settle;
mod upkeep;

/// Most shards of a namespace.
pub const SHARDS_MAX: usize = SHARD_TAGS.len();
/// The shard that every namespace has.
const HOME_SHARD: usize = 0;

/// The jobs of one namespace in a Redis Cluster, with any number of shards. Cheap to clone; all
/// clones share their connections.
#[derive(Clone)]
pub struct ClusterStore(Arc<ClusterStoreState>);

struct ClusterStoreState {
    url: RedisUrl,
    options: RedisOptions,
    /// All possible shards. Each connects at its first use.
    shards: Vec<Shard>,
    /// The newest shard map that this program has seen.
    map: watch::Sender<Arc<ShardMap>>,
    /// Whether this program has searched all shards for the map. Held during a search, so that
    /// callers share it.
    has_searched: tokio::sync::Mutex<bool>,
    /// Whether the last search found no map, but could not read every slot.
    was_search_incomplete: AtomicBool,
    /// Whether a search has restored the map of shard 0, until the doctor reports that.
    has_restored_map: AtomicBool,
    /// Kinds whose jobs may use state.
    kinds_with_state: Mutex<HashSet<Name>>,
    sessions: Mutex<HashMap<SessionId, sessions::SessionShardLossTracker>>,
    /// For each queue that is being purged: the purge mark of each shard other than shard 0.
    purge_marks: Mutex<HashMap<Name, BTreeMap<usize, u64>>>,
    prune_round: Mutex<upkeep::ClusterPruneRound>,
}

struct Shard {
    store: RedisStore,
    /// The shard's copy of the map has at least this version.
    min_map_version: AtomicU64,
    next_due_cache: Mutex<next_due::NextDueTimeCache>,
    /// Held while its outbox is relayed. A second caller would only send the same entries.
    relay_lock: tokio::sync::Mutex<()>,
    /// Whether the last relay of this shard's outbox failed.
    has_relay_failed: AtomicBool,
}

impl ClusterStore {
    /// A store at `redis+cluster://` or
    /// `rediss+cluster://[user:password@]host[:port][,host[:port]…]`. It connects at its first use,
    /// and again after a failure.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] when the URL is invalid. The message never has the password.
    pub fn connect(url: &str, namespace: &Name, options: RedisOptions) -> Result<Self, StoreError> {
        Self::connect_to(&RedisUrl::new(url, || None), namespace, options)
    }

    /// Like `connect`, with logins that can change.
    #[doc(hidden)]
    pub fn connect_to(
        url: &RedisUrl,
        namespace: &Name,
        options: RedisOptions,
    ) -> Result<Self, StoreError> {
        if !is_cluster(&url.text) {
            return Err(StoreError::Invalid(
                "invalid URL of a cluster: expected redis+cluster://host:port".to_owned(),
            ));
        }

        let scripts = Arc::new(load_scripts(&options)?.with_shard_guard());
        let mut shards = Vec::with_capacity(SHARDS_MAX);
        for shard in 0..SHARDS_MAX {
            let scripts = Arc::clone(&scripts);
            shards.push(Shard {
                store: RedisStore::open(url, namespace, &options, scripts, Some(shard))?,
                min_map_version: AtomicU64::new(0),
                next_due_cache: Mutex::default(),
                relay_lock: tokio::sync::Mutex::default(),
                has_relay_failed: AtomicBool::new(false),
            });
        }

        Ok(Self(Arc::new(ClusterStoreState {
            shards,
            url: url.clone(),
            options,
            map: watch::Sender::default(),
            has_searched: tokio::sync::Mutex::default(),
            was_search_incomplete: AtomicBool::new(false),
            has_restored_map: AtomicBool::new(false),
            kinds_with_state: Mutex::default(),
            sessions: Mutex::default(),
            purge_marks: Mutex::default(),
            prune_round: Mutex::default(),
        })))
    }

    fn shard(&self, shard: usize) -> &RedisStore {
        &self.0.shards[shard].store
    }

    /// The cached next due times of a shard's lanes.
    fn next_due_cache(&self, shard: usize) -> &Mutex<next_due::NextDueTimeCache> {
        &self.0.shards[shard].next_due_cache
    }

    fn home_shard(&self) -> &RedisStore {
        self.shard(HOME_SHARD)
    }

    fn cached_map(&self) -> Arc<ShardMap> {
        Arc::clone(&self.0.map.borrow())
    }

    /// Makes a call in each shard that has ever had jobs. The results are in the order of the
    /// shards.
    async fn call_used_shards<'a, T, F>(
        &'a self,
        call: impl Fn(&'a RedisStore) -> F,
    ) -> Result<Vec<T>, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let map = self.read_map().await?;
        run_concurrently(map.used_shards(), |shard| call(self.shard(shard))).await
    }
}

/// Makes calls concurrently. All run to completion, even if one fails.
async fn run_concurrently<I, T, F>(
    items: impl IntoIterator<Item = I>,
    call: impl FnMut(I) -> F,
) -> Result<Vec<T>, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let results = join_all(items.into_iter().map(call)).await;
    results.into_iter().collect()
}

/// Makes one call for the items of each shard. The answers are in the order of the items.
async fn call_per_shard<I, T, F>(
    items: Vec<(usize, I)>,
    call: impl Fn(usize, Vec<I>) -> F,
) -> Result<Vec<T>, StoreError>
where
    F: Future<Output = Result<Vec<T>, StoreError>>,
{
    let shard_of_each_item: Vec<usize> = items.iter().map(|(shard, _)| *shard).collect();
    let groups = group_by_shard(items);
    let shards: Vec<usize> = groups.keys().copied().collect();
    let answers = run_concurrently(groups, |(shard, items)| call(shard, items)).await?;

    let mut answers: BTreeMap<_, _> = shards
        .into_iter()
        .zip(answers.into_iter().map(Vec::into_iter))
        .collect();
    Ok(shard_of_each_item
        .iter()
        .filter_map(|shard| answers.get_mut(shard)?.next())
        .collect())
}

/// Groups items by shard, and keeps their order within each shard.
fn group_by_shard<I>(items: impl IntoIterator<Item = (usize, I)>) -> BTreeMap<usize, Vec<I>> {
    let mut groups: BTreeMap<usize, Vec<I>> = BTreeMap::new();
    for (shard, item) in items {
        groups.entry(shard).or_default().push(item);
    }
    groups
}

/// The record id that callers see: the shard's number, then the record id within the shard.
pub(crate) fn global_record_id(shard: usize, record: u64) -> u64 {
    shard as u64 * RECORDS + record
}

/// Pairs each item with its shard, and strips the shard's number from the record id in its lease.
fn localize_leases<I: Clone>(items: &[I], lease_of: fn(&mut I) -> &mut Lease) -> Vec<(usize, I)> {
    let localize = |mut item| {
        let lease = lease_of(&mut item);
        let shard = (lease.record / RECORDS).min(SHARDS_MAX as u64 - 1);
        lease.record -= shard * RECORDS;
        (shard as usize, item)
    };

    items.iter().cloned().map(localize).collect()
}

#[async_trait]
impl Store for ClusterStore {
    fn describe(&self) -> String {
        self.home_shard().describe()
    }

    fn address(&self) -> String {
        self.home_shard().address()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        self.cached_map()
            .used_shards()
            .into_iter()
            .filter_map(|shard| self.shard(shard).alive_until(silence))
            .max()
    }

    async fn identity(&self) -> Result<String, StoreError> {
        let identity = self.home_shard().identity().await?;
        // A runner begins with this call.
        self.search_map_once(OnMissingShardMap::StoreVersion)
            .await?;
        Ok(identity)
    }
}
