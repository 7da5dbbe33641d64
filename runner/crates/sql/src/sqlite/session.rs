//! The open file and its transaction. Every call blocks.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::limits::Limit;
use rusqlite::{Batch, Connection, MAIN_DB, OpenFlags, Params, ffi};

use super::errors::{classify_error, memory_limit_error, statement_error};
use super::hooks::{RunningStatement, SqliteHookState, VALUE_BYTES_MAX, fits_in_transaction};
use super::{functions, times, values};
use crate::driver::DriverQuery;
use crate::error::SYNTAX_ERROR;
use crate::receipts::{self, Receipt, ReceiptKey};
use crate::{
    DatabaseAccess, DatabaseOutage, OversizeResultPolicy, ResultSet, SqlDialect, SqlDriverError,
    Statement,
};

/// The application ids of Hourhand's store and of its spool.
const HOURHAND_APPLICATION_IDS: [&[u8; 4]; 2] = [b"Hour", b"HoSp"];
/// How long a job waits for a lock of another connection. Then the database counts as unavailable.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// The same for connecting and for a check.
pub(super) const SHORT_LOCK_WAIT: Duration = Duration::from_secs(2);

pub(super) struct BlockingSqliteConnection {
    connection: Connection,
    hook_state: Arc<Mutex<SqliteHookState>>,
    path: PathBuf,
    /// The file and its write-ahead log, if it has one, as they were opened.
    files: Vec<(PathBuf, Option<FileId>)>,
    /// Whether temporary tables and pragmas may stay until the rollback.
    is_in_session: bool,
    /// Why no call may follow.
    fatal_error: Option<SqlDriverError>,
}

#[derive(PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// This must not open the file: closing it would release the locks of the whole process.
fn file_id(path: &Path) -> Option<FileId> {
    let metadata = path.metadata().ok()?;
    Some(FileId {
        device: metadata.dev(),
        inode: metadata.ino(),
    })
}

/// Explains where a path starts, because frameworks differ.
fn path_hint(path: &Path) -> &'static str {
    if path.is_absolute() {
        " (sqlite:///a.db is /a.db here, unlike in SQLAlchemy: for a relative path, write sqlite:a.db)"
    } else {
        " (a relative path starts in the working directory)"
    }
}

/// Opens the file with the driver's hooks and functions. Also returns its application id.
fn open_connection(
    file: &Path,
    hook_state: &Arc<Mutex<SqliteHookState>>,
) -> rusqlite::Result<(Connection, i32)> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(file, flags)?;

    SqliteHookState::install(hook_state, &mut connection)?;
    functions::install(&connection)?;
    times::install(&connection)?;

    let application_id = connection.pragma_query_value(None, "application_id", |row| row.get(0))?;
    Ok((connection, application_id))
}

/// Gives a `-wal` or `-shm` file the group of its database. SQLite creates both with this user's
/// group, which locks out the application. Where this fails, as under the systemd unit, only a setgid
/// directory helps, which the doctor checks.
fn copy_group(database: &Path, companion: &Path) {
    let group_of = |path: &Path| path.metadata().ok().map(|file| file.gid());

    if companion.exists() && group_of(companion) != group_of(database) {
        let _ = lchown(companion, None, group_of(database));
    }
}

fn statement_access(is_read_only: bool) -> DatabaseAccess {
    if is_read_only {
        DatabaseAccess::Read
    } else {
        DatabaseAccess::Autocommit
    }
}

impl BlockingSqliteConnection {
    pub(super) fn open(
        path: &Path,
        hook_state: Arc<Mutex<SqliteHookState>>,
    ) -> Result<Self, DatabaseOutage> {
        let open_error = |reason: &dyn std::fmt::Display| {
            DatabaseOutage::total(format!("cannot open {}: {reason}", path.display()))
        };

        // SQLite gives some relative names a special meaning.
        let file = path.canonicalize().map_err(|error| {
            open_error(&format!(
                "{error}: create the database, or correct its URL{}",
                path_hint(path)
            ))
        })?;
        if !file.is_file() {
            return Err(open_error(&"it is not a file: correct the URL"));
        }

        let mut files = vec![(path.to_owned(), file_id(&file))];
        let opened = open_connection(&file, &hook_state);
        let (connection, application_id) =
            opened.map_err(
                |error| match classify_error(error, path, DatabaseAccess::Read) {
                    SqlDriverError::Unavailable(outage) => outage,
                    other => open_error(&other),
                },
            )?;
        if HOURHAND_APPLICATION_IDS.contains(&&application_id.to_be_bytes()) {
            return Err(open_error(
                &"it is a store or a spool of Hourhand: name the application's database",
            ));
        }

        let name = file.file_name().unwrap_or_default().display();
        let [wal, shm] = ["wal", "shm"].map(|end| file.with_file_name(format!("{name}-{end}")));
        copy_group(&file, &wal);
        copy_group(&file, &shm);
        if let Some(wal_id) = file_id(&wal) {
            files.push((wal, Some(wal_id)));
        }

        Ok(Self {
            connection,
            hook_state,
            path: path.into(),
            files,
            is_in_session: false,
            fatal_error: None,
        })
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        !self.connection.is_autocommit()
    }

