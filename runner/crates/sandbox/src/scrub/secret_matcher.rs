//! Finds values in a text, and puts marks in their place. The time is linear in the text, however many values there are.

use std::cmp::Reverse;
use std::sync::Arc;

use super::HIDDEN_MARK;
use super::decodings::decodings;
use crate::grants::{SecretGrant, SecretText};

/// Shorter values are not looked for: they could be part of any word.
pub(crate) const VALUE_BYTES_MIN: usize = 4;
/// A shorter hidden value counts only as a word of its own: a postal code is also part of many a timestamp.
const INSIDE_WORDS_BYTES_MIN: usize = 8;
/// The beginning of a cut value is compared in whole blocks of this size, and the mark also covers the rest up to the cut,
/// whatever that is. Otherwise a handler could log guesses, and find a secret byte by byte from where the marks appear.
const BLOCK_BYTES: usize = 8;
/// What follows a text that was cut: the end of a line or of a quotation, an ellipsis, or a remark in brackets.
const AFTER_A_CUT: [&str; 8] = ["\n", "\r", "\"", "'", "\\", "...", "\u{2026}", " ("];
/// The longest escape of one byte, in bytes, as in `\\\\u0022`.
const ESCAPE_BYTES_MAX: usize = 9;
/// The least number of bytes that a search may compare before it marks every block that matches.
const COMPARISONS_MIN: usize = 1 << 16;

/// The most that a hidden value counts in [`SecretMatcher::value_bytes_max`]. Otherwise one long text would erase a whole log.
const HIDDEN_MARGIN_MAX: usize = 4 << 10;

/// Which parts of values get a mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretMatchMode {
    Whole,
    /// Also the beginning of a value, where a cut follows, and each line of a secret.
    AlsoTruncated,
}

/// The values to look for.
pub(super) struct SecretMatcher {
    /// Sorted, so that the values with the same beginning are neighbours.
    values: Vec<SecretPattern>,
    /// Whether any value begins with this byte.
    first_bytes: [bool; 256],
    /// The lines of secrets that have several. Tracebacks and pretty-printers put their own text between them.
    lines: Option<Box<SecretMatcher>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SecretPattern {
    bytes: Vec<u8>,
    kind: SecretPatternKind,
    mark: Arc<str>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SecretPatternKind {
    /// A mark replaces itself, so that a second pass finds no value inside it.
    Mark,
    Secret,
    Hidden,
}

/// A value in a text.
struct SecretMatch<'a> {
    begin: usize,
    end: usize,
    is_partial: bool,
    value: &'a SecretPattern,
}

/// How far the text at one position agrees with the values.
#[derive(Default)]
struct SecretPrefixMatch<'a> {
    bytes: usize,
    /// The longest value that is there in full.
    whole: Option<&'a SecretPattern>,
    /// The most whole blocks that agree, in bytes, and a value that begins with them.
    blocks: Option<(usize, &'a SecretPattern)>,
}

impl SecretMatcher {
    pub(super) fn new(secrets: &[SecretGrant], has_hidden_values: bool) -> Self {
        let mut values = Vec::new();
        let mut lines = Vec::new();
        for secret in secrets {
            let mark: Arc<str> = SecretText::placeholder(&secret.name).0.into();
            values.push(SecretPattern::new(&mark, SecretPatternKind::Mark, &mark));
            values.push(SecretPattern::new(
                &secret.value.0,
                SecretPatternKind::Secret,
                &mark,
            ));
            for line in long_lines(&secret.value.0) {
                lines.push(SecretPattern::new(line, SecretPatternKind::Secret, &mark));
            }
        }
        if has_hidden_values {
            values.push(SecretPattern::new(
                HIDDEN_MARK,
                SecretPatternKind::Mark,
                &HIDDEN_MARK.into(),
            ));
        }

        Self {
            lines: (!lines.is_empty()).then(|| Box::new(Self::from_patterns(lines))),
            ..Self::from_patterns(values)
        }
    }

    fn from_patterns(values: Vec<SecretPattern>) -> Self {
        let mut matcher = Self {
            values: Vec::new(),
            first_bytes: [false; 256],
            lines: None,
        };
        matcher.add(values.into_iter());
        matcher
    }

    /// Adds values that `record_without` names.
    pub(super) fn add_hidden_values(&mut self, values: Vec<String>) {
        let mark = HIDDEN_MARK.into();
        self.add(
            values
                .into_iter()
                .map(|value| SecretPattern::new(&value, SecretPatternKind::Hidden, &mark)),
        );
    }

