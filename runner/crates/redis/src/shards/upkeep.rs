//! Pruning and the doctor, in all shards.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{
    DoctorFinding, ExamineStore, FindingSeverity, PruneJobs, PruneProgress, QuarantinedEntry,
    RepairStore, RetentionInForce, StoreDiagnostics, StoreError,
};

use super::search::OnMissingShardMap;
use super::{ClusterStore, HOME_SHARD, run_concurrently};

/// How often, and how far apart, the paused queues of shards are compared. They differ briefly
/// during a pause or resume.
const PAUSE_COMPARISONS: usize = 20;
const PAUSE_COMPARISON_INTERVAL: Duration = Duration::from_millis(20);

/// The results that the shards have returned while pruning.
#[derive(Default)]
pub(super) struct ClusterPruneRound {
    /// The totals of dropped dead letters, by queue and shard.
    dropped: HashMap<Name, BTreeMap<usize, u64>>,
    /// The shards that have looked at every queue in this round.
    finished_shards: BTreeSet<usize>,
}

#[async_trait]
impl PruneJobs for ClusterStore {
    async fn prune(&self, in_force: &RetentionInForce) -> Result<PruneProgress, StoreError> {
        let used = self.read_map().await?.used_shards();
        let steps =
            run_concurrently(used.clone(), |shard| self.shard(shard).prune(in_force)).await?;

        let mut pruned = PruneProgress::default();
        let mut queues = BTreeSet::new();
        let mut round = self.0.prune_round.lock();
        for (&shard, step) in used.iter().zip(steps) {
            pruned.jobs += step.jobs;
            pruned.ids += step.ids;
            pruned.more |= step.more;
            pruned.again_ms = pruned.again_ms.into_iter().chain(step.again_ms).min();
            if step.round {
                round.finished_shards.insert(shard);
            }

            for (queue, total) in step.dead_dropped {
                if total > 0 {
                    let by_shard = round.dropped.entry(queue.clone()).or_default();
                    by_shard.insert(shard, total);
                }
                queues.insert(queue);
            }
        }

        for queue in queues {
            let total = round
                .dropped
                .get(&queue)
                .map_or(0, |shards| shards.values().sum());
            pruned.dead_dropped.push((queue, total));
        }

        pruned.round = round.finished_shards.len() == used.len();
        if pruned.round {
            round.finished_shards.clear();
        }
        Ok(pruned)
    }
}

#[async_trait]
impl ExamineStore for ClusterStore {
    async fn quick_findings(&self) -> Result<Vec<DoctorFinding>, StoreError> {
        Ok(self
            .call_used_shards(|shard| shard.quick_findings())
            .await?
            .concat())
    }

    /// Examines all shards. The server details in the report are those of shard 0.
    async fn examine(&self) -> Result<StoreDiagnostics, StoreError> {
        let mut diagnostics = self.home_shard().examine().await?;

        // Ignore a failure here: the findings of shard 0 already explain a rejection.
        let map = self.read_map().await.unwrap_or_default();
        if map.version > 0 {
            diagnostics.findings = self
                .label_findings(HOME_SHARD, Ok(diagnostics.findings))
                .await;
        }

        let other_shards: BTreeSet<usize> = (1..map.shard_count())
            .chain(map.other_used_shards())
            .collect();
        for shard in other_shards {
            let findings = self
                .shard(shard)
                .examine()
                .await
                .map(|examined| examined.findings);
            // `doctor` reports a shard with jobs that doesn't answer.
            if findings.is_ok() || !map.is_used(shard) {
                diagnostics
                    .findings
                    .extend(self.label_findings(shard, findings).await);
            }
        }
        Ok(diagnostics)
    }
}

#[async_trait]
impl RepairStore for ClusterStore {
    async fn doctor(&self, repair: bool) -> Result<Vec<DoctorFinding>, StoreError> {
        let mut findings = self.home_shard().doctor(repair).await?;
        findings.extend(self.check_shard_map().await?);

        for shard in self.cached_map().other_used_shards() {
            let result = self.shard(shard).doctor(repair).await;
            findings.extend(self.label_findings(shard, result).await);
        }

        if !self.cached_map().uses_only_home() && !findings.iter().any(DoctorFinding::is_open_error)
        {
            findings.extend(self.check_across_shards().await?);
        }
        Ok(findings)
    }

