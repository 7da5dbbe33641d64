//! Writes the actual results into a case as expected results.

use std::fmt::Write;

use hourhand_commands::local::report::{OutcomeReasonAndDelay, child_to_json, reason_and_delay};
use hourhand_commands::local::trial::LocalTrialResult;
use hourhand_commands::local::{content, format_exact_duration, state};
use hourhand_core::call_stack;
use hourhand_core::job::NewJob;
use serde_json::Value;

use super::case::HandlerTestCase;
use super::compare::{find_mismatches, line_expectations};

/// The text of the case with a new table `[expect]`. The rest is unchanged.
///
/// # Errors
/// When the text cannot be changed safely.
pub(super) fn blessed_text(
    case: &HandlerTestCase,
    trial: &LocalTrialResult,
) -> Result<String, String> {
    const UNSAFE_EDIT: &str =
        "the case cannot be changed safely: move [expect] to its end, or change it by hand";

    let text = replace_expect_table(&case.text, &render_expect_table(case, trial));

    // The edit is by lines, so a reparse verifies that only the expectations have changed.
    let reparsed =
        HandlerTestCase::parse(&case.file, text.clone()).map_err(|_| UNSAFE_EDIT.to_owned())?;
    let same_job =
        format!("{:?}", reparsed.job) == format!("{:?}", case.job) && reparsed.kind == case.kind;
    let passes = reparsed
        .expect
        .is_some_and(|expect| find_mismatches(&expect, trial).is_empty());

    if same_job && passes {
        Ok(text)
    } else {
        Err(UNSAFE_EDIT.to_owned())
    }
}

/// `text` with the table `[expect]` and its subtables replaced, or added at the end.
fn replace_expect_table(text: &str, table: &str) -> String {
    let mut output = String::new();
    let mut is_in_expect = false;
    let mut is_written = false;

    for line in text.split_inclusive('\n') {
        if let Some(header) = line.trim().strip_prefix('[') {
            let name = header.trim_start_matches('[').trim();
            is_in_expect = name.starts_with("expect.") || name.starts_with("expect]");
        }

        if !is_in_expect {
            output.push_str(line);
        } else if !is_written {
            is_written = true;
            output.push_str(table);
        }
    }

    if !is_written {
        if !output.is_empty() && !output.ends_with('\n') {
            output.push('\n');
        }
        if !output.is_empty() {
            output.push('\n');
        }
        output.push_str(table);
    }
    output
}

/// The `[expect]` table that `trial` satisfies. An empty list or an unchanged state is included
/// only if the case had that key before.
fn render_expect_table(case: &HandlerTestCase, trial: &LocalTrialResult) -> String {
    let mut table = String::from("[expect]\n");
    let mut add_entry = |key: &str, value: String| {
        let _ = writeln!(table, "{key} = {value}");
    };
    let previous = case.expect.clone().unwrap_or_default();

    let OutcomeReasonAndDelay {
        reason,
        message,
        delay_ms,
    } = reason_and_delay(&trial.outcome);
    add_entry("outcome", toml_string(trial.outcome.as_str()));
    if let Some(reason) = reason {
        add_entry("reason", toml_string(reason));
    }
    // Lines and inlining change with each build.
    if let Some(message) = message.map(call_stack::strip) {
        // Keeps a shorter text that still matches.
        let kept = previous
            .message
            .clone()
            .filter(|part| message.contains(part));
        add_entry("message", toml_string(kept.as_deref().unwrap_or(message)));
    }
    if let Some(delay_ms) = delay_ms {
        add_entry("delay", toml_string(&format_exact_duration(delay_ms)));
    }
    if let Some(result) = &trial.result {
        let (key, value) = result_entry(result);
        add_entry(key, value);
    }

    if previous.enqueued.is_some() || !trial.children.is_empty() {
        let children: Vec<String> = trial.children.iter().map(enqueued_job_toml).collect();
        add_entry("enqueued", format!("[{}]", children.join(", ")));
    }
    if previous.requests.is_some() || !trial.requests.is_empty() {
        let requests: Vec<String> = trial
            .requests
            .iter()
            .map(|request| toml_string(request))
            .collect();
        add_entry("requests", format!("[{}]", requests.join(", ")));
    }
    for list in line_expectations(&previous, trial) {
        if list.expected.is_some() || !list.actual.is_empty() {
            add_entry(list.key, multiline_toml_array(&list.actual));
        }
    }

    let logs: Vec<String> = previous
        .logs
        .iter()
        .filter(|part| trial.log.contains(*part))
        .map(|part| toml_string(part))
        .collect();
    if !logs.is_empty() {
        add_entry("logs", format!("[{}]", logs.join(", ")));
    }

    let state = state::entries_to_json(&trial.state_after);
    if (previous.state.is_some() || trial.state_after != trial.state_before)
        && let Some(state) = inline_toml(&Value::Object(state))
    {
        add_entry("state", state);
    }
    table
}

