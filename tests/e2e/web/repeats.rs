//! Repeated requests with an `Idempotency-Key`, or with their age.

use std::thread;

use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::item_values;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_repeat_makes_no_second_job_and_a_reused_key_is_refused
    a_reopened_order_gets_its_job_but_a_late_repeat_does_not
}

fn post_to(api: &ApiClient, path: &str, key: &str, body: &str) -> ApiResponse {
    api.send(
        "POST",
        path,
        &[
            ("Content-Type", "application/json"),
            ("Idempotency-Key", key),
        ],
        Some(body),
    )
}

#[track_caller]
fn post(api: &ApiClient, key: &str, body: &str, status: u16) -> Value {
    let answer = post_to(api, "/v1/jobs", key, body);
    assert_eq!(answer.status, status, "{key} {body}: {answer:?}");
    answer.json()
}

fn a_repeat_makes_no_second_job_and_a_reused_key_is_refused(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    here.install("command", "unkept");
    here.manifest("unkept", "[retention]\ncompleted_age = \"0\"\n");
    let ((_first, local), (_second, beside)) =
        (runner_with_api(&here, &[]), runner_with_api(&here, &[]));
    let one = local.with_token(
        &here,
        "shop",
        &["--role", "enqueue,result", "--kinds", "echo,a,b"],
    );
    let two = ApiClient {
        token: one.token.clone(),
        ..beside
    };

    let first = post_to(
        &one,
        "/v1/jobs?wait=20s",
        "k \"1",
        r#"{"kind":"echo","payload":1}"#,
    )
    .json();
    assert_eq!(first["state"], "completed", "{first}");
    let source = first["source"].as_str().expect("a source");
    assert!(
        source.contains(" key:") && source.ends_with(" --wait") && first["meta"] == json!({}),
        "{first}"
    );
    // The second runner knows the key only from the store.
    post(&two, "k \"1", r#"{"kind":"echo","payload":2}"#, 422);
    let again = post(
        &two,
        r#""k \"1""#,
        r#"{ "payload": 1, "kind": "echo", "traceparent": "00-a" }"#,
        200,
    );
    assert_eq!(
        (&again["id"], &again["result"]),
        (&first["id"], &json!("kept"))
    );
    post(&one, "k \"1", r#"{"kind":"a","payload":1}"#, 422);
    assert_ne!(
        post(&local, "k \"1", r#"{"kind":"echo","payload":1}"#, 201)["id"],
        first["id"]
    );

    let list = r#"[{"kind":"a","id":"own","on_conflict":"reject"},{"kind":"a"},{"kind":"b"},{"kind":"a"}]"#;
    let made = post(&one, "list", list, 200);
    assert_eq!(item_values(&made, "result"), ["created"; 4]);
    post(&two, "list", &list.replace(']', r#",{"kind":"a"}]"#), 422);
    let again = post(&two, "list", list, 200);
    assert_eq!(
        (item_values(&again, "id"), item_values(&again, "result")),
        (item_values(&made, "id"), vec![json!("kept"); 4])
    );
    // Another request meets the id as usual.
    post(
        &one,
        "new",
        r#"{"kind":"a","id":"own","on_conflict":"reject"}"#,
        409,
    );
    post(
        &one,
        "newer",
        r#"{"kind":"a","id":"own","payload":3,"id_until":"7d"}"#,
        200,
    );

    for round in 0..5 {
        let send = |api| {
            post_to(
                api,
                "/v1/jobs",
                &format!("race {round}"),
                r#"{"kind":"echo"}"#,
            )
            .status
        };
        let mut statuses = thread::scope(|scope| {
            [&one, &two, &one, &two]
                .map(|api| scope.spawn(move || send(api)))
                .map(|sent| sent.join().expect("sent"))
        });
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 200, 200, 201]);
    }

    for key in ["\"open", "é", &"k".repeat(256)] {
        post(&one, key, r#"{"kind":"a"}"#, 400);
    }
    assert_eq!(here.all_jobs(&[]).len(), 2 + 4 + 5);
    for no_key in ["", "", "\"\"", "\"\""] {
        post(&one, no_key, r#"{"kind":"a"}"#, 201);
    }
    post(
        &one,
        "value",
        r#"{"kind":"a","payload":{"a":[1,{"b":2,"c":"é"}],"d":4}}"#,
        201,
    );
    post(
        &two,
        "value",
        r#"{"kind":"a","payload":{"a":[{"b":2,"c":"é"},1],"d":4}}"#,
        422,
    );
    post(
        &two,
        "value",
        r#"{"kind":"a","payload":{"d": 4, "a": [1, {"c": "\u00e9", "b": 2}]}}"#,
        200,
    );
    let rejects = |kind, id| json!({"kind": kind, "id": id, "on_conflict": "reject"});
    let twice = json!([
        rejects("a", "own"),
        rejects("a", "twice"),
        rejects("a", "twice")
    ])
    .to_string();
    for (api, result) in [(&one, "created"), (&one, "kept"), (&two, "kept")] {
        assert_eq!(
            item_values(&post(api, "twice", &twice, 200), "result"),
            ["conflict", result, "conflict"]
        );
    }
    let job = json!({"kind": "a", "id": "pair", "delay": "1h"});
    let pair = json!([job, job]).to_string();
    post(&one, "pair", &pair, 200);
    here.ok(&["job", "cancel", "pair"]);
    assert_eq!(
        item_values(&post(&two, "pair", &pair, 200), "result"),
        ["kept", "kept"]
    );
    let unkept = rejects("unkept", "gone").to_string();
    post(&local, "unkept", &unkept, 201);
    eventually("the record is gone", || {
        (local.get("/v1/jobs/gone").status == 404).then_some(())
    });
    assert_eq!(post(&local, "unkept", &unkept, 200)["result"], "kept");
    post(&local, "another", &unkept, 409);

    here.ok(&["cron", "add", "any", yearly()]);
    let requests = [
        ("/v1/jobs", r#"{"kind":"a","id":"w"}"#, false),
        (
            "/v1/jobs",
            r#"{"kind":"a","id":"x","on_conflict":"replace"}"#,
            true,
        ),
        (
            "/v1/jobs",
            r#"[{"kind":"a"},{"kind":"a","id":"x","on_conflict":"reschedule"}]"#,
            true,
        ),
        (
            "/v1/jobs",
            r#"{"kind":"a","id":"y","id_until":"ended"}"#,
            true,
        ),
        (
            "/v1/jobs",
            r#"{"kind":"a","id":"z","meta":{"hourhand.id_until":"1000"}}"#,
            true,
        ),
        ("/v1/jobs/w/cancel", "", false),
        ("/v1/jobs/w/retry", "", true),
        ("/v1/jobs/x/cancel", "", false),
        ("/v1/jobs/x/edit", r#"{"payload":1,"retry":true}"#, true),
        ("/v1/schedules/any/trigger", "", true),
    ];
    for (key, (path, body, is_unsafe)) in requests.into_iter().enumerate() {
        let answer = post_to(&local, path, &format!("request {key}"), body);
        let warns = answer.head.contains("cannot make this request safe");
        assert!(
            answer.status < 300 && warns == is_unsafe,
            "{path} {body}: {answer:?}"
        );
    }
}

#[test]
fn a_repeat_makes_no_second_job_through_the_spool() {
    let mut store = StoreKind::Redis.start_durable();
    let here = Hourhand::new(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &["--spool"]);
    // It goes into the spool too, if the store is slow.
    assert!(post_to(&local, "/v1/jobs", "before", r#"{"kind":"a"}"#).status < 300);
    store.begin_outage();
    let spooled = post_to(&local, "/v1/jobs?wait=20s", "during", r#"{"kind":"a"}"#);
    assert_eq!(
        (spooled.status, &spooled.json()["state"]),
        (202, &json!("spooled")),
        "{spooled:?}"
    );
    assert_eq!(
        post(&local, "during", r#"{"kind":"a"}"#, 202)["id"],
        spooled.json()["id"]
    );
    post(&local, "during", r#"{"kind":"a","payload":1}"#, 422);
    store.end_outage();
    // The spool keeps the order, so this job comes last.
    assert!(local.post("/v1/jobs", r#"{"kind":"b","id":"last"}"#).status < 300);
    eventually("the spool is drained", || {
        (local.get("/v1/jobs/last").status == 200).then_some(())
    });
    assert_eq!(here.all_jobs(&["--kind", "a"]).len(), 2);
}

fn a_reopened_order_gets_its_job_but_a_late_repeat_does_not(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let enqueue = |payload: u32, age: &str| {
        let job = json!({"kind": "echo", "id": "order-41", "delay": "30m", "payload": payload});
        let headers = [("Content-Type", "application/json"), ("Hourhand-Age", age)];
        api.send("POST", "/v1/jobs", &headers, Some(&job.to_string()))
            .status
    };

    assert_eq!(
        [enqueue(1, "0"), enqueue(1, "0"), enqueue(2, "0")],
        [201, 200, 409]
    );
    here.json(&["job", "cancel", "order-41"]);
    assert_eq!(
        [enqueue(1, "600000"), enqueue(1, "soon"), enqueue(2, "0")],
        [200, 400, 201]
    );
}
