//! A Redis that forgets scripts, throws clients out, is busy, full, read-only, cannot save, or holds foreign data where ours should be.

use std::time::Duration;

use hourhand_core::clock::monotonic;

use super::scene::{RECOVERY_DEADLINE, Scene, USUAL_LEASE};
use hourhand_harness::scenario::faults::{FaultPlan, full, sized};
use hourhand_harness::scenario::producers::ProducerWorkload;
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::waiting::eventually_within;

fn scene() -> Scene {
    Scene::on(RedisServer::start())
}

fn work() -> ProducerWorkload {
    ProducerWorkload {
        pause_ms: sized(200..=600, 50..=300),
        ..ProducerWorkload::default()
    }
}

#[test]
fn scripts_that_are_flushed_ten_times_a_second_fail_no_command() {
    let balance = scene().under_load("script flush", work(), |scene, _, _, rng| {
        FaultPlan::draw(rng, sized(25, 400), 100..=100, |_| ()).run(|()| {
            scene.command(&["SCRIPT", "FLUSH"]);
        });
    });
    assert_eq!(
        (balance.reruns, balance.rejected, balance.ambiguous),
        (0, 0, 0),
        "{balance}"
    );
}

#[test]
fn clients_that_are_thrown_out_at_random_come_back() {
    let balance = scene().under_load("client kill", work(), |scene, _, _, rng| {
        let which = |rng: &mut hourhand_harness::random::SeededRng| {
            if rng.percent(60) { "normal" } else { "pubsub" }
        };
        FaultPlan::draw(rng, sized(15, 200), 20..=400, which).run(|which| {
            scene.command(&["CLIENT", "KILL", "TYPE", which, "SKIPME", "yes"]);
        });
    });
    assert_eq!(balance.reruns, 0);
}

#[test]
fn busy_server_costs_no_runner_its_leases() {
    let mut work = work();
    work.mix.duration_ms_max = 3_000;
    let mut scene = scene();
    // It is busy for longer than a lease.
    scene.arguments = USUAL_LEASE;
    let balance = scene.under_load("busy", work, |scene, _, _, rng| {
        FaultPlan::draw(
            rng,
            sized(1, 3),
            sized(1_000..=2_000, 3_500..=5_000),
            |_| (),
        )
        .run(|()| {
            redis_admin::block(&scene.redis, Duration::from_secs(8));
        });
    });
    assert_eq!(balance.reruns, 0);
}

#[test]
fn a_server_without_memory_refuses_enqueues_and_loses_nothing() {
    let mut work = ProducerWorkload {
        max_jobs_per_file: 40,
        ..work()
    };
    (
        work.mix.padding_bytes,
        work.mix.duration_ms_max,
        work.pause_ms,
    ) = (400, 500, sized(50..=200, 0..=50));
    let balance = scene().under_load("no memory", work, |scene, _, _, _| {
        std::thread::sleep(Duration::from_millis(500));
        let info = redis_admin::command(&scene.redis, &["INFO", "memory"]);
        let info: String = redis::from_redis_value(info).expect("a text");
        let used = info
            .lines()
            .find_map(|line| line.strip_prefix("used_memory:"))
            .expect("used memory");
        let limit = used.trim().parse::<u64>().expect("a number") + (256 << 10);
        scene.site.until_rejected(|| {
            _ = scene.command(&["CONFIG", "SET", "maxmemory", &limit.to_string()])
        });
        std::thread::sleep(Duration::from_secs(sized(2, 20)));
        scene.command(&["CONFIG", "SET", "maxmemory", "0"]);
        std::thread::sleep(Duration::from_millis(500));
    });
    assert_eq!(balance.reruns, 0);
    assert!(balance.rejected > 0, "it was never full: {balance}");
}

#[test]
fn a_primary_that_is_a_read_only_replica_for_a_while_is_waited_for() {
    let balance = scene().under_load("read-only", work(), |scene, _, _, rng| {
        FaultPlan::draw(rng, sized(1, 5), 500..=1_500, |rng| {
            rng.in_range(2_000..=sized(2_500, 6_000))
        })
        .run(|ms| {
            // Of a primary that is not there, so that it keeps what it has.
            scene.site.until_rejected(|| {
                _ = scene.command(&["REPLICAOF", "127.0.0.1", &free_port().to_string()])
            });
            std::thread::sleep(Duration::from_millis(ms));
            scene.command(&["REPLICAOF", "NO", "ONE"]);
        });
        std::thread::sleep(Duration::from_millis(500));
    });
    assert_eq!(balance.reruns, 0);
    assert!(balance.rejected > 0, "it was never read-only: {balance}");
}

