//! A deployment with a database, and the steps of its jobs.
//!
//! The handler `sql_steps` serves the kinds `write`, `read` and `autocommit`, each with that grant and one attempt. So a job that
//! completes has never failed. The table `writes` has no key: it gets a row each time that a write counts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use hourhand_sql::SqlDialect;
use serde_json::{Value, json};

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::database::Database;
use hourhand_harness::servers::database::DatabaseKind::{
    self, MariaDb, PgBouncer, Postgres, Sqlite,
};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::{eventually, poll};

/// How long a test waits for an event. Timeouts that must not play a part are longer.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// A lease or a limit that a test sits out. It is long enough that only the fault of the test reaches it.
pub const SAT_OUT: &str = "15s";

pub const ALL: [DatabaseKind; 4] = [Postgres, PgBouncer, MariaDb, Sqlite];

/// Plays a scenario on these databases, with stores that take turns. At full size, on each database with each store.
pub fn on_pairs(few: &[DatabaseKind], scenario: impl Fn(DatabaseKind, StoreKind)) {
    let stores = [StoreKind::Sqlite, StoreKind::Redis];
    let few: Vec<_> = few
        .iter()
        .copied()
        .zip(stores.into_iter().cycle())
        .collect();
    let all = ALL
        .into_iter()
        .flat_map(|kind| stores.map(|store| (kind, store)))
        .collect();
    for (kind, store) in small_or_full(few, all) {
        println!("database {kind:?}, store {store:?}");
        scenario(kind, store);
    }
}

pub struct Shop {
    pub here: Hourhand,
    pub store: TestStore,
    pub db: Database,
    pub gates: Gates,
}

impl Shop {
    /// Besides `writes`, the database gets `counters`, with the rows 1 and 2.
    pub fn new(store: StoreKind, db: Database) -> Self {
        db.sql(
            "create table writes (job varchar(100), attempt integer);
            create table counters (id integer primary key, n integer not null, attempt integer);
            insert into counters values (1, 0, 0), (2, 0, 0);",
        );
        let store = store.start_durable();
        let shop = Self {
            here: Hourhand::new(&store.url(), &[]),
            store,
            db,
            gates: Gates::new(),
        };
        for access in ["write", "read", "autocommit"] {
            shop.grant(access, "'write'");
            shop.here.install("sql_steps", access);
        }
        shop.configure("");
        shop
    }

    /// Writes the manifest of a kind, with the kinds that it may enqueue.
    pub fn grant(&self, access: &str, enqueue: &str) {
        let manifest = format!(
            "timeout = '10m'
            retry = {{ attempts = 1, base = '10ms' }}
            retention = {{ results = true, completed_count = 'none' }}
            [allow]
            sql = {{ shop = '{access}' }}
            enqueue = [{enqueue}]
            http = ['{}']
            http_limits = {{ timeout = '10m' }}",
            self.gates.web.url("")
        );
        self.here.manifest(access, &manifest);
    }

    /// Writes the settings of the next runner, with these keys for the database.
    pub fn configure(&self, keys: &str) {
        self.configure_at(self.db.port(), keys);
    }

    /// The same for a database that is reached by way of this port. Runners that are running keep their way.
    pub fn configure_at(&self, port: u16, keys: &str) {
        let query = if self.db.kind == Sqlite {
            ""
        } else {
            "?sslmode=disable"
        };
        let url = self
            .db
            .file(&format!("{port}.url"), self.db.url_at(port) + query);
        let idle = if keys.contains("idle_timeout") {
            ""
        } else {
            "idle_timeout = '10m'"
        };
        let settings = format!(
            "[ceiling]\nprivate = ['127.0.0.0/8']\n[databases.shop]\nurl = {{ file = '{}' }}\n{idle}\n{keys}\n",
            url.display()
        );
        fs::write(self.here.dir.path().join("hourhand.toml"), settings).unwrap();
    }

    /// A runner that doesn't lose its jobs on a busy machine. If it is killed, the next one takes them at its start.
    pub fn runner(&self) -> Runner {
        self.here.runner(&["--lease", "5m"])
    }

