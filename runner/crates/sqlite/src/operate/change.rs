//! Operator actions on jobs: cancel, reschedule, requeue, delete, edit, release.

use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::job::{DELAY_MS_MAX, Due, Key, State};
use hourhand_store::history::letter_of;
use hourhand_store::operate::change::{CANCELLING, message_of};
use hourhand_store::{
    Amendment, BATCH_MAX, Change, ChangeJobs, JobRef, RecallAction, Retention, StoreError, Verdict,
};

use super::edit;
use super::ids::memory_of;
use super::view::{LoadedJob, load_own, locate};
use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::tables::batches;
use crate::tables::finish::{Finished, Gone, Old, Policy, count_kept, drop_record};
use crate::tables::holders::Holder;
use crate::tables::lane_heads::Heads;
use crate::tables::rows::{JobRow, LeaseRow, STATE_WAITING, Waiting};
use crate::work::logs::{drop_progress, open_life};

#[async_trait]
impl ChangeJobs for SqliteStore {
    async fn change(
        &self,
        jobs: &[JobRef],
        change: Change,
        by: &str,
    ) -> Result<Vec<Verdict>, StoreError> {
        let message = message_of(by)?;

        let mut verdicts = Vec::with_capacity(jobs.len());
        for chunk in jobs.chunks(BATCH_MAX) {
            let chunk = chunk.to_vec();
            let message = message.clone();
            let work = move |tx: &Tx<'_>| {
                Acting::new(tx, &message).on_each(&chunk, |changer, job| changer.act(&job, change))
            };
            verdicts.extend(self.database.write(Durable::Yes, work).await?);
        }
        Ok(verdicts)
    }

    async fn amend(&self, job: &JobRef, edit: &Amendment, by: &str) -> Result<Verdict, StoreError> {
        edit.check()?;
        let jobs = [job.clone()];
        let edit = edit.clone();
        let message = message_of(by)?;

        let work = move |tx: &Tx<'_>| {
            let payload_bytes = edit.payload.as_ref().map_or(0, |payload| payload.len());
            check_room(tx, payload_bytes as u64)?;
            Acting::new(tx, &message).on_each(&jobs, |changer, job| changer.edit(job, &edit))
        };
        Ok(self.database.write(Durable::Yes, work).await?[0])
    }

    async fn release(&self, job: &JobRef) -> Result<Verdict, StoreError> {
        let jobs = [job.clone()];
        let work = move |tx: &Tx<'_>| {
            Acting::new(tx, "").on_each(&jobs, |changer, job| match job.lease {
                Some(lease) => changer.give_back(&lease),
                None => Ok(Verdict::Done),
            })
        };
        Ok(self.database.write(Durable::No, work).await?[0])
    }
}

/// Applies a change to one job, within a transaction that the caller has begun.
pub(crate) fn change_one(
    tx: &Tx<'_>,
    job: &JobRef,
    change: Change,
    message: &str,
) -> Result<Verdict, StoreError> {
    let verdicts = Acting::new(tx, message)
        .on_each(std::slice::from_ref(job), |changer, job| {
            changer.act(&job, change)
        })?;
    Ok(verdicts[0])
}

/// Whether a job was a dead letter at `until_ms`, and still is.
fn has_died(job: &JobRow, until_ms: u64) -> bool {
    let Some(past) = &job.past else { return false };
    let is_dead = job.lease.is_none() && past.state == letter_of(State::Dead);

    is_dead && job.end().is_some_and(|end| end.ended_ms <= until_ms)
}

/// The state of one call that applies a change to jobs.
struct Acting<'a> {
    tx: &'a Tx<'a>,
    /// The message for the history events that the change adds.
    message: &'a str,
    heads: Heads,
    finished: Finished,
    gone: Gone,
    recalled: HashSet<String>,
}

impl<'a> Acting<'a> {
    fn new(tx: &'a Tx<'a>, message: &'a str) -> Self {
        Self {
            tx,
            message,
            heads: Heads::default(),
            finished: Finished::default(),
            gone: Gone::default(),
            recalled: HashSet::new(),
        }
    }

