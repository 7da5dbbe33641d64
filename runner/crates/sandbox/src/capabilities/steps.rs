//! The interface `steps` of `wit/job.wit`. The finished steps come with the job, so it calls nothing outside.
//!
//! A new step, a mismatch, a broken rule and a limit each end the attempt with a trap, which no code of the handler can catch.

use std::sync::Arc;

use hourhand_core::job::facts::{
    META_AFTER_BATCH, META_BATCH, META_EVENT, ReservedMetadata, value,
};
use hourhand_core::job::{DELAY_MS_MAX, IdReservation};
use hourhand_core::outcome::FailureReason;
use hourhand_core::steps::event::check_event_name;
use hourhand_core::steps::replay::StepReplay;
use hourhand_core::steps::{
    CALL_JOBS_MAX, RawJson, STEPS_MAX, Step, StepKind, VALUE_BYTES_MAX, WAIT_NAMES_MAX,
    check_count, check_name, check_size,
};
use wasmtime::{Error, Result};

use super::http::HttpOutsideStepCheck;
use super::{AttemptCapabilityData, HostLinkers, jobs};
use crate::attempt::bindings::HandlerResult;
use crate::attempt::bindings::hourhand::job::jobs::NewJob;
use crate::attempt::bindings::hourhand::job::steps as wit;
use crate::attempt::bindings::hourhand::job::types::{Failure, Refusal};
use crate::attempt::classify::GuestCallEnd;
use crate::attempt::direct::variant;
use crate::attempt::guest::GuestInstanceData;
use crate::{GuestJob, sha256_of};

const HTTP_REQUEST_EFFECT: &str = "an HTTP request";
/// The length of a step's idempotency key, in hex digits.
const STEP_KEY_DIGITS: usize = 32;

/// What a handler with steps gets of its run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WorkflowRunHistory {
    /// Identifies the run in the keys of its steps.
    pub key: String,
    /// The steps that have ended.
    pub done: Arc<[Step]>,
    /// The run may still return, but begins no further step.
    pub has_expired: bool,
    /// An operator has retried the run since its last step.
    pub is_retried: bool,
}

impl WorkflowRunHistory {
    /// The last step, if it is a wait, a call or reopened. After a loss of data, it may have ended differently the first time.
    pub fn last_wait(&self) -> Option<&Step> {
        self.done
            .last()
            .filter(|step| step.reopened || matches!(step.kind, StepKind::Wait | StepKind::Call))
    }
}

/// The step that an attempt has made, or in which it has failed.
#[derive(Debug, Clone, PartialEq)]
pub struct AttemptedWorkflowStep {
    /// It has no times, attempts and handler yet.
    pub step: Step,
    /// Whether the run goes on if the step fails for good.
    pub catches_failure: bool,
}

/// An attempt's position among the stored steps of its run, and the new step that it has begun.
pub(super) struct WorkflowStepCursor {
    run: WorkflowRunHistory,
    queue: String,
    id: String,
    id_until: Option<IdReservation>,
    replay: StepReplay,
    /// The index of the stored step that the handler has got last.
    last_found: Option<usize>,
    new_step: Option<Box<AttemptedWorkflowStep>>,
    has_handed_over: bool,
}

/// The trap that ends an attempt.
#[derive(Debug, thiserror::Error)]
#[error("the end of a step")]
enum StepEndTrap {
    Completed,
    Failed(Failure),
    /// The handler has broken a rule or a limit. No step catches that.
    Refused(String),
    /// The code doesn't match the stored steps. No step catches that, but another version may match.
    Mismatch(Failure),
}

/// The end of a guest, after the trap of a step has become the handler's return.
pub(crate) struct GuestEndWithStep {
    pub(crate) ended: GuestCallEnd,
    pub(crate) new_step: Option<Box<AttemptedWorkflowStep>>,
    pub(crate) is_mismatch: bool,
}

variant!(wit::Begun { Run(key), Value(json), Failed(message) });

