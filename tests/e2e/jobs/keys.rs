//! Keys and limits with real runners that are killed: what ran when is read from files that the jobs write, where no store has a
//! hand in it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::{PATIENCE, eventually_within};

const RUNNER: [&str; 6] = [
    "--concurrency",
    "16",
    "--completed-count",
    "none",
    "--completed-bytes",
    "none",
];

on_both_stores! {
    jobs_of_a_key_run_in_order_through_failures_and_kills
}

on_one_store! {
    Redis:
        limits_over_all_runners_hold_through_kills
        keys_come_from_the_payload_where_the_manifest_says_so;
    Sqlite:
        a_rate_holds_over_all_runners
        a_full_key_delays_no_other;
}

/// A deployment of the handler `ledger` with this in its manifest, and the directory in which its jobs write.
fn site(store: &str, fleet: &str) -> (Hourhand, PathBuf) {
    let here = Hourhand::patient(store, &["ledger"]);
    let folder = here
        .dir
        .path()
        .canonicalize()
        .expect("a path")
        .join("ledger");
    fs::create_dir(&folder).expect("a directory");
    let shown = folder.display();
    here.manifest(
        "ledger",
        &format!(
            "{fleet}\n[retry]\nattempts = 9\nbase = '20ms'\njitter = 0\n[allow]\n\
             dirs = [{{ host = '{shown}', guest = '/ledger', writable = true }}]\n"
        ),
    );
    fs::write(
        here.dir.path().join("hourhand.toml"),
        format!("[ceiling]\ndirs = ['{shown}']\n"),
    )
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
        let end_us = text
            .split_once(' ')
            .map(|(_, at)| at.parse().expect("a time"));
        Run {
            key: parts[0].to_owned(),
            start_us: parts[3].parse().expect("a time"),
            end_us,
        }
    };
    let mut runs: Vec<Run> = fs::read_dir(folder)
        .expect("the ledger")
        .map(read)
        .collect();
    runs.sort_by_key(|run| run.start_us);
    runs
}

/// Waits until all jobs have ended. Meanwhile it kills a runner so often and starts another one, each time that a further share of
/// the jobs has run.
fn all_end(
    here: &Hourhand,
    runners: &mut [Runner],
    rng: &mut SeededRng,
    jobs: usize,
    kills: usize,
) {
    let within = small_or_full(PATIENCE, 10 * PATIENCE);
    for kill in 1..=kills {
        let runs = || {
            fs::read_dir(here.dir.path().join("ledger"))
                .expect("the ledger")
                .count()
        };
        eventually_within("jobs run", within, || {
            (runs() >= jobs * kill / (kills + 1)).then_some(())
        });
        let place = rng.below(runners.len() as u64) as usize;
        runners[place].kill();
        runners[place] = runner(here, place);
    }
    here.counts_within("ledger", "all jobs end", within, |q| {
        q["completed"].as_u64().unwrap() + q["dead"].as_u64().unwrap() == jobs as u64
    });
}

fn runner(here: &Hourhand, place: usize) -> Runner {
    here.runner(&[&RUNNER[..], &["--state-dir", &format!("s{place}")]].concat())
}

fn fleet(here: &Hourhand) -> Vec<Runner> {
    (0..small_or_full(2, 4))
        .map(|place| runner(here, place))
        .collect()
}

fn jobs_of_a_key_run_in_order_through_failures_and_kills(on: StoreKind) {
    let (keys, each, kills): (usize, u64, usize) = small_or_full((12, 10, 2), (50, 100, 20));
    let store = on.start();
    let (here, folder) = site(&store.url(), "");
    let mut rng = SeededRng::new(seed());
    let mut lines = String::new();
    for n in 0..each {
        for key in 0..keys {
            let (fails, dies) = (u64::from(rng.percent(10)), rng.percent(3));
            writeln!(
                lines,
                r#"{{"kind":"ledger","ordering_key":"{key}","payload":{{"key":"{key}-{n}","ms":{},"fails":{fails},"dies":{dies}}}}}"#,
                rng.in_range(0..=20)
            )
            .unwrap();
        }
    }
    let mut runners = fleet(&here);
    here.enqueue_ndjson(&lines);
    let all = keys * each as usize;
    all_end(&here, &mut runners, &mut rng, all, kills);
    let mut by_key: BTreeMap<String, Vec<(u64, Run)>> = BTreeMap::new();
    for run in runs(&folder) {
        let (key, n) = run.key.split_once('-').expect("key and number");
        by_key
            .entry(key.to_owned())
            .or_default()
            .push((n.parse().expect("a number"), run));
    }
    println!(
        "{kills} kills, {} runs of {all} jobs",
        by_key.values().map(Vec::len).sum::<usize>()
    );
    assert_eq!(by_key.len(), keys);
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
    let (here, folder) = site(
        &store.url(),
        "[fleet]\nconcurrency = 5\n[fleet.key]\nconcurrency = 2",
    );
    let mut rng = SeededRng::new(seed());
    let mut lines = String::new();
    let (jobs, kills) = small_or_full((80, 2), (240, 4));
    for n in 0..jobs {
        let (key, ms) = (["a", "b", "c", "d"][n % 4], rng.in_range(10..=60));
        writeln!(
            lines,
            r#"{{"kind":"ledger","limit_key":"{key}","payload":{{"key":"{key}","ms":{ms}}}}}"#
        )
        .unwrap();
    }
    let mut runners = fleet(&here);
    here.enqueue_ndjson(&lines);
    all_end(&here, &mut runners, &mut rng, jobs, kills);
    let runs = runs(&folder);
    let (mut all_most, mut key_most) = (0, 0);
    for run in &runs {
        let at = run.start_us;
        // What was killed has ended by the time that another runner takes its job.
        let with = runs
            .iter()
            .filter(|other| other.start_us <= at && other.end_us.is_some_and(|end| end > at));
        let (all, of_key) = with.fold((0, 0), |(all, of), other| {
            (all + 1, of + u32::from(other.key == run.key))
        });
        (all_most, key_most) = (all_most.max(all), key_most.max(of_key));
    }
    println!(
        "{kills} kills, {} runs; at most {all_most} at once, {key_most} of a key",
        runs.len()
    );
    // That runners use their limits to the full is a rule of `crossings::random`.
    assert!(
        all_most <= 5 && key_most <= 2,
        "{all_most} at once, {key_most} of a key"
    );
}

