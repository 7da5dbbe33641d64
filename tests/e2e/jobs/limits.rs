//! Guests that do not behave: each ends as one failed attempt with its reason, and harms nobody.

use serde_json::Value;

use crate::harness::backing::{StoreKind, on_one_store};
use crate::harness::hourhand::Hourhand;
use crate::harness::size::small_or_full;
use crate::harness::waiting::PATIENCE;

on_one_store! {
    Redis:
        hostile_guests_end_with_the_right_reason_and_the_runner_lives
        half_a_runner_of_spinning_guests_starves_nobody;
    Sqlite:
        memory_that_all_guests_share_is_waited_for_and_not_fought_over;
}

/// The shortest time between two claims of a kind that was refused memory: the runner's `ONE_EVERY`.
const CLAIM_EVERY_MS: i64 = 100;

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
    here.job_in(&id, "dead", PATIENCE)
}

fn hostile_guests_end_with_the_right_reason_and_the_runner_lives(on: StoreKind) {
    let store = on.start();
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
    let loud = here.job_in("loud", "completed", PATIENCE);
    assert_eq!(loud["attempt"], 1, "{loud:#}");
    let log = here.ok(&["job", "logs", "loud"]);
    assert!(log.len() < 100_000, "{} bytes of log", log.len());
    here.ok(&["enqueue", "echo", "1", "--wait"]);
    assert_eq!(runner.stop().code(), Some(0));
}

fn memory_that_all_guests_share_is_waited_for_and_not_fought_over(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["grow"]);
    // Two guests fit, and there are more jobs than slots.
    let (total, mib, count): (&str, u32, usize) =
        small_or_full(("128MiB", 50, 10), ("256MiB", 100, 60));
    let runner = here.runner(&[
        "--memory-total",
        total,
        "--concurrency",
        small_or_full("8", "32"),
    ]);
    let lines = format!("{{\"kind\":\"grow\",\"payload\":{{\"mib\":{mib}}}}}\n").repeat(count);
    std::fs::write(here.dir.path().join("grow.ndjson"), lines).unwrap();
    let cpu = runner.cpu();
    here.ok(&["enqueue", "--ndjson", "grow.ndjson"]);
    here.counts("grow", "all have grown", PATIENCE, |q| {
        q["completed"] == count
    });
    println!(
        "{:?} of CPU for {count} guests of {mib} MiB",
        runner.cpu() - cpu
    );
    let jobs = here.all_jobs(&["--queue", "grow", "--state", "completed"]);
    for job in &jobs {
        assert_eq!(job["attempt"], 1, "a memory limit uses no attempt: {job:#}");
        let releases = job["history"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|event| event["event"] == "released");
        let at_ms = |event: &Value| {
            event["at"]
                .as_str()
                .unwrap()
                .parse::<jiff::Timestamp>()
                .unwrap()
                .as_millisecond()
        };
        let times: Vec<i64> = releases.map(at_ms).collect();
        let span_ms = times
            .last()
            .zip(times.first())
            .map_or(0, |(last, first)| last - first);
        // Two claims may come before the first refusal, one at the start of the span, and one is for rounding.
        let most = (span_ms / CLAIM_EVERY_MS + 4).min(small_or_full(i64::MAX, 10));
        assert!(
            times.len() as i64 <= most,
            "it was claimed in vain {} times in {span_ms} ms: {job:#}",
            times.len()
        );
    }
}

fn half_a_runner_of_spinning_guests_starves_nobody(on: StoreKind) {
    let store = on.start();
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
    here.counts("spin", "all spin", PATIENCE, |q| q["running"] == 16);
    let (echoes, apart_ms): (u64, u64) = small_or_full((10, 0), (400, 20));
    for n in 0..echoes {
        let delay = small_or_full(0, 1_000) + n * apart_ms;
        lines.push_str(&format!(
            "{{\"kind\":\"echo\",\"delay\":\"{delay}ms\",\"payload\":{n}}}\n"
        ));
    }
    std::fs::write(here.dir.path().join("mixed.ndjson"), lines).unwrap();
    here.ok(&["enqueue", "--ndjson", "mixed.ndjson"]);
    here.counts("echo", "all echoes end", PATIENCE, |q| {
        q["completed"] == echoes
    });
    let jobs = here.all_jobs(&["--queue", "echo", "--state", "completed"]);
    let mut lateness: Vec<f64> = jobs
        .iter()
        .map(|j| j["lateness_ms"].as_f64().unwrap())
        .collect();
    lateness.sort_by(f64::total_cmp);
    let p99 = lateness[lateness.len() * 99 / 100];
    println!(
        "lateness beside 16 spinning guests: p50 {} ms, p99 {p99} ms",
        lateness[lateness.len() / 2]
    );
    assert!(p99 < small_or_full(f64::MAX, 500.0), "p99 {p99} ms");
    let spins = here.all_jobs(&["--queue", "spin", "--state", "running"]);
    assert_eq!(spins.len(), 16, "the spinning ones were there all the time");
}
