//! Operator actions on jobs: cancel, reschedule, requeue, delete, edit, release.

use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::job::{ConcurrencyKey, DELAY_MS_MAX, DueTime, JobState, Mark};
use hourhand_store::checks::lasting_name;
use hourhand_store::history::letter_of;
use hourhand_store::operate::change::{CANCELLING, message_of};
use hourhand_store::{
    BATCH_MAX, ChangeJobs, JobAmendment, JobChange, JobChangeOutcome, JobRef, RecallAction,
    Retention, StoreError,
};

use super::edit;
use super::ids::{find_record, id_retention_for};
use super::view::{JobWithPayload, load_job};
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::Tx;
use crate::tables::batches;
use crate::tables::finish::{
    FinishedJobRemover, JobAndIdRetention, JobFinisher, RemovableJob, adjust_retained_counts,
    delete_job, delete_progress,
};
use crate::tables::holders::JobWithoutPayload;
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::rows::{JobHistoryRow, JobRow, LeaseRow, STATE_WAITING, WaitingJobRow};
use crate::work::logs::start_log_series;

#[async_trait]
impl ChangeJobs for SqliteStore {
    async fn change(
        &self,
        jobs: &[JobRef],
        change: JobChange,
        by: &str,
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        let message = message_of(by)?;

        let mut outcomes = Vec::with_capacity(jobs.len());
        for chunk in jobs.chunks(BATCH_MAX) {
            let chunk = chunk.to_vec();
            let message = message.clone();
            let work = move |tx: &Tx<'_>| {
                JobChanger::new(tx, &message)
                    .apply_to_each(&chunk, |changer, job| changer.apply_change(&job, change))
            };
            outcomes.extend(self.database.write(NeedsFsync::Yes, work).await?);
        }
        Ok(outcomes)
    }

    async fn amend(
        &self,
        job: &JobRef,
        edit: &JobAmendment,
        by: &str,
    ) -> Result<JobChangeOutcome, StoreError> {
        edit.check()?;
        let jobs = [job.clone()];
        let edit = edit.clone();
        let message = message_of(by)?;

        let work = move |tx: &Tx<'_>| {
            let payload_bytes = edit.payload.as_ref().map_or(0, |payload| payload.len());
            check_free_space(tx, payload_bytes as u64)?;
            JobChanger::new(tx, &message)
                .apply_to_each(&jobs, |changer, job| changer.edit(job, &edit))
        };
        Ok(self.database.write(NeedsFsync::Yes, work).await?[0])
    }

    async fn release(&self, job: &JobRef) -> Result<JobChangeOutcome, StoreError> {
        let jobs = [job.clone()];
        let work = move |tx: &Tx<'_>| {
            JobChanger::new(tx, "").apply_to_each(&jobs, |changer, job| match job.lease {
                Some(lease) => changer.recall_if_prefetched(&lease),
                None => Ok(JobChangeOutcome::Done),
            })
        };
        Ok(self.database.write(NeedsFsync::No, work).await?[0])
    }
}

/// Applies the change of an outbox row to one job, within a transaction that the caller has begun.
pub(crate) fn change_one(
    tx: &Tx<'_>,
    job: &JobRef,
    change: JobChange,
    message: &str,
) -> Result<JobChangeOutcome, StoreError> {
    let changer = JobChanger {
        is_by_operator: false,
        ..JobChanger::new(tx, message)
    };
    let outcomes = changer.apply_to_each(std::slice::from_ref(job), |changer, job| {
        changer.apply_change(&job, change)
    })?;
    Ok(outcomes[0])
}

/// Whether a job was a dead letter at `until_ms`, and still is.
fn was_dead_by(job: &JobRow, until_ms: u64) -> bool {
    let Some(past) = &job.past else { return false };
    let is_dead = job.lease.is_none() && past.state == letter_of(JobState::Dead);

    is_dead && job.end().is_some_and(|end| end.ended_ms <= until_ms)
}

