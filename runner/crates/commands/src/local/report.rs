//! The outcome of a trial as text and as JSON.

use hourhand_admin::json::job_out::micros_to_millis;
use hourhand_core::call_stack;
use hourhand_core::effects::JobProgress;
use hourhand_core::job::{DueTime, NewJob, OnConflict};
use hourhand_core::outcome::{Outcome, RESULT_KEPT_BYTES};
use hourhand_core::steps::{Step, TIMED_OUT};
use hourhand_util::units::rfc3339;
use serde_json::{Map, Value, json};

use super::trial::{LabelledWorkflowStep, LocalTrialResult};
use super::{content, format_exact_duration, state, truncate_line};
use crate::print::output::{StdoutPrinter, escape_line};
use crate::print::show::{describe_cpu_usage, stack_fields};

/// Maximum number of characters of a payload, a statement, a result or a value on a line.
const CHARS_SHOWN_MAX: usize = 400;

/// The outcome of the job in a few words: `retry in 15s: error: no bank`.
pub fn describe_outcome(outcome: &Outcome) -> String {
    let word = outcome.as_str();
    match outcome {
        Outcome::Completed { .. } | Outcome::Cancelled | Outcome::NotStarted { .. } => {
            word.to_owned()
        }
        Outcome::Retry {
            reason,
            message,
            delay_ms,
        } => {
            format!(
                "{word} in {}: {reason}: {}",
                format_exact_duration(*delay_ms),
                escape_line(call_stack::strip(message))
            )
        }
        Outcome::Dead { reason, message } => format!(
            "{word}: {reason}: {}",
            escape_line(call_stack::strip(message))
        ),
        Outcome::EventCompleted { .. } => "completed".to_owned(),
        Outcome::Snoozed { delay_ms } | Outcome::Step { delay_ms } => {
            format!("snoozed for {}", format_exact_duration(*delay_ms))
        }
        Outcome::Released {
            message: Some(message),
        } => format!("{word}: {}", escape_line(message)),
        Outcome::Released { message: None } => word.to_owned(),
    }
}

/// The call stack of a failure, one call on each line.
pub fn outcome_stack_fields(outcome: &Outcome) -> Vec<(&'static str, String)> {
    stack_fields(reason_and_delay(outcome).message.unwrap_or_default())
}

/// The details that an outcome may have.
#[derive(Default)]
pub struct OutcomeReasonAndDelay<'a> {
    pub reason: Option<&'static str>,
    pub message: Option<&'a str>,
    pub delay_ms: Option<u64>,
}

/// Reason, message and delay of an outcome.
pub fn reason_and_delay(outcome: &Outcome) -> OutcomeReasonAndDelay<'_> {
    let none = OutcomeReasonAndDelay::default();
    match outcome {
        Outcome::Retry {
            reason,
            message,
            delay_ms,
        } => OutcomeReasonAndDelay {
            reason: Some(reason.as_str()),
            message: Some(message),
            delay_ms: Some(*delay_ms),
        },
        Outcome::Dead { reason, message } => OutcomeReasonAndDelay {
            reason: Some(reason.as_str()),
            message: Some(message),
            ..none
        },
        Outcome::Snoozed { delay_ms } | Outcome::Step { delay_ms } => OutcomeReasonAndDelay {
            delay_ms: Some(*delay_ms),
            ..none
        },
        Outcome::Released { message } => OutcomeReasonAndDelay {
            message: message.as_deref(),
            ..none
        },
        Outcome::Completed { .. }
        | Outcome::Cancelled
        | Outcome::NotStarted { .. }
        | Outcome::EventCompleted { .. } => none,
    }
}

/// The duration of a trial: `0.371 ms`.
pub fn format_time(trial: &LocalTrialResult) -> String {
    let ms = micros_to_millis(trial.duration.as_micros() as u64);
    format!("{ms:.3} ms")
}

/// The peak memory of a trial: `1.1 MiB`.
pub fn format_memory(trial: &LocalTrialResult) -> String {
    let mebibytes = trial.memory_bytes_peak as f64 / f64::from(1 << 20);
    format!("{mebibytes:.1} MiB")
}

