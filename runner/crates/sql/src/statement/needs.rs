//! What a statement needs of its connection, by its words: a session, or no transaction around it.

use super::{Control, Statement, Token, first_words, tokens, truncate_keyword};
use crate::{Access, Dialect, mysql, sqlite};

/// Functions that leave something in a session, and the schema of temporary tables.
const LASTING: &str = "setseed pg_advisory_lock pg_advisory_lock_shared pg_try_advisory_lock \
                       pg_try_advisory_lock_shared pg_temp get_lock";
/// The words with which MySQL's `SET` ends a read-only session.
const READ_WRITE: &str =
    "write tx_read_only transaction_read_only @@tx_read_only @@transaction_read_only";
/// Functions that read what an earlier statement has left.
const RECALLING: &str =
    "currval lastval last_insert_id row_count found_rows last_insert_rowid changes";

impl<'a> Statement<'a> {
    /// Whether its first word is one of these, which spaces separate.
    pub fn starts_with(&self, dialect: Dialect, words: &str) -> bool {
        first_words(dialect, self.text)
            .next()
            .is_some_and(|first| first.is(words))
    }

    /// Whether it has one of these words outside of quotes.
    pub fn has(&self, dialect: Dialect, words: &str) -> bool {
        tokens(dialect, self.text).any(|token| token.is(words))
    }

    /// Like [`Self::control`], and checks that it can run with this access.
    ///
    /// # Errors
    /// Why it cannot, and what to do.
    pub fn check(&self, dialect: Dialect, access: Access) -> Result<Control, String> {
        let control = self.control(dialect, access)?;
        // These statements need no further check, except in MySQL, which executes some comments.
        if dialect != Dialect::Mysql && self.starts_with(dialect, "update select insert delete") {
            return Ok(control);
        }

        match dialect {
            Dialect::Postgres if self.starts_with(dialect, "copy") => {
                return Err("COPY is not supported: use INSERT or SELECT".to_owned());
            }
            Dialect::Mysql if self.starts_with(dialect, "load") && self.has(dialect, "local") => {
                return Err(mysql::NO_LOCAL_FILES.to_owned());
            }
            Dialect::Sqlite => sqlite::check_support(self.text)?,
            _ => {}
        }

        let ends_read_only = dialect == Dialect::Mysql
            && self.starts_with(dialect, "set")
            && self.has(dialect, READ_WRITE);
        if access == Access::Read && ends_read_only {
            return Err(
                "the grant \"read\" keeps the session read-only: grant \"write\"".to_owned(),
            );
        }

        if access == Access::Autocommit
            || self.fits_in_transaction(dialect)
            || self.isolation_for_session(dialect).is_some()
        {
            return Ok(control);
        }
        Err(format!(
            "this {} cannot run inside a transaction: grant \"autocommit\" for it",
            self.verb(dialect)
        ))
    }

    /// Its first word, for messages.
    pub(crate) fn verb(&self, dialect: Dialect) -> String {
        let first = first_words(dialect, self.text)
            .next()
            .map_or("statement", |word| word.text);
        truncate_keyword(first).to_uppercase()
    }

    fn fits_in_transaction(&self, dialect: Dialect) -> bool {
        match dialect {
            Dialect::Mysql => mysql::fits_in_transaction(self.text),
            Dialect::Sqlite => sqlite::fits_in_transaction(self.text),
            Dialect::Postgres => fits_in_postgres_transaction(self.text),
        }
    }

    /// Whether it does the same inside a trial's transaction as when it commits by itself.
    pub(crate) fn is_same_in_trial(&self, dialect: Dialect) -> bool {
        let ends_with_transaction = match dialect {
            Dialect::Postgres => {
                let all = words(dialect, self.text);
                (0..all.len()).any(|index| scope(&all, index) == Some(Scope::Transaction))
                    || self.starts_with(dialect, "lock")
                    || self.starts_with(dialect, "declare") && !self.has(dialect, "hold")
            }
            Dialect::Mysql => false,
            Dialect::Sqlite => self.has(dialect, "defer_foreign_keys"),
        };

        self.fits_in_transaction(dialect) && !ends_with_transaction
    }

    /// The keyword or function with which the statement changes its session for later statements.
    pub(crate) fn leaves(&self, dialect: Dialect) -> Option<&'a str> {
        let all = words(dialect, self.text);
        let at = |index: usize| all.get(index).copied().unwrap_or_default();

