//! Writes outcomes in the shards of their jobs. New jobs for other shards go into the outbox, in
//! the same step (rule 12).

use async_trait::async_trait;
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::check_settlements;
use hourhand_store::{HandlerStateStore, SettleJobs, SettleReply, Settlement, StoreError};

use super::placing::{JobShardRoutingFields, PLACEMENT_TRIES, ShardWritePreconditions};
use super::{ClusterStore, HOME_SHARD, call_per_shard, localize_leases};
use crate::work::settle::commit_batch_len;

#[async_trait]
impl SettleJobs for ClusterStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError> {
        check_settlements(settlements)?;

        let settlements = localize_leases(settlements, |settlement| &mut settlement.lease);
        call_per_shard(settlements, |shard, group| {
            self.settle_in_shard(shard, group)
        })
        .await
    }
}

impl ClusterStore {
    async fn settle_in_shard(
        &self,
        shard: usize,
        mut settlements: Vec<Settlement>,
    ) -> Result<Vec<SettleReply>, StoreError> {
        let released = if shard == HOME_SHARD {
            Vec::new()
        } else {
            self.release_stateful_completions(&mut settlements)
        };

        let mut settled = Vec::with_capacity(settlements.len());
        let mut has_used_outbox = false;
        while settled.len() < settlements.len() {
            let rest = &settlements[settled.len()..];
            let plain_count = rest
                .iter()
                .take_while(|settlement| settlement.commits().is_none())
                .count();

            let answers = if plain_count > 0 {
                self.shard(shard).settle(&rest[..plain_count]).await?
            } else {
                let with_effects = &rest[..commit_batch_len(rest)];
                self.commit_in_shard(shard, with_effects, &mut has_used_outbox)
                    .await?
            };
            settled.extend(answers);
        }

        if has_used_outbox {
            self.try_relay(shard).await;
        }

        for index in released {
            if settled[index] == SettleReply::Done {
                settled[index] = SettleReply::Conflict;
            }
        }
        Ok(settled)
    }

    /// Turns completions that used state into releases, and returns their indexes. Their kinds
    /// began to use state after the claim. The next claim moves these jobs to shard 0, which holds
    /// the state.
    fn release_stateful_completions(&self, settlements: &mut [Settlement]) -> Vec<usize> {
        let mut released = Vec::new();

        for (index, settlement) in settlements.iter_mut().enumerate() {
            let state = settlement
                .commits()
                .and_then(|effects| effects.state.as_ref());
            if state.is_some_and(|state| !state.is_empty()) {
                self.expect_state(&settlement.lane.served_kind());
                settlement.outcome = Outcome::Released {
                    message: Some("its state is in another shard".to_owned()),
                };
                released.push(index);
            }
        }
        released
    }

    /// Commits completions with their follow-up jobs. Those for other shards go into the outbox.
    async fn commit_in_shard(
        &self,
        shard: usize,
        settlements: &[Settlement],
        has_used_outbox: &mut bool,
    ) -> Result<Vec<SettleReply>, StoreError> {
        let children = settlements
            .iter()
            .filter_map(Settlement::commits)
            .flat_map(|effects| &effects.children);
        let routing: Vec<JobShardRoutingFields<'_>> =
            children.map(JobShardRoutingFields::from).collect();

        for attempt in 0..PLACEMENT_TRIES {
            let is_retry = attempt > 0;
            let (placements, version) = self.choose_shards(&routing, is_retry).await?;

            let mut guard = ShardWritePreconditions::for_map_version(version);
            for (job, placement) in routing.iter().zip(placements) {
                match placement.shard() {
                    Some(target) if target == shard => guard.add_local_job(*job, placement),
                    // A job whose id is taken goes through the outbox too: the id may be free once
                    // the parent job has ended.
                    target => guard.add_outbox_job(*job, target.unwrap_or(HOME_SHARD)),
                }
            }
            *has_used_outbox |= guard.has_outbox_jobs();

            let result = self
                .shard_with_guard(shard, guard)
                .commit_with_effects(settlements)
                .await;
            if let Some(settled) = self.handle_guard_rejection(shard, version, result).await? {
                return Ok(settled);
            }
        }
        Err(self.out_of_tries_error())
    }
}
