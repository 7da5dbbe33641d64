//! A job's writes count together or not at all, and nothing else of a job reaches the next one.

use serde_json::{Value, json};

use super::shop::{ALL, Shop, add, fail, failure, job, on_pairs, result, sql, swallowed, with};
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, Postgres};

#[test]
fn jobs_are_whole_and_apart() {
    on_pairs(&ALL, |kind, store| {
        let mut db = kind.prepare();
        db.set_pooler("default_pool_size = 1");
        db.start();
        db.create_receipts();
        let shop = Shop::new(store, db);
        shop.configure("connections = 1");
        let runner = shop.runner();
        nothing_of_a_session_reaches_the_next_job(&shop);
        no_statement_splits_the_transaction(&shop);
        errors_spoil_the_transaction_up_to_a_savepoint(&shop);
        drop(runner);
        if matches!(kind, Postgres | MariaDb) {
            a_deadlock_uses_no_attempt(&shop);
        }
    });
}

/// Statements that change a session, each with a query that shows the change.
const POSTGRES_TRACES: &[(&str, &str)] = &[
    ("set search_path = elsewhere, public", "show search_path"),
    ("set time zone 'Asia/Tokyo'", "show time zone"),
    (
        "select set_config('app.user', 'ada', false)",
        "select coalesce(current_setting('app.user', true), '')",
    ),
    (
        "set default_transaction_read_only = on",
        "show default_transaction_read_only",
    ),
    ("set role clerk", "select current_user"),
    (
        "select pg_advisory_lock(7)",
        "select count(*) from pg_locks where locktype = 'advisory'",
    ),
    (
        "create temporary table scratch (a int)",
        "select to_regclass('pg_temp.scratch') is null",
    ),
    (
        "declare kept cursor with hold for select 1",
        "select count(*) from pg_cursors where name = 'kept'",
    ),
    (
        "prepare kept as select 1",
        "select count(*) from pg_prepared_statements where name = 'kept'",
    ),
    (
        "listen news",
        "select count(*) from pg_listening_channels()",
    ),
];
const MYSQL_TRACES: &[(&str, &str)] = &[
    ("set @user = 'ada'", "select coalesce(@user, '')"),
    ("set time_zone = '+09:00'", "select @@time_zone"),
    ("set foreign_key_checks = 0", "select @@foreign_key_checks"),
    ("set sql_mode = 'ANSI_QUOTES'", "select @@sql_mode"),
    ("select get_lock('kept', 0)", "select is_free_lock('kept')"),
    ("select last_insert_id(7)", "select last_insert_id()"),
    (
        "create temporary table counters (id int)",
        "select count(*) from counters",
    ),
    ("use information_schema", "select database()"),
];
const SQLITE_TRACES: &[(&str, &str)] = &[
    (
        "create temporary table counters (id int)",
        "select count(*) from counters",
    ),
    (
        "create table temp.counters (id int)",
        "select count(*) from counters",
    ),
    (
        "create temporary view counters as select 1",
        "select count(*) from counters",
    ),
    ("pragma case_sensitive_like = on", "select 'a' like 'A'"),
    (
        "pragma reverse_unordered_selects = on",
        "select id from counters",
    ),
];

