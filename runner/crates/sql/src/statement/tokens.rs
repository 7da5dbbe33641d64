//! Splits SQL into tokens, by the quotes and comments of one dialect.

use crate::SqlDialect;

/// A word, a quoted text, a placeholder, `::`, a mark of a comment that MySQL executes, or any other character.
#[derive(Debug, Clone, Copy, Default)]
pub struct SqlToken<'a> {
    /// Its text, with its quotes.
    pub text: &'a str,
    /// Its offset, in bytes.
    pub offset: usize,
    /// True for a quote or a comment without an end. The token is then all the rest.
    pub is_unterminated: bool,
}

impl<'a> SqlToken<'a> {
    /// The first token at or after the offset `from`.
    pub fn next(dialect: SqlDialect, text: &'a str, from: usize) -> Option<Self> {
        let mut rest = &text[from..];
        let after = loop {
            rest = rest.trim_start_matches(|c: char| {
                c.is_ascii_whitespace() || c == '\u{b}' || c == '\u{feff}'
            });
            match skip_comment(dialect, rest) {
                Some(after) if after.len() < rest.len() => rest = after,
                Some(_) => break skip_token(dialect, rest.chars().next()?, rest),
                None => break None,
            }
        };

        let length = rest.len() - after.map_or(0, str::len);
        Some(Self {
            text: &rest[..length],
            offset: text.len() - rest.len(),
            is_unterminated: after.is_none(),
        })
    }

    /// The offset after it.
    pub fn end(&self) -> usize {
        self.offset + self.text.len()
    }

    /// Whether it is one of these words, which spaces separate, in any case.
    pub fn is_any_of(&self, words: &str) -> bool {
        words
            .as_bytes()
            .split(|byte| *byte == b' ')
            .any(|word| word.eq_ignore_ascii_case(self.text.as_bytes()))
    }

    /// Whether it can be the name of a table or a column.
    pub(crate) fn is_name(&self) -> bool {
        self.text
            .starts_with(|c: char| c.is_alphabetic() || "_\"`[".contains(c))
    }

    /// Whether it begins or ends a comment that MySQL executes.
    pub fn is_comment_delimiter(&self) -> bool {
        self.text == "*/" || self.text.starts_with("/*") && !self.is_unterminated
    }

    /// The text between dollar quotes.
    pub fn dollar_quoted_body(&self) -> Option<&'a str> {
        let delimiter_length = self.text.strip_prefix('$')?.find('$')? + 2;
        self.text[delimiter_length..].strip_suffix(&self.text[..delimiter_length])
    }
}

/// All tokens of a text.
pub fn tokens(dialect: SqlDialect, text: &str) -> impl Iterator<Item = SqlToken<'_>> {
    std::iter::successors(SqlToken::next(dialect, text, 0), move |last| {
        SqlToken::next(dialect, text, last.end())
    })
}

/// The text after the comment at its start, if it has one. `None` if that doesn't end.
fn skip_comment(dialect: SqlDialect, text: &str) -> Option<&str> {
    let is_mysql = dialect == SqlDialect::Mysql;

    // MySQL reads `a--b` as a subtraction.
    let has_dashes = text
        .strip_prefix("--")
        .is_some_and(|rest| !(is_mysql && rest.starts_with(|c| c > ' ')));
    if has_dashes || is_mysql && text.starts_with('#') {
        let is_end = |c| c == '\n' || c == '\r' && dialect == SqlDialect::Postgres;
        return Some(text.split_once(is_end).map_or("", |(_, rest)| rest));
    }

    let mut rest = match text.strip_prefix("/*") {
        Some(rest) if skip_comment_delimiter(dialect, text).is_none() => rest,
        _ => return Some(text),
    };

    // Only PostgreSQL nests comments.
    let mut depth = 1;
    while depth > 0 {
        let is_mark =
            |pair: &[u8]| pair == b"*/" || pair == b"/*" && dialect == SqlDialect::Postgres;
        let at = rest.as_bytes().windows(2).position(is_mark)?;
        depth += if rest[at..].starts_with('/') { 1 } else { -1 };
        rest = &rest[at + 2..];
    }
    Some(rest)
}

/// The text after the start (`/*!50000`) or the end of a comment that MySQL executes.
fn skip_comment_delimiter(dialect: SqlDialect, text: &str) -> Option<&str> {
    if dialect != SqlDialect::Mysql {
        return None;
    }

    for opening in ["/*!", "/*M!"] {
        if let Some(rest) = text.strip_prefix(opening) {
            return Some(rest.trim_start_matches(|c: char| c.is_ascii_digit()));
        }
    }
    text.strip_prefix("*/")
        .filter(|rest| !rest.starts_with('*'))
}

/// The text after the token at its start. `None` if that doesn't end.
fn skip_token(dialect: SqlDialect, first: char, text: &str) -> Option<&str> {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$');
    let rest = &text[first.len_utf8()..];
    let is_postgres = dialect == SqlDialect::Postgres;

    // A dollar-quoted string, as in `$tag$ text $tag$`.
    if is_postgres
        && first == '$'
        && !rest.starts_with(|c: char| c.is_ascii_digit())
        && let Some(inside) = rest
            .trim_start_matches(|c| is_word(c) && c != '$')
            .strip_prefix('$')
    {
        let delimiter = &text[..text.len() - inside.len()];
        let (_body, after) = inside.split_once(delimiter)?;
        return Some(after);
    }

    match first {
        '\'' | '"' if dialect == SqlDialect::Mysql => {
            skip_quoted(rest, first, BackslashMeaning::Escape)
        }
        '\'' | '"' => skip_quoted(rest, first, BackslashMeaning::Literal),
        '`' if !is_postgres => skip_quoted(rest, first, BackslashMeaning::Literal),
        '[' if dialect == SqlDialect::Sqlite => Some(rest.split_once(']')?.1),
        'e' | 'E' if is_postgres && rest.starts_with('\'') => {
            skip_quoted(&rest[1..], '\'', BackslashMeaning::Escape)
        }
        ':' => Some(rest.strip_prefix(':').unwrap_or(rest)),
        '?' => Some(rest.trim_start_matches(|c: char| c.is_ascii_digit())),
        '@' if !is_postgres => Some(rest.trim_start_matches(|c| is_word(c) || c == '@')),
        _ if is_word(first) => Some(rest.trim_start_matches(is_word)),
        _ => skip_comment_delimiter(dialect, text).or(Some(rest)),
    }
}

#[derive(PartialEq, Eq)]
enum BackslashMeaning {
    Escape,
    Literal,
}

/// The text after the closing quote. A doubled or escaped quote does not close.
fn skip_quoted(text: &str, quote: char, backslash: BackslashMeaning) -> Option<&str> {
    let has_escapes = backslash == BackslashMeaning::Escape;
    let mut chars = text.chars();

    loop {
        match chars.next()? {
            c if c == quote && !chars.as_str().starts_with(quote) => return Some(chars.as_str()),
            c if c == quote || c == '\\' && has_escapes => drop(chars.next()),
            _ => {}
        }
    }
}