    /// Runs `act` once for each distinct job, and then writes the counters and signals. A job that
    /// is listed twice gets its first verdict again.
    fn on_each(
        mut self,
        jobs: &[JobRef],
        act: impl Fn(&mut Self, JobRow) -> Result<Verdict, StoreError>,
    ) -> Result<Vec<Verdict>, StoreError> {
        let tx = self.tx;
        let mut verdict_by_job: HashMap<&JobRef, Verdict> = HashMap::new();
        let mut verdicts = Vec::with_capacity(jobs.len());
        for job in jobs {
            let verdict = if let Some(verdict) = verdict_by_job.get(job) {
                *verdict
            } else if let Some(record) = locate(tx, job)?
                && let Some(row) = JobRow::load(tx, record)?
            {
                act(&mut self, row)?
            } else {
                Verdict::NotFound
            };
            verdict_by_job.insert(job, verdict);
            verdicts.push(verdict);
        }

        self.finished.retain(tx)?;
        self.gone.count(tx)?;
        self.heads.signal(tx)?;
        for session in self.recalled {
            tx.wake_session(&session)?;
        }
        Ok(verdicts)
    }

    fn act(&mut self, job: &JobRow, change: Change) -> Result<Verdict, StoreError> {
        match change {
            Change::RequeueDead(until_ms) | Change::DeleteDead(until_ms)
                if !has_died(job, until_ms) =>
            {
                Ok(Verdict::Conflict(job.state(self.tx)))
            }
            Change::Cancel(retention) => {
                self.cancel_earlier(job, retention)?;
                self.cancel(job, retention)
            }
            Change::Reschedule(due) => self.reschedule(job, due),
            Change::Requeue | Change::RequeueDead(_) => self.requeue(job),
            Change::Delete | Change::DeleteDead(_) => self.delete(job),
        }
    }

    fn recall(&mut self, lease: &LeaseRow, action: RecallAction) -> Result<Verdict, StoreError> {
        lease.request_recall(self.tx, action)?;
        self.recalled.insert(lease.session.clone());
        Ok(Verdict::Asked)
    }

    /// Recalls a prefetched job; a running job is a conflict.
    fn give_back(&mut self, lease: &LeaseRow) -> Result<Verdict, StoreError> {
        if lease.is_held(self.tx) {
            self.recall(lease, RecallAction::Release)
        } else {
            Ok(Verdict::Conflict(State::Running))
        }
    }

    /// Cancels the earlier jobs of the same id and kind, if this job has the id. Those of a batch's last job belong to other batches.
    fn cancel_earlier(&mut self, job: &JobRow, retention: Retention) -> Result<(), StoreError> {
        let tx = self.tx;
        if matches!(job.state(tx), State::Completed | State::Dead) {
            return Ok(());
        }
        let owns_id = "SELECT 1 FROM ids WHERE queue = ?1 AND id = ?2 AND record = ?3";
        if !tx.exists(owns_id, (job.queue, &job.id, job.record))? {
            return Ok(());
        }

        let Some(holder) = Holder::load(tx, job.record)? else {
            return Ok(());
        };
        if matches!(holder.job.key(), Some(Key::AfterBatch(_))) {
            return Ok(());
        }

        for earlier in holder.earlier_jobs(tx)? {
            if earlier.job.kind == holder.job.kind {
                self.cancel(&earlier.row, retention)?;
            }
        }
        Ok(())
    }

    fn cancel(&mut self, job: &JobRow, retention: Retention) -> Result<Verdict, StoreError> {
        if let Some(lease) = &job.lease {
            if !self.message.is_empty() && !lease.wants_cancel() {
                self.note_request(job, lease)?;
            }
            return self.recall(lease, RecallAction::Cancel);
        }
        match job.state(self.tx) {
            State::Cancelled => return Ok(Verdict::Done),
            state if state.is_finished() => return Ok(Verdict::Conflict(state)),
            _ => {}
        }

        job.waiting().delete(self.tx)?;
        let mut past = job.past_or_fresh();
        past.note(self.tx, "cancelled", self.message);

        let policy = Policy {
            retention,
            memory: memory_of(self.tx, job.record, self.tx.id_memory.untrimmed())?,
        };
        self.finished
            .finish(self.tx, job.ending(), &mut past, State::Cancelled, policy)?;
        Ok(Verdict::Done)
    }

