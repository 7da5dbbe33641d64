//! Cancels, retries, edits or deletes jobs by id.
//!
//! Every id gets its own answer. If a runner has the job, it is asked to stop or release it, and the answer waits a
//! moment for that.

use std::time::Duration;

use hourhand_core::clock;
use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::{DueTime, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BATCH_MAX, ChangeJobs, JobAmendment, JobChange, JobChangeOutcome, JobIdReservationStore,
    JobRef, OperatorStore, StoreError,
};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

use super::actions;
use super::exit::{ActionError, ExitCode};
use super::find::{
    describe_removed_job, earlier_job_warning, locate_job, missing_job_error, queue_of_unfinished,
    removed_job, removed_jobs, state_word, superseded_warning,
};
use super::removal::{self, JobBlockingProperties, cancels_or_deletes};

mod cancel;
mod precondition;
mod reschedule;
mod wake;

pub use reschedule::reschedule;
pub use wake::wake;

/// How long a runner may take to release a prefetched job.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two store calls while waiting for a runner.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The outcome of changing one job.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Changed")]
pub struct JobChangeOut<'a> {
    #[schemars(with = "schema::JobIdSchema")]
    id: &'a str,
    #[schemars(with = "Option<String>")]
    queue: Option<Name>,
    /// `asked` means that a runner was asked to stop the job, and has not answered. `freed` means that the id of a removed
    /// job is free again.
    #[schemars(extend("enum" = ["cancelled", "requeued", "edited", "deleted", "freed", "asked"]))]
    result: &'static str,
    /// The state after the change. A retried job is `ready` here, even if it is blocked.
    #[schemars(extend("enum" = schema::STATES))]
    pub state: Option<&'static str>,
    /// Only after a cancel: whether an attempt had started, whose requests the cancel doesn't undo. It is missing if the
    /// job's record can't be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    started: Option<bool>,
    /// Until when the id of a deleted job stays taken.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    id_taken_until: Option<String>,
    /// Only if a newer job has taken the id of the retried job, the job waits for an earlier one of its id, or it has steps.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub warning: Option<String>,
    #[serde(skip)]
    pub code: ExitCode,
    /// The same for people.
    #[serde(skip)]
    pub message: String,
}

/// Changes the jobs with these ids. Returns an answer for each id, in the same order, and the
/// error that stopped the change midway, if any.
pub async fn change_jobs_by_id<'a>(
    store: &dyn OperatorStore,
    change: JobChange,
    by: &str,
    ids: &'a [JobId],
    queue: Option<&Name>,
) -> (Vec<JobChangeOut<'a>>, Result<(), ActionError>) {
    let untried = |id| {
        let message = format!("{id} was not tried");
        JobChangeOut::new(id, "untried", ExitCode::Unavailable, message)
    };
    let mut answers: Vec<_> = ids.iter().map(untried).collect();

    let result = async {
        for indexes in plan_store_calls(store, change, ids, queue).await? {
            let indexed_ids = indexes
                .into_iter()
                .map(|index| (index, &ids[index]))
                .collect();
            change_chunk(store, change, by, indexed_ids, queue, &mut answers).await?;
        }
        Ok(())
    }
    .await;
    (answers, result)
}

/// Splits the ids into calls of the store. Returns the indexes of each call's ids.
async fn plan_store_calls(
    store: &dyn OperatorStore,
    change: JobChange,
    ids: &[JobId],
    queue: Option<&Name>,
) -> Result<Vec<Vec<usize>>, ActionError> {
    let order_matters = ids.len() > BATCH_MAX && cancels_or_deletes(change);
    if !order_matters {
        let indexes = Vec::from_iter(0..ids.len());
        return Ok(indexes.chunks(BATCH_MAX).map(<[_]>::to_vec).collect());
    }

    let mut dependencies = Vec::new();
    for id in ids {
        let views = store.find(queue, id).await?;
        dependencies.push(
            views
                .first()
                .map(JobBlockingProperties::from_view)
                .unwrap_or_default(),
        );
    }
    Ok(removal::plan_store_calls(
        &Vec::from_iter(&dependencies),
        change,
    ))
}

