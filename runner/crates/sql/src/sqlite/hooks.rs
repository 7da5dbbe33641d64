//! What a handler's statement may do, and for how long: the callbacks of a connection.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::limits::Limit;
use rusqlite::{Connection, ffi};

use crate::{SqlDialect, SqlToken, Statement, StatementLimits, tokens};

/// The longest value or row, in bytes. Above the limit of an answer, so that a statement can work on a value that it
/// does not return. A statement of the runner with a higher `bytes_max` raises this limit and the next.
pub(super) const VALUE_BYTES_MAX: i32 = 64 << 20;
/// How much SQLite's memory may grow during one statement, in bytes.
pub(super) const GROWTH_BYTES_MAX: i64 = 256 << 20;
/// SQLite reports progress only in loops, so this limit of the whole process stops what grows without a loop.
const HEAP_BYTES_MAX: i64 = 1 << 30;
/// The instructions between two checks of deadline and memory.
const INSTRUCTIONS_PER_CHECK: i32 = 100;
/// The sleep between two tries to get a lock.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Pragmas that only read, with or without an argument.
const REPORT_PRAGMAS: &str = "foreign_key_check foreign_key_list index_info index_list index_xinfo integrity_check quick_check \
                       table_info table_list table_xinfo";
/// Pragmas that only read if they have no argument.
const READABLE_PRAGMAS: &str = "application_id auto_vacuum data_version encoding freelist_count journal_mode page_count page_size \
                        schema_version user_version";
/// Pragmas that tidy the file, or set something that ends with the connection.
const HARMLESS_PRAGMAS: &str = "analysis_limit busy_timeout cache_size case_sensitive_like defer_foreign_keys foreign_keys \
                       incremental_vacuum optimize recursive_triggers secure_delete synchronous temp_store wal_checkpoint";
const NO_OTHER_FILE: &str =
    "a statement may use only this database's file, and this one has ATTACH, DETACH or VACUUM INTO";

/// The name of a pragma, and its value, which may be empty.
fn parse_pragma(text: &str) -> Option<(SqlToken<'_>, SqlToken<'_>)> {
    let mut words = tokens(SqlDialect::Sqlite, text).filter(|token| !token.is_any_of("; = ( )"));
    if !words.next()?.is_any_of("pragma") {
        return None;
    }

    // The name may follow a schema, as in `main.foreign_keys`.
    let [first, second, third, fourth] = [(); 4].map(|()| words.next().unwrap_or_default());
    Some(if second.text == "." {
        (third, fourth)
    } else {
        (first, second)
    })
}

fn check_pragma(name: SqlToken<'_>, value: SqlToken<'_>) -> Result<(), String> {
    let enables_wal = name.is_any_of("journal_mode") && value.is_any_of("wal");
    let only_reads =
        name.is_any_of(REPORT_PRAGMAS) || name.is_any_of(READABLE_PRAGMAS) && value.text.is_empty();
    if only_reads || name.is_any_of(HARMLESS_PRAGMAS) || enables_wal {
        return Ok(());
    }

    Err(format!(
        "PRAGMA {} is not supported: run it in the application",
        name.text
    ))
}

/// Rejects a statement by its keywords if the connection's authorizer would reject it.
pub(crate) fn check_support(text: &str) -> Result<(), String> {
    let statement = Statement::new(text);
    let is_copy = statement.starts_with(SqlDialect::Sqlite, "vacuum")
        && statement.has_word(SqlDialect::Sqlite, "into");
    if is_copy || statement.starts_with(SqlDialect::Sqlite, "attach detach") {
        return Err(NO_OTHER_FILE.to_owned());
    }

    match parse_pragma(text) {
        Some((name, value)) => check_pragma(name, value),
        None => Ok(()),
    }
}

/// False for a statement that fails in a transaction, or does nothing there.
pub(crate) fn fits_in_transaction(text: &str) -> bool {
    let (name, value) = parse_pragma(text).unwrap_or_default();
    let is_fixed_in_transaction = name.is_any_of("synchronous journal_mode")
        || name.is_any_of("foreign_keys") && !value.is_any_of("on 1 true yes");
    if is_fixed_in_transaction && !value.text.is_empty() {
        return false;
    }

    !name.is_any_of("wal_checkpoint")
        && !Statement::new(text).starts_with(SqlDialect::Sqlite, "vacuum")
}

pub(crate) fn sets_pragma(text: &str) -> bool {
    parse_pragma(text)
        .is_some_and(|(name, value)| name.is_any_of(HARMLESS_PRAGMAS) && !value.text.is_empty())
}

/// What the callbacks share with the connection.
pub(super) struct SqliteHookState {
    /// Ends each statement and each wait.
    pub(super) is_closed: bool,
    /// When a wait for a lock ends.
    pub(super) lock_deadline: Monotonic,
    /// Whether a statement has used the schema `temp` or set a pragma. Both last as long as the connection.
    pub(super) has_session_state: bool,
    /// `None` while the driver runs its own statements.
    pub(super) statement: Option<RunningStatement>,
}

