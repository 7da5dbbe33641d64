//! State without a store: read from a fixture, and changed by an attempt.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::effects::{JobProgress, StateChange, StateEffects, StateSnapshot, StateValue};
use hourhand_core::names::Name;
use hourhand_sandbox::{HostServiceError, HostServices};
use parking_lot::Mutex;
use serde_json::{Map, Value};

use super::{TrialInputError, content};

/// The entries of the handler's bucket, by key.
pub type HandlerStateMap = BTreeMap<String, Bytes>;

/// The entries for an object of values.
///
/// # Errors
/// When a value is wrong.
pub fn entries_from_json(values: &Map<String, Value>) -> Result<HandlerStateMap, TrialInputError> {
    let mut entries = HandlerStateMap::new();
    for (key, value) in values {
        let bytes = content::value_to_bytes(value)
            .map_err(|error| TrialInputError(format!("state entry {key:?}: {error}")))?;
        entries.insert(key.clone(), bytes);
    }
    Ok(entries)
}

/// The object of values for these entries.
pub fn entries_to_json(entries: &HandlerStateMap) -> Map<String, Value> {
    entries
        .iter()
        .map(|(key, bytes)| (key.clone(), content::bytes_to_value(bytes)))
        .collect()
}

/// The entries after these changes, as in a store.
///
/// # Errors
/// When a number is added to an entry that is not an integer. In a store that is a conflict.
pub(crate) fn apply_changes(
    before: &HandlerStateMap,
    effects: &StateEffects,
) -> Result<HandlerStateMap, String> {
    let mut after = before.clone();
    for (key, change) in &effects.changes {
        match change {
            StateChange::Set(value) => {
                after.insert(key.clone(), value.clone());
            }
            StateChange::Delete => {
                after.remove(key);
            }
            StateChange::Add(by) => {
                let sum = add_to_counter(after.get(key), *by).ok_or_else(|| {
                    format!(
                        "state entry {key:?}: expected a 64-bit integer to which {by} can be added"
                    )
                })?;
                after.insert(key.clone(), Bytes::from(sum.to_string()));
            }
        }
    }
    Ok(after)
}

fn add_to_counter(value: Option<&Bytes>, by: i64) -> Option<i64> {
    let current: i64 = match value {
        Some(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok()?,
        None => 0,
    };
    current.checked_add(by)
}

/// Serves state to one running job, and records its progress.
#[derive(Debug)]
pub(crate) struct TrialHostServices {
    entries: HandlerStateMap,
    progress: Mutex<Vec<JobProgress>>,
}

/// Maximum number of progress reports that are kept. The oldest are dropped.
const PROGRESS_MAX: usize = 100;

impl TrialHostServices {
    /// With these entries in the handler's bucket.
    pub(crate) fn new(entries: HandlerStateMap) -> Self {
        Self {
            entries,
            progress: Mutex::default(),
        }
    }

    /// The progress reports, in order.
    pub(crate) fn progress(&self) -> Vec<JobProgress> {
        self.progress.lock().clone()
    }
}

#[async_trait]
impl HostServices for TrialHostServices {
    async fn read_state(
        &self,
        _bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError> {
        let value = |key: &String| {
            Some(StateValue {
                value: self.entries.get(key)?.clone(),
                version: 1,
            })
        };
        Ok(StateSnapshot {
            values: keys.iter().map(value).collect(),
            entries: self.entries.len() as u64,
            bytes: self
                .entries
                .iter()
                .map(|(key, value)| (key.len() + value.len()) as u64)
                .sum(),
        })
    }

    fn progress(&self, progress: JobProgress) {
        let mut all = self.progress.lock();
        if all.len() == PROGRESS_MAX {
            all.remove(0);
        }
        all.push(progress);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn entries_from(value: &Value) -> HandlerStateMap {
        entries_from_json(value.as_object().expect("an object")).expect("entries")
    }

    #[tokio::test]
    async fn entries_are_found_with_their_sizes() {
        let services = TrialHostServices::new(entries_from(&json!({"visits": 12, "first": "Bob"})));
        let keys = ["first".to_owned(), "none".to_owned()];
        let found = services
            .read_state(&Name::new("b").expect("a name"), &keys)
            .await
            .expect("found");
        assert_eq!(
            found.values[0].as_ref().map(|found| &found.value[..]),
            Some(&b"\"Bob\""[..])
        );
        assert_eq!(
            (found.values[1].as_ref(), found.entries, found.bytes),
            (None, 2, 6 + 2 + 5 + 5)
        );
    }

    #[test]
    fn changes_are_made_as_a_store_makes_them() {
        let before = entries_from(&json!({"a": 1, "b": "x", "c": true}));
        let changes = vec![
            ("a".to_owned(), StateChange::Add(-3)),
            ("b".to_owned(), StateChange::Delete),
            (
                "c".to_owned(),
                StateChange::Set(Bytes::from_static(b"false")),
            ),
            ("d".to_owned(), StateChange::Add(7)),
        ];
        let effects = StateEffects {
            changes,
            ..StateEffects::unbounded(Name::new("b").expect("a name"))
        };
        let after = apply_changes(&before, &effects).expect("no conflict");
        assert_eq!(
            Value::Object(entries_to_json(&after)),
            json!({"a": -2, "c": false, "d": 7})
        );
        let changes = vec![("b".to_owned(), StateChange::Add(1))];
        let conflict =
            apply_changes(&before, &StateEffects { changes, ..effects }).expect_err("no number");
        assert!(conflict.contains("\"b\""), "{conflict}");
    }
}
