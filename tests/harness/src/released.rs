//! Opens copies of the fixtures in tests/released, and compares the answers of a release with today's.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use rusqlite::Connection;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use self::answers::{assert_answer, metrics_of};
use crate::api::ApiClient;
use crate::hourhand::Hourhand;
use crate::output::text;
use crate::paths;
use crate::servers::redis_server::RedisServer;
use crate::test_store::{SqliteFile, StoreKind, TestStore};
use crate::waiting::{PATIENCE, poll};

pub mod answers;
pub mod second;
pub mod third;

/// The variables that the recorded settings and manifests read.
pub const VARIABLES: [(&str, &str); 5] = [
    ("SIGNING_KEY", "a signing key"),
    ("API_KEY", "a key of an API"),
    (
        "OLD_SECRET",
        "whsec_dGhlIG9sZCBtYWRlLXVwIGtleSBvZiB0aGUgdGVzdHM=",
    ),
    (
        "NEW_SECRET",
        "whsec_dGhlIG5ldyBtYWRlLXVwIGtleSBvZiB0aGUgdGVzdHM=",
    ),
    ("TZ", "UTC"),
];

/// A release, by its directory.
#[derive(Clone, Copy)]
pub struct ReleaseFixture(&'static str);

pub const FIRST: ReleaseFixture = ReleaseFixture("2dd5fd4");
pub const SECOND: ReleaseFixture = ReleaseFixture("6014989");
pub const THIRD: ReleaseFixture = ReleaseFixture("4b33cb5b");
/// The stores of [`THIRD`] for runners with `handlers_from = "store"`.
pub const THIRD_RELEASES: ReleaseFixture = ReleaseFixture("4b33cb5b/releases");
pub const FOURTH: ReleaseFixture = ReleaseFixture("b9a36f1f");
/// The stores of [`FOURTH`] with the journal of a step.
pub const FOURTH_JOURNALS: ReleaseFixture = ReleaseFixture("b9a36f1f/journals");
pub const FIFTH: ReleaseFixture = ReleaseFixture("1847ae33");
/// The handlers and the kept versions of [`FIFTH`] after a rollback.
pub const FIFTH_ROLLBACK: ReleaseFixture = ReleaseFixture("1847ae33/rollback");
pub const SIXTH: ReleaseFixture = ReleaseFixture("5c2e8c03");

/// A copy of a store that a release has written.
pub struct RestoredStore {
    pub store: TestStore,
    /// The directory of a Redis.
    _directory: Option<TempDir>,
}

/// The directory with the fixtures of all releases.
pub fn directory() -> PathBuf {
    paths::repository().join("tests/released")
}

/// The name of a store in the names of fixtures.
pub fn name_of(on: StoreKind) -> &'static str {
    match on {
        StoreKind::Redis => "redis",
        StoreKind::Sqlite => "sqlite",
    }
}

impl ReleaseFixture {
    pub fn path(self, name: &str) -> PathBuf {
        directory().join(self.0).join(name)
    }

