//! Handlers with a driver of their own. They are in `guest-examples/ecosystem/drivers`.

mod scripts;

use std::fs;
use std::process::Command;
use std::sync::Barrier;

use serde_json::{Value, json};

use self::scripts::{AS_AT_HOME, REFUSED, SCHEMA, Script, VALUES};
use super::site::Site;
use crate::examples::ecosystem::{build_command, install, source, target_dir};
use crate::handlers::canaries::with_candidates;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::versions::with_mark;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::database::DatabaseKind::{self, PgBouncer, Postgres};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;

const TARGET: &str = "wasm32-wasip2";
const IDS: &str = "select string_agg(id::text, ' ' order by id) from orders";

fn site(kind: DatabaseKind) -> Site {
    let site = Site::on(
        kind.start(),
        "time_zone = 'Asia/Tokyo'\n[ceiling]\nprivate = ['127.0.0.0/8']\n",
    );
    site.db.sql(SCHEMA);

    install(&site.here, TARGET, "sqlx_script", &[]);
    site
}

fn runner(site: &Site, grant: &str, keys: &str) -> Runner {
    let manifest = format!(
        "{keys}\ntimeout = '5m'\nrecord = 'all'\nretention.results = true\nallow.sql.shop = '{grant}'"
    );
    site.here.manifest("sqlx_script", &manifest);
    site.here.runner(&[])
}

fn run(site: &Site, kind: &str, payload: Value) -> Value {
    site.ended(
        &site
            .here
            .ok(&["enqueue", kind, &payload.to_string(), "--max-attempts", "1"]),
    )
}

#[track_caller]
fn result(job: &Value) -> Value {
    assert_eq!(job["state"], "completed", "{job:#}");
    serde_json::from_str(job["result"].as_str().unwrap()).unwrap()
}

#[track_caller]
fn assert_error(job: &Value, expected: &str) {
    assert!(
        job["error"]["message"]
            .as_str()
            .is_some_and(|it| it.contains(expected)),
        "{job:#}"
    );
}

fn lines(script: Script) -> Value {
    script.iter().map(|(line, _)| *line).collect()
}

#[track_caller]
fn assert_outputs(script: Script, outputs: &Value) {
    for (index, (line, expected)) in script.iter().enumerate() {
        let output = outputs[index].as_str().unwrap();
        let is_expected =
            output == *expected || expected.len() >= 5 && output.starts_with(expected);
        assert!(
            is_expected,
            "line {index}, {line}: expected {expected:?}, got {output:?}"
        );
    }
}

#[track_caller]
fn run_script(site: &Site, script: Script) -> Value {
    let job = run(site, "sqlx_script", lines(script));
    assert_outputs(script, &result(&job));
    job
}

#[track_caller]
fn assert_same_in_replay(here: &Hourhand, job: &Value) {
    let (_, printed) = here.code_and_output(&["job", "replay", job["id"].as_str().unwrap()]);
    assert!(printed.contains("both did the same"), "{printed}");
}

#[test]
fn statements_mean_what_they_mean_at_home_or_fail_with_the_reason() {
    for kind in [Postgres, PgBouncer] {
        let site = site(kind);
        for grant in ["write", "autocommit"] {
            site.db.sql(SCHEMA);
            let mut runner = runner(&site, grant, "");

            run_script(&site, REFUSED);
            let job = run_script(&site, AS_AT_HOME);
            assert_same_in_replay(&site.here, &job);
            assert_same_in_replay(&site.here, &run(&site, "sqlx_script", json!([VALUES])));
            assert_eq!(site.db.rows(IDS), [["1 2 4 6"]], "{grant}");
            runner.stop();
        }
    }
}

