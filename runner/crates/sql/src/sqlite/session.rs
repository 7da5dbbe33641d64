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

use super::errors::{convert, failed, over_memory};
use super::guard::{Guard, VALUE_BYTES_MAX, Watched, fits_in_transaction};
use super::{functions, times, values};
use crate::driver::Query;
use crate::error::SYNTAX_ERROR;
use crate::receipts::{self, Key, Receipt};
use crate::{Access, Dialect, Error, Excess, Rows, Statement, Trouble};

/// The application ids of Hourhand's store and of its spool.
const OWN_FILES: [&[u8; 4]; 2] = [b"Hour", b"HoSp"];
/// How long a job waits for a lock of another connection. Then the database counts as unavailable.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// The same for connecting and for a check.
pub(super) const SHORT_LOCK_WAIT: Duration = Duration::from_secs(2);

pub(super) struct Session {
    connection: Connection,
    guard: Arc<Mutex<Guard>>,
    path: PathBuf,
    /// The file and its write-ahead log, if it has one, as they were opened.
    files: Vec<(PathBuf, Option<FileId>)>,
    /// Whether temporary tables and pragmas may stay until the rollback.
    is_in_session: bool,
    /// Why no call may follow.
    end: Option<Error>,
}

#[derive(PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// This must not open the file: closing it would release the locks of the whole process.
fn identity(path: &Path) -> Option<FileId> {
    let metadata = path.metadata().ok()?;
    Some(FileId {
        device: metadata.dev(),
        inode: metadata.ino(),
    })
}

/// Explains where a path starts, because frameworks differ.
fn base(path: &Path) -> &'static str {
    if path.is_absolute() {
        " (sqlite:///a.db is /a.db here, unlike in SQLAlchemy: for a relative path, write sqlite:a.db)"
    } else {
        " (a relative path starts in the working directory)"
    }
}

/// Opens the file with the driver's hooks and functions. Also returns its application id.
fn open_connection(file: &Path, guard: &Arc<Mutex<Guard>>) -> rusqlite::Result<(Connection, i32)> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut connection = Connection::open_with_flags(file, flags)?;

    Guard::install(guard, &mut connection)?;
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

fn statement_access(is_read_only: bool) -> Access {
    if is_read_only {
        Access::Read
    } else {
        Access::Autocommit
    }
}

impl Session {
    pub(super) fn open(path: &Path, guard: Arc<Mutex<Guard>>) -> Result<Self, Trouble> {
        let open_error = |reason: &dyn std::fmt::Display| {
            Trouble::down(format!("cannot open {}: {reason}", path.display()))
        };

        // SQLite gives some relative names a special meaning.
        let file = path.canonicalize().map_err(|error| {
            open_error(&format!(
                "{error}: create the database, or correct its URL{}",
                base(path)
            ))
        })?;
        if !file.is_file() {
            return Err(open_error(&"it is not a file: correct the URL"));
        }

        let mut files = vec![(path.to_owned(), identity(&file))];
        let opened = open_connection(&file, &guard);
        let (connection, application_id) =
            opened.map_err(|error| match convert(error, path, Access::Read) {
                Error::Unavailable(outage) => outage,
                other => open_error(&other),
            })?;
        if OWN_FILES.contains(&&application_id.to_be_bytes()) {
            return Err(open_error(
                &"it is a store or a spool of Hourhand: name the application's database",
            ));
        }

        let name = file.file_name().unwrap_or_default().display();
        let [wal, shm] = ["wal", "shm"].map(|end| file.with_file_name(format!("{name}-{end}")));
        copy_group(&file, &wal);
        copy_group(&file, &shm);
        if let Some(wal_id) = identity(&wal) {
            files.push((wal, Some(wal_id)));
        }

        Ok(Self {
            connection,
            guard,
            path: path.into(),
            files,
            is_in_session: false,
            end: None,
        })
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        !self.connection.is_autocommit()
    }

    pub(super) fn is_usable(&self) -> bool {
        self.end.is_none()
            && (self.is_in_transaction() || self.is_in_session || !self.guard.lock().has_traces)
    }

    /// Rolls back, and makes each further call fail with this error.
    pub(super) fn end_with(&mut self, error: Error) -> Error {
        self.rollback();
        self.end.insert(error).clone()
    }

    pub(super) fn rollback(&mut self) {
        self.is_in_session = false;
        if self.is_in_transaction()
            && let Err(error) = self.own("rollback", [])
        {
            self.end = Some(Error::Broken(format!("cannot roll back: {error}")));
        }
    }

