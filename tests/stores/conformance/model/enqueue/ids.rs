//! Several jobs of one id: when the id is free, which jobs the next one follows, and the names of the earlier ones.

use anyhow::{Context, Result};
use hourhand_core::job::{ConcurrencyKey, IdReservation, NewJob, id_until};

use super::is_debounce;
use crate::model::coverage::StoreRule;
use crate::model::job::ModelJob;
use crate::model::ops::StoreOp;
use crate::model::state::{JobKey, StepObservation, StoreModel, key_of_job};
use crate::model::window::TimeWindow;

impl StoreModel {
    /// Whether a job has given up its id before the usual time.
    pub(crate) fn has_freed_id(&mut self, new_job: &NewJob, key: &JobKey, now: TimeWindow) -> bool {
        let old = self.jobs.get(key);
        if old.is_some_and(|old| old.is_superseded) {
            return false;
        }

        let has_ended = old.is_none_or(|old| old.finished().is_some());
        let has_started = has_ended || old.is_some_and(|old| old.has_started(now));

        // The last job of the next batch of a name may have the id of the one before.
        let is_last_job = old.is_some_and(ModelJob::is_last_job);
        let has_had_turn = has_started || old.is_some_and(|old| old.has_had_turn);
        let is_over = has_ended || (is_last_job && has_had_turn);
        if is_over
            && matches!(new_job.key(), Some(ConcurrencyKey::AfterBatch(batch)) if self.has_begun(batch))
        {
            return true;
        }

        let Some(old) = old else { return false };
        if old.finished().is_none() && old.has_expired(now.lo) && !old.may_have_written() {
            self.coverage.add(if old.has_run {
                StoreRule::FailedJobFreesId
            } else {
                StoreRule::ExpiryFreesId
            });
            return true;
        }

        if is_debounce(new_job) && old.is_waiting() && old.doubt.is_ending() {
            self.coverage.add(StoreRule::EndingJobFreesId);
            return true;
        }

        let is_free = match id_until(&old.job.meta) {
            None => false,
            Some(IdReservation::Started) => has_started,
            Some(IdReservation::Ended) => has_ended,
            Some(IdReservation::For(ms)) => has_ended && old.enqueued.hi + ms <= now.lo,
        };
        let rule = if has_ended {
            StoreRule::EndFreesId
        } else {
            StoreRule::StartFreesId
        };
        self.coverage.add_if(is_free, rule);
        is_free
    }

    /// The records that the next job of an id follows, oldest first.
    pub(super) fn open_records_of_id(&self, key: &JobKey, now_ms: u64) -> Vec<u64> {
        let Some(holder) = self.jobs.get(key) else {
            return Vec::new();
        };

        let all = self
            .earlier_jobs(holder)
            .into_iter()
            .map(|key| &self.jobs[&key])
            .chain([holder]);
        all.filter(|job| job.is_open(now_ms))
            .filter_map(|job| job.record)
            .collect()
    }

    /// The jobs that a job follows, as far as they exist.
    pub(crate) fn earlier_jobs(&self, job: &ModelJob) -> Vec<JobKey> {
        job.follows
            .iter()
            .filter_map(|record| self.key_by_record(*record))
            .collect()
    }

    /// Names a job that has lost its id after its record. An unknown record has a placeholder until the end of the step.
    pub(crate) fn insert_superseded(&mut self, mut old: ModelJob) {
        let is_unknown = old.record.is_none();
        let placeholder = u64::MAX - self.placeholders.len() as u64;
        old.supersede(old.record.unwrap_or(placeholder));

        let key = key_of_job(&old.job);
        if is_unknown {
            self.placeholders.push(key.clone());
        }
        self.jobs.insert(key, old);
    }

    /// The ids that a step may take from a job. Only the store knows the record of a job that was never claimed.
    pub(crate) fn contested_ids(&self, op: &StoreOp) -> Vec<JobKey> {
        let ids = op.new_ids();
        let is_contested = |key: &&JobKey| {
            self.jobs.contains_key(*key) || ids.iter().filter(|other| other == key).count() > 1
        };
        ids.iter().filter(is_contested).cloned().collect()
    }

    /// Replaces the placeholders by the records that the store shows.
    pub(crate) fn resolve_placeholders(&mut self, observed: &StepObservation) -> Result<()> {
        for key in std::mem::take(&mut self.placeholders) {
            let Some(mut job) = self.jobs.remove(&key) else {
                continue;
            };

            let prefix = format!("{}~", job.own_id);
            let names = observed
                .views
                .keys()
                .filter(|name| name.0 == key.0 && !self.jobs.contains_key(*name));
            let records =
                names.filter_map(|(_, name)| name.as_str().strip_prefix(&prefix)?.parse().ok());
            let record = records
                .min()
                .with_context(|| format!("no new name begins with {prefix}"))?;

            job.record = Some(record);
            self.insert_superseded(job);
        }
        Ok(())
    }
}
