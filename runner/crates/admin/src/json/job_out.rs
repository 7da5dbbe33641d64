//! The JSON of jobs and lists in answers.
//!
//! Unknown values are `null`, never left out. Payload and result are text if they are UTF-8, otherwise `payload_base64`
//! and `result_base64`. `lateness_ms` and `duration_ms` are decimal numbers with microseconds.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_client::{AcceptedJob, SpooledJob};
use hourhand_core::effects::StoredProgress;
use hourhand_core::job::facts::is_hidden;
use hourhand_core::job::{JobState, JobView, Priority};
use hourhand_core::outcome::{AttemptFailure, FailureReason, HistoryEvent};
use hourhand_store::{AttemptLog, EnqueueDisposition, EnqueueReply};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use crate::json::step_out::{WorkflowStepOut, split_step_log};
use crate::json::waits_out::WaitReasonOut;

/// A list, or a page of one.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct ListPageOut<T> {
    pub items: Vec<T>,
    /// Pass it to get the next page, even if this one is empty; `null` on the last page.
    pub cursor: Option<String>,
}

/// A job with its history.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Job")]
pub struct JobOut<'a> {
    /// `ID~NUMBER` if a newer job has taken the id.
    #[schemars(with = "schema::JobIdSchema")]
    id: &'a str,
    #[schemars(with = "schema::NameSchema")]
    kind: &'a str,
    #[schemars(with = "schema::NameSchema")]
    queue: &'a str,
    #[schemars(with = "schema::JobStateSchema")]
    state: &'static str,
    #[schemars(with = "schema::PrioritySchema")]
    priority: Priority,
    /// The attempt that is running or ran last; 0 before the first.
    attempt: u32,
    /// Before the first attempt, it is 5 unless the job has a limit of its own, because the handler's is unknown.
    max_attempts: u32,
    /// How many runners in a row were lost while they ran the job.
    crashes: u32,
    #[schemars(with = "schema::TimestampSchema")]
    enqueued_at: String,
    /// When the next attempt is due, or when the last one was.
    #[schemars(with = "schema::TimestampSchema")]
    due_at: String,
    /// No attempt starts after this time.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    deadline: Option<String>,
    /// The time that `expires_in` has set for the first attempt.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    expires_at: Option<String>,
    /// Everything that a scheduled, ready or blocked job waits for. Show the single job to get it: lists have `null`.
    waits_for: Option<&'a [WaitReasonOut]>,
    /// The start of the last attempt.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    started_at: Option<String>,
    /// The end of the job. An attempt that is retried doesn't set it.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    finished_at: Option<String>,
    /// When retention deletes a finished job, unless a limit in number or bytes does so sooner.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    kept_until: Option<String>,
    /// The start delay of the last attempt; `null` while an attempt runs.
    lateness_ms: Option<f64>,
    /// The duration of the last attempt; `null` while an attempt runs.
    duration_ms: Option<f64>,
    /// The CPU time of the last attempt, if its runner has measured it. Show the single job to get it: other answers have
    /// `null`.
    cpu_ms: Option<f64>,
    /// How long the last attempt waited for a core. It is `null` like `cpu_ms`.
    core_wait_ms: Option<f64>,
    /// The runner of the last attempt.
    runner: Option<&'a str>,
    /// The first 12 digits of the SHA-256 of the module that ran the job; `null` while an attempt runs.
    handler: Option<&'a str>,
    /// The last failure; `null` once the job has completed. Its message is empty if the token may not read it.
    error: Option<JobFailureOut<'a>>,
    /// The last progress that the handler has reported.
    progress: Option<JobProgressOut<'a>>,
    /// Who enqueued the job, such as `cli:USER@HOST`, `http:TOKEN`, `job:KIND/ID` or `schedule:NAME`. `wait` and
    /// `Idempotency-Key` append a mark.
    source: &'a str,
    #[serde(flatten)]
    payload: JobPayloadOut<'a>,
    #[serde(flatten)]
    result: JobResultOut<'a>,
    /// An explanation, if the handler's result was too large to keep, or a webhook's response broke off.
    result_not_kept: Option<&'a str>,
    /// How many warnings the log of a completed job has, or the steps of an open workflow.
    warnings: u64,
    /// Whether the job is dead or cancelled after a runner was lost during an attempt, which may have done its work.
    may_have_worked: bool,
    /// Metadata.
    #[serde(serialize_with = "serialize_visible_meta")]
    #[schemars(with = "BTreeMap<String, String>")]
    meta: &'a [(String, String)],
    /// The trace context of the program that enqueued the job.
    traceparent: Option<&'a str>,
    /// The steps of a workflow. Show the single job to get them: other answers have `null`.
    steps: Option<&'a [WorkflowStepOut]>,
    /// The first 10 and the last 40 events.
    history: Vec<JobHistoryEventOut<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct JobFailureOut<'a> {
    /// The failure reason, such as `timeout`.
    #[schemars(with = "String")]
    reason: FailureReason,
    message: &'a str,
    attempt: u32,
    #[schemars(with = "schema::TimestampSchema")]
    at: String,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct JobProgressOut<'a> {
    /// From 0 to 100.
    percent: u8,
    message: &'a str,
    #[schemars(with = "schema::TimestampSchema")]
    at: String,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct JobHistoryEventOut<'a> {
    #[schemars(with = "schema::TimestampSchema")]
    at: String,
    /// `enqueued`, `started`, `completed`, `retry`, `snoozed`, `released`, `dead`, `cancelling`, `cancelled`, `reclaimed`,
    /// `step`, `rescheduled`, `edited`, `requeued` or `restored`.
    event: &'a str,
    attempt: u32,
    /// The runner of the attempt.
    runner: Option<&'a str>,
    /// The module that ran the attempt.
    handler: Option<&'a str>,
    /// The reason of a failure.
    #[schemars(with = "Option<String>")]
    reason: Option<FailureReason>,
    /// Details, or who changed the job, as in `by cli:USER@HOST`.
    message: Option<&'a str>,
    /// In a `started` event: the `cpu_ms` of that attempt.
    cpu_ms: Option<f64>,
    /// In a `started` event: the `core_wait_ms` of that attempt.
    core_wait_ms: Option<f64>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "PayloadOut")]
