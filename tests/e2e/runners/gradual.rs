//! A new runner that first only watches, and then takes a share.

use std::time::Duration;

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        observing_runner_claims_nothing_and_logs_claimable_jobs;
}

fn enqueue(here: &Hourhand, kind: &str, jobs: usize, every_ms: usize) {
    let job = |n: usize| {
        let delay = format!("{}ms", n * every_ms);
        json!({"kind": kind, "payload": {"msg": "m"}, "delay": delay})
    };
    here.enqueue_all((0..jobs).map(job));
}

fn observing_runner_claims_nothing_and_logs_claimable_jobs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    // The new one has no handler for `boom`, and one that the others don't have.
    let new = Hourhand::patient(&store.url(), &["echo", "nonce"]);
    here.manifest("boom", "retry.attempts = 1");
    let _runner = here.runner(&[]);
    enqueue(&here, "nonce", 3, 0);
    let mut observer = new.runner_unready(&["--observe"]);
    // Its first report follows the look that sets the baseline.
    observer
        .logs("no other runner serves: this one would claim them kind=nonce queue=nonce overdue=3");
    enqueue(&here, "echo", 40, 0);
    enqueue(&here, "boom", 7, 0);
    // The jobs may be spread over several reports.
    let sum = |kind: &str, key: &str| -> u32 {
        let log = observer.log();
        let lines = log
            .lines()
            .filter(|line| line.contains(&format!("kind=\"{kind}\" claimed=")));
        lines
            .filter_map(|line| {
                line.split(key)
                    .nth(1)?
                    .split(' ')
                    .next()?
                    .parse::<u32>()
                    .ok()
            })
            .sum()
    };
    let sums =
        || ["echo", "boom"].map(|kind| [" claimed=", " would_claim="].map(|key| sum(kind, key)));
    eventually("all jobs are reported", || {
        (sums() == [[40, 40], [7, 0]]).then_some(())
    });
    observer.logs("would_claim=0 version=\"none\"");
    assert_eq!(
        here.json(&["stats"])["runners"].as_array().unwrap().len(),
        1,
        "nobody relies on it"
    );
    assert!(observer.stop().success());
    here.counts("nonce", "it has claimed nothing", |q| q["ready"] == 3);
    let refused = new.run(&["run", "--observe", "--queues", "echo"]);
    assert_eq!(refused.status.code(), Some(2));
}

#[test]
fn runner_claims_its_share_of_shared_kinds_and_all_jobs_of_other_kinds() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let mut old = here.runner(&["--name", "old"]);
    let new = Hourhand::patient(&store.url(), &["echo", "versioned"]);
    let new = [
        new.runner(&["--name", "new", "--share", "20"]),
        new.runner(&["--name", "new", "--share", "1"]),
    ];
    // Nobody else has a handler for these.
    enqueue(&here, "versioned", 20, 0);
    here.counts("versioned", "they run at once", |q| q["completed"] == 20);
    // Shares follow the counts that runners report every five seconds, so the jobs last for several reports.
    let (each, every_ms) = small_or_full((20, 100), (4_000, 5));
    let mut count = 0;
    let of_new = eventually("the new runners get jobs", || {
        enqueue(&here, "echo", each, every_ms);
        count += each;
        std::thread::sleep(Duration::from_millis((each * every_ms) as u64));
        here.counts("echo", "all complete", |q| q["completed"] == count);
        let jobs = here.all_jobs(&["--queue", "echo"]);
        Some(jobs.iter().filter(|job| job["runner"] == "new").count()).filter(|jobs| *jobs > 0)
    });
    println!("the runners with a share of 21 % ran {of_new} of {count}");
    // Only finished runs earn credit, so load makes the share smaller.
    assert!(
        (small_or_full(1, count / 20)..=count * 21 / 100).contains(&of_new),
        "{of_new}"
    );
    assert!(old.stop().success());
    enqueue(&here, "echo", 120, 0);
    here.counts("echo", "they take all", |q| q["completed"] == count + 120);
    let has_stalled = new[0].log().contains("none has started for a while");
    assert!(
        !has_stalled || small_or_full(true, false),
        "{}",
        new[0].log()
    );
    assert_eq!(here.run(&["run", "--share", "0"]).status.code(), Some(2));
}
