//! What each kind of row does, on each database.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{REFUSED, Row, SENT, WAITING, bad_rows, cancel, enqueue, order, reschedule};
use crate::databases::shop::{Shop, with};
use hourhand_harness::servers::database::Database;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const MINUTE_MS: i64 = 60_000;

#[test]
fn on_postgres() {
    let mut db = Postgres.prepare();
    db.set("timezone=Asia/Shanghai");
    rules_hold(db, StoreKind::Sqlite);
}

#[test]
fn on_mariadb() {
    let mut db = MariaDb.prepare();
    db.set("default-time-zone=+08:00");
    rules_hold(db, StoreKind::Redis);
}

#[test]
fn on_sqlite() {
    rules_hold(Sqlite.prepare(), StoreKind::Redis);
}

fn rules_hold(mut db: Database, store: StoreKind) {
    db.start();
    db.create_receipts();
    let zone = if db.kind == MariaDb {
        "time_zone = 'server'"
    } else {
        ""
    };
    let shop = Shop::with_outbox(store, db);
    shop.here.install("echo", "echo");
    shop.configure(&format!(
        "{zone}\noutbox = {{ kinds = ['autocommit', 'echo', 'order_*'], queues = ['autocommit', 'echo', 'order*'] }}",
    ));
    let runner = shop.here.runner_with(&["--lease", "5m"], &[("TZ", "EST5")]);
    rows_of_one_id_apply_in_order(&shop);
    times_count_from_the_insert(&shop);
    payloads_arrive_byte_for_byte(&shop);
    rows_without_an_id_are_jobs_of_their_own(&shop);
    jobs_of_an_ordering_key_run_in_the_order_of_their_rows(&shop);
    rows_that_are_sent_again_change_nothing(&shop);
    assert_eq!(shop.refusals(), BTreeMap::new());
    a_cancel_does_not_overtake_its_enqueue(&shop);
    rows_reach_only_the_listed_kinds_and_queues(&shop);
    bad_rows::a_bad_row_keeps_its_reason_and_stops_no_other(&shop);
    bad_rows::a_wrong_time_of_the_insert_stops_no_row(&shop);
    bad_rows::the_largest_payloads_arrive_together(&shop);
    drop(runner);
    only_sent_rows_are_deleted_after_an_hour(&shop);
}

fn millis(time: &Value) -> i64 {
    time.as_str()
        .unwrap()
        .parse::<jiff::Timestamp>()
        .unwrap()
        .as_millisecond()
}

/// Asserts that a job's time is so many minutes after its newest row was inserted. Times of different cases are 20 minutes apart.
#[track_caller]
fn assert_after_insert(shop: &Shop, job: &Value, key: &str, minutes: i64) {
    let inserted = shop.pick(
        "floor(extract(epoch from created_at) * 1000)::bigint",
        "floor(unix_timestamp(created_at) * 1000)",
        "cast((julianday(created_at) - 2440587.5) * 86400000 as integer)",
    );
    let query = format!(
        "select max({inserted}) from hourhand_outbox where job like '%{}%'",
        job["id"]
    );
    let late_ms = millis(&job[key]) - shop.db.number(&query) - minutes * MINUTE_MS;
    // Each conversion to milliseconds can round.
    assert!(
        (-5..10 * MINUTE_MS).contains(&late_ms),
        "{key} is {late_ms} ms late: {job:#}"
    );
}

