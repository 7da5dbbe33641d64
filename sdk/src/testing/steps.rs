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

#[derive(Debug, Clone)]
pub(crate) enum Begun {
    Run(String),
    Value(String),
    Failed(String),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Life {
    /// The job's id, if its handler declares steps.
    pub(super) run: Option<String>,
    /// Events and children's answers: the label of their step, their time since the run's start, and their JSON.
    pub(super) given: Vec<(String, Duration, String)>,
    waited: Duration,
    /// Each step's label, such as `step "reserve"`, and its end.
    pub(super) done: Vec<(String, Begun)>,
    /// Those that this attempt has not asked for yet.
    left: Vec<(String, Begun)>,
    /// The label of the new step, and whether it catches.
    open: Option<(String, bool)>,
    bytes: usize,
}

impl Life {
    /// Stores the step of an attempt, and returns the time since the start. `None` if the run has ended.
    pub(super) fn store(&mut self, outcome: Outcome) -> Option<Duration> {
        crate::steps::KEY.take();
        let (label, catches) = self.open.take()?;
        let end = match outcome {
            Outcome::Completed(json) => Begun::Value(String::from_utf8(json).ok()?),
            Outcome::Failed(Failure::Permanent(why) | Failure::Decode(why)) if catches => {
                Begun::Failed(why)
            }
            Outcome::Failed(Failure::Retry { message, .. }) if catches => Begun::Failed(message),
            Outcome::Panicked(why) if catches => Begun::Failed(why),
            _ => return None,
        };
        self.done.push((label, end));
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

    /// The stored end of a step. If there is none, it opens the step.
    fn find(&mut self, kind: &str, name: &str, catches: bool, ms: u64) -> Begun {
        let label = format!("{kind} {name:?}");
        self.demand(
            self.run.is_some(),
            "this handler has no steps: set steps = true, and use TestHost::run",
        );
        self.demand(
            is_step_name(name, kind == "wait for"),
            &format!("{label}: expected {STEP_NAME}"),
        );
        self.demand(
            self.open.is_none(),
            &format!("{label} began inside another step: don't nest them"),
        );
        if let Some(at) = self.left.iter().position(|done| done.0 == label) {
            return self.left.remove(at).1;
        }
        self.at_most(self.done.len() + 1, "steps", 1_000);
        self.demand(ms <= DELAY_MS_MAX, "duration: expected at most 100 years");
        self.bytes += STEP_BYTES + name.len();
        self.open = Some((label, catches));
        Begun::Run(format!(
            "{}-step-{}",
            self.run.as_deref().unwrap_or_default(),
            self.done.len() + 1
        ))
    }

    /// Waits for the next thing that the test gives to the open step.
    fn receive(&mut self, until: Duration) -> Option<String> {
        let label = &self.open.as_ref()?.0;
        let at = self
            .given
            .iter()
            .position(|given| given.0 == *label && given.1 <= until);
        self.waited = self.waited.max(at.map_or(until, |at| self.given[at].1));
        let json = self.given.remove(at?).2;
        self.at_most(
            json.len(),
            "bytes in an event or a child's result",
            EVENT_BYTES_MAX,
        );
        Some(json)
    }

    fn end(&mut self, json: &str) -> ! {
        self.bytes += json.len();
        self.at_most(self.bytes, "bytes in the steps of a run", 1 << 20);
        std::panic::resume_unwind(Box::new(Outcome::Completed(json.into())))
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
    with(|life| life.find("step", name, catches, 0))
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

/// The stored JSON of a sleep, a wait or a call. `new` makes it, from the time of the timeout.
fn park(
    kind: &str,
    name: &str,
    ms: u64,
    new: impl FnOnce(&mut Life, Duration) -> Option<String>,
) -> String {
    with(|life| {
        if let Begun::Value(json) = life.find(kind, name, false, ms) {
            return json;
        }
        let json = new(life, life.waited + milliseconds(ms));
        life.end(&json.unwrap_or_default())
    })
}

pub(crate) fn sleep(name: &str, ms: u64) {
    park("sleep", name, ms, Life::receive);
}

pub(crate) fn wait(name: &str, ms: u64) -> Option<String> {
    let json = park("wait for", name, ms, |life, until| {
        let last = life
            .done
            .iter()
            .rfind(|done| done.0 == format!("wait for {name:?}"));
        let has_had = matches!(last, Some((_, Begun::Value(json))) if !json.is_empty());
        life.demand(
            !has_had,
            "the run has had this event, and takes one of each name",
        );
        life.receive(until).map(|json| {
            if json == "null" {
                "true".to_owned()
            } else {
                json
            }
        })
    });
    Some(json).filter(|json| !json.is_empty())
}

pub(crate) fn call(name: &str, jobs: &[NewJob], ms: u64) -> String {
    park("call", name, ms, |life, until| {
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
            life.receive(until)
                .unwrap_or_else(|| r#"{"error":"timed out"}"#.to_owned())
        }));
        Some(format!("[{}]", answers.join(",")))
    })
}
