//! The three example workflows write the right rows.

use std::fs;

use serde_json::{Value, json};

use super::acceptance::with_database;
use super::{Sagas, event, event_with_id};
use crate::databases::shop::with;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::paths;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

fn build_and_install(sagas: &Sagas, file: &str) {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join(file);
    fs::copy(
        paths::repository().join("examples/workflows").join(file),
        &source,
    )
    .unwrap();

    let module = build(&source).unwrap_or_else(|error| panic!("{error}"));
    fs::copy(
        module,
        sagas.here.handlers().join(file).with_extension("wasm"),
    )
    .unwrap();
}

fn enqueue<const N: usize>(sagas: &Sagas, kind: &str, jobs: [Value; N]) {
    sagas.enqueue(&jobs.map(|job| with(job, "kind", kind)));
}

#[test]
fn an_order_ships_after_a_failed_payment_and_a_good_one() {
    let (sagas, db) = with_database(StoreKind::Redis);
    db.sql("create table orders (id bigint, state text)");
    sagas.here.install("order_payment", "order_payment");
    sagas
        .here
        .manifest("order_payment", "timeout = '10m'\nallow.sql.shop = 'write'");
    let _runner = sagas.here.runner(&[]);

    let payment = |to, status| {
        with(
            event_with_id(to, "payment", status),
            "payload",
            json!({"status": status}),
        )
    };
    let jobs = [
        json!({"id": "a", "payload": 1}),
        json!({"id": "b", "payload": 2}),
        payment("a", "failed"),
        payment("a", "paid"),
        payment("b", "failed"),
        event("b", "cancelled", true),
    ];
    enqueue(&sagas, "order_payment", jobs);

    assert_eq!(
        ["a", "b"].map(|id| sagas.result(id)),
        ["shipped", "cancelled"]
    );
    let states = db.rows("select state from orders order by id").concat();
    assert_eq!(states, ["shipped", "cancelled"]);
}

#[test]
fn a_subscription_charges_its_last_price_through_a_hand_over() {
    let (sagas, db) = with_database(StoreKind::Sqlite);
    db.sql("create table charges (subscription text, month integer, cents integer)");
    build_and_install(&sagas, "subscription.ts");
    let manifest = "timeout = '10m'\nallow.sql.shop = 'write'\nallow.enqueue = ['subscription']";
    sagas.here.manifest("subscription", manifest);
    let _runner = sagas.here.runner(&[]);

    let price = |id, cents| with(event_with_id("ada", "price", id), "payload", cents);
    let run = json!({"id": "ada", "payload": {"cents": 100, "monthMs": 3_600_000}});
    enqueue(
        &sagas,
        "subscription",
        [run, price("a", 200), price("b", 300)],
    );
    for month in 1..=12 {
        sagas.parked("ada", 2 * month + 2);
        sagas.here.ok(&["job", "wake", "ada"]);
    }
    sagas.parked("ada", 2);
    enqueue(&sagas, "subscription", [event("ada", "cancel", true)]);

    assert_eq!(sagas.result("ada"), "cancelled");
    let charges = "select cents, count(*), max(month) from charges group by cents order by cents";
    assert_eq!(db.rows(charges), [["100", "1", "1"], ["300", "12", "13"]]);
}

#[test]
fn a_transfer_refunds_a_refusal_but_no_unknown_outcome() {
    let (sagas, db) = with_database(StoreKind::Sqlite);
    db.sql(
        "create table accounts (id text, cents bigint); insert into accounts values ('ada', 111)",
    );
    // The name of the account is the bank's status.
    let bank = MockHttpServer::start(|seen| {
        let deposit: Value = serde_json::from_slice(&seen.body).unwrap();
        MockReply::status(deposit["account"].as_str().unwrap().parse().unwrap())
    });
    build_and_install(&sagas, "transfer.py");
    let url = bank.url("");
    let manifest = format!(
        "timeout = '10m'\nretry.attempts = 1\nallow.sql.shop = 'write'\nallow.http = ['{url}']\nallow.env.BANK_URL = '{url}'"
    );
    sagas.here.manifest("transfer", &manifest);
    let _runner = sagas.here.runner(&[]);

    let transfer =
        |(to, cents)| json!({"id": to, "payload": {"from": "ada", "to": to, "cents": cents}});
    enqueue(
        &sagas,
        "transfer",
        [("200", 1), ("402", 10), ("500", 100)].map(transfer),
    );
    sagas.parked("500", 3);
    enqueue(&sagas, "transfer", [event("500", "confirmed", true)]);

    let results = ["200", "402", "500"].map(|id| sagas.result(id));
    assert_eq!(results, ["transferred", "refunded", "transferred"]);
    assert_eq!(db.number("select cents from accounts"), 10);
}