    /// Runs a statement that commits by itself, and keeps the session for further ones.
    pub(super) fn in_session(
        &mut self,
        query: Query<'_>,
        is_read_only: bool,
    ) -> Result<Rows, Error> {
        if !self.is_in_session {
            self.start("begin", None)?;
            self.rollback();
            self.is_in_session = true;
        }
        self.wait_for_locks(Some(query.bounds.deadline));

        // Without a transaction, a statement that is abandoned after too many rows would commit.
        let needs_transaction = query.bounds.excess == Excess::Refused
            && Statement::of(query.text).has(Dialect::Sqlite, "returning");
        if needs_transaction {
            self.own("begin", [])?;
        }

        let result = self
            .statement(query, is_read_only)
            .and_then(|rows| match self.moved() {
                _ if needs_transaction => self.commit_now().map(|()| rows),
                Some(reason) => Err(Error::Unavailable(Trouble::down(reason))),
                None => Ok(rows),
            });
        let result = self.finish(result);
        self.is_in_session = true;
        result
    }

    /// Fails if a deferred foreign key is violated.
    pub(super) fn try_commit(&self) -> Result<(), Error> {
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
        Err(failed(
            "23503",
            ffi::SQLITE_CONSTRAINT_FOREIGNKEY,
            "FOREIGN KEY constraint failed",
        ))
    }

    pub(super) fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        if !fits_in_transaction(query.text) {
            let result = self.in_session(query, is_read_only);
            return self.finish(result);
        }

