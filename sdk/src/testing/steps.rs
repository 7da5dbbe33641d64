//! Simulates the steps of a run by the runner's rules
//! (`runner/crates/sandbox/src/capabilities/steps.rs`). A test of the runner compares the two.
//!
//! The `pub(crate)` functions are named as in `wit/job.wit`. They end an attempt by unwinding with
//! its [`Outcome`].

use std::time::Duration;

use super::jobs::{NewJob, record_job};
use super::{Outcome, recorder};
use crate::{Failure, milliseconds};
use hourhand_jobs::__private::DELAY_MS_MAX;
use hourhand_jobs::__private::reserved::{
    EVENT_BYTES_MAX, META_AFTER_BATCH, META_BATCH, META_EVENT, STEP_NAME_RULE, is_event_name,
    is_step_name,
};

/// The approximate size of a stored step without its name and value.
const STEP_OVERHEAD_BYTES: usize = 120;
const STEPS_MAX: usize = 1_000;
const VALUE_BYTES_MAX: usize = 256 << 10;
const RUN_BYTES_MAX: usize = 1 << 20;
const CHILDREN_MAX: usize = 100;
const WAIT_NAMES_MAX: usize = 20;
const WAIT: &str = "wait for";

/// The result of [`begin`], named as in `wit/job.wit`.
#[derive(Debug, Clone)]
pub(crate) enum Begun {
    /// The step is new and must run. Holds its idempotency key.
    Run(String),
    /// The step has completed earlier. Holds its value as JSON.
    Value(String),
    /// The step has failed earlier. Holds the failure's message.
    Failed(String),
}

/// The result or error that the test has set for one child of a call.
#[derive(Debug, Clone)]
pub(super) struct MockChildOutcome {
    pub(super) call: String,
    pub(super) json: String,
}

#[derive(Debug, Clone)]
pub(super) struct MockEvent {
    pub(super) name: String,
    /// The time from the run's start to the event.
    pub(super) after: Duration,
    pub(super) json: String,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SimulatedStep {
    kind: &'static str,
    name: String,
    /// Such as `step "reserve"`, or `wait for "paid" or "cancelled"`.
    pub(super) label: String,
    /// Whether a failure is stored for the handler, instead of ending the run.
    catches: bool,
    /// Its value. Empty after a sleep, a wait without an event, or a failure.
    json: String,
    /// The name of the event that has ended a wait.
    event: Option<String>,
    failure: Option<CaughtStepFailure>,
}

/// The stored failure of a `try_step`.
#[derive(Debug, Clone)]
struct CaughtStepFailure {
    message: String,
    reason: &'static str,
    refused: bool,
}

impl CaughtStepFailure {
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

/// The steps, events and simulated time of one run, across its attempts.
#[derive(Debug, Clone, Default)]
pub(super) struct StepTracker {
    /// The job's id, if its handler declares steps.
    pub(super) run_id: Option<String>,
    /// The unread events, the oldest first.
    pub(super) events: Vec<MockEvent>,
    /// The outcomes that no call has read yet.
    pub(super) child_outcomes: Vec<MockChildOutcome>,
    /// The simulated time since the run's start.
    elapsed: Duration,
    pub(super) stored_steps: Vec<SimulatedStep>,
    /// The stored steps that this attempt has not reached yet.
    steps_to_replay: Vec<SimulatedStep>,
    /// The new step that this attempt is running.
    open_step: Option<SimulatedStep>,
    /// The failure that `begin` has just returned.
    caught: Option<CaughtStepFailure>,
    /// Whether the run has enqueued a successor with its own id.
    pub(super) has_handed_over: bool,
    /// The handler's alias and its kind, if it is renamed.
    pub(super) renamed: Option<(&'static str, &'static str)>,
    stored_bytes: usize,
}

impl StepTracker {
    /// Stores the open step with the attempt's outcome, and returns the time since the run's start.
    /// `None` if the run has ended.
    pub(super) fn store_open_step(&mut self, outcome: Outcome, attempt: u32) -> Option<Duration> {
        crate::steps::CURRENT_STEP_KEY.take();

        let mut step = self.open_step.take()?;
        match outcome {
            Outcome::Completed(json) => step.json = String::from_utf8(json).ok()?,
            _ if step.catches => {
                step.failure = Some(CaughtStepFailure::from_outcome(outcome, attempt)?)
            }
            _ => return None,
        }

        self.stored_steps.push(step);
        self.steps_to_replay.clone_from(&self.stored_steps);
        Some(self.elapsed)
    }

