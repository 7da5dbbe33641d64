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
    /// the transaction has the level `actual`.
    ///
    /// # Errors
    /// Why the choice would be ignored, and what to write instead.
    pub fn check_isolation(
        &self,
        dialect: SqlDialect,
        access: DatabaseAccess,
        actual: IsolationLevel,
    ) -> Result<(), RefusedStatementError> {
        let is_late_lock = dialect == SqlDialect::Postgres
            && access == DatabaseAccess::Write
            && actual >= IsolationLevel::RepeatableRead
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
                Some(level) if level == actual => Ok(()),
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

/// The warning that a statement changes a table whose rows were copied without a lock.
pub struct InsertSelectRaceWarning {
    pub statement_index: usize,
    pub message: String,
}

/// For a file on MySQL that chooses no level: the index of the first statement that changes a table from which an earlier
/// one has copied rows, and the warning. At the server's default level, the copy would have locked those rows.
pub fn find_unlocked_copy(file: &[Statement<'_>]) -> Option<InsertSelectRaceWarning> {
    let dialect = SqlDialect::Mysql;
    if IsolationLevel::chosen_by(file, dialect).is_some() {
        return None;
    }

    let mut sources = Vec::new();
    for (index, statement) in file.iter().enumerate() {
        let all: Vec<SqlToken<'_>> = tokens(dialect, statement.text).collect();

        if statement.starts_with(dialect, "update delete with") {
            let before_values = all.iter().take_while(|token| !token.is_any_of("set where"));
            let changed = before_values
                .map(bare_name)
                .find(|name| sources.contains(name));
            if let Some(table) = changed {
                let message = format!(
                    "on MySQL, begin the file with `{EXAMPLE}` or rows can get lost: others can change {table} between \
                     the copy from it and this statement"
                );
                return Some(InsertSelectRaceWarning {
                    statement_index: index,
                    message,
                });
            }
        }

        if statement.starts_with(dialect, "insert replace create update") {
            sources.extend(tables_read(&all));
        }
    }
    None
}

/// The names after `FROM`, `JOIN` and `TABLE`, without their databases.
fn tables_read(all: &[SqlToken<'_>]) -> Vec<String> {
    let mut tables = Vec::new();

    for (index, word) in all.iter().enumerate().skip(1) {
        let is_source = word.is_any_of("from join")
            || word.is_any_of("table") && !all[index - 1].is_any_of("create temporary");
        let name = match &all[index + 1..] {
            _ if !is_source => continue,
            [_database, dot, name, ..] if dot.is_any_of(".") => name,
            [name, ..] if !name.is_any_of("( :") => name,
            _ => continue,
        };
        tables.push(bare_name(name));
    }
    tables
}

fn bare_name(token: &SqlToken<'_>) -> String {
    token.text.trim_matches('`').to_lowercase()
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
            let actual = IsolationLevel::chosen_by(&all, dialect).unwrap_or_default();
            let refusal = all
                .iter()
                .find_map(|it| it.check_isolation(dialect, access, actual).err());

            assert!(
                refusal.is_some_and(|why| why.to_string().contains(expected)),
                "{file}"
            );
        }
    }

    #[test]
    fn only_a_change_of_copied_rows_without_a_choice_gets_the_warning() {
        let copy = "insert into archive select * from shop.`Orders` where state = 1";

        for (file, expected) in [
            (
                format!("{copy}; do 1; delete from orders where state = 1"),
                Some(2),
            ),
            (format!("{copy}; update orders set state = 2"), Some(1)),
            (
                format!("{copy}; delete from carts where id in (select id from orders)"),
                None,
            ),
            (format!("delete from orders; {copy}"), None),
            (format!("{EXAMPLE} {copy}; delete from orders"), None),
            (
                "create temporary table a select 1 from b; delete from a".to_owned(),
                None,
            ),
        ] {
            let warning = find_unlocked_copy(&statements(&file));
            assert_eq!(warning.map(|it| it.statement_index), expected, "{file}");
        }
    }
}
