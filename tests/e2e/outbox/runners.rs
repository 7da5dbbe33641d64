//! Which commands drain the table.

use std::fs;

use super::{SENT, WAITING, enqueue, order};
use crate::databases::shop::Shop;
use crate::projects::dev::Session;
use hourhand_harness::servers::database::DatabaseKind::Sqlite;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn only_a_runner_of_the_real_store_drains_and_until_idle_drains_first() {
    let shop = Shop::with_outbox(StoreKind::Sqlite, Sqlite.start());
    // More than a batch, and no job for this runner before the last row.
    let mut rows: Vec<_> = (0..1_100)
        .map(|n| enqueue(order(&format!("order-{n}"))))
        .collect();
    rows.push(enqueue(shop.writing("write", "last")));
    shop.insert(&rows);

    shop.here.ok(&["doctor", "--smoke"]);
    let observer = shop.here.runner_unready(&["--observe"]);
    eventually("it observes", || {
        observer.log().contains("observing").then_some(())
    });
    let folder = Session::folder();
    fs::copy(
        shop.here.dir.path().join("hourhand.toml"),
        folder.dir.path().join("hourhand.toml"),
    )
    .unwrap();
    fs::write(
        folder.handlers().join("count.sql"),
        "select count(*) from hourhand_outbox",
    )
    .unwrap();
    folder.manifest("count", "allow.sql.shop = 'read'");
    let dev_store = folder.dir.path().join(".hourhand/dev.db");
    let mut dev = Session::start(folder, &["handlers"]);
    assert_eq!(dev.result_of("count {}")["outcome"], "completed");
    // A drainer would look at the table many times before this job ends.
    let store = format!("sqlite://{}", dev_store.display());
    shop.here.ok(&[
        "enqueue", "count", "{}", "--delay", "1s", "--wait", "--store", &store,
    ]);
    dev.stop();
    drop(observer);
    assert_eq!(shop.rows_in(WAITING), 1_101);

    shop.here
        .ok(&["run", "--handlers", "handlers", "--until-idle"]);
    assert_eq!((shop.rows_in(SENT), shop.writes("last")), (1_101, 1));
}
