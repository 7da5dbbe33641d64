//! Shards and buckets, from the command line and with real runners.

use std::fs;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;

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
    let here = Hourhand::patient(&cluster.url(), &["reach", "nonce"]);
    here.manifest("reach", "[allow]\nenqueue = ['nonce']\nstate = true\n");
    let _runners = [(); 2].map(|()| here.runner(&[]));
    let steps =
        json!([{"do": "enqueue", "kind": "nonce"}, {"do": "increment", "key": "n", "by": 1}]);
    for (round, number) in ["3", "2", "4"].into_iter().enumerate() {
        here.ok(&["shards", "set", number]);
        ["reach", "nonce"]
            .iter()
            .for_each(|queue| _ = here.ok(&["shards", "buckets", queue, number]));
        let counts = |n| json!({"kind": "reach", "id": format!("r{round}{n}"), "payload": {"strict": true, "steps": steps}});
        let in_line =
            |n| json!({"kind": "nonce", "id": format!("k{round}{n}"), "ordering_key": "one"});
        here.enqueue_all((10..50).flat_map(|n| [counts(n), in_line(n)]));
    }
    here.counts("nonce", "all complete", |queue| queue["completed"] == 240);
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
    let here = Hourhand::patient(&url, &[]);
    let refuses = |args: &[&str], code, said: &str| {
        let output = here.run(args);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(code) && message.contains(said),
            "{args:?}: {output:?}"
        );
    };
    refuses(&["shards", "set", "17"], 2, "17 shards: expected 1 to 16");
    refuses(
        &["shards", "buckets", "orders", "2"],
        2,
        "the number of shards, which is 1",
    );
    refuses(
        &["shards", "set", "2", "--store", copy],
        2,
        "expected a Redis Cluster",
    );
    here.ok(&["shards", "set", "3"]);
    assert!(
        here.ok(&["shards", "buckets", "orders", "3"])
            .contains("queue orders has 3 buckets")
    );
    let nodes = [2, 0, 1].map(|node| json!(format!("127.0.0.1:{}", cluster.nodes[node].port())));
    assert_eq!(of_each_shard(&here, "node"), nodes);

    here.enqueue_all(
        (0..2_000).map(|n| json!({"kind": "orders", "id": format!("order-{n}"), "delay": "1h"})),
    );
    assert!(
        of_each_shard(&here, "waiting")
            .iter()
            .all(|jobs| jobs.as_u64() > Some(600))
    );
    assert_eq!(here.all_jobs(&[]).len(), 2_000);
    for key in ["copied", "already_there"] {
        let done = here.json(&["store", "copy", "--from", &url, "--to", copy]);
        assert_eq!(
            (&done[key], &done["queues"], &done["gone"]),
            (&json!(2_000), &json!(1), &json!(0))
        );
    }
    assert_eq!(
        here.json(&["queue", "show", "orders", "--store", copy])["enqueued_total"],
        2_000
    );
    refuses(
        &["store", "copy", "--from", copy, "--to", &url],
        1,
        "has had jobs in several shards",
    );
    here.ok(&["job", "cancel", "order-7"]);
    assert_eq!(
        here.json(&["queue", "purge", "orders", "--yes"])["deleted"],
        1_999
    );
}

#[test]
fn after_shard_0_has_lost_its_data_whichever_program_comes_first_finds_the_other_shards() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &["nonce"]);
    here.ok(&["shards", "set", "3"]);
    here.ok(&["shards", "buckets", "nonce", "3"]);
    here.ok(&["queue", "pause", "nonce"]);
    let jobs = || (0..90).map(|n| json!({"kind": "nonce", "id": format!("job-{n}")}));
    here.enqueue_all(jobs());
    let before = of_each_shard(&here, "waiting");
    let elsewhere = 90 - before[0].as_u64().expect("a number");

    cluster.nodes[2].ask(&["FLUSHALL"]);
    assert_eq!(here.json(&["queue", "show", "nonce"])["ready"], elsewhere);

    cluster.nodes[2].ask(&["FLUSHALL"]);
    here.enqueue_all(jobs());
    assert_eq!(of_each_shard(&here, "waiting"), before);
    assert_eq!(here.json(&["queue", "show", "nonce"])["paused"], true);
    here.ok(&["queue", "resume", "nonce"]);

    // Shard 0 is as it was before there were shards, and the runner starts while the other shards don't answer.
    cluster.nodes[2].ask(&["FLUSHALL"]);
    cluster.nodes[2].ask(&["HSET", "hourhand:{0}:meta", "shards", "0"]);
    let mut others = [0, 1].map(|node| cluster.nodes[node].client());
    let mut admit = |most| {
        for node in &mut others {
            let _: () = redis::cmd("CONFIG")
                .arg(&["SET", "maxclients", most])
                .query(node)
                .expect("set");
        }
    };
    admit("1");
    let runner = here.runner(&[]);
    admit("1000");
    eventually("the runner finds the shards", || {
        runner.log().contains("shard 0 had lost").then_some(())
    });
    here.counts("nonce", "their jobs complete", |queue| {
        queue["completed"] == elsewhere
    });
}

