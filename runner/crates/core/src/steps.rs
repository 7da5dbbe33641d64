//! Runs: jobs whose handler has steps. A run is one job, and each step is one attempt of it. Pure,
//! no IO.

pub mod answers;
pub mod event;
pub mod inbox;
pub mod replay;
pub mod stored;

use std::num::NonZeroU64;
use std::ops::{Not, Range};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use self::event::WorkflowEventRef;
use crate::names::{JobId, Name, quote_truncated};
use crate::outcome::FailureReason;
use crate::spelled;

/// Steps of a run, with its sleeps, waits and calls.
pub const STEPS_MAX: usize = 1_000;
/// How many further steps each retry of an operator gives to a run at its limit.
pub const STEPS_PER_RETRY: usize = 100;
/// Names of events in one wait.
pub const WAIT_NAMES_MAX: usize = 20;
/// All steps of a run as they are stored, in bytes.
pub const RUN_BYTES_MAX: usize = 1 << 20;
/// Largest value of a step, in bytes.
pub const VALUE_BYTES_MAX: usize = 256 << 10;
/// Largest event or result of a child, in bytes. With the address of its run, it fits one entry of
/// state.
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
        /// Waits for an event.
        Wait = "wait",
        /// Waits for child jobs.
        Call = "call",
    }
}

/// A step's name is invalid, or its run would exceed a limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepLimitError {
    #[error(
        "invalid name {quoted}: expected 1 to {NAME_BYTES_MAX} bytes, no control characters, no white space at either end"
    )]
    InvalidName { quoted: String },
    #[error("the run would have {} steps: expected at most {count}. Let it hand over: enqueue its own id outside a step, and \
         return. A retry allows {STEPS_PER_RETRY} more steps", .count + 1)]
    TooManySteps { count: usize },
    #[error(
        "the steps of this run would have {bytes} bytes: expected at most {RUN_BYTES_MAX}. Return ids instead of data"
    )]
    TooLarge { bytes: usize },
}

crate::error_into_string!(StepLimitError);

/// One step of a run. Runs, receipts and journals store it as JSON, so its keys can't change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    pub kind: StepKind,
    /// The handler's n-th use of a kind and name gets the n-th such step.
    pub name: String,
    /// What the step returned, the event, or a list with a [`ChildOutcome`](answers::ChildOutcome) of each
    /// child. `None` is `null`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<RawJson>,
    /// What a completed run keeps of an event's value, to recognize a repeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_digest: Option<String>,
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
    /// The start of its last attempt, or of its wait. Times are milliseconds since 1970 on the
    /// store's clock.
    pub started_ms: u64,
    /// `None` while the run waits here. Only the last step can be open.
    pub ended_ms: Option<u64>,
    pub attempts: u32,
    /// First 12 hex digits of the sha256 of the module.
    pub handler: String,
    /// The names of events for which a wait waits beside its own name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_names: Vec<String>,
    /// The event of a wait, if it has an id or another name. [`Self::event`] covers all waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received: Option<WorkflowEventRef>,
    /// The reason of the failure that a step has caught.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<FailureReason>,
    /// Whether that failure was permanent, and of the step's only attempt. Otherwise its requests
    /// may have had their effect.
    #[serde(skip_serializing_if = "Not::not")]
    pub refused: bool,
    /// Whether an operator's retry has taken back its failure. A call then waits again, and a step
    /// is followed by a new one.
    #[serde(skip_serializing_if = "Not::not")]
    pub reopened: bool,
    /// Of a step that changed code has added to the run's past: the index of the stored step that
    /// lay ahead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added_before: Option<usize>,
    /// The markers that were true for the first time in its attempt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub markers: Vec<CodeChangeMarker>,
    /// How many warnings the log of its attempt has, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warnings: Option<NonZeroU64>,
}

