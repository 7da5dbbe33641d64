//! Enqueueing: a batch of jobs, all or none.

use std::collections::{HashMap, HashSet};

use async_trait::async_trait;
use hourhand_core::job::facts::{META_FOLLOWS, META_SUPERSEDES, set};
use hourhand_core::job::{ConcurrencyKey, DELAY_MS_MAX, Job, JobState, Mark, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::event::{self, EventIdCollision};
use hourhand_store::checks::{check_batch, is_same_row, random_text};
use hourhand_store::work::outbox_rows::IdCollisionRule;
use hourhand_store::work::stand_ins::stand_in_for;
use hourhand_store::{
    EnqueueDisposition, EnqueueJobs, EnqueueReply, JobRef, Lane, Settlement, StoreError,
};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::{LaneAndQueueIds, Tx};
use crate::operate::ids::{JobIdOwner, bind_id, find_id_owner};
use crate::tables::batches::batch_gate;
use crate::tables::holders::JobWithoutPayload;
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::rows::{WaitingJobRow, insert_job, lane_part};

mod debounce;

/// The length of the random part of a generated id.
const ID_SUFFIX_LENGTH: usize = 5;

#[async_trait]
impl EnqueueJobs for SqliteStore {
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        check_batch(jobs)?;

        let id_suffix = random_text(ID_SUFFIX_LENGTH)?;
        let jobs = jobs.to_vec();
        let bytes: usize = jobs.iter().map(|job| job.payload.len()).sum();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                check_free_space(tx, bytes as u64)?;

                let mut enqueuer = JobEnqueuer::begin(tx, id_suffix)?;
                let mut replies = Vec::with_capacity(jobs.len());
                for (index, job) in jobs.iter().enumerate() {
                    replies.push(enqueuer.enqueue(index, job)?);
                }
                enqueuer.end()?;
                Ok(replies)
            })
            .await
    }
}

/// What became of the jobs of a completion or a step.
#[derive(Default)]
pub(crate) struct EnqueuedChildren {
    /// Those that were skipped because another job has the id, each with its queue.
    pub(crate) skipped: Vec<(Name, EnqueueReply)>,
    /// The new job that has the id of its parent.
    pub(crate) hand_over: Option<JobRef>,
}

/// Enqueues the jobs of a completion or a step. All have ids.
pub(crate) fn enqueue_children(
    tx: &Tx<'_>,
    parent: &Settlement,
    children: &[NewJob],
) -> Result<EnqueuedChildren, StoreError> {
    let mut enqueued = EnqueuedChildren::default();
    if children.is_empty() {
        return Ok(enqueued);
    }

    // All of these jobs have ids.
    let mut enqueuer = JobEnqueuer::begin(tx, String::new())?;
    enqueuer.parent_record = Some(parent.lease.record);
    enqueuer.is_step = parent.is_step();

    for (index, child) in children.iter().enumerate() {
        let reply = enqueuer.enqueue(index, child)?;
        if reply.disposition == EnqueueDisposition::Conflict {
            enqueuer.enqueue(index, &stand_in_for(child, &reply.id, tx.now_ms))?;
        }

        if matches!(
            reply.disposition,
            EnqueueDisposition::Kept | EnqueueDisposition::Conflict
        ) {
            enqueued.skipped.push((child.queue.clone(), reply));
        } else if child.is_hand_over() {
            enqueued.hand_over = Some(JobRef {
                queue: child.queue.clone(),
                id: reply.id,
            });
        }
    }

    enqueuer.end()?;
    Ok(enqueued)
}

/// Enqueues jobs of schedules, which all have ids. Skips a job if an unfinished job has its id.
pub(crate) fn enqueue_scheduled_jobs(tx: &Tx<'_>, jobs: &[NewJob]) -> Result<(), StoreError> {
    if jobs.is_empty() {
        return Ok(());
    }

    let mut enqueuer = JobEnqueuer::begin(tx, String::new())?;
    for (index, job) in jobs.iter().enumerate() {
        let due_ms = enqueuer.checked_due_ms(index, job)?;
        let owner = enqueuer.id_owner(job)?;
        let is_id_in_use = owner.is_some_and(|owner| owner.reserved_until_ms().is_none());
        if !is_id_in_use {
            enqueuer.create(job, due_ms)?;
        }
    }
    enqueuer.end()
}

