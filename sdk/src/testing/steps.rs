//! The steps of a run, by a runner's rules (`runner/crates/sandbox/src/capabilities/steps.rs`). A test of the runner compares
//! the two. An attempt ends by unwinding with its [`Outcome`].

use std::time::Duration;

use super::jobs::{DELAY_MS_MAX, NewJob, add};
use super::reserved::{
    EVENT_BYTES_MAX, META_AFTER_BATCH, META_BATCH, META_EVENT, STEP_NAME, is_step_name,
};
use super::{Outcome, recorder};
use crate::{Failure, milliseconds};

/// About what a runner stores of a step beside its name and value, in bytes.
const STEP_BYTES: usize = 120;
const WAIT_NAMES_MAX: usize = 20;
const WAIT: &str = "wait for";

#[derive(Debug, Clone)]
pub(crate) enum Begun {
    Run(String),
    Value(String),
    Failed(String),
}

#[derive(Debug, Clone)]
pub(super) struct GivenEvent {
    pub(super) name: String,
    /// Its time since the run's start.
    pub(super) after: Duration,
    pub(super) json: String,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Step {
    kind: &'static str,
    name: String,
    /// Such as `step "reserve"`, or `wait for "paid" or "cancelled"`.
    pub(super) label: String,
    catches: bool,
    /// Its value. Empty after a sleep, a wait without an event, or a failure.
    json: String,
    /// The name of the event that has ended a wait.
    event: Option<String>,
    failure: Option<Caught>,
}

/// The failure of a step that catches.
#[derive(Debug, Clone)]
struct Caught {
    message: String,
    reason: &'static str,
    refused: bool,
}

impl Caught {
    /// `None` for an outcome that no step catches.
    fn from_outcome(outcome: Outcome, attempt: u32) -> Option<Self> {
        let refused = attempt == 1 && matches!(outcome, Outcome::Failed(Failure::Permanent(_)));
        let (message, reason) = match outcome {
            Outcome::Failed(Failure::Permanent(message)) => (message, "permanent"),
            Outcome::Failed(Failure::Decode(message)) => (message, "decode"),
            Outcome::Failed(Failure::Retry { message, .. }) => (message, "error"),
            Outcome::Panicked(message) => (message, "panic"),
            _ => return None,
        };

        Some(Self {
            message,
            reason,
            refused,
        })
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Life {
    /// The job's id, if its handler declares steps.
    pub(super) run: Option<String>,
    /// The unread events, the oldest first.
    pub(super) events: Vec<GivenEvent>,
    /// The unread answers of children: the name of their call, and their JSON.
    pub(super) answers: Vec<(String, String)>,
    waited: Duration,
    pub(super) done: Vec<Step>,
    /// Those that this attempt has not asked for yet.
    left: Vec<Step>,
    /// The new step.
    open: Option<Step>,
    /// The failure that `begin` has just returned.
    caught: Option<Caught>,
    pub(super) has_handed_over: bool,
    bytes: usize,
}

impl Life {
    /// Stores the step of an attempt, and returns the time since the start. `None` if the run has ended.
    pub(super) fn store(&mut self, outcome: Outcome, attempt: u32) -> Option<Duration> {
        crate::steps::KEY.take();
        let mut step = self.open.take()?;
        match outcome {
            Outcome::Completed(json) => step.json = String::from_utf8(json).ok()?,
            _ if step.catches => step.failure = Some(Caught::from_outcome(outcome, attempt)?),
            _ => return None,
        }

        self.done.push(step);
        self.left.clone_from(&self.done);
        Some(self.waited)
    }

    /// Ends the run unless a rule holds. No step catches that.
    pub(super) fn demand(&mut self, holds: bool, rule: &str) {
        if !holds {
            self.open = None;
            fail(Failure::permanent(rule));
        }
    }

    fn at_most(&mut self, count: usize, what: &str, max: usize) {
        self.demand(
            count <= max,
            &format!("{count} {what}: expected at most {max}"),
        );
    }

    /// Checks the name and the place of a step or a marker.
    fn check_start(&mut self, kind: &str, name: &str) {
        let label = format!("{kind} {name:?}");
        self.demand(
            self.run.is_some(),
            "this handler has no steps: set steps = true, and use TestHost::run",
        );
        self.demand(
            is_step_name(name, kind == WAIT),
            &format!("{label}: expected {STEP_NAME}"),
        );
        self.demand(
            self.open.is_none(),
            &format!("{label} began inside another step: don't nest them"),
        );
    }

    /// The stored step with the first of these names. If there is none, it opens the step. Only a wait has several names.
    fn find(&mut self, kind: &'static str, names: &[&str], catches: bool, ms: u64) -> Option<Step> {
        for name in names {
            self.check_start(kind, name);
        }

        let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
        let label = format!("{kind} {}", quoted.join(" or "));
        self.demand(
            !self.has_handed_over,
            &format!("{label} began after the run has handed over: return after that enqueue"),
        );

        let name = names[0];
        let stored = self
            .left
            .iter()
            .position(|step| step.kind == kind && step.name == name);
        if let Some(index) = stored {
            return Some(self.left.remove(index));
        }

        self.at_most(self.done.len() + 1, "steps", 1_000);
        self.demand(ms <= DELAY_MS_MAX, "duration: expected at most 100 years");
        self.bytes += STEP_BYTES + name.len();
        self.open = Some(Step {
            kind,
            name: name.to_owned(),
            label,
            catches,
            ..Step::default()
        });
        None
    }

    /// Gives the open wait the oldest event with one of these names, and returns the event's value.
    fn receive_event(&mut self, names: &[&str], until: Duration) -> Option<String> {
        let oldest = self
            .events
            .iter()
            .position(|event| names.contains(&event.name.as_str()) && event.after <= until);
        let Some(index) = oldest else {
            self.waited = until;
            return None;
        };

        let event = self.events.remove(index);
        self.check_received(&event.json);
        self.waited = self.waited.max(event.after);
        self.open.as_mut()?.event = Some(event.name);

        if event.json == "null" {
            return Some("true".to_owned());
        }
        Some(event.json)
    }

    /// The answer of the next child of a call.
    fn receive_answer(&mut self, call: &str, until: Duration) -> String {
        let Some(index) = self.answers.iter().position(|(name, _)| name == call) else {
            self.waited = until;
            return r#"{"error":"timed out"}"#.to_owned();
        };

        let (_, json) = self.answers.remove(index);
        self.check_received(&json);
        json
    }

    fn check_received(&mut self, json: &str) {
        self.at_most(
            json.len(),
            "bytes in an event or a child's result",
            EVENT_BYTES_MAX,
        );
    }

    fn end(&mut self, json: &str) -> ! {
        self.bytes += json.len();
        self.at_most(self.bytes, "bytes in the steps of a run", 1 << 20);
        std::panic::resume_unwind(Box::new(Outcome::Completed(json.into())))
    }

    /// Whether the run may enqueue a job with its own id now.
    pub(super) fn may_hand_over(&self) -> bool {
        self.run.is_some() && self.open.is_none() && !self.has_handed_over
    }

    pub(super) fn admit(&mut self, effect: &str) {
        let rule =
            format!("{effect} outside a step would repeat with each step: move it into a step");
        self.demand(self.run.is_none() || self.open.is_some(), &rule);
    }
}

fn with<T>(work: impl FnOnce(&mut Life) -> T) -> T {
    work(
        &mut recorder::required()
            .expect("steps need TestHost::run")
            .life
            .borrow_mut(),
    )
}

pub(crate) fn begin(name: &str, catches: bool) -> Begun {
    with(|life| {
        let Some(step) = life.find("step", &[name], catches, 0) else {
            let run = life.run.as_deref().unwrap_or_default();
            return Begun::Run(format!("{run}-step-{}", life.done.len() + 1));
        };

        life.caught = step.failure;
        match &life.caught {
            Some(failure) => Begun::Failed(failure.message.clone()),
            None => Begun::Value(step.json),
        }
    })
}

pub(crate) fn caught() -> (String, bool) {
    let failure = with(|life| life.caught.take()).expect("begin has returned a failure");
    (failure.reason.to_owned(), failure.refused)
}

/// Always true, because the code doesn't change during a test.
pub(crate) fn changed(name: &str) -> bool {
    with(|life| life.check_start("changed", name));
    true
}

pub(crate) fn end(json: &str) {
    with(|life| life.at_most(json.len(), "bytes in a value", 256 << 10));
    let is_json = serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok();
    with(|life| life.demand(is_json, &format!("the value is not JSON: {json}")));
    with(|life| life.end(json));
}

pub(crate) fn fail(failure: Failure) {
    std::panic::resume_unwind(Box::new(Outcome::Failed(failure)))
}

/// A stored sleep, wait or call. For a new one, `new` makes its JSON from the time of the timeout.
fn park(
    kind: &'static str,
    names: &[&str],
    ms: u64,
    new: impl FnOnce(&mut Life, Duration) -> Option<String>,
) -> Step {
    with(|life| {
        if let Some(step) = life.find(kind, names, false, ms) {
            return step;
        }
        let json = new(life, life.waited + milliseconds(ms));
        life.end(&json.unwrap_or_default())
    })
}

pub(crate) fn sleep(name: &str, ms: u64) {
    park("sleep", &[name], ms, |life, until| {
        life.waited = until;
        None
    });
}

pub(crate) fn wait(name: &str, ms: u64) -> Option<String> {
    wait_any(&[name.to_owned()], ms).map(|(_, json)| json)
}

pub(crate) fn wait_any(names: &[String], ms: u64) -> Option<(String, String)> {
    let count = names.len();
    let rule = format!("a wait for {count} names: expected 1 to {WAIT_NAMES_MAX}");
    with(|life| life.demand((1..=WAIT_NAMES_MAX).contains(&count), &rule));

    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let step = park(WAIT, &names, ms, |life, until| {
        life.receive_event(&names, until)
    });
    Some((step.event?, step.json))
}

pub(crate) fn call(name: &str, jobs: &[NewJob], ms: u64) -> String {
    let step = park("call", &[name], ms, |life, until| {
        life.at_most(jobs.len(), "children", 100);
        let answers = Vec::from_iter(jobs.iter().map(|job| {
            let is_set = job
                .meta
                .iter()
                .any(|it| [META_BATCH, META_AFTER_BATCH, META_EVENT].contains(&&*it.0));
            life.demand(
                job.id.is_none() && !is_set,
                "a call chooses the ids and the batch of its children",
            );
            _ = add(job).map_err(|refused| fail(Failure::permanent(refused)));
            life.receive_answer(name, until)
        }));
        Some(format!("[{}]", answers.join(",")))
    });
    step.json
}