/// Whether a change runs jobs again.
pub(super) fn requeues(change: JobChange) -> bool {
    matches!(
        change,
        JobChange::Requeue | JobChange::RequeueUnlessCompleted | JobChange::RequeueDead(_)
    )
}

/// A job that the caller has named, once its queue is known.
struct JobToChange<'a> {
    answer_index: usize,
    id: &'a JobId,
    job: JobRef,
}

/// Changes jobs in one call of the store, and writes each id's answer at its index. After an error
/// the remaining answers stay as they are.
async fn change_chunk<'a>(
    store: &dyn OperatorStore,
    change: JobChange,
    by: &str,
    ids: Vec<(usize, &'a JobId)>,
    queue: Option<&Name>,
    answers: &mut [JobChangeOut<'a>],
) -> Result<(), ActionError> {
    let targets = locate_changeable_jobs(store, change, ids, queue, answers).await?;
    if targets.is_empty() {
        return Ok(());
    }

    let jobs: Vec<JobRef> = targets.iter().map(|target| target.job.clone()).collect();
    let outcomes = match store.change(&jobs, change, by).await {
        Ok(outcomes) => outcomes,
        Err(error) => {
            if matches!(error, StoreError::Unreachable(_)) {
                for target in targets {
                    answers[target.answer_index] =
                        JobChangeOut::outcome_unknown(change, target.id, target.job);
                }
            }
            return Err(error.into());
        }
    };

    let mut result = Ok(());
    for (target, outcome) in targets.into_iter().zip(outcomes) {
        let JobToChange {
            answer_index,
            id,
            job,
        } = target;

        // Once the store has failed, don't wait for runners, but still report the changes.
        if result.is_err() && outcome == JobChangeOutcome::Asked {
            answers[answer_index] = JobChangeOut::stop_requested(id, job);
            continue;
        }

        match answer_for_outcome(store, change, by, id, job.clone(), outcome).await {
            Ok(answer) => answers[answer_index] = answer,
            Err(error) => {
                answers[answer_index] = match change {
                    JobChange::Cancel(_) => JobChangeOut::stop_requested(id, job),
                    _ => JobChangeOut::outcome_unknown(change, id, job),
                };
                result = Err(error.into());
            }
        }
    }
    result
}

/// Finds the queue of each job. A job that is missing, is ambiguous, or can't be retried
/// gets its answer here, and is not returned.
async fn locate_changeable_jobs<'a>(
    store: &dyn OperatorStore,
    change: JobChange,
    ids: Vec<(usize, &'a JobId)>,
    queue: Option<&Name>,
    answers: &mut [JobChangeOut<'a>],
) -> Result<Vec<JobToChange<'a>>, ActionError> {
    let mut targets = Vec::new();
    for (answer_index, id) in ids {
        let own_queue = match change {
            JobChange::Cancel(_) => queue_of_unfinished(store, queue, id).await?,
            _ => queue.cloned(),
        };
        let job = match locate_job(store, own_queue.as_ref(), id).await {
            Ok(job) => job,
            Err(error) => {
                answers[answer_index] = match error.code {
                    ExitCode::NotFound => answer_for_missing_job(store, change, queue, id).await?,
                    ExitCode::Conflict => {
                        JobChangeOut::new(id, "ambiguous", error.code, error.message)
                    }
                    _ => return Err(error),
                };
                continue;
            }
        };

        if requeues(change)
            && let Err(error) =
                precondition::ensure_can_start(store, &job, Some(change), None).await
        {
            if error.code != ExitCode::Conflict {
                return Err(error);
            }
            answers[answer_index] = JobChangeOut::conflict(id, error.message);
            continue;
        }

        targets.push(JobToChange {
            answer_index,
            id,
            job,
        });
    }
    Ok(targets)
}

/// The answer for an id without a record. If the id is still taken, another delete frees it.
async fn answer_for_missing_job<'a>(
    store: &dyn JobIdReservationStore,
    change: JobChange,
    queue: Option<&Name>,
    id: &'a JobId,
) -> Result<JobChangeOut<'a>, StoreError> {
    let reservations = removed_jobs(store, queue, id).await?;
    let [reservation] = &reservations[..] else {
        let error = missing_job_error(store, queue, id).await?;
        return Ok(JobChangeOut {
            queue: queue.cloned(),
            ..JobChangeOut::new(id, "not_found", error.code, error.message)
        });
    };

    let job = JobRef {
        queue: reservation.queue.clone(),
        id: id.clone(),
    };
    let frees_id =
        change.deletes() && (reservation.state == JobState::Dead || !change.only_if_dead());
    if frees_id {
        store.free_ids(std::slice::from_ref(&job)).await?;
        actions::report_job(&job, "deleted, and its id freed");
        let answer = JobChangeOut::done(id, "freed", format!("{id} is free again"));
        return Ok(JobChangeOut {
            queue: Some(job.queue),
            ..answer
        });
    }

    let message = describe_removed_job(id, reservation);
    Ok(JobChangeOut {
        queue: Some(job.queue),
        state: Some(reservation.state.as_str()),
        id_taken_until: Some(rfc3339(reservation.until_ms)),
        ..JobChangeOut::new(id, "not_found", ExitCode::NotFound, message)
    })
}

