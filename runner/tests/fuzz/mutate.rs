//! Makes new inputs from known ones. The seed alone decides them.

use std::ops::Range;

use crate::Target;
use hourhand_harness::random::SeededRng;

/// Pieces that mean something in most grammars.
const WORDS: &[&str] = &[
    "\"", "'", "\\", ",", ".", ":", "=", " ", "\n", "\r\n", "\0", "{", "}", "[", "]", "{}", "[]",
    "\"\"", "null", "true", "-", "+", "*", "/", "#", "@", "%", "é", "İ", "𝄞", "\u{a0}", "\u{feff}",
    "\\u0000", "\\ud800",
];
/// Numbers at the edges of their types.
const NUMBERS: &[&str] = &[
    "0",
    "1",
    "-1",
    "00",
    "60",
    "99",
    "256",
    "65536",
    "4294967295",
    "4294967296",
    "253402300799999",
    "999999999999999999",
    "9223372036854775807",
    "18446744073709551615",
    "18446744073709551616",
    "0.5",
    "1e999",
    "zzzzzzzzzzzz",
];
/// The most inputs that are kept to start from, and the longest one.
const KEPT_MAX: usize = 500;
const KEPT_BYTES_MAX: usize = 2 << 10;

/// `text` with each part between `«` and `»` repeated so many times. A `§` in a part becomes the number of the repetition.
pub(crate) fn expanded(text: &str, times: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (n, part) in text.split(['«', '»']).enumerate() {
        match (n % 2, part.contains('§')) {
            (0, _) => bytes.extend_from_slice(part.as_bytes()),
            (_, false) => bytes.extend(part.repeat(times).into_bytes()),
            (_, true) => (0..times)
                .for_each(|n| bytes.extend(part.replace('§', &format!("{n:06}")).into_bytes())),
        }
    }
    bytes
}

/// `text` with its parts repeated until it has nearly so many bytes.
pub(crate) fn filled(text: &str, bytes: usize) -> Vec<u8> {
    let (bare, once) = (expanded(text, 0).len(), expanded(text, 1).len());
    expanded(text, bytes.saturating_sub(bare) / (once - bare).max(1))
}

/// The source of a target's inputs.
pub(crate) struct Mutator {
    rng: SeededRng,
    target: Target,
    /// The target's own inputs, and then those that it has accepted.
    known: Vec<Vec<u8>>,
    own: usize,
}

impl Mutator {
    pub(crate) fn new(target: Target, seed: u64) -> Self {
        let texts = target.texts.iter().map(|text| expanded(text, 2));
        let known: Vec<Vec<u8>> = texts
            .chain(target.files.iter().map(|file| file.to_vec()))
            .collect();
        Self {
            rng: SeededRng::new(seed),
            target,
            own: known.len(),
            known,
        }
    }

    /// Keeps an accepted input, so that changes add up.
    pub(crate) fn keep(&mut self, input: Vec<u8>) {
        if input.len() <= KEPT_BYTES_MAX {
            self.known.push(input);
        }
        if self.known.len() > KEPT_MAX {
            let at = self.own + self.below(KEPT_MAX - self.own);
            self.known.swap_remove(at);
        }
    }

    /// An input of at most so many bytes.
    pub(crate) fn input(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut input = self.any_known();
        for _ in 0..=self.below(3) {
            self.change(&mut input);
        }
        if self.rng.percent(2) {
            // Most are far below the limit, because a long input costs as much as thousands of short ones.
            let bytes = bytes_max >> self.below(8);
            self.blow_up(&mut input, bytes);
        }
        input.truncate(bytes_max);
        input
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        let part = self.part_of(input);
        let before = part.start..part.start;
        let (place, new) = match self.below(8) {
            0 => (part, Vec::new()),
            1 => (
                part.start..input.len().min(part.start + 1),
                vec![self.below(256) as u8],
            ),
            2 => (before, input[part].to_vec()),
            3 => (before, self.word()),
            4 => (part, self.word()),
            5 | 6 => (
                number_from(input, part.start),
                NUMBERS[self.below(NUMBERS.len())].into(),
            ),
            _ => {
                let other = self.any_known();
                (
                    if self.rng.percent(50) { part } else { before },
                    other[self.part_of(&other)].to_vec(),
                )
            }
        };
        input.splice(place, new);
    }

    /// Repeats a part: as it is, or with a number in it, so that keys differ.
    fn blow_up(&mut self, input: &mut Vec<u8>, bytes: usize) {
        let part = self.part_of(input);
        let word = input[part.clone()]
            .iter()
            .position(u8::is_ascii_alphabetic)
            .filter(|_| self.rng.percent(50));
        let (head, tail) = input[part.clone()].split_at(word.map_or(0, |at| at + 1));
        let mut copies = Vec::new();
        while !part.is_empty() && input.len() + copies.len() + part.len() + 8 < bytes {
            let number = word.map(|_| copies.len().to_string()).unwrap_or_default();
            [head, number.as_bytes(), tail]
                .iter()
                .for_each(|piece| copies.extend_from_slice(piece));
        }
        input.splice(part.start..part.start, copies);
    }

    /// A part of an input: often from one separator to the next of its sort, such as a line or an entry of a list.
    fn part_of(&mut self, input: &[u8]) -> Range<usize> {
        let start = self.below(input.len() + 1);
        let separator = b"\n,\" "[self.below(4)];
        let next = |from: usize| {
            Some(
                from + 1
                    + input
                        .get(from..)?
                        .iter()
                        .position(|byte| *byte == separator)?,
            )
        };
        let between = next(start)
            .and_then(|start| Some(start..next(start)?))
            .filter(|_| self.rng.percent(60));
        between.unwrap_or_else(|| start..input.len().min(start + 1 + self.below(12)))
    }

    fn word(&mut self) -> Vec<u8> {
        let words = if self.target.words.is_empty() || self.rng.percent(50) {
            WORDS
        } else {
            self.target.words
        };
        words[self.below(words.len())].into()
    }

    fn any_known(&mut self) -> Vec<u8> {
        let among = if self.rng.percent(50) {
            self.own
        } else {
            self.known.len()
        };
        let at = self.below(among);
        self.known[at].clone()
    }

    fn below(&mut self, end: usize) -> usize {
        self.rng.below(end as u64) as usize
    }
}

/// The first digits from an offset on; empty without any.
fn number_from(input: &[u8], from: usize) -> Range<usize> {
    let start = from
        + input[from..]
            .iter()
            .position(u8::is_ascii_digit)
            .unwrap_or(0);
    start
        ..start
            + input[start..]
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count()
}
