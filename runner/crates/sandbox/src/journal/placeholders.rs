//! Gives a replay values in place of those that `record_without` has left out, so that a typed handler can decode its inputs.
//!
//! A hidden value is `null` in the journal's JSON. The journal also has its type: one letter for each `null` of that document.

use std::collections::BTreeMap;

use serde_json::Value;

use super::recorded_bytes::visit_text;
use super::scrub::visit_input_blobs;
use super::{Journal, RecordedBytes};
use crate::capabilities::sql::log::RecordedSqlResult;
use crate::scrub::{HIDDEN_MARK, SecretScrubber};

/// Stands in for a number that is long enough to be hidden everywhere. It fits 16 bits, and is rare in real data.
const PLACEHOLDER_NUMBER: u16 = 31_013;

/// The type letters of the documents with hidden values, by their index in [`visit_input_documents`].
pub(super) type RedactedValueTypes = BTreeMap<usize, String>;

impl Journal {
    /// The pointers of `record_without` that have removed a value.
    pub fn hidden_pointers(&self) -> impl Iterator<Item = &str> {
        self.left_out
            .iter()
            .filter_map(|description| description.rsplit_once(" of "))
            .map(|(removed, _)| removed)
            .filter(|removed| removed.starts_with('/'))
    }
}

impl SecretScrubber {
    /// Prepares a stored journal for a replay. The payload becomes `payload`, the job's own, if it differs only in what
    /// the journal hides. All other hidden values get stand-ins of their type.
    pub fn prepare_replay(&self, journal: &Journal, payload: &[u8]) -> Journal {
        let mut prepared = self.restore_secrets(journal.clone());
        let types = std::mem::take(&mut prepared.inputs.hidden_types);

        let mut has_number = false;
        visit_input_documents(&mut prepared, &mut |index, text| {
            let Some((letters, mut json)) = types.get(&index).zip(self.parse_json(text.as_bytes()))
            else {
                return;
            };
            fill_placeholders(&mut json, &mut letters.chars());
            has_number |= letters.contains('N');
            *text = json.to_string();
        });
        for answer in &mut prepared.inputs.sql {
            let RecordedSqlResult::Rows { values, .. } = answer else {
                continue;
            };
            for value in values {
                has_number |= value.fill_in_placeholder(PLACEHOLDER_NUMBER);
            }
        }

        // Copies of the stand-in are then hidden as those of the real value were, and compare equal.
        if has_number {
            self.hide_values(vec![PLACEHOLDER_NUMBER.into()]);
        }

        let mut with_payload = journal.clone();
        with_payload.job.payload = RecordedBytes::from_bytes(payload);
        let [recorded, current] = self.redact_journals([journal.clone(), with_payload]);
        if recorded.job.payload == current.job.payload {
            prepared.job.payload = RecordedBytes::from_bytes(payload);
        }
        prepared
    }

    /// Runs `remove`, and notes the types of the input values that it replaces with `null`.
    pub(super) fn record_removed_types(
        &self,
        journal: &mut Journal,
        remove: impl FnOnce(&mut Journal),
    ) {
        let mut before = BTreeMap::new();
        if !self.pointers().is_empty() {
            visit_input_documents(journal, &mut |index, text| {
                before.insert(index, text.clone());
            });
        }

        remove(journal);

        let mut types = RedactedValueTypes::new();
        visit_input_documents(journal, &mut |index, text| {
            let Some(original) = before.get(&index).filter(|original| *original != text) else {
                return;
            };
            if let Some(original) = self.parse_json(original.as_bytes())
                && let Some(redacted) = self.parse_json(text.as_bytes())
            {
                append_type_letters(&original, &redacted, types.entry(index).or_default());
            }
        });
        journal.inputs.hidden_types.extend(types);
    }
}

/// Applies `change` to each input that may be a JSON document, with its index among them.
fn visit_input_documents(journal: &mut Journal, change: &mut dyn FnMut(usize, &mut String)) {
    let mut index = 0;
    let mut visit = |blob: &mut RecordedBytes| {
        visit_text(blob, &mut |text| change(index, text));
        index += 1;
    };

    visit_input_blobs(journal, &mut |_, blob| visit(blob));
    for answer in &mut journal.inputs.sql {
        let RecordedSqlResult::Rows { values, .. } = answer else {
            continue;
        };
        for value in values {
            visit(value.blob_mut());
        }
    }
}

/// Adds a letter for each `null` in `redacted`: the type of the value that `original` has there.
fn append_type_letters(original: &Value, redacted: &Value, letters: &mut String) {
    match redacted {
        Value::Null => letters.push(match original {
            Value::Null => '-',
            Value::Bool(_) => 'b',
            Value::Number(number) if number.to_string().len() < crate::scrub::VALUE_BYTES_MIN => {
                'n'
            }
            Value::Number(_) => 'N',
            Value::String(_) => 's',
            Value::Array(_) => 'a',
            Value::Object(_) => 'o',
        }),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                append_type_letters(&original[index], item, letters);
            }
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                append_type_letters(&original[key], field, letters);
            }
        }
        _ => {}
    }
}

/// Replaces each `null` with the stand-in that its letter names.
fn fill_placeholders(json: &mut Value, letters: &mut std::str::Chars<'_>) {
    match json {
        Value::Null => {
            *json = match letters.next() {
                Some('b') => false.into(),
                Some('n') => 1.into(),
                Some('N') => PLACEHOLDER_NUMBER.into(),
                Some('s') => HIDDEN_MARK.into(),
                Some('a') => Value::Array(Vec::new()),
                Some('o') => Value::Object(serde_json::Map::new()),
                _ => Value::Null,
            }
        }
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| fill_placeholders(item, letters)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| fill_placeholders(field, letters)),
        _ => {}
    }
}
