//! The store of the third release, with the receipts, the outbox and the webhooks of its application.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hourhand_harness::inputs::signing::hmac_sha256;
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::third::ShopDeployment;
use hourhand_harness::released::{
    THIRD, VARIABLES, assert_in_order, column, is_outbox_drained, name_of,
};
use hourhand_harness::servers::mock_http::ReceivedRequest;
use hourhand_harness::waiting::{PATIENCE, poll};
use serde_json::{Map, Value, json};

use crate::STORE;

/// The jobs that have ended, and those that wait for a far due time, by their ids. `bookings` counts how often a job has written.
fn ends(shop: &ShopDeployment) -> Value {
    let bookings = column(&shop.here, "select job from bookings");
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
fn enqueue_new_jobs(shop: &ShopDeployment) {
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
    shop.here.enqueue_all(&jobs);
}

#[test]
fn stored_data_reads_unchanged_and_its_jobs_continue() {
    let shop = ShopDeployment::stored(STORE);
    let here = &shop.here;
    THIRD.assert_answers(here, name_of(STORE));

    enqueue_new_jobs(&shop);
    here.ok(&[
        "job",
        "retry",
        "--again",
        "holder",
        "dead-then-retried",
        "large",
    ]);
    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["queue", "resume", "book"]);
    let _runner = here.runner_with(&[], &VARIABLES);

    let before = THIRD.json(&format!("{}.ends.json", name_of(STORE)));
    let mut now = Value::Null;
    poll(PATIENCE, || {
        now = is_outbox_drained(here).then(|| ends(&shop))?;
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
fn signature(request: &ReceivedRequest, variable: &str) -> String {
    let (_, secret) = VARIABLES
        .iter()
        .find(|(name, _)| *name == variable)
        .expect("a variable");
    let key = BASE64_STANDARD
        .decode(secret.trim_start_matches("whsec_"))
        .expect("Base64");

    let id = request.header("webhook-id").expect("an id");
    let time = request.header("webhook-timestamp").expect("a timestamp");
    let signed = [format!("{id}.{time}.").as_bytes(), &request.body].concat();
    format!("v1,{}", BASE64_STANDARD.encode(hmac_sha256(&key, &signed)))
}

/// Fails unless the application got the requests that the release sends, with the same `Webhook-Id`.
fn assert_webhooks(shop: &ShopDeployment) {
    let mut calls = Map::new();
    let mut ids = BTreeMap::new();
    for request in shop
        .application
        .requests()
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
