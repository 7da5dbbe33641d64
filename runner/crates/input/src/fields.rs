//! Divides a JSON object into its keys and the text of their values. Unknown and repeated keys are errors.

use std::fmt;

use hourhand_core::outcome::capped;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The keys that an object may have.
type Keys = &'static [&'static str];
/// The raw values of one object, each with its key.
type Fields<'a> = Vec<(&'static str, &'a RawValue)>;

/// The start of a value, for messages.
pub(super) fn shown(raw: &str) -> String {
    match raw.char_indices().nth(60) {
        Some((end, _)) => format!("{}... ({} bytes)", &raw[..end], raw.len()),
        None => raw.to_owned(),
    }
}

/// The unparsed values of the object in `text`, which may have these keys.
pub(super) fn fields<'a>(text: &'a [u8], keys: Keys) -> Result<Fields<'a>, String> {
    struct Object(Keys);
    impl<'de> Visitor<'de> for Object {
        type Value = Result<Fields<'de>, String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("one JSON object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut fields: Fields<'de> = Vec::new();
            // Reads on after a problem, as broken JSON is reported first.
            let mut problem = None;
            while let Some(key) = map.next_key_seed(OneOf(self.0))? {
                let raw: &'de RawValue = map.next_value()?;
                match key {
                    Key::Known(key) if fields.iter().all(|(name, _)| *name != key) => {
                        fields.push((key, raw))
                    }
                    Key::Known(key) => {
                        problem
                            .get_or_insert_with(|| format!("{key}: expected once, got it twice"));
                    }
                    Key::Unknown(key) => {
                        problem.get_or_insert_with(|| {
                            format!("unknown key {key:?}: expected one of {}", self.0.join(", "))
                        });
                    }
                }
            }
            Ok(problem.map_or(Ok(fields), Err))
        }
    }
    let text = std::str::from_utf8(text).map_err(|e| {
        format!(
            "not UTF-8 at byte {}: expected one JSON object",
            e.valid_up_to() + 1
        )
    })?;
    if text.trim_ascii().is_empty() {
        return Err("expected one JSON object, got nothing".to_owned());
    }
    // serde would quote all of it, at up to six times its size.
    if text.trim_ascii_start().starts_with('"') {
        return Err(format!(
            "expected one JSON object, got the text {}",
            shown(text.trim_ascii())
        ));
    }
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let fields = deserializer
        .deserialize_map(Object(keys))
        .and_then(|f| deserializer.end().map(|()| f));
    fields.map_err(|e| {
        format!(
            "expected one JSON object: {}{}",
            without_line(&e),
            cause(text.as_bytes())
        )
    })?
}

/// A hint for a syntax error, if the text has something outside its strings that people take for JSON. Empty otherwise.
pub fn cause(text: &[u8]) -> &'static str {
    const CAUSES: [(&[&str], &str); 6] = [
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
    let (mut rest, mut in_string) = (text, false);
    while let Some((byte, after)) = rest.split_first() {
        let begins = |start: &&str| rest.starts_with(start.as_bytes());
        if !in_string
            && (byte.is_ascii_alphabetic() || b"#/'}".contains(byte))
            && let Some((_, cause)) = CAUSES.iter().find(|(starts, _)| starts.iter().any(begins))
        {
            return cause;
        }
        in_string ^= *byte == b'"';
        rest = if in_string && *byte == b'\\' {
            after.get(1..).unwrap_or_default()
        } else {
            after
        };
    }
    ""
}

/// A key. A known one needs no allocation.
enum Key {
    Known(&'static str),
    Unknown(String),
}

/// Reads a key, and looks it up among these.
struct OneOf(Keys);

impl<'de> DeserializeSeed<'de> for OneOf {
    type Value = Key;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Key, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for OneOf {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Key, E> {
        Ok(self
            .0
            .iter()
            .copied()
            .find(|key| *key == text)
            .map_or_else(|| Key::Unknown(shown(text)), Key::Known))
    }
}

/// The message without its line number: the caller adds the line of the file.
fn without_line(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let message = text
        .rsplit_once(" at line ")
        .map_or(text.as_str(), |(message, _)| message);
    format!(
        "{} at column {}",
        capped(message.to_owned(), 200),
        error.column()
    )
}
