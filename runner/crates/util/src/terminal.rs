//! Escaping text for terminals. Text of a module, a job, a file name or a store may hold escape sequences. They could
//! move the cursor, hide lines or change the window title. Bidirectional overrides could reverse the rest of a line.

use std::borrow::Cow;

/// `text` with its control characters escaped, except line ends and tabs.
pub fn escaped(text: &str) -> Cow<'_, str> {
    escape_with(text, |c| c.escape_default().to_string())
}

/// Like `escaped`, for JSON. The value stays the same, because control characters occur only in its strings.
pub fn escaped_json(text: &str) -> Cow<'_, str> {
    escape_with(text, |c| format!("\\u{:04x}", u32::from(c)))
}

fn escape_with(text: &str, escape: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.chars().any(needs_escape) {
        return Cow::Borrowed(text);
    }

    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            safe.push_str(&escape(c))
        } else {
            safe.push(c)
        }
    }
    Cow::Owned(safe)
}

/// Whether a character is a control character, or changes the direction of the text after it.
pub fn is_control_or_bidi(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn needs_escape(c: char) -> bool {
    is_control_or_bidi(c) && !matches!(c, '\n' | '\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_shown_and_lines_stay_lines() {
        assert_eq!(
            escaped("a\u{1b}]0;x\u{7}\r\u{9b}é\n\tb"),
            "a\\u{1b}]0;x\\u{7}\\r\\u{9b}é\n\tb"
        );
        assert!(matches!(escaped("é\n\t"), Cow::Borrowed(_)));
    }

    #[test]
    fn escaped_json_is_the_same_value() {
        let value = serde_json::json!({"a\u{9b}": "\u{1b}[2J\u{7f}\n\\"});
        let text = serde_json::to_string_pretty(&value).unwrap();
        let escaped = escaped_json(&text);
        assert!(
            !escaped.chars().any(needs_escape) && escaped != text,
            "{escaped}"
        );
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&escaped).unwrap(),
            value
        );
    }
}
