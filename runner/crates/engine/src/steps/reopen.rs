//! Takes back the failure in a run's last step, when the run fails again after an operator's retry.

use hourhand_core::job::{JobView, Mark};
use hourhand_core::steps::{Step, StepKind};
use hourhand_store::{JobChange, JobRef, Store, StoreError};

/// Where the handler has failed after the stored failure.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureInsideOrOutsideStep {
    /// No step has acted on the stored failure.
    OutsideSteps,
    /// The step may be an undo that has done a part of its work.
    NextStep,
}

/// Lets a step run again, or a call wait again for its failed children. False if the failure must stay.
pub(super) async fn reopen_failed_step(
    store: &dyn Store,
    step: &mut Step,
    failed_at: FailureInsideOrOutsideStep,
    now_ms: u64,
) -> Result<bool, StoreError> {
    let children = failed_children(step);
    if failed_at == FailureInsideOrOutsideStep::NextStep
        && !was_any_retried(store, &children, step).await?
    {
        return Ok(false);
    }

    if step.kind == StepKind::Call {
        let change = JobChange::RequeueDead(now_ms);
        store
            .change(&children, change, "a retry of its run")
            .await?;

        // The start stays, because it identifies the call.
        let elapsed_ms = now_ms.saturating_sub(step.started_ms);
        step.wait_ms = step.wait_ms.map(|timeout_ms| elapsed_ms + timeout_ms);
        step.ended_ms = None;
    }
    step.reopened = true;
    Ok(true)
}

fn failed_children(step: &Step) -> Vec<JobRef> {
    let children = step.children.iter().cloned().zip(step.child_outcomes());
    children
        .filter(|(_, answer)| answer.is_error())
        .map(|((queue, id), _)| JobRef { queue, id })
        .collect()
}

/// Whether an operator has retried one of the children since the end of their call.
async fn was_any_retried(
    store: &dyn Store,
    children: &[JobRef],
    call: &Step,
) -> Result<bool, StoreError> {
    let was_retried = |view: &JobView| {
        let requeued_ms = view.marks.get(Mark::RequeuedAt) / 1_000;
        view.marks.has(Mark::RequeuedAt) && Some(requeued_ms) >= call.ended_ms
    };

    for child in children {
        let views = store.find(Some(&child.queue), &child.id).await?;
        if views.iter().any(was_retried) {
            return Ok(true);
        }
    }
    Ok(false)
}
