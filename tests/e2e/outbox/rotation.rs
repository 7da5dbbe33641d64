//! `[databases]` and the files with their URLs change under a runner, its transactions and its outbox drainer.

use std::fs;

use super::{OUTBOX, SENT, enqueue};
use crate::databases::shop::{Shop, job, result};
use crate::runners::rotation::{reports, takes};
use hourhand_harness::api::runner_with_api;
use hourhand_harness::servers::database::{DatabaseKind, PASSWORD};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn a_runner_moves_to_another_user_of_postgres() {
    moves_to_another_user(DatabaseKind::Postgres, StoreKind::Redis);
}

#[test]
fn a_runner_moves_to_another_user_of_mariadb() {
    moves_to_another_user(DatabaseKind::MariaDb, StoreKind::Sqlite);
}

fn moves_to_another_user(kind: DatabaseKind, store: StoreKind) {
    let shop = Shop::with_outbox(store, kind.start());
    let runs = |id: &str| {
        shop.send(&[enqueue(shop.writing("write", id))]);
        shop.here.job_in(id, "completed");
    };
    shop.configure("");
    let (runner, api) = runner_with_api(&shop.here, &["--lease", "5m"]);
    shop.enqueue(&[job(
        "write",
        "open",
        &[
            shop.write(),
            shop.gates.step("open"),
            shop.write_as("later"),
        ],
    )]);
    shop.gates.wait_for("open", 1);
    shop.configure(OUTBOX);
    runner.signal(libc::SIGHUP);
    runs("drainer started");

    let url = shop
        .db
        .url()
        .replace(&format!("shop:{PASSWORD}"), "green:hushword")
        + "?sslmode=disable";
    shop.db.file(&format!("{}.url", shop.db.port()), url);
    reports(&shop.here, Some("databases.shop"));
    shop.db.admin(shop.pick(
        "create user green password 'hushword'; grant all on hourhand_receipts to green",
        "create user green identified by 'hushword'; grant all on shop.hourhand_receipts to green",
        "",
    ));
    reports(&shop.here, Some("cannot use the table hourhand_outbox"));
    runs("old user");
    shop.db
        .admin(shop.pick("grant shop to green", "grant all on shop.* to green", ""));
    takes(&runner, "databases.shop", 2);
    reports(&shop.here, None);
    shop.gates.open("open");
    let of_old_user = shop.pick(
        "select count(*) from pg_stat_activity where usename = 'shop'",
        "select count(*) from information_schema.processlist where user = 'shop'",
        "",
    );
    eventually("the old connections end", || {
        (shop.db.admin(of_old_user).trim() == "0").then_some(())
    });
    runs("new user");

    let file = shop.here.dir.path().join("hourhand.toml");
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap().replace(OUTBOX, ""),
    )
    .unwrap();
    let drains = || api.get("/metrics").text.contains("hourhand_outbox_up{");
    assert!(drains());
    runner.signal(libc::SIGHUP);
    eventually("the drainer ends", || (!drains()).then_some(()));

    shop.ended().values().for_each(|job| drop(result(job)));
    assert_eq!(Vec::from_iter(shop.all_writes().into_values()), [1; 5]);
    assert_eq!((shop.gates.arrivals("open"), shop.rows_in(SENT)), (1, 3));
    assert!(!runner.log().contains("hushword"), "{}", runner.log());
}
