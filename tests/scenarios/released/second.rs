//! The store and the spool of the second release: keys, batches, expiry, schedules and a canary.

use std::collections::BTreeSet;

use hourhand_harness::released::second::{deployment, wait_for_the_candidate};
use hourhand_harness::released::{SECOND, VARIABLES, assert_in_order, name_of};
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

use crate::STORE;

#[test]
fn stored_data_reads_unchanged_and_its_jobs_continue() {
    let stored = SECOND.store(STORE);
    let here = deployment(&stored.store.url());
    SECOND.assert_answers(&here, name_of(STORE));

    here.ok(&["spool", "drain", "--all", "--spool-dir", "spool"]);
    SECOND.assert_answers(&here, "spool");
    here.ok(&["queue", "resume", "frozen"]);
    let _runner = here.runner_with(&[], &VARIABLES);

    assert_in_order(&here, &["ordered-1", "ordered-2", "ordered-3", "ordered-4"]);
    assert_in_order(&here, &["limited-1", "limited-2", "limited-3"]);
    assert_in_order(&here, &["spooled-1", "spooled-2"]);
    assert_eq!(
        here.job("held")["state"],
        "blocked",
        "a dead letter holds its key"
    );
    here.ok(&["dead", "delete", "holder"]);
    here.job_in("held", "completed");

    let last = here.job_in("batch-last", "completed");
    let numbers: Value =
        serde_json::from_str(last["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(
        numbers,
        json!({"batch": "import", "jobs": 5, "completed": 3, "dead": 1, "cancelled": 1})
    );

    assert_eq!(
        here.job_in("expired", "cancelled")["error"]["reason"],
        "expired"
    );
    here.job_in("expires-late", "completed");
    for (id, queue, result) in [
        ("id-long", "echo", "kept"),
        ("id-ended", "frozen", "created"),
    ] {
        here.job_in(id, "completed");
        assert_eq!(
            here.json(&["enqueue", "echo", "--id", id, "--queue", queue])["result"],
            result,
            "{id}"
        );
    }

    // The store has ten jobs of this schedule.
    here.counts("steady", "the schedule fires", |counts| {
        counts["completed_total"].as_u64() > Some(10)
    });
    assert_eq!(
        here.json(&["queue", "show", "resting"])["completed_total"],
        0,
        "its schedule is paused"
    );

    wait_for_the_candidate(&here);
    let mut versions = BTreeSet::new();
    eventually("both versions of the canary run jobs", || {
        let id = here.json(&["enqueue", "echo"])["id"].clone();
        let job = here.job_in(id.as_str().expect("an id"), "completed");
        versions.insert(job["handler"].to_string());
        (versions.len() == 2).then_some(())
    });
}
