//! Changes when a job is due.

use hourhand_core::job::{DueTime, JobView};
use hourhand_store::{JobChange, JobChangeOutcome, JobRef, OperatorStore};

use super::{change_job_once_released, precondition};
use crate::operate::actions;
use crate::operate::exit::{ActionError, JobChangeError};
use crate::operate::find::missing_job_error;

/// Changes the due time of a waiting job. Returns the job; `None` if it has ended since, and its record is gone.
///
/// # Errors
/// When there is no such job, its state or deadline does not allow it, or the store fails.
pub async fn reschedule(
    store: &dyn OperatorStore,
    job: &JobRef,
    due: DueTime,
    by: &str,
) -> Result<Option<JobView>, JobChangeError> {
    let JobRef { queue, id } = job;
    let change = JobChange::Reschedule(due);
    precondition::ensure_can_start(store, job, Some(change), None).await?;

    let outcome = change_job_once_released(store, job, change, by)
        .await
        .map_err(|error| ActionError::from_store_write(error, id.as_str(), "rescheduled"))?;
    match outcome {
        JobChangeOutcome::Done => actions::report_job(job, "rescheduled"),
        JobChangeOutcome::Asked => {
            let error = ActionError::conflict(format!("{id}: its runner did not release it"));
            return Err(error.into());
        }
        JobChangeOutcome::NotFound => {
            let error = missing_job_error(store, Some(queue), id)
                .await
                .unwrap_or_else(ActionError::from);
            return Err(error.into());
        }
        JobChangeOutcome::Conflict(state) => {
            let error = ActionError::conflict(format!(
                "{id} is {state}: only a waiting job has a due time"
            ));
            return Err(JobChangeError {
                error,
                state: Some(state),
            });
        }
    }

    let views = store.find(Some(queue), id).await.map_err(|error| {
        ActionError::from(error).with_appended_line(&format!("{id} has been rescheduled"))
    })?;
    Ok(views.into_iter().next())
}
