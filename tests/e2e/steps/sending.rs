//! The ways to send an event: the command, NDJSON, the API, an outbox row, the spool and the Rust client.

use std::fs;

use hourhand_client::Client;
use hourhand_core::job::NewJob;
use hourhand_core::steps::EVENT_BYTES_MAX;
use serde_json::{Value, json};

use super::{Sagas, event, saga};
use crate::databases::shop::{result, with};
use hourhand_harness::api::runner_with_api;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    each_way_reaches_its_run
    the_sender_of_a_duplicate_gets_repeat
}
on_one_store! {
    Sqlite: wrong_events_are_rejected a_limit_key_in_the_payload_holds_no_event;
    Redis: a_transaction_starts_a_run_and_its_first_event_wins;
}

fn waiting(id: &str) -> Value {
    saga(id, [json!({"wait": "paid"})])
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn each_way_reaches_its_run(store: StoreKind) {
    let sagas = Sagas::new(store);
    let (_runner, api) = runner_with_api(&sagas.here, &[]);
    let long = "x".repeat(200);
    let ids = ["command", "flags", &long, "4", "meta", "rust"];
    sagas.enqueue(&ids.map(waiting));
    sagas.enqueue(&[with(waiting("elsewhere"), "queue", "other")]);

    let printed = sagas.here.ok(&words("send saga command paid 1 --wait"));
    assert!(
        printed.starts_with("command@paid\n") && printed.contains("\"delivered\""),
        "{printed}"
    );
    sagas.here.ok(&words(
        "enqueue saga 2 --meta hourhand.to=flags --meta hourhand.event=paid",
    ));
    sagas.enqueue(&[event(&long, "paid", 3)]);

    let bound = api.with_token(
        &sagas.here,
        "shop",
        &words("--role enqueue --kinds saga --queues saga"),
    );
    let post = |job: Value| bound.post("/v1/jobs", &job.to_string());
    assert_eq!(
        post(with(event("elsewhere", "paid", 0), "queue", "other")).status,
        403
    );
    assert_eq!(
        post(with(event("", "paid", 4), "to", 4)).json()["id"],
        "4@paid"
    );
    let meta = json!({"hourhand.to": "meta", "hourhand.event": "paid"});
    assert_eq!(
        post(json!({"kind": "saga", "payload": 5, "meta": meta})).json()["id"],
        "meta@paid"
    );

    let meta = vec![
        ("hourhand.to".into(), "rust".into()),
        ("hourhand.event".into(), "paid".into()),
    ];
    let job = NewJob {
        meta,
        payload: "6".into(),
        ..NewJob::new("saga".parse().unwrap())
    };
    let enqueue = async { Client::new(sagas.store.open()).enqueue(&[job]).await };
    tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(enqueue)
        .unwrap();

    for (id, value) in ids.into_iter().zip(1..) {
        assert_eq!(sagas.result(id), json!([value]), "{id}");
    }
    for id in ["flags@paid", "rust@paid"] {
        assert_eq!(sagas.result(id), "delivered");
    }
    assert_eq!(
        sagas
            .here
            .json(&words("send saga elsewhere paid --queue other"))["result"],
        "created"
    );
    assert_eq!(sagas.result("elsewhere"), json!([true]));
    assert_eq!(
        result(&sagas.here.json(&words("send saga command other --wait"))),
        "too_late"
    );
    assert_eq!(
        sagas
            .here
            .run(&words("send saga unknown paid --wait"))
            .status
            .code(),
        Some(1)
    );
}

fn the_sender_of_a_duplicate_gets_repeat(store: StoreKind) {
    let sagas = Sagas::new(store);
    sagas.here.ok(&words("queue pause saga"));
    sagas.enqueue(&[waiting("a")]);
    let (_runner, api) = runner_with_api(&sagas.here, &[]);
    let post = |path, key, value: i32| {
        let headers = [
            ("Idempotency-Key", key),
            ("Content-Type", "application/json"),
        ];
        api.send(
            "POST",
            path,
            &headers,
            Some(&event("a", "paid", value).to_string()),
        )
    };
    let first = post("/v1/jobs", "first", 1);
    assert!(
        first.status == 201 && !first.head.to_lowercase().contains("warning"),
        "{first:?}"
    );
    assert_eq!(post("/v1/jobs", "first", 1).json()["result"], "kept");
    assert_eq!(post("/v1/jobs", "first", 2).status, 422);
    let second = post("/v1/jobs?wait=1ms", "second", 1);
    assert_eq!(
        (second.status, &second.json()["result"]),
        (202, &json!("kept"))
    );

    let mut third = sagas.here.spawn_logged(
        sagas.here.command(&words("send saga a paid 1 --wait")),
        |_| {},
    );
    third.logs("nothing was enqueued");
    sagas.here.ok(&words("queue resume saga"));
    assert!(third.wait().success());
    third.logs("\"repeat\"");
    assert_eq!(
        (sagas.result("a"), sagas.result("a@paid")),
        (json!([1]), json!("delivered"))
    );

    assert_eq!(post("/v1/jobs", "first", 1).status, 201);
    assert_eq!(sagas.result("a@paid"), "repeat");
}

fn wrong_events_are_rejected(store: StoreKind) {
    let sagas = Sagas::new(store);
    let rejects = |line: &str, part: &str| {
        let output = sagas.here.run(&words(line));
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && message.contains(part),
            "{line}: {output:?}"
        );
    };
    rejects("send saga a b@c", "expected no @");
    rejects("enqueue saga --meta hourhand.to=a", "expected both");
    rejects(
        "cron add n @daily saga --meta hourhand.to=a --meta hourhand.event=b",
        "no reserved one",
    );
    for (key, value, part) in [
        ("to", Value::Null, "event: expected the id of its workflow"),
        ("event", Value::Null, "to: expected the name of an event"),
        ("id", json!("b"), "no id"),
        ("event_id", json!("x".repeat(101)), "1 to 100 bytes"),
        ("delay", json!("1m"), "no due time"),
        ("ordering_key", json!("b"), "no key"),
        ("priority", json!("low"), "no priority"),
        ("timeout", json!("1s"), "no timeout"),
        (
            "payload",
            json!("x".repeat(EVENT_BYTES_MAX - 1)),
            "event of 61441 bytes",
        ),
    ] {
        let line = with(event("a", "paid", 1), key, value).to_string();
        fs::write(sagas.here.dir.path().join("wrong.ndjson"), line).unwrap();
        rejects("enqueue --ndjson wrong.ndjson", part);
    }
}