#[test]
fn a_connection_sees_no_uncommitted_rows_of_another() {
    const DIRTY_READ: &str = "0A000 this statement reads a table that the job has written to";

    let site = site(Postgres);
    site.db.sql("create function note_of(bigint) returns text language plpgsql as 'begin return (select note from orders where id = $1); end'");

    for grant in ["write", "autocommit"] {
        let mut runner = runner(&site, grant, "");
        run_script(
            &site,
            &[
                ("a: begin", ""),
                ("a: select note from orders for update", "green tea"),
                ("b: select note from orders", "green tea"),
                ("a: update orders set note = 'coffee'", ""),
                ("b: select note from orders", DIRTY_READ),
                ("b: select note_of(1)", DIRTY_READ),
                ("b: select note from other.orders", "elsewhere"),
                ("a: select note from orders", "coffee"),
                ("a: rollback", ""),
                ("b: select note from orders", "green tea"),
            ],
        );
        runner.stop();
    }
}

#[test]
fn each_grant_holds() {
    let site = site(Postgres);
    let commits_and_fails = json!([
        "a: begin",
        "a: insert into orders values (2)",
        "a: commit",
        "ctx: fail"
    ]);

    let mut writer = runner(&site, "write", "");
    assert_error(
        &run(&site, "sqlx_script", commits_and_fails.clone()),
        "failed on purpose",
    );
    run_script(
        &site,
        &[
            ("a: begin isolation level serializable", ""),
            (
                "a: select current_setting('transaction_isolation')",
                "serializable",
            ),
        ],
    );
    run_script(
        &site,
        &[
            ("a: do $$ begin commit; end $$", "2D000"),
            ("a: select 1", "1"),
            ("a: begin isolation level repeatable read", ""),
            ("a: select 1", "0A000 the job is one transaction"),
        ],
    );

    run_script(
        &site,
        &[
            ("ctx: select 1", "changed 0"),
            (
                "a: select 1",
                "0A000 with the grant \"write\", a job can't use both",
            ),
        ],
    );
    assert_error(
        &run(&site, "sqlx_transaction_outside_step", json!(null)),
        "outside",
    );

    site.db.sql(
        "create table zones (name text);
        create function note_zone() returns trigger language plpgsql as $$ begin insert into zones values (current_setting('timezone')); return null; end $$;
        create constraint trigger audit after insert on items initially deferred for each row execute function note_zone();",
    );
    run_script(
        &site,
        &[
            (
                "a: simple begin; set local a.b = 1; update orders set visits = 0; commit",
                "",
            ),
            ("a: simple begin; insert into items values (1); commit", ""),
            (
                "a: simple begin; set local a.b = 1; insert into items values (1)",
                "",
            ),
            (
                "a: commit",
                "0A000 the job has written to a table with a deferrable trigger",
            ),
            ("a: select count(*) from items", "1"),
        ],
    );
    assert_eq!(site.db.rows("select name from zones"), [["UTC"]]);

    // Each of these would otherwise commit only a part of the job's writes.
    for (last_lines, expected) in [
        (
            ["a: insert into items values (9)", "a: select 1"],
            "the commit failed",
        ),
        (
            ["a: select generate_series(1, 10001)", "a: select 1"],
            "at most 10000 rows",
        ),
        (
            ["a: simple begin; select 1", "ctx: select 1"],
            "can't use both ctx.sql() and a driver",
        ),
    ] {
        let lines = [&["a: insert into orders values (2)"], &last_lines[..]].concat();
        assert_error(&run(&site, "sqlx_script", json!(lines)), expected);
    }
    for (url, expected) in [
        (
            site.db.url_at(site.db.port()),
            "connect a PostgreSQL driver to ctx.database_url()",
        ),
        (
            "postgres://a@localhost/shop".to_owned(),
            "connect a PostgreSQL driver to ctx.database_url()",
        ),
        (
            "postgres://a@192.0.2.1/other".to_owned(),
            "the database \"other\" needs sqlx_script.toml",
        ),
    ] {
        assert_error(&run(&site, "sqlx_connect", json!(url)), expected);
    }
    assert_eq!(result(&run(&site, "blocking_socket", json!(null))), "N");

    let on_own_connections: Vec<String> =
        (0..=128).map(|name| format!("{name}: simple ;")).collect();
    assert_error(
        &run(&site, "sqlx_script", json!(on_own_connections)),
        "at most 128 connections",
    );
    writer.stop();

    let mut reader = runner(&site, "read", "");
    run_script(&site, REFUSED);
    run_script(
        &site,
        &[
            ("a: delete from orders", "25006"),
            ("a: simple begin read write; delete from orders", "25006"),
            ("a: rollback", ""),
            (
                "a: select pg_advisory_lock(1)",
                "0A000 PG_ADVISORY_LOCK needs a session",
            ),
        ],
    );
    // Before PostgreSQL 16, the server allows these.
    run(
        &site,
        "sqlx_script",
        json!([
            "ctx: do $$ begin reset transaction_read_only; delete from orders; end $$",
            "a: simple begin; reset transaction_read_only; delete from orders; commit",
            "b: reset transaction_read_only",
            "b: delete from orders",
        ]),
    );
    assert_eq!(site.db.rows(IDS), [["1"]]);
    reader.stop();

    let mut committer = runner(&site, "autocommit", "");
    assert_error(
        &run(&site, "sqlx_script", commits_and_fails),
        "failed on purpose",
    );
    run_script(&site, &[("a: vacuum orders", "")]);
    assert_eq!(site.db.rows(IDS), [["1 2"]]);
    committer.stop();

    site.db
        .admin("alter role all set default_transaction_isolation = 'repeatable read'");
    let _runner = runner(&site, "write", "");
    run_script(&site, &[("a: select 1", "0A000 expected READ COMMITTED")]);
}