/// Enqueues the jobs of one store call.
pub(super) struct JobEnqueuer<'a> {
    tx: &'a Tx<'a>,
    /// The random part of generated ids.
    id_suffix: String,
    inserter: WaitingJobInserter,
    /// The records of new jobs.
    created_records: HashSet<u64>,
    /// Records that this call has rescheduled or replaced. A second change adds no history event.
    changed_records: HashSet<u64>,
    /// The number of new jobs in each queue.
    created_by_queue: HashMap<i64, u64>,
    last_sequence_number: u64,
    /// Whether a chosen id looks like a generated one.
    has_lookalike_ids: bool,
    /// The record of the job whose completion or step enqueues these.
    parent_record: Option<u64>,
    is_step: bool,
}

impl<'a> JobEnqueuer<'a> {
    pub(super) fn begin(tx: &'a Tx<'a>, id_suffix: String) -> Result<Self, StoreError> {
        Ok(Self {
            tx,
            id_suffix,
            inserter: WaitingJobInserter::default(),
            created_records: HashSet::new(),
            changed_records: HashSet::new(),
            created_by_queue: HashMap::new(),
            last_sequence_number: tx.last_sequence_number()?,
            has_lookalike_ids: tx
                .number("SELECT lookalikes FROM namespaces WHERE ns = ?1", [tx.ns])?
                > 0,
            parent_record: None,
            is_step: false,
        })
    }

    /// Writes the sequence and the queues' counters, and wakes the lanes.
    pub(super) fn end(self) -> Result<(), StoreError> {
        self.tx
            .exec("UPDATE sequence SET last = ?1", [self.last_sequence_number])?;
        for (queue, jobs) in self.created_by_queue {
            self.tx.exec(
                "UPDATE queues SET enqueued = enqueued + ?2 WHERE queue = ?1",
                (queue, jobs),
            )?;
        }
        self.inserter.wake_lanes(self.tx)
    }

    fn next_sequence_number(&mut self) -> u64 {
        self.last_sequence_number += 1;
        self.last_sequence_number
    }

    fn enqueue(&mut self, index: usize, job: &NewJob) -> Result<EnqueueReply, StoreError> {
        self.enqueue_with_rule(index, job, None)
    }

    /// Creates a job, or resolves its conflict with the job that has its id. `id_rule` is only set
    /// for the job of an outbox row.
    pub(super) fn enqueue_with_rule(
        &mut self,
        index: usize,
        job: &NewJob,
        id_rule: Option<IdCollisionRule>,
    ) -> Result<EnqueueReply, StoreError> {
        let due_ms = self.checked_due_ms(index, job)?;
        let (Some(id), Some(owner)) = (&job.id, self.id_owner(job)?) else {
            return self.create(job, due_ms);
        };

        if let JobIdOwner::Job { job: old, .. } = &owner
            && (is_same_row(&old.job.meta, &job.meta) || self.is_same_request(job, old))
        {
            // A row that finds its own job without a recorded result has created that job.
            let disposition = match id_rule {
                Some(_) => EnqueueDisposition::Created,
                None => EnqueueDisposition::Kept,
            };
            return Ok(EnqueueReply {
                id: id.clone(),
                disposition,
                state: old.row.state(self.tx),
                due_ms: old.row.due_ms(),
            });
        }

        let has_record = matches!(
            owner,
            JobIdOwner::Job {
                by_lasting_name: false,
                ..
            }
        );
        let event_collision = self.event_collision(job, &owner)?;
        let takes_id = match id_rule {
            Some(IdCollisionRule::Merge) => false,
            Some(IdCollisionRule::Take | IdCollisionRule::TakeUnordered) if has_record => true,
            _ => {
                self.is_last_job_of_new_batch(job, &owner)?
                    || self.may_take_id(job, id, &owner)?
                    || event_collision == EventIdCollision::TakesId
            }
        };

        if !takes_id && event_collision == EventIdCollision::TooMany {
            Ok(EnqueueReply {
                id: id.clone(),
                disposition: EnqueueDisposition::Conflict,
                state: owner.state(self.tx),
                due_ms: owner.due_ms(),
            })
        } else if !takes_id && job.conflict_rule() == OnConflict::Unset {
            self.resolve_repeat(job, id, &owner, due_ms, id_rule.is_some())
        } else if !takes_id {
            self.resolve_conflict(job, id, &owner, due_ms)
        } else if id_rule == Some(IdCollisionRule::TakeUnordered) {
            self.create(job, due_ms)
        } else {
            let successor = self.with_predecessors(job, &owner)?;
            self.create(&successor, due_ms)
        }
    }

