//! How real runners count the runs of a canary.
//! runner/tests/handlers/rules/canary_rule.rs has what the judge makes of the counts.

use serde_json::{Value, json};

use super::canaries::{deployment, does, enqueue, versions_of, with_candidates};
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        wake_ups_and_retries_count_neither_as_runs_nor_as_unfinished;
}

fn wake_ups_and_retries_count_neither_as_runs_nor_as_unfinished(on: StoreKind) {
    let store = on.start();
    // At 100 % nothing is aborted, and the side of each job is known.
    let ramp = format!(
        "{}[canary]\nramp = [100]\ndwell = \"1s\"\n",
        does("snoozes")
    );
    let here = deployment(&store.url(), &does(""), &ramp);
    let runner = here.runner(&[]);
    eventually("the ramp says why it waits", || {
        runner
            .log()
            .contains("nothing to compare with")
            .then_some(())
    });
    enqueue(&here, "job", 4, &json!({}));
    eventually("snoozed jobs have run again", || {
        (versions_of(&here, "job-1").len() >= 3).then_some(())
    });
    // Both versions fail on this payload.
    enqueue(&here, "bad", 1, &json!({"url": 5}));
    let counts = eventually("all runs are counted", || {
        let counts = here.json(&["handler", "canary", "versioned"])["runs"][0].clone();
        let number = |key: &str| counts[key].as_u64().unwrap();
        (number("runs") >= 3 && number("snoozed") >= 2 && number("unfinished") == 0)
            .then_some(counts)
    });
    assert_eq!(
        [&counts["runs"], &counts["failed"], &counts["snoozed"]],
        [3, 1, 2],
        "{counts}"
    );
    assert_eq!(
        here.json(&["handler", "canary", "versioned", "promote"])["state"],
        "promoted"
    );
}

#[test]
fn runs_that_conflict_are_not_unfinished() {
    let store = StoreKind::Sqlite.start();
    let counts_up = "[allow]\nstate = true\nenqueue = [\"after\"]\nenv.DOES = \"ms 20\"\n";
    let here = deployment(&store.url(), counts_up, counts_up);
    let _runner = with_candidates(&here, here.runner(&[]));
    here.ok(&["handler", "canary", "versioned", "--percent", "50"]);
    enqueue(&here, "job", 12, &json!({"key": "total"}));
    let sum = |canary: &Value, key: &str| {
        [0, 1]
            .map(|side| canary["runs"][side][key].as_u64().unwrap())
            .iter()
            .sum::<u64>()
    };
    let canary = eventually("all jobs are counted", || {
        Some(here.json(&["handler", "canary", "versioned"]))
            .filter(|canary| sum(canary, "runs") == 12)
    });
    assert_eq!(sum(&canary, "unfinished"), 0, "{canary}");
}
