//! `hourhand store migrate`, and what programs of both versions do before and after it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::released::{RestoredStore, SIXTH};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, TestStore};
use redis::Commands;
use serde_json::json;

use super::programs::{ENQUEUE_SCRIPT, enqueue_by_script};

const REMEDY: &str = "`hourhand store migrate`";
const SEQUENCE: &str = "hourhand:{0}:seq";

pub(super) fn server(restored: &RestoredStore) -> &RedisServer {
    match &restored.store {
        TestStore::Redis(server) => server,
        TestStore::Sqlite(_) => panic!("a Redis"),
    }
}

/// How many writes the server has made.
pub(super) fn writes(server: &RedisServer) -> String {
    let info: String = redis::cmd("INFO")
        .arg("persistence")
        .query(&mut server.client())
        .expect("facts");
    let line = info
        .lines()
        .find(|line| line.starts_with("rdb_changes_since_last_save:"));
    line.expect("a count").to_owned()
}

/// Stores the heartbeat of a runner with a lease of two seconds.
fn beat(server: &RedisServer, number: u64) {
    let mut client = server.client();
    let (seconds, micros): (u64, u64) = redis::cmd("TIME").query(&mut client).expect("the time");
    let entry = format!(
        "{number} {}\x1fweb-1\x1f{{\"lease_ms\":2000}}",
        seconds * 1_000 + micros / 1_000
    );
    let () = client
        .hset("hourhand:{0}:sessions", "old", entry)
        .expect("a session");
}

#[test]
fn an_older_redis_is_refused_with_the_remedy_until_its_migration() {
    let restored = SIXTH.older_redis("redis.rdb", &[]);
    let here = Hourhand::new(&restored.store.url(), &["echo"]);

    let before = writes(server(&restored));
    check(&here.run(&["stats"]), 5, REMEDY);
    check(&here.run(&["run"]), 5, REMEDY);
    check(&here.run(&["enqueue", "echo"]), 5, REMEDY);
    here.ok(&["enqueue", "echo", "--id", "spooled", "--spool"]);
    let refusal =
        enqueue_by_script(server(&restored), ENQUEUE_SCRIPT, "early", None).expect_err("a refusal");
    assert_eq!(refusal.code(), Some("HOURHAND_LAYOUT"));
    assert_eq!(writes(server(&restored)), before);

    for doctor in [&["doctor"][..], &["doctor", "--repair"]] {
        let report = here.run(doctor);
        check(&report, 1, "");
        assert!(text(&report.stdout).contains(REMEDY), "{report:?}");
    }

    assert_eq!(here.json(&["store", "migrate"]), json!({"migrated": true}));
    assert_eq!(here.json(&["store", "migrate"]), json!({"migrated": false}));

    let before = writes(server(&restored));
    let old_script = SIXTH.text("enqueue.lua");
    let refusal =
        enqueue_by_script(server(&restored), &old_script, "late", None).expect_err("a refusal");
    assert_eq!(refusal.code(), Some("HOURHAND_WRONGTYPE"));
    assert_eq!(writes(server(&restored)), before);

    let _runner = here.runner(&["--queues", "echo", "--spool"]);
    here.job_in("spooled", "completed");
}

#[test]
fn the_script_of_0_6_writes_nothing_into_a_new_store() {
    let store = RedisServer::start();
    Hourhand::new(&store.url(), &[]).ok(&["enqueue", "echo"]);

    let before = writes(&store);
    enqueue_by_script(&store, &SIXTH.text("enqueue.lua"), "old", None).expect_err("a refusal");
    assert_eq!(writes(&store), before);
}

#[test]
fn a_migration_refuses_a_live_runner_and_outwaits_a_killed_one() {
    let restored = SIXTH.older_redis("redis.rdb", &[]);
    let here = Hourhand::new(&restored.store.url(), &[]);
    let server = server(&restored);
    let is_killed = AtomicBool::new(false);

    beat(server, 1);
    let refusal = std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (2..).take_while(|_| !is_killed.load(Ordering::Relaxed)) {
                beat(server, number);
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        let output = here.run(&["store", "migrate"]);
        is_killed.store(true, Ordering::Relaxed);
        output
    });
    check(&refusal, 4, "the runner web-1 still works on the store");

    assert_eq!(here.json(&["store", "migrate"]), json!({"migrated": true}));
}

#[test]
fn a_runner_waits_while_its_store_has_an_older_layout() {
    let store = RedisServer::start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "--wait"]);

    let () = store
        .client()
        .set(SEQUENCE, 1_000)
        .expect("an older sequence");
    runner.logs(REMEDY);

    here.ok(&["store", "migrate"]);
    here.ok(&["enqueue", "echo", "--wait"]);
}

#[test]
fn the_command_migrates_an_embedded_store_too() {
    let restored = SIXTH.store(StoreKind::Sqlite);
    let here = Hourhand::new(&restored.store.url(), &[]);

    assert_eq!(here.json(&["store", "migrate"]), json!({"migrated": true}));
    assert_eq!(here.json(&["store", "migrate"]), json!({"migrated": false}));
}
