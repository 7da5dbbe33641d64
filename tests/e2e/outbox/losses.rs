//! When the store loses data, the rows that it has lost are sent again, and no others.

use std::thread::sleep;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use serde_json::{Value, json};

use super::{SENT, WAITING, cancel, enqueue, order, reschedule};
use crate::databases::deadlines::with_enough_time;
use crate::databases::shop::{PATIENCE, Shop, job, on_pairs, with};
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::database::DatabaseKind::{self, MariaDb, Postgres, Sqlite};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::{eventually, eventually_within};

#[test]
fn a_store_gets_the_rows_that_it_has_lost() {
    on_pairs(&[MariaDb], only_lost_rows_are_sent_again);
}

fn only_lost_rows_are_sent_again(kind: DatabaseKind, store: StoreKind) {
    let mut shop = Shop::with_outbox(store, kind.start());
    let runner = shop.runner();
    shop.send(&["deleted", "cancelled", "moved"].map(|id| enqueue(order(id))));
    shop.send(&[enqueue(shop.writing("autocommit", "ended"))]);
    shop.here.job_in("ended", "completed");
    shop.here.ok(&["job", "cancel", "deleted"]);
    shop.here
        .ok(&["job", "delete", "--free-id", "deleted", "ended"]);
    shop.send(&[enqueue(order("safe"))]);
    let backup = shop.store.backup();

    let parent = job("write", "parent", &[shop.write(), shop.child("child")]);
    shop.send(&[
        enqueue(parent),
        enqueue(with(shop.writing("write", "no-id"), "id", Value::Null)),
        enqueue(with(
            shop.writing("write", "replaces"),
            "on_conflict",
            "replace",
        )),
        enqueue(order("lost-and-cancelled")),
        cancel("lost-and-cancelled"),
        cancel("cancelled"),
        reschedule("moved", "300d"),
    ]);
    let completed = |shop: &Shop| {
        let all = || {
            shop.here
                .all_jobs(&["--kind", "write", "--state", "completed"])
                .len()
                == 4
        };
        eventually("the jobs that write complete", || all().then_some(()));
        shop.drained();
        let writes: Vec<_> = shop
            .all_writes()
            .into_iter()
            .filter(|(name, _)| name != "ended")
            .collect();
        assert_eq!(
            writes,
            ["child", "no-id", "parent", "replaces"].map(|name| (name.to_owned(), 1))
        );
        let jobs = shop.jobs();
        let states = ["safe", "cancelled", "lost-and-cancelled"].map(|id| &jobs[id]["state"]);
        assert_eq!(states, ["scheduled", "cancelled", "cancelled"]);
        let due = |id: &str| jobs[id]["due_at"].as_str().unwrap();
        assert!(due("moved") > due("safe"), "{:#}", jobs["moved"]);
        jobs
    };
    completed(&shop);
    drop(runner);
    shop.store.restore(&backup);
    let runner = shop.runner();
    let jobs = completed(&shop);
    assert!(
        !jobs.contains_key("deleted") && !jobs.contains_key("ended"),
        "{jobs:#?}"
    );
    assert_eq!(shop.writes("ended"), 1);

    // A store that has lost everything gets all rows that the table still has.
    let _runner = if store == StoreKind::Redis {
        shop.store.wipe();
        runner
    } else {
        drop(runner);
        shop.store.wipe();
        shop.runner()
    };
    completed(&shop);
}

#[test]
fn sent_rows_outlast_an_outage_of_the_store_that_is_longer_than_keep() {
    with_enough_time(|keep_ms| {
        let mut shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
        shop.configure(&format!(
            "outbox = {{ kinds = ['order_*'], keep = '{keep_ms}ms' }}"
        ));
        let runner = shop.runner();
        let backup = shop.store.backup();
        shop.send(&[enqueue(order("lost"))]);

        shop.store.begin_outage();
        runner.logs("store unavailable");
        if shop.rows_in(SENT) == 0 {
            return false;
        }

        // Runners look for old rows twice within `keep`, and read the mark every two seconds.
        sleep(Duration::from_millis(keep_ms * 3));
        shop.store.restore(&backup);
        eventually("the job is back", || {
            shop.jobs().contains_key("lost").then_some(())
        });
        eventually("its row is deleted", || {
            (shop.rows_in(SENT) + shop.rows_in(WAITING) == 0).then_some(())
        });
        true
    });
}

#[test]
fn all_rows_of_a_large_table_wait_again() {
    for kind in small_or_full(vec![Sqlite], vec![Sqlite, Postgres, MariaDb]) {
        let (shop, side) = (
            Shop::with_outbox(StoreKind::Redis, kind.start()),
            small_or_full(50, 1_000),
        );
        let mut owner = shop.runner();
        shop.send(&[enqueue(order("first"))]);
        owner.stop();
        shop.store.wipe();

        shop.db.sql(&format!(
            r#"insert into hourhand_outbox (job, state, sent_at)
            with recursive n (i) as (select 1 union all select i + 1 from n where i < {side})
            select '{{"kind": "order_mail"}}', 1, {} from n, n m"#,
            shop.ago(60)
        ));
        let (runner, began, line) = (
            shop.runner(),
            monotonic(),
            format!("rows={}", side * side + 1),
        );
        eventually_within(&line, PATIENCE * 5, || {
            runner.log().contains(&line).then_some(())
        });
        println!("{line} wait again after {:?}", began.elapsed());
    }
}

#[test]
fn rows_reach_all_shards_and_are_sent_again_to_one_that_has_lost_them() {
    let cluster = Cluster::start();
    let mut shop = Shop::with_outbox(StoreKind::Sqlite, Sqlite.start());
    shop.here.store = cluster.url();
    shop.here.ok(&["shards", "set", "3"]);
    shop.here.ok(&["shards", "buckets", "order_close", "3"]);
    let _runner = shop.runner();
    let rows = (0..60).map(|n| enqueue(order(&format!("order-{n}"))));
    shop.send(
        &rows
            .chain((0..30).map(|n| cancel(&format!("order-{n}"))))
            .collect::<Vec<_>>(),
    );
    let counts = || {
        let queue = shop.here.json(&["queue", "show", "order_close"]);
        json!([queue["scheduled"], queue["cancelled"]])
    };
    assert_eq!(counts(), json!([30, 30]));
    let shards = shop.here.json(&["shards", "list"]);
    assert!(
        shards["items"]
            .as_array()
            .unwrap()
            .iter()
            .all(|shard| shard["waiting"] != 0),
        "{shards:#}"
    );
    // Shard 1, and then shard 0.
    for node in [0, 2] {
        cluster.nodes[node].ask(&["FLUSHALL"]);
        let what = format!("the jobs of node {node} are back");
        eventually(&what, || (counts() == json!([30, 30])).then_some(()));
        shop.drained();
    }
}
