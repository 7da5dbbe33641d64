//! Writes outcomes in the shards of their jobs. New jobs for other shards go into the outbox, in
//! the same step (rule 12).

use async_trait::async_trait;
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::check_settlements;
use hourhand_store::{SettleJobs, Settled, Settlement, StoreError};

use super::placing::{Guard, TRIES, Wish};
use super::{ClusterStore, HOME, by_shard, in_shards};
use crate::work::settle::together;

#[async_trait]
impl SettleJobs for ClusterStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<Settled>, StoreError> {
        check_settlements(settlements)?;

        let settlements = in_shards(settlements, |settlement| &mut settlement.lease);
        by_shard(settlements, |shard, group| self.settle_in(shard, group)).await
    }
}

impl ClusterStore {
    async fn settle_in(
        &self,
        shard: usize,
        mut settlements: Vec<Settlement>,
    ) -> Result<Vec<Settled>, StoreError> {
        let released = if shard == HOME {
            Vec::new()
        } else {
            self.release_with_state(&mut settlements)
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
                let with_effects = &rest[..together(rest)];
                self.commit_in(shard, with_effects, &mut has_used_outbox)
                    .await?
            };
            settled.extend(answers);
        }

        if has_used_outbox {
            self.try_relay(shard).await;
        }

        for index in released {
            if settled[index] == Settled::Done {
                settled[index] = Settled::Conflict;
            }
        }
        Ok(settled)
    }

    /// Turns completions that used state into releases, and returns their indexes. Their kinds
    /// began to use state after the claim. The next claim moves these jobs to shard 0, which holds
    /// the state.
    fn release_with_state(&self, settlements: &mut [Settlement]) -> Vec<usize> {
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
    async fn commit_in(
        &self,
        shard: usize,
        settlements: &[Settlement],
        has_used_outbox: &mut bool,
    ) -> Result<Vec<Settled>, StoreError> {
        let children = settlements
            .iter()
            .filter_map(Settlement::commits)
            .flat_map(|effects| &effects.children);
        let requests: Vec<Wish<'_>> = children.map(Wish::from).collect();

        for attempt in 0..TRIES {
            let is_retry = attempt > 0;
            let (placements, version) = self.place(&requests, is_retry).await?;

            let mut guard = Guard::of(version);
            for (request, placement) in requests.iter().zip(placements) {
                match placement.shard() {
                    Some(target) if target == shard => guard.add(*request, placement),
                    // A job whose id is taken goes through the outbox too: the id may be free once
                    // the parent job has ended.
                    target => guard.post(*request, target.unwrap_or(HOME)),
                }
            }
            *has_used_outbox |= guard.posts();

            let result = self.guarded(shard, guard).commit_some(settlements).await;
            if let Some(settled) = self.unless_refused(shard, version, result).await? {
                return Ok(settled);
            }
        }
        Err(self.always_refused())
    }
}
