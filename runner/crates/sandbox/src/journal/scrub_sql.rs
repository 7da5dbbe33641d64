//! Redacts statements and rows. For `record_without`, a row is a JSON object whose keys are the names of its columns.
//! A parameter or a value that is JSON is also a document of its own, like a body.

use std::collections::BTreeSet;

use serde_json::Value;

use super::RecordedBytes;
use super::recorded_bytes::visit_text;
use crate::capabilities::sql::log::{RecordedSqlResult, RecordedSqlValue, RecordedStatement};
use crate::scrub::{HIDDEN_MARK, SecretScrubber};

/// The JSON pointer to a whole value.
const WHOLE_VALUE: &str = "";

impl SecretScrubber {
    /// Learns the hidden values in parameters that are JSON.
    pub(crate) fn learn_parameters(&self, statement: &RecordedStatement) {
        let mut hidden = Vec::new();
        for value in &statement.parameters {
            if let Some(json) = self.parse_document(value.blob()) {
                hidden.extend(values_at(&json, self.pointers()));
            }
        }
        self.hide_values(hidden);
    }

    /// Learns the hidden values of an answer.
    pub(crate) fn learn_rows(&self, answer: &RecordedSqlResult) {
        let RecordedSqlResult::Rows {
            columns, values, ..
        } = answer
        else {
            return;
        };
        let pointers: Vec<Vec<&str>> = columns
            .iter()
            .map(|(name, _)| self.column_pointers(name))
            .collect();

        let mut hidden = Vec::new();
        for (value, pointers) in values.iter().zip(pointers.iter().cycle()) {
            if let Some(json) = self.parse_document(value.blob()) {
                hidden.extend(values_at(&json, self.pointers()));
                hidden.extend(values_at(&json, pointers));
            } else if let RecordedBytes::Text(text) = value.blob()
                && pointers.contains(&WHOLE_VALUE)
            {
                hidden.push(Value::from(text.as_str()));
            }
        }
        self.hide_values(hidden);
    }

    /// Redacts a statement, so that it can be compared with recorded ones.
    pub(crate) fn redacted_statement(&self, mut statement: RecordedStatement) -> RecordedStatement {
        self.redact_statement(&mut statement, &mut BTreeSet::new());
        statement
    }

    pub(super) fn redact_statement(
        &self,
        statement: &mut RecordedStatement,
        left_out: &mut BTreeSet<String>,
    ) {
        self.redact(&mut statement.text);
        for value in &mut statement.parameters {
            // No text shows whether a driver's binary value, such as a range, is a hidden one.
            if statement.relayed.is_some() && value.is_bytes() && !self.pointers().is_empty() {
                *value = RecordedSqlValue::default();
            }

            self.redact_value("a parameter", value.blob_mut(), left_out);
            visit_text(value.blob_mut(), &mut |text| self.redact(text));

            // A replay may get null in place of a hidden value, and pass that on.
            if matches!(value.blob(), RecordedBytes::Text(text) if text == HIDDEN_MARK) {
                *value = RecordedSqlValue::default();
            }
        }
    }

    /// Removes the hidden values of an answer that a mark can't replace.
    pub(super) fn redact_rows(
        &self,
        answer: &mut RecordedSqlResult,
        left_out: &mut BTreeSet<String>,
    ) {
        let RecordedSqlResult::Rows {
            columns,
            values,
            last_id,
            relayed,
            ..
        } = answer
        else {
            return;
        };

        if let Some(head) = relayed.as_ref().filter(|_| !self.pointers().is_empty()) {
            for (value, column) in values.iter_mut().zip(head.columns.iter().cycle()) {
                if value.is_bytes() && column.may_contain_other_values() {
                    *value = RecordedSqlValue::default();
                    left_out
                        .insert("a row's binary value, which may contain a hidden one".to_owned());
                }
            }
        }

        let is_hidden = |id: u64| !self.marks_for(id.to_string().as_bytes()).is_empty();
        if last_id.is_some_and(is_hidden) {
            *last_id = None;
        }

        let pointers: Vec<_> = columns
            .iter()
            .map(|(name, _)| (name, self.column_pointers(name)))
            .collect();
        for (value, (column, pointers)) in values.iter_mut().zip(pointers.iter().cycle()) {
            if pointers.contains(&WHOLE_VALUE) {
                value.hide();
                left_out.insert(format!("/{} of a row", self.redacted(column)));
            }
            self.redact_column(column, pointers, value.blob_mut(), left_out);
        }
    }

