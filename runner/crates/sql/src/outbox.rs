//! The table `hourhand_outbox`, in which the application's transactions enqueue, cancel and reschedule jobs.
//!
//! No statement here may make an insert wait. So reads lock nothing, and a write names its rows by their primary key.

mod check;
mod drain;
mod owner;
mod statements;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};

pub use self::drain::LockedOutboxTable;
pub use self::owner::{OutboxOwner, OutboxOwnerFile};
pub use self::statements::schema;
use self::statements::{OutboxSqlBuilder, READ_ONLY};
use crate::database::{Database, internal_limits, internal_query, read_internal, with_timeout};
use crate::driver::{DriverQuery, ValueChecks};
use crate::pool::ConnectionPoolSlot;
use crate::{
    DatabaseOutage, DatabaseSettings, ResultSet, SessionTimeZone, SqlDriverError, SqlValue,
    StatementLimits,
};

/// The most bytes of the column `job` that are read with its row.
const JOB_PREFIX_BYTES: usize = 8 << 10;
/// Rows are counted up to this number.
pub const COUNT_MAX: u64 = 100_000;
const HOLD_MS_DEFAULT: u64 = 30_000;

/// The setting `outbox` of a database.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxSettings {
    /// The kinds that rows may name: exact names, or `prefix*`.
    pub kinds: Vec<String>,
    /// The same for queues.
    pub queues: Vec<String>,
    /// How long a sent row stays, so that it can be sent again.
    pub keep: Duration,
    /// How long jobs of these kinds wait at most while the table is not drained, in milliseconds, if that is set.
    pub hold_ms: Option<u64>,
}

impl OutboxSettings {
    /// The budget of the wait for a table that is not drained, in milliseconds.
    pub fn hold_budget_ms(&self) -> u64 {
        self.hold_ms.unwrap_or(HOLD_MS_DEFAULT)
    }
}

/// The column `state`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutboxRowState {
    /// The row has not been sent to the store yet.
    Waiting = 0,
    /// The store has received the row.
    Sent = 1,
    /// The row is invalid, and waits for an operator.
    Refused = 2,
    /// A sent cancel or reschedule that is kept beyond `keep`, because it may apply to a refused row.
    Held = 3,
    /// An old row that stays only because it notes the table's [owner](OutboxOwner).
    OwnerOnly = 4,
}

/// A row of the outbox table.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxRow {
    /// The primary key.
    pub seq: i64,
    /// The column `action`.
    pub action: String,
    /// The column `job`, or its start.
    pub job: Vec<u8>,
    /// Whether `job` may be only the start.
    pub is_truncated: bool,
    /// The column `created_at`, in milliseconds since 1970 on the database's clock.
    pub created_ms: u64,
    /// When the row was read, in milliseconds since 1970 on the database's clock.
    pub read_ms: u64,
    /// When the row was read, on this machine's monotonic clock.
    pub read_at: Monotonic,
    /// Why it was refused or ignored.
    pub error: Option<String>,
    /// Whether its state is [`OutboxRowState::Waiting`].
    pub is_waiting: bool,
    /// Whether it has been marked as sent before.
    pub was_sent: bool,
    /// The result of that earlier send, if the table has recorded one.
    pub result: Option<OutboxRowResult>,
}

impl OutboxRow {
    /// The id by which a store recognizes the row.
    pub fn id(&self) -> OutboxRowId {
        OutboxRowId {
            seq: self.seq,
            created_ms: self.created_ms,
        }
    }

    /// When it was inserted. If a program has written no valid time, or one in the future, the row counts as new.
    pub fn inserted_ms(&self) -> u64 {
        if self.created_ms == 0 {
            self.read_ms
        } else {
            self.created_ms.min(self.read_ms)
        }
    }

    /// The time since the insert. Never too long, although both timestamps are cut to milliseconds.
    pub fn age(&self) -> Duration {
        let age_when_read_ms = self.read_ms.saturating_sub(self.inserted_ms() + 1);
        Duration::from_millis(age_when_read_ms) + self.read_at.elapsed()
    }
}

/// The table of one database. It has a connection of its own, so that it never waits for jobs.
pub struct OutboxTable {
    database: Database,
    /// Whether the last [check](Self::check) has found the column `result`.
    has_result_column: AtomicBool,
}

impl OutboxTable {
    /// The table of this database. It connects when it is used.
    pub fn new(settings: Arc<DatabaseSettings>) -> Self {
        // In a zone with summer time, MySQL's conversions of times are ambiguous for an hour.
        let settings = DatabaseSettings {
            time_zone: Some(SessionTimeZone::utc()),
            ..Arc::unwrap_or_clone(settings)
        };
        Self {
            database: Database::new(Arc::new(settings)),
            has_result_column: AtomicBool::new(false),
        }
    }

    /// The settings of its database.
    pub fn settings(&self) -> &DatabaseSettings {
        self.database.settings()
    }

    /// Logs out, so that the server logs no aborted connection.
    pub async fn close(self) {
        self.disconnect().await;
    }

    async fn disconnect(&self) {
        let mut slot = self.database.acquire_slot(0, None).await;
        slot.try_reuse().await;
        slot.disconnect().await;
    }

