//! Rows that are wrong or very large stop no other. These are steps of the tests in `rules`.

use serde_json::{Value, json};

use super::{SENT, order};
use crate::databases::shop::{Shop, with};
use hourhand_harness::servers::database::DatabaseKind::Sqlite;
use hourhand_harness::size::small_or_full;

/// The SQL for a job with a payload of so many bytes.
fn job_with_payload(shop: &Shop, id: &str, bytes: usize) -> String {
    let (head, letters) = (
        format!(r#"'{{"kind": "order_large", "id": "{id}", "payload": "'"#),
        bytes - 2,
    );
    let on_server = format!(r#"concat({head}, repeat('x', {letters}), '"}}')"#);
    shop.pick(
        on_server.clone(),
        on_server,
        format!(r#"{head} || printf('%.*c', {letters}, 'x') || '"}}'"#),
    )
}

pub(super) fn a_bad_row_keeps_its_reason_and_stops_no_other(shop: &Shop) {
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
        (
            "enqueue",
            bad("meta", json!({"hourhand.schedule": "x"})),
            "hourhand.schedule",
        ),
        (
            "enqueue",
            bad("meta", json!({"hourhand.outbox_row": "1"})),
            "hourhand.outbox_row",
        ),
        (
            "enqueue",
            bad("meta", json!({"note": "x".repeat(5_000)})),
            "meta",
        ),
        (
            "enqueue",
            job_with_payload(shop, "bad", (1 << 20) + 1),
            "payload",
        ),
        ("enqueue", job_with_payload(shop, "bad", 3 << 20), "bytes"),
        (
            "enqueue",
            text(&with(order("good-0"), "on_conflict", "reject").to_string()),
            "good-0",
        ),
        ("delete", text(r#"{"id": "good-0"}"#), "delete"),
        ("cancel", text("{}"), "id"),
        (
            "cancel",
            text(r#"{"id": "good-0", "qeue": "orders"}"#),
            "qeue",
        ),
        (
            "cancel",
            text(r#"{"id": "good-0", "kind": "payout"}"#),
            "payout",
        ),
        ("reschedule", text(r#"{"id": "good-0"}"#), "delay"),
        (
            "reschedule",
            text(r#"{"id": "good-0", "delay": "101y"}"#),
            "100 years",
        ),
    ];
    if shop.db.kind == Sqlite {
        // The servers refuse such an insert themselves.
        let job = r#"'{"kind": "order_close", "payload": "' || cast(x'ff' as text) || '"}'"#;
        cases.push(("enqueue", job.to_owned(), "UTF-8"));
        // More than a handler's statement may read or write.
        cases.push(("enqueue", "zeroblob(65 << 20)".to_owned(), "2 MiB"));
    }
    let good = |number: usize| {
        format!(
            "('enqueue', {})",
            text(&order(&format!("good-{number}")).to_string())
        )
    };
    let rows = cases
        .iter()
        .enumerate()
        .map(|(n, (action, job, _))| format!("('{action}', {job}), {}", good(n + 1)));
    let (rows, before) = (rows.collect::<Vec<_>>().join(", "), shop.jobs().len());
    shop.db.sql(&format!(
        "insert into hourhand_outbox (action, job) values {}, {rows}",
        good(0)
    ));
    shop.drained();

    let reasons: Vec<String> = shop.refusals().into_values().collect();
    assert_eq!(reasons.len(), cases.len(), "{reasons:#.300?}");
    let wrong = cases
        .iter()
        .zip(&reasons)
        .filter(|((.., part), reason)| !reason.contains(part));
    let wrong: Vec<_> = wrong
        .map(|((_, job, part), reason)| format!("{job:.100}: no {part}: {reason:.300}"))
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    let jobs = shop.jobs();
    assert_eq!(jobs.len(), before + cases.len() + 1);
    (0..=cases.len()).for_each(|n| assert_eq!(jobs[&format!("good-{n}")]["state"], "scheduled"));
}

pub(super) fn a_wrong_time_of_the_insert_stops_no_row(shop: &Shop) {
    let times = [
        "2037-01-01 00:00:00",
        "1971-01-01 00:00:00",
        shop.pick("infinity", "0000-00-00", "soon"),
    ];
    let row = |time| {
        format!(
            "('{}', '{time}')",
            json!({"kind": "order_odd", "delay": "1h"})
        )
    };
    shop.db.sql(&format!(
        "insert into hourhand_outbox (job, created_at) values {}",
        times.map(row).join(", ")
    ));
    shop.drained();
    let queue = shop.here.json(&["queue", "show", "order_odd"]);
    assert_eq!([&queue["ready"], &queue["scheduled"]], [1, 2]);
}

/// Together they are more than a batch. At full size, they are also more than a statement's answer or a packet of MariaDB.
pub(super) fn the_largest_payloads_arrive_together(shop: &Shop) {
    let (sent, count) = (shop.rows_in(SENT), small_or_full(9, 50));
    let rows = (0..count).map(|n| {
        format!(
            "({})",
            job_with_payload(shop, &format!("large-{n}"), 1 << 20)
        )
    });
    shop.db.sql(&format!(
        "insert into hourhand_outbox (job) values {}",
        rows.collect::<Vec<_>>().join(", ")
    ));
    shop.drained();
    assert_eq!(shop.rows_in(SENT), sent + count);
    assert_eq!(
        shop.here.json(&["queue", "show", "order_large"])["ready"],
        count
    );
    assert!(shop.here.job("large-8")["payload"] == format!(r#""{}""#, "x".repeat((1 << 20) - 2)));
}
