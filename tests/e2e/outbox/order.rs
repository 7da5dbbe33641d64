//! Overdue jobs keep their due times, and so the order of their key.

use serde_json::json;

use super::{HOLDING, Row, enqueue, order, reschedule};
use crate::databases::shop::{PATIENCE, Shop, with};
use crate::harness::backing::{StoreKind, on_both_stores};
use crate::harness::servers::database::DatabaseKind::Sqlite;
use crate::harness::waiting::eventually;

on_both_stores! {
    the_jobs_of_a_key_run_by_their_due_times_after_an_outage
}

fn the_jobs_of_a_key_run_by_their_due_times_after_an_outage(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    shop.configure(HOLDING);
    let job = |id, delay| enqueue(with(with(shop.writing("write", id), "ordering_key", "k"), "delay", delay));
    let insert = |rows: &[Row], minutes: u32| {
        let earlier =
            format!("set created_at = {} where created_at > {}", shop.ago(minutes * 60), shop.ago(600));
        shop.db.sql(&format!("{} update hourhand_outbox {earlier}", shop.insertion(rows)));
    };
    insert(&[job("stored", "5h")], 70);
    let mut runner = shop.runner();
    shop.drained();
    runner.stop();

    let mut rows =
        vec![job("revoke", "40m"), job("moved", "5h"), reschedule("moved", "0s"), job("grant", "0s")];
    rows.extend((0..1_000).map(|n| enqueue(order(&format!("order-{n}")))));
    rows.extend([reschedule("stored", "30m"), job("remind", "20m"), job("next-batch", "0s")]);
    insert(&rows, 60);
    // As in a table whose default is the start of the transaction.
    insert(&[job("began-earlier", "0s")], 65);
    let _runner = shop.runner();
    eventually("all jobs write", PATIENCE, || (shop.all_writes().len() == 7).then_some(()));
    assert_eq!(
        json!(shop.db.rows("select job from writes order by rowid").concat()),
        json!(["moved", "grant", "next-batch", "began-earlier", "remind", "stored", "revoke"])
    );
}
