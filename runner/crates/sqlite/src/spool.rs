//! The spool: a bounded file of jobs that wait until their store is available.
//!
//! Every process on the machine may add jobs. Only one process at a time sends the jobs for a store ([`SpoolDrainLock`]). A
//! job leaves the file only after the store has answered for it. So after a crash at any moment, it is resent with the
//! same id.
//!
//! The file is used in outages only, and may be replaced at any time. So it is opened for each step, and has a rollback
//! journal.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{HostClock, SystemClock};
use hourhand_core::hex;
use hourhand_core::job::NewJob;
use rusqlite::{Connection, OptionalExtension, Transaction, TransactionBehavior};
use sha2::{Digest, Sha256};

pub use self::errors::SpoolError;
use self::errors::sql_error;
pub use self::list::{SpoolCounts, SpoolDeleteOutcome, SpoolEntry};
use self::rows::MATCHES_ROW_KEY;
pub use self::rows::{SpoolRowKey, WaitingSpoolRow};
use crate::file::files::trailing_whitespace_conflict;

mod errors;
mod file;
mod list;
mod rows;
#[cfg(test)]
mod tests;

/// The circuit breaker: after this many consecutive failures, calls to a store are suspended.
const FAILURES_MAX: u64 = 5;
/// How long calls are suspended.
const SUSPENSION: Duration = Duration::from_secs(30);
/// How many bytes of the hash of a store's address are in the name of its lock file.
const LOCK_NAME_BYTES: usize = 6;

/// What a transaction does if the spool has no file.
#[derive(Clone, Copy)]
enum IfFileMissing {
    Create,
    Skip,
}

/// A store's consecutive failures, and the time of the last one.
struct StoreFailureStreak {
    count: u64,
    boot_id: String,
    since_boot_us: u64,
}

impl StoreFailureStreak {
    fn load(tx: &Transaction<'_>, store: &str) -> rusqlite::Result<Option<Self>> {
        let query = "SELECT count, boot, boot_us FROM failures WHERE store = ?1";
        tx.query_row(query, [store], |row| {
            Ok(Self {
                count: row.get(0)?,
                boot_id: row.get(1)?,
                since_boot_us: row.get(2)?,
            })
        })
        .optional()
    }

    /// Whether the circuit breaker is open. A reboot closes it.
    fn suspends_calls(&self, clock: &dyn HostClock) -> bool {
        let Some(elapsed_us) = clock.boot_us().checked_sub(self.since_boot_us) else {
            return false;
        };

        let is_recent =
            self.boot_id == clock.boot_id() && Duration::from_micros(elapsed_us) < SUSPENSION;
        is_recent && self.count >= FAILURES_MAX
    }
}

/// The limits of a [`Spool`].
#[derive(Clone)]
pub struct SpoolOptions {
    /// Most jobs in the file, with quarantined ones.
    pub jobs: u64,
    /// Most bytes of jobs. Each job counts with its payload, its texts, and 256 bytes of overhead.
    pub bytes: u64,
    /// The machine's clocks.
    #[doc(hidden)]
    pub clock: Arc<dyn HostClock>,
}

impl Default for SpoolOptions {
    /// 100,000 jobs, 256 MiB.
    fn default() -> Self {
        Self {
            jobs: 100_000,
            bytes: 256 << 20,
            clock: Arc::new(SystemClock),
        }
    }
}

/// The spool in a directory. Cheap to clone. Creating one touches no file.
#[derive(Clone)]
pub struct Spool {
    dir: PathBuf,
    options: SpoolOptions,
}

/// The state of one store in the spool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpoolStoreStatus {
    /// Whether the spool has jobs that wait for the store.
    pub waiting: bool,
    /// The number of consecutive failed calls to the store.
    pub failures: u64,
    /// Whether calls to the store are suspended after repeated failures.
    pub resting: bool,
}

/// The exclusive right to send the jobs for some stores. A process holds it until it drops this value or exits.
#[derive(Debug)]
pub struct SpoolDrainLock {
    stores: Vec<String>,
    #[allow(dead_code, reason = "they hold the locks")]
    locks: Vec<File>,
}

impl Spool {
    /// The spool in this directory. Directory and file are created with the first job.
    pub fn new(dir: &Path, options: SpoolOptions) -> Self {
        Self {
            dir: dir.to_owned(),
            options,
        }
    }

    /// The path of the spool's file.
    pub fn path(&self) -> PathBuf {
        self.dir.join("spool.db")
    }

    /// Whether the spool's file exists. This costs one `stat` call.
    pub fn exists(&self) -> bool {
        // If the directory can't be read, the file counts as there: opening it will report why.
        self.path().try_exists().unwrap_or(true)
    }

