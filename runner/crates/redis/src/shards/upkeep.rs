//! Pruning and the doctor, in all shards.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{
    Examination, ExamineStore, Finding, PruneJobs, Pruned, RepairStore, SetAside, Severity,
    StoreError,
};

use super::search::IfNone;
use super::{ClusterStore, HOME, each};

/// How often, and how far apart, the paused queues of shards are compared. They differ briefly during a pause or resume.
const LOOKS: (usize, Duration) = (20, Duration::from_millis(20));

/// The results that the shards have returned while pruning.
#[derive(Default)]
pub(super) struct PruneRound {
    /// The totals of dropped dead letters, by queue and shard.
    dropped: HashMap<Name, BTreeMap<usize, u64>>,
    /// The shards that have looked at every queue in this round.
    through: BTreeSet<usize>,
}

#[async_trait]
impl PruneJobs for ClusterStore {
    async fn prune(&self) -> Result<Pruned, StoreError> {
        let used = self.read_map().await?.used();
        let steps = each(used.clone(), |shard| self.shard(shard).prune()).await?;
        let (mut all, mut queues, mut round) =
            (Pruned::default(), BTreeSet::new(), self.0.pruned.lock());
        for (&shard, step) in used.iter().zip(steps) {
            all.jobs += step.jobs;
            all.ids += step.ids;
            all.more |= step.more;
            all.again_ms = all.again_ms.into_iter().chain(step.again_ms).min();
            round.through.extend(step.round.then_some(shard));
            for (queue, total) in step.dead_dropped {
                if total > 0 {
                    round
                        .dropped
                        .entry(queue.clone())
                        .or_default()
                        .insert(shard, total);
                }
                queues.insert(queue);
            }
        }
        for queue in queues {
            let total = round
                .dropped
                .get(&queue)
                .map_or(0, |shards| shards.values().sum());
            all.dead_dropped.push((queue, total));
        }
        all.round = round.through.len() == used.len();
        if all.round {
            round.through.clear();
        }
        Ok(all)
    }
}

#[async_trait]
impl ExamineStore for ClusterStore {
    async fn quick_findings(&self) -> Result<Vec<Finding>, StoreError> {
        Ok(self.in_all(|shard| shard.quick_findings()).await?.concat())
    }

    /// Examines all shards. The server details in the report are those of shard 0.
    async fn examine(&self) -> Result<Examination, StoreError> {
        let mut all = self.home().examine().await?;
        // Ignore a failure here: the findings of shard 0 already explain a rejection.
        let map = self.read_map().await.unwrap_or_default();
        if map.version > 0 {
            all.findings = self.placed(HOME, Ok(all.findings)).await;
        }
        for shard in (1..map.shards())
            .chain(map.others())
            .collect::<BTreeSet<_>>()
        {
            let found = self.shard(shard).examine().await.map(|it| it.findings);
            // `doctor` reports a shard with jobs that doesn't answer.
            if found.is_ok() || !map.is_used(shard) {
                all.findings.extend(self.placed(shard, found).await);
            }
        }
        Ok(all)
    }
}

#[async_trait]
impl RepairStore for ClusterStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<Finding>, StoreError> {
        let mut all = self.home().doctor(repair).await?;
        all.extend(self.look_at_map().await?);
        for shard in self.map().others() {
            all.extend(
                self.placed(shard, self.shard(shard).doctor(repair).await)
                    .await,
            );
        }
        if !self.map().is_single() && !all.iter().any(Finding::is_open_error) {
            all.extend(self.look_between_shards().await?);
        }
        Ok(all)
    }

    async fn set_aside(&self, most: usize) -> Result<Vec<SetAside>, StoreError> {
        let mut all = self.in_all(|shard| shard.set_aside(most)).await?.concat();
        all.sort_by_key(|aside| std::cmp::Reverse(aside.at_ms));
        all.truncate(most);
        Ok(all)
    }
}

impl ClusterStore {
    async fn look_at_map(&self) -> Result<Option<Finding>, StoreError> {
        // An earlier call of this program may have restored the map.
        let searched = self.search(IfNone::WriteNothing).await;
        match searched.map(|_| self.0.has_restored.swap(false, Relaxed)) {
            Ok(true) => {
                let message = "it had lost the numbers of shards and buckets, and has them from the others again";
                Ok(Some(Finding::around(
                    "shards",
                    Severity::Warning,
                    "shard 0",
                    message,
                    "check whether it has lost jobs too",
                )))
            }
            // The findings of shard 0 already explain a rejection.
            Ok(false) | Err(StoreError::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Labels a shard's findings with its number and node. An error becomes a finding.
    async fn placed(&self, shard: usize, found: Result<Vec<Finding>, StoreError>) -> Vec<Finding> {
        let (connection, mut name) = (&self.shard(shard).connection, format!("shard {shard}"));
        let mut found = match found {
            Ok(found) => found,
            Err(error) => {
                let fix = "give its slot a primary that this user may use: `redis-cli CLUSTER NODES` lists the nodes";
                return vec![Finding::around(
                    "shards",
                    Severity::Error,
                    name,
                    error.text(),
                    fix,
                )];
            }
        };
        if let Ok(server) = connection.server().await {
            name += &format!(" on {}", server.info.addr());
        }
        for Finding { place, .. } in &mut found {
            *place = if place == connection.place() {
                name.clone()
            } else {
                format!("{name}: {place}")
            };
        }
        found
    }

    /// The queues that are paused in this shard or in shard 0, but not in both.
    async fn paused_differently(&self, shard: usize) -> Result<BTreeSet<Name>, StoreError> {
        let look = || async {
            Ok::<_, StoreError>(&self.paused_in(HOME).await? ^ &self.paused_in(shard).await?)
        };
        let mut queues = look().await?;
        for _ in 1..LOOKS.0 {
            if queues.is_empty() {
                break;
            }
            tokio::time::sleep(LOOKS.1).await;
            queues = &queues & &look().await?;
        }
        Ok(queues)
    }

    /// Outboxes that can't be relayed, and queues that are paused in only some shards.
    async fn look_between_shards(&self) -> Result<Vec<Finding>, StoreError> {
        let mut found = Vec::new();
        for shard in self.map().used() {
            let place = format!("shard {shard}");
            if let Err(error) = self.relay(shard).await {
                let message = format!("jobs wait in its outbox: {}", error.text());
                found.push(Finding::around(
                    "shards",
                    Severity::Error,
                    &place,
                    message,
                    "remove this cause: they then arrive by themselves",
                ));
            }
            for queue in self.paused_differently(shard).await? {
                let message = format!("queue {queue} is paused in only some shards");
                let fix = format!("hourhand queue pause {queue}, or hourhand queue resume {queue}");
                found.push(Finding::around(
                    "shards",
                    Severity::Warning,
                    &place,
                    message,
                    fix,
                ));
            }
        }
        Ok(found)
    }
}
