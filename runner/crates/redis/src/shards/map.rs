//! The shard map of a namespace: which shard a new job goes to, and which shards may hold an older
//! one. Does no IO.
//!
//! The map is a set of facts, each with the version at which it was last set: `shards 4`,
//! `buckets 2 orders`, `used 3`, `overfull 0`, `room 0`. Each shard stores a copy. No fact is ever
//! removed, so any two copies can be merged. Of two values for one setting, the newer one applies.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::{JobId, Name};

use super::{HOME_SHARD, SHARDS_MAX};

/// Facts with their versions.
pub(super) type VersionedShardMapFacts = BTreeMap<String, u64>;

#[derive(Debug, Default)]
pub(super) struct ShardMap {
    pub(super) facts: VersionedShardMapFacts,
    /// The version of the newest fact; 0 for an empty map.
    pub(super) version: u64,
    shards: ShardCountHistory,
    buckets: BTreeMap<Name, ShardCountHistory>,
    /// The shards other than shard 0 that have ever had jobs.
    used: BTreeSet<usize>,
    /// The shards in which every enqueue needs room (room.rs), each with the version of that
    /// fact.
    pub(super) overfull: BTreeMap<usize, u64>,
}

/// All numbers of shards that a namespace or a queue (as buckets) was ever spread over, the current
/// one last. The default is 1.
#[derive(Debug, Default)]
struct ShardCountHistory(Vec<usize>);

impl ShardCountHistory {
    fn current(&self) -> usize {
        self.0.last().copied().unwrap_or(1)
    }

    fn all_values(&self) -> impl Iterator<Item = usize> {
        self.0.iter().copied().chain([1])
    }
}

impl ShardMap {
    /// Builds the map from its facts. Invalid facts are ignored.
    pub(super) fn from_facts(facts: VersionedShardMapFacts) -> Self {
        let mut oldest_first: Vec<(u64, &str)> = facts
            .iter()
            .map(|(fact, version)| (*version, &**fact))
            .collect();
        oldest_first.sort_unstable();

        let mut map = Self::default();
        for (version, fact) in oldest_first {
            map.version = version;
            map.apply_fact(fact, version);
        }
        Self { facts, ..map }
    }

    fn apply_fact(&mut self, fact: &str, version: u64) {
        let mut words = fact.split(' ');
        let name = words.next().unwrap_or_default();
        let Some(Ok(number)) = words.next().map(str::parse::<usize>) else {
            return;
        };
        let queue = words.next().map(Name::new);

        match (name, number, queue) {
            ("shards", count @ 1..=SHARDS_MAX, None) => self.shards.0.push(count),
            ("buckets", count @ 1..=SHARDS_MAX, Some(Ok(queue))) => {
                self.buckets.entry(queue).or_default().0.push(count);
            }
            ("used", shard @ 1..SHARDS_MAX, None) => {
                self.used.insert(shard);
            }
            ("overfull", shard @ 0..SHARDS_MAX, None) => {
                self.overfull.insert(shard, version);
            }
            ("room", shard, None) => {
                self.overfull.remove(&shard);
            }
            _ => {}
        }
    }

    /// Merges this map with the facts of another copy.
    pub(super) fn merged_with(&self, others: &VersionedShardMapFacts) -> Self {
        let mut facts = self.facts.clone();
        for (fact, version) in others {
            let newest_version = facts.entry(fact.clone()).or_default();
            *newest_version = (*newest_version).max(*version);
        }
        Self::from_facts(facts)
    }

    pub(super) fn shard_count(&self) -> usize {
        self.shards.current()
    }

    /// The most shards that there ever were.
    pub(super) fn max_shard_count(&self) -> usize {
        self.shards.all_values().max().unwrap_or(1)
    }

    pub(super) fn bucket_count(&self, queue: &Name) -> usize {
        self.buckets
            .get(queue)
            .map_or(1, ShardCountHistory::current)
    }

    /// The queues with more than one bucket.
    pub(super) fn bucket_counts(&self) -> BTreeMap<Name, usize> {
        let all = self
            .buckets
            .iter()
            .map(|(queue, history)| (queue.clone(), history.current().min(self.shard_count())));
        all.filter(|(_, buckets)| *buckets > 1).collect()
    }

    /// The shards that have ever had jobs, in order. Claims, lists and counts skip the others.
    pub(super) fn used_shards(&self) -> Vec<usize> {
        [HOME_SHARD]
            .into_iter()
            .chain(self.other_used_shards())
            .collect()
    }