    /// Removes hidden values from the `rows` of a result, as a `.sql` handler returns them.
    pub(super) fn redact_result_rows(
        &self,
        result: &mut RecordedBytes,
        left_out: &mut BTreeSet<String>,
    ) {
        let Some(mut json) = self.parse_document(result) else {
            return;
        };
        let Some(rows) = json.get_mut("rows").and_then(Value::as_array_mut) else {
            return;
        };

        for (key, field) in rows.iter_mut().filter_map(Value::as_object_mut).flatten() {
            // The key of a repeated column ends with a number, as in `name:2`.
            let column = match key.rsplit_once(':') {
                Some((column, number)) if number.parse::<u16>().is_ok() => column,
                _ => key.as_str(),
            };
            let pointers = self.column_pointers(column);

            let mut value = match field.as_str() {
                Some(text) => RecordedBytes::Text(text.to_owned()),
                None => RecordedBytes::Text(field.to_string()),
            };
            self.redact_column(column, &pointers, &mut value, left_out);

            *field = match value {
                _ if pointers.contains(&WHOLE_VALUE) => Value::Null,
                RecordedBytes::Text(text) if field.is_string() => text.into(),
                value => self.parse_json(&value.bytes()).unwrap_or_default(),
            };
        }

        *result = RecordedBytes::Text(json.to_string());
    }

    /// Removes the hidden parts of a column's value.
    fn redact_column(
        &self,
        column: &str,
        pointers: &[&str],
        value: &mut RecordedBytes,
        left_out: &mut BTreeSet<String>,
    ) {
        for pointer in pointers {
            if let Some(mut json) = self.parse_document(value)
                && let Some(hidden) = json.pointer_mut(pointer)
            {
                *hidden = Value::Null;
                *value = RecordedBytes::Text(json.to_string());
                left_out.insert(format!("/{}{pointer} of a row", self.redacted(column)));
            }
        }
        self.redact_value("a column's value", value, left_out);
    }

    fn redact_value(
        &self,
        label: &str,
        value: &mut RecordedBytes,
        left_out: &mut BTreeSet<String>,
    ) {
        let is_plain_text = matches!(value, RecordedBytes::Text(text) if !is_document(text));
        if !is_plain_text {
            self.redact_blob(label, value, left_out);
        }
    }

    /// The pointers that lead into this column, without its name. An empty one means the whole value.
    fn column_pointers(&self, column: &str) -> Vec<&str> {
        let key = format!("/{}", column.replace('~', "~0").replace('/', "~1"));
        let pointers = self.pointers().iter().filter_map(|pointer| {
            let (first, rest) = pointer.split_at_checked(key.len().min(pointer.len()))?;
            let is_column = first.is_empty() || first.eq_ignore_ascii_case(&key);
            let is_whole_segment = rest.is_empty() || rest.starts_with('/');
            (is_column && is_whole_segment).then_some(rest)
        });
        pointers.collect()
    }

    /// The value as JSON, if it is an object or an array and there are pointers to look up.
    fn parse_document(&self, value: &RecordedBytes) -> Option<Value> {
        match value {
            RecordedBytes::Text(text) if is_document(text) => self.parse_json(text.as_bytes()),
            _ => None,
        }
    }
}

fn is_document(text: &str) -> bool {
    text.trim_start_matches('\u{feff}')
        .trim_start()
        .starts_with(['{', '['])
}

fn values_at(json: &Value, pointers: &[impl AsRef<str>]) -> Vec<Value> {
    pointers
        .iter()
        .filter_map(|pointer| json.pointer(pointer.as_ref()).cloned())
        .collect()
}

/// Applies `change` to the strings of an answer.
pub(super) fn visit_texts(answer: &mut RecordedSqlResult, change: &mut dyn FnMut(&mut String)) {
    match answer {
        RecordedSqlResult::Rows {
            columns,
            values,
            changed: _,
            last_id: _,
            is_dropped: _,
            relayed: _,
        } => {
            // A column without a name is named after its expression.
            for (name, _) in columns {
                change(name);
            }
            for value in values {
                visit_text(value.blob_mut(), change);
            }
        }
        RecordedSqlResult::Failed {
            message,
            constraint,
            sqlstate: _,
            code: _,
        } => {
            if let Some(constraint) = constraint {
                change(constraint);
            }
            change(message);
        }
        RecordedSqlResult::Limit(reason) | RecordedSqlResult::Invalid(reason) => change(reason),
        RecordedSqlResult::Ends | RecordedSqlResult::Unfinished => {}
    }
}