/// Calls of `changed` that have returned true.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeChangeMarker {
    pub name: String,
    /// Which of an attempt's calls with this name, from 0.
    pub uses: Range<u32>,
}

impl Step {
    /// When its sleep ends, or its timeout passes.
    pub fn until_ms(&self) -> u64 {
        self.started_ms.saturating_add(self.wait_ms.unwrap_or(0))
    }

    /// A number that stands for its kind and its names, and is never 0. Jobs store it as a mark.
    pub fn identity(&self) -> u64 {
        let names = RawJson::of(&(self.kind, &self.name, &self.other_names));
        let hash: [u8; 32] = Sha256::digest(names.as_str()).into();
        let start = hash.first_chunk().expect("a hash has more than 8 bytes");
        u64::from_be_bytes(*start).max(1)
    }

    /// For what is shown: parses the kind and name of a step from the start of its note, or of its failure message.
    /// All other fields have their defaults.
    pub fn named_in(text: &str) -> Option<Self> {
        let (word, rest) = text.split_once(" \"")?;
        let kind = StepKind::ALL
            .into_iter()
            .find(|kind| kind.as_str() == word.trim_end_matches(" for"))?;

        let name_end = ["\": ", "\"; "]
            .iter()
            .filter_map(|delimiter| rest.find(delimiter))
            .min();
        let name = match name_end {
            Some(end) => &rest[..end],
            None => rest.strip_suffix('"')?,
        };

        Some(Self {
            kind,
            name: name.to_owned(),
            ..Self::default()
        })
    }

    /// Whether both have the same kind and name.
    pub fn has_same_kind_and_name(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name == other.name
    }

    /// Whether an operator's retry has hidden the step from the handler. The step stays in the
    /// list, because the keys of receipts count the steps.
    pub fn is_superseded(&self) -> bool {
        self.kind == StepKind::Step && self.reopened
    }

    /// Whether it gives the handler a caught failure, or the error of a child.
    pub fn holds_failure(&self) -> bool {
        match self.kind {
            StepKind::Step => self.error.is_some() && !self.reopened,
            StepKind::Call => self
                .child_outcomes()
                .iter()
                .any(answers::ChildOutcome::is_error),
            StepKind::Sleep | StepKind::Wait => false,
        }
    }

    /// Ends a step with a failure that it catches.
    pub fn end_with_caught_failure(
        &mut self,
        reason: FailureReason,
        message: String,
        is_only_attempt: bool,
    ) {
        self.value = None;
        self.error = Some(message);
        self.reason = Some(reason);
        self.refused = reason == FailureReason::Permanent && is_only_attempt;
    }

    /// See [`RawJson::digest`].
    fn digest_of_value(&self) -> String {
        match &self.value {
            Some(value) => value.digest(),
            None => RawJson::of(&()).digest(),
        }
    }

    /// The names of the events that end a wait.
    pub fn event_names(&self) -> impl Iterator<Item = &str> {
        let names = std::iter::once(&self.name).chain(&self.other_names);
        names.map(String::as_str)
    }

    /// Whether it is a wait for events of this name.
    pub fn is_wait_for(&self, name: &str) -> bool {
        self.kind == StepKind::Wait && self.event_names().any(|own| own == name)
    }

    /// The event that has ended a wait.
    pub fn event(&self) -> Option<WorkflowEventRef> {
        // Only a wait that has received an event has this timestamp.
        self.sent_ms?;

        match &self.received {
            Some(event) => Some(event.clone()),
            None => Some(WorkflowEventRef::without_id(&self.name)),
        }
    }

    /// Ends a wait with an event.
    pub fn end_with_event(&mut self, event: WorkflowEventRef, value: RawJson, sent_ms: u64) {
        let is_implied_by_name = event == WorkflowEventRef::without_id(&self.name);
        self.received = (!is_implied_by_name).then_some(event);
        self.value = Some(value);
        self.sent_ms = Some(sent_ms);
        self.ended_ms = Some(sent_ms.max(self.started_ms));
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let word = if self.kind == StepKind::Wait {
            "wait for"
        } else {
            self.kind.as_str()
        };
        write!(f, "{word} \"{}\"", self.name)?;

        for name in &self.other_names {
            write!(f, " or \"{name}\"")?;
        }
        Ok(())
    }
}

