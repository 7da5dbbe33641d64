//! Checks the file: its integrity, its tables, and the version of SQLite that wrote it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hourhand_store::maintain::finding::DAMAGED_FILE;
use hourhand_store::{Finding, Severity, StoreError};
use rusqlite::{Connection, ErrorCode, OpenFlags, TransactionBehavior, ffi};

use crate::SqliteOptions;
use crate::file::errors::store_error;
use crate::file::open::MIGRATIONS;

/// The oldest safe SQLite version. Older ones have a bug with a write-ahead log that several processes share.
const SQLITE_MIN: u32 = 3_051_003;
/// The header offset of the version of SQLite that wrote the file, a 4-byte number.
const WRITTEN_BY_AT: i64 = 96;
/// The timeout of SQLite's integrity check, which reads the whole file.
const LOOK_MAX: Duration = Duration::from_secs(120);
/// Most faults of a file that are reported.
const FAULTS_MAX: u32 = 100;
/// The prefix of quarantined tables.
const ASIDE: &str = "quarantine_";

/// Checks the file. Returns the findings, and whether its tables can be checked.
pub(super) fn look(
    path: &Path,
    options: &SqliteOptions,
    repair: bool,
) -> Result<(Vec<Finding>, bool), StoreError> {
    if !path.exists() {
        return Ok((Vec::new(), true));
    }
    let mut found = Vec::new();
    match examine(path, options.call_timeout, repair, &mut found) {
        Ok(sound) => Ok((found, sound)),
        Err(error) if is_damage(&error) => {
            found.extend(finding(
                "integrity",
                path,
                format!("{error}: {DAMAGED_FILE}"),
                None,
            ));
            Ok((found, false))
        }
        Err(error) => Err(store_error(&error, path)),
    }
}

fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    )
}

fn finding(check: &str, path: &Path, message: String, repaired: Option<String>) -> Option<Finding> {
    Finding::new(check, format!("file {}", path.display()), message, repaired)
}

fn examine(
    path: &Path,
    patience: Duration,
    repair: bool,
    found: &mut Vec<Finding>,
) -> rusqlite::Result<bool> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(patience)?;
    // Read this first: a write by this SQLite would overwrite the version.
    let written_by = written_by(&connection);
    let faults = within(LOOK_MAX, &connection, |connection| {
        connection
            .prepare(&format!("PRAGMA integrity_check({FAULTS_MAX})"))?
            .query_map([], |row| row.get(0))?
            .collect::<rusqlite::Result<Vec<String>>>()
    })?;
    let faults = faults.unwrap_or_else(|| {
        found.push(Finding::around(
            "not-looked-at",
            Severity::Warning,
            format!("file {}", path.display()),
            format!(
                "SQLite could not check the whole file within {} s",
                LOOK_MAX.as_secs()
            ),
            "let `PRAGMA integrity_check` look at a copy of it (docs/operate/backup.md)",
        ));
        vec!["ok".to_owned()]
    });
    if faults != ["ok"] {
        let all = faults.into_iter().map(|fault| {
            let place = format!("file {}: {fault}", path.display());
            Finding::new("integrity", place, DAMAGED_FILE.to_owned(), None)
        });
        found.extend(all.flatten());
        return Ok(false);
    }
    if let Some(version) = written_by.filter(|version| *version < SQLITE_MIN) {
        let message = format!(
            "SQLite {} wrote it: before {} several processes on one file may damage it; update the program that uses it",
            shown(version),
            shown(SQLITE_MIN)
        );
        let repaired = if repair {
            write_anew(&connection)?
        } else {
            None
        };
        found.extend(finding("old-sqlite", path, message, repaired));
    }
    look_at_tables(&mut connection, repair, found)
}

