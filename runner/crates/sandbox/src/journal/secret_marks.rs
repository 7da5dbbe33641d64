//! Finds secrets in text, also when JSON-escaped or URL-encoded, and replaces them with placeholders.

use crate::grants::{SecretGrant, SecretText};

/// Shorter secrets are not looked for: they could be part of any word.
const BYTES_MIN: usize = 4;
/// The longest encoding of one byte of a secret, in bytes, as in `\\\\u0022`.
const WAY_BYTES_MAX: usize = 12;

/// The secrets of a handler with their names.
#[derive(Debug, Clone, Default)]
pub(super) struct SecretMarks(Vec<(String, SecretText)>);

impl SecretMarks {
    pub(super) fn new<'a>(secrets: impl Iterator<Item = &'a SecretGrant>) -> Self {
        let long = secrets.filter(|secret| secret.value.0.len() >= BYTES_MIN);
        Self(long.map(|secret| (secret.name.clone(), secret.value.clone())).collect())
    }

    /// Replaces each secret with its placeholder.
    pub(super) fn put(&self, text: &mut String) {
        let mut found: Vec<(usize, usize, &str)> = Vec::new();
        for (name, SecretText(value)) in &self.0 {
            found.extend(places(text, value).into_iter().map(|(begin, end)| (begin, end, name.as_str())));
        }
        if found.is_empty() {
            return;
        }
        // A short secret may be part of a longer one, so the longest match at a position wins.
        found.sort_by_key(|(begin, end, _)| (*begin, std::cmp::Reverse(*end)));
        let (mut marked, mut copied) = (String::new(), 0);
        for (begin, end, name) in found {
            if begin >= copied {
                marked.push_str(&text[copied..begin]);
                marked.push_str(&SecretText::stand_in(name).0);
                copied = end;
            }
        }
        marked.push_str(&text[copied..]);
        *text = marked;
    }

    /// Replaces each placeholder with its secret.
    pub(super) fn put_back(&self, text: &mut String) {
        for (name, SecretText(value)) in &self.0 {
            let mark = SecretText::stand_in(name).0;
            if text.contains(&mark) {
                let json = serde_json::Value::from(value.as_str()).to_string();
                let in_json = text.replace(&mark, &json[1..json.len() - 1]);
                let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&in_json).is_ok();
                *text = if is_json { in_json } else { text.replace(&mark, value) };
            }
        }
    }

    /// The name of a secret within these bytes.
    pub(super) fn within(&self, bytes: &[u8]) -> Option<&str> {
        let has = |value: &SecretText| bytes.windows(value.0.len()).any(|part| part == value.0.as_bytes());
        self.0.iter().find(|(_, value)| has(value)).map(|(name, _)| name.as_str())
    }
}

/// Where a secret begins and ends in a text.
///
/// JSON and URLs don't escape letters and digits. So this searches for the secret's longest alphanumeric run, then
/// matches the characters around it.
fn places(text: &str, secret: &str) -> Vec<(usize, usize)> {
    let runs = secret.split(|c: char| !c.is_ascii_alphanumeric());
    let run = runs.max_by_key(|run| run.len()).unwrap_or_default();
    let mut found = Vec::new();
    let mut next = 0;
    if run.is_empty() {
        for (begin, _) in text.char_indices() {
            if let Some(length) = length_of(&text[begin..], secret).filter(|_| begin >= next) {
                found.push((begin, begin + length));
                next = begin + length;
            }
        }
        return found;
    }
    let before = secret.find(run).unwrap_or(0) * WAY_BYTES_MAX;
    for (place, _) in text.match_indices(run) {
        let first = place.saturating_sub(before).max(next);
        let begins = (first..=place).filter(|begin| text.is_char_boundary(*begin));
        let of = |begin: usize| Some((begin, begin + length_of(&text[begin..], secret)?));
        if let Some((begin, end)) = begins.filter_map(of).next() {
            found.push((begin, end));
            next = end;
        }
    }
    found
}

/// The length of `secret` at the start of `text`, if it is there. Each character may be literal, JSON-escaped or URL-encoded.
fn length_of(text: &str, secret: &str) -> Option<usize> {
    let mut ends = vec![0];
    for character in secret.chars() {
        let mut next: Vec<usize> = Vec::new();
        for end in ends {
            next.extend(ways(&text[end..], character).into_iter().flatten().map(|length| end + length));
        }
        next.sort_unstable();
        next.dedup();
        ends = next;
        if ends.is_empty() {
            return None;
        }
    }
    ends.into_iter().max()
}