/// A statement may be refused. If it isn't, its effect must end with the job, however that ends.
fn nothing_of_a_session_reaches_the_next_job(shop: &Shop) {
    shop.db.admin(shop.pick(
        "create role clerk; grant clerk to shop; grant all on hourhand_receipts to clerk",
        "",
        "",
    ));
    let traces = shop.pick(POSTGRES_TRACES, MYSQL_TRACES, SQLITE_TRACES);
    let looks: Vec<Value> = traces.iter().map(|(_, look)| sql(look)).collect();
    let mut jobs = vec![job("write", "look", &looks)];
    for (number, (trace, look)) in traces.iter().enumerate() {
        for (end, kind, last) in [
            ("commit", "write", sql(look)),
            ("rollback", "write", fail()),
            ("read", "read", sql(look)),
            ("autocommit", "autocommit", sql(look)),
        ] {
            jobs.push(job(kind, &format!("{end}-{number}"), &[sql(trace), last]));
            jobs.push(job("write", &format!("after-{end}-{number}"), &[sql(look)]));
        }
    }
    let jobs = shop.run_in_order(jobs);
    let (clean, mut seen) = (result(&jobs["look"]), 0);
    for (number, (trace, _)) in traces.iter().enumerate() {
        let clean = &clean["steps"][number]["rows"];
        for end in ["commit", "rollback", "read", "autocommit"] {
            let after = result(&jobs[&format!("after-{end}-{number}")]);
            assert_eq!(
                &after["steps"][0]["rows"], clean,
                "after `{trace}` and {end}"
            );
        }
        let own = &jobs[&format!("commit-{number}")];
        seen +=
            usize::from(own["state"] == "completed" && &result(own)["steps"][1]["rows"] != clean);
    }
    assert!(
        seen >= shop.pick(9, 6, 0),
        "only {seen} jobs have seen their own change"
    );
}

