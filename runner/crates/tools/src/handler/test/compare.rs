//! Compares the results of a case with the expected ones.

use hourhand_commands::local::report::{child_value, outcome_parts, outcome_words};
use hourhand_commands::local::sql_answers::{fits, one_line};
use hourhand_commands::local::trial::Trial;
use hourhand_commands::local::{content, span, state};
use hourhand_core::job::Due;
use hourhand_util::units;
use serde::Serialize;
use serde_json::Value;

use super::case::Expect;

/// A result that is not as expected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Difference {
    /// The key of `[expect]`.
    pub(super) what: &'static str,
    /// The expected value.
    pub(super) expected: String,
    /// The actual value.
    pub(super) got: String,
}

/// All results that are not as expected.
pub(super) fn differences(expect: &Expect, trial: &Trial) -> Vec<Difference> {
    let mut found = Vec::new();
    let mut differ = |what, expected: String, got: String| {
        found.push(Difference {
            what,
            expected,
            got,
        })
    };
    // A fixture may have a secret or a hidden value where the trial has its mark.
    let marked = |text: &String| trial.scrub.marked(text);
    let outcome = trial.outcome.as_str();
    if let Some(expected) = expect
        .outcome
        .as_deref()
        .filter(|expected| *expected != outcome)
    {
        differ(
            "outcome",
            expected.to_owned(),
            outcome_words(&trial.outcome),
        );
    }
    let (reason, message, delay_ms) = outcome_parts(&trial.outcome);
    if let Some(expected) = expect
        .reason
        .as_deref()
        .filter(|expected| Some(*expected) != reason)
    {
        differ(
            "reason",
            expected.to_owned(),
            reason.unwrap_or("none").to_owned(),
        );
    }
    if let Some(expected) = expect
        .message
        .as_ref()
        .map(marked)
        .filter(|part| !message.is_some_and(|m| m.contains(part)))
    {
        differ(
            "message",
            format!("contains {expected:?}"),
            message.map_or("none".to_owned(), |m| format!("{m:?}")),
        );
    }
    if let Some(expected) = &expect.delay
        && units::duration_ms(expected).ok() != delay_ms
    {
        differ(
            "delay",
            expected.clone(),
            delay_ms.map_or("none".to_owned(), span),
        );
    }
    let result = trial.result.as_deref();
    if let Some((what, expected)) = other_result(expect, result) {
        differ(what, expected, result.map_or("none".to_owned(), shown));
    }
    let requests = expect
        .requests
        .as_ref()
        .map(|requests| requests.iter().map(marked).collect::<Vec<_>>());
    if let Some(expected) = requests.filter(|expected| *expected != trial.requests) {
        differ(
            "requests",
            format!("{expected:?}"),
            format!("{:?}", trial.requests),
        );
    }
    for (what, expected, got) in lists(expect, trial) {
        let Some(expected) = expected else { continue };
        let expected: Vec<_> = expected
            .iter()
            .map(|text| one_line(&marked(text)))
            .collect();
        if expected.len() != got.len()
            || !expected.iter().zip(&got).all(|(one, got)| fits(one, got))
        {
            differ(what, format!("{expected:?}"), format!("{got:?}"));
        }
    }
    for line in expect
        .logs
        .iter()
        .map(marked)
        .filter(|part| !trial.log.contains(part))
    {
        differ(
            "logs",
            format!("contains {line:?}"),
            format!("{:?}", trial.log),
        );
    }
    if let Some(expected) = &expect.enqueued {
        let got: Vec<Value> = trial
            .children
            .iter()
            .map(|child| comparable(child_value(child), child.due))
            .collect();
        let same =
            expected.len() == got.len() && expected.iter().zip(&got).all(|(e, g)| is_such(e, g));
        if !same {
            differ(
                "enqueued",
                Value::from(expected.clone()).to_string(),
                Value::from(got).to_string(),
            );
        }
    }
    if let Some(expected) = &expect.state {
        let (expected, got) = (
            Value::from(expected.clone()),
            Value::from(state::values(&trial.state_after)),
        );
        if !content::same(&expected, &got) {
            differ("state", expected.to_string(), got.to_string());
        }
    }
    found
}

