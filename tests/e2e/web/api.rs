//! The HTTP API: enqueuing, looking and changing, as programs do it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::{Value, json};

use crate::commands::cli_jobs::cancels;
use crate::stores::tls::certificates;
use hourhand_harness::api::{ApiClient, api_of, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        jobs_are_cancelled_retried_moved_and_deleted_and_their_lives_say_by_whom;
    Sqlite:
        lists_go_on_from_page_to_page;
}

fn jobs_are_cancelled_retried_moved_and_deleted_and_their_lives_say_by_whom(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "nap"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let ops = local.with_token(&here, "ops", &["--role", "admin"]);
    let done = |path: &str, result: &str| {
        let answer = ops.send("POST", path, &[], None);
        assert_eq!(
            (answer.status, &answer.json()["result"]),
            (200, &json!(result)),
            "{path}: {answer:?}"
        );
    };
    here.ok(&["enqueue", "echo", "1", "--id", "x", "--delay", "1h"]);
    let moved = ops.send("POST", "/v1/jobs/x/reschedule?delay=2h", &[], None);
    assert_eq!(
        (moved.status, &moved.json()["state"]),
        (200, &json!("scheduled")),
        "{moved:?}"
    );
    done("/v1/jobs/x/cancel", "cancelled");
    done("/v1/jobs/x/retry", "requeued");
    let job = here.job_in("x", "completed");
    let by_ops: Vec<&Value> = job["history"]
        .as_array()
        .expect("events")
        .iter()
        .filter(|event| event["message"] == "by http:ops")
        .map(|event| &event["event"])
        .collect();
    assert_eq!(by_ops, ["rescheduled", "cancelled", "requeued"], "{job:#}");
    let late = ops.send("POST", "/v1/jobs/x/reschedule?delay=2h", &[], None);
    assert_eq!(late.status, 409, "{late:?}");
    assert_eq!(ops.send("DELETE", "/v1/jobs/x", &[], None).status, 200);
    assert_eq!(ops.get("/v1/jobs/x").status, 404);

    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--id", "n"]);
    here.job_in("n", "running");
    assert_eq!(ops.send("DELETE", "/v1/jobs/n", &[], None).status, 409);
    cancels(&here, "n", || {
        ops.send("POST", "/v1/jobs/n/cancel", &[], None).json()
    });

    assert_eq!(
        ops.send("POST", "/v1/queues/echo/pause", &[], None).json(),
        json!({"queue": "echo", "paused": true})
    );
    here.ok(&["enqueue", "echo", "2", "--id", "y"]);
    let waits = ops.get("/v1/jobs/y").json()["waits_for"][0]["reason"].clone();
    assert_eq!(waits, "paused_queue");
    assert_eq!(
        ops.send("POST", "/v1/queues/echo/resume", &[], None).status,
        200
    );
    here.job_in("y", "completed");
    assert_eq!(
        ops.send("POST", "/v1/queues/nothing/resume", &[], None)
            .status,
        404
    );
}

/// A list of jobs that fits on one page. A search has a time limit, which a busy machine can reach.
pub(super) fn whole_list(api: &ApiClient, path: &str) -> Value {
    eventually("the list is complete", || {
        Some(api.get(path).json()).filter(|list| list["cursor"].is_null())
    })
}

fn lists_go_on_from_page_to_page(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let jobs: Vec<Value> = (0..25)
        .map(|n| json!({"kind": "echo", "queue": format!("q{}", n % 3), "id": n.to_string(), "delay": "1h"}))
        .collect();
    assert_eq!(local.post("/v1/jobs", &json!(jobs).to_string()).status, 200);
    let bound = local.with_token(&here, "two", &["--role", "read", "--queues", "q0,q2"]);
    for (api, expected) in [(&local, 25), (&bound, 17)] {
        let (mut ids, mut cursor) = (Vec::new(), Value::Null);
        loop {
            let from = cursor
                .as_str()
                .map(|cursor| format!("&cursor={}", cursor.replace('+', "%2B")))
                .unwrap_or_default();
            let page = api.get(&format!("/v1/jobs?limit=4{from}")).json();
            let items = page["items"].as_array().expect("jobs").clone();
            assert!(items.len() <= 4);
            ids.extend(
                items
                    .iter()
                    .map(|job| job["id"].as_str().expect("an id").to_owned()),
            );
            cursor = page["cursor"].clone();
            if cursor.is_null() {
                break;
            }
        }
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), expected, "{ids:?}");
    }
    assert_eq!(local.get("/v1/jobs?limit=0").status, 400);
    assert_eq!(local.get("/v1/jobs?cursor=nonsense").status, 400);
    assert_eq!(bound.get("/v1/jobs?cursor=q1/").status, 400);
    assert_eq!(local.get("/v1/jobs?kinds=echo").status, 400);
    assert_eq!(local.get("/v1/jobs?queue=").status, 400);
}

