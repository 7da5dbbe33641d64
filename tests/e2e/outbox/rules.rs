//! What each kind of row does, on each database.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{REFUSED, Row, SENT, cancel, enqueue, order, reschedule};
use crate::databases::shop::{PATIENCE, Shop, with};
use crate::harness::backing::StoreKind;
use crate::harness::servers::database::Database;
use crate::harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};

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
    let shop = Shop::with_outbox(store, db);
    shop.here.install("echo", "echo");
    shop.configure(
        "outbox = { kinds = ['autocommit', 'echo', 'order_*'], queues = ['autocommit', 'echo', 'order*'] }",
    );
    let _runner = shop.here.runner_with(&["--lease", "5m"], &[("TZ", "EST5")]);
    rows_of_one_id_apply_in_order(&shop);
    times_count_from_the_insert(&shop);
    payloads_arrive_byte_for_byte(&shop);
    rows_without_an_id_are_jobs_of_their_own(&shop);
    jobs_of_an_ordering_key_run_in_the_order_of_their_rows(&shop);
    rows_that_are_sent_again_change_nothing(&shop);
    assert_eq!(shop.refusals(), BTreeMap::new());
    a_cancel_does_not_overtake_its_enqueue(&shop);
    rows_reach_only_the_listed_kinds_and_queues(&shop);
    a_bad_row_keeps_its_reason_and_stops_no_other(&shop);
    a_wrong_time_of_the_insert_stops_no_row(&shop);
    the_largest_payloads_arrive_together(&shop);
}

fn millis(time: &Value) -> i64 {
    time.as_str().unwrap().parse::<jiff::Timestamp>().unwrap().as_millisecond()
}

/// Asserts that a job's time is so many minutes after its newest row was inserted. Times of different cases are 20 minutes apart.
#[track_caller]
fn assert_after_insert(shop: &Shop, job: &Value, key: &str, minutes: i64) {
    let inserted = shop.pick(
        "floor(extract(epoch from created_at) * 1000)::bigint",
        "floor(unix_timestamp(created_at) * 1000)",
        "cast((julianday(created_at) - 2440587.5) * 86400000 as integer)",
    );
    let query = format!("select max({inserted}) from hourhand_outbox where job like '%{}%'", job["id"]);
    let late_ms = millis(&job[key]) - shop.db.number(&query) - minutes * MINUTE_MS;
    // Each conversion to milliseconds can round.
    assert!((-5..10 * MINUTE_MS).contains(&late_ms), "{key} is {late_ms} ms late: {job:#}");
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
        let second = |rule| with(with(with(order(id), "payload", 2), "delay", "2h"), "on_conflict", rule);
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
            let state = if hours.is_some() { "scheduled" } else { "cancelled" };
            assert!(job["state"] == state && job["payload"] == payload.to_string().as_str(), "{job:#}");
            if let Some(hours) = hours {
                let delay_ms = millis(&job["due_at"]) - millis(&job["enqueued_at"]);
                assert_eq!((delay_ms + 30 * MINUTE_MS) / (60 * MINUTE_MS), hours, "{job:#}");
            }
        }
    }
}

