//! The interface `steps` of `wit/job.wit`. The finished steps come with the job, so it calls nothing outside.
//!
//! A new step, a broken rule and a limit each end the attempt with a trap, which no code of the handler can catch.

use std::collections::VecDeque;
use std::sync::Arc;

use hourhand_core::job::DELAY_MS_MAX;
use hourhand_core::job::facts::{META_AFTER_BATCH, META_BATCH, META_EVENT, value};
use hourhand_core::steps::event::check_event_name;
use hourhand_core::steps::{
    CALL_JOBS_MAX, Json, STEPS_MAX, Step, StepKind, VALUE_BYTES_MAX, check_name, check_size,
};
use wasmtime::{Error, Result};

use super::linkers::Reply;
use super::{Capabilities, Linkers, jobs};
use crate::attempt::bindings::hourhand::job::jobs::NewJob;
use crate::attempt::bindings::hourhand::job::steps as wit;
use crate::attempt::bindings::hourhand::job::types::Failure;
use crate::attempt::classify::Ended;
use crate::attempt::direct::variant;
use crate::attempt::guest::GuestState;
use crate::sha256_of;

const REQUEST: &str = "an HTTP request";

/// What a handler with steps gets of its run.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RunSteps {
    /// Identifies the run in the keys of its steps.
    pub key: String,
    /// The steps that have ended.
    pub done: Arc<[Step]>,
    /// The run may still return, but begins no further step.
    pub has_expired: bool,
}

impl RunSteps {
    /// The last step, if it is a wait or a call. After a loss of data, it may have ended differently the first time.
    pub fn last_wait(&self) -> Option<&Step> {
        self.done
            .last()
            .filter(|step| matches!(step.kind, StepKind::Wait | StepKind::Call))
    }
}

/// The step that an attempt has made, or in which it has failed.
#[derive(Debug, Clone, PartialEq)]
pub struct NewStep {
    /// It has no times, attempts and handler yet.
    pub step: Step,
    /// Whether the run goes on if the step fails for good.
    pub catches: bool,
    /// For a step from a receipt: the [`RunSteps::last_wait`] of the attempt that wrote it.
    pub after: Option<Step>,
}

/// How far an attempt has come.
pub(super) struct Position {
    run: RunSteps,
    /// The finished steps that the handler has not asked for yet.
    left: VecDeque<usize>,
    new: Option<Box<NewStep>>,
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
    linkers.add_sync("steps", "fail", |_, (why,)| {
        Err::<(), _>(End::Failed(why).into())
    })?;
    linkers.add_sync("steps", "sleep", |guest, (name, ms)| {
        position(guest)?
            .find(StepKind::Sleep, name, Some(ms))?
            .map(drop)
            .ok_or_else(|| End::Made.into())
    })?;
    linkers.add("steps", "wait", wait)?;
    linkers.add("steps", "call", call)
}

async fn begin(guest: &mut GuestState, (name, catches): (String, bool)) -> Result<wit::Begun> {
    let position = position(guest)?;
    if let Some(done) = position.find(StepKind::Step, name.clone(), None)? {
        return Ok(done
            .error
            .clone()
            .map_or_else(|| wit::Begun::Value(json_of(done)), wit::Begun::Failed));
    }
    position
        .new
        .iter_mut()
        .for_each(|new| new.catches = catches);
    // Not by its number: another version may add a step between two attempts of this one.
    let uses = position
        .run
        .done
        .iter()
        .filter(|done| done.kind == StepKind::Step && done.name == name)
        .count();
    let key = sha256_of(format!("{} {uses} {name}", position.run.key).as_bytes());
    guest.capabilities.http.hooks.refused_outside_step = None;
    Ok(wit::Begun::Run(key[..32].to_owned()))
}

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

async fn wait(guest: &mut GuestState, (name, timeout_ms): (String, u64)) -> Result<Option<String>> {
    check_event_name(&name).map_err(refused)?;
    let position = position(guest)?;
    if let Some(done) = position.find(StepKind::Wait, name.clone(), Some(timeout_ms))? {
        return Ok(done.error.is_none().then(|| json_of(done)));
    }
    if position
        .run
        .done
        .iter()
        .any(|done| done.is_wait_for(&name) && done.error.is_none())
    {
        return Err(refused(
            "the run has had this event, and takes one of each name: give each event its own name",
        ));
    }
    Err(End::Made.into())
}

