//! Checks the file: its integrity, its tables, and the version of SQLite that wrote it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use hourhand_store::maintain::finding::DAMAGED_FILE;
use hourhand_store::{DoctorFinding, FindingSeverity, StoreError};
use rusqlite::{Connection, ErrorCode, OpenFlags, TransactionBehavior, ffi};

use crate::SqliteOptions;
use crate::file::errors::store_error;
use crate::migrations::{self, MIGRATIONS};

/// The oldest safe SQLite version. Older ones have a bug with a write-ahead log that several processes share.
const SQLITE_VERSION_MIN: u32 = 3_051_003;
/// The header offset of the version of SQLite that wrote the file, a 4-byte number.
const WRITER_VERSION_OFFSET: i64 = 96;
/// The timeout of SQLite's integrity check, which reads the whole file.
const INTEGRITY_CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// Most faults of a file that are reported.
const FAULTS_MAX: u32 = 100;
/// The prefix of quarantined tables.
const QUARANTINE_PREFIX: &str = "quarantine_";

/// The result of the checks of the file as a whole.
pub(super) struct FileCheckReport {
    pub(super) findings: Vec<DoctorFinding>,
    /// Whether the doctor can go on to check the rows.
    pub(super) tables_are_usable: bool,
}

/// Checks the file. Damage is a finding, not an error.
pub(super) fn check_file(
    path: &Path,
    options: &SqliteOptions,
    repair: bool,
) -> Result<FileCheckReport, StoreError> {
    let mut findings = Vec::new();
    if !path.exists() {
        return Ok(FileCheckReport {
            findings,
            tables_are_usable: true,
        });
    }

    let tables_are_usable = match run_file_checks(path, options.call_timeout, repair, &mut findings)
    {
        Ok(are_usable) => are_usable,
        Err(error) if is_damage(&error) => {
            let message = format!("{error}: {DAMAGED_FILE}");
            findings.extend(file_finding("integrity", path, message, None));
            false
        }
        Err(error) => return Err(store_error(&error, path)),
    };
    Ok(FileCheckReport {
        findings,
        tables_are_usable,
    })
}

fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(
        error.sqlite_error_code(),
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
    )
}

fn file_finding(
    check: &str,
    path: &Path,
    message: String,
    repaired: Option<String>,
) -> Option<DoctorFinding> {
    DoctorFinding::new(check, format!("file {}", path.display()), message, repaired)
}

/// Checks integrity, SQLite version and schema. Returns whether the tables are usable.
fn run_file_checks(
    path: &Path,
    busy_timeout: Duration,
    repair: bool,
    findings: &mut Vec<DoctorFinding>,
) -> rusqlite::Result<bool> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(busy_timeout)?;

    // Read this first: a write by this SQLite would overwrite the version.
    let writer_version = last_writer_version(&connection);
    if !check_integrity(&connection, path, findings)? {
        return Ok(false);
    }

    if let Some(version) = writer_version
        && version < SQLITE_VERSION_MIN
    {
        let message = format!(
            "SQLite {} wrote it: before {} several processes on one file may damage it; update the program that uses it",
            format_version(version),
            format_version(SQLITE_VERSION_MIN)
        );
        let repaired = if repair {
            rewrite_header(&connection)?
        } else {
            None
        };
        findings.extend(file_finding("old-sqlite", path, message, repaired));
    }

    check_schema(&mut connection, repair, findings)
}

/// Runs SQLite's integrity check. Returns false if it has found faults.
fn check_integrity(
    connection: &Connection,
    path: &Path,
    findings: &mut Vec<DoctorFinding>,
) -> rusqlite::Result<bool> {
    let faults = with_timeout(INTEGRITY_CHECK_TIMEOUT, connection, |connection| {
        connection
            .prepare(&format!("PRAGMA integrity_check({FAULTS_MAX})"))?
            .query_map([], |row| row.get(0))?
            .collect::<rusqlite::Result<Vec<String>>>()
    })?;

    let Some(faults) = faults else {
        findings.push(DoctorFinding::around(
            "not-looked-at",
            FindingSeverity::Warning,
            format!("file {}", path.display()),
            format!(
                "SQLite could not check the whole file within {} s",
                INTEGRITY_CHECK_TIMEOUT.as_secs()
            ),
            "let `PRAGMA integrity_check` look at a copy of it (docs/operate/backup.md)",
        ));
        return Ok(true);
    };
    if faults == ["ok"] {
        return Ok(true);
    }

    for fault in faults {
        let place = format!("file {}: {fault}", path.display());
        findings.extend(DoctorFinding::new(
            "integrity",
            place,
            DAMAGED_FILE.to_owned(),
            None,
        ));
    }
    Ok(false)
}