/// How many scripts a node was asked to run.
fn scripts_asked(node: &RedisServer) -> u64 {
    let stats: String =
        redis::from_redis_value(node.ask(&["INFO", "commandstats"])).expect("a text");
    let line = stats
        .lines()
        .find_map(|line| line.strip_prefix("cmdstat_evalsha:"))
        .unwrap_or_default();
    let counts = line
        .split(',')
        .filter_map(|it| it.trim_start_matches("rejected_").strip_prefix("calls="));
    counts
        .map(|count| count.parse::<u64>().expect("a number"))
        .sum()
}

#[test]
fn a_search_that_could_not_read_every_slot_leaves_the_search_to_the_next_program() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &[]);
    let add = |node: &RedisServer, user, keys| {
        node.ask(&["ACL", "SETUSER", user, "on", ">pw", keys, "&*", "+@all"])
    };
    cluster
        .nodes
        .iter()
        .for_each(|node| _ = add(node, "narrow", "~hourhand:{0}:*"));
    add(&cluster.nodes[2], "local", "~hourhand:{0}:*");
    let enqueue_as = |user: &str| {
        here.ok(&[
            "enqueue",
            "c",
            "--store",
            &format!(
                "redis+cluster://{user}:pw@127.0.0.1:{}",
                cluster.nodes[2].port()
            ),
        ]);
    };
    enqueue_as("narrow");
    assert_eq!(
        scripts_asked(&cluster.nodes[0]) + scripts_asked(&cluster.nodes[1]),
        1,
        "one refusal is enough"
    );

    here.ok(&["shards", "set", "3"]);
    here.ok(&["enqueue", "b", "--id", "once"]);
    for user in ["narrow", "local"] {
        cluster.nodes[2].ask(&["FLUSHALL"]);
        enqueue_as(user);
        assert_eq!(
            here.json(&["enqueue", "b", "--id", "once"])["result"],
            "kept",
            "{user}"
        );
    }
}

#[test]
fn a_runner_asks_again_only_the_slots_that_were_unavailable() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(
        &format!("redis+cluster://127.0.0.1:{}", cluster.nodes[2].port()),
        &["nonce"],
    );
    let mut away = cluster.nodes[0].client();
    let mut admit = |most| {
        redis::cmd("CONFIG")
            .arg(&["SET", "maxclients", most])
            .exec(&mut away)
            .expect("set")
    };
    admit("1");
    let _runner = here.runner(&[]);
    let before = scripts_asked(&cluster.nodes[1]);
    admit("1000");
    eventually("the runner asks again", || {
        (scripts_asked(&cluster.nodes[0]) > 2).then_some(())
    });
    assert_eq!(scripts_asked(&cluster.nodes[1]), before);
}

