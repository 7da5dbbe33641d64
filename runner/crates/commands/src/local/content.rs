//! Bytes in fixtures and answers: as JSON if they are JSON, as text if they are text, otherwise in base64.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hourhand_util::text;
use serde_json::{Map, Value, json};

use super::TrialInputError;

/// Largest fixture, in bytes.
const FIXTURE_BYTES_MAX: u64 = 16 << 20;
/// Bytes that are not JSON are written as an object with one of these keys.
const TEXT_KEY: &str = "$text";
pub(super) const BASE64_KEY: &str = "$base64";

/// The bytes for a value: its JSON without white space, or those of `{"$text": "..."}` and `{"$base64": "..."}`.
///
/// # Errors
/// When the base64 is wrong.
pub(crate) fn value_to_bytes(value: &Value) -> Result<Bytes, String> {
    if let Some((key, Value::String(text))) = only_entry(value) {
        if key == TEXT_KEY {
            return Ok(Bytes::from(text.clone()));
        }
        if key == BASE64_KEY {
            return Ok(from_base64(text)?);
        }
    }
    Ok(Bytes::from(value.to_string()))
}

pub(super) fn only_entry(value: &Value) -> Option<(&String, &Value)> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    object.iter().next()
}

/// The value for these bytes, which [`value_to_bytes`] reads back.
pub fn bytes_to_value(bytes: &[u8]) -> Value {
    if let Ok(value) = serde_json::from_slice::<Value>(bytes)
        && only_entry(&value).is_none_or(|(key, _)| key != TEXT_KEY && key != BASE64_KEY)
    {
        return value;
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => json!({ TEXT_KEY: text }),
        Err(_) => json!({ BASE64_KEY: STANDARD.encode(bytes) }),
    }
}

/// Decodes base64.
///
/// # Errors
/// When the text is not base64.
pub fn from_base64(text: &str) -> Result<Bytes, TrialInputError> {
    STANDARD
        .decode(text)
        .map(Bytes::from)
        .map_err(|error| TrialInputError(format!("expected base64, got {text:?}: {error}")))
}

/// Reads a fixture.
///
/// # Errors
/// When it cannot be read, is too large, or is in another encoding than UTF-8 and UTF-16.
pub fn read_text(file: &Path) -> Result<String, TrialInputError> {
    let bytes = hourhand_util::file::read(file, FIXTURE_BYTES_MAX)
        .map_err(|error| TrialInputError(error.to_string()))?;
    text::decode_text(&bytes).map_err(|error| TrialInputError(error.to_string()))
}

/// Adds bytes to an answer: as text under `key`, or in base64 under `key_base64`. `None` becomes `null`.
pub fn insert_bytes(object: &mut Map<String, Value>, key: &str, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else {
        object.insert(key.to_owned(), Value::Null);
        return;
    };

    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(key.to_owned(), text.into()),
        Err(_) => object.insert(format!("{key}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// Whether two values are equal. 1 and 1.0 are.
pub fn json_equals(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => {
            a == b || (a.as_f64() == b.as_f64() && !are_both_integers(a, b))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| json_equals(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter()
                    .all(|(key, a)| b.get(key).is_some_and(|b| json_equals(a, b)))
        }
        _ => a == b,
    }
}

/// Whole numbers are compared exactly: as floating-point numbers, 2^53 and 2^53 + 1 are equal.
fn are_both_integers(a: &serde_json::Number, b: &serde_json::Number) -> bool {
    !a.is_f64() && !b.is_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_round_trip_through_json() {
        for bytes in [
            &b"3"[..],
            b"\"Bob\"",
            b"{\"a\":[1,null]}",
            b"no json",
            b"\xff\x00",
            b"",
            b"{\"$text\":\"x\"}",
        ] {
            assert_eq!(
                value_to_bytes(&bytes_to_value(bytes)).expect("a value"),
                bytes,
                "{bytes:?}"
            );
        }
        assert!(
            value_to_bytes(&json!({ "$base64": "%" }))
                .expect_err("no base64")
                .contains("expected base64")
        );
    }

    #[test]
    fn a_fixture_may_be_utf_16_and_another_encoding_is_named() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let utf16: Vec<u8> = "\u{feff}a = 'ë'"
            .encode_utf16()
            .flat_map(u16::to_be_bytes)
            .collect();
        std::fs::write(file.path(), utf16).expect("written");
        assert_eq!(read_text(file.path()).as_deref(), Ok("a = 'ë'"));
        std::fs::write(file.path(), b"a = '\xeb'").expect("written");
        assert!(
            read_text(file.path())
                .expect_err("Latin-1")
                .to_string()
                .contains("expected UTF-8")
        );
    }

    #[test]
    fn numbers_are_compared_by_their_value() {
        assert!(json_equals(
            &json!({"a": [1, 2.5]}),
            &json!({"a": [1.0, 2.5]})
        ));
        assert!(!json_equals(&json!(1), &json!(true)));
        assert!(!json_equals(&json!({"a": 1}), &json!({"a": 1, "b": 2})));
        assert!(!json_equals(
            &json!(9_007_199_254_740_993_u64),
            &json!(9_007_199_254_740_992_u64)
        ));
    }
}
