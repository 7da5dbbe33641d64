//! Dead letters, grouped by error.

use hourhand_core::job::JobView;
use hourhand_core::outcome::FailureReason;

/// Longest text of a group, in characters.
const GROUP_CHARS_MAX: usize = 160;
/// The group of dead letters without an error.
pub const NO_ERROR_GROUP: &str = "(other)";
/// A short number after one of these words is a code, and tells errors apart.
const WORDS_BEFORE_CODE: &str = "http status statuscode code exit errno error signal sqlstate";
/// After one of these, only an error status of HTTP is a code.
const WORDS_BEFORE_HTTP_STATUS: &str = "answered returned responded response received got with";
/// The longest code: an SQLSTATE.
const CODE_CHARS_MAX: usize = 5;
/// A word of this length with a digit inside is an id.
const ID_CHARS_MIN: usize = 8;

/// How many dead letters a group has, and when the first and the last of them died.
#[derive(Debug)]
pub struct DeadLetterCountAndTimeRange {
    pub count: u64,
    pub first_ms: u64,
    pub last_ms: u64,
}

impl DeadLetterCountAndTimeRange {
    /// An empty group, whose first job dies at this time.
    pub fn starting_at(at_ms: u64) -> Self {
        Self {
            count: 0,
            first_ms: at_ms,
            last_ms: at_ms,
        }
    }

    pub fn add(&mut self, at_ms: u64) {
        self.count += 1;
        self.first_ms = self.first_ms.min(at_ms);
        self.last_ms = self.last_ms.max(at_ms);
    }
}

/// The reason and the headline of the error, with ids and numbers as `#`: jobs that failed alike have the same.
pub fn error_group(view: &JobView) -> String {
    match &view.error {
        Some(error) => format!("{}: {}", error.reason, masked_headline(&error.message)),
        None => NO_ERROR_GROUP.to_owned(),
    }
}

/// The reason and the first line of the error, with `#` for codes too: the released form of `dead list --by error --json`.
pub fn coarse_error_group(view: &JobView) -> String {
    let Some(error) = &view.error else {
        return NO_ERROR_GROUP.to_owned();
    };
    let line = error.message.lines().next().unwrap_or_default();
    format!("{}: {}", error.reason, mask_numbers(&masked_headline(line)))
}

/// The failure reason with which the text begins, if it has the form of an error group.
pub(super) fn reason_of_group(text: &str) -> Option<&str> {
    let (word, _) = text.split_once(':')?;
    let is_reason = FailureReason::ALL
        .iter()
        .any(|reason| reason.as_str() == word);
    is_reason.then_some(word)
}

/// Whether this is the text of the job's group, in either form. A table doesn't show spaces at its end.
pub(super) fn is_in_error_group(view: &JobView, text: &str) -> bool {
    let text = text.trim_end();
    error_group(view).trim_end() == text || coarse_error_group(view).trim_end() == text
}

/// The first line of a message. If that ends with a colon, as a panic's does, the second line follows.
pub fn headline(message: &str) -> String {
    let first_line = message.lines().next().unwrap_or_default();
    let line_count = if first_line.ends_with(':') { 2 } else { 1 };
    let lines: Vec<_> = message.lines().take(line_count).collect();

    // Browsers change line endings when they submit a form.
    lines.join(" ").replace(char::is_control, " ")
}

/// The headline of a message with `#` for each id and each number that is no code.
fn masked_headline(message: &str) -> String {
    let line = headline(message).replace("HTTP/1.1", "HTTP");
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || c == '-';

    let mut masked = String::new();
    let mut previous_word = "";
    let mut rest = line.as_str();
    while !rest.is_empty() {
        let word_start = rest.find(is_word_char).unwrap_or(rest.len());
        let (gap, after_gap) = rest.split_at(word_start);
        let word_len = after_gap
            .find(|c| !is_word_char(c))
            .unwrap_or(after_gap.len());
        let (word, after_word) = after_gap.split_at(word_len);

        masked += gap;
        let has_digit = word.contains(|c: char| c.is_ascii_digit());
        if !has_digit || is_error_code(previous_word, gap, word) {
            masked += word;
        } else if word.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
            masked.push('#');
        } else {
            let parts: Vec<_> = word.split('-').map(mask_id).collect();
            masked += &parts.join("-");
        }

        previous_word = word;
        rest = after_word;
    }

    masked.chars().take(GROUP_CHARS_MAX).collect()
}

/// Whether a word with a digit is an error code. Only its context shows that: `HTTP 402` has a code,
/// and `order 402` has none.
fn is_error_code(previous_word: &str, gap: &str, word: &str) -> bool {
    let follows = |words: &str| {
        words
            .split(' ')
            .any(|word| previous_word.eq_ignore_ascii_case(word))
    };

    let is_short = word.len() <= CODE_CHARS_MAX && !word.contains(char::is_lowercase);
    if follows(WORDS_BEFORE_CODE) && is_short && !gap.contains(['/', '#', '.', ',']) {
        return true;
    }

    let stands_alone = previous_word.is_empty() || gap.ends_with(": ") || gap.ends_with(" (");
    let is_http_error_status = word
        .parse()
        .is_ok_and(|status: u16| (400..600).contains(&status));
    is_http_error_status && (follows(WORDS_BEFORE_HTTP_STATUS) || stands_alone && !follows("id"))
}

/// `#` for an id. In any other word, such as `250ms`, only the numbers become `#`.
fn mask_id(word: &str) -> String {
    let is_digit = |c: char| c.is_ascii_digit();
    if word.len() >= ID_CHARS_MIN && word.trim_start_matches(is_digit).contains(is_digit) {
        return "#".to_owned();
    }
    mask_numbers(word)
}

fn mask_numbers(text: &str) -> String {
    let mut chars: Vec<char> = text.chars().collect();
    chars.dedup_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
    chars
        .into_iter()
        .map(|c| if c.is_ascii_digit() { '#' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masked_headline_has_no_numbers_and_is_one_short_line() {
        assert_eq!(
            masked_headline("bad id 7 at src/lib.rs:10:5\nmore"),
            "bad id # at src/lib.rs:#:#"
        );
        assert_eq!(masked_headline("50 %\rdone"), "# % done");
        assert_eq!(masked_headline(""), "");
        assert_eq!(
            masked_headline(&"é".repeat(500)).chars().count(),
            GROUP_CHARS_MAX
        );
    }

    #[test]
    fn codes_and_the_message_of_a_panic_stay() {
        for (message, key) in [
            ("HTTP 402 for order 402", "HTTP 402 for order #"),
            ("HTTP/1.1 503 after 1200ms", "HTTP 503 after #ms"),
            (r#"{"status":429,"id": 429}"#, r#"{"status":429,"id": #}"#),
            ("charge ch_3Nk2aLxQ9 failed: 402", "charge ch_# failed: 402"),
            (
                "got 502, returned 17 rows, status 250ms",
                "got 502, returned # rows, status #ms",
            ),
            (
                "no table (SQLSTATE 42P01), code 1234567",
                "no table (SQLSTATE 42P01), code #",
            ),
            (
                "GET /status/17 at 2026-12-01T09:00:01Z",
                "GET /status/# at #-#-#T#:#:#Z",
            ),
            (
                "user 0b9e1c1e-abcd-4f6a-9d1e-5a7c2e8f0a11 of order-17",
                "user # of order-#",
            ),
            (
                "panicked at src/main.rs:4:9:\nno such file\nmore",
                "panicked at src/main.rs:#:#: no such file",
            ),
        ] {
            assert_eq!(masked_headline(message), key);
        }
    }
}
