//! Applies the rows of an outbox table in the shards of their jobs. Each shard records the results
//! of its rows.

use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_store::EnqueueDisposition;
use hourhand_store::work::outbox_rows::{OutboxRowAction, OutboxRowBatch, OutboxRowReply};
use hourhand_store::{ApplyOutboxRows, JobRef, StoreError};

use super::placing::{
    JobShardRoutingFields, PLACEMENT_TRIES, ShardChoiceForNewJob, ShardWritePreconditions,
};
use super::{ClusterStore, HOME_SHARD, group_by_shard, run_concurrently};

#[async_trait]
impl ApplyOutboxRows for ClusterStore {
    async fn apply_rows(&self, batch: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError> {
        batch.check()?;

        // A shard knows only the results that it has recorded, and the row's id may be in another shard by now.
        let rows: Vec<OutboxRowId> = batch.rows.iter().map(|command| command.row).collect();
        let recorded = self.row_results(&batch.database, &rows).await?;
        let mut answers = recorded_answers(batch, &recorded);

        for attempt in 0..PLACEMENT_TRIES {
            let is_retry = attempt > 0;
            self.apply_unanswered(batch, &mut answers, is_retry).await?;
            if answers.iter().all(Option::is_some) {
                return Ok(answers.into_iter().flatten().collect());
            }
        }
        Err(self.out_of_tries_error())
    }

    async fn row_results(
        &self,
        database: &Name,
        rows: &[OutboxRowId],
    ) -> Result<HashMap<OutboxRowId, OutboxRowResult>, StoreError> {
        let per_shard = self
            .call_used_shards(|shard| shard.row_results(database, rows))
            .await?;
        Ok(per_shard.into_iter().flatten().collect())
    }

    async fn forget_row_results(
        &self,
        database: &Name,
        first_kept: OutboxRowId,
    ) -> Result<(), StoreError> {
        self.call_used_shards(|shard| shard.forget_row_results(database, first_kept))
            .await
            .map(drop)
    }
}

/// The answer of each row that must not apply again. A cancel or a reschedule may, after a new row of its job.
fn recorded_answers(
    batch: &OutboxRowBatch,
    recorded: &HashMap<OutboxRowId, OutboxRowResult>,
) -> Vec<Option<OutboxRowReply>> {
    let mut jobs_with_new_row = HashSet::new();
    let mut answers = Vec::new();
    for command in &batch.rows {
        let job = command.action.queue_and_id();
        let is_enqueue = matches!(command.action, OutboxRowAction::Enqueue(..));
        let may_apply_again = !is_enqueue && jobs_with_new_row.contains(&job);

        match recorded.get(&command.row) {
            Some(result) if !may_apply_again => answers.push(Some(OutboxRowReply::Result(*result))),
            _ => {
                jobs_with_new_row.insert(job);
                answers.push(None);
            }
        }
    }
    answers
}

impl ClusterStore {
    /// Tries once to apply the rows that have no answer yet.
    async fn apply_unanswered(
        &self,
        batch: &OutboxRowBatch,
        answers: &mut [Option<OutboxRowReply>],
        is_retry: bool,
    ) -> Result<(), StoreError> {
        let unanswered: Vec<usize> = (0..answers.len())
            .filter(|index| answers[*index].is_none())
            .collect();
        let actions: Vec<&OutboxRowAction> = unanswered
            .iter()
            .map(|index| &batch.rows[*index].action)
            .collect();

        let mut stored_placements = self.locate_targets(&actions).await?.into_iter();
        let new_jobs: Vec<JobShardRoutingFields<'_>> = actions
            .iter()
            .filter(|action| matches!(action, OutboxRowAction::Enqueue(..)))
            .map(|action| shard_routing(action))
            .collect();
        let (new_placements, version) = self.choose_shards(&new_jobs, is_retry).await?;
        let mut new_placements = new_placements.into_iter();

        let mut placed = Vec::new();
        let mut last_placements = HashMap::new();
        let mut postponed = HashSet::new();
        for (index, action) in unanswered.into_iter().zip(actions) {
            let job = action.queue_and_id();
            let earlier = last_placements.get(&job).copied();
            let placement = match action {
                OutboxRowAction::Enqueue(..) => new_placements.next(),
                _ => {
                    // Always advance: each cancel and reschedule has an item.
                    let stored = stored_placements.next();
                    earlier.or(stored)
                }
            };

            match (placement, action) {
                _ if postponed.contains(&job) => {}
                (Some(ShardChoiceForNewJob::AwaitsOutbox(shard)), _) => {
                    return self.relay_outbox(shard).await;
                }
                (
                    Some(
                        placement @ (ShardChoiceForNewJob::In(shard)
                        | ShardChoiceForNewJob::WithExistingJob(shard)),
                    ),
                    _,
                ) => {
                    last_placements.insert(job, placement);
                    placed.push((shard, (index, placement)));
                }
                // The earlier row may free the id.
                _ if earlier.is_some() => {
                    postponed.insert(job);
                }
                (
                    Some(ShardChoiceForNewJob::IdTaken(state, due_ms)),
                    OutboxRowAction::Enqueue(new_job, _),
                ) => {
                    let Some(id) = &new_job.id else { continue };
                    let answer = self.answer_for_taken_id(new_job, id).await?;
                    let reply = if answer == EnqueueDisposition::Kept {
                        OutboxRowReply::Result(OutboxRowResult::Kept)
                    } else {
                        OutboxRowReply::Conflict(state, due_ms)
                    };
                    answers[index] = Some(reply);
                }
                _ => {}
            }
        }

        let groups = group_by_shard(placed);
        let applied = run_concurrently(&groups, |(shard, rows)| {
            self.apply_in_shard(*shard, version, batch, rows)
        })
        .await?;
        for (rows, shard_answers) in groups.values().zip(applied) {
            for ((index, _), answer) in rows.iter().zip(shard_answers.unwrap_or_default()) {
                answers[*index] = Some(answer);
            }
        }
        Ok(())
    }

