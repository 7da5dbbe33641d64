//! The text of a statement for a trace: without comments and literals, which a handler may have made from its payload.

use super::{SqlToken, Statement, tokens};
use crate::SqlDialect;

/// How much of a text is read, in bytes.
const READ_BYTES_MAX: usize = 8 << 10;

impl Statement<'_> {
    /// The beginning of the text in one line, with `?` for each string and number.
    pub fn redacted_text(&self, dialect: SqlDialect) -> String {
        let text = &self.text[..self.text.floor_char_boundary(READ_BYTES_MAX)];
        let mut redacted = String::new();
        let mut previous_end = 0;

        for token in tokens(dialect, text) {
            if token.text == ";" || token.is_comment_delimiter() {
                continue;
            }

            if previous_end > 0 && token.offset > previous_end {
                redacted.push(' ');
            }
            previous_end = token.end();

            if !may_be_literal(dialect, token) {
                redacted.push_str(token.text);
            } else if token.text.contains('\\') {
                // Settings of the server decide where this string ends.
                return redacted + "? ...";
            } else if !redacted.ends_with('?') {
                redacted.push('?');
            }
        }
        redacted
    }
}

fn may_be_literal(dialect: SqlDialect, token: SqlToken<'_>) -> bool {
    let text = token.text;
    let is_string = text.contains('\'') || text.starts_with('"') && dialect != SqlDialect::Postgres;
    let is_dollar_quoted = text
        .strip_prefix('$')
        .is_some_and(|rest| rest.contains('$'));

    token.is_unterminated || is_string || is_dollar_quoted || text.starts_with(char::is_numeric)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_literal_and_no_comment_is_left() {
        use SqlDialect::{Mysql, Postgres, Sqlite};
        for (dialect, text, shape) in [
            (
                Postgres,
                " select \"a1\", b2,\n 'it''s', $1, 1.5 -- ann",
                "select \"a1\", b2, ?, $1, ?.?",
            ),
            (
                Postgres,
                "select $x$ ann $x$, E'ann' /* a /* b */ c */;",
                "select ?, ?",
            ),
            (Postgres, "select 'ann", "select ?"),
            (Mysql, "select `a`, \"ann\", 0xff # ann", "select `a`, ?, ?"),
            (Mysql, "select 'a\\', 'ann'", "select ? ..."),
            (
                Sqlite,
                "update t set a = x'ff' where b = ?1 or c = :id",
                "update t set a = x? where b = ?1 or c = :id",
            ),
        ] {
            assert_eq!(Statement::new(text).redacted_text(dialect), shape);
        }
    }
}
