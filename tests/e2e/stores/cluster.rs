//! A Redis Cluster: our slot's primary dies under load, our slot moves to another node under load, and wrong URLs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::stores::sentinel::{Acknowledged, load, works_on};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;

/// Every job that was acknowledged ran to its end, and none is dead. Returns how many ran more than once.
fn all_ran(here: &Hourhand, acknowledged: &Acknowledged, loaded: usize) -> usize {
    here.counts("nonce", "all end", |q| {
        q["scheduled"] == 0 && q["ready"] == 0 && q["running"] == 0
    });
    let jobs = here.all_jobs(&[]);
    let by_id: BTreeMap<&str, &serde_json::Value> = jobs
        .iter()
        .map(|job| (job["id"].as_str().unwrap(), job))
        .collect();
    assert_eq!(
        by_id.keys().filter(|id| id.starts_with("load")).count(),
        loaded
    );
    let ids = acknowledged.ids();
    let lost: Vec<&String> = ids
        .iter()
        .filter(|id| !by_id.contains_key(&***id))
        .collect();
    assert_eq!(lost, Vec::<&String>::new(), "acknowledged and lost");
    assert!(jobs.iter().all(|job| job["state"] == "completed"));
    jobs.iter().filter(|job| job["attempt"] != 1).count()
}

#[test]
fn our_slot_moves_under_load_and_back() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &["nonce"]);
    let runner = here.runner(&[]);
    let (acknowledged, over) = (Acknowledged::default(), AtomicBool::new(false));
    let loaded = load(&here);
    std::thread::scope(|scope| {
        scope.spawn(|| acknowledged.enqueue_until(&here, &over));
        for (changes, to) in [(1, 0), (2, 2)] {
            let so_far = acknowledged.count();
            eventually("there is load", || {
                (acknowledged.count() > so_far + 3).then_some(())
            });
            cluster.move_slot(to);
            assert_eq!(
                cluster.owner().map(RedisServer::port),
                Some(cluster.nodes[to].port())
            );
            works_on(&here, &runner, &cluster.nodes[to], changes);
        }
        over.store(true, Ordering::Relaxed);
    });
    assert_eq!(
        all_ran(&here, &acknowledged, loaded),
        0,
        "a move is no crash"
    );
}

#[test]
fn a_move_that_was_interrupted_is_ended_by_the_command_that_the_error_names() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &[]);
    here.ok(&["enqueue", "k", "--id", "before"]);
    let (from, to) = (&cluster.nodes[2], &cluster.nodes[0]);
    let id = |node: &RedisServer| {
        redis::from_redis_value::<String>(node.ask(&["CLUSTER", "MYID"])).expect("an id")
    };
    to.ask(&["CLUSTER", "SETSLOT", "13907", "IMPORTING", &id(from)]);
    from.ask(&["CLUSTER", "SETSLOT", "13907", "MIGRATING", &id(to)]);
    // On a busy machine, a try to connect can run out of time. Then the error is about that.
    let connected = eventually("the doctor connects", || {
        Some(here.run(&["doctor"]))
            .filter(|ran| !String::from_utf8_lossy(&ran.stderr).contains("no connection to"))
    });
    check(&connected, 5, "`redis-cli --cluster fix HOST:PORT`");
    let node = format!("127.0.0.1:{}", from.port());
    let fixed = std::process::Command::new("redis-cli")
        .args(["--cluster", "fix", &node])
        .output();
    assert!(
        fixed.as_ref().is_ok_and(|output| output.status.success()),
        "{fixed:?}"
    );
    assert_eq!(here.job("before")["state"], "ready");
}

#[test]
fn a_replica_takes_over_from_a_primary_that_dies_under_load() {
    let mut cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &["nonce"]);
    // The runner's URL names the node that dies: the others are known from its answers.
    let url = format!("redis+cluster://127.0.0.1:{}", cluster.nodes[2].port());
    let runner = here.runner(&["--store", &url]);
    let loaded = load(&here);
    here.ok(&["enqueue", "nonce", "null", "--id", "before"]);
    here.job_in("before", "completed");
    cluster.kill_primary();
    cluster.wait_for_promotion();
    works_on(&here, &runner, cluster.owner().expect("a primary"), 1);
    all_ran(&here, &Acknowledged::default(), loaded);
}

#[test]
fn cluster_url_errors_omit_secrets() {
    let (cluster, alone) = (Cluster::start(), RedisServer::start());
    let here = Hourhand::patient(&cluster.url(), &[]);
    let (node, alone) = (cluster.nodes[0].port(), alone.port());
    for (url, code, said) in [
        (
            format!("redis://127.0.0.1:{node}"),
            1,
            "begin the store's URL with redis+cluster instead of redis",
        ),
        (
            format!("redis+cluster://127.0.0.1:{alone}"),
            1,
            "begin the store's URL with redis instead of redis+cluster",
        ),
        (
            format!("redis+cluster://127.0.0.1:{node}/3"),
            2,
            "Hourhand uses database 0 alone",
        ),
        (
            format!("redis+cluster://:S3cr3t@127.0.0.1:{node}"),
            5,
            "remove it from the URL",
        ),
        (
            format!("redis://:S3cr3t@127.0.0.1:{node},127.0.0.1:{alone}"),
            2,
            "redis+cluster://",
        ),
    ] {
        let output = here
            .command(&["stats"])
            .env("HOURHAND_STORE", &url)
            .output()
            .expect("run the binary");
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{url}: {message}");
        assert!(
            message.contains(said) && !message.contains("S3cr3t"),
            "{url}: {message}"
        );
    }
}
