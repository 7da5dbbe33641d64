//! A test case: a TOML file with a job and its expected results.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytes::Bytes;
use hourhand_commands::local::http_answers::{self, HttpMockSpec, MockHttpResponder};
use hourhand_commands::local::steps::{MockChildOutcome, MockStepInputs};
use hourhand_commands::local::trial::LocalTrialJob;
use hourhand_commands::local::{content, sql_answers, state};
use hourhand_core::job::PAYLOAD_BYTES_MAX;
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::FailureReason;
use hourhand_core::words;
use hourhand_util::units;
use serde::Deserialize;
use serde_json::{Map, Value};

/// A test case.
#[derive(Debug, Clone)]
pub(super) struct HandlerTestCase {
    /// The file's name without `.toml`.
    pub(super) name: String,
    pub(super) file: PathBuf,
    pub(super) text: String,
    /// Kind of the job; the only one that is served if `None`.
    pub(super) kind: Option<Name>,
    pub(super) job: LocalTrialJob,
    pub(super) expect: Option<TestExpectations>,
}

/// The keys of the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct TestCaseFile {
    kind: Option<Name>,
    id: Option<JobId>,
    queue: Option<Name>,
    attempt: Option<u32>,
    max_attempts: Option<u32>,
    timeout: Option<String>,
    due: Option<String>,
    #[serde(default)]
    meta: Map<String, Value>,
    payload: Option<Value>,
    payload_text: Option<String>,
    payload_base64: Option<String>,
    payload_file: Option<PathBuf>,
    #[serde(default)]
    state: Map<String, Value>,
    http: Option<Value>,
    #[serde(default)]
    sql: Vec<Value>,
    events: Option<TestCaseEvents>,
    calls: Option<BTreeMap<String, VecDeque<MockChildOutcome>>>,
    expect: Option<TestExpectations>,
}

/// Expected results. Missing keys are not compared.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct Expect")]
pub(super) struct TestExpectations {
    /// The outcome of the job.
    pub(super) outcome: Option<String>,
    /// The result as JSON.
    pub(super) result: Option<Value>,
    /// The result as text. If both texts are JSON, their values are compared.
    pub(super) result_text: Option<String>,
    /// The result in base64.
    pub(super) result_base64: Option<String>,
    /// The reason of the failure.
    pub(super) reason: Option<String>,
    /// A part of the message.
    pub(super) message: Option<String>,
    /// The delay, without jitter.
    pub(super) delay: Option<String>,
    /// Enqueued jobs, in order: a kind, or a table of keys that the job must have.
    pub(super) enqueued: Option<Vec<Value>>,
    /// HTTP requests in order: method and URL.
    pub(super) requests: Option<Vec<String>>,
    /// Statements in order. A `*` at the end matches any text.
    pub(super) statements: Option<Vec<String>>,
    /// Steps in order, likewise.
    pub(super) steps: Option<Vec<String>>,
    /// Parts of the log.
    #[serde(default)]
    pub(super) logs: Vec<String>,
    /// The whole state after the run.
    pub(super) state: Option<Map<String, Value>>,
}

/// The outcomes that a run can have.
const OUTCOMES: [&str; 5] = ["completed", "retry", "dead", "snoozed", "released"];

impl HandlerTestCase {
    /// Reads a case.
    ///
    /// # Errors
    /// When the file cannot be read or is invalid.
    pub(super) fn read(file: &Path) -> Result<Self, String> {
        let with_path = |message: String| format!("{}: {}", file.display(), message.trim_end());
        let text = content::read_text(file).map_err(|error| with_path(error.to_string()))?;
        Self::parse(file, text).map_err(with_path)
    }

    /// Parses the text of a case.
    ///
    /// # Errors
    /// When the text is not a valid case.
    pub(super) fn parse(file: &Path, text: String) -> Result<Self, String> {
        let mut fields: TestCaseFile =
            toml::from_str(&text).map_err(|error| error.to_string().trim_end().to_owned())?;
        if let Some(expect) = &mut fields.expect {
            expect.validate_and_normalise()?;
        }

        let name = file
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let timeout_ms = fields
            .timeout
            .as_deref()
            .map(units::parse_duration_ms)
            .transpose();
        let due_ms = fields
            .due
            .as_deref()
            .map(units::parse_timestamp_ms)
            .transpose();
        let dir = file.parent().unwrap_or(Path::new(""));
        let id = match &fields.id {
            Some(id) => id.clone(),
            None => JobId::new("test-1").map_err(|error| error.to_string())?,
        };

        let job = LocalTrialJob {
            id,
            queue: fields.queue.clone(),
            attempt: fields.attempt.unwrap_or(1),
            max_attempts: fields.max_attempts,
            timeout_ms: timeout_ms.map_err(|error| format!("timeout: {error}"))?,
            due_ms: due_ms.map_err(|error| format!("due: {error}"))?,
            meta: fields.metadata_pairs()?,
            payload: fields.payload(dir)?,
            state: state::entries_from_json(&fields.state)?,
            http_mocks: Some(fields.http_mocks(dir)?),
            sql_mocks: Some(sql_answers::parse_mocks(&fields.sql)?),
            step_inputs: MockStepInputs {
                events: fields
                    .events
                    .map(TestCaseEvents::in_order)
                    .unwrap_or_default(),
                calls: fields.calls.unwrap_or_default(),
            },
        };

        Ok(Self {
            name,
            file: file.to_owned(),
            text,
            kind: fields.kind,
            job,
            expect: fields.expect,
        })
    }
}

