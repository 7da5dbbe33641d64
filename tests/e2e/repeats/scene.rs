//! A store, a server and the handler `acts` for one cause of a repeat.

use std::collections::HashMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

/// What the scenes of one module share.
pub(super) struct Stage {
    module: Vec<u8>,
    store: StoreKind,
    database: Database,
}

impl Stage {
    pub(super) fn new(module: &Path, store: StoreKind, database: DatabaseKind) -> Self {
        let database = database.start();
        database.sql("create table orders (id bigint primary key, total bigint); insert into orders values (7, 0), (8, 0);");
        Self {
            module: fs::read(module).expect("a module"),
            store,
            database,
        }
    }

    pub(super) fn database_settings(&self) -> String {
        self.database.settings()
    }

    /// How many updates have committed.
    pub(super) fn total(&self) -> i64 {
        self.database.number("select sum(total) from orders")
    }
}

pub(super) struct Scene<'a> {
    pub(super) here: Hourhand,
    pub(super) server: MockHttpServer,
    pub(super) store: TestStore,
    stage: &'a Stage,
    manifest: String,
}

impl<'a> Scene<'a> {
    /// `keys` go into the manifest, and `database_keys` into the settings of the database.
    pub(super) fn new(stage: &'a Stage, attempts: u32, keys: &str, database_keys: &str) -> Self {
        let server = start_server();
        let store = stage.store.start();
        let here = Hourhand::patient(&store.url(), &[]);
        let database = stage.database.settings();
        here.settings(&format!(
            "[ceiling]\nprivate = ['127.0.0.0/8']\n{database}\n{database_keys}"
        ));

        let manifest = format!(
            "timeout = '10m'\nretry = {{ attempts = {attempts}, base = '10ms' }}\nallow.http = ['{}']\n{keys}\n",
            server.url("")
        );
        here.install_backdated("acts.toml", &manifest);
        here.install_backdated("acts.wasm", &stage.module);
        Self {
            here,
            server,
            store,
            stage,
            manifest,
        }
    }

    pub(super) fn add_candidate(&self) {
        self.here
            .install_backdated("acts.next.toml", format!("weight = 2\n{}", self.manifest));
        self.here
            .install_backdated("acts.next.wasm", &self.stage.module);
    }

    /// Returns when the runner gives all jobs to the candidate.
    pub(super) fn start_canary(&self) {
        eventually("the runner has reported the candidate", || {
            let started = self
                .here
                .run(&["handler", "canary", "acts", "--percent", "100"]);
            started.status.success().then_some(())
        });
        eventually("a job fails on the candidate", || {
            let job = self.run([json!([["fail", ""]])]).remove(0);
            (job["attempt"] == 2).then_some(())
        });
    }

    /// Sends a request to the server, as a job would.
    pub(super) fn meet(&self, path: &str) {
        let address = self.url("").replace("http://", "");
        let mut stream = TcpStream::connect(address).expect("a connection");
        write!(stream, "GET {path} HTTP/1.1\r\nhost: test\r\n\r\n").expect("a request");
        stream.read_exact(&mut [0]).expect("a response");
    }

    pub(super) fn url(&self, path: &str) -> String {
        self.server.url(path)
    }

    /// Checks the state and the attempts of each job, in sorted order, and how many POSTs the server has answered.
    #[track_caller]
    pub(super) fn assert_ends(&self, jobs: &[Value], ends: &[(&str, u64)], posts: usize) {
        let mut found = Vec::new();
        for job in jobs {
            let state = job["state"].as_str().expect("a state");
            found.push((state, job["attempt"].as_u64().expect("a number")));
        }
        found.sort_unstable();

        let requests = self.server.requests();
        let sent = requests.iter().filter(|request| request.method == "POST");
        let errors = Vec::from_iter(
            jobs.iter()
                .filter_map(|job| job["error"]["message"].as_str()),
        );
        assert_eq!((&found[..], sent.count()), (ends, posts), "{errors:?}");
    }

    pub(super) fn enqueue(&self, payloads: impl IntoIterator<Item = Value>) -> Vec<String> {
        let enqueue = |payload: Value| {
            self.here
                .ok(&["enqueue", "acts", &payload.to_string()])
                .trim()
                .to_owned()
        };
        payloads.into_iter().map(enqueue).collect()
    }

    /// Runs jobs side by side, and returns them when all have ended.
    pub(super) fn run(&self, payloads: impl IntoIterator<Item = Value>) -> Vec<Value> {
        let ids = self.enqueue(payloads);
        ids.iter().map(|id| self.ended(id)).collect()
    }

    pub(super) fn ended(&self, id: &str) -> Value {
        eventually("the job ends", || {
            Some(self.here.job(id)).filter(|job| !job["finished_at"].is_null())
        })
    }
}

/// `/meet/NAME/N` answers once it has had N requests. `/slow` takes longer than the short `idle_timeout`, and `/brief` a moment.
/// `/tiring` answers its first request at once, and is slow from then on.
fn start_server() -> MockHttpServer {
    let arrivals = Mutex::new(HashMap::<String, usize>::new());
    let arrived = Condvar::new();
    let is_tired = AtomicBool::new(false);

    MockHttpServer::start(move |request| {
        let target = &request.target;
        match Vec::from_iter(target.split('/'))[..] {
            ["", "slow"] => std::thread::sleep(Duration::from_millis(3_200)),
            ["", "brief"] => std::thread::sleep(Duration::from_millis(300)),
            ["", "tiring"] if is_tired.swap(true, Ordering::Relaxed) => {
                std::thread::sleep(Duration::from_secs(5));
            }
            ["", "meet", _, expected] => {
                let expected: usize = expected.parse().expect("a number");
                let mut arrivals = arrivals.lock().expect("no panic");
                *arrivals.entry(target.clone()).or_default() += 1;
                arrived.notify_all();
                let waiting =
                    arrived.wait_timeout_while(arrivals, Duration::from_secs(120), |arrivals| {
                        arrivals[target] < expected
                    });
                drop(waiting);
            }
            _ => {}
        }
        MockReply::text("done")
    })
}
