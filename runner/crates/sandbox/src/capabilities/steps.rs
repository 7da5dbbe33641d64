//! The interface `steps` of `wit/job.wit`. The finished steps come with the job, so it calls nothing outside.
//!
//! A new step, a broken rule and a limit each end the attempt with a trap, which no code of the handler can catch.

use std::sync::Arc;

use hourhand_core::job::facts::{Facts, META_AFTER_BATCH, META_BATCH, META_EVENT, value};
use hourhand_core::job::{DELAY_MS_MAX, IdUntil};
use hourhand_core::outcome::Reason;
use hourhand_core::steps::event::check_event_name;
use hourhand_core::steps::replay::Replay;
use hourhand_core::steps::{
    CALL_JOBS_MAX, Json, STEPS_MAX, Step, StepKind, VALUE_BYTES_MAX, WAIT_NAMES_MAX, check_count,
    check_name, check_size,
};
use wasmtime::{Error, Result};

use super::http::StepGate;
use super::{Capabilities, Linkers, jobs};
use crate::attempt::bindings::HandlerResult;
use crate::attempt::bindings::hourhand::job::jobs::NewJob;
use crate::attempt::bindings::hourhand::job::steps as wit;
use crate::attempt::bindings::hourhand::job::types::{Failure, Refusal};
use crate::attempt::classify::Ended;
use crate::attempt::direct::variant;
use crate::attempt::guest::GuestState;
use crate::{GuestJob, sha256_of};

const REQUEST: &str = "an HTTP request";
/// The length of a step's idempotency key, in hex digits.
const STEP_KEY_DIGITS: usize = 32;

/// What a handler with steps gets of its run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RunSteps {
    /// Identifies the run in the keys of its steps.
    pub key: String,
    /// The steps that have ended.
    pub done: Arc<[Step]>,
    /// The run may still return, but begins no further step.
    pub has_expired: bool,
    /// An operator has retried the run since its last step.
    pub is_retried: bool,
}

impl RunSteps {
    /// The last step, if it is a wait, a call or reopened. After a loss of data, it may have ended differently the first time.
    pub fn last_wait(&self) -> Option<&Step> {
        self.done
            .last()
            .filter(|step| step.reopened || matches!(step.kind, StepKind::Wait | StepKind::Call))
    }
}

/// The step that an attempt has made, or in which it has failed.
#[derive(Debug, Clone, PartialEq)]
pub struct NewStep {
    /// It has no times, attempts and handler yet.
    pub step: Step,
    /// Whether the run goes on if the step fails for good.
    pub catches: bool,
}

/// How far an attempt has come.
pub(super) struct Position {
    run: RunSteps,
    queue: String,
    id: String,
    id_until: Option<IdUntil>,
    replay: Replay,
    /// The index of the stored step that the handler has got last.
    last_found: Option<usize>,
    new: Option<Box<NewStep>>,
    has_handed_over: bool,
}

/// The trap that ends an attempt.
#[derive(Debug, thiserror::Error)]
#[error("the end of a step")]
enum End {
    Made,
    Failed(Failure),
    /// The handler has broken a rule or a limit. No step catches that.
    Refused(String),
}

variant!(wit::Begun { Run(key), Value(json), Failed(message) });

pub(super) fn link(linkers: &mut Linkers) -> Result<()> {
    linkers.add("steps", "begin", begin)?;
    linkers.add_sync("steps", "end", end)?;
    linkers.add_sync("steps", "fail", fail_step)?;
    linkers.add_sync("steps", "sleep", sleep)?;
    linkers.add("steps", "wait", wait)?;
    linkers.add("steps", "wait-any", wait_any)?;
    linkers.add("steps", "changed", changed)?;
    linkers.add("steps", "caught", caught)?;
    linkers.add("steps", "call", call)
}