fn a_limit_key_in_the_payload_holds_no_event(store: StoreKind) {
    let sagas = Sagas::new(store);
    sagas.manifest("fleet.key = { from = '/0/log', concurrency = 1 }");
    let busy = json!([{"step": "busy", "log": "acme", "get": sagas.gate("busy")}]);
    sagas.enqueue(&[saga("busy", busy), waiting("a")]);
    let _runner = sagas.here.runner(&[]);
    sagas.gates.wait_for("busy", 1);
    sagas.enqueue(&[event("a", "paid", json!([{"log": "acme"}]))]);
    assert_eq!(sagas.result("a"), json!([[{"log": "acme"}]]));
    sagas.gates.open("busy");
}

fn a_transaction_starts_a_run_and_its_first_event_wins(store: StoreKind) {
    let (sagas, db) = (Sagas::new(store), DatabaseKind::Sqlite.start());
    db.sql(hourhand_sql::outbox::schema(db.kind.dialect()));
    let settings = format!("{}\noutbox = {{ kinds = ['saga'] }}", db.settings());
    fs::write(sagas.here.dir.path().join("hourhand.toml"), settings).unwrap();
    sagas.here.manifest("saga", "");
    let rows = [
        waiting("a"),
        event("a", "paid", 1),
        event("a", "paid", 1),
        event("a", "paid", 2),
        event("b", "paid", 3),
        waiting("b"),
    ];
    let rows = rows.map(|job| format!("('{job}')")).join(", ");
    db.sql(&format!("insert into hourhand_outbox (job) values {rows}"));
    let _runner = sagas.here.runner(&[]);
    let results = eventually("the rows are sent", || {
        let sent = db
            .rows("select result from hourhand_outbox where state = 1 order by seq")
            .concat();
        (sent.len() == 6).then_some(sent)
    });
    assert_eq!(
        results,
        [
            "created", "created", "kept", "created", "created", "created"
        ]
    );
    assert_eq!(
        (sagas.result("a"), sagas.result("b")),
        (json!([1]), json!([3]))
    );
}

#[test]
fn an_event_waits_in_the_spool() {
    let mut sagas = Sagas::on(StoreKind::Redis.start_durable(), None);
    sagas.enqueue(&[waiting("a")]);
    sagas.store.begin_outage();
    let sent = sagas.here.json(&words("send saga a paid 1 --spool=on"));
    assert_eq!(
        (&sent["id"], &sent["result"]),
        (&json!("a@paid"), &json!("spooled"))
    );
    sagas.store.end_outage();
    let _runner = sagas.here.runner(&["--spool=on"]);
    assert_eq!(sagas.result("a"), json!([1]));
}
