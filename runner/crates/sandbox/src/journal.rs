//! The journal of a run: its recorded inputs and outputs.
//!
//! A journal has every input that can differ between two runs of one module: the job, clock readings, random numbers,
//! HTTP responses, rows, and the state that was read. A [`JournalRecorder`] records these and replays them to a later run. A replay has
//! no side effects: its requests and statements are answered from the journal, and its jobs and state are never committed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hourhand_core::aliases::KindAliases;
use hourhand_core::effects::JOURNAL_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::{AttemptId, GuestJob, WorkflowRunHistory};
use crate::capabilities::http::log::RecordedResponse;
use crate::capabilities::http::waits::RecordedHttpWait;
use crate::capabilities::sql::log::RecordedSqlResult;
use crate::capabilities::state::RecordedStateEntry;

mod clocks;
mod outputs;
mod placeholders;
mod recorded_bytes;
mod recorder;
mod scrub;
mod scrub_sql;
mod seeded_rng;
mod steps;

pub(super) use clocks::{RecordedMonotonicClock, RecordedWallClock};
pub use outputs::RecordedOutputs;
pub(crate) use outputs::first_mismatch;
pub(crate) use recorded_bytes::RecordedBytes;
pub use recorder::{JournalRecorder, RecordingScope};
pub(super) use seeded_rng::SeededRng;
pub(crate) use steps::RecordedStep;

/// The format of stored journals.
const FORMAT_VERSION: u32 = 1;
/// The hex digits of a module's hash that name its version.
const VERSION_DIGITS: usize = 12;

/// Why a journal cannot be recorded or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JournalError {
    #[error("the attempt was given {bytes} bytes, over the limit of {JOURNAL_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("the recording cannot be read by this version: {0}")]
    Unreadable(String),
    #[error("expected a recording of format {FORMAT_VERSION}, got {0}")]
    UnknownFormat(u32),
}

hourhand_core::error_into_string!(JournalError);

/// The recorded inputs and outputs of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Journal {
    format: u32,
    /// The hash of the module: 64 hex digits.
    pub module: String,
    /// The job.
    pub job: RecordedJob,
    /// The inputs that the run received while it ran.
    #[serde(rename = "given")]
    pub inputs: RecordedInputs,
    /// The outputs of the run.
    #[serde(rename = "did")]
    pub outputs: RecordedOutputs,
    /// How long it took, in microseconds.
    pub duration_us: u64,
    /// The most memory that it used, in bytes.
    pub memory_bytes: u64,
    /// Descriptions of the data that was omitted from the journal.
    pub left_out: Vec<String>,
    /// A hash of each of the handler's environment variables, by name. Version 0.6 recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    variables: Option<BTreeMap<String, String>>,
    #[serde(skip)]
    size: usize,
}

/// A job as its handler sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields of GuestJob")]
pub struct RecordedJob {
    pub id: String,
    pub kind: String,
    pub queue: String,
    pub attempt: u32,
    pub max_attempts: u32,
    pub enqueued_ms: u64,
    pub due_ms: u64,
    pub meta: Vec<(String, String)>,
    pub facts: Vec<(String, String)>,
    pub payload: RecordedBytes,
    /// The parts of the job's [`AttemptId`], from which the ids of enqueued jobs are derived.
    pub run: (u64, String, u64),
    /// The parts of its [`WorkflowRunHistory`]. A handler without steps has no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    run_key: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<RecordedStep>,
    #[serde(default, skip_serializing_if = "KindAliases::is_empty")]
    aliases: KindAliases,
}

/// The inputs that a run received while it ran.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RecordedInputs {
    /// The seed of all random numbers, in hex digits.
    seed: String,
    /// The deadline of the run, in milliseconds since 1970.
    deadline_ms: u64,
    /// Wall-clock readings, in nanoseconds since 1970, delta-encoded.
    wall: Vec<i64>,
    /// Monotonic-clock readings, in nanoseconds, delta-encoded.
    monotonic: Vec<i64>,
    /// The responses to the run's requests, in the order of [`RecordedOutputs::requests`].
    answers: Vec<RecordedResponse>,
    /// The order of the responses to concurrent requests, and of the timers between them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    waits: Vec<RecordedHttpWait>,
    /// The state entries that the run read, each as of its first access.
    state: Vec<RecordedStateEntry>,
    /// The answers to the run's statements, in the order of [`RecordedOutputs::statements`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sql: Vec<RecordedSqlResult>,
    /// The types of the values that `record_without` has removed from JSON.
    #[serde(
        default,
        skip_serializing_if = "placeholders::RedactedValueTypes::is_empty"
    )]
    hidden_types: placeholders::RedactedValueTypes,
}

impl Journal {
    /// The environment variables that have another value in this replay, or that only one of the two attempts has.
    pub fn changed_variables<'a>(&'a self, replay: &'a Self) -> BTreeSet<&'a str> {
        let (Some(recorded), Some(replayed)) = (&self.variables, &replay.variables) else {
            return BTreeSet::new();
        };

        let names = recorded.keys().chain(replayed.keys());
        let changed = names.filter(|name| recorded.get(*name) != replayed.get(*name));
        changed.map(String::as_str).collect()
    }