#[test]
fn a_server_that_cannot_save_and_takes_no_writes_is_waited_for() {
    let mut scene = Scene::on(RedisServer::start_with(&[
        "--enable-protected-configs",
        "yes",
    ]));
    let lost = scene.redis.dir().join("lost");
    let balance = scene.under_load("misconf", work(), |scene, _, _, rng| {
        let kept = scene.redis.dir().display().to_string();
        FaultPlan::draw(rng, sized(1, 5), 500..=1_500, |rng| {
            rng.in_range(2_000..=sized(2_500, 6_000))
        })
        .run(|ms| {
            // It saves into a directory that goes away, and then may not be written to.
            std::fs::create_dir(&lost).expect("a folder");
            scene.command(&["CONFIG", "SET", "dir", &lost.display().to_string()]);
            std::fs::remove_dir(&lost).expect("removed");
            scene.command(&["CONFIG", "SET", "save", "3600 1000000"]);
            scene.site.until_rejected(|| _ = scene.command(&["BGSAVE"]));
            std::thread::sleep(Duration::from_millis(ms));
            scene.command(&["CONFIG", "SET", "save", ""]);
            scene.command(&["CONFIG", "SET", "dir", &kept]);
        });
        std::thread::sleep(Duration::from_millis(500));
    });
    assert_eq!(balance.reruns, 0);
    assert!(
        balance.rejected > 0,
        "it was never in that state: {balance}"
    );
}

/// Puts a text where a key of ours is, and keeps what was there; the other way round with `back`.
const FOREIGN: &str = "
    local kept = 'foreign-test:' .. KEYS[1]
    if ARGV[1] == 'back' then
        redis.call('DEL', KEYS[1])
        if redis.call('EXISTS', kept) == 1 then redis.call('RENAME', kept, KEYS[1]) end
    else
        if redis.call('EXISTS', KEYS[1]) == 1 then redis.call('RENAME', KEYS[1], kept) end
        redis.call('SET', KEYS[1], 'somebody else wrote this')
    end";

#[test]
fn foreign_data_in_store_keys_is_reported_and_loses_no_jobs() {
    // A wrong type is no passing trouble: the command line says so at once.
    let work = ProducerWorkload {
        max_jobs_per_file: 40,
        expected_exit_codes: &[1],
        ..work()
    };
    let mut logs = Vec::new();
    let mut scene = scene();
    let balance = scene.under_load("foreign data", work, |scene, _, fleet, rng| {
        std::thread::sleep(Duration::from_millis(500));
        let keys: Vec<String> = redis::from_redis_value(scene.command(&["KEYS", "hourhand:*"]))
            .expect("a list of keys");
        let mut keys: Vec<String> = keys
            .into_iter()
            .filter(|key| !key.contains("wake"))
            .collect();
        keys.sort();
        println!("{} keys: {}", keys.len(), keys.join(" "));
        // Every enqueue needs this key.
        scene.command(&["EVAL", FOREIGN, "1", "hourhand:{0}:meta", "there"]);
        eventually_within("a command meets it", RECOVERY_DEADLINE, || {
            scene.site.ledger.error_messages().first().map(drop)
        });
        scene.command(&["EVAL", FOREIGN, "1", "hourhand:{0}:meta", "back"]);
        let count = sized(4, 60);
        FaultPlan::draw(rng, count, 50..=300, |rng| {
            (
                rng.below(keys.len() as u64) as usize,
                rng.in_range(200..=1_200),
            )
        })
        .run(|(key, ms)| {
            let swap = |back: &str| scene.command(&["EVAL", FOREIGN, "1", &keys[key], back]);
            swap("there");
            let started = monotonic();
            std::thread::sleep(Duration::from_millis(ms));
            swap("back");
            println!(
                "{} was foreign for {} ms",
                keys[key],
                started.elapsed().as_millis()
            );
        });
        std::thread::sleep(Duration::from_millis(500));
        logs = (0..fleet.size())
            .map(|number| fleet.runner(number).log())
            .collect();
    });
    assert_eq!(balance.reruns, 0);
    let words = scene.site.ledger.error_messages();
    println!("{}", words.iter().cloned().collect::<Vec<_>>().join("\n"));
    let clear = |said: &String| said.contains("not ours") || said.contains("foreign data");
    assert!(!words.is_empty() && words.iter().all(clear), "{words:?}");
    // Lines are limited by time, so their number counts only on a quiet machine.
    for log in logs.iter().filter(|_| full()) {
        let lines = log
            .lines()
            .filter(|line| line.contains("WARN") || line.contains("ERROR"))
            .count();
        assert!(lines < 130, "{lines} lines:\n{log}");
    }
}