    pub(super) fn is_usable(&self) -> bool {
        self.fatal_error.is_none()
            && (self.is_in_transaction()
                || self.is_in_session
                || !self.hook_state.lock().has_session_state)
    }

    /// Rolls back, and makes each further call fail with this error.
    pub(super) fn poison(&mut self, error: SqlDriverError) -> SqlDriverError {
        self.rollback();
        self.fatal_error.insert(error).clone()
    }

    pub(super) fn rollback(&mut self) {
        self.is_in_session = false;
        if self.is_in_transaction()
            && let Err(error) = self.execute_internal("rollback", [])
        {
            self.fatal_error = Some(SqlDriverError::ConnectionLost(format!(
                "cannot roll back: {error}"
            )));
        }
    }

    /// Runs a statement that commits by itself, and keeps the session for further ones.
    pub(super) fn run_in_session(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        if !self.is_in_session {
            self.start_transaction("begin", None)?;
            self.rollback();
            self.is_in_session = true;
        }
        self.set_lock_deadline(Some(query.limits.deadline));

        // Without a transaction, a statement that is abandoned after too many rows would commit.
        let needs_transaction = query.limits.oversize == OversizeResultPolicy::Fail
            && Statement::new(query.text).has_word(SqlDialect::Sqlite, "returning");
        if needs_transaction {
            self.execute_internal("begin", [])?;
        }

        let result = self.run_guarded(query, is_read_only).and_then(|rows| {
            match self.detect_replaced_file() {
                _ if needs_transaction => self.commit_now().map(|()| rows),
                Some(reason) => Err(SqlDriverError::Unavailable(DatabaseOutage::total(reason))),
                None => Ok(rows),
            }
        });
        let result = self.end_transaction(result);
        self.is_in_session = true;
        result
    }

    /// Fails if a deferred foreign key is violated.
    pub(super) fn check_commit(&self) -> Result<(), SqlDriverError> {
        let mut violations = 0;
        let mut high_water_mark = 0;
        // SAFETY: the connection is open, only this thread uses it, and both pointers are valid.
        unsafe {
            ffi::sqlite3_db_status(
                self.connection.handle(),
                ffi::SQLITE_DBSTATUS_DEFERRED_FKS,
                &raw mut violations,
                &raw mut high_water_mark,
                0,
            )
        };

        if violations == 0 {
            return Ok(());
        }
        Err(statement_error(
            "23503",
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
            "FOREIGN KEY constraint failed",
        ))
    }

    pub(super) fn run_standalone(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        if !fits_in_transaction(query.text) {
            let result = self.run_in_session(query, is_read_only);
            return self.end_transaction(result);
        }

        self.start_transaction("begin", Some(query.limits.deadline))?;
        let result = self.run_guarded(query, is_read_only).and_then(|rows| {
            if !is_read_only {
                self.commit_now()?;
            }
            Ok(rows)
        });
        self.end_transaction(result)
    }

    pub(super) fn prepare(
        &self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<(), SqlDriverError> {
        // Many pragmas act while they are prepared, also after EXPLAIN.
        if Statement::new(query.text).has_word(SqlDialect::Sqlite, "pragma") {
            return Ok(());
        }

        self.set_lock_deadline(None);
        match self.compile(query, statement_access(is_read_only)) {
            Err(SqlDriverError::Failed(error)) if error.sqlstate == SYNTAX_ERROR => {
                Err(SqlDriverError::Invalid(error.to_string()))
            }
            compiled => compiled.map(drop),
        }
    }

    pub(super) fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        self.start_transaction("begin immediate", Some(first.limits.deadline))?;
        if let Some(receipt) = receipt
            && let Err(error) = self.insert_receipt(receipt)
        {
            return self.end_transaction(Err(error));
        }

        self.forget_last_id();
        self.run(first)
    }

