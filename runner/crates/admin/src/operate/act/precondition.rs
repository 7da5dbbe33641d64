//! Refuses a change after which a job could only expire, be cancelled, die, or start without its batch.

use hourhand_core::job::{DueTime, JobState, Mark};
use hourhand_store::{JobChange, JobRef, OperatorStore, QueueSelection};
use hourhand_util::units::rfc3339;

use super::requeues;
use crate::operate::batches::{is_batch_gone, is_cancelled_last_job};
use crate::operate::exit::ActionError;

/// Checks that the job can start after a reschedule, a requeue or an edit. `deadline` is a new one.
/// Returns the deadline, in milliseconds since 1970.
pub(super) async fn ensure_can_start(
    store: &dyn OperatorStore,
    job: &JobRef,
    change: Option<JobChange>,
    deadline: Option<DueTime>,
) -> Result<Option<u64>, ActionError> {
    let JobRef { queue, id } = job;
    let Some(view) = store.find(Some(queue), id).await?.pop() else {
        return Ok(None);
    };

    if !view.state.is_finished() && view.marks.has(Mark::Cancelling) {
        return Err(ActionError::conflict(format!(
            "{id} was cancelled, and waits for a runner to check its receipt: change it once it has ended"
        )));
    }

    if !view.state.is_finished() && view.marks.has(Mark::Dying) {
        return Err(ActionError::conflict(format!(
            "{id} has no attempt left, and waits for a runner to check its receipt: change it once it has ended"
        )));
    }

    let retries_last_job = change.is_some_and(requeues) && is_cancelled_last_job(&view);
    if retries_last_job && is_batch_gone(store, job).await? {
        return Err(ActionError::conflict(format!(
            "cannot retry {id}: its batch has ended or was deleted. Enqueue a new batch with a last job"
        )));
    }

    let is_waiting = matches!(view.state, JobState::Scheduled | JobState::Ready);
    let due = match change {
        Some(JobChange::Reschedule(due)) => is_waiting.then_some(due),
        None if is_waiting => Some(DueTime::At(view.due_ms)),
        None if deadline.is_none() => None,
        _ => Some(DueTime::NOW),
    };
    let deadline = deadline.or(view.job.deadline_ms().map(DueTime::At));
    let (Some(due), Some(deadline)) = (due, deadline) else {
        return Ok(None);
    };

    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let timestamp_ms = |time| match time {
        DueTime::In(delay_ms) => now_ms.saturating_add(delay_ms),
        DueTime::At(at_ms) => at_ms,
    };
    let earliest_start_ms = timestamp_ms(due).max(now_ms);
    let deadline_ms = timestamp_ms(deadline);
    if earliest_start_ms < deadline_ms {
        return Ok(Some(deadline_ms));
    }

    Err(ActionError::conflict(format!(
        "{id} would expire: expected a start before the deadline {}, got {}. Set a later one: hourhand job edit {id} --deadline WHEN",
        rfc3339(deadline_ms),
        rfc3339(earliest_start_ms)
    )))
}