    /// Decides about a job without `on_conflict` whose id is taken.
    fn resolve_repeat(
        &mut self,
        job: &NewJob,
        id: &JobId,
        owner: &JobIdOwner,
        due_ms: u64,
        is_row: bool,
    ) -> Result<EnqueueReply, StoreError> {
        let holder = owner.to_holder(self.tx)?;
        let answer = if is_row {
            holder.answer_to_row(job, self.tx.now_ms, owner.cancelled_directly_ms())
        } else {
            holder.answer(job, self.tx.now_ms)
        };

        let is_lasting_name = matches!(
            owner,
            JobIdOwner::Job {
                by_lasting_name: true,
                ..
            }
        );
        let disposition = match answer {
            EnqueueDisposition::Created if is_lasting_name => EnqueueDisposition::Conflict,
            EnqueueDisposition::Created => {
                let successor = self.with_predecessors(job, owner)?;
                return self.create(&successor, due_ms);
            }
            other => other,
        };
        Ok(EnqueueReply {
            id: id.clone(),
            disposition,
            state: owner.state(self.tx),
            due_ms: owner.due_ms(),
        })
    }

    /// Whether an earlier request with the same `Idempotency-Key` has made or changed `old`. A workflow recognizes repeated events itself.
    fn is_same_request(&self, job: &NewJob, old: &JobWithoutPayload) -> bool {
        let request = job.facts().request_hashes();
        if request.is_none() || job.facts().event_name().is_some() {
            return false;
        }

        let record = old.row.record;
        let is_of_this_call =
            self.created_records.contains(&record) || self.changed_records.contains(&record);
        old.job.request() == request && !is_of_this_call
    }

    /// Applies the `on_conflict` of a job whose id stays with `owner`.
    fn resolve_conflict(
        &mut self,
        job: &NewJob,
        id: &JobId,
        owner: &JobIdOwner,
        due_ms: u64,
    ) -> Result<EnqueueReply, StoreError> {
        let is_same_kind = match owner {
            JobIdOwner::Job { job: old, .. } => old.job.kind == job.kind,
            JobIdOwner::Remembered { .. } => true,
        };
        if let JobIdOwner::Job {
            job: old,
            by_lasting_name: false,
        } = owner
            && is_same_kind
            && old.row.is_waiting()
            && let Some(reply) = self.debounce(job, old, due_ms)?
        {
            return Ok(reply);
        }

        let is_kept = is_same_kind && job.conflict_rule() == OnConflict::Keep;
        let disposition = if is_kept {
            EnqueueDisposition::Kept
        } else {
            EnqueueDisposition::Conflict
        };
        Ok(EnqueueReply {
            id: id.clone(),
            disposition,
            state: owner.state(self.tx),
            due_ms: owner.due_ms(),
        })
    }

    fn id_owner(&self, job: &NewJob) -> Result<Option<JobIdOwner>, StoreError> {
        let Some(id) = &job.id else { return Ok(None) };
        match self.tx.find_queue(&job.queue)? {
            Some(queue) => find_id_owner(self.tx, queue, id),
            None => Ok(None),
        }
    }

