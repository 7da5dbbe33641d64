//! A row without an effect is counted, logged and listed. A row that is sent again keeps its result.

use serde_json::{Value, json};

use super::{cancel, enqueue, order, reschedule};
use crate::databases::shop::{Shop, on_pairs, with};
use crate::databases::waiting::shows;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Sqlite};

#[test]
fn each_row_records_its_result() {
    on_pairs(&[Sqlite, MariaDb], |kind, store| {
        let shop = Shop::with_outbox(store, kind.start());
        // As in version 0.3.
        let has_column = kind != Sqlite;
        if !has_column {
            shop.db
                .sql("alter table hourhand_outbox drop column result");
        }
        let (runner, api) = runner_with_api(&shop.here, &["--lease", "5m"]);
        shop.enqueue(&[
            shop.writing("write", "done"),
            with(order("unlisted"), "kind", "payout"),
        ]);
        shop.here.job_in("done", "completed");
        let (rows, results): (Vec<_>, Vec<_>) = [
            (enqueue(order("a")), "created"),
            (reschedule("a", "2h"), "rescheduled"),
            (cancel("a"), "cancelled"),
            (enqueue(with(order("a"), "on_conflict", "keep")), "kept"),
            (cancel("none"), "not_found"),
            (cancel("done"), "too_late"),
            (
                enqueue(with(shop.writing("write", "b"), "delay", "1h")),
                "created",
            ),
            (reschedule("b", "0s"), "rescheduled"),
            (enqueue(json!({"kind": "order_mail"})), "created"),
            (enqueue(order("c")), "created"),
            (reschedule("c", "0s"), "rescheduled"),
            (
                enqueue(with(order("c"), "on_conflict", "reschedule")),
                "rescheduled",
            ),
        ]
        .into_iter()
        .unzip();
        shop.send(&rows);
        shop.here.job_in("b", "completed");
        runner.logs("kept: an earlier job has this id");
        let api = api.with_token(&shop.here, "prometheus", &["--role", "read"]);
        // The second is what a crash before the marks leaves.
        for (again, count) in [
            ("state = 0", 1),
            ("state = 0, sent_at = null, error = null", 2),
        ] {
            shop.db.sql(&format!("update hourhand_outbox set {again}"));
            shop.drained();
            let list = shop.here.json(&["outbox", "list", "--state", "ignored"]);
            let outline =
                |row: &Value| json!([row["seq"], row["error"].as_str().unwrap().split(':').next()]);
            let ignored = Value::from_iter(list["items"].as_array().unwrap().iter().map(outline));
            assert_eq!(
                ignored,
                json!([[4, "kept"], [5, "not_found"], [6, "too_late"]]),
                "{again}"
            );
            let series =
                format!("outbox_ignored_rows_total{{database=\"shop\",result=\"kept\"}} {count}");
            shows(&[&series], || api.get("/metrics").text);
            if has_column {
                assert_eq!(
                    shop.db
                        .rows("select result from hourhand_outbox order by seq")
                        .concat(),
                    results
                );
            }
        }

        // A refused row changes no row before it.
        let twice = [
            enqueue(shop.writing("write", "twice")),
            enqueue(order("twice")),
            reschedule("twice", "9h"),
        ];
        shop.here.ok(&["queue", "pause", "write"]);
        shop.send(&[&[cancel("unlisted")][..], &twice].concat());
        let why: Vec<_> = shop.refusals().into_values().collect();
        assert!(
            why[0].contains("got payout: add it to outbox.kinds") && why[1].contains("in both"),
            "{why:?}"
        );
        assert_eq!(
            shop.here
                .json(&["job", "show", "twice", "--queue", "write"])["state"],
            "ready"
        );
    });
}
