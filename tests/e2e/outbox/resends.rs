//! A resent row gets the result that it had at first, and a batch has the effect of its rows one by one.

use serde_json::{Value, json};

use super::{Row, enqueue, order, reschedule};
use crate::databases::shop::{Shop, events, fail, job, with};
use hourhand_harness::servers::database::DatabaseKind::Sqlite;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    each_row_that_made_a_job_writes_once_after_a_loss
    a_job_that_an_operator_had_cancelled_does_not_come_back_before_its_successor
    after_a_loss_a_row_still_moves_a_job_that_was_never_due
    after_a_loss_only_an_overdue_snooze_gives_way_to_a_repeat
    a_resent_job_that_fails_gives_way_to_a_debounce
    a_resent_row_that_moved_a_job_makes_no_second_one
    a_replaced_job_keeps_its_place_in_its_key
    a_cancel_does_not_delay_its_id_in_another_queue
}
on_one_store! {
    Sqlite: a_lost_debounced_job_is_not_postponed_over_the_next_row;
    Redis: a_new_batch_gets_its_last_job_beside_a_lost_one;
}

/// A job with this id that writes `name`.
fn writing_as(shop: &Shop, id: &str, name: &str) -> Value {
    with(shop.writing("write", name), "id", id)
}

fn debounced(job: Value) -> Value {
    with(
        with(job, "id_until", "started"),
        "on_conflict",
        "reschedule",
    )
}

fn written(shop: &Shop) -> Vec<String> {
    shop.db
        .rows("select job from writes order by rowid")
        .concat()
}

fn each_row_that_made_a_job_writes_once_after_a_loss(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    if store == StoreKind::Sqlite {
        // As in version 0.3.
        shop.db
            .sql("alter table hourhand_outbox drop column result");
    }
    let mut runner = shop.runner();
    shop.send(&[enqueue(debounced(writing_as(&shop, "product", "first")))]);
    shop.here.job_in("product", "completed");
    let second = debounced(writing_as(&shop, "product", "second"));
    shop.send(&[enqueue(with(second, "delay", "1h"))]);

    runner.stop();
    shop.store.wipe();
    let _runner = shop.runner();
    shop.send(&[reschedule("product", "0s")]);

    shop.ended();
    assert_eq!(written(&shop), ["first", "second"]);
}

fn a_job_that_an_operator_had_cancelled_does_not_come_back_before_its_successor(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let later = |name| with(writing_as(&shop, "x", name), "delay", "30d");
    let mut runner = shop.runner();
    shop.send(&[enqueue(later("cancelled"))]);
    shop.here.ok(&["job", "cancel", "x"]);
    shop.send(&[enqueue(with(later("successor"), "on_conflict", "replace"))]);

    runner.stop();
    shop.store.wipe();
    let _runner = shop.runner();
    shop.send(&[reschedule("x", "0s")]);

    assert_eq!(shop.ended().len(), 1);
    assert_eq!(written(&shop), ["successor"]);
}

fn after_a_loss_a_row_still_moves_a_job_that_was_never_due(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let job = shop.writing("write", "x");
    let mut runner = shop.runner();
    shop.send(&[enqueue(with(job.clone(), "delay", "30d"))]);

    runner.stop();
    shop.store.wipe();
    let _runner = shop.runner();
    shop.send(&[reschedule("x", "20d")]);
    shop.send(&[enqueue(with(job, "on_conflict", "reschedule"))]);

    assert_eq!(shop.ended().len(), 1);
    assert_eq!(written(&shop), ["x"]);
}

fn after_a_loss_only_an_overdue_snooze_gives_way_to_a_repeat(store: StoreKind) {
    let mut shop = Shop::with_outbox(store, Sqlite.start());
    let row = |id| {
        let resting = job("write", id, &[json!({"do": "snooze", "ms": 3_600_000})]);
        enqueue(with(resting, "id_until", "ended"))
    };
    let mut runner = shop.runner();
    shop.send(&[row("far"), row("overdue")]);
    for id in ["far", "overdue"] {
        eventually("the job snoozes", || {
            events(&shop.here.job(id), "snoozed").pop().map(drop)
        });
    }
    shop.here.ok(&["queue", "pause", "write"]);
    shop.here
        .ok(&["job", "reschedule", "overdue", "--delay", "0s"]);

    let backup = shop.store.backup();
    shop.send(&[enqueue(order("lost"))]);
    runner.stop();
    shop.store.restore(&backup);
    let _runner = shop.runner();
    eventually("the lost row is resent", || {
        shop.jobs().contains_key("lost").then_some(())
    });

    // The overdue job may have completed in the lost period.
    shop.send(&[row("far"), row("overdue")]);
    let query = "select result from hourhand_outbox where seq > 3 order by seq";
    assert_eq!(shop.db.rows(query).concat(), ["kept", "created"]);
}

fn a_resent_job_that_fails_gives_way_to_a_debounce(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let job = job("write", "product", &[fail()]);
    let row = || enqueue(with(job.clone(), "on_conflict", "reschedule"));
    let mut runner = shop.runner();
    shop.send(&[row()]);

    runner.stop();
    shop.store.wipe();
    shop.here
        .manifest("write", "retry = { attempts = 2, base = '1h' }");
    let _runner = shop.runner();
    eventually("the resent job waits for its retry", || {
        let job = shop.jobs().remove("product")?;
        (job["state"] == "scheduled" && job["attempt"] == 1).then_some(())
    });

    // The job may have written in the lost period, and would then complete from its receipt.
    shop.send(&[row()]);
    let query = "select result from hourhand_outbox order by seq";
    assert_eq!(shop.db.rows(query).concat(), ["created", "created"]);
}

