//! A table belongs to one store. Other deployments leave it alone, until they take it over.

use serde_json::json;

use super::{SENT, WAITING, enqueue, order};
use crate::databases::shop::{Shop, on_pairs};
use crate::databases::waiting::shows;
use crate::web::actions::actions;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::output::check;
use hourhand_harness::servers::database::DatabaseKind::{self, MariaDb, Postgres, Sqlite};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

const OWNER_ONLY: i64 = 4;
const STAGING: [&str; 2] = ["--namespace", "staging"];

fn staging_runner(shop: &Shop) -> Runner {
    shop.here
        .runner(&["--lease", "5m", "--namespace", "staging"])
}

/// Runs a command in the second deployment, and returns what it prints.
fn in_staging(shop: &Shop, args: &[&str]) -> String {
    let output = shop.here.run(&[args, &STAGING].concat());
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_second_deployment_leaves_the_table_alone_until_it_takes_it() {
    on_pairs(&[Postgres, MariaDb], one_deployment_drains);
}

fn one_deployment_drains(kind: DatabaseKind, store: StoreKind) {
    let shop = Shop::with_outbox(store, kind.start());
    let mut production = shop.runner();
    shop.send(&[enqueue(shop.writing("autocommit", "refund"))]);
    shop.here.job_in("refund", "completed");
    production.stop();

    shop.insert(&[enqueue(order("waiting"))]);
    let staging = staging_runner(&shop);
    staging.logs("belongs to another store");
    shows(
        &["the outbox of shop is stuck", "hourhand outbox take shop"],
        || in_staging(&shop, &["stats"]),
    );
    assert_eq!((shop.rows_in(WAITING), shop.writes("refund")), (1, 1));

    production = shop.runner();
    shop.drained();
    assert_eq!(shop.here.job("waiting")["state"], "scheduled");
    assert_eq!(
        shop.here.all_jobs(&STAGING),
        Vec::<serde_json::Value>::new()
    );

    let take = ["outbox", "take", "--namespace", "staging"];
    check(&shop.here.run(&take), 4, "their jobs would run again");
    assert_eq!(
        shop.here.json(&[&take[..], &["--resend"]].concat())["resent"],
        2
    );
    shop.send(&[enqueue(order("later"))]);
    shows(&["refund", "waiting", "later"], || {
        in_staging(&shop, &["job", "list", "--state", "scheduled,completed"])
    });
    production.logs("belongs to another store");
    assert!(!shop.jobs().contains_key("later"));
}

#[test]
fn the_owner_outlasts_all_rows_and_an_emptied_store() {
    on_pairs(&[MariaDb, Sqlite], the_last_row_keeps_the_owner);
}

fn the_last_row_keeps_the_owner(kind: DatabaseKind, store: StoreKind) {
    let shop = Shop::with_outbox(store, kind.start());
    let age_sent_rows = || {
        let old = shop.ago(7_200);
        shop.db.sql(&format!(
            "update hourhand_outbox set sent_at = {old} where state = {SENT}"
        ));
    };
    let only_one_row_stays = || {
        eventually("old rows are deleted", || {
            let counts = [SENT, OWNER_ONLY].map(|state| shop.rows_in(state));
            (counts == [0, 1]).then_some(())
        })
    };

    let mut production = shop.runner();
    shop.send(&[enqueue(order("old")), enqueue(order("old"))]);
    production.stop();
    age_sent_rows();
    production = shop.runner();
    only_one_row_stays();
    production.stop();

    shop.insert(&[enqueue(order("new"))]);
    let mut staging = staging_runner(&shop);
    staging.logs("belongs to another store");
    staging.stop();

    // A new pod has no state of its own.
    shop.store.wipe();
    std::fs::remove_dir_all(shop.here.dir.path().join("state")).unwrap();
    production = shop.runner();
    shop.drained();
    assert_eq!(Vec::from_iter(shop.jobs().into_keys()), ["new"]);
    production.stop();

    age_sent_rows();
    let _production = shop.runner();
    only_one_row_stays();
}

#[test]
fn a_table_without_a_note_belongs_to_the_store_that_has_its_mark() {
    let shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    assert_eq!(shop.here.json(&["outbox", "take"])["owner"], json!(null));
    let mut production = shop.runner();
    shop.send(&[enqueue(order("a"))]);
    production.stop();
    shop.db.sql("update hourhand_outbox set error = null");

    let staging = staging_runner(&shop);
    staging.logs("belongs to another store");

    let _production = shop.runner();
    shows(&["(namespace hourhand)]"], || {
        shop.db.sql("select error from hourhand_outbox")
    });
    let ignored = shop.here.json(&["outbox", "list", "--state", "ignored"]);
    assert_eq!(ignored["items"], json!([]));
}

#[test]
fn a_store_at_a_new_address_and_a_copy_take_the_table_without_a_resend() {
    let mut shop = Shop::with_outbox(StoreKind::Redis, Sqlite.start());
    let mut runner = shop.runner();
    shop.send(&[enqueue(shop.writing("autocommit", "refund"))]);
    shop.here.job_in("refund", "completed");
    runner.stop();

    shop.here.store = shop.here.store.replace("127.0.0.1", "localhost");
    runner = shop.runner();
    runner.logs("belongs to another store");
    assert_eq!(shop.here.json(&["outbox", "take"])["resent"], 0);
    assert!(actions(&shop.here, "@").contains_key("outbox table of database shop taken"));
    shop.send(&[enqueue(order("a"))]);
    runner.stop();

    let copy = StoreKind::Sqlite.start();
    let old = std::mem::replace(&mut shop.here.store, copy.url());
    shop.here
        .ok(&["store", "copy", "--from", &old, "--to", &copy.url()]);
    shop.insert(&[enqueue(order("b"))]);
    runner = shop.runner();
    runner.logs("belongs to another store");

    assert_eq!(shop.here.json(&["outbox", "take"])["resent"], 0);
    shop.drained();
    assert_eq!(shop.here.job("b")["state"], "scheduled");
    assert_eq!(shop.writes("refund"), 1);
}