    /// A copy of a job that takes its id from `owner`. Its metadata lists the earlier jobs of that
    /// id, which it waits for.
    fn with_predecessors(&self, job: &NewJob, owner: &JobIdOwner) -> Result<NewJob, StoreError> {
        let mut job = job.clone();
        let JobIdOwner::Job { job: holder, .. } = owner else {
            return Ok(job);
        };
        if job.facts().event_name().is_some() && holder.job.event().is_none() {
            return Ok(job);
        }

        let earlier = holder.earlier_jobs(self.tx)?;
        let must_run_first = |other: &&JobWithoutPayload| {
            other.may_run(self.tx) && Some(other.row.record) != self.parent_record
        };
        let records: Vec<String> = earlier
            .iter()
            .chain([&**holder])
            .filter(must_run_first)
            .map(|other| other.row.record.to_string())
            .collect();
        if !records.is_empty() {
            set(&mut job.meta, META_FOLLOWS, records.join(" "));
            if job.on_conflict.changes_holder() {
                set(&mut job.meta, META_SUPERSEDES, "1".to_owned());
            }
        }
        Ok(job)
    }

    /// See [`event::collision_with`]. A remembered id is never that of an event.
    fn event_collision(
        &self,
        job: &NewJob,
        owner: &JobIdOwner,
    ) -> Result<EventIdCollision, StoreError> {
        if job.facts().event_name().is_none() || job.facts().event_run_id().is_none() {
            return Ok(EventIdCollision::Usual);
        }
        let JobIdOwner::Job {
            job: holder,
            by_lasting_name,
        } = owner
        else {
            return Ok(EventIdCollision::TakesId);
        };
        if *by_lasting_name {
            return Ok(EventIdCollision::Usual);
        }

        let select = "SELECT payload FROM jobs WHERE record = ?1";
        let payload: Option<Vec<u8>> =
            self.tx.row(select, [holder.row.record], |row| row.get(0))?;
        let holder = Job {
            payload: payload.unwrap_or_default().into(),
            ..holder.job.clone()
        };
        Ok(event::collision_with(job, &holder))
    }

    /// Whether `job` is a batch's follow-up job that may take over the id of `owner`. A new batch may reuse the name of
    /// a finished one, so its follow-up job may reuse the id of the earlier follow-up job.
    fn is_last_job_of_new_batch(
        &self,
        job: &NewJob,
        owner: &JobIdOwner,
    ) -> Result<bool, StoreError> {
        let Some(ConcurrencyKey::AfterBatch(batch)) = job.key() else {
            return Ok(false);
        };

        let owner_is_done = match owner {
            JobIdOwner::Remembered { .. } => true,
            JobIdOwner::Job {
                by_lasting_name: true,
                ..
            } => false,
            JobIdOwner::Job { job: old, .. } if old.row.state(self.tx).is_finished() => true,
            JobIdOwner::Job { job: old, .. } => {
                let has_run = old.has_started(self.tx) || old.row.has_mark(Mark::Ran);
                has_run && matches!(old.job.key(), Some(ConcurrencyKey::AfterBatch(_)))
            }
        };
        if !owner_is_done {
            return Ok(false);
        }

        let is_open = "SELECT 1 FROM members WHERE gate = ?1 UNION ALL \
            SELECT 1 FROM batches WHERE gate = ?1 AND state <> 'e' AND completed + dead + cancelled > 0 LIMIT 1";
        self.tx.exists(is_open, [batch_gate(self.tx, batch)])
    }

    /// Whether a new job may take over the id of `owner`. It may once the owner has ended and its reservation has
    /// expired. If it replaces or reschedules, it need not wait for the expiry, nor for a deferred cancel. A child job may
    /// also reuse the id of the job that is completing, or of that job's parent.
    fn may_take_id(
        &self,
        job: &NewJob,
        id: &JobId,
        owner: &JobIdOwner,
    ) -> Result<bool, StoreError> {
        if let JobIdOwner::Job {
            job: holder,
            by_lasting_name: false,
        } = owner
            && Some(holder.row.record) == self.parent_record
        {
            return Ok(!self.is_step);
        }
        if owner.has_freed_id(self.tx) {
            return Ok(true);
        }

        let replaces_or_reschedules = job.on_conflict.changes_holder();
        let is_in_use = owner.reserved_until_ms().is_none();
        if is_in_use {
            // No caller can repeat the enqueue of a follow-up job once the prefetched job has started.
            let is_nearly_free = self.parent_record.is_some() && owner.is_about_to_free_id(self.tx);
            return Ok(replaces_or_reschedules && (is_nearly_free || waits_for_its_cancel(owner)));
        }

        if replaces_or_reschedules {
            return Ok(true);
        }

        let Some(parent_record) = self.parent_record else {
            return Ok(false);
        };
        let qualified_id = format!("{}/{id}", job.queue);
        let parent = JobWithoutPayload::load(self.tx, parent_record)?;
        Ok(parent.is_some_and(|parent| parent.job.facts().parent() == Some(&qualified_id)))
    }

