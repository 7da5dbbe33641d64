//! The store takes claims and no outcomes: what waits is bounded, and nothing of it is lost.

use std::fs;
use std::time::Duration;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_admin;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Sqlite:
        claims_pause_when_too_many_outcomes_wait;
}

/// What keeps outcomes out while everything else goes on, and its end.
struct NoOutcomes<'a>(&'a TestStore, Vec<String>);

impl<'a> NoOutcomes<'a> {
    fn begin(store: &'a TestStore, queues: usize) -> Self {
        let keys: Vec<String> = (0..queues)
            .map(|n| format!("hourhand:{{0}}:done:q{n}:echo:c"))
            .collect();
        match store {
            TestStore::Redis(server) => keys.iter().for_each(|key| {
                redis_admin::command(server, &["SET", key, "somebody else's"]);
            }),
            TestStore::Sqlite(file) => file
                .client()
                .execute_batch(
                    "CREATE TRIGGER no_end BEFORE DELETE ON leases BEGIN SELECT RAISE(ABORT, 'a test'); END",
                )
                .expect("a trigger"),
        }
        Self(store, keys)
    }

    fn end(self) {
        match self.0 {
            TestStore::Redis(server) => self.1.iter().for_each(|key| {
                redis_admin::command(server, &["DEL", key]);
            }),
            TestStore::Sqlite(file) => {
                file.client()
                    .execute_batch("DROP TRIGGER no_end")
                    .expect("the trigger goes");
            }
        }
    }
}

/// How many leases there are, behind the store's back.
fn leases(store: &TestStore) -> u64 {
    match store {
        TestStore::Redis(server) => {
            let count = redis_admin::command(server, &["HLEN", "hourhand:{0}:running"]);
            redis::from_redis_value(count).expect("a count")
        }
        TestStore::Sqlite(file) => {
            let count: i64 = file
                .client()
                .query_row("SELECT count(*) FROM leases", [], |row| row.get(0))
                .expect("leases are a table");
            count as u64
        }
    }
}

/// Enqueues so many jobs, lets the runner do what it will without being able to settle, and says how many it has taken. They are in many
/// queues: of a single one whose outcomes are refused a runner begins no more after a few.
fn taken(
    here: &Hourhand,
    store: &TestStore,
    jobs: usize,
    queues: usize,
    payload: &str,
    at_least: u64,
) -> u64 {
    let line = |n: usize| {
        format!(
            "{{\"kind\":\"echo\",\"queue\":\"q{}\",\"payload\":{payload}}}\n",
            n % queues
        )
    };
    fs::write(
        here.dir.path().join("jobs.ndjson"),
        (0..jobs).map(line).collect::<String>(),
    )
    .expect("a file");
    let kept_out = NoOutcomes::begin(store, queues);
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    eventually("it takes what it may", || {
        (leases(store) >= at_least).then_some(())
    });
    // Time in which to take too many.
    std::thread::sleep(Duration::from_secs(2));
    let taken = leases(store);
    kept_out.end();
    eventually("all complete", || {
        let stats = here.json(&["stats"]);
        let completed = stats["queues"]
            .as_array()?
            .iter()
            .filter_map(|queue| queue["completed_total"].as_u64());
        (completed.sum::<u64>() == jobs as u64).then_some(())
    });
    taken
}

fn all_in_one_attempt(here: &Hourhand) {
    for job in here.all_jobs(&["--state", "completed"]) {
        assert_eq!(
            (&job["attempt"], &job["crashes"]),
            (&1.into(), &0.into()),
            "{job:#}"
        );
    }
}

fn claims_pause_when_too_many_outcomes_wait(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&["--concurrency", "4"]);
    let taken = taken(&here, &store, 1_400, 200, "1", 1_016);
    assert!(taken < 1_300, "{taken} outcomes wait");
    all_in_one_attempt(&here);
}

/// The runner's doing, whatever the store.
#[test]
fn claims_pause_when_the_outcomes_that_wait_are_too_large() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.manifest("echo", "[retention]\nresults = true\n");
    let _runner = here.runner(&["--concurrency", "4"]);
    let payload = format!("\"{}\"", "x".repeat(1_000_000));
    let taken = taken(&here, &store, 48, 8, &payload, 33);
    assert!(taken < 43, "{taken} outcomes of a megabyte wait");
    if small_or_full(false, true) {
        all_in_one_attempt(&here);
    }
}
