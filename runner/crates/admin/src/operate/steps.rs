//! Reads the steps of a job for an operator.

use hourhand_core::job::{Job, JobState, JobView};
use hourhand_core::steps::inbox::EventInbox;
use hourhand_core::steps::{Step, StepKind};
use hourhand_store::run::StoredWorkflowRun;
use hourhand_store::{FindJobs, JobRef, QueueSelection, Store, StoreError};
use hourhand_util::units::{count_with_noun, rfc3339};

use super::search::is_retrying;
use crate::json::job_out::finished_us;
use crate::json::step_out::WorkflowStepOut;

/// The stored steps of a job, then the one that is running, retrying or dead. Empty until the job has stored a step.
pub async fn read_steps(
    store: &dyn Store,
    view: &JobView,
) -> Result<Vec<WorkflowStepOut>, StoreError> {
    let (mut steps, inbox) = if view.state == JobState::Completed {
        (view.completed_steps(), EventInbox::default())
    } else {
        read_stored_steps(store, view).await?
    };

    let is_in_step = is_retrying(view) || matches!(view.state, JobState::Running | JobState::Dead);
    if is_in_step && steps.last().is_some_and(|last| last.ended_ms.is_some()) {
        steps.push(unstored_current_step(view));
    }

    // A warning shows at the last wait for its event, or else at the last step.
    let mut warnings = vec![Vec::new(); steps.len()];
    for (name, warning) in inbox.warnings() {
        let wait = steps.iter().rposition(|step| step.is_wait_for(name));
        if let Some(index) = wait.or(steps.len().checked_sub(1)) {
            warnings[index].push(warning);
        }
    }

    let numbered = (1..).zip(steps).zip(warnings);
    let shown = numbered.map(|((number, step), warnings)| step_out(view, number, step, warnings));
    Ok(shown.collect())
}

/// Reconstructs the step that a run is in from the job's last attempt.
fn unstored_current_step(view: &JobView) -> Step {
    let has_failed_in_step = view
        .history
        .iter()
        .rev()
        .take_while(|event| event.event != "step")
        .any(|event| event.reason.is_some());
    let error = match &view.error {
        Some(failure) if has_failed_in_step => Some(failure.message.clone()),
        _ => None,
    };
    let named_in_error = error.as_deref().and_then(Step::named_in);

    Step {
        error,
        attempts: view.attempt,
        started_ms: view.started_us.unwrap_or(0) / 1_000,
        ..named_in_error.unwrap_or_default()
    }
}

fn step_out(view: &JobView, number: usize, step: Step, warnings: Vec<String>) -> WorkflowStepOut {
    let state = match (step.ended_ms, &step.error) {
        (Some(_), None) => "completed",
        (Some(_), Some(_)) if step.kind == StepKind::Step => "failed",
        (Some(_), Some(_)) => "timed_out",
        (None, _) if step.wait_ms.is_some() && !view.state.is_finished() => "waiting",
        (None, _) if is_retrying(view) => "retrying",
        (None, _) => view.state.as_str(),
    };

    WorkflowStepOut {
        number,
        warnings,
        holds_failure: step.holds_failure(),
        event: step.event().map(|event| event.name),
        state,
        until_ms: step.wait_ms.map(|_| step.until_ms()),
        kind: step.kind,
        name: step.name,
        value: step.value.map(|json| json.as_str().to_owned()),
        error: step.error,
        attempts: step.attempts,
        started_ms: (step.started_ms > 0).then_some(step.started_ms),
        ended_ms: step.ended_ms,
        children: step.children,
        other_names: step.other_names,
    }
}

async fn read_stored_steps(
    store: &dyn Store,
    view: &JobView,
) -> Result<(Vec<Step>, EventInbox), StoreError> {
    let job = &view.job;
    if !job.has_stepped() {
        return Ok(Default::default());
    }

    match read_run(store, job).await {
        Ok(Some(mut run)) => {
            let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
            let until_ms = finished_us(view).map_or(now_ms, |us| us / 1_000);
            run.catch_up(store, until_ms).await?;
            return Ok((run.steps, run.inbox));
        }
        // Unreadable steps must not hide the job. Its next attempt reports them.
        Ok(None) | Err(StoreError::Invalid(_)) => {}
        Err(error) => return Err(error),
    }

    // The job may have completed since the view was read.
    let steps = match store.find(Some(&job.queue), &job.id).await?.pop() {
        Some(latest) if latest.state == JobState::Completed => latest.completed_steps(),
        _ => Vec::new(),
    };
    Ok((steps, EventInbox::default()))
}

