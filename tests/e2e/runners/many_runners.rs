//! Many runners on one Redis: what they cost it while they have nothing to do, for a single job, and under load; how evenly they share
//! the work; and how they come back after an outage.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::monotonic;

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::servers::sentinel::info;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;

/// Calls of scripts and CPU time of the main thread, so far.
#[derive(Debug, Clone, Copy)]
struct Used {
    calls: f64,
    seconds: f64,
}

impl Used {
    fn by(redis: &RedisServer) -> Self {
        let said = info(redis, "all");
        let of = |name: &str| {
            let rest = said.lines().find_map(|line| line.strip_prefix(name));
            let number =
                rest.map(|rest| rest.split(',').next().unwrap_or_default().trim().to_owned());
            number.map_or(0.0, |text| {
                text.parse().unwrap_or_else(|_| panic!("{name}{text}"))
            })
        };
        let seconds = of("used_cpu_user_main_thread:") + of("used_cpu_sys_main_thread:");
        Self {
            calls: of("cmdstat_evalsha:calls="),
            seconds,
        }
    }

    fn since(self, before: Self) -> Self {
        Self {
            calls: self.calls - before.calls,
            seconds: self.seconds - before.seconds,
        }
    }
}

fn during(redis: &RedisServer, what: impl FnOnce()) -> Used {
    let before = Used::by(redis);
    what();
    Used::by(redis).since(before)
}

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

#[test]
#[ignore = "a measurement: make bench PART=many-runners"]
fn a_large_fleet_is_measured() {
    let count =
        std::env::var("HOURHAND_TEST_RUNNERS").expect("HOURHAND_TEST_RUNNERS has their number");
    let count: usize = count.parse().expect("a number of runners");
    let mut redis = RedisServer::start_with(&["--appendonly", "yes"]);
    let here = Hourhand::new(&redis.url(), &["nonce", "nap"]);
    let runners = start(&here, count);
    std::thread::sleep(Duration::from_secs(5));
    let clients = |redis: &RedisServer| {
        let said = info(redis, "clients");
        said.lines()
            .find_map(|line| line.strip_prefix("connected_clients:"))
            .unwrap()
            .trim()
            .to_owned()
    };
    println!("{count} runners, {} connections", clients(&redis));

    let span = 10.0;
    let idle = during(&redis, || std::thread::sleep(Duration::from_secs_f64(span)));
    println!(
        "idle: {:.0} calls/s, {:.1} % of a core",
        idle.calls / span,
        idle.seconds / span * 100.0
    );

    let mut late = Vec::new();
    let jobs = 200;
    let used = during(&redis, || late = spread(&here, "single", jobs, 50.0));
    let span = 2.02 + 10.0;
    let more = (used.calls - idle.calls * span / 10.0) / jobs as f64;
    println!(
        "20 jobs/s: {more:.1} calls a job, {:.1} % of a core; late p50 {:.1} ms, p99 {:.1} ms",
        used.seconds / span * 100.0,
        at(&late, 0.5),
        at(&late, 0.99)
    );

    for rate in [200.0, 1_000.0] {
        let jobs = (rate * 10.0) as usize;
        let used = during(&redis, || {
            late = spread(&here, &format!("load{rate}-"), jobs, 1_000.0 / rate)
        });
        println!(
            "{rate} jobs/s: {:.1} calls a job, {:.2} s of Redis; late p50 {:.1} ms, p99 {:.1} ms",
            used.calls / jobs as f64,
            used.seconds,
            at(&late, 0.5),
            at(&late, 0.99)
        );
    }

    let jobs = count * 8 * 4;
    let line = |n: usize| {
        format!(
            "{{\"kind\":\"nap\",\"id\":\"nap{n}\",\"payload\":{{\"ms\":1000}},\"delay\":\"3s\"}}\n"
        )
    };
    std::fs::write(
        here.dir.path().join("naps.ndjson"),
        (0..jobs).map(line).collect::<String>(),
    )
    .unwrap();
    here.ok(&["enqueue", "--ndjson", "naps.ndjson"]);
    std::thread::sleep(Duration::from_secs(3));
    let began = monotonic();
    here.counts("nap", "all complete", |q| q["completed_total"] == jobs);
    let took = monotonic().duration_since(began).as_secs_f64();
    let mut by_runner: BTreeMap<String, usize> = BTreeMap::new();
    for job in here.all_jobs(&["--queue", "nap"]) {
        *by_runner.entry(job["runner"].to_string()).or_default() += 1;
    }
    println!(
        "{jobs} jobs of 1 s at once, 4 for each slot: {took:.1} s; {} runners had {} to {} of them",
        by_runner.len(),
        by_runner.values().min().unwrap(),
        by_runner.values().max().unwrap()
    );

    redis.kill();
    std::thread::sleep(Duration::from_secs(10));
    here.run(&["enqueue", "nonce", "null"]);
    redis.restart();
    let began = monotonic();
    eventually("a job is taken", || {
        here.run(&["enqueue", "nonce", "null", "--id", "after"])
            .status
            .success()
            .then_some(())
    });
    here.job_in("after", "completed");
    let first = monotonic().duration_since(began).as_secs_f64();
    eventually("all are back", || {
        let live = here.json(&["runner", "list"])["items"]
            .as_array()
            .unwrap()
            .len();
        (live == count).then_some(())
    });
    let all = monotonic().duration_since(began).as_secs_f64();
    let used = Used::by(&redis);
    println!(
        "after an outage of 10 s: a job ran after {first:.1} s, all runners were back after {all:.1} s; {:.0} calls, {:.1} s of \
         Redis, {} connections",
        used.calls,
        used.seconds,
        clients(&redis)
    );
    drop(runners);
}
