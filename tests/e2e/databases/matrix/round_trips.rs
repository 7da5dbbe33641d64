//! A Rust handler reads a column as each type that fits, alone and in a row, and writes the values back. The database's client
//! must then print them as it prints the original. The servers run in UTC and at +08:00.

use serde_json::{Value, json};

use crate::databases::shop::{failure, result, sql, with};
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

/// Describes each trip that has failed or changed its value, or returns the error of the job.
fn run_trips(site: &Site, selected: &str, columns: &[Column]) -> Result<Vec<String>, String> {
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
    if job["state"] == "dead" {
        assert_eq!(job["attempt"], 1, "no retry can help");
        return Err(failure(&job).to_owned());
    }
    assert_eq!(job["warnings"], 0);

    let errors: Vec<Option<String>> = serde_json::from_value(result(&job)).unwrap();
    let rows = site.db.rows(&dump);
    assert_eq!((rows.len(), errors.len()), (trips.len(), trips.len()));

    let mut faults = Vec::new();
    for ((trip, error), row) in trips.iter().zip(errors).zip(rows) {
        if error.is_some() || row[1] != row[0] || row[2] != row[0] {
            faults.push(format!("{trip}: {row:?} {error:?}"));
        }
    }
    Ok(faults)
}

#[track_caller]
fn assert_unchanged(site: &Site, selected: &str, columns: &[Column]) {
    assert_eq!(run_trips(site, selected, columns), Ok(Vec::new()));
}

/// Each of the column's types fails its job.
#[track_caller]
fn assert_refused(site: &Site, (column, literal, rust_types): Column, remedy: &str) {
    for rust_type in rust_types.split(' ') {
        let refusal = run_trips(site, "original", &[(column, literal, rust_type)]).unwrap_err();
        assert!(refusal.contains(remedy), "{rust_type}: {refusal}");
    }
}

fn assert_types_without_a_zone_are_refused(site: &Site, zoned_column: &'static str) {
    let column = (
        zoned_column,
        TIME,
        "chrono::NaiveDateTime time::PrimitiveDateTime",
    );
    assert_refused(site, column, "read it as a type with a zone");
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
    assert_refused(&site, ("jsonb", r#"'"123"'"#, "Value"), "sql::Json");
    assert_refused(&site, ("jsonb", "'true'", "Value"), "sql::Json");
    assert_refused(
        &site,
        ("jsonb", "'null'", "Option<Json<Value>>"),
        "without Option",
    );
    assert_refused(
        &site,
        ("jsonb", "null", "Value Json<Value>"),
        "as an Option",
    );
}

#[test]
fn on_postgres_outside_utc_a_read_that_adds_or_drops_a_zone_is_refused() {
    let site = site(Postgres, "timezone=Asia/Shanghai");
    let _runner = site.here.runner(&[]);
    assert_unchanged(&site, "original", &all_columns(OF_POSTGRES, "jsonb"));

    assert_refused(&site, TIMESTAMP_AS_INSTANT, "COLUMN::timestamptz");
    assert_types_without_a_zone_are_refused(&site, "timestamptz");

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

    assert_types_without_a_zone_are_refused(&site, "timestamp(6) null");

    let remedy = "cast(convert_tz(COLUMN, @@time_zone, '+00:00') as char)";
    assert_refused(&site, DATETIME_AS_INSTANT, remedy);
    assert_unchanged(
        &site,
        &remedy.replace("COLUMN", "original"),
        &[DATETIME_AS_INSTANT],
    );
}

#[test]
fn on_mariadb_a_time_that_the_repeated_hour_would_move_is_refused() {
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

    let berlin = sql("set time_zone = 'Berlin'");
    result(&run(&[&berlin, &write("2026-10-25T00:30:00Z")]));

    let repeated = with(write("2026-10-25T01:30:00Z"), "swallow", true);
    let id = site.here.ok(&[
        "enqueue",
        "sql_steps",
        &json!({"steps": [berlin, repeated]}).to_string(),
        "--max-attempts",
        "1",
    ]);
    assert!(failure(&site.ended(&id)).contains("the end of summer time"));
}
