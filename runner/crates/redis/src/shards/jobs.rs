//! Finds and changes single jobs, with their logs and journals, in whichever shard they are.

use async_trait::async_trait;
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::check_logs;
use hourhand_store::records::journals::check_journals;
use hourhand_store::{
    AttemptLog, ChangeJobs, FindJobs, JobAmendment, JobChange, JobChangeOutcome,
    JobIdReservationStore, JobListQuery, JobLogStore, JobRef, JournalStore, JournalWrite, LogWrite,
    Page, ReservedJobId, SettleReply, StoreError, StoredJournal,
};

use super::{ClusterStore, HOME_SHARD, call_per_shard, localize_leases};
use crate::RedisStore;
use crate::operate::list::list_across_shards;

impl ClusterStore {
    /// The shard that holds this job; shard 0 if there is no such job.
    async fn shard_holding(&self, job: &JobRef) -> Result<&RedisStore, StoreError> {
        let map = self.read_map().await?;

        for shard in map.other_used_shards() {
            if self.shard(shard).locate_one(job).await?.is_some() {
                return Ok(self.shard(shard));
            }
        }
        Ok(self.home_shard())
    }

    /// Like [`Self::shard_holding`], but empties all outboxes first, so that a moving job is found
    /// too.
    async fn shard_holding_after_relay(&self, job: &JobRef) -> Result<&RedisStore, StoreError> {
        self.relay_all_outboxes().await?;
        self.shard_holding(job).await
    }

    /// Applies the change in this shard to the jobs that were not found so far, and updates their
    /// outcomes.
    async fn change_in_shard(
        &self,
        shard: usize,
        jobs: &[JobRef],
        change: JobChange,
        by: &str,
        outcomes: &mut [JobChangeOutcome],
    ) -> Result<(), StoreError> {
        let indexes: Vec<usize> = (0..jobs.len())
            .filter(|index| outcomes[*index] == JobChangeOutcome::NotFound)
            .collect();
        if indexes.is_empty() {
            return Ok(());
        }

        let not_found: Vec<JobRef> = indexes.iter().map(|index| jobs[*index].clone()).collect();
        let answers = self.shard(shard).change(&not_found, change, by).await?;
        for (index, outcome) in indexes.into_iter().zip(answers) {
            outcomes[index] = outcome;
        }
        Ok(())
    }
}

#[async_trait]
impl FindJobs for ClusterStore {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        let mut found = self
            .call_used_shards(|shard| shard.find(queue, id))
            .await?
            .concat();
        if found.is_empty() && !self.cached_map().uses_only_home() {
            self.relay_all_outboxes().await?;
            found = self
                .call_used_shards(|shard| shard.find(queue, id))
                .await?
                .concat();
        }

        // A job that is moving between shards may be found in both.
        found.sort_by(|a, b| a.job.queue.cmp(&b.job.queue));
        found.dedup_by(|a, b| a.job == b.job);
        Ok(found)
    }

    async fn list(&self, query: &JobListQuery) -> Result<Page<JobView>, StoreError> {
        let used = self.read_map().await?.used_shards();
        let shards: Vec<_> = used
            .into_iter()
            .map(|shard| (shard, self.shard(shard)))
            .collect();
        list_across_shards(&shards, query).await
    }

    async fn awaited_batch(&self, job: &JobRef) -> Result<Option<String>, StoreError> {
        self.shard_holding(job).await?.awaited_batch(job).await
    }
}