/// The table `[events]`, or several `[[events]]` in the order of their arrival.
#[derive(Debug, Deserialize)]
#[serde(
    untagged,
    expecting = "expected a table with the value of each event, or a list of such tables"
)]
enum TestCaseEvents {
    Table(BTreeMap<String, Value>),
    Tables(Vec<BTreeMap<String, Value>>),
}

impl TestCaseEvents {
    fn in_order(self) -> Vec<(String, Value)> {
        match self {
            Self::Table(table) => table.into_iter().collect(),
            Self::Tables(tables) => tables.into_iter().flatten().collect(),
        }
    }
}

impl TestCaseFile {
    fn metadata_pairs(&self) -> Result<Vec<(String, String)>, String> {
        let text = |(key, value): (&String, &Value)| match value {
            Value::String(text) => Ok((key.clone(), text.clone())),
            other => Err(format!("meta: expected a text for {key:?}, got {other}")),
        };
        self.meta.iter().map(text).collect()
    }

    /// The answers to HTTP requests. A case never uses the network: other requests fail.
    fn http_mocks(&self, dir: &Path) -> Result<Vec<HttpMockSpec>, String> {
        match &self.http {
            None => Ok(Vec::new()),
            Some(Value::String(file)) => Ok(http_answers::read(&dir.join(file))?),
            Some(Value::Array(tables)) => {
                let read = |table: &Value| {
                    HttpMockSpec::deserialize(table).map_err(|error| format!("http: {error}"))
                };
                let mocks = tables.iter().map(read).collect::<Result<Vec<_>, _>>()?;

                // Only for its validation.
                MockHttpResponder::new(&mocks)?;
                Ok(mocks)
            }
            Some(other) => Err(format!(
                "http: expected a file's name, or tables [[http]], got {other}"
            )),
        }
    }

    /// The payload from the one `payload*` key that is set. Empty if none is.
    fn payload(&self, dir: &Path) -> Result<Bytes, String> {
        const SEVERAL: &str =
            "expected one of payload, payload_text, payload_base64 and payload_file, got several";

        match (
            &self.payload,
            &self.payload_text,
            &self.payload_base64,
            &self.payload_file,
        ) {
            (None, None, None, None) => Ok(Bytes::new()),
            (Some(json), None, None, None) => Ok(Bytes::from(json.to_string())),
            (None, Some(text), None, None) => Ok(Bytes::from(text.clone())),
            (None, None, Some(base64), None) => {
                content::from_base64(base64).map_err(|error| format!("payload_base64: {error}"))
            }
            (None, None, None, Some(file)) => read_payload(&dir.join(file)),
            _ => Err(SEVERAL.to_owned()),
        }
    }
}

fn read_payload(file: &Path) -> Result<Bytes, String> {
    let read = hourhand_util::file::read(file, PAYLOAD_BYTES_MAX as u64);
    read.map(Bytes::from)
        .map_err(|error| format!("payload_file: {}: {error}", file.display()))
}