/// Turns the store's outcome into an answer. If the store has asked a runner to stop or release the
/// job, waits for that runner.
async fn answer_for_outcome<'a>(
    store: &dyn OperatorStore,
    change: JobChange,
    by: &str,
    id: &'a JobId,
    job: JobRef,
    outcome: JobChangeOutcome,
) -> Result<JobChangeOut<'a>, StoreError> {
    let outcome = match (outcome, change) {
        (JobChangeOutcome::Asked, JobChange::Cancel(_)) => {
            actions::report_job(&job, "asked to stop");
            return cancel::wait_until_stopped(store, id, job).await;
        }
        (JobChangeOutcome::Done, JobChange::Cancel(_)) => {
            actions::report_job(&job, change.done());
            return Ok(cancel::answer_for_waiting_job(store, id, job).await);
        }
        (JobChangeOutcome::Asked, _) => change_job_once_released(store, &job, change, by).await?,
        (outcome, _) => outcome,
    };

    let mut answer = match outcome {
        JobChangeOutcome::Done => {
            actions::report_job(&job, change.done());
            let mut answer =
                JobChangeOut::done(id, change.done(), format!("{id} {}", change.done()));
            answer.state = change.state_after().map(JobState::as_str);
            if requeues(change) {
                answer.warning = retry_warning(store, &job).await;
            }
            if change.deletes() {
                answer.add_id_reservation(store, &job).await;
            }
            answer
        }
        JobChangeOutcome::Asked => JobChangeOut::new(
            id,
            "asked",
            ExitCode::Conflict,
            format!("{id}: its runner did not release it"),
        ),
        JobChangeOutcome::NotFound => {
            return answer_for_missing_job(store, change, Some(&job.queue), id).await;
        }
        JobChangeOutcome::Conflict(state) => {
            let is_completed = state == JobState::Completed;
            let state = state_word(store, &job.queue, id, state).await;
            let message = match change {
                JobChange::RequeueUnlessCompleted if is_completed => completed_text(id),
                JobChange::RequeueDead(_) | JobChange::DeleteDead(_) => {
                    format!("{id} is {state}: expected a dead letter")
                }
                _ => format!("{id} is {state}: cannot be {}", change.done()),
            };
            let mut answer = JobChangeOut::conflict(id, message);
            answer.state = Some(state);
            answer
        }
    };

    answer.queue = Some(job.queue);
    Ok(answer)
}

/// Why a completed job is not retried.
fn completed_text(id: &JobId) -> String {
    format!(
        "{id} has completed, so a retry would repeat its work: if you want that, add --again, or again=true over HTTP"
    )
}

