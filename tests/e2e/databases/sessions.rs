//! What the differential test can't show of a `.sql` file: its log, its attempts, its refusals, and the next job.

use serde_json::{Value, json};

use super::shop::{failure, result, sql};
use super::site::Site;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, PgBouncer, Postgres, Sqlite};
use hourhand_harness::waiting::eventually;

impl Site {
    fn log_of(&self, job: &Value) -> String {
        self.here.ok(&["job", "logs", job["id"].as_str().unwrap()])
    }

    /// All that a command of `handler` prints for a file.
    pub fn said(&self, verb: &str, stem: &str) -> String {
        let file = format!("handlers/{stem}.sql");
        let more: &[&str] = if verb == "run" {
            &["--database", "shop"]
        } else {
            &[]
        };
        let output = self.here.run(&[&["handler", verb, &file], more].concat());
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    #[track_caller]
    fn says(&self, verb: &str, cases: &[(&str, &str, &str)]) {
        for (grant, text, expected) in cases {
            self.put_with("tried", grant, text);
            let said = self.said(verb, "tried");
            assert!(
                said.contains(expected),
                "{text}: expected {expected}, got {said}"
            );
        }
    }
}

#[test]
fn on_postgres() {
    let site = Site::new(Postgres);
    site.db.sql(
        "create table docs (doc jsonb);
        create table notes (id bigint references orders deferrable initially deferred);
        create schema tenant; create table tenant.seen (path text);
        create function note() returns trigger language plpgsql as $$ begin insert into seen values ('tenant'); return null; end $$;
        create constraint trigger late after insert on docs initially deferred for each row when (new.doc = '1') execute function note();",
    );
    for (stem, grant, text) in [
        (
            "skipped",
            "autocommit",
            "vacuum pg_authid; do $$ begin raise notice 'step %', 1; end $$",
        ),
        (
            "tells",
            "write",
            "select set_config('job.a', :a, false); do $$ begin raise warning 'of %', current_setting('job.a'); end $$",
        ),
        (
            "sets",
            "autocommit",
            "set lock_timeout = '2s'; create temp table t (); select pg_advisory_lock(1); select 1 / 0",
        ),
        (
            "looks",
            "read",
            "set time zone 'Asia/Tokyo'; select current_setting('lock_timeout') a, current_setting('timezone') b, \
                           to_regclass('pg_temp.t') c, (select count(*) from pg_locks where locktype = 'advisory') d",
        ),
        (
            "deferred",
            "write",
            "set search_path to tenant; insert into public.docs values ('1')",
        ),
        ("string", "write", "insert into docs values (:a)"),
        (
            "both",
            "write",
            "select jsonb_build_array(:n) as a from orders where state <> :n limit 1",
        ),
        ("days", "write", "select now() < current_date - :days"),
        (
            "many",
            "write",
            "select pg_catalog.abs(n) from generate_series(1, 10001) n",
        ),
        ("many_read", "read", "select generate_series(1, 10001)"),
        (
            "twice",
            "autocommit",
            "update orders set total = total + 1 where id = 8; select pg_sleep(600)",
        ),
    ] {
        site.put_with(stem, grant, text);
    }
    let mut runner = site.here.runner(&["--grace", "0s"]);

    let skipped = site.job("skipped", "");
    assert_eq!(
        (result(&skipped), &skipped["warnings"]),
        (json!({"changed": 0}), &json!(1))
    );
    let log = site.log_of(&skipped);
    assert!(
        log.contains("WARN") && log.contains("skipping") && log.contains("INFO step 1"),
        "{log}"
    );
    assert!(
        site.here
            .ok(&["job", "show", skipped["id"].as_str().unwrap()])
            .contains("warnings")
    );
    assert!(
        site.log_of(&site.job("tells", r#"{"a": "ada"}"#))
            .contains("WARN of ada")
    );

    failure(&site.job("sets", ""));
    let looks = site.job("looks", "");
    assert_eq!(
        result(&looks)["rows"],
        json!([{"a": "0", "b": "Asia/Tokyo", "c": null, "d": 0}])
    );
    assert_eq!(looks["warnings"], 0);
    result(&site.job("deferred", ""));
    assert_eq!(site.db.sql("select path from tenant.seen"), "tenant");

    assert!(failure(&site.job("string", r#"{"a": "123"}"#)).contains("to_jsonb"));
    assert_eq!(site.job("string", r#"{"a": 1.5}"#)["warnings"], 0);
    assert!(failure(&site.job("string", r#"{"a": "hello"}"#)).contains("to_jsonb(:name::text)"));
    assert_eq!(
        result(&site.job("both", r#"{"n": 1}"#))["rows"],
        json!([{"a": [1]}])
    );
    result(&site.job("days", r#"{"days": 30}"#));
    assert!(failure(&site.job("days", r#"{"days": "30"}"#)).contains(":name::int"));
    assert_eq!(
        result(&site.job("many", "")),
        json!({"changed": 0, "rows_dropped": true})
    );
    assert!(failure(&site.job("many_read", "")).contains("10000 rows"));

    // Neither a lost connection nor a shutdown repeats the update.
    let sleeper = "from pg_stat_activity where wait_event = 'PgSleep'";
    for (is_shutdown, total) in [(false, "4.25"), (true, "5.25")] {
        let id = site.here.ok(&["enqueue", "twice"]);
        eventually("it sleeps", || {
            (site.db.admin(&format!("select count(*) {sleeper}")) == "1").then_some(())
        });
        if is_shutdown {
            runner.stop();
        } else {
            site.db.admin(&format!(
                "select pg_terminate_backend(pid, 60000) {sleeper}"
            ));
        }
        assert!(failure(&site.ended(&id)).contains("counts as an attempt"));
        assert_eq!(site.db.sql("select total from orders where id = 8"), total);
    }

    site.says(
        "check",
        &[
            (
                "write",
                "vacuum orders",
                "line 1: this VACUUM cannot run inside a transaction: grant \"autocommit\"",
            ),
            (
                "write",
                "select 1;\ndo $$ begin perform :id; end $$",
                "line 2: DO takes no parameter such as :id",
            ),
            (
                "write",
                "alter table orders alter state set default :state",
                "ALTER takes no parameter",
            ),
            ("write", "select :'name'", "write :name without quotes"),
            ("write", "# a\nselect 1", "# begins a comment only in MySQL"),
        ],
    );
    let (no_trial, commits) = ("use `hourhand dev`", "do $$ begin commit; end $$");
    site.says(
        "run",
        &[
            ("autocommit", "delete from docs; vacuum docs", no_trial),
            (
                "autocommit",
                "set local search_path to tenant; delete from seen",
                no_trial,
            ),
            ("autocommit", commits, no_trial),
            (
                "autocommit",
                "do $$ begin set local search_path to tenant; end $$; delete from seen",
                no_trial,
            ),
            ("write", "select setval('ids', 1)", no_trial),
            (
                "read",
                "select json_build_object('a', 10 < 9), (array[1, 2])[1 :2]",
                "completed",
            ),
            ("write", commits, "grant \"autocommit\""),
            (
                "write",
                "insert into notes values (1)",
                "the commit would fail",
            ),
            (
                "autocommit",
                "insert into notes values (1); insert into orders (id) values (1)",
                "23503",
            ),
            ("autocommit", "analyze pg_authid", "skipping"),
        ],
    );
}

#[test]
fn a_reset_returns_to_the_schema_of_the_url_and_the_zone_of_the_settings() {
    let site = Site::new(Postgres);
    site.db
        .sql("create schema own; alter table hourhand_receipts set schema own");
    let settings = site
        .db
        .settings_with("shop", &(site.db.url() + "?schema=own"))
        + "time_zone = 'Asia/Tokyo'";
    std::fs::write(site.here.dir.path().join("hourhand.toml"), settings).unwrap();
    let look = "select current_schema::text a, current_setting('timezone') b, :a < :b c";
    site.put_with(
        "write",
        "write",
        &format!("set search_path to default; reset timezone; {look}"),
    );
    site.put_with(
        "autocommit",
        "autocommit",
        &format!("set search_path to public; discard all; {look}"),
    );
    let _runner = site.here.runner(&[]);
    for kind in ["write", "autocommit"] {
        let rows = result(&site.job(kind, r#"{"a": 10, "b": 9}"#))["rows"].take();
        assert_eq!(rows, json!([{"a": "own", "b": "Asia/Tokyo", "c": false}]));
    }
}

#[test]
fn a_module_fails_at_a_lost_setting_and_a_candidate_that_has_committed_is_not_repeated() {
    let site = Site::new(Sqlite);
    site.here
        .manifest("module", "[allow]\nsql = { shop = 'autocommit' }");
    site.here.install("sql_steps", "module");
    site.put_with("add", "autocommit", "insert into orders (id) values (1)");
    site.file(
        "add.next.sql",
        "insert into orders (id) values (2); select * from nowhere",
    );
    let _runner = site.here.runner(&[]);
    let steps = json!({"steps": [sql("pragma foreign_keys = off"), sql("select 1")]});
    let job = site.job("module", &steps.to_string());
    assert!(failure(&job).contains("PRAGMA reaches no other statement"));

    let start = || {
        site.here
            .run(&["handler", "canary", "add", "--percent", "100"])
            .status
            .success()
            .then_some(())
    };
    eventually("the canary starts", start);
    let job = eventually("the candidate gets a job", || {
        site.db.sql("delete from orders");
        let job = site.job("add", "");
        (site.db.number("select count(*) from orders where id = 2") == 1).then_some(job)
    });
    assert!(failure(&job).contains("nowhere"));
    assert_eq!(site.db.sql("select id from orders"), "2");
}

#[test]
fn session_statements_behind_a_pooler_are_rejected_before_the_script_starts() {
    let site = Site::new(PgBouncer);
    site.put_with(
        "sets",
        "autocommit",
        "delete from orders;\nset search_path to staging;\ndelete from imports",
    );
    site.put_with(
        "plain",
        "autocommit",
        "delete from orders where id = 7; vacuum orders",
    );
    let _runner = site.here.runner(&[]);
    assert!(failure(&site.job("sets", "")).contains("sets.sql:2: SET needs one session"));
    assert_eq!(result(&site.job("plain", "")), json!({"changed": 1}));
    assert_eq!(site.db.sql("select id from orders"), "8");
}

#[test]
fn a_proxy_that_keeps_sessions_runs_a_session_once_its_url_declares_that() {
    let mut db = PgBouncer.prepare();
    db.set_pooler("pool_mode = session");
    db.start();
    let site = Site::on(db, "");
    site.put_with(
        "sets",
        "read",
        "set lock_timeout = '2s'; select current_setting('lock_timeout') as a",
    );

    let refused = site.said("run", "sets");
    assert!(refused.contains("add pgbouncer=false"), "{refused}");

    // This rewrites the file from which the settings read the URL.
    site.db
        .settings_with("shop", &format!("{}?pgbouncer=false", site.db.url()));
    let _runner = site.here.runner(&[]);
    assert_eq!(result(&site.job("sets", ""))["rows"], json!([{"a": "2s"}]));
}

#[test]
fn on_mariadb() {
    let site = Site::new(MariaDb);
    site.db.admin(
        "create database other; grant all on other.* to shop; create table other.orders (id int)",
    );
    site.db
        .sql("create table plain (a int) engine = MyISAM; create procedure commits() commit");
    for (stem, grant, text) in [
        ("reports", "autocommit", "optimize table nosuch; analyze table orders"),
        ("ignores", "write", "insert ignore into orders (id) values (7); do 1"),
        (
            "counts",
            "autocommit",
            "insert ignore into orders (id) values (7), (9); set @a = row_count();
                                  update orders set state = 'paid' where id < 9; select @a a, row_count() b",
        ),
        ("uses", "write", "use other; insert into orders values (1)"),
        ("looks", "read", "select database() a, @a b"),
        ("exact", "write", "update orders set total = 12345678901234567.01 + :more where id = 7"),
    ] {
        site.put_with(stem, grant, text);
    }
    let _runner = site.here.runner(&[]);
    let reports = site.job("reports", "");
    assert_eq!(
        (&reports["state"], &reports["warnings"]),
        (&json!("completed"), &json!(1))
    );
    assert!(
        site.log_of(&reports)
            .contains("WARN shop.nosuch: Error: Table 'shop.nosuch' doesn't exist")
    );
    assert!(
        site.log_of(&site.job("ignores", ""))
            .contains("WARN Duplicate entry for key 'PRIMARY'")
    );
    assert_eq!(
        result(&site.job("counts", "")),
        json!({"changed": 3, "rows": [{"a": 1, "b": 1}]})
    );
    assert_eq!(result(&site.job("uses", "")), json!({"changed": 1}));
    assert_eq!(site.db.number("select count(*) from other.orders"), 1);
    assert_eq!(
        result(&site.job("looks", ""))["rows"],
        json!([{"a": "shop", "b": null}])
    );
    result(&site.job("exact", r#"{"more": 0.01}"#));
    assert_eq!(
        site.db.sql("select total from orders where id = 7"),
        "12345678901234567.02"
    );

    site.says(
        "check",
        &[
            ("write", "truncate table orders", "grant \"autocommit\""),
            (
                "read",
                "set session transaction read write; delete from orders",
                "keeps the session read-only",
            ),
            (
                "write",
                "set @@global.max_connect_errors = 7",
                "grant \"autocommit\"",
            ),
            (
                "autocommit",
                "set autocommit = 0; delete from orders",
                "remove SET autocommit",
            ),
            (
                "autocommit",
                "create procedure p() begin do 1; end;",
                "put DELIMITER //",
            ),
        ],
    );
    site.says(
        "run",
        &[
            (
                "autocommit",
                "delete from orders; optimize table orders",
                "use `hourhand dev`",
            ),
            (
                "autocommit",
                "delete from orders; call commits()",
                "use `hourhand dev`",
            ),
            ("write", "insert into plain values (1)", "not rolled back"),
        ],
    );
    assert_eq!(site.db.number("select count(*) from orders"), 3);
}

#[test]
fn on_sqlite() {
    let site = Site::new(Sqlite);
    site.db.sql(
        "create table notes (id references orders deferrable initially deferred);
        create table ids (id integer primary key autoincrement); insert into ids values (9223372036854775807);",
    );
    for (stem, grant, text) in [
        (
            "loose",
            "autocommit",
            "pragma foreign_keys = off; insert into notes values (1); delete from notes; vacuum",
        ),
        ("strict", "autocommit", "insert into notes values (1)"),
        (
            "owed",
            "read",
            "select id from orders where total - 1 > :least",
        ),
        ("next", "write", "insert into ids default values"),
    ] {
        site.put_with(stem, grant, text);
    }
    let _runner = site.here.runner(&[]);
    assert_eq!(result(&site.job("loose", "")), json!({"changed": 2}));
    assert!(failure(&site.job("strict", "")).contains("FOREIGN KEY"));
    assert_eq!(
        result(&site.job("owed", r#"{"least": 3.50}"#))["rows"],
        json!([{"id": 7}])
    );
    assert!(failure(&site.job("next", "")).contains("no ids left"));
    site.says(
        "check",
        &[
            (
                "autocommit",
                "vacuum into 'copy.db'",
                "only this database's file",
            ),
            (
                "write",
                "pragma foreign_keys = off; delete from orders",
                "grant \"autocommit\"",
            ),
            (
                "write",
                "select @a",
                "expected a key of the payload, such as :id, got @a",
            ),
        ],
    );
    site.says(
        "run",
        &[(
            "write",
            "insert into notes values (1)",
            "the commit would fail",
        )],
    );
}
