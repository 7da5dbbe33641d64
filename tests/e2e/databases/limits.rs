//! Statements that take too long or return too much, and databases that are full or gone.

use std::thread::sleep;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_util::units::parse_duration_ms;
use serde_json::{Value, json};

use super::shop::{
    SAT_OUT, Shop, add, events, failure, job, on_pairs, result, sql, swallowed, with,
};
use hourhand_harness::hourhand::Runner;
use hourhand_harness::servers::database::DatabaseKind::{MariaDb, PgBouncer, Postgres, Sqlite};
use hourhand_harness::servers::database::PASSWORD;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

#[test]
fn a_job_is_stopped_at_its_limits() {
    on_pairs(&[PgBouncer, MariaDb, Sqlite], |kind, store| {
        let shop = Shop::new(store, kind.start());
        let runner = shop.here.runner(&["--lease", "5m", "--log", "trace"]);
        no_output_has_parameters_or_the_password(&shop, &runner);
        drop(runner);
        let runner = shop.runner();
        large_answers_fail_and_take_no_memory(&shop, &runner);
        a_timeout_and_a_cancel_free_the_locks(&shop);
        drop(runner);
        if kind == Sqlite {
            an_idle_transaction_ends(&shop);
        } else {
            a_frozen_runner_loses_its_locks(&shop);
        }
    });
}

fn no_output_has_parameters_or_the_password(shop: &Shop, runner: &Runner) {
    shop.db
        .sql("create table cards (number varchar(40) primary key)");
    // The handler makes this text, so the payload doesn't have it.
    let (secret, text) = (json!([{"long": 24}]), "x".repeat(12));
    let insert = shop.bound("insert into cards values ($1)", secret.clone());
    let misfit = shop.pick(
        "update counters set n = $1",
        "update counters set n = $1",
        "select json_extract('{}', $1)",
    );
    let jobs = shop.run_in_order(vec![
        job("write", "card", std::slice::from_ref(&insert)),
        job("write", "duplicate", std::slice::from_ref(&insert)),
        job(
            "write",
            "duplicate-swallowed",
            &[with(insert.clone(), "swallow", true)],
        ),
        job("autocommit", "duplicate-alone", &[insert]),
        job("write", "misfit", &[shop.bound(misfit, secret)]),
    ]);
    assert_eq!(
        jobs.values().filter(|job| job["state"] == "dead").count(),
        4,
        "{jobs:#?}"
    );
    let doctor = shop.here.run(&["doctor", "--log", "trace"]);
    let mut outputs = vec![
        json!(jobs).to_string(),
        runner.log(),
        shop.here.ok(&["job", "logs", "misfit"]),
    ];
    outputs.extend([doctor.stdout, doctor.stderr].map(|bytes| String::from_utf8(bytes).unwrap()));
    for line in outputs.iter().flat_map(|output| output.lines()) {
        assert!(!line.contains(&text) && !line.contains(PASSWORD), "{line}");
    }
}

/// A query for so many rows with so many bytes each.
fn rows(shop: &Shop, count: usize, bytes: usize) -> Value {
    let text = shop.pick(
        format!("select generate_series(1, {count}), repeat('r', {bytes})"),
        format!("select seq, repeat('r', {bytes}) from seq_1_to_{count}"),
        format!(
            "with recursive s (i) as (select 1 union all select i + 1 from s where i < {count}) \
             select i, zeroblob({bytes}) from s"
        ),
    );
    with(swallowed(&text), "count", true)
}

