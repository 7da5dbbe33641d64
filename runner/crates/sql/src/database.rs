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
/// The first and the longest pause between two checks of a database with trouble.
const RECHECK_AFTER: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// Trouble that returns within this time is the same outage: its pauses stay long, and it is not logged again.
const SAME_OUTAGE_WITHIN: Duration = Duration::from_secs(30);
/// The time for a statement of the runner itself.
pub(crate) const OWN_STATEMENT_TIME_MAX: Duration = Duration::from_secs(30);
/// A server that takes longer for a login counts as silent.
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
            database.pool.close_idle(!is_used);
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

    /// The place of a new attempt in the queues of all pools.
    pub(crate) fn next_rank(&self) -> u64 {
        FIRST + 1 + self.ranks.fetch_add(1, Relaxed)
    }
}

/// One database.
pub struct Database {
    settings: Arc<Settings>,
    address: Result<Arc<Address>, Trouble>,
    pool: Arc<Pool>,
    health: Mutex<Health>,
    /// The place of the host that answered last, in the URL's list.
    host: AtomicUsize,
}

#[derive(Default)]
struct Health {
    /// Those of the newest connection.
    caveat: Option<String>,
    is_pooled: Option<bool>,
    /// The most access that has been asked for. Trouble with more is ignored.
    wanted: Option<Access>,
    trouble: Option<Trouble>,
    /// When trouble was last seen, and the pause before the next check.
    outage: Option<(Monotonic, Duration)>,
    /// The message that was logged for this outage, and whether its end was logged.
    logged: Option<(String, bool)>,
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
            .filter(|trouble| trouble.from <= access)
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

    /// Notes that a handler has this access. True if none had as much before.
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
        let mut seat = self.pool.seat(FIRST).await;
        let receipts = access == Access::Write && self.settings.receipts;
        loop {
            let is_new = self.connect(&mut seat).await?;
            let error =
                match tokio::time::timeout(CONNECT_TIME_MAX, probe(&mut seat, access, receipts))
                    .await
                {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(Error::Unavailable(trouble))) if trouble.from > access => return Ok(()),
                    Ok(Err(Error::Unavailable(trouble))) => {
                        // After a failover, only a new connection reaches the new primary.
                        seat.disconnect().await;
                        return Err(trouble);
                    }
                    Ok(Err(Error::Broken(_))) if !is_new => continue,
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => format!("no answer within {} s", CONNECT_TIME_MAX.as_secs()),
                };
            return Err(Trouble::down(error));
        }
    }

    /// Like [`Self::check`], and jobs wait if it fails.
    pub async fn examine(self: &Arc<Self>, access: Access) -> Option<Trouble> {
        self.check(access)
            .await
            .err()
            .inspect(|trouble| self.report(trouble))
    }

    /// After an attempt has run out of time without an answer: whether the server takes a login, or why the attempt
    /// doesn't count. This connects beside the pool, whose connections may all wait for the same server.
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
                let trouble =
                    Trouble::down(format!("no answer within {} s", SILENCE_MAX.as_secs()));
                self.report(&trouble);
                Err(Verdict::Again(format!(
                    "database {} is unavailable: {trouble}",
                    self.name()
                )))
            }
        }
    }

    /// Why an attempt that has waited for a connection is released.
    pub(crate) fn too_busy(&self) -> String {
        let (name, connections) = (self.name(), self.usage().max);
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
        let mut seat = self.pool.seat(databases.next_rank()).await;
        self.connect(&mut seat).await.map_err(Error::Unavailable)?;
        own(&mut seat, text, parameters, is_read_only).await
    }

    pub(crate) async fn seat(&self, rank: u64) -> Seat {
        self.pool.seat(rank).await
    }

    /// Gives the seat a clean connection. True if that is new.
    pub(crate) async fn connect(&self, seat: &mut Seat) -> Result<bool, Trouble> {
        if seat.reuse().await {
            return Ok(false);
        }
        let connection =
            driver::connect(&*self.known_address()?, &self.settings, &self.host).await?;
        let mut health = self.health.lock();
        (health.caveat, health.is_pooled) = (connection.caveat(), Some(connection.is_pooled()));
        seat.put(connection);
        Ok(true)
    }

    /// After a failure to connect: whether other connections still work. The pool then keeps to those for a while.
    pub(crate) fn makes_do(&self, trouble: &Trouble) -> bool {
        let (before, connections) = (self.pool.usage().max, self.pool.shrink(trouble));
        if (1..before).contains(&connections) {
            let database = self.name().as_str();
            tracing::warn!(database, connections, why = %trouble, "no further connection to a database");
        }
        connections > 0
    }

    /// Lets jobs wait until a check succeeds.
    pub(crate) fn report(self: &Arc<Self>, trouble: &Trouble) {
        let mut health = self.health.lock();
        health.wanted = health.wanted.max(Some(trouble.from));
        if health.trouble.is_none() {
            tokio::spawn(recheck(Arc::downgrade(self)));
        }
        if health
            .trouble
            .as_ref()
            .is_none_or(|known| trouble.from < known.from)
        {
            health.set(self.name(), Some(trouble.clone()));
        }
    }
}

