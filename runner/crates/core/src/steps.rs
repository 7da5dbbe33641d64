//! Runs: jobs whose handler has steps. A run is one job, and each step is one attempt of it. Pure, no IO.

pub mod event;
pub mod stored;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::names::{JobId, Name, shortened};
use crate::spelled;

/// Steps of a run, with its sleeps, waits and calls.
pub const STEPS_MAX: usize = 1_000;
/// All steps of a run as they are stored, in bytes.
pub const RUN_BYTES_MAX: usize = 1 << 20;
/// Largest value of a step, in bytes.
pub const VALUE_BYTES_MAX: usize = 256 << 10;
/// Largest event or result of a child, in bytes. With the address of its run, it fits one entry of state.
pub const EVENT_BYTES_MAX: usize = 60 << 10;
/// Children of one call.
pub const CALL_JOBS_MAX: usize = 100;
/// Longest name of a step or an event, in bytes.
pub const NAME_BYTES_MAX: usize = 100;
/// The error of a wait that got no event.
pub const TIMED_OUT: &str = "timed out";

spelled! {
    /// The function with which a handler has made a step. Each has its own names.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
    pub enum StepKind: Serialize, Deserialize {
        /// Runs code that may have effects.
        #[default]
        Step = "step",
        /// Waits for a time.
        Sleep = "sleep",
        /// Waits for the event of its name.
        Wait = "wait",
        /// Waits for child jobs.
        Call = "call",
    }
}

/// One step of a run. Runs, receipts and journals store it as JSON, so its keys can't change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub kind: StepKind,
    /// The handler's n-th use of a kind and name gets the n-th such step.
    pub name: String,
    /// What the step returned, the event, or a list with an [`Answer`] of each child. `None` is `null`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<Json>,
    /// The failure that a step has caught, or [`TIMED_OUT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The length of a sleep, or the timeout of a wait or a call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// Queue and id of each child of a call.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<(Name, JobId)>,
    /// When the job of a wait's event was enqueued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_ms: Option<u64>,
    /// The start of its last attempt, or of its wait. Times are milliseconds since 1970 on the store's clock.
    pub started_ms: u64,
    /// `None` while the run waits here. Only the last step can be open.
    pub ended_ms: Option<u64>,
    pub attempts: u32,
    /// First 12 hex digits of the sha256 of the module.
    pub handler: String,
}

impl Step {
    /// When its sleep ends, or its timeout passes.
    pub fn until_ms(&self) -> u64 {
        self.started_ms.saturating_add(self.wait_ms.unwrap_or(0))
    }

    /// The kind and name with which the note of a step begins, or the message of a failure inside it.
    pub fn named_in(text: &str) -> Option<Self> {
        let (word, rest) = text.split_once(" \"")?;
        let kind = StepKind::ALL
            .into_iter()
            .find(|kind| kind.as_str() == word.trim_end_matches(" for"))?;
        let end = ["\": ", "\"; "]
            .iter()
            .filter_map(|end| rest.find(end))
            .min();
        let name = end.map(|end| &rest[..end]).or(rest.strip_suffix('"'))?;
        Some(Self {
            kind,
            name: name.to_owned(),
            ..Self::default()
        })
    }

    /// Whether it is a wait for this event.
    pub fn is_wait_for(&self, event: &str) -> bool {
        self.kind == StepKind::Wait && self.name == event
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let word = if self.kind == StepKind::Wait {
            "wait for"
        } else {
            self.kind.as_str()
        };
        write!(f, "{word} \"{}\"", self.name)
    }
}

/// How the child of a call has ended.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    Result(Json),
    Error(String),
}

impl Answer {
    /// The answer of a child that has completed.
    pub fn of_result(result: &[u8]) -> Self {
        let binary =
            || Self::Error("completed, but its result is not text: return JSON".to_owned());
        Json::of_text(result).map_or_else(binary, Self::Result)
    }
}

/// Valid JSON as it was written, so that numbers keep their digits.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Json(pub Box<RawValue>);

impl Json {
    /// Serializes strings, numbers and JSON, which can't fail.
    pub fn of(value: &impl Serialize) -> Self {
        Self(serde_json::value::to_raw_value(value).unwrap_or_default())
    }

    /// A payload or a result: `null` if it is empty, and a string if it is no JSON. `None` unless it is UTF-8.
    pub fn of_text(bytes: &[u8]) -> Option<Self> {
        let text = if bytes.is_empty() {
            "null"
        } else {
            std::str::from_utf8(bytes).ok()?
        };
        Some(serde_json::from_str(text).unwrap_or_else(|_| Self::of(&text)))
    }

    /// The value of an event. One without a payload is `true`, because the SDKs return `null` for a timeout.
    pub fn of_event(payload: &[u8]) -> Self {
        Self::of_text(payload)
            .filter(|json| json.as_str() != "null")
            .unwrap_or_else(|| Self::of(&true))
    }

    pub fn as_str(&self) -> &str {
        self.0.get()
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

/// Checks the name of a step.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.len() <= NAME_BYTES_MAX && JobId::new(name).is_ok() {
        return Ok(());
    }
    Err(format!(
        "invalid name {}: expected 1 to {NAME_BYTES_MAX} bytes, no control characters, no white space at either end",
        shortened(name)
    ))
}

/// Checks the size of a run with these steps.
///
/// # Errors
/// A message with the numbers.
pub fn check_size<'a>(steps: impl IntoIterator<Item = &'a Step>) -> Result<(), String> {
    match steps
        .into_iter()
        .map(|step| Json::of(step).as_str().len() + 1)
        .sum()
    {
        0..=RUN_BYTES_MAX => Ok(()),
        bytes => Err(format!(
            "the steps of this run would have {bytes} bytes: expected at most {RUN_BYTES_MAX}. Return ids instead of data"
        )),
    }
}

/// The first line of each log of a run: the number of its step, from 1. The code after the last step has the next number.
pub fn log_heading(number: usize) -> String {
    format!("[step {number}]\n")
}

/// The number in the [`log_heading`] of a log, and the text after it.
pub fn split_log(text: &str) -> Option<(usize, &str)> {
    let (number, rest) = text.strip_prefix("[step ")?.split_once("]\n")?;
    Some((number.parse().ok()?, rest))
}
