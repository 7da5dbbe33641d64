//! What only PostgreSQL has: settings that change its text, types of placeholders, named statements, and poolers.

use std::fs;

use serde_json::{Value, json};

use super::shop::{Shop, failure, job, result, sql, swallowed, with};
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn directly() {
    scenario(DatabaseKind::Postgres);
}

#[test]
fn through_pgbouncer() {
    scenario(DatabaseKind::PgBouncer);
}

fn scenario(kind: DatabaseKind) {
    let mut db = kind.prepare();
    db.set_pooler("default_pool_size = 1");
    for odd in [
        "datestyle=German",
        "timezone=Asia/Kathmandu",
        "bytea_output=escape",
        "extra_float_digits=-9",
    ] {
        db.set(odd);
    }
    db.set("client_encoding=LATIN1");
    db.start();
    db.create_receipts();
    let shop = Shop::new(StoreKind::Sqlite, db);
    shop.configure("connections = 1");
    let runner = shop.runner();
    values_do_not_depend_on_settings(&shop);
    odd_statements_get_clear_errors_and_take_no_memory(&shop, &runner);
    autocommit_runs_statements_forbidden_in_a_transaction(&shop);
    a_view_that_writes_commits_once_and_only_within_the_limit(&shop);
    an_expired_statement_is_closed_on_the_server(&shop);
    changed_tables_and_dropped_statements_fail_no_job(&shop);
    the_receipt_is_out_of_reach_of_role_and_search_path(&shop);
    no_lock_outlasts_an_error(&shop);
    a_crash_ends_the_statement(&shop, runner);
    a_read_only_role_lets_writers_wait(&shop);
}

fn bound(text: &str, params: Value) -> Value {
    with(sql(text), "params", params)
}