    async fn connect(&self) -> Result<OutboxTableConnection, SqlDriverError> {
        let mut slot = self.database.acquire_slot(0, None).await;
        self.database
            .connect(&mut slot)
            .await
            .map_err(SqlDriverError::Unavailable)?;

        let dialect = self
            .database
            .dialect()
            .map_err(SqlDriverError::Unavailable)?;
        Ok(OutboxTableConnection {
            slot,
            sql: OutboxSqlBuilder { dialect },
            has_result_column: self.has_result_column.load(Relaxed),
            last_statement_at: None,
        })
    }

    /// Checks the table's columns, and the user's rights. Changes nothing. Returns whether it has the column `result`.
    ///
    /// # Errors
    /// The cause, and what to do.
    pub async fn check(&self) -> Result<bool, SqlDriverError> {
        let mut session = self.connect().await?;
        let checked = session.check().await;
        session.roll_back().await;

        if let Ok(has_result) = checked {
            self.has_result_column.store(has_result, Relaxed);
        }
        checked.map_err(|error| match error {
            SqlDriverError::Failed(_) | SqlDriverError::Invalid(_) => SqlDriverError::Invalid(format!(
                "cannot use the table hourhand_outbox: {error}: create it as `hourhand database schema {}` prints it; \
                 the runner must be allowed to select, update and delete",
                self.database.name()
            )),
            other => other,
        })
    }

    /// Warnings about a table that works, but slows the runner or the application down.
    pub async fn performance_warnings(&self) -> Result<Vec<&'static str>, SqlDriverError> {
        self.connect().await?.performance_warnings().await
    }

    /// The age of the first waiting row.
    ///
    /// # Errors
    /// The driver's errors, as for all methods that follow.
    pub async fn oldest_waiting_age(&self) -> Result<Option<Duration>, SqlDriverError> {
        let ms = self.poll(OutboxSqlBuilder::select_oldest_age).await?;
        if ms == Some(READ_ONLY) {
            // After a failover, only a new connection reaches the new primary.
            self.disconnect().await;
            return Err(SqlDriverError::Unavailable(DatabaseOutage::total(
                "the server is read-only: name a server that takes writes",
            )));
        }

        Ok(ms.map(|ms| Duration::from_millis(u64::try_from(ms).unwrap_or(0))))
    }

    /// The lowest number of a row that waits or was sent.
    pub async fn first_seq(&self) -> Result<Option<i64>, SqlDriverError> {
        let mut first_rows = Vec::new();
        for state in [OutboxRowState::Waiting, OutboxRowState::Sent] {
            let select = statements::select_seqs(&statements::in_state(state, None), 1);
            first_rows.extend(self.poll(|_| select.clone()).await?);
        }
        Ok(first_rows.into_iter().min())
    }

    /// The number of rows in a state, up to [`COUNT_MAX`].
    pub async fn count(&self, state: OutboxRowState) -> Result<u64, SqlDriverError> {
        let count = self.poll(|_| statements::select_count(state)).await?;
        Ok(count.map_or(0, i64::unsigned_abs))
    }

    /// Runs a statement that selects one number.
    async fn poll(
        &self,
        build_select: impl Fn(OutboxSqlBuilder) -> String,
    ) -> Result<Option<i64>, SqlDriverError> {
        let mut session = self.connect().await?;
        let select = build_select(session.sql);

        with_timeout(session.slot.poll(internal_query(&select, &[]))).await
    }

    /// Up to `limit` rows in a state, in order, after the row `after`.
    pub async fn list(
        &self,
        state: OutboxRowState,
        after: Option<i64>,
        limit: usize,
    ) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let mut session = self.connect().await?;
        session
            .select_rows(&statements::in_state(state, after), limit)
            .await
    }

    /// Like [`Self::list`], for the sent rows that had no effect.
    pub async fn list_ignored(
        &self,
        after: Option<i64>,
        limit: usize,
    ) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let reasons =
            OutboxRowResult::IGNORED.map(|result| format!("error like '{}:%'", result.as_str()));
        let is_ignored = format!("state in (1, 3) and ({})", reasons.join(" or "));
        let condition = statements::after_seq(after.unwrap_or(-i64::MAX), &is_ignored);
        self.connect().await?.select_rows(&condition, limit).await
    }

    /// Lets these refused rows wait again. Returns how many of them were refused.
    pub async fn retry(&self, rows: &[i64]) -> Result<u64, SqlDriverError> {
        self.change_refused(rows, |sql| sql.update("state = 0, error = null", rows))
            .await
    }

    /// Deletes these refused rows. Returns how many of them were refused.
    pub async fn delete(&self, rows: &[i64]) -> Result<u64, SqlDriverError> {
        self.change_refused(rows, |sql| sql.delete(rows)).await
    }

    /// Runs and commits an update or a delete, limited to refused rows. Returns how many it changed.
    async fn change_refused(
        &self,
        rows: &[i64],
        change: impl Fn(OutboxSqlBuilder) -> String,
    ) -> Result<u64, SqlDriverError> {
        if rows.is_empty() {
            return Ok(0);
        }

        let mut session = self.connect().await?;
        let statement = format!("{} and state = 2", change(session.sql));
        let changed = session.write(&statement, &[]).await?.changed;
        session.commit().await?;
        Ok(changed)
    }

    /// Takes the lock for sending rows. `None` if another runner holds it.
    pub async fn try_begin_drain(&self) -> Result<Option<LockedOutboxTable>, SqlDriverError> {
        LockedOutboxTable::begin(self.connect().await?, self.settings()).await
    }
}