    /// Fails the run with the message `rule` unless the condition holds. No step catches that.
    pub(super) fn ensure(&mut self, holds: bool, rule: &str) {
        if !holds {
            self.open_step = None;
            fail(Failure::permanent(rule));
        }
    }

    fn ensure_at_most(&mut self, count: usize, unit: &str, max: usize) {
        self.ensure(
            count <= max,
            &format!("{count} {unit}: expected at most {max}"),
        );
    }

    /// Checks that a step or a marker has a valid name, and may start here.
    fn check_start(&mut self, kind: &str, name: &str) {
        let label = format!("{kind} {name:?}");
        let is_valid_name = match kind {
            WAIT => is_event_name(name),
            _ => is_step_name(name),
        };

        self.ensure(
            self.run_id.is_some(),
            "this handler has no steps: set steps = true, and use TestHost::run",
        );
        self.ensure(
            is_valid_name,
            &format!("{label}: expected {STEP_NAME_RULE}"),
        );
        self.ensure(
            self.open_step.is_none(),
            &format!("{label} began inside another step: don't nest them"),
        );
    }

    /// Returns the stored step with the first of these names. If there is none, opens a new step.
    /// Only a wait has several names.
    fn replay_or_open(
        &mut self,
        kind: &'static str,
        names: &[&str],
        catches: bool,
        duration_ms: u64,
    ) -> Option<SimulatedStep> {
        for name in names {
            self.check_start(kind, name);
        }

        let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
        let label = format!("{kind} {}", quoted.join(" or "));
        self.ensure(
            !self.has_handed_over,
            &format!("{label} began after the run has handed over: return after that enqueue"),
        );

        let name = names[0];
        let stored = self
            .steps_to_replay
            .iter()
            .position(|step| step.kind == kind && step.name == name);
        if let Some(index) = stored {
            return Some(self.steps_to_replay.remove(index));
        }

        self.ensure_at_most(self.stored_steps.len() + 1, "steps", STEPS_MAX);
        self.ensure(
            duration_ms <= DELAY_MS_MAX,
            "duration: expected at most 100 years",
        );

        self.stored_bytes += STEP_OVERHEAD_BYTES + name.len();
        self.open_step = Some(SimulatedStep {
            kind,
            name: name.to_owned(),
            label,
            catches,
            ..SimulatedStep::default()
        });
        None
    }

    /// Gives the open wait the oldest event with one of these names, and returns the event's value.
    /// If no such event arrives by `until`, moves the clock there.
    fn receive_event(&mut self, names: &[&str], until: Duration) -> Option<String> {
        let oldest = self
            .events
            .iter()
            .position(|event| names.contains(&event.name.as_str()) && event.after <= until);
        let Some(index) = oldest else {
            self.elapsed = until;
            return None;
        };

        let event = self.events.remove(index);
        self.check_received_size(&event.json);
        self.elapsed = self.elapsed.max(event.after);
        self.open_step.as_mut()?.event = Some(event.name);

        if event.json == "null" {
            return Some("true".to_owned());
        }
        Some(event.json)
    }

    /// The outcome of a call's next child, as JSON. If the test has set none, the child times out.
    fn receive_child_outcome(&mut self, call: &str, until: Duration) -> String {
        let next = self
            .child_outcomes
            .iter()
            .position(|child| child.call == call);
        let Some(index) = next else {
            self.elapsed = until;
            return r#"{"error":"timed out"}"#.to_owned();
        };

        let json = self.child_outcomes.remove(index).json;
        self.check_received_size(&json);
        json
    }

    fn check_received_size(&mut self, json: &str) {
        self.ensure_at_most(
            json.len(),
            "bytes in an event or a child's result",
            EVENT_BYTES_MAX,
        );
    }

    /// Ends the attempt, with `json` as the value of the open step.
    fn complete_step(&mut self, json: &str) -> ! {
        self.stored_bytes += json.len();
        self.ensure_at_most(
            self.stored_bytes,
            "bytes in the steps of a run",
            RUN_BYTES_MAX,
        );

        std::panic::resume_unwind(Box::new(Outcome::Completed(json.into())))
    }

    /// Whether the run may enqueue a job with its own id now.
    pub(super) fn may_hand_over(&self) -> bool {
        self.run_id.is_some() && self.open_step.is_none() && !self.has_handed_over
    }

