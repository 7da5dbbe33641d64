//! Redacts statements and rows. For `record_without`, a row is a JSON object whose keys are the names of its columns.
//! A parameter or a value that is JSON is also a document of its own, like a body.

use std::collections::BTreeSet;

use serde_json::Value;

use super::Blob;
use super::scrub::in_text;
use crate::capabilities::sql::log::{RecordedAnswer, RecordedStatement, RecordedValue};
use crate::scrub::{HIDDEN, Scrub};

impl Scrub {
    /// Learns the hidden values in parameters that are JSON.
    pub(crate) fn learn_parameters(&self, statement: &RecordedStatement) {
        let documents = statement
            .parameters
            .iter()
            .filter_map(|value| self.document(&value.1));
        self.hide(
            documents
                .flat_map(|json| at(&json, self.pointers()))
                .collect(),
        );
    }

    /// Learns the hidden values of an answer.
    pub(crate) fn learn_rows(&self, answer: &RecordedAnswer) {
        let RecordedAnswer::Rows {
            columns, values, ..
        } = answer
        else {
            return;
        };
        let below: Vec<Vec<&str>> = columns
            .iter()
            .map(|(name, _)| self.pointers_below(name))
            .collect();
        let mut hidden = Vec::new();
        for (value, below) in values.iter().zip(below.iter().cycle()) {
            if let Some(json) = self.document(&value.1) {
                hidden.extend(
                    at(&json, self.pointers())
                        .into_iter()
                        .chain(at(&json, below)),
                );
            } else if let (Blob::Text(text), true) = (&value.1, below.contains(&"")) {
                hidden.push(Value::from(text.as_str()));
            }
        }
        self.hide(hidden);
    }

    /// Redacts a statement, so that it can be compared with recorded ones.
    pub(crate) fn statement(&self, mut statement: RecordedStatement) -> RecordedStatement {
        self.clean_statement(&mut statement, &mut BTreeSet::new());
        statement
    }

    pub(super) fn clean_statement(
        &self,
        statement: &mut RecordedStatement,
        left_out: &mut BTreeSet<String>,
    ) {
        self.mark(&mut statement.text);
        for value in &mut statement.parameters {
            self.clean_value("a parameter", &mut value.1, left_out);
            in_text(&mut value.1, &mut |text| self.mark(text));
            // A replay may get null in place of a hidden value, and pass that on.
            if matches!(&value.1, Blob::Text(text) if text == HIDDEN) {
                *value = RecordedValue::default();
            }
        }
    }

    /// Removes what a mark can't replace.
    pub(super) fn clean_rows(&self, answer: &mut RecordedAnswer, left_out: &mut BTreeSet<String>) {
        let RecordedAnswer::Rows {
            columns,
            values,
            last_id,
            ..
        } = answer
        else {
            return;
        };
        last_id.take_if(|id| !self.marks_for(id.to_string().as_bytes()).is_empty());
        let below: Vec<_> = columns
            .iter()
            .map(|(name, _)| (name, self.pointers_below(name)))
            .collect();
        for (value, (column, below)) in values.iter_mut().zip(below.iter().cycle()) {
            if below.contains(&"") {
                value.hide();
                left_out.insert(format!("/{} of a row", self.marked(column)));
            }
            self.clean_column(column, below, &mut value.1, left_out);
        }
    }

    /// Removes the same from the `rows` of a result, as a `.sql` handler returns them.
    pub(super) fn clean_result(&self, result: &mut Blob, left_out: &mut BTreeSet<String>) {
        let Some(mut json) = self.document(result) else {
            return;
        };
        let Some(rows) = json.get_mut("rows").and_then(Value::as_array_mut) else {
            return;
        };
        for (key, field) in rows.iter_mut().filter_map(Value::as_object_mut).flatten() {
            let repeated = key
                .rsplit_once(':')
                .filter(|(_, number)| number.parse::<u16>().is_ok());
            let column = repeated.map_or(key.as_str(), |(column, _)| column);
            let below = self.pointers_below(column);
            let mut value = Blob::Text(
                field
                    .as_str()
                    .map_or_else(|| field.to_string(), str::to_owned),
            );
            self.clean_column(column, &below, &mut value, left_out);
            *field = match value {
                _ if below.contains(&"") => Value::Null,
                Blob::Text(text) if field.is_string() => text.into(),
                value => self.json(&value.bytes()).unwrap_or_default(),
            };
        }
        *result = Blob::Text(json.to_string());
    }

    /// Removes the hidden parts of a column's value.
    fn clean_column(
        &self,
        column: &str,
        below: &[&str],
        value: &mut Blob,
        left_out: &mut BTreeSet<String>,
    ) {
        for pointer in below {
            if let Some(mut json) = self.document(value)
                && json.pointer_mut(pointer).map(Value::take).is_some()
            {
                *value = Blob::Text(json.to_string());
                left_out.insert(format!("/{}{pointer} of a row", self.marked(column)));
            }
        }
        self.clean_value("a column's value", value, left_out);
    }

    fn clean_value(&self, what: &str, value: &mut Blob, left_out: &mut BTreeSet<String>) {
        if !matches!(value, Blob::Text(text) if !is_document(text)) {
            self.blob(what, value, left_out);
        }
    }

    /// The pointers that lead into this column, without its name. An empty one means the whole value.
    fn pointers_below(&self, column: &str) -> Vec<&str> {
        let key = format!("/{}", column.replace('~', "~0").replace('/', "~1"));
        let pointers = self.pointers().iter().filter_map(|pointer| {
            let (first, rest) = pointer.split_at_checked(key.len().min(pointer.len()))?;
            let is_column = first.is_empty() || first.eq_ignore_ascii_case(&key);
            (is_column && (rest.is_empty() || rest.starts_with('/'))).then_some(rest)
        });
        pointers.collect()
    }

    /// The value as JSON, if it is an object or an array and there are pointers to look up.
    fn document(&self, value: &Blob) -> Option<Value> {
        match value {
            Blob::Text(text) if is_document(text) => self.json(text.as_bytes()),
            _ => None,
        }
    }
}

fn is_document(text: &str) -> bool {
    text.trim_start_matches('\u{feff}')
        .trim_start()
        .starts_with(['{', '['])
}

fn at(json: &Value, pointers: &[impl AsRef<str>]) -> Vec<Value> {
    pointers
        .iter()
        .filter_map(|pointer| json.pointer(pointer.as_ref()).cloned())
        .collect()
}

/// Applies `change` to the strings of an answer.
pub(super) fn each_text(answer: &mut RecordedAnswer, change: &mut dyn FnMut(&mut String)) {
    match answer {
        RecordedAnswer::Rows {
            columns,
            values,
            changed: _,
            last_id: _,
            is_dropped: _,
        } => {
            // A column without a name is named after its expression.
            columns.iter_mut().for_each(|(name, _)| change(name));
            values
                .iter_mut()
                .for_each(|value| in_text(&mut value.1, change));
        }
        RecordedAnswer::Failed {
            message,
            constraint,
            sqlstate: _,
            code: _,
        } => {
            constraint.iter_mut().chain([message]).for_each(change);
        }
        RecordedAnswer::Limit(why) | RecordedAnswer::Invalid(why) => change(why),
        RecordedAnswer::Ends | RecordedAnswer::Unfinished => {}
    }
}