/// One use of the connection. Dropping it with an open transaction closes the connection.
struct OutboxTableConnection {
    slot: ConnectionPoolSlot,
    sql: OutboxSqlBuilder,
    has_result_column: bool,
    /// When the last statement of the open transaction was sent. `None` if no transaction is open.
    last_statement_at: Option<Monotonic>,
}

impl OutboxTableConnection {
    /// Reads, in the transaction if one is open.
    async fn read(&mut self, text: &str) -> Result<ResultSet, SqlDriverError> {
        match self.last_statement_at {
            Some(_) => self.write(text, &[]).await,
            None => read_internal(&mut self.slot, text, &[]).await,
        }
    }

    /// Like [`Self::read`], and returns all values as integers.
    async fn read_integers(&mut self, text: &str) -> Result<Vec<i64>, SqlDriverError> {
        Ok(to_integers(&self.read(text).await?))
    }

    /// Runs a statement in the transaction, which the first one begins.
    async fn write(
        &mut self,
        text: &str,
        parameters: &[SqlValue],
    ) -> Result<ResultSet, SqlDriverError> {
        // SQLite writes a whole row again, however long its job is.
        let query = DriverQuery {
            text,
            parameters,
            checks: ValueChecks::default(),
            relayed: None,
            limits: StatementLimits {
                bytes_max: i32::MAX as usize,
                ..internal_limits()
            },
        };

        let is_in_transaction = self.last_statement_at.replace(monotonic()).is_some();
        if is_in_transaction {
            with_timeout(self.slot.run(query)).await
        } else {
            with_timeout(self.slot.begin(None, query)).await
        }
    }

    async fn commit(&mut self) -> Result<(), SqlDriverError> {
        match self.last_statement_at.take() {
            Some(_) => with_timeout(self.slot.commit(None)).await,
            None => Ok(()),
        }
    }

    async fn roll_back(&mut self) {
        if self.last_statement_at.take().is_some() {
            drop(with_timeout(self.slot.rollback()).await);
        }
    }

    async fn select_rows(
        &mut self,
        condition: &str,
        limit: usize,
    ) -> Result<Vec<OutboxRow>, SqlDriverError> {
        let select = self.sql.select_rows(
            condition,
            JOB_PREFIX_BYTES + 1,
            self.has_result_column,
            limit,
        );
        let mut values = self.read(&select).await?.values.into_iter();

        let read_at = monotonic();
        Ok(std::iter::from_fn(|| next_row(&mut values, read_at)).collect())
    }
}

/// Builds a row from the next values, in the column order of [`OutboxSqlBuilder::select_rows`].
fn next_row(values: &mut impl Iterator<Item = SqlValue>, read_at: Monotonic) -> Option<OutboxRow> {
    let text = |value| String::from_utf8_lossy(&into_bytes(value)).into_owned();
    let time = |value| u64::try_from(to_integer(&value)).unwrap_or(0);

    let seq = to_integer(&values.next()?);
    let action = text(values.next()?);
    let job = into_bytes(values.next()?);
    let created_ms = time(values.next()?);
    let read_ms = time(values.next()?);
    let mut error = text(values.next()?);
    let is_waiting = to_integer(&values.next()?) == 1;
    let was_sent = to_integer(&values.next()?) == 1;
    let result_word = text(values.next()?);

    if is_waiting || was_sent {
        let (own_text, _) = owner::split_note(&error);
        error.truncate(own_text.len());
    }
    let error = (!error.is_empty()).then_some(error);

    // The text of an ignored row begins with its result too.
    let word_in_error = error.as_deref().and_then(|error| error.split(':').next());
    let result =
        OutboxRowResult::parse(&result_word).or_else(|| OutboxRowResult::parse(word_in_error?));
    Some(OutboxRow {
        seq,
        action,
        is_truncated: job.len() > JOB_PREFIX_BYTES,
        job,
        created_ms,
        read_ms,
        read_at,
        error,
        is_waiting,
        was_sent,
        result: result.filter(|_| was_sent),
    })
}

/// 0 for `NULL`.
fn to_integer(value: &SqlValue) -> i64 {
    match value {
        SqlValue::Integer(number) => *number,
        SqlValue::Boolean(is_true) => (*is_true).into(),
        _ => 0,
    }
}

fn to_integers(rows: &ResultSet) -> Vec<i64> {
    rows.values.iter().map(to_integer).collect()
}

fn into_bytes(value: SqlValue) -> Vec<u8> {
    match value {
        SqlValue::Text(text) | SqlValue::Json(text) => text.into_bytes(),
        SqlValue::Bytes(bytes) => bytes,
        _ => Vec::new(),
    }
}
