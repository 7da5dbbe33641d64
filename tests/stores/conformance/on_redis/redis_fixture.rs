//! The Redis store's fixture: a server of its own, with direct access.

use std::sync::Arc;

use hourhand_core::job::JobView;
use hourhand_redis::{RedisOptions, RedisStore, ScriptEdit};
use hourhand_store::{IdMemory, Lane, SessionId};

use async_trait::async_trait;
use parking_lot::Mutex;
use redis::{Commands, Connection};

use crate::cluster::Cluster;
use crate::conformance::fixture::{Fixture, NAMESPACE, PATIENCE, name};
use crate::conformance::on_redis::redis_audit::audit;
use crate::redis_server::RedisServer;

/// A Redis with one namespace in use.
pub(crate) struct RedisFixture {
    server: Server,
    store: RedisStore,
}

enum Server {
    One(RedisServer),
    /// With one of its first three shards.
    Cluster(Arc<Mutex<Cluster>>, usize),
}

impl Server {
    fn url(&self) -> String {
        match self {
            Self::One(server) => server.url(),
            Self::Cluster(cluster, _) => cluster.lock().url(),
        }
    }

    fn client(&self) -> Connection {
        match self {
            Self::One(server) => server.client(),
            Self::Cluster(cluster, 0) => cluster.lock().owner().expect("a primary").client(),
            Self::Cluster(cluster, shard) => cluster.lock().nodes[shard - 1].client(),
        }
    }
}

/// The fault of tests/mutants/run.py for the scripts: a JSON array of file, text, replacement.
pub(crate) fn faults() -> Vec<ScriptEdit> {
    let Ok(text) = std::env::var("HOURHAND_MUTANT") else {
        return Vec::new();
    };
    let (file, find, replace): (String, String, String) =
        serde_json::from_str(&text).expect("a mutant");
    vec![ScriptEdit {
        file,
        find,
        replace,
    }]
}

impl RedisFixture {
    fn on(server: Server) -> Self {
        let options = RedisOptions {
            script_edits: faults(),
            call_timeout: PATIENCE,
            connect_timeout: PATIENCE,
            ..RedisOptions::default()
        };
        let store = RedisStore::connect(&server.url(), &name(NAMESPACE), options).expect("a URL");
        Self { server, store }
    }

    pub(crate) fn on_cluster(cluster: &Arc<Mutex<Cluster>>, shard: usize) -> Self {
        Self::on(Server::Cluster(Arc::clone(cluster), shard))
    }

    fn connect(&self, namespace: &str, id_memory: IdMemory) -> RedisStore {
        let options = RedisOptions {
            id_memory,
            script_edits: faults(),
            call_timeout: PATIENCE,
            connect_timeout: PATIENCE,
            ..RedisOptions::default()
        };
        RedisStore::connect(&self.server.url(), &name(namespace), options).expect("a URL")
    }

    /// The store of the fixture's first namespace with other options.
    pub(crate) fn connect_with(&self, options: RedisOptions) -> RedisStore {
        RedisStore::connect(&self.server.url(), &name(NAMESPACE), options).expect("a URL")
    }

    pub(crate) fn client(&self) -> Connection {
        self.server.client()
    }

    /// The hash tag of its keys.
    pub(crate) fn tag(&self) -> &'static str {
        match self.server {
            Server::One(_) => "{0}",
            Server::Cluster(_, shard) => ["{0}", "{1bj}", "{2fy}"][shard],
        }
    }

    pub(crate) fn key(&self, rest: &str) -> String {
        format!("{NAMESPACE}:{}:{rest}", self.tag())
    }
}

pub(crate) fn key(rest: &str) -> String {
    format!("{NAMESPACE}:{{0}}:{rest}")
}

fn shown(bytes: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(bytes))
}

fn pairs(pairs: Vec<(Vec<u8>, Vec<u8>)>) -> Vec<String> {
    pairs
        .iter()
        .map(|(name, value)| format!("{} {}", shown(name), shown(value)))
        .collect()
}

#[async_trait]
impl Fixture for RedisFixture {
    type S = RedisStore;

