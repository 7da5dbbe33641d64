//! Applies the rows of an outbox table, and records their results. lua/includes/row_rules.lua has the same rules.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::job::{DueTime, JobState, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_store::records::own::InternalStateBucket;
use hourhand_store::work::outbox_rows::{
    IdCollisionRule, OutboxRowAction, OutboxRowBatch, OutboxRowLeaseWait, OutboxRowReply,
    OutboxRowToApply, OutboxTargetJob, delete_result_pages, format_result_line, parse_result_page,
    read_result_pages,
};
use hourhand_store::{
    ApplyOutboxRows, EnqueueDisposition, JobChange, JobChangeOutcome, JobRef, RecallAction,
    StoreError,
};

use super::enqueue::JobEnqueuer;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::Tx;
use crate::operate::change::change_one;
use crate::operate::ids::find_record;
use crate::records::state::{StateBucketWriter, load_state_entry};
use crate::tables::holders::JobWithoutPayload;
use crate::tables::rows::LeaseRow;

#[async_trait]
impl ApplyOutboxRows for SqliteStore {
    async fn apply_rows(&self, call: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError> {
        call.check()?;
        let call = call.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| apply(tx, &call))
            .await
    }

    async fn row_results(
        &self,
        database: &Name,
        rows: &[OutboxRowId],
    ) -> Result<HashMap<OutboxRowId, OutboxRowResult>, StoreError> {
        read_result_pages(self, database, rows).await
    }

    async fn forget_row_results(
        &self,
        database: &Name,
        first_kept: OutboxRowId,
    ) -> Result<(), StoreError> {
        delete_result_pages(self, database, first_kept).await
    }
}

fn apply(tx: &Tx<'_>, call: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError> {
    if call.has_enqueues() {
        let bytes: usize = call.jobs().map(|job| job.payload.len()).sum();
        check_free_space(tx, bytes as u64)?;
    }

    let mut applier = OutboxRowApplier {
        tx,
        call,
        enqueuer: None,
        pages: HashMap::new(),
        changed_jobs: HashSet::new(),
        busy_jobs: HashSet::new(),
    };
    let mut replies = Vec::with_capacity(call.rows.len());
    for command in &call.rows {
        replies.push(applier.apply_row(command)?);
    }

    applier.end_enqueues()?;
    applier.save_pages()?;
    Ok(replies)
}

/// The queue and the id of a job.
type QueueAndJobId<'a> = (&'a Name, Option<&'a JobId>);

/// The state of one call.
struct OutboxRowApplier<'a> {
    tx: &'a Tx<'a>,
    call: &'a OutboxRowBatch,
    /// The enqueues since the last cancel or reschedule.
    enqueuer: Option<JobEnqueuer<'a>>,
    pages: HashMap<String, OutboxResultPage>,
    /// The jobs that rows of this call have made or changed.
    changed_jobs: HashSet<QueueAndJobId<'a>>,
    /// The jobs for which a row must wait. Later rows for these jobs wait too, to keep their order.
    busy_jobs: HashSet<QueueAndJobId<'a>>,
}

/// The recorded results of a range of rows, which are stored as one entry of state.
struct OutboxResultPage {
    text: Vec<u8>,
    results: HashMap<OutboxRowId, OutboxRowResult>,
    has_changed: bool,
}

impl<'a> OutboxRowApplier<'a> {
    /// Applies a row and records its result. A row that was applied before gets its first result,
    /// unless it is a cancel or reschedule of a job that this call has changed.
    fn apply_row(&mut self, command: &'a OutboxRowToApply) -> Result<OutboxRowReply, StoreError> {
        let job_ref = command.action.queue_and_id();
        // A busy row may still add a job to the batch.
        let is_last_job = match &command.action {
            OutboxRowAction::Enqueue(job, _) => job.facts().after_batch().is_some(),
            _ => false,
        };
        if self.busy_jobs.contains(&job_ref) || (is_last_job && !self.busy_jobs.is_empty()) {
            self.busy_jobs.insert(job_ref);
            return Ok(OutboxRowReply::Busy);
        }

        let is_enqueue = matches!(command.action, OutboxRowAction::Enqueue(..));
        let recorded = self
            .result_page(command.row)?
            .results
            .get(&command.row)
            .copied();
        if let Some(result) = recorded
            && (is_enqueue || !self.changed_jobs.contains(&job_ref))
        {
            return Ok(OutboxRowReply::Result(result));
        }

        let reply = match &command.action {
            OutboxRowAction::Enqueue(job, id_rule) => self.enqueue(command, job, *id_rule)?,
            OutboxRowAction::Cancel(target) | OutboxRowAction::Reschedule { target, .. } => {
                self.cancel_or_reschedule(command, target)?
            }
        };
        match (reply, recorded) {
            (OutboxRowReply::Busy, _) => _ = self.busy_jobs.insert(job_ref),
            (OutboxRowReply::Result(result), _) if result.has_effect() => {
                self.changed_jobs.insert(job_ref);
                self.record_result(command.row, result)?;
            }
            (_, Some(first)) => return Ok(OutboxRowReply::Result(first)),
            (OutboxRowReply::Result(result), None) => self.record_result(command.row, result)?,
            _ => {}
        }
        Ok(reply)
    }