    async fn set_aside(&self, max: usize) -> Result<Vec<QuarantinedEntry>, StoreError> {
        let mut quarantined = self
            .call_used_shards(|shard| shard.set_aside(max))
            .await?
            .concat();
        quarantined.sort_by_key(|item| std::cmp::Reverse(item.at_ms));
        quarantined.truncate(max);
        Ok(quarantined)
    }
}

impl ClusterStore {
    /// Searches all shards for the map. Returns a finding if shard 0 had lost it.
    async fn check_shard_map(&self) -> Result<Option<DoctorFinding>, StoreError> {
        match self.search_map(OnMissingShardMap::WriteNothing).await {
            Ok(_) => {}
            // The findings of shard 0 already explain a rejection.
            Err(StoreError::Refused { .. }) => return Ok(None),
            Err(error) => return Err(error),
        }

        // An earlier call of this program may have restored the map.
        let was_restored = self.0.has_restored_map.swap(false, Relaxed);
        if !was_restored {
            return Ok(None);
        }

        let message =
            "it had lost the numbers of shards and buckets, and has them from the others again";
        let fix = "check whether it has lost jobs too";
        Ok(Some(DoctorFinding::around(
            "shards",
            FindingSeverity::Warning,
            "shard 0",
            message,
            fix,
        )))
    }

    /// Labels a shard's findings with its number and node. An error becomes a finding.
    async fn label_findings(
        &self,
        shard: usize,
        findings: Result<Vec<DoctorFinding>, StoreError>,
    ) -> Vec<DoctorFinding> {
        let connection = &self.shard(shard).connection;
        let mut name = format!("shard {shard}");

        let mut findings = match findings {
            Ok(findings) => findings,
            Err(error) => {
                let fix = "give its slot a primary that this user may use: `redis-cli CLUSTER NODES` lists the nodes";
                return vec![DoctorFinding::around(
                    "shards",
                    FindingSeverity::Error,
                    name,
                    error.text(),
                    fix,
                )];
            }
        };

        if let Ok(server) = connection.current_endpoint().await {
            name += &format!(" on {}", server.info.addr());
        }
        for DoctorFinding { place, .. } in &mut findings {
            *place = if place == connection.label() {
                name.clone()
            } else {
                format!("{name}: {place}")
            };
        }
        findings
    }

    /// The queues that are paused in this shard or in shard 0, but not in both.
    async fn paused_differently(&self, shard: usize) -> Result<BTreeSet<Name>, StoreError> {
        let compare = || async {
            let in_home = self.paused_queues_in(HOME_SHARD).await?;
            let in_shard = self.paused_queues_in(shard).await?;
            Ok::<_, StoreError>(&in_home ^ &in_shard)
        };

        let mut queues = compare().await?;
        for _ in 1..PAUSE_COMPARISONS {
            if queues.is_empty() {
                break;
            }
            tokio::time::sleep(PAUSE_COMPARISON_INTERVAL).await;
            let still_different = compare().await?;
            queues.retain(|queue| still_different.contains(queue));
        }
        Ok(queues)
    }

    /// Outboxes that can't be relayed, and queues that are paused in only some shards.
    async fn check_across_shards(&self) -> Result<Vec<DoctorFinding>, StoreError> {
        let mut findings = Vec::new();
        for shard in self.cached_map().used_shards() {
            let place = format!("shard {shard}");
            if let Err(error) = self.relay_outbox(shard).await {
                let message = format!("jobs wait in its outbox: {}", error.text());
                findings.push(DoctorFinding::around(
                    "shards",
                    FindingSeverity::Error,
                    &place,
                    message,
                    "remove this cause: they then arrive by themselves",
                ));
            }

            for queue in self.paused_differently(shard).await? {
                let message = format!("queue {queue} is paused in only some shards");
                let fix = format!("hourhand queue pause {queue}, or hourhand queue resume {queue}");
                findings.push(DoctorFinding::around(
                    "shards",
                    FindingSeverity::Warning,
                    &place,
                    message,
                    fix,
                ));
            }
        }
        Ok(findings)
    }
}
