//! Tables as migrations really make them, and the statements of the manual.

use std::fs;

use hourhand_sql::outbox::schema;
use serde_json::json;

use super::{REFUSED, enqueue, order};
use crate::databases::shop::{Shop, with};
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};
use hourhand_harness::test_store::StoreKind;

#[test]
fn the_doctor_names_each_flaw_of_a_table() {
    let alter = |what: &str| format!("alter table hourhand_outbox {what};");
    let secured = alter("enable row level security") + &alter("force row level security");
    let policy =
        |verb| format!("{secured} create policy mine on hourhand_outbox for {verb} using (true);");
    let postgres = vec![
        (alter("alter created_at type timestamp"), "milliseconds"),
        (alter("alter sent_at type timestamptz(0)"), "milliseconds"),
        (alter("alter error type varchar(191)"), "the column error"),
        (alter("alter state drop not null"), "the column state"),
        (policy("select"), "row security"),
        (policy("all"), ""),
        (
            policy("all") + "create policy less on hourhand_outbox as restrictive using (seq < 0);",
            "row security",
        ),
        (
            "drop index hourhand_outbox_sent_at".to_owned(),
            "lacks the index",
        ),
    ];
    let mariadb = vec![
        (
            alter("modify created_at datetime(3) not null"),
            "milliseconds",
        ),
        (alter("modify sent_at timestamp null"), "milliseconds"),
        (alter("modify error varchar(191)"), "the column error"),
        (alter("modify state smallint"), "the column state"),
        (alter("engine = MyISAM"), "InnoDB"),
        (alter("drop index hourhand_outbox_state"), "lacks the index"),
    ];
    let sqlite = vec![
        (alter("drop column error"), "error"),
        (
            "drop index hourhand_outbox_state;".to_owned()
                + &alter("drop column state")
                + &alter("add state integer"),
            "the column state",
        ),
        (
            "drop index hourhand_outbox_sent_at".to_owned(),
            "lacks the index",
        ),
        (
            "drop table hourhand_outbox;".to_owned()
                + &schema(Sqlite.dialect())
                    .replace("integer primary key autoincrement", "bigint primary key"),
            "seq",
        ),
        ("pragma journal_mode = delete".to_owned(), "WAL mode"),
    ];
    for (kind, flaws) in [(Postgres, postgres), (MariaDb, mariadb), (Sqlite, sqlite)] {
        let shop = Shop::with_outbox(StoreKind::Sqlite, kind.start());
        shop.enqueue(&[order("makes-the-store")]);
        for (change, part) in [(String::new(), "")].into_iter().chain(flaws) {
            shop.db.sql(&format!(
                "drop table hourhand_outbox; {} {change}",
                schema(kind.dialect())
            ));
            let printed = String::from_utf8(shop.here.run(&["doctor"]).stdout).unwrap();
            let found: Vec<_> = printed
                .lines()
                .filter(|line| line.trim_start_matches("warning: ").starts_with("outbox"))
                .collect();
            assert!(
                found.is_empty() == part.is_empty() && found.concat().contains(part),
                "{change}\n{printed}"
            );
        }
    }
}

#[test]
fn a_database_without_an_encoding_stops_no_row() {
    let shop = Shop::with_outbox(StoreKind::Sqlite, Postgres.start());
    shop.db.admin("update pg_database set encoding = pg_char_to_encoding('SQL_ASCII') where datname = current_database()");
    let _runner = shop.runner();
    // One of them is cut within a character.
    let long = ["a", "ab"].map(|id| enqueue(with(order(id), "payload", "é".repeat(5_000))));
    shop.db
        .sql(r#"insert into hourhand_outbox (job) values (E'{"kind": "order_close", "payload": "\xe9"}')"#);
    shop.send(&long);
    assert_eq!((shop.jobs().len(), shop.rows_in(REFUSED)), (2, 1));
    assert_eq!(
        shop.here.job("ab")["payload"],
        json!("é".repeat(5_000)).to_string()
    );
}

#[test]
fn the_inserts_of_the_manual_work() {
    let shop = Shop::with_outbox(StoreKind::Sqlite, Sqlite.start());
    let _runner = shop.runner();
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/outbox.md");
    let text = fs::read_to_string(page).unwrap();
    let inserts: String = text
        .lines()
        .filter(|line| line.starts_with("insert into hourhand_outbox"))
        .collect();

    shop.db.sql(&inserts);
    shop.drained();
    assert_eq!(shop.here.job("order-7")["state"], "cancelled");
    assert_eq!(shop.rows_in(REFUSED), 0);
}