/// The length of each encoding of `character` that `text` starts with. JSON nested in JSON has more backslashes.
fn ways(text: &str, character: char) -> [Option<usize>; 4] {
    let plain = text.starts_with(character).then_some(character.len_utf8());
    match text.as_bytes().first() {
        Some(b'+') if character == ' ' => [plain, Some(1), None, None],
        Some(b'%') => {
            let mut utf8 = [0; 4];
            let bytes = character.encode_utf8(&mut utf8).as_bytes();
            let is_it = |(n, byte): (usize, &u8)| is_hex(text, 3 * n, b"%", u32::from(*byte), 2);
            [plain, bytes.iter().enumerate().all(is_it).then_some(3 * bytes.len()), None, None]
        }
        Some(b'\\') => {
            let slashes = text.len() - text.trim_start_matches('\\').len();
            if character == '\\' {
                return [1, 2, 4, 8].map(|length| (length <= slashes).then_some(length));
            }
            let short = match character {
                '\n' => 'n',
                '\r' => 'r',
                '\t' => 't',
                '"' | '/' => character,
                _ => '\0',
            };
            let short = text[slashes..].starts_with(short).then_some(slashes + 1);
            let mut utf16 = [0; 2];
            let units = character.encode_utf16(&mut utf16);
            let each = slashes + 5;
            let slash = &text.as_bytes()[..slashes];
            let is_it = |(n, unit): (usize, &u16)| {
                let begins = text.as_bytes().get(n * each..).is_some_and(|rest| rest.starts_with(slash));
                begins && is_hex(text, n * each + slashes, b"u", u32::from(*unit), 4)
            };
            let escaped = units.iter().enumerate().all(is_it).then_some(each * units.len());
            [plain, short, escaped, None]
        }
        _ => [plain, None, None, None],
    }
}

/// Whether `text` has `sign` at offset `at`, followed by `number` in `digits` hex digits.
fn is_hex(text: &str, at: usize, sign: &[u8], number: u32, digits: usize) -> bool {
    let Some(part) = text.as_bytes().get(at..at + 1 + digits) else { return false };
    let value = part[1..].iter().try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?));
    part.starts_with(sign) && value == Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(secrets: &[(&str, &str)]) -> SecretMarks {
        let grant = |(name, value): &(&str, &str)| SecretGrant {
            name: (*name).to_owned(),
            value: SecretText((*value).to_owned()),
            readable: true,
            injections: Vec::new(),
        };
        let all: Vec<SecretGrant> = secrets.iter().map(grant).collect();
        SecretMarks::new(all.iter())
    }

    fn put(marks: &SecretMarks, text: &str) -> String {
        let mut text = text.to_owned();
        marks.put(&mut text);
        text
    }

    #[test]
    fn a_secret_is_found_however_it_is_written() {
        let of = |secret: &str, text: &str| put(&marks(&[("k", secret)]), text);
        for text in
            ["q1+Zx/9w==", r"q1+Zx\/9w==", "q1%2BZx/9w%3D%3D", "q1%2bZx%2f9w==", r"q1\u002BZx/9w\u003d="]
        {
            assert_eq!(of("q1+Zx/9w==", &format!("a {text} b")), "a (secret k) b", "{text}");
        }
        assert_eq!(of("tok~en va\"l", r#"{"x":"tok~en va\"l"}"#), r#"{"x":"(secret k)"}"#);
        assert_eq!(of("tok~en val", "?a=tok%7een+val&b=tok~en%20val"), "?a=(secret k)&b=(secret k)");
        assert_eq!(
            of("grüße €😀", r"gr\u00fc\u00DFe \u20ac\ud83d\ude00, gr%C3%BC%c3%9fe+€😀"),
            "(secret k), (secret k)"
        );
        assert_eq!(of("a\\b\\", r"a\\b\\ a\b\"), "(secret k) (secret k)");
        for text in [r#"{"m":"{\"k\":\"va l\\\"x\\\\y\"}"}"#, r#"{"m":"{\"k\":\"va l\\u0022x\\\\y\"}"}"#] {
            assert_eq!(of("va l\"x\\y", text), r#"{"m":"{\"k\":\"(secret k)\"}"}"#, "JSON within JSON");
        }
        assert_eq!(of("+-+-", "a+-+-+-b %2b-%2B%2d"), "a(secret k)+-b (secret k)");
        assert_eq!(of("abcd", "abc abdc %61%62%63 \\u0061"), "abc abdc %61%62%63 \\u0061");
        assert_eq!(of("abc", "abc"), "abc", "too short");
    }

    #[test]
    fn the_longest_counts_and_marks_are_left_alone() {
        let all = marks(&[("short", "topsecret"), ("long", "topsecret-and-more"), ("odd", "secret short")]);
        let marked = put(&all, "topsecret-and-more, topsecret");
        assert_eq!(marked, "(secret long), (secret short)");
        let mut back = marked;
        all.put_back(&mut back);
        assert_eq!(back, "topsecret-and-more, topsecret");
        let quoted = marks(&[("k", "a \"quoted\" one")]);
        for text in [r#"{"a":"a \"quoted\" one"}"#, "a \"quoted\" one"] {
            let mut back = put(&quoted, text);
            assert!(back.contains("(secret k)"), "{back}");
            quoted.put_back(&mut back);
            assert_eq!(back, text);
        }
    }
}
