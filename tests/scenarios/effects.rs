//! Jobs and state written by a handler are committed together with its completion.

use std::collections::BTreeSet;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

use crate::STORE;

fn here(store: &str, manifest: &str) -> Hourhand {
    let here = Hourhand::patient(store, &["reach", "nonce"]);
    here.manifest("reach", manifest);
    here
}

fn enqueue(here: &Hourhand, id: &str, steps: &Value) {
    here.ok(&[
        "enqueue",
        "reach",
        &json!({"strict": true, "steps": steps}).to_string(),
        "--id",
        id,
    ]);
}

/// What a completed job has answered.
fn answers(job: &Value) -> Value {
    serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON")
}

/// What the bucket holds under `n`, as a last job sees it.
fn n(here: &Hourhand) -> Value {
    enqueue(here, "last", &json!([{"do": "get", "key": "n"}]));
    answers(&here.job_in("last", "completed"))[0].clone()
}

#[test]
fn children_come_with_the_completion_and_say_where_from() {
    let store = STORE.start();
    let here = here(&store.url(), "[allow]\nenqueue = ['nonce']");
    let _runner = here.runner(&[]);
    let payload = json!({"strict": true, "steps": [
        {"do": "enqueue", "kind": "nonce", "times": 5},
        {"do": "enqueue", "kind": "nonce", "id": "chosen", "delay_ms": 1_500, "meta": [["k", "v"]]},
    ]});
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let line = json!({"kind": "reach", "id": "parent", "payload": payload, "traceparent": trace});
    here.enqueue_ndjson(format!("{line}\n"));
    let parent = here.job_in("parent", "completed");
    here.counts("nonce", "all children end", |q| q["completed"] == 6);
    let children = here.all_jobs(&["--queue", "nonce"]);
    let made: BTreeSet<&str> = children
        .iter()
        .filter_map(|job| job["id"].as_str())
        .collect();
    let told = answers(&parent);
    let told: BTreeSet<&str> = told
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|ids| ids.as_array().unwrap())
        .filter_map(Value::as_str)
        .collect();
    assert_eq!(made, told);
    for child in &children {
        assert_eq!(child["source"], "job:reach/parent", "{child:#}");
        assert_eq!(child["traceparent"], trace, "{child:#}");
        assert_eq!(
            (
                &child["meta"]["hourhand.parent"],
                &child["meta"]["hourhand.depth"]
            ),
            (&json!("reach/parent"), &json!("1"))
        );
    }
    let chosen = here.job("chosen");
    assert_eq!(chosen["meta"]["k"], "v");
    let ms = |time: &Value| {
        time.as_str()
            .unwrap()
            .parse::<jiff::Timestamp>()
            .unwrap()
            .as_millisecond()
    };
    assert!(
        ms(&chosen["due_at"]) - ms(&parent["finished_at"]) >= 1_499,
        "from the completion on: {chosen:#}"
    );
    // The same id again, while it is remembered: the job is there already, and the parent completes all the same.
    enqueue(
        &here,
        "again",
        &json!([{"do": "enqueue", "kind": "nonce", "id": "chosen"}]),
    );
    here.job_in("again", "completed");
    assert_eq!(here.all_jobs(&["--queue", "nonce"]).len(), 6);
}

#[test]
fn an_attempt_that_fails_has_done_nothing() {
    let store = STORE.start();
    let here = here(
        &store.url(),
        "[allow]\nenqueue = ['nonce']\nstate = true\n[retry]\nattempts = 1",
    );
    let _runner = here.runner(&[]);
    for (id, end) in [
        ("fails", json!({"do": "fail", "message": "no"})),
        ("panics", json!({"do": "panic"})),
    ] {
        let steps =
            json!([{"do": "enqueue", "kind": "nonce"}, {"do": "set", "key": "n", "value": 7}, end]);
        enqueue(&here, id, &steps);
        here.job_in(id, "dead");
    }
    assert_eq!(n(&here), Value::Null);
    assert_eq!(here.all_jobs(&["--kind", "nonce"]).len(), 0);
}

