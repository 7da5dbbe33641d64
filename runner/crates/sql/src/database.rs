//! A database as one process sees it: its pool, and whether jobs must wait for it.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use parking_lot::Mutex;

use crate::driver::{self, CONNECT_TIMEOUT, DriverConnection, DriverQuery, ValueChecks};
use crate::pool::{ConnectionPool, ConnectionPoolSlot, PoolUsage};
use crate::{
    DatabaseAccess, DatabaseAttemptVerdict, DatabaseOutage, DatabaseSettings, DatabaseUrl,
    OversizeResultPolicy, ResultSet, SqlDialect, SqlDriverError, SqlValue, StatementLimits,
    TransactionAccessMode,
};

/// The connections to a server, unless the operator sets another number. A SQLite file has one writer at a time.
const CONNECTIONS_DEFAULT: usize = 10;
/// The first and the longest delay between two checks of an unavailable database.
const RECHECK_DELAY_MIN: Duration = Duration::from_millis(100);
const RECHECK_DELAY_MAX: Duration = Duration::from_secs(2);
/// A failure within this time continues the last outage: the delays stay long, and it is not logged
/// again.
const SAME_OUTAGE_WITHIN: Duration = Duration::from_secs(30);
/// The timeout of the runner's own statements.
pub(crate) const INTERNAL_STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that takes longer for a login counts as unresponsive.
const LOGIN_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The rank of checks: before all attempts.
const CHECK_RANK: u64 = 0;

/// The databases of this process.
#[derive(Default)]
pub struct DatabaseRegistry {
    all: Mutex<Vec<Arc<Database>>>,
    rank_counter: AtomicU64,
}

impl DatabaseRegistry {
    /// The database with these settings. Changed settings make a new one.
    pub fn get(&self, settings: &Arc<DatabaseSettings>) -> Arc<Database> {
        let mut all = self.all.lock();
        let is_same =
            |known: &Arc<DatabaseSettings>| Arc::ptr_eq(known, settings) || known == settings;
        if let Some(known) = all.iter().find(|known| is_same(&known.settings)) {
            return Arc::clone(known);
        }

        let database = Arc::new(Database::new(Arc::clone(settings)));
        all.push(Arc::clone(&database));
        database
    }

    /// Closes connections that have long been unused, and forgets each database that nothing else refers to.
    pub fn close_unused(&self) {
        self.all.lock().retain(|database| {
            let is_used = Arc::strong_count(database) > 1;
            if is_used {
                database.pool.close_expired();
            } else {
                database.pool.close_all_idle();
            }
            is_used
        });
    }

    /// Whether an attempt waits for a connection.
    pub fn has_waiting_attempts(&self) -> bool {
        self.all
            .lock()
            .iter()
            .any(|database| database.usage().waiting > 0)
    }

    /// The position of a new attempt in the queues of all pools.
    pub(crate) fn next_rank(&self) -> u64 {
        CHECK_RANK + 1 + self.rank_counter.fetch_add(1, Relaxed)
    }
}

/// One database, with its connection pool and its health.
pub struct Database {
    settings: Arc<DatabaseSettings>,
    url: Result<Arc<DatabaseUrl>, DatabaseOutage>,
    pool: Arc<ConnectionPool>,
    health: Mutex<DatabaseHealth>,
    /// The index of the host that answered last, in the URL's list.
    last_host_index: AtomicUsize,
}

#[derive(Default)]
struct DatabaseHealth {
    /// From the newest connection.
    is_pooled: Option<bool>,
    /// The highest access that a handler needs. An outage of a higher access is ignored.
    required_access: Option<DatabaseAccess>,
    outage: Option<DatabaseOutage>,
    backoff: Option<OutageRecheckBackoff>,
    logged: Option<LoggedOutage>,
}

#[derive(Clone, Copy)]
struct OutageRecheckBackoff {
    last_failure: Monotonic,
    /// The delay before the next check.
    delay: Duration,
}

struct LoggedOutage {
    message: String,
    is_end_logged: bool,
}

impl Database {
    pub(crate) fn new(settings: Arc<DatabaseSettings>) -> Self {
        let url = settings
            .read_url()
            .map(Arc::new)
            .map_err(DatabaseOutage::total);
        let default = if matches!(url.as_deref(), Ok(DatabaseUrl::Sqlite(_))) {
            1
        } else {
            CONNECTIONS_DEFAULT
        };
        let pool =
            ConnectionPool::new(settings.connections.map_or(default, |count| count as usize));

        Self {
            settings,
            url,
            pool,
            health: Mutex::default(),
            last_host_index: AtomicUsize::new(0),
        }
    }