fn rows_of_one_id_apply_in_order(shop: &Shop) {
    // The rows, and then the job's payload and its delay in hours, unless it is cancelled.
    let cases = [
        ("enqueue cancel", 1, None),
        ("cancel enqueue", 1, Some(1)),
        ("enqueue reschedule", 1, Some(3)),
        ("reschedule enqueue", 1, Some(1)),
        ("enqueue keep", 1, Some(1)),
        ("enqueue replace", 2, Some(2)),
        ("enqueue put-off", 1, Some(2)),
        ("enqueue cancel reschedule", 1, None),
        ("enqueue cancel keep", 1, None),
        ("enqueue cancel replace", 2, Some(2)),
        ("enqueue replace cancel", 2, None),
        ("enqueue replace reschedule", 2, Some(3)),
        ("enqueue reschedule replace", 2, Some(2)),
    ];
    let row = |id: &str, step: &str| {
        let second = |rule| {
            with(
                with(with(order(id), "payload", 2), "delay", "2h"),
                "on_conflict",
                rule,
            )
        };
        match step {
            "enqueue" => enqueue(with(order(id), "payload", 1)),
            "cancel" => cancel(id),
            "reschedule" => reschedule(id, "3h"),
            "put-off" => enqueue(second("reschedule")),
            rule => enqueue(second(rule)),
        }
    };
    let id = |way: &str, steps: &str| format!("{way}-{}", steps.replace(' ', "-"));
    let rows = |way: &str, place: usize| -> Vec<Row> {
        let row = |steps: &str| Some(row(&id(way, steps), steps.split(' ').nth(place)?));
        cases.iter().filter_map(|(steps, ..)| row(steps)).collect()
    };
    shop.send(&[0, 1, 2].map(|place| rows("together", place)).concat());
    (0..3).for_each(|place| shop.send(&rows("apart", place)));
    let jobs = shop.jobs();
    for (steps, payload, hours) in cases {
        for job in ["together", "apart"].map(|way| &jobs[&id(way, steps)]) {
            let state = if hours.is_some() {
                "scheduled"
            } else {
                "cancelled"
            };
            assert!(
                job["state"] == state && job["payload"] == payload.to_string().as_str(),
                "{job:#}"
            );
            if let Some(hours) = hours {
                let delay_ms = millis(&job["due_at"]) - millis(&job["enqueued_at"]);
                assert_eq!(
                    (delay_ms + 30 * MINUTE_MS) / (60 * MINUTE_MS),
                    hours,
                    "{job:#}"
                );
            }
        }
    }
}

