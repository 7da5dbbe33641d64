//! The answer to a cancel: what has become of the id, and whether an attempt had started.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::{JobState, JobView, Mark};
use hourhand_core::names::JobId;
use hourhand_store::checks::lasting_name;
use hourhand_store::{JobRef, OperatorStore, StoreError};

use super::{JobChangeOut, POLL_INTERVAL};
use crate::operate::find::removed_job;
use crate::operate::follow::reread_job;

/// How long a runner may take to stop a cancelled job.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The answer for a job that the store has cancelled at once.
pub(super) async fn answer_for_waiting_job<'a>(
    store: &dyn OperatorStore,
    id: &'a JobId,
    job: JobRef,
) -> JobChangeOut<'a> {
    // An error here only makes the answer shorter.
    let holder = read_holder(store, &job).await.unwrap_or_default();
    let started = match holder.filter(|view| view.state == JobState::Cancelled) {
        Some(view) => has_any_job_started(store, &job, &view).await.ok(),
        None => None,
    };
    cancelled(id, job, started)
}

/// Waits up to [`STOP_TIMEOUT`] until a runner has stopped the job, and answers with its state.
pub(super) async fn wait_until_stopped<'a>(
    store: &dyn OperatorStore,
    id: &'a JobId,
    job: JobRef,
) -> Result<JobChangeOut<'a>, StoreError> {
    let began = monotonic();
    let mut view = read_holder(store, &job).await?;
    let mut started = None;

    while let Some(current) = &view {
        started = Some(has_any_job_started(store, &job, current).await?);
        if current.state.is_finished() || began.elapsed() >= STOP_TIMEOUT {
            break;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        view = reread_job(store, current).await?;
    }

    let state = match view {
        Some(view) => Some(view.state),
        None => removed_job(store, &job.queue, id)
            .await?
            .map(|reservation| reservation.state),
    };
    match state {
        // Without a record: retention may have removed it since.
        Some(JobState::Cancelled) | None => Ok(cancelled(id, job, started)),
        Some(JobState::Completed) if has_cancelled_hand_over(store, &job).await? => {
            Ok(cancelled(id, job, Some(true)))
        }
        Some(state) if state.is_finished() => Ok(JobChangeOut {
            queue: Some(job.queue),
            state: Some(state.as_str()),
            ..JobChangeOut::conflict(id, format!("{id} is {state}: it finished first"))
        }),
        Some(state) => Ok(asked(id, job, state, started)),
    }
}

fn cancelled(id: &JobId, job: JobRef, started: Option<bool>) -> JobChangeOut<'_> {
    let message = match started {
        Some(true) => format!("{id} cancelled, but an attempt had started: check what it has done"),
        Some(false) | None => format!("{id} cancelled"),
    };

    JobChangeOut {
        queue: Some(job.queue),
        state: Some(JobState::Cancelled.as_str()),
        started,
        ..JobChangeOut::done(id, "cancelled", message)
    }
}

fn asked(id: &JobId, job: JobRef, state: JobState, started: Option<bool>) -> JobChangeOut<'_> {
    let message = match state {
        JobState::Ready => format!(
            "{id} is {state}, but may have written before its runner was lost: the next runner cancels it, or completes it \
             from its receipt"
        ),
        _ => format!("{id} is {state}: its runner was asked to stop it"),
    };

    JobChangeOut {
        queue: Some(job.queue),
        state: Some(state.as_str()),
        started,
        ..JobChangeOut::done(id, "asked", message)
    }
}

async fn read_holder(
    store: &dyn OperatorStore,
    job: &JobRef,
) -> Result<Option<JobView>, StoreError> {
    Ok(store.find(Some(&job.queue), &job.id).await?.pop())
}

/// Whether the job has completed despite the cancel, which has then ended the next job of its id.
async fn has_cancelled_hand_over(
    store: &dyn OperatorStore,
    job: &JobRef,
) -> Result<bool, StoreError> {
    let holder = read_holder(store, job).await?;
    Ok(holder.is_some_and(|view| view.marks.has(Mark::CancelledAtHandOver)))
}

/// Like [`has_started`], but also for the earlier jobs of the id that the cancel has reached.
async fn has_any_job_started(
    store: &dyn OperatorStore,
    job: &JobRef,
    holder: &JobView,
) -> Result<bool, StoreError> {
    if has_started(holder) {
        return Ok(true);
    }

    for record in Vec::from_iter(holder.job.follows()) {
        let name = lasting_name(&job.id, record);
        let earlier = store.find(Some(&job.queue), &name).await?.pop();
        let is_reached =
            |view: &JobView| !matches!(view.state, JobState::Completed | JobState::Dead);
        if earlier.is_some_and(|view| is_reached(&view) && has_started(&view)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether an attempt has started since the job's enqueue, or since its last completion.
fn has_started(view: &JobView) -> bool {
    let has_attempt = view.marks.has(Mark::Tried) || view.job.has_stepped();
    view.state == JobState::Running || has_attempt || view.marks.has(Mark::CancelledAtHandOver)
}
