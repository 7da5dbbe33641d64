//! The store goes away, blocks, forgets its scripts, and comes back: the runner goes on by itself.

use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::fake_redis::FakeRedis;
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_blocked_store_takes_nobodys_jobs_away
    a_runner_that_starts_before_its_store_waits_for_it
}

#[test]
fn unusable_server_is_reported_with_cause_and_fix() {
    let (open, locked) = (
        RedisServer::start(),
        RedisServer::start_with_password("s3cret"),
    );
    let here = Hourhand::patient(&open.url(), &[]);
    let at = |login: &str, server: &RedisServer, rest: &str| {
        format!("redis://{login}127.0.0.1:{}/{rest}", server.port())
    };
    let denied =
        "-DENIED Redis is running in protected mode because protected mode is enabled.\r\n";
    let dragonfly =
        "redis_version:7.4.0\r\ndragonfly_version:df-v1.27.1\r\nredis_mode:standalone\r\n";
    let valkey = "redis_version:7.2.4\r\nvalkey_version:8.1.0\r\nserver_mode:sentinel\r\n";
    let enqueue = |url: &str, more: &[&str]| {
        let args = [&["enqueue", "k", "--delay", "1h"], more].concat();
        here.command(&args)
            .env("HOURHAND_STORE", url)
            .output()
            .expect("run the binary")
    };
    for (url, code, part) in [
        (
            format!("redis://127.0.0.1:{}", free_port()),
            5,
            "no server listens there",
        ),
        (
            at("", &locked, ""),
            5,
            "wants a password: write :PASSWORD@ before the host",
        ),
        (
            at(":wrong@", &locked, "1"),
            5,
            "does not accept the user name or password",
        ),
        (
            at(":s3cret@", &open, ""),
            5,
            "the server has no password, and the URL has one",
        ),
        (
            at("", &open, "99"),
            1,
            "the server does not have this database",
        ),
        (
            FakeRedis::closing_with("HTTP/1.1 400 Bad Request\r\n\r\n").url(),
            5,
            "a web server answers",
        ),
        (
            FakeRedis::closing_with(denied).url(),
            1,
            "is in protected mode",
        ),
        (
            FakeRedis::closing_with("-ERR max number of clients reached\r\n").url(),
            5,
            "(maxclients)",
        ),
        (
            FakeRedis::with_info(dragonfly).url(),
            1,
            "is Dragonfly df-v1.27.1, which cannot run",
        ),
        (FakeRedis::with_info(valkey).url(), 1, "is a sentinel"),
    ] {
        let output = enqueue(&url, &[]);
        check(&output, code, part);
        assert!(
            !text(&output.stderr).contains("may or may not"),
            "nothing was sent: {output:?}"
        );
    }
    let resp3 = format!("{}?protocol=resp3", open.url());
    check(&enqueue(&resp3, &[]), 0, "");
    here.ok(&["stats", "--store", &resp3]);
}

#[test]
fn a_busy_server_is_not_ready_whatever_its_database() {
    let redis = RedisServer::start_with(&["--busy-reply-threshold", "100"]);
    let here = Hourhand::patient(&format!("redis://127.0.0.1:{}/1", redis.port()), &[]);
    let enqueue = ["enqueue", "k", "--delay", "1h"];
    let (busy, spooled) = std::thread::scope(|scope| {
        let blocked = scope.spawn(|| redis_admin::block_until_killed(&redis));
        let busy = (0..1_000)
            .map(|_| here.run(&enqueue))
            .find(|output| !output.status.success());
        let spooled = here.run(&[&enqueue[..], &["--spool"]].concat());
        redis_admin::command(&redis, &["SCRIPT", "KILL"]);
        blocked.join().expect("it was killed");
        (busy.expect("it is busy"), spooled)
    });
    check(&busy, 5, "is busy with a long script (BUSY)");
    check(&spooled, 0, "spooled: ");
}

fn load(here: &Hourhand, count: usize, over_ms: usize) {
    let mut lines = String::new();
    for n in 0..count {
        let delay = n * over_ms / count;
        lines.push_str(&format!(
            "{{\"kind\":\"nonce\",\"id\":\"n{n}\",\"delay\":\"{delay}ms\",\"payload\":null}}\n"
        ));
    }
    fs::write(here.dir.path().join("load.ndjson"), lines).unwrap();
    here.ok(&["enqueue", "--ndjson", "load.ndjson"]);
}

/// All completed, each in one attempt and with no crash.
fn all_once(here: &Hourhand, count: usize) {
    here.counts("nonce", "all end", |q| {
        q["completed"].as_u64().unwrap() + q["dead"].as_u64().unwrap() == count as u64
    });
    let jobs = here.all_jobs(&["--queue", "nonce", "--state", "completed"]);
    assert_eq!(jobs.len(), count);
    for job in jobs {
        assert_eq!(
            (&job["attempt"], &job["crashes"]),
            (&1.into(), &0.into()),
            "{job:#}"
        );
    }
}

#[test]
fn scripts_that_are_flushed_all_the_time_are_loaded_again() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["nonce"]);
    let _runner = here.runner(&[]);
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                redis_admin::command(&redis, &["SCRIPT", "FLUSH"]);
                std::thread::sleep(Duration::from_millis(200));
            }
        });
        let (loaded, over_ms, singles) = small_or_full((100, 1_000, 5), (3_000, 5_000, 50));
        load(&here, loaded, over_ms);
        for n in 0..singles {
            here.ok(&["enqueue", "nonce", "null", "--id", &format!("single{n}")]);
        }
        all_once(&here, loaded + singles);
        over.store(true, Ordering::Relaxed);
    });
}

#[test]
fn a_restart_of_the_store_under_load_loses_nothing() {
    let mut redis = RedisServer::start_with_aof();
    let here = Hourhand::patient(&redis.url(), &["nonce"]);
    let _runner = here.runner(&[]);
    let loaded = small_or_full(150, 2_000);
    load(&here, loaded, 6_000);
    let last = format!("n{}", loaded - 1);
    let following = here
        .command(&["job", "logs", &last, "--follow"])
        .stdout(Stdio::piped())
        .spawn();
    for _ in 0..2 {
        std::thread::sleep(Duration::from_millis(1_500));
        redis.restart();
    }
    let followed = following
        .and_then(std::process::Child::wait_with_output)
        .expect("it ends");
    assert!(
        followed.status.success(),
        "a command that follows a job goes on: {followed:?}"
    );
    all_once(&here, loaded);
}

fn a_blocked_store_takes_nobodys_jobs_away(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let gate = JobGate::new(&here);
    // The block outlasts the lease, and a stall of a busy machine doesn't.
    let _runners = [(); 2].map(|()| here.runner(&["--lease", "15s"]));
    gate.enqueue(&["--id", "long"]);
    gate.started(1);
    load(&here, 20, 6_000);
    store.block(Duration::from_secs(18));
    all_once(&here, 20);
    gate.open();
    let long = here.job_in("long", "completed");
    assert_eq!(
        (&long["attempt"], &long["crashes"]),
        (&1.into(), &0.into()),
        "{long:#}"
    );
}

fn a_runner_that_starts_before_its_store_waits_for_it(on: StoreKind) {
    let mut store = on.start_durable();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    here.ok(&["enqueue", "nonce", "null", "--id", "n0"]);
    store.begin_outage();
    let runner = here.runner_unready(&[]);
    eventually("it says that the store is away", || {
        let log = runner.log();
        (log.contains("store unavailable") && log.contains("handler loaded")).then_some(())
    });
    store.end_outage();
    here.job_in("n0", "completed");
}
