//! The way of a job: enqueue, claim, sandbox, settle, show.

use hourhand_harness::hourhand::Hourhand;
use serde_json::json;

use crate::STORE;

#[test]
fn a_job_goes_all_the_way_and_its_record_tells_its_life() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    let payload = r#"{"b":1, "a": [ ] ,"a":2}"#;
    let copied = "--meta=hourhand.request=1f.2e";
    let enqueued = here.json(&[
        "enqueue",
        "echo",
        payload,
        "--id",
        "one",
        "--meta",
        "tenant=t1",
        copied,
    ]);
    assert_eq!(enqueued["id"], "one");
    assert_eq!(enqueued["created"], true);
    let job = here.job_in("one", "completed");
    assert_eq!(job["payload"], payload);
    assert_eq!(
        job["result"], payload,
        "byte for byte through the sandbox and back"
    );
    assert_eq!(job["attempt"], 1);
    assert_eq!(job["crashes"], 0);
    assert_eq!(job["queue"], "echo");
    assert_eq!(job["priority"], "normal");
    assert_eq!(job["max_attempts"], 5);
    assert_eq!(job["meta"], json!({"tenant": "t1"}));
    assert_eq!(job["error"], json!(null));
    assert_eq!(job["handler"].as_str().map(str::len), Some(12));
    assert!(
        job["lateness_ms"].as_f64().is_some_and(|ms| ms >= 0.0),
        "{job:#}"
    );
    let events: Vec<&str> = job["history"]
        .as_array()
        .unwrap()
        .iter()
        .map(|e| e["event"].as_str().unwrap())
        .collect();
    assert_eq!(events, ["enqueued", "started", "completed"]);
}

#[test]
fn a_delayed_job_waits_and_a_failing_one_is_tried_again_until_it_is_dead() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    here.manifest("boom", "retry.base = '10ms'\n");
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "1", "--id", "later", "--delay", "500ms"]);
    here.ok(&["enqueue", "echo", "1", "--id", "far", "--delay", "1h"]);
    here.ok(&[
        "enqueue",
        "boom",
        r#"{"msg":"no luck"}"#,
        "--id",
        "bad",
        "--max-attempts",
        "2",
    ]);

    let dead = here.job_in("bad", "dead");
    assert_eq!(dead["attempt"], 2);
    assert_eq!(dead["error"]["reason"], "error");
    assert!(
        dead["error"]["message"]
            .as_str()
            .unwrap()
            .contains("no luck"),
        "{dead:#}"
    );
    let done = here.job_in("later", "completed");
    let at = |key: &str| done[key].as_str().unwrap().to_owned();
    assert!(at("started_at") >= at("due_at"), "{done:#}");
    assert_eq!(here.job("far")["state"], "scheduled");
}

#[test]
fn a_job_without_a_handler_waits_for_one() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    let output = here.run(&["enqueue", "nonce", "null", "--id", "n"]);
    assert!(output.status.success());
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("nonce"),
        "a warning that nobody serves it"
    );
    here.ok(&["enqueue", "echo", "1", "--id", "e", "--wait"]);
    assert_eq!(here.job("n")["state"], "ready");
    assert_eq!(here.job("n")["attempt"], 0);
    here.install("nonce", "nonce");
    assert_eq!(here.job_in("n", "completed")["attempt"], 1);
}

#[test]
fn waiting_for_a_job_tells_how_it_ended() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    let _runner = here.runner(&[]);
    let good = here.run(&["enqueue", "echo", "\"hi\"", "--wait"]);
    assert_eq!(good.status.code(), Some(0));
    let bad = here.run(&[
        "enqueue",
        "boom",
        r#"{"msg":"x"}"#,
        "--max-attempts",
        "1",
        "--wait",
    ]);
    assert_eq!(bad.status.code(), Some(1));
}
