//! The store of a test: its own Redis server or SQLite file. [`on_both_stores!`] and [`on_one_store!`] run a scenario on either.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::job::NewJob;
use hourhand_core::names::Name;
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::Store;
use rusqlite::Connection;
use tempfile::TempDir;

use super::disk::free_bytes;
use super::servers::append_only_file::AOF_DIR;
use super::servers::redis_admin;
use super::servers::redis_server::RedisServer;
use super::size::small_or_full;
use super::waiting::PATIENCE;

/// Defines a test for each scenario and store. A scenario is a function of the calling module that takes a [`StoreKind`].
#[macro_export]
macro_rules! on_both_stores {
    ($($scenario:ident)+) => {
        mod on_redis {
            $(#[test]
            fn $scenario() {
                super::$scenario($crate::test_store::StoreKind::Redis);
            })+
        }
        mod on_sqlite {
            $(#[test]
            fn $scenario() {
                super::$scenario($crate::test_store::StoreKind::Sqlite);
            })+
        }
    };
}
pub use on_both_stores;

/// Defines one test for each scenario that doesn't depend on the store: `Redis: first second; Sqlite: third;`. At full size, the
/// test also runs on the other store.
#[macro_export]
macro_rules! on_one_store {
    ($($store:ident: $($scenario:ident)+;)+) => {
        mod on_one_store {
            $($(#[test]
            fn $scenario() {
                $crate::test_store::StoreKind::$store.or_both().into_iter().for_each(super::$scenario);
            })+)+
        }
    };
}
pub use on_one_store;

/// A disk with less free space may count as nearly full before a test ends.
const MIN_FREE_BYTES: u64 = 12 << 30;

fn copy_files(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("a directory's entry");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("copy a file");
    }
}

/// Which store a scenario runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    Redis,
    Sqlite,
}

impl StoreKind {
    /// This store, or at full size both. `make cluster` tests Redis alone.
    pub fn or_both(self) -> Vec<Self> {
        if std::env::var_os("HOURHAND_TEST_CLUSTER").is_some() {
            return vec![Self::Redis];
        }
        small_or_full(vec![self], vec![Self::Redis, Self::Sqlite])
    }

    /// An empty store.
    pub fn start(self) -> TestStore {
        match self {
            Self::Redis => TestStore::Redis(RedisServer::start()),
            Self::Sqlite => TestStore::Sqlite(SqliteFile::new()),
        }
    }

    /// An empty store for a test that expects no unrelated alert. A nearly full disk would raise one, so the SQLite file then goes
    /// into memory.
    pub fn start_with_free_space(self) -> TestStore {
        if self == Self::Sqlite
            && free_bytes(&std::env::temp_dir()) < MIN_FREE_BYTES
            && let Ok(dir) = tempfile::tempdir_in("/dev/shm")
        {
            return TestStore::Sqlite(SqliteFile {
                dir,
                outage_lock: None,
            });
        }
        self.start()
    }

    /// An empty store that keeps its data across [`TestStore::begin_outage`] and [`TestStore::end_outage`].
    pub fn start_durable(self) -> TestStore {
        match self {
            Self::Redis => TestStore::Redis(RedisServer::start_with_aof()),
            Self::Sqlite => self.start(),
        }
    }
}

/// The store of one test. Dropping it deletes its data.
pub enum TestStore {
    Redis(RedisServer),
    Sqlite(SqliteFile),
}

impl TestStore {
    pub fn url(&self) -> String {
        match self {
            Self::Redis(server) => server.url(),
            Self::Sqlite(file) => file.url(),
        }
    }

    /// Creates the SQLite file, which otherwise happens at the first write.
    pub fn initialize(&self) {
        if let Self::Sqlite(_) = self {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime
                .block_on(self.open().identity())
                .expect("a new store");
        }
    }

    /// Opens the store through the library.
    pub fn open(&self) -> Arc<dyn Store> {
        open_store(&self.url())
    }

