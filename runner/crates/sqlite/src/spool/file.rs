//! Opens and creates the spool's file.
//!
//! It has a rollback journal: one file and no shared memory. Reads and writes are short.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags, TransactionBehavior};

use super::errors::{SpoolError, spool_error};
use crate::file::files::file_size;
use crate::file::open::{create_empty_file, schema_version, set_busy_timeout};

/// Marks the file as ours, in its header: "HoSp".
const APPLICATION_ID: i32 = 0x486f_5370;
/// The version of the tables.
const SCHEMA_VERSION: usize = 1;
/// How long to wait for other programs.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens the file. Creates it if it is missing or empty.
pub(super) fn open(path: &Path) -> Result<Connection, SpoolError> {
    let fail = |error: rusqlite::Error| spool_error(&error, path);
    let file = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    // SQLite treats a file of one byte as empty.
    if path.is_dir() || file_size(path) == 1 {
        return Err(SpoolError::Unusable(format!(
            "{} is not an SQLite database: move it away, or name another directory with --spool-dir",
            path.display()
        )));
    }

    create_empty_file(&file);
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(&file, flags).map_err(fail)?;
    set_busy_timeout(&mut connection, BUSY_TIMEOUT).map_err(fail)?;
    // EXTRA also syncs the deletion of the rollback journal, so acknowledged jobs survive a power failure.
    connection
        .pragma_update(None, "synchronous", "EXTRA")
        .map_err(fail)?;

    // In one snapshot, because another program may be creating the tables.
    let snapshot = connection.unchecked_transaction().map_err(fail)?;
    let version = schema_version(&snapshot, path, APPLICATION_ID, SCHEMA_VERSION)?;
    drop(snapshot);

    if version == 0 {
        create_tables(&mut connection, path)?;
    }
    Ok(connection)
}

fn create_tables(connection: &mut Connection, path: &Path) -> Result<(), SpoolError> {
    let fail = |error: rusqlite::Error| spool_error(&error, path);

    // Return free pages to the disk. This setting takes effect only in an empty file.
    connection
        .pragma_update(None, "auto_vacuum", "FULL")
        .map_err(fail)?;

    let tx = connection
        .transaction_with_behavior(TransactionBehavior::Immediate)
        .map_err(fail)?;
    // Another program may have created the tables meanwhile.
    if schema_version(&tx, path, APPLICATION_ID, SCHEMA_VERSION)? == 0 {
        tx.execute_batch(include_str!("schema.sql")).map_err(fail)?;
        tx.pragma_update(None, "application_id", APPLICATION_ID)
            .map_err(fail)?;
        tx.pragma_update(None, "user_version", SCHEMA_VERSION as u32)
            .map_err(fail)?;
    }
    tx.commit().map_err(fail)
}
