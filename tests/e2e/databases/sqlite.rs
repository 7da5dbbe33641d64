//! What is special to a SQLite file as the application's database.

use std::fs;
use std::io::{BufRead, BufReader, Write};

use serde_json::{Value, json};

use super::shop::{Shop, failure, job, result, sql, swallowed, with};
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn a_handler_stays_inside_the_file_and_waits_for_the_application() {
    let shop = Shop::new(StoreKind::Sqlite, DatabaseKind::Sqlite.start());
    let runner = shop.runner();
    values_follow_the_declared_types(&shop);
    statements_are_refused_with_a_reason(&shop);
    a_lock_of_the_application_uses_no_attempt(&shop, &runner);
    a_replaced_file_gets_the_writes(&shop, &runner);
    drop(runner);
    the_store_is_no_database(&shop);
}

/// A statement with parameters, after whose error the handler goes on.
pub(super) fn bound(text: &str, params: Value) -> Value {
    with(swallowed(text), "params", params)
}

fn values_follow_the_declared_types(shop: &Shop) {
    shop.db.sql(
        "create table typed (id integer primary key, b boolean, j json, d decimal(9, 2), t text unique);
        create table log (id integer primary key);
        create trigger logs after update on typed begin insert into log values (null); end;",
    );
    let steps = [
        bound(
            "insert into typed values (1, $3, $2, $1, 'a')",
            json!(["12.50", {"json": "[1]"}, true]),
        ),
        bound(
            "insert into typed values (?2, 7, ?1, 3, cast(x'ff' as text))",
            json!(["no JSON", 2]),
        ),
        sql("select last_insert_rowid()"),
        sql("insert into typed (t) values ('a') on conflict (t) do update set t = 'b'"),
        sql("create table other (a)"),
        sql("select b, j, d, t from typed order by id"),
    ];
    let steps =
        result(&shop.run_in_order(vec![job("write", "typed", &steps)])["typed"])["steps"].take();
    let counts: Vec<_> = (0..5)
        .map(|step| json!([steps[step]["changed"], steps[step]["last_id"]]))
        .collect();
    assert_eq!(
        json!(counts),
        json!([[1, 1], [1, 2], [0, null], [1, null], [0, null]]),
        "{steps:#}"
    );
    assert_eq!(steps[2]["rows"], json!([[2]]));
    let rows = json!([[true, {"json": "[1]"}, "12.5", "b"], [7, "no JSON", "3", {"bytes": [255]}]]);
    assert_eq!(steps[5]["rows"], rows);
}

fn statements_are_refused_with_a_reason(shop: &Shop) {
    shop.db.sql(
        "create table notes (counter references counters (id));
        create trigger stops before insert on notes when new.counter = 2 begin select raise(rollback, 'stop'); end;
        create virtual table words using fts5 (word, content = writes);",
    );
    let other = shop.db.dir().join("other.db");
    let growing = "with recursive s (i) as (select 1 union all select i + 1 from s) \
                   select group_concat(a), group_concat(a, '1'), group_concat(a, '2'), group_concat(a, '3'), \
                   group_concat(a, '4'), group_concat(a, '5'), group_concat(a, '6'), group_concat(a, '7') \
                   from (select hex(zeroblob(100000)) as a from s)";
    let cases = [
        (
            swallowed(&format!("attach '{}' as other", other.display())),
            "ATTACH",
        ),
        (bound("attach ? as other", json!([other])), "ATTACH"),
        (bound("vacuum into ?", json!([other])), "VACUUM"),
        (swallowed("select load_extension('a')"), "may not load code"),
        (
            swallowed("pragma writable_schema = on"),
            "PRAGMA writable_schema",
        ),
        (
            swallowed("pragma hard_heap_limit = 1"),
            "PRAGMA hard_heap_limit",
        ),
        (
            swallowed("select * from pragma_database_list"),
            "PRAGMA database_list",
        ),
        (swallowed(&"select 1;".repeat(5_000)), "several"),
        (bound("select :name", json!([1])), "got :name"),
        (bound("select $1, $3", json!([1, 2, 3])), "got $3"),
        (bound("select ?", json!([1, 2])), "takes 1 parameters"),
        (swallowed("insert into notes values (3)"), "23503"),
        (swallowed("insert into counters values (1, 0, 0)"), "23505"),
        (
            swallowed("insert into words (words, rowid, word) values ('delete', 1, 'absent')"),
            "XX002",
        ),
        (swallowed("select zeroblob(1000000000)"), "a value or a row"),
        (swallowed(growing), "bytes of memory"),
        (swallowed("pragma table_info(notes)"), "\"counter\""),
    ];
    let steps: Vec<Value> = cases.iter().map(|(step, _)| step.clone()).collect();
    let raising = [
        shop.write(),
        sql("savepoint a"),
        swallowed("insert into notes values (2)"),
    ];
    let going_on = [
        swallowed("rollback to a"),
        with(shop.write(), "swallow", true),
    ];
    let jobs = shop.run_in_order(vec![
        job("autocommit", "refused", &steps),
        job("write", "raised", &[&raising[..], &going_on].concat()),
    ]);
    for ((_, expected), answer) in cases.iter().zip(
        shop.answers_past_a_limit(&jobs["refused"])
            .as_array()
            .unwrap(),
    ) {
        assert!(
            answer.to_string().contains(expected),
            "expected {expected}, got {answer}"
        );
    }
    assert!(!other.exists());
    assert!(
        failure(&jobs["raised"]).contains("stop"),
        "{:#}",
        jobs["raised"]
    );
    assert_eq!(shop.writes("raised"), 0);
}

