//! Decides which job has each id after a copy, and finds the jobs that the target has deleted.

use std::collections::HashMap;

use hourhand_core::job::JobState;
use hourhand_core::names::Name;

use super::{CopyOptions, CopyPlan, CopyPlanStep, to_job_ref};
use crate::maintain::copy::{CopyItem, CopyJobSummary, VersionedCopyItem};
use crate::{ImportOutcome, JobRef};

const DELETED_IN_TARGET: &str = "it waits in the source, and the target has deleted it or run it \
                                 without a trace: --prefer source brings it back";

/// For each job id in the target, the key of the item that has it.
type CopyItemKeysByJobId = HashMap<JobRef, u64>;

/// The job or the remembered id that has a contested id in the target.
struct JobIdHolder {
    /// 0 for a remembered id.
    record: u64,
    /// The time of a job's enqueue, or the due time of a remembered id.
    since_ms: u64,
    /// `None` while the job waits.
    final_state: Option<JobState>,
    /// Whether the id is still reserved.
    is_reserved: bool,
}

impl JobIdHolder {
    fn in_target(step: &CopyPlanStep, now_ms: u64) -> Option<Self> {
        match step.target_item()? {
            CopyItem::Job(job) => Some(Self {
                record: job.record,
                since_ms: job.enqueued_ms,
                final_state: job.end.map(|end| end.state),
                is_reserved: job.end.is_none_or(|end| end.forget_ms > now_ms),
            }),
            CopyItem::Id(id) => Some(Self {
                record: 0,
                since_ms: id.due_ms,
                final_state: Some(id.state),
                is_reserved: id.forget_ms > now_ms,
            }),
            _ => None,
        }
    }

    fn has_record(&self) -> bool {
        self.record != 0
    }

    fn is_at_least_as_new_as(&self, job: &CopyJobSummary) -> bool {
        // A remembered id has only a due time, which can be before the enqueue.
        self.since_ms >= job.enqueued_ms || (!self.has_record() && self.since_ms == job.due_ms)
    }
}

impl CopyPlan {
    pub(super) fn id_holders_in_target(&self) -> CopyItemKeysByJobId {
        let mut holders = HashMap::new();
        for step in self.steps.values() {
            if let Some(id) = step.target.as_ref().and_then(held_id) {
                holders.insert(id, step.key);
            }
        }
        holders
    }

    /// Reports the jobs that wait in the source and have vanished from the target, unless they can
    /// have run there. If the source wins conflicts, it restores them instead.
    ///
    /// `completed_in_target` returns how many jobs of a queue the target has completed itself.
    pub(super) fn report_deleted_jobs(
        &mut self,
        holders: &CopyItemKeysByJobId,
        completed_in_target: impl Fn(&Name) -> u64,
    ) {
        let expected = self.expected_completions(holders);

        for step in self.steps.values_mut() {
            let Some(job) = vanished_job(step, holders) else {
                continue;
            };

            let queue = &job.name.queue;
            let is_due = job.due_ms <= self.options.now_ms;
            let can_have_run = is_due && expected[queue] <= completed_in_target(queue);
            if can_have_run {
                continue;
            }

            if self.options.source_wins {
                step.take_source();
            } else {
                step.leave_out(DELETED_IN_TARGET);
            }
        }
    }

    /// Counts, by queue, the jobs that wait in the source and appear to have completed in the
    /// target. That includes the due jobs that have vanished there.
    fn expected_completions(&self, holders: &CopyItemKeysByJobId) -> HashMap<Name, u64> {
        let mut counts = HashMap::new();
        for step in self.steps.values() {
            let Some(job) = step.source_job().filter(|job| job.is_waiting()) else {
                continue;
            };

            // Only the source has changed this job, for example by a retry. If the target shows it
            // as completed, that was before the last copy.
            if step.takes && !step.is_conflict {
                continue;
            }

            let id_holder = || self.steps[holders.get(&job.name)?].target_item();
            let appears_completed = match step.target_item().or_else(id_holder) {
                Some(CopyItem::Job(in_target)) => {
                    step.target.is_some() && in_target.has_completed()
                }
                Some(CopyItem::Id(id)) => step.was_in_target && id.state == JobState::Completed,
                _ => vanished_job(step, holders).is_some() && job.due_ms <= self.options.now_ms,
            };
            *counts.entry(job.name.queue.clone()).or_default() += u64::from(appears_completed);
        }
        counts
    }

