//! The jobs of one id that may have run before the store lost data.
//!
//! Such a job completes from its receipt. So a new row that merged into it would lead to no work, and needs a job of its own.
//! A job that was not yet due can't have run, and a row must still be able to postpone it.

use std::collections::{HashMap, HashSet};

use hourhand_core::job::{DueTime, IdReservation, JobState, JobView, NewJob, OnConflict};
use hourhand_core::names::Name;
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_store::work::outbox_rows::IdCollisionRule;

use super::newer::is_after_insert;
use super::{OutboxPlanContext, is_running_with_id, is_subject_of_guess};
use crate::outbox::request::{OutboxRowSendState, ParsedOutboxRow};

/// How far ahead a claim can postpone a job that waits for an earlier one of its id, with some room.
const POSTPONED_MS_MAX: u64 = 60_000;

/// Whether this row shows that the store has lost data. An operator can also resend rows that the store has.
pub(in crate::outbox) fn is_lost_by_store(
    request: &ParsedOutboxRow,
    results: &HashMap<OutboxRowId, OutboxRowResult>,
) -> bool {
    match request.send_state {
        OutboxRowSendState::New | OutboxRowSendState::Sent(_) => false,
        // The plan gives these results without the store.
        OutboxRowSendState::Resent(Some(
            OutboxRowResult::NotFound | OutboxRowResult::Superseded,
        )) => false,
        OutboxRowSendState::Resent(_) => !results.contains_key(&request.row),
    }
}

pub(super) struct JobsMaybeRunBeforeDataLoss<'a> {
    waiting_by_queue: HashMap<Name, JobMaybeRunBeforeDataLoss>,
    /// Running jobs that still have their id, each with its kind. Only a row with `keep` would merge into one.
    /// Their starts don't show whether they have run through the loss, because the time of the loss is only an upper bound.
    running_by_queue: HashMap<Name, (Name, JobMaybeRunBeforeDataLoss)>,
    /// The queues in which a new row has made a job beside a lost one. Later rows merge into that job. Otherwise each row that
    /// came during an outage would make a job.
    renewed_queues: HashSet<Name>,
    /// The batches to which new rows add jobs.
    joined_batches: &'a HashSet<&'a str>,
    /// See [`OutboxPlanContext::lost_at`].
    lost_ms: u64,
}

#[derive(Clone, Copy)]
struct JobMaybeRunBeforeDataLoss {
    enqueued_ms: u64,
    due_ms: u64,
    id_until: Option<IdReservation>,
}

impl<'a> JobsMaybeRunBeforeDataLoss<'a> {
    pub(super) fn new(
        holders: &[JobView],
        context: &OutboxPlanContext<'_>,
        joined_batches: &'a HashSet<&str>,
    ) -> Self {
        let lost_ms = context.lost_at.as_ms();
        let mut waiting_by_queue = HashMap::new();
        let mut running_by_queue = HashMap::new();
        for view in holders
            .iter()
            .filter(|view| view.job.enqueued_ms <= lost_ms)
        {
            let job = JobMaybeRunBeforeDataLoss::from_stored(view, context.now.as_ms());
            if is_subject_of_guess(view) {
                waiting_by_queue.insert(view.job.queue.clone(), job);
            } else if is_running_with_id(view) {
                running_by_queue.insert(view.job.queue.clone(), (view.job.kind.clone(), job));
            }
        }

        Self {
            waiting_by_queue,
            running_by_queue,
            renewed_queues: HashSet::new(),
            joined_batches,
            lost_ms,
        }
    }

    /// The rule for a row without a first result. In doubt, the row gets a job of its own, so that no work is lost.
    pub(super) fn rule_for_new_row(
        &self,
        request: &ParsedOutboxRow,
        job: &NewJob,
    ) -> IdCollisionRule {
        if let Some((kind, running)) = self.running_by_queue.get(&job.queue)
            && *kind == job.kind
            && job.on_conflict.drops_repeats()
            && running.was_due_before(request, self.lost_ms)
            && running.would_have_freed_id(request)
        {
            return IdCollisionRule::Take;
        }

        let Some(lost) = self.due_job(request, &job.queue) else {
            return IdCollisionRule::Usual;
        };

        let had_freed_id = lost.would_have_freed_id(request);
        let awaited_batch = job.facts().after_batch();
        let ends_new_batch = awaited_batch.is_some_and(|batch| self.joined_batches.contains(batch));

        match job.on_conflict {
            // The new job has a receipt of its own.
            OnConflict::Replace => IdCollisionRule::Usual,
            OnConflict::Reschedule => IdCollisionRule::Take,
            _ if had_freed_id || ends_new_batch => IdCollisionRule::Take,
            _ => IdCollisionRule::Usual,
        }
    }

    /// Whether a reschedule would postpone a debounced job that may have run. Later rows would then merge into that job.
    pub(super) fn must_stay_due(
        &self,
        request: &ParsedOutboxRow,
        queue: &Name,
        due: DueTime,
    ) -> bool {
        let was_debounced_and_due = |lost: &JobMaybeRunBeforeDataLoss| {
            lost.id_until == Some(IdReservation::Started)
                && lost.due_ms <= request.due_ms(DueTime::NOW)
        };

        request.is_new()
            && due != DueTime::NOW
            && self
                .due_job(request, queue)
                .is_some_and(was_debounced_and_due)
    }

