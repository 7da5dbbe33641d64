//! Applies the rows of an outbox table in the shards of their jobs. Each shard records the results of its rows.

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
        for tries in 0..TRIES {
            self.apply_unanswered(call, &mut answers, tries > 0).await?;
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
        let mut results = HashMap::new();
        for of_shard in self
            .in_all(|shard| shard.row_results(database, rows))
            .await?
        {
            results.extend(of_shard);
        }
        Ok(results)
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
        again: bool,
    ) -> Result<(), StoreError> {
        let rest: Vec<usize> = (0..answers.len())
            .filter(|n| answers[*n].is_none())
            .collect();
        let actions: Vec<&RowAction> = rest.iter().map(|n| &call.rows[*n].action).collect();

        let mut stored = self.locate_targets(&actions).await?.into_iter();
        let new_jobs: Vec<Wish<'_>> = actions
            .iter()
            .filter(|action| matches!(action, RowAction::Enqueue(..)))
            .map(|action| wish_of(action))
            .collect();
        let (new_places, version) = self.place(&new_jobs, again).await?;
        let mut new_places = new_places.into_iter();

        let mut placed = Vec::new();
        let mut last_places = HashMap::new();
        let mut postponed = HashSet::new();
        for (n, action) in rest.into_iter().zip(actions) {
            let job = action.place();
            let earlier = last_places.get(&job).copied();
            let place = match action {
                RowAction::Enqueue(..) => new_places.next(),
                _ => earlier.or(stored.next()),
            };

            match (place, action) {
                _ if postponed.contains(&job) => {}
                (Some(Place::Behind(shard)), _) => return self.relay(shard).await,
                (Some(place @ (Place::In(shard) | Place::Beside(shard))), _) => {
                    last_places.insert(job, place);
                    placed.push((shard, (n, place)));
                }
                // The earlier row may free the id.
                _ if earlier.is_some() => _ = postponed.insert(job),
                (Some(Place::Taken(state, due_ms)), RowAction::Enqueue(new_job, _)) => {
                    let Some(id) = &new_job.id else { continue };
                    answers[n] = Some(match self.is_kept(new_job, id).await? {
                        true => RowReply::Result(RowResult::Kept),
                        false => RowReply::Conflict(state, due_ms),
                    });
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
            for ((n, _), answer) in rows.iter().zip(shard_answers.unwrap_or_default()) {
                answers[*n] = Some(answer);
            }
        }
        Ok(())
    }

    /// The place of the stored job of each cancel and reschedule. Searches in the order in which a job can move.
    async fn locate_targets(&self, actions: &[&RowAction]) -> Result<Vec<Place>, StoreError> {
        let mut jobs: Vec<JobRef> = Vec::new();
        for action in actions {
            if let RowAction::Cancel(target) | RowAction::Reschedule { target, .. } = action {
                jobs.push(target.job.clone());
            }
        }
        let mut places = vec![Place::In(HOME); jobs.len()];
        if jobs.is_empty() {
            return Ok(places);
        }

        self.relay_all().await?;
        // For a name that several shards know, the first counts.
        for shard in searched_first(&self.map(), &jobs).into_iter().rev() {
            let found = self.shard(shard).locate(&jobs).await?;
            for (place, found) in places.iter_mut().zip(found) {
                if found.is_some() {
                    *place = Place::Beside(shard);
                }
            }
        }
        if places.contains(&Place::In(HOME)) {
            self.relay_all().await?;
        }
        Ok(places)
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
        for (n, place) in rows {
            guard.add(wish_of(&call.rows[*n].action), *place);
            commands.push(call.rows[*n].clone());
        }

        let part = RowCall {
            database: call.database.clone(),
            retention: call.retention,
            rows: commands,
        };
        let answers = self.guarded(shard, guard).apply_rows(&part).await;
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
