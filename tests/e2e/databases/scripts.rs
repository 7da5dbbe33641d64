//! `.sql` files as handlers: their values and failures on each database, and their versions.

use std::fs;
use std::process::Command;

use hourhand_sql::SqlDialect;
use serde_json::json;

use super::shop::{failure, result};
use super::site::{MANIFEST, Site};
use crate::web::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::waiting::eventually;

const MANUAL: &str = include_str!("../../../docs/handlers/sql.md");

fn values_are_bound_and_a_failure_writes_nothing(kind: DatabaseKind) {
    let site = Site::new(kind);
    let close = "\u{feff}-- It's for :nothing;\r\nupdate orders set state = 'closed', note = :by.name\r\n\
                 where id = :id and state = 'unpaid';\r\n\
                 select id, note, ':id;' as plain from orders where id = :id";
    site.put(
        "close",
        close
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect::<Vec<u8>>(),
    );
    site.put(
        "half",
        "delete from orders;\n\n/* b */ insert into orders (id) values (:id), (:id);",
    );
    site.put(
        "keep",
        "insert into orders values (:id, :hourhand.job_id, :total, :note)",
    );
    site.put(
        "compare",
        "select id from orders where total > :low and total = :exact and total + 1 > cast(:low as decimal(37, 2))",
    );
    site.put(
        "add",
        "update orders set total = total + cast(:more as decimal(37, 2)) where id = :id;",
    );
    site.put(
        "any",
        "select id from orders where id = any(:ids) and :flag::boolean order by id",
    );
    site.put(
        "others",
        "update orders set state = 'x'; delete from orders where id not in (0, :ids);",
    );
    let as_text = if kind == DatabaseKind::MariaDb {
        "concat(:state)"
    } else {
        ":state"
    };
    site.put(
        "text",
        format!("select id from orders where state = {as_text}"),
    );
    // On PostgreSQL, the list can have no type beside text, and the other numbers need theirs.
    site.put(
        "mixed",
        "select id from orders where cast(id as char(1)) in (:ids) and :stock > :least",
    );
    site.put("twice", "select id, state as id from orders where id = 8");
    let (misnamed, advice) = match kind.dialect() {
        SqlDialect::Postgres => (
            "select :a is null",
            "type of :a: give the placeholder a type, as in :name::text",
        ),
        SqlDialect::Sqlite => (
            "create view seen as select :a",
            "parameters are not allowed",
        ),
        SqlDialect::Mysql => ("update orders set total = :a;", "'(:a)'"),
    };
    site.put("misnamed", misnamed);
    site.put("listed", "select id from orders where id in (:ids)");
    site.put("unlisted", "select id from orders where id not in (:ids)");
    let _runner = site.here.runner(&[]);

    let others = site.job("others", r#"{"ids": [7, 8]}"#);
    assert_eq!(others["error"]["reason"], "decode");
    assert!(failure(&others).contains("IN (:ids)"), "{others:#}");
    for (stem, id) in [("listed", 7), ("unlisted", 8)] {
        assert_eq!(
            result(&site.job(stem, r#"{"ids": [1, 7]}"#))["rows"],
            json!([{"id": id}])
        );
    }
    let many = json!({"ids": Vec::from_iter(8..100), "stock": 100, "least": 20});
    assert_eq!(
        result(&site.job("mixed", &many.to_string()))["rows"],
        json!([{"id": 8}])
    );
    for payload in [r#"{"state": 0}"#, r#"{"state": false}"#] {
        assert_eq!(result(&site.job("text", payload))["rows"], json!([]));
    }
    assert_eq!(
        result(&site.job("twice", ""))["rows"],
        json!([{"id": 8, "id:2": "paid"}])
    );
    let misnamed = site.job("misnamed", r#"{"a": "many"}"#);
    assert!(failure(&misnamed).contains(advice), "{misnamed:#}");

    let name = "'); delete from orders; -- \\ é😀";
    let payload = json!({"id": 7, "by": {"name": name}}).to_string();
    let rows = json!([{"id": 7, "note": name, "plain": ":id;"}]);
    assert_eq!(
        result(&site.job("close", &payload)),
        json!({"changed": 1, "rows": rows})
    );
    assert_eq!(
        result(&site.job("close", &payload)),
        json!({"changed": 0, "rows": rows})
    );

    let unfit = site.job("close", r#"{"Id": 8, "by": {"name": null}}"#);
    assert_eq!(
        failure(&unfit),
        r#"close.sql: for :id, expected the key "id" in the payload, got only "Id", "by""#
    );
    assert_eq!(unfit["error"]["reason"], "decode");
    let half = site.job("half", r#"{"id": 9}"#);
    assert!(
        failure(&half).starts_with("half.sql:3: ") && failure(&half).contains("SQLSTATE 23"),
        "{half:#}"
    );
    assert_eq!(half["error"]["reason"], "error");
    assert_eq!(
        site.db.sql("select id, state from orders order by id"),
        "7\tclosed\n8\tpaid"
    );

    // As text, "12.5" would be less than "3.5".
    let compared = site.job("compare", r#"{"low": 3.5, "exact": 12.50}"#);
    assert_eq!(result(&compared)["rows"], json!([{"id": 7}]));
    let (id, digits) = (i64::MAX, "12345678901234567890123456789012345.67");
    let stored = |column: &str| {
        site.db
            .sql(&format!("select {column} from orders where id = {id}"))
    };
    let kept = site.job(
        "keep",
        &format!(r#"{{"id": {id}, "total": {digits}, "note": [1.10, {{"a": null}}]}}"#),
    );
    assert_eq!(result(&kept), json!({"changed": 1}));
    assert_eq!(
        (json!(stored("state")), stored("note").as_str()),
        (kept["id"].clone(), r#"[1.10, {"a": null}]"#)
    );
    // SQLite has no decimals.
    if kind.dialect() != SqlDialect::Sqlite {
        result(&site.job("add", &format!(r#"{{"id": {id}, "more": 0.01}}"#)));
        assert_eq!(stored("total"), digits.replace(".67", ".68"));
    }
    if kind.dialect() == SqlDialect::Postgres {
        let found = site.job("any", r#"{"ids": [8, 7, 1], "flag": true}"#);
        assert_eq!(result(&found)["rows"], json!([{"id": 7}, {"id": 8}]));
    }
}

#[test]
fn values_and_failures_on_sqlite() {
    values_are_bound_and_a_failure_writes_nothing(DatabaseKind::Sqlite);
}

#[test]
fn values_and_failures_on_postgres() {
    values_are_bound_and_a_failure_writes_nothing(DatabaseKind::Postgres);
}

#[test]
fn values_and_failures_on_mariadb() {
    values_are_bound_and_a_failure_writes_nothing(DatabaseKind::MariaDb);
}

#[test]
fn versions_are_replaced_kept_and_rolled_back_also_across_formats() {
    let site = Site::new(DatabaseKind::Sqlite);
    let here = &site.here;
    let one = site.put("echo", "select 1 as version");
    site.file("schema.sql", "create table orders (id integer);");
    let mut runner = here.runner(&[]);
    let logs = |runner: &Runner, text: &str| {
        eventually(text, || runner.log().contains(text).then_some(()));
    };
    // The module `echo` returns this payload.
    let version =
        || result(&site.job("echo", r#"{"rows": [{"version": 0}]}"#))["rows"][0]["version"].clone();
    let serves = |wanted: u8| {
        eventually(&format!("version {wanted} serves"), || {
            (version() == wanted).then_some(())
        });
    };
    // These commands need what the runner writes into its history, or into the store.
    let succeeds = |args: &[&str]| {
        eventually(&args.join(" "), || {
            here.run(args).status.success().then_some(())
        });
    };
    logs(
        &runner,
        "a .sql handler needs a database: add [allow] sql = { NAME = ",
    );
    let first = site.job("echo", "");

    site.put("echo", "select 2 as version");
    serves(2);
    site.put("echo", "");
    logs(&runner, "the file has none");
    assert_eq!(version(), 2);
    runner.stop();
    site.put("echo", "delete from orders where");
    let (mut runner, api) = runner_with_api(here, &[]);
    assert_eq!(version(), 2);
    logs(&runner, "line 1: the file ends too early");
    let browser = Browser::sign_in(&api);
    eventually("the dashboard has the cause", || {
        browser
            .get("/handlers")
            .text
            .contains("a .sql handler needs a database")
            .then_some(())
    });
    assert_eq!(
        here.json(&["job", "replay", first["id"].as_str().unwrap()])["same"],
        true
    );

    // The module serves while both files are there.
    site.put("echo", "select 3 as version");
    serves(3);
    site.file("echo.wasm", fs::read(guest("echo")).unwrap());
    site.file("echo.toml", MANIFEST);
    serves(0);
    logs(
        &runner,
        "echo.wasm has the same name: remove one of the two",
    );
    assert_eq!(
        here.run(&["handler", "check", "handlers/echo.sql"])
            .status
            .code(),
        Some(2)
    );
    succeeds(&["handler", "rollback", "echo", "--to", &one]);
    serves(1);
    here.ok(&["handler", "unpin", "echo"]);
    serves(0);
    site.put("echo", "select 4 as version");
    fs::remove_file(here.handlers().join("echo.wasm")).unwrap();
    serves(4);

    site.put("echo.next", "select 5 as version");
    succeeds(&["handler", "canary", "echo", "--shadow"]);
    eventually("the shadow differs", || {
        assert_eq!(version(), 4);
        (here.json(&["handler", "canary", "echo"])["shadow"]["different"].as_u64()? > 0)
            .then_some(())
    });
    here.ok(&["handler", "canary", "echo", "--percent", "100"]);
    serves(5);

    site.put(
        "tick",
        "update orders set note = :hourhand.scheduled_for where id = 8;",
    );
    site.file("schedules.toml", "[tick]\ncron = '@every 1s'\n");
    eventually("a schedule's job writes", || {
        site.db
            .sql("select note from orders where id = 8")
            .starts_with("20")
            .then_some(())
    });
    runner.stop();
}

#[test]
fn new_project_passes_its_case_and_check_reports_script_errors() {
    let site = Site::new(DatabaseKind::Sqlite);
    let here = &site.here;
    let block = MANUAL
        .split("```")
        .find(|block| block.starts_with("console"))
        .unwrap();
    let lines: Vec<&str> = block
        .lines()
        .filter_map(|line| line.strip_prefix("$ "))
        .collect();
    let hourhand = here.command(&[]);
    let shell = Command::new("sh")
        .args([
            "-ec",
            &format!("hourhand() {{ \"$0\" \"$@\"; }}\n{}", lines.join("\n")),
        ])
        .arg(hourhand.get_program())
        .current_dir(here.dir.path())
        .env_clear()
        .envs(
            hourhand
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        )
        .output()
        .unwrap();
    assert!(shell.status.success(), "{shell:?}");
    let state = || site.db.sql("select state from orders where id = 7");
    assert_eq!(state(), "unpaid");
    let mut runner = here.runner(&[]);
    result(&site.job("order_close", r#"{"id": 7}"#));
    assert_eq!(state(), "closed");
    runner.stop();

    here.ok(&["handler", "new", "order.close", "--lang", "sql"]);
    fs::write(here.dir.path().join("order.close/schema.sql"), "begin;").unwrap();
    here.ok(&["handler", "test", "order.close"]);
    let checked = here.json(&["handler", "check", "order.close/order.close.sql"]);
    assert_eq!(
        (&checked["form"], &checked["kinds"]),
        (&json!("sql"), &json!(["order.close"]))
    );

    site.put("large", "delete from orders returning *;");
    site.file("large.toml", format!("output = '64B'\n{MANIFEST}"));
    let large = here.run(&["handler", "run", "handlers/large.sql", "--database", "shop"]);
    let said = String::from_utf8_lossy(&large.stdout);
    assert!(said.contains("over the output limit"), "{large:?}");

    site.put("begins", "begin;\nselect 1;");
    site.put("two", "select 1");
    site.file(
        "two.toml",
        "[allow]\nsql = { shop = 'read', other = 'read' }",
    );
    site.put("dump", "select 1;".repeat(100_000));
    site.put("denied", "select 1");
    site.put("typo", "select 1");
    site.file("typo.toml", MANIFEST.replace("shop", "shp"));
    let other = site.db.settings_with("other", &site.db.url());
    let settings = site.db.settings() + &other + "[ceiling.allow]\nsql = {}\n";
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    for (name, expected) in [
        ("begins", "line 1: remove BEGIN"),
        ("two", "expected one database for a .sql handler, got 2"),
        ("dump", "over the limit of 262144 bytes"),
        ("typo", "(other, shop), got shp"),
        ("denied", "the operator does not allow it"),
    ] {
        let refused = here.run(&["handler", "check", &format!("handlers/{name}.sql")]);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(
            refused.status.code() == Some(2) && said.contains(expected),
            "{said}"
        );
    }
}
