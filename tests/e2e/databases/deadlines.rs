//! Deadlines of jobs that wait for a database, or have a receipt.

use hourhand_core::clock::wall_ms;

use super::shop::{Shop, events, job, with};
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

/// Plays a scenario with a duration in milliseconds. It returns false if the machine was too slow to set it up within that
/// time, and then gets more.
pub(crate) fn with_enough_time(scenario: impl FnMut(u64) -> bool) {
    assert!(
        [1_500, 6_000, 30_000, 100_000].into_iter().any(scenario),
        "the scenario was never set up"
    );
}

fn wait_until(at_ms: u64) {
    eventually("the time passes", || (wall_ms() > at_ms).then_some(()));
}

#[test]
fn after_its_deadline_a_job_completes_from_its_receipt_and_no_other_starts() {
    let mut shop = Shop::new(StoreKind::Redis, DatabaseKind::Sqlite.start());
    shop.enqueue(&[job("write", "wrote", &[shop.write()])]);
    shop.run_and_forget();
    shop.here.ok(&["job", "edit", "wrote", "--deadline", "1ms"]);
    shop.enqueue(&[with(
        job("write", "new", &[shop.write()]),
        "deadline",
        "1ms",
    )]);
    let _runner = shop.runner();
    let jobs = shop.ended();
    assert_eq!(jobs["wrote"]["state"], "completed");
    assert_eq!(jobs["new"]["error"]["reason"], "expired");
    assert_eq!([shop.writes("wrote"), shop.writes("new")], [1, 0]);
}

#[test]
fn after_an_unanswered_commit_a_job_keeps_its_id_beyond_its_deadline() {
    let shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Postgres.start());
    let links = ProxyGroup::to(shop.db.port(), 1);
    let proxy = links.proxy(0);
    shop.configure_at(proxy.port(), "connections = 1");
    let order = job("write", "order", &[shop.write(), shop.gates.step("order")]);
    shop.enqueue(std::slice::from_ref(&order));
    let _runner = shop.runner();
    shop.gates.wait_for("order", 1);

    proxy.refuse(true);
    proxy.lose_next_reply();
    shop.gates.open("order");
    eventually("the job is released", || {
        let shown = shop.here.ok(&["job", "show", "order"]);
        shown.contains("; it may have committed").then_some(())
    });
    eventually("the job gets a deadline", || {
        let edit = shop
            .here
            .run(&["job", "edit", "order", "--deadline", "1ms"]);
        edit.status.success().then_some(())
    });
    wait_until(wall_ms() + 1);
    shop.enqueue(&[order]);

    proxy.refuse(false);
    let jobs = shop.ended();
    assert_eq!((jobs.len(), shop.writes("order")), (1, 1));
    assert_eq!(jobs["order"]["state"], "completed");
}

#[test]
fn finding_the_database_down_is_no_start() {
    let mut shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Postgres.start());
    let _runner = shop.runner();
    with_enough_time(|ms| {
        let id = format!("code-{ms}");
        shop.enqueue(&[with(
            job("write", &id, &[shop.gates.step(&id), shop.write()]),
            "expires_in",
            format!("{ms}ms"),
        )]);
        let expires_ms = wall_ms() + ms;
        let is_decided =
            || shop.gates.arrivals(&id) > 0 || shop.here.job(&id)["state"] == "cancelled";
        eventually("it starts or expires", || is_decided().then_some(()));
        shop.db.stop();
        shop.gates.open(&id);
        wait_until(expires_ms);
        eventually("its run ends", || {
            (shop.here.job(&id)["state"] != "running").then_some(())
        });
        shop.db.start();
        shop.ended();
        let ended = shop.here.job(&id);
        assert_eq!(
            (ended["error"]["reason"].as_str(), shop.writes(&id)),
            (Some("expired"), 0),
            "{ended:#}"
        );
        !events(&ended, "released").is_empty()
    });
}

#[test]
fn a_job_expires_while_it_waits_for_a_connection() {
    let shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Sqlite.start());
    let _runner = shop.runner();
    shop.enqueue(&[job(
        "write",
        "long",
        &[shop.write(), shop.gates.step("long")],
    )]);
    shop.gates.wait_for("long", 1);
    shop.enqueue(&[with(
        job("write", "late", &[shop.write()]),
        "deadline",
        "400ms",
    )]);
    wait_until(wall_ms() + 500);
    shop.gates.open("long");
    assert_eq!(shop.ended()["late"]["error"]["reason"], "expired");
    assert_eq!(shop.writes("late"), 0);
}