    /// The lost job in this queue, if it was due before the loss and before this row.
    fn due_job(
        &self,
        request: &ParsedOutboxRow,
        queue: &Name,
    ) -> Option<&JobMaybeRunBeforeDataLoss> {
        let lost = self.waiting_by_queue.get(queue)?;
        lost.was_due_before(request, self.lost_ms).then_some(lost)
    }

    /// The rule for a lost row that had made a job. The job that now waits with its id had freed the id by then.
    pub(super) fn rule_for_resend(
        &self,
        request: &ParsedOutboxRow,
        job: &NewJob,
    ) -> IdCollisionRule {
        let is_earlier =
            |lost: &&JobMaybeRunBeforeDataLoss| lost.enqueued_ms <= request.due_ms(DueTime::NOW);
        match self.waiting_by_queue.get(&job.queue).filter(is_earlier) {
            Some(_) if job.on_conflict == OnConflict::Replace => IdCollisionRule::Usual,
            // An operator had cancelled or hurried that job. The store has lost that too, so it may wait for weeks.
            Some(lost) if is_after_insert(lost.due_ms, request) => IdCollisionRule::TakeUnordered,
            _ => IdCollisionRule::Take,
        }
    }

    pub(super) fn record_enqueue(
        &mut self,
        request: &ParsedOutboxRow,
        job: &NewJob,
        id_rule: IdCollisionRule,
    ) {
        let previous = self.waiting_by_queue.remove(&job.queue);
        let takes_id = matches!(
            id_rule,
            IdCollisionRule::Take | IdCollisionRule::TakeUnordered
        );
        let holder = if takes_id { None } else { previous };

        if takes_id {
            self.running_by_queue.remove(&job.queue);
        }
        if request.is_new() && id_rule == IdCollisionRule::Take {
            self.renewed_queues.insert(job.queue.clone());
        }

        // A drainer may have applied a new row just before the loss.
        let is_before_loss = request.due_ms(DueTime::NOW) <= self.lost_ms;
        let may_have_been_applied =
            !request.is_new() || (is_before_loss && !self.renewed_queues.contains(&job.queue));
        let keeps_holder = !job.on_conflict.changes_holder();

        let lost = match holder {
            Some(holder) if keeps_holder => holder,
            _ if may_have_been_applied => JobMaybeRunBeforeDataLoss::from_row(request, job, holder),
            _ => return,
        };
        self.waiting_by_queue.insert(job.queue.clone(), lost);
    }

    pub(super) fn record_reschedule(
        &mut self,
        request: &ParsedOutboxRow,
        queue: &Name,
        due: DueTime,
    ) {
        let Some(lost) = self.waiting_by_queue.get_mut(queue) else {
            return;
        };
        lost.due_ms = match due {
            DueTime::NOW => lost.due_ms.min(request.due_ms(due)),
            _ => request.due_ms(due),
        };
    }
}

impl JobMaybeRunBeforeDataLoss {
    fn from_stored(view: &JobView, now_ms: u64) -> Self {
        // A wait for an earlier job overwrites the due time.
        let may_be_postponed =
            view.job.follows().next().is_some() && view.due_ms <= now_ms + POSTPONED_MS_MAX;
        // A retry overwrites it too. The job may have run before the loss, even though its attempt after the loss failed.
        let has_failed =
            view.attempt > u32::from(view.state == JobState::Running) || view.marks.is_ending();

        let enqueued_ms = view.job.enqueued_ms;
        Self {
            enqueued_ms,
            due_ms: if may_be_postponed || has_failed {
                enqueued_ms
            } else {
                view.due_ms
            },
            id_until: view.job.facts().id_until(),
        }
    }

    /// Whether this job was due before the loss and before this row.
    fn was_due_before(&self, request: &ParsedOutboxRow, lost_ms: u64) -> bool {
        self.due_ms <= lost_ms && !is_after_insert(self.due_ms, request)
    }

    /// Whether the row would have found the id free, if this job had ended.
    fn would_have_freed_id(&self, request: &ParsedOutboxRow) -> bool {
        let inserted_ms = request.due_ms(DueTime::NOW);
        self.id_until
            .is_some_and(|until| until.stays_ms(self.enqueued_ms, inserted_ms) == 0)
    }

    /// The job that a row makes, or into which it turns `holder`.
    fn from_row(request: &ParsedOutboxRow, job: &NewJob, holder: Option<Self>) -> Self {
        let enqueued_ms = match holder {
            Some(holder) => holder.enqueued_ms,
            None => request.due_ms(DueTime::NOW),
        };
        let latest_ms = match job.put_off_ms() {
            Some(max_delay_ms) => enqueued_ms.saturating_add(max_delay_ms),
            None => u64::MAX,
        };

        Self {
            enqueued_ms,
            due_ms: request.due_ms(job.due).min(latest_ms),
            id_until: job.facts().id_until(),
        }
    }
}