pub(super) fn link(linkers: &mut HostLinkers) -> Result<()> {
    linkers.add("steps", "begin", begin_step)?;
    linkers.add_sync("steps", "end", complete_step)?;
    linkers.add_sync("steps", "fail", fail_step)?;
    linkers.add_sync("steps", "sleep", sleep)?;
    linkers.add("steps", "wait", wait)?;
    linkers.add("steps", "wait-any", wait_any)?;
    linkers.add("steps", "changed", is_marker_changed)?;
    linkers.add("steps", "caught", caught_failure)?;
    linkers.add("steps", "call", call_children)
}

/// Returns the stored result of a finished step, or else the key with which the handler runs it.
async fn begin_step(
    guest: &mut GuestInstanceData,
    (name, catches): (String, bool),
) -> Result<wit::Begun> {
    let cursor = step_cursor(guest)?;
    let step = requested_step(StepKind::Step, name.clone(), None);
    let found = cursor.find_or_begin(step.clone());
    if let Ok(Some(done)) = found {
        return Ok(match &done.error {
            Some(message) => wit::Begun::Failed(message.clone()),
            None => wit::Begun::Value(value_json(done)),
        });
    }

    let admitted = found.map(drop);
    // A step catches no mismatch. A stopped run is refused each step, and only shows which one is next.
    if let Some(new) = &mut cursor.new_step {
        new.catches_failure = catches && (admitted.is_ok() || cursor.run.has_expired);
    }
    admitted?;

    // The key doesn't use the step's number: another version may add a step between two attempts.
    let uses = cursor.replay.count_uses(&step);
    let key = sha256_of(format!("{} {uses} {name}", cursor.run.key).as_bytes());

    guest.capabilities.http.hooks.step_check = HttpOutsideStepCheck::Allowed;
    Ok(wit::Begun::Run(key[..STEP_KEY_DIGITS].to_owned()))
}

/// Stores the value of the open step, and ends the attempt.
fn complete_step(guest: &mut GuestInstanceData, (value,): (String,)) -> Result<()> {
    let cursor = step_cursor(guest)?;
    let new = cursor
        .new_step
        .as_mut()
        .ok_or_else(|| refusal_trap("no step is open: call begin before end"))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(refusal_trap(format!(
            "value of {} bytes: expected at most {VALUE_BYTES_MAX}. Return ids instead of data",
            value.len()
        )));
    }

    new.step.value = serde_json::from_str(&value)
        .map_err(|_| refusal_trap(format!("the value is not JSON: {value}")))?;
    cursor.check_size()?;
    Err(StepEndTrap::Completed.into())
}

/// Fails the open step. The SDKs also call it if they can't decode a stored value.
fn fail_step(guest: &mut GuestInstanceData, (failure,): (Failure,)) -> Result<()> {
    let cursor = guest.capabilities.steps.as_deref();
    let replayed = cursor.and_then(WorkflowStepCursor::last_replayed);

    // Another version may have stored a step's value. Events and the results of children come from outside.
    let has_own_value = replayed.is_some_and(|step| step.kind == StepKind::Step);
    if has_own_value && matches!(failure, Failure::Decode(_)) {
        return Err(StepEndTrap::Mismatch(failure).into());
    }
    Err(StepEndTrap::Failed(failure).into())
}

/// Returns if the run has slept already. Otherwise the sleep is the new step, and ends the attempt.
fn sleep(guest: &mut GuestInstanceData, (name, duration_ms): (String, u64)) -> Result<()> {
    let step = requested_step(StepKind::Sleep, name, Some(duration_ms));
    match step_cursor(guest)?.find_or_begin(step)? {
        Some(_) => Ok(()),
        None => Err(StepEndTrap::Completed.into()),
    }
}

/// The failure reason of the step that was replayed last, and whether that step was refused.
async fn caught_failure(guest: &mut GuestInstanceData, (): ()) -> Result<(String, bool)> {
    let step = step_cursor(guest)?.last_replayed();

    // A step may come from a receipt in a user's database, and those of 0.4 have no reason.
    let reason = step
        .and_then(|step| step.reason)
        .unwrap_or(FailureReason::Error);
    Ok((reason.to_string(), step.is_some_and(|step| step.refused)))
}

