//! A statement that would change a value or hit the wrong rows writes nothing, and fails its job without a retry.

use serde_json::{Value, json};

use super::shop::{failure, result, sql, with};
use super::site::Site;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::output::check;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres, Sqlite};

const GRANTS: [&str; 2] = ["write", "autocommit"];

/// Deploys `file_GRANT` with two statements, so that it needs a session, and the module `module_GRANT`.
fn deploy(site: &Site, statement: &str) {
    for grant in GRANTS {
        let manifest = format!("timeout = '10m'\nretry.base = '10ms'\nallow.sql.shop = '{grant}'");
        site.file(&format!("file_{grant}.toml"), &manifest);
        site.file(
            &format!("file_{grant}.sql"),
            format!("select 1; {statement};"),
        );
        site.here.manifest(&format!("module_{grant}"), &manifest);
        site.here.install("sql_steps", &format!("module_{grant}"));
    }
}

/// Runs the statement with this value for `:a` in each handler. The module ignores errors.
fn run_everywhere(site: &Site, statement: &str, value: &Value) -> Vec<Value> {
    let step = with(
        sql(&statement.replace(":a", "$1")),
        "params",
        json!([value]),
    );
    let steps = json!({"steps": [with(step, "swallow", true)]});

    let mut jobs = Vec::new();
    for grant in GRANTS {
        jobs.push(site.job(&format!("file_{grant}"), &json!({"a": value}).to_string()));
        jobs.push(site.job(&format!("module_{grant}"), &steps.to_string()));
    }
    jobs
}

#[track_caller]
fn assert_fails_at_once(job: &Value, remedy: &str) {
    assert!(failure(job).contains(remedy), "{job:#}");
    assert_eq!(job["attempt"], 1, "{job:#}");
}

