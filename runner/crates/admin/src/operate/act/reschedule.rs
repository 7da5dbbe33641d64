//! Changes when a job is due.

use hourhand_core::job::{Due, JobView};
use hourhand_store::{Change, JobRef, Operate, Verdict};

use super::{change_released, deadline};
use crate::operate::actions;
use crate::operate::exit::{ActionError, Refusal};
use crate::operate::find::not_found;

/// Changes the due time of a waiting job. Returns the job; `None` if it has ended since, and its record is gone.
///
/// # Errors
/// When there is no such job, its state or deadline does not allow it, or the store fails.
pub async fn reschedule(
    store: &dyn Operate,
    place: &JobRef,
    due: Due,
    by: &str,
) -> Result<Option<JobView>, Refusal> {
    let JobRef { queue, id } = place;
    deadline::check(store, place, Some(Change::Reschedule(due)), None).await?;
    let unsure = |error| ActionError::unsure(error, id.as_str(), "rescheduled");
    match change_released(store, place, Change::Reschedule(due), by)
        .await
        .map_err(unsure)?
    {
        Verdict::Done => actions::report_job(place, "rescheduled"),
        Verdict::Asked => {
            return Err(
                ActionError::conflict(format!("{id}: its runner did not release it")).into(),
            );
        }
        Verdict::NotFound => {
            return Err(not_found(store, Some(queue), id)
                .await
                .unwrap_or_else(ActionError::from)
                .into());
        }
        Verdict::Conflict(state) => {
            let error = ActionError::conflict(format!(
                "{id} is {state}: only a waiting job has a due time"
            ));
            return Err(Refusal {
                error,
                state: Some(state),
            });
        }
    }
    let found = store.find(Some(queue), id).await;
    let views = found
        .map_err(|error| ActionError::from(error).and(&format!("{id} has been rescheduled")))?;
    Ok(views.into_iter().next())
}
