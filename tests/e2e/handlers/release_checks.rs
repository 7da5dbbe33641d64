//! What runners check before a deploy switches, what those checks never stop, and which versions `handler` commands act on.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

use hourhand_handlers::manifest::RuntimeOperatorSettings;
use hourhand_handlers::release::{
    self, FileHash, HandlerSetUpload, HandlerSetsById, ReleaseChangeRequest, ReleaseFetcher,
    ReleaseHistory,
};
use hourhand_handlers::{HandlerRegistry, HandlerRegistryConfig};
use hourhand_sql::SqlDialect;

use super::deploy_fleet::{ends, prints, store_runner, unloadable, write_set};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::database::{Database, DatabaseKind, on_each_database};
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

const GOOD: &str = "update orders set state = 'closed' where id = :id";
const BAD: &str = "select 1;\nupdat orders sett x;";

mod statements {
    use super::*;

    on_each_database! {
        a_syntax_error_stops_a_deploy_and_nothing_is_run
    }
}

on_both_stores! {
    no_check_stops_a_start_a_rollback_or_a_fix
    commands_on_versions_follow_the_fleet
}

fn shop(kind: DatabaseKind) -> Database {
    let db = kind.start();
    db.sql(
        "create table orders (id bigint primary key, state text); insert into orders values (7, 'unpaid');",
    );
    db
}

fn machine(store: &TestStore, settings: &str) -> Hourhand {
    let here = Hourhand::patient(&store.url(), &[]);
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    here
}

/// Makes these `.sql` handlers the handlers directory, as `h0`, `h1` and so on.
fn scripts(here: &Hourhand, texts: &[&str]) {
    write_set(here, "handlers", &[]);
    for (index, text) in texts.iter().enumerate() {
        fs::write(
            here.handlers().join(format!("h{index}.sql")),
            format!("{text}\n;"),
        )
        .unwrap();
        here.manifest(
            &format!("h{index}"),
            "timeout = '10m'\nallow.sql = { shop = 'autocommit' }",
        );
    }
}

fn start(here: &Hourhand, line: &str) -> Runner {
    here.spawn_logged(here.command(&Vec::from_iter(line.split(' '))), |command| {
        _ = command.env("MODE", "live")
    })
}

#[track_caller]
fn run(here: &Hourhand, line: &str, code: i32, words: &[&str]) -> String {
    ends(start(here, line), code, words)
}

/// What a database needs for some valid handlers, and those handlers.
fn valid(dialect: SqlDialect) -> (&'static str, Vec<&'static str>) {
    let (setup, own): (_, &[_]) = match dialect {
        SqlDialect::Postgres => (
            "create sequence s; create procedure p(n int) language sql as 'delete from orders';",
            &[
                "select nextval('s'), :id < :id; call p(:id); vacuum orders",
                "do $$ begin create table made (a int); end $$; select a from made",
                "select id into copied from orders; select id from copied",
            ],
        ),
        SqlDialect::Mysql => (
            "create database archive; create sequence s; create procedure p(n int) delete from orders;",
            &[
                "select nextval(s) limit :id; call p(:id); do nextval(s); show warnings",
                "prepare q from 'delete from orders'; execute q; lock tables orders write; unlock tables",
                "DELIMITER //\nbegin not atomic l:loop delete from orders; leave l; end loop; end //\nDELIMITER ;\nselect 1",
                "set sql_mode = 'ANSI_QUOTES'; delete from \"orders\"",
            ],
        ),
        SqlDialect::Sqlite => (
            "select 1;",
            &["pragma foreign_keys = off; pragma wal_checkpoint(truncate); vacuum"],
        ),
    };
    let common = [
        GOOD,
        "delete from orders; insert into orders values (:id, 'new')",
        "create table log (a int); insert into log values (1); alter table orders add b int; select b from orders",
    ];
    (setup, [&common, own].concat())
}

