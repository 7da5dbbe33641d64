//! A deployment in which situations come about: a store, two machines, an application and its databases.

use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

use hourhand_core::clock::wall_ms;
use hourhand_sql::SqlDialect;
use rusqlite::Connection;
use serde_json::Value;

use super::LONG;
use super::table::Step;
use hourhand_harness::calendar::{YEARLY, split_command, yearly};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::machine::fake_clock::FakeClock;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, TestStore};

const DATABASES: &str = "
ceiling.allow.sql = { gone = 'read', shop = 'read' }
databases.gone = { url = 'sqlite:gone.db' }
databases.shop = { url = 'sqlite:shop.db', outbox = { kinds = ['greet'] } }
databases.blog = { url = 'sqlite:blog.db', outbox = { kinds = ['greet'], hold = '0s' } }
";

pub struct Scene {
    pub here: Hourhand,
    /// The machine of the second runner.
    pub elsewhere: Hourhand,
    application: MockHttpServer,
    store: TestStore,
}

impl Scene {
    pub fn new(on: StoreKind) -> Self {
        let application = MockHttpServer::start(|seen| {
            let job: Value = serde_json::from_slice(&seen.body).expect("a job");
            job["payload"]
                .as_u64()
                .map_or(MockReply::Stall(Vec::new()), |status| {
                    MockReply::status(status as u16)
                })
        });
        let store = on.start_with_free_space();
        store.initialize();
        let (here, elsewhere) = (machine(&store, DATABASES), machine(&store, ""));
        for name in ["shop.db", "blog.db"] {
            let database = Connection::open(here.dir.path().join(name)).expect("a database");
            let schema = hourhand_sql::outbox::schema(SqlDialect::Sqlite);
            database
                .execute_batch(&format!("pragma journal_mode = wal; {schema}"))
                .expect("a table");
        }
        Self {
            here,
            elsewhere,
            application,
            store,
        }
    }

    /// Takes the steps. All their jobs are enqueued at the end, in one call.
    pub fn take<'a>(&self, steps: impl IntoIterator<Item = &'a Step>) {
        let (here, mut jobs) = (&self.here, String::new());
        for step in steps {
            match *step {
                Step::Handler(kind, more) => self.handler(here, kind, more),
                Step::Elsewhere(kind, more) => self.handler(&self.elsewhere, kind, more),
                Step::File(name, text) => deploy(here, name, &text.replace(YEARLY, yearly())),
                Step::Module(name) => here.install(name, name),
                Step::Sql(statement) => {
                    let (name, statement) = statement.split_once(": ").expect("a database");
                    let database = Connection::open(here.dir.path().join(format!("{name}.db")));
                    let database = database.expect("a database");
                    database.busy_timeout(LONG).expect("a timeout");
                    database.execute_batch(statement).expect("a statement");
                }
                Step::Jobs(count, job) => jobs += &format!("{job}\n").repeat(count),
                Step::Waves(count, job, (times, apart_ms)) => {
                    let mut job: Value = serde_json::from_str(job).expect("JSON");
                    for time in 0..times {
                        job["delay"] = format!("{}ms", time * apart_ms).into();
                        jobs += &format!("{job}\n").repeat(count);
                    }
                }
                Step::Command(words) => drop(here.ok(&split_command(words))),
                Step::Redis(_) => panic!("only the phase Ailing has a server for each situation"),
                Step::OldDeadLetter(kind) => self.old_dead_letter(kind),
            }
        }
        if !jobs.is_empty() {
            here.enqueue_ndjson(jobs);
        }
    }

    fn handler(&self, on: &Hourhand, kind: &str, more: &str) {
        let url = self.application.url("/jobs");
        let manifest = format!(
            "timeout = '1h'\n{more}\n[webhook]\nrequire_outcome = false\nurl = '{url}'\nsecret = 'app'\nparallel = 128\n"
        );
        deploy(on, &format!("{kind}.toml"), &manifest);
    }

    /// The job dies in an embedded store whose clock is an hour behind. A copy brings it here.
    fn old_dead_letter(&self, kind: &str) {
        let Some(clock) = FakeClock::new() else {
            return;
        };
        clock.set(-3_600);
        let store = StoreKind::Sqlite.start();
        let earlier = machine(&store, "");
        self.handler(&earlier, kind, "");
        let mut enqueue = earlier.command(&["enqueue", kind, "422", "--id", "old"]);
        assert!(
            enqueue
                .envs(clock.variables())
                .output()
                .expect("run the binary")
                .status
                .success()
        );
        let mut runner = earlier.runner_configured(&[], |command| {
            command.envs(clock.variables());
        });
        earlier.job_in_within("old", "dead", LONG);
        runner.stop();
        earlier.ok(&[
            "store",
            "copy",
            "--from",
            &store.url(),
            "--to",
            &self.store.url(),
        ]);
        assert_eq!(self.here.job("old")["state"], "dead");
    }
}

fn machine(store: &TestStore, settings: &str) -> Hourhand {
    let machine = Hourhand::patient(&store.url(), &[]);
    let secret = machine.dir.path().join("secret");
    fs::write(&secret, "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI").expect("a file");
    let settings = format!(
        "secrets.app = {{ file = '{}' }}\n{settings}",
        secret.display()
    );
    fs::write(machine.dir.path().join("hourhand.toml"), settings).expect("a file");
    machine
}

/// Moves an old file into the handlers directory: a runner waits for a young one to be complete.
fn deploy(on: &Hourhand, name: &str, text: &str) {
    let staged = on.dir.path().join("staged");
    fs::write(&staged, text).expect("a file");
    let earlier = UNIX_EPOCH + Duration::from_millis(wall_ms() - 60_000);
    File::open(&staged)
        .and_then(|file| file.set_modified(earlier))
        .expect("a time");
    fs::rename(staged, on.handlers().join(name)).expect("move it");
}
