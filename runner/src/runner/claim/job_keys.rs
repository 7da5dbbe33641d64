//! Assigns a key to claimed jobs that have none, if their kind's manifest names a payload field for it.

use hourhand_core::job::{KEY_BYTES_MAX, Key};
use hourhand_core::outcome::capped;
use hourhand_store::{ClaimedJob, GetsKey};
use serde_json::Value;

use crate::runner::shared::served::Served;

/// Removes from `jobs` those that belong in the line of a key, and returns them with the key set.
pub(crate) fn take_unkeyed(served: &Served, jobs: &mut Vec<ClaimedJob>) -> Vec<GetsKey> {
    let mut unkeyed = Vec::new();
    jobs.retain_mut(|claimed| {
        let key = if claimed.lane.is_for_keys() { None } else { key_of(served, claimed) };
        let Some(key) = key else { return true };
        key.as_key().put(&mut claimed.job.meta);
        let rate = served.handler(&claimed.job.kind).and_then(|handler| handler.fleet.limits.kind.rate);
        unkeyed.push(GetsKey { job: claimed.clone(), rate });
        false
    });
    unkeyed
}

/// An owned version of `Key`.
enum Found {
    Ordering(String),
    Limit(String),
    AfterBatch(String),
}

impl Found {
    fn as_key(&self) -> Key<'_> {
        match self {
            Self::Ordering(key) => Key::Ordering(key),
            Self::Limit(key) => Key::Limit(key),
            Self::AfterBatch(batch) => Key::AfterBatch(batch),
        }
    }
}

fn key_of(served: &Served, claimed: &ClaimedJob) -> Option<Found> {
    // A client that predates keys may have enqueued a job with a key into the ordinary lane.
    match claimed.job.key() {
        Some(Key::Ordering(key)) => return Some(Found::Ordering(key.to_owned())),
        Some(Key::Limit(key)) => return Some(Found::Limit(key.to_owned())),
        Some(Key::AfterBatch(batch)) => return Some(Found::AfterBatch(batch.to_owned())),
        None => {}
    }
    let handler = served.handler(&claimed.job.kind)?;
    key_at(&claimed.job.payload, handler.fleet.key_from.as_deref()?).map(Found::Limit)
}

/// The value at a JSON pointer in the payload, as text, truncated if long. `None` if it is missing, empty, `null`, an object or an array.
fn key_at(payload: &[u8], pointer: &str) -> Option<String> {
    let payload: Value = serde_json::from_slice(payload).ok()?;
    let text = match payload.pointer(pointer)? {
        Value::String(text) => text.replace(char::is_control, "?"),
        Value::Number(number) => number.to_string(),
        Value::Bool(is) => is.to_string(),
        Value::Null | Value::Array(_) | Value::Object(_) => return None,
    };
    Some(capped(text, KEY_BYTES_MAX)).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_text_at_its_place() {
        let payload =
            r#"{"customer":{"id":9007199254740993,"name":"a\nb"},"tags":["x"],"none":null,"is":true}"#;
        for (pointer, key) in [
            ("/customer/id", Some("9007199254740993")),
            ("/customer/name", Some("a?b")),
            ("/tags/0", Some("x")),
            ("/is", Some("true")),
            ("/none", None),
            ("/tags", None),
            ("/nothing", None),
        ] {
            assert_eq!(key_at(payload.as_bytes(), pointer).as_deref(), key, "{pointer}");
        }
        assert_eq!(key_at(b"no JSON", "/a"), None);
        assert_eq!(
            key_at(format!(r#"{{"a":"{}"}}"#, "k".repeat(500)).as_bytes(), "/a").map(|key| key.len()),
            Some(200)
        );
    }
}
