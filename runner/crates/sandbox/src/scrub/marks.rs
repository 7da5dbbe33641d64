//! Finds values in a text, and puts marks in their place. The time is linear in the text, however many values there are.

use std::cmp::Reverse;
use std::sync::Arc;

use super::HIDDEN;
use super::readings::readings;
use crate::grants::{SecretGrant, SecretText};

/// Shorter values are not looked for: they could be part of any word.
pub(crate) const BYTES_MIN: usize = 4;
/// A shorter hidden value counts only as a word of its own: a postal code is also part of many a timestamp.
const INSIDE_WORDS_BYTES_MIN: usize = 8;
/// The beginning of a cut value is compared in whole blocks of this size, and the mark also covers the rest up to the cut,
/// whatever that is. Otherwise a handler could log guesses, and find a secret byte by byte from where the marks appear.
const BLOCK_BYTES: usize = 8;
/// What follows a text that was cut: the end of a line or of a quotation, an ellipsis, or a remark in brackets.
const AFTER_A_CUT: [&str; 8] = ["\n", "\r", "\"", "'", "\\", "...", "\u{2026}", " ("];
/// The longest escape of one byte, in bytes, as in `\\\\u0022`.
const ESCAPE_BYTES_MAX: usize = 9;

/// The most that a hidden value counts in [`Marks::value_bytes_max`]. Otherwise one long text would erase a whole log.
const HIDDEN_MARGIN_MAX: usize = 4 << 10;

/// Which parts of values get a mark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Parts {
    Whole,
    /// Also the beginning of a value, where a cut follows, and each line of a secret.
    AlsoCut,
}

/// The values to look for.
pub(super) struct Marks {
    /// Sorted, so that the values with the same beginning are neighbours.
    values: Vec<Sought>,
    /// Whether any value begins with this byte.
    first_bytes: [bool; 256],
    /// The lines of secrets that have several. Tracebacks and pretty-printers put their own text between them.
    lines: Option<Box<Marks>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Sought {
    bytes: Vec<u8>,
    kind: Kind,
    mark: Arc<str>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// A mark replaces itself, so that a second pass finds no value inside it.
    Mark,
    Secret,
    Hidden,
}

/// A value in a text.
struct Found<'a> {
    begin: usize,
    end: usize,
    is_cut: bool,
    value: &'a Sought,
}

/// How far the text at one position agrees with the values.
#[derive(Default)]
struct Agreement<'a> {
    bytes: usize,
    /// The longest value that is there in full.
    whole: Option<&'a Sought>,
    /// The most whole blocks that agree, in bytes, and a value that begins with them.
    blocks: Option<(usize, &'a Sought)>,
}

impl Marks {
    pub(super) fn new(secrets: &[SecretGrant], hides: bool) -> Self {
        let (mut values, mut lines) = (Vec::new(), Vec::new());
        for secret in secrets {
            let mark: Arc<str> = SecretText::stand_in(&secret.name).0.into();
            values.push(Sought::new(&mark, Kind::Mark, &mark));
            values.push(Sought::new(&secret.value.0, Kind::Secret, &mark));
            lines.extend(
                long_lines(&secret.value.0).map(|line| Sought::new(line, Kind::Secret, &mark)),
            );
        }
        values.extend(hides.then(|| Sought::new(HIDDEN, Kind::Mark, &HIDDEN.into())));
        Self {
            lines: (!lines.is_empty()).then(|| Box::new(Self::of(lines))),
            ..Self::of(values)
        }
    }

    fn of(values: Vec<Sought>) -> Self {
        let mut marks = Self {
            values: Vec::new(),
            first_bytes: [false; 256],
            lines: None,
        };
        marks.add(values.into_iter());
        marks
    }

    /// Adds values that `record_without` names.
    pub(super) fn hide(&mut self, values: Vec<String>) {
        let mark = HIDDEN.into();
        self.add(
            values
                .into_iter()
                .map(|value| Sought::new(&value, Kind::Hidden, &mark)),
        );
    }

