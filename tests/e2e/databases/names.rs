//! Jobs write once, whatever their shard and the form of their id.

use serde_json::json;

use super::shop::{Shop, job, result, with};
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn a_receipt_finds_its_job_outside_shard_0() {
    let cluster = Cluster::start();
    let mut shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Sqlite.start());
    shop.here.store = cluster.url();
    shop.here.ok(&["shards", "set", "3"]);
    let mut runner = shop.runner();
    for name in ["old", "new"] {
        shop.enqueue(&[with(
            with(job("write", "x", &[shop.write_as(name)]), "queue", "mail"),
            "id_until",
            "ended",
        )]);
        shop.ended();
    }
    let jobs = shop.jobs();
    let old = jobs.keys().last().unwrap();
    assert!(old.starts_with("x~2000000000000"), "{jobs:#?}");
    shop.here.ok(&["job", "retry", "--again", old]);
    shop.ended();
    assert_eq!((shop.writes("old"), shop.writes("new")), (2, 1));
    runner.stop();

    // The receipt of an unfinished job stays.
    shop.here.ok(&["queue", "pause", "mail"]);
    shop.here.ok(&["job", "retry", "--again", old]);
    shop.db
        .sql("update hourhand_receipts set written_at = datetime('now', '-3 days')");
    let _runner = shop.runner();
    let left = || shop.db.sql("select job from hourhand_receipts");
    eventually("old receipts are deleted", || {
        (left().lines().count() <= 1).then_some(())
    });
    assert!(
        left().ends_with(&format!("/{}/mail/x", &old[2..])),
        "{}",
        left()
    );
}

#[test]
fn a_chosen_id_that_looks_generated_stays_taken_until_its_job_is_deleted() {
    let shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Sqlite.start());
    let _runner = shop.runner();
    let id = "42-notification-20261228";
    let run = |parent| {
        shop.enqueue(&[job(
            "write",
            parent,
            &[with(shop.child("chosen"), "id", id), shop.child("made")],
        )]);
        shop.ended();
        shop.writes("chosen")
    };
    assert_eq!((run("first"), run("second")), (1, 1));
    let deleted = &shop.here.json(&["job", "delete", id, "--free-id"])["items"][0];
    assert_eq!(
        (&deleted["result"], &deleted["id_taken_until"]),
        (&json!("deleted"), &json!(null))
    );
    assert_eq!(run("third"), 2);

    // A generated id takes no room from chosen ones.
    let made = result(&shop.here.job("first"))["steps"][1]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(shop.here.job(&made)["meta"].get("hourhand.made_id"), None);
    assert_eq!(
        shop.here
            .json(&["enqueue", "write", "--id", &made, "--delay", "1h"])["created"],
        true
    );
}
