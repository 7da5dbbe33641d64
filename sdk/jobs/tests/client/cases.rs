//! The cases that the clients of all languages share.

use std::fmt::Debug;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_jobs::client::{Client, ClientError, Enqueued, FakeRunner};
use hourhand_jobs::outbox::Outbox;
use hourhand_jobs::{Dialect, NewJob, milliseconds, seconds};
use serde_json::{Value, json};

use crate::arguments::{duration, job, jobs, new_due, row_target, target, text};
use crate::created;
use crate::scripted::ScriptedServer;

const OUTBOX: Outbox = Outbox::new(Dialect::Sqlite);

/// The mistakes that Rust's types rule out.
const DO_NOT_COMPILE: [&str; 7] = [
    "a fraction as id",
    "true as id",
    "an unknown option",
    "a delay without a unit",
    "an unknown priority",
    "an unknown on_conflict",
    "a timestamp as a number for a deadline",
];

fn cases(group: &str) -> Vec<Value> {
    let all = parse(include_str!("../../../../tests/clients/cases.json"));
    all[group].as_array().unwrap().clone()
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[track_caller]
fn assert_sent(sent: &Value, expected: &Value) {
    let mut expected = expected.clone();
    if expected["id"] == "$id" {
        assert_eq!(text(&sent["id"]).len(), 32);
        expected["id"] = sent["id"].clone();
    }
    assert_eq!(*sent, expected);
}

#[tokio::test]
async fn a_job_is_the_same_in_a_request_and_in_a_row() {
    for case in cases("jobs") {
        let job = job(&case["job"]);
        let expected = case.get("sends").unwrap_or(&case["job"]);

        let server = ScriptedServer::start(vec![json!({"status": 201, "json": created()})]);
        server.client().enqueue(&job).await.unwrap();
        assert_sent(&server.requests()[0].json, expected);

        assert_sent(&parse(OUTBOX.enqueue(&job).unwrap().json()), expected);
        FakeRunner::new().client().enqueue(&job).await.unwrap();
    }
}

#[tokio::test]
async fn an_invalid_job_is_sent_nowhere() {
    let server = ScriptedServer::start(vec![json!({"status": 400})]);
    let fake = FakeRunner::new();

    for case in cases("refused") {
        if DO_NOT_COMPILE.contains(&text(&case["name"]).as_str()) {
            continue;
        }

        let jobs = [NewJob::untyped("a", &()), job(&case["job"])];
        let error = OUTBOX.enqueue(&jobs[1]).unwrap_err().to_string();
        assert!(
            error.contains(&text(&case["names"])),
            "{}: {error}",
            case["name"]
        );

        let numbered = format!("job 2: {error}");
        assert_eq!(
            OUTBOX.enqueue_many(&jobs).unwrap_err().to_string(),
            numbered
        );
        for client in [server.client(), fake.client()] {
            assert_eq!(
                client.enqueue(&jobs[1]).await.unwrap_err().to_string(),
                error
            );
            assert_eq!(
                client.enqueue_many(&jobs).await.unwrap_err().to_string(),
                numbered
            );
        }
    }
    assert!(server.requests().is_empty() && fake.jobs().is_empty());
}

#[test]
fn a_call_of_the_outbox_is_one_statement() {
    for case in cases("rows") {
        let args = &case["args"];
        let row = match text(&case["call"]).as_str() {
            "enqueue_many" => OUTBOX.enqueue_many(&jobs(args)).unwrap(),
            "cancel" => OUTBOX.cancel(row_target(args)).unwrap(),
            _ => OUTBOX.reschedule(row_target(args), new_due(args)).unwrap(),
        };

        let action = row.sql().split('\'').nth(1);
        let rows: Value = match parse(row.json()) {
            Value::Array(jobs) => jobs
                .iter()
                .map(|job| json!([action, parse(&text(job))]))
                .collect(),
            job => json!([[action, job]]),
        };
        assert_eq!(rows, case["rows"]);
        assert_eq!(&json!(row.ids()), case.get("returns").unwrap_or(&json!([])));
    }
}

#[tokio::test]
async fn a_call_ends_as_its_answers_demand() {
    for case in cases("calls") {
        // This also shows that the futures of all calls are `Send`.
        let name = text(&case["name"]);
        tokio::spawn(check_call(case)).await.expect(&name);
    }
}

async fn check_call(case: Value) {
    let server = ScriptedServer::start(case["answers"].as_array().unwrap().clone());
    let timeout = milliseconds(case["timeout_ms"].as_u64().unwrap_or(30_000));
    let client = server.client().timeout(timeout);

    match call(&client, &case).await {
        Ok(returned) => assert_has(&returned, case.get("returns").expect("an error")),
        Err(error) => {
            assert_has(&error_json(&error), &case["error"]);
            assert!(!format!("{error} {error:?}").contains("secret"));
        }
    }

    let requests = server.requests();
    if let Some(tries) = case.get("tries") {
        assert_eq!(*tries, requests.len());
    }
    if let Some(target) = case.get("last_target") {
        assert_eq!(*target, requests.last().unwrap().target);
    }
    let is_enqueue = case["call"].as_str().unwrap().starts_with("enqueue");
    for (index, request) in requests.iter().enumerate() {
        if is_enqueue {
            assert_eq!(request.head.contains("hourhand-age: "), index > 0);
        }
        assert!(request.head.contains("authorization: Bearer secret\r\n"));
        assert_eq!(request.json, requests[0].json);
        if let Some(expected) = case.get("request") {
            assert_eq!(expected["method"], request.method);
            assert_eq!(expected["target"], request.target);
            assert_sent(&request.json, &expected["json"]);
        }
    }
}

async fn call(client: &Client, case: &Value) -> Result<Value, ClientError> {
    let args = &case["args"];
    let timeout = args.get("timeout").map_or(seconds(30), duration);

    Ok(match text(&case["call"]).as_str() {
        "enqueue" => enqueued_json(&client.enqueue(&job(args)).await?),
        "enqueue_many" => client
            .enqueue_many(&jobs(args))
            .await?
            .iter()
            .map(enqueued_json)
            .collect(),
        "cancel" => snake_case(client.cancel(target(args)).await?.result),
        "cancel_with_details" => {
            let cancelled = client.cancel(target(args)).await?;
            json!({"result": snake_case(cancelled.result), "started": cancelled.started})
        }
        "reschedule" => snake_case(client.reschedule(target(args), new_due(args)).await?),
        "result" if case["returns"].get("$bytes").is_some() => {
            let bytes = client.result_bytes(target(args), timeout).await?;
            json!({"$bytes": BASE64_STANDARD.encode(bytes)})
        }
        "result" => client.result(target(args), timeout).await?,
        other => panic!("no method {other}"),
    })
}

fn enqueued_json(job: &Enqueued) -> Value {
    let due_at = humantime::format_rfc3339(job.due_at).to_string();
    json!({"id": job.id, "result": snake_case(job.result), "state": job.state, "due_at": {"$time": due_at}})
}

fn error_json(error: &ClientError) -> Value {
    let mut json = match error {
        ClientError::Request(error) => {
            json!({"type": "request", "status": error.status, "maybe_done": error.maybe_done, "ids": error.ids})
        }
        ClientError::JobFailed {
            id, state, reason, ..
        } => {
            json!({"type": "failed", "id": id, "state": state, "reason": reason})
        }
        // The other clients report this as a failed request.
        ClientError::ResultNotKept { id, .. } => {
            json!({"type": "request", "status": 200, "maybe_done": false, "ids": [id]})
        }
        ClientError::ResultTimeout { id, .. } => json!({"type": "timeout", "id": id}),
        other => panic!("{other}"),
    };
    json["message"] = json!(error.to_string());
    json
}

fn snake_case(variant: impl Debug) -> Value {
    let mut word = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_uppercase() && !word.is_empty() {
            word.push('_');
        }
        word.push(letter.to_ascii_lowercase());
    }
    json!(word)
}

/// Compares only the keys that `expected` has, and only a part of a message.
fn assert_has(found: &Value, expected: &Value) {
    match (found, expected) {
        (Value::Array(found), Value::Array(expected)) if found.len() == expected.len() => {
            for (found, expected) in found.iter().zip(expected) {
                assert_has(found, expected);
            }
        }
        (_, Value::Object(expected)) => {
            for (key, value) in expected {
                if key == "message" {
                    assert!(text(&found[key]).contains(&text(value)), "{found}");
                } else {
                    assert_eq!(found[key], *value, "{key} of {found}");
                }
            }
        }
        _ => assert_eq!(found, expected),
    }
}