/// Gives a job another payload, or a deadline that counts from now. The job keeps its id, its key
/// and its position.
///
/// # Errors
/// When it has completed and would run again without `again`, there is no such job, it runs, it can't have this payload, it would expire, or the store fails.
pub async fn edit_job<'a>(
    store: &dyn OperatorStore,
    job: &'a JobRef,
    mut amendment: JobAmendment,
    deadline: Option<DueTime>,
    again: bool,
    by: &str,
) -> Result<JobChangeOut<'a>, ActionError> {
    let JobRef { queue, id } = job;
    if amendment.requeue && !again {
        let views = store.find(Some(queue), id).await?;
        if views.iter().any(|view| view.state == JobState::Completed) {
            return Err(ActionError::conflict(completed_text(id)));
        }
    }

    let change = amendment.requeue.then_some(JobChange::Requeue);
    let deadline_ms = precondition::ensure_can_start(store, job, change, deadline).await?;
    if deadline.is_some()
        && let Some(ms) = deadline_ms
    {
        amendment
            .meta
            .push((META_DEADLINE.to_owned(), format!("@{ms}")));
    }

    amend_once_released(store, job, &amendment, by).await?;
    let action = if amendment.requeue {
        "edited and requeued"
    } else {
        "edited"
    };
    actions::report_job(job, action);

    // An error here only makes the answer shorter.
    let view = store.find(Some(queue), id).await.unwrap_or_default().pop();
    let state = view.as_ref().map(JobView::state_word);
    let is_finished = view.as_ref().is_some_and(|view| view.state.is_finished());
    let message = match state {
        Some(state) if is_finished && !amendment.requeue => {
            format!("{id} edited, and is {state}: it runs with this payload once you retry it")
        }
        Some(state) => format!("{id} edited, and is {state}"),
        None => format!("{id} edited"),
    };

    let steps_warning = match &view {
        Some(view) if amendment.payload.is_some() => super::steps::payload_edit_warning(view),
        _ => None,
    };
    let warning = if amendment.requeue {
        retry_warning(store, job).await
    } else {
        None
    };

    Ok(JobChangeOut {
        queue: Some(queue.clone()),
        state,
        warning: steps_warning.or(warning),
        ..JobChangeOut::done(id, "edited", message)
    })
}

/// Amends a job. If a runner has prefetched it, retries until the runner has released it.
async fn amend_once_released(
    store: &dyn OperatorStore,
    job: &JobRef,
    amendment: &JobAmendment,
    by: &str,
) -> Result<(), ActionError> {
    let JobRef { queue, id } = job;
    let began = clock::monotonic();

    loop {
        let outcome = store
            .amend(job, amendment, by)
            .await
            .map_err(|error| ActionError::from_store_write(error, id.as_str(), "edited"))?;

        match outcome {
            JobChangeOutcome::Done => return Ok(()),
            JobChangeOutcome::Asked
                if clock::monotonic().duration_since(began) < RELEASE_TIMEOUT =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            JobChangeOutcome::Asked => {
                let message = format!("{id}: its runner did not release it");
                return Err(ActionError::conflict(message));
            }
            JobChangeOutcome::NotFound => {
                return Err(missing_job_error(store, Some(queue), id).await?);
            }
            JobChangeOutcome::Conflict(state) => {
                return Err(ActionError::conflict(format!(
                    "{id} is {state}: cannot be edited. Wait for its end, or cancel it"
                )));
            }
        }
    }
}

/// The warning for a job that was just retried.
async fn retry_warning(store: &dyn OperatorStore, job: &JobRef) -> Option<String> {
    let superseded_text = superseded_warning(store, job).await;
    let waiting_text = earlier_job_warning(store, job).await;
    let restart_text = super::steps::restarted_run_warning(store, job).await;

    superseded_text.or(waiting_text).or(restart_text)
}

