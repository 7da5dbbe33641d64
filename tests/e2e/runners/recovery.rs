//! Runners that die, stall and come back.

use std::time::Duration;

use hourhand::clock::wall_us;

use crate::harness::backing::{Backing, StoreKind, on_both_stores, on_one_store};
use crate::harness::gate::{Gate, HELD};
use crate::harness::hourhand::{Hourhand, Runner};
use crate::harness::waiting::{PATIENCE, eventually};

on_both_stores! {
    the_jobs_of_a_killed_runner_run_again_after_its_lease
    a_stopped_runner_cannot_settle_what_another_took
    a_runner_whose_registration_was_deleted_recovers_all_the_same
}

on_one_store! {
    Redis:
        a_short_lease_counts_for_others_with_a_long_one
        a_job_that_ends_in_order_now_and_then_outlives_any_number_of_kills
        a_live_twin_of_the_same_name_is_not_robbed;
    Sqlite:
        a_long_lease_counts_for_others_with_a_short_one
        a_restart_on_the_same_host_takes_its_jobs_back_at_once
        a_stopped_runner_settles_what_nobody_took;
}

/// Waits for so many starts, and lets all runs end. Each of the three jobs must complete once, in this attempt.
#[track_caller]
fn all_complete(here: &Hourhand, gate: &Gate<'_>, attempt: usize) {
    gate.started(3 * attempt);
    gate.open();
    here.counts(HELD, "all complete", PATIENCE, |q| q["completed"] == 3);
    for job in here.all_jobs(&[]) {
        assert!(
            job["attempt"] == attempt && job["crashes"] == attempt - 1,
            "{job:#}"
        );
        assert_eq!(
            job["history"]
                .to_string()
                .matches(r#""event":"completed""#)
                .count(),
            1,
            "{job:#}"
        );
    }
    assert_eq!(gate.starts().len(), 3 * attempt);
}

/// Kills a runner with one lease, and lets a runner with another lease and another state directory take its jobs.
fn taken_over(on: StoreKind, [first_s, second_s]: [u64; 2], meanwhile: impl FnOnce(&Backing)) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = Gate::new(&here);
    let mut first = here.runner(&["--lease", &format!("{first_s}s"), "--state-dir", "s1"]);
    gate.hold(3);
    first.kill();
    meanwhile(&store);
    let earliest_us = wall_us() + first_s * 1_000_000;
    let _second = here.runner(&["--lease", &format!("{second_s}s"), "--state-dir", "s2"]);
    all_complete(&here, &gate, 2);
    let again = &gate.starts()[3..];
    assert!(
        again.iter().all(|(_, at_us)| *at_us >= earliest_us),
        "{again:?} before {earliest_us}"
    );
}

fn the_jobs_of_a_killed_runner_run_again_after_its_lease(on: StoreKind) {
    taken_over(on, [5, 5], |_| ());
}

fn a_short_lease_counts_for_others_with_a_long_one(on: StoreKind) {
    taken_over(on, [2, 3_600], |_| ());
}

fn a_runner_whose_registration_was_deleted_recovers_all_the_same(on: StoreKind) {
    taken_over(on, [5, 5], Backing::forget_sessions);
}

fn a_long_lease_counts_for_others_with_a_short_one(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = Gate::new(&here);
    let first = here.runner(&["--lease", "1h", "--state-dir", "s1"]);
    gate.hold(3);
    let _second = here.runner(&["--lease", "1s", "--state-dir", "s2"]);
    here.freeze(&first);
    std::thread::sleep(Duration::from_secs(3));
    first.signal(libc::SIGCONT);
    all_complete(&here, &gate, 1);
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
        eventually(&format!("attempt {attempt} is {state}"), PATIENCE, || {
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

/// The lease outlasts the test.
fn a_restart_on_the_same_host_takes_its_jobs_back_at_once(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = Gate::new(&here);
    let mut first = here.runner(&["--name", "runner-0"]);
    gate.hold(3);
    first.kill();
    let _again = here.runner(&["--name", "runner-0"]);
    all_complete(&here, &gate, 2);
}

fn a_live_twin_of_the_same_name_is_not_robbed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = Gate::new(&here);
    let _first = here.runner(&["--name", "twin"]);
    gate.hold(3);
    let _second = here.runner(&["--name", "twin"]);
    all_complete(&here, &gate, 1);
}

fn a_stopped_runner_cannot_settle_what_another_took(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = Gate::new(&here);
    let stalled = here.runner(&["--state-dir", "s1", "--lease", "2s"]);
    gate.hold(3);
    here.freeze(&stalled);
    // These runs end as soon as their runner goes on.
    gate.open();
    let _other = here.runner(&["--state-dir", "s2"]);
    gate.started(6);
    stalled.signal(libc::SIGCONT);
    outcomes_are_rejected(&stalled, 3);
    all_complete(&here, &gate, 2);
}

/// Waits until the runner has logged so many rejected outcomes.
pub(crate) fn outcomes_are_rejected(runner: &Runner, count: u32) {
    eventually("the late outcomes are rejected", PATIENCE, || {
        let log = runner.log();
        let rejected = log
            .lines()
            .filter(|line| line.contains("outcomes rejected"));
        let jobs =
            rejected.filter_map(|line| line.split("jobs=").nth(1)?.trim().parse::<u32>().ok());
        (jobs.sum::<u32>() == count).then_some(())
    });
}

fn a_stopped_runner_settles_what_nobody_took(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = Gate::new(&here);
    let stalled = here.runner(&["--lease", "2s"]);
    gate.hold(3);
    here.freeze(&stalled);
    gate.open();
    // Longer than its lease.
    std::thread::sleep(Duration::from_secs(3));
    stalled.signal(libc::SIGCONT);
    all_complete(&here, &gate, 1);
}