fn no_statement_splits_the_transaction(shop: &Shop) {
    let everywhere = [
        "commit",
        "/* done */ -- at last\n\tCoMmIt;",
        ";commit",
        "select 1; commit",
        "commit and chain",
        "rollback",
        "rollback and chain",
        "begin",
        "start transaction",
        "end",
        "create table made (a int)",
        "create index made_index on counters (n)",
        "delete from hourhand_receipts",
    ];
    let own: &[&str] = shop.pick(
        &[
            "abort",
            "end and chain",
            "prepare transaction 'x'",
            "do $$ begin commit; end $$",
            "call ends()",
        ],
        &[
            "/*! commit */",
            "set autocommit = 1",
            "lock tables counters write",
            "truncate table spare",
            "analyze table counters",
            "set statement max_statement_time = 9 for commit",
            "begin not atomic commit; end",
            "if 1 then commit; end if",
            "execute immediate 'commit'",
            "call ends()",
            "call restarts()",
            "call forgets()",
        ],
        &[
            "end transaction",
            "insert or rollback into counters values (1, 0, 0)",
            "vacuum",
        ],
    );
    shop.db.sql(shop.pick(
        "create procedure ends() language plpgsql as $$ begin commit; end $$",
        "create table spare (a int);
        create procedure ends() commit;
        create procedure restarts() commit and chain;
        create procedure forgets() rollback and chain;",
        "",
    ));
    let statements: Vec<&str> = everywhere.iter().chain(own).copied().collect();
    let mut jobs = Vec::new();
    for (number, statement) in statements.iter().enumerate() {
        let steps = [
            shop.write(),
            swallowed(statement),
            with(shop.write(), "swallow", true),
            fail(),
        ];
        jobs.push(job("write", &format!("fails-{number}"), &steps));
        jobs.push(job("write", &format!("succeeds-{number}"), &steps[..3]));
    }
    let (jobs, writes) = (shop.run_in_order(jobs), shop.all_writes());
    let mut wrong = Vec::new();
    for (number, statement) in statements.iter().enumerate() {
        for id in [format!("fails-{number}"), format!("succeeds-{number}")] {
            let (state, written) = (&jobs[&id]["state"], writes.get(&id).copied().unwrap_or(0));
            // MySQL lets a procedure commit. Then the writes before it stay, and the job must not complete.
            let is_split =
                shop.db.kind == MariaDb && ["call ends()", "call restarts()"].contains(statement);
            let is_right = if state == "completed" {
                written == 2 && !is_split
            } else {
                written <= is_split.into()
            };
            if !is_right {
                wrong.push(format!(
                    "`{statement}`: {id} is {state} with {written} writes: {}",
                    jobs[&id]["error"]
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn errors_spoil_the_transaction_up_to_a_savepoint(shop: &Shop) {
    let has_deferred = shop.db.kind != MariaDb;
    if has_deferred {
        shop.db.sql(
            "create table notes (counter integer references counters (id) deferrable initially deferred)",
        );
    }
    let (write, duplicate) = (
        shop.write(),
        swallowed("insert into counters values (1, 0, 0)"),
    );
    let try_write = with(write.clone(), "swallow", true);
    let child = shop.child("orphan");
    let (mark, back) = (sql("savepoint mark"), sql("rollback to savepoint mark"));
    // The kind, the steps, whether the job completes, and its writes.
    let cases = [
        (
            "swallowed-first",
            "write",
            vec![&duplicate, &try_write],
            false,
            0,
        ),
        (
            "swallowed-between",
            "write",
            vec![&write, &duplicate, &try_write],
            false,
            0,
        ),
        (
            "swallowed-last",
            "write",
            vec![&write, &child, &duplicate],
            false,
            0,
        ),
        (
            "savepoint",
            "write",
            vec![&write, &mark, &write, &duplicate, &back, &write],
            true,
            2,
        ),
        (
            "savepoint-first",
            "write",
            vec![&mark, &duplicate, &back, &write],
            true,
            1,
        ),
        (
            "savepoint-unused",
            "write",
            vec![&write, &mark, &duplicate, &try_write],
            false,
            0,
        ),
        ("reader", "read", vec![&write], false, 0),
        (
            "reader-goes-on",
            "read",
            vec![&try_write, &duplicate],
            true,
            0,
        ),
        (
            "autocommit-goes-on",
            "autocommit",
            vec![&write, &duplicate, &write],
            true,
            2,
        ),
    ];
    let steps = |steps: &[&Value]| steps.iter().copied().cloned().collect::<Vec<_>>();
    let mut jobs: Vec<Value> = cases
        .iter()
        .map(|case| job(case.1, case.0, &steps(&case.2)))
        .collect();
    jobs.push(job(
        "autocommit",
        "autocommit-fails",
        &[write.clone(), fail()],
    ));
    jobs.push(job(
        "write",
        "wrong",
        &[write.clone(), sql("select nothing from counters")],
    ));
    jobs.push(job(
        "write",
        "deferred",
        &[
            write.clone(),
            sql("insert into notes values (99)"),
            child.clone(),
        ],
    ));
    jobs.push(job(
        "write",
        "stranger",
        &[json!({"do": "sql", "db": "other", "text": "select 1"})],
    ));
    let (jobs, writes) = (shop.run_in_order(jobs), shop.all_writes());
    let written = |id: &str| writes.get(id).copied().unwrap_or(0);
    for (id, _, _, completes, times) in cases {
        assert_eq!(
            (jobs[id]["state"] == "completed", written(id)),
            (completes, times),
            "{:#}",
            jobs[id]
        );
    }
    assert_eq!(
        ["autocommit-fails", "wrong", "deferred", "orphan"].map(written),
        [1, 0, 0, 0]
    );
    let error: Value = serde_json::from_str(failure(&jobs["wrong"])).unwrap();
    assert!(
        error["message"].as_str().unwrap().contains("nothing"),
        "{error}"
    );
    assert_eq!(error["code"], shop.pick(0, 1054, 1), "{error}");
    let deferred = failure(&jobs["deferred"]).to_lowercase();
    assert!(
        !has_deferred || deferred.contains("foreign key"),
        "{deferred}"
    );
    assert_eq!(jobs["stranger"]["error"]["reason"], "denied");
}

/// The loser swallows the error and writes on. In MySQL that statement would commit by itself.
fn a_deadlock_uses_no_attempt(shop: &Shop) {
    shop.configure("connections = 2");
    let _runner = shop.runner();
    let crossing = |id, first, second| {
        let second = with(add(second), "swallow", true);
        job(
            "write",
            id,
            &[add(first), shop.gates.step("both"), second, shop.write()],
        )
    };
    shop.enqueue(&[crossing("up", 1, 2), crossing("down", 2, 1)]);
    shop.gates.wait_for("both", 2);
    shop.gates.open("both");
    let jobs = shop.ended();
    for id in ["up", "down"] {
        assert_eq!(
            (&result(&jobs[id])["attempt"], shop.writes(id)),
            (&json!(1), 1),
            "{:#}",
            jobs[id]
        );
    }
    assert_eq!(shop.db.sql("select n from counters"), "2\n2");
    assert!(shop.gates.arrivals("both") > 2, "one of them has run again");
}