enum JobPayloadOut<'a> {
    /// The payload as text; `null` if the token may not read payloads.
    #[serde(rename = "payload")]
    Text(Option<&'a str>),
    /// Only if the payload is not UTF-8: replaces `payload`.
    #[serde(rename = "payload_base64")]
    Bytes(String),
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ResultOut")]
enum JobResultOut<'a> {
    /// The handler's result as text. It is `null` if there is none, if it was too large to keep, or if the token may not read
    /// it.
    #[serde(rename = "result")]
    Text(Option<&'a str>),
    /// Only if the result is not UTF-8: replaces `result`.
    #[serde(rename = "result_base64")]
    Bytes(String),
}

impl<'a> JobPayloadOut<'a> {
    fn new(payload: &'a [u8]) -> Self {
        match std::str::from_utf8(payload) {
            Ok(text) => Self::Text(Some(text)),
            Err(_) => Self::Bytes(BASE64.encode(payload)),
        }
    }
}

impl<'a> JobResultOut<'a> {
    fn new(result: Option<&'a [u8]>) -> Self {
        let Some(bytes) = result else {
            return Self::Text(None);
        };
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(Some(text)),
            Err(_) => Self::Bytes(BASE64.encode(bytes)),
        }
    }
}

impl<'a> From<&'a JobView> for JobOut<'a> {
    fn from(view: &'a JobView) -> Self {
        let job = &view.job;

        Self {
            id: job.id.as_str(),
            kind: job.kind.as_str(),
            queue: job.queue.as_str(),
            state: view.state_word(),
            priority: job.priority,
            attempt: view.attempt,
            max_attempts: view.max_attempts,
            crashes: view.crashes,
            enqueued_at: rfc3339(job.enqueued_ms),
            due_at: rfc3339(view.due_ms),
            deadline: job.deadline_ms().map(rfc3339),
            expires_at: job.expires_ms().map(rfc3339),
            waits_for: None,
            started_at: view.started_us.map(rfc3339_us),
            finished_at: finished_us(view).map(rfc3339_us),
            kept_until: view.kept_until_ms.map(rfc3339),
            lateness_ms: view.lateness_us.map(micros_to_millis),
            duration_ms: duration_us(view).map(micros_to_millis),
            cpu_ms: None,
            core_wait_ms: None,
            runner: view.runner.as_deref(),
            handler: view.handler.as_deref(),
            error: view.error.as_ref().map(JobFailureOut::from),
            progress: view.progress.as_ref().map(JobProgressOut::from),
            source: &job.source,
            payload: JobPayloadOut::new(&job.payload),
            result: JobResultOut::new(view.result.as_deref()),
            result_not_kept: view.dropped_result_reason(),
            warnings: view.warnings(),
            may_have_worked: view.may_have_worked(),
            meta: &job.meta,
            traceparent: job.traceparent.as_deref(),
            steps: (!job.is_run()).then_some(&[]),
            history: view.history.iter().map(JobHistoryEventOut::from).collect(),
        }
    }
}

