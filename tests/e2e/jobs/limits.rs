//! Guests that do not behave: each ends as one failed attempt with its reason, and harms nobody.

use serde_json::Value;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};

on_one_store! {
    Sqlite:
        memory_that_all_guests_share_is_waited_for_and_not_fought_over;
}

/// The shortest time between two claims of a kind that was refused memory: the runner's `START_INTERVAL`.
const CLAIM_EVERY_MS: i64 = 100;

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
    here.counts("grow", "all have grown", |q| q["completed"] == count);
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
