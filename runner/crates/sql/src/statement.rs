//! A statement with its parameters, and its first words.

mod bind;
mod decimals;
mod isolation;
mod lists;
mod placeholders;
mod redact;
mod requirements;
mod tokenized;
mod tokens;

use std::ops::Range;

pub(crate) use self::bind::BoundStatement;
pub use self::isolation::IsolationLevel;
pub(crate) use self::tokenized::{SurroundingTokens, TokenizedStatement};
pub use self::tokens::{SqlToken, tokens};
use crate::relay::{RelayedAction, RelayedCall};
use crate::{DatabaseAccess, RefusedStatementError, SqlDialect, SqlValue};

/// A word is cut to this length before it is copied. Every keyword is shorter.
const KEYWORD_BYTES_MAX: usize = 20;

/// A statement of a handler.
#[derive(Debug, Clone, Copy)]
pub struct Statement<'a> {
    /// The text, as the handler wrote it.
    pub text: &'a str,
    /// The values for its placeholders, in order.
    pub parameters: &'a [SqlValue],
    /// For a `.sql` handler: where each `:name` is in the text, one for each parameter. Otherwise empty.
    pub name_ranges: &'a [Range<usize>],
    /// For a `.sql` handler: all statements of its file, which are one session. Otherwise empty.
    pub file: &'a [Statement<'a>],
    /// For a statement of the handler's own driver. Then `parameters` are only for journals and masks.
    pub relayed: Option<&'a RelayedCall<'a>>,
}

impl<'a> Statement<'a> {
    /// A statement of a module, without parameters.
    pub fn new(text: &'a str) -> Self {
        Self {
            text,
            parameters: &[],
            name_ranges: &[],
            file: &[],
            relayed: None,
        }
    }

    /// Whether a handler's driver only asks for the types of its parameters and columns.
    pub fn is_only_described(&self) -> bool {
        self.relayed
            .is_some_and(|call| matches!(call.action, RelayedAction::Describe(_)))
    }

    /// Rejects `BEGIN`, `COMMIT` and the like, and detects a rollback to a savepoint.
    ///
    /// # Errors
    /// When the statement would begin or end a transaction, which only the runner does.
    pub fn check_transaction_control(
        &self,
        dialect: SqlDialect,
        access: DatabaseAccess,
    ) -> Result<SavepointRollbackEffect, RefusedStatementError> {
        if self.starts_with(dialect, "update select insert delete") {
            return Ok(SavepointRollbackEffect::None);
        }

        let words: Vec<String> = first_words(dialect, self.text)
            .take(3)
            .map(|word| truncate_keyword(word.text).to_ascii_uppercase())
            .collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();

        let word = match words[..] {
            ["ROLLBACK", "TO", ..] | ["ROLLBACK", "WORK" | "TRANSACTION", "TO"]
                if access == DatabaseAccess::Write =>
            {
                return Ok(SavepointRollbackEffect::RollbackToSavepoint);
            }
            ["BEGIN", "NOT", "ATOMIC"] => return Ok(SavepointRollbackEffect::None),
            [
                word @ ("BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK" | "ABORT" | "XA"),
                ..,
            ]
            | [word @ "PREPARE", "TRANSACTION", ..] => word,
            [word @ ("SAVEPOINT" | "RELEASE"), ..] if access != DatabaseAccess::Write => word,
            _ => return Ok(SavepointRollbackEffect::None),
        };

        let rule = match access {
            DatabaseAccess::Write => {
                "the attempt is one transaction, which commits if the handler succeeds"
            }
            DatabaseAccess::Read | DatabaseAccess::Autocommit => {
                "each statement is a transaction; for a longer one, grant \"write\""
            }
        };
        Err(RefusedStatementError(format!(
            "expected a statement that leaves transactions to the runner, got {word}: {rule}"
        )))
    }
}

/// Whether a statement rolls back to a savepoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SavepointRollbackEffect {
    /// It undoes nothing.
    None,
    /// It undoes what came after a savepoint, a failed statement too.
    RollbackToSavepoint,
}

fn truncate_keyword(word: &str) -> &str {
    &word[..word.floor_char_boundary(KEYWORD_BYTES_MAX)]
}

/// The words at the beginning of a statement, without comments, up to the first other character. The content of a
/// comment that MySQL executes counts as words.
pub(crate) fn first_words(dialect: SqlDialect, text: &str) -> impl Iterator<Item = SqlToken<'_>> {
    let is_word = |token: &SqlToken<'_>| {
        token.text.starts_with(char::is_alphabetic) && !token.is_unterminated
    };
    tokens(dialect, text)
        .filter(|token| token.text != ";" && !token.is_comment_delimiter())
        .take_while(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_transaction_is_found_behind_the_comments_of_each_dialect() {
        use SqlDialect::{Mysql, Postgres, Sqlite};
        let savepoint = Some(SavepointRollbackEffect::RollbackToSavepoint);
        for (dialect, text, expected) in [
            (Postgres, " ;\n-- a\rcommit and chain", None),
            (Postgres, "/* /* */ select */ End", None),
            (Postgres, "/*/ */ prepare/**/transaction 'x'", None),
            (Postgres, "rollback work to a", savepoint),
            (Postgres, "rollback -- to a", None),
            (Postgres, "/* commit", Some(SavepointRollbackEffect::None)),
            (Mysql, "/* /* */ commit", None),
            (Mysql, "# a\n/*!50000 commit */", None),
            (Mysql, "/*M!100000 */ xa end 'x'", None),
            (
                Mysql,
                "select 'commit'",
                Some(SavepointRollbackEffect::None),
            ),
            (Sqlite, "\u{feff}ROLLBACK TO a", savepoint),
            (Sqlite, "committee", Some(SavepointRollbackEffect::None)),
        ] {
            assert_eq!(
                Statement::new(text)
                    .check_transaction_control(dialect, DatabaseAccess::Write)
                    .ok(),
                expected,
                "{text}"
            );
        }
    }
}