#[test]
fn a_pool_works_beside_requests_and_its_replay_hides_what_the_manifest_names() {
    let both_requests = Barrier::new(2);
    let server = MockHttpServer::start(move |request| {
        both_requests.wait();
        MockReply::text(request.target.clone())
    });

    let mut site = site(Postgres);
    let keys = format!(
        "record_without = ['/note', '/born']\nallow.http = ['{}']",
        server.url("")
    );
    let mut runner = runner(&site, "write", &keys);

    let visit = run(&site, "sqlx_visit", json!([1, server.url("")]));
    assert_eq!(result(&visit), "/first /second");
    assert_eq!(run(&site, "sqlx_steps", json!(1))["state"], "completed");
    assert_eq!(site.db.number("select visits from orders"), 3);

    result(&run(
        &site,
        "sqlx_script",
        json!([
            "a: select day as born, day as copy, daterange(day, null), day + 1 as next from make_date(1991, 1, 2) day"
        ]),
    ));
    runner.stop();
    site.db.stop();
    assert_same_in_replay(&site.here, &visit);

    let path = site.here.store.replace("sqlite://", "");
    let files = ["", "-wal"].map(|end| fs::read(format!("{path}{end}")).unwrap_or_default());
    let stored = String::from_utf8_lossy(&files.concat()).into_owned();
    assert!(
        stored.contains("1991-01-03")
            && stored.contains("a row's binary value")
            && !stored.contains("1991-01-02")
            && !stored.contains("green tea")
    );
}

#[test]
fn a_shadow_compares_statements_and_writes_nothing() {
    let site = site(Postgres);
    let module = fs::read(site.here.handlers().join("sqlx_script.wasm")).unwrap();
    fs::write(
        site.here.handlers().join("sqlx_script.next.wasm"),
        with_mark(module, "next", 0),
    )
    .unwrap();
    site.here.ok(&["handler", "list"]);
    let _runner = with_candidates(&site.here, runner(&site, "write", ""));
    site.here
        .ok(&["handler", "canary", "sqlx_visit", "--shadow"]);

    let mut visits = 0;
    let shadow = eventually("a shadow is compared", || {
        visits += 1;
        result(&run(&site, "sqlx_visit", json!([1, ""])));
        let shadow = site.here.json(&["handler", "canary", "sqlx_visit"])["shadow"].take();
        (shadow["compared"].as_u64() > Some(0)).then_some(shadow)
    });

    assert_eq!(shadow["different"], 0, "{shadow}");
    assert_eq!(site.db.number("select visits from orders"), visits);
}

