//! Classifies statements by their first words. In MySQL, many statements commit implicitly, so only
//! known ones may run in a transaction.

use crate::SqlDialect;
use crate::statement::{first_words, tokens};

/// Kinds of SET that commit, run another statement, or outlast the reset of the connection.
const UNSAFE_SET_KEYWORDS: [&str; 9] = [
    "default",
    "global",
    "password",
    "persist",
    "persist_only",
    "resource",
    "role",
    "statement",
    "transaction",
];

/// What a statement does, by its first words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MysqlStatementKind {
    /// It changes rows, and counts them.
    Change,
    /// It returns rows, or else it changes rows.
    With,
    /// It leaves the transaction open, and a reset of the connection undoes what it sets.
    Plain,
    /// It sets, releases or returns to a savepoint.
    Savepoint,
    /// It changes the default database.
    Use,
    /// Any other, such as DDL, LOCK TABLES, EXECUTE and compound statements.
    Other,
}

pub(super) fn classify(text: &str) -> MysqlStatementKind {
    let text = text.to_ascii_lowercase();
    let words: Vec<&str> = first_words(SqlDialect::Mysql, &text)
        .take(3)
        .map(|word| word.text)
        .collect();

    // The number is how many leading words decide the kind.
    let (kind, deciding_words) = match words[..] {
        ["insert" | "replace" | "update" | "delete", ..] => (MysqlStatementKind::Change, 1),
        ["with", ..] => (MysqlStatementKind::With, 1),
        [
            "select" | "table" | "values" | "call" | "do" | "show" | "explain" | "describe"
            | "desc",
            ..,
        ] => (MysqlStatementKind::Plain, 1),
        ["use", ..] => (MysqlStatementKind::Use, 1),
        ["savepoint" | "release", ..] => (MysqlStatementKind::Savepoint, 1),
        ["rollback", "to", ..] | ["rollback", "work", "to"] => (MysqlStatementKind::Savepoint, 3),
        ["set", word, ..] if UNSAFE_SET_KEYWORDS.contains(&word) => {
            return MysqlStatementKind::Other;
        }
        ["set", ..] if text.contains("autocommit") || sets_global(&text) => {
            return MysqlStatementKind::Other;
        }
        // Without a word, it begins with a parenthesis.
        [] | ["set", ..] => (MysqlStatementKind::Plain, usize::MAX),
        ["create" | "drop", "temporary", "table"] => (MysqlStatementKind::Plain, 3),
        _ => return MysqlStatementKind::Other,
    };

    // Whether a word in an executable comment counts depends on the server's version.
    let last_word_offset = match words.get(deciding_words - 1) {
        Some(word) => word.as_ptr().addr() - text.as_ptr().addr(),
        None => text.len(),
    };
    let prefix = &text[..last_word_offset];
    let has_executable_comment = prefix.contains("/*!") || prefix.contains("/*m!");

    if has_executable_comment {
        MysqlStatementKind::Other
    } else {
        kind
    }
}

/// Whether a `SET` statement assigns to a global or persistent variable.
fn sets_global(text: &str) -> bool {
    let mut pairs = tokens(SqlDialect::Mysql, text).zip(tokens(SqlDialect::Mysql, text).skip(1));
    let mut depth = 0;
    pairs.any(|(before, scope)| {
        depth += i32::from(before.text == "(") - i32::from(before.text == ")");
        depth == 0
            && before.is_any_of("set ,")
            && scope.is_any_of("global persist persist_only @@global @@persist @@persist_only")
    })
}

/// Whether the statement may call the function with this name in lower case.
pub(crate) fn calls_function(text: &str, name: &str) -> bool {
    text.to_ascii_lowercase()
        .split(name)
        .skip(1)
        .any(|rest| rest.trim_start().starts_with('('))
}

pub(crate) fn fits_in_transaction(text: &str) -> bool {
    classify(text) != MysqlStatementKind::Other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_statements_may_run_in_a_transaction() {
        for text in ["# a\nUPDATE t set a = 1", "insert /*! ignore */ t"] {
            assert_eq!(classify(text), MysqlStatementKind::Change, "{text}");
        }
        for text in [
            "(select 1) union (select 2)",
            "set time_zone = @@global.time_zone",
            "create temporary table t",
            "",
        ] {
            assert_eq!(classify(text), MysqlStatementKind::Plain, "{text}");
        }
        for text in [
            "truncate t",
            "create table t (a int)",
            "lock tables t write",
            "execute immediate 'commit'",
            "if 1 then commit; end if",
            "rollback",
            "set @@global.a = 1",
            "set @a = 1, global b = 1",
            "set @a = 1, @@AutoCommit = 1",
            "set statement a = 1 for commit",
            "set /*!999999 a */ role b",
            "/*!999999 select */ commit",
            "/*M!999999 ( */ commit",
            "create /*!999999 temporary */ table t (a int)",
        ] {
            assert_eq!(classify(text), MysqlStatementKind::Other, "{text}");
        }
    }
}
