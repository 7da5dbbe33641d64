//! Removes the values of parameters from a server's message, which goes into histories, logs and alerts.

use std::cmp::Reverse;
use std::ops::Range;

use hourhand_core::hex;

use crate::SqlValue;

/// Servers truncate long values. A prefix of this length is enough to recognize a value.
const PREFIX_BYTES: usize = 16;
/// The longest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 2 << 10;
/// The most pieces of a JSON parameter that are searched for.
const JSON_PIECES_MAX: usize = 10_000;

/// The message with `(parameter N)` wherever a parameter stands as a word of its own.
pub(crate) fn mask_parameters(message: &str, parameters: &[SqlValue]) -> String {
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];

    // Each range of the message, with the number of its parameter.
    let mut matches = Vec::new();
    for (number, parameter) in (1..).zip(parameters) {
        for_each_spelling(parameter, |text| {
            let text = text.trim();
            let text = &text[..text.ceil_char_boundary(MESSAGE_BYTES_MAX)];
            // Messages of MySQL and MariaDB have no characters of four bytes.
            let narrow = text.replace(|c: char| c.len_utf8() == 4, "?");
            let mysql_spelling = (narrow != text).then_some(narrow.as_str());

            for text in std::iter::once(text).chain(mysql_spelling) {
                if matches.len() < MESSAGE_BYTES_MAX {
                    matches.extend(occurrences(message, text).map(|range| (range, number)));
                }
            }
        });
    }
    matches.sort_unstable_by_key(|(range, _)| (range.start, Reverse(range.end)));

    let mut result = String::new();
    let mut copied_to = 0;
    for (range, number) in matches {
        if range.start >= copied_to {
            result += &format!("{}(parameter {number})", &message[copied_to..range.start]);
        }
        copied_to = copied_to.max(range.end);
    }
    result + &message[copied_to..]
}

/// Calls `visit` with each text by which a server may quote the parameter.
fn for_each_spelling(parameter: &SqlValue, mut visit: impl FnMut(&str)) {
    match parameter {
        SqlValue::Null | SqlValue::Boolean(_) => {}
        SqlValue::Integer(number) | SqlValue::Milliseconds(number) => visit(&number.to_string()),
        SqlValue::Real(number) => visit(&number.to_string()),
        SqlValue::Text(text) | SqlValue::Decimal(text) | SqlValue::Time(text) => visit(text),
        SqlValue::Json(text) => {
            visit(text);

            // The server may quote a single element.
            let pieces = text.split(['"', ',', '[', ']', '{', '}', ':']);
            for piece in pieces.take(JSON_PIECES_MAX) {
                visit(piece);
            }

            // For `IN`, the server gets the elements without their escapes.
            if text.contains('\\') {
                let elements: Vec<serde_json::Value> =
                    serde_json::from_str(text).unwrap_or_default();
                for element in elements.iter().filter_map(|element| element.as_str()) {
                    visit(element);
                }
            }
        }
        SqlValue::Bytes(bytes) => {
            let bytes = &bytes[..bytes.len().min(MESSAGE_BYTES_MAX)];
            visit(&String::from_utf8_lossy(bytes));
            visit(&format!("\\x{}", hex::encode(bytes)));
        }
        SqlValue::Texts(texts) => {
            for text in texts.iter().flatten() {
                visit(text);
            }
        }
    }
}

/// The ranges in which the message has `text` as a whole word, or a long prefix of `text`.
fn occurrences<'a>(message: &'a str, text: &'a str) -> impl Iterator<Item = Range<usize>> + 'a {
    let prefix = &text[..text.ceil_char_boundary(PREFIX_BYTES)];
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';

    message
        .match_indices(prefix)
        .filter(|_| !text.is_empty())
        .filter_map(move |(start, _)| {
            let end = start + common_prefix_bytes(&message[start..], text);
            let is_whole_word =
                !message[..start].ends_with(is_word) && !message[end..].starts_with(is_word);
            (is_whole_word || prefix.len() >= PREFIX_BYTES).then_some(start..end)
        })
}

fn common_prefix_bytes(one: &str, other: &str) -> usize {
    let equal_pairs = one.chars().zip(other.chars()).take_while(|(a, b)| a == b);
    equal_pairs.map(|(c, _)| c.len_utf8()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_masked_whole_cut_or_in_part_but_not_inside_a_word() {
        let text = |text: &str| SqlValue::Text(text.to_owned());
        for (message, parameters, expected) in [
            (
                "Duplicate entry '7-ann' for key 'k7'",
                vec![SqlValue::Integer(7), text("ann")],
                "Duplicate entry '(parameter 1)-(parameter 2)' for key 'k7'",
            ),
            (
                "value 'ééééééééééé...' is long",
                vec![text(&"é".repeat(99))],
                "value '(parameter 1)...' is long",
            ),
            (
                "invalid integer: \"x y\"",
                vec![text("x"), text("x y")],
                "invalid integer: \"(parameter 2)\"",
            ),
            (
                "invalid uuid: \"b\"",
                vec![SqlValue::Json("[\"a\",\"b\"]".to_owned())],
                "invalid uuid: \"(parameter 1)\"",
            ),
            (
                "value: 'pass?word-secret'",
                vec![text("pass😀word-secret")],
                "value: '(parameter 1)'",
            ),
            (
                "no type for $1",
                vec![text(""), text("e"), SqlValue::Integer(1)],
                "no type for $1",
            ),
        ] {
            assert_eq!(mask_parameters(message, &parameters), expected);
        }
    }
}
