//! Splits a file into statements where the database's own client does, and finds the `:name`s in them.

use hourhand_sql::{Dialect, Token, tokens};
use hourhand_util::text;

/// No statement ends with one of these.
const UNFINISHED: &str = "where and or not set from into in = < > ,";

/// Why a file is no handler in one dialect.
#[derive(Debug, Clone)]
pub(super) struct Fault {
    /// The offset of its cause.
    pub(super) at: usize,
    pub(super) message: String,
    /// Whether more text could remove it.
    pub(super) is_cut: bool,
}

pub(super) fn refused<T>(token: &Token<'_>, message: impl Into<String>) -> Result<T, Fault> {
    Err(Fault {
        at: token.at,
        message: message.into(),
        is_cut: false,
    })
}

fn cut<T>(token: &Token<'_>, sign: &str) -> Result<T, Fault> {
    Err(Fault {
        at: token.at,
        message: format!("the file ends too early: {sign}"),
        is_cut: true,
    })
}

pub(super) fn is_name(token: &Token<'_>) -> bool {
    token
        .text
        .strip_prefix(':')
        .is_some_and(|key| key.starts_with(begins_key))
}

/// Reads the statements of a file.
pub(super) struct Splitter<'a> {
    dialect: Dialect,
    text: &'a str,
    at: usize,
    delimiter: &'a str,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(dialect: Dialect, text: &'a str) -> Self {
        Self {
            dialect,
            text,
            at: 0,
            delimiter: ";",
        }
    }

    /// The text and the tokens of the next statement. A `:name` is one token.
    pub(super) fn next(&mut self) -> Result<Option<(&'a str, Vec<Token<'a>>)>, Fault> {
        let (mut all, mut nesting) = (Vec::<Token<'a>>::new(), Nesting::default());
        while let Some(mut token) = Token::next(self.dialect, self.text, self.at) {
            if all.is_empty() && self.takes_line_of_client(&token)? {
                continue;
            }
            let end = self
                .delimiter_in(&token)
                .filter(|_| !nesting.is_open(self.dialect, &all));
            if end == Some(token.at) {
                // All at once, because each `$$` of a long row would be the start of one long word.
                self.at = self.text.len()
                    - self.text[token.at..]
                        .trim_start_matches(self.delimiter)
                        .len();
                let Some(first) = all.first() else { continue };
                return Ok(Some((self.text[first.at..token.at].trim_end(), all)));
            }
            token.text = &self.text[token.at..end.unwrap_or(token.end())];
            token.text = &self.text[token.at..][..self.length(&token, all.last())?];
            self.at = token.end();
            nesting.take(&token, &all);
            all.push(token);
        }
        let (Some(first), Some(last)) = (all.first(), all.last()) else {
            return Ok(None);
        };
        match last {
            _ if nesting.parentheses > 0 => cut(last, "a ( is not closed"),
            _ if nesting.is_open(self.dialect, &all) => cut(last, "a BEGIN has no END"),
            _ if last.is(UNFINISHED) => cut(last, &format!("it ends with {:?}", last.text)),
            _ => Ok(Some((self.text[first.at..].trim_end(), all))),
        }
    }

    /// Between statements, MySQL's client takes `DELIMITER`, and a comment without a space after its dashes.
    fn takes_line_of_client(&mut self, token: &Token<'a>) -> Result<bool, Fault> {
        let rest = &self.text[token.at..];
        if self.dialect != Dialect::Mysql || !(token.is("delimiter") || rest.starts_with("--")) {
            return Ok(false);
        }
        let line = rest.lines().next().unwrap_or_default();
        if token.is("delimiter") {
            let delimiter = line[token.text.len()..]
                .split_whitespace()
                .next()
                .filter(|it| !it.contains(['\'', '"', '`']));
            let Some(delimiter) = delimiter else {
                return refused(token, "expected a delimiter, as in DELIMITER //");
            };
            self.delimiter = delimiter;
        }
        self.at = token.at + line.len();
        Ok(true)
    }

    /// The offset of a delimiter that begins in the token, as in `END$$`.
    fn delimiter_in(&self, token: &Token<'_>) -> Option<usize> {
        let is_word = token
            .text
            .starts_with(|c| is_in_word(c) || c == '$' || c == '@')
            && self.dialect == Dialect::Mysql;
        let mut starts = token
            .text
            .char_indices()
            .take(if is_word { usize::MAX } else { 1 });
        starts
            .find(|(at, _)| self.text[token.at + at..].starts_with(self.delimiter))
            .map(|(at, _)| token.at + at)
    }

    /// The length of a token that may be in a statement.
    fn length(&self, token: &Token<'_>, last: Option<&Token<'_>>) -> Result<usize, Fault> {
        let (after, is_postgres) = (&self.text[token.end()..], self.dialect == Dialect::Postgres);
        let placeholder = |got| {
            refused(
                token,
                format!("expected a key of the payload, such as :id, got {got}"),
            )
        };
        match token.text {
            text if token.is_open => {
                let length = text
                    .strip_prefix('$')
                    .and_then(|tag| tag.find('$'))
                    .map_or(1, |tag| tag + 2);
                cut(
                    token,
                    &format!(
                        "a {} is not closed",
                        if text.starts_with("/*") {
                            "/*"
                        } else {
                            &text[..length]
                        }
                    ),
                )
            }
            ":" if begins_name(self.text, token) && after.starts_with(begins_key) => {
                Ok(name(&self.text[token.at..]))
            }
            ":" if begins_name(self.text, token)
                && after.starts_with(['\'', '"'])
                && last.is_none_or(|it| {
                    !it.text
                        .ends_with(|c: char| c.is_ascii_digit() || "['\"".contains(c))
                }) =>
            {
                refused(
                    token,
                    "write :name without quotes: it is sent as a parameter, and cannot name a table",
                )
            }
            "\\" => refused(
                token,
                "expected SQL, got a backslash: remove the commands of psql or mysql",
            ),
            "#" if !is_postgres || last.is_none() => {
                refused(token, "# begins a comment only in MySQL: write -- instead")
            }
            "‘" | "’" => refused(
                token,
                "write plain quotation marks (') instead of curly ones",
            ),
            // Elsewhere, it is an operator of PostgreSQL.
            text if text.starts_with('?')
                && (!is_postgres || last.is_some_and(|it| it.is("= < > ( ,"))) =>
            {
                placeholder("a placeholder like ?")
            }
            text if text
                .strip_prefix('$')
                .is_some_and(|number| number.parse::<u32>().is_ok()) =>
            {
                placeholder("a placeholder like $1")
            }
            text if !is_postgres && text.strip_prefix('$').is_some_and(|tag| tag.contains('$')) => {
                refused(token, "only PostgreSQL has dollar quotes")
            }
            text if self.dialect == Dialect::Sqlite && text.starts_with(['@', '$']) => {
                placeholder(text)
            }
            text => match (text.chars().next(), text::pasted(text)) {
                (Some(first), hint)
                    if !hint.is_empty() && text.len() == first.len_utf8() && !is_in_word(first) =>
                {
                    refused(
                        token,
                        format!("expected SQL, got U+{:04X}{hint}", u32::from(first)),
                    )
                }
                _ => Ok(text.len()),
            },
        }
    }
}