/// Writes the trial as text.
pub fn print_trial(out: &mut StdoutPrinter, trial: &LocalTrialResult) {
    let handler = &trial.handler;
    let mut lines = vec![("outcome", describe_outcome(&trial.outcome))];
    lines.extend(outcome_stack_fields(&trial.outcome));
    lines.extend([
        ("time", format_time(trial)),
        ("cpu", describe_cpu_usage(trial.cpu)),
        ("memory", format_memory(trial)),
        (
            "attempt",
            format!(
                "{} of {}, timeout {}",
                trial.attempt,
                trial.max_attempts,
                format_exact_duration(handler.limits.timeout_ms)
            ),
        ),
        ("handler", format!("{} {}", handler.kind, handler.hash)),
    ]);

    if let Some(progress) = trial.progress.last() {
        lines.push(("progress", describe_progress(progress)));
    }
    for LabelledWorkflowStep { label, step } in &trial.steps {
        let result = match (&step.error, &step.value) {
            (Some(error), _) if error != TIMED_OUT => format!(": {error}"),
            (_, Some(value)) => format!(" = {}", value.as_str()),
            _ => String::new(),
        };
        lines.push((
            "step",
            truncate_line(&format!("{label}{result}"), CHARS_SHOWN_MAX),
        ));
    }

    for request in &trial.requests {
        lines.push(("request", escape_line(request)));
    }
    for statement in &trial.statements {
        lines.push(("statement", truncate_line(statement, CHARS_SHOWN_MAX)));
    }
    for child in &trial.children {
        lines.push(("enqueued", describe_child(child)));
    }
    for change in state_change_lines(trial) {
        lines.push(("state", change));
    }
    if let Some(result) = &trial.result {
        lines.push(("result", describe_result(trial, result)));
    }

    out.fields(9, lines);
    if !trial.log.is_empty() {
        out.line("log");
        for line in trial.log.lines() {
            out.line(&format!("  {}", escape_line(line)));
        }
    }
}

fn describe_progress(progress: &JobProgress) -> String {
    format!("{} % {}", progress.percent, escape_line(&progress.message))
}

fn describe_result(trial: &LocalTrialResult, result: &[u8]) -> String {
    let text = match std::str::from_utf8(result) {
        Ok(text) => truncate_line(text, CHARS_SHOWN_MAX),
        Err(_) => format!(
            "({} bytes that are not text: --json prints them)",
            result.len()
        ),
    };
    if result.len() > RESULT_KEPT_BYTES && !trial.handler.keep_results {
        return format!(
            "{text} (over {RESULT_KEPT_BYTES} bytes: a runner keeps it only with keep_results)"
        );
    }
    text
}

fn describe_child(child: &NewJob) -> String {
    let id = child
        .id
        .as_ref()
        .map(|id| format!(" {id}"))
        .unwrap_or_default();
    let queue = if child.queue == child.kind {
        String::new()
    } else {
        format!(" in {}", child.queue)
    };
    let due = match child.due {
        DueTime::NOW => "now".to_owned(),
        DueTime::In(ms) => format!("in {}", format_exact_duration(ms)),
        DueTime::At(ms) => format!("at {}", rfc3339(ms)),
    };
    let payload = truncate_line(&String::from_utf8_lossy(&child.payload), CHARS_SHOWN_MAX);
    format!(
        "{}{}{queue}, due {due}: {payload}",
        child.kind,
        escape_line(&id)
    )
}

/// A line for each entry that has changed.
fn state_change_lines(trial: &LocalTrialResult) -> Vec<String> {
    let before = state::entries_to_json(&trial.state_before);
    let after = state::entries_to_json(&trial.state_after);
    let shown = |value: &Value| truncate_line(&value.to_string(), CHARS_SHOWN_MAX);

    let mut lines = Vec::new();
    for (key, value) in &after {
        match before.get(key) {
            Some(old) if old == value => {}
            Some(old) => lines.push(format!(
                "{} = {} (was {})",
                escape_line(key),
                shown(value),
                shown(old)
            )),
            None => lines.push(format!("{} = {} (new)", escape_line(key), shown(value))),
        }
    }
    for (key, old) in before.iter().filter(|(key, _)| !after.contains_key(*key)) {
        lines.push(format!("{} deleted (was {})", escape_line(key), shown(old)));
    }
    lines
}

