//! Which commands drain the table, and when sent rows go.

use std::fs;

use super::{REFUSED, Row, SENT, WAITING, cancel, enqueue, order};
use crate::databases::shop::{PATIENCE, Shop};
use crate::harness::backing::StoreKind;
use crate::harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};
use crate::harness::waiting::eventually;
use crate::projects::dev::Session;

#[test]
fn only_a_runner_of_the_real_store_drains_and_until_idle_drains_first() {
    let shop = Shop::with_outbox(StoreKind::Sqlite, Sqlite.start());
    // More than a batch, and no job for this runner before the last row.
    let mut rows: Vec<_> = (0..600).map(|n| enqueue(order(&format!("order-{n}")))).collect();
    rows.push(enqueue(shop.writing("write", "last")));
    shop.insert(&rows);

    shop.here.ok(&["doctor", "--smoke"]);
    let observer = shop.here.runner_unready(&["--observe"]);
    eventually("it observes", PATIENCE, || observer.log().contains("observing").then_some(()));
    let folder = Session::folder();
    fs::copy(shop.here.dir.path().join("hourhand.toml"), folder.dir.path().join("hourhand.toml")).unwrap();
    fs::write(folder.handlers().join("count.sql"), "select count(*) from hourhand_outbox").unwrap();
    folder.manifest("count", "allow.sql.shop = 'read'");
    let mut dev = Session::start(folder, &["handlers"]);
    assert_eq!(dev.result_of("count {}")["outcome"], "completed");
    dev.stop();
    drop(observer);
    assert_eq!(shop.rows_in(WAITING), 601);

    shop.here.ok(&["run", "--handlers", "handlers", "--until-idle"]);
    assert_eq!((shop.rows_in(SENT), shop.writes("last")), (601, 1));
}

#[test]
fn only_sent_rows_are_deleted_after_keep() {
    for kind in [Postgres, MariaDb, Sqlite] {
        let shop = Shop::with_outbox(StoreKind::Sqlite, kind.start());
        shop.configure("outbox = { kinds = ['order_*'], keep = '1h' }");
        let row = |(action, job): Row, state: i64, minutes: u32| {
            let sent_at = if state == SENT { shop.ago(minutes * 60) } else { "null".to_owned() };
            format!("('{action}', '{job}', {}, {state}, {sent_at})", shop.ago(minutes * 60))
        };
        let runner = shop.runner();
        shop.send(&[enqueue(order("first"))]);
        drop(runner);
        let mut rows = vec![
            row(enqueue(order("young")), SENT, 50),
            row(enqueue(order("waited")), WAITING, 90),
            row(enqueue(order("refused")), REFUSED, 90),
            row(cancel("refused"), SENT, 80),
        ];
        // More than one statement deletes.
        rows.resize(1_200, row(enqueue(order("old")), SENT, 70));
        let columns = "action, job, created_at, state, sent_at";
        shop.db.sql(&format!("insert into hourhand_outbox ({columns}) values {}", rows.join(", ")));
        let _runner = shop.runner();
        let left = || shop.db.number("select count(*) from hourhand_outbox where job like '%old%'");
        eventually("the old rows are deleted", PATIENCE, || (left() == 0).then_some(()));
        shop.drained();
        assert_eq!((shop.rows_in(SENT), shop.rows_in(REFUSED)), (3, 1));
        // The cancel has outlasted `keep`, because its enqueue can still be retried.
        shop.here.ok(&["outbox", "retry", "--all"]);
        shop.drained();
        assert_eq!(shop.here.job("refused")["state"], "cancelled");
    }
}
