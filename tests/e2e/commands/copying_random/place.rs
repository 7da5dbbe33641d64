//! A real store of the test: its bytes, and its backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand::queue::Store;
use rusqlite::types::Value;

use super::contents::Contents;
use hourhand_harness::backing::{Backing, SqliteFile, StoreKind};
use hourhand_harness::servers::redis_server::RedisServer;

pub struct Place {
    pub store: Arc<dyn Store>,
    /// What it held after the last step.
    pub contents: Contents,
    /// The jobs that have completed here, also those without a record.
    pub completed: BTreeSet<u64>,
    backing: Backing,
}

impl Place {
    pub async fn start(kind: StoreKind) -> Self {
        let backing = match kind {
            StoreKind::Redis => Backing::Redis(RedisServer::start_with(&[
                "--enable-debug-command",
                "local",
            ])),
            StoreKind::Sqlite => Backing::Sqlite(SqliteFile::new()),
        };
        let store = backing.open();
        store.identity().await.expect("a new store");
        Self {
            store,
            contents: Contents::default(),
            completed: BTreeSet::new(),
            backing,
        }
    }

    pub fn url(&self) -> String {
        self.backing.url()
    }

    /// Lines that are different after any write, also to data that no command shows.
    pub fn fingerprint(&self) -> Vec<String> {
        let client = match &self.backing {
            Backing::Redis(server) => return digests(server),
            Backing::Sqlite(file) => file.client(),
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
            backing: self.backing.opened_backup(),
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
    pub backing: Backing,
    pub contents: Contents,
}
