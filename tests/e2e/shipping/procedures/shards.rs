//! The procedures of docs/reference/shards.md for a namespace with shards, on a cluster of three machines.

use std::fs;

use super::backup::{assert_backups_are_private, finish_restore_of_redis};
use super::jobs::{assert_each_runs_once, contents, enqueue, fill};
use super::machine::Machine;
use super::manual::Manual;
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::waiting::eventually;

const BRING_BACK: &str = "Bring back jobs of shards";

fn start_cluster(nodes: &[Machine; 3]) -> Hourhand {
    for (node, slots) in nodes.iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        node.starts_redis("cluster-enabled yes");
        node.types(&format!("redis-cli CLUSTER ADDSLOTSRANGE {slots}"));
        node.types(&format!(
            "redis-cli CLUSTER MEET 127.0.0.1 {}",
            nodes[0].redis_port()
        ));
    }
    wait_for_cluster(nodes);
    Hourhand::new(
        &format!("redis+cluster://127.0.0.1:{}", nodes[0].redis_port()),
        &[],
    )
}

fn wait_for_cluster(nodes: &[Machine]) {
    for node in nodes {
        eventually("the cluster is complete", || {
            node.types("redis-cli CLUSTER INFO")
                .contains("cluster_state:ok")
                .then_some(())
        });
    }
}

pub(super) fn the_files_of_all_shards_bring_back_single_jobs_and_restore_all(manual: &Manual) {
    let nodes = [(); 3].map(|()| Machine::new(manual));
    let (machine, store) = (&nodes[0], start_cluster(&nodes));
    store.ok(&["shards", "set", "3"]);
    store.ok(&["shards", "buckets", "orders", "3"]);
    machine.starts_runner_on(&store.store);
    fill(&store);
    // Jobs in every shard, one with a key, one with a generated id and a payload that is no text, and one of a schedule.
    let later = ["--queue", "orders", "--delay", "1h"];
    for n in 0..9 {
        enqueue(&store, &format!("spread-{n}"), &later);
    }
    enqueue(
        &store,
        "keyed",
        &[&later[..], &["--ordering-key", "k"]].concat(),
    );
    fs::write(store.dir.path().join("bytes"), b"\xff\x00\xfe").expect("a file");
    store.ok(&[
        &["enqueue", "ledger", "--payload-file", "bytes"][..],
        &later,
    ]
    .concat());
    store.ok(&[
        "cron",
        "add",
        "yearly",
        yearly(),
        "ledger",
        "--queue",
        "orders",
    ]);
    let shards = store.json(&["shards", "list"]);
    assert!(
        (0..3).all(|shard| shards["items"][shard]["waiting"].as_u64() > Some(0)),
        "{shards:#}"
    );

    machine.types("systemctl stop hourhand");
    let before = contents(&store);
    machine.follows("Back up shards");
    assert_backups_are_private(machine, 3);
    machine.types("systemctl start hourhand");

    let delete_orders = || {
        let jobs = store.all_jobs(&["--queue", "orders"]);
        let deleted = jobs
            .iter()
            .filter(|job| job["id"] != "spread-0" && job["meta"]["hourhand.schedule"].is_null());
        let ids: Vec<&str> = deleted.filter_map(|job| job["id"].as_str()).collect();
        assert_eq!((jobs.len(), ids.len()), (15, 13));
        store.ok(&[&["job", "delete"][..], &ids].concat());
    };
    delete_orders();
    machine.follows_block(BRING_BACK, 0);
    machine.repeats(BRING_BACK, 1, 0, |printed| {
        printed.contains("orders has 3 buckets")
    });
    machine.follows_block(BRING_BACK, 2);
    machine.follows_block(BRING_BACK, 3);
    assert_eq!(contents(&store), before);

    delete_orders();
    for node in &nodes {
        let file = machine.path(&format!(
            "/var/backups/hourhand-127.0.0.1:{}.rdb",
            node.redis_port()
        ));
        fs::rename(file, node.path("/var/backups/hourhand.rdb")).expect("the file of a node");
    }
    for block in [0, 1] {
        for node in &nodes {
            node.follows_block("Restore Redis", block);
        }
    }
    nodes.iter().for_each(finish_restore_of_redis);
    wait_for_cluster(&nodes);
    assert_eq!(contents(&store), before);
    assert_each_runs_once(&store, &[machine], &[]);
}
