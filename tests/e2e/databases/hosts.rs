//! A URL with a list of hosts follows a failover.

use std::fs;

use super::shop::result;
use super::site::Site;
use hourhand_harness::servers::database::{Database, DatabaseKind, PASSWORD};
use hourhand_harness::waiting::eventually;

fn set_read_only(db: &Database, state: &str) {
    db.admin(&format!(
        "alter system set default_transaction_read_only = {state}; select pg_reload_conf();"
    ));
}

#[test]
fn jobs_and_the_outbox_go_to_the_host_that_takes_writes() {
    let (site, second) = (
        Site::new(DatabaseKind::Postgres),
        DatabaseKind::Postgres.start(),
    );
    let first = &site.db;
    for db in [first, &second] {
        db.sql(&format!(
            "create table marks (a int); {}",
            hourhand_sql::outbox::schema(db.kind.dialect())
        ));
    }
    set_read_only(first, "on");
    let url = format!(
        "postgresql+psycopg2://shop:{PASSWORD}@127.0.0.1:{},127.0.0.1:{}/shop?target_session_attrs=read-write&connection_limit=1",
        first.port(),
        second.port()
    );
    let settings = first.settings_with("shop", &url) + "outbox = { kinds = ['mark'] }";
    fs::write(site.here.dir.path().join("hourhand.toml"), settings).unwrap();
    site.put_with("mark", "write", "insert into marks values (1)");
    let runner = site.here.runner(&[]);
    result(&site.job("mark", ""));
    let marks = || [first, &second].map(|db| db.number("select count(*) from marks"));
    assert_eq!(marks(), [0, 1]);

    set_read_only(&second, "on");
    runner.logs("cannot drain the outbox table");
    set_read_only(first, "off");
    let is_primary = || (first.sql("show transaction_read_only") == "off").then_some(());
    eventually("the first host takes writes", is_primary);
    first.sql(r#"insert into hourhand_outbox (job) values ('{"kind": "mark"}')"#);
    eventually("the row's job writes there", || {
        (marks() == [1, 1]).then_some(())
    });
}