#[async_trait]
impl ChangeJobs for ClusterStore {
    /// Searches in the order in which a job can move, so that none is missed: from an outbox into
    /// its shard, then through that shard's outbox into shard 0.
    async fn change(
        &self,
        jobs: &[JobRef],
        change: JobChange,
        by: &str,
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        let mut outcomes = vec![JobChangeOutcome::NotFound; jobs.len()];
        let mut relay_result = self.relay_all_outboxes().await;
        if self.cached_map().uses_only_home() {
            relay_result?;
            return self.home_shard().change(jobs, change, by).await;
        }

        let change_result: Result<(), StoreError> = async {
            for shard in self.cached_map().other_used_shards() {
                self.change_in_shard(shard, jobs, change, by, &mut outcomes)
                    .await?;
            }

            if relay_result.is_ok() && outcomes.contains(&JobChangeOutcome::NotFound) {
                relay_result = self.relay_all_outboxes().await;
            }
            self.change_in_shard(HOME_SHARD, jobs, change, by, &mut outcomes)
                .await?;

            // A job that was not found may be in an outbox.
            if outcomes.contains(&JobChangeOutcome::NotFound) {
                relay_result
            } else {
                Ok(())
            }
        }
        .await;

        match change_result {
            Ok(()) => Ok(outcomes),
            Err(error)
                if outcomes
                    .iter()
                    .all(|outcome| *outcome == JobChangeOutcome::NotFound) =>
            {
                Err(error)
            }
            Err(error) => Err(StoreError::Unreachable(format!(
                "not all shards have changed their jobs: {}",
                error.text()
            ))),
        }
    }

    async fn amend(
        &self,
        job: &JobRef,
        amendment: &JobAmendment,
        by: &str,
    ) -> Result<JobChangeOutcome, StoreError> {
        match self
            .shard_holding(job)
            .await?
            .amend(job, amendment, by)
            .await?
        {
            JobChangeOutcome::NotFound => {
                let shard = self.shard_holding_after_relay(job).await?;
                shard.amend(job, amendment, by).await
            }
            outcome => Ok(outcome),
        }
    }

    async fn release(&self, job: &JobRef) -> Result<JobChangeOutcome, StoreError> {
        match self.shard_holding(job).await?.release(job).await? {
            JobChangeOutcome::NotFound => {
                self.shard_holding_after_relay(job)
                    .await?
                    .release(job)
                    .await
            }
            outcome => Ok(outcome),
        }
    }
}

#[async_trait]
impl JobIdReservationStore for ClusterStore {
    async fn kept_ids(
        &self,
        queue: Option<&Name>,
        id: &JobId,
    ) -> Result<Vec<ReservedJobId>, StoreError> {
        let mut kept = self
            .call_used_shards(|shard| shard.kept_ids(queue, id))
            .await?
            .concat();
        kept.sort_by(|a, b| a.queue.cmp(&b.queue));
        Ok(kept)
    }

    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError> {
        let freed = self.call_used_shards(|shard| shard.free_ids(ids)).await?;

        Ok((0..ids.len())
            .map(|index| freed.iter().any(|in_shard| in_shard[index]))
            .collect())
    }
}

#[async_trait]
impl JobLogStore for ClusterStore {
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<SettleReply>, StoreError> {
        check_logs(logs)?;

        let write =
            |shard, group: Vec<_>| async move { self.shard(shard).write_logs(&group).await };
        call_per_shard(localize_leases(logs, |log| &mut log.lease), write).await
    }

    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        self.shard_holding(job).await?.marked_logs(job).await
    }
}

#[async_trait]
impl JournalStore for ClusterStore {
    async fn write_journals(
        &self,
        journals: &[JournalWrite],
    ) -> Result<Vec<SettleReply>, StoreError> {
        check_journals(journals)?;

        let write =
            |shard, group: Vec<_>| async move { self.shard(shard).write_journals(&group).await };
        call_per_shard(
            localize_leases(journals, |journal| &mut journal.lease),
            write,
        )
        .await
    }

    async fn copy_journal(
        &self,
        job: &JobRef,
        journal: &StoredJournal,
    ) -> Result<bool, StoreError> {
        self.shard_holding(job)
            .await?
            .copy_journal(job, journal)
            .await
    }

    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError> {
        self.shard_holding(job).await?.journal(job, attempt).await
    }
}
