//! The tokens and the HTTP API of the third release. tests/released/README.md describes its stores.

use serde_json::json;

use hourhand_harness::api::api_of;
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::third::ShopDeployment;
use hourhand_harness::released::{THIRD, VARIABLES, is_outbox_drained};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

mod files;
mod records;
mod releases;

on_both_stores! {
    stored_tokens_get_the_answers_that_they_got
}

fn stored_tokens_get_the_answers_that_they_got(on: StoreKind) {
    let shop = ShopDeployment::stored(on);
    let runner = shop
        .here
        .runner_with(&["--http", "127.0.0.1:0"], &VARIABLES);
    let api = api_of(&runner, &shop.here);
    eventually(
        "the runner reports its versions, and has read the outbox",
        || {
            let runners = api.get("/v1/runners").json();
            let runner = runners["items"]
                .as_array()?
                .iter()
                .find(|runner| runner["live"] == true)?;
            let is_read = is_outbox_drained(&shop.here);
            (runner["versions"]["sql_steps"].is_object() && is_read).then_some(())
        },
    );
    THIRD.assert_requests(&api, on, "api");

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
}
