//! The jobs, tokens and tables of the third release. tests/released/README.md describes its stores.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};

use self::shop::Shop;
use super::fixtures::{SOON, THIRD, VARIABLES, assert_holds, assert_in_order, name_of};
use hourhand_harness::api::api_of;
use hourhand_harness::backing::{StoreKind, on_both_stores};
use hourhand_harness::inputs::signing::hmac_sha256;
use hourhand_harness::servers::web::Seen;
use hourhand_harness::waiting::{eventually, poll};

mod files;
mod records;
mod releases;
mod shop;

on_both_stores! {
    what_was_stored_is_shown_as_it_was_and_goes_on
    stored_tokens_get_the_answers_and_the_metrics_that_they_got
}

/// The jobs that have ended, and those that wait for a far due time, by their ids. `bookings` counts how often a job has written.
fn ends(shop: &Shop) -> Value {
    let bookings = shop.column("select job from bookings");
    let mut ends = Map::new();
    for mut job in shop.here.all_jobs(&[]) {
        let id = job["id"].as_str().expect("an id").to_owned();
        job["bookings"] = bookings
            .iter()
            .filter(|booked| **booked == id)
            .count()
            .into();
        if let Some(Ok(result)) = job["result"].as_str().map(serde_json::from_str::<Value>) {
            job["result"] = result;
        }
        ends.insert(id, job);
    }
    ends.into()
}

/// New jobs for the release's `.sql` files and webhooks. The application answers these ids with their statuses.
fn enqueue_new_jobs(shop: &Shop) {
    let values = r#"{"text": "é'; --", "whole": 9007199254740993, "yes": true, "nothing": null, "exact": 12.50,
        "order": {"lines": {"count": 3}}, "list": [1, 2]}"#;
    shop.here
        .ok(&["enqueue", "parameters", values, "--id", "new-parameters"]);
    let mut jobs = vec![
        json!({"kind": "book", "id": "new-without-key", "queue": "shop", "payload": {"customer": {}}}),
        json!({"kind": "half_written", "id": "new-half-written", "max_attempts": 1}),
        json!({"kind": "half_committed", "id": "new-half-committed", "max_attempts": 1}),
    ];
    jobs.extend(
        [201, 204, 422, 500].map(|status| json!({"kind": "nudge", "id": format!("new-{status}")})),
    );
    let lines: Vec<String> = jobs.iter().map(Value::to_string).collect();
    std::fs::write(shop.here.dir.path().join("jobs.ndjson"), lines.join("\n")).expect("a file");
    shop.here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
}

fn what_was_stored_is_shown_as_it_was_and_goes_on(on: StoreKind) {
    let shop = Shop::stored(on);
    let here = &shop.here;
    THIRD.assert_answers(here, name_of(on));

    enqueue_new_jobs(&shop);
    here.ok(&["job", "retry", "holder", "dead-then-retried", "large"]);
    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["queue", "resume", "book"]);
    let _runner = here.runner_with(&[], &VARIABLES);

    let before = THIRD.json(&format!("{}.ends.json", name_of(on)));
    let mut now = Value::Null;
    poll(SOON, || {
        now = shop
            .column("select job from hourhand_outbox where state = 0")
            .is_empty()
            .then(|| ends(&shop))?;
        before
            .as_object()?
            .iter()
            .all(|(id, end)| now[id]["state"] == end["state"])
            .then_some(())
    });
    assert_holds("ends", &before, &now);
    assert!(
        now["sent-deleted"].is_null(),
        "the outbox's mark covers the row of this deleted job"
    );
    assert_in_order(here, &["ordered-1", "ordered-2", "ordered-3"]);
    assert_in_order(here, &["limited-1", "limited-2"]);
    assert_in_order(here, &["holder", "held"]);
    assert_in_order(here, &["member-5", "batch-last"]);
    let facts = &now["facts"]["result"]["rows"][0];
    assert_holds(
        "facts",
        &json!({"id": "facts", "attempt": 1, "scheduled_for": null}),
        facts,
    );

    assert_webhooks(&shop);
}