    /// The shard of the stored job of each cancel and reschedule. Searches in the order in which a
    /// job can move.
    async fn locate_targets(
        &self,
        actions: &[&OutboxRowAction],
    ) -> Result<Vec<ShardChoiceForNewJob>, StoreError> {
        let mut jobs: Vec<JobRef> = Vec::new();
        for action in actions {
            if let OutboxRowAction::Cancel(target) | OutboxRowAction::Reschedule { target, .. } =
                action
            {
                jobs.push(target.job.clone());
            }
        }
        let mut placements = vec![ShardChoiceForNewJob::In(HOME_SHARD); jobs.len()];
        if jobs.is_empty() {
            return Ok(placements);
        }

        self.relay_all_outboxes().await?;
        // If several shards have a job with this name, the first shard counts.
        for shard in self.cached_map().other_used_shards().into_iter().rev() {
            let found = self.shard(shard).locate(&jobs).await?;
            for (placement, found) in placements.iter_mut().zip(found) {
                if found.is_some() {
                    *placement = ShardChoiceForNewJob::WithExistingJob(shard);
                }
            }
        }
        if placements.contains(&ShardChoiceForNewJob::In(HOME_SHARD)) {
            self.relay_all_outboxes().await?;
        }
        Ok(placements)
    }

    /// `None` if a job belongs in another shard by now.
    async fn apply_in_shard(
        &self,
        shard: usize,
        version: u64,
        batch: &OutboxRowBatch,
        rows: &[(usize, ShardChoiceForNewJob)],
    ) -> Result<Option<Vec<OutboxRowReply>>, StoreError> {
        let mut guard = ShardWritePreconditions::for_map_version(version);
        let mut commands = Vec::with_capacity(rows.len());
        for (index, placement) in rows {
            guard.add_local_job(shard_routing(&batch.rows[*index].action), *placement);
            commands.push(batch.rows[*index].clone());
        }

        let shard_batch = OutboxRowBatch {
            database: batch.database.clone(),
            retention: batch.retention,
            rows: commands,
        };
        let answers = self
            .shard_with_guard(shard, guard)
            .apply_rows(&shard_batch)
            .await;
        self.handle_guard_rejection(shard, version, answers).await
    }
}

fn shard_routing(action: &OutboxRowAction) -> JobShardRoutingFields<'_> {
    if let OutboxRowAction::Enqueue(job, _) = action {
        return JobShardRoutingFields::from(&**job);
    }

    let (queue, id) = action.queue_and_id();
    JobShardRoutingFields {
        queue,
        id,
        has_gate: false,
        is_event: false,
        takes_id: false,
        relayed: None,
    }
}