async fn is_marker_changed(guest: &mut GuestInstanceData, (name,): (String,)) -> Result<bool> {
    let cursor = step_cursor(guest)?;
    check_name(&name).map_err(refusal_trap)?;
    if cursor.new_step.is_some() {
        return Err(refusal_trap(format!(
            "the marker \"{name}\" is inside another step, whose code is not replayed: ask for it before that step"
        )));
    }

    let is_changed = cursor.replay.evaluate_marker(&name);
    if cursor.replay.marker_count() > STEPS_MAX {
        return Err(refusal_trap(format!(
            "too many markers: expected at most {STEPS_MAX} names. A loop needs only one"
        )));
    }
    Ok(is_changed)
}

async fn wait(
    guest: &mut GuestInstanceData,
    (name, timeout_ms): (String, u64),
) -> Result<Option<String>> {
    let event = wait_any(guest, (vec![name], timeout_ms)).await?;
    Ok(event.map(|(_, json)| json))
}

/// The name and JSON of the event that ended a stored wait; `None` after its timeout. A new wait
/// ends the attempt.
async fn wait_any(
    guest: &mut GuestInstanceData,
    (names, timeout_ms): (Vec<String>, u64),
) -> Result<Option<(String, String)>> {
    if !(1..=WAIT_NAMES_MAX).contains(&names.len()) {
        return Err(refusal_trap(format!(
            "a wait for {} events: expected 1 to {WAIT_NAMES_MAX} names",
            names.len()
        )));
    }
    for name in &names {
        check_event_name(name).map_err(refusal_trap)?;
    }

    let wait = Step {
        other_names: names[1..].to_vec(),
        ..requested_step(StepKind::Wait, names[0].clone(), Some(timeout_ms))
    };
    let Some(done) = step_cursor(guest)?.find_or_begin(wait)? else {
        return Err(StepEndTrap::Completed.into());
    };
    if done.error.is_some() {
        return Ok(None);
    }

    let name = done
        .received
        .as_ref()
        .map_or(&done.name, |event| &event.name);
    if !names.contains(name) {
        return Err(mismatch_trap(format!(
            "the stored {done} has read \"{name}\", which the code no longer waits for: keep that name for open runs, and \
             retry the run"
        )));
    }
    Ok(Some((name.clone(), value_json(done))))
}

/// Checks an enqueue of a run. Outside a step it may only hand over: the job with its own id is stored with its completion.
///
/// # Errors
/// The trap that ends the attempt. A refusal is for the handler.
pub(super) fn admit_enqueue(
    guest: &mut GuestInstanceData,
    job: &NewJob,
) -> Result<Option<Refusal>> {
    let Some(cursor) = guest.capabilities.steps.as_deref_mut() else {
        return Ok(None);
    };
    let queue = job.queue.as_ref().unwrap_or(&job.kind);
    let has_own_id = *queue == cursor.queue && job.id.as_ref() == Some(&cursor.id);

    if cursor.new_step.is_some() {
        let reason =
            "the run keeps its own id until it ends: enqueue that id outside a step, and return";
        return Ok(has_own_id.then(|| Refusal::Invalid(reason.to_owned())));
    }
    if !has_own_id || cursor.has_handed_over {
        return Err(refusal_trap(outside_step_message("an enqueue or a send")));
    }
    if cursor.run.has_expired {
        return Err(refusal_trap("the run has expired"));
    }
    if cursor.id_until == Some(IdReservation::Started) {
        return Err(refusal_trap(
            "a run with id_until \"started\" has freed its id, and can't hand it over: enqueue another id in a step",
        ));
    }

    cursor.replay.admit_hand_over().map_err(mismatch_trap)?;
    cursor.has_handed_over = true;
    Ok(None)
}

