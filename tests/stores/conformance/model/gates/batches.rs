//! The model's batches. A batch stores its state and its counts. Its open members, and the last jobs that run after it,
//! are computed from the list of jobs.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use hourhand_core::job::facts::{META_BATCH, set};
use hourhand_core::job::{ConcurrencyKey, JobState};
use hourhand_store::{BatchSnapshot, BatchState, DeleteBatchOutcome};

use crate::model::coverage::StoreRule;
use crate::model::job::ModelJob;
use crate::model::state::{JobKey, StoreModel, key_of};
use crate::model::window::TimeWindow;

/// How long a batch without open members and last jobs is kept, in milliseconds.
pub(crate) const IDLE_BATCH_RETENTION_MS: u64 = 12 * 3_600_000;
/// The states of finished jobs, in the order of a batch's counts.
pub(crate) const FINAL_STATES: [JobState; 3] =
    [JobState::Completed, JobState::Dead, JobState::Cancelled];

#[derive(Debug, Clone)]
pub(crate) struct ModelBatch {
    state: BatchState,
    /// Completed, dead and cancelled members.
    ended: [u64; 3],
    changed: TimeWindow,
}

impl ModelBatch {
    fn new(now: TimeWindow) -> Self {
        Self {
            state: BatchState::Open,
            ended: [0; 3],
            changed: now,
        }
    }
}

impl ModelJob {
    /// The batch whose end it waits for.
    pub(crate) fn awaited_batch(&self) -> Option<&str> {
        let Some(ConcurrencyKey::AfterBatch(batch)) = self.job.key() else {
            return None;
        };
        (!self.has_batch_counts).then_some(batch)
    }
}

impl StoreModel {
    /// The members that have not ended.
    pub(crate) fn members(&self, name: &str) -> Vec<&JobKey> {
        let members = self
            .jobs
            .iter()
            .filter(|(_, job)| job.is_member && job.job.batch() == Some(name));
        members.map(|(key, _)| key).collect()
    }

    fn last_jobs(&self, name: &str) -> Vec<&JobKey> {
        let last = self
            .jobs
            .iter()
            .filter(|(_, job)| job.is_waiting() && job.awaited_batch() == Some(name));
        last.map(|(key, _)| key).collect()
    }

    fn is_in_use(&self, name: &str) -> bool {
        !self.members(name).is_empty() || !self.last_jobs(name).is_empty()
    }

    /// Whether the store may forget a batch.
    fn is_old(&self, name: &str, now: TimeWindow) -> bool {
        self.batches
            .get(name)
            .is_some_and(|batch| batch.changed.lo + IDLE_BATCH_RETENTION_MS <= now.hi)
            && !self.is_in_use(name)
    }

    pub(crate) fn has_old_batch(&self, now: TimeWindow) -> bool {
        self.batches.keys().any(|name| self.is_old(name, now))
    }

    /// Whether a batch has got members, and has not ended.
    pub(crate) fn has_begun(&self, name: &str) -> bool {
        let batch = self
            .batches
            .get(name)
            .filter(|batch| batch.state != BatchState::Ended);
        batch.is_some_and(|batch| batch.ended != [0; 3] || !self.members(name).is_empty())
    }

    /// Call this before a new job is added to the list.
    pub(crate) fn join_batches(&mut self, job: &ModelJob, now: TimeWindow) {
        if let Some(name) = job.job.batch() {
            self.add_member(name, now);
        }
        if let Some(name) = job.awaited_batch() {
            self.await_batch(name, now);
        }
    }

    fn add_member(&mut self, name: &str, now: TimeWindow) {
        let is_over = self
            .batches
            .get(name)
            .is_some_and(|batch| batch.state != BatchState::Open);
        if self.members(name).is_empty() && (is_over || self.is_old(name, now)) {
            self.batches.remove(name);
            self.coverage.add(StoreRule::BatchBeginsAgain);
        }

        let batch = self
            .batches
            .entry(name.to_owned())
            .or_insert(ModelBatch::new(now));
        batch.changed = now;
    }

    /// A rescheduled job joins a batch. Its former batch does not count it.
    pub(crate) fn move_to_batch(&mut self, key: &JobKey, name: &str, now: TimeWindow) {
        if self.members(name).contains(&key) {
            return;
        }

        self.add_member(name, now);
        let Some(job) = self.jobs.get_mut(key) else {
            return;
        };

        let former = job.job.batch().filter(|_| job.is_member);
        if let Some(batch) = former.and_then(|name| self.batches.get_mut(name)) {
            batch.changed = now;
        }

        set(&mut job.job.meta, META_BATCH, name.to_owned());
        job.is_member = true;
        self.coverage.add(StoreRule::RescheduleJoinsBatch);
    }

    /// A finished job that is requeued rejoins its batch, if that hasn't ended and counts a job in its state.
    pub(crate) fn rejoin_batch(&mut self, key: &JobKey, now: TimeWindow) -> Option<()> {
        let job = self.jobs.get_mut(key)?;
        let state = job.finished()?.state;
        let name = job.job.batch()?.to_owned();
        let batch = self.batches.get_mut(&name)?;

        let index = FINAL_STATES.iter().position(|end| *end == state)?;
        if batch.state == BatchState::Ended || batch.ended[index] == 0 {
            return None;
        }

        batch.ended[index] -= 1;
        batch.changed = now;
        self.jobs.get_mut(key)?.is_member = true;
        self.coverage.add(StoreRule::RequeueRejoinsBatch);
        Some(())
    }

