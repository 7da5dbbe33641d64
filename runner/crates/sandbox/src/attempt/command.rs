//! A plain WASI command, in any language, as a handler: the payload comes on stdin, the result goes to stdout, the log
//! to stderr. The exit code decides the outcome. `HOURHAND_*` variables describe the job.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, SandboxOutcome, capped};
use hourhand_util::units::rfc3339;
use parking_lot::Mutex;
use wasmtime_wasi::WasiCtxBuilder;
use wasmtime_wasi::p2::pipe::MemoryInputPipe;

use super::log::JobLog;
use super::output::GuestOutputSink;
use crate::GuestJob;

/// The handler asks for a retry: `EX_TEMPFAIL` of sysexits.h.
const EXIT_RETRY: i32 = 75;
/// The handler reports that a retry cannot help: `EX_DATAERR` of sysexits.h.
const EXIT_PERMANENT: i32 = 65;
/// The number of trailing stderr lines that become the message of a failure.
const STDERR_TAIL_LINES: usize = 4;

/// The input of one command, and its result so far.
pub(crate) struct WasiCommandIo {
    name: String,
    variables: Vec<(String, String)>,
    payload: Bytes,
    result: Arc<Mutex<Vec<u8>>>,
    result_bytes_max: usize,
}

impl WasiCommandIo {
    /// Creates the command for `job`. `name` is its file name without `.wasm`. `deadline_ms` is when it is stopped, in
    /// milliseconds since 1970.
    pub(crate) fn new(
        name: &str,
        job: &GuestJob,
        guest_kind: &str,
        deadline_ms: u64,
        result_bytes_max: usize,
    ) -> Self {
        Self {
            name: name.to_owned(),
            variables: job_variables(job, guest_kind, deadline_ms),
            payload: job.payload.clone(),
            result: Arc::default(),
            result_bytes_max,
        }
    }

    /// Sets the command's arguments, environment variables, stdin and stdout. stderr still goes to the log.
    pub(crate) fn configure_wasi(&self, wasi: &mut WasiCtxBuilder) {
        wasi.arg(&self.name)
            .envs(&self.variables)
            .stdin(MemoryInputPipe::new(self.payload.clone()))
            .stdout(GuestOutputSink::Result {
                buffer: Arc::clone(&self.result),
                bytes_max: self.result_bytes_max,
            });
    }

    pub(crate) fn result_bytes(&self) -> usize {
        self.result.lock().len()
    }

    /// The outcome of a command with this exit code.
    pub(crate) fn outcome_from_exit_code(&self, code: i32, log: &JobLog) -> SandboxOutcome {
        let stderr_or =
            |fallback: String| capped(stderr_tail(log).unwrap_or(fallback), MESSAGE_BYTES_MAX);

        match code {
            0 => {
                let result = std::mem::take(&mut *self.result.lock());
                SandboxOutcome::Completed(Bytes::from(result))
            }
            EXIT_RETRY => SandboxOutcome::Failed {
                reason: FailureReason::Error,
                message: stderr_or(format!("exit code {code}: retry later")),
                after_ms: None,
            },
            EXIT_PERMANENT => SandboxOutcome::Permanent {
                reason: FailureReason::Permanent,
                message: stderr_or(format!("exit code {code}: a retry cannot help")),
            },
            code => {
                let stderr = stderr_tail(log)
                    .map(|stderr| format!(": {stderr}"))
                    .unwrap_or_default();
                let message = capped(format!("exit code {code}{stderr}"), MESSAGE_BYTES_MAX);
                SandboxOutcome::Failed {
                    reason: FailureReason::Exit,
                    message,
                    after_ms: None,
                }
            }
        }
    }
}

/// The last lines that a command wrote to stderr, if any: the only explanation of its failure.
pub(crate) fn stderr_tail(log: &JobLog) -> Option<String> {
    let text = log.text();
    let mut lines: Vec<&str> = text
        .lines()
        .rev()
        .filter(|line| !line.trim().is_empty())
        .take(STDERR_TAIL_LINES)
        .collect();
    if lines.is_empty() {
        return None;
    }

    lines.reverse();
    Some(lines.join("\n").trim_start().to_owned())
}

