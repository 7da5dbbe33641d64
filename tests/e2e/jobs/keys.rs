//! Keys and limits with real runners that are killed: what ran when is read from files that the jobs write, where no store has a
//! hand in it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::harness::backing::{StoreKind, on_both_stores};
use crate::harness::hourhand::{Hourhand, Runner};
use crate::harness::scenario::dice::{Dice, seed};
use crate::harness::size::small_or_full;

const RUNNER: [&str; 8] =
    ["--lease", "2s", "--concurrency", "16", "--completed-count", "none", "--completed-bytes", "none"];

on_both_stores! {
    jobs_of_a_key_run_in_order_through_failures_and_kills
    limits_over_all_runners_hold_through_kills
    a_rate_holds_over_all_runners
    keys_come_from_the_payload_where_the_manifest_says_so
    a_full_key_delays_no_other
}

/// A deployment of the handler `ledger` with this in its manifest, and the directory in which its jobs write.
fn site(store: &str, fleet: &str) -> (Hourhand, PathBuf) {
    let here = Hourhand::new(store, &["ledger"]);
    let folder = here.dir.path().canonicalize().expect("a path").join("ledger");
    fs::create_dir(&folder).expect("a directory");
    let shown = folder.display();
    here.manifest(
        "ledger",
        &format!(
            "{fleet}\n[retry]\nattempts = 9\nbase = '20ms'\njitter = 0\n[allow]\n\
             dirs = [{{ host = '{shown}', guest = '/ledger', writable = true }}]\n"
        ),
    );
    fs::write(here.dir.path().join("hourhand.toml"), format!("[ceiling]\ndirs = ['{shown}']\n"))
        .expect("settings");
    (here, folder)
}

/// A run of a job, in microseconds since 1970. The end of one that was killed is not known.
#[derive(Debug, Clone)]
struct Run {
    key: String,
    start_us: u64,
    end_us: Option<u64>,
}

/// All runs, in the order of their starts.
fn runs(folder: &PathBuf) -> Vec<Run> {
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let entry = entry.expect("an entry");
        let name = entry.file_name().into_string().expect("a name");
        let parts: Vec<&str> = name.split('~').collect();
        let text = fs::read_to_string(entry.path()).expect("a record");
        let end_us = text.split_once(' ').map(|(_, at)| at.parse().expect("a time"));
        Run { key: parts[0].to_owned(), start_us: parts[3].parse().expect("a time"), end_us }
    };
    let mut runs: Vec<Run> = fs::read_dir(folder).expect("the ledger").map(read).collect();
    runs.sort_by_key(|run| run.start_us);
    runs
}

fn enqueue(here: &Hourhand, jobs: &str) {
    fs::write(here.dir.path().join("jobs.ndjson"), jobs).expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
}

/// Kills a runner and starts another one, again and again, until all jobs have ended. Returns how often.
fn all_end(here: &Hourhand, runners: &mut [Runner], dice: &mut Dice, jobs: usize, every_ms: u64) -> usize {
    let mut kills = 0;
    let ended = |here: &Hourhand| {
        let stats = here.json(&["stats"]);
        let queues = stats["queues"].as_array().expect("queues").clone();
        queues.iter().map(|q| q["completed"].as_u64().unwrap() + q["dead"].as_u64().unwrap()).sum::<u64>()
            as usize
    };
    for _ in 0..600 {
        if ended(here) == jobs {
            return kills;
        }
        std::thread::sleep(Duration::from_millis(every_ms));
        if every_ms > 500 {
            let place = dice.below(runners.len() as u64) as usize;
            runners[place].kill();
            runners[place] =
                here.runner_unready(&[&RUNNER[..], &["--state-dir", &format!("s{place}")]].concat());
            kills += 1;
        }
    }
    panic!("{} of {jobs} jobs have ended: {:#}", ended(here), here.json(&["stats"]));
}

