//! The outputs of a run, and how those of two runs differ.

use hourhand_core::call_stack;
use hourhand_core::effects::{HandlerEffects, StateChange};
use hourhand_core::job::{DueTime, Priority};
use hourhand_core::outcome::{CUT_MARK, SandboxOutcome};
use serde::{Deserialize, Serialize};

use super::RecordedBytes;
use crate::capabilities::http::log::RecordedRequest;
use crate::capabilities::sql::log::RecordedStatement;

/// The outputs of a run: its outcome, requests, statements, enqueued jobs and state changes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RecordedOutputs {
    /// `completed`, `failed`, `permanent`, `snoozed`, `released` or `cancelled`.
    pub end: String,
    /// Why it failed.
    pub reason: Option<String>,
    /// The message that explains the outcome.
    pub message: Option<String>,
    /// The delay that it asked for, in milliseconds.
    pub after_ms: Option<u64>,
    /// The step that it has made or failed in, with its settings, or the end of a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// What it returned.
    pub result: RecordedBytes,
    /// Its HTTP requests.
    pub requests: Vec<RecordedRequest>,
    /// Its SQL statements.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statements: Vec<RecordedStatement>,
    /// The jobs that it enqueued.
    pub jobs: Vec<RecordedChildJob>,
    /// The entries of state that it changed, and how.
    pub state: Vec<(String, RecordedStateChange)>,
}

/// A job that was enqueued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedChildJob {
    kind: String,
    queue: String,
    pub(super) id: String,
    pub(super) payload: RecordedBytes,
    /// The due time and other non-default options, as name-value pairs.
    pub(super) how: Vec<(String, String)>,
}

/// A change of an entry of state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecordedStateChange {
    /// The entry was set to this value.
    Set(RecordedBytes),
    /// It was deleted.
    Deleted,
    /// The entry was incremented by this amount.
    Added(i64),
}

impl RecordedOutputs {
    pub(super) fn new(
        end: &SandboxOutcome,
        effects: Option<&HandlerEffects>,
        requests: Vec<RecordedRequest>,
        statements: Vec<RecordedStatement>,
    ) -> Self {
        let mut outputs = Self {
            requests,
            statements,
            ..Self::default()
        };

        let (outcome, reason, message) = match end {
            SandboxOutcome::Completed(result) => {
                outputs.result = RecordedBytes::from_bytes(result);
                ("completed", None, None)
            }
            SandboxOutcome::Failed {
                reason,
                message,
                after_ms,
            } => {
                outputs.after_ms = *after_ms;
                ("failed", Some(*reason), Some(message))
            }
            SandboxOutcome::Permanent { reason, message } => {
                ("permanent", Some(*reason), Some(message))
            }
            SandboxOutcome::Snoozed(ms) => {
                outputs.after_ms = Some(*ms);
                ("snoozed", None, None)
            }
            SandboxOutcome::Released(message) | SandboxOutcome::NoRoom(message) => {
                ("released", None, Some(message))
            }
            SandboxOutcome::Cancelled => ("cancelled", None, None),
        };
        outputs.end = outcome.to_owned();
        outputs.reason = reason.map(|reason| reason.to_string());
        outputs.message = message.cloned();

        let Some(effects) = effects else {
            return outputs;
        };
        outputs.jobs = effects
            .children
            .iter()
            .map(RecordedChildJob::from_job)
            .collect();
        let changes = effects.state.iter().flat_map(|state| &state.changes);
        outputs.state = changes
            .map(|(key, change)| (key.clone(), RecordedStateChange::from_change(change)))
            .collect();
        outputs
    }

    /// The approximate memory use, in bytes.
    pub(super) fn size(&self) -> usize {
        let jobs = self.jobs.iter().map(|job| job.payload.size());
        let state = self.state.iter().map(|(_, changed)| match changed {
            RecordedStateChange::Set(value) => value.size(),
            RecordedStateChange::Deleted | RecordedStateChange::Added(_) => 0,
        });
        self.result.size() + jobs.sum::<usize>() + state.sum::<usize>()
    }

    /// The outcome in one line.
    pub fn summary(&self) -> String {
        let mut line = self.end.clone();
        let message = self.message.as_deref().map(call_stack::strip);
        for part in self.reason.as_deref().into_iter().chain(message) {
            line = format!("{line}: {part}");
        }
        line
    }

    /// The message, but of a timeout only its limit. A replay has its responses at once, so it spends its time differently.
    fn comparable_message(&self) -> Option<&str> {
        let message = call_stack::strip(self.message.as_deref()?);
        if self.reason.as_deref() == Some("timeout") {
            return message.split(" ms").next();
        }
        Some(message)
    }

    /// Its statements, without those that a driver has only had described.
    pub fn executed_statements(&self) -> Vec<&RecordedStatement> {
        self.statements
            .iter()
            .filter(|statement| !statement.is_description())
            .collect()
    }

    /// Whether the run completed or snoozed.
    pub fn is_success(&self) -> bool {
        ["completed", "snoozed"].contains(&&*self.end)
    }

    /// Describes the first difference between two runs: this run's value, then that of `other`. `None` if both did the same.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let difference = self.exact_difference(other)?;