/// Returns the results of a finished call. A new call enqueues its children and ends the attempt.
async fn call_children(
    guest: &mut GuestInstanceData,
    (name, jobs, timeout_ms): (String, Vec<NewJob>, u64),
) -> Result<String> {
    let step = requested_step(StepKind::Call, name, Some(timeout_ms));
    if let Some(done) = step_cursor(guest)?.find_or_begin(step)? {
        return Ok(value_json(done));
    }

    if jobs.len() > CALL_JOBS_MAX {
        return Err(refusal_trap(format!(
            "{} children: expected at most {CALL_JOBS_MAX}. Use several calls",
            jobs.len()
        )));
    }
    for job in jobs {
        let has_reserved_meta = [META_BATCH, META_AFTER_BATCH, META_EVENT]
            .iter()
            .any(|key| value(&job.meta, key).is_some());
        if job.id.is_some() || has_reserved_meta {
            return Err(refusal_trap(
                "a call chooses the ids and the batch of its children: leave them out",
            ));
        }
        jobs::enqueue(guest, (job,))
            .await?
            .map_err(|reason| refusal_trap(jobs::refusal_text(reason)))?;
    }

    if let Some(children) = &guest.capabilities.jobs
        && children.has_job_blocked_by_parent()
    {
        return Err(refusal_trap(
            "a child with the run's queue and ordering key would wait for the run: give it another key",
        ));
    }
    Err(StepEndTrap::Completed.into())
}

fn step_cursor(guest: &mut GuestInstanceData) -> Result<&mut WorkflowStepCursor> {
    if guest.capabilities.http.hooks.step_check == HttpOutsideStepCheck::Violated {
        return Err(refusal_trap(outside_step_message(HTTP_REQUEST_EFFECT)));
    }

    let cursor = guest.capabilities.steps.as_deref_mut();
    cursor.ok_or_else(|| {
        refusal_trap("this handler has no steps: set steps to true in its declaration")
    })
}

impl WorkflowStepCursor {
    /// `None` for a handler without steps.
    pub(super) fn for_job(job: &GuestJob) -> Option<Box<Self>> {
        let run = job.steps.as_ref()?;

        Some(Box::new(Self {
            run: run.clone(),
            queue: job.queue.clone(),
            id: job.id.clone(),
            id_until: ReservedMetadata::new(&job.meta).id_until(),
            replay: StepReplay::new(Arc::clone(&run.done)),
            last_found: None,
            new_step: None,
            has_handed_over: false,
        }))
    }

    /// The stored step that the handler has got last. `None` once it has begun a new step.
    fn last_replayed(&self) -> Option<&Step> {
        self.last_found.map(|index| &self.run.done[index])
    }

    /// The next finished step of this kind and name. If there is none, the step becomes the attempt's new one.
    fn find_or_begin(&mut self, mut step: Step) -> Result<Option<&Step>> {
        check_name(&step.name).map_err(refusal_trap)?;
        if self.new_step.is_some() {
            return Err(refusal_trap(format!(
                "{step} began inside another step. Steps run one at a time: don't nest them, and use call for parallel work"
            )));
        }
        if self.has_handed_over {
            return Err(refusal_trap(format!(
                "{step} began after the run has handed over: return after the enqueue of its own id"
            )));
        }

        self.last_found = self.replay.match_stored_step(&step);
        if let Some(index) = self.last_found {
            return Ok(Some(&self.run.done[index]));
        }

        // A refused step is the new one too, so that the dead letter names it.
        let admitted = self.admit_step(&mut step);
        self.new_step = Some(Box::new(AttemptedWorkflowStep {
            step,
            catches_failure: false,
        }));
        admitted?;
        self.check_size()?;
        Ok(None)
    }

    fn admit_step(&self, step: &mut Step) -> Result<()> {
        if self.run.has_expired {
            return Err(refusal_trap("the run has expired"));
        }
        if let Some(ms) = step.wait_ms.filter(|ms| *ms > DELAY_MS_MAX) {
            return Err(refusal_trap(format!(
                "duration of {ms} ms: expected at most 100 years"
            )));
        }

        self.replay.admit_new_step(step).map_err(mismatch_trap)?;
        check_count(self.run.done.len(), self.run.is_retried).map_err(refusal_trap)
    }

    fn check_size(&self) -> Result<()> {
        let new_step = self.new_step.iter().map(|new| &new.step);
        check_size(self.run.done.iter().chain(new_step)).map_err(refusal_trap)
    }

