//! Counts, pauses, resumes and purges queues across all shards.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::operate::counts::{DUE_MINUTES, DueJobsByMinute};
use hourhand_store::{
    BacklogsByLane, CountJobs, ManageQueues, NamespaceCounts, PurgeProgress, QueueAndLaneCounts,
    QueueCounts, QueueSelection, StoreError, WaitingJobCountsByLane,
};

use super::{ClusterStore, HOME_SHARD, run_concurrently};

#[async_trait]
impl CountJobs for ClusterStore {
    async fn count_lanes(
        &self,
        selection: QueueSelection<'_>,
    ) -> Result<QueueAndLaneCounts, StoreError> {
        let mut shards = self
            .call_used_shards(|shard| shard.count_lanes(selection))
            .await?;
        if selection == QueueSelection::Busy
            && shards.len() > 1
            && shards.iter().any(|shard| shard.counts.left_out)
        {
            // A queue that is busy in one shard may be idle in another, which leaves it out but
            // holds part of its totals. So count again.
            let busy: Vec<Name> = shards
                .iter()
                .flat_map(|shard| &shard.counts.queues)
                .map(|queue| queue.queue.clone())
                .collect();
            shards = self
                .call_used_shards(|shard| shard.count_lanes_with_busy(selection, &busy))
                .await?;
        }

        let mut backlogs = BacklogsByLane::default();
        let mut waiting = WaitingJobCountsByLane::default();
        for shard in &shards {
            for (lane, backlog) in &shard.backlogs.0 {
                backlogs.add(lane, *backlog);
            }
            for (lane, jobs) in &shard.waiting.0 {
                waiting.add(lane, *jobs);
            }
        }

        let shards: Vec<NamespaceCounts> = shards.into_iter().map(|shard| shard.counts).collect();
        let mut queues: BTreeMap<&Name, QueueCounts> = BTreeMap::new();
        for queue in shards.iter().flat_map(|counts| &counts.queues) {
            queues
                .entry(&queue.queue)
                .and_modify(|sum| sum.add(queue))
                .or_insert_with(|| queue.clone());
        }

        let sum = |field: fn(&NamespaceCounts) -> u64| shards.iter().map(field).sum();
        let counts = NamespaceCounts {
            queues: queues.into_values().collect(),
            now_ms: shards[HOME_SHARD].now_ms,
            stale_total: sum(|counts| counts.stale_total),
            orphans: sum(|counts| counts.orphans),
            quarantined: sum(|counts| counts.quarantined),
            left_out: shards.iter().any(|counts| counts.left_out),
        };
        Ok(QueueAndLaneCounts {
            counts,
            backlogs,
            waiting,
        })
    }

    async fn count_due_by_minute(&self, after_ms: u64) -> Result<DueJobsByMinute, StoreError> {
        let shards = self
            .call_used_shards(|shard| shard.count_due_by_minute(after_ms))
            .await?;

        let mut due = [0; DUE_MINUTES];
        for shard in shards {
            for (sum, jobs) in due.iter_mut().zip(shard) {
                *sum += jobs;
            }
        }
        Ok(due)
    }

    async fn takes_jobs(&self) -> Result<(), StoreError> {
        self.call_used_shards(|shard| shard.takes_jobs())
            .await
            .map(drop)
    }
}

#[async_trait]
impl ManageQueues for ClusterStore {
    // Pause shard 0 before reading the map: a concurrent `set_shards` copies the paused queues from
    // shard 0.
    async fn pause(&self, queue: &Name) -> Result<(), StoreError> {
        self.home_shard().pause(queue).await?;

        let others = 1..self.read_map().await?.max_shard_count();
        run_concurrently(others, |shard| self.shard(shard).pause(queue))
            .await
            .map(drop)
            .map_err(partly_done_error)
    }