async fn call(
    guest: &mut GuestState,
    (name, jobs, timeout_ms): (String, Vec<NewJob>, u64),
) -> Result<String> {
    if let Some(done) = position(guest)?.find(StepKind::Call, name, Some(timeout_ms))? {
        return Ok(json_of(done));
    }
    if jobs.len() > CALL_JOBS_MAX {
        return Err(refused(format!(
            "{} children: expected at most {CALL_JOBS_MAX}. Use several calls",
            jobs.len()
        )));
    }
    for job in jobs {
        if job.id.is_some()
            || [META_BATCH, META_AFTER_BATCH, META_EVENT]
                .iter()
                .any(|key| value(&job.meta, key).is_some())
        {
            return Err(refused(
                "a call chooses the ids and the batch of its children: leave them out",
            ));
        }
        // The reply keeps a denial, which gives the dead letter its reason.
        jobs::enqueue(guest, (job,))
            .await
            .finish(guest)?
            .0
            .map_err(|why| refused(jobs::refusal_text(why)))?;
    }
    if guest
        .capabilities
        .jobs
        .as_ref()
        .is_some_and(|jobs| jobs.wait_for_parent())
    {
        return Err(refused(
            "a child with the run's queue and ordering key would wait for the run: give it another key",
        ));
    }
    Err(End::Made.into())
}

fn position(guest: &mut GuestState) -> Result<&mut Position> {
    if guest.capabilities.http.hooks.refused_outside_step == Some(true) {
        return Err(refused(outside_step(REQUEST)));
    }
    let position = guest.capabilities.steps.as_deref_mut();
    position
        .ok_or_else(|| refused("this handler has no steps: set steps to true in its declaration"))
}

impl Position {
    pub(super) fn at_the_top(run: &RunSteps) -> Box<Self> {
        Box::new(Self {
            run: run.clone(),
            left: (0..run.done.len()).collect(),
            new: None,
        })
    }

    /// The next finished step of this kind and name. If there is none, the step becomes the attempt's new one.
    fn find(
        &mut self,
        kind: StepKind,
        name: String,
        wait_ms: Option<u64>,
    ) -> Result<Option<&Step>> {
        check_name(&name).map_err(refused)?;
        let step = Step {
            kind,
            name,
            wait_ms,
            ..Step::default()
        };
        if self.new.is_some() {
            return Err(refused(format!(
                "{step} began inside another step. Steps run one at a time: don't nest them, and use call for parallel work"
            )));
        }
        let done = &self.run.done;
        if let Some(at) = self
            .left
            .iter()
            .position(|at| done[*at].kind == kind && done[*at].name == step.name)
        {
            return Ok(self.left.remove(at).map(|at| &self.run.done[at]));
        }
        self.new = Some(Box::new(NewStep {
            step,
            catches: false,
            after: None,
        }));
        if self.run.has_expired {
            return Err(refused("the run has expired"));
        }
        if done.len() >= STEPS_MAX {
            return Err(refused(format!(
                "the run would have {} steps: expected at most {STEPS_MAX}. Let a step enqueue a job that goes on",
                done.len() + 1
            )));
        }
        if let Some(ms) = wait_ms.filter(|ms| *ms > DELAY_MS_MAX) {
            return Err(refused(format!(
                "duration of {ms} ms: expected at most 100 years"
            )));
        }
        self.check_size().map(|()| None)
    }

    fn check_size(&self) -> Result<()> {
        check_size(
            self.run
                .done
                .iter()
                .chain(self.new.iter().map(|new| &new.step)),
        )
        .map_err(refused)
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
            ("jobs", _) => "an enqueue or a send",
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
        let end = match ended {
            Ended::Called(_) if self.http.hooks.refused_outside_step == Some(true) => {
                End::Refused(outside_step(REQUEST))
            }
            Ended::Called(called) => match called.map_err(Error::downcast::<End>) {
                Err(Ok(end)) => end,
                Err(Err(error))
                    if new.is_none()
                        || !matches!(error.downcast_ref(), Some(wasmtime_wasi::I32Exit(0))) =>
                {
                    return (Ended::Called(Err(error)), new);
                }
                Ok(returned) if new.is_none() || returned.is_err() => {
                    return (Ended::Called(Ok(returned)), new);
                }
                _ => End::Refused(
                    "the handler ended while this step was open: await each step".to_owned(),
                ),
            },
            other => return (other, new),
        };
        let returned = match end {
            End::Made => Ok(Vec::new()),
            End::Failed(failure) => Err(failure),
            End::Refused(why) => {
                new.iter_mut().for_each(|new| new.catches = false);
                Err(Failure::Permanent(why))
            }
        };
        (Ended::Called(Ok(returned)), new)
    }
}

fn json_of(step: &Step) -> String {
    step.value.as_ref().map_or("null", Json::as_str).to_owned()
}

fn outside_step(effect: &str) -> String {
    format!("{effect} outside a step would repeat with each step: move it into a step")
}

fn refused(why: impl Into<String>) -> Error {
    End::Refused(why.into()).into()
}
