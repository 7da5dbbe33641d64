//! What the store has of a run. Until its completion, that is state in one reserved bucket:
//!
//! | key | value |
//! |---|---|
//! | `RUN/0`, `RUN/1`, ... | the pages of one text: a line with the [`Head`], then the list of steps |
//! | `RUN@NAME` | a line with a [`Head`], then the payload of an event that no step has yet |
//!
//! The completion deletes the pages, and leaves a summary in the job's history.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Json, RUN_BYTES_MAX, Step};
use crate::effects::STATE_VALUE_BYTES_MAX;
use crate::hex;
use crate::job::{Job, JobView};
use crate::names::{JobId, Name};

/// The name of the bucket.
pub const BUCKET: &str = "hourhand.steps";
/// The last page has room for the head, and for the times and the error of the last step.
const PAGES: usize = RUN_BYTES_MAX / STATE_VALUE_BYTES_MAX + 1;
const FORMAT: u32 = 1;
/// Encloses the summary at the start of a completion's note. JSON never has this character.
const SUMMARY_MARK: char = '\u{1e}';

/// The bucket.
pub fn bucket() -> Name {
    Name::new(BUCKET).expect("a valid name")
}

/// Identifies a run. It survives an edit, a retry and a copy. A `replace` begins a new run.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RunKey(pub String);

impl RunKey {
    pub fn of(job: &Job) -> Self {
        let parts = format!("{} {} {} {}", job.queue, job.kind, job.enqueued_ms, job.id);
        Self(hex::encode(&Sha256::digest(parts)[..16]))
    }

    /// The keys of all pages that the run can have.
    pub fn pages(&self) -> Vec<String> {
        (0..PAGES)
            .map(|page| format!("{}/{page}", self.0))
            .collect()
    }

    /// The key of an event.
    pub fn event(&self, name: &str) -> String {
        format!("{}@{name}", self.0)
    }
}

/// The job to which an entry belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    format: u32,
    pub queue: Name,
    pub kind: Name,
    pub id: JobId,
    /// The job's record at its last step; 0 before the first. A copy or a loss of data gives the job another one.
    pub record: u64,
    /// The job's last completion before this run, in microseconds since 1970. Keys of steps and receipts have it.
    pub life_us: u64,
    /// Of an event: when its job was enqueued, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_ms: Option<u64>,
}

impl Head {
    /// The head of a run without steps.
    pub fn of(job: &Job) -> Self {
        let (queue, kind, id) = (job.queue.clone(), job.kind.clone(), job.id.clone());
        Self {
            format: FORMAT,
            queue,
            kind,
            id,
            record: 0,
            life_us: job.life_us(&[], 0),
            sent_ms: None,
        }
    }

    /// The head's line, then `body`.
    pub fn with(&self, body: &[u8]) -> Bytes {
        [Json::of(self).as_str().as_bytes(), b"\n", body]
            .concat()
            .into()
    }

    /// Splits what [`Self::with`] has joined. `None` if it is damaged, or of a newer version.
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let head = serde_json::from_slice::<Self>(&bytes[..end])
            .ok()
            .filter(|head| head.format == FORMAT)?;
        Some((head, &bytes[end + 1..]))
    }
}

/// The note of a run's completion: its steps without their data, then the runner's own note.
pub fn note_with_summary(steps: &[Step], note: Option<&str>) -> String {
    let brief = |step: &Step| Step {
        value: None,
        error: step
            .error
            .clone()
            .map(|error| crate::outcome::capped(error, 100)),
        children: Vec::new(),
        ..step.clone()
    };
    let summary = Json::of(&steps.iter().map(brief).collect::<Vec<_>>());
    format!(
        "{SUMMARY_MARK}{}{SUMMARY_MARK}{}",
        summary.as_str(),
        note.unwrap_or_default()
    )
}

/// The summary in a completion's note, and the rest of the note.
pub fn split_summary(note: &str) -> (Option<&str>, &str) {
    let parts = note
        .strip_prefix(SUMMARY_MARK)
        .and_then(|rest| rest.split_once(SUMMARY_MARK));
    parts.map_or((None, note), |(summary, rest)| (Some(summary), rest))
}

impl Job {
    /// Whether it has ever stored a step. Then it keeps its id even after it has expired, or a repeated enqueue would write again.
    pub fn is_run(&self) -> bool {
        self.facts().stepped_us().is_some()
    }

    /// Whether it has stored a step since it last completed and was requeued. Only a version with steps may run it.
    pub fn has_stepped(&self) -> bool {
        let stepped_us = self.facts().stepped_us();
        stepped_us.is_some_and(|us| us > self.completed_us(&[], 0))
    }
}

impl JobView {
    /// The steps of its last completion, without values and children.
    pub fn completed_steps(&self) -> Vec<Step> {
        self.job.facts().completed_steps().unwrap_or_default()
    }
}