impl Health {
    fn set(&mut self, database: &Name, trouble: Option<Trouble>) {
        let (database, (first, longest)) = (database.as_str(), RECHECK_AFTER);
        let outage = self
            .outage
            .filter(|(seen, _)| seen.elapsed() < SAME_OUTAGE_WITHIN);
        match (&trouble, &mut self.logged) {
            (Some(trouble), Some((logged, _)))
                if outage.is_some() && *logged == trouble.message => {}
            (Some(trouble), logged) => {
                tracing::warn!(database, why = %trouble, "database unavailable: its jobs wait");
                *logged = Some((trouble.message.clone(), false));
            }
            (None, Some((_, is_end_logged @ false))) => {
                tracing::info!(database, "database available again");
                *is_end_logged = true;
            }
            (None, _) => {}
        }
        if trouble.is_some() {
            self.outage = Some((
                monotonic(),
                outage.map_or(first, |(_, pause)| longest.min(2 * pause)),
            ));
        }
        self.trouble = trouble;
    }
}

/// Checks a database until it has no trouble, or is forgotten.
async fn recheck(database: Weak<Database>) {
    loop {
        let Some(outage) = database
            .upgrade()
            .map(|database| database.health.lock().outage)
        else {
            return;
        };
        tokio::time::sleep(outage.map_or(RECHECK_AFTER.0, |(_, pause)| pause)).await;
        let Some(database) = database.upgrade() else {
            return;
        };
        let wanted = database.health.lock().wanted.unwrap_or(Access::Read);
        let trouble = database.check(wanted).await.err();
        if trouble
            .as_ref()
            .is_some_and(|trouble| trouble.from < Access::Write)
        {
            // The others would fail too, each after its own timeout.
            database.pool.close_idle(true);
        }
        let is_over = trouble.is_none();
        database.health.lock().set(database.name(), trouble);
        if is_over {
            return;
        }
    }
}

async fn probe(seat: &mut Seat, access: Access, receipts: bool) -> Result<(), Error> {
    let query = Query {
        text: "select 1",
        parameters: &[],
        bounds: own_bounds(),
    };
    seat.alone(query, true).await?;
    seat.check(receipts).await?;
    if access == Access::Read {
        return Ok(());
    }
    let committed = async {
        seat.begin(None, query).await?;
        seat.commit(None).await
    };
    committed.await.map_err(|error| match error {
        Error::Unavailable(_) => error,
        _ => Error::Unavailable(Trouble {
            from: Access::Autocommit,
            message: format!("cannot commit: {error}"),
        }),
    })
}

/// Runs a statement of the runner itself.
pub(crate) async fn own(
    seat: &mut Seat,
    text: &str,
    parameters: &[Value],
    is_read_only: bool,
) -> Result<Rows, Error> {
    let query = Query {
        text,
        parameters,
        bounds: own_bounds(),
    };
    in_time(seat.alone(query, is_read_only)).await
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

/// The same for a call that may take until `deadline`.
pub(crate) async fn in_time_after<T>(
    deadline: Monotonic,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let most = deadline.saturating_duration_since(monotonic()) + OWN_STATEMENT_TIME_MAX;
    let silent = || Error::Broken(format!("no answer within {} s", most.as_secs()));
    tokio::time::timeout(most, call)
        .await
        .unwrap_or_else(|_| Err(silent()))
}