fn times_count_from_the_insert(shop: &Shop) {
    let at = "2099-01-02T03:04:05.678Z";
    shop.insert(&[
        enqueue(order("new")),
        enqueue(order("moved")),
        enqueue(order("moved-to")),
    ]);
    let old = [
        enqueue(with(order("old"), "expires_in", "2h")),
        enqueue(json!({"kind": "order_close", "id": "old-at", "at": at})),
        enqueue(json!({"kind": "echo", "id": "overdue", "delay": "10m", "expires_in": "1h"})),
        enqueue(json!({"kind": "echo", "id": "expired", "expires_in": "10m"})),
        enqueue(
            json!({"kind": "echo", "id": "due-and-expired", "delay": "5m", "expires_in": "10m"}),
        ),
        reschedule("moved", "3h"),
        (
            "reschedule",
            json!({"id": "moved-to", "at": at}).to_string(),
        ),
    ];
    let earlier = format!(
        "update hourhand_outbox set created_at = {} where state = 0;",
        shop.ago(20 * 60)
    );
    shop.drained();
    shop.db.sql(&format!(
        "begin; {} {earlier} commit;",
        shop.insertion(&old)
    ));
    shop.drained();
    shop.here.job_in("overdue", "completed");
    for id in ["expired", "due-and-expired"] {
        let job = shop.here.job_in(id, "cancelled");
        assert!(
            job["history"].to_string().contains(r#""expired""#),
            "{job:#}"
        );
    }
    let jobs = shop.jobs();
    assert_after_insert(shop, &jobs["new"], "due_at", 60);
    assert_after_insert(shop, &jobs["old"], "due_at", 60);
    assert_after_insert(shop, &jobs["old"], "expires_at", 120);
    // Its newest row is the enqueue, which is 20 minutes younger than the reschedule.
    assert_after_insert(shop, &jobs["moved"], "due_at", 160);
    assert_eq!(
        [&jobs["old-at"]["due_at"], &jobs["moved-to"]["due_at"]],
        [at; 2]
    );
}

fn payloads_arrive_byte_for_byte(shop: &Shop) {
    let payload = "{ \"b\":1.50, \"a\":\t[1e400,12345678901234567890123],\n\"a\":\"it's \\u0000\\ud83d\\\\ é😀 ? $1\"}";
    shop.send(&[
        enqueue(format!(
            r#"{{"kind": "echo", "id": "text-😀", "payload": {payload}, "meta": {{"é": "😀"}}}}"#
        )),
        enqueue(json!({"kind": "echo", "id": "bytes", "payload_base64": "AP8NCg=="})),
    ]);
    let job = shop.here.job_in("text-😀", "completed");
    assert_eq!(
        [&job["result"], &job["meta"]["é"], &job["source"]],
        [payload, "😀", "outbox:shop"]
    );
    assert!(job["meta"]["hourhand.outbox_row"].is_string(), "{job:#}");
    assert_eq!(
        shop.here.job_in("bytes", "completed")["result_base64"],
        "AP8NCg=="
    );
}

fn rows_without_an_id_are_jobs_of_their_own(shop: &Shop) {
    let row = [enqueue(json!({"kind": "order_mail"}))];
    shop.send(&[row.clone(), row.clone()].concat());
    assert_eq!(shop.here.all_jobs(&["--kind", "order_mail"]).len(), 2);
}

fn jobs_of_an_ordering_key_run_in_the_order_of_their_rows(shop: &Shop) {
    let ids: Vec<String> = (10..22).map(|n| format!("line-{n}")).collect();
    let rows = ids.iter().map(|id| {
        enqueue(json!({"kind": "echo", "id": id, "ordering_key": "line", "delay": "200ms"}))
    });
    shop.db
        .sql(&rows.map(|row| shop.insertion(&[row])).collect::<String>());
    shop.drained();
    shop.here.job_in("line-21", "completed");
    let jobs = shop.jobs();
    assert!(
        ids.iter()
            .map(|id| millis(&jobs[id]["started_at"]))
            .is_sorted(),
        "{jobs:#?}"
    );
}

fn rows_that_are_sent_again_change_nothing(shop: &Shop) {
    let rules = [
        ("on_conflict", "keep"),
        ("on_conflict", "replace"),
        ("on_conflict", "reject"),
        ("on_conflict", "reschedule"),
        ("id_until", "started"),
        ("id_until", "ended"),
        ("id_until", "1ms"),
    ];
    let ending =
        rules.map(|(key, value)| enqueue(with(shop.writing("autocommit", value), key, value)));
    let waiting =
        rules.map(|(key, value)| enqueue(with(order(&format!("waits-{value}")), key, value)));
    shop.send(&[ending.clone(), waiting].concat());
    rules
        .iter()
        .for_each(|(_, id)| _ = shop.here.job_in(id, "completed"));
    // A second row takes an id that has become free.
    shop.send(&ending[5..6]);
    shop.here.job_in("ended", "completed");
    assert_eq!(shop.writes("ended"), 2);

    // A delay that is counted again can differ by the time of a round trip.
    let outline = |job: Value| {
        let hours = (millis(&job["due_at"]) - millis(&job["enqueued_at"]) + 30 * MINUTE_MS)
            / (60 * MINUTE_MS);
        json!([
            job["id"],
            job["state"],
            job["payload"],
            job["finished_at"],
            hours
        ])
    };
    let jobs = || shop.jobs().into_values().map(outline).collect::<Vec<_>>();
    let (before, writes) = (jobs(), shop.all_writes());
    for rows in [
        "state = 1",
        "action = 'cancel'",
        "job like '%\"payload\":1%'",
    ] {
        shop.db.sql(&format!(
            "update hourhand_outbox set state = 0 where {rows}"
        ));
        shop.drained();
        let after = jobs();
        let only = |these: &[Value], those: &[Value]| {
            json!(
                these
                    .iter()
                    .filter(|job| !those.contains(job))
                    .collect::<Vec<_>>()
            )
        };
        assert!(
            after == before,
            "rows with {rows} changed {} into {}",
            only(&before, &after),
            only(&after, &before)
        );
    }
    assert_eq!(shop.all_writes(), writes);
}

fn a_cancel_does_not_overtake_its_enqueue(shop: &Shop) {
    let misspelt = json!({"kind": "oder_close", "id": "retried", "delay": "1h"});
    shop.send(&[enqueue(misspelt), cancel("retried")]);
    shop.db.sql(&format!(
        "update hourhand_outbox set job = replace(job, 'oder', 'order'), state = 0, error = null where state = {REFUSED}"
    ));
    shop.drained();
    assert_eq!(shop.here.job("retried")["state"], "cancelled");
    if shop.db.kind == Sqlite {
        return;
    }
    let mut late = shop.writer();
    let rows = [
        enqueue(order("late")),
        enqueue(order("late-moved")),
        cancel("cancelled-before"),
    ];
    late.run(&format!("begin; {}", shop.insertion(&rows)));
    shop.send(&[
        cancel("late"),
        reschedule("late-moved", "3h"),
        enqueue(order("cancelled-before")),
    ]);
    late.run("commit;");
    shop.drained();
    let jobs = shop.jobs();
    assert_eq!(
        [&jobs["late"]["state"], &jobs["cancelled-before"]["state"]],
        ["cancelled", "scheduled"]
    );
    assert_after_insert(shop, &jobs["late-moved"], "due_at", 180);
}

fn rows_reach_only_the_listed_kinds_and_queues(shop: &Shop) {
    let job =
        |id: &str, kind: &str, queue: &str| with(with(order(id), "kind", kind), "queue", queue);
    shop.enqueue(&[
        job("other-kind", "payout", "orders"),
        job("other-queue", "order_close", "payouts"),
        job("by-kind", "order_close", "orders"),
        job("by-kind", "order_mail", "order_mail"),
        job("by-queue", "order_close", "orders"),
        job("by-queue", "order_close", "order_close"),
        job("shared", "payout", "payouts"),
        job("shared", "order_close", "orders"),
    ]);
    let of = |id: &str, queue: &str| shop.here.json(&["job", "show", id, "--queue", queue]);
    let others = || {
        [
            of("other-kind", "orders"),
            of("other-queue", "payouts"),
            of("shared", "payouts"),
        ]
    };
    let outline = |job: Value| json!([job["kind"], job["state"], job["due_at"], job["history"]]);
    let before = others().map(outline);
    let narrow =
        |id: &str, key: &str, value: &str| ("cancel", json!({"id": id, key: value}).to_string());
    let taking = |rule: &str| {
        enqueue(with(
            job("other-kind", "order_close", "orders"),
            "on_conflict",
            rule,
        ))
    };
    shop.send(&[
        reschedule("other-kind", "3h"),
        reschedule("other-queue", "3h"),
        taking("replace"),
        taking("reschedule"),
        cancel("other-kind"),
        cancel("other-queue"),
        narrow("other-kind", "kind", "payout"),
        narrow("other-kind", "kind", "order_close"),
        narrow("other-kind", "queue", "orders"),
        narrow("other-queue", "queue", "payouts"),
        narrow("by-kind", "kind", "order_close"),
        narrow("by-queue", "queue", "orders"),
        cancel("shared"),
    ]);
    assert_eq!(others().map(outline), before);
    for (id, queue, state) in [
        ("by-kind", "orders", "cancelled"),
        ("by-kind", "order_mail", "scheduled"),
        ("by-queue", "orders", "cancelled"),
        ("by-queue", "order_close", "scheduled"),
        ("shared", "orders", "cancelled"),
    ] {
        assert_eq!(of(id, queue)["state"], state, "{id} in {queue}");
    }
    shop.db.sql(&format!(
        "delete from hourhand_outbox where state = {REFUSED}"
    ));
}

fn only_sent_rows_are_deleted_after_an_hour(shop: &Shop) {
    let row = |(action, job): Row, state: i64, minutes: u32| {
        let sent_at = if state == SENT {
            shop.ago(minutes * 60)
        } else {
            "null".to_owned()
        };
        format!(
            "('{action}', '{job}', {}, {state}, {sent_at})",
            shop.ago(minutes * 60)
        )
    };
    let mut rows = vec![
        row(enqueue(order("young")), SENT, 50),
        row(enqueue(order("waited")), WAITING, 90),
        row(enqueue(order("refused")), REFUSED, 90),
        row(cancel("refused"), SENT, 80),
    ];
    // More than one statement deletes.
    rows.resize(1_200, row(enqueue(order("old")), SENT, 70));
    let columns = "action, job, created_at, state, sent_at";
    shop.db.sql(&format!(
        "delete from hourhand_outbox; insert into hourhand_outbox ({columns}) values {}",
        rows.join(", ")
    ));
    let _runner = shop.runner();
    let left = || {
        shop.db
            .number("select count(*) from hourhand_outbox where job like '%old%'")
    };
    eventually("the old rows are deleted", || (left() == 0).then_some(()));
    shop.drained();
    assert_eq!((shop.rows_in(SENT), shop.rows_in(REFUSED)), (2, 1));
    // The cancel has outlasted `keep`, because its enqueue can still be retried.
    shop.here.ok(&["outbox", "retry", "--all"]);
    shop.drained();
    assert_eq!(shop.here.job("refused")["state"], "cancelled");
}
