//! Opens the database: the settings of a connection, and its migration.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, TransactionBehavior, ffi};

use super::errors::{not_a_database_error, store_error};
use super::files::{
    DatabasePaths, companion_path, file_size, inherit_directory_permissions,
    trailing_whitespace_conflict,
};
use crate::migrations::{self, MIGRATIONS};

/// Marks the file as ours, in its header: "Hour".
const APPLICATION_ID: i32 = 0x486f_7572;
/// Prepared statements that a connection keeps.
const STATEMENT_CACHE_CAPACITY: usize = 160;
/// The size of a connection's page cache, in pages.
const CACHE_PAGES: u32 = 8_000;
/// The size that the write-ahead log shrinks to after a checkpoint, in bytes, so that it does not stay at its peak size.
const WAL_BYTES_KEPT: u32 = 16 << 20;
/// The sleeps between retries while another program holds a lock: short at first, then long.
const SHORT_RETRY_DELAY: Duration = Duration::from_micros(300);
const LONG_RETRY_DELAY: Duration = Duration::from_millis(2);
/// How many short pauses come first.
const SHORT_RETRIES: i32 = 40;

/// Opens the file, creates it if it does not exist, and migrates it to this version. Waits for other programs up to
/// `timeout`.
///
/// # Errors
/// When the file cannot be opened, belongs to another program, or has a newer version.
pub(crate) fn open(path: &Path, timeout: Duration) -> Result<Connection, StoreError> {
    let deadline = monotonic() + timeout;
    loop {
        match try_open(path, deadline) {
            // Another program is creating the file. SQLite fails at once where waiting could deadlock, so retry here.
            Err(StoreError::NotReady { .. }) if monotonic() < deadline => {
                std::thread::sleep(LONG_RETRY_DELAY)
            }
            Ok(mut connection) => {
                set_busy_timeout(&mut connection, timeout)
                    .map_err(|error| store_error(&error, path))?;
                return Ok(connection);
            }
            Err(error) => return Err(error),
        }
    }
}

fn try_open(path: &Path, deadline: Monotonic) -> Result<Connection, StoreError> {
    let fail = |error: rusqlite::Error| read_error(&error, path);

    // SQLite treats a one-byte file as empty, and some relative names as special names instead of files.
    if file_size(path) == 1 {
        return Err(not_a_database_error(path));
    }
    let file = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if others_use_deleted_wal(path, &file).map_err(fail)? {
        return Err(deleted_wal_error(path));
    }

    let has_wal = file_size(&companion_path(path, "-wal")) > 0;
    if !file.exists()
        && let Some(reason) = trailing_whitespace_conflict(&file)
    {
        return Err(StoreError::refused(reason));
    }

    create_empty_file(&file);
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
        | OpenFlags::SQLITE_OPEN_CREATE
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(&file, flags).map_err(fail)?;

    let time_left = deadline.saturating_duration_since(monotonic());
    set_busy_timeout(&mut connection, time_left).map_err(fail)?;
    connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_CAPACITY);
    // Without this, SQLite prepares some statements again on each call, in case other parameter values need another query plan.
    connection
        .set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)
        .map_err(fail)?;

    // Don't checkpoint an existing log on close until the file is known to be ours: it may belong to another program.
    let skip_checkpoint_on_close = DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
    connection
        .set_db_config(skip_checkpoint_on_close, has_wal)
        .map_err(fail)?;
    // In one snapshot, because another program may be creating the tables.
    let snapshot = connection.unchecked_transaction().map_err(fail)?;
    let version = schema_version(&snapshot, path, APPLICATION_ID, MIGRATIONS.len())?;
    drop(snapshot);
    connection
        .set_db_config(skip_checkpoint_on_close, false)
        .map_err(fail)?;

    configure_and_migrate(&mut connection, path, version)?;
    // Read once, so that SQLite creates `-wal` and `-shm` now, and they are recorded as this connection's files.
    connection
        .pragma_query_value(None, "user_version", |_| Ok(()))
        .map_err(fail)?;
    Ok(connection)
}

/// Whether this is the store of an earlier version. An empty file isn't.
///
/// # Errors
/// As for opening it.
pub fn is_older(path: &Path) -> Result<bool, StoreError> {
    Ok(open_if_older(path)?.is_some_and(|(_, version)| version > 0))
}

