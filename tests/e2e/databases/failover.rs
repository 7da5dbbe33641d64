//! The Sentinel settings of docs/operate/redis.md, and a primary that is killed while its replicas lag.

use std::fs;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::redis_admin::command;
use hourhand_harness::servers::sentinel::SentinelGroup;
use hourhand_harness::waiting::eventually;

const PAGE: &str = include_str!("../../../docs/operate/redis.md");
const NO_SPARE: &str = "no replica to spare";

fn advised(start: &str) -> impl Iterator<Item = &str> {
    PAGE.lines().filter(move |line| line.starts_with(start))
}

fn printed(here: &Hourhand, args: &[&str]) -> String {
    let output = here.run(args);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Repeats the enqueue until it is acknowledged, and waits for the job.
fn pay(here: &Hourhand, id: &str) {
    let args = [
        "enqueue",
        "pay",
        &format!(r#"{{"name": "{id}"}}"#),
        "--id",
        id,
    ];
    eventually("the enqueue is acknowledged", || {
        here.run(&args).status.success().then_some(())
    });
    here.job_in(id, "completed");
}

#[test]
fn with_the_advised_settings_a_repeated_enqueue_succeeds_after_a_failover_and_writes_once() {
    let (mut watched, db) = (SentinelGroup::start(2), DatabaseKind::Sqlite.start());
    for (name, value) in advised("min-replicas-").filter_map(|line| line.split_once(' ')) {
        for server in &watched.servers {
            command(server, &["CONFIG", "SET", name, value]);
        }
    }
    db.sql("create table payments (name text)");
    let here = Hourhand::patient(&watched.url(None), &[]);
    let settings = format!(
        "{}\n{}",
        advised("wait_replicas").next().unwrap(),
        db.settings()
    );
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    fs::write(
        here.handlers().join("pay.sql"),
        "insert into payments values (:name)",
    )
    .unwrap();
    here.manifest("pay", "[allow]\nsql = { shop = 'write' }");
    let runner = here.runner(&[]);
    pay(&here, "early");
    assert!(!printed(&here, &["doctor"]).contains(NO_SPARE));

    // A paused replica stays connected, but applies nothing.
    watched.servers[0].wait_for_replicas(2);
    for replica in &watched.servers[1..] {
        command(replica, &["CLIENT", "PAUSE", "3600000", "WRITE"]);
    }
    let late = ["enqueue", "pay", r#"{"name": "late"}"#, "--id", "late"];
    eventually("the job is stored, and unconfirmed", || {
        printed(&here, &late)
            .contains("repeat the same call")
            .then_some(())
    });
    runner.logs("jobs start only once a replica confirms them");
    let old = watched.servers[0].port();
    watched.servers[0].kill();
    for replica in &watched.servers[1..] {
        command(replica, &["CLIENT", "KILL", "TYPE", "master"]);
        command(replica, &["CLIENT", "UNPAUSE"]);
    }
    assert_eq!(db.sql("select name from payments"), "early");
    eventually("the error does not blame the URL", || {
        printed(&here, &late)
            .contains("wait for the failover")
            .then_some(())
    });

    watched.wait_for_new_primary(old);
    pay(&here, "late");
    pay(&here, "early");
    assert_eq!(
        db.sql("select name from payments order by name"),
        "early\nlate"
    );
    for report in ["doctor", "stats"] {
        eventually(report, || {
            printed(&here, &[report]).contains(NO_SPARE).then_some(())
        });
    }
}

#[test]
fn a_primary_without_replicas_is_reported_and_runs_its_stored_jobs() {
    let watched = SentinelGroup::start(0);
    let here = Hourhand::patient(&watched.url(None), &["nonce"]);
    let report = printed(&here, &["doctor"]);
    assert!(report.contains(NO_SPARE), "{report}");
    here.ok(&["enqueue", "nonce", "null", "--id", "stored"]);
    let _runner = here.runner_with(&[], &[("HOURHAND_WAIT_REPLICAS", "1")]);
    here.job_in("stored", "completed");
}
