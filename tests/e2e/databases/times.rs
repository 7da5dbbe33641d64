//! The job's times in the columns of frameworks, and the time zone of sessions.

use std::fs;

use serde_json::{Value, json};

use super::shop::{failure, result};
use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind::{self, MariaDb, Postgres, Sqlite};

/// 2026-03-01 18:00:00 in UTC.
const SLOT: &str = "hourhand.scheduled_for=2026-03-02T02:00:00+08:00";
/// One second before the slot, the slot, and one second after it.
const TIMES: [&str; 3] = [
    "2026-03-01 17:59:59",
    "2026-03-01 18:00:00",
    "2026-03-01 18:00:01",
];

fn site(kind: DatabaseKind, keys: &str) -> Site {
    let mut db = kind.prepare();
    db.set(if kind == MariaDb {
        "default-time-zone=-05:00"
    } else {
        "timezone=America/Lima"
    });
    db.start();
    db.create_receipts();
    Site::on(db, keys)
}

fn scheduled(site: &Site, kind: &str) -> Value {
    site.ended(&site.here.ok(&["enqueue", kind, "--meta", SLOT]))
}

/// `columns` are types, each with the expression by which a framework writes the time `T` there, and the parameter for it.
fn only_the_earlier_row_is_before_the_slot(site: &Site, columns: &[(&str, &str, &str)]) {
    for (number, (column, written, form)) in columns.iter().enumerate() {
        let rows = TIMES
            .map(|time| format!("({})", written.replace('T', time)))
            .join(", ");
        site.db.sql(&format!(
            "create table t{number} (at {column}); insert into t{number} values {rows}"
        ));
        let parameter = format!(":hourhand.scheduled_{form}");
        let text = format!(
            "delete from t{number} where at < {parameter}; select count(*) n from t{number} where at = {parameter}"
        );
        site.put_with(&format!("t{number}"), "write", &text);
    }
    site.put_with("day", "read", "select :hourhand.scheduled_day as d");
    let _runner = site.here.runner(&[]);
    for (number, column) in columns.iter().enumerate() {
        let job = scheduled(site, &format!("t{number}"));
        assert_eq!(
            (result(&job), &job["warnings"]),
            (json!({"changed": 1, "rows": [{"n": 1}]}), &json!(0)),
            "{column:?}"
        );
    }
    assert_eq!(
        result(&scheduled(site, "day"))["rows"],
        json!([{"d": "2026-03-02"}])
    );
    assert!(failure(&site.job("day", "")).contains("needs a job of a schedule"));
}

fn a_time_with_an_offset_is_refused(site: &Site) {
    let text = "select count(*) from t1 where at < :hourhand.scheduled_for";
    site.put_with("offset", "read", text);
    let _runner = site.here.runner(&[]);
    assert!(failure(&scheduled(site, "offset")).contains("has an offset"));
}

#[test]
fn on_postgres() {
    let site = site(Postgres, "");
    let columns = [
        ("timestamptz", "'T+00'", "utc"),
        ("timestamp(6)", "'T'", "utc"),
        ("timestamp(0)", "'T'", "utc"),
    ];
    only_the_earlier_row_is_before_the_slot(&site, &columns);
    a_time_with_an_offset_is_refused(&site);
    site.put_with(
        "zone",
        "read",
        "select timestamptz '2026-01-01 00:00Z'::text as t",
    );
    for (zone, shown) in [
        ("server", "19:00:00-05"),
        ("+08:00", "08:00:00+08"),
        ("Asia/Tokyo", "09:00:00+09"),
    ] {
        fs::write(
            site.here.dir.path().join("hourhand.toml"),
            format!("{}time_zone = '{zone}'", site.db.settings()),
        )
        .unwrap();
        assert!(site.said("run", "zone").contains(shown), "{zone}");
    }
}

#[test]
fn on_sqlite() {
    let site = site(Sqlite, "time_zone = 'server'");
    let columns = [
        ("datetime", "'T'", "utc"),
        ("datetime", "unixepoch('T') * 1000", "ms"),
    ];
    only_the_earlier_row_is_before_the_slot(&site, &columns);
    let offset = "select count(*) from t1 where coalesce(at, 0) < :hourhand.scheduled_for";
    site.put_with("offset", "read", offset);
    let checked = site.here.run(&["handler", "check", "handlers/offset.sql"]);
    let said = site.said("check", "offset");
    assert!(
        !checked.status.success() && said.contains("use :hourhand.scheduled_utc"),
        "{said}"
    );

    let wrong = [
        "t1.at <= T",
        "T > at",
        "at between 0 and T",
        "datetime(T, '-1 day') > at",
    ];
    for (number, condition) in wrong.iter().enumerate() {
        let text = format!(
            "delete from t1 where {}",
            condition.replace('T', ":hourhand.scheduled_utc")
        );
        site.put_with(&format!("wrong{number}"), "write", &text);
    }
    site.put_with(
        "right",
        "read",
        "select 1 from t1 join t0 a where a.at < :hourhand.scheduled_utc and t1.at < :hourhand.scheduled_ms",
    );
    let _runner = site.here.runner(&[]);
    for number in 0..wrong.len() {
        assert!(failure(&scheduled(&site, &format!("wrong{number}"))).contains("ends in _ms"));
    }
    result(&scheduled(&site, "right"));
    assert_eq!(site.db.number("select count(*) from t1"), 2);
}

#[test]
fn on_mariadb() {
    let site = site(MariaDb, "time_zone = 'server'");
    // Laravel writes UTC through a session in the server's zone.
    only_the_earlier_row_is_before_the_slot(
        &site,
        &[
            ("datetime(6)", "'T'", "utc"),
            ("timestamp null", "'T'", "utc"),
        ],
    );
    site.put_with(
        "stamps",
        "autocommit",
        "update t1 set at = :at; select at, cast(at as char) as local from t1 limit 1",
    );
    site.put_with(
        "zone",
        "read",
        "select timestampdiff(hour, utc_timestamp(), now()) as hours",
    );
    let _runner = site.here.runner(&[]);
    let rows = result(&site.job("stamps", r#"{"at": "2026-03-02T02:00:00+08:00"}"#))["rows"].take();
    assert_eq!(
        rows,
        json!([{"at": "2026-03-01T18:00:00Z", "local": "2026-03-01 13:00:00"}])
    );
    assert_eq!(
        result(&site.job("zone", ""))["rows"],
        json!([{"hours": -5}])
    );
}