    fn add(&mut self, values: impl Iterator<Item = SecretPattern>) {
        for value in values.filter(|value| value.bytes.len() >= VALUE_BYTES_MIN) {
            self.first_bytes[usize::from(value.bytes[0])] = true;
            self.values.push(value);
        }
        self.values.sort();
        self.values.dedup_by(|one, other| one.bytes == other.bytes);
    }

    /// The most bytes that one value can take up in a text. Letters and digits are never escaped.
    pub(super) fn value_bytes_max(&self) -> usize {
        let escaped_bytes = |byte: &u8| {
            if byte.is_ascii_alphanumeric() {
                1
            } else {
                ESCAPE_BYTES_MAX
            }
        };

        let values = self
            .values
            .iter()
            .filter(|value| value.kind != SecretPatternKind::Mark);
        let bytes = |value: &SecretPattern| {
            let bytes: usize = value.bytes.iter().map(escaped_bytes).sum();
            if value.kind == SecretPatternKind::Hidden {
                bytes.min(HIDDEN_MARGIN_MAX)
            } else {
                bytes
            }
        };
        values.map(bytes).max().unwrap_or(0)
    }

    /// `text` with a mark in place of each value; `None` if it has no value.
    pub(super) fn replace_all(&self, text: &[u8], mode: SecretMatchMode) -> Option<Vec<u8>> {
        let mut found = self.find(text, mode);
        if mode == SecretMatchMode::AlsoTruncated
            && let Some(lines) = &self.lines
        {
            found.extend(lines.find(text, mode).into_iter().map(|line| SecretMatch {
                is_partial: true,
                ..line
            }));
        }
        if found.is_empty() {
            return None;
        }

        // A short value may be part of a longer one, so the longest at a position wins.
        found.sort_by_key(|found| (found.begin, found.is_partial, Reverse(found.end)));

        let mut marked = Vec::with_capacity(text.len());
        let mut copied = 0;
        for hit in found {
            // A match that overlaps the previous one counts only if it is whole and reaches further.
            let gets_mark = hit.begin >= copied || (hit.end > copied && !hit.is_partial);
            if gets_mark {
                marked.extend_from_slice(&text[copied..hit.begin.max(copied)]);
                marked.extend_from_slice(hit.value.mark.as_bytes());
                copied = hit.end;
            }
        }
        marked.extend_from_slice(&text[copied..]);
        Some(marked)
    }

    /// The marks of the whole values in `text`.
    pub(super) fn marks_for(&self, text: &[u8]) -> Vec<Arc<str>> {
        let found = self
            .find(text, SecretMatchMode::Whole)
            .into_iter()
            .filter(|found| found.value.kind != SecretPatternKind::Mark);
        found.map(|found| Arc::clone(&found.value.mark)).collect()
    }

    /// The matches in all decodings of `text`, with their offsets in `text` itself.
    fn find(&self, text: &[u8], mode: SecretMatchMode) -> Vec<SecretMatch<'_>> {
        let mut matches = Vec::new();
        for decoded in decodings(text) {
            for hit in self.find_as_written(&decoded.bytes, mode) {
                matches.push(SecretMatch {
                    begin: decoded.original_offset(hit.begin),
                    end: decoded.original_offset(hit.end),
                    ..hit
                });
            }
        }
        matches
    }

    fn find_as_written(&self, text: &[u8], mode: SecretMatchMode) -> Vec<SecretMatch<'_>> {
        let mut found = Vec::new();
        let mut begin = 0;
        // A text and a value that both repeat one letter would take quadratic time. Once this many bytes are compared,
        // every block that agrees gets a mark.
        let mut comparisons_left = (BLOCK_BYTES * text.len()).max(COMPARISONS_MIN);