    async fn resume(&self, queue: &Name) -> Result<(), StoreError> {
        self.home_shard().resume(queue).await?;

        let others = 1..self.read_map().await?.max_shard_count();
        run_concurrently(others, |shard| self.shard(shard).resume(queue))
            .await
            .map(drop)
            .map_err(partly_done_error)
    }

    /// The caller passes the purge mark of shard 0. This store keeps the marks of the other shards
    /// between steps.
    async fn purge_step(
        &self,
        queue: &Name,
        mark: Option<u64>,
    ) -> Result<PurgeProgress, StoreError> {
        let mark = match mark {
            Some(mark) => mark,
            None => self.purge_mark(queue).await?,
        };

        let others = self
            .0
            .purge_marks
            .lock()
            .get(queue)
            .cloned()
            .unwrap_or_default();
        let marks: Vec<(usize, u64)> = [(HOME_SHARD, mark)].into_iter().chain(others).collect();
        let steps = run_concurrently(marks.clone(), |(shard, mark)| {
            self.shard(shard).purge_step(queue, Some(mark))
        })
        .await;
        let steps = if marks.len() > 1 {
            steps.map_err(partly_done_error)?
        } else {
            steps?
        };

        let more = steps.iter().any(|step| step.more);
        if !more {
            self.0.purge_marks.lock().remove(queue);
        }
        Ok(PurgeProgress {
            jobs: steps.iter().map(|step| step.jobs).sum(),
            more,
            mark,
        })
    }

    async fn purge_mark(&self, queue: &Name) -> Result<u64, StoreError> {
        self.relay_all_outboxes().await?;

        let shards = self.cached_map().used_shards();
        let marks =
            run_concurrently(shards.clone(), |shard| self.shard(shard).purge_mark(queue)).await?;

        let others = shards.into_iter().zip(marks.iter().copied()).skip(1);
        self.0
            .purge_marks
            .lock()
            .insert(queue.clone(), others.collect());
        Ok(marks[HOME_SHARD])
    }
}

fn partly_done_error(error: StoreError) -> StoreError {
    StoreError::Unreachable(format!(
        "not done in all shards, so repeat it: {}",
        error.text()
    ))
}

impl ClusterStore {
    /// Copies the paused queues from the other shards to a shard that is new or has lost data.
    pub(super) async fn restore_pauses(&self, shard: usize) -> Result<(), StoreError> {
        let sources = if shard == HOME_SHARD {
            self.cached_map().other_used_shards()
        } else {
            vec![HOME_SHARD]
        };

        // Read this shard's pauses first: a resume reaches shard 0 first, so this order doesn't
        // undo it.
        let already_paused = self.paused_queues_in(shard).await?;
        for source in sources {
            let paused = self.paused_queues_in(source).await?;
            for queue in paused.difference(&already_paused) {
                self.shard(shard).pause(queue).await?;
            }
        }
        Ok(())
    }

    /// Makes the first `shards` shards pause exactly the queues that are paused in shard 0.
    pub(super) async fn copy_pauses(&self, shards: usize) -> Result<(), StoreError> {
        let mut wanted = self.paused_queues_in(HOME_SHARD).await?;
        loop {
            for shard in 1..shards {
                for queue in self
                    .paused_queues_in(shard)
                    .await?
                    .symmetric_difference(&wanted)
                {
                    let store = self.shard(shard);
                    if wanted.contains(queue) {
                        store.pause(queue).await?
                    } else {
                        store.resume(queue).await?
                    }
                }
            }

            // A pause or resume during the copy may have been overwritten: then copy again.
            let paused_now = self.paused_queues_in(HOME_SHARD).await?;
            if paused_now == wanted {
                return Ok(());
            }
            wanted = paused_now;
        }
    }

    pub(super) async fn paused_queues_in(
        &self,
        shard: usize,
    ) -> Result<BTreeSet<Name>, StoreError> {
        let queues = self.shard(shard).paused_queues().await?;
        Ok(queues.into_iter().collect())
    }
}
