//! A row is a repeat only of itself, and deadlines hold among the rows of one id.

use serde_json::{Value, json};

use super::{cancel, enqueue, order, reschedule};
use crate::databases::shop::{Shop, with};
use hourhand_harness::servers::database::DatabaseKind::Sqlite;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_row_that_commits_late_makes_one_job
    deadlines_hold_among_the_rows_of_a_batch
    a_row_reopens_a_cancelled_id_and_a_conflict_stops_no_later_row
}

fn results(shop: &Shop) -> String {
    shop.db
        .rows("select coalesce(result, 'refused') from hourhand_outbox order by seq")
        .concat()
        .join(" ")
}

fn a_row_that_commits_late_makes_one_job(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let _runner = shop.runner();
    let rules = [
        ("id_until", "started"),
        ("id_until", "ended"),
        ("on_conflict", "replace"),
        ("on_conflict", "reschedule"),
    ];
    let has_run = |times| {
        shop.drained();
        for (_, id) in rules {
            shop.here.job_in(id, "completed");
            assert_eq!(shop.writes(id), times, "{id}");
        }
    };
    // The second rows have lower numbers and earlier times, like those of a long transaction.
    for (first, times) in [(20, 1), (10, 2)] {
        let waits = with(
            with(order("waits"), "on_conflict", "replace"),
            "payload",
            first,
        );
        let jobs = rules
            .map(|(key, id)| with(shop.writing("autocommit", id), key, id))
            .into_iter()
            .chain([waits]);
        let row = |(job, seq): (Value, u32)| {
            format!(
                "({seq}, {}, {})",
                shop.literal(&job.to_string()),
                shop.ago((30 - first) * 60)
            )
        };
        let rows = Vec::from_iter(jobs.zip(first..).map(row)).join(", ");
        shop.db.sql(&format!(
            "insert into hourhand_outbox (seq, job, created_at) values {rows}"
        ));
        has_run(times);
    }
    assert_eq!(
        results(&shop),
        format!("{0}superseded {0}created", "created ".repeat(4))
    );
    for again in [
        "state = 0",
        "state = 0 where seq >= 20",
        "state = 0, sent_at = null where seq < 20",
    ] {
        shop.db.sql(&format!("update hourhand_outbox set {again}"));
        has_run(2);
        assert_eq!(shop.here.job("waits")["payload"], "20");
    }
}

fn a_row_reopens_a_cancelled_id_and_a_conflict_stops_no_later_row(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let _runner = shop.runner();
    let paying = |id, amount| enqueue(with(order(id), "payload", amount));
    // In separate batches, and then in one.
    for row in [paying("a", 1), cancel("a"), paying("a", 2)] {
        shop.insert(&[row]);
        shop.drained();
    }
    shop.insert(&[paying("a", 2), paying("a", 3), cancel("a"), paying("a", 4)]);
    shop.drained();

    let expected = "created cancelled created kept refused cancelled created";
    assert_eq!(results(&shop), expected);
    assert_eq!(shop.here.job_in("a", "scheduled")["payload"], "4");

    // Sent again, the rows revive nothing.
    shop.here.ok(&["job", "cancel", "a"]);
    shop.db
        .sql("update hourhand_outbox set state = 0 where state = 1");
    shop.drained();
    assert_eq!(shop.here.job("a")["state"], "cancelled");
}

fn deadlines_hold_among_the_rows_of_a_batch(store: StoreKind) {
    let shop = Shop::with_outbox(store, Sqlite.start());
    let job = |id, deadline| with(shop.writing("write", id), "deadline", deadline);
    let debounced = |job| enqueue(with(job, "on_conflict", "reschedule"));
    shop.insert(&[
        enqueue(job("expired", "10m")),
        enqueue(job("next", "10m")),
        enqueue(job("next", "2h")),
        enqueue(job("unmoved", "2h")),
        reschedule("unmoved", "3h"),
        debounced(json!({"kind": "write", "id": "unmoved", "delay": "3h"})),
        debounced(with(job("cancelled", "2h"), "at_latest", "1m")),
        cancel("cancelled"),
        enqueue(job("ancient", "35d")),
    ]);
    let (hour, weeks) = (shop.ago(3_600), shop.ago(40 * 86_400));
    shop.db.sql(&format!(
        "update hourhand_outbox set created_at = iif(job like '%ancient%', {weeks}, {hour})"
    ));
    let _runner = shop.runner();
    shop.drained();
    assert_eq!(
        results(&shop),
        "created created created created refused refused created cancelled created"
    );
    assert!(
        shop.refusals().values().all(|why| why.contains("deadline")),
        "{:?}",
        shop.refusals()
    );
    eventually("all jobs end", || {
        shop.jobs()
            .values()
            .all(|job| job["finished_at"].is_string())
            .then_some(())
    });
    assert_eq!(
        Vec::from_iter(shop.all_writes().into_keys()),
        ["next", "unmoved"]
    );
    shop.db
        .sql("update hourhand_outbox set state = 0 where state = 1");
    shop.drained();
    assert_eq!(shop.jobs().len(), 6);
}