/// The trial as JSON.
pub fn trial_to_json(trial: &LocalTrialResult) -> Value {
    let OutcomeReasonAndDelay {
        reason,
        message,
        delay_ms,
    } = reason_and_delay(&trial.outcome);
    let attempt = trial.attempt;
    let max_attempts = trial.max_attempts;
    let error = match &trial.outcome {
        Outcome::Retry { .. } | Outcome::Dead { .. } | Outcome::Released { .. } => {
            json!({"reason": reason, "message": message})
        }
        Outcome::Snoozed { .. }
        | Outcome::Completed { .. }
        | Outcome::Cancelled
        | Outcome::NotStarted { .. }
        | Outcome::Step { .. }
        | Outcome::EventCompleted { .. } => Value::Null,
    };

    let mut object = Map::new();
    let mut put = |key: &str, value: Value| object.insert(key.to_owned(), value);
    put("kind", trial.handler.kind.as_str().into());
    put("handler", trial.handler.hash.as_str().into());
    put("outcome", trial.outcome.as_str().into());
    put("error", error);
    put("delay_ms", delay_ms.into());
    put("attempt", attempt.into());
    put("max_attempts", max_attempts.into());
    put(
        "duration_ms",
        micros_to_millis(trial.duration.as_micros() as u64).into(),
    );
    put("cpu_ms", micros_to_millis(trial.cpu.cpu_us).into());
    put(
        "core_wait_ms",
        micros_to_millis(trial.cpu.core_wait_us).into(),
    );
    put("memory_bytes_peak", trial.memory_bytes_peak.into());
    put("log", trial.log.as_str().into());

    let progress = |p: &JobProgress| json!({"percent": p.percent, "message": p.message});
    put("progress", trial.progress.iter().map(progress).collect());
    let steps = trial
        .steps
        .iter()
        .map(|LabelledWorkflowStep { step, .. }| step_to_json(trial, step));
    put("steps", steps.collect());
    put("requests", trial.requests.clone().into());
    put("statements", trial.statements.clone().into());
    put(
        "enqueued",
        trial.children.iter().map(child_to_json).collect(),
    );
    put("state", state::entries_to_json(&trial.state_after).into());
    content::insert_bytes(&mut object, "result", trial.result.as_deref());
    Value::Object(object)
}

fn step_to_json(trial: &LocalTrialResult, step: &Step) -> Value {
    json!({
        "kind": step.kind,
        "name": trial.scrubber.redacted(&step.name),
        "value": serde_json::to_value(&step.value).ok(),
        "error": step.error,
        "wait_ms": step.wait_ms,
    })
}

/// A job that would have been enqueued, with the keys of NDJSON.
pub fn child_to_json(child: &NewJob) -> Value {
    let mut object = Map::new();
    let mut put = |key: &str, value: Value| object.insert(key.to_owned(), value);
    put("kind", child.kind.as_str().into());
    put("queue", child.queue.as_str().into());
    put("id", child.id.as_ref().map(|id| id.as_str()).into());
    put("priority", child.priority.as_str().into());

    let (delay_ms, at) = match child.due {
        DueTime::In(ms) => (Some(ms), None),
        DueTime::At(ms) => (None, Some(rfc3339(ms))),
    };
    put("delay_ms", delay_ms.into());
    put("at", at.into());
    put("max_attempts", child.max_attempts.into());
    put("timeout_ms", child.timeout_ms.into());
    let has_rule = child.on_conflict != OnConflict::Unset;
    put(
        "on_conflict",
        has_rule.then(|| child.on_conflict.as_str()).into(),
    );

    let meta: Map<String, Value> = child
        .meta
        .iter()
        .map(|(k, v)| (k.clone(), v.as_str().into()))
        .collect();
    put("meta", meta.into());
    content::insert_bytes(&mut object, "payload", Some(&child.payload));
    Value::Object(object)
}