/// Copies a store that opening it would migrate, and leaves it as it is. Returns whether it is such a store.
///
/// # Errors
/// As for opening it, and when the copy can't be written.
pub fn copy_if_older(path: &Path, copy: &Path) -> Result<bool, StoreError> {
    let Some((connection, _)) = open_if_older(path)? else {
        return Ok(false);
    };

    connection
        .execute("VACUUM INTO ?1", [copy.to_string_lossy()])
        .map_err(|error| read_error(&error, path))?;
    Ok(true)
}

/// Like [`copy_if_older`], but the copy can be migrated while runners work on the original.
///
/// # Errors
/// As for [`copy_if_older`].
pub fn copy_without_runners(path: &Path, copy: &Path) -> Result<(), StoreError> {
    copy_if_older(path, copy)?;
    Connection::open(copy)
        .and_then(|connection| connection.execute_batch("DELETE FROM sessions"))
        .map_err(|error| store_error(&error, copy))
}

/// Opens a store that needs a migration, and leaves it as it is. Returns its version too.
fn open_if_older(path: &Path) -> Result<Option<(Connection, usize)>, StoreError> {
    let fail = |error: rusqlite::Error| read_error(&error, path);
    let file = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let has_wal = file_size(&companion_path(path, "-wal")) > 0;

    // A read-only connection would leave its `-wal` and `-shm` behind.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(file, flags).map_err(fail)?;
    connection
        .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_wal)
        .map_err(fail)?;

    let version = schema_version(&connection, path, APPLICATION_ID, MIGRATIONS.len())?;
    Ok((version < MIGRATIONS.len()).then_some((connection, version)))
}

/// Converts the error of a read while the store is opened. SQLite reports a short read only if the write-ahead log was
/// deleted or truncated. Nothing has been written yet, so the caller may retry.
fn read_error(error: &rusqlite::Error, path: &Path) -> StoreError {
    match error.sqlite_extended_error_code() {
        Some(ffi::SQLITE_IOERR_SHORT_READ) => deleted_wal_error(path),
        _ => store_error(error, path),
    }
}

fn deleted_wal_error(path: &Path) -> StoreError {
    let shown_path = path.display();
    StoreError::not_ready(format!(
        "{shown_path}-wal or {shown_path}-shm was deleted while other programs use the store, and only they still have its last jobs. \
         Each one saves them with its next call. If one makes no calls, end it: its last jobs may be lost"
    ))
}

/// Whether other programs still use a deleted `-wal` or `-shm`. They would not see what this
/// program writes to new ones. They checkpoint the deleted log with their next call, and this
/// program waits until then. If one of the two files is missing, SQLite gets an exclusive lock only
/// when no other program has the store open.
fn others_use_deleted_wal(path: &Path, file: &Path) -> rusqlite::Result<bool> {
    if file_size(path) == 0 || DatabasePaths::new(path).all_exist() {
        return Ok(false);
    }

    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let probe = Connection::open_with_flags(file, flags)?;
    probe.busy_timeout(Duration::ZERO)?;
    probe.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    probe.pragma_update(None, "locking_mode", "EXCLUSIVE")?;

    let read = probe.query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()));
    // Other problems show when the file is opened.
    Ok(read.is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)))
}

/// Creates an empty file with mode 0660 if there is none, without opening it (see `files`). SQLite would make it
/// writable only for the owner, and `-wal` and `-shm` copy its permissions. With 0660 the umask decides whether the
/// group may share the store, unless the directory grants that (see [`inherit_directory_permissions`]). Other users may not read payloads.
pub(crate) fn create_empty_file(path: &Path) {
    let Ok(name) = CString::new(path.as_os_str().as_bytes()) else {
        return;
    };
    // SAFETY: a terminated string that outlives the call. If it fails, opening the file fails too, and reports the
    // error.
    let is_created = unsafe { libc::mknod(name.as_ptr(), libc::S_IFREG | 0o660, 0) } == 0;
    if is_created {
        // If this fails, the file keeps its creator's ownership and mode.
        let _ = inherit_directory_permissions(path);
    }
}

