//! Compares real requests and answers of every route with the OpenAPI document.

use std::collections::BTreeSet;
use std::process::Command;

use hourhand_handlers::sha256_of;
use serde_json::{Value, json};

use super::lenient::DURATIONS;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        every_answer_of_every_route_is_as_the_document_says;
}

/// The document, with what it was compared with so far.
struct Document {
    whole: Value,
    /// Operations with a status, or with `default` for an error.
    answered: BTreeSet<(String, String)>,
    /// Patterns, each with a text that must match.
    patterns: BTreeSet<(String, String)>,
}

impl Document {
    /// Compares more strictly than JSON Schema: a key that the schema does not name is an error.
    fn compare(&mut self, schema: &Value, value: &Value) -> Result<(), String> {
        for (word, rule) in schema.as_object().ok_or("the document lacks it")? {
            let any_of = |rule: &Value| {
                rule.as_array()
                    .cloned()
                    .unwrap_or_else(|| vec![rule.clone()])
            };
            let size = value
                .as_u64()
                .or(value.as_str().map(|text| text.chars().count() as u64));
            let size = size.or(value.as_array().map(|items| items.len() as u64));
            let holds = match &**word {
                "$ref" => {
                    let named = self
                        .whole
                        .pointer(&rule.as_str().expect("a text")[1..])
                        .expect("a schema");
                    self.compare(&named.clone(), value).map(|()| true)?
                }
                "oneOf" | "anyOf" => {
                    let is_time = value
                        .as_str()
                        .is_some_and(|text| text.parse::<jiff::Timestamp>().is_ok());
                    // Patterns are matched later, so they can't choose between a time and a duration.
                    let choices = any_of(rule)
                        .into_iter()
                        .filter(|one| !(is_time && one.to_string().contains("Duration")));
                    let errors: Vec<_> = choices.map(|one| self.compare(&one, value)).collect();
                    errors
                        .iter()
                        .any(Result::is_ok)
                        .then_some(true)
                        .ok_or_else(|| format!("{errors:?}"))?
                }
                "type" => any_of(rule).iter().any(|name| match value {
                    Value::Null => name == "null",
                    Value::Bool(_) => name == "boolean",
                    Value::Number(number) => {
                        name == "number" || (name == "integer" && !number.is_f64())
                    }
                    Value::String(_) => name == "string",
                    Value::Array(_) => name == "array",
                    Value::Object(_) => name == "object",
                }),
                "enum" => any_of(rule).contains(value),
                "format" => value
                    .as_str()
                    .is_none_or(|text| text.parse::<jiff::Timestamp>().is_ok()),
                "minimum" | "minLength" | "minItems" => size.is_none() || size >= rule.as_u64(),
                "maximum" | "maxLength" | "maxItems" => size <= rule.as_u64(),
                "required" => {
                    !value.is_object()
                        || any_of(rule)
                            .iter()
                            .all(|key| value.get(key.as_str().expect("a key")).is_some())
                }
                "items" => value
                    .as_array()
                    .into_iter()
                    .flatten()
                    .try_for_each(|item| self.compare(rule, item))
                    .map(|()| true)?,
                "pattern"
                | "properties"
                | "additionalProperties"
                | "description"
                | "default"
                | "contentEncoding" => true,
                other => panic!("this test does not know the keyword {other}"),
            };
            if !holds {
                return Err(format!("{value} breaks {word}: {rule}"));
            }
        }
        if let (Some(pattern), Some(text)) = (schema["pattern"].as_str(), value.as_str()) {
            self.patterns.insert((pattern.to_owned(), text.to_owned()));
        }
        if schema.get("type").is_some() && schema["additionalProperties"] != true {
            for (key, value) in value.as_object().into_iter().flatten() {
                let schema = schema["properties"]
                    .get(key)
                    .unwrap_or(&schema["additionalProperties"]);
                self.compare(schema, value)
                    .map_err(|error| format!("{key}: {error}"))?;
            }
        }
        Ok(())
    }

