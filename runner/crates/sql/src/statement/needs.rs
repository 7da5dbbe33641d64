//! What a statement needs of its connection, by its words: a session, or no transaction around it.

use super::{Control, Statement, Token, first_words, tokens};
use crate::{Access, Dialect, mysql, sqlite};

/// Functions that leave something in a session, and the schema of temporary tables.
const LASTING: &str = "setseed pg_advisory_lock pg_advisory_lock_shared pg_try_advisory_lock \
                       pg_try_advisory_lock_shared pg_temp get_lock";
/// Functions that read what an earlier statement has left.
const RECALLING: &str = "currval lastval last_insert_id row_count found_rows last_insert_rowid changes";

impl<'a> Statement<'a> {
    /// Whether its first word is one of these, which spaces separate.
    pub fn starts_with(&self, dialect: Dialect, words: &str) -> bool {
        first_words(dialect, self.text).next().is_some_and(|first| first.is(words))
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
        if access == Access::Autocommit || self.fits_in_transaction(dialect) {
            return Ok(control);
        }
        Err(format!(
            "this {} cannot run inside a transaction: grant \"autocommit\" for it",
            self.verb(dialect)
        ))
    }

    /// Its first word, for messages.
    pub(crate) fn verb(&self, dialect: Dialect) -> String {
        let first = first_words(dialect, self.text).next().map_or("statement", |word| word.text);
        first[..first.floor_char_boundary(20)].to_uppercase()
    }

    fn fits_in_transaction(&self, dialect: Dialect) -> bool {
        let mut words = first_words(dialect, self.text);
        let [first, second, third] = [(); 3].map(|()| words.next().unwrap_or_default());
        match dialect {
            Dialect::Mysql => mysql::fits_in_transaction(self.text),
            Dialect::Sqlite => sqlite::fits_in_transaction(self.text),
            Dialect::Postgres => {
                !(first.is("vacuum")
                    || first.is("create drop") && second.is("database tablespace")
                    || first.is("alter reindex") && second.is("system")
                    || first.is("reindex") && second.is("database schema")
                    || first.is("create drop reindex") && third.is("concurrently")
                    || first.is("create") && words.next().is_some_and(|fourth| fourth.is("concurrently")))
            }
        }
    }

    /// Whether it does the same inside a trial's transaction as when it commits by itself.
    pub(crate) fn is_same_in_trial(&self, dialect: Dialect) -> bool {
        let second = first_words(dialect, self.text).nth(1).unwrap_or_default();
        let ends_with_transaction = match dialect {
            Dialect::Postgres => {
                self.starts_with(dialect, "set") && second.is("local transaction constraints")
                    || self.starts_with(dialect, "lock")
                    || self.starts_with(dialect, "declare") && !self.has(dialect, "hold")
                    || self.starts_with(dialect, "create")
                        && self.has(dialect, "commit")
                        && !self.has(dialect, "preserve")
                    || self.starts_with(dialect, "select")
                        && self.has(dialect, "set_config")
                        && self.has(dialect, "true")
            }
            Dialect::Mysql => false,
            Dialect::Sqlite => self.has(dialect, "defer_foreign_keys"),
        };
        self.fits_in_transaction(dialect) && !ends_with_transaction
    }

    /// The word with which it leaves something for the later statements of its session.
    pub(crate) fn leaves(&self, dialect: Dialect) -> Option<&'a str> {
        leaves(dialect, self.text)
    }

    /// The function with which it reads what an earlier statement of its session has left.
    pub(crate) fn recalls(&self, dialect: Dialect) -> Option<&'a str> {
        let all: Vec<Token<'a>> = tokens(dialect, self.text).collect();
        let recalls = |call: &&[Token<'a>]| {
            call[0].is(RECALLING) && call[1].text == "(" && (call[2].text == ")" || call[0].is("currval"))
        };
        all.windows(3).find(recalls).map(|call| call[0].text).filter(|_| !self.starts_with(dialect, "create"))
    }

    /// Whether it may commit a part of its work, and then fail.
    pub(crate) fn may_commit_midway(&self, dialect: Dialect) -> bool {
        self.starts_with(dialect, "call do execute") || !self.fits_in_transaction(dialect)
    }

    /// Whether it surely writes nothing.
    pub(crate) fn is_harmless(&self, dialect: Dialect) -> bool {
        self.starts_with(dialect, "set use show select") && !self.has(dialect, "( into global persist for")
    }
}

fn leaves(dialect: Dialect, text: &str) -> Option<&str> {
    let all: Vec<Token<'_>> = tokens(dialect, text).filter(|token| !token.is_mark()).collect();
    let at = |index: usize| all.get(index).copied().unwrap_or_default();
    all.iter().enumerate().find_map(|(index, token)| {
        let (before, after) = (at(index.wrapping_sub(1)), at(index + 1));
        let is_first = index == 0 || before.is("; begin then else loop");
        let is_local = || all[index..].iter().take_while(|it| it.text != ";").any(|it| it.is("true"));
        let is_lasting = match dialect {
            _ if token.is(LASTING)
                || token.is("temp temporary") && before.is("create into local global replace") =>
            {
                true
            }
            Dialect::Postgres if token.is("set_config") => !is_local(),
            Dialect::Postgres if token.is("set") => is_first && !after.is("local transaction constraints"),
            Dialect::Postgres => index == 0 && token.is("reset prepare declare listen load"),
            Dialect::Mysql if token.is("last_insert_id") => at(index + 2).text != ")",
            Dialect::Mysql if token.text.starts_with('@') => {
                before.is("into") || after.is(":") || at(0).is("call")
            }
            Dialect::Mysql => {
                index == 0 && token.is("set use prepare lock handler") || token.is("sql_calc_found_rows")
            }
            Dialect::Sqlite => index == 0 && token.is("pragma") && sqlite::sets_pragma(text),
        };
        let of_block = || leaves(dialect, token.body().filter(|_| at(0).is("do") && text.len() < 1 << 16)?);
        is_lasting.then_some(token.text).or_else(of_block)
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
            (Postgres, "insert into t values (1) on conflict (a) do update set b = 'set'", None, None),
            (Postgres, "do $x$ begin update t set a = 1; set role b; end $x$", Some("set"), None),
            (Postgres, "select set_config('a.b', f(1), false)", Some("set_config"), None),
            (Postgres, "select set_config('a.b', f(1), true), temp from t", None, None),
            (Postgres, "select currval('s') into temp a", Some("temp"), Some("currval")),
            (Mysql, "/*!40101 use a */", Some("use"), None),
            (Mysql, "select max(id) into @last from t", Some("@last"), None),
            (Mysql, "update t set n = last_insert_id(n + 1)", Some("last_insert_id"), None),
            (Mysql, "insert into t values (last_insert_id(), changes)", None, Some("last_insert_id")),
            (Sqlite, "pragma main.foreign_keys = off", Some("pragma"), None),
            (Sqlite, "pragma table_info(t)", None, None),
        ] {
            let statement = Statement::of(text);
            assert_eq!((statement.leaves(dialect), statement.recalls(dialect)), (leaves, recalls), "{text}");
        }
    }
}
