//! The steps of a trial: sleeps pass at once, and waits and calls get the events and answers that are given.

use std::collections::{BTreeMap, VecDeque};

use hourhand_core::steps::event::{WorkflowEventRef, check_event_name, check_payload};
use hourhand_core::steps::{RawJson, Step, StepKind, TIMED_OUT};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How the child of a call ends.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MockChildOutcome {
    Result(Value),
    Error(String),
}

/// The events and the answers of children that no step has taken yet.
#[derive(Debug, Clone)]
pub struct MockStepInputs {
    /// The name and value of each event, in the order of their arrival.
    pub events: Vec<(String, Value)>,
    /// The outcomes of child jobs, by the name of the call.
    pub calls: BTreeMap<String, VecDeque<MockChildOutcome>>,
}

impl MockStepInputs {
    pub(super) fn check(&self) -> Result<(), String> {
        for (name, value) in &self.events {
            check_event_name(name)?;
            check_payload(value.to_string().as_bytes())?;
        }
        Ok(())
    }

    /// Ends a wait or a call. Without its event or the answer of a child, it times out.
    pub(super) fn resolve_step(&mut self, step: &mut Step, children: usize) {
        if step.kind == StepKind::Wait {
            let next = self
                .events
                .iter()
                .position(|(name, _)| step.is_wait_for(name));
            match next.map(|index| self.events.remove(index)) {
                Some((name, value)) => {
                    let value = RawJson::of_event(value.to_string().as_bytes());
                    step.end_with_event(WorkflowEventRef::without_id(&name), value, 0);
                }
                None => step.error = Some(TIMED_OUT.to_owned()),
            }
        } else if step.kind == StepKind::Call {
            let remaining = self.calls.entry(step.name.clone()).or_default();
            let missing = MockChildOutcome::Error(format!(
                "{TIMED_OUT}: give an answer with [calls] or --call"
            ));
            let answers =
                (0..children).map(|_| remaining.pop_front().unwrap_or_else(|| missing.clone()));
            step.value = Some(RawJson::of(&Vec::from_iter(answers)));
        }
    }

    /// A warning for each event and each call's answers that are left.
    pub(super) fn unused_warnings(&self) -> impl Iterator<Item = String> {
        let calls = self
            .calls
            .iter()
            .filter(|(_, remaining)| !remaining.is_empty());
        let calls = calls.map(|(name, remaining)| {
            format!("no child took {} of the answers {name:?}", remaining.len())
        });
        self.events
            .iter()
            .map(|(name, _)| format!("no wait took the event {name:?}"))
            .chain(calls)
    }
}

/// A step as a case expects it: `wait for "paid" 30m: timed out`.
pub(super) fn step_label(step: &Step) -> String {
    let length = step
        .wait_ms
        .map(|ms| format!(" {}", super::format_exact_duration(ms)))
        .unwrap_or_default();
    let failure = match step.error.as_deref() {
        None => "",
        Some(TIMED_OUT) => ": timed out",
        Some(_) => ": failed",
    };
    format!("{step}{length}{failure}")
}