    /// Sends a request such as `GET /v1/jobs?limit=1`, with a body after another space, and compares it and its answer.
    #[track_caller]
    fn send(&mut self, api: &ApiClient, status: u16, request: &str) -> Value {
        let [method, target, body @ ..] = &request.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{request}")
        };
        let answer = api.send(
            method,
            target,
            &[("Content-Type", "application/json")],
            body.first().copied(),
        );
        assert_eq!(answer.status, status, "{request}: {answer:?}");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let is_route = |route: &str| {
            let mut parts = route.split('/').zip(path.split('/'));
            route.split('/').count() == path.split('/').count()
                && parts.all(|(own, part)| own == part || own.starts_with('{'))
        };
        let route = self.whole["paths"]
            .as_object()
            .expect("paths")
            .iter()
            .find(|(route, _)| is_route(route));
        let operation = route.expect("a route").1[method.to_lowercase()].clone();
        let mut compare = |what: &str, schema: &Value, value: &Value| {
            self.compare(schema, value)
                .unwrap_or_else(|error| panic!("{what} of {request}: {error}"));
        };
        if status < 300 {
            for (name, text) in query.split('&').filter_map(|pair| pair.split_once('=')) {
                let known = operation["parameters"]
                    .as_array()
                    .expect("a list")
                    .iter()
                    .find(|known| known["name"] == name);
                let is_text = !["limit", "retrying"].contains(&name);
                let value = if is_text {
                    json!(text)
                } else {
                    text.parse().expect("JSON")
                };
                compare(name, &known.expect(name)["schema"], &value);
            }
            for body in body {
                let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
                compare("the body", schema, &body.parse().expect("JSON"));
            }
        }
        let listed = if status < 400 || path.ends_with('z') {
            status.to_string()
        } else {
            "default".to_owned()
        };
        let kind = answer
            .head
            .lines()
            .find_map(|line| line.strip_prefix("content-type: ")?.split(';').next());
        let value = if kind == Some("text/plain") {
            json!(answer.text)
        } else {
            answer.json()
        };
        compare(
            "the answer",
            &operation["responses"][&listed]["content"][kind.expect("a type")]["schema"],
            &value,
        );
        self.answered.insert((
            operation["operationId"].as_str().expect("an id").to_owned(),
            listed,
        ));
        value
    }
}

/// Requests with their statuses, in this order.
const REQUESTS: &str = r#"
200 POST /v1/jobs?wait=20s {"kind":"echo","id":"done","payload_base64":"/w==","batch":"over","meta":{"a":"b"}}
200 POST /v1/jobs?wait=20s {"kind":"boom","id":"dead","payload":{"msg":"no"},"max_attempts":1,"timeout":"10s"}
202 POST /v1/jobs?wait=0 {"kind":"echo","id":"late","delay":"1h","expires_in":"2h","batch":"open","traceparent":"00-a"}
201 POST /v1/jobs {"kind":"a","id":"first","ordering_key":"k","priority":"high","id_until":"ended","at_latest":"1h"}
200 POST /v1/jobs {"kind":"a","id":"first"}
200 POST /v1/jobs [{"kind":"a","id":"second","ordering_key":"k"},{"kind":"a","after_batch":"open"},{"kind":"a","id":"first","on_conflict":"reject"}]
200 POST /v1/jobs {"kind":"echo","id":"late","at":"2090-01-01T00:00:00Z","on_conflict":"reschedule"}
409 POST /v1/jobs {"kind":"a","id":"first","on_conflict":"reject"}
200 GET /v1/jobs?state=blocked,ready,completed,dead,scheduled&since=1h30m
200 GET /v1/jobs?limit=1&since=2020-01-01T00:00:00Z&kind=a&queue=a
200 GET /v1/jobs?since=0
200 GET /v1/jobs?retrying=true
202 POST /v1/bulk?action=cancel&state=scheduled&kind=none&wait=0
200 POST /v1/bulk?action=run-now&retrying=true&queue=none&since=1h&error=no&until=2020-01-01T00:00:00Z
200 GET /v1/dead?error=no
200 GET /v1/jobs/second
200 GET /v1/jobs/dead/logs
200 GET /v1/jobs/-/result?job=dead&queue=boom
202 GET /v1/jobs/late/result?wait=1ms
404 GET /v1/jobs/none/result
200 GET /v1/batches
200 GET /v1/batches/open
409 DELETE /v1/batches/open
200 DELETE /v1/batches/over
200 POST /v1/jobs/late/reschedule?delay=1h30m
409 POST /v1/jobs/done/reschedule?delay=0
200 POST /v1/jobs/late/edit {"payload":[1],"retry":false}
200 POST /v1/jobs/late/cancel
409 POST /v1/jobs/done/cancel
200 DELETE /v1/jobs/done
404 POST /v1/jobs/done/cancel
410 GET /v1/jobs/done/result
200 DELETE /v1/jobs/done
201 POST /v1/jobs {"kind":"b","id":"first"}
409 POST /v1/jobs/first/cancel
200 POST /v1/jobs/dead/retry
200 POST /v1/queues/a/pause
200 GET /v1/queues
200 GET /v1/queues/a
200 POST /v1/queues/a/resume
200 POST /v1/schedules {"name":"n","cron":"30 2 * * *","tz":"Europe/Berlin","kind":"a","payload":{},"jitter":"1s","missed":"all"}
200 POST /v1/schedules {"name":"m","cron":"@every 1s","kind":"echo","payload_text":"x","overlap":"skip","until":"2090-01-01T00:00:00Z"}
200 POST /v1/schedules/n/trigger
200 POST /v1/schedules/n/pause
200 POST /v1/schedules/n/resume
200 GET /v1/schedules/n
200 DELETE /v1/schedules/n
200 GET /v1/handlers
200 GET /v1/runners
200 POST /v1/sign-in
200 GET /metrics
200 GET /openapi.json
200 GET /healthz
200 GET /readyz"#;