/// An item of `enqueued`: the job's kind with its payload, or the kind alone if TOML can't express
/// the payload.
fn enqueued_job_toml(job: &NewJob) -> String {
    match inline_toml(&content::bytes_to_value(&job.payload)) {
        Some(payload) => format!(
            "{{ kind = {}, payload = {payload} }}",
            toml_string(job.kind.as_str())
        ),
        None => toml_string(child_to_json(job)["kind"].as_str().unwrap_or_default()),
    }
}

fn multiline_toml_array(items: &[String]) -> String {
    if items.is_empty() {
        return "[]".to_owned();
    }

    let lines: String = items
        .iter()
        .map(|item| format!("\n    {},", toml_string(item)))
        .collect();
    format!("[{lines}\n]")
}

/// The key and TOML value for a result: as JSON if possible, else as text, else in base64.
fn result_entry(result: &[u8]) -> (&'static str, String) {
    let json = serde_json::from_slice::<Value>(result).ok();
    if let Some(value) = json.as_ref().and_then(inline_toml) {
        return ("result", value);
    }

    match std::str::from_utf8(result) {
        Ok(text) => ("result_text", toml_string(text)),
        Err(_) => {
            let encoded = content::bytes_to_value(result);
            let base64 = encoded["$base64"].as_str().unwrap_or_default();
            ("result_base64", toml_string(base64))
        }
    }
}

/// A value on one line of TOML. `None` for `null` and for numbers that TOML does not have.
fn inline_toml(value: &Value) -> Option<String> {
    Some(match value {
        Value::Null => return None,
        Value::Bool(value) => value.to_string(),
        Value::Number(number) if number.is_i64() => number.to_string(),
        Value::Number(number) if number.is_f64() => {
            let text = number.to_string();
            if text.contains(['.', 'e']) {
                text
            } else {
                format!("{text}.0")
            }
        }
        Value::Number(_) => return None,
        Value::String(text) => toml_string(text),
        Value::Array(values) => {
            let values: Option<Vec<String>> = values.iter().map(inline_toml).collect();
            format!("[{}]", values?.join(", "))
        }
        Value::Object(object) if object.is_empty() => "{}".to_owned(),
        Value::Object(object) => {
            let entry = |(key, value): (&String, &Value)| {
                Some(format!("{} = {}", toml_key(key), inline_toml(value)?))
            };
            let entries: Option<Vec<String>> = object.iter().map(entry).collect();
            format!("{{ {} }}", entries?.join(", "))
        }
    })
}

fn toml_key(key: &str) -> String {
    let may_be_bare = !key.is_empty()
        && key
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-');
    if may_be_bare {
        key.to_owned()
    } else {
        toml_string(key)
    }
}

/// A TOML string on one line.
fn toml_string(text: &str) -> String {
    let would_need_escapes = text.contains(['"', '\\']);
    let fits_literal_string = !text.contains('\'') && !text.chars().any(char::is_control);
    if would_need_escapes && fits_literal_string {
        return format!("'{text}'");
    }

    let mut quoted = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            '\r' => quoted.push_str("\\r"),
            c if c.is_control() => {
                let _ = write!(quoted, "\\u{:04X}", c as u32);
            }
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_in_toml_reads_back() {
        for value in [
            json!("it's \"so\" \\ \n\t\u{1}\u{7f}é"),
            json!("{\"a\":1}"),
            json!([1, -2.5, 1e300, true, [], {}]),
            json!({"a b": {"c": "x"}, "": "empty", "π": 3.0}),
            json!(i64::MIN),
        ] {
            let text = format!("value = {}", inline_toml(&value).expect("TOML"));
            let read: Value =
                toml::from_str(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(read["value"], value, "{text}");
        }
        assert_eq!(inline_toml(&json!({"a": [null]})), None);
        assert_eq!(inline_toml(&json!(u64::MAX)), None);
    }

    #[test]
    fn only_the_expect_table_is_replaced() {
        let new = "[expect]\noutcome = \"dead\"\n";
        for (before, after) in [
            ("", "[expect]\noutcome = \"dead\"\n"),
            (
                "payload = 1",
                "payload = 1\n\n[expect]\noutcome = \"dead\"\n",
            ),
            (
                "# c\npayload = 1\n[expect]\na = 1\n[expect.state]\nb = 1\n",
                "# c\npayload = 1\n[expect]\noutcome = \"dead\"\n",
            ),
            (
                "[expect]\na = 1\n[state]\nb = 1\n",
                "[expect]\noutcome = \"dead\"\n[state]\nb = 1\n",
            ),
        ] {
            assert_eq!(replace_expect_table(before, new), after, "{before:?}");
        }
    }
}
