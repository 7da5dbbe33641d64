//! Requests that wait for the end of a job.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::thread;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_request_waits_for_a_result_within_the_rights_of_its_token
}

#[track_caller]
fn job(answer: &ApiResponse, status: u16, state: &str) -> Value {
    assert_eq!(
        (answer.status, &answer.json()["state"]),
        (status, &json!(state)),
        "{answer:?}"
    );
    answer.json()
}

fn a_request_waits_for_a_result_within_the_rights_of_its_token(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom", "nap"]);
    here.install("command", "unkept");
    here.manifest("unkept", "[retention]\ncompleted_age = \"0\"\n");
    here.manifest("boom", "[retry]\nbase = \"1h\"\n");
    let (_runner, local) = runner_with_api(&here, &[]);
    let token =
        |name, rights: &str| local.with_token(&here, name, &rights.split(' ').collect::<Vec<_>>());
    let shop = token("shop", "--role enqueue,result --kinds echo,boom,nap,unkept");
    let (old, reader) = (
        token("old", "--role enqueue,cancel,read"),
        token("reader", "--role read --payloads"),
    );
    let other = token(
        "other",
        "--role enqueue,result --kinds mail --queues echo,mail",
    );

    let done = job(
        &shop.post("/v1/jobs?wait=1d", r#"{"kind":"echo","payload":[7]}"#),
        200,
        "completed",
    );
    assert_eq!(
        (&done["result"], &done["payload"]),
        (&json!("[7]"), &Value::Null),
        "{done}"
    );
    let path = format!("/v1/jobs/{}", done["id"].as_str().expect("an id"));
    // The result is the shown job without its CPU usage.
    let mut shown = local.get(&path).json();
    for key in ["cpu_ms", "core_wait_ms"] {
        let of_last_attempt = shown[key].take();
        assert!(of_last_attempt.is_number(), "{key}");
        assert_eq!(shown["history"][1][key].take(), of_last_attempt);
    }
    assert_eq!(reader.get(&format!("{path}/result")).json(), shown);
    let statuses = [&shop, &old, &other].map(|api| api.get(&format!("{path}/result")).status);
    assert_eq!((statuses, shop.get(&path).status), ([200, 403, 404], 403));
    let large = json!({"kind": "unkept", "payload": "x".repeat(5_000)}).to_string();
    let large = job(&shop.post("/v1/jobs?wait=20s", &large), 200, "completed");
    assert_eq!(large["result"].as_str().map(str::len), Some(5_002));
    assert_eq!(done["result_not_kept"], Value::Null);
    let dead = shop.post(
        "/v1/jobs?wait=20s",
        r#"{"kind":"boom","payload":{"msg":"no stock"},"max_attempts":1}"#,
    );
    assert!(
        job(&dead, 200, "dead")["error"]["message"]
            .to_string()
            .contains("no stock"),
        "{dead:?}"
    );

    // A refused wait enqueues nothing.
    let never = r#"{"kind":"echo","id":"never"}"#;
    assert_eq!(old.post("/v1/jobs?wait=1s", never).status, 403);
    assert_eq!(shop.post("/v1/jobs?wait=soon", never).status, 400);
    assert_eq!(
        shop.post("/v1/jobs?wait=1s", &format!("[{never}]")).status,
        400
    );
    let none = shop.get("/v1/jobs/never/result?wait=20s");
    assert_eq!(
        (none.status, &none.json()["result"]),
        (404, &json!("not_found"))
    );
    assert_eq!(
        shop.get("/v1/job/never").json().get("result"),
        None,
        "a wrong URL is not a missing job"
    );

    let later = job(
        &shop.post(
            "/v1/jobs?wait=30ms",
            r#"{"kind":"echo","id":"..","delay":"1h"}"#,
        ),
        202,
        "scheduled",
    );
    assert_eq!(later["waits_for"][0]["reason"], "due_time");
    // The id is that of another kind, in a shared queue.
    let foreign = other.post(
        "/v1/jobs?wait=0",
        r#"{"kind":"mail","queue":"echo","id":".."}"#,
    );
    assert_eq!(foreign.status, 409, "{foreign:?}");
    // Another process ends the job.
    thread::scope(|scope| {
        let waits = scope.spawn(|| shop.get("/v1/jobs/-/result?job=..&wait=25s"));
        here.ok(&["job", "cancel", ".."]);
        job(&waits.join().expect("an answer"), 200, "cancelled");
    });
    let late = [
        (format!("{path}/cancel"), "completed"),
        (
            "/v1/jobs/-/reschedule?job=..&delay=1s".to_owned(),
            "cancelled",
        ),
    ];
    for (path, state) in late {
        assert_eq!(
            job(&old.post(&path, "{}"), 409, state)["result"],
            "conflict"
        );
    }

    // A newer job takes the id of one that runs, or that waits for its retry.
    for (kind, first, state, newer) in [
        ("nap", json!({"ms": 3_600_000}), "running", json!({"ms": 0})),
        (
            "boom",
            json!({"msg": "again"}),
            "scheduled",
            json!({"msg": "newer"}),
        ),
    ] {
        let body = |payload, attempts| {
            json!({"kind": kind, "id": kind, "id_until": "started", "payload": payload, "max_attempts": attempts})
                .to_string()
        };
        thread::scope(|scope| {
            let waits = scope.spawn(|| shop.post("/v1/jobs?wait=25s", &body(&first, 2)));
            let is_there =
                || (local.get(&format!("/v1/jobs/{kind}")).json()["state"] == state).then_some(());
            eventually("the first job has started", is_there);
            assert_eq!(shop.post("/v1/jobs", &body(&newer, 1)).status, 201);
            let mut ids = here
                .all_jobs(&["--kind", kind, "--state", state])
                .into_iter()
                .map(|job| job["id"].clone());
            let renamed = ids.find(|id| id != kind).expect("the first job");
            here.ok(&["job", "cancel", renamed.as_str().expect("an id")]);
            assert_eq!(
                job(&waits.join().expect("an answer"), 200, "cancelled")["id"],
                renamed
            );
            assert_eq!(
                shop.get(&format!("/v1/jobs/{kind}/result?wait=20s")).status,
                200
            );
        });
    }

    assert_eq!(
        shop.post("/v1/jobs", r#"{"kind":"unkept","id":"old","delay":"1h"}"#)
            .status,
        201
    );
    job(
        &shop.post(
            "/v1/jobs?wait=20s",
            r#"{"kind":"unkept","id":"old","on_conflict":"replace"}"#,
        ),
        200,
        "completed",
    );
    // Only a job that is awaited from the start outlasts its retention.
    job(
        &shop.post("/v1/jobs?wait=20s", r#"{"kind":"unkept"}"#),
        200,
        "completed",
    );
    assert_eq!(
        shop.post("/v1/jobs", r#"{"kind":"unkept","id":"gone"}"#)
            .status,
        201
    );
    let gone =
        || Some(shop.get("/v1/jobs/gone/result?wait=20s")).filter(|answer| answer.status != 200);
    job(&eventually("the record is gone", gone), 410, "completed");
    assert_eq!(other.get("/v1/jobs/gone/result").status, 404);
}

fn begin(api: &ApiClient, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&api.address).expect("the API is open");
    let token = api.token.as_deref().expect("a token");
    let head =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("send the head");
    stream
}

/// Waits for an answer or for the end of the connection.
fn has_answer(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_ok_and(|read| read > 0)
}

#[test]
fn waiting_requests_are_bounded_leave_room_for_others_and_end_with_the_runner() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (mut runner, local) = runner_with_api(&here, &[]);
    let revoked = local.with_token(&here, "revoked", &["--role", "result"]);
    assert_eq!(
        local
            .post("/v1/jobs", r#"{"kind":"a","id":"x","delay":"1h"}"#)
            .status,
        201
    );
    assert_eq!(revoked.get("/v1/jobs/x/result").status, 202);
    let began = monotonic();
    let mut first = begin(&revoked, "/v1/jobs/x/result?wait=25s");
    let mut waiting: Vec<_> = (0..127)
        .map(|_| begin(&local, "/v1/jobs/x/result?wait=25s"))
        .collect();
    // On a busy machine, this request can overtake one of those.
    eventually("a request finds no place to wait", || {
        let mut more = begin(&local, "/v1/jobs/x/result?wait=25s");
        more.set_read_timeout(Some(Duration::from_millis(500)))
            .expect("a timeout");
        let is_answered = more.peek(&mut [0]).is_ok();
        more.set_read_timeout(None).expect("no timeout");
        let early = is_answered.then(|| ApiResponse::read(&mut more));
        waiting.extend((!is_answered).then_some(more));
        early.filter(|early| early.status == 202 && early.head.contains("retry-after: 1"))
    });
    job(&local.get("/v1/jobs/x"), 200, "scheduled");
    let other = local.with_token(&here, "other", &["--role", "result"]);
    let whole = other.get("/v1/jobs/x/result?wait=50ms");
    assert!(
        whole.status == 202 && !whole.head.contains("retry-after"),
        "another token has a place: {whole:?}"
    );
    // A client that has only closed its own side still gets the answer.
    let mut closed = begin(&other, "/v1/jobs/x/result?wait=25s");
    closed.shutdown(Shutdown::Write).expect("closed");
    let early = ApiResponse::read(&mut closed);
    assert!(
        early.status == 202 && early.head.contains("retry-after: 1"),
        "{early:?}"
    );
    here.ok(&["token", "revoke", "revoked"]);
    eventually("the token is revoked", || {
        (revoked.get("/v1/jobs/x/result").status == 401).then_some(())
    });
    let stopping = monotonic();
    assert!(runner.stop().success());
    // A wait ends by itself after 25 s, and a runner that stops has 2 s for its last answers. Neither happens earlier.
    let may_be_over = began.elapsed() >= Duration::from_secs(25);
    let may_be_cut = stopping.elapsed() >= Duration::from_secs(2);
    let last_answer = |stream: &mut TcpStream| {
        let has_one = has_answer(stream);
        assert!(has_one || may_be_cut, "no answer");
        has_one.then(|| ApiResponse::read(stream))
    };
    assert!(last_answer(&mut first).is_none_or(|answer| answer.status == 401 || may_be_over));
    for answer in waiting.iter_mut().filter_map(last_answer) {
        job(&answer, 202, "scheduled");
        assert!(
            answer.head.contains("retry-after: 1") || may_be_over,
            "it has not waited to the end: {answer:?}"
        );
    }
    // A busy machine can cut all of those answers, or stop a runner before it has read a request. It doesn't do so every time.
    eventually("a runner that stops answers a waiting request", || {
        let (mut runner, local) = runner_with_api(&here, &[]);
        let mut waits = begin(&local, "/v1/jobs/x/result?wait=25s");
        job(&local.get("/v1/jobs/x"), 200, "scheduled");
        assert!(runner.stop().success());
        let answer = has_answer(&waits).then(|| ApiResponse::read(&mut waits));
        answer.filter(|answer| answer.status == 202 && answer.head.contains("retry-after: 1"))
    });
}
