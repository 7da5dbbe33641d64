//! What `hourhand plan` says a load needs, beside what it takes.

use std::time::Duration;

use hourhand_client::Client;
use hourhand_core::job::NewJob;
use hourhand_core::names::{JobId, Name};
use hourhand_redis::{RedisOptions, RedisStore};
use serde_json::Value;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::servers::sentinel::info;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    finished_jobs_use_the_planned_storage
}

/// What was planned may be so far from what is needed.
const APART: f64 = 0.2;

pub(crate) fn need(answer: &Value, name: &str) -> f64 {
    let needs = answer["needs"].as_array().unwrap();
    let found = needs.iter().find(|need| need["name"] == name);
    found.unwrap_or_else(|| panic!("{name}: {answer:#}"))["value"]
        .as_f64()
        .unwrap()
}

fn assert_near(what: &str, planned: f64, needed: f64) {
    println!("{what}: planned {planned:.4}, needed {needed:.4}");
    assert!(
        (planned / needed - 1.0).abs() < APART,
        "{what}: planned {planned}, needed {needed}"
    );
}

pub(crate) fn used_bytes(here: &Hourhand) -> f64 {
    let facts = &here.json(&["doctor"])["server"];
    let known = ["used_memory_bytes", "used_bytes"]
        .iter()
        .find_map(|name| facts[name].as_f64());
    known.unwrap_or_else(|| panic!("{facts:#}"))
}

/// Jobs of an hour, with ids and through the command line, as anybody would enqueue them.
fn finished_jobs_use_the_planned_storage(on: StoreKind) {
    let store = on.start();
    store.initialize();
    let here = Hourhand::new(&store.url(), &["noop"]);
    let jobs = 9_000;
    let a_day = (jobs * 24).to_string();
    let load = [
        "plan",
        "--jobs-per-day",
        &a_day,
        "--retention",
        "1h",
        "--payload",
        "300",
    ];
    let planned =
        here.json(&[&load[..], &["--log-bytes", "500", "--journal-bytes", "700"]].concat());
    let [log, journal] =
        ["log_bytes", "journal_bytes"].map(|cost| planned["costs"][cost].as_f64().unwrap());
    assert!(
        (500.0..1_000.0).contains(&log) && (700.0..1_400.0).contains(&journal),
        "{planned:#}"
    );
    assert_eq!(need(&planned, "runners"), 2.0);
    for (cost, value) in planned["costs"].as_object().unwrap() {
        let is_measured = cost.ends_with("_bytes") || cost == "pace_per_second";
        assert!(
            !is_measured || value.as_f64().unwrap() > 0.0,
            "{cost}: {planned:#}"
        );
    }
    let before = used_bytes(&here);
    let line = |n: usize| {
        let text = "x".repeat(300 - 17);
        format!(
            "{{\"kind\":\"noop\",\"id\":\"order-{n}\",\"payload\":{{\"n\":7,\"text\":\"{text}\"}}}}\n"
        )
    };
    std::fs::write(
        here.dir.path().join("jobs.ndjson"),
        (0..jobs).map(line).collect::<String>(),
    )
    .unwrap();
    let runner = here.runner(&[]);
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    here.counts_within("noop", "all complete", Duration::from_secs(300), |q| {
        q["completed_total"] == jobs
    });
    drop(runner);
    // These jobs have neither a log nor a journal. `make full AREA=month` compares jobs that have both.
    let bare = need(&planned, "finished_jobs_bytes") - jobs as f64 * (log + journal);
    assert_near("finished jobs", bare, used_bytes(&here) - before);
}

/// The time that a core is busy depends on what else a machine does.
#[test]
#[ignore = "a measurement: make full AREA=planning"]
fn a_minute_of_the_load_takes_the_time_that_was_planned() {
    let redis = RedisServer::start_with(&["--appendonly", "yes"]);
    let here = Hourhand::new(&redis.url(), &["noop"]);
    for per_second in [100, 1_000] {
        let a_day = (per_second * 86_400).to_string();
        let planned = here.json(&["plan", "--jobs-per-day", &a_day, "--peak", "1"]);
        let runner = here.runner(&[]);
        let redis_seconds = || {
            let said = info(&redis, "cpu");
            let of = |name: &str| {
                let line = said.lines().find_map(|line| line.strip_prefix(name));
                line.unwrap_or_else(|| panic!("{said}"))
                    .trim()
                    .parse::<f64>()
                    .unwrap()
            };
            of("used_cpu_user_main_thread:") + of("used_cpu_sys_main_thread:")
        };
        let before = (runner.cpu(), redis_seconds());
        let seconds = 60;
        enqueue_evenly(&redis.url(), per_second, seconds);
        let span = seconds as f64;
        let busy = (
            (runner.cpu() - before.0).as_secs_f64() / span,
            (redis_seconds() - before.1) / span,
        );
        assert_near(
            "cores of the runner",
            need(&planned, "runner_cores"),
            busy.0,
        );
        assert_near("cores of the store", need(&planned, "store_cores"), busy.1);
    }
}

/// A program that enqueues a job at a time, so many a second.
fn enqueue_evenly(url: &str, per_second: usize, seconds: usize) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let namespace = Name::new("hourhand").unwrap();
        let store = RedisStore::connect(url, &namespace, RedisOptions::default()).expect("a URL");
        let client = Client::new(std::sync::Arc::new(store));
        let mut ticks = tokio::time::interval(Duration::from_secs_f64(1.0 / per_second as f64));
        for n in 0..per_second * seconds {
            ticks.tick().await;
            let id = JobId::new(&format!("order-{per_second}-{n:010}")).unwrap();
            let payload = format!("{{\"n\":7,\"text\":\"{}\"}}", "x".repeat(133)).into();
            let job = NewJob {
                id: Some(id),
                payload,
                ..NewJob::new(Name::new("noop").unwrap())
            };
            client.enqueue(&[job]).await.expect("taken");
        }
    });
}
