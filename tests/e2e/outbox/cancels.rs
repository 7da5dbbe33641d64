//! A cancel or a reschedule reaches the job that it means in time, and no other.

use std::fs;

use serde_json::json;

use super::{HOLDING, REFUSED, SENT, cancel, enqueue, order, reschedule};
use crate::databases::shop::{Shop, events, on_pairs, with};
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};
use hourhand_harness::test_store::{StoreKind, TestStore};
use hourhand_harness::waiting::eventually;

#[test]
fn overdue_jobs_whose_cancels_wait_behind_them_do_not_start() {
    on_pairs(&[Postgres, MariaDb], |kind, store| {
        let shop = Shop::with_outbox(store, kind.start());
        shop.here.install("echo", "echo");
        // So only the batches keep the jobs from starting.
        shop.configure("outbox = { kinds = ['echo', 'order_*'], hold = '0s' }");
        let _runner = shop.runner();
        // The first changes are in the batch of their jobs, and the others behind it.
        let ids: Vec<String> = (0..700).map(|n| format!("paid-{n}")).collect();
        let delay = |id: &str| {
            if id.ends_with(['1', '2', '3']) {
                "0s"
            } else {
                "10m"
            }
        };
        let overdue = |id: &str| enqueue(json!({"kind": "echo", "id": id, "delay": delay(id)}));
        let mut rows: Vec<_> = ["unpaid", "put-off"]
            .into_iter()
            .chain(ids.iter().map(String::as_str))
            .map(overdue)
            .collect();
        // These leave their jobs overdue.
        rows.extend(ids.iter().step_by(7).map(|id| reschedule(id, "11m")));
        let of_kind = |id: &String, kind| ("cancel", json!({"id": id, "kind": kind}).to_string());
        rows.extend(ids.iter().step_by(5).map(|id| of_kind(id, "order_mail")));
        rows.extend(
            ids.iter()
                .map(|id| of_kind(id, "echo"))
                .chain([reschedule("put-off", "1h")]),
        );
        let earlier = format!(
            "update hourhand_outbox set created_at = {};",
            shop.ago(20 * 60)
        );
        assert!(shop.writer().tries(&format!(
            "begin; {} {earlier} commit;",
            shop.insertion(&rows)
        )));
        shop.drained();
        shop.here.job_in("unpaid", "completed");
        let queue = shop.here.json(&["queue", "show", "echo"]);
        assert_eq!(
            [
                &queue["completed"],
                &queue["cancelled"],
                &queue["scheduled"]
            ],
            [1, 700, 1],
            "{queue:#}"
        );
        assert_eq!(shop.here.job("put-off")["attempt"], 0);
    });
}

#[test]
fn cancels_reach_stored_jobs_before_the_first_claim_and_while_the_store_is_full() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    shop.here.install("echo", "echo");
    shop.configure(HOLDING);
    // The module is in the cache afterwards, so the next runner could claim at once.
    drop(shop.runner());
    shop.enqueue(&[
        json!({"kind": "echo", "id": "paid"}),
        json!({"kind": "echo", "id": "unpaid"}),
        order("stored"),
        order("moved"),
        order("put-off"),
        order("sooner"),
    ]);
    shop.insert(&[cancel("paid")]);
    let _runner = shop.runner();
    shop.here.job_in("unpaid", "completed");
    assert_eq!(shop.here.job("paid")["state"], "cancelled");

    let TestStore::Redis(server) = &shop.store else {
        unreachable!()
    };
    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    shop.insert(&[
        reschedule("moved", "2h"),
        cancel("waits"),
        enqueue(order("waits")),
        cancel("stored"),
    ]);
    shop.insert(&[reschedule("sooner", "0s"), reschedule("put-off", "2h")]);
    eventually("it is postponed", || {
        events(&shop.here.job("put-off"), "rescheduled")
            .pop()
            .map(drop)
    });
    assert_eq!(shop.here.job("sooner")["state"], "scheduled");
    shop.here.job_in("stored", "cancelled");
    server.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    shop.drained();
    assert_eq!(
        (shop.rows_in(REFUSED), &shop.here.job("waits")["state"]),
        (0, &json!("scheduled"))
    );
    // The batch was sent at least twice.
    assert_eq!(events(&shop.here.job("moved"), "rescheduled").len(), 1);
}