    /// A last job begins to wait.
    pub(crate) fn await_batch(&mut self, name: &str, now: TimeWindow) {
        let mut batch = ModelBatch::new(now);
        if let Some(old) = self.batches.get(name)
            && old.state != BatchState::Ended
        {
            batch.ended = old.ended;
        }

        self.batches.insert(name.to_owned(), batch);
    }

    /// Call this after a job has left the list or has ended. `job` is the job before that. `end` is `None` if another
    /// job has replaced it.
    pub(crate) fn leave_batches(&mut self, job: &ModelJob, end: Option<JobState>, now: TimeWindow) {
        let own_batch = job.job.batch().filter(|_| job.is_member);
        if let Some(batch) = own_batch.and_then(|name| self.batches.get_mut(name)) {
            for (count, state) in batch.ended.iter_mut().zip(FINAL_STATES) {
                *count += u64::from(end == Some(state));
            }
            batch.changed = now;
        }

        let abandoned = job
            .awaited_batch()
            .filter(|name| self.last_jobs(name).is_empty());
        if let Some(batch) = abandoned.and_then(|name| self.batches.get_mut(name)) {
            batch.state = BatchState::GivenUp;
            batch.changed = now;
            self.coverage.add(StoreRule::BatchIsGivenUp);
        }
    }

    /// The first claim of a last job ends its batch. All waiting last jobs get the counts as their payload.
    pub(crate) fn end_batch_of(&mut self, key: &JobKey, now: TimeWindow) {
        let Some(name) = self
            .jobs
            .get(key)
            .and_then(ModelJob::awaited_batch)
            .map(str::to_owned)
        else {
            return;
        };

        let last_jobs: Vec<JobKey> = self.last_jobs(&name).into_iter().cloned().collect();
        let Some(batch) = self.batches.get_mut(&name) else {
            return;
        };
        batch.state = BatchState::Ended;
        batch.changed = now;

        let [completed, dead, cancelled] = batch.ended;
        let jobs = completed + dead + cancelled;
        let counts = format!(
            r#"{{"batch":"{name}","jobs":{jobs},"completed":{completed},"dead":{dead},"cancelled":{cancelled}}}"#
        );

        for key in &last_jobs {
            let job = self.jobs.get_mut(key).expect("a listed job");
            // A job that was requeued after its own batch was gone keeps the counts that it had.
            if jobs > 0 || !job.was_requeued || job.job.payload.is_empty() {
                job.job.payload = counts.clone().into();
            }
            job.has_batch_counts = true;
        }

        self.coverage.add_if(jobs > 0, StoreRule::BatchEnds);
        self.coverage.add_if(
            jobs > 0 && last_jobs.len() > 1,
            StoreRule::BatchEndsForSeveral,
        );
    }

    pub(crate) fn delete_batch(
        &mut self,
        name: &str,
        reply: &DeleteBatchOutcome,
        now: TimeWindow,
    ) -> Result<()> {
        let exists = self.batches.contains_key(name);
        let is_in_use = self.is_in_use(name);

        match reply {
            DeleteBatchOutcome::InUse(observed) if is_in_use => self.check_batch(observed)?,
            DeleteBatchOutcome::Done if exists && !is_in_use => {
                self.batches.remove(name);
            }
            DeleteBatchOutcome::NotFound if !exists || self.is_old(name, now) => return Ok(()),
            _ => anyhow::bail!(
                "{reply:?}, and the batch is {:?}, in use: {is_in_use}",
                self.batches.get(name)
            ),
        }

        self.coverage.add(if is_in_use {
            StoreRule::BatchIsInUse
        } else {
            StoreRule::BatchIsDeleted
        });
        Ok(())
    }

    /// Compares all batches.
    pub(crate) fn check_batches(
        &mut self,
        observed: &[BatchSnapshot],
        now: TimeWindow,
    ) -> Result<()> {
        for name in self.batches.keys().cloned().collect::<Vec<_>>() {
            if observed.iter().all(|observed| observed.name != name) {
                ensure!(
                    self.is_old(&name, now),
                    "batch {name} is gone, expected {:?}",
                    self.batches[&name]
                );
                self.batches.remove(&name);
            }
        }

        observed
            .iter()
            .try_for_each(|observed| self.check_batch(observed))
    }

    fn check_batch(&self, observed: &BatchSnapshot) -> Result<()> {
        let batch = self
            .batches
            .get(&observed.name)
            .with_context(|| format!("there should be no {observed:?}"))?;

        let last_jobs: BTreeSet<JobKey> = observed.last_jobs.iter().map(key_of).collect();
        let actual = (
            observed.state,
            observed.open,
            [observed.completed, observed.dead, observed.cancelled],
            last_jobs,
        );

        let last_jobs: BTreeSet<JobKey> = self
            .last_jobs(&observed.name)
            .into_iter()
            .cloned()
            .collect();
        let expected = (
            batch.state,
            self.members(&observed.name).len() as u64,
            batch.ended,
            last_jobs,
        );

        ensure!(
            actual == expected,
            "batch {} is {actual:?}, expected {expected:?}",
            observed.name
        );
        Ok(())
    }
}
