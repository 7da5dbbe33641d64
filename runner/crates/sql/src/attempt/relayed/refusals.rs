//! The relayed statements that can't mean what they mean on a connection of their own.

use super::DIALECT;
use crate::relay::{ONLY_READS_BESIDE_TRANSACTION, RelayedPosition};
use crate::{DatabaseAccess, IsolationLevel, Statement, tokens};

/// The settings that choose the modes of later transactions. The runner begins those itself.
const DEFAULT_MODE_WORDS: &str =
    "characteristics default_transaction_isolation default_transaction_read_only";
const UNLOCK_FUNCTIONS: &str =
    "pg_advisory_unlock pg_advisory_unlock_shared pg_advisory_unlock_all";

/// The reason for refusing a statement, and what to do instead.
pub(super) fn refusal(
    statement: Statement<'_>,
    access: DatabaseAccess,
    position: RelayedPosition,
) -> Option<String> {
    let starts_with = |words| statement.starts_with(DIALECT, words);
    let has_word = |words| statement.has_word(DIALECT, words);

    let reason = match position {
        _ if has_word("hourhand_receipts \"hourhand_receipts\"") => {
            "the table hourhand_receipts is the runner's own"
        }
        _ if starts_with("listen") => {
            "LISTEN is not supported, because a job has no connection of its own: enqueue a job instead of NOTIFY"
        }
        _ if starts_with("set reset") && has_word(DEFAULT_MODE_WORDS) => {
            "choose the isolation level and READ ONLY when you begin each transaction"
        }
        _ if starts_with("reset") && has_word("all") => {
            "RESET ALL would reset the runner's settings too: reset each by its name"
        }
        _ if starts_with("set")
            && (has_phrase(statement, "session", "authorization")
                || has_word("session_authorization \"session_authorization\"")) =>
        {
            "SET SESSION AUTHORIZATION is not supported: use SET ROLE"
        }
        // It would give the server's zone, and not the one of sqlx's login.
        _ if starts_with("set reset") && resets_time_zone(statement) => {
            "the time zone can't be reset: name it, as in SET TIME ZONE 'UTC'"
        }
        _ if starts_with("declare") && has_phrase(statement, "with", "hold") => {
            "a cursor can't outlast its transaction: remove WITH HOLD"
        }
        _ if access == DatabaseAccess::Write && has_word(UNLOCK_FUNCTIONS) => {
            "this would release the lock before the job's writes commit: use pg_advisory_xact_lock, which lasts until then"
        }
        _ if access == DatabaseAccess::Write
            && starts_with("create")
            && would_keep_rows(statement) =>
        {
            "ON COMMIT takes effect only when the job ends, so a later transaction would find this table's rows: drop or \
             truncate the table yourself"
        }
        // A read-only transaction allows these for temporary tables and notifications, and the runner would undo them.
        RelayedPosition::Beside
            if starts_with("insert update delete merge notify") || has_word("pg_notify") =>
        {
            ONLY_READS_BESIDE_TRANSACTION
        }
        RelayedPosition::Inside(modes)
            if modes.isolation >= IsolationLevel::RepeatableRead && starts_with("lock") =>
        {
            let checked =
                statement.check_isolation(DIALECT, DatabaseAccess::Write, Some(modes.isolation));
            return checked.err().map(String::from);
        }
        // The connection keeps these, and repeats them.
        _ if starts_with("set reset") => return None,
        _ => return session_state_refusal(statement, access, position),
    };
    Some(reason.to_owned())
}

fn resets_time_zone(statement: Statement<'_>) -> bool {
    let last = tokens(DIALECT, statement.text)
        .filter(|token| token.text != ";")
        .last()
        .unwrap_or_default();

    statement
        .setting_name()
        .is_any_of("time timezone \"timezone\"")
        && (statement.starts_with(DIALECT, "reset") || last.is_any_of("default local"))
}

/// Whether a table would keep its rows for a later transaction. Without `IF NOT EXISTS`, that transaction fails instead.
fn would_keep_rows(statement: Statement<'_>) -> bool {
    has_phrase(statement, "commit", "delete")
        || has_phrase(statement, "commit", "drop") && has_phrase(statement, "if", "not")
}

fn has_phrase(statement: Statement<'_>, first: &str, second: &str) -> bool {
    let mut pairs = tokens(DIALECT, statement.text).zip(tokens(DIALECT, statement.text).skip(1));
    pairs.any(|(one, next)| one.is_any_of(first) && next.is_any_of(second))
}

fn session_state_refusal(
    statement: Statement<'_>,
    access: DatabaseAccess,
    position: RelayedPosition,
) -> Option<String> {
    let keyword = statement.session_write_keyword(DIALECT)?.to_uppercase();

    match keyword.as_str() {
        "SET" | "SET_CONFIG" => Some(format!(
            "this {keyword} would not last for the connection: use a SET statement of its own, or set it for the transaction"
        )),
        "DECLARE" if matches!(position, RelayedPosition::Inside(_)) => None,
        _ if access == DatabaseAccess::Write => None,
        _ => Some(format!(
            "{keyword} needs a session, and each transaction has its own: grant \"write\" for one session"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DatabaseAccess::{Autocommit, Write};
    use RelayedPosition::{Alone, Beside};

    #[test]
    fn only_statements_with_another_meaning_are_refused() {
        let inside = RelayedPosition::Inside(Default::default());

        for (text, access, position, expected) in [
            ("select pg_advisory_lock(1)", Write, Alone, None),
            (
                "select pg_advisory_lock(1)",
                Autocommit,
                Alone,
                Some("needs a session"),
            ),
            (
                "select pg_catalog.pg_advisory_unlock($1)",
                Write,
                Alone,
                Some("pg_advisory_xact_lock"),
            ),
            (
                "create temp table t (a int) on commit drop",
                Write,
                inside,
                None,
            ),
            (
                "create temp table if not exists t (a int) on commit drop",
                Write,
                inside,
                Some("ON COMMIT"),
            ),
            (
                "create temp table t (a int) on commit delete rows",
                Write,
                Alone,
                Some("ON COMMIT"),
            ),
            (
                "create temp table t (a int) on commit delete rows",
                Autocommit,
                inside,
                None,
            ),
            ("declare c cursor for select 1", Autocommit, inside, None),
            ("select pg_notify('a', 'b')", Write, Alone, None),
            (
                "select pg_notify('a', 'b')",
                Write,
                Beside,
                Some("can only read"),
            ),
            ("select set_config('a.b', $1, true)", Write, inside, None),
            (
                "declare c cursor with hold for select 1",
                Write,
                inside,
                Some("WITH HOLD"),
            ),
            (
                "declare c cursor for select 1 where not hold",
                Write,
                inside,
                None,
            ),
            ("set local role = 'x'", Write, inside, None),
            (
                "set session authorization a",
                Write,
                Alone,
                Some("SET ROLE"),
            ),
            ("reset timezone", Write, Alone, Some("name it")),
            ("set time zone default", Write, Alone, Some("name it")),
            ("set local time zone 'UTC'", Write, inside, None),
            ("set time zone local", Write, Alone, Some("name it")),
            ("reset app.timezone", Write, Alone, None),
            ("reset all", Write, Alone, Some("RESET ALL")),
            ("set search_path = a", Autocommit, Alone, None),
        ] {
            match (refusal(Statement::new(text), access, position), expected) {
                (Some(reason), Some(expected)) => {
                    assert!(reason.contains(expected), "{text}: {reason}")
                }
                (reason, expected) => assert_eq!(reason.as_deref(), expected, "{text}"),
            }
        }
    }
}
