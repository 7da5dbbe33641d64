//! Finds and changes single jobs, with their logs and journals, in whichever shard they are.

use async_trait::async_trait;
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::{check_logs, lasting_record};
use hourhand_store::records::journals::check_journals;
use hourhand_store::{
    Amendment, AttemptLog, Change, ChangeJobs, FindJobs, JobIds, JobLogs, JobRef, JournalWrite,
    Journals, KeptId, Life, ListQuery, LogWrite, Page, Settled, StoreError, StoredJournal, Verdict,
};

use super::map::Map;
use super::{ClusterStore, HOME, by_shard, in_shards};
use crate::RedisStore;
use crate::operate::list::list_of;

/// The shards to search before shard 0, where a moving job ends up. Version 0.3 printed lasting
/// names without the shard. Such a name is first that of a job in shard 0.
pub(super) fn searched_first(map: &Map, jobs: &[JobRef]) -> Vec<usize> {
    if jobs.iter().any(|job| lasting_record(&job.id).is_some()) {
        map.used()
    } else {
        map.others()
    }
}

impl ClusterStore {
    /// The shard that holds this job; shard 0 if there is no such job.
    async fn shard_with(&self, job: &JobRef) -> Result<&RedisStore, StoreError> {
        let map = self.read_map().await?;

        for shard in searched_first(&map, std::slice::from_ref(job)) {
            if self.shard(shard).locate_one(job).await?.is_some() {
                return Ok(self.shard(shard));
            }
        }
        Ok(self.home())
    }

    /// Like [`Self::shard_with`], but empties all outboxes first, so that a moving job is found
    /// too.
    async fn shard_after_relay(&self, job: &JobRef) -> Result<&RedisStore, StoreError> {
        self.relay_all().await?;
        self.shard_with(job).await
    }

    /// Applies the change in this shard to the jobs that were not found so far, and updates their
    /// verdicts.
    async fn change_in(
        &self,
        shard: usize,
        jobs: &[JobRef],
        change: Change,
        by: &str,
        verdicts: &mut [Verdict],
    ) -> Result<(), StoreError> {
        let indexes: Vec<usize> = (0..jobs.len())
            .filter(|index| verdicts[*index] == Verdict::NotFound)
            .collect();
        if indexes.is_empty() {
            return Ok(());
        }

        let not_found: Vec<JobRef> = indexes.iter().map(|index| jobs[*index].clone()).collect();
        let answers = self.shard(shard).change(&not_found, change, by).await?;
        for (index, verdict) in indexes.into_iter().zip(answers) {
            verdicts[index] = verdict;
        }
        Ok(())
    }
}

#[async_trait]
impl FindJobs for ClusterStore {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        let mut found = self.in_all(|shard| shard.find(queue, id)).await?.concat();
        if found.is_empty() && !self.map().is_single() {
            self.relay_all().await?;
            found = self.in_all(|shard| shard.find(queue, id)).await?.concat();
        }

        // A job that is moving between shards may be found in both. For a lasting name, the first
        // shard counts.
        found.sort_by(|a, b| a.job.queue.cmp(&b.job.queue));
        found.dedup_by(|a, b| {
            a.job == b.job || (a.job.queue == b.job.queue && lasting_record(id).is_some())
        });
        Ok(found)
    }

    async fn list(&self, query: &ListQuery) -> Result<Page<JobView>, StoreError> {
        let used = self.read_map().await?.used();
        let shards: Vec<_> = used
            .into_iter()
            .map(|shard| (shard, self.shard(shard)))
            .collect();
        list_of(&shards, query).await
    }

    async fn life(&self, job: &JobRef) -> Result<Option<Life>, StoreError> {
        match self.shard_with(job).await?.life(job).await? {
            None => self.shard_after_relay(job).await?.life(job).await,
            life => Ok(life),
        }
    }
}

