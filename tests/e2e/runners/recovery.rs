//! Runners that die, stall and come back.

use std::time::Duration;

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    frozen_runner_cannot_settle_reclaimed_jobs
}

on_one_store! {
    Redis:
        a_job_that_ends_in_order_now_and_then_outlives_any_number_of_kills
        a_live_twin_of_the_same_name_is_not_robbed;
    Sqlite:
        a_long_lease_counts_for_others_with_a_short_one
        frozen_runner_settles_jobs_that_were_not_reclaimed;
}

fn a_long_lease_counts_for_others_with_a_short_one(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let first = here.runner(&["--lease", "1h", "--state-dir", "s1"]);
    gate.hold(3);
    let _second = here.runner(&["--lease", "1s", "--state-dir", "s2"]);
    here.freeze(&first);
    std::thread::sleep(Duration::from_secs(3));
    first.signal(libc::SIGCONT);
    gate.all_complete(3, 1);
}

fn a_job_that_ends_in_order_now_and_then_outlives_any_number_of_kills(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    here.ok(&[
        "enqueue",
        "nap",
        r#"{"ms":3600000}"#,
        "--id",
        "x",
        "--max-attempts",
        "100",
    ]);
    let reaches = |state: &str, attempt: u32| {
        eventually(&format!("attempt {attempt} is {state}"), || {
            let job = here.job("x");
            assert_ne!(job["state"], "dead", "{job:#}");
            (job["state"] == state && job["attempt"] == attempt).then_some(job)
        })
    };
    // A third crash in a row would end the job.
    for before in [0, 3] {
        here.manifest("nap", "timeout = '1h'");
        for attempt in [1, 2] {
            let mut runner = here.runner(&[]);
            reaches("running", before + attempt);
            runner.kill();
        }
        here.manifest(
            "nap",
            "timeout = '50ms'\nretry = { base = '1h', max = '1h' }",
        );
        let mut runner = here.runner(&[]);
        assert_eq!(
            reaches("scheduled", before + 3)["crashes"],
            0,
            "it is forgiven"
        );
        runner.stop();
        here.ok(&["job", "reschedule", "x", "--delay", "0s"]);
    }
}

fn a_live_twin_of_the_same_name_is_not_robbed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let _first = here.runner(&["--name", "twin"]);
    gate.hold(3);
    let _second = here.runner(&["--name", "twin"]);
    gate.all_complete(3, 1);
}

fn frozen_runner_cannot_settle_reclaimed_jobs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let stalled = here.runner(&["--state-dir", "s1", "--lease", "2s"]);
    gate.hold(3);
    here.freeze(&stalled);
    // These runs end as soon as their runner goes on.
    gate.open();
    let _other = here.runner(&["--state-dir", "s2"]);
    gate.started(6);
    stalled.signal(libc::SIGCONT);
    outcomes_are_rejected(&stalled, 3);
    gate.all_complete(3, 2);
}

/// Waits until the runner has logged so many rejected outcomes.
pub(crate) fn outcomes_are_rejected(runner: &Runner, count: u32) {
    eventually("the late outcomes are rejected", || {
        let log = runner.log();
        let rejected = log
            .lines()
            .filter(|line| line.contains("outcomes rejected"));
        let jobs =
            rejected.filter_map(|line| line.split("jobs=").nth(1)?.trim().parse::<u32>().ok());
        (jobs.sum::<u32>() == count).then_some(())
    });
}

fn frozen_runner_settles_jobs_that_were_not_reclaimed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let stalled = here.runner(&["--lease", "2s"]);
    gate.hold(3);
    here.freeze(&stalled);
    gate.open();
    // Longer than its lease.
    std::thread::sleep(Duration::from_secs(3));
    stalled.signal(libc::SIGCONT);
    gate.all_complete(3, 1);
}
