//! Parses the values of a job from their JSON text.

use std::collections::HashSet;
use std::fmt;
use std::fmt::Display;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use hourhand_core::job::{META_BYTES_MAX, PAYLOAD_BYTES_MAX, facts};
use hourhand_util::units;
use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::fields::excerpt;

/// The longest JSON text of a word, a duration or a time.
const WORD_BYTES_MAX: usize = 1 << 10;
/// The longest JSON text of `meta`: the largest valid one fits with escapes and indentation.
const META_TEXT_BYTES_MAX: usize = 32 * META_BYTES_MAX;

pub(super) fn parse_payload(text: Option<&str>, base64: Option<&str>) -> Result<Bytes, String> {
    match (text, base64) {
        (None, None) => Ok(Bytes::new()),
        (Some(_), Some(_)) => {
            Err("payload_base64: expected either payload or payload_base64, got both".to_owned())
        }
        (Some(raw), None) if raw.len() > PAYLOAD_BYTES_MAX => {
            Err(payload_too_large("payload", raw.len()))
        }
        (Some(raw), None) => Ok(Bytes::copy_from_slice(raw.as_bytes())),
        (None, Some(raw)) => decode_base64_payload(raw),
    }
}

fn decode_base64_payload(raw: &str) -> Result<Bytes, String> {
    const PADDING_BYTES_MAX: usize = 2;

    // Ruby and MIME break the lines.
    let mut text = parse_string("payload_base64", raw)?;
    text.retain(|c| c != '\n' && c != '\r');

    // Four characters are three bytes: do not decode a payload that is too large.
    let padded_bytes = text.len() / 4 * 3;
    if padded_bytes > PAYLOAD_BYTES_MAX + PADDING_BYTES_MAX {
        return Err(payload_too_large("payload_base64", padded_bytes));
    }

    let bytes = BASE64.decode(&text).map_err(|error| {
        format!("payload_base64: expected base64 with the standard alphabet and padding: {error}")
    })?;
    Ok(bytes.into())
}

fn payload_too_large(key: &str, bytes: usize) -> String {
    format!("{key}: payload of {bytes} bytes: expected at most {PAYLOAD_BYTES_MAX} (1 MiB)")
}

/// Reads the entries of an object in their order, including those with repeated keys.
struct ObjectEntriesVisitor;

impl<'de> Visitor<'de> for ObjectEntriesVisitor {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut pairs = Vec::new();
        while let Some(pair) = map.next_entry()? {
            pairs.push(pair);
        }
        Ok(pairs)
    }
}

pub(super) fn parse_meta(raw: &str) -> Result<Vec<(String, String)>, String> {
    if raw.len() > META_TEXT_BYTES_MAX {
        return Err(format!(
            "meta of {} bytes: expected at most {META_BYTES_MAX}",
            raw.len()
        ));
    }
    // PHP writes an empty map as `[]`.
    if serde_json::from_str::<[(); 0]>(raw).is_ok() {
        return Ok(Vec::new());
    }

    let pairs = serde_json::Deserializer::from_str(raw)
        .deserialize_map(ObjectEntriesVisitor)
        .map_err(|_| format!("meta: expected an object of texts, got {}", excerpt(raw)))?;
    let mut seen_keys = HashSet::with_capacity(pairs.len());
    if let Some((key, _)) = pairs.iter().find(|(key, _)| !seen_keys.insert(key)) {
        return Err(format!(
            "meta: expected each key once, got {:?} twice",
            excerpt(key)
        ));
    }

    let mut meta = Vec::with_capacity(pairs.len());
    for (key, value) in pairs {
        let value = match value.get() {
            "null" => continue,
            raw if is_number(raw) || raw == "true" || raw == "false" => raw.to_owned(),
            raw => parse_string("meta", raw)
                .map_err(|error| format!("{error} for {:?}", excerpt(&key)))?,
        };
        meta.push((key, value));
    }

    facts::accept_given(&mut meta, &[]).map_err(|error| format!("meta: {error}"))?;
    Ok(meta)
}

/// The text of a JSON string.
pub(super) fn parse_string(key: &str, raw: &str) -> Result<String, String> {
    serde_json::from_str(raw)
        .map_err(|_| format!("{key}: expected a text in quotes, got {}", excerpt(raw)))
}

fn is_number(raw: &str) -> bool {
    raw.starts_with(|c: char| c.is_ascii_digit() || c == '-')
}

/// A text, or a whole number as its digits.
pub(super) fn parse_string_or_integer(key: &str, raw: &str) -> Result<String, String> {
    let (sign, number) = match raw.strip_prefix('-') {
        Some(number) => ("-", number),
        None => ("", raw),
    };

    match units::whole_digits(number) {
        Some(digits) => Ok(format!("{sign}{digits}")),
        None if is_number(raw) => Err(format!(
            "{key}: expected a text in quotes or a whole number, got {}",
            excerpt(raw)
        )),
        None => parse_string(key, raw),
    }
}

/// Parses a text. A number is parsed as its digits, so that the message names what it lacks.
pub(super) fn parse_text_with<T, E: Display>(
    key: &str,
    raw: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, String> {
    if raw.len() > WORD_BYTES_MAX {
        return Err(format!(
            "{key}: expected at most {WORD_BYTES_MAX} bytes, got {}",
            excerpt(raw)
        ));
    }

    let text = if is_number(raw) {
        raw.to_owned()
    } else {
        parse_string(key, raw)?
    };
    parse(&text).map_err(|error| format!("{key}: {error}"))
}
