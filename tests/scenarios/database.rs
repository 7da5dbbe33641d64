//! The example shop: a job writes to the application's database exactly once.

use std::fs;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::paths;
use hourhand_harness::waiting::PATIENCE;
use rusqlite::Connection;

use crate::STORE;

/// Copies the shop's settings and its handler. Returns its database, in which order 7 is unpaid and order 8 is paid.
fn install_shop(here: &Hourhand) -> Connection {
    let example = paths::repository().join("examples/shop");
    for file in [
        "hourhand.toml",
        "handlers/order_close.sql",
        "handlers/order_close.toml",
    ] {
        fs::copy(example.join(file), here.dir.path().join(file)).unwrap();
    }

    let orders = fs::read_to_string(example.join("orders.sql")).unwrap();
    let database = Connection::open(here.dir.path().join("shop.db")).unwrap();
    database.busy_timeout(PATIENCE).unwrap();
    database.execute_batch(&orders).unwrap();

    let receipts = here.ok(&["database", "schema", "shop"]);
    database.execute_batch(&receipts).unwrap();
    database
}

fn state_of_order(database: &Connection, id: u32) -> String {
    let query = "select state from orders where id = ?1";
    database.query_row(query, [id], |row| row.get(0)).unwrap()
}

#[test]
fn an_unpaid_order_is_closed_and_a_paid_one_stays() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let database = install_shop(&here);
    let _runner = here.runner(&[]);

    here.ok(&[
        "enqueue",
        "order_close",
        r#"{"id": 7}"#,
        "--delay=100ms",
        "--wait",
    ]);
    here.ok(&[
        "enqueue",
        "order_close",
        r#"{"id": 8}"#,
        "--delay=100ms",
        "--wait",
    ]);

    assert_eq!(state_of_order(&database, 7), "closed");
    assert_eq!(state_of_order(&database, 8), "paid");
}

#[test]
fn a_job_writes_once_although_the_store_has_lost_its_completion() {
    let mut store = STORE.start_durable();
    let here = Hourhand::patient(&store.url(), &[]);
    let database = install_shop(&here);
    here.ok(&["enqueue", "order_close", r#"{"id": 7}"#, "--id=order-7"]);
    let backup = store.backup();

    here.ok(&["run", "--until-idle"]);
    assert_eq!(state_of_order(&database, 7), "closed");

    // A second write would close the order again.
    database
        .execute_batch("update orders set state = 'unpaid'")
        .unwrap();
    store.restore(&backup);
    assert_eq!(here.job("order-7")["state"], "ready");
    here.ok(&["run", "--until-idle"]);

    assert_eq!(here.job("order-7")["state"], "completed");
    assert_eq!(state_of_order(&database, 7), "unpaid");
}