/// Returns the stored result of a finished step, or else the key with which the handler runs it.
async fn begin(guest: &mut GuestState, (name, catches): (String, bool)) -> Result<wit::Begun> {
    let position = position(guest)?;
    let step = asked(StepKind::Step, name.clone(), None);
    if let Some(done) = position.find(step.clone())? {
        return Ok(match &done.error {
            Some(message) => wit::Begun::Failed(message.clone()),
            None => wit::Begun::Value(json_of(done)),
        });
    }

    if let Some(new) = &mut position.new {
        new.catches = catches;
    }

    // The key doesn't use the step's number: another version may add a step between two attempts.
    let uses = position.replay.uses_of(&step);
    let key = sha256_of(format!("{} {uses} {name}", position.run.key).as_bytes());

    guest.capabilities.http.hooks.step_gate = StepGate::Open;
    Ok(wit::Begun::Run(key[..STEP_KEY_DIGITS].to_owned()))
}

/// Stores the value of the open step, and ends the attempt.
fn end(guest: &mut GuestState, (value,): (String,)) -> Result<()> {
    let position = position(guest)?;
    let new = position
        .new
        .as_mut()
        .ok_or_else(|| refused("no step is open: call begin before end"))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(refused(format!(
            "value of {} bytes: expected at most {VALUE_BYTES_MAX}. Return ids instead of data",
            value.len()
        )));
    }

    new.step.value = serde_json::from_str(&value)
        .map_err(|_| refused(format!("the value is not JSON: {value}")))?;
    position.check_size()?;
    Err(End::Made.into())
}

fn fail_step(_: &mut GuestState, (failure,): (Failure,)) -> Result<()> {
    Err(End::Failed(failure).into())
}

/// Returns if the run has slept already. Otherwise the sleep is the new step, and ends the attempt.
fn sleep(guest: &mut GuestState, (name, duration_ms): (String, u64)) -> Result<()> {
    let step = asked(StepKind::Sleep, name, Some(duration_ms));
    match position(guest)?.find(step)? {
        Some(_) => Ok(()),
        None => Err(End::Made.into()),
    }
}

/// The failure reason of the step that was replayed last, and whether that step was refused.
async fn caught(guest: &mut GuestState, (): ()) -> Result<(String, bool)> {
    let position = position(guest)?;
    let step = position.last_found.map(|index| &position.run.done[index]);

    // Version 0.4 stores no reason.
    let reason = step.and_then(|step| step.reason).unwrap_or(Reason::Error);
    Ok((reason.to_string(), step.is_some_and(|step| step.refused)))
}

async fn changed(guest: &mut GuestState, (name,): (String,)) -> Result<bool> {
    let position = position(guest)?;
    check_name(&name).map_err(refused)?;
    if position.new.is_some() {
        return Err(refused(format!(
            "the marker \"{name}\" is inside another step, whose code is not replayed: ask for it before that step"
        )));
    }

    let is_changed = position.replay.changed(&name);
    if position.replay.marker_count() > STEPS_MAX {
        return Err(refused(format!(
            "too many markers: expected at most {STEPS_MAX} names. A loop needs only one"
        )));
    }
    Ok(is_changed)
}

async fn wait(guest: &mut GuestState, (name, timeout_ms): (String, u64)) -> Result<Option<String>> {
    let event = wait_any(guest, (vec![name], timeout_ms)).await?;
    Ok(event.map(|(_, json)| json))
}

/// The name and JSON of the event that ended a stored wait; `None` after its timeout. A new wait
/// ends the attempt.
async fn wait_any(
    guest: &mut GuestState,
    (names, timeout_ms): (Vec<String>, u64),
) -> Result<Option<(String, String)>> {
    if !(1..=WAIT_NAMES_MAX).contains(&names.len()) {
        return Err(refused(format!(
            "a wait for {} events: expected 1 to {WAIT_NAMES_MAX} names",
            names.len()
        )));
    }
    for name in &names {
        check_event_name(name).map_err(refused)?;
    }

    let wait = Step {
        other_names: names[1..].to_vec(),
        ..asked(StepKind::Wait, names[0].clone(), Some(timeout_ms))
    };
    let Some(done) = position(guest)?.find(wait)? else {
        return Err(End::Made.into());
    };
    if done.error.is_some() {
        return Ok(None);
    }

    let name = done
        .received
        .as_ref()
        .map_or(&done.name, |event| &event.name);
    if !names.contains(name) {
        return Err(refused(format!(
            "the stored {done} has read \"{name}\", which the code no longer waits for: keep that name for open runs, and \
             retry the run"
        )));
    }
    Ok(Some((name.clone(), json_of(done))))
}