        let changes_session = |index: usize, token: &Token<'a>| match dialect {
            _ if token.is(LASTING) => true,
            Dialect::Postgres => {
                index == 0 && token.is("reset prepare declare listen load")
                    || scope(&all, index) == Some(Scope::Session)
            }
            _ if token.is("temp temporary") => index == 1,
            Dialect::Mysql => {
                let assigns_variable =
                    token.text.starts_with('@') && at(index.wrapping_sub(1)).is("into");
                assigns_variable || index == 0 && token.is("set use prepare lock handler")
            }
            Dialect::Sqlite => index == 0 && sqlite::sets_pragma(self.text),
        };

        for (index, token) in all.iter().enumerate() {
            if changes_session(index, token) {
                return Some(token.text);
            }
        }
        None
    }

    /// The function, such as `last_insert_id`, with which the statement reads its session's state.
    pub(crate) fn recalls(&self, dialect: Dialect) -> Option<&'a str> {
        let all: Vec<Token<'a>> = tokens(dialect, self.text).collect();
        let call = all.windows(3).find(|call| {
            call[0].is(RECALLING)
                && call[1].text == "("
                && (call[2].text == ")" || call[0].is("currval"))
        })?;

        // Such a statement only defines the call, or sets the state itself.
        if self.has(dialect, "create nextval setval") {
            return None;
        }
        Some(call[0].text)
    }

    /// Whether later statements may find other tables, columns or functions after it.
    pub(crate) fn may_change_names(&self, dialect: Dialect) -> bool {
        if self.starts_with(dialect, "set") {
            return self.has(dialect, "search_path schema role authorization");
        }

        let is_select_into = dialect == Dialect::Postgres
            && self.has(dialect, "into")
            && !self.has(dialect, "insert merge");
        let sets_path_or_role =
            self.has(dialect, "'search_path' 'role'") && self.has(dialect, "set_config");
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
    pub(crate) fn may_commit_midway(&self, dialect: Dialect) -> bool {
        self.starts_with(dialect, "call do execute") || !self.fits_in_transaction(dialect)
    }

    /// Whether it surely writes nothing.
    pub(crate) fn is_harmless(&self, dialect: Dialect) -> bool {
        self.starts_with(dialect, "set use show select")
            && !self.has(dialect, "( into global persist for")
    }
}

fn fits_in_postgres_transaction(text: &str) -> bool {
    let mut keywords = first_words(Dialect::Postgres, text);
    let [first, second, third] = [(); 3].map(|()| keywords.next().unwrap_or_default());

    let is_administration = first.is("vacuum")
        || first.is("create drop") && second.is("database tablespace")
        || first.is("alter reindex") && second.is("system")
        || first.is("reindex") && second.is("database schema");
    let is_concurrent = first.is("create drop reindex") && third.is("concurrently")
        || first.is("create")
            && keywords
                .next()
                .is_some_and(|fourth| fourth.is("concurrently"));

    !is_administration && !is_concurrent
}

/// The tokens of a statement. For `DO`, those of its block too, and of the texts that the block executes.
fn words(dialect: Dialect, text: &str) -> Vec<Token<'_>> {
    let all: Vec<Token<'_>> = tokens(dialect, text)
        .filter(|token| !token.is_mark())
        .collect();
    let is_block = dialect == Dialect::Postgres && all.first().is_some_and(|first| first.is("do"));
    if !is_block {
        return all;
    }

    // The first pass opens the block, and the second one the texts that the block executes.
    let with_block = expand_quoted_code(dialect, &all);
    expand_quoted_code(dialect, &with_block)
}

/// Replaces each string shortly after `DO` or `EXECUTE` with a semicolon and the string's tokens.
fn expand_quoted_code<'a>(dialect: Dialect, outer: &[Token<'a>]) -> Vec<Token<'a>> {
    let semicolon = Token {
        text: ";",
        ..Token::default()
    };
    let mut expanded = Vec::new();

    for (index, token) in outer.iter().enumerate() {
        let preceding = &outer[index.saturating_sub(3)..index];
        let single_quoted = token
            .text
            .trim_start_matches(['e', 'E'])
            .strip_prefix('\'')
            .and_then(|rest| rest.strip_suffix('\''));

        if let Some(code) = token.body().or(single_quoted)
            && preceding.iter().any(|word| word.is("do execute"))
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
enum Scope {
    Transaction,
    Session,
}

/// The lifetime of the setting or temporary table that begins at the token `index`, if one does.
fn scope(all: &[Token<'_>], index: usize) -> Option<Scope> {
    let at = |index: usize| all.get(index).copied().unwrap_or_default();
    let before = at(index.wrapping_sub(1));
    let token = at(index);
    let mut rest = all[index..]
        .windows(2)
        .take_while(|pair| pair[0].text != ";");

    let is_local = if token.is("set") && (index == 0 || before.is("; begin then else loop")) {
        at(index + 1).is("local transaction constraints")
    } else if token.is("temp temporary") && before.is("create into local global replace") {
        rest.any(|pair| pair[0].is("commit") && pair[1].is("drop delete"))
    } else if token.is("set_config") {
        // The function's last argument is `is_local`.
        let mut depth = 0;
        let last = rest.find(|pair| {
            depth += i32::from(pair[1].text == "(") - i32::from(pair[1].text == ")");
            depth == 0
        });
        last.is_some_and(|pair| pair[0].is("true"))
    } else {
        return None;
    };

    Some(if is_local {
        Scope::Transaction
    } else {
        Scope::Session
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Dialect::{Mysql, Postgres, Sqlite};

    #[test]
    fn what_outlasts_a_statement_is_found() {
        for (dialect, text, leaves, recalls) in [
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
            let statement = Statement::of(text);
            assert_eq!(
                (statement.leaves(dialect), statement.recalls(dialect)),
                (leaves, recalls),
                "{text}"
            );
        }
    }
}