    /// Its name in the operator's settings.
    pub fn name(&self) -> &Name {
        &self.settings.name
    }

    /// The operator's settings.
    pub fn settings(&self) -> &DatabaseSettings {
        &self.settings
    }

    /// The use of its connections.
    pub fn usage(&self) -> PoolUsage {
        self.pool.usage()
    }

    /// Why jobs with this access must wait, if they must.
    pub fn outage(&self, access: DatabaseAccess) -> Option<DatabaseOutage> {
        let known = self.health.lock().outage.clone();
        known
            .filter(|outage| outage.min_access <= access)
            .or_else(|| self.pool.outage_if_stuck())
    }

    /// The kind of database.
    ///
    /// # Errors
    /// When its URL cannot be read.
    pub fn dialect(&self) -> Result<SqlDialect, DatabaseOutage> {
        self.url().map(|url| url.dialect())
    }

    /// Its URL.
    ///
    /// # Errors
    /// When that cannot be read.
    pub fn url(&self) -> Result<Arc<DatabaseUrl>, DatabaseOutage> {
        self.url.clone()
    }

    /// Whether its connections go through a pooler. `None` before the first one.
    pub(crate) fn is_pooled(&self) -> Option<bool> {
        self.health.lock().is_pooled
    }

    /// Records that a handler needs this access. True if no handler needed as much before.
    pub fn require_access(&self, access: DatabaseAccess) -> bool {
        let required = &mut self.health.lock().required_access;
        let before = *required;
        *required = before.max(Some(access));
        *required != before
    }

    /// Checks whether this access works, with the statements that its jobs send. Changes nothing.
    ///
    /// # Errors
    /// The cause, and what to do.
    pub async fn check(&self, access: DatabaseAccess) -> Result<(), DatabaseOutage> {
        let mut slot = self.pool.acquire(CHECK_RANK, None).await;
        let receipts = access == DatabaseAccess::Write && self.settings.receipts;

        loop {
            let is_new_connection = self.connect(&mut slot).await?;
            let probing = probe_access(&mut slot, access, receipts);
            let Ok(result) = tokio::time::timeout(CONNECT_TIMEOUT, probing).await else {
                return Err(DatabaseOutage::total(no_answer_within(CONNECT_TIMEOUT)));
            };

            match result {
                Ok(()) => return Ok(()),
                Err(SqlDriverError::Unavailable(outage)) if outage.min_access > access => {
                    return Ok(());
                }
                Err(SqlDriverError::Unavailable(outage)) => {
                    // After a failover, only a new connection reaches the new primary.
                    slot.disconnect().await;
                    return Err(outage);
                }
                // A connection from the pool may be stale.
                Err(SqlDriverError::ConnectionLost(_)) if !is_new_connection => {}
                Err(error) => return Err(DatabaseOutage::total(error.to_string())),
            }
        }
    }

    /// Like [`Self::check`], and jobs wait if it fails.
    pub async fn check_and_report(
        self: &Arc<Self>,
        access: DatabaseAccess,
    ) -> Option<DatabaseOutage> {
        let outage = self.check(access).await.err()?;
        self.report_outage(&outage);
        Some(outage)
    }

    /// Whether the server accepts a login, after a statement has timed out. If the server does not
    /// respond, returns the attempt's verdict. Bypasses the pool, whose connections may all hang.
    pub(crate) async fn accepts_login(self: &Arc<Self>) -> Result<bool, DatabaseAttemptVerdict> {
        match tokio::time::timeout(LOGIN_PROBE_TIMEOUT, self.new_connection()).await {
            Ok(Ok(connection)) => {
                tokio::spawn(connection.close());
                Ok(true)
            }
            Ok(Err(_)) => Ok(false),
            Err(_) => {
                let outage = DatabaseOutage::total(no_answer_within(LOGIN_PROBE_TIMEOUT));
                self.report_outage(&outage);
                Err(DatabaseAttemptVerdict::Retry(format!(
                    "database {} is unavailable: {outage}",
                    self.name()
                )))
            }
        }
    }