        // A denial names the manifest, and a candidate's own one has another name.
        let normalised = |outputs| {
            serde_json::to_string(outputs)
                .unwrap_or_default()
                .replace(".next.toml", ".toml")
        };
        (normalised(self) != normalised(other)).then_some(difference)
    }

    fn exact_difference(&self, other: &Self) -> Option<String> {
        if self.step != other.step {
            return Some(self.contrast(other, "step", |outputs| match &outputs.step {
                Some(step) => step.clone(),
                None => format!("none ({})", outputs.summary()),
            }));
        }
        if let Some(difference) = self.call_difference(other) {
            return Some(difference);
        }

        let has_same_outcome = self.end == other.end
            && self.reason == other.reason
            && self.after_ms == other.after_ms
            && is_same_message(self.comparable_message(), other.comparable_message());
        if !has_same_outcome {
            return Some(self.contrast(other, "outcome", Self::summary));
        }
        if self.result != other.result {
            return Some(self.contrast(other, "result", |outputs| outputs.result.preview()));
        }

        if let Some(index) = first_mismatch(&self.jobs, &other.jobs) {
            let label = format!("job {} that it enqueued", index + 1);
            let describe_job = |outputs: &Self| match outputs.jobs.get(index) {
                Some(job) => job.summary(),
                None => "none".to_owned(),
            };
            return Some(self.contrast(other, &label, describe_job));
        }

        let index = first_mismatch(&self.state, &other.state)?;
        let describe_change = |outputs: &Self| match outputs.state.get(index) {
            Some((key, change)) => format!("{key} {}", change.summary()),
            None => "none".to_owned(),
        };
        Some(self.contrast(other, "state", describe_change))
    }

    /// Describes the first HTTP request that differs, or else the first such SQL statement.
    fn call_difference(&self, other: &Self) -> Option<String> {
        let request = first_difference(
            "request",
            &self.requests,
            &other.requests,
            RecordedRequest::summary,
            RecordedRequest::difference,
        );
        if request.is_some() {
            return request;
        }

        first_difference(
            "statement",
            &self.executed_statements(),
            &other.executed_statements(),
            |statement| statement.summary(),
            |old, new| old.difference(new),
        )
    }

    /// Describes one output of both runs in a line.
    fn contrast(&self, other: &Self, label: &str, describe: impl Fn(&Self) -> String) -> String {
        let old = describe(self);
        let new = describe(other);
        format!("{label}: {old}, then {new}")
    }
}

/// The first index at which two lists differ, or at which only one has an element.
pub(crate) fn first_mismatch<T: PartialEq>(old: &[T], new: &[T]) -> Option<usize> {
    (0..old.len().max(new.len())).find(|&index| old.get(index) != new.get(index))
}

/// Describes the first of two runs' calls that differs.
fn first_difference<T>(
    label: &str,
    old: &[T],
    new: &[T],
    summary: fn(&T) -> String,
    difference: fn(&T, &T) -> Option<String>,
) -> Option<String> {
    (0..old.len().max(new.len())).find_map(|index| {
        let summary = |call: Option<&T>| call.map_or("none".to_owned(), summary);
        let text = match (old.get(index), new.get(index)) {
            (Some(old), Some(new)) => difference(old, new)?,
            (old, new) => format!("{}, then {}", summary(old), summary(new)),
        };
        Some(format!("{label} {}: {text}", index + 1))
    })
}

/// Marks move the place where a long message is cut. So a cut message is compared up to shortly before its cut.
fn is_same_message(one: Option<&str>, other: Option<&str>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => {
            one == other || is_truncation_of(one, other) || is_truncation_of(other, one)
        }
        _ => one == other,
    }
}

/// Whether `truncated` ends with a cut, and agrees with `message` up to shortly before it.
fn is_truncation_of(truncated: &str, message: &str) -> bool {
    const UNSURE_BYTES: usize = 32;

    let Some(kept) = truncated.strip_suffix(CUT_MARK) else {
        return false;
    };
    let Some(sure_bytes) = kept.len().checked_sub(UNSURE_BYTES) else {
        return false;
    };
    message
        .as_bytes()
        .starts_with(&kept.as_bytes()[..sure_bytes])
}

impl RecordedChildJob {
    fn from_job(job: &hourhand_core::job::NewJob) -> Self {
        let mut options = Vec::new();
        let mut add = |name: &str, value: String| options.push((name.to_owned(), value));
        match job.due {
            DueTime::In(0) => {}
            DueTime::In(ms) => add("delay_ms", ms.to_string()),
            DueTime::At(ms) => add("due_ms", ms.to_string()),
        }
        if job.priority != Priority::Normal {
            add("priority", job.priority.as_str().to_owned());
        }
        if let Some(attempts) = job.max_attempts {
            add("max_attempts", attempts.to_string());
        }
        if let Some(ms) = job.timeout_ms {
            add("timeout_ms", ms.to_string());
        }
        for (name, value) in &job.meta {
            add(&format!("meta {name}"), value.clone());
        }

        Self {
            kind: job.kind.to_string(),
            queue: job.queue.to_string(),
            id: job.id.as_ref().map(ToString::to_string).unwrap_or_default(),
            payload: RecordedBytes::from_bytes(&job.payload),
            how: options,
        }
    }

    fn summary(&self) -> String {
        let mut line = format!("{} {}", self.kind, self.payload.preview());
        for (name, value) in &self.how {
            line = format!("{line}, {name} {value}");
        }
        line
    }
}

impl RecordedStateChange {
    fn from_change(change: &StateChange) -> Self {
        match change {
            StateChange::Set(value) => Self::Set(RecordedBytes::from_bytes(value)),
            StateChange::Delete => Self::Deleted,
            StateChange::Add(by) => Self::Added(*by),
        }
    }

    fn summary(&self) -> String {
        match self {
            Self::Set(value) => format!("= {}", value.preview()),
            Self::Deleted => "deleted".to_owned(),
            Self::Added(by) => format!("{by:+}"),
        }
    }
}