fn large_answers_fail_and_take_no_memory(shop: &Shop, runner: &Runner) {
    let statements = |times: usize| with(swallowed("select 1"), "times", times);
    let jobs = shop.run_in_order(vec![
        job("read", "most-rows", &[rows(shop, 10_000, 1)]),
        job(
            "read",
            "more-rows",
            &[rows(shop, 10_001, 1), sql("select 7")],
        ),
        job(
            "write",
            "many-statements",
            &[statements(1_000), statements(1)],
        ),
    ]);
    assert_eq!(result(&jobs["most-rows"])["steps"][0]["rows"], 10_000);
    let more = shop.answers_past_a_limit(&jobs["more-rows"]);
    assert_eq!(more[0]["error"]["kind"], "limit", "{more}");
    assert_eq!(more[1]["rows"], json!([[7]]));
    assert_eq!(jobs["many-statements"]["state"], "completed");

    // At full size, each answer would have 200 MB or more.
    let before = runner.memory_mib("VmHWM:");
    let jobs = shop.run_in_order(vec![
        job("read", "million", &[rows(shop, 1_000_000, 200)]),
        job("read", "wide", &[rows(shop, 1_000, 1 << 20)]),
        job(
            "read",
            "huge",
            &[rows(shop, 1, small_or_full(20, 200) << 20)],
        ),
        job(
            "write",
            "million-written",
            &[add(1), shop.write(), rows(shop, 1_000_000, 200)],
        ),
        job("write", "next", &[add(1)]),
    ]);
    for id in ["million", "wide"] {
        assert_eq!(
            shop.answers_past_a_limit(&jobs[id])[0]["error"]["kind"],
            "limit",
            "{:#}",
            jobs[id]
        );
    }
    assert!(
        failure(&jobs["million-written"]).contains("10000 rows"),
        "{:#}",
        jobs["million-written"]
    );
    assert_eq!((shop.writes("million-written"), counter(shop)), (0, 1));
    let grown = runner.memory_mib("VmHWM:") - before;
    println!("the runner's peak has grown by {grown:.0} MiB");
    assert!(grown < 64.0, "the runner's peak has grown by {grown} MiB");
}

/// Row 1 of `counters`, as soon as nobody has its lock. The client gives up long before any job's statement would end.
#[track_caller]
fn counter(shop: &Shop) -> i64 {
    let patience = shop.pick(
        "set lock_timeout = '60s';",
        "set innodb_lock_wait_timeout = 60;",
        "",
    );
    shop.db.number(&format!(
        "{patience} update counters set n = n where id = 1; select n from counters where id = 1;"
    ))
}

fn a_timeout_and_a_cancel_free_the_locks(shop: &Shop) {
    let before = counter(shop);
    // None of them notices that its client has gone, as MariaDB's sleep() would.
    let endless = shop.pick(
        "select pg_sleep(600)",
        "select benchmark(100000000000, md5('a'))",
        "with recursive s (i) as (select 1 union all select i + 1 from s) select count(*) from s",
    );
    let slow = shop.pick(endless, "select sleep(600)", endless);
    shop.enqueue(&[with(
        job("write", "slow", &[add(1), sql(slow)]),
        "timeout",
        "1s",
    )]);
    let slow = shop.here.job_in("slow", "dead");
    let ended = monotonic();
    assert_eq!(
        (&slow["error"]["reason"], counter(shop)),
        (&json!("timeout"), before),
        "{slow:#}"
    );
    println!(
        "the row is free {:?} after the timeout was seen",
        ended.elapsed()
    );

    shop.gates.open("endless");
    shop.enqueue(&[job(
        "write",
        "endless",
        &[add(1), shop.gates.step("endless"), sql(endless)],
    )]);
    shop.gates.wait_for("endless", 1);
    let running = shop.pick(
        "select count(*) from pg_stat_activity where wait_event = 'PgSleep'",
        "select count(*) from information_schema.processlist where info like 'select benchmark%'",
        "select 1",
    );
    eventually("the statement runs", || {
        (shop.db.admin(running) == "1").then_some(())
    });
    let cancelled = monotonic();
    shop.here.ok(&["job", "cancel", "endless"]);
    assert_eq!(counter(shop), before);
    println!("the row is free {:?} after the cancel", cancelled.elapsed());
    shop.here.job_in("endless", "cancelled");
}

fn a_frozen_runner_loses_its_locks(shop: &Shop) {
    let before = counter(shop);
    shop.configure("idle_timeout = '1s'");
    let mut runner = shop.runner();
    shop.enqueue(&[job("write", "frozen", &[add(1), shop.gates.step("frozen")])]);
    eventually("the job has its lock", || {
        (shop.gates.arrivals("frozen") > 0).then_some(())
    });

    runner.signal(libc::SIGSTOP);
    assert_eq!(counter(shop), before);
    runner.kill();
}

