//! The steps of a run, as commands, the API and the dashboard show them.

use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::{Step, StepKind, split_log};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

/// A step of a workflow.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Step")]
pub struct WorkflowStepOut {
    /// From 1.
    pub number: usize,
    #[schemars(with = "String", extend("enum" = StepKind::ALL))]
    pub kind: StepKind,
    /// Empty until an attempt has ended inside the step.
    pub name: String,
    /// The workflow has gone on after a step that is `completed`, `failed` or `timed_out`.
    #[schemars(extend("enum" = ["completed", "failed", "timed_out", "waiting", "running", "retrying", "dead", "cancelled"]))]
    pub state: &'static str,
    /// Its value as JSON text. It is `null` once the job has completed, or if the token may not read payloads.
    pub value: Option<String>,
    /// Its last failure; `null` if the token may not read payloads.
    pub error: Option<String>,
    pub attempts: u32,
    /// The start of its last attempt, or of its wait.
    #[serde(rename = "started_at", serialize_with = "serialize_timestamp")]
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub started_ms: Option<u64>,
    #[serde(rename = "ended_at", serialize_with = "serialize_timestamp")]
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub ended_ms: Option<u64>,
    /// The end of a sleep, or the timeout of a wait or a call.
    #[serde(rename = "until", serialize_with = "serialize_timestamp")]
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub until_ms: Option<u64>,
    /// The queue and the id of each child of a call, until the job has completed.
    #[schemars(with = "Vec<Vec<String>>")]
    pub children: Vec<(Name, JobId)>,
    /// The names of events for which a wait waits beside its own name.
    pub other_names: Vec<String>,
    /// The name of the event that has ended a wait.
    pub event: Option<String>,
    /// Events that version 0.6 has dropped as repeats although their payload differed. A completed job has them in its log.
    pub warnings: Vec<String>,
    #[serde(skip)]
    pub holds_failure: bool,
}

impl WorkflowStepOut {
    /// Its kind and name, such as `wait for "paid"`, or else its number.
    pub fn title(&self) -> String {
        if self.name.is_empty() {
            return format!("step {}", self.number);
        }

        let step = Step {
            kind: self.kind,
            name: self.name.clone(),
            other_names: self.other_names.clone(),
            ..Step::default()
        };
        step.to_string()
    }

    /// Its value for people. After a wait for several events, it begins with the name of the one that came.
    pub fn value_text(&self) -> Option<String> {
        let awaited_several_events = !self.other_names.is_empty();
        match (&self.event, &self.value) {
            (Some(event), Some(value)) if awaited_several_events => {
                Some(format!("{event}: {value}"))
            }
            (Some(event), None) if awaited_several_events => Some(event.clone()),
            _ => self.value.clone(),
        }
    }

    pub fn duration_ms(&self) -> Option<u64> {
        self.ended_ms?.checked_sub(self.started_ms?)
    }
}

/// The log of one step of a workflow.
#[derive(Clone, Copy)]
pub struct StepLogText<'a> {
    pub number: usize,
    /// `None` for the code after the last step.
    pub step: Option<&'a WorkflowStepOut>,
    /// The log without its heading.
    pub text: &'a str,
}

/// Splits the heading off a run's log.
pub fn split_step_log<'a>(steps: &'a [WorkflowStepOut], text: &'a str) -> Option<StepLogText<'a>> {
    if steps.is_empty() {
        return None;
    }

    let (number, text) = split_log(text)?;
    let step = steps.get(number.checked_sub(1)?);
    Some(StepLogText { number, step, text })
}

fn serialize_timestamp<S: Serializer>(ms: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    ms.map(rfc3339).serialize(serializer)
}