    /// Enqueues through the library, so the jobs may have reserved metadata.
    pub fn enqueue(&self, jobs: &[NewJob]) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime
            .block_on(self.open().enqueue(jobs))
            .expect("the store takes the jobs");
    }

    /// Blocks all writes for this duration, with an endless script or by holding the file's write lock.
    pub fn block(&self, duration: Duration) {
        match self {
            Self::Redis(server) => redis_admin::block(server, duration),
            Self::Sqlite(file) => {
                let lock = file.lock();
                std::thread::sleep(duration);
                drop(lock);
            }
        }
    }

    /// Makes the store unavailable for writes until [`end_outage`](Self::end_outage). It keeps its data.
    pub fn begin_outage(&mut self) {
        match self {
            Self::Redis(server) => server.kill(),
            Self::Sqlite(file) => file.outage_lock = Some(file.lock()),
        }
    }

    pub fn end_outage(&mut self) {
        match self {
            Self::Redis(server) => server.restart(),
            Self::Sqlite(file) => file.outage_lock = None,
        }
    }

    /// Suppresses the notifications that wake runners, until [`unmute_notifications`](Self::unmute_notifications).
    pub fn mute_notifications(&self) {
        match self {
            Self::Redis(server) => {
                redis_admin::command(server, &["ACL", "SETUSER", "default", "resetchannels"]);
            }
            Self::Sqlite(file) => {
                let trigger =
                    "CREATE TRIGGER mute BEFORE INSERT ON wakes BEGIN SELECT RAISE(IGNORE); END";
                file.client().execute_batch(trigger).expect("a trigger");
            }
        }
    }

    pub fn unmute_notifications(&self) {
        match self {
            Self::Redis(server) => {
                redis_admin::command(server, &["ACL", "SETUSER", "default", "allchannels"]);
            }
            Self::Sqlite(file) => file
                .client()
                .execute_batch("DROP TRIGGER mute")
                .expect("it was there"),
        }
    }

    /// Deletes all data while the store is in use.
    pub fn wipe(&self) {
        match self {
            Self::Redis(server) => {
                redis_admin::command(server, &["FLUSHALL"]);
            }
            Self::Sqlite(file) => file.remove(),
        }
    }

    /// Copies all data for [`restore`](Self::restore). The store must come from [`StoreKind::start_durable`].
    pub fn backup(&self) -> TempDir {
        let backup = tempfile::tempdir().expect("a directory for a backup");
        match self {
            Self::Redis(server) => copy_files(&server.dir().join(AOF_DIR), backup.path()),
            Self::Sqlite(file) => file.copy_to(&backup.path().join("hourhand.db")),
        }
        backup
    }

    /// A backup, opened as another store.
    pub fn opened_backup(&self) -> Self {
        match self {
            Self::Sqlite(file) => {
                let backup = SqliteFile::new();
                file.copy_to(&backup.path());
                Self::Sqlite(backup)
            }
            Self::Redis(server) => {
                let backup = RedisServer::start();
                copy_keys(server, &backup);
                Self::Redis(backup)
            }
        }
    }

    /// Loses all writes since a backup. Redis crashes and restarts with the older log, and the SQLite file is replaced.
    pub fn restore(&mut self, to: &TempDir) {
        match self {
            Self::Redis(server) => {
                server.kill();

                let live = server.dir().join(AOF_DIR);
                fs::remove_dir_all(&live).expect("remove the log");
                fs::create_dir(&live).expect("a directory for the log");
                copy_files(to.path(), &live);

                server.restart();
            }
            Self::Sqlite(file) => file.replace_with(&to.path().join("hourhand.db")),
        }
    }

    /// Deletes the registration of every session, bypassing the store's API.
    pub fn delete_sessions(&self) {
        match self {
            Self::Redis(server) => {
                redis_admin::command(server, &["DEL", "hourhand:{0}:sessions"]);
            }
            Self::Sqlite(file) => {
                let deleted = file
                    .client()
                    .execute("DELETE FROM sessions", [])
                    .expect("sessions are a table");
                assert!(deleted > 0, "there were sessions");
            }
        }
    }
}