fn an_idle_transaction_ends(shop: &Shop) {
    let before = counter(shop);
    shop.configure("idle_timeout = '1s'");
    let _runner = shop.runner();
    shop.enqueue(&[job(
        "write",
        "idle",
        &[add(1), shop.gates.step("idle"), shop.write()],
    )]);
    let is_idle = || shop.gates.arrivals("idle") > 0 || shop.here.job("idle")["state"] == "dead";
    eventually("the job has its lock", || is_idle().then_some(()));
    // The runner's clock for this limit starts later than the server's.
    sleep(Duration::from_secs(1));
    assert_eq!(counter(shop), before);
    shop.gates.open("idle");
    let jobs = shop.ended();
    assert!(
        failure(&jobs["idle"]).contains("idle_timeout"),
        "{:#}",
        jobs["idle"]
    );
    assert_eq!((shop.writes("idle"), counter(shop)), (0, before));
}

#[test]
fn waiting_for_the_database_uses_no_attempt() {
    on_pairs(&[MariaDb, Postgres], |kind, store| {
        let mut db = kind.prepare();
        db.set_pooler("max_client_conn = 4");
        db.start();
        db.create_receipts();
        let mut shop = Shop::new(store, db);
        shop.configure("connections = 2");
        let runner = shop.runner();
        the_wait_for_a_connection_outlasts_the_timeout(&shop);
        the_table_of_receipts_is_missing(&shop);
        if kind == Sqlite {
            return;
        }
        the_server_is_gone(&mut shop);
        assert!(!runner.log().contains(PASSWORD), "{}", runner.log());
        drop(runner);

        match kind {
            Postgres => drop(shop.db.admin("alter user shop connection limit 4")),
            MariaDb => drop(shop.db.admin("alter user shop with max_user_connections 4")),
            _ => {}
        }
        shop.configure("connections = 10");
        let _runner = shop.runner();
        more_jobs_than_connections(&shop, "refused", small_or_full(12, 100), "10m", || ());
    });
}

fn the_wait_for_a_connection_outlasts_the_timeout(shop: &Shop) {
    // A file has one writer at a time.
    let holders = &["holder-1", "holder-2"][..shop.pick(2, 2, 1)];
    let holding = |id: &&str| job("write", id, &[shop.write(), shop.gates.step("full")]);
    shop.enqueue(&Vec::from_iter(holders.iter().map(holding)));
    shop.gates.wait_for("full", holders.len());
    more_jobs_than_connections(shop, "crowd", small_or_full(10, 400), SAT_OUT, || {
        sleep(Duration::from_millis(
            parse_duration_ms(SAT_OUT).unwrap() + 1_000,
        ));
        shop.gates.open("full");
    });
}

/// Runs jobs that write and jobs that read. Each keeps a connection for 150 ms. `meanwhile` is called once they are enqueued.
fn more_jobs_than_connections(
    shop: &Shop,
    name: &str,
    count: usize,
    timeout: &str,
    meanwhile: impl FnOnce(),
) {
    let writing = [shop.write(), json!({"do": "sleep", "ms": 150})];
    let reading = [sql(shop.pick(
        "select pg_sleep(0.15)",
        "select sleep(0.15)",
        "select count(*) from writes",
    ))];
    let ids = |kind| (0..count).map(move |number| format!("{name}-{kind}-{number}"));
    let writers = ids("write").map(|id| job("write", &id, &writing));
    let readers = ids("read").map(|id| job("read", &id, &reading));
    shop.enqueue(
        &writers
            .chain(readers)
            .map(|job| with(job, "timeout", timeout))
            .collect::<Vec<_>>(),
    );
    meanwhile();
    let (jobs, writes) = (shop.ended(), shop.all_writes());
    for id in ids("write").chain(ids("read")) {
        assert_eq!(result(&jobs[&id])["attempt"], 1, "{:#}", jobs[&id]);
    }
    assert_eq!(ids("write").find(|id| writes.get(id) != Some(&1)), None);
}

/// Waits until a job was released for a cause with this word.
#[track_caller]
fn wait_for_release(shop: &Shop, id: &str, word: &str) {
    eventually(&format!("{id} is released because of {word}"), || {
        let job = shop.here.job(id);
        assert!(job["finished_at"].is_null(), "{job:#}");
        assert!(!job.to_string().contains(PASSWORD), "{job:#}");
        events(&job, "released")
            .iter()
            .any(|event| event["message"].to_string().contains(word))
            .then_some(())
    });
}

