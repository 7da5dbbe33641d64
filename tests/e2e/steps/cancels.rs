//! A cancel means the id, and its answer is true.

use serde_json::{Value, json};

use super::acceptance::{with_database, write, written};
use super::{Sagas, saga};
use crate::databases::shop::with;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::database::Database;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    the_answer_shows_whether_an_attempt_had_started
    each_cancel_of_a_quick_loop_ends_it
    a_cancelled_job_completes_from_its_receipt_without_its_hand_over
    a_cancelled_run_stores_the_step_of_its_receipt_and_starts_no_other
    a_job_that_is_cancelled_after_a_copy_completes_from_its_receipt
    only_a_lost_attempt_with_a_transaction_defers_a_cancel
    a_cancel_whose_row_is_older_than_a_hand_over_ends_the_loop
}

/// The keys `result`, `state` and `started` of the answer.
fn cancel(sagas: &Sagas, id: &str) -> Value {
    let answer = &sagas.here.json(&["job", "cancel", id])["items"][0];
    json!([answer["result"], answer["state"], answer["started"]])
}

fn errand(id: &str, work: Value) -> Value {
    with(saga(id, work), "kind", "errand")
}

/// Lets the job at the gate `commit` write, and kills its runner before the store has the outcome.
fn crash_after_commit(sagas: &mut Sagas, db: &Database, mut runner: Runner) {
    sagas.gates.wait_for("commit", 1);
    sagas.store.begin_outage();
    sagas.gates.open("commit");
    eventually("the job commits", || {
        (!written(db, "order").is_empty()).then_some(())
    });
    runner.kill();
    sagas.store.end_outage();
}

fn the_answer_shows_whether_an_attempt_had_started(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let request = json!([{"get": sagas.gate("request")}]);
    sagas.enqueue(&[
        with(errand("waiting", request.clone()), "delay", "1h"),
        errand("running", request),
        saga("parked", json!([{"sleep": "rest"}])),
    ]);
    sagas.gates.wait_for("request", 1);
    sagas.parked("parked", 1);

    assert_eq!(
        cancel(&sagas, "waiting"),
        json!(["cancelled", "cancelled", false])
    );
    assert_eq!(
        cancel(&sagas, "parked"),
        json!(["cancelled", "cancelled", true])
    );

    // A busy machine may answer `asked`.
    assert_eq!(cancel(&sagas, "running")[2], true);
    sagas.ended("running");
    let repeated = sagas.here.ok(&["job", "cancel", "running", "waiting"]);
    assert_eq!(
        repeated,
        "running cancelled, but an attempt had started: check what it has done\nwaiting cancelled\n"
    );
}

fn each_cancel_of_a_quick_loop_ends_it(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);

    for number in 0..10 {
        let id = format!("loop-{number}");
        sagas.enqueue(&[saga(&id, json!([{"forever": []}]))]);
        eventually("the loop hands over", || {
            sagas.here.job(&id)["meta"]["hourhand.parent"]
                .is_string()
                .then_some(())
        });

        sagas.here.ok(&["job", "cancel", &id]);
        sagas.here.job_in(&id, "cancelled");
    }
}

fn a_cancelled_job_completes_from_its_receipt_without_its_hand_over(store: StoreKind) {
    let (mut sagas, db) = with_database(store);
    let work = json!([
        {"sql": "insert into writes values ('{id}', 'close')", "get": sagas.gate("commit")},
        {"enqueue": {"kind": "mail", "id": "confirmation"}},
        {"enqueue": {"id": "{id}"}},
    ]);
    sagas.enqueue(&[with(errand("order", work), "max_attempts", 1)]);
    let runner = sagas.here.runner(&[]);
    crash_after_commit(&mut sagas, &db, runner);

    assert_eq!(cancel(&sagas, "order"), json!(["asked", "running", true]));
    let _runner = sagas.here.runner(&[]);
    sagas.here.job_in("order", "cancelled");

    let completed = sagas.here.all_jobs(&["--state", "completed"]);
    assert_eq!(completed.len(), 1, "{completed:#?}");
    assert_eq!(sagas.here.job("confirmation")["state"], "ready");
    assert_eq!(written(&db, "order"), "close");
    assert_eq!(
        cancel(&sagas, "order"),
        json!(["cancelled", "cancelled", true])
    );
}

fn a_cancelled_run_stores_the_step_of_its_receipt_and_starts_no_other(store: StoreKind) {
    let (mut sagas, db) = with_database(store);
    let charge = with(write("charge"), "get", sagas.gate("commit"));
    let charge = with(charge, "enqueue", json!({"kind": "mail", "id": "invoice"}));
    sagas.enqueue(&[saga("order", [charge, write("ship")])]);
    let runner = sagas.here.runner(&[]);
    crash_after_commit(&mut sagas, &db, runner);

    cancel(&sagas, "order");
    let _runner = sagas.here.runner(&[]);
    sagas.here.job_in("order", "cancelled");

    assert_eq!(sagas.here.job("invoice")["state"], "ready");
    assert_eq!(written(&db, "order"), "charge");
}