#[test]
fn denied_call_records_the_missing_manifest_line() {
    let store = STORE.start();
    let here = here(
        &store.url(),
        "[allow]\nenqueue = ['other']\n[retry]\nattempts = 1",
    );
    let _runner = here.runner(&[]);
    for (id, step, line) in [
        (
            "jobs",
            json!({"do": "enqueue", "kind": "nonce"}),
            r#"reach.toml: [allow] enqueue = ["other", "nonce"]"#,
        ),
        (
            "state",
            json!({"do": "get", "key": "a"}),
            "reach.toml: [allow] state = true",
        ),
        (
            "secret",
            json!({"do": "secret", "name": "pin"}),
            r#"reach.toml: [allow] secrets = ["pin"]"#,
        ),
    ] {
        enqueue(&here, id, &json!([step]));
        let dead = here.job_in(id, "dead");
        assert_eq!(dead["error"]["reason"], "denied", "{dead:#}");
        assert!(
            dead["error"]["message"].as_str().unwrap().contains(line),
            "{dead:#}"
        );
    }
}

#[test]
fn jobs_that_read_and_write_the_same_entry_lose_nothing() {
    const JOBS: usize = 24;
    let store = STORE.start();
    let here = here(&store.url(), "[allow]\nstate = 'counters'");
    let _runners: Vec<_> = (0..2)
        .map(|_| here.runner(&["--concurrency", "4"]))
        .collect();
    // It looks first, so that what it adds must fit what it has seen.
    let steps = json!([{"do": "get", "key": "n"}, {"do": "increment", "key": "n", "by": 1}, {"do": "sleep", "ms": 20}]);
    // All at once, so that they are in each other's way.
    let line = format!(
        "{}\n",
        json!({"kind": "reach", "payload": {"strict": true, "steps": steps}})
    );
    std::fs::write(here.dir.path().join("jobs.ndjson"), line.repeat(JOBS)).unwrap();
    let mut count = 0;
    let jobs = eventually("two jobs are in each other's way", || {
        here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
        count += JOBS;
        here.counts("reach", "all end", |q| q["completed"] == count);
        let jobs = here.all_jobs(&["--queue", "reach"]);
        // Without a conflict, a job has three events.
        jobs.iter()
            .any(|job| job["history"].as_array().unwrap().len() > 3)
            .then_some(jobs)
    });
    let seen: BTreeSet<u64> = jobs
        .iter()
        .map(|job| answers(job)[1].as_u64().unwrap())
        .collect();
    assert_eq!(
        seen,
        (1..=count as u64).collect(),
        "each saw what the one before had left"
    );
    for job in &jobs {
        assert_eq!(
            (&job["attempt"], &job["error"]),
            (&json!(1), &json!(null)),
            "a conflict costs no attempt: {job:#}"
        );
    }
    assert_eq!(n(&here), json!(count));
}

#[test]
fn blind_increments_add_up_across_runners() {
    const JOBS: usize = 60;
    let store = STORE.start();
    let here = here(&store.url(), "[allow]\nstate = true");
    let _runners: Vec<_> = (0..2).map(|_| here.runner(&[])).collect();
    let steps = json!([{"do": "increment", "key": "n", "by": 3}]);
    let payload = json!({"strict": true, "steps": steps});
    let line = format!("{}\n", json!({"kind": "reach", "payload": payload}));
    here.enqueue_ndjson(line.repeat(JOBS));
    here.counts("reach", "all end", |q| q["completed"] == JOBS);
    assert_eq!(n(&here), json!(3 * JOBS));
}

#[test]
fn jobs_at_once_keep_state_within_its_bounds_and_learn_of_them() {
    const JOBS: usize = 20;
    let store = STORE.start();
    let here = here(
        &store.url(),
        "[allow]\nstate = { bucket = 'seen', entries = 10 }\n[retry]\nattempts = 1",
    );
    let _runner = here.runner(&["--concurrency", "32"]);
    let lines = (0..JOBS).map(|job| {
        let sets =
            (0..5).map(|key| json!({"do": "set", "key": format!("{job}/{key}"), "value": 1}));
        // All have looked at the empty bucket before the first completes.
        let steps: Vec<Value> = sets.chain([json!({"do": "sleep", "ms": 1_500})]).collect();
        format!(
            "{}\n",
            json!({"kind": "reach", "payload": {"strict": true, "steps": steps}})
        )
    });
    here.enqueue_ndjson(lines.collect::<String>());
    here.counts("reach", "all end", |q| {
        q["completed"] == 2 && q["dead"] == JOBS - 2
    });
    assert_eq!(here.json(&["state", "list"])["items"][0]["entries"], 10);
    for job in here.all_jobs(&["--state", "dead"]) {
        let message = job["error"]["message"].as_str().unwrap();
        // The count between these parts depends on when the job saw the others' entries.
        assert!(message.contains("the state seen would have "), "{job:#}");
        assert!(message.contains("and may have at most 10"), "{job:#}");
        assert_eq!(job["attempt"], 1, "only the refusal counts as one: {job:#}");
    }
}