#[test]
fn only_requests_that_no_web_page_can_send_are_let_in_and_all_others_change_nothing() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &["--http-hosts", "jobs.example.com"]);
    let job = r#"{"kind":"echo","delay":"1h"}"#;
    let json = ("Content-Type", "application/json");
    for (status, headers) in [
        (421, vec![json, ("Host", "evil.example")]),
        (403, vec![json, ("Origin", "https://evil.example")]),
        (403, vec![json, ("Origin", "null")]),
        (403, vec![json, ("Sec-Fetch-Site", "cross-site")]),
        (415, vec![("Content-Type", "text/plain")]),
        (
            415,
            vec![("Content-Type", "application/x-www-form-urlencoded")],
        ),
        (401, vec![json, ("Authorization", "Basic YTpi")]),
        (401, vec![json, ("Authorization", "Bearer hh_local_0123")]),
        (401, vec![json, ("Authorization", "Bearer hh_shop_0123")]),
    ] {
        let answer = local.send("POST", "/v1/jobs", &headers, Some(job));
        assert_eq!(answer.status, status, "{headers:?}: {answer:?}");
        assert!(
            answer.head.contains("application/problem+json"),
            "{answer:?}"
        );
    }
    let nobody = ApiClient {
        token: None,
        ..local.clone()
    };
    assert_eq!(nobody.post("/v1/jobs", job).status, 401);
    // What changes something has no GET.
    for path in [
        "/v1/jobs/x/cancel",
        "/v1/jobs/x/retry",
        "/v1/queues/q/pause",
    ] {
        assert_eq!(local.get(path).status, 405, "{path}");
    }
    assert_eq!(local.get("/nothing").status, 404);
    assert_eq!(local.get("/v1/jobs").json()["items"], json!([]));
    assert_eq!(
        local
            .send(
                "POST",
                "/v1/jobs",
                &[json, ("Host", "Jobs.example.com")],
                Some(job)
            )
            .status,
        201
    );
}

#[test]
fn requests_over_size_or_rate_limits_are_rejected_at_once() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &["--http-rate", "1"]);
    let headers = [
        ("Content-Type", "application/json"),
        ("Content-Length", "4194305"),
    ];
    let large = local.send("POST", "/v1/jobs", &headers, None);
    assert_eq!(large.status, 413, "{large:?}");
    let shop = local.with_token(&here, "shop", &["--role", "read"]);
    let refused = eventually("a limit", || {
        Some(shop.get("/v1/jobs")).filter(|answer| answer.status != 200)
    });
    assert_eq!(refused.status, 429, "{refused:?}");
    assert!(
        refused.head.to_lowercase().contains("retry-after: 1"),
        "{refused:?}"
    );
    // It is that of one token.
    assert_eq!(
        local
            .with_token(&here, "other", &["--role", "read"])
            .get("/v1/queues")
            .status,
        200
    );
    assert_eq!(shop.get("/healthz").status, 200);
}

#[test]
fn a_token_is_shown_once_and_works_until_it_is_revoked() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let file = here.dir.path().join("state/api-token");
    assert_eq!(
        fs::metadata(&file).expect("a file").permissions().mode() & 0o777,
        0o600
    );
    let shop = local.with_token(
        &here,
        "shop",
        &["--role", "enqueue,read", "--queues", "a,b"],
    );
    assert_eq!(shop.get("/v1/jobs").status, 200);
    let token = shop.token.clone().expect("a token");
    let (_, secret) = token.rsplit_once('_').expect("a secret");
    let stored = here.json(&["token", "list"]);
    assert_eq!(stored["items"][0]["roles"], json!(["enqueue", "read"]));
    assert!(!stored.to_string().contains(secret));
    for entry in fs::read_dir(store_dir(&store.url())).expect("the store's folder") {
        let bytes = fs::read(entry.expect("an entry").path()).unwrap_or_default();
        assert!(
            !bytes
                .windows(secret.len())
                .any(|part| part == secret.as_bytes()),
            "the store has the secret"
        );
    }
    assert_eq!(
        here.run(&["token", "add", "shop", "--role", "read"])
            .status
            .code(),
        Some(4)
    );
    assert_eq!(
        here.run(&["token", "add", "local", "--role", "read"])
            .status
            .code(),
        Some(2)
    );
    here.ok(&["token", "revoke", "shop"]);
    eventually("the token works no more", || {
        (shop.get("/v1/jobs").status == 401).then_some(())
    });
    assert_eq!(
        here.run(&["token", "revoke", "shop"]).status.code(),
        Some(3)
    );
}

