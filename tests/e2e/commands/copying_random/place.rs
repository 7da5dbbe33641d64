//! A real store of the test: its bytes, and its backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_store::Store;
use rusqlite::types::Value;

use super::contents::Contents;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{SqliteFile, StoreKind, TestStore};

pub struct Place {
    pub store: Arc<dyn Store>,
    /// What it held after the last step.
    pub contents: Contents,
    /// The jobs that have completed here, also those without a record.
    pub completed: BTreeSet<u64>,
    test_store: TestStore,
}

impl Place {
    pub async fn start(kind: StoreKind) -> Self {
        let test_store = match kind {
            StoreKind::Redis => TestStore::Redis(RedisServer::start_with(&[
                "--enable-debug-command",
                "local",
            ])),
            StoreKind::Sqlite => TestStore::Sqlite(SqliteFile::new()),
        };
        let store = test_store.open();
        store.identity().await.expect("a new store");
        Self {
            store,
            contents: Contents::default(),
            completed: BTreeSet::new(),
            test_store,
        }
    }

    pub fn url(&self) -> String {
        self.test_store.url()
    }

    /// Lines that are different after any write, also to data that no command shows.
    pub fn fingerprint(&self) -> Vec<String> {
        let client = match &self.test_store {
            TestStore::Redis(server) => return digests(server),
            TestStore::Sqlite(file) => file.client(),
        };
        let rows = |query: &str| -> Vec<Vec<Value>> {
            let mut statement = client.prepare(query).expect("a query");
            let columns = statement.column_count();
            let rows = statement.query_map([], |row| {
                (0..columns).map(|column| row.get(column)).collect()
            });
            rows.expect("rows").map(|row| row.expect("a row")).collect()
        };
        let mut lines = Vec::new();
        for table in rows("SELECT name FROM sqlite_master WHERE type = 'table'") {
            let Value::Text(table) = &table[0] else {
                panic!("{table:?} is no name")
            };
            lines.extend(
                rows(&format!("SELECT * FROM {table}"))
                    .iter()
                    .map(|row| format!("{table} {row:?}")),
            );
        }
        lines
    }

    pub fn back_up(&self) -> Backup {
        Backup {
            test_store: self.test_store.opened_backup(),
            contents: self.contents.clone(),
        }
    }
}

/// A line for each key that doesn't expire.
fn digests(server: &RedisServer) -> Vec<String> {
    let mut client = server.client();
    let keys: Vec<String> = redis::cmd("KEYS")
        .arg("*")
        .query(&mut client)
        .expect("keys");
    let mut pipe = redis::pipe();
    for key in &keys {
        pipe.cmd("PTTL")
            .arg(key)
            .cmd("DEBUG")
            .arg("DIGEST-VALUE")
            .arg(key);
    }
    let answers: Vec<redis::Value> = pipe.query(&mut client).expect("digests");
    let lasting = keys
        .iter()
        .zip(answers.chunks(2))
        .filter(|(_, answer)| answer[0] == redis::Value::Int(-1));
    lasting
        .map(|(key, answer)| format!("{key} {:?}", answer[1]))
        .collect()
}

pub struct Backup {
    pub test_store: TestStore,
    pub contents: Contents,
}