/// Installs a busy handler that retries for up to `timeout`. Its sleeps are short, so that it
/// notices a released lock quickly.
pub(crate) fn set_busy_timeout(
    connection: &mut Connection,
    timeout: Duration,
) -> rusqlite::Result<()> {
    let mut deadline = monotonic();
    connection.busy_handler(Some(move |retries: i32| {
        if retries == 0 {
            deadline = monotonic() + timeout;
        }

        let delay = if retries < SHORT_RETRIES {
            SHORT_RETRY_DELAY
        } else {
            LONG_RETRY_DELAY
        };
        std::thread::sleep(delay);
        monotonic() < deadline
    }))
}

fn configure_and_migrate(
    connection: &mut Connection,
    path: &Path,
    version: usize,
) -> Result<(), StoreError> {
    let fail = |error: rusqlite::Error| store_error(&error, path);
    if version == 0 {
        // This takes effect only in an empty file, outside a transaction.
        connection
            .pragma_update(None, "auto_vacuum", "INCREMENTAL")
            .map_err(fail)?;
    }

    let mode: String = connection
        .pragma_update_and_check(None, "journal_mode", "WAL", |row| row.get(0))
        .map_err(fail)?;
    if mode != "wal" {
        return Err(StoreError::refused(format!(
            "{}: its file system cannot share a write-ahead log ({mode}): put the file on a local disk",
            path.display()
        )));
    }

    for (name, value) in [
        ("journal_size_limit", WAL_BYTES_KEPT),
        ("cache_size", CACHE_PAGES),
        ("foreign_keys", 0),
    ] {
        connection.pragma_update(None, name, value).map_err(fail)?;
    }
    connection
        .pragma_update(None, "temp_store", "MEMORY")
        .map_err(fail)?;
    // Only the initial level: the writer sets the level that each transaction needs.
    connection
        .pragma_update(None, "synchronous", "NORMAL")
        .map_err(fail)?;

    if version == MIGRATIONS.len() {
        return Ok(());
    }

    migrate(connection, path)?;
    // Write the application id to the main file now, so that the file is recognised even if its log is deleted.
    connection
        .query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))
        .map_err(fail)
}

/// The schema version of a database with this `application_id`; 0 if it is empty. A version above
/// `max_version` is an error. Must run in a transaction.
pub(crate) fn schema_version(
    connection: &Connection,
    path: &Path,
    application_id: i32,
    max_version: usize,
) -> Result<usize, StoreError> {
    let read_pragma = |name: &str| {
        connection
            .pragma_query_value(None, name, |row| row.get::<_, i32>(0))
            .map_err(|error| read_error(&error, path))
    };
    let stored_id = read_pragma("application_id")?;
    let version = read_pragma("user_version")?;

    let shown_path = path.display();
    if stored_id != application_id {
        let tables: u32 = connection
            .query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))
            .map_err(|error| read_error(&error, path))?;
        let is_empty = stored_id == 0 && version == 0 && tables == 0;
        if !is_empty {
            return Err(StoreError::refused(format!(
                "{shown_path} is a database of another program: name another file"
            )));
        }
        return Ok(0);
    }

    match usize::try_from(version) {
        Ok(version) if version <= max_version => Ok(version),
        _ => Err(StoreError::refused(format!(
            "{shown_path} is of version {version}, and this Hourhand knows versions up to {max_version}: use a newer Hourhand"
        ))),
    }
}

fn migrate(connection: &mut Connection, path: &Path) -> Result<(), StoreError> {
    let fail = |error: rusqlite::Error| store_error(&error, path);
    let transaction = connection
        .transaction_with_behavior(TransactionBehavior::Immediate)
        .map_err(fail)?;

    // Another program may have migrated it meanwhile.
    let version = schema_version(&transaction, path, APPLICATION_ID, MIGRATIONS.len())?;
    if (1..MIGRATIONS.len()).contains(&version)
        && let Some(runner) = migrations::recent_runner(&transaction).map_err(fail)?
    {
        return Err(StoreError::not_ready(format!(
            "{} is the store of an earlier version, and the runner {} still works on it: stop all runners first",
            path.display(),
            runner.escape_debug()
        )));
    }
    migrations::apply(&transaction, version).map_err(fail)?;

    transaction
        .pragma_update(None, "application_id", APPLICATION_ID)
        .map_err(fail)?;
    transaction
        .pragma_update(None, "user_version", MIGRATIONS.len() as u32)
        .map_err(fail)?;
    transaction.commit().map_err(fail)
}