impl<'a> JobOut<'a> {
    /// Adds the reasons why the job has not started.
    #[must_use]
    pub fn with_wait_reasons(self, waits: &'a [WaitReasonOut]) -> Self {
        Self {
            waits_for: Some(waits),
            ..self
        }
    }

    pub fn with_steps(self, steps: &'a [WorkflowStepOut]) -> Self {
        let warnings_of_steps: usize = steps.iter().map(|step| step.warnings.len()).sum();
        Self {
            warnings: self.warnings + warnings_of_steps as u64,
            steps: Some(steps),
            ..self
        }
    }

    /// Adds the CPU usage of the attempts. `view` is the job from which this JSON was made.
    #[must_use]
    pub fn with_cpu_usage(mut self, view: &JobView) -> Self {
        self.cpu_ms = view.cpu.map(|usage| micros_to_millis(usage.cpu_us));
        self.core_wait_ms = view.cpu.map(|usage| micros_to_millis(usage.core_wait_us));

        for (out, event) in self.history.iter_mut().zip(&view.history) {
            out.cpu_ms = event.cpu.map(|usage| micros_to_millis(usage.cpu_us));
            out.core_wait_ms = event.cpu.map(|usage| micros_to_millis(usage.core_wait_us));
        }
        self
    }

    /// Without payload and result, for readers who may not see them.
    #[must_use]
    pub fn without_payload(self) -> Self {
        Self {
            payload: JobPayloadOut::Text(None),
            result: JobResultOut::Text(None),
            ..self
        }
    }

    /// Without the payload, for readers who may see only the result.
    pub fn with_result_only(self) -> Self {
        Self {
            payload: JobPayloadOut::Text(None),
            ..self
        }
    }
}

impl<'a> From<&'a AttemptFailure> for JobFailureOut<'a> {
    fn from(failure: &'a AttemptFailure) -> Self {
        Self {
            reason: failure.reason,
            message: &failure.message,
            attempt: failure.attempt,
            at: rfc3339_us(failure.at_us),
        }
    }
}

impl<'a> From<&'a StoredProgress> for JobProgressOut<'a> {
    fn from(progress: &'a StoredProgress) -> Self {
        Self {
            percent: progress.percent,
            message: &progress.message,
            at: rfc3339_us(progress.at_us),
        }
    }
}

impl<'a> From<&'a HistoryEvent> for JobHistoryEventOut<'a> {
    fn from(event: &'a HistoryEvent) -> Self {
        Self {
            at: rfc3339_us(event.at_us),
            event: &event.event,
            attempt: event.attempt,
            runner: event.runner.as_deref(),
            handler: event.handler.as_deref(),
            reason: event.reason,
            message: event.message.as_deref(),
            cpu_ms: None,
            core_wait_ms: None,
        }
    }
}

/// When the job finished, in microseconds since 1970. `None` while it waits for a retry.
pub fn finished_us(view: &JobView) -> Option<u64> {
    if view.state.is_finished() {
        view.ended_us
    } else {
        None
    }
}

/// Duration of the last attempt, in microseconds; `None` before its end.
pub fn duration_us(view: &JobView) -> Option<u64> {
    if view.state == JobState::Running {
        return None;
    }
    view.ended_us?.checked_sub(view.started_us?)
}

/// The outcome of enqueuing one job.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Enqueued")]
pub struct EnqueuedOut<'a> {
    #[schemars(with = "schema::JobIdSchema")]
    pub id: &'a str,
    /// False if a job had the id already.
    created: bool,
    /// A blocked job is `ready` here.
    #[schemars(extend("enum" = ["scheduled", "ready", "running", "completed", "cancelled", "dead", "spooled"]))]
    state: &'static str,
    #[schemars(with = "schema::TimestampSchema")]
    due_at: String,
    /// `kept` means that another job has the id, and nothing was enqueued. `spooled` means that the job waits in the spool
    /// until the store is available. `conflict` means that another job has the id, and that this is an error.
    #[schemars(extend("enum" = ["created", "kept", "replaced", "rescheduled", "conflict", "spooled"]))]
    pub result: &'static str,
}