/// Deploys one file of SQL, while a second deploy waits. No runner takes it from the store.
fn deploy_step_by_step(document: &mut Document, api: &ApiClient) {
    let (hash, id) = (sha256_of(b"SELECT 1;"), 1_u64 << 40);
    let module = json!({"format": "sql", "file": {"hash": hash, "bytes": 9}, "manifest": null, "kinds": ["one"]});
    let index = json!({"format": 1, "modules": {"one": module}, "schedules": null}).to_string();
    let change = json!({"what": "deploy", "index": index, "signature": null});
    let mut send = |status, request: &str, body: Value| {
        document.send(
            api,
            status,
            &if body.is_null() {
                request.to_owned()
            } else {
                format!("{request} {body}")
            },
        )
    };
    let (advance, parts) = (
        format!("POST /v1/deploys/{id}/advance"),
        format!("POST /v1/deploys/{id}/parts"),
    );
    send(
        200,
        "POST /v1/deploys",
        json!({"id": id, "change": change, "beside_directories": true}),
    );
    let busy = send(
        200,
        "POST /v1/deploys",
        json!({"id": id + 1, "change": change}),
    )["busy"]
        .take();
    assert_eq!(
        send(200, "GET /v1/releases", Value::Null)["pending"]["id"],
        id
    );
    assert_eq!(send(200, &advance, json!({}))["missing"][0]["hash"], hash);
    send(
        400,
        &parts,
        json!({"hash": hash, "offset": 1, "data_base64": "U0VMRUNUIDE7"}),
    );
    send(
        200,
        &parts,
        json!({"hash": hash, "offset": 0, "data_base64": "U0VMRUNUIDE7"}),
    );
    let is_done =
        || (send(200, &advance, json!({"checked": true}))["stage"] == "done").then_some(());
    eventually("the switch", is_done);
    send(
        409,
        "POST /v1/deploys",
        json!({"id": id + 1, "change": change, "waited_for": busy}),
    );
    send(
        404,
        "POST /v1/deploys",
        json!({"id": id + 1, "change": {"what": "rollback", "to": 9}}),
    );
    send(
        200,
        "POST /v1/deploys",
        json!({"id": id + 1, "change": {"what": "pin", "module": "one", "release": 1}}),
    );
    assert_eq!(
        send(200, &format!("DELETE /v1/deploys/{}", id + 1), Value::Null)["release"],
        Value::Null
    );
    assert_eq!(
        send(200, &format!("DELETE /v1/deploys/{id}"), Value::Null)["release"],
        1
    );
    assert_eq!(
        send(200, "GET /v1/releases", Value::Null)["items"][0]["modules"][0]["name"],
        "one"
    );
}

/// Each decision needs its role, and the mark that the canary has now.
fn decide_about_a_canary(
    document: &mut Document,
    here: &Hourhand,
    admin: &ApiClient,
    deployer: &ApiClient,
) {
    here.ok(&["handler", "canary", "echo", "--percent", "1"]);
    let mark = |document: &mut Document, state: &str| {
        let canary = document.send(deployer, 200, "GET /v1/canaries")["items"][0].take();
        assert_eq!(canary["state"], state, "{canary:#}");
        json!({"mark": canary["mark"]})
    };
    let earlier = mark(document, "running");
    here.ok(&["handler", "canary", "echo", "--percent", "1"]);
    document.send(
        deployer,
        409,
        &format!("POST /v1/canaries/echo/promote {earlier}"),
    );
    let running = mark(document, "running");
    document.send(
        admin,
        403,
        &format!("POST /v1/canaries/echo/promote {running}"),
    );
    document.send(
        admin,
        403,
        &format!("POST /v1/canaries/echo/restart {running}"),
    );
    document.send(
        deployer,
        404,
        &format!("POST /v1/canaries/boom/promote {running}"),
    );
    document.send(
        deployer,
        200,
        &format!("POST /v1/canaries/echo/promote {running}"),
    );
    let promoted = mark(document, "promoted");
    document.send(
        admin,
        409,
        &format!("POST /v1/canaries/echo/abort {running}"),
    );
    document.send(
        admin,
        403,
        &format!("POST /v1/canaries/echo/abort {promoted}"),
    );
    document.send(
        deployer,
        200,
        &format!("POST /v1/canaries/echo/abort {promoted}"),
    );
    let aborted = mark(document, "aborted");
    document.send(
        deployer,
        200,
        &format!("POST /v1/canaries/echo/restart {aborted}"),
    );
    assert_eq!(admin.get("/v1/canaries").json()["items"], json!([]));
}

