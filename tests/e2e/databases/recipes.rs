//! The cookbook's recipes in SQL, as they stand.

use serde_json::json;

use super::shop::result;
use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres};
use hourhand_harness::waiting::eventually;

const COOKBOOK: &str = include_str!("../../../docs/guide/cookbook.md");

/// The blocks in a language below a heading.
fn blocks(heading: &str, language: &str) -> Vec<&'static str> {
    let section = COOKBOOK
        .split("\n## ")
        .find(|section| section.starts_with(heading))
        .unwrap();
    section
        .split("```")
        .filter_map(|block| block.strip_prefix(language))
        .collect()
}

#[test]
fn on_postgres() {
    let db = Postgres.start();
    db.sql(hourhand_sql::outbox::schema(db.kind.dialect()));
    db.sql(
        "create table events (id serial, created_at timestamptz);
        insert into events (created_at) select now() - interval '91 days' from generate_series(1, 20001);
        insert into events (created_at) values (now() - interval '89 days');
        create table orders (id int, state text); insert into orders values (7, 'unpaid'), (8, 'paid'), (9, 'unpaid');",
    );
    let site = Site::on(db, "outbox = { kinds = ['order_remind'] }");
    site.put_with("purge", "autocommit", blocks("Delete in batches", "sql")[0]);
    site.file("index.toml", blocks("Run long maintenance", "toml")[0]);
    site.file("index.sql", blocks("Run long maintenance", "sql")[0]);
    site.put_with(
        "remind",
        "write",
        blocks("Enqueue a job for each row", "sql")[0],
    );
    site.put_with(
        "order_remind",
        "write",
        "update orders set state = 'notified' where id = :id",
    );
    let _runner = site.here.runner(&[]);
    result(&site.job("purge", ""));
    assert_eq!(site.db.number("select count(*) from events"), 1);
    result(&site.job("index", ""));
    assert_eq!(
        site.db
            .sql("select indisvalid from pg_index where indrelid = 'events'::regclass"),
        "t"
    );
    assert_eq!(result(&site.job("remind", "")), json!({"changed": 2}));
    let notified = || {
        site.db
            .sql("select id from orders where state = 'notified' order by id")
    };
    eventually("both follow-up jobs have updated their orders", || {
        (notified() == "7\n9").then_some(())
    });
}

#[test]
fn on_mariadb() {
    let site = Site::new(MariaDb);
    site.db.sql(
        "create table events (created_at datetime);
        insert into events select now() - interval if(seq = 1, 89, 91) day from seq_1_to_20002;",
    );
    site.db.sql(blocks("Delete in batches", "sql")[1]);
    site.put_with("purge", "autocommit", "call purge_events()");
    let _runner = site.here.runner(&[]);
    result(&site.job("purge", ""));
    assert_eq!(site.db.number("select count(*) from events"), 1);
}
