//! What the store has of a run. Until its completion, that is state in one reserved bucket:
//!
//! | key | value |
//! |---|---|
//! | `RUN/0`, `RUN/1`, ... | the pages of one text: a line with the [`WorkflowStateEntryHeader`], then the list of steps |
//! | `INBOX@@inbox` | a line with a [`WorkflowStateEntryHeader`], then the [`EventInbox`](super::inbox::EventInbox) |
//! | `INBOX@NAME`, `INBOX@NAME@@ID` | a line with a [`WorkflowStateEntryHeader`], then the payload of an event that no step has yet |
//! | `RUN@NAME@CALL` | the same for an event of a call |
//! | `EVENT@@decision` | a line with the [`WorkflowStateEntryHeader`] of an event's job, then its result, until that job has completed |
//!
//! The completion deletes the pages, and leaves a summary in the job's history.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::event::WorkflowEventRef;
use super::{RUN_BYTES_MAX, RawJson, Step};
use crate::effects::STATE_VALUE_BYTES_MAX;
use crate::hex;
use crate::job::{Job, JobView};
use crate::names::{JobId, Name};

/// The name of the bucket.
pub const BUCKET: &str = "hourhand.steps";
/// The last page has room for the header, and for the times and the error or event of the last step.
const PAGES_MAX: usize = RUN_BYTES_MAX / STATE_VALUE_BYTES_MAX + 1;
/// The room for steps in all pages, in bytes.
pub const STEPS_ROOM_BYTES: usize = PAGES_MAX * STATE_VALUE_BYTES_MAX - HEADER_BYTES_MAX;
const HEADER_BYTES_MAX: usize = 1 << 10;
const FORMAT: u32 = 2;
/// Format 1 differs only in that its steps don't have some optional fields.
const FORMATS_READ: [u32; 2] = [1, FORMAT];
/// Longest error of a step in the summary, in bytes.
const SUMMARY_ERROR_BYTES_MAX: usize = 100;
/// How many bytes of the job's hash form a [`WorkflowRunKey`].
const RUN_KEY_BYTES: usize = 16;

/// The name of the reserved bucket that holds all runs.
pub fn bucket() -> Name {
    Name::new(BUCKET).expect("a valid name")
}

/// Identifies a run. It survives an edit, a retry and a copy. A `replace` begins a new run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WorkflowRunKey(pub String);

impl WorkflowRunKey {
    /// The key of a job's run.
    pub fn of(job: &Job) -> Self {
        let identity = format!("{} {} {} {}", job.queue, job.kind, job.enqueued_ms, job.id);
        Self(hex::encode(&Sha256::digest(identity)[..RUN_KEY_BYTES]))
    }

    /// The key of the job's events. It is that of its run, unless the job has the events of an
    /// earlier job.
    pub fn for_inbox(job: &Job) -> Self {
        match job.facts().inbox_key() {
            Some(key) => Self(key.to_owned()),
            None => Self::of(job),
        }
    }

    /// The keys of all pages that the run can have.
    pub fn pages(&self) -> Vec<String> {
        (0..PAGES_MAX)
            .map(|page| format!("{}/{page}", self.0))
            .collect()
    }

    /// The key of the list of events.
    pub fn event_list_key(&self) -> String {
        format!("{}@@inbox", self.0)
    }

    /// The key of an event's payload.
    pub fn event(&self, WorkflowEventRef { name, id }: &WorkflowEventRef) -> String {
        match id {
            Some(id) => format!("{}@{name}@@{id}", self.0),
            None => format!("{}@{name}", self.0),
        }
    }

    /// The key of a child's result, or of the end of all children.
    pub fn call_event_key(&self, name: &str) -> String {
        format!("{}@{name}", self.0)
    }

    /// For the job of an event: the key of its result.
    pub fn delivery_result_key(&self) -> String {
        format!("{}@@decision", self.0)
    }
}

/// The first line of a run's state entry. It identifies the job to which the entry belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowStateEntryHeader {
    format: u32,
    pub queue: Name,
    pub kind: Name,
    pub id: JobId,
    /// The job's record at its last step; 0 before the first. A copy or a loss of data gives the
    /// job another one.
    pub record: u64,
    /// The job's last completion before this run, in microseconds since 1970. Keys of steps and
    /// receipts have it.
    pub life_us: u64,
    /// Of an event: when its job was enqueued, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_ms: Option<u64>,
}

impl WorkflowStateEntryHeader {
    /// The header of a run without steps.
    pub fn of(job: &Job) -> Self {
        Self {
            format: FORMAT,
            queue: job.queue.clone(),
            kind: job.kind.clone(),
            id: job.id.clone(),
            record: 0,
            life_us: job.life_us(),
            sent_ms: None,
        }
    }

    /// Encodes an entry: this header as a line of JSON, then `body`.
    pub fn with(&self, body: &[u8]) -> Bytes {
        [RawJson::of(self).as_str().as_bytes(), b"\n", body]
            .concat()
            .into()
    }

    /// The header's line, then a value as JSON.
    pub fn encode_json(&self, value: &impl Serialize) -> Bytes {
        self.with(RawJson::of(value).as_str().as_bytes())
    }

    /// The entry of an event.
    pub fn encode_event(&self, sent_ms: u64, payload: &[u8]) -> Bytes {
        let header = Self {
            sent_ms: Some(sent_ms),
            ..self.clone()
        };
        header.with(payload)
    }

    /// Splits what [`Self::with`] has joined. `None` if it is damaged, or of a newer version.
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let newline = bytes.iter().position(|byte| *byte == b'\n')?;
        let header: Self = serde_json::from_slice(&bytes[..newline]).ok()?;
        let body = &bytes[newline + 1..];

        let is_supported = FORMATS_READ.contains(&header.format);
        is_supported.then_some((header, body))
    }
}

/// What a completed run keeps of its steps: all but their data, as JSON.
pub fn summarize_steps(steps: &[Step]) -> String {
    let without_data = |step: &Step| Step {
        value: None,
        value_digest: step
            .event()
            .filter(|event| event.id.is_none())
            .map(|_| step.digest_of_value()),
        error: step
            .error
            .clone()
            .map(|error| crate::outcome::capped(error, SUMMARY_ERROR_BYTES_MAX)),
        children: Vec::new(),
        markers: Vec::new(),
        ..step.clone()
    };
    let summary = RawJson::of(&steps.iter().map(without_data).collect::<Vec<_>>());
    summary.as_str().to_owned()
}

impl Job {
    /// Whether it has ever stored a step. Then it keeps its id even after it has expired, or a
    /// repeated enqueue would write again.
    pub fn is_run(&self) -> bool {
        self.facts().first_step_us().is_some()
    }

    /// Whether it has stored a step since it last completed and was requeued. Only a version with
    /// steps may run it.
    pub fn has_stepped(&self) -> bool {
        let stepped_us = self.facts().first_step_us();
        stepped_us.is_some_and(|us| us > self.completed_us())
    }
}

impl JobView {
    /// The steps of its last completion, without values and children.
    pub fn completed_steps(&self) -> Vec<Step> {
        let summary = self.steps_summary.as_deref().unwrap_or_default();
        serde_json::from_str(summary).unwrap_or_default()
    }
}