/// Valid JSON as it was written, so that numbers keep their digits.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RawJson(pub Box<RawValue>);

impl RawJson {
    /// Serializes strings, numbers and JSON, which can't fail.
    pub fn of(value: &impl Serialize) -> Self {
        Self(serde_json::value::to_raw_value(value).unwrap_or_default())
    }

    /// Converts a payload or a result. Empty input becomes `null`, and text that is not JSON
    /// becomes a string. `None` for invalid UTF-8.
    pub fn of_text(bytes: &[u8]) -> Option<Self> {
        let text = if bytes.is_empty() {
            "null"
        } else {
            std::str::from_utf8(bytes).ok()?
        };
        Some(serde_json::from_str(text).unwrap_or_else(|_| Self::of(&text)))
    }

    /// The value of an event. One without a payload is `true`, because the SDKs return `null` for a
    /// timeout.
    pub fn of_event(payload: &[u8]) -> Self {
        match Self::of_text(payload) {
            Some(json) if json.as_str() != "null" => json,
            _ => Self::of(&true),
        }
    }

    pub fn as_str(&self) -> &str {
        self.0.get()
    }

    /// `#` and a hash that ignores spaces and the order of keys.
    pub fn digest(&self) -> String {
        const DIGEST_BYTES: usize = 8;

        let mut value: serde_json::Value = serde_json::from_str(self.as_str()).unwrap_or_default();
        value.sort_all_objects();
        let hash = Sha256::digest(value.to_string());
        format!("#{}", crate::hex::encode(&hash[..DIGEST_BYTES]))
    }
}

impl PartialEq for RawJson {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

/// Checks the name of a step.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_name(name: &str) -> Result<(), StepLimitError> {
    if name.len() <= NAME_BYTES_MAX && JobId::new(name).is_ok() {
        return Ok(());
    }
    Err(StepLimitError::InvalidName {
        quoted: quote_truncated(name),
    })
}

/// Checks whether a run with `count` steps may take another. `is_retried` if an operator has
/// retried it since its last step.
///
/// # Errors
/// A message with the numbers and the remedy.
pub fn check_count(count: usize, is_retried: bool) -> Result<(), StepLimitError> {
    let is_at_limit = count >= STEPS_MAX && count.is_multiple_of(STEPS_PER_RETRY);
    if !is_at_limit || is_retried {
        return Ok(());
    }

    Err(StepLimitError::TooManySteps { count })
}

/// The size of these steps in a store.
pub fn stored_bytes<'a>(steps: impl IntoIterator<Item = &'a Step>) -> usize {
    let bytes_of = |step| RawJson::of(step).as_str().len() + 1;
    steps.into_iter().map(bytes_of).sum()
}

/// Checks the size of a run with these steps.
///
/// # Errors
/// A message with the numbers.
pub fn check_size<'a>(steps: impl IntoIterator<Item = &'a Step>) -> Result<(), StepLimitError> {
    match stored_bytes(steps) {
        0..=RUN_BYTES_MAX => Ok(()),
        bytes => Err(StepLimitError::TooLarge { bytes }),
    }
}

/// The first line of each log of a run: the number of its step, from 1. The code after the last
/// step has the next number.
pub fn log_heading(number: usize) -> String {
    format!("[step {number}]\n")
}

/// The number in the [`log_heading`] of a log, and the text after it.
pub fn split_log(text: &str) -> Option<(usize, &str)> {
    let (number, rest) = text.strip_prefix("[step ")?.split_once("]\n")?;
    Some((number.parse().ok()?, rest))
}