fn a_syntax_error_stops_a_deploy_and_nothing_is_run(kind: DatabaseKind) {
    let (store, db, (setup, mut texts)) =
        (StoreKind::Sqlite.start(), shop(kind), valid(kind.dialect()));
    db.sql(setup);
    let (here, before) = (machine(&store, &db.settings()), db.dump());
    let _runner = store_runner(&here, "a");
    scripts(
        &here,
        &[
            BAD,
            "create table t (a int);\nselect a from t where :id :id",
        ],
    );
    run(
        &here,
        "deploy handlers",
        1,
        &["h0.sql:2: ", "h1.sql:2: ", "syntax", "no switch was made"],
    );

    scripts(
        &here,
        &[
            "select 1 from later",
            "select 1;\nselect colour from orders",
            "insert into orders values (1, 'a', 2)",
        ],
    );
    run(
        &here,
        "deploy handlers",
        0,
        &[
            "h0.sql:1: ",
            "later",
            "h1.sql:2: ",
            "colour",
            "h2.sql:1: ",
            "release 1 serves",
        ],
    );

    if kind != DatabaseKind::PgBouncer {
        texts.push("create temporary table t (a int); insert into t values (:id)");
    }
    scripts(&here, &texts);
    run(&here, "deploy handlers --strict", 0, &["release 2 serves"]);
    assert_eq!(db.dump(), before);
    for kind in (0..texts.len()).map(|index| format!("h{index}")) {
        here.ok(&["enqueue", &kind, r#"{"id":7}"#, "--id", &kind]);
        here.job_in(&kind, "completed");
    }

    scripts(&here, &[GOOD]);
    here.manifest("h0", "allow.sql = { shop = 'write' }");
    run(&here, "deploy handlers --strict --yes --dry-run", 0, &[]);
    db.sql("drop table hourhand_receipts;");
    run(
        &here,
        "deploy handlers --strict --yes",
        1,
        &["cannot use the table hourhand_receipts"],
    );
}

#[test]
fn a_locked_table_a_silent_database_and_a_ceiling_are_warnings() {
    let (store, db) = (StoreKind::Sqlite.start(), shop(DatabaseKind::Postgres));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = db.url_at(silent.local_addr().unwrap().port()) + "?connect_timeout=1";
    let here = machine(
        &store,
        &format!(
            "ceiling.timeout = '5m'\n{}{}",
            db.settings(),
            db.settings_with("away", &url)
        ),
    );
    let _runner = store_runner(&here, "a");
    let mut migration = db.spawn_client();
    writeln!(
        migration.stdin.as_mut().unwrap(),
        "begin; lock table orders; select 'locked';"
    )
    .unwrap();
    assert!(
        BufReader::new(migration.stdout.as_mut().unwrap())
            .lines()
            .any(|line| line.unwrap() == "locked")
    );

    scripts(&here, &[GOOD, BAD]);
    run(&here, "deploy handlers", 1, &["h1.sql:2: syntax error"]);
    here.manifest("h1", "allow.sql = { away = 'read' }");
    let warnings = [
        "h0.sql:1: ",
        "55P03",
        "database away may have to wait",
        "h0.toml",
        "no switch was made",
    ];
    run(&here, "deploy handlers --strict", 1, &warnings);
    run(&here, "deploy handlers", 0, &["release 1 serves"]);
    migration.wait().unwrap();
}

/// A module whose build has assumed that `MODE` is `test`.
fn early_reader() -> Vec<u8> {
    let line =
        r#"{"kind":"early","early_env":[{"name":"MODE","place":"a.py:1","assumed":["test"]}]}"#;
    guests::echo().handlers(line).build()
}

fn no_check_stops_a_start_a_rollback_or_a_fix(on: StoreKind) {
    let (store, db) = (on.start(), shop(DatabaseKind::Sqlite));
    let here = machine(
        &store,
        &format!("ceiling.env = ['MODE']\n{}", db.settings()),
    );
    scripts(&here, &[BAD]);
    fs::write(here.handlers().join("early.wasm"), early_reader()).unwrap();
    here.manifest("early", "allow.env = ['MODE']");
    here.ok(&["deploy", "handlers"]);
    let runner = start(&here, "run --handlers-from store");
    prints(&runner, "the runner serves");
    prints(&runner, "release serves");
    here.manifest("early", "allow.env = ['MODE']\nweight = 2");
    run(
        &here,
        "deploy handlers",
        1,
        &["read this variable during the build"],
    );

    scripts(&here, &["selec 1"]);
    run(&here, "deploy handlers --candidate", 1, &["h0.sql:1: "]);
    scripts(&here, &[GOOD]);
    run(&here, "deploy handlers --candidate", 0, &[]);
    run(
        &here,
        "handler canary h0 --shadow",
        0,
        &["every job with a changed statement"],
    );
    run(&here, "deploy handlers --yes", 0, &[]);
    run(&here, "deploy rollback --to 1", 0, &["release 4 serves"]);
    run(&here, "handler pin h0", 0, &[]);
    run(&here, "deploy handlers --yes", 0, &["release 6 serves"]);
}

#[test]
fn only_a_new_module_is_refused_for_an_early_read() {
    let store = StoreKind::Sqlite.start();
    let here = machine(&store, "");
    write_set(
        &here,
        "handlers",
        &[
            ("early.wasm", &early_reader()),
            ("early.toml", b"allow.env.MODE = 'live'"),
        ],
    );
    let error = run(
        &here,
        "handler run handlers/early.wasm",
        2,
        &["error: early.toml: allow.env.MODE"],
    );
    assert!(!error.contains("early.toml: early.toml"), "{error}");
    let mut contents = HandlerSetUpload::read(&here.handlers()).unwrap().contents();
    assert_eq!(release::check_contents(&contents).len(), 1);
    contents.modules[0].is_new = false;
    assert!(release::check_contents(&contents).is_empty());
}

#[test]
fn a_module_of_other_kinds_stops_a_deploy_only_if_no_runner_could_run_it() {
    let (store, db) = (StoreKind::Sqlite.start(), shop(DatabaseKind::Sqlite));
    let here = machine(
        &store,
        &format!("ceiling.memory = '16MiB'\n{}", db.settings()),
    );
    let runner = start(&here, "run --handlers-from store --kinds h0");
    prints(&runner, "the runner serves");
    scripts(&here, &[GOOD, BAD]);
    run(&here, "deploy handlers", 1, &["h1.sql:2: "]);
    scripts(&here, &[GOOD, "select 1 from later", GOOD]);
    here.manifest("h2", "allow.sql = { elsewhere = 'write' }");
    fs::write(here.handlers().join("other.wasm"), unloadable()).unwrap();
    run(&here, "deploy handlers", 1, &["other.wasm: ", "nowhere"]);
    fs::write(
        here.handlers().join("other.wasm"),
        guests::echo().pages(512).build(),
    )
    .unwrap();
    assert!(!run(&here, "deploy handlers", 0, &[]).contains("h1.sql"));
}

#[tokio::test]
async fn no_pattern_gets_the_kinds_of_a_manifest_that_is_lost() {
    let store = StoreKind::Sqlite.start();
    let here = machine(&store, "");
    let [all, own] = ["shop.*", "shop.pay"].map(|kind| {
        format!("kinds = ['{kind}']\nwebhook.url = 'https://example.com/'\nwebhook.secret = 'key'\nwebhook.require_outcome = true")
    });
    write_set(
        &here,
        "handlers",
        &[("all.toml", all.as_bytes()), ("own.toml", own.as_bytes())],
    );
    let HandlerSetUpload {
        id,
        index,
        set,
        mut files,
    } = HandlerSetUpload::read(&here.handlers()).unwrap();
    files.remove(&FileHash::from_contents(own.as_bytes()));
    let change = ReleaseChangeRequest::Deploy {
        index,
        signature: None,
    };
    let release = ReleaseHistory::default()
        .plan_release(&change, 1, "test", &HandlerSetsById::from([(id, set)]))
        .unwrap();
    let (opened, at_hand) = (
        store.open(),
        Arc::new(move |hash: &FileHash| files.get(hash).cloned()),
    );
    let fetcher = ReleaseFetcher {
        store: &*opened,
        local_files: Some(at_hand),
        keys: &[],
        bytes_max: 1 << 20,
    };
    let operator = Arc::new(RuntimeOperatorSettings {
        uses_placeholders: true,
        ..RuntimeOperatorSettings::default()
    });
    let config = HandlerRegistryConfig {
        operator,
        ..HandlerRegistryConfig::new(here.handlers())
    };
    let registry = HandlerRegistry::for_releases(config, guests::sandbox());
    registry.serve_release(&registry.prepare_release(
        &fetcher.fetch_release(&release).await.unwrap().contents,
        &|_| true,
    ));
    let is_covered = |kind: &str| {
        registry
            .snapshot()
            .handler_by_pattern(&kind.parse().unwrap())
            .is_some()
    };
    assert_eq!(
        ["shop.mail", "shop.pay"].map(is_covered),
        [true, false],
        "{:?}",
        registry.snapshot().files
    );
}

fn commands_on_versions_follow_the_fleet(on: StoreKind) {
    let (store, db) = (on.start(), shop(DatabaseKind::Sqlite));
    let (checkout, server) = (machine(&store, ""), machine(&store, &db.settings()));
    for text in [GOOD, "select 1"] {
        scripts(&checkout, &[text]);
        checkout.ok(&["deploy", "handlers"]);
    }
    run(
        &checkout,
        "handler pin h0",
        4,
        &["no runner is live", "--handlers-from store"],
    );
    let _runner = store_runner(&server, "a");
    assert_eq!(
        checkout.json(&["handler", "list"])["items"][0]["status"],
        "active"
    );
    run(&checkout, "handler versions h0", 0, &["rollback goes here"]);
    run(&checkout, "handler rollback h0", 0, &["release 3 serves"]);
    run(&checkout, "handler unpin h0", 0, &["release 4 serves"]);
    run(
        &checkout,
        "handler pin h0 --handlers handlers",
        4,
        &["--handlers names a directory"],
    );
    scripts(&server, &[GOOD]);
    let _of_directory = server.runner(&[]);
    eventually("the runner keeps its version", || {
        (server.json(&["handler", "versions", "h0"])["items"][0]["kept"] == true).then_some(())
    });
    run(&server, "handler pin h0", 0, &["h0 is pinned"]);
    run(&checkout, "handler pin h0", 4, &["and others a directory"]);
    run(
        &checkout,
        "handler versions h0",
        0,
        &["warning: this uses the directory"],
    );
    assert!(!checkout.handlers().join("h0.pin").exists());
    run(
        &checkout,
        "handler pin h0 --handlers-from directory",
        0,
        &[],
    );
    assert!(checkout.handlers().join("h0.pin").exists());
    run(
        &checkout,
        "handler unpin h0 --handlers handlers",
        0,
        &["warning: this uses the directory"],
    );
}
