//! A handler that misbehaves fails alone.

use std::time::Duration;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;
use serde_json::Value;

use crate::STORE;

fn fails(here: &Hourhand, kind: &str, payload: &str, timeout: &str) -> Value {
    let id = format!("bad-{kind}-{}", payload.len());
    here.ok(&[
        "enqueue",
        kind,
        payload,
        "--id",
        &id,
        "--max-attempts",
        "1",
        "--timeout",
        timeout,
    ]);
    here.job_in(&id, "dead")
}

#[test]
fn hostile_guests_end_with_the_right_reason_and_the_runner_lives() {
    let store = STORE.start();
    let here = Hourhand::patient(
        &store.url(),
        &["spin", "nap", "grow", "shout", "recurse", "echo"],
    );
    let mut runner = here.runner(&[]);
    // What meets its limit long before its timeout has a long one: a busy machine makes guests slow.
    for (kind, payload, reason, timeout) in [
        ("spin", "null", "timeout", "200ms"),
        ("nap", r#"{"ms":3600000}"#, "timeout", "200ms"),
        ("nap", r#"{"ms":18446744073709551615}"#, "timeout", "200ms"),
        ("grow", r#"{"mib":4096}"#, "memory", "1h"),
        ("recurse", "null", "stack", "1h"),
    ] {
        let job = fails(&here, kind, payload, timeout);
        assert_eq!(job["error"]["reason"], reason, "{kind} {payload}: {job:#}");
        assert_eq!(job["attempt"], 1);
        let took: f64 = job["duration_ms"].as_f64().unwrap();
        assert!(
            reason != "timeout" || took >= 199.0,
            "{kind} took {took} ms"
        );
    }
    let shout = small_or_full(r#"{"bytes":20000000}"#, r#"{"bytes":1000000000}"#);
    here.ok(&["enqueue", "shout", shout, "--id", "loud", "--timeout", "1h"]);
    let loud = here.job_in("loud", "completed");
    assert_eq!(loud["attempt"], 1, "{loud:#}");
    let log = here.ok(&["job", "logs", "loud"]);
    assert!(log.len() < 100_000, "{} bytes of log", log.len());
    here.ok(&["enqueue", "echo", "1", "--wait"]);
    assert_eq!(runner.stop().code(), Some(0));
}

#[test]
fn spinning_handlers_starve_no_other_jobs() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["spin", "echo"]);
    here.manifest("spin", "timeout = '1h'");
    let _runner = here.runner(&["--concurrency", "32"]);
    let mut lines = String::new();
    for _ in 0..16 {
        lines.push_str("{\"kind\":\"spin\",\"max_attempts\":1,\"payload\":null}\n");
    }
    std::fs::write(
        here.dir.path().join("spins.ndjson"),
        std::mem::take(&mut lines),
    )
    .unwrap();
    here.ok(&["enqueue", "--ndjson", "spins.ndjson"]);
    here.counts("spin", "several spin", |q| q["running"].as_u64() >= Some(2));
    let (echoes, apart_ms): (u64, u64) = small_or_full((10, 0), (400, 20));
    for n in 0..echoes {
        let delay = small_or_full(0, 1_000) + n * apart_ms;
        lines.push_str(&format!(
            "{{\"kind\":\"echo\",\"delay\":\"{delay}ms\",\"payload\":{n}}}\n"
        ));
    }
    std::fs::write(here.dir.path().join("mixed.ndjson"), lines).unwrap();
    here.ok(&["enqueue", "--ndjson", "mixed.ndjson"]);
    here.counts("echo", "all echoes end", |q| q["completed"] == echoes);
    let jobs = here.all_jobs(&["--queue", "echo", "--state", "completed"]);
    let mut lateness: Vec<f64> = jobs
        .iter()
        .map(|j| j["lateness_ms"].as_f64().unwrap())
        .collect();
    lateness.sort_by(f64::total_cmp);
    let p99 = lateness[lateness.len() * 99 / 100];
    println!(
        "lateness beside spinning guests: p50 {} ms, p99 {p99} ms",
        lateness[lateness.len() / 2]
    );
    assert!(p99 < small_or_full(f64::MAX, 500.0), "p99 {p99} ms");
    let spins = here.all_jobs(&["--queue", "spin", "--state", "running"]);
    assert!(
        spins.len() >= 2,
        "the spinning ones were there all the time"
    );
}

/// Neighbours nap for up to so long, in milliseconds.
const NAP_MS_MAX: u64 = 600;

/// The pill is anywhere among its neighbours, and its runner dies a moment after it began. `HOURHAND_TEST_NEIGHBOURS=127` fills all
/// slots; those that were beside it twice run one after the other in the end, so that it takes a minute.
#[test]
fn a_poison_pill_convicts_itself_and_not_its_neighbours() {
    let neighbours: u64 = std::env::var("HOURHAND_TEST_NEIGHBOURS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(small_or_full(6, 24));
    let mut draw = SeededRng::new(seed());
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let place = draw.below(neighbours + 1);
    let mut lines = String::new();
    for n in 0..=neighbours {
        if n == place {
            lines.push_str(
                "{\"kind\":\"nap\",\"id\":\"pill\",\"timeout\":\"10m\",\"payload\":{\"ms\":600000}}\n",
            );
        } else {
            let ms = draw.below(NAP_MS_MAX);
            lines.push_str(&format!(
                "{{\"kind\":\"nap\",\"id\":\"n{n}\",\"payload\":{{\"ms\":{ms}}}}}\n"
            ));
        }
    }
    here.enqueue_ndjson(lines);
    for _ in 0..3 {
        let mut runner = here.runner(&["--concurrency", "128"]);
        here.job_in("pill", "running");
        std::thread::sleep(Duration::from_millis(draw.below(100)));
        runner.kill();
    }
    let runner = here.runner(&["--concurrency", "128"]);
    let pill = here.job_in("pill", "dead");
    assert_eq!(
        (&pill["error"]["reason"], &pill["crashes"]),
        (&"lost".into(), &3.into()),
        "{pill:#}"
    );
    here.counts_within(
        "nap",
        "the neighbours complete",
        Duration::from_secs(240),
        |q| q["completed"] == neighbours,
    );
    for job in here.all_jobs(&["--queue", "nap", "--state", "completed"]) {
        assert!(job["crashes"].as_u64().expect("a count") <= 2, "{job:#}");
    }
    assert_eq!(
        here.all_jobs(&["--queue", "nap", "--state", "dead"]).len(),
        1,
        "the pill alone"
    );
    eventually("the runner is none the worse", || {
        (here.json(&["runner", "list"])["items"][0]["running"] == 0).then_some(())
    });
    drop(runner);
}