    fn add(&mut self, values: impl Iterator<Item = Sought>) {
        for value in values.filter(|value| value.bytes.len() >= BYTES_MIN) {
            self.first_bytes[usize::from(value.bytes[0])] = true;
            self.values.push(value);
        }
        self.values.sort();
        self.values.dedup_by(|one, other| one.bytes == other.bytes);
    }

    /// The most bytes that one value can take up in a text. Letters and digits are never escaped.
    pub(super) fn value_bytes_max(&self) -> usize {
        let written = |byte: &u8| {
            if byte.is_ascii_alphanumeric() {
                1
            } else {
                ESCAPE_BYTES_MAX
            }
        };
        let values = self.values.iter().filter(|value| value.kind != Kind::Mark);
        let bytes = |value: &Sought| {
            let bytes: usize = value.bytes.iter().map(written).sum();
            if value.kind == Kind::Hidden {
                bytes.min(HIDDEN_MARGIN_MAX)
            } else {
                bytes
            }
        };
        values.map(bytes).max().unwrap_or(0)
    }

    /// `text` with a mark in place of each value; `None` if it has no value.
    pub(super) fn put(&self, text: &[u8], parts: Parts) -> Option<Vec<u8>> {
        let mut found = self.find(text, parts);
        if let Some(lines) = self.lines.as_ref().filter(|_| parts == Parts::AlsoCut) {
            found.extend(lines.find(text, parts).into_iter().map(|line| Found {
                is_cut: true,
                ..line
            }));
        }
        if found.is_empty() {
            return None;
        }
        // A short value may be part of a longer one, so the longest at a position wins.
        found.sort_by_key(|found| (found.begin, found.is_cut, Reverse(found.end)));
        let (mut marked, mut copied) = (Vec::with_capacity(text.len()), 0);
        for Found {
            begin,
            end,
            is_cut,
            value,
        } in found
        {
            if begin >= copied || (end > copied && !is_cut) {
                marked.extend_from_slice(&text[copied..begin.max(copied)]);
                marked.extend_from_slice(value.mark.as_bytes());
                copied = end;
            }
        }
        marked.extend_from_slice(&text[copied..]);
        Some(marked)
    }

    /// The marks of the whole values in `text`.
    pub(super) fn wanted(&self, text: &[u8]) -> Vec<Arc<str>> {
        let found = self
            .find(text, Parts::Whole)
            .into_iter()
            .filter(|found| found.value.kind != Kind::Mark);
        found.map(|found| Arc::clone(&found.value.mark)).collect()
    }