/// The variables that describe the job, each name once.
fn job_variables(job: &GuestJob, guest_kind: &str, deadline_ms: u64) -> Vec<(String, String)> {
    let mut variables: Vec<(String, String)> = [
        ("ID", job.id.clone()),
        ("KIND", guest_kind.to_owned()),
        ("QUEUE", job.queue.clone()),
        ("ATTEMPT", job.attempt.to_string()),
        ("MAX_ATTEMPTS", job.max_attempts.to_string()),
        ("ENQUEUED_AT", rfc3339(job.enqueued_ms)),
        ("DUE_AT", rfc3339(job.due_ms)),
        ("DEADLINE", rfc3339(deadline_ms)),
        ("META", meta_as_json(&job.meta)),
    ]
    .into_iter()
    .map(|(name, value)| (format!("HOURHAND_{name}"), value))
    .collect();

    let facts = job
        .facts
        .iter()
        .map(|(key, value)| (format!("HOURHAND_{}", to_variable_name(key)), value.clone()));
    let meta = job.meta.iter().map(|(key, value)| {
        (
            format!("HOURHAND_META_{}", to_variable_name(key)),
            value.clone(),
        )
    });
    variables.extend(facts.chain(meta));

    // Two keys may map to the same variable name; the first wins. `HOURHAND_META` contains both.
    let mut seen = BTreeSet::new();
    variables.retain(|(name, _)| seen.insert(name.clone()));
    variables
}

/// Converts a key for use in a variable name: upper case, with `_` for other characters than letters and digits.
fn to_variable_name(key: &str) -> String {
    key.chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_uppercase()
            } else {
                '_'
            }
        })
        .collect()
}

fn meta_as_json(meta: &[(String, String)]) -> String {
    let object: serde_json::Map<String, serde_json::Value> = meta
        .iter()
        .map(|(key, value)| (key.clone(), value.clone().into()))
        .collect();
    serde_json::Value::Object(object).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(meta: &[(&str, &str)]) -> GuestJob {
        let pairs = |pairs: &[(&str, &str)]| {
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        GuestJob {
            id: "order-7".to_owned(),
            kind: "k".to_owned(),
            queue: "q".to_owned(),
            attempt: 2,
            max_attempts: 5,
            enqueued_ms: 0,
            due_ms: 1_500,
            meta: pairs(meta),
            facts: pairs(&[("traceparent", "00-a-b-01"), ("id", "of another")]),
            payload: Bytes::new(),
            weight: 1,
            aliases: Default::default(),
            attempt_id: crate::AttemptId {
                record: 1,
                session: std::sync::Arc::from("s"),
                token: 1,
            },
            steps: None,
        }
    }

    #[test]
    fn facts_and_meta_are_variables_and_each_name_comes_once() {
        let job = job(&[
            ("tenant", "t1"),
            ("ten.ant", "a"),
            ("TEN-ANT", "b"),
            ("q\"", "\n"),
        ]);
        let variables = job_variables(&job, &job.kind, 61_000);
        let value_of = |name: &str| {
            let found: Vec<&str> = variables
                .iter()
                .filter(|(key, _)| key == name)
                .map(|(_, value)| value.as_str())
                .collect();
            assert!(found.len() <= 1, "{name}: {found:?}");
            found.first().copied()
        };

        for (name, value) in [
            ("HOURHAND_ID", "order-7"),
            ("HOURHAND_KIND", "k"),
            ("HOURHAND_QUEUE", "q"),
            ("HOURHAND_ATTEMPT", "2"),
            ("HOURHAND_MAX_ATTEMPTS", "5"),
            ("HOURHAND_ENQUEUED_AT", "1970-01-01T00:00:00.000Z"),
            ("HOURHAND_DUE_AT", "1970-01-01T00:00:01.500Z"),
            ("HOURHAND_DEADLINE", "1970-01-01T00:01:01.000Z"),
            ("HOURHAND_TRACEPARENT", "00-a-b-01"),
            ("HOURHAND_META_TENANT", "t1"),
            ("HOURHAND_META_TEN_ANT", "a"),
            ("HOURHAND_META_Q_", "\n"),
        ] {
            assert_eq!(value_of(name), Some(value), "{name}");
        }

        let meta: serde_json::Value =
            serde_json::from_str(value_of("HOURHAND_META").unwrap()).unwrap();
        assert_eq!(meta["TEN-ANT"], "b");
        assert_eq!(meta["q\""], "\n");
    }

    #[test]
    fn the_stderr_tail_is_the_last_non_blank_lines() {
        let log = JobLog::new(1_000);
        assert_eq!(stderr_tail(&log), None);
        log.print(b"\n \n");
        assert_eq!(stderr_tail(&log), None);
        log.print(b"one\ntwo\nthree\n\nfour\n  five\n\n");
        assert_eq!(
            stderr_tail(&log).as_deref(),
            Some("two\nthree\nfour\n  five")
        );
    }
}
