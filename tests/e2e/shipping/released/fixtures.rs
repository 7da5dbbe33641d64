//! Opens copies of what a release has left in tests/released, and compares its answers with today's.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use hourhand_harness::api::Api;
use hourhand_harness::backing::{Backing, SqliteFile, StoreKind};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::poll;

pub(super) const SOON: Duration = Duration::from_secs(60);

/// The variables that the recorded settings and manifests read.
pub(super) const VARIABLES: [(&str, &str); 5] = [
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

/// In a recorded answer, this stands for text for people, or for a value that changes by itself. Only its key must stay.
const ANY: &str = "(any)";

/// A release, by its directory.
#[derive(Clone, Copy)]
pub(crate) struct Release(&'static str);

pub(crate) const FIRST: Release = Release("2dd5fd4");
pub(crate) const SECOND: Release = Release("6014989");
pub(super) const THIRD: Release = Release("4b33cb5b");
/// Its stores for runners with `handlers_from = "store"`.
pub(super) const THIRD_RELEASES: Release = Release("4b33cb5b/releases");

/// A copy of a store that a release has written.
pub(super) struct Stored {
    pub(super) store: Backing,
    /// The directory of a Redis.
    _directory: Option<TempDir>,
}

/// The name of a store in the names of fixtures.
pub(super) fn name_of(on: StoreKind) -> &'static str {
    match on {
        StoreKind::Redis => "redis",
        StoreKind::Sqlite => "sqlite",
    }
}

impl Release {
    fn path(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../tests/released")
            .join(self.0)
            .join(name)
    }

    pub(super) fn text(self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    pub(super) fn json(self, name: &str) -> Value {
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

    /// Copies a file or a directory, and fills in these blanks of TOML files.
    pub(crate) fn copy(self, name: &str, to: &Path, blanks: &[(&str, &str)]) {
        fs::create_dir_all(to.parent().expect("a parent")).expect("a directory");
        if let Ok(entries) = fs::read_dir(self.path(name)) {
            for entry in entries.map(|entry| entry.expect("an entry").file_name()) {
                self.copy(
                    &format!("{name}/{}", entry.display()),
                    &to.join(entry),
                    blanks,
                );
            }
        } else if name.ends_with(".toml") {
            let filled = blanks.iter().fold(self.text(name), |text, (blank, value)| {
                text.replace(blank, value)
            });
            fs::write(to, filled).expect("a file");
        } else {
            fs::copy(self.path(name), to).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }

    pub(super) fn store(self, on: StoreKind) -> Stored {
        if on == StoreKind::Redis {
            return self.redis("redis.rdb", &[]);
        }
        let file = SqliteFile::new();
        self.copy("sqlite.db", &file.path(), &[]);
        Stored {
            store: Backing::Sqlite(file),
            _directory: None,
        }
    }

    /// Starts a Redis with this dump and these options.
    pub(super) fn redis(self, dump: &str, options: &[&str]) -> Stored {
        let directory = tempfile::tempdir().expect("a directory");
        self.copy(dump, &directory.path().join("dump.rdb"), &[]);
        let options = [
            &["--dir", directory.path().to_str().expect("a path")],
            options,
        ]
        .concat();
        Stored {
            store: Backing::Redis(RedisServer::start_with(&options)),
            _directory: Some(directory),
        }
    }

    /// A deployment with the modules and the spool of this release.
    pub(super) fn deployment(self, store: &str) -> Hourhand {
        let here = Hourhand::new(store, &[]);
        self.copy("handlers", &here.handlers(), &[]);
        self.copy("spool.db", &here.dir.path().join("spool/spool.db"), &[]);
        here
    }

    /// Runs the commands of a file of answers. Fails unless each has the exit code and the answer that it had.
    pub(super) fn assert_answers(self, here: &Hourhand, name: &str) {
        for recorded in self.answers(name) {
            let ask = recorded["ask"].as_str().expect("a command");
            let output = run(here, &ask.split(' ').chain(["--json"]).collect::<Vec<_>>());
            let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
            let code = output.status.code().map(i64::from);
            assert_eq!(code, recorded["code"].as_i64(), "{ask}: {stdout}{stderr}");
            assert_answer(ask, &recorded, &stdout);
        }
    }

    /// The same API with the stored token of this name, or without a token.
    pub(super) fn with_token(self, api: &Api, on: StoreKind, name: Option<&str>) -> Api {
        let tokens = self.json("tokens.json");
        let token = name.map(|name| {
            tokens[name_of(on)][name]
                .as_str()
                .expect("a token")
                .to_owned()
        });
        Api {
            token,
            ..api.clone()
        }
    }

    /// Sends the requests of api.answers. Fails unless each has the status and the answer that it had.
    pub(super) fn assert_requests(self, api: &Api, on: StoreKind) {
        for recorded in self.answers("api") {
            let [method, path] =
                ["method", "path"].map(|key| recorded[key].as_str().expect("a text"));
            let body = Some(&recorded["body"])
                .filter(|body| !body.is_null())
                .map(Value::to_string);
            let headers = [("Content-Type", "application/json")];
            let api = self.with_token(api, on, recorded["token"].as_str());
            let answer = api.send(method, path, &headers, body.as_deref());
            let ask = format!("{method} {path} with the token {}", recorded["token"]);
            assert_eq!(recorded["code"], answer.status, "{ask}: {}", answer.text);
            assert_answer(&ask, &recorded, &answer.text);
        }
    }

    /// Waits until `/metrics` has each line of metrics.txt.
    pub(super) fn assert_metrics(self, api: &Api) {
        let before = self.text("metrics.txt");
        let mut missing = Vec::new();
        poll(SOON, || {
            let now = metrics_of(&api.get("/metrics").text);
            missing = before.lines().filter(|line| !now.contains(*line)).collect();
            missing.is_empty().then_some(())
        });
        assert!(missing.is_empty(), "these metrics are gone: {missing:#?}");
    }
}

/// The lines of metrics.txt for a page of metrics: each metric with its type, and with each label. Fixed words of labels count too.
fn metrics_of(page: &str) -> BTreeSet<String> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let mut found: BTreeSet<String> = types.map(str::to_owned).collect();
    for line in page.lines() {
        let Some((name, labels)) = line
            .split_once('}')
            .and_then(|(head, _)| head.split_once('{'))
        else {
            continue;
        };
        for (label, value) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
            found.extend([
                format!("{name} {label}"),
                format!("{name} {label}={}", value.trim_matches('"')),
            ]);
        }
    }
    found
}

/// Fails unless each of these jobs completes before the next one starts.
pub(super) fn assert_in_order(here: &Hourhand, ids: &[&str]) {
    let jobs: Vec<Value> = ids
        .iter()
        .map(|id| here.job_in(id, "completed", SOON))
        .collect();
    for pair in jobs.windows(2) {
        assert!(
            pair[0]["finished_at"].as_str() <= pair[1]["started_at"].as_str(),
            "{pair:#?}"
        );
    }
}

/// Runs a command with [`VARIABLES`].
pub(super) fn run(here: &Hourhand, args: &[&str]) -> Output {
    here.command(args)
        .envs(VARIABLES)
        .output()
        .expect("run the binary")
}

/// Fails unless `now` has the recorded `answer`, or the recorded `keys`.
pub(super) fn assert_answer(ask: &str, recorded: &Value, now: &str) {
    let json = || {
        serde_json::from_str::<Value>(now).unwrap_or_else(|error| panic!("{ask}: {error}: {now}"))
    };
    if !recorded["answer"].is_null() {
        assert_holds(ask, &recorded["answer"], &json());
    }
    if let Some(before) = recorded["keys"].as_array().filter(|keys| !keys.is_empty()) {
        let keys = keys_of("", &json());
        for key in before {
            assert!(
                keys.contains(key.as_str().expect("a key")),
                "{ask}: {key} is missing: {now}"
            );
        }
    }
}

/// The paths of all keys, such as `.items[].id`.
fn keys_of(at: &str, value: &Value) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for (key, inner) in value.as_object().into_iter().flatten() {
        let path = format!("{at}.{key}");
        keys.extend(keys_of(&path, inner));
        keys.insert(path);
    }
    for item in value.as_array().into_iter().flatten() {
        keys.extend(keys_of(&format!("{at}[]"), item));
    }
    keys
}

/// Fails unless everything that was answered is there, and is what it was. There may be more, and queues in another order: those that need
/// attention come first.
pub(super) fn assert_holds(at: &str, before: &Value, now: &Value) {
    match (before, now) {
        (Value::String(before), _) if before == ANY => {}
        (Value::Object(before), Value::Object(now)) => {
            for (key, value) in before {
                let Some(now) = now.get(key) else {
                    panic!("{at}: {key} is missing")
                };
                assert_holds(&format!("{at}.{key}"), value, now);
            }
        }
        (Value::Array(before), Value::Array(now)) => {
            assert_eq!(before.len(), now.len(), "{at}: {now:#?}");
            for (place, before) in before.iter().enumerate() {
                let is_same =
                    |now: &&Value| now["queue"] == before["queue"] && before["served"].is_boolean();
                assert_holds(
                    &format!("{at}[{place}]"),
                    before,
                    now.iter().find(is_same).unwrap_or(&now[place]),
                );
            }
        }
        _ => assert_eq!(before, now, "{at}"),
    }
}
