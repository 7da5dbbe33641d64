//! The text of a statement for a trace: without comments and literals, which a handler may have made from its payload.

use super::{Statement, Token, tokens};
use crate::Dialect;

/// How much of a text is read, in bytes.
const READ_BYTES_MAX: usize = 8 << 10;

impl Statement<'_> {
    /// The beginning of the text in one line, with `?` for each string and number.
    pub fn shape(&self, dialect: Dialect) -> String {
        let (mut shape, mut end) = (String::new(), 0);
        let all = tokens(
            dialect,
            &self.text[..self.text.floor_char_boundary(READ_BYTES_MAX)],
        );
        for next @ Token { text: token, .. } in
            all.filter(|token| token.text != ";" && !token.is_mark())
        {
            shape.extend((end > 0 && next.at > end).then_some(' '));
            end = next.end();
            let is_literal = next.is_open
                || token.contains('\'')
                || token.starts_with(char::is_numeric)
                || token.starts_with('"') && dialect != Dialect::Postgres
                || token
                    .strip_prefix('$')
                    .is_some_and(|after| after.contains('$'));
            if !is_literal {
                shape.push_str(token);
            } else if token.contains('\\') {
                // Settings of the server decide where this string ends.
                return shape + "? ...";
            } else if !shape.ends_with('?') {
                shape.push('?');
            }
        }
        shape
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_literal_and_no_comment_is_left() {
        use Dialect::{Mysql, Postgres, Sqlite};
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
            assert_eq!(Statement::of(text).shape(dialect), shape);
        }
    }
}