/// Changes several jobs. Retries the prefetched ones until their runners have released them, for up
/// to [`RELEASE_TIMEOUT`]. A cancel is never retried.
pub async fn change_jobs_once_released(
    store: &dyn ChangeJobs,
    jobs: &[JobRef],
    change: JobChange,
    by: &str,
) -> Result<Vec<JobChangeOutcome>, StoreError> {
    let began = clock::monotonic();
    let mut outcomes = store.change(jobs, change, by).await?;

    if matches!(change, JobChange::Cancel(_)) {
        return Ok(outcomes);
    }

    while clock::monotonic().duration_since(began) < RELEASE_TIMEOUT {
        let prefetched: Vec<usize> = (0..jobs.len())
            .filter(|&index| outcomes[index] == JobChangeOutcome::Asked)
            .collect();
        if prefetched.is_empty() {
            break;
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        let retried_jobs: Vec<JobRef> = prefetched
            .iter()
            .map(|&index| jobs[index].clone())
            .collect();
        let new_outcomes = store.change(&retried_jobs, change, by).await?;
        for (index, outcome) in prefetched.into_iter().zip(new_outcomes) {
            outcomes[index] = outcome;
        }
    }
    Ok(outcomes)
}

/// Changes one job. If a runner has prefetched it, retries until the runner has released it.
async fn change_job_once_released(
    store: &dyn ChangeJobs,
    job: &JobRef,
    change: JobChange,
    by: &str,
) -> Result<JobChangeOutcome, StoreError> {
    let outcomes = change_jobs_once_released(store, std::slice::from_ref(job), change, by).await?;
    Ok(outcomes
        .first()
        .copied()
        .unwrap_or(JobChangeOutcome::NotFound))
}

impl<'a> JobChangeOut<'a> {
    fn new(id: &'a JobId, result: &'static str, code: ExitCode, message: String) -> Self {
        let id = id.as_str();
        Self {
            id,
            queue: None,
            result,
            state: None,
            started: None,
            id_taken_until: None,
            warning: None,
            code,
            message,
        }
    }

    /// The outcome as one word for programs, such as `cancelled`.
    pub fn result(&self) -> &'static str {
        self.result
    }

    /// Converts the answer of a failed change into an error.
    pub fn into_error(self) -> ActionError {
        ActionError {
            code: self.code,
            message: self.message,
        }
    }

    fn done(id: &'a JobId, result: &'static str, message: String) -> Self {
        Self::new(id, result, ExitCode::Done, message)
    }

    fn conflict(id: &'a JobId, message: String) -> Self {
        Self::new(id, "conflict", ExitCode::Conflict, message)
    }

    /// Frees the id of a finished job that was deleted.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn free_id(
        &mut self,
        store: &dyn JobIdReservationStore,
        id: &JobId,
    ) -> Result<(), ActionError> {
        if let Some(queue) = &self.queue
            && self.id_taken_until.is_some()
        {
            let job = JobRef {
                queue: queue.clone(),
                id: id.clone(),
            };
            store.free_ids(&[job]).await?;

            self.id_taken_until = None;
            self.message = format!("{id} deleted, and its id is free");
        }
        Ok(())
    }

    /// Adds how long the id of a deleted job stays taken.
    async fn add_id_reservation(&mut self, store: &dyn JobIdReservationStore, job: &JobRef) {
        // An error here only makes the answer shorter.
        if let Ok(Some(reservation)) = removed_job(store, &job.queue, &job.id).await {
            let until = rfc3339(reservation.until_ms);
            self.message +=
                &format!("; its id stays taken until {until}, unless it is deleted again");
            self.id_taken_until = Some(until);
        }
    }

    /// A runner was asked to stop the job, whose state is unknown.
    fn stop_requested(id: &'a JobId, job: JobRef) -> Self {
        let message = format!("{id}: its runner was asked to stop it");
        Self {
            queue: Some(job.queue),
            ..Self::done(id, "asked", message)
        }
    }

    /// The reply of the store was lost.
    fn outcome_unknown(change: JobChange, id: &'a JobId, job: JobRef) -> Self {
        let message = format!("{id} may or may not have been {}", change.done());
        Self {
            queue: Some(job.queue),
            ..Self::new(id, "unsure", ExitCode::Unavailable, message)
        }
    }
}
