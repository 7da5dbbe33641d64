//! Refuses a change after which a job could only expire.

use hourhand_core::job::{Due, State};
use hourhand_store::{Change, Counted, JobRef, Operate};
use hourhand_util::units::rfc3339;

use crate::operate::exit::ActionError;

/// Checks that the job can start by its deadline after a reschedule, a requeue or an edit. `deadline` is a new one.
/// Returns the deadline, in milliseconds since 1970.
pub(super) async fn check(
    store: &dyn Operate,
    JobRef { queue, id }: &JobRef,
    change: Option<Change>,
    deadline: Option<Due>,
) -> Result<Option<u64>, ActionError> {
    let Some(view) = store.find(Some(queue), id).await?.pop() else {
        return Ok(None);
    };
    let waits = matches!(view.state, State::Scheduled | State::Ready);
    let due = match change {
        Some(Change::Reschedule(due)) => waits.then_some(due),
        None if waits => Some(Due::At(view.due_ms)),
        None if deadline.is_none() => None,
        _ => Some(Due::NOW),
    };
    let Some((due, deadline)) = due.zip(deadline.or(view.job.deadline_ms().map(Due::At))) else {
        return Ok(None);
    };
    let now_ms = store.counts_of(Counted::None).await?.now_ms;
    let [due_ms, deadline_ms] = [due, deadline].map(|time| match time {
        Due::In(ms) => now_ms.saturating_add(ms),
        Due::At(ms) => ms,
    });
    if due_ms.max(now_ms) < deadline_ms {
        return Ok(Some(deadline_ms));
    }
    Err(ActionError::conflict(format!(
        "{id} would expire: expected a start before the deadline {}, got {}. Set a later one: hourhand job edit {id} --deadline WHEN",
        rfc3339(deadline_ms),
        rfc3339(due_ms.max(now_ms))
    )))
}