    fn enqueue(
        &mut self,
        command: &OutboxRowToApply,
        job: &NewJob,
        id_rule: IdCollisionRule,
    ) -> Result<OutboxRowReply, StoreError> {
        let enqueuer = match &mut self.enqueuer {
            Some(enqueuer) => enqueuer,
            // All of these jobs have ids.
            none => none.insert(JobEnqueuer::begin(self.tx, String::new())?),
        };
        let enqueued = enqueuer.enqueue_with_rule(0, job, Some(id_rule))?;

        let result = match enqueued.disposition {
            EnqueueDisposition::Created => OutboxRowResult::Created,
            EnqueueDisposition::Kept => OutboxRowResult::Kept,
            EnqueueDisposition::Replaced => OutboxRowResult::Replaced,
            EnqueueDisposition::Rescheduled => OutboxRowResult::Rescheduled,
            EnqueueDisposition::Conflict => {
                let job_ref = JobRef {
                    queue: job.queue.clone(),
                    id: enqueued.id,
                };
                let needs_release = |holder: &JobWithoutPayload| match job.conflict_rule() {
                    OnConflict::Replace | OnConflict::Reschedule => holder.job.kind == job.kind,
                    // The id is free once the runner has confirmed the cancel.
                    OnConflict::Unset => holder
                        .row
                        .lease
                        .as_ref()
                        .is_some_and(LeaseRow::is_cancel_requested),
                    OnConflict::Keep | OnConflict::Reject => false,
                };
                if let Some(holder) = self.load_job(&job_ref)?
                    && needs_release(&holder)
                    && self.must_wait_for_runner(command, &holder)?
                {
                    return Ok(OutboxRowReply::Busy);
                }
                return Ok(OutboxRowReply::Conflict(enqueued.state, enqueued.due_ms));
            }
        };
        Ok(OutboxRowReply::Result(result))
    }

    fn cancel_or_reschedule(
        &mut self,
        command: &OutboxRowToApply,
        target: &OutboxTargetJob,
    ) -> Result<OutboxRowReply, StoreError> {
        if target.only_after_change && !self.changed_jobs.contains(&command.action.queue_and_id()) {
            return Ok(OutboxRowReply::Result(OutboxRowResult::Superseded));
        }

        self.end_enqueues()?;
        let holder = self.load_job(&target.job)?;
        let Some(holder) = holder.filter(|holder| target.kinds.contains(&holder.job.kind)) else {
            return Ok(OutboxRowReply::Result(OutboxRowResult::NotFound));
        };

        if let OutboxRowAction::Reschedule {
            due, only_sooner, ..
        } = command.action
        {
            return self.reschedule(command, &target.job, &holder, due, only_sooner);
        }
        let cancel = JobChange::Cancel(self.call.retention);
        let outcome = change_one(
            self.tx,
            &target.job,
            cancel,
            &self.call.history_message(command)?,
        )?;
        let is_prefetched =
            holder.row.lease.is_some() && holder.row.state(self.tx) != JobState::Running;
        Ok(OutboxRowReply::Result(match outcome {
            JobChangeOutcome::Asked if !is_prefetched => OutboxRowResult::Asked,
            JobChangeOutcome::Done | JobChangeOutcome::Asked => OutboxRowResult::Cancelled,
            JobChangeOutcome::NotFound | JobChangeOutcome::Conflict(_) => OutboxRowResult::TooLate,
        }))
    }

