//! The record of a handler's run in a test.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::SentRequest;
use crate::{Due, Failure, Level, Priority};

/// The outcome of a handler in a test, and everything that the handler has written.
#[derive(Debug, Clone, PartialEq)]
pub struct TestRun {
    /// How the handler ended.
    pub outcome: Outcome,
    /// The log lines, in order.
    pub logs: Vec<LogLine>,
    /// The progress reports, in order.
    pub progress: Vec<Progress>,
    /// The follow-up jobs, in order. An attempt or a step that fails enqueues none.
    pub enqueued: Vec<EnqueuedJob>,
    /// The HTTP requests in order, including redirects and the requests of a failed attempt.
    pub requests: Vec<SentRequest>,
    /// All state after the run. It is unchanged if the handler did not complete.
    pub state: BTreeMap<String, Vec<u8>>,
}

/// A progress report of a handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// 0 to 100.
    pub percent: u8,
    /// The handler's description of its current work.
    pub message: String,
}

/// A job that a handler enqueued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnqueuedJob {
    /// The id that the handler chose, or else a generated one.
    pub id: String,
    /// The job's kind.
    pub kind: String,
    /// The job's queue.
    pub queue: String,
    /// The job's priority.
    pub priority: Priority,
    /// When the job may start.
    pub due: Due,
    /// The number of attempts, if the handler set one.
    pub max_attempts: Option<u32>,
    /// The timeout, if the handler set one.
    pub timeout: Option<Duration>,
    /// The metadata that the handler attached.
    pub meta: Vec<(String, String)>,
    /// The payload's bytes.
    pub payload: Vec<u8>,
}

impl EnqueuedJob {
    /// The payload, read as JSON.
    ///
    /// # Panics
    /// If the payload is not a `T`.
    pub fn read<T: DeserializeOwned>(&self) -> T {
        expect_json(&self.payload, "payload")
    }
}

/// How a handler has ended in a test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The handler returned this result. Empty bytes mean no result.
    Completed(Vec<u8>),
    /// The handler returned a failure, or its payload did not decode.
    Failed(Failure),
    /// The handler panicked with this message. A runner would retry, with the reason `panic`.
    Panicked(String),
    /// `is_cancelled` returned `true` to the handler, so its return value is ignored.
    Cancelled,
}

/// A line of a job's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The severity.
    pub level: Level,
    /// The text.
    pub message: String,
}

impl TestRun {
    /// The result, read as JSON.
    ///
    /// # Panics
    /// If the run did not complete, or its result is not a `T`.
    pub fn result<T: DeserializeOwned>(&self) -> T {
        match self.result_bytes() {
            // A handler that returns `()` has an empty result.
            [] => expect_json(b"null", "result"),
            bytes => expect_json(bytes, "result"),
        }
    }

    /// The state entry under `key` after the run, read as JSON; `None` when there is none.
    ///
    /// # Panics
    /// If the entry is not a `T`.
    pub fn state_value<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.state.get(key).map(|bytes| expect_json(bytes, key))
    }

    /// The result as text.
    ///
    /// # Panics
    /// If the run did not complete, or its result is not UTF-8.
    pub fn result_text(&self) -> &str {
        let bytes = self.result_bytes();
        std::str::from_utf8(bytes).unwrap_or_else(|error| panic!("the result is no text: {error}"))
    }

    /// The result's bytes.
    ///
    /// # Panics
    /// If the run did not complete.
    pub fn result_bytes(&self) -> &[u8] {
        match &self.outcome {
            Outcome::Completed(bytes) => bytes,
            other => panic!(
                "the handler did not complete: {other:?}, logs {:?}",
                self.logs
            ),
        }
    }
}

pub(super) fn expect_json<T: DeserializeOwned>(bytes: &[u8], label: &str) -> T {
    serde_json::from_slice(bytes)
        .unwrap_or_else(|error| panic!("{label} {:?}: {error}", String::from_utf8_lossy(bytes)))
}