    pub(super) fn run(&mut self, query: DriverQuery<'_>) -> Result<ResultSet, SqlDriverError> {
        self.expect_transaction()?;
        self.set_lock_deadline(Some(query.limits.deadline));

        let is_read_only = false;
        match self.run_guarded(query, is_read_only) {
            Err(error @ SqlDriverError::Unavailable(_)) => self.end_transaction(Err(error)),
            // ON CONFLICT ROLLBACK, RAISE(ROLLBACK) and an interruption end the transaction.
            Err(error) if !self.is_in_transaction() => Err(self.poison(error)),
            result => result,
        }
    }

    pub(super) fn commit(
        &mut self,
        outcome: Option<(&ReceiptKey, &[u8])>,
    ) -> Result<(), SqlDriverError> {
        self.expect_transaction()?;
        self.set_lock_deadline(None);

        let written = match outcome {
            Some((key, outcome)) => self.write_outcome(key, outcome),
            None => Ok(()),
        };
        let result = written.and_then(|()| self.commit_now());
        self.end_transaction(result)
    }

    pub(super) fn check(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        self.start_transaction("begin", Some(monotonic() + SHORT_LOCK_WAIT * 2))?;
        let result = self.probe_writes(receipts);
        self.end_transaction(result)
    }

    /// Checks that the file can be read and locked, and that a receipt fits. The caller rolls back.
    fn probe_writes(&self, receipts: bool) -> Result<(), SqlDriverError> {
        let read = self
            .connection
            .query_row("select count(*) from sqlite_schema", [], |_| Ok(()));
        read.map_err(|error| classify_error(error, &self.path, DatabaseAccess::Read))?;

        // SQLite does not wait for the lock of a writer while it has that of a reader.
        self.execute_internal("rollback", [])?;
        if self.connection.is_readonly(MAIN_DB).unwrap_or(true) {
            let error = ffi::Error::new(ffi::SQLITE_READONLY);
            let error = rusqlite::Error::SqliteFailure(error, Some("the file is read-only".into()));
            return Err(classify_error(
                error,
                &self.path,
                DatabaseAccess::Autocommit,
            ));
        }

        self.execute_internal("begin immediate", [])?;
        if receipts {
            let key = &ReceiptKey::default();
            self.execute_on_receipts(
                "delete from main.hourhand_receipts where job_key = ? and written_at",
                [key],
            )?;
            self.insert_receipt(Receipt { key, job: "" })?;
            // More than a page, so that it needs new space.
            self.write_outcome(key, &[0; 1 << 16])?;
            self.connection
                .cache_flush()
                .map_err(|error| classify_error(error, &self.path, DatabaseAccess::Autocommit))?;
        }
        Ok(())
    }

    /// Limits the wait for locks to half of the time that is left, so that the wait is not mistaken
    /// for a slow handler.
    fn set_lock_deadline(&self, deadline: Option<Monotonic>) {
        let now = monotonic();
        let wait = match deadline {
            Some(deadline) => LOCK_WAIT.min(deadline.saturating_duration_since(now) / 2),
            None => LOCK_WAIT,
        };
        self.hook_state.lock().lock_deadline = now + wait;
    }

    fn start_transaction(
        &mut self,
        begin: &str,
        deadline: Option<Monotonic>,
    ) -> Result<(), SqlDriverError> {
        if let Some(error) = &self.fatal_error {
            return Err(error.clone());
        }
        if let Some(reason) = self.detect_replaced_file() {
            return Err(self.poison(SqlDriverError::ConnectionLost(reason)));
        }

        self.set_lock_deadline(deadline);
        self.forget_last_id();
        match self.execute_internal(begin, []) {
            Ok(_) => Ok(()),
            Err(error) => self.end_transaction(Err(error)),
        }
    }

    /// Rolls back what is not committed, and returns `result`. An outage also ends the connection,
    /// because a file that was opened read-only stays so.
    fn end_transaction<T>(
        &mut self,
        result: Result<T, SqlDriverError>,
    ) -> Result<T, SqlDriverError> {
        self.rollback();
        result.map_err(|error| match error {
            SqlDriverError::Unavailable(_) | SqlDriverError::ConnectionLost(_) => {
                self.poison(error)
            }
            other => other,
        })
    }