#[test]
fn each_job_writes_once_while_runners_are_killed() {
    let (count, kills): (usize, usize) = small_or_full((60, 3), (2_000, 20));
    let site = site(Postgres);
    site.db.sql(&format!(
        "insert into orders select n, 'tea' from generate_series(2, {count}) n"
    ));
    let visits = || site.db.number("select sum(visits) from orders") as usize;

    let to_job = |id| json!({"kind": "sqlx_visit", "payload": [id, ""], "max_attempts": 100});
    let jobs: Vec<Value> = (1..=count).map(to_job).collect();
    for round in jobs.chunks(count / kills) {
        let visits_before = visits();
        site.here.enqueue_all(round);

        let mut runner = runner(&site, "write", "");
        eventually("jobs write", || {
            (visits() > visits_before + round.len() / 4).then_some(())
        });
        runner.kill();
    }

    let _runner = runner(&site, "write", "");
    site.here
        .counts("sqlx_visit", "all jobs complete", |counts| {
            // Three crashes in a row make a dead letter.
            if counts["dead"] != 0 {
                site.here.ok(&["dead", "retry", "--all"]);
            }
            counts["completed"] == count
        });
    assert_eq!(
        site.db
            .number("select count(*) from orders where visits = 1") as usize,
        count
    );
}

#[test]
fn a_trial_needs_a_database_and_rolls_back() {
    let site = site(Postgres);
    let cases = site.here.dir.path().join("cases");
    fs::create_dir(&cases).unwrap();
    fs::write(
        cases.join("visit.toml"),
        "kind = 'sqlx_visit'\npayload = [1, '']\nexpect = { outcome = 'completed', result = 'green tea' }",
    )
    .unwrap();
    let test = [
        "handler",
        "test",
        "handlers/sqlx_script.wasm",
        "--fixtures",
        "cases",
    ];

    for grant in ["write", "autocommit"] {
        site.here.manifest(
            "sqlx_script",
            &format!("timeout = '5m'\nallow.sql.shop = '{grant}'"),
        );
        let (code, printed) = site.here.code_and_output(&test);
        assert!(
            code == Some(1)
                && printed.contains("a driver needs a real database: add --database shop=URL"),
            "{printed}"
        );

        site.here.ok(&[&test[..], &["--database", "shop"]].concat());
        assert_eq!(site.db.number("select visits from orders"), 0);
    }
}

#[test]
#[ignore = "it compiles many crates: make crates"]
fn each_driver_gets_the_same_rows_natively_and_in_the_sandbox() {
    let home = Postgres.start();
    let site = Site::on(Postgres.start(), "");
    let schema = SCHEMA.to_owned() + &source("drivers/each_driver/schema.sql");
    home.sql(&schema);
    site.db.sql(&schema);

    for (target, product) in [(TARGET, "--lib"), ("host-tuple", "--bins")] {
        let mut build = build_command(target, "each_driver");
        check(
            &build
                .arg(product)
                .env("DATABASE_URL", home.url())
                .output()
                .unwrap(),
            0,
            "",
        );
    }
    fs::copy(
        target_dir().join(TARGET).join("debug/each_driver.wasm"),
        site.here.handlers().join("each_driver.wasm"),
    )
    .unwrap();
    site.here.manifest(
        "each_driver",
        "timeout = '5m'\nretention.results = true\nallow.sql.shop = 'write'",
    );
    site.here.ok(&["handler", "list"]);
    let _runner = site.here.runner(&[]);

    let native_dir = format!("{}-unknown-linux-gnu/debug", std::env::consts::ARCH);
    for (kind, payload) in [
        ("with_diesel", json!(1)),
        ("with_sea_orm", json!(2)),
        ("with_sqlx", json!(3)),
        ("with_tokio_postgres", json!(4)),
        ("sqlx_script", json!([VALUES])),
        ("sqlx_script", lines(AS_AT_HOME)),
    ] {
        let mut natively = Command::new(target_dir().join(&native_dir).join("natively"));
        let output = natively
            .args([&home.url(), kind, &payload.to_string()])
            .output()
            .unwrap();
        check(&output, 0, "");

        let expected: Value = serde_json::from_str(&text(&output.stdout)).unwrap();
        assert_eq!(result(&run(&site, kind, payload)), expected, "{kind}");
    }

    assert_eq!(
        site.db
            .number("select count(*) from things where visits = 1"),
        4
    );
    for query in [IDS, "select * from things order by id"] {
        assert_eq!(site.db.rows(query), home.rows(query));
    }
}
