//! Removes the values of parameters from a server's message, which goes into histories, logs and alerts.

use hourhand_core::hex;

use crate::Value;

/// Servers cut long values. So many bytes of a value's beginning are enough to find it.
const BEGINNING_BYTES: usize = 16;
/// The longest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

/// The message with `(parameter N)` wherever a parameter stands as a word of its own.
pub(crate) fn masked(message: &str, parameters: &[Value]) -> String {
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    // Start, end, and the number of the parameter.
    let mut found = Vec::new();
    for (number, parameter) in (1..).zip(parameters) {
        let mut find = |text: &str| {
            let text = text.trim();
            let text = &text[..text.ceil_char_boundary(MESSAGE_BYTES_MAX)];
            // Messages of MySQL and MariaDB have no characters of four bytes.
            let narrow = text.replace(|c: char| c.len_utf8() == 4, "?");
            for text in std::iter::once(text).chain((narrow != text).then_some(&*narrow)) {
                if found.len() < MESSAGE_BYTES_MAX {
                    found.extend(places(message, text).map(|(start, end)| (start, end, number)));
                }
            }
        };
        match parameter {
            Value::Null | Value::Boolean(_) => {}
            Value::Integer(number) | Value::Milliseconds(number) => find(&number.to_string()),
            Value::Real(number) => find(&number.to_string()),
            Value::Text(text) | Value::Decimal(text) | Value::Time(text) => find(text),
            Value::Json(text) => {
                find(text);
                // The server may quote one element of it.
                text.split(['"', ',', '[', ']', '{', '}', ':'])
                    .take(10_000)
                    .for_each(&mut find);
                // For `IN`, it gets the elements without their escapes.
                if text.contains('\\') {
                    let elements: Vec<serde_json::Value> =
                        serde_json::from_str(text).unwrap_or_default();
                    elements
                        .iter()
                        .filter_map(|element| element.as_str())
                        .for_each(find);
                }
            }
            Value::Bytes(bytes) => {
                let bytes = &bytes[..bytes.len().min(MESSAGE_BYTES_MAX)];
                find(&String::from_utf8_lossy(bytes));
                find(&format!("\\x{}", hex::encode(bytes)));
            }
            Value::Texts(texts) => texts.iter().flatten().for_each(|text| find(text)),
        }
    }
    found.sort_unstable_by_key(|(start, end, _)| (*start, usize::MAX - end));
    let (mut result, mut from) = (String::new(), 0);
    for (start, end, number) in found {
        if start >= from {
            result += &format!("{}(parameter {number})", &message[from..start]);
        }
        from = from.max(end);
    }
    result + &message[from..]
}

/// Where `text` is in the message, or a long beginning of it.
fn places<'a>(message: &'a str, text: &'a str) -> impl Iterator<Item = (usize, usize)> + 'a {
    let beginning = &text[..text.ceil_char_boundary(BEGINNING_BYTES)];
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    message
        .match_indices(beginning)
        .filter(|_| !text.is_empty())
        .filter_map(move |(start, _)| {
            let same = message[start..]
                .chars()
                .zip(text.chars())
                .take_while(|(a, b)| a == b);
            let end = start + same.map(|(c, _)| c.len_utf8()).sum::<usize>();
            let is_alone =
                !message[..start].ends_with(is_word) && !message[end..].starts_with(is_word);
            (is_alone || beginning.len() >= BEGINNING_BYTES).then_some((start, end))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_masked_whole_cut_or_in_part_but_not_inside_a_word() {
        let text = |text: &str| Value::Text(text.to_owned());
        for (message, parameters, expected) in [
            (
                "Duplicate entry '7-ann' for key 'k7'",
                vec![Value::Integer(7), text("ann")],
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
                vec![Value::Json("[\"a\",\"b\"]".to_owned())],
                "invalid uuid: \"(parameter 1)\"",
            ),
            (
                "value: 'pass?word-secret'",
                vec![text("pass😀word-secret")],
                "value: '(parameter 1)'",
            ),
            (
                "no type for $1",
                vec![text(""), text("e"), Value::Integer(1)],
                "no type for $1",
            ),
        ] {
            assert_eq!(masked(message, &parameters), expected);
        }
    }
}
