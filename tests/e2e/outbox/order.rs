//! Overdue jobs keep their due times, and so the order of their key.

use hourhand_client::{Spool, SpoolOptions};
use hourhand_core::job::NewJob;
use serde_json::json;

use super::{HOLDING, Row, enqueue, order, reschedule};
use crate::databases::shop::{Shop, with};
use hourhand_harness::servers::database::DatabaseKind::Sqlite;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    the_jobs_of_a_key_run_by_their_due_times_after_an_outage
}

fn the_jobs_of_a_key_run_by_their_due_times_after_an_outage(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    shop.configure(HOLDING);
    let job = |id, delay| {
        enqueue(with(
            with(shop.writing("write", id), "ordering_key", "k"),
            "delay",
            delay,
        ))
    };
    let insert = |rows: &[Row], minutes: u32| {
        let earlier = format!(
            "set created_at = {} where created_at > {}",
            shop.ago(minutes * 60),
            shop.ago(600)
        );
        shop.db.sql(&format!(
            "{} update hourhand_outbox {earlier}",
            shop.insertion(rows)
        ));
    };
    insert(&[job("stored", "5h")], 70);
    let mut runner = shop.runner();
    shop.drained();
    runner.stop();

    let replacing = with(
        with(shop.writing("write", "replaced"), "ordering_key", "k"),
        "on_conflict",
        "replace",
    );
    let mut rows = vec![
        job("revoke", "40m"),
        job("replaced", "1m"),
        enqueue(replacing),
    ];
    rows.extend([
        job("moved", "5h"),
        reschedule("moved", "1m"),
        reschedule("moved", "0s"),
        job("grant", "0s"),
    ]);
    rows.extend((0..1_000).map(|n| enqueue(order(&format!("order-{n}")))));
    rows.extend([
        reschedule("stored", "30m"),
        job("remind", "20m"),
        job("next-batch", "0s"),
    ]);
    insert(&rows, 60);
    // As in a table whose default is the start of the transaction.
    insert(&[job("began-earlier", "0s")], 65);
    let _runner = shop.runner();
    assert_eq!(
        json!(written(&shop, 8)),
        json!([
            "replaced",
            "moved",
            "grant",
            "next-batch",
            "began-earlier",
            "remind",
            "stored",
            "revoke"
        ])
    );
}

/// Waits for so many writes, and returns them in order.
fn written(shop: &Shop, count: usize) -> Vec<String> {
    eventually("all jobs write", || {
        (shop.all_writes().len() == count).then_some(())
    });
    shop.db
        .rows("select job from writes order by rowid")
        .concat()
}

#[test]
fn a_key_keeps_its_order_between_the_calls_of_a_batch() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    shop.configure("outbox = { kinds = ['write', 'order_*'], hold = '0s' }");
    let job = |id, delay| {
        enqueue(with(
            with(shop.writing("write", id), "ordering_key", "k"),
            "delay",
            delay,
        ))
    };
    let others = || (0..600).map(|_| enqueue(json!({"kind": "order_close"})));
    let _runner = shop.runner();
    shop.enqueue(&[shop.writing("write", "warm")]);
    written(&shop, 1);

    let mut rows = vec![job("moved", "5h"), job("revoke", "1m")];
    rows.extend(others().chain([job("grant", "0s")]));
    let (insert, earlier) = (shop.insertion(&rows), shop.ago(120));
    shop.db.sql(&format!(
        "begin immediate; {insert} update hourhand_outbox set created_at = {earlier}; commit;"
    ));
    assert_eq!(written(&shop, 3)[1..], ["grant", "revoke"]);

    rows = vec![reschedule("moved", "0s"), job("second", "0s")];
    rows.extend(others());
    shop.insert(&rows);
    assert_eq!(written(&shop, 5)[3..], ["moved", "second"]);
}

#[test]
fn spooled_jobs_of_a_key_run_by_their_due_times() {
    let shop = Shop::new(StoreKind::Redis, Sqlite.start());
    let _runner = shop.runner();
    shop.enqueue(&[shop.writing("write", "warm")]);
    written(&shop, 1);
    let job = |id, delay| {
        let job = with(
            with(shop.writing("write", id), "ordering_key", "k"),
            "delay",
            delay,
        )
        .to_string();
        NewJob {
            age_ms: 3_600_000,
            ..hourhand_input::job_in::parse(job.as_bytes(), 0, "test").unwrap()
        }
    };
    let jobs = [
        job("revoke", "40m"),
        job("remind", "20m"),
        job("grant", "0s"),
    ];
    let address = tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(async { shop.store.open().address() });
    let spool = Spool::new(&shop.here.dir.path().join("spool"), SpoolOptions::default());
    spool.append(&address, &jobs, false, false).unwrap();
    shop.here.ok(&["spool", "drain", "--spool-dir", "spool"]);
    assert_eq!(written(&shop, 4)[1..], ["grant", "remind", "revoke"]);
}