/// The state of one call that applies a change to jobs.
struct JobChanger<'a> {
    tx: &'a Tx<'a>,
    /// The message for the history events that the change adds.
    message: &'a str,
    is_by_operator: bool,
    inserter: WaitingJobInserter,
    finisher: JobFinisher,
    remover: FinishedJobRemover,
    recalled_sessions: HashSet<String>,
    /// Outcomes of earlier jobs that were cancelled along with their id. Retention may remove such a job before the same call names it.
    cancelled_earlier_jobs: HashMap<JobRef, JobChangeOutcome>,
}

impl<'a> JobChanger<'a> {
    fn new(tx: &'a Tx<'a>, message: &'a str) -> Self {
        Self {
            tx,
            message,
            is_by_operator: true,
            inserter: WaitingJobInserter::default(),
            finisher: JobFinisher::default(),
            remover: FinishedJobRemover::default(),
            recalled_sessions: HashSet::new(),
            cancelled_earlier_jobs: HashMap::new(),
        }
    }

    /// Runs `act` once for each distinct job, and then writes the counters and signals. A job that
    /// is listed twice gets its first outcome again.
    fn apply_to_each(
        mut self,
        jobs: &[JobRef],
        act: impl Fn(&mut Self, JobRow) -> Result<JobChangeOutcome, StoreError>,
    ) -> Result<Vec<JobChangeOutcome>, StoreError> {
        let tx = self.tx;
        let mut outcome_by_job: HashMap<&JobRef, JobChangeOutcome> = HashMap::new();
        let mut outcomes = Vec::with_capacity(jobs.len());
        for job in jobs {
            let outcome = if let Some(outcome) = outcome_by_job.get(job) {
                *outcome
            } else if let Some(outcome) = self.cancelled_earlier_jobs.get(job) {
                *outcome
            } else if let Some(record) = find_record(tx, job)?
                && let Some(row) = JobRow::load(tx, record)?
            {
                act(&mut self, row)?
            } else {
                JobChangeOutcome::NotFound
            };
            outcome_by_job.insert(job, outcome);
            outcomes.push(outcome);
        }

        self.finisher.apply_retention(tx)?;
        self.remover.write_counts(tx)?;
        self.inserter.wake_lanes(tx)?;
        for session in self.recalled_sessions {
            tx.wake_session(&session)?;
        }
        Ok(outcomes)
    }

    fn apply_change(
        &mut self,
        job: &JobRow,
        change: JobChange,
    ) -> Result<JobChangeOutcome, StoreError> {
        match change {
            JobChange::RequeueDead(until_ms) | JobChange::DeleteDead(until_ms)
                if !was_dead_by(job, until_ms) =>
            {
                Ok(JobChangeOutcome::Conflict(job.state(self.tx)))
            }
            JobChange::RequeueUnlessCompleted if job.state(self.tx) == JobState::Completed => {
                Ok(JobChangeOutcome::Conflict(JobState::Completed))
            }
            JobChange::Cancel(retention) => {
                self.cancel_earlier(job, retention)?;
                self.cancel(job, retention)
            }
            JobChange::Reschedule(due) => self.reschedule(job, due),
            JobChange::Requeue | JobChange::RequeueUnlessCompleted | JobChange::RequeueDead(_) => {
                self.requeue(job)
            }
            JobChange::Delete | JobChange::DeleteDead(_) => self.delete(job),
        }
    }

    fn recall(
        &mut self,
        lease: &LeaseRow,
        action: RecallAction,
    ) -> Result<JobChangeOutcome, StoreError> {
        lease.request_recall(self.tx, action)?;
        self.recalled_sessions.insert(lease.session.clone());
        Ok(JobChangeOutcome::Asked)
    }

    /// Recalls a prefetched job; a running job is a conflict.
    fn recall_if_prefetched(&mut self, lease: &LeaseRow) -> Result<JobChangeOutcome, StoreError> {
        if lease.is_prefetched(self.tx) {
            self.recall(lease, RecallAction::Release)
        } else {
            Ok(JobChangeOutcome::Conflict(JobState::Running))
        }
    }

