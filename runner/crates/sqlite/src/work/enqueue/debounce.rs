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
use crate::tables::rows::{PastRow, Waiting, insert_job, part_of};

impl Batch<'_> {
    /// Applies `job` to `old`, which waits. `None` if that stays as it is.
    pub(super) fn debounce(
        &mut self,
        job: &NewJob,
        old: &Holder,
        due_ms: u64,
    ) -> Result<Option<Enqueued>, StoreError> {
        let latest_ms = job.put_off_ms().filter(|_| !old.has_started(self.tx));
        let mut due_ms = latest_ms.map_or(due_ms, |ms| {
            due_ms.min(old.job.enqueued_ms.saturating_add(ms))
        });
        if due_ms <= self.tx.now_ms {
            // A due job that stays due keeps its place.
            due_ms = due_ms.min(old.row.due_ms());
        }
        match job.on_conflict {
            OnConflict::Keep | OnConflict::Reject => Ok(None),
            OnConflict::Replace => self
                .replace(job, old, due_ms, latest_ms.is_some())
                .map(Some),
            // A debounce does not change the pause before a retry.
            OnConflict::Reschedule if job.put_off_ms().is_some() && old.has_started(self.tx) => {
                self.reschedule(job, old, old.row.due_ms())
            }
            OnConflict::Reschedule => self.reschedule(job, old, due_ms),
        }
    }

    /// The job stays in its batch, and keeps its place among the jobs of its id and of its key. Its history goes.
    fn replace(
        &mut self,
        job: &NewJob,
        old: &Holder,
        due_ms: u64,
        is_bounded: bool,
    ) -> Result<Enqueued, StoreError> {
        let (tx, record, lane) = (
            self.tx,
            old.row.record,
            self.tx.lane(&Lane::from(job))?.lane,
        );
        let asked = accepted(job, &old.job.id, tx.now_ms);
        let mut new = asked.clone();
        if let Some(batch) = old
            .job
            .batch()
            .filter(|batch| job.batch().is_none() && !comes_after(&new, batch))
            && tx.number("SELECT 1 FROM members WHERE record = ?1", [record])? > 0
        {
            set(&mut new.meta, META_BATCH, batch.to_owned());
        }
        // The time of the enqueue identifies a run, so the new job must not have that of a started one.
        new.enqueued_ms += u64::from(old.has_started(tx) && new.enqueued_ms == old.job.enqueued_ms);
        if is_bounded {
            new.enqueued_ms = old.job.enqueued_ms;
            expire_like(&mut new, &asked);
        }
        for key in [META_FOLLOWS, META_INBOX] {
            if let Some(kept) = value(&old.job.meta, key).filter(|_| !old.has_started(tx)) {
                set(&mut new.meta, key, kept.to_owned());
            }
        }
        let holds_key = job.key() == old.job.key()
            && tx.number(
                "SELECT 1 FROM lines WHERE record = ?1 AND later = 0",
                [record],
            )? > 0;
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
        let (part, anchor) = (part_of(job.priority, 0), tx.anchor_of(job.due));
        self.heads.put(
            tx,
            &Waiting {
                lane,
                part,
                due_ms,
                attempt: 0,
                crashes: 0,
                anchor,
                ..entry
            },
        )?;
        Ok(self.answer(new.id, Disposition::Replaced, due_ms))
    }

    /// Sets the due time, and the batch and expiry that `job` has. `None` if the job could not run then.
    fn reschedule(
        &mut self,
        job: &NewJob,
        old: &Holder,
        due_ms: u64,
    ) -> Result<Option<Enqueued>, StoreError> {
        let (tx, record, mut new) = (self.tx, old.row.record, old.job.clone());
        if let Some(batch) = job.batch() {
            set(&mut new.meta, META_BATCH, batch.to_owned());
        }
        expire_like(&mut new, &accepted(job, &old.job.id, tx.now_ms));
        if new.deadline_ms().is_some_and(|ms| ms < due_ms)
            || job.batch().is_some_and(|batch| comes_after(&new, batch))
        {
            return Ok(None);
        }
        if new.meta != old.job.meta {
            let meta = serde_json::to_string(&new.meta)
                .map_err(|error| StoreError::Invalid(error.to_string()))?;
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
            let mut past = old
                .row
                .past
                .clone()
                .unwrap_or_else(|| PastRow::fresh(0, 0, due_ms, record));
            past.due_ms = due_ms;
            if self.told.insert(record) {
                past.note(tx, "rescheduled", "", "", "");
            }
            past.save(tx, record)?;
        }
        self.heads.put(
            tx,
            &Waiting {
                due_ms,
                anchor: tx.anchor_of(job.due),
                ..entry
            },
        )?;
        Ok(Some(self.answer(new.id, Disposition::Rescheduled, due_ms)))
    }
}

fn comes_after(job: &Job, batch: &str) -> bool {
    job.facts().after_batch() == Some(batch)
}

/// Makes a job that was enqueued earlier expire when `asked` would.
fn expire_like(job: &mut Job, asked: &Job) {
    if let Some(ms) = job.expires_ms().and(asked.expires_ms()) {
        set(
            &mut job.meta,
            META_EXPIRES,
            ms.saturating_sub(job.enqueued_ms).to_string(),
        );
    }
    if let Some(ms) = asked.deadline_ms() {
        set(&mut job.meta, META_DEADLINE, format!("@{ms}"));
    }
}
