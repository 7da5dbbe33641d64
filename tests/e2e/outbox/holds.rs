//! Jobs wait for a table that is not drained, visibly, and for a limited time unless it is unreadable. The model tests that their cancels hold.

use serde_json::json;

use super::{HOLDING, cancel, enqueue, order};
use crate::databases::shop::{Shop, job};
use crate::databases::waiting::shows;
use hourhand_harness::servers::database::DatabaseKind::Sqlite;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

/// The store's record of the table, or nothing.
pub(super) fn terms(shop: &Shop) -> String {
    let (bucket, keys) = (
        hourhand_core::names::Name::new("hourhand.outbox").unwrap(),
        ["terms:shop".to_owned()],
    );
    let read = async { shop.store.open().read_state(&bucket, &keys).await.unwrap() };
    let found = tokio::runtime::Runtime::new().unwrap().block_on(read);
    found
        .values
        .iter()
        .flatten()
        .map(|it| String::from_utf8_lossy(&it.value))
        .collect()
}

#[test]
fn a_hold_is_shown_spares_other_kinds_and_ends_for_a_removed_table() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    let stats = || String::from_utf8(shop.here.run(&["stats"]).stdout).unwrap();
    shop.configure(HOLDING);
    let mut drainer = shop.runner();
    shop.send(&[enqueue(order("a"))]);
    shows(&["3600000"], || terms(&shop));
    drainer.stop();

    shop.enqueue(&[
        shop.writing("write", "paid"),
        shop.writing("write", "unpaid"),
        shop.writing("autocommit", "other"),
    ]);
    shop.insert(&[cancel("paid")]);
    let plain = shop.plain_runner();
    shop.here.job_in("other", "completed");
    shows(
        &["the outbox table of shop, which may have cancels"],
        || shop.here.ok(&["job", "show", "paid"]),
    );
    shows(&["late because an outbox table is not drained"], stats);
    drainer = shop.runner();
    shop.here.job_in("unpaid", "completed");
    assert_eq!(
        (shop.writes("paid"), &shop.here.job("paid")["state"]),
        (0, &json!("cancelled"))
    );
    drop((drainer.stop(), plain));

    shop.configure("outbox = { kinds = ['write'], hold = '1s' }");
    drainer = shop.runner();
    shows(&["1000"], || terms(&shop));
    drainer.stop();
    shop.enqueue(&[shop.writing("write", "after")]);
    let plain = shop.plain_runner();
    shop.here.job_in("after", "completed");
    plain.logs("jobs start without waiting for its cancels");
    shows(
        &["jobs start although the outbox of shop is not drained"],
        stats,
    );
    eventually("the next runner doesn't wait", || {
        terms(&shop).is_empty().then_some(())
    });
}

#[test]
fn jobs_wait_for_an_unreadable_table_unless_hold_is_set() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    shop.enqueue(&["paid", "unpaid"].map(|id| shop.writing("write", id)));
    shop.insert(&[cancel("paid")]);
    shop.db.sql("alter table hourhand_outbox rename to away");

    let mut drainer = shop.runner();
    let mut plain = shop.plain_runner();
    shows(&["until a runner can read it"], || {
        shop.here.ok(&["job", "show", "paid"])
    });
    shop.db.sql("alter table away rename to hourhand_outbox");
    shop.here.job_in("unpaid", "completed");
    assert_eq!(shop.here.job("paid")["state"], "cancelled");
    drainer.stop();
    plain.stop();

    shop.db.sql("alter table hourhand_outbox rename to away");
    shop.configure("outbox = { kinds = ['write'], hold = '1s' }");
    shop.enqueue(&[shop.writing("write", "punctual")]);
    let _drainer = shop.runner();
    shop.here.job_in("punctual", "completed");
}

#[test]
fn a_stopping_runner_drains_until_its_jobs_have_ended() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    let runner = shop.here.runner(&["--lease", "5m", "--grace", "10m"]);
    shop.send(&[enqueue(job(
        "autocommit",
        "long",
        &[shop.gates.step("long")],
    ))]);
    shop.gates.wait_for("long", 1);
    runner.signal(libc::SIGTERM);
    runner.logs("the runner stops");
    shop.send(&[enqueue(order("a"))]);
    shop.gates.open("long");
}
