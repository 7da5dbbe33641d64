//! Many runners on one store: every job once, none early, none lost.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;
use serde_json::Value;

use crate::STORE;

/// Milliseconds since 1970 of an RFC 3339 time as the product prints it.
fn ms(time: &Value) -> f64 {
    let text = time.as_str().expect("a time");
    let at: jiff::Timestamp = text.parse().expect("RFC 3339");
    at.as_microsecond() as f64 / 1_000.0
}

#[test]
fn orders_from_one_file_close_once_each_and_never_early() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["order_close"]);
    let (count, over_ms): (usize, u64) = small_or_full((300, 1_000), (10_000, 10_000));
    let mut rng = SeededRng::new(seed());
    let mut lines = String::new();
    for id in 0..count {
        let delay = rng.below(over_ms);
        writeln!(
            lines,
            r#"{{"kind":"order_close","id":"o{id}","delay":"{delay}ms","payload":{{"id":{id},"state":"unpaid","pay_by_ms":0}}}}"#
        )
        .unwrap();
    }
    fs::write(here.dir.path().join("orders.ndjson"), lines).unwrap();
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "--ndjson", "orders.ndjson"]);
    here.counts("order_close", "all orders end", |q| {
        q["completed"].as_u64().unwrap() + q["dead"].as_u64().unwrap() == count as u64
    });
    let jobs = here.all_jobs(&["--queue", "order_close", "--state", "completed"]);
    let ids: BTreeSet<&str> = jobs.iter().map(|j| j["id"].as_str().unwrap()).collect();
    assert_eq!((jobs.len(), ids.len()), (count, count));
    let mut apart = Vec::new();
    for job in &jobs {
        assert_eq!(job["attempt"], 1, "{job:#}");
        let lateness = job["lateness_ms"].as_f64().unwrap();
        let result: Value = serde_json::from_str(job["result"].as_str().unwrap()).unwrap();
        assert_eq!(result["decision"], "close", "{job:#}");
        // The guest read its clock during its run.
        let looked = result["looked_at_us"].as_f64().unwrap() / 1_000.0;
        let by_guest = looked - ms(&job["due_at"]);
        assert!(by_guest >= 0.0, "early by the guest's clock: {job:#}");
        // The record's start may be read as a little too early, by a reply's way, and never as too late.
        assert!(
            by_guest > lateness - 5.0,
            "guest {by_guest} ms, record {lateness} ms: {job:#}"
        );
        apart.push(by_guest - lateness);
    }
    apart.sort_by(f64::total_cmp);
    let (p50, p99) = (apart[count / 2], apart[count * 99 / 100]);
    println!("guest's clock after the record's, ms: p50 {p50} p99 {p99}");
    assert!(
        p50 < small_or_full(f64::MAX, 5.0),
        "half of the guests looked {p50} ms after the recorded start"
    );
}

/// `HOURHAND_TEST_JOBS` sets another number of jobs.
#[test]
fn many_runners_run_each_job_exactly_once() {
    let (usual, over_ms) = small_or_full((400, 500), (20_000, 5_000));
    let count: usize = std::env::var("HOURHAND_TEST_JOBS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(usual);
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    let gate = JobGate::new(&here);
    let keep = [
        "--concurrency",
        "4",
        "--completed-count",
        "none",
        "--completed-bytes",
        "none",
    ];
    let mut runners: Vec<_> = (0..small_or_full(4, 8))
        .map(|_| here.runner(&keep))
        .collect();
    // Every runner claims jobs: these need all slots.
    gate.hold(4 * runners.len());
    gate.open();
    let mut rng = SeededRng::new(seed());
    let mut lines = String::new();
    for _ in 0..count {
        let delay = rng.below(over_ms);
        writeln!(
            lines,
            r#"{{"kind":"nonce","delay":"{delay}ms","payload":null}}"#
        )
        .unwrap();
    }
    here.enqueue_ndjson(lines);
    here.counts_within("nonce", "all jobs end", Duration::from_secs(300), |q| {
        q["completed"].as_u64().unwrap() + q["dead"].as_u64().unwrap() == count as u64
    });
    let jobs = here.all_jobs(&["--queue", "nonce", "--state", "completed"]);
    assert_eq!(jobs.len(), count);
    let mut nonces = BTreeSet::new();
    for job in &jobs {
        let result: Value = serde_json::from_str(job["result"].as_str().unwrap()).unwrap();
        assert_eq!(result["id"], job["id"]);
        assert_eq!(result["attempt"], 1);
        assert!(
            nonces.insert(result["nonce"].as_str().unwrap().to_owned()),
            "a nonce twice"
        );
    }
    for runner in &mut runners {
        assert_eq!(runner.stop().code(), Some(0));
    }
}
