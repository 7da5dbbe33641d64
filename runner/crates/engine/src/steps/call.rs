//! Child jobs with results. The children of a call are a batch. The completion of a child adds an event with its result to
//! that batch, and the batch's last job is the event that wakes the run.

use bytes::Bytes;
use hourhand_core::call_stack;
use hourhand_core::job::facts::{META_CALLER, set};
use hourhand_core::job::{ConcurrencyKey, Job, JobState, JobView, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{SandboxOutcome, capped};
use hourhand_core::steps::answers::{self, ChildOutcome};
use hourhand_core::steps::event::{WorkflowEventRef, addressed};
use hourhand_core::steps::stored::{WorkflowRunKey, WorkflowStateEntryHeader};
use hourhand_core::steps::{RawJson, Step, StepKind, check_size, stored_bytes};
use hourhand_sandbox::SandboxAttemptReport;
use hourhand_store::run::StoredWorkflowRun;
use hourhand_store::{Store, StoreError};
use serde::{Deserialize, Serialize};

use crate::shared::active_job::ActiveJob;

/// The longest error of a child, in bytes.
const ERROR_BYTES_MAX: usize = 1_000;
// The bounds of the pause between two checks of children whose end sends no event.
const POLL_MS_MIN: u64 = 1_000;
const POLL_MS_MAX: u64 = 60_000;

/// Identifies the call to which a child job or an event belongs. The value of [`META_CALLER`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ParentWorkflowCallRef {
    pub(super) run: WorkflowRunKey,
    pub(super) head: WorkflowStateEntryHeader,
    /// The number and the time of the call's step.
    pub(super) call: String,
    /// The index of a child in the call; `None` for the last job.
    pub(super) child: Option<usize>,
}

impl ParentWorkflowCallRef {
    pub(super) fn from_job(job: &Job) -> Option<Self> {
        job.facts().caller()
    }

    /// The run, if its last step is a call.
    fn from_last_step(run: &StoredWorkflowRun) -> Option<Self> {
        let step = run.steps.last()?;
        if step.kind != StepKind::Call {
            return None;
        }

        let call = format!("{}-{}", run.steps.len(), step.started_ms);
        Some(Self {
            run: run.key.clone(),
            head: run.head.clone(),
            call,
            child: None,
        })
    }

    /// Reads the steps of the run. A call doesn't use its inbox.
    pub(super) async fn read_run(
        &self,
        store: &dyn Store,
    ) -> Result<StoredWorkflowRun, StoreError> {
        StoredWorkflowRun::read(store, self.run.clone(), self.run.clone(), self.head.clone()).await
    }

    /// Whether the run can still use this event. An operator's retry can reopen a call that has ended, if no step follows it.
    pub(super) fn is_needed_by(&self, run: &StoredWorkflowRun) -> bool {
        let is_last_step = Self::from_last_step(run).is_some_and(|last| last.call == self.call);
        is_last_step && (run.open().is_some() || self.child.is_some())
    }

    /// Whether this event wakes the run. A reopened call has no last job.
    pub(super) fn wakes(&self, run: &StoredWorkflowRun) -> bool {
        run.open()
            .is_some_and(|call| self.child.is_none() || call.reopened)
    }

    pub(super) fn batch_name(&self) -> String {
        format!("call-{}-{}", self.run.0, self.call)
    }

    fn event_name(&self, child: Option<usize>) -> String {
        match child {
            Some(index) => format!("result-{index}@{}", self.call),
            None => format!("call@{}", self.call),
        }
    }

    /// Makes `job` a member of the call's batch, or that batch's last job.
    fn attach_to(&self, mut job: NewJob) -> NewJob {
        let caller = RawJson::of(self).as_str().to_owned();
        set(&mut job.meta, META_CALLER, caller);

        match self.child {
            Some(_) => job.in_batch(&self.batch_name()),
            None => job.with_key(ConcurrencyKey::AfterBatch(&self.batch_name())),
        }
    }

    fn event_job(&self, payload: Bytes) -> NewJob {
        let WorkflowStateEntryHeader {
            queue, kind, id, ..
        } = self.head.clone();
        let job = NewJob {
            queue,
            payload,
            source: "call".to_owned(),
            ..NewJob::new(kind)
        };
        self.attach_to(addressed(job, &id, &self.event_name(self.child)))
    }
}

/// Makes these jobs the children of the run's new call.
pub(super) fn attach_children(run: &mut StoredWorkflowRun, jobs: &mut Vec<NewJob>) {
    let (Some(caller), Some(step)) = (
        ParentWorkflowCallRef::from_last_step(run),
        run.steps.last_mut(),
    ) else {
        return;
    };
    if jobs.is_empty() {
        step.value = RawJson::of_text(b"[]");
        step.ended_ms = Some(step.started_ms);
        return;
    }

    step.children = jobs
        .iter()
        .filter_map(|job| Some((job.queue.clone(), job.id.clone()?)))
        .collect();

    let attach = |(index, job)| {
        let child = ParentWorkflowCallRef {
            child: Some(index),
            ..caller.clone()
        };
        child.attach_to(job)
    };
    let last_job = caller.event_job(Bytes::new());
    let children = jobs.drain(..).enumerate().map(attach);
    *jobs = children.chain([last_job]).collect();
}