#[test]
fn a_number_that_mariadb_compares_with_text_deletes_nothing() {
    const DELETE: &str = "delete from orders where state = :a";
    let site = Site::new(MariaDb);
    deploy(&site, DELETE);
    site.put_with(
        "counted",
        "autocommit",
        &format!("{DELETE}; select row_count()"),
    );
    site.put_with(
        "counted_with_settings",
        "autocommit",
        &format!("set statement max_statement_time = 100 for {DELETE}; select row_count()"),
    );
    site.put_with(
        "variable",
        "autocommit",
        "set @a = :a; delete from orders where state = @a",
    );
    site.put_with(
        "prepared",
        "autocommit",
        "set @a = :a; prepare s from 'delete from orders where state = @a'; execute s",
    );
    site.put_with(
        "prepared_with_settings",
        "autocommit",
        "set @a = :a; prepare s from 'delete from orders where state = @a'; \
         set statement max_statement_time = 100 for execute s",
    );
    site.put_with(
        "counted_variable",
        "autocommit",
        "set @a = :a; delete from orders where state = @a; select row_count()",
    );
    site.put_with(
        "updates",
        "write",
        "update orders set note = 'a' where state = :a",
    );
    site.db.sql("create table seen (id int primary key)");
    site.put_with(
        "copies",
        "write",
        "insert ignore into seen select id from orders where state = :a; select row_count()",
    );
    let _runner = site.here.runner(&[]);

    for value in [json!(0), json!(false)] {
        for job in run_everywhere(&site, DELETE, &value) {
            assert_fails_at_once(&job, "cast(PARAMETER as char)");
            assert!(!job.to_string().contains("unpaid"), "it quotes no row");
        }
    }
    let zero = r#"{"a": 0}"#;
    for kind in ["counted", "counted_with_settings", "counted_variable"] {
        assert!(failure(&site.job(kind, zero)).contains("grant \"write\""));
    }
    for kind in [
        "variable",
        "prepared",
        "prepared_with_settings",
        "updates",
        "copies",
    ] {
        assert!(failure(&site.job(kind, zero)).contains("cast(PARAMETER as char)"));
    }
    assert_eq!(
        site.db
            .number("select count(*) from orders where note is null"),
        2
    );

    // The second run has a warning about its duplicate.
    for _ in 0..2 {
        assert_eq!(site.job("copies", r#"{"a": "paid"}"#)["state"], "completed");
    }

    for job in run_everywhere(&site, DELETE, &json!("paid")) {
        assert_eq!(job["state"], "completed");
    }
    assert_eq!(site.db.sql("select id from orders"), "7");
}

#[test]
fn a_write_that_no_rollback_undoes_is_not_repeated() {
    let site = Site::new(MariaDb);
    site.db.sql("create table visits (n int) engine = MyISAM");
    deploy(
        &site,
        "insert into visits values (1); select * from nowhere",
    );
    let _runner = site.here.runner(&[]);

    assert_fails_at_once(&site.job("file_write", ""), "convert the table to InnoDB");
    assert_eq!(site.db.number("select count(*) from visits"), 1);

    let steps = json!({"steps": [sql("create temporary table t select 1"), {"do": "fail"}]});
    assert_eq!(site.job("module_write", &steps.to_string())["attempt"], 5);
}

#[test]
fn jobs_wait_for_the_time_zone_of_a_mariadb_outside_utc() {
    let mut db = MariaDb.prepare();
    db.set("default-time-zone=-05:00");
    db.start();
    let site = Site::on(db, "");
    site.put_with(
        "age",
        "read",
        "select timestampdiff(hour, utc_timestamp(), now()) as hours",
    );

    let remedy = "set time_zone = \"server\"";
    let mut runner = site.here.runner(&[]);
    let doctor = site.here.run(&["doctor"]);
    check(&doctor, 1, "");
    let findings = String::from_utf8_lossy(&doctor.stdout);
    assert!(findings.contains(remedy), "{findings}");
    let id = site.here.ok(&["enqueue", "age"]);
    runner.logs("its time zone is -05:00");
    runner.stop();
    assert_eq!(site.here.job_in(id.trim(), "ready")["attempt"], 0);

    site.here
        .settings(&(site.db.settings() + "time_zone = 'server'"));
    let _runner = site.here.runner(&[]);
    assert_eq!(result(&site.ended(&id))["rows"], json!([{"hours": -5}]));
}

#[test]
fn javascript_makes_no_date_of_a_local_time() {
    let mut db = Postgres.prepare();
    db.set("timezone=America/New_York");
    db.start();
    let site = Site::on(db, "");

    let source = site.here.dir.path().join("age.js");
    let code = "import { handler } from 'hourhand';
        handler('age', (type, job) => {
            const { at } = job.sql('shop').one(`select now()::${type} as at`);
            return Math.round((Date.now() - new Date(at)) / 3600e3);
        });";
    std::fs::write(&source, code).unwrap();
    site.file("age.wasm", std::fs::read(build(&source).unwrap()).unwrap());
    site.file("age.toml", "allow.sql.shop = 'read'");
    let _runner = site.here.runner(&[]);

    assert_eq!(result(&site.job("age", "\"timestamptz\"")), 0);
    assert_fails_at_once(
        &site.job("age", "\"timestamp\""),
        "its Date would be hours off",
    );
}

#[test]
fn text_that_postgres_would_misread_is_not_stored() {
    for (column, wrong, remedy, right) in [
        ("jsonb", "123", "to_jsonb(PARAMETER::text)", "[123]"),
        (
            "timestamp",
            "2026-01-02T10:00:00+08:00",
            "PARAMETER::timestamptz",
            "2026-01-02T02:00:00Z",
        ),
    ] {
        const INSERT: &str = "insert into kept values (:a)";
        let mut db = Postgres.prepare();
        db.set("timezone=UTC");
        db.start();
        db.create_receipts();
        db.sql(&format!("create table kept (value {column})"));
        let site = Site::on(db, "");
        deploy(&site, INSERT);
        let _runner = site.here.runner(&[]);

        for job in run_everywhere(&site, INSERT, &json!(wrong)) {
            assert_fails_at_once(&job, remedy);
        }
        run_everywhere(&site, INSERT, &json!(right));
        assert_eq!(site.db.number("select count(*) from kept"), 4);
    }
}

#[test]
fn a_decimal_is_compared_with_a_table_of_sqlite_but_not_with_a_view() {
    let site = Site::new(Sqlite);
    site.db
        .sql("create view doubled as select total * 2 as total from orders");
    site.put_with("table", "read", "select id from orders where total = :a");
    site.put_with("view", "read", "select 1 from doubled where total = :a");
    let _runner = site.here.runner(&[]);

    assert_eq!(
        result(&site.job("table", r#"{"a": 12.50}"#))["rows"],
        json!([{"id": 7}])
    );
    assert!(failure(&site.job("view", r#"{"a": 6.50}"#)).contains("add + 0.0"));
}

#[test]
fn a_file_that_may_be_cut_short_does_not_serve() {
    let site = Site::new(Sqlite);
    site.put("clean", "delete from orders where id = 8;");
    let runner = site.here.runner(&[]);
    assert_eq!(site.job("clean", "")["state"], "completed");

    site.put("clean", "delete from orders ");
    let refusal = "line 1 of the .sql file: expected a semicolon";
    runner.logs(refusal);
    assert!(site.said("check", "clean").contains(refusal));
    check(
        &site.here.run(&["deploy", "handlers", "--dry-run"]),
        2,
        refusal,
    );

    assert_eq!(site.job("clean", "")["state"], "completed");
    assert_eq!(site.db.sql("select id from orders"), "7");
}
