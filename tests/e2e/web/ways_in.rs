//! Deadlines and conflicts, through each way to enqueue.

use serde_json::{Value, json};

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    each_way_takes_a_deadline_and_explains_a_conflict
}

const TIME: &str = "2090-12-01T09:00:00.000Z";
const OTHER_ID: &str = "choose another id";
const TOO_LATE: &str = "due after its deadline: pass a later deadline";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// From the enqueue of a job to its deadline.
fn hours(job: &Value) -> f64 {
    let time = |key: &str| {
        job[key]
            .as_str()
            .expect(key)
            .parse::<jiff::Timestamp>()
            .expect("a time")
    };
    time("deadline")
        .duration_since(time("enqueued_at"))
        .as_secs_f64()
        / 3_600.0
}

fn each_way_takes_a_deadline_and_explains_a_conflict(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["reach"]);
    here.manifest("reach", "[allow]\nenqueue = ['a', 'b']");
    let run = |line: &str| here.run(&words(line));
    check(&run("enqueue a --id x --delay 1h --deadline 2h"), 0, "");
    assert_eq!(hours(&here.job("x")), 2.0);
    check(
        &run("enqueue a --delay 2h --deadline 1h"),
        2,
        "later than the job's due time",
    );
    check(
        &run("enqueue a --deadline 2090-12-01T09:00"),
        2,
        "needs an offset",
    );
    check(&run("enqueue b --queue a --id x"), 4, OTHER_ID);
    check(
        &run("enqueue a --id x --on-conflict reschedule --delay 3h"),
        4,
        TOO_LATE,
    );
    here.ok(&["enqueue", "b", "--queue", "a", "--id", "after night"]);
    check(&run("enqueue c --batch night --then a"), 4, OTHER_ID);

    let other = json!({"kind": "b", "queue": "a", "id": "x"}).to_string();
    let line = json!({"kind": "a", "id": "line", "deadline": TIME});
    std::fs::write(here.dir.path().join("jobs"), format!("{other}\n{line}")).unwrap();
    check(&run("enqueue --ndjson jobs"), 4, OTHER_ID);
    assert!(
        here.ok(&words("job show line"))
            .contains(&format!("deadline    {TIME}"))
    );

    let (_runner, api) = runner_with_api(&here, &[]);
    let refused = api.post("/v1/jobs", &other);
    assert!(
        refused.status == 409 && refused.text.contains(OTHER_ID),
        "{refused:?}"
    );
    assert_eq!(
        api.post("/v1/jobs", &format!("[{other}]")).json()["items"][0]["result"],
        "conflict"
    );
    let copied = api.post(
        "/v1/jobs",
        r#"{"kind": "a", "delay": "1h", "meta": {"hourhand.deadline": "5000"}}"#,
    );
    assert!(
        copied.text.contains("hourhand.deadline: expected later"),
        "{copied:?}"
    );
    for (deadline, is_warned) in [("1h", true), ("1d", false), (TIME, false)] {
        let headers = [
            ("Content-Type", "application/json"),
            ("Idempotency-Key", deadline),
        ];
        let body = json!({"kind": "a", "deadline": deadline}).to_string();
        for status in [201, 200] {
            let answer = api.send("POST", "/v1/jobs", &headers, Some(&body));
            assert_eq!(
                (answer.status, answer.head.contains("299 hourhand")),
                (status, is_warned),
                "{answer:?}"
            );
        }
    }

    let steps = json!({"strict": true, "steps": [
        {"do": "enqueue", "kind": "a", "id": "child", "meta": [["hourhand.deadline", "3600000"]]},
        {"do": "enqueue", "kind": "b", "queue": "a", "id": "x"},
    ]});
    here.ok(&["enqueue", "reach", &steps.to_string(), "--id", "parent"]);
    let parent = here.job_in("parent", "completed");
    assert_eq!(hours(&here.job("child")), 1.0);
    assert!(
        parent["history"]
            .to_string()
            .contains("another job has the id: a/x"),
        "{parent:#}"
    );
}

#[test]
fn the_spool_keeps_a_deadline_and_sets_a_conflict_aside_with_its_cause() {
    let mut store = StoreKind::Redis.start_durable();
    store.initialize();
    let here = Hourhand::patient(&store.url(), &[]);
    store.begin_outage();
    let jobs = json!([
        {"kind": "a", "id": "x", "delay": "1h", "deadline": "2h"},
        {"kind": "b", "id": "x", "queue": "a"},
        {"kind": "a", "id": "x", "delay": "3h", "on_conflict": "reschedule"},
    ]);
    std::fs::write(here.dir.path().join("jobs"), jobs.to_string()).unwrap();
    check(
        &here.run(&words("enqueue --spool --ndjson jobs")),
        0,
        "spooled: ",
    );
    store.end_outage();
    let drained = here.run(&words("spool drain"));
    check(&drained, 1, OTHER_ID);
    check(&drained, 1, TOO_LATE);
    assert_eq!(hours(&here.job("x")), 2.0);
}
