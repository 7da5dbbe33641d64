//! The isolation level that a handler chooses with `SET`. The runner begins the transaction, so it must know the level first.

use super::{SqlToken, Statement, first_words, tokens};
use crate::{DatabaseAccess, RefusedStatementError, SqlDialect};

/// The settings that hold the level.
const VARIABLES: &str = "transaction_isolation default_transaction_isolation tx_isolation @@transaction_isolation @@tx_isolation";
/// With these words, MySQL changes only later sessions.
const GLOBAL_SCOPES: &str = "global persist persist_only @@global @@persist @@persist_only";
const EXAMPLE: &str = "set transaction isolation level repeatable read;";

/// The isolation level of a transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum IsolationLevel {
    /// `READ UNCOMMITTED`.
    ReadUncommitted,
    /// `READ COMMITTED`.
    #[default]
    ReadCommitted,
    /// `REPEATABLE READ`.
    RepeatableRead,
    /// `SERIALIZABLE`.
    Serializable,
}

impl IsolationLevel {
    const ALL: [Self; 4] = [
        Self::ReadUncommitted,
        Self::ReadCommitted,
        Self::RepeatableRead,
        Self::Serializable,
    ];

    /// The level that one of the leading `SET` statements chooses.
    pub fn chosen_by(statements: &[Statement<'_>], dialect: SqlDialect) -> Option<Self> {
        let mut leading = statements
            .iter()
            .take_while(|statement| statement.starts_with(dialect, "set"));

        leading.find_map(|statement| Self::parse_prefix(&statement.isolation_words(dialect)?))
    }

    pub(crate) fn as_sql(self) -> &'static str {
        match self {
            Self::ReadUncommitted => "read uncommitted",
            Self::ReadCommitted => "read committed",
            Self::RepeatableRead => "repeatable read",
            Self::Serializable => "serializable",
        }
    }

    fn parse_prefix(words: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|level| words.starts_with(level.as_sql()))
    }
}