    /// One of three things, by the dialect of the database.
    pub fn pick<T>(&self, postgres: T, mysql: T, sqlite: T) -> T {
        match self.db.kind.dialect() {
            SqlDialect::Postgres => postgres,
            SqlDialect::Mysql => mysql,
            SqlDialect::Sqlite => sqlite,
        }
    }

    /// The step of a statement whose placeholders are `$1` and `$2`, in this order.
    pub fn bound(&self, text: &str, params: Value) -> Value {
        let marks = text.replace("$1", "?").replace("$2", "?");
        json!({"do": "sql", "text": self.pick(text, &marks, &marks), "params": params})
    }

    /// The step that adds a row with the job's id to `writes`.
    pub fn write(&self) -> Value {
        self.write_as(json!({"job": "id"}))
    }

    pub fn write_as(&self, name: impl Into<Value>) -> Value {
        self.bound(
            "insert into writes values ($1, $2)",
            json!([name.into(), {"job": "attempt"}]),
        )
    }

    /// The step that enqueues a job with a generated id, which writes under this name.
    pub fn child(&self, name: &str) -> Value {
        json!({"do": "enqueue", "kind": "write", "payload": {"steps": [self.write_as(name)]}})
    }

    /// How often each name is in `writes`.
    pub fn all_writes(&self) -> BTreeMap<String, usize> {
        let rows = self
            .db
            .rows("select job, count(*) from writes group by job");
        rows.into_iter()
            .map(|row| (row[0].clone(), row[1].parse().unwrap()))
            .collect()
    }

    pub fn writes(&self, name: &str) -> usize {
        self.all_writes().get(name).copied().unwrap_or(0)
    }

    pub fn enqueue(&self, jobs: &[Value]) {
        self.here.enqueue_all(jobs);
    }

    /// All jobs of the store, by id.
    pub fn jobs(&self) -> BTreeMap<String, Value> {
        let jobs = self.here.all_jobs(&[]).into_iter();
        jobs.map(|job| (job["id"].as_str().unwrap().to_owned(), job))
            .collect()
    }

    /// Waits until no job waits or runs. Returns all jobs.
    #[track_caller]
    pub fn ended(&self) -> BTreeMap<String, Value> {
        let open = [
            "job",
            "list",
            "--state",
            "scheduled,ready,blocked,running",
            "--limit",
            "3",
        ];
        let mut last = Value::Null;
        let jobs = poll(small_or_full(PATIENCE, PATIENCE * 10), || {
            last = self.here.json(&open);
            // A list is no snapshot: a job that changes its state meanwhile can be missing in it.
            let jobs = (last["items"] == json!([])).then(|| self.jobs())?;
            let has_ended = |job: &Value| !job["finished_at"].is_null();
            (jobs.values().all(has_ended) && jobs == self.jobs()).then_some(jobs)
        });
        let Some(jobs) = jobs else {
            panic!("jobs have not ended: {last:#}")
        };
        jobs
    }

    /// Runs jobs, one after the other. Returns all jobs.
    #[track_caller]
    pub fn run_in_order(&self, jobs: Vec<Value>) -> BTreeMap<String, Value> {
        let in_order = |job| with(with(job, "queue", "in_order"), "ordering_key", "all");
        self.enqueue(&jobs.into_iter().map(in_order).collect::<Vec<_>>());
        self.ended()
    }

    /// Lets the job that waits at a gate commit, and kills its runner before the store can know of that.
    pub fn crash_after_commit(&mut self, mut runner: Runner, id: &str) {
        let before = self.writes(id);
        self.store.begin_outage();
        self.gates.open(id);
        eventually("the job commits", || {
            (self.writes(id) > before).then_some(())
        });
        runner.kill();
        self.store.end_outage();
    }

    /// Runs the jobs that wait, and lets the store forget that. Returns the jobs as they had ended.
    pub fn run_and_forget(&mut self) -> BTreeMap<String, Value> {
        let backup = self.store.backup();
        let mut runner = self.runner();
        let jobs = self.ended();
        runner.stop();
        self.store.restore(&backup);
        jobs
    }
}

