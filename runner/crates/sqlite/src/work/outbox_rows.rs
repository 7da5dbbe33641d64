//! Applies the rows of an outbox table, and records their results. lua/includes/row_rules.lua has the same rules.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::job::{Due, NewJob, OnConflict, State};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outbox::{RowId, RowResult};
use hourhand_store::records::own::Bucket;
use hourhand_store::work::outbox_rows::{
    IdRule, RowAction, RowCall, RowCommand, RowReply, RowTarget, WaitsFor, page_line, read_page,
};
use hourhand_store::{Change, Disposition, JobRef, OutboxRows, RecallAction, StoreError, Verdict};

use super::enqueue::Batch;
use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::operate::change::change_one;
use crate::operate::view::locate;
use crate::records::state::{Held, entry};
use crate::tables::holders::Holder;

#[async_trait]
impl OutboxRows for SqliteStore {
    async fn apply_rows(&self, call: &RowCall) -> Result<Vec<RowReply>, StoreError> {
        call.check()?;
        let call = call.clone();
        self.database
            .write(Durable::Yes, move |tx| apply(tx, &call))
            .await
    }
}

fn apply(tx: &Tx<'_>, call: &RowCall) -> Result<Vec<RowReply>, StoreError> {
    if call.has_enqueues() {
        let bytes: usize = call.jobs().map(|job| job.payload.len()).sum();
        check_room(tx, bytes as u64)?;
    }

    let mut applier = Applying {
        tx,
        call,
        enqueues: None,
        pages: HashMap::new(),
        changed: HashSet::new(),
        busy: HashSet::new(),
    };
    let mut replies = Vec::with_capacity(call.rows.len());
    for command in &call.rows {
        replies.push(applier.answer(command)?);
    }

    applier.end_enqueues()?;
    applier.save_pages()?;
    Ok(replies)
}

/// The queue and the id of a job.
type JobPlace<'a> = (&'a Name, Option<&'a JobId>);

/// The state of one call.
struct Applying<'a> {
    tx: &'a Tx<'a>,
    call: &'a RowCall,
    /// The enqueues since the last cancel or reschedule.
    enqueues: Option<Batch<'a>>,
    pages: HashMap<String, ResultPage>,
    /// The jobs that rows of this call have made or changed.
    changed: HashSet<JobPlace<'a>>,
    /// The jobs for which a row must wait. Later rows for these jobs wait too, to keep their order.
    busy: HashSet<JobPlace<'a>>,
}

/// The recorded results of a range of rows, which are stored as one entry of state.
struct ResultPage {
    text: Vec<u8>,
    results: HashMap<RowId, RowResult>,
    has_changed: bool,
}

impl<'a> Applying<'a> {
    /// Applies a row and records its result. A row that was applied before gets its first result,
    /// unless it is a cancel or reschedule of a job that this call has changed.
    fn answer(&mut self, command: &'a RowCommand) -> Result<RowReply, StoreError> {
        let job_ref = command.action.place();
        // A busy row may still add a job to the batch.
        let is_last_job = match &command.action {
            RowAction::Enqueue(job, _) => job.facts().after_batch().is_some(),
            _ => false,
        };
        if self.busy.contains(&job_ref) || (is_last_job && !self.busy.is_empty()) {
            self.busy.insert(job_ref);
            return Ok(RowReply::Busy);
        }

        let is_enqueue = matches!(command.action, RowAction::Enqueue(..));
        let recorded = self.page(command.row)?.results.get(&command.row).copied();
        if let Some(result) = recorded
            && (is_enqueue || !self.changed.contains(&job_ref))
        {
            return Ok(RowReply::Result(result));
        }

        let reply = match &command.action {
            RowAction::Enqueue(job, id_rule) => self.enqueue(command, job, *id_rule)?,
            RowAction::Cancel(target) | RowAction::Reschedule { target, .. } => {
                self.change(command, target)?
            }
        };
        match (reply, recorded) {
            (RowReply::Busy, _) => _ = self.busy.insert(job_ref),
            (RowReply::Result(result), _) if result.has_effect() => {
                self.changed.insert(job_ref);
                self.record(command.row, result)?;
            }
            (_, Some(first)) => return Ok(RowReply::Result(first)),
            (RowReply::Result(result), None) => self.record(command.row, result)?,
            _ => {}
        }
        Ok(reply)
    }

    fn enqueue(
        &mut self,
        command: &RowCommand,
        job: &NewJob,
        id_rule: IdRule,
    ) -> Result<RowReply, StoreError> {
        let batch = match &mut self.enqueues {
            Some(batch) => batch,
            // All of these jobs have ids.
            none => none.insert(Batch::begin(self.tx, String::new())?),
        };
        let enqueued = batch.take_with_rule(0, job, Some(id_rule))?;

        let result = match enqueued.disposition {
            Disposition::Created => RowResult::Created,
            Disposition::Kept => RowResult::Kept,
            Disposition::Replaced => RowResult::Replaced,
            Disposition::Rescheduled => RowResult::Rescheduled,
            Disposition::Conflict => {
                let job_ref = JobRef {
                    queue: job.queue.clone(),
                    id: enqueued.id,
                };
                let moves_holder = matches!(
                    job.on_conflict,
                    OnConflict::Replace | OnConflict::Reschedule
                );
                if let Some(holder) = self.holder(&job_ref)?
                    && moves_holder
                    && holder.job.kind == job.kind
                    && self.is_busy(command, &holder)?
                {
                    return Ok(RowReply::Busy);
                }
                return Ok(RowReply::Conflict(enqueued.state, enqueued.due_ms));
            }
        };
        Ok(RowReply::Result(result))
    }