/// The result of `work`; `None` if it was interrupted after `timeout`.
fn with_timeout<T>(
    timeout: Duration,
    connection: &Connection,
    work: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> rusqlite::Result<Option<T>> {
    let interrupt = connection.get_interrupt_handle();
    let (done_sender, done_receiver) = mpsc::channel::<()>();

    let result = std::thread::scope(|scope| {
        scope.spawn(move || {
            if done_receiver.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout) {
                interrupt.interrupt();
            }
        });
        let result = work(connection);
        drop(done_sender);
        result
    });

    match result {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// The version of SQLite that last wrote the file. Writes that are still only in the write-ahead log don't count.
///
/// Reads through the connection's own handle: closing another handle on the same file would release this process's locks.
///
/// The offset is from "The Database Header" in SQLite's file format. If an upgrade breaks this
/// read, the test `header_has_the_version_of_this_sqlite` fails.
fn last_writer_version(connection: &Connection) -> Option<u32> {
    let mut file: *mut ffi::sqlite3_file = std::ptr::null_mut();
    let mut bytes = [0u8; 4];
    // SAFETY: the handle is that of an open connection, which outlives the call; SQLite writes a pointer to its own
    // file object there, whose methods stay valid as long as the connection; xRead fills at most the four bytes that it
    // is given.
    #[allow(unsafe_code, reason = "SQLite tells this by its C interface alone")]
    let read_status = unsafe {
        let status = ffi::sqlite3_file_control(
            connection.handle(),
            c"main".as_ptr(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            (&raw mut file).cast(),
        );
        if status != ffi::SQLITE_OK || file.is_null() || (*file).pMethods.is_null() {
            return None;
        }
        let xread = (*(*file).pMethods).xRead?;
        xread(file, bytes.as_mut_ptr().cast(), 4, WRITER_VERSION_OFFSET)
    };

    let version = u32::from_be_bytes(bytes);
    (read_status == ffi::SQLITE_OK && version > 0).then_some(version)
}

/// Rewrites the header with this SQLite's version. Returns a description of the repair, if the change reached the file.
fn rewrite_header(connection: &Connection) -> rusqlite::Result<Option<String>> {
    let version: i32 = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
    connection.pragma_update(None, "user_version", version)?;
    connection.query_row("PRAGMA wal_checkpoint(FULL)", [], |_| Ok(()))?;

    let safe_version =
        last_writer_version(connection).filter(|version| *version >= SQLITE_VERSION_MIN);
    Ok(safe_version.map(|version| format!("written by SQLite {} now", format_version(version))))
}

fn format_version(version: u32) -> String {
    format!(
        "{}.{}.{}",
        version / 1_000_000,
        version / 1_000 % 1_000,
        version % 1_000
    )
}

/// Identifies a table, index, view or trigger. The name is in lower case: SQLite ignores case.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SchemaObject {
    kind: String,
    name: String,
}

impl SchemaObject {
    fn is_trigger(&self) -> bool {
        self.kind == "trigger"
    }
}

/// The SQL that creates each object. In reverse order, tables come before indexes.
type SchemaDefinitions = BTreeMap<SchemaObject, String>;

fn load_schema(connection: &Connection) -> rusqlite::Result<SchemaDefinitions> {
    let sql = "SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\'";
    connection
        .prepare(sql)?
        .query_map([], |row| {
            let object = SchemaObject {
                kind: row.get(0)?,
                name: row.get::<_, String>(1)?.to_lowercase(),
            };
            Ok((object, row.get(2)?))
        })?
        .collect()
}

/// The schema that this version's migrations create.
fn expected_schema() -> rusqlite::Result<SchemaDefinitions> {
    let connection = Connection::open_in_memory()?;
    migrations::apply(&connection, 0)?;
    load_schema(&connection)
}

/// Whether a table, index or view has this name. A trigger does not block the name of a table.
fn is_name_taken(schema: &SchemaDefinitions, name: &str) -> bool {
    schema
        .keys()
        .any(|object| object.name == name && !object.is_trigger())
}

/// Checks that every table and index of ours is as this version creates it. Those of other programs are left alone.
/// Returns false if one is wrong and was not repaired.
fn check_schema(
    connection: &mut Connection,
    repair: bool,
    findings: &mut Vec<DoctorFinding>,
) -> rusqlite::Result<bool> {
    let version: usize = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
    if version != MIGRATIONS.len() {
        // An empty file, or another schema version: opening the store handles both.
        return Ok(true);
    }

    let expected = expected_schema()?;
    let behavior = if repair {
        TransactionBehavior::Immediate
    } else {
        TransactionBehavior::Deferred
    };
    let transaction = connection.transaction_with_behavior(behavior)?;
    let actual = load_schema(&transaction)?;

    let mut is_usable = true;
    let mut report = |object: &SchemaObject, message: &str, repaired: Option<String>| {
        is_usable &= repaired.is_some();
        let place = format!("{} {}", object.kind, object.name);
        findings.extend(DoctorFinding::new(
            "wrong-type",
            place,
            message.to_owned(),
            repaired,
        ));
    };

    // Tables are quarantined before their indexes.
    for (object, sql) in actual.iter().rev() {
        let has_our_name = !object.is_trigger() && is_name_taken(&expected, &object.name);
        if has_our_name && expected.get(object) != Some(sql) {
            let repaired = if repair {
                Some(quarantine_schema_object(
                    &transaction,
                    object,
                    sql,
                    &expected,
                )?)
            } else {
                None
            };
            report(object, "it differs from this version's", repaired);
        }
    }

    // Indexes and triggers need their tables, so they are created later.
    let remaining = load_schema(&transaction)?;
    let non_triggers = expected.keys().rev().filter(|object| !object.is_trigger());
    let triggers = expected.keys().filter(|object| object.is_trigger());
    for object in non_triggers.chain(triggers) {
        if remaining.contains_key(object) {
            continue;
        }
        if repair {
            transaction.execute_batch(&expected[object])?;
        }
        if !is_name_taken(&actual, &object.name) {
            let repaired = repair.then(|| "created again".to_owned());
            report(object, "it is missing", repaired);
        }
    }

    if repair {
        transaction.execute_batch(INSERT_REQUIRED_ROWS)?;
    }
    transaction.commit()?;
    Ok(is_usable)
}

/// The rows that a new table must have.
const INSERT_REQUIRED_ROWS: &str = "INSERT OR IGNORE INTO sequence VALUES (1, 0);";

/// Moves a table into quarantine. An index or a view has no data, and is deleted. Returns a
/// description of the repair.
fn quarantine_schema_object(
    connection: &Connection,
    object: &SchemaObject,
    sql: &str,
    expected: &SchemaDefinitions,
) -> rusqlite::Result<String> {
    let SchemaObject { kind, name } = object;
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
    for name in indexes {
        let index = SchemaObject {
            kind: "index".to_owned(),
            name,
        };
        if expected.contains_key(&index) {
            connection.execute_batch(&format!("DROP INDEX \"{}\"", index.name))?;
        }
    }

    // Keep the rename from rewriting the SQL of other programs' objects that refer to this table.
    connection.pragma_update(None, "legacy_alter_table", true)?;
    let new_name = free_quarantine_name(connection, name)?;
    connection.execute_batch(&format!(
        "ALTER TABLE {quoted} RENAME TO \"{}\"",
        new_name.replace('"', "\"\"")
    ))?;
    Ok(format!("moved to {new_name}"))
}

/// An unused name for a quarantined table. It is numbered if the table was quarantined before.
fn free_quarantine_name(connection: &Connection, table: &str) -> rusqlite::Result<String> {
    let is_taken = |name: &str| {
        let sql = "SELECT count(*) FROM sqlite_schema WHERE name = ?1";
        connection.query_row(sql, [name], |row| row.get::<_, bool>(0))
    };

    let mut name = format!("{QUARANTINE_PREFIX}{table}");
    let mut number = 0;
    while is_taken(&name)? {
        number += 1;
        name = format!("{QUARANTINE_PREFIX}{table}_{number}");
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_has_the_version_of_this_sqlite() {
        let directory = tempfile::tempdir().expect("a directory");
        let connection = Connection::open(directory.path().join("jobs.db")).expect("a database");
        connection
            .execute_batch("CREATE TABLE jobs (x)")
            .expect("a table");

        let version = last_writer_version(&connection).map(format_version);
        assert_eq!(version.as_deref(), Some(rusqlite::version()));
    }

    #[test]
    fn query_is_interrupted_at_its_timeout() {
        let connection = Connection::open_in_memory().expect("a database");
        let endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n";
        let query = |sql: &'static str| {
            move |connection: &Connection| connection.query_row(sql, [], |row| row.get::<_, u64>(0))
        };
        assert_eq!(
            with_timeout(Duration::from_millis(20), &connection, query(endless)),
            Ok(None)
        );
        assert_eq!(
            with_timeout(Duration::from_secs(60), &connection, query("SELECT 7")),
            Ok(Some(7))
        );
    }
}
