//! A statement with its parameters, and its first words.

mod decimals;
mod lists;
mod needs;
mod numbered;
mod shape;
mod tokens;

use std::borrow::Cow;
use std::ops::Range;

pub use self::tokens::{Token, tokens};
use crate::{Access, Dialect, Value};

/// A statement of a handler.
#[derive(Debug, Clone, Copy)]
pub struct Statement<'a> {
    /// The text, as the handler wrote it.
    pub text: &'a str,
    /// The values for its placeholders, in order.
    pub parameters: &'a [Value],
    /// For a `.sql` handler: where each `:name` is in the text, one for each parameter. Otherwise empty.
    pub names: &'a [Range<usize>],
    /// For a `.sql` handler: all statements of its file, which are one session. Otherwise empty.
    pub file: &'a [Statement<'a>],
}

impl<'a> Statement<'a> {
    /// A statement of a module, without parameters.
    pub fn of(text: &'a str) -> Self {
        Self {
            text,
            parameters: &[],
            names: &[],
            file: &[],
        }
    }

    /// The text with the placeholders of this dialect.
    pub fn text_for(&self, dialect: Dialect) -> Cow<'a, str> {
        let names: Cow<'_, [_]> = match (dialect, self.names) {
            (Dialect::Mysql, []) => numbered::places(self.text, self.parameters.len()).into(),
            (_, names) => names.into(),
        };
        if names.is_empty() {
            return self.text.into();
        }
        let (mut text, mut from, mut all) = (String::with_capacity(self.text.len()), 0, None);
        let is_compared_with_next = |index: usize| {
            let (name, Some(next)) = (&names[index], names.get(index + 1)) else {
                return false;
            };
            let is_operator = |c: char| c.is_ascii_punctuation() && !"(),;_".contains(c);
            matches!(
                self.text[name.end..next.start].trim(),
                "<" | ">" | "<=" | ">="
            ) && matches!(
                self.parameters.get(index + 1),
                Some(Value::Integer(_) | Value::Decimal(_))
            ) && !self.text[..name.start].trim_end().ends_with(is_operator)
                && !self.text[next.end..].trim_start().starts_with(is_operator)
        };
        for (index, name) in names.iter().enumerate() {
            text.push_str(&self.text[from..name.start]);
            match (dialect, self.parameters.get(index)) {
                // Two parameters without a type would be compared as text.
                (Dialect::Postgres, Some(Value::Integer(_) | Value::Decimal(_)))
                    if is_compared_with_next(index) =>
                {
                    text.push_str(&format!("${}::numeric", index + 1));
                }
                (Dialect::Postgres, _) => text.push_str(&format!("${}", index + 1)),
                (_, Some(Value::Decimal(digits))) => {
                    let all = all.get_or_insert_with(|| Vec::from_iter(tokens(dialect, self.text)));
                    text.push_str(&decimals::placeholder(dialect, all, name, digits));
                }
                _ => text.push('?'),
            }
            from = name.end;
        }
        (text + &self.text[from..]).into()
    }

    /// What it does to the transaction.
    ///
    /// # Errors
    /// When it would begin or end one, which only the runner does, or as [`Self::check_lists`].
    pub fn control(&self, dialect: Dialect, access: Access) -> Result<Control, String> {
        self.check_lists(dialect)?;
        let words = first_words(dialect, self.text)
            .take(3)
            .map(|Token { text, .. }| text[..text.floor_char_boundary(20)].to_ascii_uppercase());
        let words: Vec<String> = words.collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let word = match words[..] {
            ["ROLLBACK", "TO", ..] | ["ROLLBACK", "WORK" | "TRANSACTION", "TO"]
                if access == Access::Write =>
            {
                return Ok(Control::RollbackToSavepoint);
            }
            ["BEGIN", "NOT", "ATOMIC"] => return Ok(Control::None),
            [
                word @ ("BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK" | "ABORT" | "XA"),
                ..,
            ]
            | [word @ "PREPARE", "TRANSACTION", ..] => word,
            [word @ ("SAVEPOINT" | "RELEASE"), ..] if access != Access::Write => word,
            _ => return Ok(Control::None),
        };
        let rule = match access {
            Access::Write => {
                "the attempt is one transaction, which commits if the handler succeeds"
            }
            Access::Read | Access::Autocommit => {
                "each statement is a transaction; for a longer one, grant \"write\""
            }
        };
        Err(format!(
            "expected a statement that leaves transactions to the runner, got {word}: {rule}"
        ))
    }
}

/// What an allowed statement does to the transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// Nothing.
    None,
    /// It undoes what came after a savepoint, a failed statement too.
    RollbackToSavepoint,
}

/// The words at the beginning of a statement, without comments, up to the first other character. The content of a
/// comment that MySQL executes counts as words.
pub(crate) fn first_words(dialect: Dialect, text: &str) -> impl Iterator<Item = Token<'_>> {
    let is_word = |token: &Token<'_>| token.text.starts_with(char::is_alphabetic) && !token.is_open;
    tokens(dialect, text)
        .filter(|token| token.text != ";" && !token.is_mark())
        .take_while(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_transaction_is_found_behind_the_comments_of_each_dialect() {
        use Dialect::{Mysql, Postgres, Sqlite};
        let savepoint = Some(Control::RollbackToSavepoint);
        for (dialect, text, expected) in [
            (Postgres, " ;\n-- a\rcommit and chain", None),
            (Postgres, "/* /* */ select */ End", None),
            (Postgres, "/*/ */ prepare/**/transaction 'x'", None),
            (Postgres, "rollback work to a", savepoint),
            (Postgres, "rollback -- to a", None),
            (Postgres, "/* commit", Some(Control::None)),
            (Mysql, "/* /* */ commit", None),
            (Mysql, "# a\n/*!50000 commit */", None),
            (Mysql, "/*M!100000 */ xa end 'x'", None),
            (Mysql, "select 'commit'", Some(Control::None)),
            (Sqlite, "\u{feff}ROLLBACK TO a", savepoint),
            (Sqlite, "committee", Some(Control::None)),
        ] {
            assert_eq!(
                Statement::of(text).control(dialect, Access::Write).ok(),
                expected,
                "{text}"
            );
        }
    }
}
