//! A Redis that is set up to lose jobs gets no new store, and is an urgent problem for one in use.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;

const EVICTING: [&str; 4] = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];

/// The checks for which `stats` reports the store as at risk.
fn risks(here: &Hourhand) -> Vec<String> {
    let stats = here.json(&["stats"]);
    let problems = stats["problems"].as_array().unwrap().iter();
    problems
        .filter(|problem| problem["cause"] == "store_at_risk")
        .map(|problem| problem["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn no_command_creates_a_store_on_a_cache_unless_the_risk_is_accepted() {
    let cache = RedisServer::start_with(&EVICTING);
    let here = Hourhand::patient(&cache.url(), &["echo"]);
    here.ok(&["enqueue", "echo", "--store", "sqlite://old.db"]);

    for args in [
        &["enqueue", "echo"][..],
        &["run", "--until-idle"],
        &["cron", "add", "nightly", "@daily", "echo"],
        &["token", "add", "app", "--role", "enqueue"],
        &["deploy", "handlers"],
        &["doctor", "--smoke"],
        &[
            "store",
            "copy",
            "--from",
            "sqlite://old.db",
            "--to",
            &cache.url(),
        ],
    ] {
        check(&here.run(args), 1, "`maxmemory-policy noeviction`");
    }
    let (code, printed) = here.code_and_output(&["doctor"]);
    assert!(
        code == Some(1) && printed.contains("eviction: "),
        "{printed}"
    );
    assert_eq!(cache.ask(&["DBSIZE"]), redis::Value::Int(0));

    here.settings("accept_lossy_redis = 'on'");
    here.ok(&["enqueue", "echo"]);
    here.ok(&["run", "--until-idle"]);
    assert_eq!(risks(&here), [""; 0]);
    cache.ask(&["CONFIG", "SET", "maxmemory", "0"]);
}

#[test]
fn a_store_in_use_goes_on_after_its_cache_was_emptied() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    let mut runner = here.runner(&[]);

    redis.ask(&[
        "CONFIG",
        "SET",
        "maxmemory",
        "100mb",
        "maxmemory-policy",
        "allkeys-lru",
    ]);
    here.ok(&["enqueue", "echo", "--wait"]);
    assert_eq!(risks(&here), ["eviction"]);

    redis.ask(&["FLUSHALL"]);
    redis.ask(&["CLIENT", "KILL", "TYPE", "normal"]);
    runner.logs("store lost data");
    here.ok(&["enqueue", "echo", "--wait"]);
    runner.stop();

    redis.ask(&["FLUSHALL"]);
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "--wait"]);
    redis.ask(&["CONFIG", "SET", "maxmemory", "0"]);
}

#[test]
fn a_server_that_cannot_replay_its_file_is_refused_and_takes_no_write_before_its_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let acl_file = dir.path().join("users.acl");
    let set_default_user = |rules: &str| {
        let users = format!("user default {rules}\nuser admin on >pw ~* &* +@all\n");
        std::fs::write(&acl_file, users).unwrap();
    };
    set_default_user("off");
    let acl_path = acl_file.to_str().unwrap();
    let mut redis = RedisServer::start_with(&[
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--cluster-enabled",
        "no",
        "--aclfile",
        acl_path,
    ]);
    let here = Hourhand::patient(&format!("redis://admin:pw@127.0.0.1:{}", redis.port()), &[]);
    let enqueue = ["enqueue", "k", "--id", "first"];

    let first = here.run(&enqueue);
    if first.status.success() {
        // Newer servers replay their file whatever the default user may do.
        redis.restart();
        assert_eq!(here.job("first")["state"], "ready");
        return;
    }
    check(&first, 1, "`user default off ~* &* +@all`");

    here.settings("accept_lossy_redis = 'on'");
    here.ok(&enqueue);
    here.settings("");
    assert_eq!(risks(&here), ["aof-replay"]);

    redis.restart();
    for args in [&["enqueue", "k"][..], &["doctor"]] {
        check(&here.run(args), 5, "don't run BGREWRITEAOF");
    }
    let runner = here.runner_unready(&[]);
    runner.logs("has dropped writes");

    set_default_user("off ~* &* +@all");
    redis.restart();
    runner.logs("the runner serves");
    assert_eq!(here.all_jobs(&[]).len(), 1);
}

#[test]
fn enqueues_wait_for_a_replica_while_there_is_a_spare_one() {
    let primary =
        RedisServer::start_with(&["--repl-diskless-sync-delay", "0", "--cluster-enabled", "no"]);
    let port = primary.port().to_string();
    let start_replica = || RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    let here = Hourhand::patient(&format!("redis://127.0.0.1:{port}"), &[]);

    let first = start_replica();
    primary.wait_for_replicas(1);
    first.signal(libc::SIGSTOP);
    here.ok(&["enqueue", "k"]);
    first.signal(libc::SIGCONT);

    let second = start_replica();
    primary.wait_for_replicas(2);
    first.signal(libc::SIGSTOP);
    eventually("the other replica confirms in time", || {
        here.run(&["enqueue", "k"]).status.success().then_some(())
    });

    second.signal(libc::SIGSTOP);
    check(
        &here.run(&["enqueue", "k"]),
        5,
        "only 0 of 1 replicas have it",
    );
    here.ok(&["enqueue", "k", "--wait-replicas", "0"]);

    // The default doesn't stop a user who can't wait.
    primary.ask(&["ACL", "SETUSER", "default", "-wait"]);
    here.ok(&["enqueue", "k"]);
}
