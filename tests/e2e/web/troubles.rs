//! What a runner can't do is a problem, with an alert, until it works again.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use crate::handlers::reload_files::without_terminal;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::servers::redis_admin::command;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    troubles_are_problems_with_alerts_until_they_are_over
}

fn find(here: &Hourhand, name: &str) -> Option<Value> {
    // Each look starts a process.
    std::thread::sleep(Duration::from_millis(200));
    here.json(&["stats"])["problems"]
        .as_array()
        .expect("a list")
        .iter()
        .find(|it| it["name"] == name)
        .cloned()
}

/// Waits for the problem of this name, with these words in its detail.
#[track_caller]
fn begins(here: &Hourhand, name: &str, words: &str) -> Value {
    let has_words = |problem: &Value| problem["detail"].to_string().contains(words);
    eventually(&format!("the problem {name}: {words}"), || {
        find(here, name).filter(has_words)
    })
}

#[track_caller]
fn ends(here: &Hourhand, name: &str) {
    eventually(&format!("the end of {name}"), || {
        find(here, name).is_none().then_some(())
    });
}

fn troubles_are_problems_with_alerts_until_they_are_over(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (settings, moved) = (
        here.dir.path().join("runner.toml"),
        here.dir.path().join("moved"),
    );
    fs::write(&settings, "").unwrap();
    let runner = here.runner_configured(
        &[
            "--config",
            "runner.toml",
            "--name",
            "r1",
            "--alert-after",
            "1s",
        ],
        without_terminal,
    );
    runner.logs("the runner serves");
    let reload = |text| {
        fs::write(&settings, text).unwrap();
        runner.signal(libc::SIGHUP);
    };

    fs::rename(here.handlers(), &moved).unwrap();
    reload("concurrency = 'many'");
    assert_eq!(begins(&here, "handlers_dir", "on r1: ")["cause"], "trouble");
    begins(&here, "settings", "concurrency");
    runner.logs("alert: new settings are invalid");
    assert_eq!(here.run(&["doctor", "--strict"]).status.code(), Some(1));
    assert!(
        here.ok(&["doctor"])
            .contains("next step: correct them, and send SIGHUP")
    );

    fs::rename(&moved, here.handlers()).unwrap();
    reload("concurrency = 3");
    begins(&here, "restart", "concurrency");
    reload("");
    for name in ["handlers_dir", "settings", "restart"] {
        ends(&here, name);
    }
    runner.logs("alert over: the problem trouble (settings) has ended");
}

#[test]
fn startup_failure_stays_a_problem_until_the_runner_stops() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    fs::write(here.dir.path().join("file"), "").unwrap();
    let flags = [
        "--cache-dir",
        "file/cache",
        "--state-dir",
        "file/state",
        "--http",
        "unix:file/socket",
    ];
    let mut runner = here.runner(&flags);
    for name in ["cache_dir", "state_dir", "api"] {
        begins(&here, name, "");
    }
    runner.stop();
    ends(&here, "cache_dir");
}

#[test]
fn a_webhook_that_refuses_alerts_is_a_problem_until_it_takes_them() {
    let store = StoreKind::Sqlite.start_with_free_space();
    let here = Hourhand::patient(&store.url(), &[]);
    let module = here.handlers().join("invoice.wasm");
    fs::write(&module, "no module").unwrap();
    // It recovers with the module. The end of that alert is sent at once, where a retry would take a minute.
    let watched = module.clone();
    let webhook =
        MockHttpServer::start(move |_| MockReply::status(if watched.exists() { 403 } else { 200 }));
    let _runner = here.runner(&[
        "--alert-after",
        "1s",
        "--alert-webhook",
        &webhook.url("/t0ken-in-path"),
    ]);
    assert!(
        !begins(&here, "alert_webhook", "403")
            .to_string()
            .contains("t0ken")
    );
    fs::remove_file(module).unwrap();
    ends(&here, "alert_webhook");
}

#[test]
fn a_refused_job_in_the_spool_is_a_problem_until_it_is_deleted() {
    let mut store = StoreKind::Sqlite.start();
    store.initialize();
    let here = Hourhand::patient(&store.url(), &[]);
    here.ok(&["enqueue", "a", "1", "--id", "x", "--delay", "1h"]);
    store.begin_outage();
    here.ok(&[
        "enqueue",
        "a",
        "2",
        "--id",
        "x",
        "--on-conflict",
        "reject",
        "--spool",
    ]);
    store.end_outage();
    let _runner = here.runner_with(&[], &[("HOURHAND_SPOOL", "on")]);
    begins(&here, "spool", "refused: 1");
    here.ok(&["spool", "delete", "x"]);
    ends(&here, "spool");
}

#[test]
fn refused_journals_are_a_problem_until_one_is_written() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    here.manifest("echo", "record = 'all'");
    let _runner = here.runner(&[]);
    command(
        &redis,
        &["SET", "hourhand:journals:{0}:age", "of another program"],
    );
    here.ok(&["enqueue", "echo"]);
    begins(&here, "store_calls", "journals");
    command(&redis, &["DEL", "hourhand:journals:{0}:age"]);
    here.ok(&["enqueue", "echo"]);
    ends(&here, "store_calls");
}

#[test]
fn a_redis_near_its_memory_limit_is_a_problem_before_it_refuses_jobs() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    assert_eq!(find(&here, "memory"), None);
    command(&redis, &["SETRANGE", "ballast", "60000000", "x"]);
    let used = here.json(&["doctor"])["server"]["used_memory_bytes"]
        .as_u64()
        .expect("a size");
    command(
        &redis,
        &["CONFIG", "SET", "maxmemory", &(used * 100 / 93).to_string()],
    );
    assert_eq!(
        begins(&here, "memory", "(maxmemory)")["cause"],
        "store_at_risk"
    );
    here.ok(&["enqueue", "a", "--delay", "1h"]);
    here.watch(&["--alert-after", "1s"])
        .logs("alert: the store is at risk (memory)");
    command(&redis, &["DEL", "ballast"]);
    ends(&here, "memory");
}

#[test]
fn emptied_files_of_the_state_directory_are_reported_or_replaced() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let with_api = ["--http", "unix:api.sock"];
    here.runner(&with_api).stop();

    let state = here.dir.path().join("state");
    let checkpoint = fs::read_dir(state.join("stores"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    let token = state.join("api-token");
    fs::write(checkpoint.path(), "").unwrap();
    fs::write(&token, "").unwrap();

    let mut runner = here.runner(&with_api);
    begins(&here, "damaged_file", "whether the store lost data");
    assert!(!fs::read(token).unwrap().is_empty());
    runner.stop();

    let runner = here.runner(&with_api);
    assert!(!runner.log().contains("damaged file"));
}