    pub fn text(self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    pub fn json(self, name: &str) -> Value {
        serde_json::from_str(&self.text(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// The lines of a file of answers.
    fn answers(self, name: &str) -> Vec<Value> {
        let lines = self.text(&format!("{name}.answers"));
        lines
            .lines()
            .map(|line| serde_json::from_str(line).expect("JSON"))
            .collect()
    }

    /// Copies a file or a directory, and replaces these placeholders in TOML files.
    pub fn copy(self, name: &str, to: &Path, placeholders: &[(&str, &str)]) {
        fs::create_dir_all(to.parent().expect("a parent")).expect("a directory");

        if let Ok(entries) = fs::read_dir(self.path(name)) {
            for entry in entries {
                let file_name = entry.expect("an entry").file_name();
                let inner = format!("{name}/{}", file_name.display());
                self.copy(&inner, &to.join(file_name), placeholders);
            }
        } else if name.ends_with(".toml") {
            let mut filled = self.text(name);
            for (placeholder, value) in placeholders {
                filled = filled.replace(placeholder, value);
            }
            fs::write(to, filled).expect("a file");
        } else {
            fs::copy(self.path(name), to).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }

    pub fn store(self, on: StoreKind) -> RestoredStore {
        if on == StoreKind::Redis {
            return self.redis("redis.rdb", &[]);
        }

        let file = SqliteFile::new();
        self.copy("sqlite.db", &file.path(), &[]);
        RestoredStore {
            store: TestStore::Sqlite(file),
            _directory: None,
        }
    }

    /// Starts a Redis with this dump and these options, and migrates it.
    pub fn redis(self, dump: &str, options: &[&str]) -> RestoredStore {
        let restored = self.older_redis(dump, options);
        Hourhand::new(&restored.store.url(), &[]).ok(&["store", "migrate"]);
        restored
    }

    /// Like [`redis`](Self::redis), without the migration.
    pub fn older_redis(self, dump: &str, options: &[&str]) -> RestoredStore {
        let directory = tempfile::tempdir().expect("a directory");
        self.copy(dump, &directory.path().join("dump.rdb"), &[]);

        let path = directory.path().to_str().expect("a path");
        let options = [&["--dir", path], options].concat();
        RestoredStore {
            store: TestStore::Redis(RedisServer::start_with(&options)),
            _directory: Some(directory),
        }
    }

    /// A deployment with the modules and the spool of this release.
    pub fn deployment(self, store: &str) -> Hourhand {
        let here = Hourhand::new(store, &[]);
        self.copy("handlers", &here.handlers(), &[]);
        self.copy("spool.db", &here.dir.path().join("spool/spool.db"), &[]);
        here
    }

    /// Creates the database `shop` that belongs to this store.
    pub fn restore_database(self, here: &Hourhand, on: StoreKind) {
        let dump = self.text(&format!("{}.shop.sql", name_of(on)));
        database(here).execute_batch(&dump).expect("the tables");
    }

    /// Runs the commands of a file of answers. Fails unless each has the exit code and the answer that it had.
    pub fn assert_answers(self, here: &Hourhand, name: &str) {
        for recorded in self.answers(name) {
            let ask = recorded["ask"].as_str().expect("a command");
            let args: Vec<&str> = ask.split(' ').chain(["--json"]).collect();

            let output = run(here, &args);
            let stdout = text(&output.stdout);
            let stderr = text(&output.stderr);
            let code = output.status.code().map(i64::from);

            assert_eq!(code, recorded["code"].as_i64(), "{ask}: {stdout}{stderr}");
            assert_answer(ask, &recorded, &stdout);
        }
    }

    /// The same API with the stored token of this name, or without a token.
    pub fn with_token(self, api: &ApiClient, on: StoreKind, name: Option<&str>) -> ApiClient {
        let tokens = self.json("tokens.json");
        let token = name.map(|name| tokens[name_of(on)][name].as_str().expect("a token"));
        ApiClient {
            token: token.map(str::to_owned),
            ..api.clone()
        }
    }

    /// Sends the requests of a file of answers. Fails unless each has the status and the answer that it had.
    pub fn assert_requests(self, api: &ApiClient, on: StoreKind, name: &str) {
        for recorded in self.answers(name) {
            let method = recorded["method"].as_str().expect("a method");
            let path = recorded["path"].as_str().expect("a path");
            let headers = [("Content-Type", "application/json")];
            let mut body = recorded["body"].clone();
            // The upgrade step for a sender that repeats jobs by their id alone.
            if path == "/v1/jobs" && body["id"].is_string() && body["on_conflict"].is_null() {
                body["on_conflict"] = "keep".into();
            }
            let body = (!body.is_null()).then(|| body.to_string());

            let api = self.with_token(api, on, recorded["token"].as_str());
            let answer = api.send(method, path, &headers, body.as_deref());

            let ask = format!("{method} {path} with the token {}", recorded["token"]);
            assert_eq!(recorded["code"], answer.status, "{ask}: {}", answer.text);
            assert_answer(&ask, &recorded, &answer.text);
        }
    }

    /// Waits until `/metrics` has each line of this file.
    pub fn assert_metrics(self, api: &ApiClient, name: &str) {
        let before = self.text(name);
        let mut missing = Vec::new();
        poll(PATIENCE, || {
            let now = metrics_of(&api.get("/metrics").text);
            missing = before.lines().filter(|line| !now.contains(*line)).collect();
            missing.is_empty().then_some(())
        });

        assert!(missing.is_empty(), "these metrics are gone: {missing:#?}");
    }
}

/// The name that a release gives to the record of an address or a path.
pub fn short_hash(text: &str) -> String {
    let hash = Sha256::digest(text);
    hash[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Copies a runner's record of its last start on this store into the state directory.
pub fn copy_last_start(release: ReleaseFixture, name: &str, here: &Hourhand, store: &TestStore) {
    let file_name = short_hash(&store.open().describe());
    let record = here.dir.path().join("state/stores").join(file_name);
    release.copy(name, &record, &[]);
}

/// Runs a command with [`VARIABLES`].
pub fn run(here: &Hourhand, args: &[&str]) -> Output {
    here.command(args)
        .envs(VARIABLES)
        .output()
        .expect("run the binary")
}

/// Fails unless each of these jobs completes before the next one starts.
pub fn assert_in_order(here: &Hourhand, ids: &[&str]) {
    let jobs: Vec<Value> = ids.iter().map(|id| here.job_in(id, "completed")).collect();

    for pair in jobs.windows(2) {
        assert!(
            pair[0]["finished_at"].as_str() <= pair[1]["started_at"].as_str(),
            "{pair:#?}"
        );
    }
}

/// Opens the database `shop` of a deployment.
pub fn database(here: &Hourhand) -> Connection {
    let database = Connection::open(here.dir.path().join("shop.db")).expect("the database");
    database.busy_timeout(PATIENCE).expect("a timeout");
    database
        .execute_batch("pragma journal_mode = wal")
        .expect("WAL mode");
    database
}

/// The first column of a query on the `shop` database.
pub fn column(here: &Hourhand, query: &str) -> Vec<String> {
    let database = database(here);
    let mut statement = database.prepare(query).expect(query);
    let texts = statement.query_map([], |row| row.get(0)).expect(query);
    texts.map(|text| text.expect("a text")).collect()
}

/// Whether the runners have handled every row of the outbox in the database `shop`.
pub fn is_outbox_drained(here: &Hourhand) -> bool {
    column(here, "select job from hourhand_outbox where state = 0").is_empty()
}