    /// Appends jobs with ids, all or none. `unsure` means that the store may already have them. `failed` counts a
    /// failed call to the store. Returns how many jobs now wait for this store.
    #[doc(hidden)]
    pub fn append(
        &self,
        store: &str,
        jobs: &[NewJob],
        unsure: bool,
        failed: bool,
    ) -> Result<u64, SpoolError> {
        self.write(IfFileMissing::Create, |tx| {
            let (stored_jobs, stored_bytes): (u64, u64) = tx
                .query_row("SELECT jobs, bytes FROM totals", [], |row| {
                    Ok((row.get(0)?, row.get(1)?))
                })
                .map_err(sql_error(self))?;
            let new_bytes: u64 = jobs.iter().map(rows::counted_bytes).sum();
            let options = &self.options;
            let fits = stored_jobs + jobs.len() as u64 <= options.jobs
                && stored_bytes + new_bytes <= options.bytes;
            if !fits {
                return Err(self.full_error(stored_jobs, stored_bytes));
            }

            for job in jobs {
                rows::insert(tx, store, job, unsure, &*options.clock).map_err(sql_error(self))?;
            }
            if failed {
                self.count_failure(tx, store).map_err(sql_error(self))?;
            }

            tx.query_row(
                "SELECT count(*) FROM jobs WHERE store = ?1 AND aside IS NULL",
                [store],
                |row| row.get(0),
            )
            .map_err(sql_error(self))
        })
        .map(Option::unwrap_or_default)
    }

    /// Whether jobs wait for a store, and the state of its circuit breaker.
    #[doc(hidden)]
    pub fn outlook(&self, store: &str) -> Result<SpoolStoreStatus, SpoolError> {
        let found = self.read(|tx| {
            let waiting = tx
                .query_row(
                    "SELECT EXISTS (SELECT 1 FROM jobs WHERE store = ?1 AND aside IS NULL)",
                    [store],
                    |row| row.get(0),
                )
                .map_err(sql_error(self))?;
            let streak = StoreFailureStreak::load(tx, store).map_err(sql_error(self))?;

            Ok(SpoolStoreStatus {
                waiting,
                failures: streak.as_ref().map_or(0, |streak| streak.count),
                resting: streak.is_some_and(|streak| streak.suspends_calls(&*self.options.clock)),
            })
        });
        found.map(Option::unwrap_or_default)
    }