#[test]
fn a_full_store_gets_the_cancels_behind_its_first_batch() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    let _runner = shop.runner();
    shop.send(&["paid", "reopened"].map(|id| enqueue(order(id))));
    let TestStore::Redis(server) = &shop.store else {
        unreachable!()
    };

    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let mut rows = vec![enqueue(json!({"kind": "order_mail"})); 1_100];
    rows.extend([
        cancel("reopened"),
        enqueue(with(order("reopened"), "on_conflict", "replace")),
        enqueue(order("new")),
        cancel("new"),
        cancel("paid"),
    ]);
    shop.insert(&rows);
    shop.here.job_in("paid", "cancelled");

    server.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    shop.drained();
    let states = ["reopened", "new"].map(|id| shop.here.job(id)["state"].clone());
    assert_eq!(states, ["scheduled", "cancelled"]);

    // This time, the first batch has only cancels.
    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    let mut rows: Vec<_> = (0..1_100).map(|id| cancel(&format!("gone-{id}"))).collect();
    rows.push(cancel("reopened"));
    shop.insert(&rows);
    shop.here.job_in("reopened", "cancelled");
}

#[test]
fn a_cancel_that_is_sent_again_spares_newer_jobs() {
    let shop = Shop::with_outbox(StoreKind::Redis, Postgres.start());
    let runner = shop.runner();
    let again = |rule, id| with(order(id), "on_conflict", rule);
    shop.send(&[
        enqueue(order("newer")),
        enqueue(again("reject", "newer")),
        cancel("newer"),
        enqueue(order("revived")),
        cancel("revived"),
        enqueue(order("put-off")),
        reschedule("put-off", "2h"),
        enqueue(order("third")),
        cancel("third"),
        enqueue(again("replace", "third")),
    ]);
    // The runner compares these times with those of the store only roughly.
    let earlier = format!(
        "update hourhand_outbox set created_at = {} where job like '%\"",
        shop.ago(600)
    );
    shop.db.sql(&format!(
        "{earlier}newer%'; {earlier}revived%'; {earlier}put-off%';"
    ));
    shop.enqueue(&[again("replace", "newer")]);
    shop.here.ok(&["job", "retry", "revived"]);
    shop.here.ok(&[
        "job",
        "reschedule",
        "put-off",
        "--at",
        "2099-01-01T00:00:00Z",
    ]);
    let states = || ["newer", "revived", "third"].map(|id| shop.here.job(id)["state"].clone());
    // The command waits only briefly to record its event. The row is refused again each time.
    eventually("the retry is an event", || {
        shop.here.ok(&["outbox", "retry", "--all"]);
        shop.drained();
        shop.here
            .ok(&["events"])
            .contains("outbox rows of database shop retried")
            .then_some(())
    });
    assert_eq!(
        (shop.rows_in(REFUSED), states()),
        (1, ["scheduled", "ready", "scheduled"].map(|it| json!(it)))
    );

    // Under another name the database has no mark, so all rows are sent again.
    drop(runner);
    let path = shop.here.dir.path().join("hourhand.toml");
    let settings = fs::read_to_string(&path).unwrap();
    fs::write(
        &path,
        settings.replace("[databases.shop]", "[databases.main]"),
    )
    .unwrap();
    let runner = shop.runner();
    eventually("the rows wait again", || {
        runner.log().contains("sending them again").then_some(())
    });
    let last_sent = "select count(distinct sent_at) from hourhand_outbox where sent_at > now() - interval '1 day'";
    eventually("all rows are sent in one batch", || {
        (shop.db.number(last_sent) == 1).then_some(())
    });
    assert_eq!(
        (shop.rows_in(SENT), states()),
        (9, ["scheduled", "ready", "scheduled"].map(|it| json!(it)))
    );
    assert_eq!(
        shop.here.job("put-off")["due_at"],
        "2099-01-01T00:00:00.000Z"
    );
}

#[test]
fn later_changes_follow_a_late_row_and_stay_as_long() {
    let shop = Shop::with_outbox(StoreKind::Sqlite, Postgres.start());
    let _runner = shop.runner();
    let in_queue = |queue| enqueue(with(order("twice"), "queue", queue));
    let by_kind = (
        "cancel",
        json!({"id": "twice", "kind": "order_close"}).to_string(),
    );
    shop.send(&[
        enqueue(order("moved")),
        in_queue("order_close"),
        by_kind.clone(),
        in_queue("urgent"),
        by_kind,
    ]);
    assert_eq!(
        shop.here
            .json(&["job", "show", "twice", "--queue", "urgent"])["state"],
        "cancelled"
    );

    let mut late = shop.writer();
    late.run(&format!(
        "begin; {}",
        shop.insertion(&[reschedule("moved", "2h"), enqueue(order("late"))])
    ));
    shop.send(&[
        (
            "reschedule",
            json!({"id": "moved", "at": "2099-01-01T00:00:00Z"}).to_string(),
        ),
        cancel("late"),
    ]);
    late.run("commit;");
    shop.drained();
    assert_eq!(shop.here.job("moved")["due_at"], "2099-01-01T00:00:00.000Z");
    // So they are deleted together, and sent again together after a loss.
    assert_eq!(
        shop.db.number(
            "select count(distinct sent_at) from hourhand_outbox where job like '%\"late\"%'"
        ),
        1
    );
}
