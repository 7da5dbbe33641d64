//! Writes outcomes in the shards of their jobs. New jobs for other shards go into the outbox, in the same step (rule 12).

use async_trait::async_trait;
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::check_settlements;
use hourhand_store::{SettleJobs, Settled, Settlement, StoreError};

use super::placing::{Guard, TRIES, Wish};
use super::{ClusterStore, HOME, by_shard, in_shards};
use crate::work::commit::together;

#[async_trait]
impl SettleJobs for ClusterStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<Settled>, StoreError> {
        check_settlements(settlements)?;
        by_shard(in_shards(settlements, |it| &mut it.lease), |shard, some| {
            self.settle_in(shard, some)
        })
        .await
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
        let (mut settled, mut has_posted) = (Vec::with_capacity(settlements.len()), false);
        while settled.len() < settlements.len() {
            let rest = &settlements[settled.len()..];
            let plain = rest
                .iter()
                .take_while(|settlement| settlement.commits().is_none())
                .count();
            settled.extend(match plain {
                0 => {
                    self.commit_in(shard, &rest[..together(rest)], &mut has_posted)
                        .await?
                }
                _ => self.shard(shard).settle(&rest[..plain]).await?,
            });
        }
        if has_posted {
            self.try_relay(shard).await;
        }
        for n in released {
            if settled[n] == Settled::Done {
                settled[n] = Settled::Conflict;
            }
        }
        Ok(settled)
    }

    /// Turns completions that used state into releases, and returns their indexes. Their kinds began to use state after the
    /// claim. The next claim moves these jobs to shard 0, which holds the state.
    fn release_with_state(&self, settlements: &mut [Settlement]) -> Vec<usize> {
        let mut released = Vec::new();
        for (n, settlement) in settlements.iter_mut().enumerate() {
            if settlement
                .commits()
                .and_then(|effects| effects.state.as_ref())
                .is_some_and(|it| !it.is_empty())
            {
                self.expect_state(&settlement.lane.served_kind());
                settlement.outcome = Outcome::Released {
                    message: Some("its state is in another shard".to_owned()),
                };
                released.push(n);
            }
        }
        released
    }

    async fn commit_in(
        &self,
        shard: usize,
        settlements: &[Settlement],
        has_posted: &mut bool,
    ) -> Result<Vec<Settled>, StoreError> {
        let children = settlements
            .iter()
            .filter_map(Settlement::commits)
            .flat_map(|effects| &effects.children);
        let wishes: Vec<Wish<'_>> = children.map(Wish::from).collect();
        for tries in 0..TRIES {
            let (places, version) = self.place(&wishes, tries > 0).await?;
            let mut guard = Guard::of(version);
            for (wish, place) in wishes.iter().zip(places) {
                match place.shard() {
                    Some(its) if its == shard => guard.add(*wish, place),
                    // A job whose id is taken goes through the outbox too: the id may be free once the parent job has ended.
                    its => guard.post(*wish, its.unwrap_or(HOME)),
                }
            }
            *has_posted |= guard.posts();
            let answer = self.guarded(shard, guard).commit_some(settlements).await;
            if let Some(settled) = self.unless_refused(shard, version, answer).await? {
                return Ok(settled);
            }
        }
        Err(self.always_refused())
    }
}
