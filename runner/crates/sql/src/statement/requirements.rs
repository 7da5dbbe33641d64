//! What a statement needs of its connection, by its words: a session, or no transaction around it.

use super::{SavepointRollbackEffect, SqlToken, Statement, first_words, tokens, truncate_keyword};
use crate::{DatabaseAccess, RefusedStatementError, SqlDialect, mysql, sqlite};

/// Functions that leave something in a session, and the schema of temporary tables.
const SESSION_STATE_WRITERS: &str = "setseed pg_advisory_lock pg_advisory_lock_shared pg_try_advisory_lock \
                       pg_try_advisory_lock_shared pg_temp get_lock";
/// The words with which MySQL's `SET` ends a read-only session.
const READ_WRITE: &str =
    "write tx_read_only transaction_read_only @@tx_read_only @@transaction_read_only";
/// Functions that read what an earlier statement has left.
const SESSION_STATE_READERS: &str =
    "currval lastval last_insert_id row_count found_rows last_insert_rowid changes";

impl<'a> Statement<'a> {
    /// Whether its first word is one of these, which spaces separate.
    pub fn starts_with(&self, dialect: SqlDialect, words: &str) -> bool {
        first_words(dialect, self.text)
            .next()
            .is_some_and(|first| first.is_any_of(words))
    }

    /// Whether it has one of these words outside of quotes.
    pub fn has_word(&self, dialect: SqlDialect, words: &str) -> bool {
        tokens(dialect, self.text).any(|token| token.is_any_of(words))
    }