    fn checked_due_ms(&self, index: usize, job: &NewJob) -> Result<u64, StoreError> {
        let (accepted_ms, due_ms) = job.times(self.tx.now_ms);
        if due_ms > accepted_ms + DELAY_MS_MAX {
            return Err(StoreError::Invalid(format!(
                "job {index}: due time {due_ms} ms: expected at most 100 years ahead"
            )));
        }
        Ok(due_ms)
    }

    /// Stores a new job and puts it into its lane. Generates an id if the job has none.
    fn create(&mut self, job: &NewJob, due_ms: u64) -> Result<EnqueueReply, StoreError> {
        let tx = self.tx;
        let lane = tx.find_or_create_lane(&Lane::from(job))?;
        let mut record = self.next_sequence_number();
        let id = match &job.id {
            Some(id) => {
                self.has_lookalike_ids |= bind_id(tx, lane, id, record)?;
                id.clone()
            }
            None => loop {
                let id = format!("{record}-{}", self.id_suffix);
                if self.is_generated_id_free(lane, &id)? {
                    break JobId::new(&id)
                        .map_err(|error| StoreError::refused(error.to_string()))?;
                }
                record = self.next_sequence_number();
            },
        };

        let stored = to_stored_job(job, &id, tx.now_ms);
        let has_given_id = job.id.is_some();
        insert_job(tx, record, lane.lane, &stored, due_ms, has_given_id)?;

        let entry = WaitingJobRow {
            lane: lane.lane,
            part: lane_part(job.priority, 0),
            due_ms,
            place: record,
            record,
            attempt: 0,
            crashes: 0,
            anchor: tx.anchor_of(job.due),
        };
        self.inserter.insert(tx, &entry)?;

        *self.created_by_queue.entry(lane.queue).or_default() += 1;
        self.created_records.insert(record);
        Ok(self.waiting_reply(id, EnqueueDisposition::Created, due_ms))
    }

    /// Whether a generated id is free: no caller has chosen the same id.
    fn is_generated_id_free(&self, lane: LaneAndQueueIds, id: &str) -> Result<bool, StoreError> {
        if !self.has_lookalike_ids {
            return Ok(true);
        }

        let sql = "SELECT 1 FROM ids WHERE queue = ?1 AND id = ?2";
        Ok(!self.tx.exists(sql, (lane.queue, id))?)
    }

    fn waiting_reply(
        &self,
        id: JobId,
        disposition: EnqueueDisposition,
        due_ms: u64,
    ) -> EnqueueReply {
        let state = if due_ms <= self.tx.now_ms {
            JobState::Ready
        } else {
            JobState::Scheduled
        };
        EnqueueReply {
            id,
            disposition,
            state,
            due_ms,
        }
    }
}

fn waits_for_its_cancel(owner: &JobIdOwner) -> bool {
    match owner {
        JobIdOwner::Job {
            job: holder,
            by_lasting_name: false,
        } => {
            holder.row.is_waiting()
                && holder
                    .row
                    .past
                    .as_ref()
                    .is_some_and(|past| past.marks.is_ending())
        }
        _ => false,
    }
}

/// A new job as it is stored.
fn to_stored_job(job: &NewJob, id: &JobId, now_ms: u64) -> Job {
    let (enqueued_ms, _) = job.times(now_ms);

    Job {
        id: id.clone(),
        kind: job.kind.clone(),
        queue: job.queue.clone(),
        priority: job.priority,
        enqueued_ms,
        max_attempts: job.max_attempts,
        timeout_ms: job.timeout_ms,
        meta: job.meta.clone(),
        traceparent: job.traceparent.clone(),
        source: job.source.clone(),
        payload: job.payload.clone(),
    }
}