fn four_runners(here: &Hourhand) -> Vec<Runner> {
    (0..4)
        .map(|place| here.runner_unready(&[&RUNNER[..], &["--state-dir", &format!("s{place}")]].concat()))
        .collect()
}

fn jobs_of_a_key_run_in_order_through_failures_and_kills(on: StoreKind) {
    let each: u64 = small_or_full(12, 100);
    let store = on.start();
    let (here, folder) = site(&store.url(), "");
    let mut dice = Dice::new(seed());
    let mut lines = String::new();
    for n in 0..each {
        for key in 0..50 {
            let (fails, dies) = (u64::from(dice.percent(10)), dice.percent(3));
            writeln!(
                lines,
                r#"{{"kind":"ledger","ordering_key":"{key}","payload":{{"key":"{key}-{n}","ms":{},"fails":{fails},"dies":{dies}}}}}"#,
                dice.of(0..=20)
            )
            .unwrap();
        }
    }
    let mut runners = four_runners(&here);
    enqueue(&here, &lines);
    let all = 50 * each as usize;
    let kills = all_end(&here, &mut runners, &mut dice, all, 1_500);
    let mut by_key: BTreeMap<String, Vec<(u64, Run)>> = BTreeMap::new();
    for run in runs(&folder) {
        let (key, n) = run.key.split_once('-').expect("key and number");
        by_key.entry(key.to_owned()).or_default().push((n.parse().expect("a number"), run));
    }
    println!("{kills} kills, {} runs of {all} jobs", by_key.values().map(Vec::len).sum::<usize>());
    assert_eq!(by_key.len(), 50);
    for (key, runs) in by_key {
        for pair in runs.windows(2) {
            let ((before, first), (after, second)) = (&pair[0], &pair[1]);
            assert!(before <= after, "key {key}: {after} ran after {before}");
            assert!(
                first.end_us.is_none_or(|end| end <= second.start_us),
                "key {key}: two at once: {pair:?}"
            );
        }
        let last = runs.last().map(|(n, _)| *n);
        assert_eq!(last, Some(each - 1), "key {key}");
    }
}