    /// The first word of the setting that a `SET` or `RESET` of PostgreSQL names.
    pub(crate) fn setting_name(&self) -> SqlToken<'_> {
        let mut words = tokens(SqlDialect::Postgres, self.text);
        words
            .find(|word| !word.is_any_of("set reset local session"))
            .unwrap_or_default()
    }

    /// Like [`Self::check_transaction_control`], and checks that it can run with this access.
    ///
    /// # Errors
    /// Why it cannot, and what to do.
    pub fn check(
        &self,
        dialect: SqlDialect,
        access: DatabaseAccess,
    ) -> Result<SavepointRollbackEffect, RefusedStatementError> {
        let effect = self.check_transaction_control(dialect, access)?;
        // These statements need no further check, except in MySQL, which executes some comments.
        if dialect != SqlDialect::Mysql && self.starts_with(dialect, "update select insert delete")
        {
            return Ok(effect);
        }

        match dialect {
            SqlDialect::Postgres if self.starts_with(dialect, "copy") => {
                return Err(RefusedStatementError(
                    "COPY is not supported: use INSERT or SELECT".to_owned(),
                ));
            }
            SqlDialect::Mysql
                if self.starts_with(dialect, "load") && self.has_word(dialect, "local") =>
            {
                return Err(RefusedStatementError(mysql::NO_LOCAL_FILES.to_owned()));
            }
            SqlDialect::Sqlite => {
                sqlite::check_support(self.text).map_err(RefusedStatementError)?
            }
            _ => {}
        }

        let ends_read_only = dialect == SqlDialect::Mysql
            && self.starts_with(dialect, "set")
            && self.has_word(dialect, READ_WRITE);
        if access == DatabaseAccess::Read && ends_read_only {
            return Err(RefusedStatementError(
                "the grant \"read\" keeps the session read-only: grant \"write\"".to_owned(),
            ));
        }

        if access == DatabaseAccess::Autocommit
            || self.fits_in_transaction(dialect)
            || self.isolation_for_session(dialect).is_some()
        {
            return Ok(effect);
        }
        Err(RefusedStatementError(format!(
            "this {} cannot run inside a transaction: grant \"autocommit\" for it",
            self.first_keyword(dialect)
        )))
    }

    /// Its first word, for messages.
    pub(crate) fn first_keyword(&self, dialect: SqlDialect) -> String {
        let first = first_words(dialect, self.text)
            .next()
            .map_or("statement", |word| word.text);
        truncate_keyword(first).to_uppercase()
    }

    fn fits_in_transaction(&self, dialect: SqlDialect) -> bool {
        match dialect {
            SqlDialect::Mysql => mysql::fits_in_transaction(self.text),
            SqlDialect::Sqlite => sqlite::fits_in_transaction(self.text),
            SqlDialect::Postgres => fits_in_postgres_transaction(self.text),
        }
    }

    /// Whether it does the same inside a trial's transaction as when it commits by itself.
    pub(crate) fn is_same_in_trial(&self, dialect: SqlDialect) -> bool {
        let ends_with_transaction = match dialect {
            SqlDialect::Postgres => {
                let all = tokens_with_do_block(dialect, self.text);
                (0..all.len()).any(|index| {
                    state_lifetime(&all, index) == Some(SessionStateLifetime::Transaction)
                }) || self.starts_with(dialect, "lock")
                    || self.starts_with(dialect, "declare") && !self.has_word(dialect, "hold")
            }
            SqlDialect::Mysql => false,
            SqlDialect::Sqlite => self.has_word(dialect, "defer_foreign_keys"),
        };

        self.fits_in_transaction(dialect) && !ends_with_transaction
    }

    /// The keyword or function with which the statement changes its session for later statements.
    pub(crate) fn session_write_keyword(&self, dialect: SqlDialect) -> Option<&'a str> {
        let all = tokens_with_do_block(dialect, self.text);
        let at = |index: usize| all.get(index).copied().unwrap_or_default();

        let changes_session = |index: usize, token: &SqlToken<'a>| match dialect {
            _ if token.is_any_of(SESSION_STATE_WRITERS) => true,
            SqlDialect::Postgres => {
                index == 0 && token.is_any_of("reset prepare declare listen load")
                    || state_lifetime(&all, index) == Some(SessionStateLifetime::Session)
            }
            _ if token.is_any_of("temp temporary") => index == 1 && at(0).is_any_of("create"),
            SqlDialect::Mysql => {
                let assigns_variable =
                    token.text.starts_with('@') && at(index.wrapping_sub(1)).is_any_of("into");
                assigns_variable || index == 0 && token.is_any_of("set use prepare lock handler")
            }
            SqlDialect::Sqlite => index == 0 && sqlite::sets_pragma(self.text),
        };

        for (index, token) in all.iter().enumerate() {
            if changes_session(index, token) {
                return Some(token.text);
            }
        }
        None
    }

    /// The function, such as `last_insert_id`, with which the statement reads its session's state.
    pub(crate) fn session_read_function(&self, dialect: SqlDialect) -> Option<&'a str> {
        let all: Vec<SqlToken<'a>> = tokens(dialect, self.text).collect();
        let call = all.windows(3).find(|call| {
            call[0].is_any_of(SESSION_STATE_READERS)
                && call[1].text == "("
                && (call[2].text == ")" || call[0].is_any_of("currval"))
        })?;

        // Such a statement only defines the call, or sets the state itself.
        if self.has_word(dialect, "create nextval setval") {
            return None;
        }
        Some(call[0].text)
    }

    /// Whether later statements may find other tables, columns or functions after it.
    pub(crate) fn may_change_names(&self, dialect: SqlDialect) -> bool {
        if self.starts_with(dialect, "set") {
            return self.has_word(dialect, "search_path schema role authorization");
        }

        let is_select_into = dialect == SqlDialect::Postgres
            && self.has_word(dialect, "into")
            && !self.has_word(dialect, "insert merge");
        let sets_path_or_role =
            self.has_word(dialect, "'search_path' 'role'") && self.has_word(dialect, "set_config");
        let may_be_ddl = !self.starts_with(
            dialect,
            "select with insert replace update delete merge pragma savepoint lock",
        );

        is_select_into || sets_path_or_role || may_be_ddl
    }

    /// Whether the server may parse later statements differently after it.
    pub(crate) fn may_change_syntax(&self) -> bool {
        let text = self.text.to_ascii_lowercase();
        text.contains("sql_mode") || text.contains("standard_conforming_strings")
    }

    /// Whether it may commit a part of its work, and then fail.
    pub(crate) fn may_commit_midway(&self, dialect: SqlDialect) -> bool {
        self.starts_with(dialect, "call do execute") || !self.fits_in_transaction(dialect)
    }

    /// Whether it surely writes nothing.
    pub(crate) fn surely_writes_nothing(&self, dialect: SqlDialect) -> bool {
        self.starts_with(dialect, "set use show select")
            && !self.has_word(dialect, "( into global persist for")
    }
}

fn fits_in_postgres_transaction(text: &str) -> bool {
    let mut keywords = first_words(SqlDialect::Postgres, text);
    let [first, second, third] = [(); 3].map(|()| keywords.next().unwrap_or_default());

    let is_administration = first.is_any_of("vacuum")
        || first.is_any_of("create drop") && second.is_any_of("database tablespace")
        || first.is_any_of("alter reindex") && second.is_any_of("system")
        || first.is_any_of("reindex") && second.is_any_of("database schema");
    let is_concurrent = first.is_any_of("create drop reindex") && third.is_any_of("concurrently")
        || first.is_any_of("create")
            && keywords
                .next()
                .is_some_and(|fourth| fourth.is_any_of("concurrently"));

    !is_administration && !is_concurrent
}

/// The tokens of a statement. For `DO`, those of its block too, and of the texts that the block executes.
fn tokens_with_do_block(dialect: SqlDialect, text: &str) -> Vec<SqlToken<'_>> {
    let all: Vec<SqlToken<'_>> = tokens(dialect, text)
        .filter(|token| !token.is_comment_delimiter())
        .collect();
    let is_block =
        dialect == SqlDialect::Postgres && all.first().is_some_and(|first| first.is_any_of("do"));
    if !is_block {
        return all;
    }

    // The first pass opens the block, and the second one the texts that the block executes.
    let with_block = expand_quoted_code(dialect, &all);
    expand_quoted_code(dialect, &with_block)
}