    /// Whether the handler may call this host function now.
    pub(super) fn admit_host_call(&self, interface: &str, function: &str) -> Result<()> {
        let effect = match (interface, function) {
            ("state", _) => {
                return Err(refusal_trap(
                    "a handler with steps has no state: call a child job that has",
                ));
            }
            ("http", "send") | ("requests", "start") => HTTP_REQUEST_EFFECT,
            ("sql", _) => "a SQL statement",
            _ => return Ok(()),
        };

        if self.new_step.is_some() {
            Ok(())
        } else {
            Err(refusal_trap(outside_step_message(effect)))
        }
    }
}

impl AttemptCapabilityData {
    /// Turns the trap of a step into the handler's return, and takes the attempt's new step.
    pub(crate) fn end_step(&mut self, ended: GuestCallEnd) -> GuestEndWithStep {
        let has_expired = self
            .steps
            .as_ref()
            .is_some_and(|cursor| cursor.run.has_expired);
        let mut new_step = self.steps.take().and_then(|cursor| cursor.new_step);
        let end = match self.step_end(ended, new_step.is_some()) {
            Ok(end) => end,
            Err(ended) => {
                return GuestEndWithStep {
                    ended,
                    new_step,
                    is_mismatch: false,
                };
            }
        };

        let is_mismatch = matches!(end, StepEndTrap::Mismatch(_));
        let returned = match end {
            StepEndTrap::Completed => Ok(Vec::new()),
            StepEndTrap::Failed(failure) | StepEndTrap::Mismatch(failure) => Err(failure),
            StepEndTrap::Refused(reason) => {
                if let Some(new_step) = &mut new_step
                    && !has_expired
                {
                    new_step.catches_failure = false;
                }
                Err(Failure::Permanent(reason))
            }
        };

        GuestEndWithStep {
            ended: GuestCallEnd::Returned(Ok(returned)),
            new_step,
            is_mismatch,
        }
    }

    /// How a step or a rule of steps has ended the guest.
    ///
    /// # Errors
    /// Any other end, unchanged.
    fn step_end(
        &self,
        ended: GuestCallEnd,
        has_new_step: bool,
    ) -> Result<StepEndTrap, GuestCallEnd> {
        let GuestCallEnd::Returned(called) = ended else {
            return Err(ended);
        };

        if self.http.hooks.step_check == HttpOutsideStepCheck::Violated {
            let reason = outside_step_message(HTTP_REQUEST_EFFECT);
            return Ok(StepEndTrap::Refused(reason));
        }
        if has_new_step && is_success(&called) {
            let reason = "the handler ended while this step was open: await each step";
            return Ok(StepEndTrap::Refused(reason.to_owned()));
        }

        let Err(trap) = called else {
            return Err(GuestCallEnd::Returned(called));
        };
        trap.downcast::<StepEndTrap>()
            .map_err(|other_trap| GuestCallEnd::Returned(Err(other_trap)))
    }
}

/// Whether the handler has returned a result, or exited with code 0.
fn is_success(called: &Result<HandlerResult>) -> bool {
    match called {
        Ok(returned) => returned.is_ok(),
        Err(trap) => matches!(trap.downcast_ref(), Some(wasmtime_wasi::I32Exit(0))),
    }
}

fn requested_step(kind: StepKind, name: String, wait_ms: Option<u64>) -> Step {
    Step {
        kind,
        name,
        wait_ms,
        ..Step::default()
    }
}

fn value_json(step: &Step) -> String {
    step.value
        .as_ref()
        .map_or("null", RawJson::as_str)
        .to_owned()
}

fn outside_step_message(effect: &str) -> String {
    format!("{effect} outside a step would repeat with each step: move it into a step")
}

fn refusal_trap(reason: impl ToString) -> Error {
    StepEndTrap::Refused(reason.to_string()).into()
}

fn mismatch_trap(reason: impl ToString) -> Error {
    StepEndTrap::Mismatch(Failure::Permanent(reason.to_string())).into()
}
