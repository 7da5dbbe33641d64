//! The spans of attempts, and collectors that fail.

mod collector;

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use self::collector::{spans, spans_in, times};
use crate::databases::shop::{Shop, fail, job, sql, swallowed, with};
use hourhand_harness::api::api_of;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CREATOR: &str = "b7ad6b7169203331";
const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const KEY: (&str, &str) = ("KEY", "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI");

fn traceparent(span: &Value) -> String {
    format!(
        "00-{}-{}-01",
        span["traceId"].as_str().unwrap(),
        span["spanId"].as_str().unwrap()
    )
}

fn pick(span: &Value, keys: &str) -> Value {
    keys.split(' ').map(|key| span[key].clone()).collect()
}

/// The manifest of a webhook, with the setting that it needs.
fn webhook(here: &Hourhand, url: &str, more_secrets: &str) -> String {
    let file = here.dir.path().join("hourhand.toml");
    let secrets = format!("[secrets]\nkey = {{ env = 'KEY' }}\n{more_secrets}");
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap_or_default() + &secrets,
    )
    .unwrap();
    let manifest = format!(
        "record = 'all'\n[webhook]\nrequire_outcome = false\nurl = '{url}'\nsecret = 'key'\n"
    );
    here.manifest("hook", &manifest);
    manifest
}