    /// Like [`Self::used_shards`], without shard 0.
    pub(super) fn other_used_shards(&self) -> Vec<usize> {
        self.used.iter().copied().collect()
    }

    pub(super) fn is_used(&self, shard: usize) -> bool {
        shard == HOME_SHARD || self.used.contains(&shard)
    }

    /// Whether all jobs are in shard 0.
    pub(super) fn uses_only_home(&self) -> bool {
        self.used.is_empty()
    }

    /// The shard of a new job. The hash of its id selects its bucket; without an id, `random` does.
    pub(super) fn shard_for_new_job(&self, queue: &Name, id: Option<&JobId>, random: u64) -> usize {
        let job_hash = match id {
            Some(id) => stable_hash(id.as_str().as_bytes()),
            None => random,
        };
        shard_of(
            queue,
            job_hash,
            self.shard_count(),
            self.bucket_count(queue),
        )
    }

    /// The shards in which this map or an earlier one may have placed a job with this id. Shard 0
    /// is among them.
    pub(super) fn possible_shards(&self, queue: &Name, id: &JobId) -> Vec<usize> {
        let job_hash = stable_hash(id.as_str().as_bytes());
        let never_set = ShardCountHistory::default();
        let bucket_history = self.buckets.get(queue).unwrap_or(&never_set);

        let all = self.shards.all_values().flat_map(|shards| {
            bucket_history
                .all_values()
                .map(move |buckets| shard_of(queue, job_hash, shards, buckets))
        });
        let used: BTreeSet<usize> = all.filter(|shard| self.is_used(*shard)).collect();
        used.into_iter().collect()
    }
}

/// A queue's buckets lie in consecutive shards, from the shard that the queue's name hashes to.
fn shard_of(queue: &Name, job_hash: u64, shards: usize, buckets: usize) -> usize {
    let first_shard = stable_hash(queue.as_str().as_bytes()) % shards as u64;
    let bucket = job_hash % buckets.min(shards) as u64;

    (first_shard + bucket) as usize % shards
}

/// FNV-1a, mixed once more so that its low bits depend on all others. Changing this function
/// changes the data layout.
pub(super) fn stable_hash(bytes: &[u8]) -> u64 {
    const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x100_0000_01b3;
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

    let mut state = FNV_OFFSET_BASIS;
    for &byte in bytes {
        state = (state ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }

    (state ^ (state >> 32)).wrapping_mul(GOLDEN_RATIO) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(facts: &[&str]) -> ShardMap {
        ShardMap::from_facts(
            facts
                .iter()
                .map(|fact| (*fact).to_owned())
                .zip(1..)
                .collect(),
        )
    }

    fn orders() -> (Name, Vec<JobId>) {
        let ids = (0..4_000).map(|n| JobId::new(&format!("order-{n}")).expect("an id"));
        (Name::new("orders").expect("a name"), ids.collect())
    }

    #[test]
    fn ids_are_spread_evenly_and_as_in_every_other_version() {
        let map = map(&["shards 4", "buckets 4 orders"]);
        let (queue, ids) = orders();

        let mut jobs = [0; 4];
        for id in &ids {
            jobs[map.shard_for_new_job(&queue, Some(id), 0)] += 1;
        }
        assert_eq!(jobs, [978, 989, 1036, 997]);
    }

    #[test]
    fn possible_shards_of_an_id_cover_all_earlier_maps() {
        let facts = [
            "used 1",
            "used 2",
            "used 3",
            "shards 3",
            "buckets 2 orders",
            "shards 4",
            "buckets 4 orders",
            "shards 2",
        ];
        let last = map(&facts);
        let (queue, ids) = orders();

        for earlier in (0..=facts.len()).map(|n| map(&facts[..n])) {
            for id in &ids {
                let earlier_shard = earlier.shard_for_new_job(&queue, Some(id), 0);
                assert!(last.possible_shards(&queue, id).contains(&earlier_shard));
            }
        }
    }

    #[test]
    fn merge_prefers_newer_settings_and_ignores_invalid_facts() {
        let other = map(&[
            "used 2",
            "used 16",
            "shards 3",
            "shards 0",
            "shards 17",
            "buckets 0 q",
            "",
        ]);
        let merged = map(&["used 1", "shards 4"]).merged_with(&other.facts);
        assert_eq!(
            (
                merged.shard_count(),
                merged.max_shard_count(),
                merged.used_shards()
            ),
            (3, 4, vec![0, 1, 2])
        );
    }
}
