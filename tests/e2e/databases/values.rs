//! Values of many types go into each database and come back the same, in Rust, JavaScript and Python. The handlers compare what they
//! read, and the database's own client is the judge of what they wrote.

use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::{eventually, eventually_within};

const KIND: &str = "sql_values";
/// Loading a large module, beside whatever else this machine does.
const LOADED: Duration = Duration::from_secs(600);

/// What differs between the databases.
struct Dialect {
    table: &'static str,
    /// Reads `data` as hexadecimal digits, and whether `seen` is the right instant.
    judged: &'static str,
    /// SQLSTATE and code of a primary key that is taken.
    taken: (&'static str, Option<u32>),
}

const POSTGRES: Dialect = Dialect {
    table: "create type mood as enum ('calm', 'glad');
        create table things (id int primary key, amount numeric(37, 7), big bigint, uid uuid, mood mood, doc jsonb, list bigint[],
            data bytea, note text, flag boolean, ratio float8, bare json, seen timestamptz)",
    judged: "upper(encode(data, 'hex')), (seen = '2026-12-24 18:00:00.123+00')::int",
    taken: ("23505", None),
};

const MARIADB: Dialect = Dialect {
    table: "create table things (id int primary key, amount decimal(37, 7), big bigint, uid uuid, mood enum('calm', 'glad'), doc json,
        list json, data blob, note text, flag boolean, ratio double, bare json, seen timestamp(3) null) character set utf8mb4",
    judged: "hex(data), unix_timestamp(seen) = 1798135200.123",
    taken: ("23000", Some(1062)),
};

/// With `text` in its type, a column keeps the digits of a decimal.
const SQLITE: Dialect = Dialect {
    table: "create table things (id int primary key, amount decimal text, big integer, uid text, mood text, doc json, list json,
        data blob, note text, flag boolean, ratio real, bare json, seen text)",
    judged: "hex(data), strftime('%Y-%m-%d %H:%M:%f', seen) = '2026-12-24 18:00:00.123'",
    taken: ("23505", Some(1555)),
};

const AMOUNT: &str = "123456789012345678901234567890.1234567";

/// Runs the module on each database. On one store: to a handler, both are the same.
fn check(module: &Path) {
    let databases = [
        ("postgres", DatabaseKind::Postgres, POSTGRES),
        ("pgbouncer", DatabaseKind::PgBouncer, POSTGRES),
        ("mariadb", DatabaseKind::MariaDb, MARIADB),
        ("sqlite", DatabaseKind::Sqlite, SQLITE),
    ]
    .map(|(name, kind, dialect)| (name, kind.start(), dialect));
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (mut settings, mut manifest) = (String::new(), "[allow.sql]\n".to_owned());
    for (name, db, dialect) in &databases {
        db.sql(dialect.table);
        settings += &db.settings_with(name, &db.url());
        manifest += &format!("{name} = 'autocommit'\n");
    }
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
    fs::copy(module, here.handlers().join(format!("{KIND}.wasm"))).expect("copy the module");
    here.manifest(KIND, &manifest);
    let runner = here.runner_unready(&[]);
    eventually_within("the runner serves", LOADED, || {
        runner.log().contains("the runner serves").then_some(())
    });

    for (name, db, dialect) in &databases {
        let has_arrays = dialect.table == POSTGRES.table;
        let asked = json!({"database": name, "has_booleans": *name != "mariadb"});
        here.ok(&[
            "enqueue",
            KIND,
            &asked.to_string(),
            "--id",
            name,
            "--max-attempts",
            "1",
        ]);
        let job = eventually("the job has ended", || {
            Some(here.job(name)).filter(|job| job["state"] == "completed" || job["state"] == "dead")
        });
        let result = job["result"]
            .as_str()
            .unwrap_or_else(|| panic!("{name}: {job:#}\n{}", here.ok(&["job", "logs", name])));
        let result: Value = serde_json::from_str(result).expect("JSON");

        let row = db.rows(&format!(
            "select amount, big, uid, mood, note, {} from things",
            dialect.judged
        ));
        let (big, uid) = (
            "9223372036854775807",
            "0b0e7c1c-5b1e-4c56-9d3a-7f1e2a3b4c5d",
        );
        assert_eq!(
            row,
            [[AMOUNT, big, uid, "glad", "it's 🍵 $1 ?", "0100FF", "1"]],
            "{name}"
        );
        assert_eq!(
            [&result["amount"], &result["big"]].map(|value| value.to_string().replace('"', "")),
            [AMOUNT, big]
        );
        // SQLite has no type for times, and keeps their text.
        if *name != "sqlite" {
            assert_eq!(result["seen"], "2026-12-24T18:00:00.123Z", "{name}");
        }
        assert_eq!(
            json!([result["sqlstate"], result["code"]]),
            json!(dialect.taken),
            "{name}"
        );
        if has_arrays {
            assert_eq!(result["constraint"], "things_pkey", "{name}");
            assert_eq!(
                db.sql("select list, doc->'tags' from things"),
                format!("{{1,NULL,{big}}}\t[1, null]")
            );
        }
    }
}

#[test]
fn values_come_back_the_same_in_rust() {
    check(&guest(KIND));
}

#[test]
fn values_come_back_the_same_in_javascript() {
    check_source("things.js", include_str!("values/things.js"));
}

#[test]
fn values_come_back_the_same_in_python() {
    check_source("things.py", include_str!("values/things.py"));
}

fn check_source(name: &str, text: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join(name), text).expect("a file");
    check(&build(&dir.path().join(name)).unwrap_or_else(|error| panic!("{error}")));
}