#[async_trait]
impl ChangeJobs for ClusterStore {
    /// Searches in the order in which a job can move, so that none is missed: from an outbox into
    /// its shard, then through that shard's outbox into shard 0.
    async fn change(
        &self,
        jobs: &[JobRef],
        change: Change,
        by: &str,
    ) -> Result<Vec<Verdict>, StoreError> {
        let mut verdicts = vec![Verdict::NotFound; jobs.len()];
        let mut relay_result = self.relay_all().await;
        if self.map().is_single() {
            relay_result?;
            return self.home().change(jobs, change, by).await;
        }

        let change_result: Result<(), StoreError> = async {
            for shard in searched_first(&self.map(), jobs) {
                self.change_in(shard, jobs, change, by, &mut verdicts)
                    .await?;
            }

            if relay_result.is_ok() && verdicts.contains(&Verdict::NotFound) {
                relay_result = self.relay_all().await;
            }
            self.change_in(HOME, jobs, change, by, &mut verdicts)
                .await?;

            // A job that was not found may be in an outbox.
            if verdicts.contains(&Verdict::NotFound) {
                relay_result
            } else {
                Ok(())
            }
        }
        .await;

        match change_result {
            Ok(()) => Ok(verdicts),
            Err(error) if verdicts.iter().all(|verdict| *verdict == Verdict::NotFound) => {
                Err(error)
            }
            Err(error) => Err(StoreError::Unreachable(format!(
                "not all shards have changed their jobs: {}",
                error.text()
            ))),
        }
    }

    async fn amend(&self, job: &JobRef, edit: &Amendment, by: &str) -> Result<Verdict, StoreError> {
        match self.shard_with(job).await?.amend(job, edit, by).await? {
            Verdict::NotFound => {
                let shard = self.shard_after_relay(job).await?;
                shard.amend(job, edit, by).await
            }
            verdict => Ok(verdict),
        }
    }

    async fn release(&self, job: &JobRef) -> Result<Verdict, StoreError> {
        match self.shard_with(job).await?.release(job).await? {
            Verdict::NotFound => self.shard_after_relay(job).await?.release(job).await,
            verdict => Ok(verdict),
        }
    }
}

#[async_trait]
impl JobIds for ClusterStore {
    async fn kept_ids(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<KeptId>, StoreError> {
        let mut kept = self
            .in_all(|shard| shard.kept_ids(queue, id))
            .await?
            .concat();
        kept.sort_by(|a, b| a.queue.cmp(&b.queue));
        Ok(kept)
    }

    async fn free_ids(&self, ids: &[JobRef]) -> Result<Vec<bool>, StoreError> {
        let freed = self.in_all(|shard| shard.free_ids(ids)).await?;

        Ok((0..ids.len())
            .map(|index| freed.iter().any(|in_shard| in_shard[index]))
            .collect())
    }
}

#[async_trait]
impl JobLogs for ClusterStore {
    async fn write_logs(&self, logs: &[LogWrite]) -> Result<Vec<Settled>, StoreError> {
        check_logs(logs)?;

        let write =
            |shard, group: Vec<_>| async move { self.shard(shard).write_logs(&group).await };
        by_shard(in_shards(logs, |log| &mut log.lease), write).await
    }

    async fn marked_logs(&self, job: &JobRef) -> Result<Vec<AttemptLog>, StoreError> {
        self.shard_with(job).await?.marked_logs(job).await
    }
}

#[async_trait]
impl Journals for ClusterStore {
    async fn write_journals(&self, journals: &[JournalWrite]) -> Result<Vec<Settled>, StoreError> {
        check_journals(journals)?;

        let write =
            |shard, group: Vec<_>| async move { self.shard(shard).write_journals(&group).await };
        by_shard(in_shards(journals, |journal| &mut journal.lease), write).await
    }

    async fn copy_journal(
        &self,
        job: &JobRef,
        journal: &StoredJournal,
    ) -> Result<bool, StoreError> {
        self.shard_with(job).await?.copy_journal(job, journal).await
    }

    async fn journal(
        &self,
        job: &JobRef,
        attempt: Option<u32>,
    ) -> Result<Option<StoredJournal>, StoreError> {
        self.shard_with(job).await?.journal(job, attempt).await
    }
}