/// Waits for a line with all these parts.
#[track_caller]
pub(super) fn wait_for_log(runner: &Runner, parts: &[&str]) {
    let has_line = || {
        runner
            .log()
            .lines()
            .any(|line| parts.iter().all(|part| line.contains(part)))
    };
    eventually(&format!("the runner logs {parts:?}"), || {
        has_line().then_some(())
    });
}

#[track_caller]
fn has_written_once(shop: &Shop, id: &str) {
    assert_eq!(
        (result(&shop.ended()[id])["attempt"].take(), shop.writes(id)),
        (json!(1), 1)
    );
}

fn a_lock_of_the_application_uses_no_attempt(shop: &Shop, runner: &Runner) {
    let mode = shop.db.sql("pragma journal_mode");
    let mut client = shop.db.spawn_client();
    writeln!(client.stdin.as_ref().unwrap(), "begin immediate; select 1;").unwrap();
    BufReader::new(client.stdout.as_mut().unwrap())
        .read_line(&mut String::new())
        .unwrap();
    shop.enqueue(&[job("write", "locked", &[shop.write()])]);
    wait_for_log(runner, &["database is locked"]);
    shop.enqueue(&[job("read", "reads", &[sql("select count(*) from writes")])]);
    shop.here.job_in("reads", "completed");
    client.wait().unwrap();
    has_written_once(shop, "locked");
    assert_eq!(shop.db.sql("pragma journal_mode"), mode);
}

/// The file goes while a job has written and not committed.
fn a_replaced_file_gets_the_writes(shop: &Shop, runner: &Runner) {
    let (file, copy) = (shop.db.dir().join("shop.db"), shop.db.dir().join("copy.db"));
    shop.db.sql(&format!("vacuum into '{}'", copy.display()));
    shop.enqueue(&[job(
        "write",
        "replaced",
        &[shop.write(), shop.gates.step("replaced")],
    )]);
    shop.gates.wait_for("replaced", 1);
    for ending in ["", "-wal", "-shm", "-journal"] {
        let _ = fs::remove_file(format!("{}{ending}", file.display()));
    }
    shop.gates.open("replaced");
    wait_for_log(runner, &["create the database"]);
    assert!(!file.exists());
    fs::rename(copy, file).unwrap();
    has_written_once(shop, "replaced");
}

fn the_store_is_no_database(shop: &Shop) {
    fs::write(
        shop.here.dir.path().join("hourhand.toml"),
        shop.db.settings_with("shop", &shop.store.url()),
    )
    .unwrap();
    wait_for_log(&shop.runner(), &["a store or a spool of Hourhand"]);
}