#[test]
fn each_attempt_is_a_span_with_its_calls_below_it() {
    let collector = MockHttpServer::start(|_| MockReply::text("{}"));
    let app = MockHttpServer::start(|seen| match &*seen.target {
        "/gone" => MockReply::status(404),
        "/closes" => MockReply::Close,
        _ => MockReply::text("hushword"),
    });
    let shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Sqlite.start());
    let (here, origin) = (&shop.here, app.url(""));
    for file in ["read.wasm", "read.toml"] {
        fs::remove_file(here.handlers().join(file)).unwrap();
    }
    // It has the same bytes as `write`, whose replay must not take this manifest.
    here.manifest("autocommit", "kinds = ['chain']\nallow.enqueue = ['chain']");
    let allowed =
        format!("record = 'all'\nrecord_without = ['/pin']\n[allow]\nhttp = ['{origin}']\n");
    let grants = "sql = { shop = 'write' }\nenqueue = ['close']\nsecrets.token = 'read'";
    here.manifest(
        "write",
        &format!("retry = {{ attempts = 2, base = '1ms' }}\n{allowed}{grants}"),
    );
    here.manifest("fetch", &allowed);
    here.install("fetch", "fetch");
    here.manifest("close", "allow.sql = { shop = 'write' }");
    fs::write(
        here.handlers().join("close.sql"),
        "update counters set n = 5 where id = :id;",
    )
    .unwrap();
    let hook = webhook(
        here,
        &app.url("/jobs?code=hushword"),
        "token = { env = 'TOKEN' }",
    );
    here.manifest("hook.next", &format!("timeout = '9m'\n{hook}"));
    let variables = [
        (ENDPOINT, &*collector.url("/otel/")),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=a%20b=, X-Team = shop"),
        ("OTEL_SERVICE_NAME", "shop \"jobs\""),
        (
            "OTEL_RESOURCE_ATTRIBUTES",
            "service.name=other,region=eu%2C1",
        ),
        ("TOKEN", "hushword-of-the-operator"),
        KEY,
    ];
    let mut runner = here.runner_with(&["--http", "127.0.0.1:0", "--lease", "5m"], &variables);

    let sampled = format!("00-{TRACE}-{CREATOR}-01");
    let get = |path: &str| json!({"do": "get", "url": app.url(path)});
    let steps = [
        shop.write_as("hushword"),
        sql("select 'hushword', 4711 as hushword_pin -- hushword"),
        get("/v1/orders/4711/hushword-of-the-operator/HUSHWORD?code=hushword"),
        json!({"do": "log", "message": "closing"}),
        json!({"do": "enqueue", "kind": "close", "id": "child", "payload": {"id": 1}}),
    ];
    let mut first = job("write", "first", &steps);
    first["payload"]["pin"] = "hushword_pin".into();
    first["traceparent"] = "not valid".into();
    let api = api_of(&runner, here);
    let post = |key: &str, traceparent: &str, job: &Value| {
        let headers = [
            ("Content-Type", "application/json"),
            ("Idempotency-Key", key),
            ("traceparent", traceparent),
        ];
        api.send("POST", "/v1/jobs", &headers, Some(&job.to_string()))
            .status
    };
    assert_eq!(post("a", &sampled, &first), 201);
    assert_eq!(
        post("a", &sampled.replace("0af7", "1111"), &first),
        200,
        "a repeat may be in another trace"
    );
    assert_eq!(
        post(
            "b",
            &sampled.repeat(3),
            &job("write", "many", &[with(sql("select 1"), "times", 130)])
        ),
        201
    );
    let unsampled = format!("00-{}-{CREATOR}-02", "7".repeat(32));
    assert_eq!(
        post(
            "c",
            &sampled,
            &json!({"kind": "hook", "id": "unsampled", "traceparent": unsampled})
        ),
        201
    );
    here.ok(&[
        "enqueue",
        "hook",
        "\"hushword\"",
        "--id",
        "hook",
        "--meta",
        &format!("traceparent={sampled}"),
    ]);
    let asks = json!([
        {"url": app.url("/gone")},
        {"url": app.url("/closes"), "method": "HUSHWORD"},
        {"url": app.url("/signed"), "headers": [["traceparent", "hushword"]]},
    ]);
    let fails = job(
        "write",
        "fails",
        &[
            swallowed("select * from absent"),
            with(fail(), "message", "hushword"),
        ],
    );
    let later = json!({"kind": "fetch", "id": "later", "delay": "1s", "payload": asks});
    shop.enqueue(&[fails, later].map(|job| with(job, "traceparent", &*sampled)));
    // A job that runs 33 times. The first 16 are in a trace that is not sampled.
    let again =
        |payload| json!({"do": "enqueue", "kind": "chain", "id": "chain", "payload": payload});
    let chain = (0..32).fold(
        json!({"steps": []}),
        |payload, _| json!({"steps": [again(payload)]}),
    );
    shop.enqueue(&[
        json!({"kind": "chain", "id": "chain", "payload": chain, "traceparent": unsampled}),
    ]);
    here.job_in("first", "completed");
    let jobs = shop.ended();

    for id in ["first", "hook", "later"] {
        let replay = here
            .command(&["--json", "job", "replay", id])
            .envs(variables)
            .output()
            .unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(&replay.stdout).unwrap()["same"],
            true,
            "{replay:?}"
        );
    }
    let shadow = ["handler", "canary", "hook", "--shadow"];
    eventually("the shadow starts", || {
        here.run(&shadow).status.success().then_some(())
    });
    let mut shadowed = 0;
    let shadow = eventually("a shadow is compared", || {
        here.ok(&["enqueue", "hook", "--wait"]);
        shadowed += 1;
        let shadow = here.json(&shadow[..3])["shadow"].take();
        (shadow["compared"].as_u64() > Some(0)).then_some(shadow)
    });
    assert_eq!(shadow["different"], 0, "{shadow}");
    let wanted = 5 + 3 + 129 + 2 + 4 + 4 + 17 + 2 * shadowed;
    // A job that finds the database's only connection busy may be released.
    let counted = || {
        spans(&collector)
            .into_iter()
            .filter(|span| span["hourhand.outcome"] != "released")
    };
    eventually("the spans arrive", || {
        (counted().count() >= wanted).then_some(())
    });
    assert!(runner.stop().success());
    let all: Vec<Value> = counted().collect();
    assert_eq!(
        all.len(),
        wanted,
        "replays, shadows and unsampled jobs have no spans"
    );

    for seen in collector.requests() {
        assert_eq!(seen.target, "/otel/v1/traces");
        assert_eq!(
            [seen.header("x-key"), seen.header("x-team")],
            [Some("a b="), Some("shop")]
        );
        let body = String::from_utf8_lossy(&seen.body).to_lowercase();
        assert!(!body.contains("hushword"), "{body}");
    }
    let attempt = |id: &str, number: u32| {
        let is_it = |span: &&Value| {
            span["messaging.message.id"] == id && span["hourhand.attempt"] == number
        };
        all.iter().find(is_it).expect(id)
    };
    let below = |parent: &Value| -> Vec<&Value> {
        let calls: Vec<_> = all
            .iter()
            .filter(|it| it["parentSpanId"] == parent["spanId"] && it["kind"] == 3)
            .collect();
        let is_within =
            |call: &&Value| times(parent).0 <= times(call).0 && times(call).1 <= times(parent).1;
        assert!(
            calls
                .iter()
                .all(|call| call["traceId"] == parent["traceId"] && is_within(call))
        );
        calls
    };
    let calls = |parent: &Value, keys: &str| {
        below(parent)
            .into_iter()
            .map(|it| pick(it, keys))
            .collect::<Value>()
    };
    let sent = |target: &str| {
        let seen = app
            .requests()
            .into_iter()
            .find(|seen| seen.target.starts_with(target))
            .expect(target);
        seen.header("traceparent").unwrap().to_owned()
    };

    // A job that runs at once joins the trace. Retries and delayed jobs only link to it.
    let link = json!([{"traceId": TRACE, "spanId": CREATOR}]);
    for (id, number, joins) in [
        ("first", 1, true),
        ("hook", 1, true),
        ("fails", 1, true),
        ("fails", 2, false),
        ("later", 1, false),
    ] {
        let span = attempt(id, number);
        assert_eq!(
            (span["traceId"] == TRACE, &span["links"]),
            (joins, &link),
            "{span}"
        );
        assert_eq!(
            span["parentSpanId"].as_str(),
            joins.then_some(CREATOR),
            "{span}"
        );
    }

    let first = attempt("first", 1);
    assert_eq!(
        pick(
            first,
            "name kind messaging.system messaging.destination.name hourhand.outcome service.name region"
        ),
        json!([
            "process write",
            5,
            "hourhand",
            "write",
            "completed",
            "shop \"jobs\"",
            "eu,1"
        ])
    );
    let expected = json!([
        [
            "INSERT shop",
            "sqlite",
            "insert into writes values (?, ?)",
            null,
            null
        ],
        [
            "SELECT shop",
            "sqlite",
            "select ?, ? as (hidden)",
            null,
            null
        ],
        ["GET", null, null, app.url("/v1/orders/*/*/*"), 200],
        ["COMMIT shop", "sqlite", "COMMIT", null, null],
    ]);
    assert_eq!(
        calls(
            first,
            "name db.system.name db.query.text url.full http.response.status_code"
        ),
        expected
    );
    assert_eq!(sent("/v1"), traceparent(below(first)[2]));
    assert!(
        here.ok(&["job", "logs", "first"])
            .contains(&format!("closing\nINFO trace_id={TRACE}"))
    );

    let child = attempt("child", 1);
    assert_eq!(jobs["child"]["traceparent"], traceparent(first));
    assert_eq!(
        pick(child, "traceId parentSpanId"),
        pick(first, "traceId spanId")
    );
    assert_eq!(
        calls(child, "db.query.text"),
        json!([["update counters set n = ? where id = :id"], ["COMMIT"]])
    );

    let chain: Vec<&Value> = all
        .iter()
        .filter(|span| span["hourhand.kind"] == "chain")
        .collect();
    let length = |root: &&Value| {
        chain
            .iter()
            .filter(|span| span["traceId"] == root["traceId"])
            .count()
    };
    let roots = chain
        .iter()
        .filter(|span| span["parentSpanId"].is_null() && span["links"].is_array());
    assert_eq!(roots.map(length).collect::<BTreeSet<_>>(), [1, 16].into());

    here.ok(&[
        "enqueue",
        "hook",
        "--batch",
        "b",
        "--then",
        "close",
        "--meta",
        &format!("traceparent={sampled}"),
    ]);
    assert_eq!(
        here.json(&["job", "show", "after b"])["meta"]["traceparent"],
        sampled
    );

    let many = attempt("many", 1);
    assert_eq!(
        pick(many, "parentSpanId links hourhand.calls_left_out"),
        json!([null, null, 3])
    );
    assert_eq!(
        (below(many).len(), &jobs["many"]["traceparent"]),
        (128, &Value::Null)
    );

    let hook = attempt("hook", 1);
    assert_eq!(
        calls(hook, "name url.full server.port error.type"),
        json!([["POST", app.url("/jobs"), app.port(), null]])
    );
    let headers: Vec<String> = app
        .requests()
        .iter()
        .map(|seen| seen.header("traceparent").unwrap().to_owned())
        .collect();
    assert!(
        headers.contains(&traceparent(below(hook)[0])),
        "{headers:?}"
    );
    assert!(
        headers
            .iter()
            .any(|it| it.starts_with(&unsampled[..36]) && it.ends_with("-02")),
        "{headers:?}"
    );

    let expected = json!([
        ["GET", "GET", "404"],
        ["HTTP", "_OTHER", "ConnectionTerminated"],
        ["GET", "GET", null]
    ]);
    assert_eq!(
        calls(attempt("later", 1), "name http.request.method error.type"),
        expected
    );
    assert_eq!(sent("/signed"), "hushword", "a module's own header stays");

    let dead = attempt("fails", 2);
    assert_eq!(
        pick(dead, "hourhand.outcome error.type"),
        json!(["dead", "error"])
    );
    let statement = below(dead)[0];
    assert!(
        statement["error.type"].is_string()
            && statement["error.type"] == statement["db.response.status_code"]
    );
    let log = runner.log();
    assert!(
        log.contains(&format!("trace_id={}", dead["traceId"])) && !log.contains("OpenTelemetry"),
        "{log}"
    );
}