#[test]
fn the_enqueuer_of_the_manual_enqueues_every_job_and_writes_no_tokens_or_schedules() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &["reach"]);
    let follow = |page: &str| {
        for line in page.lines().filter(|line| line.starts_with("ACL SETUSER")) {
            cluster
                .nodes
                .iter()
                .for_each(|node| _ = node.ask(&line.split(' ').collect::<Vec<_>>()));
        }
    };
    let url = cluster.url().replace("://", "://enqueuer:password@");
    let run = |line: &str| {
        here.run(
            &line
                .split(' ')
                .chain(["--json", "--store", &url])
                .collect::<Vec<_>>(),
        )
    };
    let enqueues = |line: &str, wanted: &str| {
        let output = run(&format!("enqueue reach {{}} --queue a --delay 1h {line}"));
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        assert_eq!(answer["result"], wanted, "{line}: {output:?}");
    };
    follow(include_str!("../../../docs/reference/protocol.md"));
    // What a cluster needs in addition.
    follow("ACL SETUSER enqueuer +cluster|slots");
    enqueues("--id first", "created");
    enqueues(
        "--id first --ordering-key one --on-conflict replace",
        "replaced",
    );
    enqueues("--batch early --then reach", "created");

    follow(include_str!("../../../docs/reference/shards.md"));
    here.ok(&["shards", "set", "3"]);
    here.ok(&["shards", "buckets", "a", "3"]);
    let named = |prefix: &'static str| (0..12).map(move |n| format!("{prefix}{n}"));
    here.enqueue_all(
        named("x").map(|id| json!({"kind": "reach", "queue": "a", "id": id, "delay": "1h"})),
    );
    // These reserve their ids in the other shards.
    named("k").for_each(|id| enqueues(&format!("--id {id} --ordering-key one"), "created"));
    named("y").for_each(|id| enqueues(&format!("--id {id}"), "created"));
    named("k")
        .take(4)
        .for_each(|id| enqueues(&format!("--id {id}"), "kept"));
    named("x")
        .take(4)
        .for_each(|id| enqueues(&format!("--id {id} --on-conflict replace"), "replaced"));
    enqueues("--id k0 --on-conflict reschedule", "rescheduled");
    enqueues("--limit-key tenant", "created");
    enqueues("--batch import --then reach", "created");
    // Reservations that have expired are removed by the next caller.
    cluster.nodes[0].ask(&["ZADD", "hourhand:{1bj}:reserved", "1", "a/old"]);
    enqueues("--priority low", "created");

    // A runner moves jobs into the outboxes, and stops before they arrive. The enqueuer needs one of their ids.
    let index = "hourhand:{0}:due:b:reach:n";
    here.ok(&["enqueue", "reach", "--queue", "b", "--id", "moving"]);
    cluster.nodes[2].ask(&["SET", index, "foreign"]);
    here.manifest("reach", "[allow]\nstate = true\n");
    let mut runner = here.runner(&[]);
    let outbox = || cluster.nodes[0].ask(&["ZCARD", "hourhand:{1bj}:outbox"]);
    eventually("the job is on its way", || {
        runner
            .log()
            .contains("jobs wait in the outbox")
            .then_some(())
    });
    runner.stop();
    cluster.nodes[2].ask(&["DEL", index]);
    assert_ne!(outbox(), redis::Value::Int(0));
    let again = run("enqueue reach --queue b --id moving");
    assert!(
        String::from_utf8_lossy(&again.stdout).contains("kept"),
        "{again:?}"
    );
    assert_eq!(outbox(), redis::Value::Int(0));

    here.ok(&["queue", "pause", "a"]);
    cluster.nodes[2].ask(&["FLUSHALL"]);
    enqueues("--id z", "created");
    assert_eq!(here.json(&["queue", "show", "a"])["paused"], true);
    assert_eq!(here.json(&["shards", "list"])["shards"], 3);
    for node in &cluster.nodes {
        let log = format!("{:?}", node.ask(&["ACL", "LOG", "1000"]));
        assert!(
            !log.contains("\"lua\""),
            "a script was refused a command or a channel: {log}"
        );
    }

    for line in ["token add mine --role admin", "cron add mine @daily reach"] {
        let output = run(line);
        let said = [output.stdout.as_slice(), &output.stderr].concat();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&said).contains("permission"),
            "{output:?}"
        );
    }
    for key in ["tokens:{0}", "schedules:{0}:all", "journals:{0}:all"] {
        let answer = cluster.nodes[2].ask(&[
            "ACL",
            "DRYRUN",
            "enqueuer",
            "HSET",
            &format!("hourhand:{key}"),
            "a",
            "b",
        ]);
        assert_ne!(answer, redis::Value::Okay, "{key}");
    }
}

#[test]
fn the_backup_of_one_shard_is_no_source_of_a_copy() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &[]);
    here.ok(&["shards", "set", "3"]);
    here.ok(&["enqueue", "b"]);
    cluster.nodes[0].ask(&["SAVE"]);
    let mut plain = RedisServer::start();
    plain.kill();
    fs::copy(
        cluster.nodes[0].dir().join("dump.rdb"),
        plain.dir().join("dump.rdb"),
    )
    .expect("the backup");
    plain.restart();
    let output = here.run(&[
        "store",
        "copy",
        "--from",
        &plain.url(),
        "--to",
        "sqlite://copy.db",
    ]);
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success()
            && message.contains("holds shard 1 of a namespace, but not shard 0"),
        "{output:?}"
    );
}

#[test]
fn a_lost_job_without_receipts_is_cancelled_at_once_after_a_copy_from_shard_1() {
    let cluster = Cluster::start();
    let here = Hourhand::new(&cluster.url(), &["nap"]);
    here.ok(&["shards", "set", "3"]);

    let mut runner = here.runner(&[]);
    eventually("a heartbeat has the kind", || {
        let runners = here.ok(&["runner", "list", "--json"]);
        runners.contains("\"nap\"").then_some(())
    });
    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--queue=b", "--id=n"]);
    here.job_in("n", "running");
    runner.kill();

    let target = "sqlite://copy.db";
    here.ok(&["store", "copy", "--from", &cluster.url(), "--to", target]);
    let answer = here.json(&["job", "cancel", "n", "--store", target]);
    assert_eq!(answer["items"][0]["result"], "cancelled");
}