    fn expect_transaction(&self) -> Result<(), SqlDriverError> {
        match &self.fatal_error {
            Some(error) => Err(error.clone()),
            None if self.is_in_transaction() => Ok(()),
            None => Err(SqlDriverError::Invalid(
                "expected an open transaction, and it has ended".into(),
            )),
        }
    }

    fn detect_replaced_file(&self) -> Option<String> {
        let (path, _) = self.files.iter().find(|(path, id)| file_id(path) != *id)?;
        Some(format!(
            "{} was replaced or deleted while it was open",
            path.display()
        ))
    }

    fn commit_now(&self) -> Result<(), SqlDriverError> {
        if let Some(reason) = self.detect_replaced_file() {
            return Err(SqlDriverError::Unavailable(DatabaseOutage::total(reason)));
        }

        self.set_lock_deadline(None);
        let commit = self.connection.prepare_cached("commit");
        match commit.and_then(|mut commit| commit.execute([])) {
            Ok(_) => Ok(()),
            // The commit may be in the file although the last write or sync has failed.
            Err(error) if error.sqlite_error_code() == Some(ffi::ErrorCode::SystemIoFailure) => {
                Err(SqlDriverError::ConnectionLost(format!(
                    "{}: {error}",
                    self.path.display()
                )))
            }
            Err(error) => Err(classify_error(
                error,
                &self.path,
                DatabaseAccess::Autocommit,
            )),
        }
    }

    /// Keeps the ids of receipts and of earlier jobs from `last_insert_rowid()`.
    fn forget_last_id(&self) {
        // SAFETY: the connection is open, and only this thread uses it.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.connection.handle(), 0) };
    }

    fn execute_internal(
        &self,
        text: &str,
        parameters: impl Params,
    ) -> Result<usize, SqlDriverError> {
        let changed = self
            .connection
            .prepare_cached(text)
            .and_then(|mut statement| statement.execute(parameters));
        changed.map_err(|error| classify_error(error, &self.path, DatabaseAccess::Autocommit))
    }

    fn execute_on_receipts(
        &self,
        text: &str,
        parameters: impl Params,
    ) -> Result<usize, SqlDriverError> {
        self.execute_internal(text, parameters)
            .map_err(|error| match error {
                SqlDriverError::Failed(error) => {
                    SqlDriverError::Unavailable(receipts::unusable_table(error.message))
                }
                other => other,
            })
    }

    fn insert_receipt(&self, receipt: Receipt<'_>) -> Result<(), SqlDriverError> {
        let text = "insert into main.hourhand_receipts (job_key, job) values (?, ?) on conflict (job_key) do nothing";
        if self.execute_on_receipts(text, (receipt.key, receipt.job))? == 1 {
            Ok(())
        } else {
            Err(SqlDriverError::HasReceipt)
        }
    }

    fn write_outcome(&self, key: &ReceiptKey, outcome: &[u8]) -> Result<(), SqlDriverError> {
        // Unlike the insert, a failure here is no outage: the handler has caused it.
        let text = "update main.hourhand_receipts set outcome = ? where job_key = ?";
        match self.execute_internal(text, (outcome, key))? {
            1 => Ok(()),
            _ => Err(SqlDriverError::Invalid(
                "the job's receipt is gone: do not change hourhand_receipts".into(),
            )),
        }
    }

    /// Runs a handler's statement, under the hooks that limit its time, memory and actions.
    fn run_guarded(
        &self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        let set_limit = |limit, value| drop(self.connection.set_limit(limit, value));

        // VACUUM attaches a temporary database, and has a transaction of its own.
        let is_vacuum = Statement::new(query.text).starts_with(SqlDialect::Sqlite, "vacuum");
        set_limit(Limit::SQLITE_LIMIT_ATTACHED, is_vacuum.into());
        let value_max = VALUE_BYTES_MAX.max(query.limits.bytes_max.try_into().unwrap_or(0));
        set_limit(Limit::SQLITE_LIMIT_LENGTH, value_max);

        self.hook_state.lock().statement = Some(RunningStatement::new(query.limits, is_vacuum));
        let result = self.execute_and_read(query, is_read_only);
        set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0);
        let Some(observed) = self.hook_state.lock().statement.take() else {
            return result;
        };