    fn find(&self, text: &[u8], parts: Parts) -> Vec<Found<'_>> {
        let mut all = Vec::new();
        for reading in readings(text) {
            all.extend(
                self.find_as_written(&reading.bytes, parts)
                    .into_iter()
                    .map(|found| Found {
                        begin: reading.place(found.begin),
                        end: reading.place(found.end),
                        ..found
                    }),
            );
        }
        all
    }

    fn find_as_written(&self, text: &[u8], parts: Parts) -> Vec<Found<'_>> {
        let (mut found, mut begin) = (Vec::new(), 0);
        // A text and a value that both repeat one letter would take quadratic time. Once this many bytes are compared,
        // every block that agrees gets a mark.
        let mut comparisons_left = (BLOCK_BYTES * text.len()).max(1 << 16);
        while begin < text.len() {
            if !self.first_bytes[usize::from(folded(text[begin]))] {
                begin += 1;
                continue;
            }
            let Agreement {
                bytes,
                whole,
                blocks,
            } = self.agreement(text, begin);
            comparisons_left = comparisons_left.saturating_sub(bytes);
            let whole_bytes = whole.map_or(0, |value| value.bytes.len());
            let part =
                blocks
                    .filter(|(bytes, _)| *bytes > whole_bytes)
                    .and_then(|(bytes, value)| {
                        let end = match parts {
                            _ if comparisons_left == 0 => begin + bytes,
                            Parts::AlsoCut => cut_after(text, begin + bytes)?,
                            Parts::Whole => return None,
                        };
                        Some((
                            bytes,
                            Found {
                                begin,
                                end,
                                is_cut: true,
                                value,
                            },
                        ))
                    });
            let whole = whole.map(|value| {
                (
                    whole_bytes,
                    Found {
                        begin,
                        end: begin + whole_bytes,
                        is_cut: false,
                        value,
                    },
                )
            });
            let Some((agreed, one)) = part.or(whole) else {
                begin += 1;
                continue;
            };
            found.push(one);
            begin += agreed;
        }
        found
    }

    fn agreement(&self, text: &[u8], begin: usize) -> Agreement<'_> {
        let (mut agreement, mut values) = (Agreement::default(), &self.values[..]);
        for (at, byte) in text[begin..].iter().map(|byte| folded(*byte)).enumerate() {
            values = &values[values.partition_point(|value| value.bytes.get(at) < Some(&byte))..];
            values = &values[..values.partition_point(|value| value.bytes[at] == byte)];
            let Some(shortest) = values.first() else {
                break;
            };
            agreement.bytes = at + 1;
            if shortest.bytes.len() == agreement.bytes && shortest.counts_at(text, begin) {
                agreement.whole = Some(shortest);
            }
            // All URLs have the same first block.
            let is_scheme = agreement.bytes == BLOCK_BYTES && text[begin..].starts_with(b"http");
            if agreement.bytes % BLOCK_BYTES == 0
                && !is_scheme
                && let Some(value) = values.iter().find(|value| value.kind != Kind::Mark)
            {
                agreement.blocks = Some((agreement.bytes, value));
            }
        }
        agreement
    }
}

impl Sought {
    fn new(value: &str, kind: Kind, mark: &Arc<str>) -> Self {
        Self {
            bytes: value.bytes().map(folded).collect(),
            kind,
            mark: Arc::clone(mark),
        }
    }

    /// Whether the value, which `text` has at `begin`, gets a mark there.
    fn counts_at(&self, text: &[u8], begin: usize) -> bool {
        let mut neighbours = text[..begin]
            .last()
            .into_iter()
            .chain(text.get(begin + self.bytes.len()));
        let is_word = self.bytes.len() >= INSIDE_WORDS_BYTES_MIN
            || !neighbours.any(u8::is_ascii_alphanumeric);
        self.kind != Kind::Hidden
            || is_word && !self.is_in_field_name(&text[..begin], &text[begin + self.bytes.len()..])
    }

    /// Whether the value is a plain word in the name of a JSON field, given the text around it. A replay needs such names.
    fn is_in_field_name(&self, before: &[u8], after: &[u8]) -> bool {
        const NAME_BYTES_MAX: usize = 64;
        let is_plain = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_';
        let mut back = before
            .iter()
            .rev()
            .take(2 * NAME_BYTES_MAX)
            .skip_while(|byte| is_plain(byte));
        let opens = back.next() == Some(&b'"')
            && matches!(
                back.find(|byte| !byte.is_ascii_whitespace()),
                Some(b'{' | b',')
            );
        let rest = after
            .iter()
            .take(NAME_BYTES_MAX)
            .take_while(|byte| is_plain(byte))
            .count();
        opens
            && self.bytes.len() <= NAME_BYTES_MAX
            && self.bytes.iter().all(is_plain)
            && after[rest..].starts_with(b"\":")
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
fn folded(byte: u8) -> u8 {
    if byte == b'+' { b' ' } else { byte }
}

/// Where `text` was cut, if that is less than a block after `from`.
fn cut_after(text: &[u8], from: usize) -> Option<usize> {
    let is_cut = |rest: &[u8]| {
        rest.is_empty() || AFTER_A_CUT.iter().any(|it| rest.starts_with(it.as_bytes()))
    };
    (from..from + BLOCK_BYTES).find(|end| text.get(*end..).is_some_and(is_cut))
}