#[test]
fn a_row_that_waits_for_a_restored_store_does_not_join_a_job_that_has_written() {
    let mut shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    let runner = shop.runner();
    shop.here.ok(&["queue", "pause", "write"]);
    shop.send(&[enqueue(debounced(writing_as(&shop, "product", "first")))]);
    let backup = shop.store.backup();
    shop.here.ok(&["queue", "resume", "write"]);
    shop.here.job_in("product", "completed");

    shop.store.begin_outage();
    shop.insert(&[enqueue(debounced(writing_as(&shop, "product", "second")))]);
    runner.logs("cannot drain the outbox table");
    shop.store.restore(&backup);
    shop.drained();
    shop.here.ok(&["queue", "resume", "write"]);

    shop.ended();
    assert_eq!(written(&shop), ["first", "second"]);
}

#[test]
fn a_table_without_the_column_keeps_each_result_that_a_resend_needs() {
    let shop = Shop::with_outbox(StoreKind::Sqlite, Sqlite.start());
    shop.db
        .sql("alter table hourhand_outbox drop column result");
    let _runner = shop.runner();

    let settings = [
        ("priority", "high"),
        ("on_conflict", "replace"),
        ("id_until", "ended"),
        ("deadline", "2h"),
        ("expires_in", "2h"),
        ("after_batch", "import"),
    ];
    let row = |(key, value)| enqueue(with(json!({"kind": "order_close", "id": key}), key, value));
    shop.send(&settings.map(row));

    let errors = shop
        .db
        .rows("select error from hourhand_outbox order by seq")
        .concat();
    assert!(errors[0].starts_with("[owner "), "{errors:?}");
    assert_eq!(errors[1..], ["created"; 5]);
}

fn a_resent_row_that_moved_a_job_makes_no_second_one(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let job = shop.writing("write", "reminder");
    shop.enqueue(&[with(job.clone(), "delay", "1h")]);
    let _runner = shop.runner();
    shop.send(&[enqueue(with(job, "on_conflict", "reschedule"))]);
    shop.here.job_in("reminder", "completed");

    // The second is what a crash before the marks leaves.
    for again in ["state = 0", "state = 0, sent_at = null, result = null"] {
        shop.db.sql(&format!("update hourhand_outbox set {again}"));
        shop.drained();

        assert_eq!(shop.ended().len(), 1, "{again}");
        assert_eq!(written(&shop), ["reminder"], "{again}");
        let results = shop.db.rows("select result from hourhand_outbox");
        assert_eq!(results.concat(), ["rescheduled"], "{again}");
    }
}

fn a_replaced_job_keeps_its_place_in_its_key(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let step = |id: &str, name: &str| -> Row {
        let job = with(writing_as(&shop, id, name), "ordering_key", "order-7");
        enqueue(with(job, "on_conflict", "replace"))
    };
    let _runner = shop.runner();
    shop.here.ok(&["queue", "pause", "write"]);
    shop.send(&["create", "address", "ship"].map(|id| step(id, id)));
    // Only a job that is due has a place.
    shop.here.job_in("address", "blocked");

    shop.send(&["address 2", "address 3"].map(|name| step("address", name)));
    shop.here.ok(&["queue", "resume", "write"]);

    shop.ended();
    assert_eq!(written(&shop), ["create", "address 3", "ship"]);
}

fn a_cancel_does_not_delay_its_id_in_another_queue(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let job = json!({"kind": "order_close", "id": "o7"});
    shop.enqueue(&[with(job.clone(), "delay", "1h")]);
    let _runner = shop.runner();

    let at = "2020-01-01T00:00:00.000Z";
    let other = with(with(job.clone(), "queue", "other"), "at", at);
    shop.send(&[enqueue(other), ("cancel", job.to_string())]);

    let in_queue = |queue| shop.here.json(&["job", "show", "o7", "--queue", queue]);
    assert_eq!(in_queue("order_close")["state"], "cancelled");
    assert_eq!(in_queue("other")["state"], "ready");
    assert_eq!(in_queue("other")["due_at"], at);
}

/// Lets the first rows do their work, loses the store, and sends the others together with the resent ones.
fn lose_between(shop: &Shop, before: &[Row], during: &[Row]) {
    let mut runner = shop.runner();
    shop.send(before);
    shop.ended();
    runner.stop();

    shop.store.wipe();
    shop.insert(during);
}

fn a_lost_debounced_job_is_not_postponed_over_the_next_row(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let row = |name| enqueue(debounced(writing_as(&shop, "x", name)));
    lose_between(
        &shop,
        &[row("first")],
        &[reschedule("x", "1h"), row("second")],
    );

    let _runner = shop.runner();
    shop.drained();
    shop.ended();
    assert_eq!(written(&shop), ["first", "second"]);
}

fn a_new_batch_gets_its_last_job_beside_a_lost_one(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let batch = |id| {
        let last_job = json!({"kind": "write", "id": "report", "after_batch": "import"});
        [with(shop.writing("write", id), "batch", "import"), last_job].map(enqueue)
    };
    lose_between(&shop, &batch("first"), &batch("second"));

    let _runner = shop.runner();
    shop.drained();
    let results = shop.db.rows("select result from hourhand_outbox");
    assert_eq!(results.concat(), ["created"; 4]);
}