    /// Records whether several kinds use this database. If so, none of them gets all its connections.
    pub fn set_shared(&self, is_shared: bool) {
        self.pool.set_shared(is_shared);
    }

    /// Why an attempt that has waited for a connection is released.
    pub(crate) fn busy_message(&self) -> String {
        let name = self.name();
        let connections = self.usage().max;
        format!(
            "database {name} is busy: the job waited too long for one of its {connections} connections"
        )
    }

    /// Runs a statement of the runner itself, in a transaction of its own. It waits behind all attempts that have begun.
    ///
    /// # Errors
    /// Those of a driver.
    pub async fn query(
        &self,
        databases: &DatabaseRegistry,
        text: &str,
        parameters: &[SqlValue],
        mode: TransactionAccessMode,
    ) -> Result<ResultSet, SqlDriverError> {
        let mut slot = self.pool.acquire(databases.next_rank(), None).await;
        self.connect(&mut slot)
            .await
            .map_err(SqlDriverError::Unavailable)?;

        let query = internal_query(text, parameters);
        let is_read_only = mode == TransactionAccessMode::ReadOnly;
        with_timeout(slot.run_standalone(query, is_read_only)).await
    }

    pub(crate) async fn acquire_slot(&self, rank: u64, kind: Option<&Name>) -> ConnectionPoolSlot {
        self.pool.acquire(rank, kind).await
    }

    /// Gives the slot a clean connection. True if the connection is new, and not from the pool.
    pub(crate) async fn connect(
        &self,
        slot: &mut ConnectionPoolSlot,
    ) -> Result<bool, DatabaseOutage> {
        if slot.try_reuse().await {
            return Ok(false);
        }

        let connection = self.new_connection().await?;

        self.health.lock().is_pooled = Some(connection.is_pooled());
        slot.set_connection(connection);
        Ok(true)
    }

    async fn new_connection(&self) -> Result<Box<dyn DriverConnection>, DatabaseOutage> {
        let url = self.url()?;

        // Boxed, so that the future of a job that reuses a connection stays small.
        Box::pin(driver::connect(&url, &self.settings, &self.last_host_index)).await
    }

    /// After a failure to connect, limits the pool to its open connections for a while. Returns
    /// whether it has any.
    pub(crate) fn shrink_pool(&self, outage: &DatabaseOutage) -> bool {
        let previous_max = self.pool.usage().max;
        let connections = self.pool.shrink(outage);

        if (1..previous_max).contains(&connections) {
            let database = self.name().as_str();
            tracing::warn!(database, connections, why = %outage, "no further connection to a database");
        }
        connections > 0
    }

    /// Lets jobs wait until a check succeeds.
    pub(crate) fn report_outage(self: &Arc<Self>, outage: &DatabaseOutage) {
        let mut health = self.health.lock();
        health.required_access = health.required_access.max(Some(outage.min_access));
        if health.outage.is_none() {
            tokio::spawn(recheck_until_available(Arc::downgrade(self)));
        }

        let affects_more_jobs = health
            .outage
            .as_ref()
            .is_none_or(|known| outage.min_access < known.min_access);
        if affects_more_jobs {
            health.record_outage(self.name(), Some(outage.clone()));
        }
    }
}

impl DatabaseHealth {
    /// Records the result of a check, logs a change, and doubles the delay after each failure.
    fn record_outage(&mut self, database: &Name, outage: Option<DatabaseOutage>) {
        let database = database.as_str();
        let Some(outage) = outage else {
            if let Some(logged) = &mut self.logged
                && !logged.is_end_logged
            {
                tracing::info!(database, "database available again");
                logged.is_end_logged = true;
            }
            self.outage = None;
            return;
        };

        let ongoing = self
            .backoff
            .filter(|backoff| backoff.last_failure.elapsed() < SAME_OUTAGE_WITHIN);
        let has_same_message = self
            .logged
            .as_ref()
            .is_some_and(|logged| logged.message == outage.message);
        if ongoing.is_none() || !has_same_message {
            tracing::warn!(database, why = %outage, "database unavailable: its jobs wait");
            self.logged = Some(LoggedOutage {
                message: outage.message.clone(),
                is_end_logged: false,
            });
        }

        let delay = match ongoing {
            Some(backoff) => RECHECK_DELAY_MAX.min(2 * backoff.delay),
            None => RECHECK_DELAY_MIN,
        };
        self.backoff = Some(OutageRecheckBackoff {
            last_failure: monotonic(),
            delay,
        });
        self.outage = Some(outage);
    }
}

