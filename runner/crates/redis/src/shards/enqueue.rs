//! Enqueues jobs in their shards.

use std::borrow::Cow;
use std::collections::BTreeSet;

use async_trait::async_trait;
use futures_util::future::join_all;
use hourhand_core::job::{DELAY_MS_MAX, DueTime, Mark, NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::checks::{check_batch, is_same_row, lasting_record};
use hourhand_store::work::repeats::{IdHolder, IdHolderSummary};
use hourhand_store::{EnqueueDisposition, EnqueueJobs, EnqueueReply, FindJobs, StoreError};

use super::placing::{
    JobShardRoutingFields, PLACEMENT_TRIES, ShardChoiceForNewJob, ShardWritePreconditions,
    as_nothing_written,
};
use super::{ClusterStore, group_by_shard, run_concurrently};

#[async_trait]
impl EnqueueJobs for ClusterStore {
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        check_batch(jobs)?;
        self.check_due_times(jobs)
            .await
            .map_err(as_nothing_written)?;

        let mut answers = vec![None; jobs.len()];
        let mut takers = BTreeSet::new();
        let mut failure = None;
        for attempt in 0..PLACEMENT_TRIES {
            let is_retry = attempt > 0;
            if let Err(error) = self
                .enqueue_unanswered(jobs, &mut answers, &mut takers, is_retry)
                .await
            {
                failure = Some(error);
                break;
            }
            if answers.iter().all(Option::is_some) {
                return Ok(answers.into_iter().flatten().collect());
            }
        }

        let error = failure.unwrap_or_else(|| self.out_of_tries_error());
        if error.is_unsure() || answers.iter().all(Option::is_none) {
            Err(error)
        } else {
            Err(partial_enqueue_error(&error))
        }
    }
}

impl ClusterStore {
    /// Checks that no due time is too far ahead: the only input check that needs the store's clock.
    /// It runs first, so that no shard stores its jobs while another rejects the call.
    async fn check_due_times(&self, jobs: &[NewJob]) -> Result<(), StoreError> {
        let first_due_after = |limit_ms| {
            jobs.iter()
                .position(|job| matches!(job.due, DueTime::At(ms) if ms > limit_ms))
        };

        if first_due_after(DELAY_MS_MAX).is_some()
            && let Some(index) = first_due_after(self.home_shard().now_ms().await? + DELAY_MS_MAX)
        {
            let (_, due_ms) = jobs[index].times(0);
            return Err(StoreError::Invalid(format!(
                "job {index}: due time {due_ms} ms: expected at most 100 years ahead"
            )));
        }
        Ok(())
    }

    /// Tries once to enqueue the jobs that have no result yet. `takers` are the indexes of jobs that may take their id from a
    /// cancelled job in another shard.
    async fn enqueue_unanswered(
        &self,
        jobs: &[NewJob],
        answers: &mut [Option<EnqueueReply>],
        takers: &mut BTreeSet<usize>,
        is_retry: bool,
    ) -> Result<(), StoreError> {
        let unanswered: Vec<usize> = (0..jobs.len())
            .filter(|index| answers[*index].is_none())
            .collect();
        let routing: Vec<JobShardRoutingFields<'_>> = unanswered
            .iter()
            .map(|index| {
                let mut fields = JobShardRoutingFields::from(&jobs[*index]);
                fields.takes_id |= takers.contains(index);
                fields
            })
            .collect();
        let (placements, version) = self
            .choose_shards(&routing, is_retry)
            .await
            .map_err(as_nothing_written)?;

        let mut placed = Vec::with_capacity(unanswered.len());
        for (index, placement) in unanswered.into_iter().zip(placements) {
            match placement {
                ShardChoiceForNewJob::In(shard) | ShardChoiceForNewJob::WithExistingJob(shard) => {
                    placed.push((shard, (index, placement)))
                }
                ShardChoiceForNewJob::AwaitsOutbox(shard) => {
                    return self.relay_outbox(shard).await.map_err(as_nothing_written);
                }
                ShardChoiceForNewJob::IdTaken(state, due_ms) => {
                    let Some(id) = &jobs[index].id else { continue };
                    let disposition = self
                        .answer_for_taken_id(&jobs[index], id)
                        .await
                        .map_err(as_nothing_written)?;
                    if disposition == EnqueueDisposition::Created {
                        takers.insert(index);
                        return Ok(());
                    }

                    answers[index] = Some(EnqueueReply {
                        id: id.clone(),
                        disposition,
                        state,
                        due_ms,
                    });
                }
            }
        }

        let groups = group_by_shard(placed);
        let map = self.cached_map();
        // No new job leads to a shard beyond the current count.
        let overfull = map
            .overfull
            .keys()
            .filter(|shard| **shard < map.shard_count());
        let shards: BTreeSet<usize> = groups.keys().chain(overfull).copied().collect();
        if shards.len() > 1 {
            // Check all shards first. Otherwise each retry would succeed only in part, for as long
            // as a node is down or full.
            let is_map_current =
                run_concurrently(shards, |shard| self.check_room_and_map(shard, version))
                    .await
                    .map_err(as_nothing_written)?;
            if is_map_current.contains(&false) {
                return Ok(());
            }
        }

        let calls: Vec<_> = groups
            .iter()
            .map(|(shard, group)| self.enqueue_in_shard(*shard, version, jobs, group))
            .collect();
        let mut errors = Vec::new();
        let mut was_any_rejected = false;
        for (group, result) in groups.values().zip(join_all(calls).await) {
            match result {
                Ok(Some(shard_answers)) => {
                    for ((index, _), answer) in group.iter().zip(shard_answers) {
                        answers[*index] = Some(answer);
                    }
                }
                Ok(None) => was_any_rejected = true,
                Err(error) => errors.push(error),
            }
        }

        combine_shard_errors(&errors, was_any_rejected)
    }

