//! The completion of a run.

use hourhand_core::job::NewJob;
use hourhand_core::job::facts::{META_INBOX, set};
use hourhand_core::steps::stored::summarize_steps;
use hourhand_store::Settlement;
use hourhand_store::run::StoredWorkflowRun;

use crate::shared::active_job::ActiveJob;

/// Makes a completion delete the run's steps, and keep their summary. A follow-up job with the
/// run's id inherits its unread events.
pub(super) fn complete_run(job: &ActiveJob, run: StoredWorkflowRun, settlement: &mut Settlement) {
    let effects = settlement.effects.get_or_insert_default();
    let has_own_id = |child: &&mut NewJob| {
        child.queue == job.job.queue && child.id.as_ref() == Some(&job.job.id)
    };
    let next_run = effects.children.iter_mut().find(has_own_id);

    for (_, warning) in run.inbox.warnings() {
        job.log.warn(&warning);
    }
    let unread = run.inbox.unread(&run.steps);
    if next_run.is_none()
        && let Some(first) = unread.first()
    {
        job.log.warn(&format!(
            "the run has ended without reading event \"{}\" ({} unread in all)",
            first.name,
            unread.len()
        ));
    }

    if let Some(details) = &mut settlement.run {
        let of_steps = run.steps.iter().filter_map(|step| step.warnings);
        details.completion.warnings =
            job.log.warning_count() + of_steps.map(u64::from).sum::<u64>();
        if !run.steps.is_empty() {
            details.steps_summary = Some(summarize_steps(&run.steps));
        }
    }

    if let Some(next_run) = next_run {
        set(&mut next_run.meta, META_INBOX, run.inbox_key.0.clone());
        effects.state = Some(run.into_hand_over());
    } else if !run.is_empty() {
        effects.state = Some(run.into_completion());
    }
}
