//! Divides a JSON object into its keys and the text of their values. Unknown and repeated keys are errors.

use std::fmt;

use hourhand_core::outcome::capped;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// How much of a value, and of serde's own error, a message quotes.
const EXCERPT_CHARS_MAX: usize = 60;
const SYNTAX_ERROR_BYTES_MAX: usize = 200;

/// The keys that an object may have.
type AllowedJsonKeys = &'static [&'static str];

/// The start of a value, for messages.
pub(super) fn excerpt(raw: &str) -> String {
    match raw.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{}... ({} bytes)", &raw[..end], raw.len()),
        None => raw.to_owned(),
    }
}

/// The unparsed values of one object, each with its key. No key occurs twice.
#[derive(Default)]
pub(super) struct RawJsonObject<'a> {
    entries: Vec<(&'static str, &'a RawValue)>,
}

impl<'a> RawJsonObject<'a> {
    /// Splits the object in `text`, which may have only these keys.
    pub(super) fn parse(text: &'a [u8], keys: AllowedJsonKeys) -> Result<Self, String> {
        let text = std::str::from_utf8(text).map_err(|error| {
            let position = error.valid_up_to() + 1;
            format!("not UTF-8 at byte {position}: expected one JSON object")
        })?;
        if text.trim_ascii().is_empty() {
            return Err("expected one JSON object, got nothing".to_owned());
        }
        // For a string, serde's error would quote all of it, at up to six times its size.
        if text.trim_ascii_start().starts_with('"') {
            return Err(format!(
                "expected one JSON object, got the text {}",
                excerpt(text.trim_ascii())
            ));
        }

        let syntax_error = |error: serde_json::Error| {
            let hint = syntax_hint(text.as_bytes());
            format!(
                "expected one JSON object: {}{hint}",
                message_without_line(&error)
            )
        };
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let object_or_key_error = deserializer
            .deserialize_map(RawJsonObjectVisitor { keys })
            .map_err(syntax_error)?;
        deserializer.end().map_err(syntax_error)?;
        object_or_key_error
    }

    /// The JSON text of a key's value. `null` counts as missing.
    pub(super) fn get(&self, key: &str) -> Option<&'a str> {
        self.get_including_null(key).filter(|raw| *raw != "null")
    }

    pub(super) fn get_including_null(&self, key: &str) -> Option<&'a str> {
        let (_, raw) = self.entries.iter().find(|(name, _)| *name == key)?;
        Some(raw.get())
    }
}

struct RawJsonObjectVisitor {
    keys: AllowedJsonKeys,
}

impl<'de> Visitor<'de> for RawJsonObjectVisitor {
    /// The object, or the message about its first unknown or repeated key.
    type Value = Result<RawJsonObject<'de>, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("one JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut object = RawJsonObject::default();
        let mut key_error = None;

        while let Some(key) = map.next_key_seed(JsonKeyVisitor { keys: self.keys })? {
            let raw: &'de RawValue = map.next_value()?;
            // Keep reading after a wrong key, because a syntax error takes precedence.
            if key_error.is_some() {
                continue;
            }

            match key {
                KnownOrUnknownJsonKey::Known(key) if object.get_including_null(key).is_some() => {
                    key_error = Some(format!("{key}: expected once, got it twice"));
                }
                KnownOrUnknownJsonKey::Known(key) => object.entries.push((key, raw)),
                KnownOrUnknownJsonKey::Unknown(key) => {
                    let allowed = self.keys.join(", ");
                    key_error = Some(format!("unknown key {key:?}: expected one of {allowed}"));
                }
            }
        }

        Ok(match key_error {
            Some(message) => Err(message),
            None => Ok(object),
        })
    }
}

/// A hint for a syntax error, if the text has a common mistake outside its strings, such as a
/// comment. Empty otherwise.
pub fn syntax_hint(text: &[u8]) -> &'static str {
    const HINTS: [(&[&str], &str); 6] = [
        (&["#", "//", "/*"], ": JSON has no comments: delete them"),
        (
            &["NaN", "Infinity"],
            ": JSON has no NaN or Infinity: write null, or a text in quotes",
        ),
        (
            &["None", "True", "False", "undefined"],
            ": JSON writes null, true and false",
        ),
        (&["'"], ": JSON has double quotes"),
        (
            &["}\r{", "}\r\r{"],
            ": the lines end in CR alone: save them with LF or CRLF",
        ),
        (&["}\n{", "}\r\n{"], ": write several jobs as an array"),
    ];

    let may_begin_pattern = |byte: &u8| byte.is_ascii_alphabetic() || b"#/'}".contains(byte);
    let mut rest = text;
    let mut in_string = false;

    while let Some((byte, after)) = rest.split_first() {
        if !in_string && may_begin_pattern(byte) {
            for (patterns, hint) in HINTS {
                if patterns
                    .iter()
                    .any(|pattern| rest.starts_with(pattern.as_bytes()))
                {
                    return hint;
                }
            }
        }

        if *byte == b'"' {
            in_string = !in_string;
        }
        let escapes_next_byte = in_string && *byte == b'\\';
        rest = if escapes_next_byte {
            after.get(1..).unwrap_or_default()
        } else {
            after
        };
    }
    ""
}

/// A key. A known one needs no allocation.
enum KnownOrUnknownJsonKey {
    Known(&'static str),
    Unknown(String),
}

/// Reads a key, and looks it up among the allowed ones.
struct JsonKeyVisitor {
    keys: AllowedJsonKeys,
}

impl<'de> DeserializeSeed<'de> for JsonKeyVisitor {
    type Value = KnownOrUnknownJsonKey;

    fn deserialize<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> Result<KnownOrUnknownJsonKey, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for JsonKeyVisitor {
    type Value = KnownOrUnknownJsonKey;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<KnownOrUnknownJsonKey, E> {
        match self.keys.iter().find(|key| **key == text) {
            Some(key) => Ok(KnownOrUnknownJsonKey::Known(key)),
            None => Ok(KnownOrUnknownJsonKey::Unknown(excerpt(text))),
        }
    }
}

/// The message without its line number: the caller adds the line of the file.
fn message_without_line(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let message = match text.rsplit_once(" at line ") {
        Some((message, _)) => message,
        None => &text,
    };

    let message = capped(message.to_owned(), SYNTAX_ERROR_BYTES_MAX);
    format!("{message} at column {}", error.column())
}