    /// Reads a stored journal.
    ///
    /// # Errors
    /// When it is damaged, or a newer version of Hourhand has written it.
    pub fn read(bytes: &[u8]) -> Result<Self, JournalError> {
        let journal: Self = serde_json::from_slice(bytes)
            .map_err(|error| hourhand_util::problems::truncate_middle(error.to_string()))
            .map_err(JournalError::Unreadable)?;

        if journal.format != FORMAT_VERSION {
            return Err(JournalError::UnknownFormat(journal.format));
        }
        Ok(journal)
    }

    /// The first digits of the module's hash.
    pub fn version(&self) -> &str {
        self.module.get(..VERSION_DIGITS).unwrap_or(&self.module)
    }

    /// The approximate memory use, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Serializes the journal for the store.
    pub fn to_bytes(&self) -> Bytes {
        // Serializing strings and numbers to JSON can't fail.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// The number of the attempt's step, from 1. `None` for a handler without steps.
    pub fn step_number(&self) -> Option<usize> {
        self.job.run_key.as_ref().map(|_| self.job.steps.len() + 1)
    }

    /// Prepares a replay on a version that may have gained or lost its steps.
    pub fn replay_with_steps(&mut self, has_steps: bool) {
        self.job.run_key = has_steps.then(|| self.job.run_key.take().unwrap_or_default());
    }

    /// The job, to run it again.
    pub fn guest_job(&self) -> GuestJob {
        let job = self.job.clone();
        let (record, session, token) = job.run;
        let done = job.steps.into_iter().map(RecordedStep::into_step);

        GuestJob {
            id: job.id,
            kind: job.kind,
            queue: job.queue,
            attempt: job.attempt,
            max_attempts: job.max_attempts,
            enqueued_ms: job.enqueued_ms,
            due_ms: job.due_ms,
            meta: job.meta,
            facts: job.facts,
            payload: job.payload.bytes(),
            weight: 1,
            aliases: job.aliases,
            attempt_id: AttemptId {
                record,
                session: session.into(),
                token,
            },
            steps: job.run_key.map(|key| WorkflowRunHistory {
                key,
                done: done.collect(),
                has_expired: false,
                is_retried: false,
            }),
        }
    }
}

impl RecordedJob {
    fn from_job(job: &GuestJob) -> Self {
        let AttemptId {
            record,
            session,
            token,
        } = &job.attempt_id;
        let done = job.steps.iter().flat_map(|run| run.done.iter());

        Self {
            id: job.id.clone(),
            kind: job.kind.clone(),
            queue: job.queue.clone(),
            attempt: job.attempt,
            max_attempts: job.max_attempts,
            enqueued_ms: job.enqueued_ms,
            due_ms: job.due_ms,
            meta: job.meta.clone(),
            facts: job.facts.clone(),
            payload: RecordedBytes::from_bytes(&job.payload),
            run: (*record, session.to_string(), *token),
            run_key: job.steps.as_ref().map(|run| run.key.clone()),
            steps: done.map(RecordedStep::from_step).collect(),
            aliases: job.aliases.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_keys_of_a_stored_journal_stay() {
        let stored = json!({
            "format": 1, "module": "ab", "duration_us": 1, "memory_bytes": 2, "left_out": [],
            "job": {
                "id": "1", "kind": "k", "queue": "q", "attempt": 1, "max_attempts": 5, "enqueued_ms": 1, "due_ms": 2,
                "meta": [], "facts": [], "payload": {"base64": "/w=="}, "run": [1, "s", 2]
            },
            "given": {
                "seed": "00", "deadline_ms": 3, "wall": [4], "monotonic": [5],
                "answers": [{"status": 200, "headers": [], "body": "b", "failure": null, "unfinished": false}],
                "state": [{"key": "n", "value": "1", "version": 1, "entries": 1, "bytes": 2}]
            },
            "did": {
                "end": "completed", "reason": null, "message": null, "after_ms": null, "result": "r",
                "requests": [{"method": "GET", "url": "http://a.test/", "headers": [], "body": ""}],
                "jobs": [{"kind": "k", "queue": "q", "id": "2", "payload": "", "how": []}],
                "state": [["n", {"added": 1}]]
            }
        });
        let mut with_sql = stored.clone();
        with_sql["did"]["statements"] =
            json!([{"database": "shop", "text": "a", "parameters": [["integer", "7"]]}]);
        with_sql["given"]["sql"] = json!([
            {"rows": {"columns": [["a", "t"]], "values": [["null", ""]], "changed": 1, "last_id": null}},
            {"failed": {"sqlstate": "23505", "code": 0, "message": "m", "constraint": null}},
            {"limit": "l"}, {"invalid": "i"}, "ends", "unfinished"
        ]);

        for stored in [stored, with_sql] {
            let journal = Journal::read(stored.to_string().as_bytes()).unwrap();
            assert_eq!(
                serde_json::from_slice::<Value>(&journal.to_bytes()).unwrap(),
                stored
            );
        }
    }
}
