//! Many runners on one Redis: jobs start even if most of the fleet hangs.

use std::time::Duration;

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;

fn start(here: &Hourhand, count: usize) -> Vec<Runner> {
    let all: Vec<Runner> = (0..count)
        .map(|number| {
            let state = format!("state-{number}");
            let runner = here.runner_unready(&["--concurrency", "8", "--state-dir", &state]);
            // Not all at once: compiled code comes from the cache of the first.
            if number % 8 == 0 {
                serves(&runner);
            }
            runner
        })
        .collect();
    all.iter().for_each(serves);
    all
}

fn serves(runner: &Runner) {
    eventually("a runner serves", || {
        runner.log().contains("the runner serves").then_some(())
    });
}

/// Jobs that fall due one after the other, so far apart; how late they started, sorted, in milliseconds.
fn spread(here: &Hourhand, prefix: &str, jobs: usize, apart_ms: f64) -> Vec<f64> {
    let lead_ms = 2_000.0 + jobs as f64 / 10.0;
    let line = |n: usize| {
        let delay = (lead_ms + n as f64 * apart_ms) as u64;
        format!(
            "{{\"kind\":\"nonce\",\"id\":\"{prefix}{n}\",\"delay\":\"{delay}ms\",\"payload\":null}}\n"
        )
    };
    here.enqueue_ndjson((0..jobs).map(line).collect::<String>());
    std::thread::sleep(Duration::from_secs_f64(
        (lead_ms + jobs as f64 * apart_ms) / 1_000.0,
    ));
    here.counts("nonce", "all complete", |q| {
        q["scheduled"] == 0 && q["ready"] == 0 && q["running"] == 0
    });
    let all = here.all_jobs(&["--queue", "nonce"]);
    let ours = all
        .iter()
        .filter(|job| job["id"].as_str().unwrap().starts_with(prefix));
    let mut late: Vec<f64> = ours
        .map(|job| job["lateness_ms"].as_f64().unwrap())
        .collect();
    assert_eq!(late.len(), jobs);
    late.sort_by(f64::total_cmp);
    late
}

fn at(sorted: &[f64], share: f64) -> f64 {
    sorted[((sorted.len() - 1) as f64 * share) as usize]
}

/// Claims tell the others what they leave, as soon as a heartbeat has shown a large fleet.
fn know_that_they_are_many(here: &Hourhand, redis: &RedisServer) {
    let mut client = redis.client();
    let mut signals = client.as_pubsub();
    signals.subscribe("hourhand:{0}:wake").expect("subscribed");
    signals
        .set_read_timeout(Some(Duration::from_millis(100)))
        .expect("a time limit");
    eventually("a claim tells what it leaves", || {
        here.ok(&["enqueue", "nonce", "null"]);
        let texts = std::iter::from_fn(|| signals.get_message().ok()?.get_payload::<String>().ok());
        texts
            .into_iter()
            .any(|text| text.starts_with("heads nonce:nonce "))
            .then_some(())
    });
}

/// The others have their turns some milliseconds later.
#[test]
fn jobs_start_while_most_of_the_fleet_hangs() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["nonce"]);
    let runners = start(&here, 10);
    know_that_they_are_many(&here, &redis);
    here.counts("nonce", "all complete", |q| {
        q["completed"] == q["enqueued_total"]
    });

    for runner in &runners[..8] {
        here.freeze(runner);
    }
    let late = spread(&here, "few", small_or_full(10, 40), 25.0);
    assert!(
        at(&late, 1.0) < small_or_full(f64::MAX, 1_000.0),
        "{late:?}"
    );
    for runner in &runners[..8] {
        runner.signal(libc::SIGCONT);
    }
}
