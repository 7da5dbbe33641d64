//! Compares the results of a case with the expected ones.

use hourhand_commands::local::report::{
    OutcomeReasonAndDelay, child_to_json, describe_outcome, reason_and_delay,
};
use hourhand_commands::local::sql_answers::{collapse_whitespace, statement_matches};
use hourhand_commands::local::trial::LocalTrialResult;
use hourhand_commands::local::{content, format_exact_duration, state};
use hourhand_core::call_stack;
use hourhand_core::job::DueTime;
use hourhand_util::units;
use serde::Serialize;
use serde_json::Value;

use super::case::TestExpectations;

/// A result that is not as expected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ExpectationMismatch {
    /// The key of `[expect]`.
    pub(super) what: &'static str,
    /// The expected value.
    pub(super) expected: String,
    /// The actual value.
    pub(super) got: String,
}

/// All results that are not as expected.
pub(super) fn find_mismatches(
    expect: &TestExpectations,
    trial: &LocalTrialResult,
) -> Vec<ExpectationMismatch> {
    let mut checker = ExpectationChecker {
        expect,
        trial,
        mismatches: Vec::new(),
    };

    checker.check_outcome();
    checker.check_result();
    checker.check_requests();
    checker.check_steps_and_statements();
    checker.check_logs();
    checker.check_enqueued();
    checker.check_state();

    checker.mismatches
}

/// Compares a trial with each key of `[expect]`, and collects the mismatches.
struct ExpectationChecker<'a> {
    expect: &'a TestExpectations,
    trial: &'a LocalTrialResult,
    mismatches: Vec<ExpectationMismatch>,
}

impl ExpectationChecker<'_> {
    fn add_mismatch(&mut self, key: &'static str, expected: String, got: String) {
        self.mismatches.push(ExpectationMismatch {
            what: key,
            expected,
            got,
        });
    }

    /// Replaces secrets and hidden values in an expected text with their marks, as in the trial's
    /// output.
    fn redact(&self, text: &str) -> String {
        self.trial.scrubber.redacted(text)
    }

    /// Checks the keys `outcome`, `reason`, `message` and `delay`.
    fn check_outcome(&mut self) {
        let outcome = &self.trial.outcome;
        if let Some(expected) = &self.expect.outcome
            && expected != outcome.as_str()
        {
            self.add_mismatch("outcome", expected.clone(), describe_outcome(outcome));
        }

        let OutcomeReasonAndDelay {
            reason,
            message,
            delay_ms,
        } = reason_and_delay(outcome);
        if let Some(expected) = &self.expect.reason
            && reason != Some(expected.as_str())
        {
            let got = reason.unwrap_or("none").to_owned();
            self.add_mismatch("reason", expected.clone(), got);
        }

        if let Some(expected) = &self.expect.message {
            let expected = self.redact(expected);
            let message = message.map(call_stack::strip);
            if !message.is_some_and(|message| message.contains(&expected)) {
                let got = message.map_or("none".to_owned(), |message| format!("{message:?}"));
                self.add_mismatch("message", format!("contains {expected:?}"), got);
            }
        }

        if let Some(expected) = &self.expect.delay
            && units::parse_duration_ms(expected).ok() != delay_ms
        {
            let got = delay_ms.map_or("none".to_owned(), format_exact_duration);
            self.add_mismatch("delay", expected.clone(), got);
        }
    }

    fn check_result(&mut self) {
        let result = self.trial.result.as_deref();
        if let Some((key, expected)) = mismatched_result(self.expect, result) {
            let got = result.map_or("none".to_owned(), display_bytes);
            self.add_mismatch(key, expected, got);
        }
    }

    fn check_requests(&mut self) {
        let Some(requests) = &self.expect.requests else {
            return;
        };

        let expected: Vec<_> = requests.iter().map(|text| self.redact(text)).collect();
        let got = &self.trial.requests;
        if expected != *got {
            self.add_mismatch("requests", format!("{expected:?}"), format!("{got:?}"));
        }
    }

    fn check_steps_and_statements(&mut self) {
        for list in line_expectations(self.expect, self.trial) {
            let Some(expected) = list.expected else {
                continue;
            };
            let patterns: Vec<_> = expected
                .iter()
                .map(|text| collapse_whitespace(&self.redact(text)))
                .collect();
            let got = list.actual;

            let all_match = patterns.len() == got.len()
                && patterns
                    .iter()
                    .zip(&got)
                    .all(|(pattern, line)| statement_matches(pattern, line));
            if !all_match {
                self.add_mismatch(list.key, format!("{patterns:?}"), format!("{got:?}"));
            }
        }
    }

    fn check_logs(&mut self) {
        let log = &self.trial.log;
        for expected in &self.expect.logs {
            let expected = self.redact(expected);
            if !log.contains(&expected) {
                self.add_mismatch("logs", format!("contains {expected:?}"), format!("{log:?}"));
            }
        }
    }

    fn check_enqueued(&mut self) {
        let Some(expected) = &self.expect.enqueued else {
            return;
        };
        let got: Vec<Value> = self
            .trial
            .children
            .iter()
            .map(|child| comparable_job(child_to_json(child), child.due))
            .collect();

        let all_match = expected.len() == got.len()
            && expected
                .iter()
                .zip(&got)
                .all(|(pattern, job)| job_matches(pattern, job));
        if !all_match {
            let expected = Value::from(expected.clone()).to_string();
            self.add_mismatch("enqueued", expected, Value::from(got).to_string());
        }
    }

    fn check_state(&mut self) {
        let Some(expected) = &self.expect.state else {
            return;
        };

        let expected = Value::from(expected.clone());
        let got = Value::from(state::entries_to_json(&self.trial.state_after));
        if !content::json_equals(&expected, &got) {
            self.add_mismatch("state", expected.to_string(), got.to_string());
        }
    }
}

