//! A database as one process sees it: its pool, and whether jobs must wait for it.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use parking_lot::Mutex;

use crate::driver::{self, CONNECT_TIME_MAX, Query};
use crate::pool::{Pool, Seat, Usage};
use crate::{
    Access, Address, Bounds, Dialect, Error, Excess, Rows, Settings, Trouble, Value, Verdict,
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
pub(crate) const OWN_STATEMENT_TIME_MAX: Duration = Duration::from_secs(30);
/// A server that takes longer for a login counts as unresponsive.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The rank of checks: before all attempts.
const FIRST: u64 = 0;

/// The databases of this process.
#[derive(Default)]
pub struct Databases {
    all: Mutex<Vec<Arc<Database>>>,
    ranks: AtomicU64,
}

impl Databases {
    /// The database with these settings. Changed settings make a new one.
    pub fn get(&self, settings: &Arc<Settings>) -> Arc<Database> {
        let mut all = self.all.lock();
        let is_same = |known: &Arc<Settings>| Arc::ptr_eq(known, settings) || known == settings;
        if let Some(known) = all.iter().find(|known| is_same(&known.settings)) {
            return Arc::clone(known);
        }

        let database = Arc::new(Database::new(Arc::clone(settings)));
        all.push(Arc::clone(&database));
        database
    }

    /// Closes connections that have long been unused, and forgets each database that nothing else refers to.
    pub fn tidy(&self) {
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
    pub fn have_a_queue(&self) -> bool {
        self.all
            .lock()
            .iter()
            .any(|database| database.usage().waiting > 0)
    }

    /// The position of a new attempt in the queues of all pools.
    pub(crate) fn next_rank(&self) -> u64 {
        FIRST + 1 + self.ranks.fetch_add(1, Relaxed)
    }
}

/// One database, with its connection pool and its health.
pub struct Database {
    settings: Arc<Settings>,
    address: Result<Arc<Address>, Trouble>,
    pool: Arc<Pool>,
    health: Mutex<Health>,
    /// The index of the host that answered last, in the URL's list.
    host: AtomicUsize,
}

#[derive(Default)]
struct Health {
    /// `caveat` and `is_pooled` come from the newest connection.
    caveat: Option<String>,
    is_pooled: Option<bool>,
    /// The highest access that a handler needs. An outage of a higher access is ignored.
    wanted: Option<Access>,
    trouble: Option<Trouble>,
    backoff: Option<RecheckBackoff>,
    logged: Option<LoggedOutage>,
}

#[derive(Clone, Copy)]
struct RecheckBackoff {
    last_failure: Monotonic,
    /// The delay before the next check.
    delay: Duration,
}

struct LoggedOutage {
    message: String,
    is_end_logged: bool,
}

impl Database {
    pub(crate) fn new(settings: Arc<Settings>) -> Self {
        let address = settings.address().map(Arc::new).map_err(Trouble::down);
        let default = if matches!(address.as_deref(), Ok(Address::Sqlite(_))) {
            1
        } else {
            CONNECTIONS_DEFAULT
        };
        let pool = Pool::new(settings.connections.map_or(default, |count| count as usize));

        Self {
            settings,
            address,
            pool,
            health: Mutex::default(),
            host: AtomicUsize::new(0),
        }
    }

    /// Its name in the operator's settings.
    pub fn name(&self) -> &Name {
        &self.settings.name
    }

    /// The operator's settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The use of its connections.
    pub fn usage(&self) -> Usage {
        self.pool.usage()
    }

    /// Why jobs with this access must wait, if they must.
    pub fn trouble(&self, access: Access) -> Option<Trouble> {
        let known = self.health.lock().trouble.clone();
        known
            .filter(|outage| outage.from <= access)
            .or_else(|| self.pool.stuck())
    }

    /// The kind of database.
    ///
    /// # Errors
    /// When its URL cannot be read.
    pub fn dialect(&self) -> Result<Dialect, Trouble> {
        self.known_address().map(|address| address.dialect())
    }

    /// Its URL.
    ///
    /// # Errors
    /// When that cannot be read.
    pub fn known_address(&self) -> Result<Arc<Address>, Trouble> {
        self.address.clone()
    }

    /// What an operator must know about the server, and what to do. `None` before the first connection.
    pub fn caveat(&self) -> Option<String> {
        self.health.lock().caveat.clone()
    }

    /// Whether its connections go through a pooler. `None` before the first one.
    pub(crate) fn is_pooled(&self) -> Option<bool> {
        self.health.lock().is_pooled
    }

    /// Records that a handler needs this access. True if no handler needed as much before.
    pub fn want(&self, access: Access) -> bool {
        let wanted = &mut self.health.lock().wanted;
        let before = *wanted;
        *wanted = before.max(Some(access));
        *wanted != before
    }

    /// Checks whether this access works, with the statements that its jobs send. Changes nothing.
    ///
    /// # Errors
    /// The cause, and what to do.
    pub async fn check(&self, access: Access) -> Result<(), Trouble> {
        let mut slot = self.pool.seat(FIRST).await;
        let receipts = access == Access::Write && self.settings.receipts;

        loop {
            let is_new_connection = self.connect(&mut slot).await?;
            let probing = probe(&mut slot, access, receipts);
            let Ok(result) = tokio::time::timeout(CONNECT_TIME_MAX, probing).await else {
                return Err(Trouble::down(no_answer_within(CONNECT_TIME_MAX)));
            };

            match result {
                Ok(()) => return Ok(()),
                Err(Error::Unavailable(outage)) if outage.from > access => return Ok(()),
                Err(Error::Unavailable(outage)) => {
                    // After a failover, only a new connection reaches the new primary.
                    slot.disconnect().await;
                    return Err(outage);
                }
                // A connection from the pool may be stale.
                Err(Error::Broken(_)) if !is_new_connection => {}
                Err(error) => return Err(Trouble::down(error.to_string())),
            }
        }
    }

    /// Like [`Self::check`], and jobs wait if it fails.
    pub async fn examine(self: &Arc<Self>, access: Access) -> Option<Trouble> {
        let outage = self.check(access).await.err()?;
        self.report(&outage);
        Some(outage)
    }

    /// Whether the server accepts a login, after a statement has timed out. If the server does not
    /// respond, returns the attempt's verdict. Bypasses the pool, whose connections may all hang.
    pub(crate) async fn takes_a_login(self: &Arc<Self>) -> Result<bool, Verdict> {
        let connecting =
            async { driver::connect(&*self.known_address()?, &self.settings, &self.host).await };

        match tokio::time::timeout(SILENCE_MAX, connecting).await {
            Ok(Ok(connection)) => {
                tokio::spawn(connection.close());
                Ok(true)
            }
            Ok(Err(_)) => Ok(false),
            Err(_) => {
                let outage = Trouble::down(no_answer_within(SILENCE_MAX));
                self.report(&outage);
                Err(Verdict::Again(format!(
                    "database {} is unavailable: {outage}",
                    self.name()
                )))
            }
        }
    }

    /// Why an attempt that has waited for a connection is released.
    pub(crate) fn too_busy(&self) -> String {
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
        databases: &Databases,
        text: &str,
        parameters: &[Value],
        is_read_only: bool,
    ) -> Result<Rows, Error> {
        let mut slot = self.pool.seat(databases.next_rank()).await;
        self.connect(&mut slot).await.map_err(Error::Unavailable)?;

        let query = internal_query(text, parameters);
        in_time(slot.alone(query, is_read_only)).await
    }

    pub(crate) async fn seat(&self, rank: u64) -> Seat {
        self.pool.seat(rank).await
    }

    /// Gives the slot a clean connection. True if the connection is new, and not from the pool.
    pub(crate) async fn connect(&self, slot: &mut Seat) -> Result<bool, Trouble> {
        if slot.reuse().await {
            return Ok(false);
        }

        let connection =
            driver::connect(&*self.known_address()?, &self.settings, &self.host).await?;

        let mut health = self.health.lock();
        health.caveat = connection.caveat();
        health.is_pooled = Some(connection.is_pooled());
        slot.put(connection);
        Ok(true)
    }

    /// After a failure to connect, limits the pool to its open connections for a while. Returns
    /// whether it has any.
    pub(crate) fn makes_do(&self, outage: &Trouble) -> bool {
        let previous_max = self.pool.usage().max;
        let connections = self.pool.shrink(outage);

        if (1..previous_max).contains(&connections) {
            let database = self.name().as_str();
            tracing::warn!(database, connections, why = %outage, "no further connection to a database");
        }
        connections > 0
    }

    /// Lets jobs wait until a check succeeds.
    pub(crate) fn report(self: &Arc<Self>, outage: &Trouble) {
        let mut health = self.health.lock();
        health.wanted = health.wanted.max(Some(outage.from));
        if health.trouble.is_none() {
            tokio::spawn(recheck(Arc::downgrade(self)));
        }

        let affects_more_jobs = health
            .trouble
            .as_ref()
            .is_none_or(|known| outage.from < known.from);
        if affects_more_jobs {
            health.set(self.name(), Some(outage.clone()));
        }
    }
}

impl Health {
    /// Records the result of a check, logs a change, and doubles the delay after each failure.
    fn set(&mut self, database: &Name, outage: Option<Trouble>) {
        let database = database.as_str();
        let Some(outage) = outage else {
            if let Some(logged) = &mut self.logged
                && !logged.is_end_logged
            {
                tracing::info!(database, "database available again");
                logged.is_end_logged = true;
            }
            self.trouble = None;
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
        self.backoff = Some(RecheckBackoff {
            last_failure: monotonic(),
            delay,
        });
        self.trouble = Some(outage);
    }
}

/// Checks a database until it is available again, or has been dropped.
async fn recheck(database: Weak<Database>) {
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
        let access = database.health.lock().wanted.unwrap_or(Access::Read);
        let outage = database.check(access).await.err();
        if let Some(outage) = &outage
            && outage.from < Access::Write
        {
            // The other connections would fail too, each after its own timeout.
            database.pool.close_all_idle();
        }

        let is_available = outage.is_none();
        database.health.lock().set(database.name(), outage);
        if is_available {
            return;
        }
    }
}

/// Reads, runs the driver's checks, and commits an empty transaction if `access` can write.
async fn probe(slot: &mut Seat, access: Access, receipts: bool) -> Result<(), Error> {
    let query = internal_query("select 1", &[]);
    slot.alone(query, true).await?;
    slot.check(receipts).await?;
    if access == Access::Read {
        return Ok(());
    }

    let committed = async {
        slot.begin(None, query).await?;
        slot.commit(None).await
    };
    committed.await.map_err(|error| match error {
        Error::Unavailable(_) => error,
        _ => Error::Unavailable(Trouble {
            from: Access::Autocommit,
            message: format!("cannot commit: {error}"),
        }),
    })
}

/// Runs one of the runner's own statements in a read-only transaction.
pub(crate) async fn read_internal(
    slot: &mut Seat,
    text: &str,
    parameters: &[Value],
) -> Result<Rows, Error> {
    let is_read_only = true;
    in_time(slot.alone(internal_query(text, parameters), is_read_only)).await
}

/// Runs and commits one of the runner's own statements.
pub(crate) async fn write_internal(
    slot: &mut Seat,
    text: &str,
    parameters: &[Value],
) -> Result<Rows, Error> {
    let is_read_only = false;
    in_time(slot.alone(internal_query(text, parameters), is_read_only)).await
}

/// A query with the limits of the runner's own statements.
pub(crate) fn internal_query<'a>(text: &'a str, parameters: &'a [Value]) -> Query<'a> {
    Query {
        text,
        parameters,
        bounds: own_bounds(),
    }
}

pub(crate) fn own_bounds() -> Bounds {
    Bounds {
        deadline: monotonic() + OWN_STATEMENT_TIME_MAX,
        bytes_max: crate::receipts::OUTCOME_BYTES_MAX,
        excess: Excess::Refused,
    }
}

/// Gives up on a call of the runner itself that the server does not answer.
pub(crate) async fn in_time<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    in_time_after(monotonic(), call).await
}

/// Like [`in_time`], but the timeout starts at `deadline`.
pub(crate) async fn in_time_after<T>(
    deadline: Monotonic,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let timeout = deadline.saturating_duration_since(monotonic()) + OWN_STATEMENT_TIME_MAX;

    tokio::time::timeout(timeout, call)
        .await
        .unwrap_or_else(|_| Err(Error::Broken(no_answer_within(timeout))))
}

fn no_answer_within(timeout: Duration) -> String {
    format!("no answer within {} s", timeout.as_secs())
}