/// Checks an enqueue of a run. Outside a step it may only hand over: the job with its own id is stored with its completion.
///
/// # Errors
/// The trap that ends the attempt. A refusal is for the handler.
pub(super) fn admit_enqueue(guest: &mut GuestState, job: &NewJob) -> Result<Option<Refusal>> {
    let Some(position) = guest.capabilities.steps.as_deref_mut() else {
        return Ok(None);
    };
    let queue = job.queue.as_ref().unwrap_or(&job.kind);
    let has_own_id = *queue == position.queue && job.id.as_ref() == Some(&position.id);

    if position.new.is_some() {
        let reason =
            "the run keeps its own id until it ends: enqueue that id outside a step, and return";
        return Ok(has_own_id.then(|| Refusal::Invalid(reason.to_owned())));
    }
    if !has_own_id || position.has_handed_over {
        return Err(refused(outside_step("an enqueue or a send")));
    }
    if position.run.has_expired {
        return Err(refused("the run has expired"));
    }
    if position.id_until == Some(IdUntil::Started) {
        return Err(refused(
            "a run with id_until \"started\" has freed its id, and can't hand it over: enqueue another id in a step",
        ));
    }

    position.replay.admit_hand_over().map_err(refused)?;
    position.has_handed_over = true;
    Ok(None)
}

/// Returns the results of a finished call. A new call enqueues its children and ends the attempt.
async fn call(
    guest: &mut GuestState,
    (name, jobs, timeout_ms): (String, Vec<NewJob>, u64),
) -> Result<String> {
    let step = asked(StepKind::Call, name, Some(timeout_ms));
    if let Some(done) = position(guest)?.find(step)? {
        return Ok(json_of(done));
    }

    if jobs.len() > CALL_JOBS_MAX {
        return Err(refused(format!(
            "{} children: expected at most {CALL_JOBS_MAX}. Use several calls",
            jobs.len()
        )));
    }
    for job in jobs {
        let has_reserved_meta = [META_BATCH, META_AFTER_BATCH, META_EVENT]
            .iter()
            .any(|key| value(&job.meta, key).is_some());
        if job.id.is_some() || has_reserved_meta {
            return Err(refused(
                "a call chooses the ids and the batch of its children: leave them out",
            ));
        }
        jobs::enqueue(guest, (job,))
            .await?
            .map_err(|reason| refused(jobs::refusal_text(reason)))?;
    }

    if let Some(children) = &guest.capabilities.jobs
        && children.wait_for_parent()
    {
        return Err(refused(
            "a child with the run's queue and ordering key would wait for the run: give it another key",
        ));
    }
    Err(End::Made.into())
}

fn position(guest: &mut GuestState) -> Result<&mut Position> {
    if guest.capabilities.http.hooks.step_gate == StepGate::Violated {
        return Err(refused(outside_step(REQUEST)));
    }

    let position = guest.capabilities.steps.as_deref_mut();
    position
        .ok_or_else(|| refused("this handler has no steps: set steps to true in its declaration"))
}

impl Position {
    /// `None` for a handler without steps.
    pub(super) fn at_the_top(job: &GuestJob) -> Option<Box<Self>> {
        let run = job.steps.as_ref()?;

        Some(Box::new(Self {
            run: run.clone(),
            queue: job.queue.clone(),
            id: job.id.clone(),
            id_until: Facts::of(&job.meta).id_until(),
            replay: Replay::new(Arc::clone(&run.done)),
            last_found: None,
            new: None,
            has_handed_over: false,
        }))
    }