/// A key of `[expect]` whose value is a list of lines.
pub(super) struct ExpectedAndActualLines {
    pub(super) key: &'static str,
    pub(super) expected: Option<Vec<String>>,
    pub(super) actual: Vec<String>,
}

/// The expected and the actual lines for `steps` and `statements`.
pub(super) fn line_expectations(
    expect: &TestExpectations,
    trial: &LocalTrialResult,
) -> [ExpectedAndActualLines; 2] {
    [
        ExpectedAndActualLines {
            key: "steps",
            expected: expect.steps.clone(),
            actual: trial
                .steps
                .iter()
                .map(|step| collapse_whitespace(&step.label))
                .collect(),
        },
        ExpectedAndActualLines {
            key: "statements",
            expected: expect.statements.clone(),
            actual: trial.statements.clone(),
        },
    ]
}

fn display_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => content::bytes_to_value(bytes).to_string(),
    }
}

/// The key and value of an expected result that differs.
fn mismatched_result(
    expect: &TestExpectations,
    got: Option<&[u8]>,
) -> Option<(&'static str, String)> {
    let parse_json = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).ok();

    if let Some(expected) = &expect.result {
        // A handler that returns nothing has no result.
        let same = got
            .and_then(parse_json)
            .is_some_and(|got| content::json_equals(expected, &got));
        return (!same).then(|| ("result", expected.to_string()));
    }

    if let Some(expected) = &expect.result_text {
        let got = got.unwrap_or_default();
        let same_as_json = || {
            Some(content::json_equals(
                &parse_json(expected.as_bytes())?,
                &parse_json(got)?,
            ))
        };
        let same = got == expected.as_bytes() || same_as_json().unwrap_or(false);
        return (!same).then(|| ("result_text", expected.clone()));
    }

    let expected = expect.result_base64.as_ref()?;
    let same = content::from_base64(expected).is_ok_and(|bytes| bytes == got.unwrap_or_default());
    (!same).then(|| ("result_base64", expected.clone()))
}

/// An enqueued job with its payload as JSON and its delay in units.
fn comparable_job(mut child: Value, due: DueTime) -> Value {
    if let Value::Object(object) = &mut child {
        object.remove("delay_ms");
        if let DueTime::In(ms) = due {
            object.insert("delay".to_owned(), format_exact_duration(ms).into());
        }
        if let Some(Value::String(text)) = object.remove("payload") {
            object.insert(
                "payload".to_owned(),
                content::bytes_to_value(text.as_bytes()),
            );
        }
        object.retain(|_, value| !value.is_null());
    }
    child
}

/// Whether a job has the expected kind, or all expected keys.
fn job_matches(expected: &Value, got: &Value) -> bool {
    match expected {
        Value::String(kind) => got["kind"] == kind.as_str(),
        Value::Object(expected) => expected.iter().all(|(key, value)| {
            let got = &got[key.as_str()];
            content::json_equals(value, got) || (key == "delay" && is_same_duration(value, got))
        }),
        _ => false,
    }
}

/// Whether both values are texts for the same duration, such as `300s` and `5m`.
fn is_same_duration(left: &Value, right: &Value) -> bool {
    let parse_ms = |value: &Value| units::parse_duration_ms(value.as_str()?).ok();

    let left_ms = parse_ms(left);
    left_ms.is_some() && left_ms == parse_ms(right)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_are_compared_as_values_or_as_text() {
        let expect = |key: &str, value: Value| -> TestExpectations {
            serde_json::from_value(json!({ "outcome": "completed", key: value }))
                .expect("expectations")
        };
        let same = |key: &str, value: Value, got: Option<&[u8]>| {
            mismatched_result(&expect(key, value), got).is_none()
        };

        assert!(same(
            "result",
            json!({"a": 1, "b": 2}),
            Some(b"{ \"b\": 2, \"a\": 1.0 }")
        ));
        assert!(!same("result", json!("x"), Some(b"x")), "it is no JSON");
        assert!(!same("result", json!(1), None));
        assert!(same("result_text", json!("x"), Some(b"x")));
        assert!(same(
            "result_text",
            json!("{\"a\":1}"),
            Some(b"{ \"a\": 1 }")
        ));
        assert!(!same("result_text", json!("1"), Some(b"2")));
        assert!(same("result_text", json!(""), None));
        assert!(same("result_base64", json!("/w=="), Some(b"\xff")));
        assert!(!same("result_base64", json!("/w=="), Some(b"\xfe")));
        assert!(
            same("logs", json!([]), Some(b"anything")),
            "what is not said is not looked at"
        );
    }

    #[test]
    fn an_enqueued_job_matches_by_kind_or_by_the_given_keys() {
        let child = hourhand_core::job::NewJob {
            due: DueTime::In(300_000),
            payload: bytes::Bytes::from_static(b"{\"order\":7}"),
            ..hourhand_core::job::NewJob::new(
                hourhand_core::names::Name::new("notify").expect("a name"),
            )
        };
        let got = comparable_job(child_to_json(&child), child.due);

        for expected in [
            json!("notify"),
            json!({"kind": "notify", "payload": {"order": 7}}),
            json!({"delay": "300s"}),
            json!({"queue": "notify"}),
        ] {
            assert!(job_matches(&expected, &got), "{expected} {got}");
        }
        for expected in [
            json!("other"),
            json!({"payload": {"order": 8}}),
            json!({"delay": "6m"}),
            json!({"x": 1}),
        ] {
            assert!(!job_matches(&expected, &got), "{expected} {got}");
        }
    }
}
