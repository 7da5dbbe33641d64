//! The situations in which Redis answers, but refuses, loses or endangers jobs.

use std::{fs, thread};

use super::table::{Phase, Situation, Step, table};
use super::views::wanted;
use super::{LONG, NO_ALERTS, all_show, answer, of_phase, watch};
use hourhand_harness::api::dashboard_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually_within;

#[test]
fn five_views_agree_on_each_fault_of_redis() {
    let table = table();
    thread::scope(|threads| {
        for situation in of_phase(&table, Phase::Ailing) {
            threads.spawn(|| play(situation));
        }
    });
}

fn play(situation: &Situation) {
    // With this option, `make cluster` too starts a plain server, which can become a replica.
    let mut redis = RedisServer::start_with(&["--replicaof", "no", "one"]);
    let here = Hourhand::patient(&redis.url(), &[]);
    let _runner = here.runner(&NO_ALERTS);
    // The runner's own pages would add its failing claims, once it has tried one.
    let (_dashboard, api) = dashboard_with_api(&here);
    for step in situation.steps {
        let Step::Redis(change) = step else {
            panic!("{}: expected a change of Redis", situation.name)
        };
        change(&mut redis, &here);
    }
    let (_watch, webhook) = watch(&here);
    all_show(&here, &api, &webhook, &wanted([situation]));
    // Otherwise the last check of the harness would find the fault too.
    redis.kill();
}

/// Sets `maxmemory`, so that this percentage of it is used.
pub fn use_memory(redis: &RedisServer, here: &Hourhand, percent: u64) {
    // Beside this value, the buffers of clients hardly count.
    redis.ask(&["SETRANGE", "ballast", "60000000", "x"]);
    let used = answer(here, "doctor")["server"]["used_memory_bytes"]
        .as_u64()
        .expect("a size");
    redis.ask(&[
        "CONFIG",
        "SET",
        "maxmemory",
        &(used * 100 / percent).to_string(),
    ]);
}

/// As its own replica, the server keeps its data.
pub fn demote(redis: &mut RedisServer, _: &Hourhand) {
    redis.ask(&["REPLICAOF", "127.0.0.1", &redis.port().to_string()]);
}

pub fn fail_to_save(redis: &mut RedisServer, _: &Hourhand) {
    fs::create_dir(redis.dir().join("dump.rdb")).expect("a directory in the snapshot's place");
    redis.ask(&["CONFIG", "SET", "save", "3600 1"]);
    redis.ask(&["BGSAVE"]);
}

pub fn evict(redis: &mut RedisServer, _: &Hourhand) {
    redis.ask(&["CONFIG", "SET", "maxmemory", "1gb"]);
    redis.ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
}

pub fn restore_backup(redis: &mut RedisServer, here: &Hourhand) {
    redis.ask(&["SAVE"]);
    here.ok(&["enqueue", "remind", "--delay", "1h"]);
    // The second heartbeat shows that the runner has the reply to the first.
    for _ in 0..2 {
        let seen = || here.json(&["runner", "list"])["items"][0]["seen_at"].clone();
        let before = seen();
        eventually_within("a heartbeat", LONG, || (seen() != before).then_some(()));
    }
    redis.kill();
    redis.restart();
}
