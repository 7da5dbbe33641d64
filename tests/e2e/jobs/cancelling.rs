//! Cancelling jobs that run, on whatever runner they are.

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        progress_shows_while_a_job_runs_and_stays_after_it;
}

fn progress_shows_while_a_job_runs_and_stays_after_it(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["reach"]);
    let _runner = here.runner(&[]);
    let script = json!({"steps": [
        {"do": "progress", "percent": 40, "message": "page 2 of 5"},
        {"do": "until_cancelled", "nap_ms": 20},
    ]});
    here.ok(&["enqueue", "reach", &script.to_string(), "--id", "p"]);
    eventually("its progress shows", || {
        let job = here.job("p");
        (job["state"] == "running" && job["progress"]["message"] == "page 2 of 5").then_some(())
    });
    assert!(here.ok(&["job", "show", "p"]).contains("40 %"));
    here.ok(&["job", "cancel", "p"]);
    let job = here.job_in("p", "cancelled");
    assert_eq!(job["progress"]["percent"], 40, "{job:#}");
    // What a short job said last is written with its outcome.
    let script = json!({"steps": [{"do": "progress", "percent": 99, "message": "nearly"}]});
    here.ok(&["enqueue", "reach", &script.to_string(), "--id", "q"]);
    assert_eq!(
        here.job_in("q", "completed")["progress"]["message"],
        "nearly"
    );
}
