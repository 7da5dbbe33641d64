//! Jobs that wait for other jobs: ordering keys and batches.

use std::fs;

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::Hourhand;
use serde_json::{Value, json};

use crate::STORE;

#[test]
fn jobs_of_an_ordering_key_run_one_after_the_other() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let _runner = here.runner(&[]);

    gate.enqueue(&["--id=paid-7", "--ordering-key=order-7"]);
    gate.started(1);
    gate.enqueue(&["--id=shipped-7", "--ordering-key=order-7"]);
    gate.enqueue(&["--id=paid-8", "--ordering-key=order-8"]);
    assert_eq!(gate.started(2), ["paid-7", "paid-8"]);
    assert_eq!(here.job("shipped-7")["state"], "blocked");

    gate.open_for("paid-7");
    assert_eq!(gate.started(3), ["paid-7", "paid-8", "shipped-7"]);
}

#[test]
fn the_last_job_of_a_batch_starts_after_all_others_and_gets_their_counts() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    let gate = JobGate::new(&here);
    let _runner = here.runner(&[]);
    let jobs = json!([
        {"kind": "boom", "id": "fails", "payload": {"msg": "a bad row"}, "max_attempts": 1},
        {"kind": "held", "id": "slow", "payload": "waits"},
    ]);
    fs::write(here.dir.path().join("jobs.json"), jobs.to_string()).unwrap();

    here.ok(&[
        "enqueue",
        "--ndjson=jobs.json",
        "--batch=import",
        "--then=echo",
    ]);
    gate.started(1);
    here.job_in("fails", "dead");
    assert_eq!(here.job("after import")["state"], "blocked");

    gate.open();
    let last = here.job_in("after import", "completed");
    let counts: Value = serde_json::from_str(last["result"].as_str().unwrap()).unwrap();
    let expected = json!({"batch": "import", "jobs": 2, "completed": 1, "dead": 1, "cancelled": 0});
    assert_eq!(counts, expected);
}