fn store_dir(url: &str) -> std::path::PathBuf {
    let path = std::path::PathBuf::from(url.trim_start_matches("sqlite://"));
    path.parent().expect("a folder").to_owned()
}

#[test]
fn the_command_line_calls_the_api_over_a_socket_and_a_taken_port_is_taken_over() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let socket = format!("unix:{}", here.dir.path().join("api.sock").display());
    let runner = here.runner(&["--http", &socket]);
    api_of(&runner, &here);
    let posted = here.ok(&[
        "api",
        "/v1/jobs",
        "-d",
        r#"{"kind":"echo","id":"s"}"#,
        "--http",
        &socket,
    ]);
    assert!(posted.contains(r#""result":"created""#), "{posted}");
    here.ok(&["api", "/healthz", "--http", &socket]);
    assert_eq!(
        here.run(&["api", "/v1/jobs/none", "--http", &socket])
            .status
            .code(),
        Some(3)
    );
    drop(runner);
    let away = here.run(&["api", "/healthz", "--http", &socket]);
    assert_eq!(away.status.code(), Some(5), "{away:?}");

    let port = format!("127.0.0.1:{}", free_port());
    let first = here.runner(&["--http", &port]);
    api_of(&first, &here);
    let second = here.runner(&["--http", &port]);
    eventually("a warning", || {
        second
            .log()
            .contains("the HTTP API is closed")
            .then_some(())
    });
    here.ok(&["enqueue", "echo", "--id", "t", "--wait"]);
    drop(first);
    assert_eq!(api_of(&second, &here).get("/healthz").status, 200);
}

#[test]
fn remote_clients_need_tls_unless_plain_http_is_enabled() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let open = here.run(&["run", "--handlers", "handlers", "--http", "0.0.0.0:0"]);
    assert_eq!(open.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&open.stderr).contains("http_plain = on"),
        "{open:?}"
    );
    certificates(here.dir.path());
    let runner = here.runner(&[
        "--http",
        "127.0.0.1:0",
        "--http-cert",
        "redis.pem",
        "--http-key",
        "redis.key",
    ]);
    let api = api_of(&runner, &here);
    let port = api.address.rsplit(':').next().expect("a port");
    let program = "import ssl, sys, urllib.request as u\n\
                   c = ssl.create_default_context(cafile='ca.pem')\n\
                   print(u.urlopen(f'https://localhost:{sys.argv[1]}/healthz', context=c, timeout=120).read().decode())";
    let output = Command::new("python3")
        .args(["-c", program, port])
        .current_dir(here.dir.path())
        .output();
    let output = output.expect("python3 is installed");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout).trim(),
        r#"{"ok":true}"#,
        "{output:?}"
    );
    let tls = [
        "--http",
        &api.address,
        "--http-cert",
        "redis.pem",
        "--http-key",
        "redis.key",
    ];
    here.ok(&[&["api", "/healthz"][..], &tls].concat());
    certificates(here.dir.path());
    assert_eq!(
        here.run(&[&["api", "/healthz"][..], &tls].concat())
            .status
            .code(),
        Some(5),
        "another certificate"
    );
}

/// Schemathesis makes requests from the document, and compares the answers with it.
#[test]
fn server_conforms_to_the_openapi_document() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    let (_runner, local) = runner_with_api(&here, &["--http-rate", "100000"]);
    for (kind, id) in [("echo", "1"), ("boom", "2")] {
        here.ok(&["enqueue", kind, "{}", "--id", id, "--max-attempts", "1"]);
    }
    // Its jobs have no handlers, so each wait would take all of its time.
    let mut document = local.get("/openapi.json").json();
    for (path, method) in [("/v1/jobs", "post"), ("/v1/jobs/{id}/result", "get")] {
        let parameters = document["paths"][path][method]["parameters"]
            .as_array_mut()
            .expect("parameters");
        let wait = parameters
            .iter_mut()
            .find(|parameter| parameter["name"] == "wait")
            .expect("wait");
        wait["schema"] = json!({"type": "string", "enum": ["0", "1ms"]});
    }
    fs::write(here.dir.path().join("openapi.json"), document.to_string()).expect("a file");
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/test/schemathesis.sh"))
        .args(["run", "openapi.json", "--url", &format!("http://{}", local.address)])
        .args(["--max-examples", small_or_full("5", "20")])
        .args([
            "--checks",
            "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance",
        ])
        .args(["--seed", "7", "--phases", "examples,coverage,fuzzing", "--suppress-health-check", "all"])
        .args(["--header", &format!("Authorization: Bearer {}", local.token.as_deref().expect("a token"))])
        .current_dir(here.dir.path())
        .output()
        .expect("run schemathesis");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}