    /// Cancels the earlier jobs of the same id and kind, if this job has the id. Those of a batch's last job belong to other batches.
    fn cancel_earlier(&mut self, job: &JobRow, retention: Retention) -> Result<(), StoreError> {
        let tx = self.tx;
        if matches!(job.state(tx), JobState::Completed | JobState::Dead) {
            return Ok(());
        }
        let owns_id = "SELECT 1 FROM ids WHERE queue = ?1 AND id = ?2 AND record = ?3";
        if !tx.exists(owns_id, (job.queue, &job.id, job.record))? {
            return Ok(());
        }

        let Some(owner) = JobWithoutPayload::load(tx, job.record)? else {
            return Ok(());
        };
        if matches!(owner.job.key(), Some(ConcurrencyKey::AfterBatch(_))) {
            return Ok(());
        }

        for earlier in owner.earlier_jobs(tx)? {
            if earlier.job.kind == owner.job.kind {
                let outcome = self.cancel(&earlier.row, retention)?;
                let job_ref = JobRef {
                    id: lasting_name(&earlier.job.id, earlier.row.record),
                    queue: earlier.job.queue,
                };
                self.cancelled_earlier_jobs.insert(job_ref, outcome);
            }
        }
        Ok(())
    }

    fn cancel(
        &mut self,
        job: &JobRow,
        retention: Retention,
    ) -> Result<JobChangeOutcome, StoreError> {
        if let Some(lease) = &job.lease {
            if !self.message.is_empty() && !lease.is_cancel_requested() {
                self.record_cancel_request(job, lease)?;
            }
            return self.recall(lease, RecallAction::Cancel);
        }
        match job.state(self.tx) {
            JobState::Cancelled => return Ok(JobChangeOutcome::Done),
            state if state.is_finished() => return Ok(JobChangeOutcome::Conflict(state)),
            _ => {}
        }

        job.waiting_row().delete(self.tx)?;
        let mut past = job.past_or_new();
        self.mark_cancel(&mut past);
        // A runner cancels the job, unless it finds its receipt.
        if past.marks.has(Mark::Unconfirmed) {
            if !past.marks.has(Mark::Cancelling) {
                past.append_event(self.tx, CANCELLING, self.message);
            }
            past.marks.set(Mark::Cancelling, true);
            past.due_ms = past.due_ms.min(self.tx.now_ms);
            past.save(self.tx, job.record)?;
            self.inserter
                .insert(self.tx, &job.waiting_row_with(&past, self.tx.anchor))?;
            return Ok(JobChangeOutcome::Asked);
        }
        past.append_event(self.tx, "cancelled", self.message);

        let policy = JobAndIdRetention {
            retention,
            id_retention: id_retention_for(self.tx, job.record, self.tx.id_retention.untrimmed())?,
        };
        self.finisher.finish(
            self.tx,
            job.to_finish(),
            &mut past,
            JobState::Cancelled,
            policy,
        )?;
        Ok(JobChangeOutcome::Done)
    }

    fn mark_cancel(&self, past: &mut JobHistoryRow) {
        if self.is_by_operator {
            past.marks.set(Mark::CancelledDirectlyAt, self.tx.now_us);
        }
    }

    /// Adds the cancel request, with its actor, to the history of a leased job. The event has the running attempt's
    /// number, but the stored attempt count is unchanged.
    fn record_cancel_request(&self, job: &JobRow, lease: &LeaseRow) -> Result<(), StoreError> {
        let mut past = job.past_or_new();
        let stored_attempt = std::mem::replace(&mut past.attempt, lease.attempt);
        past.append_event(self.tx, CANCELLING, self.message);
        past.attempt = stored_attempt;
        self.mark_cancel(&mut past);
        past.save(self.tx, job.record)
    }

