//! The store and the table of the model.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_redis::{ClusterStore, RedisOptions, RedisStore};
use hourhand_sql::outbox::{OutboxTable, schema};
use hourhand_sql::{DatabaseSettings, DatabaseUrl, SqlDialect, UrlSource};
use hourhand_sqlite::{Durability, SqliteOptions, SqliteStore};
use hourhand_store::Store;
use rusqlite::Connection;
use tempfile::TempDir;

use super::rows::KIND;

pub(super) fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// In memory if possible, because each step of a story commits.
fn temp_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a directory")
}

enum TestStoreBackend {
    /// With the number of the file in use. A restore makes a new one.
    File(TempDir, u64),
    Redis(RedisServer),
    Shards(Cluster),
}

/// All data of a store: the bytes of its file, or the keys and dumps of each server.
#[derive(Clone, Default)]
pub(super) struct StoreBackup {
    file: Vec<u8>,
    servers: Vec<Vec<(Vec<u8>, Vec<u8>)>>,
}

pub(super) struct RestorableTestStore {
    backend: TestStoreBackend,
    pub(super) empty: StoreBackup,
}

impl RestorableTestStore {
    pub(super) async fn embedded() -> Self {
        Self::with_backend(TestStoreBackend::File(temp_dir(), 0)).await
    }

    pub(super) async fn redis() -> Self {
        Self::with_backend(TestStoreBackend::Redis(RedisServer::start())).await
    }

    pub(super) async fn shards() -> Self {
        let cluster = Cluster::start();
        let store =
            ClusterStore::connect(&cluster.url(), &name("hourhand"), RedisOptions::default())
                .expect("a URL");
        store.set_shards(3).await.expect("shards");
        store.set_buckets(&name(KIND), 3).await.expect("buckets");
        Self::with_backend(TestStoreBackend::Shards(cluster)).await
    }

    async fn with_backend(backend: TestStoreBackend) -> Self {
        let mut site = Self {
            backend,
            empty: StoreBackup::default(),
        };
        let store = site.open();
        store.identity().await.expect("a new store");
        site.empty = site.back_up();
        site
    }

    fn open(&self) -> Arc<dyn Store> {
        let namespace = name("hourhand");
        match &self.backend {
            TestStoreBackend::File(dir, number) => {
                let options = SqliteOptions {
                    durability: Durability::Normal,
                    ..SqliteOptions::default()
                };
                let path = store_path(dir, *number);
                Arc::new(SqliteStore::open(&path, &namespace, options).expect("a path"))
            }
            TestStoreBackend::Redis(server) => Arc::new(
                RedisStore::connect(&server.url(), &namespace, RedisOptions::default())
                    .expect("a URL"),
            ),
            TestStoreBackend::Shards(cluster) => Arc::new(
                ClusterStore::connect(&cluster.url(), &namespace, RedisOptions::default())
                    .expect("a URL"),
            ),
        }
    }

    fn primaries(&self) -> &[RedisServer] {
        match &self.backend {
            TestStoreBackend::File(..) => &[],
            TestStoreBackend::Redis(server) => std::slice::from_ref(server),
            TestStoreBackend::Shards(cluster) => &cluster.nodes[..3],
        }
    }

    pub(super) fn back_up(&self) -> StoreBackup {
        let mut backup = StoreBackup::default();
        if let TestStoreBackend::File(dir, number) = &self.backend {
            let copy = dir.path().join("backup.db");
            let connection = Connection::open(store_path(dir, *number)).expect("the store");
            connection
                .execute("VACUUM INTO ?1", [copy.to_str()])
                .expect("a backup");
            backup.file = fs::read(&copy).expect("the backup");
            fs::remove_file(copy).expect("the backup");
        }

        for server in self.primaries() {
            let mut client = server.client();
            let keys: Vec<Vec<u8>> = redis::cmd("KEYS")
                .arg("*")
                .query(&mut client)
                .expect("keys");
            let mut dumps = Vec::new();
            for key in keys {
                let dump: Option<Vec<u8>> = redis::cmd("DUMP")
                    .arg(&key)
                    .query(&mut client)
                    .expect("a dump");
                dumps.extend(dump.map(|dump| (key, dump)));
            }
            backup.servers.push(dumps);
        }
        backup
    }

    /// Loses everything since the backup, and opens the store again.
    pub(super) fn restore(&mut self, backup: &StoreBackup) -> Arc<dyn Store> {
        if let TestStoreBackend::File(dir, number) = &mut self.backend {
            for entry in fs::read_dir(dir.path()).expect("the directory").flatten() {
                // The last store may be closing its files.
                let _ = fs::remove_file(entry.path());
            }
            *number += 1;
            fs::write(store_path(dir, *number), &backup.file).expect("a file");
        }

        for (server, dumps) in self.primaries().iter().zip(&backup.servers) {
            let mut client = server.client();
            redis::cmd("FLUSHALL")
                .exec(&mut client)
                .expect("an empty server");
            for (key, dump) in dumps {
                redis::cmd("RESTORE")
                    .arg(key)
                    .arg(0)
                    .arg(dump)
                    .exec(&mut client)
                    .expect("a key");
            }
        }
        self.open()
    }
}

fn store_path(dir: &TempDir, number: u64) -> PathBuf {
    dir.path().join(format!("store-{number}.db"))
}

/// The application's database.
pub(super) enum TestOutboxDatabase {
    File(TempDir, Connection),
    Server(Box<Database>),
}

impl TestOutboxDatabase {
    pub(super) fn embedded() -> Self {
        let dir = temp_dir();
        let connection = Connection::open(dir.path().join("shop.db")).expect("a database");
        connection
            .pragma_update(None, "journal_mode", "wal")
            .expect("a mode");
        Self::File(dir, connection)
    }

    pub(super) fn start_server(kind: DatabaseKind) -> Self {
        Self::Server(Box::new(kind.start()))
    }

    /// A new, empty table. One of version 0.3 has no column `result`.
    pub(super) async fn create_table(&self, has_result: bool) -> OutboxTable {
        let (dialect, url) = match self {
            Self::File(dir, _) => (
                SqlDialect::Sqlite,
                format!("sqlite://{}/shop.db", dir.path().display()),
            ),
            Self::Server(database) => (database.kind.dialect(), database.url()),
        };

        self.execute(&format!(
            "drop table if exists hourhand_outbox; {}",
            schema(dialect)
        ));
        if !has_result {
            self.execute("alter table hourhand_outbox drop column result");
        }

        let address = DatabaseUrl::parse(&url).expect("a URL");
        let settings = DatabaseSettings::new(name("shop"), UrlSource::Literal(Box::new(address)));
        let table = OutboxTable::new(Arc::new(settings));
        assert_eq!(table.check().await.expect("a table"), has_result);
        table
    }

    pub(super) fn execute(&self, statements: &str) {
        match self {
            Self::File(_, connection) => connection.execute_batch(statements).expect("valid SQL"),
            Self::Server(database) => _ = database.sql(statements),
        }
    }

    /// The values of a query with one column of text.
    pub(super) fn query_strings(&self, query: &str) -> Vec<String> {
        match self {
            Self::File(_, connection) => {
                let mut statement = connection.prepare(query).expect("valid SQL");
                let rows = statement.query_map([], |row| row.get(0)).expect("rows");
                rows.collect::<Result<_, _>>().expect("texts")
            }
            Self::Server(database) => database.rows(query).concat(),
        }
    }
}