/// Lets the completion of a child send its result.
pub(crate) fn send_result(job: &ActiveJob, report: &mut SandboxAttemptReport) {
    if let SandboxOutcome::Completed(result) = &report.outcome
        && report.step.is_none()
        && let Some(caller) = ParentWorkflowCallRef::from_job(&job.job)
        && job.log.result_drop_reason().is_none()
    {
        let effects = report.effects.get_or_insert_default();
        effects.children.push(caller.event_job(result.clone()));
    }
}

/// Ends the run's call, if its children have ended or its timeout has passed. If no event may wake
/// the run, returns the milliseconds until the next check.
pub(super) async fn collect_results(
    store: &dyn Store,
    run: &mut StoredWorkflowRun,
    now_ms: u64,
    is_retried: bool,
) -> Result<Option<u64>, StoreError> {
    let (Some(caller), Some(mut call)) = (
        ParentWorkflowCallRef::from_last_step(run),
        run.open().cloned(),
    ) else {
        return Ok(None);
    };

    let last_event = caller.event_name(None);
    let last_job = WorkflowEventRef::without_id(&last_event).job_id(&run.head.id);
    let has_last_event = run.take_call_events(store, &[last_event]).await?[0].is_some();
    if !has_last_event && now_ms < call.until_ms() {
        if is_unfinished(store, &run.head.queue, &last_job).await? {
            return Ok(None);
        }

        // The call is reopened, or an operator has cancelled the last job together with the run, and retried only the run.
        for (queue, id) in &call.children {
            if is_unfinished(store, queue, id).await? {
                let age_ms = now_ms.saturating_sub(call.started_ms);
                let pause_ms = (age_ms / 4).clamp(POLL_MS_MIN, POLL_MS_MAX);
                return Ok(Some(pause_ms.min(call.until_ms() - now_ms)));
            }
        }
    }

    let mut answers = child_outcomes(store, run, &caller, &call).await?;
    call.value = Some(RawJson::of(&answers));
    call.ended_ms = Some(now_ms);
    run.steps.pop();

    if let Err(why) = check_size(run.steps.iter().chain([&call])) {
        if !is_retried {
            return Err(StoreError::Invalid(format!(
                "{call}: {why}, and retry the children. A retry of the run gives it an error for each result that still \
                 doesn't fit"
            )));
        }
        answers::drop_oversized_results(&mut answers, stored_bytes(&run.steps));
        call.value = Some(RawJson::of(&answers));
    }
    run.steps.push(call);
    Ok(None)
}

/// The answer of each child. A reopened call keeps the results that it had.
async fn child_outcomes(
    store: &dyn Store,
    run: &mut StoredWorkflowRun,
    caller: &ParentWorkflowCallRef,
    call: &Step,
) -> Result<Vec<ChildOutcome>, StoreError> {
    let name_of = |child| caller.event_name(Some(child));
    let names = Vec::from_iter((0..call.children.len()).map(name_of));
    let events = run.take_call_events(store, &names).await?;
    let earlier = call.child_outcomes();

    let mut answers = Vec::new();
    for (index, (queue, id)) in call.children.iter().enumerate() {
        let answer = match (&events[index], earlier.get(index)) {
            (Some(event), _) => ChildOutcome::of_result(&event.payload),
            (None, Some(result @ ChildOutcome::Result(_))) => result.clone(),
            (None, _) => look_up_child_outcome(store, queue, id, &run.head, &names[index]).await?,
        };
        answers.push(answer);
    }
    Ok(answers)
}

async fn is_unfinished(store: &dyn Store, queue: &Name, id: &JobId) -> Result<bool, StoreError> {
    let views = store.find(Some(queue), id).await?;
    Ok(views.iter().any(|view| !view.state.is_finished()))
}

/// The answer of a child whose result has not come. The result may be under way, or lost.
async fn look_up_child_outcome(
    store: &dyn Store,
    queue: &Name,
    id: &JobId,
    run: &WorkflowStateEntryHeader,
    event: &str,
) -> Result<ChildOutcome, StoreError> {
    let child = store.find(Some(queue), id).await?.pop();
    let event_id = WorkflowEventRef::without_id(event).job_id(&run.id);
    if let Some(event) = store.find(Some(&run.queue), &event_id).await?.pop() {
        return Ok(ChildOutcome::of_result(&event.job.payload));
    }

    let reason = match child {
        None => "deleted, or ended without a record".to_owned(),
        Some(child) if child.state == JobState::Completed => match child.dropped_result_reason() {
            Some(reason) => format!("completed, but {reason}"),
            None => return Ok(ChildOutcome::of_result(&child.result.unwrap_or_default())),
        },
        Some(JobView { state, .. }) if !state.is_finished() => {
            format!("timed out: the job is {state}, and may still complete")
        }
        Some(JobView {
            state,
            error: Some(error),
            ..
        }) => format!("{state}: {}", call_stack::strip(&error.message)),
        Some(JobView { state, .. }) => state.to_string(),
    };
    Ok(ChildOutcome::Error(capped(reason, ERROR_BYTES_MAX)))
}