    fn reschedule(
        &self,
        command: &OutboxRowToApply,
        job: &JobRef,
        holder: &JobWithoutPayload,
        due: DueTime,
        only_sooner: bool,
    ) -> Result<OutboxRowReply, StoreError> {
        let asked_ms = match due {
            DueTime::In(ms) => self.tx.now_ms.saturating_add(ms),
            DueTime::At(ms) => ms,
        };
        let keeps_time = only_sooner && holder.row.due_ms() < asked_ms;
        let due_ms = if keeps_time {
            holder.row.due_ms()
        } else {
            asked_ms
        };

        let is_finished = holder.row.state(self.tx).is_finished();
        if let Some(deadline_ms) = holder.job.deadline_ms()
            && deadline_ms < due_ms
            && !is_finished
        {
            return Ok(OutboxRowReply::PastDeadline(deadline_ms));
        }
        if self.must_wait_for_runner(command, holder)? {
            return Ok(OutboxRowReply::Busy);
        }

        let new_due = if keeps_time { DueTime::At(due_ms) } else { due };
        let message = self.call.history_message(command)?;
        let outcome = change_one(self.tx, job, JobChange::Reschedule(new_due), &message)?;
        Ok(match outcome {
            JobChangeOutcome::Done => OutboxRowReply::Result(OutboxRowResult::Rescheduled),
            JobChangeOutcome::Asked => {
                OutboxRowReply::Conflict(JobState::Scheduled, holder.row.due_ms())
            }
            JobChangeOutcome::NotFound | JobChangeOutcome::Conflict(_) => {
                OutboxRowReply::Result(OutboxRowResult::TooLate)
            }
        })
    }

    /// Whether the row waits for a runner that has this job. Recalls a prefetched job.
    fn must_wait_for_runner(
        &self,
        command: &OutboxRowToApply,
        holder: &JobWithoutPayload,
    ) -> Result<bool, StoreError> {
        let Some(lease) = &holder.row.lease else {
            return Ok(false);
        };
        if !lease.is_prefetched(self.tx) {
            return Ok(command.waits_for == OutboxRowLeaseWait::AnyLease);
        }

        lease.request_recall(self.tx, RecallAction::Release)?;
        self.tx.wake_session(&lease.session)?;
        Ok(command.waits_for != OutboxRowLeaseWait::Nothing)
    }

    fn load_job(&self, job: &JobRef) -> Result<Option<JobWithoutPayload>, StoreError> {
        match find_record(self.tx, job)? {
            Some(record) => JobWithoutPayload::load(self.tx, record),
            None => Ok(None),
        }
    }

    fn end_enqueues(&mut self) -> Result<(), StoreError> {
        match self.enqueuer.take() {
            Some(enqueuer) => enqueuer.end(),
            None => Ok(()),
        }
    }

    /// The page that has this row's result. It is loaded on first use.
    fn result_page(&mut self, row: OutboxRowId) -> Result<&mut OutboxResultPage, StoreError> {
        let vacant = match self.pages.entry(self.call.page_key(row)) {
            Entry::Occupied(page) => return Ok(page.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };

        let stored = load_state_entry(
            self.tx,
            &InternalStateBucket::OutboxResults.name(),
            vacant.key(),
        )?;
        let text = stored
            .map(|stored| stored.value.to_vec())
            .unwrap_or_default();
        Ok(vacant.insert(OutboxResultPage {
            results: parse_result_page(&text),
            text,
            has_changed: false,
        }))
    }

    fn record_result(
        &mut self,
        row: OutboxRowId,
        result: OutboxRowResult,
    ) -> Result<(), StoreError> {
        let page = self.result_page(row)?;
        if page.results.insert(row, result) != Some(result) {
            page.text.extend(format_result_line(row, result).bytes());
            page.has_changed = true;
        }
        Ok(())
    }

    fn save_pages(&self) -> Result<(), StoreError> {
        if !self.pages.values().any(|page| page.has_changed) {
            return Ok(());
        }

        let version = self.tx.next_sequence_number()?;
        let mut bucket =
            StateBucketWriter::load(self.tx, &InternalStateBucket::OutboxResults.name())?;
        for (key, page) in self.pages.iter().filter(|(_, page)| page.has_changed) {
            bucket.put(self.tx, key, Some(&page.text), version)?;
        }
        bucket.save_size(self.tx)
    }
}
