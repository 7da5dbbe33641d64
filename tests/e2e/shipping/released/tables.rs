//! The tables that users created in their database servers for a release. The tables of SQLite are in the dumps beside the stores.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{FOURTH, ReleaseFixture, THIRD};
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::SqliteFile;
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

/// The table that the handler `book` writes.
pub(super) const BOOKINGS: &str =
    "create table bookings (job text not null, customer text not null);";

/// Each release with tables, and the keys of a database that it added.
const RELEASES: [(ReleaseFixture, &str); 2] = [
    (THIRD, ""),
    (FOURTH, "time_zone = \"server\"\noutbox.hold = \"1m\"\n"),
];

fn the_tables_take_a_row_and_a_receipt(
    release: ReleaseFixture,
    new_keys: &str,
    kind: DatabaseKind,
    file: &str,
) {
    let mut shop = kind.prepare();
    shop.start();
    let tables = release.text(file);
    let job = json!({"kind": "book", "id": "one", "payload": {"customer": {"name": "ada"}}});
    shop.sql(&format!(
        "{tables}{BOOKINGS} insert into hourhand_outbox (job) values ('{job}');"
    ));

    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &[]);
    here.settings(&(shop.settings() + new_keys + "outbox.kinds = [\"book\"]\n"));
    for file in ["handlers/book.sql", "handlers/book.toml"] {
        THIRD.copy(file, &here.dir.path().join(file), &[]);
    }

    let _runner = here.runner(&[]);
    eventually("the row is sent", || {
        (shop.number("select state from hourhand_outbox") == 1).then_some(())
    });

    let job = here.job_in("one", "completed");
    let result: Value =
        serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(result["rows"], json!([{"bookings": 1}]));
    assert_eq!(shop.number("select count(*) from hourhand_receipts"), 1);
}

#[test]
fn the_released_tables_work_on_postgres() {
    for (release, new_keys) in RELEASES {
        the_tables_take_a_row_and_a_receipt(
            release,
            new_keys,
            DatabaseKind::Postgres,
            "tables/postgres.sql",
        );
    }
}

#[test]
fn the_released_tables_work_on_mariadb() {
    for (release, new_keys) in RELEASES {
        the_tables_take_a_row_and_a_receipt(
            release,
            new_keys,
            DatabaseKind::MariaDb,
            "tables/mysql.sql",
        );
    }
}