/// Checks a database until it is available again, or has been dropped.
async fn recheck_until_available(database: Weak<Database>) {
    loop {
        let backoff = match database.upgrade() {
            Some(database) => database.health.lock().backoff,
            None => return,
        };
        let delay = backoff.map_or(RECHECK_DELAY_MIN, |backoff| backoff.delay);
        tokio::time::sleep(delay).await;

        let Some(database) = database.upgrade() else {
            return;
        };
        let access = database
            .health
            .lock()
            .required_access
            .unwrap_or(DatabaseAccess::Read);
        let outage = database.check(access).await.err();
        if let Some(outage) = &outage
            && outage.min_access < DatabaseAccess::Write
        {
            // The other connections would fail too, each after its own timeout.
            database.pool.close_all_idle();
        }

        let is_available = outage.is_none();
        database
            .health
            .lock()
            .record_outage(database.name(), outage);
        if is_available {
            return;
        }
    }
}

/// Reads, runs the driver's checks, and commits an empty transaction if `access` can write.
async fn probe_access(
    slot: &mut ConnectionPoolSlot,
    access: DatabaseAccess,
    receipts: bool,
) -> Result<(), SqlDriverError> {
    let query = internal_query("select 1", &[]);
    let is_read_only = true;
    slot.run_standalone(query, is_read_only).await?;
    slot.check(receipts).await?;
    if access == DatabaseAccess::Read {
        return Ok(());
    }

    let committed = async {
        slot.begin(None, query).await?;
        slot.commit(None).await
    };
    committed.await.map_err(|error| match error {
        SqlDriverError::Unavailable(_) => error,
        _ => SqlDriverError::Unavailable(DatabaseOutage {
            min_access: DatabaseAccess::Autocommit,
            message: format!("cannot commit: {error}"),
        }),
    })
}

/// Runs one of the runner's own statements in a read-only transaction.
pub(crate) async fn read_internal(
    slot: &mut ConnectionPoolSlot,
    text: &str,
    parameters: &[SqlValue],
) -> Result<ResultSet, SqlDriverError> {
    let is_read_only = true;
    with_timeout(slot.run_standalone(internal_query(text, parameters), is_read_only)).await
}

/// Runs and commits one of the runner's own statements.
pub(crate) async fn write_internal(
    slot: &mut ConnectionPoolSlot,
    text: &str,
    parameters: &[SqlValue],
) -> Result<ResultSet, SqlDriverError> {
    let is_read_only = false;
    with_timeout(slot.run_standalone(internal_query(text, parameters), is_read_only)).await
}

/// A query with the limits of the runner's own statements.
pub(crate) fn internal_query<'a>(text: &'a str, parameters: &'a [SqlValue]) -> DriverQuery<'a> {
    DriverQuery {
        text,
        parameters,
        checks: ValueChecks::default(),
        limits: internal_limits(),
        relayed: None,
    }
}

pub(crate) fn internal_limits() -> StatementLimits {
    StatementLimits {
        deadline: monotonic() + INTERNAL_STATEMENT_TIMEOUT,
        bytes_max: crate::receipts::OUTCOME_BYTES_MAX,
        oversize: OversizeResultPolicy::Fail,
    }
}

/// Gives up on a call of the runner itself that the server does not answer.
pub(crate) async fn with_timeout<T>(
    call: impl Future<Output = Result<T, SqlDriverError>>,
) -> Result<T, SqlDriverError> {
    with_timeout_after(monotonic(), call).await
}

/// Like [`with_timeout`], but the timeout starts at `deadline`.
pub(crate) async fn with_timeout_after<T>(
    deadline: Monotonic,
    call: impl Future<Output = Result<T, SqlDriverError>>,
) -> Result<T, SqlDriverError> {
    let timeout = deadline.saturating_duration_since(monotonic()) + INTERNAL_STATEMENT_TIMEOUT;

    tokio::time::timeout(timeout, call)
        .await
        .unwrap_or_else(|_| Err(SqlDriverError::ConnectionLost(no_answer_within(timeout))))
}

fn no_answer_within(timeout: Duration) -> String {
    format!("no answer within {} s", timeout.as_secs())
}