/// The first row of each step.
fn rows(job: &Value) -> Vec<Value> {
    result(job)["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| step["rows"][0].clone())
        .collect()
}

fn values_do_not_depend_on_settings(shop: &Shop) {
    shop.db
        .sql("create type mood as enum ('ok', 'so so'); create domain tags as text[]");
    shop.db
        .sql("create domain doc as jsonb; create domain note as doc; create domain labels as tags");
    let time = "2024-01-01 00:30:00.25+08";
    let utc = "2023-12-31T16:30:00.25Z";
    let list = json!({"texts": ["a\"", null]});
    let cases = [
        (
            bound(
                "select $1::mood[], 'ok'::mood",
                json!([{"json": "[\"so so\", null]"}]),
            ),
            json!([{"texts": ["so so", null]}, "ok"]),
        ),
        (
            bound(
                "select $1::timestamptz, array[$1::timestamptz]",
                json!([time]),
            ),
            json!([utc, {"texts": [utc]}]),
        ),
        (
            sql("select date '2024-03-02', current_setting('timezone')"),
            json!(["2024-03-02", "Asia/Kathmandu"]),
        ),
        (
            bound(
                "select $1::text, length($1), $2",
                json!(["é😀", {"bytes": [0, 92]}]),
            ),
            json!(["é😀", 2, {"bytes": [0, 92]}]),
        ),
        (
            bound(
                "select 1 / 3::float8, $1::float4",
                json!([{"real": "-inf"}]),
            ),
            json!([1.0 / 3.0, {"real": "-inf"}]),
        ),
        (
            bound(
                "select 2 = any($1), $2::jsonb",
                json!([{"json": "[1,2]"}, {"json": "[1]"}]),
            ),
            json!([true, {"json": "[1]"}]),
        ),
        (
            bound(
                "select $1::json, $2::tags",
                json!([list, {"json": r#"["a\"",null]"#}]),
            ),
            json!([{"json": r#"["a\"",null]"#}, list]),
        ),
        (
            bound(
                "select $1::note, $2::labels, to_json($3::note[])",
                json!([{"texts": []}, {"json": "[1]"}, {"json": r#"[[1],"a"]"#}]),
            ),
            json!([{"json": "[]"}, {"texts": ["1"]}, {"json": r#"[[1],"a"]"#}]),
        ),
        (
            sql("select array[[1], [2]], '{(1,1),(0,0)}'::box[]"),
            json!(["{{1},{2}}", "{(1,1),(0,0)}"]),
        ),
        (
            sql("select current_setting('statement_timeout') <> '0'"),
            json!([true]),
        ),
    ];
    let (steps, expected): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    let kinds = ["write", "read", "autocommit"];
    let jobs = shop.run_in_order(
        kinds
            .map(|kind| job(kind, &format!("values-{kind}"), &steps))
            .into(),
    );
    for kind in kinds {
        let job = &jobs[&format!("values-{kind}")];
        assert_eq!(rows(job), expected, "{kind}");
        assert_eq!(
            result(job)["steps"][0]["columns"],
            json!([["mood", "mood[]"], ["mood", "mood"]])
        );
    }
}

fn odd_statements_get_clear_errors_and_take_no_memory(shop: &Shop, runner: &Runner) {
    let noise = "do $$ begin for i in 1..100 loop raise notice '%', repeat('n', 1 << 20); end loop; raise 'loud'; end $$";
    let cases = [
        (
            bound("select $1 is null", json!(["ada"])),
            "give the placeholder a type",
        ),
        (
            bound("select $1::int, $2::int", json!([1])),
            "bind message supplies",
        ),
        (bound("select $1", json!([1, 2])), "bind message supplies"),
        (bound("select $1", json!(["a\u{0}"])), "zero byte"),
        (
            bound("select $1::text[]", json!([{"json": r#"["\u0000"]"#}])),
            "zero byte",
        ),
        (
            bound("select $1::text[]", json!([{"json": r#"[["a"], ["b"]]"#}])),
            "a list of lists",
        ),
        (
            sql("/* in */ copy writes from stdin"),
            "COPY is not supported",
        ),
        (sql("select 1; select 2"), "multiple commands"),
        (sql("select repeat(repeat('v', 1000), 100000)"), "bytes"),
        (sql("select array_fill(1, array[2000000])"), "bytes"),
        (sql(noise), "loud"),
        (
            sql("insert into counters values (3, 0, 0) returning repeat(repeat('v', 1000), 20000)"),
            "bytes",
        ),
    ];
    let steps: Vec<_> = cases
        .iter()
        .map(|(step, _)| with(step.clone(), "swallow", true))
        .collect();
    let before = runner.memory_mib("VmHWM:");
    let jobs = shop.run_in_order(vec![job("autocommit", "odd", &steps)]);
    for (answer, (_, expected)) in shop
        .answers_past_a_limit(&jobs["odd"])
        .as_array()
        .unwrap()
        .iter()
        .zip(cases)
    {
        assert!(
            answer["error"]["message"].to_string().contains(expected),
            "{expected}: {answer}"
        );
    }
    assert_eq!(
        shop.db.number("select count(*) from counters"),
        2,
        "a statement over a limit changes nothing"
    );
    let grown = runner.memory_mib("VmHWM:") - before;
    assert!(grown < 64.0, "the runner's peak has grown by {grown} MiB");
}

fn autocommit_runs_statements_forbidden_in_a_transaction(shop: &Shop) {
    shop.db.sql(
        "create procedure in_pieces(names text[], inout timeout text) language plpgsql as $$ begin
        insert into writes select unnest(names), 0; commit; timeout = current_setting('statement_timeout'); end $$",
    );
    let steps = [
        bound("call in_pieces($1, null)", json!([{"json": "[\"piece\"]"}])),
        sql("vacuum writes"),
        sql("create index concurrently on writes (job)"),
    ];
    let jobs = shop.run_in_order(vec![job("autocommit", "unwrapped", &steps)]);
    assert_ne!(rows(&jobs["unwrapped"])[0], json!(["0"]));
    assert_eq!(shop.writes("piece"), 1);
}

/// The large array exceeds the limit only when it is decoded, after the server has sent it all.
fn a_view_that_writes_commits_once_and_only_within_the_limit(shop: &Shop) {
    shop.db.sql(
        "create function audited(name text, length int) returns text[] language sql as
        $$ insert into writes values (name, 0) returning array_fill('v'::text, array[length]) $$;
        create view small as select audited('small', 1);
        create view large as select audited('large', 2000000)",
    );
    let steps = [swallowed("select * from large"), sql("select * from small")];

    let jobs = shop.run_in_order(vec![job("autocommit", "views", &steps)]);

    let answers = shop.answers_past_a_limit(&jobs["views"]);
    assert_eq!(answers[1]["rows"], json!([[{"texts": ["v"]}]]));
    assert_eq!((shop.writes("large"), shop.writes("small")), (0, 1));
}

fn an_expired_statement_is_closed_on_the_server(shop: &Shop) {
    let steps = [
        sql("select pg_sleep(0)"),
        sql("select pg_sleep(1.1)"),
        sql("select count(*) from pg_prepared_statements where statement = 'select pg_sleep(0)'"),
    ];

    let jobs = shop.run_in_order(vec![job("autocommit", "expires", &steps)]);

    assert_eq!(rows(&jobs["expires"])[2], json!([0]));
}

/// The handler changes the tables itself, so that its named statements have no time to expire.
fn changed_tables_and_dropped_statements_fail_no_job(shop: &Shop) {
    shop.db.sql(
        "create table grows (id int, at date);
        create function forget() returns void language plpgsql as $$ begin execute 'deallocate all'; end $$",
    );
    let insert = |id: i64| bound("insert into grows (id) values ($1)", json!([id]));
    let (select, stamp) = (
        sql("select * from grows order by id desc"),
        "2024-01-01 12:00:00",
    );
    let update = bound("update grows set at = $1", json!([stamp]));
    // Unlike a statement that starts with ALTER, this does not drop the named statements.
    shop.db.sql(
        "create function migrate() returns void language sql as
        'alter table grows alter id type bigint, alter at type timestamp, add more int'",
    );
    let steps = [
        insert(1),
        update.clone(),
        select.clone(),
        sql("select migrate()"),
        insert(1 << 40),
        update,
        select,
    ];
    let mut jobs = vec![job("autocommit", "migrates", &steps)];
    for (number, text) in ["deallocate all", "select forget()"]
        .into_iter()
        .enumerate()
    {
        jobs.push(job(
            "autocommit",
            &format!("drops-alone-{number}"),
            &[shop.write(), sql(text), shop.write()],
        ));
        jobs.push(job(
            "write",
            &format!("drops-{number}"),
            &[shop.write(), sql(text), shop.write()],
        ));
    }
    let jobs = shop.run_in_order(jobs);
    assert_eq!(
        rows(&jobs["migrates"])[6],
        json!([1_i64 << 40, stamp, null])
    );
    for id in ["drops-alone-0", "drops-0", "drops-alone-1", "drops-1"] {
        assert_eq!(
            (&result(&jobs[id])["attempt"], shop.writes(id)),
            (&json!(1), 2),
            "{id}"
        );
    }
}

fn the_receipt_is_out_of_reach_of_role_and_search_path(shop: &Shop) {
    shop.db.admin("create role tenant; grant tenant to shop");
    let jobs = shop.run_in_order(vec![
        job(
            "write",
            "tenant",
            &[
                shop.write(),
                sql("set search_path = nowhere"),
                sql("set role tenant"),
            ],
        ),
        job("write", "after-tenant", &[sql("select current_user::text")]),
        job(
            "write",
            "hides",
            &[
                shop.write(),
                sql("create temporary table hourhand_receipts (a int)"),
            ],
        ),
        job(
            "write",
            "own-read-only",
            &[sql("set transaction read only"), shop.write()],
        ),
    ]);
    assert_eq!(
        (&jobs["tenant"]["state"], shop.writes("tenant")),
        (&json!("completed"), 1)
    );
    assert_eq!(rows(&jobs["after-tenant"]), [json!(["shop"])]);
    assert!(failure(&jobs["hides"]).contains("the commit failed") && shop.writes("hides") == 0);
    assert!(
        failure(&jobs["own-read-only"]).contains("25006"),
        "{:#}",
        jobs["own-read-only"]
    );
}

fn no_lock_outlasts_an_error(shop: &Shop) {
    shop.db.sql(
        "create table notes (counter int references counters (id) deferrable initially deferred)",
    );
    let look = sql("select count(*) from pg_locks where locktype = 'advisory'");
    let locking = [
        "select 1 / (length(pg_advisory_lock(1)::text) * random())::int",
        "insert into notes select 99 from pg_advisory_lock(2)",
        "insert into notes select 99 from pg_advisory_lock(3) returning 1",
        "do $$ begin perform pg_advisory_lock(4); raise 'no'; end $$",
    ];
    let mut jobs = Vec::new();
    for (number, text) in locking.into_iter().enumerate() {
        jobs.push(job("write", &format!("locks-{number}"), &[sql(text)]));
        jobs.push(job(
            "autocommit",
            &format!("looks-{number}"),
            &[look.clone(), swallowed(text)],
        ));
    }
    let jobs = shop.run_in_order(jobs);
    for (number, text) in locking.into_iter().enumerate() {
        failure(&jobs[&format!("locks-{number}")]);
        assert_eq!(
            rows(&jobs[&format!("looks-{number}")]),
            [json!([0]), Value::Null],
            "{text}"
        );
    }
}

fn a_crash_ends_the_statement(shop: &Shop, mut runner: Runner) {
    shop.enqueue(&[job(
        "write",
        "crashes",
        &[with(sql("select pg_sleep(600)"), "attempts", json!([1]))],
    )]);
    let sleeping = || {
        shop.db
            .admin("select count(*) from pg_stat_activity where wait_event = 'PgSleep'")
    };
    eventually("the statement runs", || (sleeping() == "1").then_some(()));
    runner.kill();
    eventually("the statement ends", || (sleeping() == "0").then_some(()));
    shop.here.ok(&["job", "cancel", "crashes"]);
}

/// This runner also has a schema and a name in its URL.
fn a_read_only_role_lets_writers_wait(shop: &Shop) {
    shop.db
        .sql("create schema \"Own\"; alter table hourhand_receipts set schema \"Own\"");
    let set_read_only = |state: &str| {
        shop.db.admin(&format!(
            "alter user shop set default_transaction_read_only = {state}"
        ));
        shop.db.admin(
            "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'shop'",
        );
    };
    set_read_only("on");
    let settings = shop.db.settings_with(
        "shop",
        &(shop.db.url() + "?schema=Own&application_name=mine"),
    );
    fs::write(
        shop.here.dir.path().join("hourhand.toml"),
        settings + "[ceiling]\nprivate = ['127.0.0.0/8']\n",
    )
    .unwrap();
    let runner = shop.runner();
    let steps = [sql(
        "select current_schema::text, current_setting('application_name')",
    )];
    shop.enqueue(&[job("write", "waits", &steps), job("read", "reads", &steps)]);
    assert_eq!(
        rows(&shop.here.job_in("reads", "completed")),
        [json!(["Own", "mine"])]
    );
    eventually("the runner names the cause", || {
        runner.log().contains("read-only").then_some(())
    });
    set_read_only("off");
    assert_eq!(rows(&shop.ended()["waits"]), [json!(["Own", "mine"])]);
}
