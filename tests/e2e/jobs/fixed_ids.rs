//! Ids that are used again: whose an id is, and until when, as people meet it on the command line.

use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::test_store::{StoreKind, on_one_store};

on_one_store! {
    Redis:
        a_job_with_a_fixed_id_runs_each_time_however_the_last_one_ended;
    Sqlite:
        an_id_whose_record_is_gone_is_explained_and_freed;
}

/// The id of an ended job is free after it.
const MEMORY: Duration = Duration::from_millis(200);

fn a_job_with_a_fixed_id_runs_each_time_however_the_last_one_ended(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    for (kind, state) in [("echo", "completed"), ("boom", "dead")] {
        for night in 1..=2 {
            let begun = here.json(&[
                "enqueue",
                kind,
                "1",
                "--id",
                "nightly",
                "--max-attempts",
                "1",
            ]);
            assert_eq!(begun["created"], true, "{kind}, night {night}: {begun}");
            here.ok(&[
                "run",
                "--handlers",
                "handlers",
                "--until-idle",
                "--id-memory-age",
                "200ms",
            ]);
            assert_eq!(here.job("nightly")["state"], state);
            std::thread::sleep(MEMORY);
        }
        let records = here.all_jobs(&["--queue", kind]);
        assert_eq!(records.len(), 2, "each night has its record: {records:#?}");
        for record in &records {
            let id = record["id"].as_str().expect("an id");
            assert_eq!(
                here.job(id)["enqueued_at"],
                record["enqueued_at"],
                "{id} is its name"
            );
        }
        assert_eq!(
            here.json(&["job", "delete", "nightly"])["items"][0]["result"],
            "deleted"
        );
    }
}

fn an_id_whose_record_is_gone_is_explained_and_freed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["enqueue", "echo", "1", "--id", "x"]);
    here.ok(&[
        "run",
        "--handlers",
        "handlers",
        "--until-idle",
        "--completed-age",
        "0",
    ]);
    let again = here.run(&["enqueue", "echo", "1", "--id", "x"]);
    check(
        &again,
        0,
        "nothing was enqueued: x is completed, and its id is taken until 20",
    );
    assert!(
        text(&again.stderr).contains("--on-conflict replace"),
        "{}",
        text(&again.stderr)
    );
    check(
        &here.run(&["enqueue", "echo", "--id", "x", "--on-conflict", "reject"]),
        4,
        "x",
    );
    let gone = "x in queue echo is completed and its record is gone: its id is taken until 20";
    check(&here.run(&["job", "show", "x"]), 3, gone);
    let retried = here.run(&["job", "retry", "x", "--json"]);
    check(&retried, 3, gone);
    let answer: Value = serde_json::from_slice(&retried.stdout).expect("JSON");
    assert_eq!(answer["items"][0]["state"], "completed");
    assert!(answer["items"][0]["id_taken_until"].is_string(), "{answer}");
    assert_eq!(
        here.json(&["job", "delete", "x"])["items"],
        json!([{"id": "x", "queue": "echo", "result": "freed", "state": null, "id_taken_until": null}])
    );
    check(&here.run(&["job", "show", "x"]), 3, "there is no job x");
    let is_created = || {
        here.json(&["enqueue", "echo", "1", "--id", "x", "--on-conflict", "keep"])["created"]
            == true
    };
    assert!(is_created());

    here.ok(&["job", "cancel", "x"]);
    here.ok(&["job", "delete", "x", "--free-id"]);
    assert!(is_created());
    here.ok(&["job", "cancel", "x"]);
    here.ok(&["job", "delete", "x"]);
    assert!(!is_created());
    here.ok(&["job", "delete", "x"]);
    assert!(is_created());
}
