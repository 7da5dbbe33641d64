//! Enqueues jobs in their shards.

use std::borrow::Cow;
use std::collections::BTreeSet;

use async_trait::async_trait;
use futures_util::future::join_all;
use hourhand_core::job::{DELAY_MS_MAX, Due, NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::checks::{check_batch, is_same_row};
use hourhand_store::{Disposition, EnqueueJobs, Enqueued, FindJobs, StoreError};

use super::placing::{Guard, Place, TRIES, Wish, before_writing};
use super::{ClusterStore, each, grouped};

#[async_trait]
impl EnqueueJobs for ClusterStore {
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError> {
        check_batch(jobs)?;
        self.check_due_times(jobs).await.map_err(before_writing)?;
        let mut answers = vec![None; jobs.len()];
        let mut failed = None;
        for tries in 0..TRIES {
            failed = self.enqueue_rest(jobs, &mut answers, tries > 0).await.err();
            if failed.is_some() {
                break;
            } else if answers.iter().all(Option::is_some) {
                return Ok(answers.into_iter().flatten().collect());
            }
        }
        let error = failed.unwrap_or_else(|| self.always_refused());
        Err(
            if error.is_unsure() || answers.iter().all(Option::is_none) {
                error
            } else {
                in_part(&error)
            },
        )
    }
}

impl ClusterStore {
    /// Checks that no due time is too far ahead: the only input check that needs the store's clock. It runs first, so that
    /// no shard stores its jobs while another rejects the call.
    async fn check_due_times(&self, jobs: &[NewJob]) -> Result<(), StoreError> {
        let beyond = |limit| {
            jobs.iter()
                .position(|job| matches!(job.due, Due::At(ms) if ms > limit))
        };
        if beyond(DELAY_MS_MAX).is_some()
            && let Some(index) = beyond(self.home().now_ms().await? + DELAY_MS_MAX)
        {
            let (_, due_ms) = jobs[index].times(0);
            return Err(StoreError::Invalid(format!(
                "job {index}: due time {due_ms} ms: expected at most 100 years ahead"
            )));
        }
        Ok(())
    }

    /// Tries once to enqueue the jobs that have no result yet.
    async fn enqueue_rest(
        &self,
        jobs: &[NewJob],
        answers: &mut [Option<Enqueued>],
        again: bool,
    ) -> Result<(), StoreError> {
        let rest: Vec<usize> = (0..jobs.len()).filter(|n| answers[*n].is_none()).collect();
        let wishes: Vec<Wish<'_>> = rest.iter().map(|n| Wish::from(&jobs[*n])).collect();
        let (places, version) = self.place(&wishes, again).await.map_err(before_writing)?;
        let mut placed = Vec::with_capacity(rest.len());
        for (n, place) in rest.into_iter().zip(places) {
            match place {
                Place::In(shard) | Place::Beside(shard) => placed.push((shard, (n, place))),
                Place::Behind(shard) => return self.relay(shard).await.map_err(before_writing),
                Place::Taken(state, due_ms) => {
                    let Some(id) = &jobs[n].id else { continue };
                    let is_kept = self.is_kept(&jobs[n], id).await.map_err(before_writing)?;
                    answers[n] = Some(Enqueued {
                        id: id.clone(),
                        disposition: if is_kept {
                            Disposition::Kept
                        } else {
                            Disposition::Conflict
                        },
                        state,
                        due_ms,
                    });
                }
            }
        }
        let groups = grouped(placed);
        let map = self.map();
        // No new job leads to a shard beyond the current count.
        let overfull = map.overfull.keys().filter(|shard| **shard < map.shards());
        let shards: BTreeSet<usize> = groups.keys().chain(overfull).copied().collect();
        if shards.len() > 1 {
            // Check all shards first. Otherwise each retry would succeed only in part, for as long as a node is down or full.
            let asked = each(shards, |shard| self.has_room(shard, version))
                .await
                .map_err(before_writing)?;
            if asked.contains(&false) {
                return Ok(());
            }
        }
        let calls: Vec<_> = groups
            .iter()
            .map(|(shard, some)| self.enqueue_in(*shard, version, jobs, some))
            .collect();
        let (mut errors, mut unanswered) = (Vec::new(), 0);
        for (some, answer) in groups.values().zip(join_all(calls).await) {
            match answer {
                Ok(Some(enqueued)) => some
                    .iter()
                    .zip(enqueued)
                    .for_each(|((n, _), it)| answers[*n] = Some(it)),
                Ok(None) => unanswered += 1,
                Err(error) => errors.push(error),
            }
        }
        let Some(first) = errors.first() else {
            return Ok(());
        };
        // An error such as `Unreplicated` describes all jobs of the call, so return it only if every shard failed in the same way.
        let is_alike = |error: &StoreError| {
            std::mem::discriminant(error) == std::mem::discriminant(first) && error.is_unsure()
        };
        let says_all = !errors.iter().any(StoreError::is_unsure)
            || unanswered == 0 && errors.iter().all(is_alike);
        Err(if says_all {
            first.clone()
        } else {
            in_part(first)
        })
    }

    /// Whether a job whose id is [taken](Place::Taken) is a duplicate. Otherwise it is in conflict.
    pub(super) async fn is_kept(&self, job: &NewJob, id: &JobId) -> Result<bool, StoreError> {
        let holders = self.find(Some(&job.queue), id).await?;
        let is_same_kind = holders.iter().all(|it| it.job.kind == job.kind);
        let is_same_job = holders
            .iter()
            .any(|it| is_same_row(&it.job.meta, &job.meta));

        Ok(job.on_conflict == OnConflict::Keep && is_same_kind || is_same_job)
    }

    /// Fails if the shard accepts no new jobs. Returns false if the map has changed, so that the jobs may belong in another shard.
    async fn has_room(&self, shard: usize, version: u64) -> Result<bool, StoreError> {
        Ok(self
            .unless_refused(shard, version, self.check_room(shard).await)
            .await?
            .is_some())
    }

    async fn enqueue_in(
        &self,
        shard: usize,
        version: u64,
        jobs: &[NewJob],
        some: &[(usize, Place)],
    ) -> Result<Option<Vec<Enqueued>>, StoreError> {
        let mut guard = Guard::of(version);
        some.iter()
            .for_each(|(n, place)| guard.add(Wish::from(&jobs[*n]), *place));
        let jobs: Cow<'_, [NewJob]> = match some.len() == jobs.len() {
            true => jobs.into(),
            false => some.iter().map(|(n, _)| jobs[*n].clone()).collect(),
        };
        self.unless_refused(
            shard,
            version,
            self.guarded(shard, guard).enqueue(&jobs).await,
        )
        .await
    }
}

/// The error for an enqueue that may have succeeded in only some shards.
fn in_part(error: &StoreError) -> StoreError {
    StoreError::Unreachable(format!(
        "not all shards have taken their jobs: {}",
        error.text()
    ))
}