    /// The next finished step of this kind and name. If there is none, the step becomes the attempt's new one.
    fn find(&mut self, mut step: Step) -> Result<Option<&Step>> {
        check_name(&step.name).map_err(refused)?;
        if self.new.is_some() {
            return Err(refused(format!(
                "{step} began inside another step. Steps run one at a time: don't nest them, and use call for parallel work"
            )));
        }
        if self.has_handed_over {
            return Err(refused(format!(
                "{step} began after the run has handed over: return after the enqueue of its own id"
            )));
        }

        self.last_found = self.replay.ask(&step);
        if let Some(index) = self.last_found {
            return Ok(Some(&self.run.done[index]));
        }

        // A refused step is the new one too, so that the dead letter names it.
        let admitted = self.admit_step(&mut step);
        self.new = Some(Box::new(NewStep {
            step,
            catches: false,
        }));
        admitted?;
        self.check_size()?;
        Ok(None)
    }

    fn admit_step(&self, step: &mut Step) -> Result<()> {
        if self.run.has_expired {
            return Err(refused("the run has expired"));
        }
        if let Some(ms) = step.wait_ms.filter(|ms| *ms > DELAY_MS_MAX) {
            return Err(refused(format!(
                "duration of {ms} ms: expected at most 100 years"
            )));
        }

        self.replay.place(step).map_err(refused)?;
        check_count(self.run.done.len(), self.run.is_retried).map_err(refused)
    }

    fn check_size(&self) -> Result<()> {
        let new_step = self.new.iter().map(|new| &new.step);
        check_size(self.run.done.iter().chain(new_step)).map_err(refused)
    }

    /// Whether the handler may call this host function now.
    pub(super) fn admit(&self, interface: &str, function: &str) -> Result<()> {
        let effect = match (interface, function) {
            ("state", _) => {
                return Err(refused(
                    "a handler with steps has no state: call a child job that has",
                ));
            }
            ("http", "send") | ("requests", "start") => REQUEST,
            ("sql", _) => "a SQL statement",
            _ => return Ok(()),
        };

        if self.new.is_some() {
            Ok(())
        } else {
            Err(refused(outside_step(effect)))
        }
    }
}

impl Capabilities {
    /// Turns the trap of a step into the handler's return, and takes the attempt's new step.
    pub(crate) fn end_step(&mut self, ended: Ended) -> (Ended, Option<Box<NewStep>>) {
        let mut new = self.steps.take().and_then(|position| position.new);
        let Ended::Called(called) = ended else {
            return (ended, new);
        };

        let end = if self.http.hooks.step_gate == StepGate::Violated {
            End::Refused(outside_step(REQUEST))
        } else if new.is_some() && is_success(&called) {
            End::Refused("the handler ended while this step was open: await each step".to_owned())
        } else {
            let Err(trap) = called else {
                return (Ended::Called(called), new);
            };
            match trap.downcast::<End>() {
                Ok(end) => end,
                Err(other_trap) => return (Ended::Called(Err(other_trap)), new),
            }
        };

        let returned = match end {
            End::Made => Ok(Vec::new()),
            End::Failed(failure) => Err(failure),
            End::Refused(reason) => {
                if let Some(new) = &mut new {
                    new.catches = false;
                }
                Err(Failure::Permanent(reason))
            }
        };
        (Ended::Called(Ok(returned)), new)
    }
}

/// Whether the handler has returned a result, or exited with code 0.
fn is_success(called: &Result<HandlerResult>) -> bool {
    match called {
        Ok(returned) => returned.is_ok(),
        Err(trap) => matches!(trap.downcast_ref(), Some(wasmtime_wasi::I32Exit(0))),
    }
}

fn asked(kind: StepKind, name: String, wait_ms: Option<u64>) -> Step {
    Step {
        kind,
        name,
        wait_ms,
        ..Step::default()
    }
}

fn json_of(step: &Step) -> String {
    step.value.as_ref().map_or("null", Json::as_str).to_owned()
}

fn outside_step(effect: &str) -> String {
    format!("{effect} outside a step would repeat with each step: move it into a step")
}

fn refused(reason: impl ToString) -> Error {
    End::Refused(reason.to_string()).into()
}