fn a_rate_holds_over_all_runners(on: StoreKind) {
    const BURST: usize = 2;
    let (rate, jobs): (u64, usize) = small_or_full((20, 30), (100, 400));
    let store = on.start();
    let (here, folder) = site(
        &store.url(),
        &format!("[fleet]\nrate = '{rate}/s'\nburst = {BURST}"),
    );
    let lines: String = (0..jobs)
        .map(|n| format!("{{\"kind\":\"ledger\",\"payload\":{{\"key\":\"{n}\"}}}}\n"))
        .collect();
    let mut runners = fleet(&here);
    let began_us = hourhand_core::clock::wall_us();
    here.enqueue_ndjson(&lines);
    all_end(&here, &mut runners, &mut SeededRng::new(1), jobs, 0);
    for (n, run) in runs(&folder).iter().enumerate() {
        let earned_us = began_us + (n + 1).saturating_sub(BURST) as u64 * 1_000_000 / rate;
        assert!(
            run.start_us >= earned_us,
            "start {n} came before {earned_us}: {run:?}"
        );
    }
}

fn keys_come_from_the_payload_where_the_manifest_says_so(on: StoreKind) {
    let store = on.start();
    let (here, folder) = site(
        &store.url(),
        "[fleet]\nrate = '50/s'\n[fleet.key]\nfrom = '/key'\nconcurrency = 1",
    );
    let lines: String = (0..40)
        .map(|n| {
            format!(
                "{{\"kind\":\"ledger\",\"payload\":{{\"key\":\"{}\",\"ms\":5}}}}\n",
                n % 4
            )
        })
        .collect();
    let mut runners = fleet(&here);
    here.enqueue_ndjson(&lines);
    all_end(&here, &mut runners, &mut SeededRng::new(1), 40, 0);
    let runs = runs(&folder);
    assert_eq!(runs.len(), 40);
    for pair in runs.iter().enumerate().flat_map(|(n, run)| {
        runs[n + 1..]
            .iter()
            .find(|later| later.key == run.key)
            .map(|later| (run.clone(), later.clone()))
    }) {
        assert!(
            pair.0.end_us.expect("its end") <= pair.1.start_us,
            "two at once: {pair:?}"
        );
    }
    let job: Value = here.all_jobs(&[]).remove(0);
    assert!(job["meta"]["hourhand.limit_key"].is_string(), "{job:#}");
}

fn a_full_key_delays_no_other(on: StoreKind) {
    let others: usize = small_or_full(20, 400);
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let blocked: u64 = small_or_full(300, 1_000_000);

    here.manifest("nap", "[fleet.key]\nconcurrency = 1");
    let mut lines = String::from(r#"{"kind":"nap","limit_key":"full","payload":{"ms":3600000}}"#);
    for _ in 0..blocked {
        lines += "\n{\"kind\":\"nap\",\"limit_key\":\"full\",\"payload\":{\"ms\":0}}";
    }
    here.enqueue_ndjson(&lines);
    let _runner = here.runner(&RUNNER);
    let lines: String = (0..others)
        .map(|n| {
            let delay = small_or_full(0, 1_000) + 10 * n;
            format!("{{\"kind\":\"nap\",\"limit_key\":\"{n}\",\"delay\":\"{delay}ms\",\"payload\":{{\"ms\":0}}}}\n")
        })
        .collect();
    here.enqueue_ndjson(&lines);
    let queue = here.counts("nap", "the others complete", |q| q["completed"] == others);
    let jobs = here.all_jobs(&["--state", "completed"]);
    let mut late: Vec<f64> = jobs
        .iter()
        .map(|job| job["lateness_ms"].as_f64().expect("a start delay"))
        .collect();
    late.sort_by(f64::total_cmp);
    println!(
        "{blocked} jobs behind a key; others start late by {} ms (median), {} ms (p99)",
        late[late.len() / 2],
        late[late.len() * 99 / 100]
    );
    assert_eq!(queue["blocked"], blocked);
}
