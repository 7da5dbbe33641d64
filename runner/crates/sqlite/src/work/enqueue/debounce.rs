//! An enqueue that replaces or reschedules the waiting job with its id.

use hourhand_core::job::facts::{
    META_BATCH, META_DEADLINE, META_EXPIRES, META_FOLLOWS, META_INBOX, set, value,
};
use hourhand_core::job::{Job, NewJob, OnConflict};
use hourhand_store::{Disposition, Enqueued, Lane, StoreError};

use super::{Batch, accepted};
use crate::tables::batches;
use crate::tables::finish::drop_logs;
use crate::tables::holders::Holder;
use crate::tables::rows::{PastRow, Waiting, insert_job, meta_json, part_of};

impl Batch<'_> {
    /// Replaces or reschedules the waiting job `old`, as `job` asks. `None` if `old` is unchanged.
    pub(super) fn debounce(
        &mut self,
        job: &NewJob,
        old: &Holder,
        mut due_ms: u64,
    ) -> Result<Option<Enqueued>, StoreError> {
        if let Some(max_wait_ms) = self.max_wait_ms(job, old) {
            due_ms = due_ms.min(old.job.enqueued_ms.saturating_add(max_wait_ms));
        }
        if due_ms <= self.tx.now_ms {
            // A due job that stays due keeps its place.
            due_ms = due_ms.min(old.row.due_ms());
        }

        match job.on_conflict {
            OnConflict::Keep | OnConflict::Reject => Ok(None),
            OnConflict::Replace => self.replace(job, old, due_ms).map(Some),
            // A debounce does not change the pause before a retry.
            OnConflict::Reschedule if job.put_off_ms().is_some() && old.has_started(self.tx) => {
                self.reschedule(job, old, old.row.due_ms())
            }
            OnConflict::Reschedule => self.reschedule(job, old, due_ms),
        }
    }

    /// How long after its first enqueue `old` is due at the latest, if the debounce has a bound.
    /// The bound does not apply to a job that has started.
    fn max_wait_ms(&self, job: &NewJob, old: &Holder) -> Option<u64> {
        let max_wait_ms = job.put_off_ms()?;
        (!old.has_started(self.tx)).then_some(max_wait_ms)
    }

    /// The job to store in place of `old`: `job`, with the batch, times and metadata it inherits.
    fn replacement(&self, job: &NewJob, old: &Holder) -> Result<Job, StoreError> {
        let tx = self.tx;
        let requested = accepted(job, &old.job.id, tx.now_ms);
        let mut new = requested.clone();

        if let Some(batch) = old.job.batch()
            && job.batch().is_none()
            && !comes_after(&new, batch)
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
            expire_like(&mut new, &requested);
        }

        for key in [META_FOLLOWS, META_INBOX] {
            if !has_started && let Some(inherited) = value(&old.job.meta, key) {
                set(&mut new.meta, key, inherited.to_owned());
            }
        }
        Ok(new)
    }

    /// Overwrites `old` with `job`, and deletes its history. The job stays in its batch, and keeps
    /// its place among the jobs of its id and of its key.
    fn replace(&mut self, job: &NewJob, old: &Holder, due_ms: u64) -> Result<Enqueued, StoreError> {
        let tx = self.tx;
        let record = old.row.record;
        let lane = tx.lane(&Lane::from(job))?.lane;
        let new = self.replacement(job, old)?;

        let is_first_in_line = "SELECT 1 FROM lines WHERE record = ?1 AND later = 0";
        let holds_key = job.key() == old.job.key() && tx.exists(is_first_in_line, [record])?;

        let entry = old.row.waiting();
        entry.delete(tx)?;
        batches::moving(tx, record, || {
            tx.forget_jobs(record, record)?;
            insert_job(tx, record, lane, &new, due_ms, old.row.given)
        })?;
        if holds_key {
            tx.exec(
                "INSERT INTO places (gate, record) SELECT gate, record FROM keyed WHERE record = ?1",
                [record],
            )?;
        }

        if !self.made.contains(&record) {
            self.told.insert(record);
            let mut past = PastRow::fresh(0, 0, due_ms, entry.place);
            past.ran = holds_key;
            past.save(tx, record)?;
            drop_logs(tx, record)?;
        }

        let new_entry = Waiting {
            lane,
            part: part_of(job.priority, 0),
            due_ms,
            attempt: 0,
            crashes: 0,
            anchor: tx.anchor_of(job.due),
            ..entry
        };
        self.heads.put(tx, &new_entry)?;
        Ok(self.answer(new.id, Disposition::Replaced, due_ms))
    }

    /// Sets the due time, and the batch and expiry that `job` has. `None` if the job could not run then.
    fn reschedule(
        &mut self,
        job: &NewJob,
        old: &Holder,
        due_ms: u64,
    ) -> Result<Option<Enqueued>, StoreError> {
        let tx = self.tx;
        let record = old.row.record;

        let mut new = old.job.clone();
        if let Some(batch) = job.batch() {
            set(&mut new.meta, META_BATCH, batch.to_owned());
        }
        expire_like(&mut new, &accepted(job, &old.job.id, tx.now_ms));

        let misses_deadline = new.deadline_ms().is_some_and(|ms| ms < due_ms);
        let waits_for_itself = job.batch().is_some_and(|batch| comes_after(&new, batch));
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
            batches::moving(tx, record, || batches::join(tx, record, batch))?;
        }

        let entry = old.row.waiting();
        entry.delete(tx)?;
        if self.made.contains(&record) {
            tx.exec(
                "UPDATE jobs SET due_ms = ?2 WHERE record = ?1",
                (record, due_ms),
            )?;
        } else {
            let mut past = match &old.row.past {
                Some(past) => past.clone(),
                None => PastRow::fresh(0, 0, due_ms, record),
            };
            past.due_ms = due_ms;
            let is_first_change = self.told.insert(record);
            if is_first_change {
                past.note(tx, "rescheduled", "");
            }
            past.save(tx, record)?;
        }

        let new_entry = Waiting {
            due_ms,
            anchor: tx.anchor_of(job.due),
            ..entry
        };
        self.heads.put(tx, &new_entry)?;
        Ok(Some(self.answer(new.id, Disposition::Rescheduled, due_ms)))
    }
}

fn comes_after(job: &Job, batch: &str) -> bool {
    job.facts().after_batch() == Some(batch)
}

/// Makes a job that was enqueued earlier expire when `requested` would.
fn expire_like(job: &mut Job, requested: &Job) {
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
