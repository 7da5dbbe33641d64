//! Runs the cases of `cases.toml`, and compares what happened with what they expect.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value, json};

use super::source;
use hourhand_harness::hourhand::Hourhand;

pub(super) const MAIL_KEY: &str = "made-up-kéy";

/// The keys of a run that a case expects, beside `result` or `result_text`.
const COMPARED: [&str; 10] = [
    "outcome",
    "error",
    "delay_ms",
    "result_base64",
    "log",
    "progress",
    "enqueued",
    "state",
    "requests",
    "statements",
];

/// 300 kB in which no piece repeats, and in which characters lie across the borders of pieces.
pub(super) fn large() -> String {
    (0..30_000).map(|n| format!("{n:06}🍵")).collect()
}

fn cases() -> Map<String, Value> {
    let parts = ["cases.toml", "cases_calls.toml"]
        .map(|name| fs::read_to_string(source(name)).expect("a file"));
    toml::from_str(&parts.concat().replace("LARGE", &large())).expect("a table")
}

/// Runs all cases with `handler test`.
pub(super) fn check_module(here: &Hourhand, module: &str) {
    let cases = cases();
    let fixtures = here.dir.path().join("fixtures");
    fs::create_dir(&fixtures).expect("a directory");
    for (name, case) in &cases {
        let keys = case.as_object().expect("a case").iter();
        let given = keys.filter(|(key, _)| !["expect", "real_host"].contains(&key.as_str()));
        fs::write(
            fixtures.join(format!("{name}.toml")),
            toml_pairs(given).join("\n"),
        )
        .expect("a file");
    }
    // The exit code is 1, as these fixtures expect nothing.
    let output = here.run(&[
        "handler",
        "test",
        module,
        "--fixtures",
        "fixtures",
        "--json",
    ]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let ran = report["cases"].as_array();
    let ran = ran.unwrap_or_else(|| panic!("{report}{}", String::from_utf8_lossy(&output.stderr)));
    let runs = ran
        .iter()
        .map(|case| (case["name"].as_str().expect("a name"), case["run"].clone()));
    compare(&cases, &runs.collect());
}

/// Runs the cases that need no real host with a program that prints their runs by name.
pub(super) fn check_fake_host(dir: &Path, program: &mut Command) {
    let mut cases = cases();
    cases.retain(|_, case| case["real_host"].is_null());
    for case in cases.values_mut() {
        let json = case.get("payload").map(Value::to_string);
        if case["payload_base64"].is_null() {
            let payload = case["payload_text"]
                .as_str()
                .or(json.as_deref())
                .unwrap_or_default();
            case["payload_base64"] = BASE64_STANDARD.encode(payload).into();
        }
        case["secrets"] = json!({"mail_key": MAIL_KEY});
        case["backoff_ms"] = json!(15_000 << (case["attempt"].as_u64().unwrap_or(1) - 1));
    }
    let input = dir.join("cases.json");
    fs::write(&input, json!(cases).to_string()).expect("a file");
    let output = program
        .current_dir(dir)
        .stdin(File::open(input).expect("a file"))
        .output()
        .expect("it runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    compare(
        &cases,
        &serde_json::from_slice(&output.stdout).expect("JSON"),
    );
}

fn toml_pairs<'a>(pairs: impl Iterator<Item = (&'a String, &'a Value)>) -> Vec<String> {
    pairs
        .map(|(key, value)| format!("{key:?} = {}", toml_value(value)))
        .collect()
}

fn toml_value(value: &Value) -> String {
    match value {
        Value::Object(object) => format!("{{{}}}", toml_pairs(object.iter()).join(", ")),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(toml_value).collect::<Vec<_>>().join(", ")
        ),
        _ => value.to_string(),
    }
}

/// Fails with all differences between the cases and the runs of the same names.
fn compare(cases: &Map<String, Value>, runs: &Value) {
    let mut differences = String::new();
    for (name, case) in cases {
        let (mut expect, run) = (
            json!({"outcome": "completed"}),
            comparable(runs[name].clone()),
        );
        for (key, value) in case["expect"].as_object().into_iter().flatten() {
            let mut known = COMPARED.iter().chain(&["result", "result_text"]);
            assert!(
                known.any(|known| known == key),
                "{name}: expect.{key} is not compared"
            );
            expect[key] = value.clone();
        }
        let result = if expect["result_text"].is_null() {
            "result"
        } else {
            "result_text"
        };
        for key in COMPARED
            .into_iter()
            .chain([result])
            .filter(|key| !fits(&expect[key], &run[key]))
        {
            let [expected, got] = [&expect[key], &run[key]].map(Value::to_string);
            differences +=
                &format!("{name}: {key}\n  expected {expected:.600}\n  got      {got:.600}\n");
        }
    }
    assert!(differences.is_empty(), "\n{differences}");
}

/// The run as a case describes it: with lines and JSON values in place of texts, and without defaults.
fn comparable(mut run: Value) -> Value {
    // The text `null` stays, as it differs from no result.
    let parsed = |text: &Value| match text.as_str() {
        None | Some("") => Value::Null,
        Some(json) => serde_json::from_str(json)
            .ok()
            .flatten()
            .unwrap_or_else(|| text.clone()),
    };
    run["result_text"] = run["result"].clone();
    run["result"] = parsed(&run["result"]);
    run["log"] = run["log"].as_str().unwrap_or_default().lines().collect();
    for job in run["enqueued"].as_array_mut().into_iter().flatten() {
        job["payload"] = parsed(&job["payload"]);
        // A fake host shows the rule as metadata.
        let rule = job["meta"]["hourhand.on_conflict"].take();
        if !rule.is_null() {
            job["on_conflict"] = rule;
        }
        let defaults = [
            ("on_conflict", json!("keep")),
            ("queue", job["kind"].clone()),
            ("priority", json!("normal")),
            ("delay_ms", json!(0)),
        ];
        for (key, default) in defaults {
            if job[key] == default {
                job[key] = Value::Null;
            }
        }
        job["meta"]["hourhand.parent"] = Value::Null;
        job["meta"]["hourhand.depth"] = Value::Null;
    }
    run
}

fn fits(expected: &Value, got: &Value) -> bool {
    match (expected, got) {
        (Value::String(pattern), _) if pattern == "*" => !got.is_null(),
        (Value::String(pattern), Value::String(text)) => matches(pattern, text),
        (Value::Array(expected), Value::Array(got)) => {
            expected.len() == got.len() && expected.iter().zip(got).all(|(a, b)| fits(a, b))
        }
        (Value::Object(a), Value::Object(b)) => a
            .keys()
            .chain(b.keys())
            .all(|key| fits(&expected[key], &got[key])),
        (Value::Null, Value::Object(got)) => got.values().all(Value::is_null),
        (Value::Null, Value::Array(got)) => got.is_empty(),
        _ => expected == got,
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(text) = text.strip_prefix(start) else {
        return false;
    };
    (0..=text.len()).any(|at| text.get(at..).is_some_and(|tail| matches(rest, tail)))
}