    async fn start() -> Self {
        Self::on(Server::One(RedisServer::start()))
    }

    fn store(&self) -> &RedisStore {
        &self.store
    }

    async fn open_with(&self, namespace: &str, id_memory: IdMemory) -> RedisStore {
        self.connect(namespace, id_memory)
    }

    async fn lose_record(&self, job: &JobView) {
        let sequence = job
            .job
            .id
            .as_str()
            .split('-')
            .next()
            .expect("a generated id");
        let gone: u32 = self
            .client()
            .hdel(self.key("jobs"), format!("{sequence:0>14}"))
            .expect("removed");
        assert_eq!(gone, 1, "the record was there");
    }

    async fn misplace(&self, job: &JobView, lane: &Lane) {
        let sequence = job
            .job
            .id
            .as_str()
            .split('-')
            .next()
            .expect("a generated id");
        let index = self.key(&format!("due:{}:{}:n", lane.queue, lane.kind));
        let _: () = self
            .client()
            .zadd(index, format!("{sequence:0>14}"), 5)
            .expect("added");
    }

    async fn spoil_index(&self, lane: &Lane) {
        let index = self.key(&format!("due:{}:{}:n", lane.queue, lane.kind));
        let mut client = self.client();
        let entries = [
            (-1, "00000000000901"),
            (0, "00000000000902"),
            (5, "not one of ours"),
        ];
        for (score, member) in entries {
            let _: u32 = client.zadd(&index, member, score).expect("added");
        }
    }

    async fn foreign_data(&self) -> Vec<u8> {
        let mut client = self.client();
        let _: () = client.del(self.key("totals")).expect("removed");
        let _: () = client.set(self.key("totals"), "foreign").expect("set");
        self.contents().await
    }

    async fn contents(&self) -> Vec<u8> {
        let mut client = self.client();
        let mut keys: Vec<Vec<u8>> = client.keys("*").expect("keys of a small test");
        keys.sort();
        // Not DUMP, whose bytes depend on the order in which a hash is stored.
        let mut all = Vec::new();
        for key in keys {
            let kind: String = redis::cmd("TYPE")
                .arg(&key)
                .query(&mut client)
                .expect("a type");
            let mut values: Vec<String> = match kind.as_str() {
                "hash" => pairs(client.hgetall(&key).expect("a hash")),
                "zset" => pairs(client.zrange_withscores(&key, 0, -1).expect("a sorted set")),
                "set" => client
                    .smembers::<_, Vec<Vec<u8>>>(&key)
                    .expect("a set")
                    .iter()
                    .map(|bytes| shown(bytes))
                    .collect(),
                "none" => continue,
                _ => vec![shown(&client.get::<_, Vec<u8>>(&key).expect("a string"))],
            };
            values.sort();
            all.extend(key);
            all.extend(format!(" {kind} {}\n", values.join(" ")).into_bytes());
        }
        all
    }

    async fn audit(&self) -> Vec<String> {
        audit(&mut self.client(), &self.key(""))
    }

    async fn backup(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut client = self.client();
        let keys: Vec<Vec<u8>> = client.keys("*").expect("keys of a small test");
        // The answers to calls expire by themselves.
        let once = self.key("once:").into_bytes();
        let kept = keys.into_iter().filter(|key| !key.starts_with(&once));
        let dumped = kept.map(|key| {
            let value = redis::cmd("DUMP")
                .arg(&key)
                .query(&mut client)
                .expect("a value");
            (key, value)
        });
        dumped.collect()
    }

    async fn go_back(&self, to: &[(Vec<u8>, Vec<u8>)]) {
        let mut client = self.client();
        let _: () = redis::cmd("FLUSHALL").query(&mut client).expect("emptied");
        for (key, value) in to {
            let _: () = redis::cmd("RESTORE")
                .arg(key)
                .arg(0)
                .arg(value)
                .query(&mut client)
                .expect("put back");
        }
    }

    async fn lose_session(&self, session: &SessionId) {
        let gone: u32 = self
            .client()
            .hdel(self.key("sessions"), &*session.0)
            .expect("removed");
        assert_eq!(gone, 1, "the session was registered");
    }
}
