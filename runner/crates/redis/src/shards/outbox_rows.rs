//! Applies the rows of an outbox table in the shards of their jobs. Each shard records the results
//! of its rows.

use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_core::outbox::{RowId, RowResult};
use hourhand_store::work::outbox_rows::{RowAction, RowCall, RowReply};
use hourhand_store::{JobRef, OutboxRows, StoreError};

use super::jobs::searched_first;
use super::placing::{Guard, Place, TRIES, Wish};
use super::{ClusterStore, HOME, each, grouped};

#[async_trait]
impl OutboxRows for ClusterStore {
    async fn apply_rows(&self, call: &RowCall) -> Result<Vec<RowReply>, StoreError> {
        call.check()?;

        let mut answers = vec![None; call.rows.len()];
        for attempt in 0..TRIES {
            let is_retry = attempt > 0;
            self.apply_unanswered(call, &mut answers, is_retry).await?;
            if answers.iter().all(Option::is_some) {
                return Ok(answers.into_iter().flatten().collect());
            }
        }
        Err(self.always_refused())
    }

    async fn row_results(
        &self,
        database: &Name,
        rows: &[RowId],
    ) -> Result<HashMap<RowId, RowResult>, StoreError> {
        let per_shard = self
            .in_all(|shard| shard.row_results(database, rows))
            .await?;
        Ok(per_shard.into_iter().flatten().collect())
    }

    async fn forget_row_results(
        &self,
        database: &Name,
        first_kept: RowId,
    ) -> Result<(), StoreError> {
        self.in_all(|shard| shard.forget_row_results(database, first_kept))
            .await
            .map(drop)
    }
}

impl ClusterStore {
    /// Tries once to apply the rows that have no answer yet.
    async fn apply_unanswered(
        &self,
        call: &RowCall,
        answers: &mut [Option<RowReply>],
        is_retry: bool,
    ) -> Result<(), StoreError> {
        let unanswered: Vec<usize> = (0..answers.len())
            .filter(|index| answers[*index].is_none())
            .collect();
        let actions: Vec<&RowAction> = unanswered
            .iter()
            .map(|index| &call.rows[*index].action)
            .collect();

        let mut stored_placements = self.locate_targets(&actions).await?.into_iter();
        let new_jobs: Vec<Wish<'_>> = actions
            .iter()
            .filter(|action| matches!(action, RowAction::Enqueue(..)))
            .map(|action| wish_of(action))
            .collect();
        let (new_placements, version) = self.place(&new_jobs, is_retry).await?;
        let mut new_placements = new_placements.into_iter();

        let mut placed = Vec::new();
        let mut last_placements = HashMap::new();
        let mut postponed = HashSet::new();
        for (index, action) in unanswered.into_iter().zip(actions) {
            let job = action.place();
            let earlier = last_placements.get(&job).copied();
            let placement = match action {
                RowAction::Enqueue(..) => new_placements.next(),
                _ => {
                    // Always advance: each cancel and reschedule has an item.
                    let stored = stored_placements.next();
                    earlier.or(stored)
                }
            };

            match (placement, action) {
                _ if postponed.contains(&job) => {}
                (Some(Place::Behind(shard)), _) => return self.relay(shard).await,
                (Some(placement @ (Place::In(shard) | Place::Beside(shard))), _) => {
                    last_placements.insert(job, placement);
                    placed.push((shard, (index, placement)));
                }
                // The earlier row may free the id.
                _ if earlier.is_some() => {
                    postponed.insert(job);
                }
                (Some(Place::Taken(state, due_ms)), RowAction::Enqueue(new_job, _)) => {
                    let Some(id) = &new_job.id else { continue };
                    let reply = if self.is_kept(new_job, id).await? {
                        RowReply::Result(RowResult::Kept)
                    } else {
                        RowReply::Conflict(state, due_ms)
                    };
                    answers[index] = Some(reply);
                }
                _ => {}
            }
        }

        let groups = grouped(placed);
        let applied = each(&groups, |(shard, rows)| {
            self.apply_in(*shard, version, call, rows)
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
    async fn locate_targets(&self, actions: &[&RowAction]) -> Result<Vec<Place>, StoreError> {
        let mut jobs: Vec<JobRef> = Vec::new();
        for action in actions {
            if let RowAction::Cancel(target) | RowAction::Reschedule { target, .. } = action {
                jobs.push(target.job.clone());
            }
        }
        let mut placements = vec![Place::In(HOME); jobs.len()];
        if jobs.is_empty() {
            return Ok(placements);
        }

        self.relay_all().await?;
        // If several shards have a job with this name, the first shard counts.
        for shard in searched_first(&self.map(), &jobs).into_iter().rev() {
            let found = self.shard(shard).locate(&jobs).await?;
            for (placement, found) in placements.iter_mut().zip(found) {
                if found.is_some() {
                    *placement = Place::Beside(shard);
                }
            }
        }
        if placements.contains(&Place::In(HOME)) {
            self.relay_all().await?;
        }
        Ok(placements)
    }

    /// `None` if a job belongs in another shard by now.
    async fn apply_in(
        &self,
        shard: usize,
        version: u64,
        call: &RowCall,
        rows: &[(usize, Place)],
    ) -> Result<Option<Vec<RowReply>>, StoreError> {
        let mut guard = Guard::of(version);
        let mut commands = Vec::with_capacity(rows.len());
        for (index, placement) in rows {
            guard.add(wish_of(&call.rows[*index].action), *placement);
            commands.push(call.rows[*index].clone());
        }

        let shard_call = RowCall {
            database: call.database.clone(),
            retention: call.retention,
            rows: commands,
        };
        let answers = self.guarded(shard, guard).apply_rows(&shard_call).await;
        self.unless_refused(shard, version, answers).await
    }
}

fn wish_of(action: &RowAction) -> Wish<'_> {
    if let RowAction::Enqueue(job, _) = action {
        return Wish::from(&**job);
    }

    let (queue, id) = action.place();
    Wish {
        queue,
        id,
        has_gate: false,
        takes_id: false,
        relayed: None,
    }
}
