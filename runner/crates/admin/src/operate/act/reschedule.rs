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
    job: &JobRef,
    due: Due,
    by: &str,
) -> Result<Option<JobView>, Refusal> {
    let JobRef { queue, id } = job;
    let change = Change::Reschedule(due);
    deadline::check(store, job, Some(change), None).await?;

    let verdict = change_released(store, job, change, by)
        .await
        .map_err(|error| ActionError::unsure(error, id.as_str(), "rescheduled"))?;
    match verdict {
        Verdict::Done => actions::report_job(job, "rescheduled"),
        Verdict::Asked => {
            let error = ActionError::conflict(format!("{id}: its runner did not release it"));
            return Err(error.into());
        }
        Verdict::NotFound => {
            let error = not_found(store, Some(queue), id)
                .await
                .unwrap_or_else(ActionError::from);
            return Err(error.into());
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

    let views = store
        .find(Some(queue), id)
        .await
        .map_err(|error| ActionError::from(error).and(&format!("{id} has been rescheduled")))?;
    Ok(views.into_iter().next())
}