    /// Resets a store's failure count after it has answered.
    #[doc(hidden)]
    pub fn answered(&self, store: &str) -> Result<(), SpoolError> {
        let forget = |tx: &Transaction<'_>| {
            tx.execute("DELETE FROM failures WHERE store = ?1", [store])
                .map_err(sql_error(self))
                .map(drop)
        };
        self.write(IfFileMissing::Skip, forget).map(drop)
    }

    fn count_failure(&self, tx: &Transaction<'_>, store: &str) -> rusqlite::Result<()> {
        let clock = &self.options.clock;
        tx.execute(
            "INSERT INTO failures VALUES (?1, 1, ?2, ?3) ON CONFLICT (store) DO UPDATE SET \
             count = iif(boot = excluded.boot, count + 1, 1), boot = excluded.boot, boot_us = excluded.boot_us",
            (store, clock.boot_id(), clock.boot_us()),
        )
        .map(drop)
    }

    /// The right to send the jobs for a store; `None` while another process has it.
    #[doc(hidden)]
    pub fn drainer(&self, store: &str) -> Result<Option<SpoolDrainLock>, SpoolError> {
        self.lock_stores(vec![store.to_owned()])
    }

    /// Like `drainer`, for this store and all others with waiting jobs; `None` while another process drains one of them.
    #[doc(hidden)]
    pub fn drainer_of_all(&self, store: &str) -> Result<Option<SpoolDrainLock>, SpoolError> {
        let others = self.rest(store)?.others;
        let mut stores: BTreeSet<String> = others.into_iter().map(|(other, _)| other).collect();
        stores.insert(store.to_owned());
        self.lock_stores(stores.into_iter().collect())
    }

    fn lock_stores(&self, stores: Vec<String>) -> Result<Option<SpoolDrainLock>, SpoolError> {
        let mut locks = Vec::with_capacity(stores.len());
        for store in &stores {
            match self.try_lock_store(store)? {
                Some(lock) => locks.push(lock),
                None => return Ok(None),
            }
        }
        Ok(Some(SpoolDrainLock { stores, locks }))
    }

    fn try_lock_store(&self, store: &str) -> Result<Option<File>, SpoolError> {
        let name = hex::encode(&Sha256::digest(store)[..LOCK_NAME_BYTES]);
        let path = self.dir.join(format!("spool-{name}.lock"));
        let failed =
            |error: io::Error| SpoolError::Unusable(format!("{}: {error}", path.display()));

        // A lock needs no permission to write, so another user's file is fine.
        let file = match OpenOptions::new().read(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o660)
                .open(&path)
                .map_err(failed)?,
            opened => opened.map_err(failed)?,
        };

        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// The next jobs after a position, in order: up to `limit`, and no more than fit into one call.
    #[doc(hidden)]
    pub fn next(
        &self,
        lock: &SpoolDrainLock,
        after: u64,
        limit: usize,
    ) -> Result<Vec<WaitingSpoolRow>, SpoolError> {
        let clock = &*self.options.clock;
        let found = self.read(|tx| {
            rows::next_jobs(tx, &lock.stores, after, limit, clock).map_err(sql_error(self))
        });
        found.map(Option::unwrap_or_default)
    }

    /// Sets or clears these jobs' `unsure` flag: whether the store may already have them.
    #[doc(hidden)]
    pub fn unsure(
        &self,
        _: &SpoolDrainLock,
        keys: &[SpoolRowKey],
        unsure: bool,
    ) -> Result<(), SpoolError> {
        let update = |tx: &Transaction<'_>| {
            let query = format!("UPDATE jobs SET unsure = {unsure} WHERE {MATCHES_ROW_KEY}");
            for key in keys {
                tx.prepare_cached(&query)
                    .and_then(|mut statement| statement.execute(key.params()))
                    .map_err(sql_error(self))?;
            }
            Ok(())
        };
        self.write(IfFileMissing::Skip, update).map(drop)
    }

    /// Removes jobs that the store has answered for. Quarantines those that it has refused, with the reason.
    #[doc(hidden)]
    pub fn settle(
        &self,
        lock: &SpoolDrainLock,
        accepted: &[SpoolRowKey],
        refused: &[(SpoolRowKey, String)],
    ) -> Result<(), SpoolError> {
        let settle = |tx: &Transaction<'_>| {
            let delete = format!("DELETE FROM jobs WHERE {MATCHES_ROW_KEY}");
            for key in accepted {
                tx.prepare_cached(&delete)
                    .and_then(|mut statement| statement.execute(key.params()))
                    .map_err(sql_error(self))?;
            }

            for (key, reason) in refused {
                let [place, store, queue, id, source] = key.params();
                tx.execute(
                    &format!("UPDATE jobs SET aside = ?6 WHERE {MATCHES_ROW_KEY}"),
                    (place, store, queue, id, source, reason),
                )
                .map_err(sql_error(self))?;
            }

            let last = accepted
                .iter()
                .chain(refused.iter().map(|(key, _)| key))
                .max_by_key(|key| key.place());
            let Some(last) = last else { return Ok(()) };
            rows::prevent_overtaking(tx, &lock.stores, last, &*self.options.clock)
                .map_err(sql_error(self))
        };
        self.write(IfFileMissing::Skip, settle).map(drop)
    }

    fn full_error(&self, jobs: u64, bytes: u64) -> SpoolError {
        let SpoolOptions {
            jobs: jobs_max,
            bytes: bytes_max,
            ..
        } = self.options;
        SpoolError::Full(format!(
            "{} has no room: it holds {jobs} jobs of at most {jobs_max}, and {bytes} bytes of at most {bytes_max}; try again \
             when the store is back, or raise spool_jobs or spool_bytes",
            self.path().display()
        ))
    }

    /// Runs `work` in a read transaction. `None` if there is no file.
    fn read<T>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, SpoolError>,
    ) -> Result<Option<T>, SpoolError> {
        self.run_transaction(IfFileMissing::Skip, TransactionBehavior::Deferred, work)
    }

    /// Runs `work` in a write transaction, and returns once the commit is on the disk. `None` if
    /// the work is skipped because there is no file.
    fn write<T>(
        &self,
        if_missing: IfFileMissing,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, SpoolError>,
    ) -> Result<Option<T>, SpoolError> {
        self.run_transaction(if_missing, TransactionBehavior::Immediate, work)
    }

    fn run_transaction<T>(
        &self,
        if_missing: IfFileMissing,
        behavior: TransactionBehavior,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, SpoolError>,
    ) -> Result<Option<T>, SpoolError> {
        if !self.dir.exists()
            && let Some(reason) = trailing_whitespace_conflict(&self.dir)
        {
            return Err(SpoolError::Unusable(reason));
        }
        match if_missing {
            IfFileMissing::Create => self.create_directory()?,
            IfFileMissing::Skip if !self.exists() => return Ok(None),
            IfFileMissing::Skip => {}
        }

        let mut connection: Connection = file::open(&self.path())?;
        let tx = connection
            .transaction_with_behavior(behavior)
            .map_err(sql_error(self))?;
        let value = work(&tx)?;
        tx.commit().map_err(sql_error(self))?;
        Ok(Some(value))
    }

    /// Creates the directory, closed to other users, unless it exists.
    fn create_directory(&self) -> Result<(), SpoolError> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .map_err(|error| {
                let text = format!("cannot make the directory {}: {error}", self.dir.display());
                match error.kind() {
                    io::ErrorKind::StorageFull => SpoolError::Full(text),
                    _ => SpoolError::Unusable(text),
                }
            })
    }
}