    /// Fails the run if a handler with steps causes this side effect outside a step.
    pub(super) fn ensure_inside_step(&mut self, effect: &str) {
        let rule =
            format!("{effect} outside a step would repeat with each step: move it into a step");
        self.ensure(self.run_id.is_none() || self.open_step.is_some(), &rule);
    }
}

fn with_tracker<T>(work: impl FnOnce(&mut StepTracker) -> T) -> T {
    let host = recorder::require_host().expect("steps need TestHost::run");
    work(&mut host.tracker.borrow_mut())
}

/// Returns a stored step's value or failure, or opens a new step.
pub(crate) fn begin(name: &str, catches: bool) -> Begun {
    with_tracker(|tracker| {
        let Some(step) = tracker.replay_or_open("step", &[name], catches, 0) else {
            let run_id = tracker.run_id.as_deref().unwrap_or_default();
            return Begun::Run(format!("{run_id}-step-{}", tracker.stored_steps.len() + 1));
        };

        tracker.caught = step.failure;
        match &tracker.caught {
            Some(failure) => Begun::Failed(failure.message.clone()),
            None => Begun::Value(step.json),
        }
    })
}

/// The `reason` and `refused` of the failure that [`begin`] has just returned.
pub(crate) fn caught() -> (String, bool) {
    let failure =
        with_tracker(|tracker| tracker.caught.take()).expect("begin has returned a failure");
    (failure.reason.to_owned(), failure.refused)
}

/// Always true, because the code doesn't change during a test.
pub(crate) fn changed(name: &str) -> bool {
    with_tracker(|tracker| tracker.check_start("changed", name));
    true
}

/// Checks the value of the open step, and ends the attempt with it.
pub(crate) fn end(json: &str) {
    with_tracker(|tracker| {
        tracker.ensure_at_most(json.len(), "bytes in a value", VALUE_BYTES_MAX);
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(json).is_ok();
        tracker.ensure(is_json, &format!("the value is not JSON: {json}"));

        tracker.complete_step(json)
    });
}

pub(crate) fn fail(failure: Failure) {
    std::panic::resume_unwind(Box::new(Outcome::Failed(failure)))
}

/// Returns a stored sleep, wait or call. A new one ends the attempt with the value from `resolve`.
/// `resolve` gets the time at which the step times out, counted from the run's start.
fn park(
    kind: &'static str,
    names: &[&str],
    timeout_ms: u64,
    resolve: impl FnOnce(&mut StepTracker, Duration) -> Option<String>,
) -> SimulatedStep {
    with_tracker(|tracker| {
        let catches = false;
        if let Some(step) = tracker.replay_or_open(kind, names, catches, timeout_ms) {
            return step;
        }

        let until = tracker.elapsed + milliseconds(timeout_ms);
        let json = resolve(tracker, until);
        tracker.complete_step(&json.unwrap_or_default())
    })
}

pub(crate) fn sleep(name: &str, ms: u64) {
    park("sleep", &[name], ms, |tracker, until| {
        tracker.elapsed = until;
        None
    });
}

pub(crate) fn wait(name: &str, timeout_ms: u64) -> Option<String> {
    wait_any(&[name.to_owned()], timeout_ms).map(|(_, json)| json)
}

/// Returns the name and JSON of the received event. `None` after the timeout.
pub(crate) fn wait_any(names: &[String], timeout_ms: u64) -> Option<(String, String)> {
    let count = names.len();
    let rule = format!("a wait for {count} names: expected 1 to {WAIT_NAMES_MAX}");
    with_tracker(|tracker| tracker.ensure((1..=WAIT_NAMES_MAX).contains(&count), &rule));

    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let step = park(WAIT, &names, timeout_ms, |tracker, until| {
        tracker.receive_event(&names, until)
    });
    Some((step.event?, step.json))
}

/// Enqueues the children, and returns their outcomes as a JSON array.
pub(crate) fn call(name: &str, jobs: &[NewJob], timeout_ms: u64) -> String {
    let step = park("call", &[name], timeout_ms, |tracker, until| {
        tracker.ensure_at_most(jobs.len(), "children", CHILDREN_MAX);

        let mut outcomes = Vec::new();
        for job in jobs {
            tracker.ensure(
                job.id.is_none() && !has_batch_or_event(job),
                "a call chooses the ids and the batch of its children",
            );
            if let Err(refused) = record_job(job) {
                fail(Failure::permanent(refused));
            }
            outcomes.push(tracker.receive_child_outcome(name, until));
        }
        Some(format!("[{}]", outcomes.join(",")))
    });
    step.json
}

fn has_batch_or_event(job: &NewJob) -> bool {
    let keys = [META_BATCH, META_AFTER_BATCH, META_EVENT];
    job.meta.iter().any(|(key, _)| keys.contains(&key.as_str()))
}