    fn change(&mut self, command: &RowCommand, target: &RowTarget) -> Result<RowReply, StoreError> {
        if target.only_after_change && !self.changed.contains(&command.action.place()) {
            return Ok(RowReply::Result(RowResult::Superseded));
        }

        self.end_enqueues()?;
        let holder = self.holder(&target.job)?;
        let Some(holder) = holder.filter(|holder| target.kinds.contains(&holder.job.kind)) else {
            return Ok(RowReply::Result(RowResult::NotFound));
        };

        if let RowAction::Reschedule {
            due, only_sooner, ..
        } = command.action
        {
            return self.reschedule(command, &target.job, &holder, due, only_sooner);
        }
        let cancel = Change::Cancel(self.call.retention);
        let verdict = change_one(self.tx, &target.job, cancel, &self.call.message(command)?)?;
        Ok(RowReply::Result(match verdict {
            Verdict::Done | Verdict::Asked => RowResult::Cancelled,
            Verdict::NotFound | Verdict::Conflict(_) => RowResult::TooLate,
        }))
    }

    fn reschedule(
        &self,
        command: &RowCommand,
        job: &JobRef,
        holder: &Holder,
        due: Due,
        only_sooner: bool,
    ) -> Result<RowReply, StoreError> {
        let asked_ms = match due {
            Due::In(ms) => self.tx.now_ms.saturating_add(ms),
            Due::At(ms) => ms,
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
            return Ok(RowReply::PastDeadline(deadline_ms));
        }
        if self.is_busy(command, holder)? {
            return Ok(RowReply::Busy);
        }

        let new_due = if keeps_time { Due::At(due_ms) } else { due };
        let message = self.call.message(command)?;
        let verdict = change_one(self.tx, job, Change::Reschedule(new_due), &message)?;
        Ok(match verdict {
            Verdict::Done => RowReply::Result(RowResult::Rescheduled),
            Verdict::Asked => RowReply::Conflict(State::Scheduled, holder.row.due_ms()),
            Verdict::NotFound | Verdict::Conflict(_) => RowReply::Result(RowResult::TooLate),
        })
    }

    /// Whether the row waits for a runner that has this job. Recalls a prefetched job.
    fn is_busy(&self, command: &RowCommand, holder: &Holder) -> Result<bool, StoreError> {
        let Some(lease) = &holder.row.lease else {
            return Ok(false);
        };
        if !lease.is_held(self.tx) {
            return Ok(command.waits_for == WaitsFor::AnyLease);
        }

        lease.request_recall(self.tx, RecallAction::Release)?;
        self.tx.wake_session(&lease.session)?;
        Ok(command.waits_for != WaitsFor::Nothing)
    }

    fn holder(&self, job: &JobRef) -> Result<Option<Holder>, StoreError> {
        match locate(self.tx, job)? {
            Some(record) => Holder::load(self.tx, record),
            None => Ok(None),
        }
    }

    fn end_enqueues(&mut self) -> Result<(), StoreError> {
        match self.enqueues.take() {
            Some(batch) => batch.end(),
            None => Ok(()),
        }
    }

    /// The page that has this row's result. It is loaded on first use.
    fn page(&mut self, row: RowId) -> Result<&mut ResultPage, StoreError> {
        let vacant = match self.pages.entry(self.call.page_key(row)) {
            Entry::Occupied(page) => return Ok(page.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };

        let stored = entry(self.tx, &Bucket::OutboxResults.name(), vacant.key())?;
        let text = stored
            .map(|stored| stored.value.to_vec())
            .unwrap_or_default();
        Ok(vacant.insert(ResultPage {
            results: read_page(&text),
            text,
            has_changed: false,
        }))
    }

    fn record(&mut self, row: RowId, result: RowResult) -> Result<(), StoreError> {
        let page = self.page(row)?;
        if page.results.insert(row, result) != Some(result) {
            page.text.extend(page_line(row, result).bytes());
            page.has_changed = true;
        }
        Ok(())
    }

    fn save_pages(&self) -> Result<(), StoreError> {
        if !self.pages.values().any(|page| page.has_changed) {
            return Ok(());
        }

        let version = self.tx.next_number()?;
        let mut bucket = Held::load(self.tx, &Bucket::OutboxResults.name())?;
        for (key, page) in self.pages.iter().filter(|(_, page)| page.has_changed) {
            bucket.put(self.tx, key, Some(&page.text), version)?;
        }
        bucket.save(self.tx)
    }
}