        while begin < text.len() {
            if !self.first_bytes[usize::from(fold_plus(text[begin]))] {
                begin += 1;
                continue;
            }

            let prefix = self.match_prefix(text, begin);
            comparisons_left = comparisons_left.saturating_sub(prefix.bytes);

            let whole_bytes = prefix.whole.map_or(0, |value| value.bytes.len());
            let partial_match_end = |blocks_end: usize| match mode {
                _ if comparisons_left == 0 => Some(blocks_end),
                SecretMatchMode::AlsoTruncated => find_cut(text, blocks_end),
                SecretMatchMode::Whole => None,
            };

            // The beginning of a long value takes precedence over a shorter, whole one.
            if let Some((block_bytes, value)) = prefix.blocks
                && block_bytes > whole_bytes
                && let Some(end) = partial_match_end(begin + block_bytes)
            {
                found.push(SecretMatch {
                    begin,
                    end,
                    is_partial: true,
                    value,
                });
                begin += block_bytes;
            } else if let Some(value) = prefix.whole {
                found.push(SecretMatch {
                    begin,
                    end: begin + whole_bytes,
                    is_partial: false,
                    value,
                });
                begin += whole_bytes;
            } else {
                begin += 1;
            }
        }
        found
    }

    /// Compares the text from `begin` with all values, narrowing the sorted candidates byte by byte.
    fn match_prefix(&self, text: &[u8], begin: usize) -> SecretPrefixMatch<'_> {
        let mut prefix = SecretPrefixMatch::default();
        let mut values = &self.values[..];

        for (at, byte) in text[begin..]
            .iter()
            .map(|byte| fold_plus(*byte))
            .enumerate()
        {
            values = &values[values.partition_point(|value| value.bytes.get(at) < Some(&byte))..];
            values = &values[..values.partition_point(|value| value.bytes[at] == byte)];
            let Some(shortest) = values.first() else {
                break;
            };

            prefix.bytes = at + 1;
            if shortest.bytes.len() == prefix.bytes && shortest.counts_at(text, begin) {
                prefix.whole = Some(shortest);
            }

            // All URLs have the same first block.
            let is_scheme = prefix.bytes == BLOCK_BYTES && text[begin..].starts_with(b"http");
            if prefix.bytes % BLOCK_BYTES == 0
                && !is_scheme
                && let Some(value) = values
                    .iter()
                    .find(|value| value.kind != SecretPatternKind::Mark)
            {
                prefix.blocks = Some((prefix.bytes, value));
            }
        }
        prefix
    }
}

impl SecretPattern {
    fn new(value: &str, kind: SecretPatternKind, mark: &Arc<str>) -> Self {
        Self {
            bytes: value.bytes().map(fold_plus).collect(),
            kind,
            mark: Arc::clone(mark),
        }
    }

    /// Whether the value, which `text` has at `begin`, gets a mark there.
    fn counts_at(&self, text: &[u8], begin: usize) -> bool {
        if self.kind != SecretPatternKind::Hidden {
            return true;
        }

        let before = &text[..begin];
        let after = &text[begin + self.bytes.len()..];
        let mut neighbours = before.last().into_iter().chain(after.first());
        let is_word = self.bytes.len() >= INSIDE_WORDS_BYTES_MIN
            || !neighbours.any(u8::is_ascii_alphanumeric);

        is_word && !self.is_in_field_name(before, after)
    }

    /// Whether the value is a plain word in the name of a JSON field, given the text around it. A replay needs such names.
    fn is_in_field_name(&self, before: &[u8], after: &[u8]) -> bool {
        const NAME_BYTES_MAX: usize = 64;
        let is_plain = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_';

        let mut backwards = before
            .iter()
            .rev()
            .take(2 * NAME_BYTES_MAX)
            .skip_while(|byte| is_plain(byte));
        let opens_field_name = backwards.next() == Some(&b'"')
            && matches!(
                backwards.find(|byte| !byte.is_ascii_whitespace()),
                Some(b'{' | b',')
            );
        let rest_of_name = after
            .iter()
            .take(NAME_BYTES_MAX)
            .take_while(|byte| is_plain(byte))
            .count();

        opens_field_name
            && self.bytes.len() <= NAME_BYTES_MAX
            && self.bytes.iter().all(is_plain)
            && after[rest_of_name..].starts_with(b"\":")
    }
}

/// The lines of a value that has several, also of a key inside JSON.
fn long_lines(value: &str) -> impl Iterator<Item = &str> {
    let lines = value
        .split('\n')
        .flat_map(|line| line.split(r"\n"))
        .filter(|line| line.len() < value.len());
    lines
        .map(str::trim)
        .filter(|line| line.len() >= BLOCK_BYTES)
}

/// A URL may have `+` for a space, so both count as the same.
fn fold_plus(byte: u8) -> u8 {
    if byte == b'+' { b' ' } else { byte }
}

/// Where `text` was cut, if that is less than a block after `from`.
fn find_cut(text: &[u8], from: usize) -> Option<usize> {
    let is_cut = |rest: &[u8]| {
        rest.is_empty()
            || AFTER_A_CUT
                .iter()
                .any(|sign| rest.starts_with(sign.as_bytes()))
    };
    (from..from + BLOCK_BYTES).find(|end| text.get(*end..).is_some_and(is_cut))
}