#[test]
fn a_collector_that_fails_or_hangs_costs_only_spans() {
    let requests = AtomicUsize::new(0);
    let collector = MockHttpServer::start(move |_| match requests.fetch_add(1, Ordering::SeqCst) {
        0 => MockReply::Plain(503, vec![("Retry-After", "0".to_owned())], Vec::new()),
        1 => MockReply::text(
            r#"{"partialSuccess": {"rejectedSpans": "1", "errorMessage": "too large for hushword-key"}}"#,
        ),
        2 => MockReply::text("<html>a web page</html>"),
        3 => MockReply::Plain(500, Vec::new(), b"no room for hushword-key".to_vec()),
        _ => MockReply::Stall(Vec::new()),
    });
    let app = MockHttpServer::start(|_| MockReply::status(204));
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    webhook(&here, &app.url("/"), "");
    let (url, run) = (collector.url(""), || {
        here.ok(&["enqueue", "hook", "--wait"])
    });

    // Variables that are meant for another program.
    let mut runner = here.runner_with(
        &[],
        &[
            KEY,
            (ENDPOINT, &url),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ],
    );
    run();
    assert!(runner.stop().success());
    assert_eq!(
        runner.log().matches("expected http/json, got grpc").count(),
        1,
        "{}",
        runner.log()
    );
    assert_eq!(
        (
            collector.connections(),
            app.requests()[0].header("traceparent")
        ),
        (0, None)
    );

    let headers = (
        "OTEL_EXPORTER_OTLP_HEADERS",
        "authorization=Bearer%20hushword-key",
    );
    let variables = [
        KEY,
        (ENDPOINT, &url),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "600000"),
        headers,
    ];
    let mut runner = here.runner_with(&["--http", "127.0.0.1:0"], &variables);
    let api = api_of(&runner, &here);
    for dropped in [1, 3, 5] {
        run();
        let lines = [("exported", 1), ("dropped", dropped)];
        let lines = lines.map(|(outcome, spans)| {
            format!("hourhand_trace_spans_total{{outcome=\"{outcome}\"}} {spans}\n")
        });
        eventually(&lines[1], || {
            let page = api.get("/metrics").text;
            lines.iter().all(|line| page.contains(line)).then_some(())
        });
    }
    run();
    collector.wait_for_requests(5);
    // The request never ends, and neither jobs nor the runner's stop wait for it.
    run();
    assert!(runner.stop().success());
    let batches: Vec<Vec<Value>> = collector.requests().iter().map(spans_in).collect();
    assert!(
        batches.len() == 5 && batches[0] == batches[1] && batches[2] != batches[3],
        "{batches:?}"
    );
    let log = runner.log();
    let dropped = log.lines().filter_map(|line| {
        line.split("spans were dropped spans=")
            .nth(1)?
            .split(' ')
            .next()
    });
    assert_eq!(
        dropped
            .map(|spans| spans.parse::<u64>().unwrap())
            .sum::<u64>(),
        9,
        "{log}"
    );
    assert!(
        log.contains("spans: too large for (secret ") && !log.contains("hushword"),
        "{log}"
    );
}
