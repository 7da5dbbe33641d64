//! A Rust handler reads a column as each type that fits, alone and in a row, and writes the values back. The database's client
//! must then print them as it prints the original. The servers run in UTC and at +08:00.

use serde_json::{Value, json};

use crate::databases::shop::{result, sql, with};
use crate::databases::site::Site;
use hourhand_harness::servers::database::DatabaseKind::{self, MariaDb, Postgres, Sqlite};

/// The type of a column, the literal of its value, and the names of Rust's types for it.
type Column = (&'static str, &'static str, &'static str);

const INSTANTS: &str = "SystemTime chrono::DateTime<chrono::Utc> jiff::Timestamp time::OffsetDateTime time::UtcDateTime";
const PLAIN_TIMES: &str =
    "String chrono::NaiveDateTime jiff::civil::DateTime time::PrimitiveDateTime";
const TIME: &str = "'2026-03-01 23:30:05.123456'";

const EVERYWHERE: &[Column] = &[
    ("boolean", "true", "bool"),
    ("smallint", "-32768", "i16 i64"),
    ("bigint", "9223372036854775807", "i64 u64 String"),
    ("double precision", "0.1", "f64"),
    ("decimal(12, 2)", "19.99", "rust_decimal::Decimal String"),
    ("text", "'007 grüße 😀'", "String Option<String>"),
    ("text", "null", "Option<String>"),
    (
        "date",
        "'2024-02-29'",
        "String chrono::NaiveDate jiff::civil::Date time::Date",
    ),
    ("time", "'23:30:05'", "String chrono::NaiveTime time::Time"),
];
const DOCUMENTS: &[(&str, &str)] = &[
    (
        r#"'{"lang":"de"}'"#,
        "Value Json<Value> Prefs BTreeMap<String,String> String",
    ),
    ("'[1,2]'", "Value Json<Value> Vec<i64>"),
    (r#"'["1",null]'"#, "Value Json<Value> Vec<Option<String>>"),
    ("'[]'", "Value Json<Value> Vec<i64>"),
    (r#"'"123"'"#, "Json<Value> Option<Json<Value>>"),
    ("'123'", "Value Json<Value>"),
    ("'1.5'", "Value Json<Value>"),
    ("'true'", "Json<Value>"),
    ("'null'", "Json<Value>"),
    ("null", "Option<Json<Value>> Option<String>"),
];
const OF_POSTGRES: &[Column] = &[
    ("real", "0.1", "f32 f64"),
    (
        "numeric",
        "12345678901234567890.10",
        "rust_decimal::Decimal String",
    ),
    ("bytea", r"'\x00ff'", "Vec<u8>"),
    ("uuid", "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", "String"),
    ("interval", "'1 month -2 days 3 seconds'", "String"),
    ("bigint[]", "'{1,-2}'", "Vec<i64>"),
    ("text[]", r#"'{"a,b",NULL,"NULL"}'"#, "Vec<Option<String>>"),
    ("timestamptz", TIME, INSTANTS),
    ("timestamp", TIME, PLAIN_TIMES),
];
const OF_MYSQL: &[Column] = &[
    ("float", "0.1", "f32 f64"),
    ("bigint unsigned", "18446744073709551615", "u64"),
    (
        "decimal(22, 2)",
        "12345678901234567890.10",
        "rust_decimal::Decimal String",
    ),
    ("blob", "x'0141'", "Vec<u8>"),
    ("enum('open', 'paid')", "'paid'", "String"),
    ("timestamp(6) null", TIME, INSTANTS),
    ("datetime(6)", TIME, PLAIN_TIMES),
];
/// SQLite keeps the text that it gets, so each time has the form that its types write.
const OF_SQLITE: &[Column] = &[
    ("blob", "x'0141'", "Vec<u8>"),
    ("datetime", "'2026-03-01T23:30:05.123456Z'", INSTANTS),
    (
        "datetime",
        "'2026-03-01T23:30:05.123456'",
        "chrono::NaiveDateTime jiff::civil::DateTime",
    ),
    ("datetime", TIME, "String time::PrimitiveDateTime"),
];
const TIMESTAMP_AS_INSTANT: Column = ("timestamp", TIME, INSTANTS);
const DATETIME_AS_INSTANT: Column = ("datetime(6)", TIME, INSTANTS);

fn site(kind: DatabaseKind, zone_setting: &str) -> Site {
    let mut db = kind.prepare();
    db.set(zone_setting);
    db.start();
    db.create_receipts();

    let keys = if kind == Sqlite {
        ""
    } else {
        "time_zone = 'server'"
    };
    let site = Site::on(db, keys);
    for (module, grant) in [("sql_matrix", "autocommit"), ("sql_steps", "write")] {
        let manifest =
            format!("timeout = '10m'\nretention.results = true\nallow.sql.shop = '{grant}'");
        site.here.manifest(module, &manifest);
        site.here.install(module, module);
    }
    site
}

fn all_columns(own: &[Column], json_type: &'static str) -> Vec<Column> {
    let documents = DOCUMENTS
        .iter()
        .map(|(literal, types)| (json_type, *literal, *types));
    EVERYWHERE
        .iter()
        .chain(own)
        .copied()
        .chain(documents)
        .collect()
}

fn log_of(site: &Site, job: &Value) -> String {
    site.here.ok(&["job", "logs", job["id"].as_str().unwrap()])
}

struct TripReport {
    /// Describes each trip that has failed or changed its value.
    faults: Vec<String>,
    log: String,
}

fn run_trips(site: &Site, selected: &str, columns: &[Column]) -> TripReport {
    let mut trips = Vec::new();
    let mut setup = String::new();
    let mut dump = String::new();
    for (column, literal, rust_types) in columns {
        for rust_type in rust_types.split(' ') {
            let table = format!("trip_{}", trips.len());
            setup += &format!(
                "drop table if exists {table};
                create table {table} (id integer, original {column}, alone {column}, in_row {column});
                insert into {table} (id, original) values (1, {literal});"
            );
            dump += &format!("select original, alone, in_row, id from {table};");
            trips.push(json!({"table": table, "selected": selected, "rust_type": rust_type, "column": column}));
        }
    }
    site.db.sql(&setup);

    let job = site.job("round_trip", &json!(trips).to_string());
    let errors: Vec<Option<String>> = serde_json::from_value(result(&job)).unwrap();
    let rows = site.db.rows(&dump);
    assert_eq!((rows.len(), errors.len()), (trips.len(), trips.len()));

    let mut faults = Vec::new();
    for ((trip, error), row) in trips.iter().zip(errors).zip(rows) {
        if error.is_some() || row[1] != row[0] || row[2] != row[0] {
            faults.push(format!("{trip}: {row:?} {error:?}"));
        }
    }
    TripReport {
        faults,
        log: log_of(site, &job),
    }
}

#[track_caller]
fn assert_unchanged(site: &Site, selected: &str, columns: &[Column]) {
    let TripReport { faults, log } = run_trips(site, selected, columns);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(log, "");
}

fn assert_types_without_a_zone_warn(site: &Site, zoned_column: &'static str) {
    for plain_type in ["chrono::NaiveDateTime", "time::PrimitiveDateTime"] {
        let log = run_trips(site, "original", &[(zoned_column, TIME, plain_type)]).log;
        assert!(log.contains("read it as a type with a zone"), "{log}");
    }
}

#[test]
fn on_postgres_in_utc() {
    let site = site(Postgres, "timezone=UTC");
    let _runner = site.here.runner(&[]);

    assert_unchanged(&site, "original", &all_columns(OF_POSTGRES, "jsonb"));
    assert_unchanged(
        &site,
        "original",
        &[TIMESTAMP_AS_INSTANT, ("timestamptz", TIME, PLAIN_TIMES)],
    );
}

#[test]
fn on_postgres_outside_utc_a_read_that_adds_or_drops_a_zone_warns() {
    let site = site(Postgres, "timezone=Asia/Shanghai");
    let _runner = site.here.runner(&[]);
    assert_unchanged(&site, "original", &all_columns(OF_POSTGRES, "jsonb"));

    let TripReport { faults, log } = run_trips(&site, "original", &[TIMESTAMP_AS_INSTANT]);
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(log.contains("COLUMN at time zone 'UTC'"), "{log}");
    assert_unchanged(
        &site,
        "original at time zone 'UTC'",
        &[TIMESTAMP_AS_INSTANT],
    );

    assert_types_without_a_zone_warn(&site, "timestamptz");

    // A module without the SDK gets the types as they were released.
    let steps = json!({"steps": [sql("select now()")]});
    let answer = result(&site.job("sql_steps", &steps.to_string()));
    assert!(answer.to_string().contains(r#""timestamptz""#), "{answer}");
}

#[test]
fn on_sqlite() {
    let site = site(Sqlite, "");
    let _runner = site.here.runner(&[]);
    assert_unchanged(&site, "original", &all_columns(OF_SQLITE, "json"));
}

#[test]
fn on_mariadb_in_utc() {
    let site = site(MariaDb, "default-time-zone=+00:00");
    let _runner = site.here.runner(&[]);

    assert_unchanged(&site, "original", &all_columns(OF_MYSQL, "json"));
    // A statement that only mentions the setting changes no zone.
    assert_unchanged(
        &site,
        "if(@@time_zone = '', null, original)",
        &[DATETIME_AS_INSTANT],
    );
}

#[test]
fn on_mariadb_outside_utc_a_datetime_is_no_instant_until_it_is_converted() {
    let site = site(MariaDb, "default-time-zone=+08:00");
    let _runner = site.here.runner(&[]);
    assert_unchanged(&site, "original", OF_MYSQL);

    assert_types_without_a_zone_warn(&site, "timestamp(6) null");

    let TripReport {
        faults: refusals,
        log,
    } = run_trips(&site, "original", &[DATETIME_AS_INSTANT]);
    assert_eq!(log, "");
    let remedy = "cast(convert_tz(COLUMN, @@time_zone, '+00:00') as char)";
    assert_eq!(refusals.len(), INSTANTS.split(' ').count());
    assert!(
        refusals.iter().all(|refusal| refusal.contains(remedy)),
        "{refusals:#?}"
    );
    assert_unchanged(
        &site,
        &remedy.replace("COLUMN", "original"),
        &[DATETIME_AS_INSTANT],
    );
}

/// `sql_steps` has no SDK, so it stands for modules of 0.5, and for those in other languages.
#[test]
fn on_mariadb_other_modules_are_warned_of_local_times_and_of_the_repeated_hour() {
    let site = site(MariaDb, "default-time-zone=+08:00");
    site.db
        .sql("create table visits (at datetime); insert into visits values (now())");
    // Summer time from 2026-03-29 01:00 to 2026-10-25 01:00 in UTC.
    site.db.admin(
        "insert into mysql.time_zone values (1, 'N'); insert into mysql.time_zone_name values ('Berlin', 1);
        insert into mysql.time_zone_transition_type values (1, 0, 3600, 0, 'CET'), (1, 1, 7200, 1, 'CEST');
        insert into mysql.time_zone_transition values (1, 1774746000, 1), (1, 1792890000, 0)",
    );
    let _runner = site.here.runner(&[]);
    let run = |steps: &[&Value]| site.job("sql_steps", &json!({"steps": steps}).to_string());
    let write = |time: &str| with(sql("update visits set at = ?"), "params", json!([time]));
    let read = sql("select at from visits");

    let only_read = run(&[&read]);
    assert_eq!(only_read["warnings"], 0);
    assert!(result(&only_read).to_string().contains(r#""datetime""#));

    let both = run(&[&write("2026-03-01T12:00:00Z"), &read, &read]);
    assert_eq!(both["warnings"], 1);
    assert!(log_of(&site, &both).contains("has read a DATETIME"));

    let berlin = sql("set time_zone = 'Berlin'");
    let utc = sql("set time_zone = '+00:00'");
    assert_eq!(
        run(&[&utc, &write("2026-03-01T12:00:00Z"), &read])["warnings"],
        0
    );
    assert_eq!(
        run(&[&berlin, &write("2026-10-25T00:30:00Z")])["warnings"],
        0
    );
    let repeated = run(&[&berlin, &write("2026-10-25T01:30:00Z")]);
    assert!(log_of(&site, &repeated).contains("the end of summer time"));
}
