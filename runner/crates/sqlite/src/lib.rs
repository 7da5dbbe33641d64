//! The embedded store: an SQLite file that several processes share. Every method of [`Store`] is one transaction, so it
//! is atomic.
//!
//! Only this crate has the store's SQL. `file` opens the database and runs each call in a
//! transaction. `work`, `operate`, `records` and `maintain` implement the calls, and share the row
//! types in `tables`. The comments in migrations/ describe each table.
//!
//! Commands that add something (`run`, `enqueue`, `queue pause`, `state set`) create the file. Read-only commands
//! reject a missing file: an empty store would look healthy.
//!
//! Fields and variables that hold a column have the column's name:
//!
//! | name | meaning |
//! |---|---|
//! | `record` | a job's row id, taken from the store's sequence |
//! | `place` | a number from the same sequence, which orders jobs with equal due times |
//! | `part` | a section of a lane: one for each priority, and one for jobs that crashed runners |
//! | `past` | a job's state, attempts and history; an untouched job has no such row |
//! | `gate` | something that jobs wait at: an ordering key, a limit key, a kind's limit or a batch |
//! | `anchor` | the generation of the store's clock that a timestamp is based on |

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::{HostClock, Monotonic, SystemClock};
use hourhand_core::names::Name;
use hourhand_core::{spelled, words};
use hourhand_store::checks::random_text;
use hourhand_store::{IdRetention, Store, StoreError};

pub use self::file::closing::close_all_stores;
use self::file::database::{NeedsFsync, StoreDatabase};
pub use self::file::open::{copy_if_older, copy_without_runners, is_older};
use self::file::tx::IDENTITY_LENGTH;
use self::file::{errors, files};
use self::work::prune;

mod file;
mod maintain;
mod migrations;
mod operate;
mod records;
pub mod spool;
mod tables;
mod work;

spelled! {
    /// Which failures an acknowledged enqueue or settle survives.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum Durability {
        /// Survives a power failure: the call returns only after the disk has the data.
        #[default]
        Full = "full",
        /// Survives the crash of any program, `kill -9` included. A power failure may lose the latest writes.
        Normal = "normal",
    }
}

impl FromStr for Durability {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        words::named(&Self::ALL, Self::as_str, text)
            .ok_or_else(|| format!("invalid durability {text:?}: expected full or normal"))
    }
}

/// A deliberate fault in the SQL, for tests/mutants.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqlFaultInjection {
    /// The text to replace, in the first statement that has it.
    pub find: String,
    /// The new text.
    pub replace: String,
}

/// Settings of a [`SqliteStore`].
#[derive(Clone)]
pub struct SqliteOptions {
    /// The timeout of a call, including the wait for other programs' locks.
    pub call_timeout: Duration,
    /// What an acknowledged call survives.
    pub durability: Durability,
    /// How long the ids of jobs that this program ends stay reserved, and the size limit of all remembered ids.
    #[doc(hidden)]
    pub id_memory: IdRetention,
    /// How long a runner on this store may miss heartbeats before other runners reclaim its jobs. It is sent with each
    /// heartbeat. With `None`, other runners wait for a minute.
    #[doc(hidden)]
    pub lease: Option<Duration>,
    /// The machine's clocks.
    #[doc(hidden)]
    pub clock: Arc<dyn HostClock>,
    /// Faults to put into the SQL, for tests/mutants.
    #[doc(hidden)]
    pub sql_edits: Vec<SqlFaultInjection>,
}

impl Default for SqliteOptions {
    /// A 10 s timeout, full durability, and the default `IdRetention`.
    fn default() -> Self {
        Self {
            call_timeout: Duration::from_secs(10),
            durability: Durability::Full,
            id_memory: IdRetention::default(),
            lease: None,
            clock: Arc::new(SystemClock),
            sql_edits: Vec::new(),
        }
    }
}

/// The jobs of one namespace in an SQLite file. Cheap to clone; all clones share one writer.
#[derive(Clone)]
pub struct SqliteStore {
    database: Arc<StoreDatabase>,
    /// The progress of the current pruning pass over all lanes.
    prune_pass: Arc<parking_lot::Mutex<prune::PrunePassProgress>>,
}

/// The path in a store URL: `sqlite://jobs.db` is in the working directory, `sqlite:///var/lib/jobs.db` is absolute.
///
/// # Errors
/// What is wrong with the URL.
pub fn path_of(url: &str) -> Result<PathBuf, &'static str> {
    match url.strip_prefix("sqlite://") {
        None => Err("expected sqlite://path"),
        Some("") => Err("expected the path of a file behind sqlite://"),
        Some(path) if path.ends_with('/') => Err("expected the path of a file, not of a directory"),
        Some(path) if path.contains(['?', '#', '\0']) => {
            Err("expected a plain path: it may not hold ?, # or a zero byte")
        }
        Some(path) => Ok(PathBuf::from(path)),
    }
}

impl SqliteStore {
    /// A store in this file. It is opened at its first use, and created if it does not exist.
    ///
    /// # Errors
    /// If the path is a directory, or its parent directory does not exist. Other problems of the file show at the first call.
    pub fn open(path: &Path, namespace: &Name, options: SqliteOptions) -> Result<Self, StoreError> {
        errors::check_path(path)?;
        let database = StoreDatabase::new(path.to_owned(), namespace.clone(), options);
        Ok(Self {
            database: Arc::new(database),
            prune_pass: Arc::default(),
        })
    }
}

#[async_trait]
impl Store for SqliteStore {
    fn describe(&self) -> String {
        let pool = &self.database.pool;
        format!(
            "sqlite://{} (namespace {}, durability {})",
            files::absolute_path(&pool.path).display(),
            pool.namespace,
            pool.options.durability.as_str()
        )
    }

    fn address(&self) -> String {
        let pool = &self.database.pool;
        format!(
            "sqlite://{} (namespace {})",
            files::absolute_path(&pool.path).display(),
            pool.namespace
        )
    }

    fn alive_until(&self, _silence: Duration) -> Option<Monotonic> {
        // A file shows no progress while a call waits.
        None
    }

    async fn identity(&self) -> Result<String, StoreError> {
        let new_identity = random_text(IDENTITY_LENGTH)?;

        self.database
            .write(NeedsFsync::No, move |tx| {
                tx.exec(
                    "UPDATE namespaces SET identity = ifnull(identity, ?2) WHERE ns = ?1",
                    (tx.ns, new_identity),
                )?;

                tx.store_identity()?.ok_or_else(|| {
                    StoreError::refused("a name that was made is not there".to_owned())
                })
            })
            .await
    }
}