/// A handler's statement that is running.
pub(super) struct RunningStatement {
    deadline: Monotonic,
    memory_max: i64,
    is_vacuum: bool,
    /// The table that it inserts into. Triggers may insert into others.
    pub(super) insert_table: Option<String>,
    /// The last row that it has inserted there.
    pub(super) last_id: Option<i64>,
    /// Why the authorizer has rejected the statement.
    pub(super) refusal: Option<String>,
    pub(super) is_over_memory: bool,
}

impl RunningStatement {
    pub(super) fn new(limits: StatementLimits, is_vacuum: bool) -> Self {
        let memory_max = memory_used() + GROWTH_BYTES_MAX.max(limits.bytes_max as i64);

        Self {
            deadline: limits.deadline,
            memory_max,
            is_vacuum,
            insert_table: None,
            last_id: None,
            refusal: None,
            is_over_memory: false,
        }
    }
}

fn memory_used() -> i64 {
    // SAFETY: it has no arguments, and any thread may call it.
    unsafe { ffi::sqlite3_memory_used() }
}

impl SqliteHookState {
    pub(super) fn new(lock_deadline: Monotonic) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            is_closed: false,
            lock_deadline,
            has_session_state: false,
            statement: None,
        }))
    }

    /// Sets the limits and the callbacks of a connection.
    pub(super) fn install(
        shared: &Arc<Mutex<Self>>,
        connection: &mut Connection,
    ) -> rusqlite::Result<()> {
        // SAFETY: it takes a number, and any thread may call it.
        unsafe { ffi::sqlite3_hard_heap_limit64(HEAP_BYTES_MAX) };
        connection.set_limit(Limit::SQLITE_LIMIT_LENGTH, VALUE_BYTES_MAX)?;
        connection.set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, true)?;

        let state = shared.clone();
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            state.lock().authorize(context)
        }))?;

        let state = shared.clone();
        connection.progress_handler(
            INSTRUCTIONS_PER_CHECK,
            Some(move || state.lock().must_stop()),
        )?;

        let state = shared.clone();
        connection.update_hook(Some(move |action, _: &str, table: &str, id| {
            if action == Action::SQLITE_INSERT
                && let Some(statement) = &mut state.lock().statement
                && statement.insert_table.as_deref() == Some(table)
            {
                statement.last_id = Some(id);
            }
        }))?;

        let state = shared.clone();
        connection.busy_handler(Some(move |_| {
            std::thread::sleep(LOCK_RETRY_INTERVAL);
            let state = state.lock();
            !state.is_closed && monotonic() < state.lock_deadline
        }))
    }

    fn must_stop(&mut self) -> bool {
        let Some(statement) = &mut self.statement else {
            return false;
        };

        statement.is_over_memory |= memory_used() > statement.memory_max;
        self.is_closed || statement.is_over_memory || monotonic() >= statement.deadline
    }

    /// SQLite's authorizer: allows or denies one action of a handler's statement.
    fn authorize(&mut self, context: AuthContext<'_>) -> Authorization {
        let Some(statement) = &mut self.statement else {
            return Authorization::Allow;
        };
        self.has_session_state |= context.database_name == Some("temp");
        let word = |text| SqlToken {
            text,
            ..SqlToken::default()
        };

        let refusal = match context.action {
            AuthAction::Attach { filename: "" } | AuthAction::Transaction { .. }
                if statement.is_vacuum =>
            {
                return Authorization::Allow;
            }
            // ATTACH is unknown if its file is not a literal.
            AuthAction::Attach { .. } | AuthAction::Detach { .. } | AuthAction::Unknown { .. } => {
                NO_OTHER_FILE.into()
            }
            AuthAction::Transaction { .. } => {
                "the runner begins and ends transactions: remove this statement, or use a savepoint"
                    .into()
            }
            AuthAction::Function {
                function_name: name,
            } if word(name).is_any_of("load_extension fts3_tokenizer") => {
                format!("a statement may not load code, and this one calls {name}")
            }
            // This pragma would replace the busy handler, whose wait a timeout can end.
            AuthAction::Pragma {
                pragma_name: name, ..
            } if word(name).is_any_of("busy_timeout") => {
                return Authorization::Ignore;
            }
            AuthAction::Pragma {
                pragma_name: name,
                pragma_value: value,
            } => {
                self.has_session_state |= value.is_some() && !word(name).is_any_of(REPORT_PRAGMAS);
                match check_pragma(word(name), word(value.unwrap_or_default())) {
                    Ok(()) => return Authorization::Allow,
                    Err(reason) => reason,
                }
            }
            AuthAction::Insert { table_name } if context.accessor.is_none() => {
                statement
                    .insert_table
                    .get_or_insert_with(|| table_name.into());
                return Authorization::Allow;
            }
            _ => return Authorization::Allow,
        };

        statement.refusal = Some(refusal);
        Authorization::Deny
    }
}
