//! Gives a replay values in place of those that `record_without` has left out, so that a typed handler can decode its inputs.
//!
//! A hidden value is `null` in the journal's JSON. The journal also has its type: one letter for each `null` of that document.

use std::collections::BTreeMap;

use serde_json::Value;

use super::scrub::{each_input_blob, in_text};
use super::{Blob, Journal};
use crate::capabilities::sql::log::RecordedAnswer;
use crate::scrub::{HIDDEN, Scrub};

/// Stands in for a number that is long enough to be hidden everywhere. It fits 16 bits, and is rare in real data.
const NUMBER: u16 = 31_013;

/// The letters of the documents with hidden values, by their place in [`each_input`].
pub(super) type HiddenTypes = BTreeMap<usize, String>;

impl Journal {
    /// The pointers of `record_without` that have removed a value.
    pub fn hidden_pointers(&self) -> impl Iterator<Item = &str> {
        let places = self
            .left_out
            .iter()
            .filter_map(|what| Some(what.rsplit_once(" of ")?.0));
        places.filter(|place| place.starts_with('/'))
    }
}

impl Scrub {
    /// Prepares a stored journal for a replay. The payload becomes `payload`, the job's own, if it differs only in what
    /// the journal hides. All other hidden values get stand-ins of their type.
    pub fn fill_in(&self, journal: &Journal, payload: &[u8]) -> Journal {
        let mut given = self.restore(journal.clone());
        let (types, mut has_number) = (std::mem::take(&mut given.inputs.hidden_types), false);
        each_input(&mut given, &mut |place, text| {
            let Some((letters, mut json)) = types.get(&place).zip(self.json(text.as_bytes()))
            else {
                return;
            };
            fill(&mut json, &mut letters.chars());
            has_number |= letters.contains('N');
            *text = json.to_string();
        });
        for answer in &mut given.inputs.sql {
            let RecordedAnswer::Rows { values, .. } = answer else {
                continue;
            };
            values
                .iter_mut()
                .for_each(|value| has_number |= value.fill_in(NUMBER));
        }
        // Copies of the stand-in are then hidden as those of the real value were, and compare equal.
        self.hide(has_number.then(|| NUMBER.into()).into_iter().collect());

        let mut with_payload = journal.clone();
        with_payload.job.payload = Blob::of(payload);
        let [was, now] = self.clean([journal.clone(), with_payload]);
        if was.job.payload == now.job.payload {
            given.job.payload = Blob::of(payload);
        }
        given
    }

    /// Runs `remove`, and notes the types of the input values that it replaces with `null`.
    pub(super) fn noting_types(&self, journal: &mut Journal, remove: impl FnOnce(&mut Journal)) {
        let mut before = BTreeMap::new();
        if !self.pointers().is_empty() {
            each_input(journal, &mut |place, text| {
                drop(before.insert(place, text.clone()))
            });
        }
        remove(journal);
        let mut types = HiddenTypes::new();
        each_input(journal, &mut |place, text| {
            let Some(was) = before.get(&place).filter(|was| *was != text) else {
                return;
            };
            if let Some((was, now)) = self.json(was.as_bytes()).zip(self.json(text.as_bytes())) {
                note(&was, &now, types.entry(place).or_default());
            }
        });
        journal.inputs.hidden_types.extend(types);
    }
}

/// Applies `change` to each input that may be a JSON document, with its place among them.
fn each_input(journal: &mut Journal, change: &mut dyn FnMut(usize, &mut String)) {
    let mut place = 0;
    let mut visit = |blob: &mut Blob| {
        in_text(blob, &mut |text| change(place, text));
        place += 1;
    };
    each_input_blob(journal, &mut |_, blob| visit(blob));
    for answer in &mut journal.inputs.sql {
        let RecordedAnswer::Rows { values, .. } = answer else {
            continue;
        };
        values.iter_mut().for_each(|value| visit(&mut value.1));
    }
}

/// Adds a letter for each `null` in `now`: the type of the value that `was` has there.
fn note(was: &Value, now: &Value, letters: &mut String) {
    match now {
        Value::Null => letters.push(match was {
            Value::Null => '-',
            Value::Bool(_) => 'b',
            Value::Number(number) if number.to_string().len() < crate::scrub::BYTES_MIN => 'n',
            Value::Number(_) => 'N',
            Value::String(_) => 's',
            Value::Array(_) => 'a',
            Value::Object(_) => 'o',
        }),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .for_each(|(at, now)| note(&was[at], now, letters)),
        Value::Object(fields) => fields
            .iter()
            .for_each(|(key, now)| note(&was[key], now, letters)),
        _ => {}
    }
}

/// Replaces each `null` with the stand-in that its letter names.
fn fill(json: &mut Value, letters: &mut std::str::Chars<'_>) {
    match json {
        Value::Null => {
            *json = match letters.next() {
                Some('b') => false.into(),
                Some('n') => 1.into(),
                Some('N') => NUMBER.into(),
                Some('s') => HIDDEN.into(),
                Some('a') => Value::Array(Vec::new()),
                Some('o') => Value::Object(serde_json::Map::new()),
                _ => Value::Null,
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, letters)),
        Value::Object(fields) => fields.values_mut().for_each(|field| fill(field, letters)),
        _ => {}
    }
}