type Lines = Vec<String>;

/// The keys whose values are lists of lines, each with the expected and the actual lines.
pub(super) fn lists(expect: &Expect, trial: &Trial) -> [(&'static str, Option<Lines>, Lines); 2] {
    let steps = (
        "steps",
        expect.steps.clone(),
        trial.steps.iter().map(|step| one_line(&step.0)).collect(),
    );
    [
        steps,
        (
            "statements",
            expect.statements.clone(),
            trial.statements.clone(),
        ),
    ]
}

fn shown(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => content::value_of(bytes).to_string(),
    }
}

/// The key and value of an expected result that differs.
fn other_result(expect: &Expect, got: Option<&[u8]>) -> Option<(&'static str, String)> {
    let json = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).ok();
    if let Some(expected) = &expect.result {
        // A handler that returns nothing has no result.
        let same = got
            .and_then(json)
            .is_some_and(|got| content::same(expected, &got));
        return (!same).then(|| ("result", expected.to_string()));
    }
    if let Some(expected) = &expect.result_text {
        let got = got.unwrap_or_default();
        let alike = || Some(content::same(&json(expected.as_bytes())?, &json(got)?));
        let same = got == expected.as_bytes() || alike().unwrap_or(false);
        return (!same).then(|| ("result_text", expected.clone()));
    }
    let expected = expect.result_base64.as_ref()?;
    let same = content::from_base64(expected).is_ok_and(|bytes| bytes == got.unwrap_or_default());
    (!same).then(|| ("result_base64", expected.clone()))
}

/// An enqueued job with its payload as JSON and its delay in units.
fn comparable(mut child: Value, due: Due) -> Value {
    if let Value::Object(object) = &mut child {
        object.remove("delay_ms");
        if let Due::In(ms) = due {
            object.insert("delay".to_owned(), span(ms).into());
        }
        if let Some(Value::String(text)) = object.remove("payload") {
            object.insert("payload".to_owned(), content::value_of(text.as_bytes()));
        }
        object.retain(|_, value| !value.is_null());
    }
    child
}

/// Whether a job has the expected kind, or all expected keys.
fn is_such(expected: &Value, got: &Value) -> bool {
    match expected {
        Value::String(kind) => got["kind"] == kind.as_str(),
        Value::Object(expected) => expected.iter().all(|(key, value)| {
            let got = &got[key.as_str()];
            let span_of = |value: &Value| {
                value
                    .as_str()
                    .and_then(|text| units::duration_ms(text).ok())
            };
            content::same(value, got)
                || (key == "delay" && span_of(value).is_some() && span_of(value) == span_of(got))
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_are_compared_as_values_or_as_text() {
        let expect = |key: &str, value: Value| -> Expect {
            serde_json::from_value(json!({ "outcome": "completed", key: value }))
                .expect("expectations")
        };
        let same = |key: &str, value: Value, got: Option<&[u8]>| {
            other_result(&expect(key, value), got).is_none()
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
    fn an_enqueued_job_is_what_is_said_of_it() {
        let child = hourhand_core::job::NewJob {
            due: Due::In(300_000),
            payload: bytes::Bytes::from_static(b"{\"order\":7}"),
            ..hourhand_core::job::NewJob::new(
                hourhand_core::names::Name::new("notify").expect("a name"),
            )
        };
        let got = comparable(child_value(&child), child.due);
        for expected in [
            json!("notify"),
            json!({"kind": "notify", "payload": {"order": 7}}),
            json!({"delay": "300s"}),
            json!({"queue": "notify"}),
        ] {
            assert!(is_such(&expected, &got), "{expected} {got}");
        }
        for expected in [
            json!("other"),
            json!({"payload": {"order": 8}}),
            json!({"delay": "6m"}),
            json!({"x": 1}),
        ] {
            assert!(!is_such(&expected, &got), "{expected} {got}");
        }
    }
}
