//! Ends the sleep, wait or call of a parked run.

use hourhand_core::job::{DueTime, JobView};
use hourhand_core::steps::Step;
use hourhand_store::{JobChange, JobRef, QueueSelection, Store};

use super::change_job_once_released;
use crate::operate::actions;
use crate::operate::exit::ActionError;
use crate::operate::steps::read_run;

/// Lets the sleep of a run end now, or its wait or call time out. Returns that step. A dead or cancelled run also needs a retry.
///
/// # Errors
/// When the run is not parked, or the store fails.
pub async fn wake(store: &dyn Store, view: &JobView, by: &str) -> Result<Step, ActionError> {
    let job = JobRef {
        queue: view.job.queue.clone(),
        id: view.job.id.clone(),
    };
    let not_parked = || {
        ActionError::conflict(format!(
            "{} is not parked: expected a workflow in a sleep, a wait or a call",
            job.id
        ))
    };

    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let mut run = read_run(store, &view.job).await?.ok_or_else(not_parked)?;
    run.catch_up(store, now_ms).await?;

    let step = run.open_mut().ok_or_else(not_parked)?;
    step.wait_ms = Some(now_ms.saturating_sub(step.started_ms));
    let step = step.clone();
    if !store.change_state(&run.into_effects()).await? {
        return Err(ActionError::conflict(format!(
            "{} has changed meanwhile: look at it again",
            job.id
        )));
    }

    // If an attempt is running, its write conflicts with the one above, and it rereads the step.
    change_job_once_released(store, &job, JobChange::Reschedule(DueTime::NOW), by)
        .await
        .map_err(|error| {
            ActionError::from(error)
                .with_appended_line("`hourhand job retry` makes the workflow due")
        })?;
    actions::report_job(&job, "woken");
    Ok(step)
}