fn limits_over_all_runners_hold_through_kills(on: StoreKind) {
    let store = on.start();
    let (here, folder) = site(&store.url(), "[fleet]\nconcurrency = 5\n[fleet.key]\nconcurrency = 2");
    let mut dice = Dice::new(seed());
    let mut lines = String::new();
    for n in 0..240 {
        let (key, ms) = (["a", "b", "c", "d"][n % 4], dice.of(10..=60));
        writeln!(lines, r#"{{"kind":"ledger","limit_key":"{key}","payload":{{"key":"{key}","ms":{ms}}}}}"#)
            .unwrap();
    }
    let mut runners = four_runners(&here);
    enqueue(&here, &lines);
    let kills = all_end(&here, &mut runners, &mut dice, 240, 1_500);
    let runs = runs(&folder);
    let (mut all_most, mut key_most) = (0, 0);
    for run in &runs {
        let at = run.start_us;
        // What was killed has ended by the time that another runner takes its job.
        let with =
            runs.iter().filter(|other| other.start_us <= at && other.end_us.is_some_and(|end| end > at));
        let (all, of_key) =
            with.fold((0, 0), |(all, of), other| (all + 1, of + u32::from(other.key == run.key)));
        (all_most, key_most) = (all_most.max(all), key_most.max(of_key));
    }
    println!("{kills} kills, {} runs; at most {all_most} at once, {key_most} of a key", runs.len());
    assert_eq!((all_most, key_most), (5, 2));
}

fn a_rate_holds_over_all_runners(on: StoreKind) {
    let store = on.start();
    let (here, folder) = site(&store.url(), "[fleet]\nrate = '100/s'");
    let lines: String =
        (0..400).map(|n| format!("{{\"kind\":\"ledger\",\"payload\":{{\"key\":\"{n}\"}}}}\n")).collect();
    let mut runners = four_runners(&here);
    enqueue(&here, &lines);
    all_end(&here, &mut runners, &mut Dice::new(1), 400, 250);
    let starts: Vec<u64> = runs(&folder).iter().map(|run| run.start_us).collect();
    let most = (0..starts.len())
        .map(|from| starts[from..].iter().filter(|at| **at - starts[from] < 1_000_000).count());
    let (most, took_us) = (most.max().expect("runs"), starts[399] - starts[0]);
    println!("{most} starts in a second; 400 in {took_us} us");
    // What the store lets start is exact, as the conformance suite checks. A machine that stalls moves starts together.
    assert!(most <= 150, "{most} starts in a second");
}

fn keys_come_from_the_payload_where_the_manifest_says_so(on: StoreKind) {
    let store = on.start();
    let (here, folder) =
        site(&store.url(), "[fleet]\nrate = '50/s'\n[fleet.key]\nfrom = '/key'\nconcurrency = 1");
    let lines: String = (0..40)
        .map(|n| format!("{{\"kind\":\"ledger\",\"payload\":{{\"key\":\"{}\",\"ms\":5}}}}\n", n % 4))
        .collect();
    let mut runners = four_runners(&here);
    enqueue(&here, &lines);
    all_end(&here, &mut runners, &mut Dice::new(1), 40, 250);
    let runs = runs(&folder);
    assert_eq!(runs.len(), 40);
    for pair in runs.iter().enumerate().flat_map(|(n, run)| {
        runs[n + 1..].iter().find(|later| later.key == run.key).map(|later| (run.clone(), later.clone()))
    }) {
        assert!(pair.0.end_us.expect("its end") <= pair.1.start_us, "two at once: {pair:?}");
    }
    let job: Value = here.all_jobs(&[]).remove(0);
    assert!(job["meta"]["hourhand.limit_key"].is_string(), "{job:#}");
}

fn a_full_key_delays_no_other(on: StoreKind) {
    let others: usize = small_or_full(150, 400);
    let store = on.start();
    let (here, _) = site(&store.url(), "[fleet.key]\nconcurrency = 1");
    let blocked: u64 = small_or_full(1_000, 1_000_000);
    let mut lines =
        String::from(r#"{"kind":"ledger","limit_key":"full","payload":{"key":"full","ms":50000}}"#);
    for _ in 0..blocked {
        lines += "\n{\"kind\":\"ledger\",\"limit_key\":\"full\",\"payload\":{\"key\":\"more\"}}";
    }
    enqueue(&here, &lines);
    let _runner = here.runner(&RUNNER);
    let lines: String = (0..others)
        .map(|n| {
            let delay = 1_000 + 10 * n;
            format!("{{\"kind\":\"ledger\",\"limit_key\":\"{n}\",\"id\":\"{n}\",\"delay\":\"{delay}ms\",\"payload\":{{\"key\":\"{n}\"}}}}\n")
        })
        .collect();
    enqueue(&here, &lines);
    let after_all = format!("{}ms", 2_000 + 10 * others);
    here.ok(&[
        "enqueue",
        "ledger",
        r#"{"key":"last"}"#,
        "--limit-key",
        "last",
        "--delay",
        &after_all,
        "--wait",
    ]);
    let jobs = here.all_jobs(&["--state", "completed"]);
    let mut late: Vec<f64> =
        jobs.iter().map(|job| job["lateness_ms"].as_f64().expect("a start delay")).collect();
    late.sort_by(f64::total_cmp);
    println!(
        "{blocked} jobs behind a key; others start late by {} ms (median), {} ms (p99)",
        late[late.len() / 2],
        late[late.len() * 99 / 100]
    );
    assert!(late.len() >= others - 20, "{} of {others} jobs have ended", late.len());
    assert_eq!(here.json(&["stats"])["queues"][0]["blocked"], blocked);
}