impl Statement<'_> {
    /// The words that name the isolation level that the statement sets, in lower case without quotes.
    fn isolation_words(&self, dialect: SqlDialect) -> Option<String> {
        if dialect == SqlDialect::Sqlite
            || !self.starts_with(dialect, "set")
            || self.has_word(dialect, GLOBAL_SCOPES)
        {
            return None;
        }

        let all: Vec<SqlToken<'_>> = tokens(dialect, self.text).collect();
        let sets_level = |pair: &[SqlToken<'_>]| {
            pair[0].is_any_of("isolation") && pair[1].is_any_of("level")
                || pair[0].is_any_of(VARIABLES) && pair[1].is_any_of("= : to")
        };
        let start = all.windows(2).position(sets_level)? + 2;

        let value = all[start..].iter().skip_while(|token| token.is_any_of("="));
        let words: Vec<&str> = value
            .take(2)
            .map(|token| token.text.trim_matches(['\'', '"']))
            .collect();
        Some(words.join(" ").replace('-', " ").to_ascii_lowercase())
    }

    /// Checks that an isolation level that the statement sets takes effect. With the grant `write`,
    /// the transaction has the level `actual`, if the handler has chosen one.
    ///
    /// # Errors
    /// Why the choice would be ignored, and what to write instead.
    pub fn check_isolation(
        &self,
        dialect: SqlDialect,
        access: DatabaseAccess,
        actual: Option<IsolationLevel>,
    ) -> Result<(), RefusedStatementError> {
        // Only the server knows the default of MySQL.
        let default = (dialect == SqlDialect::Postgres).then_some(IsolationLevel::ReadCommitted);
        let actual = actual.or(default);

        let is_late_lock = dialect == SqlDialect::Postgres
            && access == DatabaseAccess::Write
            && actual >= Some(IsolationLevel::RepeatableRead)
            && self.starts_with(dialect, "lock");
        if is_late_lock {
            return Err(RefusedStatementError(
                "LOCK comes too late at this isolation level, because the runner has taken the snapshot: remove the LOCK, \
                 or keep READ COMMITTED"
                    .to_owned(),
            ));
        }

        let Some(words) = self.isolation_words(dialect) else {
            return Ok(());
        };
        let chosen = IsolationLevel::parse_prefix(&words);

        if access == DatabaseAccess::Write {
            return match chosen {
                Some(level)
                    if level != IsolationLevel::ReadCommitted && self.has_word(dialect, "only") =>
                {
                    Err(RefusedStatementError(
                        "the grant \"write\" needs a transaction that can write: remove READ ONLY"
                            .to_owned(),
                    ))
                }
                Some(_) if chosen == actual => Ok(()),
                Some(_) => Err(RefusedStatementError(
                    "choose the isolation level once, in the first statement".to_owned(),
                )),
                None => Err(RefusedStatementError(format!(
                    "expected the name of an isolation level, as in: {EXAMPLE}"
                ))),
            };
        }

        let outlasts_statement = dialect == SqlDialect::Mysql
            || self.has_word(dialect, "characteristics default_transaction_isolation")
                && !self.has_word(dialect, "local");
        if outlasts_statement || chosen == Some(IsolationLevel::ReadCommitted) {
            return Ok(());
        }
        Err(RefusedStatementError(
            "this isolation level would end with its own statement: grant \"write\", or write SET SESSION \
             CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL"
                .to_owned(),
        ))
    }

    /// MySQL rejects `SET TRANSACTION` inside a transaction. Returns the same choice for the session, which it accepts.
    pub(crate) fn isolation_for_session(&self, dialect: SqlDialect) -> Option<String> {
        if dialect != SqlDialect::Mysql {
            return None;
        }
        let transaction = first_words(dialect, self.text)
            .nth(1)
            .filter(|word| word.is_any_of("transaction"))?;
        // `READ ONLY` for the session would not apply to the open transaction.
        if self.isolation_words(dialect).is_none() || self.has_word(dialect, "only") {
            return None;
        }

        let (start, rest) = self.text.split_at(transaction.offset);
        Some(format!("{start}session {rest}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use IsolationLevel::{ReadUncommitted, RepeatableRead, Serializable};
    use SqlDialect::{Mysql, Postgres};

    fn statements(file: &str) -> Vec<Statement<'_>> {
        file.split(';').map(Statement::new).collect()
    }

    #[test]
    fn each_spelling_of_a_leading_isolation_level_is_found() {
        for (dialect, file, expected) in [
            (
                Mysql,
                "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
                Some(RepeatableRead),
            ),
            (
                Mysql,
                "set names utf8mb4; set session transaction isolation level serializable",
                Some(Serializable),
            ),
            (
                Mysql,
                "set @a = 1, @@session.tx_isolation := 'READ-UNCOMMITTED'",
                Some(ReadUncommitted),
            ),
            (Mysql, "set @old = @@tx_isolation", None),
            (
                Mysql,
                "set global transaction isolation level serializable",
                None,
            ),
            (
                Postgres,
                "set local transaction_isolation to 'repeatable read'",
                Some(RepeatableRead),
            ),
            (
                Postgres,
                "set session characteristics as transaction isolation level serializable",
                Some(Serializable),
            ),
            (
                Postgres,
                "select 1; set transaction isolation level serializable",
                None,
            ),
        ] {
            assert_eq!(
                IsolationLevel::chosen_by(&statements(file), dialect),
                expected,
                "{file}"
            );
        }
    }

    #[test]
    fn an_isolation_level_without_effect_is_refused() {
        for (dialect, access, file, expected) in [
            (
                Mysql,
                DatabaseAccess::Write,
                "select 1; set session transaction isolation level serializable",
                "first statement",
            ),
            (
                Mysql,
                DatabaseAccess::Write,
                "set tx_isolation = @level",
                "name of an isolation level",
            ),
            (
                Postgres,
                DatabaseAccess::Write,
                "set transaction isolation level serializable; lock t",
                "too late",
            ),
            (
                Postgres,
                DatabaseAccess::Autocommit,
                "set transaction isolation level serializable",
                "its own statement",
            ),
        ] {
            let all = statements(file);
            let actual = IsolationLevel::chosen_by(&all, dialect);
            let refusal = all
                .iter()
                .find_map(|it| it.check_isolation(dialect, access, actual).err());

            assert!(
                refusal.is_some_and(|why| why.to_string().contains(expected)),
                "{file}"
            );
        }
    }
}