/// The result of `work`; `None` if it was stopped after `limit`.
fn within<T>(
    limit: Duration,
    connection: &Connection,
    work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> rusqlite::Result<Option<T>> {
    let interrupt = connection.get_interrupt_handle();
    let (done, waits) = mpsc::channel::<()>();
    let worked = std::thread::scope(|scope| {
        scope.spawn(move || {
            if waits.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                interrupt.interrupt();
            }
        });
        let worked = work(connection);
        drop(done);
        worked
    });
    match worked {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) => {
            Ok(None)
        }
        worked => worked.map(Some),
    }
}

/// The version of SQLite that last wrote the file. Writes that are still only in the write-ahead log don't count.
///
/// Reads through the connection's own handle: closing another handle on the same file would release this process's locks.
fn written_by(connection: &Connection) -> Option<u32> {
    let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
    let mut bytes = [0u8; 4];
    // SAFETY: the handle is that of an open connection, which outlives the call; SQLite writes a pointer to its own
    // file object there, whose methods stay valid as long as the connection; xRead fills at most the four bytes that it
    // is given.
    #[allow(unsafe_code, reason = "SQLite tells this by its C interface alone")]
    let read = unsafe {
        let asked = ffi::sqlite3_file_control(
            connection.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            (&raw mut file).cast(),
        );
        if asked != ffi::SQLITE_OK || file.is_null() || (*file).pMethods.is_null() {
            return None;
        }
        let xread = (*(*file).pMethods).xRead?;
        xread(file, bytes.as_mut_ptr().cast(), 4, WRITTEN_BY_AT)
    };
    let version = u32::from_be_bytes(bytes);
    (read == ffi::SQLITE_OK && version > 0).then_some(version)
}

/// Rewrites the header with this SQLite's version. Returns a description of the repair, if the change reached the file.
fn write_anew(connection: &Connection) -> rusqlite::Result<Option<String>> {
    let version: i32 = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
    connection.pragma_update(None, "user_version", version)?;
    connection.query_row("PRAGMA wal_checkpoint(FULL)", [], |_| Ok(()))?;
    let now = written_by(connection).filter(|version| *version >= SQLITE_MIN);
    Ok(now.map(|version| format!("written by SQLite {} now", shown(version))))
}

fn shown(version: u32) -> String {
    format!(
        "{}.{}.{}",
        version / 1_000_000,
        version / 1_000 % 1_000,
        version % 1_000
    )
}

/// The SQL of a schema's objects, by type and name. Names are in lower case, because SQLite ignores case.
type Objects = BTreeMap<(String, String), String>;

fn objects(connection: &Connection) -> rusqlite::Result<Objects> {
    connection
        .prepare("SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'")?
        .query_map([], |row| Ok(((row.get(0)?, row.get::<_, String>(1)?.to_lowercase()), row.get(2)?)))?
        .collect()
}