    /// Adds the cancel request, with its actor, to the history of a leased job. The event has the running attempt's
    /// number, but the stored attempt count is unchanged.
    fn note_request(&self, job: &JobRow, lease: &LeaseRow) -> Result<(), StoreError> {
        let mut past = job.past_or_fresh();
        let stored_attempt = std::mem::replace(&mut past.attempt, lease.attempt);
        past.note(self.tx, CANCELLING, self.message);
        past.attempt = stored_attempt;
        past.save(self.tx, job.record)
    }

    fn reschedule(&mut self, job: &JobRow, due: Due) -> Result<Verdict, StoreError> {
        let tx = self.tx;
        let due_ms = match due {
            Due::NOW => tx.now_ms.min(job.due_ms()),
            Due::In(ms) => tx.now_ms.saturating_add(ms),
            Due::At(ms) => ms.max(1),
        };
        if due_ms > tx.now_ms + DELAY_MS_MAX {
            return Err(StoreError::Invalid(format!(
                "due time {due_ms} ms: expected at most 100 years ahead"
            )));
        }

        if let Some(lease) = &job.lease {
            return self.give_back(lease);
        }
        if !job.is_waiting() {
            return Ok(Verdict::Conflict(job.state(tx)));
        }

        let entry = job.waiting();
        entry.delete(tx)?;
        let mut past = job.past_or_fresh();
        past.due_ms = due_ms;
        past.note(tx, "rescheduled", self.message);
        past.save(tx, job.record)?;

        let new_entry = Waiting {
            due_ms,
            anchor: tx.anchor_of(due),
            ..entry
        };
        self.heads.put(tx, &new_entry)?;
        Ok(Verdict::Done)
    }

    /// Makes a finished or scheduled job due now, with all its attempts, at the end of its lane.
    fn requeue(&mut self, job: &JobRow) -> Result<Verdict, StoreError> {
        let tx = self.tx;
        if let Some(lease) = &job.lease {
            return self.give_back(lease);
        }

        let mut past = job.past_or_fresh();
        match past.end.take() {
            Some(end) => {
                batches::rejoin(tx, job.record, job.state(tx))?;
                count_kept(tx, end.lane, &past.state, -1, -(end.bytes as i64))?;
            }
            None if job.due_ms() <= tx.now_ms => return Ok(Verdict::Conflict(State::Ready)),
            None => job.waiting().delete(tx)?,
        }
        edit::store_completion(tx, job.record, &past)?;

        past.state = STATE_WAITING.to_owned();
        past.attempt = 0;
        past.crashes = 0;
        past.result = None;
        past.due_ms = tx.now_ms;
        past.place = tx.next_number()?;
        past.note(tx, "requeued", self.message);

        drop_progress(tx, job.record)?;
        open_life(tx, job.record)?;
        past.save(tx, job.record)?;
        self.heads.put(tx, &job.waiting_with(&past, tx.anchor))?;
        Ok(Verdict::Done)
    }

    fn edit(&mut self, row: JobRow, edit: &Amendment) -> Result<Verdict, StoreError> {
        let Some(LoadedJob { job, .. }) = load_own(self.tx, row.record)? else {
            return Ok(Verdict::NotFound);
        };
        edit::check_editable(&job, edit)?;
        if let Some(lease) = &row.lease {
            return self.give_back(lease);
        }

        let row = edit::write(self.tx, row, job, edit, self.message)?;
        if edit.requeue && row.state(self.tx) != State::Ready {
            self.requeue(&row)
        } else {
            Ok(Verdict::Done)
        }
    }

    /// A finished job's id is remembered, as after a removal by retention. The id of any other job is free.
    fn delete(&mut self, job: &JobRow) -> Result<Verdict, StoreError> {
        let tx = self.tx;
        if let Some(lease) = &job.lease {
            return self.give_back(lease);
        }

        match Old::of(job) {
            Some(finished) => self.gone.drop(tx, vec![finished])?,
            None => {
                job.waiting().delete(tx)?;
                drop_record(tx, job.record, job.queue, job.given_id(), None)?;
            }
        }
        Ok(Verdict::Done)
    }
}
