//! An enqueue that replaces or reschedules the waiting job with its id.

use hourhand_core::job::facts::{
    META_BATCH, META_DEADLINE, META_EXPIRES, META_FOLLOWS, META_INBOX, META_REQUEST,
    META_SUPERSEDES, set, value,
};
use hourhand_core::job::{Job, Mark, NewJob, OnConflict};
use hourhand_store::{EnqueueDisposition, EnqueueReply, Lane, StoreError};

use super::{JobEnqueuer, to_stored_job};
use crate::tables::batches;
use crate::tables::finish::delete_attachments;
use crate::tables::holders::JobWithoutPayload;
use crate::tables::rows::{JobHistoryRow, WaitingJobRow, insert_job, lane_part, meta_json};

impl JobEnqueuer<'_> {
    /// Replaces or reschedules the waiting job `old`, as `job` asks. `None` if `old` is unchanged.
    pub(super) fn debounce(
        &mut self,
        job: &NewJob,
        old: &JobWithoutPayload,
        mut due_ms: u64,
    ) -> Result<Option<EnqueueReply>, StoreError> {
        if let Some(max_wait_ms) = self.max_wait_ms(job, old) {
            due_ms = due_ms.min(old.job.enqueued_ms.saturating_add(max_wait_ms));
        }
        if due_ms <= self.tx.now_ms {
            // A due job that stays due keeps its place.
            due_ms = due_ms.min(old.row.due_ms());
        }

        match job.on_conflict {
            OnConflict::Unset | OnConflict::Keep | OnConflict::Reject => Ok(None),
            OnConflict::Replace => self
                .replace(&job.replacing(&old.job), old, due_ms)
                .map(Some),
            // A debounce does not change the pause before a retry.
            OnConflict::Reschedule if job.put_off_ms().is_some() && old.has_started(self.tx) => {
                self.reschedule(job, old, old.row.due_ms())
            }
            OnConflict::Reschedule => self.reschedule(job, old, due_ms),
        }
    }

    /// How long after its first enqueue `old` is due at the latest, if the debounce has a bound.
    /// The bound does not apply to a job that has started.
    fn max_wait_ms(&self, job: &NewJob, old: &JobWithoutPayload) -> Option<u64> {
        let max_wait_ms = job.put_off_ms()?;
        (!old.has_started(self.tx)).then_some(max_wait_ms)
    }

    /// The job to store in place of `old`: `job`, with the batch, times and metadata it inherits.
    fn replacement(&self, job: &NewJob, old: &JobWithoutPayload) -> Result<Job, StoreError> {
        let tx = self.tx;
        let requested = to_stored_job(job, &old.job.id, tx.now_ms);
        let mut new = requested.clone();

        if let Some(batch) = old.job.batch()
            && job.batch().is_none()
            && !is_last_job_of(&new, batch)
            && tx.exists("SELECT 1 FROM members WHERE record = ?1", [old.row.record])?
        {
            set(&mut new.meta, META_BATCH, batch.to_owned());
        }

        // The enqueue time identifies a run, so the new job must not have that of a started one.
        let has_started = old.has_started(tx);
        if has_started && new.enqueued_ms == old.job.enqueued_ms {
            new.enqueued_ms += 1;
        }
        if self.max_wait_ms(job, old).is_some() {
            new.enqueued_ms = old.job.enqueued_ms;
            copy_expiry(&mut new, &requested);
        }

        for key in [META_FOLLOWS, META_SUPERSEDES, META_INBOX] {
            if !has_started && let Some(inherited) = value(&old.job.meta, key) {
                set(&mut new.meta, key, inherited.to_owned());
            }
        }
        Ok(new)
    }

    /// Overwrites `old` with `job`, and deletes its history. The job stays in its batch, and keeps
    /// its place among the jobs of its id and of its key.
    fn replace(
        &mut self,
        job: &NewJob,
        old: &JobWithoutPayload,
        due_ms: u64,
    ) -> Result<EnqueueReply, StoreError> {
        let tx = self.tx;
        let record = old.row.record;
        let lane = tx.find_or_create_lane(&Lane::from(job))?.lane;
        let new = self.replacement(job, old)?;

        let is_first_in_line = "SELECT 1 FROM lines WHERE record = ?1 AND later = 0";
        let holds_key = job.key() == old.job.key() && tx.exists(is_first_in_line, [record])?;

        let entry = old.row.waiting_row();
        entry.delete(tx)?;
        batches::replace_membership(tx, record, || {
            tx.delete_job_records(record, record)?;
            insert_job(tx, record, lane, &new, due_ms, old.row.has_given_id)
        })?;
        if holds_key {
            tx.exec(
                "INSERT INTO places (gate, record) SELECT gate, record FROM keyed WHERE record = ?1",
                [record],
            )?;
        }

        if !self.created_records.contains(&record) {
            self.changed_records.insert(record);
            let mut past = JobHistoryRow::new(0, 0, due_ms, entry.place);
            past.marks.set(Mark::Ran, holds_key);
            past.save(tx, record)?;
            delete_attachments(tx, record)?;
        }

        let new_entry = WaitingJobRow {
            lane,
            part: lane_part(job.priority, 0),
            due_ms,
            attempt: 0,
            crashes: 0,
            anchor: tx.anchor_of(job.due),
            ..entry
        };
        self.inserter.insert(tx, &new_entry)?;
        Ok(self.waiting_reply(new.id, EnqueueDisposition::Replaced, due_ms))
    }

    /// Sets the due time, and the batch and expiry that `job` has. `None` if the job could not run then.
    fn reschedule(
        &mut self,
        job: &NewJob,
        old: &JobWithoutPayload,
        due_ms: u64,
    ) -> Result<Option<EnqueueReply>, StoreError> {
        let tx = self.tx;
        let record = old.row.record;

        let mut new = old.job.clone();
        if let Some(batch) = job.batch() {
            set(&mut new.meta, META_BATCH, batch.to_owned());
        }
        if let Some(request) = job.facts().request_hashes() {
            set(&mut new.meta, META_REQUEST, request.to_owned());
        }
        copy_expiry(&mut new, &to_stored_job(job, &old.job.id, tx.now_ms));

        let misses_deadline = new.deadline_ms().is_some_and(|ms| ms < due_ms);
        let waits_for_itself = job.batch().is_some_and(|batch| is_last_job_of(&new, batch));
        if misses_deadline || waits_for_itself {
            return Ok(None);
        }

        if new.meta != old.job.meta {
            let meta = meta_json(&new.meta)?;
            tx.exec(
                "UPDATE jobs SET meta = ?2 WHERE record = ?1",
                (record, meta),
            )?;
        }
        if let Some(batch) = job.batch() {
            batches::replace_membership(tx, record, || batches::add_member(tx, record, batch))?;
        }

        let entry = old.row.waiting_row();
        entry.delete(tx)?;
        if self.created_records.contains(&record) {
            tx.exec(
                "UPDATE jobs SET due_ms = ?2 WHERE record = ?1",
                (record, due_ms),
            )?;
        } else {
            let mut past = match &old.row.past {
                Some(past) => past.clone(),
                None => JobHistoryRow::new(0, 0, due_ms, record),
            };
            past.due_ms = due_ms;
            let is_first_change = self.changed_records.insert(record);
            if is_first_change {
                past.append_event(tx, "rescheduled", "");
                past.marks.set(Mark::RescheduledAt, tx.now_us);
            }
            past.save(tx, record)?;
        }

        let new_entry = WaitingJobRow {
            due_ms,
            anchor: tx.anchor_of(job.due),
            ..entry
        };
        self.inserter.insert(tx, &new_entry)?;
        Ok(Some(self.waiting_reply(
            new.id,
            EnqueueDisposition::Rescheduled,
            due_ms,
        )))
    }
}

fn is_last_job_of(job: &Job, batch: &str) -> bool {
    job.facts().after_batch() == Some(batch)
}

/// Makes a job that was enqueued earlier expire when `requested` would.
fn copy_expiry(job: &mut Job, requested: &Job) {
    if job.expires_ms().is_some()
        && let Some(expires_at_ms) = requested.expires_ms()
    {
        let expires_in_ms = expires_at_ms.saturating_sub(job.enqueued_ms);
        set(&mut job.meta, META_EXPIRES, expires_in_ms.to_string());
    }
    if let Some(ms) = requested.deadline_ms() {
        set(&mut job.meta, META_DEADLINE, format!("@{ms}"));
    }
}