/// Checks that every table and index of ours is as this version creates it. Those of other programs are left alone.
/// Returns false if one is wrong and was not repaired.
fn look_at_tables(
    connection: &mut Connection,
    repair: bool,
    found: &mut Vec<Finding>,
) -> rusqlite::Result<bool> {
    let version: usize = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
    if version != MIGRATIONS.len() {
        // An empty file, or another schema version: opening the store handles both.
        return Ok(true);
    }
    let ours = Connection::open_in_memory()?;
    for step in MIGRATIONS {
        ours.execute_batch(step)?;
    }
    let wanted = objects(&ours)?;
    let transaction = connection.transaction_with_behavior(match repair {
        true => TransactionBehavior::Immediate,
        false => TransactionBehavior::Deferred,
    })?;
    let there = objects(&transaction)?;
    let mut sound = true;
    let mut note = |kind: &str, name: &str, message: &str, done: Option<String>| {
        sound &= done.is_some();
        found.extend(Finding::new(
            "wrong-type",
            format!("{kind} {name}"),
            message.to_owned(),
            done,
        ));
    };
    // A trigger does not block the name of a table.
    let is_taken = |objects: &Objects, name: &str| {
        objects
            .keys()
            .any(|(kind, taken)| taken == name && kind != "trigger")
    };
    // Tables come before indexes, both in quarantine and when they are created: an index needs its table.
    for ((kind, name), sql) in there.iter().rev() {
        let bears_our_name = kind != "trigger" && is_taken(&wanted, name);
        if bears_our_name && wanted.get(&(kind.clone(), name.clone())) != Some(sql) {
            let done = if repair {
                Some(aside(&transaction, (kind, name), sql, &wanted)?)
            } else {
                None
            };
            note(kind, name, "it differs from this version's", done);
        }
    }
    let left = objects(&transaction)?;
    // A trigger needs its table too.
    let is_trigger = |object: &&(String, String)| object.0 == "trigger";
    let ordered = wanted
        .keys()
        .rev()
        .filter(|object| !is_trigger(object))
        .chain(wanted.keys().filter(is_trigger));
    for object in ordered.filter(|object| !left.contains_key(*object)) {
        let ((kind, name), sql) = (object, &wanted[object]);
        if repair {
            transaction.execute_batch(sql)?;
        }
        if !is_taken(&there, name) {
            note(
                kind,
                name,
                "it is missing",
                repair.then(|| "created again".to_owned()),
            );
        }
    }
    if repair {
        transaction.execute_batch(SINGLES)?;
    }
    transaction.commit()?;
    Ok(sound)
}

/// The rows that a new table must have.
const SINGLES: &str = "INSERT OR IGNORE INTO sequence VALUES (1, 0);";

/// Moves a table into quarantine. An index or a view has no data, and is deleted.
fn aside(
    connection: &Connection,
    (kind, name): (&str, &str),
    sql: &str,
    ours: &Objects,
) -> rusqlite::Result<String> {
    let quoted = format!("\"{}\"", name.replace('"', "\"\""));
    if kind != "table" {
        connection.execute_batch(&format!("DROP {kind} IF EXISTS {quoted}"))?;
        return Ok(format!("removed; it had no data: {sql}"));
    }
    let indexes: Vec<String> = connection
        .prepare("SELECT lower(name) FROM sqlite_schema WHERE type = 'index' AND sql IS NOT NULL AND lower(tbl_name) = ?1")?
        .query_map([name], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;
    // Drop our indexes, because the new table needs their names. Indexes of other programs stay with the old table.
    for index in indexes
        .into_iter()
        .filter(|index| ours.contains_key(&("index".to_owned(), index.clone())))
    {
        connection.execute_batch(&format!("DROP INDEX \"{index}\""))?;
    }
    // Keep the rename from rewriting the SQL of other programs' objects that refer to this table.
    connection.pragma_update(None, "legacy_alter_table", true)?;
    let mut again = 0;
    loop {
        let new = format!(
            "{ASIDE}{name}{}",
            if again > 0 {
                format!("_{again}")
            } else {
                String::new()
            }
        );
        let taken: bool = connection.query_row(
            "SELECT count(*) FROM sqlite_schema WHERE name = ?1",
            [&new],
            |row| row.get(0),
        )?;
        if !taken {
            connection.execute_batch(&format!(
                "ALTER TABLE {quoted} RENAME TO \"{}\"",
                new.replace('"', "\"\"")
            ))?;
            return Ok(format!("moved to {new}"));
        }
        again += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_that_takes_too_long_is_stopped() {
        let connection = Connection::open_in_memory().expect("a database");
        let endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n";
        let look = |sql: &'static str| {
            move |connection: &Connection| connection.query_row(sql, [], |row| row.get::<_, u64>(0))
        };
        assert_eq!(
            within(Duration::from_millis(20), &connection, look(endless)),
            Ok(None)
        );
        assert_eq!(
            within(Duration::from_secs(60), &connection, look("SELECT 7")),
            Ok(Some(7))
        );
    }
}
