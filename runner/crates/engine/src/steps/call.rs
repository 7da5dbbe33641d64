//! Child jobs with results. The children of a call are a batch. The completion of a child adds an event with its result to
//! that batch, and the batch's last job is the event that wakes the run.

use bytes::Bytes;
use hourhand_core::job::facts::{META_CALLER, set};
use hourhand_core::job::{Job, JobView, Key, NewJob, State};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::{RunEnd, capped};
use hourhand_core::steps::event::{addressed, event_id};
use hourhand_core::steps::stored::{Head, RunKey};
use hourhand_core::steps::{Answer, Json, StepKind};
use hourhand_sandbox::RunReport;
use hourhand_store::run::Run;
use hourhand_store::{Store, StoreError};
use serde::{Deserialize, Serialize};

use crate::shared::active_job::ActiveJob;

/// The longest error of a child, in bytes.
const ERROR_BYTES_MAX: usize = 1_000;

/// The value of [`META_CALLER`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Caller {
    pub(super) run: RunKey,
    pub(super) head: Head,
    /// The number and the time of the call's step.
    pub(super) call: String,
    /// The place of a child in the call; `None` for the last job.
    pub(super) child: Option<usize>,
}

impl Caller {
    pub(super) fn of(job: &Job) -> Option<Self> {
        job.facts().caller()
    }

    /// The run, if it waits for a call.
    pub(super) fn waiting(run: &Run) -> Option<Self> {
        let step = run.open().filter(|step| step.kind == StepKind::Call)?;
        let call = format!("{}-{}", run.steps.len(), step.started_ms);
        Some(Self {
            run: run.key.clone(),
            head: run.head.clone(),
            call,
            child: None,
        })
    }

    pub(super) fn batch(&self) -> String {
        format!("call-{}-{}", self.run.0, self.call)
    }

    fn event_name(&self, child: Option<usize>) -> String {
        child.map_or_else(
            || format!("call@{}", self.call),
            |child| format!("result-{child}@{}", self.call),
        )
    }

    fn marked(&self, mut job: NewJob) -> NewJob {
        set(
            &mut job.meta,
            META_CALLER,
            Json::of(self).as_str().to_owned(),
        );
        match self.child {
            Some(_) => job.in_batch(&self.batch()),
            None => job.with_key(Key::AfterBatch(&self.batch())),
        }
    }

    fn event(&self, payload: Bytes) -> NewJob {
        let Head {
            queue, kind, id, ..
        } = self.head.clone();
        let job = NewJob {
            queue,
            payload,
            source: "call".to_owned(),
            ..NewJob::new(kind)
        };
        self.marked(addressed(job, &id, &self.event_name(self.child)))
    }
}

/// Whether a run waits for the job's result.
pub(crate) fn is_called(job: &Job) -> bool {
    job.facts().has_caller()
}

/// Makes these jobs the children of the run's new call.
pub(super) fn begin(run: &mut Run, jobs: &mut Vec<NewJob>) {
    let (Some(caller), Some(step)) = (Caller::waiting(run), run.steps.last_mut()) else {
        return;
    };
    if jobs.is_empty() {
        (step.value, step.ended_ms) = (Json::of_text(b"[]"), Some(step.started_ms));
        return;
    }
    step.children = jobs
        .iter()
        .filter_map(|job| Some((job.queue.clone(), job.id.clone()?)))
        .collect();
    let child = |(at, job)| {
        Caller {
            child: Some(at),
            ..caller.clone()
        }
        .marked(job)
    };
    *jobs = jobs
        .drain(..)
        .enumerate()
        .map(child)
        .chain([caller.event(Bytes::new())])
        .collect();
}

/// Lets the completion of a child send its result.
pub(crate) fn send_result(job: &ActiveJob, report: &mut RunReport) {
    if let (RunEnd::Completed(result), None, Some(caller)) =
        (&report.end, &report.step, Caller::of(&job.job))
        && job.log.unkept().is_none()
    {
        report
            .effects
            .get_or_insert_default()
            .children
            .push(caller.event(result.clone()));
    }
}

/// Ends the run's call, if its children have ended or its timeout has passed. Returns in how many milliseconds to look again, if
/// no event will wake the run.
pub(super) async fn collect(
    store: &dyn Store,
    run: &mut Run,
    now_ms: u64,
) -> Result<Option<u64>, StoreError> {
    let (Some(caller), Some(step)) = (Caller::waiting(run), run.open().cloned()) else {
        return Ok(None);
    };
    if run.take_events(store, &[caller.event_name(None)]).await?[0].is_none()
        && now_ms < step.until_ms()
    {
        // An operator may have cancelled the batch's last job together with the run, and retried only the run.
        if is_open(
            store,
            &run.head.queue,
            &event_id(&run.head.id, &caller.event_name(None)),
        )
        .await?
        {
            return Ok(None);
        }
        for (queue, id) in &step.children {
            if is_open(store, queue, id).await? {
                return Ok(Some(
                    (now_ms.saturating_sub(step.started_ms) / 4)
                        .clamp(1_000, 60_000)
                        .min(step.until_ms() - now_ms),
                ));
            }
        }
    }
    let names: Vec<String> = (0..step.children.len())
        .map(|child| caller.event_name(Some(child)))
        .collect();
    let mut answers = Vec::new();
    for ((event, name), child) in run
        .take_events(store, &names)
        .await?
        .into_iter()
        .zip(&names)
        .zip(&step.children)
    {
        answers.push(match event {
            Some(event) => Answer::of_result(&event.payload),
            None => look_up(store, child, &run.head, name).await?,
        });
    }
    if let Some(step) = run.steps.last_mut() {
        (step.value, step.ended_ms) = (Some(Json::of(&answers)), Some(now_ms));
    }
    Ok(None)
}

async fn is_open(store: &dyn Store, queue: &Name, id: &JobId) -> Result<bool, StoreError> {
    Ok(store
        .find(Some(queue), id)
        .await?
        .iter()
        .any(|view| !view.state.is_finished()))
}

/// The answer of a child whose result has not come. The result may be under way, and a runner of version 0.3 sends none.
async fn look_up(
    store: &dyn Store,
    (queue, id): &(Name, JobId),
    run: &Head,
    event: &str,
) -> Result<Answer, StoreError> {
    let child = store.find(Some(queue), id).await?.pop();
    if let Some(event) = store
        .find(Some(&run.queue), &event_id(&run.id, event))
        .await?
        .pop()
    {
        return Ok(Answer::of_result(&event.job.payload));
    }
    let why = match child {
        None => "deleted, or ended without a record".to_owned(),
        Some(JobView {
            state: State::Completed,
            job,
            history,
            result,
            ..
        }) => match history.last().and_then(|event| job.unkept_result(event)) {
            Some(why) => format!("completed, but {why}"),
            None => return Ok(Answer::of_result(&result.unwrap_or_default())),
        },
        Some(JobView { state, .. }) if !state.is_finished() => {
            format!("timed out: the job is {state}, and may still complete")
        }
        Some(JobView {
            state,
            error: Some(error),
            ..
        }) => format!("{state}: {}", error.message),
        Some(JobView { state, .. }) => state.to_string(),
    };
    Ok(Answer::Error(capped(why, ERROR_BYTES_MAX)))
}