/// Replaces each string shortly after `DO` or `EXECUTE` with a semicolon and the string's tokens.
fn expand_quoted_code<'a>(dialect: SqlDialect, outer: &[SqlToken<'a>]) -> Vec<SqlToken<'a>> {
    let semicolon = SqlToken {
        text: ";",
        ..SqlToken::default()
    };
    let mut expanded = Vec::new();

    for (index, token) in outer.iter().enumerate() {
        let preceding = &outer[index.saturating_sub(3)..index];
        let single_quoted = token
            .text
            .trim_start_matches(['e', 'E'])
            .strip_prefix('\'')
            .and_then(|rest| rest.strip_suffix('\''));

        if let Some(code) = token.dollar_quoted_body().or(single_quoted)
            && preceding.iter().any(|word| word.is_any_of("do execute"))
        {
            expanded.push(semicolon);
            expanded.extend(tokens(dialect, code));
        } else {
            expanded.push(*token);
        }
    }
    expanded
}

/// How long a setting or a temporary table lasts in PostgreSQL.
#[derive(PartialEq, Eq)]
enum SessionStateLifetime {
    Transaction,
    Session,
}

/// The lifetime of the setting or temporary table that begins at the token `index`, if one does.
fn state_lifetime(all: &[SqlToken<'_>], index: usize) -> Option<SessionStateLifetime> {
    let at = |index: usize| all.get(index).copied().unwrap_or_default();
    let before = at(index.wrapping_sub(1));
    let token = at(index);
    let mut rest = all[index..]
        .windows(2)
        .take_while(|pair| pair[0].text != ";");

    let is_local =
        if token.is_any_of("set") && (index == 0 || before.is_any_of("; begin then else loop")) {
            at(index + 1).is_any_of("local transaction constraints")
        } else if token.is_any_of("temp temporary")
            && before.is_any_of("create into local global replace")
        {
            rest.any(|pair| pair[0].is_any_of("commit") && pair[1].is_any_of("drop delete"))
        } else if token.is_any_of("set_config") {
            // The function's last argument is `is_local`.
            let mut depth = 0;
            let last = rest.find(|pair| {
                depth += i32::from(pair[1].text == "(") - i32::from(pair[1].text == ")");
                depth == 0
            });
            last.is_some_and(|pair| pair[0].is_any_of("true"))
        } else {
            return None;
        };

    Some(if is_local {
        SessionStateLifetime::Transaction
    } else {
        SessionStateLifetime::Session
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use SqlDialect::{Mysql, Postgres, Sqlite};

    #[test]
    fn writes_and_reads_of_session_state_are_found() {
        for (dialect, text, write_keyword, read_function) in [
            (Postgres, "SET search_path to a", Some("SET"), None),
            (Postgres, "set local search_path to a", None, None),
            (
                Postgres,
                "insert into t values (1) on conflict (a) do update set b = 'set'",
                None,
                None,
            ),
            (
                Postgres,
                "do $x$ begin update t set a = 1; set role b; end $x$",
                Some("set"),
                None,
            ),
            (
                Postgres,
                "select set_config('a.b', f(1), false)",
                Some("set_config"),
                None,
            ),
            (
                Postgres,
                "select set_config('a.b', f(1), true), temp from t",
                None,
                None,
            ),
            (
                Postgres,
                "select currval('s') into temp a",
                Some("temp"),
                Some("currval"),
            ),
            (Mysql, "/*!40101 use a */", Some("use"), None),
            (
                Mysql,
                "select max(id) into @last from t",
                Some("@last"),
                None,
            ),
            (
                Postgres,
                "select set_config('a', b, false) from t where c = true",
                Some("set_config"),
                None,
            ),
            (
                Postgres,
                "do $$ begin execute format('set role %I', a); end $$",
                Some("set"),
                None,
            ),
            (
                Postgres,
                "do $$ begin create temp table a on commit drop as select 'set'; end $$",
                None,
                None,
            ),
            (
                Mysql,
                "insert into t values (last_insert_id(), changes)",
                None,
                Some("last_insert_id"),
            ),
            (
                Sqlite,
                "pragma main.foreign_keys = off",
                Some("pragma"),
                None,
            ),
            (Sqlite, "pragma table_info(t)", None, None),
        ] {
            let statement = Statement::new(text);
            assert_eq!(
                (
                    statement.session_write_keyword(dialect),
                    statement.session_read_function(dialect)
                ),
                (write_keyword, read_function),
                "{text}"
            );
        }
    }
}