fn the_table_of_receipts_is_missing(shop: &Shop) {
    shop.db.sql("drop table hourhand_receipts");
    shop.enqueue(&[job("write", "unreceipted", &[shop.write()])]);
    let is_named = || {
        shop.here
            .job("unreceipted")
            .to_string()
            .contains("hourhand_receipts")
    };
    eventually("the job names the table", || is_named().then_some(()));
    shop.enqueue(&[
        job("read", "reads", &[sql("select 1")]),
        job("autocommit", "commits", &[shop.write()]),
    ]);
    for id in ["reads", "commits"] {
        shop.here.job_in(id, "completed");
    }
    assert_eq!(shop.writes("unreceipted"), 0);
    shop.db.create_receipts();
    assert_eq!(result(&shop.ended()["unreceipted"])["attempt"], 1);
    assert_eq!(shop.writes("unreceipted"), 1);
}

/// It goes while one job is between two statements, and one before its commit.
fn the_server_is_gone(shop: &mut Shop) {
    let (write, gate) = (shop.write(), shop.gates.step("outage"));
    shop.enqueue(&[
        job(
            "write",
            "between",
            &[write.clone(), gate.clone(), sql("select 1")],
        ),
        job("write", "before-commit", &[write.clone(), gate]),
    ]);
    shop.gates.wait_for("outage", 2);
    shop.db.stop();
    shop.gates.open("outage");
    shop.enqueue(&[
        job("write", "later", std::slice::from_ref(&write)),
        job("autocommit", "later-alone", &[write]),
        job("read", "later-read", &[sql("select 1")]),
    ]);
    for id in ["between", "before-commit"] {
        wait_for_release(shop, id, "shop");
    }
    sleep(Duration::from_secs(small_or_full(1, 60)));
    shop.db.start();
    let jobs = shop.ended();
    for id in [
        "between",
        "before-commit",
        "later",
        "later-alone",
        "later-read",
    ] {
        assert_eq!(result(&jobs[id])["attempt"], 1, "{:#}", jobs[id]);
        assert_eq!(
            shop.writes(id),
            usize::from(id != "later-read"),
            "{:#}",
            jobs[id]
        );
    }
}

#[test]
fn a_timeout_counts_if_it_is_the_fault_of_the_job() {
    let shop = Shop::new(StoreKind::Sqlite, Postgres.start());
    let links = ProxyGroup::to(shop.db.port(), 1);
    let proxy = links.proxy(0);
    shop.configure_at(proxy.port(), "connections = 1");
    let _runner = shop.runner();

    // Each makes the other one wait. A busy runner counts only a tenth of a short wait, which must still exceed the timeout.
    let steps = vec![sql("select pg_sleep(0.01)"); 900];
    let jobs = ["one", "other"].map(|id| with(job("autocommit", id, &steps), "timeout", "300ms"));
    shop.enqueue(&jobs);
    for job in shop.ended().values() {
        assert_eq!(job["state"], "dead", "{job:#}");
    }

    // The server answers again before a check would give up.
    let steps = [shop.write(), shop.gates.step("silent"), add(1)];
    shop.enqueue(&[with(job("write", "silent", &steps), "timeout", SAT_OUT)]);
    shop.gates.wait_for("silent", 1);
    proxy.hold(true, true);
    shop.gates.open("silent");
    let is_noticed = || {
        shop.here
            .json(&["runner", "list"])
            .to_string()
            .contains("unavailable")
    };
    eventually("the runner notices the silence", || {
        is_noticed().then_some(())
    });
    proxy.hold(false, false);
    assert_eq!(result(&shop.ended()["silent"])["attempt"], 1);
    assert_eq!(shop.writes("silent"), 1);

    // The only connection is silent, and the server refuses another one.
    let steps = [shop.write(), shop.gates.step("refused"), add(1)];
    shop.enqueue(&[with(job("write", "refused", &steps), "timeout", SAT_OUT)]);
    shop.gates.wait_for("refused", 1);
    shop.db.admin("alter user shop connection limit 0");
    proxy.freeze_open();
    shop.gates.open("refused");
    eventually("the job is released", || {
        events(&shop.here.job("refused"), "released")
            .first()
            .map(drop)
    });
    shop.db.admin("alter user shop connection limit -1");
    proxy.reset_all();
    assert_eq!(result(&shop.ended()["refused"])["attempt"], 1);
    assert_eq!(shop.writes("refused"), 1);
}
