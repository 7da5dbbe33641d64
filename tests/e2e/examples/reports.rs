//! `daily_report`: a thousand children and a closing job, by runners that are killed at random.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::scenario::chaos::ChaosFleet;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually_within;

const PARTS: u64 = 1_000;
/// A new report before each kill of so many.
const KILLS_A_REPORT: usize = 5;
const LONG: Duration = Duration::from_secs(300);

on_both_stores! {
    children_of_a_report_run_once_each_despite_kills
}

/// Jobs of these queues that have completed; none may be dead.
fn completed(here: &Hourhand, queues: &[&str]) -> u64 {
    let stats = here.json(&["stats"]);
    let all = stats["queues"].as_array().unwrap();
    let ours = all
        .iter()
        .filter(|q| queues.iter().any(|name| q["queue"] == *name));
    ours.map(|queue| {
        assert_eq!(
            queue["dead"],
            0,
            "{:#}",
            Value::Array(here.all_jobs(&["--state", "dead"]))
        );
        queue["completed"].as_u64().unwrap()
    })
    .sum()
}

fn is_idle(here: &Hourhand) -> bool {
    let stats = here.json(&["stats"]);
    stats["queues"]
        .as_array()
        .unwrap()
        .iter()
        .all(|queue| queue["ready"] == 0 && queue["running"] == 0)
}

fn result(job: &Value) -> Value {
    serde_json::from_str(
        job["result"]
            .as_str()
            .unwrap_or_else(|| panic!("no result: {job:#}")),
    )
    .expect("JSON")
}

fn children_of_a_report_run_once_each_despite_kills(on: StoreKind) {
    let kills: usize = small_or_full(10, 20);
    let reports = (kills / KILLS_A_REPORT) as u64;
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["daily_report"]);
    let manifest = "[allow]\nenqueue = { kinds = ['report_part', 'report_close'], jobs = 1001 }\nstate = 'daily_report'\n";
    here.manifest("daily_report", manifest);
    let keep = [
        "--concurrency",
        "8",
        "--completed-count",
        "none",
        "--completed-bytes",
        "none",
    ];
    let mut crew = ChaosFleet::start(&here, 2, &keep);
    let all = ["daily_report", "report_part", "report_close"];
    let mut before = 0;
    for kill in 0..kills {
        if kill % KILLS_A_REPORT == 0 {
            let day = format!("day-{}", kill / KILLS_A_REPORT);
            let payload = json!({"day": day, "parts": PARTS}).to_string();
            here.ok(&["enqueue", "daily_report", &payload, "--id", &day]);
        }
        crew.kill_one(Duration::from_millis(150));
        // A job that one kill has met gets its chance before the next: three would make a poison pill of it.
        let end = reports * (PARTS + 2);
        before = eventually_within("work goes on", LONG, || {
            let now = completed(&here, &all);
            (now >= (before + 40).min(end) || is_idle(&here)).then_some(now)
        });
    }
    here.counts_within("report_close", "all reports are closed", LONG, |q| {
        q["completed"] == reports
    });
    assert_eq!(completed(&here, &all), reports * (PARTS + 2));

    let mut parts: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    let mut crashes = 0;
    for job in here.all_jobs(&["--queue", "report_part"]) {
        let parent = job["meta"]["hourhand.parent"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let number = result(&job)["number"].as_u64().unwrap();
        assert!(
            parts.entry(parent).or_default().insert(number),
            "a part twice: {job:#}"
        );
        crashes += job["crashes"].as_u64().unwrap();
    }
    println!("{crashes} crashes on the records of parts");
    assert!(
        crashes > 0,
        "not one of {kills} kills has met a job at work"
    );
    let wanted: BTreeSet<u64> = (0..PARTS).collect();
    for report in 0..reports {
        assert_eq!(
            parts.get(&format!("daily_report/day-{report}")),
            Some(&wanted),
            "report {report}"
        );
    }
    assert_eq!(parts.len() as u64, reports);
    // Each part counted once in what the closing jobs found, however often it was tried.
    let sales: u64 = (0..PARTS).map(|number| number * 3 + 7).sum();
    for job in here.all_jobs(&["--queue", "report_close"]) {
        let found = result(&job);
        assert_eq!(
            (&found["parts"], &found["sales"]),
            (&json!(PARTS), &json!(sales)),
            "{job:#}"
        );
    }
}
