//! Shards and buckets, from the command line and with real runners.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::hourhand::Hourhand;
use crate::harness::servers::cluster::Cluster;

const LONG: Duration = Duration::from_secs(90);

fn enqueue(here: &Hourhand, jobs: impl Iterator<Item = Value>) {
    let lines: String = jobs.map(|job| job.to_string() + "\n").collect();
    fs::write(here.dir.path().join("jobs.ndjson"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
}

fn of_each_shard(here: &Hourhand, what: &str) -> Vec<Value> {
    here.json(&["shards", "list"])["items"]
        .as_array()
        .expect("shards")
        .iter()
        .map(|it| it[what].clone())
        .collect()
}

#[test]
fn state_children_and_ordering_keys_work_while_the_buckets_change() {
    let cluster = Cluster::start();
    let here = Hourhand::new(&cluster.url(), &["reach", "nonce"]);
    here.manifest("reach", "[allow]\nenqueue = ['nonce']\nstate = true\n");
    let _runners = [(); 2].map(|()| here.runner(&[]));
    let steps = json!([{"do": "enqueue", "kind": "nonce"}, {"do": "increment", "key": "n", "by": 1}]);
    for (round, number) in ["3", "2", "4"].into_iter().enumerate() {
        here.ok(&["shards", "set", number]);
        ["reach", "nonce"].iter().for_each(|queue| _ = here.ok(&["shards", "buckets", queue, number]));
        let counts = |n| json!({"kind": "reach", "id": format!("r{round}{n}"), "payload": {"strict": true, "steps": steps}});
        let in_line = |n| json!({"kind": "nonce", "id": format!("k{round}{n}"), "ordering_key": "one"});
        enqueue(&here, (10..50).flat_map(|n| [counts(n), in_line(n)]));
    }
    here.counts("nonce", "all complete", LONG, |queue| queue["completed"] == 240);
    assert_eq!(here.ok(&["state", "get", "reach", "n"]).trim(), "120");
    assert!(!of_each_shard(&here, "enqueued_total").contains(&json!(0)));
    let mut in_line = here.all_jobs(&["--kind", "nonce"]);
    in_line.retain(|job| job["id"].as_str().expect("an id").starts_with('k'));
    in_line.sort_by_key(|job| job["id"].to_string());
    assert_eq!(in_line.len(), 120);
    assert!(in_line.is_sorted_by_key(|job| job["started_at"].as_str().expect("a time")));
}

#[test]
fn a_queue_with_buckets_is_one_queue_for_commands() {
    let cluster = Cluster::start();
    let (url, copy) = (cluster.url(), "sqlite://copy.db");
    let here = Hourhand::new(&url, &[]);
    let refuses = |args: &[&str], code, said: &str| {
        let output = here.run(args);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && message.contains(said), "{args:?}: {output:?}");
    };
    refuses(&["shards", "set", "17"], 2, "17 shards: expected 1 to 16");
    refuses(&["shards", "buckets", "orders", "2"], 2, "the number of shards, which is 1");
    refuses(&["shards", "set", "2", "--store", copy], 2, "expected a Redis Cluster");
    here.ok(&["shards", "set", "3"]);
    assert!(here.ok(&["shards", "buckets", "orders", "3"]).contains("queue orders has 3 buckets"));
    let nodes = [2, 0, 1].map(|node| json!(format!("127.0.0.1:{}", cluster.nodes[node].port())));
    assert_eq!(of_each_shard(&here, "node"), nodes);

    enqueue(&here, (0..2_000).map(|n| json!({"kind": "orders", "id": format!("order-{n}"), "delay": "1h"})));
    assert!(of_each_shard(&here, "waiting").iter().all(|jobs| jobs.as_u64() > Some(600)));
    assert_eq!(here.all_jobs(&[]).len(), 2_000);
    for key in ["copied", "already_there"] {
        let done = here.json(&["store", "copy", "--from", &url, "--to", copy]);
        assert_eq!((&done[key], &done["queues"], &done["gone"]), (&json!(2_000), &json!(1), &json!(0)));
    }
    assert_eq!(here.json(&["queue", "show", "orders", "--store", copy])["enqueued_total"], 2_000);
    refuses(&["store", "copy", "--from", copy, "--to", &url], 1, "has had jobs in several shards");
    here.ok(&["job", "cancel", "order-7"]);
    assert_eq!(here.json(&["queue", "purge", "orders", "--yes"])["deleted"], 1_999);
}