    fn reschedule(&mut self, job: &JobRow, due: DueTime) -> Result<JobChangeOutcome, StoreError> {
        let tx = self.tx;
        let due_ms = match due {
            DueTime::NOW => tx.now_ms.min(job.due_ms()),
            DueTime::In(ms) => tx.now_ms.saturating_add(ms),
            DueTime::At(ms) => ms.max(1),
        };
        if due_ms > tx.now_ms + DELAY_MS_MAX {
            return Err(StoreError::Invalid(format!(
                "due time {due_ms} ms: expected at most 100 years ahead"
            )));
        }

        if let Some(lease) = &job.lease {
            return self.recall_if_prefetched(lease);
        }
        if !job.is_waiting() {
            return Ok(JobChangeOutcome::Conflict(job.state(tx)));
        }

        let entry = job.waiting_row();
        entry.delete(tx)?;
        let mut past = job.past_or_new();
        past.due_ms = due_ms;
        past.append_event(tx, "rescheduled", self.message);
        past.marks.set(Mark::RescheduledAt, tx.now_us);
        if self.is_by_operator {
            past.marks.set(Mark::RescheduledDirectlyAt, tx.now_us);
        }
        past.save(tx, job.record)?;

        let new_entry = WaitingJobRow {
            due_ms,
            anchor: tx.anchor_of(due),
            ..entry
        };
        self.inserter.insert(tx, &new_entry)?;
        Ok(JobChangeOutcome::Done)
    }

    /// Makes a finished or scheduled job due now, with all its attempts, at the end of its lane.
    fn requeue(&mut self, job: &JobRow) -> Result<JobChangeOutcome, StoreError> {
        let tx = self.tx;
        if let Some(lease) = &job.lease {
            return self.recall_if_prefetched(lease);
        }

        let mut past = job.past_or_new();
        match past.end.take() {
            Some(end) => {
                batches::restore_member(tx, job.record, job.state(tx))?;
                adjust_retained_counts(tx, end.lane, &past.state, -1, -(end.bytes as i64))?;
            }
            None if job.due_ms() <= tx.now_ms => {
                return Ok(JobChangeOutcome::Conflict(JobState::Ready));
            }
            None => job.waiting_row().delete(tx)?,
        }
        edit::store_completion(tx, job.record, &past)?;

        past.state = STATE_WAITING.to_owned();
        past.attempt = 0;
        past.crashes = 0;
        past.result = None;
        past.due_ms = tx.now_ms;
        past.place = tx.next_sequence_number()?;
        past.marks.record_requeue(tx.now_us);
        past.append_event(tx, "requeued", self.message);

        delete_progress(tx, job.record)?;
        start_log_series(tx, job.record)?;
        past.save(tx, job.record)?;
        self.inserter
            .insert(tx, &job.waiting_row_with(&past, tx.anchor))?;
        Ok(JobChangeOutcome::Done)
    }

    fn edit(&mut self, row: JobRow, edit: &JobAmendment) -> Result<JobChangeOutcome, StoreError> {
        let Some(JobWithPayload { job, .. }) = load_job(self.tx, row.record)? else {
            return Ok(JobChangeOutcome::NotFound);
        };
        edit::check_editable(&job, edit)?;
        if let Some(lease) = &row.lease {
            return self.recall_if_prefetched(lease);
        }

        let row = edit::apply_edit(self.tx, row, job, edit, self.message, &mut self.inserter)?;
        if edit.requeue && row.state(self.tx) != JobState::Ready {
            self.requeue(&row)
        } else {
            Ok(JobChangeOutcome::Done)
        }
    }

    /// A finished job's id is remembered, as after a removal by retention. The id of any other job is free.
    fn delete(&mut self, job: &JobRow) -> Result<JobChangeOutcome, StoreError> {
        let tx = self.tx;
        if let Some(lease) = &job.lease {
            return self.recall_if_prefetched(lease);
        }

        match RemovableJob::from_job(job) {
            Some(finished) => self.remover.remove(tx, vec![finished])?,
            None => {
                job.waiting_row().delete(tx)?;
                delete_job(tx, job.record, job.queue, job.given_id(), None)?;
            }
        }
        Ok(JobChangeOutcome::Done)
    }
}
