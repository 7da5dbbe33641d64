//! Snoozes, retries, permanent failures and cancels.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

use crate::STORE;

#[test]
fn a_snooze_is_no_failure() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let _runner = here.runner(&[]);
    here.ok(&[
        "enqueue",
        "snooze",
        r#"{"ms":1000}"#,
        "--id",
        "forever",
        "--max-attempts",
        "1",
    ]);
    let payload = r#"{"ms":1000,"times":1,"fails":2}"#;
    here.ok(&[
        "enqueue",
        "snooze",
        payload,
        "--id",
        "s",
        "--max-attempts",
        "3",
    ]);
    let job = here.job_in("s", "completed");
    assert_eq!(
        (&job["attempt"], &job["result"]),
        (&json!(3), &json!("3")),
        "{job:#}"
    );
    let events: Vec<&str> = job["history"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|e| e["event"].as_str())
        .collect();
    let count = |event: &str| events.iter().filter(|e| **e == event).count();
    // The guest reckons by the time since its enqueue: on a busy machine, it starts too late for its snooze.
    let snoozed = count("snoozed");
    assert!(snoozed <= 1, "{events:?}");
    assert_eq!(
        count("started"),
        snoozed + 3,
        "after them two failures and one success: {events:?}"
    );
    assert_eq!((count("retry"), count("completed")), (2, 1), "{events:?}");
    eventually("a job with one attempt snoozes twice", || {
        (here.job("forever")["history"]
            .to_string()
            .matches("\"snoozed\"")
            .count()
            >= 2)
            .then_some(())
    });
}

#[test]
fn a_permanent_failure_runs_once_and_a_flaky_one_until_it_works() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let _runner = here.runner(&[]);
    here.ok(&[
        "enqueue",
        "permanent",
        r#"{"msg":"never"}"#,
        "--id",
        "p",
        "--max-attempts",
        "10",
    ]);
    here.ok(&[
        "enqueue",
        "flaky",
        r#"{"fails":2,"after_ms":200}"#,
        "--id",
        "f",
    ]);
    let dead = here.job_in("p", "dead");
    let error = |job: &Value| {
        (
            job["error"]["reason"].clone(),
            job["error"]["message"].clone(),
        )
    };
    assert_eq!(
        (error(&dead), &dead["attempt"]),
        ((json!("permanent"), json!("never")), &json!(1)),
        "{dead:#}"
    );
    let done = here.job_in("f", "completed");
    assert_eq!(
        (&done["attempt"], &done["result"]),
        (&json!(3), &json!("3")),
        "{done:#}"
    );
    assert_eq!(
        done["max_attempts"], 20,
        "what the module declares: {done:#}"
    );
}

#[test]
fn a_cancel_stops_a_running_guest_wherever_it_is() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["reach"]);
    // Four jobs fill both runners.
    let _runners: Vec<_> = (0..2)
        .map(|n| here.runner(&["--concurrency", "2", "--name", &format!("runner-{n}")]))
        .collect();
    let guests = [
        ("spins", json!([{"do": "spin"}])),
        ("sleeps", json!([{"do": "sleep", "ms": 3_600_000}])),
        (
            "asks",
            json!([{"do": "until_cancelled", "nap_ms": 50}, {"do": "set", "key": "a", "value": 1}]),
        ),
        // Not without a pause: ten million calls of the host are soon made, and are the most that an attempt may make.
        (
            "asks-and-stays",
            json!([{"do": "until_cancelled", "nap_ms": 1}, {"do": "sleep", "ms": 3_600_000}]),
        ),
    ];
    for (id, steps) in &guests {
        here.ok(&[
            "enqueue",
            "reach",
            &json!({"steps": steps}).to_string(),
            "--id",
            id,
        ]);
    }
    here.counts("reach", "all run", |q| q["running"] == 4);
    let running = here.all_jobs(&["--queue", "reach", "--state", "running"]);
    for (id, _) in &guests {
        here.ok(&["job", "cancel", id]);
        let job = here.job_in(id, "cancelled");

        assert_eq!(
            (&job["attempt"], &job["error"], &job["result"]),
            (&json!(1), &json!(null), &json!(null)),
            "{job:#}"
        );
    }
    // A guest has a second in which to ask, and a busy machine may give it no turn.
    for id in small_or_full(vec![], vec!["asks", "asks-and-stays"]) {
        assert!(
            here.ok(&["job", "logs", id]).contains("INFO told"),
            "{id} was told"
        );
    }
    assert_eq!(running.len(), 4);
    // A runner that was rid of one takes the next.
    here.ok(&["enqueue", "reach", r#"{"steps":[]}"#, "--id", "next"]);
    here.job_in("next", "completed");
}