fn times_count_from_the_insert(shop: &Shop) {
    let at = "2099-01-02T03:04:05.678Z";
    shop.insert(&[enqueue(order("new")), enqueue(order("moved")), enqueue(order("moved-to"))]);
    let old = [
        enqueue(with(order("old"), "expires_in", "2h")),
        enqueue(json!({"kind": "order_close", "id": "old-at", "at": at})),
        enqueue(json!({"kind": "echo", "id": "overdue", "delay": "10m", "expires_in": "1h"})),
        enqueue(json!({"kind": "echo", "id": "expired", "expires_in": "10m"})),
        enqueue(json!({"kind": "echo", "id": "due-and-expired", "delay": "5m", "expires_in": "10m"})),
        reschedule("moved", "3h"),
        ("reschedule", json!({"id": "moved-to", "at": at}).to_string()),
    ];
    let earlier = format!("update hourhand_outbox set created_at = {} where state = 0;", shop.ago(20 * 60));
    shop.drained();
    shop.db.sql(&format!("begin; {} {earlier} commit;", shop.insertion(&old)));
    shop.drained();
    shop.here.job_in("overdue", "completed", PATIENCE);
    for id in ["expired", "due-and-expired"] {
        let job = shop.here.job_in(id, "cancelled", PATIENCE);
        assert!(job["history"].to_string().contains(r#""expired""#), "{job:#}");
    }
    let jobs = shop.jobs();
    assert_after_insert(shop, &jobs["new"], "due_at", 60);
    assert_after_insert(shop, &jobs["old"], "due_at", 60);
    assert_after_insert(shop, &jobs["old"], "expires_at", 120);
    // Its newest row is the enqueue, which is 20 minutes younger than the reschedule.
    assert_after_insert(shop, &jobs["moved"], "due_at", 160);
    assert_eq!([&jobs["old-at"]["due_at"], &jobs["moved-to"]["due_at"]], [at; 2]);
}

fn payloads_arrive_byte_for_byte(shop: &Shop) {
    let payload =
        "{ \"b\":1.50, \"a\":\t[1e400,12345678901234567890123],\n\"a\":\"it's \\u0000\\ud83d\\\\ é😀 ? $1\"}";
    shop.send(&[
        enqueue(format!(
            r#"{{"kind": "echo", "id": "text-😀", "payload": {payload}, "meta": {{"é": "😀"}}}}"#
        )),
        enqueue(json!({"kind": "echo", "id": "bytes", "payload_base64": "AP8NCg=="})),
    ]);
    let job = shop.here.job_in("text-😀", "completed", PATIENCE);
    assert_eq!([&job["result"], &job["meta"]["é"], &job["source"]], [payload, "😀", "outbox:shop"]);
    assert!(job["meta"]["hourhand.outbox_row"].is_string(), "{job:#}");
    assert_eq!(shop.here.job_in("bytes", "completed", PATIENCE)["result_base64"], "AP8NCg==");
}

fn rows_without_an_id_are_jobs_of_their_own(shop: &Shop) {
    let row = [enqueue(json!({"kind": "order_mail"}))];
    shop.send(&[row.clone(), row.clone()].concat());
    assert_eq!(shop.here.all_jobs(&["--kind", "order_mail"]).len(), 2);
}

fn jobs_of_an_ordering_key_run_in_the_order_of_their_rows(shop: &Shop) {
    let ids: Vec<String> = (10..22).map(|n| format!("line-{n}")).collect();
    let rows = ids
        .iter()
        .map(|id| enqueue(json!({"kind": "echo", "id": id, "ordering_key": "line", "delay": "200ms"})));
    shop.db.sql(&rows.map(|row| shop.insertion(&[row])).collect::<String>());
    shop.drained();
    shop.here.job_in("line-21", "completed", PATIENCE);
    let jobs = shop.jobs();
    assert!(ids.iter().map(|id| millis(&jobs[id]["started_at"])).is_sorted(), "{jobs:#?}");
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
    let ending = rules.map(|(key, value)| enqueue(with(shop.writing("autocommit", value), key, value)));
    let waiting = rules.map(|(key, value)| enqueue(with(order(&format!("waits-{value}")), key, value)));
    shop.send(&[ending.clone(), waiting].concat());
    rules.iter().for_each(|(_, id)| _ = shop.here.job_in(id, "completed", PATIENCE));
    // A second row takes an id that has become free.
    shop.send(&ending[5..6]);
    shop.here.job_in("ended", "completed", PATIENCE);
    assert_eq!(shop.writes("ended"), 2);

    // A delay that is counted again can differ by the time of a round trip.
    let outline = |job: Value| {
        let hours =
            (millis(&job["due_at"]) - millis(&job["enqueued_at"]) + 30 * MINUTE_MS) / (60 * MINUTE_MS);
        json!([job["id"], job["state"], job["payload"], job["finished_at"], hours])
    };
    let jobs = || shop.jobs().into_values().map(outline).collect::<Vec<_>>();
    let (before, writes) = (jobs(), shop.all_writes());
    for rows in ["state = 1", "action = 'cancel'", "job like '%\"payload\":1%'"] {
        shop.db.sql(&format!("update hourhand_outbox set state = 0 where {rows}"));
        shop.drained();
        let after = jobs();
        let only = |these: &[Value], those: &[Value]| {
            json!(these.iter().filter(|job| !those.contains(job)).collect::<Vec<_>>())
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
    let rows = [enqueue(order("late")), enqueue(order("late-moved")), cancel("cancelled-before")];
    late.run(&format!("begin; {}", shop.insertion(&rows)));
    shop.send(&[cancel("late"), reschedule("late-moved", "3h"), enqueue(order("cancelled-before"))]);
    late.run("commit;");
    shop.drained();
    let jobs = shop.jobs();
    assert_eq!([&jobs["late"]["state"], &jobs["cancelled-before"]["state"]], ["cancelled", "scheduled"]);
    assert_after_insert(shop, &jobs["late-moved"], "due_at", 180);
}

fn rows_reach_only_the_listed_kinds_and_queues(shop: &Shop) {
    let job = |id: &str, kind: &str, queue: &str| with(with(order(id), "kind", kind), "queue", queue);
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
    let others = || [of("other-kind", "orders"), of("other-queue", "payouts"), of("shared", "payouts")];
    let outline = |job: Value| json!([job["kind"], job["state"], job["due_at"], job["history"]]);
    let before = others().map(outline);
    let narrow = |id: &str, key: &str, value: &str| ("cancel", json!({"id": id, key: value}).to_string());
    let taking = |rule: &str| enqueue(with(job("other-kind", "order_close", "orders"), "on_conflict", rule));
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
    shop.db.sql(&format!("delete from hourhand_outbox where state = {REFUSED}"));
}

/// The SQL for a job with a payload of so many bytes.
fn job_with_payload(shop: &Shop, id: &str, bytes: usize) -> String {
    let (head, letters) = (format!(r#"'{{"kind": "order_large", "id": "{id}", "payload": "'"#), bytes - 2);
    let on_server = format!(r#"concat({head}, repeat('x', {letters}), '"}}')"#);
    shop.pick(on_server.clone(), on_server, format!(r#"{head} || printf('%.*c', {letters}, 'x') || '"}}'"#))
}

fn a_bad_row_keeps_its_reason_and_stops_no_other(shop: &Shop) {
    let text = |text: &str| shop.literal(text);
    let bad = |key: &str, value: Value| text(&with(order("bad"), key, value).to_string());
    // The action, the SQL for the job, and a part of the reason.
    let mut cases = vec![
        ("enqueue", text(""), "expected"),
        ("enqueue", text(r#"{"kind": "order_close""#), "EOF"),
        ("enqueue", text(r#"[{"kind": "order_close"}]"#), "expected"),
        ("enqueue", text(r#"{"id": "bad"}"#), "kind"),
        ("enqueue", bad("dealy", json!("1m")), "dealy"),
        ("enqueue", bad("zero\0😀", json!(1)), "zero"),
        ("enqueue", bad(&"é".repeat(40_000), json!(1)), "unknown"),
        ("enqueue", bad("delay", json!("soon")), "soon"),
        ("enqueue", bad("delay", json!("101y")), "100 years"),
        ("enqueue", bad("expires_in", json!("10m")), "expire"),
        ("enqueue", bad("id", json!("x".repeat(201))), "200"),
        ("enqueue", bad("kind", json!("payout")), "payout"),
        ("enqueue", bad("queue", json!("payouts")), "payouts"),
        ("enqueue", bad("meta", json!({"hourhand.schedule": "x"})), "hourhand.schedule"),
        ("enqueue", bad("meta", json!({"hourhand.outbox_row": "1"})), "hourhand.outbox_row"),
        ("enqueue", bad("meta", json!({"note": "x".repeat(5_000)})), "meta"),
        ("enqueue", job_with_payload(shop, "bad", (1 << 20) + 1), "payload"),
        ("enqueue", job_with_payload(shop, "bad", 5 << 20), "bytes"),
        ("enqueue", text(&with(order("good-0"), "on_conflict", "reject").to_string()), "good-0"),
        ("delete", text(r#"{"id": "good-0"}"#), "delete"),
        ("cancel", text("{}"), "id"),
        ("cancel", text(r#"{"id": "good-0", "qeue": "orders"}"#), "qeue"),
        ("cancel", text(r#"{"id": "good-0", "kind": "payout"}"#), "payout"),
        ("reschedule", text(r#"{"id": "good-0"}"#), "delay"),
        ("reschedule", text(r#"{"id": "good-0", "delay": "101y"}"#), "100 years"),
    ];
    if shop.db.kind == Sqlite {
        // The servers refuse such an insert themselves.
        let job = r#"'{"kind": "order_close", "payload": "' || cast(x'ff' as text) || '"}'"#;
        cases.push(("enqueue", job.to_owned(), "UTF-8"));
    }
    let good =
        |number: usize| format!("('enqueue', {})", text(&order(&format!("good-{number}")).to_string()));
    let rows =
        cases.iter().enumerate().map(|(n, (action, job, _))| format!("('{action}', {job}), {}", good(n + 1)));
    let (rows, before) = (rows.collect::<Vec<_>>().join(", "), shop.jobs().len());
    shop.db.sql(&format!("insert into hourhand_outbox (action, job) values {}, {rows}", good(0)));
    shop.drained();

    let reasons: Vec<String> = shop.refusals().into_values().collect();
    assert_eq!(reasons.len(), cases.len(), "{reasons:#.300?}");
    let wrong = cases.iter().zip(&reasons).filter(|((.., part), reason)| !reason.contains(part));
    let wrong: Vec<_> =
        wrong.map(|((_, job, part), reason)| format!("{job:.100}: no {part}: {reason:.300}")).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    let jobs = shop.jobs();
    assert_eq!(jobs.len(), before + cases.len() + 1);
    (0..=cases.len()).for_each(|n| assert_eq!(jobs[&format!("good-{n}")]["state"], "scheduled"));
}

fn a_wrong_time_of_the_insert_stops_no_row(shop: &Shop) {
    let times = ["2037-01-01 00:00:00", "1971-01-01 00:00:00", shop.pick("infinity", "0000-00-00", "soon")];
    let row = |time| format!("('{}', '{time}')", json!({"kind": "order_odd", "delay": "1h"}));
    shop.db
        .sql(&format!("insert into hourhand_outbox (job, created_at) values {}", times.map(row).join(", ")));
    shop.drained();
    let queue = shop.here.json(&["queue", "show", "order_odd"]);
    assert_eq!([&queue["ready"], &queue["scheduled"]], [1, 2]);
}

/// Together they are more than a statement's answer, a packet of MariaDB or a call to the store can have.
fn the_largest_payloads_arrive_together(shop: &Shop) {
    let sent = shop.rows_in(SENT);
    let rows = (0..18).map(|n| format!("({})", job_with_payload(shop, &format!("large-{n}"), 1 << 20)));
    shop.db.sql(&format!("insert into hourhand_outbox (job) values {}", rows.collect::<Vec<_>>().join(", ")));
    shop.drained();
    assert_eq!(shop.rows_in(SENT), sent + 18);
    assert_eq!(shop.here.json(&["queue", "show", "order_large"])["ready"], 18);
    assert!(shop.here.job("large-17")["payload"] == format!(r#""{}""#, "x".repeat((1 << 20) - 2)));
}