    /// The answer for a job whose id a job in another shard has. `Created` if it may take the id.
    pub(super) async fn answer_for_taken_id(
        &self,
        job: &NewJob,
        id: &JobId,
    ) -> Result<EnqueueDisposition, StoreError> {
        use EnqueueDisposition::{Conflict, Created, Kept};

        if job.conflict_rule() != OnConflict::Unset {
            return Ok(if self.is_duplicate(job, id).await? {
                Kept
            } else {
                Conflict
            });
        }
        let Some(view) = self.find(Some(&job.queue), id).await?.pop() else {
            // A shard doesn't report the summary of a remembered id.
            return Ok(Conflict);
        };

        let payload = (!view.job.is_hand_over()).then_some(&view.job.payload[..]);
        let holder = IdHolder {
            state: view.state,
            is_being_cancelled: view.marks.has(Mark::Cancelling),
            summary: Some(IdHolderSummary::new(
                &view.job.kind,
                payload,
                view.state,
                &view.marks,
            )),
        };
        let now_ms = self.home_shard().now_ms().await?;
        Ok(match holder.answer(job, now_ms) {
            Created if lasting_record(id).is_some() => Conflict,
            answer => answer,
        })
    }

    /// Whether a job whose id is [taken](ShardChoiceForNewJob::IdTaken) is a duplicate. Otherwise it is
    /// in conflict.
    async fn is_duplicate(&self, job: &NewJob, id: &JobId) -> Result<bool, StoreError> {
        let holders = self.find(Some(&job.queue), id).await?;
        let is_same_kind = holders.iter().all(|holder| holder.job.kind == job.kind);
        let is_same_job = holders
            .iter()
            .any(|holder| is_same_row(&holder.job.meta, &job.meta));

        Ok((job.conflict_rule() == OnConflict::Keep && is_same_kind) || is_same_job)
    }

    /// Fails if the shard accepts no new jobs. Returns false if the map has changed, so that the
    /// jobs may belong in another shard.
    async fn check_room_and_map(&self, shard: usize, version: u64) -> Result<bool, StoreError> {
        let result = self.check_room(shard).await;
        let accepted = self.handle_guard_rejection(shard, version, result).await?;
        Ok(accepted.is_some())
    }

    /// Enqueues the jobs whose indexes are in `group`. `None` if the shard's guard rejected them.
    async fn enqueue_in_shard(
        &self,
        shard: usize,
        version: u64,
        jobs: &[NewJob],
        group: &[(usize, ShardChoiceForNewJob)],
    ) -> Result<Option<Vec<EnqueueReply>>, StoreError> {
        let mut guard = ShardWritePreconditions::for_map_version(version);
        for &(index, placement) in group {
            guard.add_local_job(JobShardRoutingFields::from(&jobs[index]), placement);
        }

        let jobs: Cow<'_, [NewJob]> = if group.len() == jobs.len() {
            jobs.into()
        } else {
            group
                .iter()
                .map(|(index, _)| jobs[*index].clone())
                .collect()
        };

        let result = self.shard_with_guard(shard, guard).enqueue(&jobs).await;
        self.handle_guard_rejection(shard, version, result).await
    }
}

/// Turns the errors of the shards into the result of the whole enqueue. `was_any_rejected` is true
/// if the guard of another shard rejected its jobs.
fn combine_shard_errors(errors: &[StoreError], was_any_rejected: bool) -> Result<(), StoreError> {
    let Some(first) = errors.first() else {
        return Ok(());
    };
    if !errors.iter().any(StoreError::is_unsure) {
        return Err(first.clone());
    }

    // An error such as `Unreplicated` describes all jobs of the call, so return it only if every
    // shard failed in the same way.
    let is_like_first = |error: &StoreError| {
        std::mem::discriminant(error) == std::mem::discriminant(first) && error.is_unsure()
    };
    if !was_any_rejected && errors.iter().all(is_like_first) {
        Err(first.clone())
    } else {
        Err(partial_enqueue_error(first))
    }
}

/// The error for an enqueue that may have succeeded in only some shards.
fn partial_enqueue_error(error: &StoreError) -> StoreError {
    StoreError::Unreachable(format!(
        "not all shards have taken their jobs: {}",
        error.text()
    ))
}
