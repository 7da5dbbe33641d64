//! An id makes an enqueue safe to repeat, on the command line and over HTTP.

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use serde_json::json;

use crate::STORE;

#[test]
fn an_id_that_exists_is_kept_replaced_rescheduled_or_refused() {
    let store = STORE.start();
    let here = Hourhand::new(&store.url(), &[]);
    let first = here.json(&[
        "enqueue",
        "k",
        "1",
        "--id",
        "x",
        "--at",
        "2090-01-02T03:04:05.678Z",
    ]);
    assert_eq!(
        first,
        json!({"id": "x", "created": true, "state": "scheduled", "due_at": "2090-01-02T03:04:05.678Z", "result": "created"})
    );
    check(
        &here.run(&["enqueue", "k", "2", "--id", "x"]),
        4,
        "payloads differ",
    );
    let kept = here.json(&["enqueue", "k", "2", "--id", "x", "--on-conflict", "keep"]);
    assert_eq!(
        kept,
        json!({"id": "x", "created": false, "state": "scheduled", "due_at": "2090-01-02T03:04:05.678Z", "result": "kept"})
    );
    check(
        &here.run(&["enqueue", "k", "3", "--id", "x", "--on-conflict", "reject"]),
        4,
        "x exists in queue k",
    );
    let other = here.run(&[
        "enqueue",
        "other",
        "3",
        "--id",
        "x",
        "--queue",
        "k",
        "--on-conflict",
        "replace",
    ]);
    check(
        &other,
        4,
        "x exists in queue k and is scheduled, of kind k and not other",
    );
    std::fs::write(
        here.dir.path().join("other"),
        r#"{"kind":"other","queue":"k","id":"x","on_conflict":"replace"}"#,
    )
    .unwrap();
    check(
        &here.run(&["enqueue", "--ndjson", "other"]),
        4,
        "of kind k and not other",
    );
    assert_eq!(here.job("x")["payload"], "1");
    here.ok(&[
        "enqueue",
        "k",
        "4",
        "--id",
        "x",
        "--on-conflict",
        "reschedule",
        "--at",
        "2091-01-01T00:00:00Z",
    ]);
    let job = here.job("x");
    assert_eq!(
        (&job["payload"], &job["due_at"]),
        (&json!("1"), &json!("2091-01-01T00:00:00.000Z"))
    );
    here.ok(&[
        "enqueue",
        "k",
        "5",
        "--id",
        "x",
        "--on-conflict",
        "replace",
        "--delay",
        "1h",
    ]);
    assert_eq!(here.job("x")["payload"], "5");
    let moved = here.json(&["job", "reschedule", "x", "--at", "2092-01-01T00:00:00Z"]);
    assert_eq!(moved["due_at"], "2092-01-01T00:00:00.000Z");
}

#[test]
fn a_job_that_is_posted_runs_with_its_payload_and_its_id_makes_it_safe_to_repeat() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let shop = local.with_token(&here, "shop", &["--role", "enqueue"]);
    let payload = r#"{"b": 1,"a":[1.50, "é"],"b":2}"#;
    let posted = shop.post(
        "/v1/jobs",
        &format!(r#"{{"kind":"echo","id":"order 7/é","payload":{payload}}}"#),
    );
    assert_eq!(
        (posted.status, &posted.json()["id"]),
        (201, &json!("order 7/é")),
        "{posted:?}"
    );
    let job = here.job_in("order 7/é", "completed");
    assert_eq!(
        (&job["payload"], &job["result"], &job["source"]),
        (&json!(payload), &json!(payload), &json!("http:shop"))
    );

    let again = shop.post(
        "/v1/jobs",
        r#"{"kind":"echo","id":"order 7/é","on_conflict":"keep"}"#,
    );
    let kept = json!({"id": "order 7/é", "created": false, "state": "completed", "due_at": job["due_at"], "result": "kept"});
    assert_eq!((again.status, again.json()), (200, kept));
    let refused = shop.post(
        "/v1/jobs",
        r#"{"kind":"echo","id":"order 7/é","on_conflict":"reject"}"#,
    );
    assert_eq!(refused.status, 409, "{refused:?}");
    assert!(
        refused.json()["detail"]
            .as_str()
            .is_some_and(|text| text.ends_with("on_conflict is reject")),
        "{refused:?}"
    );

    // All or none.
    let wrong = shop.post(
        "/v1/jobs",
        r#"[{"kind":"echo","id":"a"},{"kind":"echo","id":"b","delay":"soon"}]"#,
    );
    assert_eq!(wrong.status, 400, "{wrong:?}");
    assert!(
        wrong.json()["detail"]
            .as_str()
            .is_some_and(|text| text.starts_with("job 2: delay: ")),
        "{wrong:?}"
    );
    let several = shop.post(
        "/v1/jobs",
        r#" [{"kind":"echo","id":"a","delay":"1h"},{"kind":"echo","id":"b"}]"#,
    );
    let items = several.json()["items"].clone();
    assert_eq!(
        (several.status, &items[0]["state"], &items[1]["id"]),
        (200, &json!("scheduled"), &json!("b"))
    );
    assert_eq!(here.job("a")["attempt"], 0);

    let shown = local.get("/v1/jobs/order%207%2F%C3%A9").json();
    assert_eq!(shown, job, "as `job show` prints it");
}