fn a_job_that_is_cancelled_after_a_copy_completes_from_its_receipt(store: StoreKind) {
    let (mut sagas, db) = with_database(store);
    let work = json!([
        {"sql": "insert into writes values ('{id}', 'close')", "get": sagas.gate("commit")},
        {"enqueue": {"kind": "mail", "id": "confirmation"}},
    ]);
    sagas.enqueue(&[errand("order", work)]);
    // The copy waits for this lease to expire.
    let runner = sagas.here.runner(&["--lease", "15s"]);
    crash_after_commit(&mut sagas, &db, runner);

    let target = store.start();
    let url = target.url();
    sagas
        .here
        .ok(&["store", "copy", "--from", &sagas.store.url(), "--to", &url]);
    let answer = sagas
        .here
        .json(&["job", "cancel", "order", "--store", &url]);
    assert_eq!(answer["items"][0]["result"], "asked");

    let _runner = sagas.here.runner(&["--store", &url]);
    let there = Hourhand::new(&url, &[]);
    there.job_in("order", "completed");
    assert_eq!(there.job("confirmation")["state"], "ready");
    assert_eq!(written(&db, "order"), "close");
}

fn only_a_lost_attempt_with_a_transaction_defers_a_cancel(store: StoreKind) {
    let (sagas, db) = with_database(store);
    sagas.here.install("sql_steps", "request");
    let grant = format!(
        "timeout = '10m'\nallow.http = ['{}']\nallow.http_limits.timeout = '10m'",
        sagas.gates.web.url("")
    );
    sagas.here.manifest("request", &grant);

    let mut runner = sagas.here.runner(&[]);
    eventually("a heartbeat has the kinds", || {
        let runners = sagas.here.ok(&["runner", "list", "--json"]);
        runners.contains("\"request\"").then_some(())
    });
    let work = json!([{"get": sagas.gate("started"), "sql": "insert into writes values ('{id}', 'close')"}]);
    let request = json!({"steps": [sagas.gates.step("started")]});
    sagas.enqueue(&[
        with(errand("writing", work), "queue", "shop"),
        json!({"kind": "request", "queue": "shop", "id": "requesting", "payload": request}),
    ]);
    sagas.gates.wait_for("started", 2);
    sagas.here.ok(&["queue", "pause", "shop"]);
    runner.kill();

    let _runner = sagas.here.runner(&[]);
    sagas.here.job_in("writing", "ready");
    assert_eq!(
        cancel(&sagas, "requesting"),
        json!(["cancelled", "cancelled", true])
    );
    assert_eq!(cancel(&sagas, "writing"), json!(["asked", "ready", true]));

    for change in [
        ["reschedule", "writing", "--delay=1h"],
        ["edit", "writing", "[]"],
    ] {
        let refused = sagas.here.run(&[&["job"], &change[..]].concat());
        assert_eq!(refused.status.code(), Some(4), "{change:?}");
    }
    let exported = sagas.here.ok(&["job", "list", "--ndjson"]);
    assert_eq!(exported, "");

    sagas.gates.open("started");
    sagas.here.ok(&["queue", "resume", "shop"]);
    assert_eq!(sagas.ended("writing")["state"], "cancelled");
    assert_eq!(sagas.gates.arrivals("started"), 2);
    assert_eq!(written(&db, "writing"), "");
}

fn a_cancel_whose_row_is_older_than_a_hand_over_ends_the_loop(store: StoreKind) {
    let (sagas, db) = with_database(store);
    db.sql(hourhand_sql::outbox::schema(db.kind.dialect()));
    sagas.here.settings(&format!(
        "{}\noutbox = {{ kinds = ['saga'] }}",
        db.settings()
    ));
    let _runner = sagas.here.runner(&[]);

    let next_run = json!({"kind": "saga", "id": "{id}", "payload": [{"sleep": "month"}]});
    sagas.enqueue(&[saga("subscription", json!([{"enqueue": next_run}]))]);
    sagas.parked("subscription", 1);

    // As if its transaction had been open since before the hand-over.
    db.sql(
        r#"insert into hourhand_outbox (action, job, created_at)
        values ('cancel', '{"id": "subscription"}', '2020-01-01 00:00:00')"#,
    );
    let result = eventually("the row is sent", || {
        db.rows("select result from hourhand_outbox where state = 1")
            .concat()
            .pop()
    });
    assert_eq!(result, "cancelled");
    sagas.here.job_in("subscription", "cancelled");
}