impl<'a> From<&'a EnqueueReply> for EnqueuedOut<'a> {
    fn from(enqueued: &'a EnqueueReply) -> Self {
        Self {
            id: enqueued.id.as_str(),
            created: enqueued.disposition == EnqueueDisposition::Created,
            state: enqueued.state.as_str(),
            due_at: rfc3339(enqueued.due_ms),
            result: match enqueued.disposition {
                EnqueueDisposition::Created => "created",
                EnqueueDisposition::Kept => "kept",
                EnqueueDisposition::Replaced => "replaced",
                EnqueueDisposition::Rescheduled => "rescheduled",
                EnqueueDisposition::Conflict => "conflict",
            },
        }
    }
}

impl<'a> From<&'a AcceptedJob> for EnqueuedOut<'a> {
    fn from(accepted: &'a AcceptedJob) -> Self {
        match accepted {
            AcceptedJob::Stored(enqueued) => enqueued.into(),
            AcceptedJob::Spooled(spooled) => spooled.into(),
        }
    }
}

impl<'a> From<&'a SpooledJob> for EnqueuedOut<'a> {
    fn from(spooled: &'a SpooledJob) -> Self {
        Self {
            id: spooled.id.as_str(),
            created: true,
            state: "spooled",
            due_at: rfc3339(spooled.due_ms),
            result: "spooled",
        }
    }
}

/// The log of one attempt.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Log")]
pub struct AttemptLogOut<'a> {
    attempt: u32,
    text: &'a str,
    /// Starts at 1, and grows each time the job is retried as new or ends a step. Each life counts its attempts from 1.
    life: u32,
    /// Only for the log of a step: the step's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    step: Option<String>,
}

impl<'a> AttemptLogOut<'a> {
    /// `text` is all of the log, or a part.
    pub fn new(log: &AttemptLog, text: &'a str, steps: &[WorkflowStepOut]) -> Self {
        let step = split_step_log(steps, &log.text).and_then(|log| log.step);
        Self {
            attempt: log.attempt,
            text,
            life: log.life,
            step: step.map(|step| step.name.clone()),
        }
    }
}

/// Converts microseconds to milliseconds.
pub fn micros_to_millis(us: u64) -> f64 {
    us as f64 / 1_000.0
}

fn rfc3339_us(us: u64) -> String {
    rfc3339(us / 1_000)
}

/// Serialises metadata as an object, in its order and without the hidden keys.
fn serialize_visible_meta<S: Serializer>(
    pairs: &&[(String, String)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(None)?;
    for (key, value) in pairs.iter().filter(|(key, _)| !is_hidden(key)) {
        map.serialize_entry(key, value)?;
    }
    map.end()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hourhand_core::names::JobId;
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn the_json_of_a_job_has_every_field_in_its_order() {
        let json = serde_json::to_string_pretty(&JobOut::from(&dead_job())).expect("serialises");
        assert_eq!(json, include_str!("job_out.snap.json").trim_end());
    }

    #[test]
    fn bytes_that_are_not_text_are_base64() {
        let mut view = dead_job();
        view.job.payload = Bytes::from_static(b"\xff\x00");
        view.result = Some(Bytes::from_static(b"\xfe"));
        let json = serde_json::to_value(JobOut::from(&view)).expect("serialises");
        assert_eq!(json["payload_base64"], "/wA=");
        assert_eq!(json["result_base64"], "/g==");
        assert!(json.get("payload").is_none() && json.get("result").is_none());
        view.result = Some(Bytes::from_static(b"{}"));
        assert_eq!(
            serde_json::to_value(JobOut::from(&view)).expect("serialises")["result"],
            "{}"
        );
    }

    #[test]
    fn a_retry_has_not_finished_and_a_running_job_has_no_duration() {
        let mut view = dead_job();
        view.state = JobState::Scheduled;
        assert_eq!(finished_us(&view), None);
        assert_eq!(duration_us(&view), Some(2_066));
        view.state = JobState::Running;
        assert_eq!(duration_us(&view), None);
        view.started_us = None;
        view.state = JobState::Cancelled;
        assert_eq!(duration_us(&view), None, "cancelled before it ever started");
    }

    #[test]
    fn a_kept_job_is_serialised_as_not_created() {
        let enqueued = EnqueueReply {
            id: JobId::new("1-abcde").expect("an id"),
            disposition: EnqueueDisposition::Kept,
            state: JobState::Completed,
            due_ms: 0,
        };
        assert_eq!(
            serde_json::to_string(&EnqueuedOut::from(&enqueued)).expect("serialises"),
            r#"{"id":"1-abcde","created":false,"state":"completed","due_at":"1970-01-01T00:00:00.000Z","result":"kept"}"#
        );
    }
}
