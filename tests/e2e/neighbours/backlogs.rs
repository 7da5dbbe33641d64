//! One kind has far more jobs than its runner can run at once.

use std::time::Duration;

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::{eventually, eventually_within};

use super::{RUST_ROUNDS, assert_complete_without_failure, enqueue, wait_until_running};

const KIND: &str = "sql_steps";
/// Next to endless loops, the compiler has only part of a core, which other tests use too.
const COMPILE_PATIENCE: Duration = Duration::from_secs(600);

on_one_store! {
    Redis:
        ten_times_the_cpu_time_fails_no_attempt
        ten_times_the_connections_fail_no_writer
        a_second_runner_gets_part_of_a_computing_backlog;
    Sqlite:
        ten_times_the_memory_fails_no_attempt
        ten_times_the_connections_fail_no_reader
        a_hot_reload_finishes_next_to_endless_loops;
}

/// Each job needs about a twentieth of its timeout.
fn ten_times_the_cpu_time_fails_no_attempt(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.manifest(KIND, "timeout = '1s'");

    let steps = json!([{"do": "compute", "rounds": RUST_ROUNDS}]);
    enqueue(&here, KIND, 200, &steps);
    let _runner = here.runner_on_one_core(&[]);

    // In stages, because all jobs together can outlast one wait on a busy machine.
    for completed in [50, 100, 150] {
        here.counts(KIND, "the backlog shrinks", |queue| {
            queue["completed"].as_u64().expect("a count") >= completed || queue["failed_total"] != 0
        });
    }
    assert_complete_without_failure(&here, KIND, 200);
}

fn ten_times_the_memory_fails_no_attempt(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);

    let steps = json!([{"do": "fill", "mib": 16}, {"do": "sleep", "ms": 200}]);
    enqueue(&here, KIND, 40, &steps);
    let _runner = here.runner_on_one_core(&["--memory-total", "64MiB"]);

    assert_complete_without_failure(&here, KIND, 40);
}

fn ten_times_the_connections_fail_no_writer(store: StoreKind) {
    check_connection_backlog(store, "write");
}

fn ten_times_the_connections_fail_no_reader(store: StoreKind) {
    check_connection_backlog(store, "read");
}

/// The last jobs get a connection after 9 s, so they fail if that wait counts towards their timeout.
fn check_connection_backlog(store: StoreKind, grant: &str) {
    let database = DatabaseKind::Postgres.start();
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.settings(&(database.settings() + "connections = 2\n"));
    here.manifest(KIND, &format!("timeout = '8s'\nallow.sql.shop = '{grant}'"));

    let steps = json!([{"do": "sql", "text": "select 1 from pg_sleep(1)"}]);
    enqueue(&here, KIND, 20, &steps);
    let _runner = here.runner_on_one_core(&[]);

    assert_complete_without_failure(&here, KIND, 20);
}

fn a_second_runner_gets_part_of_a_computing_backlog(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[KIND]);
    here.manifest(KIND, "timeout = '1h'");

    // The first runner has slots for all these jobs, and would need minutes for them.
    let steps = json!([{"do": "compute", "rounds": 100 * RUST_ROUNDS}]);
    enqueue(&here, KIND, 100, &steps);
    let _first = here.runner_on_one_core(&["--name", "first"]);
    wait_until_running(&here, KIND, 1);

    let _second = here.runner_on_one_core(&["--name", "second"]);
    eventually("the second runner has a job", || {
        let jobs = here.all_jobs(&[]);
        jobs.into_iter().find(|job| job["runner"] == "second")
    });
}

fn a_hot_reload_finishes_next_to_endless_loops(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &["spin"]);
    here.manifest("spin", "timeout = '1h'");
    here.install("greet_v1", "greet");

    // With an empty cache, the runner must compile the new version.
    let _runner = here.runner_on_one_core(&["--cache-dir", "empty-cache"]);
    here.enqueue_all(std::iter::repeat_n(json!({"kind": "spin"}), 100));
    wait_until_running(&here, "spin", 1);

    here.install("greet_v2", "greet");
    eventually_within("the new version serves", COMPILE_PATIENCE, || {
        let id = here.ok(&["enqueue", "greet", r#""Ada""#]);
        let job = here.job_in(id.trim(), "completed");
        let greeting = job["result"].as_str().expect("a result");

        greeting.contains("Welcome back").then_some(())
    });

    let loops = here.json(&["queue", "show", "spin"]);
    assert_eq!(loops["failed_total"], 0, "{loops:#}");
}
