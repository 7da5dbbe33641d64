//! Decides about the counts of open batches.
//!
//! The counts alone don't show which store has changed a batch. Different members may have ended in
//! each store, and one member may have died while another was retried.

use std::collections::{HashMap, HashSet};

use super::{CHANGED_IN_BOTH, CopyPlan, CopyPlanStep, content_digest};
use crate::maintain::copy::{CopyBaseline, CopyItem, CopyJobSummary};
use crate::{BatchSnapshot, BatchState};

/// The stores in which members of a batch have ended or were retried since the last copy.
#[derive(Debug, Clone, Copy, Default)]
struct MemberChanges {
    in_source: bool,
    in_target: bool,
}

impl CopyPlan {
    /// Takes a batch's counts from the store that has changed its members. If both have, neither
    /// store has the right counts, and that is a conflict.
    pub(super) fn align_batches_with_members(&mut self, baseline: &CopyBaseline) {
        if self.options.backup {
            return;
        }

        let changes_by_batch = self.member_changes();
        let joined_batches = self.batches_that_get_members();
        for step in self.steps.values_mut() {
            if has_begun_again_with_same_counts(step, &joined_batches) {
                step.take_source();
                continue;
            }

            let Some(members) = undisputed_open_batch(step).and_then(|it| changes_by_batch.get(it))
            else {
                continue;
            };

            let base = baseline.base_digest(step);
            let has_new_counts = |digest| base.is_some_and(|base| base != digest);
            let in_source = members.in_source || has_new_counts(step.source_digest());
            let in_target =
                members.in_target || has_new_counts(content_digest(step.target.as_ref()));

            match (in_source, in_target) {
                (true, true) => step.mark_conflict(CHANGED_IN_BOTH, self.options),
                (true, false) => step.take_source(),
                (false, true) => step.keep_target(),
                (false, false) => {}
            }
        }
    }

    /// The names of the batches for which the copy writes a waiting member.
    fn batches_that_get_members(&self) -> HashSet<String> {
        self.steps
            .values()
            .filter(|step| step.takes)
            .filter_map(CopyPlanStep::source_job)
            .filter(|job| job.is_awaited_by_batch)
            .filter_map(|job| job.batch.clone())
            .collect()
    }

    /// The batches whose stores may have counted different members, by name. An entry with neither
    /// flag set means that the jobs don't show which store has changed the batch.
    fn member_changes(&self) -> HashMap<String, MemberChanges> {
        let mut changes_by_batch: HashMap<String, MemberChanges> = HashMap::new();
        for step in self.steps.values() {
            let Some(job) = step.source_job().or(step.target_job()) else {
                continue;
            };
            let Some(batch) = &job.batch else {
                continue;
            };

            if has_ended_or_was_retried(step) {
                let changes = changes_by_batch.entry(batch.clone()).or_default();
                changes.in_source |= step.takes;
                changes.in_target |= !step.takes;
            } else if may_have_ended_in_one_store(step, job) {
                changes_by_batch.entry(batch.clone()).or_default();
            }
        }
        changes_by_batch
    }
}

/// The step's batch in the source and in the target, if both have it.
fn both_batches(step: &CopyPlanStep) -> Option<(&BatchSnapshot, &BatchSnapshot)> {
    match (&step.source.as_ref()?.thing, step.target_item()?) {
        (CopyItem::Batch(in_source), CopyItem::Batch(in_target)) => Some((in_source, in_target)),
        _ => None,
    }
}

/// Whether the source has new members for a batch that the target has given up. Their arrival resets
/// the target's counts, so these must be written although they are equal.
fn has_begun_again_with_same_counts(step: &CopyPlanStep, joined_batches: &HashSet<String>) -> bool {
    let Some((in_source, in_target)) = both_batches(step) else {
        return false;
    };

    let is_running_in_source =
        in_source.state == BatchState::Open && joined_batches.contains(&in_source.name);
    let is_over_in_target = in_target.state == BatchState::GivenUp && in_target.open == 0;
    is_running_in_source && is_over_in_target && !step.contents_differ()
}

/// The batch's name, if it is open in both stores and its counts are no conflict by themselves.
fn undisputed_open_batch(step: &CopyPlanStep) -> Option<&str> {
    let (in_source, in_target) = both_batches(step)?;

    let is_open = in_source.state == BatchState::Open && in_target.state == BatchState::Open;
    (is_open && !step.is_conflict).then_some(&in_source.name)
}

/// Whether one store has ended or retried this job, so that its batch counts it differently.
fn has_ended_or_was_retried(step: &CopyPlanStep) -> bool {
    // A job that is replaced leaves its batch without being counted.
    if step.is_replaced || step.replaces {
        return false;
    }

    // Here `takes` doesn't show which store has changed the job.
    if step.is_conflict || step.may_be_purged {
        return false;
    }

    match (step.source_job(), step.target_job()) {
        (Some(in_source), Some(in_target)) => {
            let final_state = |job: &CopyJobSummary| job.end.map(|end| end.state);
            let gets_other_end = step.takes && final_state(in_source) != final_state(in_target);
            gets_other_end || in_source.is_awaited_by_batch != in_target.is_awaited_by_batch
        }
        // The other store had this job and has removed it, so it has counted the job's end.
        (Some(in_source), None) => in_source.is_awaited_by_batch && !step.takes,
        (None, Some(in_target)) => in_target.is_awaited_by_batch && step.takes,
        (None, None) => false,
    }
}

/// Whether only one store has this finished job. It is new, or has expired in the other store.
fn may_have_ended_in_one_store(step: &CopyPlanStep, job: &CopyJobSummary) -> bool {
    let is_in_one_store = step.source.is_none() || step.target.is_none();
    // A job that a copy has cancelled counts as absent, so it doesn't differ.
    is_in_one_store && step.contents_differ() && !step.was_in_target && !job.is_waiting()
}