/// The run of a job that was found as `ID` or as `ID~NUMBER`. `None` if it has no stored steps.
pub(super) async fn read_run(
    store: &dyn Store,
    job: &Job,
) -> Result<Option<StoredWorkflowRun>, StoreError> {
    let parts = job.id.as_str().rsplit_once('~');
    let original_id = parts.and_then(|(id, _)| id.parse().ok());

    for id in [job.id.clone()].into_iter().chain(original_id) {
        let run = StoredWorkflowRun::of(store, &Job { id, ..job.clone() }).await?;
        if !run.steps.is_empty() {
            return Ok(Some(run));
        }
    }
    Ok(None)
}

/// The warning after an edit of a job's payload, if the job is an open run.
pub(super) fn payload_edit_warning(view: &JobView) -> Option<String> {
    let is_open_run = view.job.has_stepped() && view.state != JobState::Completed;
    is_open_run.then(|| {
        format!(
            "the finished steps of {} keep their places: a list in the payload must still begin with the finished items, \
             or the workflow skips as many others",
            view.job.id
        )
    })
}

/// What a parked run waits for. It follows the words "waits for".
pub(super) fn describe_parked_step(steps: &[WorkflowStepOut], now_ms: u64) -> Option<String> {
    let step = steps.last().filter(|step| step.state == "waiting")?;
    let until = rfc3339(step.until_ms.filter(|ms| *ms > now_ms)?);

    Some(match step.kind {
        StepKind::Wait => {
            let names = [std::slice::from_ref(&step.name), &step.other_names].concat();
            format!("event \"{}\" until {until}", names.join("\" or \""))
        }
        StepKind::Call => format!(
            "{} until {until}",
            count_with_noun(step.children.len() as u64, "child job")
        ),
        _ => format!("the end of \"{}\": it sleeps until {until}", step.name),
    })
}

/// The warning after a retry, if the job is a run that had completed.
pub(super) async fn restarted_run_warning(store: &dyn FindJobs, job: &JobRef) -> Option<String> {
    let view = store.find(Some(&job.queue), &job.id).await.ok()?.pop()?;
    if !view.job.is_run() {
        return None;
    }

    let before_requeue = view
        .history
        .iter()
        .rev()
        .skip_while(|event| event.event != "requeued")
        .skip(1)
        .find(|event| event.event != "edited")?;
    let had_completed = before_requeue.event == "completed";

    had_completed.then(|| {
        format!(
            "{} repeats all its steps: send its events again, or its waits time out",
            job.id
        )
    })
}

/// What a reschedule does to a parked run, or a retry to one that has stopped.
pub fn retry_or_reschedule_advice(steps: &[WorkflowStepOut]) -> Option<String> {
    let (last, earlier) = steps.split_last()?;
    let title = last.title();
    let stored_failure = earlier.iter().rfind(|step| step.holds_failure);

    let died_outside_a_step = last.state == "dead" && last.name.is_empty();
    if died_outside_a_step && let Some(failed) = stored_failure {
        let is_latest_stored_step = failed.number == earlier.len();
        return Some(if is_latest_stored_step {
            format!("a retry repeats what has failed in {}", failed.title())
        } else {
            format!(
                "the failure of {} is stored, and later steps have acted on it: a retry gets it again",
                failed.title()
            )
        });
    }

    match last.state {
        "waiting" => Some(format!(
            "the {title} can't end early by a reschedule, which can only postpone it: `hourhand job wake` ends it"
        )),
        "dead" | "cancelled" => Some(format!(
            "a retry goes on at {title}, and repeats no earlier step"
        )),
        _ => None,
    }
}