fn copy_keys(source: &RedisServer, target: &RedisServer) {
    let mut source = source.client();
    let mut target = target.client();
    let keys: Vec<Vec<u8>> = redis::cmd("KEYS")
        .arg("*")
        .query(&mut source)
        .expect("keys");

    for key in keys {
        let dump: Option<Vec<u8>> = redis::cmd("DUMP")
            .arg(&key)
            .query(&mut source)
            .expect("a dump");

        // A key that has expired meanwhile has no dump.
        if let Some(dump) = dump {
            redis::cmd("RESTORE")
                .arg(&key)
                .arg(0)
                .arg(dump)
                .exec(&mut target)
                .expect("a key");
        }
    }
}

/// The location of an embedded store. The file is created on first use.
pub struct SqliteFile {
    dir: TempDir,
    outage_lock: Option<WriteLock>,
}

impl SqliteFile {
    pub fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a directory for the store"),
            outage_lock: None,
        }
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().join("hourhand.db")
    }

    pub fn url(&self) -> String {
        format!("sqlite://{}", self.path().display())
    }

    fn copy_to(&self, target: &Path) {
        let target = target.to_str().expect("a plain path");
        self.client()
            .execute("VACUUM INTO ?1", [target])
            .expect("a backup");
    }

    /// Replaces the file while runners use it.
    fn replace_with(&self, backup: &Path) {
        let staged = self.dir.path().join("staged.db");
        fs::copy(backup, &staged).expect("a copy of the backup");

        // A runner that finds no file creates a store, whose WAL would damage the backup. It refuses a file of one byte.
        let placeholder = self.dir.path().join("placeholder");
        fs::write(&placeholder, "-").expect("a placeholder");
        fs::rename(placeholder, self.path()).expect("put in the file's place");

        self.remove_wal();
        fs::rename(staged, self.path()).expect("put in the placeholder's place");
    }

    /// Deletes the file with its WAL and shared memory.
    fn remove(&self) {
        let _ = fs::remove_file(self.path());
        self.remove_wal();
    }

    fn remove_wal(&self) {
        for name in ["hourhand.db-wal", "hourhand.db-shm"] {
            let _ = fs::remove_file(self.dir.path().join(name));
        }
    }

    /// A direct connection, which bypasses the store's API.
    pub fn client(&self) -> Connection {
        client(&self.path())
    }

    /// Takes the file's write lock.
    pub fn lock(&self) -> WriteLock {
        WriteLock::take(&self.path())
    }
}

fn client(path: &Path) -> Connection {
    let client = Connection::open(path).expect("open the database");
    client.busy_timeout(PATIENCE).expect("patience");
    client
}

/// Holds the write lock of an SQLite file until it is dropped.
pub struct WriteLock(Connection);

impl WriteLock {
    pub(super) fn take(path: &Path) -> Self {
        let client = client(path);
        client
            .execute_batch("BEGIN IMMEDIATE")
            .expect("the write lock");
        Self(client)
    }
}

impl Drop for WriteLock {
    fn drop(&mut self) {
        let _ = self.0.execute_batch("ROLLBACK");
    }
}

/// Opens the store at this URL through the library.
pub fn open_store(url: &str) -> Arc<dyn Store> {
    let namespace = Name::new("hourhand").expect("a name");
    match hourhand_sqlite::path_of(url) {
        Ok(path) => Arc::new(
            SqliteStore::open(&path, &namespace, SqliteOptions::default()).expect("a path"),
        ),
        Err(_) => {
            Arc::new(RedisStore::connect(url, &namespace, RedisOptions::default()).expect("a URL"))
        }
    }
}