fn every_answer_of_every_route_is_as_the_document_says(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    std::fs::write(here.handlers().join("broken.wasm"), "no module").expect("a file");
    here.install("echo", "echo.next");
    here.manifest("echo.next", "timeout = '9s'");
    let (_runner, local) = runner_with_api(&here, &[]);
    let whole = local.get("/openapi.json").json();
    let mut document = Document {
        whole: whole.clone(),
        answered: BTreeSet::new(),
        patterns: BTreeSet::new(),
    };
    eventually("the runner claims", || {
        (local.get("/readyz").status == 200).then_some(())
    });
    for (status, request) in REQUESTS.lines().filter_map(|line| line.split_once(' ')) {
        document.send(&local, status.parse().expect("a status"), request);
    }
    for (text, _) in DURATIONS {
        document.send(
            &local,
            201,
            &format!(r#"POST /v1/jobs {{"kind":"c","delay":"{text}"}}"#),
        );
    }
    eventually("a schedule has run", || {
        local.get("/v1/schedules/m").json()["last"]
            .as_object()
            .map(drop)
    });
    document.send(&local, 200, "GET /v1/schedules");
    let deployer = local.with_token(&here, "ci", &["--role", "deploy"]);
    deploy_step_by_step(&mut document, &deployer);
    decide_about_a_canary(&mut document, &here, &local, &deployer);
    let event = document.send(&local, 200, "GET /v1/events")["items"][0]["id"].take();
    document.send(
        &local,
        200,
        &format!("POST /v1/events/{}/ack", event.as_str().expect("an id")),
    );

    // The document is made from the table of routes, so it has them all.
    let (stranger, mut ids) = (
        ApiClient {
            token: None,
            ..local.clone()
        },
        BTreeSet::new(),
    );
    for (path, operations) in whole["paths"].as_object().expect("paths") {
        for (method, operation) in operations.as_object().expect("operations") {
            let id = operation["operationId"].as_str().expect("an id");
            assert!(ids.insert(id), "{id} names two operations");
            if operation.get("security").is_some() {
                let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
                document.send(&stranger, 401, &request);
                let allowed = if operation["x-role"] == "deploy" {
                    &deployer
                } else {
                    &local
                };
                document.send(allowed, 400, &format!("{request}?unknown=1"));
            }
            for status in operation["responses"].as_object().expect("answers").keys() {
                let is_checked = document.answered.contains(&(id.to_owned(), status.clone()));
                assert!(
                    is_checked || !status.starts_with('2'),
                    "no answer {status} of {id} was compared"
                );
            }
        }
    }
    for (name, schema) in whole["components"]["schemas"].as_object().expect("schemas") {
        let is_closed = schema
            .to_string()
            .contains(r#""additionalProperties":false"#);
        assert_eq!(
            is_closed,
            [
                "NewJob",
                "NewSchedule",
                "Edit",
                "NewDeploy",
                "Advance",
                "Part",
                "CanarySeen"
            ]
            .contains(&&**name),
            "answers may get new keys: {name}"
        );
    }
    let new_key = json!({"queue": "a", "paused": true, "new": 1});
    assert!(
        document
            .compare(&whole["components"]["schemas"]["Paused"], &new_key)
            .is_err()
    );

    let program = "import json, re, sys; print([pair for pair in json.loads(sys.argv[1]) if not re.search(*pair)])";
    let output = Command::new("python3")
        .args(["-c", program, &json!(document.patterns).to_string()])
        .output();
    let output = output.expect("python3 is installed");
    assert_eq!(
        String::from_utf8_lossy(&output.stdout).trim(),
        "[]",
        "{output:?}"
    );
}