impl TestExpectations {
    /// Rejects values that no run can produce, as they are mistakes in the case. Normalises the spelling of outcome and reason.
    fn validate_and_normalise(&mut self) -> Result<(), String> {
        let Some(outcome) = &mut self.outcome else {
            return Err(format!(
                "expect: outcome is missing: expected one of {}",
                OUTCOMES.join(", ")
            ));
        };
        let known = words::named(&OUTCOMES, |word| word, outcome);
        *outcome = known.map(str::to_owned).ok_or_else(|| {
            format!(
                "expect.outcome: expected one of {}, got {outcome:?}",
                OUTCOMES.join(", ")
            )
        })?;

        if let Some(reason) = &mut self.reason {
            let known = FailureReason::from_str(reason).map_err(|_| {
                let all: Vec<&str> = FailureReason::ALL
                    .iter()
                    .map(|reason| reason.as_str())
                    .collect();
                format!(
                    "expect.reason: expected one of {}, got {reason:?}",
                    all.join(", ")
                )
            })?;
            known.as_str().clone_into(reason);
        }

        if let Some(delay) = &self.delay {
            units::parse_duration_ms(delay).map_err(|error| format!("expect.delay: {error}"))?;
        }
        if let Some(text) = &self.result_base64 {
            content::from_base64(text).map_err(|error| format!("expect.result_base64: {error}"))?;
        }
        if let Some(state) = &self.state {
            state::entries_from_json(state).map_err(|error| format!("expect.state: {error}"))?;
        }

        let results = [
            self.result.is_some(),
            self.result_text.is_some(),
            self.result_base64.is_some(),
        ];
        if results.iter().filter(|given| **given).count() > 1 {
            return Err(
                "expect: expected one of result, result_text and result_base64, got several"
                    .to_owned(),
            );
        }

        for job in self.enqueued.iter().flatten() {
            if !job.is_string() && !job.is_object() {
                return Err(format!(
                    "expect.enqueued: expected kinds or tables, got {job}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_case(text: &str) -> Result<HandlerTestCase, String> {
        HandlerTestCase::parse(Path::new("fixtures/hello.toml"), text.to_owned())
    }

    #[test]
    fn the_job_and_the_expectations_are_parsed() {
        let case = parse_case(
            "payload = { name = \"Ada\" }\nattempt = 2\ntimeout = \"1s\"\n[meta]\na = \"b\"\n[state]\nvisits = 3\n\
             [expect]\noutcome = \"retry\"\nreason = \"error\"\ndelay = \"15s\"\n",
        )
        .expect("a case");

        assert_eq!(
            (case.name.as_str(), &case.job.payload[..]),
            ("hello", &b"{\"name\":\"Ada\"}"[..])
        );
        assert_eq!((case.job.attempt, case.job.timeout_ms), (2, Some(1_000)));
        assert_eq!(case.job.meta, [("a".to_owned(), "b".to_owned())]);
        assert_eq!(&case.job.state["visits"][..], b"3");
        let expect = case.expect.expect("expectations");
        assert_eq!(
            (expect.outcome.as_deref(), expect.reason.as_deref()),
            (Some("retry"), Some("error"))
        );
    }

    #[test]
    fn a_payload_may_be_text_base64_or_absent() {
        assert_eq!(
            &parse_case("payload_text = ' x'")
                .expect("a case")
                .job
                .payload[..],
            b" x"
        );
        assert_eq!(
            &parse_case("payload_base64 = '/w=='")
                .expect("a case")
                .job
                .payload[..],
            b"\xff"
        );
        assert!(parse_case("").expect("a case").job.payload.is_empty());
    }

    #[test]
    fn the_spelling_of_outcome_and_reason_is_normalised() {
        let expect = parse_case("[expect]\noutcome = 'Retry'\nreason = ' ERROR'")
            .expect("a case")
            .expect
            .expect("both");
        assert_eq!(
            (expect.outcome.as_deref(), expect.reason.as_deref()),
            (Some("retry"), Some("error"))
        );
    }

    #[test]
    fn impossible_values_are_refused() {
        for (text, part) in [
            ("pay = 1", "unknown field `pay`"),
            ("payload = 1\npayload_text = ''", "got several"),
            ("payload_base64 = '%'", "payload_base64: expected base64"),
            ("payload_file = 'none'", "payload_file: fixtures/none"),
            ("timeout = 'soon'", "timeout: expected"),
            ("due = 'soon'", "due: expected"),
            ("meta = { a = 1 }", "expected a text for \"a\""),
            ("kind = 'a b'", "invalid name"),
            ("http = 'none'", "fixtures/none"),
            ("http = 1", "http: expected a file's name"),
            (
                "[[http]]\nrequest = { uri = '/' }",
                "http: unknown field `uri`",
            ),
            (
                "[[sql]]\nchanged = 1",
                "sql answer 1: missing field `statement`",
            ),
            (
                "[[sql]]\nstatement = 'a'",
                "expected either error, or some of",
            ),
            (
                "[[sql]]\nstatement = 'a'\nchanged = 1\nerror = { sqlstate = '23505', message = '' }",
                "either error",
            ),
            (
                "[[sql]]\nstatement = 'a'\nerror = { sqlstate = '1', message = '' }",
                "five characters",
            ),
            (
                "[[sql]]\nstatement = 'a'\nerror = { sqlstate = '40P01', message = '' }",
                "the runner reruns",
            ),
            (
                "[[sql]]\nstatement = 'a'\ncolumns = ['a']\nrows = [[1, 2]]",
                "each of the 1 columns, got 2",
            ),
            (
                "[[sql]]\nstatement = 'a'\nchanged = 0\nparameters = [{ '$null' = 1 }]",
                "parameters: expected a value",
            ),
            (
                "[[sql]]\nstatement = 'a'\ncolumns = ['a']\nrows = [[{ '$array' = [1] }]]",
                "expected texts in $array",
            ),
            ("[expect]", "outcome is missing"),
            (
                "[expect]\noutcome = 'done'",
                "expected one of completed, retry",
            ),
            (
                "[expect]\noutcome = 'dead'\nreason = 'bad'",
                "expected one of error, permanent",
            ),
            (
                "[expect]\noutcome = 'dead'\nnotes = 'bad'",
                "unknown field `notes`",
            ),
            (
                "[expect]\noutcome = 'completed'\nresult = 1\nresult_text = ''",
                "got several",
            ),
            (
                "[expect]\noutcome = 'completed'\nenqueued = [1]",
                "expected kinds or tables",
            ),
        ] {
            let message = parse_case(text).expect_err(text);
            assert!(message.contains(part), "{text}: {message}");
        }
    }
}