    /// Decides for each copied job whether it gets its id. Two waiting jobs can't both have one id.
    pub(super) fn assign_ids(&mut self, holders: &CopyItemKeysByJobId) {
        let mut contested = Vec::new();
        for step in self.steps.values_mut().filter(|step| step.takes) {
            let Some(id) = step.source.as_ref().and_then(held_id) else {
                continue;
            };
            match holders.get(&id) {
                Some(&holder_key) if holder_key != step.key => {
                    contested.push((step.key, holder_key));
                }
                _ => step.id_from = Some(0),
            }
        }

        for (key, holder_key) in contested {
            if let [Some(step), Some(holder)] = self.steps.get_disjoint_mut([&key, &holder_key]) {
                resolve_id_collision(step, holder, self.options);
            }
        }
    }
}

/// The job id that an item has in its store, if any.
fn held_id(item: &VersionedCopyItem) -> Option<JobRef> {
    match &item.thing {
        CopyItem::Job(job) if job.has_id => Some(job.name.clone()),
        CopyItem::Id(id) => Some(to_job_ref(id)),
        _ => None,
    }
}

/// The step's job, if it waits in the source and has left the target without a trace.
fn vanished_job<'a>(
    step: &'a CopyPlanStep,
    holders: &CopyItemKeysByJobId,
) -> Option<&'a CopyJobSummary> {
    let job = step.source_job()?;
    if !job.is_waiting() || job.schedule.is_some() {
        return None;
    }

    let was_removed = step.answer() == ImportOutcome::Before && step.left_out.is_none();
    (was_removed && !holders.contains_key(&job.name)).then_some(job)
}

/// Decides about a job or a remembered id of the source, whose id belongs to the item of
/// `holder_step` in the target.
fn resolve_id_collision(
    step: &mut CopyPlanStep,
    holder_step: &mut CopyPlanStep,
    options: CopyOptions,
) {
    let Some(holder) = JobIdHolder::in_target(holder_step, options.now_ms) else {
        return;
    };
    let holder_waits = holder.final_state.is_none();
    let holder_is_dead = holder.final_state == Some(JobState::Dead);

    let Some(job) = step.source_job() else {
        // The source only remembers the id. A job that stays in the target keeps it.
        let is_removable = !holder_step.may_be_purged && (holder_waits || holder_is_dead);
        let holder_yields = holder_step.takes && (holder_step.source.is_some() || is_removable);
        step.takes = !holder.is_reserved || holder_yields;
        return;
    };
    let final_state = job.end.map(|end| end.state);
    let holder_is_newer = holder.is_at_least_as_new_as(job);
    // Up to version 0.3, a job that replaces another gets a new position in the order.
    let is_replacement = step.is_replacement || job.position != job.record;

    // A source that has both jobs has already decided which one gets the id.
    let source_has_decided = holder_step
        .source_job()
        .is_some_and(|in_source| in_source.is_waiting() || !holder_waits);
    let holder_is_removed =
        holder_step.takes && (is_replacement || !holder_waits || !holder_step.may_be_purged);
    let holder_yields = holder_is_removed || source_has_decided;

    let is_superseded =
        holder_waits || (holder_is_newer && (holder.has_record() || holder.is_reserved));
    if options.backup && !holder_yields && is_superseded {
        // The job has ended, or was replaced. Only a dead letter that was deleted comes back.
        step.takes = !holder.has_record() && holder_is_dead && final_state == Some(JobState::Dead);
        step.id_from = Some(0);
        return;
    }

    let is_id_taken = !holder_yields && (holder_waits || (holder_is_newer && holder.is_reserved));
    if is_id_taken && final_state.is_some() {
        // A finished job needs no id. If the target only remembers the id, it has had the job
        // already, unless no copy between these stores has seen the job. Each store enqueues a
        // schedule's jobs itself.
        let is_new = !step.was_in_target && job.schedule.is_none();
        step.takes = is_new || holder.has_record() || step.target.is_some();
        return;
    }
    if is_id_taken && !step.contents_differ() {
        // The job has only failed further attempts, and the target has already passed its id on.
        return;
    }
    if is_id_taken && holder.final_state != Some(JobState::Cancelled) {
        let reason = if holder_waits {
            "another job waits with its id"
        } else {
            "a later job has used its id"
        };
        step.mark_conflict(reason, options);
        holder_step.takes = holder_waits && step.takes;
    }
    step.id_from = Some(holder.record);

    // A replaced job of the target is deleted, not cancelled.
    let removes_waiting_holder = holder_waits && holder_step.takes && holder_step.source.is_none();
    step.replaces = step.takes && (is_replacement || step.is_conflict) && removes_waiting_holder;
    holder_step.replaces = step.replaces;
}
