//! asyncio and the clients of OpenAI and Anthropic work in Python handlers.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use super::{MODULE, copies, source};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually_within;

const LONG: Duration = Duration::from_secs(300);

#[test]
fn async_handlers_drop_no_work() {
    let cases = fs::read_to_string(source("awaits.toml")).expect("a file");
    check(
        "awaits.py",
        "httpx",
        &toml::from_str(&cases).expect("a table"),
    );
}

#[test]
fn the_client_of_openai_works() {
    check_client("openai");
}

#[test]
fn the_client_of_anthropic_works() {
    check_client("anthropic");
}

fn check_client(package: &str) {
    let case = json!({"result": r#"["hello",{},{"name":"Oslo"},429]"#});
    check(
        &format!("llm_{package}.py"),
        package,
        &json!({"blocking": case, "awaiting": case}),
    );
}

fn respond(seen: &ReceivedRequest) -> MockReply {
    match seen.target.as_str() {
        "/" => MockReply::Plain(200, Vec::new(), seen.body.clone()),
        "/silent" => MockReply::Stall(Vec::new()),
        _ => {
            let asked: Value = serde_json::from_slice(&seen.body).expect("JSON");
            let format = if asked["stream"] == true {
                "text/event-stream"
            } else {
                "application/json"
            };
            let headers = vec![
                ("content-type", format.to_owned()),
                ("retry-after-ms", "1".to_owned()),
            ];
            let status = serde_json::from_value(asked["status"].clone()).expect("a status");
            MockReply::Plain(
                status,
                headers,
                asked["reply"].as_str().expect("a reply").into(),
            )
        }
    }
}

/// Runs a job of each kind in `cases`, which has the format of `awaits.toml`.
fn check(file: &str, requirement: &str, cases: &Value) {
    let dir = copies(&[file]);
    fs::write(dir.path().join("requirements.txt"), requirement).expect("a file");
    let module = build(&dir.path().join(file)).unwrap_or_else(|error| panic!("{error}"));
    let (web, store) = (MockHttpServer::start(respond), StoreKind::Sqlite.start());
    let here = Hourhand::new(&store.url(), &[]);
    here.settings("ceiling.private = ['127.0.0.0/8']");
    fs::copy(module, here.dir.path().join(MODULE)).expect("copy the module");
    here.manifest(
        "cases",
        &format!(
            "[allow]\nhttp = ['{}']\nhttp_limits.requests = 1000",
            web.url("")
        ),
    );
    let _runner = here.runner(&[]);

    for (kind, case) in cases.as_object().expect("a table") {
        let new = json!({"kind": kind, "id": kind, "payload": web.url("/"), "max_attempts": 1});
        fs::write(here.dir.path().join("job.ndjson"), new.to_string()).expect("a file");
        here.ok(&["enqueue", "--ndjson", "job.ndjson"]);
        let job = eventually_within(kind, LONG, || {
            Some(here.job(kind)).filter(|job| job["state"] == "completed" || job["state"] == "dead")
        });
        let log = here.ok(&["job", "logs", kind]);
        let expected = |key: &str| case[key].as_str().unwrap_or_default();
        assert_eq!(
            job["state"] == "completed",
            case["outcome"].is_null(),
            "{job}\n{log}"
        );
        assert_eq!(
            job["result"].as_str().unwrap_or_default(),
            expected("result"),
            "{kind}"
        );
        assert!(job.to_string().contains(expected("error")), "{job}");
        assert!(log.contains(expected("log")), "{kind}: {log}");
    }
}