        self.start("begin", Some(query.bounds.deadline))?;
        let result = self.statement(query, is_read_only).and_then(|rows| {
            if !is_read_only {
                self.commit_now()?;
            }
            Ok(rows)
        });
        self.finish(result)
    }

    pub(super) fn prepare(&self, query: Query<'_>, is_read_only: bool) -> Result<(), Error> {
        // Many pragmas act while they are prepared, also after EXPLAIN.
        if Statement::of(query.text).has(Dialect::Sqlite, "pragma") {
            return Ok(());
        }

        self.wait_for_locks(None);
        match self.compiled(query, statement_access(is_read_only)) {
            Err(Error::Failed(error)) if error.sqlstate == SYNTAX_ERROR => {
                Err(Error::Invalid(error.to_string()))
            }
            compiled => compiled.map(drop),
        }
    }

    pub(super) fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        self.start("begin immediate", Some(first.bounds.deadline))?;
        if let Some(receipt) = receipt
            && let Err(error) = self.insert(receipt)
        {
            return self.finish(Err(error));
        }

        self.forget_last_id();
        self.run(first)
    }

    pub(super) fn run(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        self.expect_transaction()?;
        self.wait_for_locks(Some(query.bounds.deadline));
        match self.statement(query, false) {
            Err(error @ Error::Unavailable(_)) => self.finish(Err(error)),
            // ON CONFLICT ROLLBACK, RAISE(ROLLBACK) and an interruption end the transaction.
            Err(error) if !self.is_in_transaction() => Err(self.end_with(error)),
            result => result,
        }
    }

    pub(super) fn commit(&mut self, outcome: Option<(&Key, &[u8])>) -> Result<(), Error> {
        self.expect_transaction()?;
        self.wait_for_locks(None);

        let written = match outcome {
            Some((key, outcome)) => self.write_outcome(key, outcome),
            None => Ok(()),
        };
        let result = written.and_then(|()| self.commit_now());
        self.finish(result)
    }

    pub(super) fn check(&mut self, receipts: bool) -> Result<(), Error> {
        self.start("begin", Some(monotonic() + SHORT_LOCK_WAIT * 2))?;
        let result = self.probe(receipts);
        self.finish(result)
    }

    /// Checks that the file can be read and locked, and that a receipt fits. The caller rolls back.
    fn probe(&self, receipts: bool) -> Result<(), Error> {
        let read = self
            .connection
            .query_row("select count(*) from sqlite_schema", [], |_| Ok(()));
        read.map_err(|error| convert(error, &self.path, Access::Read))?;

        // SQLite does not wait for the lock of a writer while it has that of a reader.
        self.own("rollback", [])?;
        if self.connection.is_readonly(MAIN_DB).unwrap_or(true) {
            let error = ffi::Error::new(ffi::SQLITE_READONLY);
            let error = rusqlite::Error::SqliteFailure(error, Some("the file is read-only".into()));
            return Err(convert(error, &self.path, Access::Autocommit));
        }

        self.own("begin immediate", [])?;
        if receipts {
            let key = &Key::default();
            self.on_receipts(
                "delete from main.hourhand_receipts where job_key = ? and written_at",
                [key],
            )?;
            self.insert(Receipt { key, job: "" })?;
            // More than a page, so that it needs new space.
            self.write_outcome(key, &[0; 1 << 16])?;
            self.connection
                .cache_flush()
                .map_err(|error| convert(error, &self.path, Access::Autocommit))?;
        }
        Ok(())
    }

    /// Limits the wait for locks to half of the time that is left, so that the wait is not mistaken
    /// for a slow handler.
    fn wait_for_locks(&self, deadline: Option<Monotonic>) {
        let now = monotonic();
        let wait = match deadline {
            Some(deadline) => LOCK_WAIT.min(deadline.saturating_duration_since(now) / 2),
            None => LOCK_WAIT,
        };
        self.guard.lock().locks_until = now + wait;
    }

    fn start(&mut self, begin: &str, deadline: Option<Monotonic>) -> Result<(), Error> {
        if let Some(error) = &self.end {
            return Err(error.clone());
        }
        if let Some(reason) = self.moved() {
            return Err(self.end_with(Error::Broken(reason)));
        }

        self.wait_for_locks(deadline);
        self.forget_last_id();
        match self.own(begin, []) {
            Ok(_) => Ok(()),
            Err(error) => self.finish(Err(error)),
        }
    }

    /// Rolls back what is not committed, and returns `result`. An outage also ends the connection,
    /// because a file that was opened read-only stays so.
    fn finish<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        self.rollback();
        result.map_err(|error| match error {
            Error::Unavailable(_) | Error::Broken(_) => self.end_with(error),
            other => other,
        })
    }

    fn expect_transaction(&self) -> Result<(), Error> {
        match &self.end {
            Some(error) => Err(error.clone()),
            None if self.is_in_transaction() => Ok(()),
            None => Err(Error::Invalid(
                "expected an open transaction, and it has ended".into(),
            )),
        }
    }

    fn moved(&self) -> Option<String> {
        let (path, _) = self.files.iter().find(|(path, id)| identity(path) != *id)?;
        Some(format!(
            "{} was replaced or deleted while it was open",
            path.display()
        ))
    }

    fn commit_now(&self) -> Result<(), Error> {
        if let Some(reason) = self.moved() {
            return Err(Error::Unavailable(Trouble::down(reason)));
        }

        self.wait_for_locks(None);
        let commit = self.connection.prepare_cached("commit");
        match commit.and_then(|mut commit| commit.execute([])) {
            Ok(_) => Ok(()),
            // The commit may be in the file although the last write or sync has failed.
            Err(error) if error.sqlite_error_code() == Some(ffi::ErrorCode::SystemIoFailure) => {
                Err(Error::Broken(format!("{}: {error}", self.path.display())))
            }
            Err(error) => Err(convert(error, &self.path, Access::Autocommit)),
        }
    }

    /// Keeps the ids of receipts and of earlier jobs from `last_insert_rowid()`.
    fn forget_last_id(&self) {
        // SAFETY: the connection is open, and only this thread uses it.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.connection.handle(), 0) };
    }

    fn own(&self, text: &str, parameters: impl Params) -> Result<usize, Error> {
        let changed = self
            .connection
            .prepare_cached(text)
            .and_then(|mut statement| statement.execute(parameters));
        changed.map_err(|error| convert(error, &self.path, Access::Autocommit))
    }

    fn on_receipts(&self, text: &str, parameters: impl Params) -> Result<usize, Error> {
        self.own(text, parameters).map_err(|error| match error {
            Error::Failed(error) => Error::Unavailable(receipts::unusable(error.message)),
            other => other,
        })
    }

    fn insert(&self, receipt: Receipt<'_>) -> Result<(), Error> {
        let text = "insert into main.hourhand_receipts (job_key, job) values (?, ?) on conflict (job_key) do nothing";
        if self.on_receipts(text, (receipt.key, receipt.job))? == 1 {
            Ok(())
        } else {
            Err(Error::HasReceipt)
        }
    }

    fn write_outcome(&self, key: &Key, outcome: &[u8]) -> Result<(), Error> {
        // Unlike the insert, a failure here is no outage: the handler has caused it.
        let text = "update main.hourhand_receipts set outcome = ? where job_key = ?";
        match self.own(text, (outcome, key))? {
            1 => Ok(()),
            _ => Err(Error::Invalid(
                "the job's receipt is gone: do not change hourhand_receipts".into(),
            )),
        }
    }

    /// Runs a handler's statement, under the hooks that limit its time, memory and actions.
    fn statement(&self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        let set_limit = |limit, value| drop(self.connection.set_limit(limit, value));

        // VACUUM attaches a temporary database, and has a transaction of its own.
        let is_vacuum = Statement::of(query.text).starts_with(Dialect::Sqlite, "vacuum");
        set_limit(Limit::SQLITE_LIMIT_ATTACHED, is_vacuum.into());
        let value_max = VALUE_BYTES_MAX.max(query.bounds.bytes_max.try_into().unwrap_or(0));
        set_limit(Limit::SQLITE_LIMIT_LENGTH, value_max);

        self.guard.lock().statement = Some(Watched::new(query.bounds, is_vacuum));
        let result = self.answer(query, is_read_only);
        set_limit(Limit::SQLITE_LIMIT_ATTACHED, 0);
        let Some(observed) = self.guard.lock().statement.take() else {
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
    fn explain_error(&self, error: Error, statement: Watched) -> Error {
        if let Some(reason) = statement.refusal {
            return Error::Invalid(reason);
        }

        // SQLite reports exhausted ids as a full disk.
        if let Error::Unavailable(_) = error
            && let Some(table) = &statement.table
            && self.has_no_ids(table)
        {
            let message = format!("the AUTOINCREMENT of {table} has no ids left");
            return failed("2200H", ffi::SQLITE_FULL, message);
        }

        if statement.is_over_memory {
            over_memory()
        } else {
            error
        }
    }

    fn has_no_ids(&self, table: &str) -> bool {
        let text = "select 1 from sqlite_sequence where name = ? and seq = 9223372036854775807";
        self.connection.query_row(text, [table], |_| Ok(())).is_ok()
    }

    /// Prepares exactly one statement, and rejects a write if the access is `read`.
    fn compiled(&self, query: Query<'_>, access: Access) -> Result<rusqlite::Statement<'_>, Error> {
        let classify = |error| convert(error, &self.path, access);
        let invalid = |what| {
            Err(Error::Invalid(format!(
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

        if !statement.readonly() && access == Access::Read {
            let message = "cannot write in a read-only transaction";
            return Err(failed("25006", ffi::SQLITE_READONLY, message));
        }
        Ok(statement)
    }

    fn answer(&self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        let access = statement_access(is_read_only);
        let classify = |error| convert(error, &self.path, access);

        let text = times::comparable(&self.connection, query)?;
        let rewritten = Query {
            text: &text,
            ..query
        };
        let mut statement = self.compiled(rewritten, access)?;
        values::bind(&mut statement, query.parameters, classify)?;

        let mut answer = Rows::default();
        let mut count = 0;
        let mut bytes = 0;
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().map_err(classify)? {
            // The columns are read after the first step, which prepares the statement again if the
            // schema has changed.
            if count == 0 {
                answer.columns = columns(row.as_ref());
            }
            count += 1;

            for index in 0..answer.columns.len() {
                let value = row.get_ref(index).map_err(classify)?;
                let bytes_with_value = bytes + values::length(value);
                if !query.bounds.keeps(&mut answer, count, bytes_with_value)? {
                    break;
                }

                let (_, declared_type) = &answer.columns[index];
                let value = values::read(value, declared_type);
                bytes += value.bytes();
                answer.values.push(value);
            }
        }
        drop(rows);

        query.bounds.keeps(&mut answer, count, bytes)?;
        if count == 0 {
            answer.columns = columns(&statement);
        }

        // After other statements, `changes` is still that of an earlier one.
        if !statement.readonly()
            && Statement::of(query.text)
                .starts_with(Dialect::Sqlite, "insert replace update delete with")
        {
            answer.changed = self.connection.changes();
        }
        Ok(answer)
    }
}

fn columns(statement: &rusqlite::Statement<'_>) -> Vec<(String, String)> {
    let name_and_type = |column: rusqlite::Column<'_>| {
        let declared_type = column.decl_type().unwrap_or_default();
        (column.name().into(), declared_type.to_ascii_lowercase())
    };
    statement.columns().map(name_and_type).collect()
}