/// A server at which jobs wait in the middle of their steps, until the test lets them go on.
pub struct Gates {
    pub web: MockHttpServer,
    state: Arc<(Mutex<Passage>, Condvar)>,
}

#[derive(Default)]
struct Passage {
    arrivals: Vec<String>,
    open: BTreeSet<String>,
}

impl Gates {
    pub fn new() -> Self {
        let state = Arc::new((Mutex::new(Passage::default()), Condvar::new()));
        let shared = Arc::clone(&state);
        let web = MockHttpServer::start(move |seen| {
            let (name, mut passage) = (&seen.target[1..], shared.0.lock().unwrap());
            passage.arrivals.push(name.to_owned());
            drop(
                shared
                    .1
                    .wait_while(passage, |passage| !passage.open.contains(name)),
            );
            MockReply::text("")
        });
        Self { web, state }
    }

    /// The step that waits at the gate of this name.
    pub fn step(&self, name: &str) -> Value {
        json!({"do": "get", "url": self.web.url(&format!("/{name}"))})
    }

    pub fn open(&self, name: &str) {
        self.state.0.lock().unwrap().open.insert(name.to_owned());
        self.state.1.notify_all();
    }

    /// The first gate to which a job has come.
    pub fn first(&self) -> Option<String> {
        self.state.0.lock().unwrap().arrivals.first().cloned()
    }

    /// How often a job has come to this gate.
    pub fn arrivals(&self, name: &str) -> usize {
        self.state
            .0
            .lock()
            .unwrap()
            .arrivals
            .iter()
            .filter(|arrival| *arrival == name)
            .count()
    }

    #[track_caller]
    pub fn wait_for(&self, name: &str, arrivals: usize) {
        let what = format!("{arrivals} arrivals at the gate {name}");
        eventually(&what, || (self.arrivals(name) >= arrivals).then_some(()));
    }
}

pub fn job(kind: &str, id: &str, steps: &[Value]) -> Value {
    json!({"kind": kind, "id": id, "payload": {"steps": steps}})
}

/// A job or a step with one more key.
pub fn with(mut object: Value, key: &str, value: impl Into<Value>) -> Value {
    object[key] = value.into();
    object
}

pub fn sql(text: &str) -> Value {
    json!({"do": "sql", "text": text})
}

/// A statement after whose error the handler goes on.
pub fn swallowed(text: &str) -> Value {
    with(sql(text), "swallow", true)
}

pub fn fail() -> Value {
    json!({"do": "fail"})
}

/// The step that adds 1 to a row of `counters`, and so locks it.
pub fn add(row: usize) -> Value {
    sql(&format!("update counters set n = n + 1 where id = {row}"))
}

/// The result of a job that must have completed.
#[track_caller]
pub fn result(job: &Value) -> Value {
    assert_eq!(job["state"], "completed", "{job:#}");
    serde_json::from_str(job["result"].as_str().unwrap()).unwrap()
}

impl Shop {
    /// The answers to the steps of a job that has gone on after a limit, and so has failed.
    #[track_caller]
    pub fn answers_past_a_limit(&self, job: &Value) -> Value {
        assert!(
            failure(job).contains("ignored an exceeded limit"),
            "{job:#}"
        );
        let log = self.here.ok(&["job", "logs", job["id"].as_str().unwrap()]);
        let (_, returned) = log.rsplit_once("the handler has returned: ").unwrap();
        serde_json::from_str::<Value>(returned).unwrap()["steps"].take()
    }
}

/// The message of a job that must be a dead letter.
#[track_caller]
pub fn failure(job: &Value) -> &str {
    assert_eq!(job["state"], "dead", "{job:#}");
    job["error"]["message"].as_str().unwrap()
}

/// The events of this name in a job's history.
pub fn events<'a>(job: &'a Value, name: &str) -> Vec<&'a Value> {
    job["history"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|event| event["event"] == name)
        .collect()
}