/// The `Webhook-Signature` of a request with the key in one of the [`VARIABLES`].
fn signature(request: &Seen, variable: &str) -> String {
    let (_, secret) = VARIABLES
        .iter()
        .find(|(name, _)| *name == variable)
        .expect("a variable");
    let key = BASE64_STANDARD
        .decode(secret.trim_start_matches("whsec_"))
        .expect("Base64");
    let [id, time] =
        ["webhook-id", "webhook-timestamp"].map(|name| request.header(name).expect(name));
    let signed = [format!("{id}.{time}.").as_bytes(), &request.body].concat();
    format!("v1,{}", BASE64_STANDARD.encode(hmac_sha256(&key, &signed)))
}

/// Fails unless the application got the requests that the release sends, with the same `Webhook-Id`.
fn assert_webhooks(shop: &Shop) {
    let (mut calls, mut ids) = (Map::new(), BTreeMap::new());
    for request in shop
        .application
        .seen()
        .iter()
        .filter(|seen| seen.target.starts_with("/jobs/notify"))
    {
        let body: Value = serde_json::from_slice(&request.body).expect("JSON");
        let id = body["id"].as_str().expect("an id").to_owned();
        let signatures = request.header("webhook-signature").expect("signatures");
        for variable in ["OLD_SECRET", "NEW_SECRET"] {
            assert!(
                signatures.contains(&signature(request, variable)),
                "{id} is not signed with {variable}"
            );
        }
        let headers = ["Content-Type", "X-Tenant", "Authorization"]
            .map(|name| (name, request.header(&name.to_lowercase())));
        let call = json!({
            "request": format!("{} {}", request.method, request.target),
            "headers": BTreeMap::from(headers),
            "trace": request.header("traceparent").map_or("", |header| &header[3..35]),
            "body": body,
        });
        ids.insert(id.clone(), request.header("webhook-id").map(str::to_owned));
        calls.insert(id, call);
    }
    assert_holds("requests", &THIRD.json("calls.json"), &calls.into());
    assert_holds("Webhook-Id", &shop.known["webhook_ids"], &json!(ids));
}

fn stored_tokens_get_the_answers_and_the_metrics_that_they_got(on: StoreKind) {
    let shop = Shop::stored(on);
    let runner = shop
        .here
        .runner_with(&["--http", "127.0.0.1:0"], &VARIABLES);
    let api = api_of(&runner, &shop.here);
    eventually(
        "the runner reports its versions, and has read the outbox",
        SOON,
        || {
            let runners = api.get("/v1/runners").json();
            let runner = runners["items"]
                .as_array()?
                .iter()
                .find(|runner| runner["live"] == true)?;
            let is_read = shop
                .column("select job from hourhand_outbox where state = 0")
                .is_empty();
            (runner["versions"]["sql_steps"].is_object() && is_read).then_some(())
        },
    );
    THIRD.assert_requests(&api, on);

    let application = THIRD.with_token(&api, on, Some("application"));
    let repeat = |payload: &str| {
        let headers = [
            ("Content-Type", "application/json"),
            ("Idempotency-Key", "request-1"),
        ];
        // The store has a hash of these bytes.
        let job = format!(
            r#"{{"kind": "book", "queue": "later", "payload": {payload}, "at": "2090-01-01T00:00:00.000Z"}}"#
        );
        application.send("POST", "/v1/jobs", &headers, Some(&job))
    };
    assert_eq!(
        repeat("1").status,
        422,
        "another job with the same Idempotency-Key"
    );
    let kept = json!({"id": shop.known["idempotent_id"], "result": "kept"});
    assert_holds(
        "a repeated request",
        &kept,
        &repeat(r#"{"customer": {"name": "ada"}}"#).json(),
    );

    THIRD.assert_metrics(&api);
}