        let last_id = observed.last_id;
        let mut rows = result.map_err(|error| self.explain_error(error, observed))?;
        if let Some(id) = last_id
            && rows.changed > 0
        {
            rows.last_id = id.try_into().ok();
        }
        Ok(rows)
    }

    /// Replaces SQLite's error with its real cause, if the hooks have recorded one.
    fn explain_error(&self, error: SqlDriverError, statement: RunningStatement) -> SqlDriverError {
        if let Some(reason) = statement.refusal {
            return SqlDriverError::Invalid(reason);
        }

        // SQLite reports exhausted ids as a full disk.
        if let SqlDriverError::Unavailable(_) = error
            && let Some(table) = &statement.insert_table
            && self.is_autoincrement_exhausted(table)
        {
            let message = format!("the AUTOINCREMENT of {table} has no ids left");
            return statement_error("2200H", ffi::SQLITE_FULL, message);
        }

        if statement.is_over_memory {
            memory_limit_error()
        } else {
            error
        }
    }

    fn is_autoincrement_exhausted(&self, table: &str) -> bool {
        let text = "select 1 from sqlite_sequence where name = ? and seq = 9223372036854775807";
        self.connection.query_row(text, [table], |_| Ok(())).is_ok()
    }

    /// Prepares exactly one statement, and rejects a write if the access is `read`.
    fn compile(
        &self,
        query: DriverQuery<'_>,
        access: DatabaseAccess,
    ) -> Result<rusqlite::Statement<'_>, SqlDriverError> {
        let classify = |error| classify_error(error, &self.path, access);
        let invalid = |what| {
            Err(SqlDriverError::Invalid(format!(
                "expected one statement, and got {what}"
            )))
        };
        if query.text.contains('\0') {
            return invalid("a text with a zero byte");
        }

        // Not `prepare`, which calls itself for each further statement until the stack is full. Never cached, because
        // SQLite authorizes a statement only while it prepares it.
        let mut batch = Batch::new(&self.connection, query.text);
        let Some(statement) = batch.next().map_err(classify)? else {
            return invalid("none");
        };
        if !matches!(batch.next(), Ok(None)) {
            return invalid("several: send each one alone");
        }

        if !statement.readonly() && access == DatabaseAccess::Read {
            let message = "cannot write in a read-only transaction";
            return Err(statement_error("25006", ffi::SQLITE_READONLY, message));
        }
        Ok(statement)
    }

    fn execute_and_read(
        &self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        let access = statement_access(is_read_only);
        let classify = |error| classify_error(error, &self.path, access);

        super::decimals::check(&self.connection, query)?;
        let text = times::add_time_collations(&self.connection, query)?;
        let rewritten = DriverQuery {
            text: &text,
            ..query
        };
        let mut statement = self.compile(rewritten, access)?;
        values::bind(&mut statement, query.parameters, classify)?;

        let mut answer = ResultSet::default();
        let mut count = 0;
        let mut bytes = 0;
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().map_err(classify)? {
            // The columns are read after the first step, which prepares the statement again if the
            // schema has changed.
            if count == 0 {
                answer.columns = column_names_and_types(row.as_ref());
            }
            count += 1;

            for index in 0..answer.columns.len() {
                let value = row.get_ref(index).map_err(classify)?;
                let bytes_with_value = bytes + values::copied_bytes(value);
                if !query.limits.enforce(&mut answer, count, bytes_with_value)? {
                    break;
                }

                let (_, declared_type) = &answer.columns[index];
                let value = values::decode(value, declared_type);
                bytes += value.memory_bytes();
                answer.values.push(value);
            }
        }
        drop(rows);

        query.limits.enforce(&mut answer, count, bytes)?;
        if count == 0 {
            answer.columns = column_names_and_types(&statement);
        }

        // After other statements, `changes` is still that of an earlier one.
        if !statement.readonly()
            && Statement::new(query.text)
                .starts_with(SqlDialect::Sqlite, "insert replace update delete with")
        {
            answer.changed = self.connection.changes();
        }
        Ok(answer)
    }
}

fn column_names_and_types(statement: &rusqlite::Statement<'_>) -> Vec<(String, String)> {
    let name_and_type = |column: rusqlite::Column<'_>| {
        let declared_type = column.decl_type().unwrap_or_default();
        (column.name().into(), declared_type.to_ascii_lowercase())
    };
    statement.columns().map(name_and_type).collect()
}