/// The parentheses and blocks that are open in a statement.
#[derive(Default)]
struct Nesting {
    parentheses: usize,
    /// Those of `BEGIN ATOMIC` in PostgreSQL.
    blocks: usize,
}

impl Nesting {
    fn take(&mut self, token: &Token<'_>, before: &[Token<'_>]) {
        match token.text {
            "(" => self.parentheses += 1,
            ")" => self.parentheses = self.parentheses.saturating_sub(1),
            _ if token.is("atomic") && before.last().is_some_and(|it| it.is("begin")) => {
                self.blocks += 1
            }
            _ if self.blocks > 0 && token.is("case") => self.blocks += 1,
            _ if token.is("end") => self.blocks = self.blocks.saturating_sub(1),
            _ => {}
        }
    }

    /// Whether a semicolon after these tokens belongs to their statement.
    fn is_open(&self, dialect: Dialect, all: &[Token<'_>]) -> bool {
        match (dialect, all) {
            (Dialect::Postgres, _) => self.parentheses + self.blocks > 0,
            (Dialect::Sqlite, [first, second, third, ..]) if first.is("create") => {
                let has_ended =
                    matches!(all, [.., semicolon, end] if semicolon.text == ";" && end.is("end"));
                (second.is("trigger") || second.is("temp temporary") && third.is("trigger"))
                    && !has_ended
            }
            _ => false,
        }
    }
}

/// The first `:name` in a block of PL/pgSQL, where it would be a syntax error.
pub(super) fn name_in(block: &str) -> Option<&str> {
    let is_name = |token: &Token<'_>| {
        let is_slice = block[..token.at].ends_with('[') || !begins_name(block, token);
        token.text == ":" && block[token.end()..].starts_with(begins_key) && !is_slice
    };
    tokens(Dialect::Postgres, block)
        .find(is_name)
        .map(|colon| &block[colon.at..][..name(&block[colon.at..])])
}

/// In `a[1:n]` and `json_object('a':b)`, the colon follows a value.
fn begins_name(text: &str, colon: &Token<'_>) -> bool {
    !text[..colon.at].ends_with(|c| is_in_word(c) || ")]'\"".contains(c))
}

fn is_in_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn begins_key(c: char) -> bool {
    c.is_alphabetic() || c == '_'
}

/// The length of the name at the start of `text`, with its colon.
fn name(text: &str) -> usize {
    let mut rest = text[1..].trim_start_matches(is_in_word);
    while let Some(key) = rest
        .strip_prefix('.')
        .filter(|key| key.starts_with(begins_key))
    {
        rest = key.trim_start_matches(is_in_word);
    }
    text.len() - rest.len()
}
