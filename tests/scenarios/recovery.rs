//! No job is lost when a runner is killed or stopped, or when the store is unavailable.

use hourhand_core::clock::wall_us;
use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::TestStore;

use crate::STORE;

/// Kills a runner with one lease, and lets a runner with another lease and another state directory take its jobs.
fn taken_over([first_s, second_s]: [u64; 2], meanwhile: impl FnOnce(&TestStore)) {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let mut first = here.runner(&["--lease", &format!("{first_s}s"), "--state-dir", "s1"]);
    gate.hold(3);
    first.kill();
    meanwhile(&store);
    let earliest_us = wall_us() + first_s * 1_000_000;
    let _second = here.runner(&["--lease", &format!("{second_s}s"), "--state-dir", "s2"]);
    gate.all_complete(3, 2);
    let again = &gate.starts()[3..];
    assert!(
        again.iter().all(|(_, at_us)| *at_us >= earliest_us),
        "{again:?} before {earliest_us}"
    );
}

#[test]
fn the_jobs_of_a_killed_runner_run_again_after_its_lease() {
    taken_over([5, 5], |_| ());
}

#[test]
fn a_short_lease_counts_for_others_with_a_long_one() {
    taken_over([2, 3_600], |_| ());
}

#[test]
fn a_runner_whose_registration_was_deleted_recovers_all_the_same() {
    taken_over([5, 5], TestStore::delete_sessions);
}

/// The lease outlasts the test.
#[test]
fn a_restart_on_the_same_host_takes_its_jobs_back_at_once() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let mut first = here.runner(&["--name", "runner-0"]);
    gate.hold(3);
    first.kill();
    let _again = here.runner(&["--name", "runner-0"]);
    gate.all_complete(3, 2);
}

#[test]
fn a_stop_lets_jobs_finish_and_releases_those_that_outlast_the_grace_unspent() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let mut runner = here.runner(&["--grace", "1h"]);
    gate.enqueue(&["--id", "short"]);
    gate.started(1);
    // As under `timeout`, which signals its child and then the whole group. Two kinds, so that the system can't merge them.
    here.freeze(&runner);
    [libc::SIGINT, libc::SIGTERM, libc::SIGCONT]
        .into_iter()
        .for_each(|signal| runner.signal(signal));
    runner.logs("the runner stops");
    gate.open();
    assert_eq!(runner.wait().code(), Some(0));
    assert!(
        !runner.log().contains("second stop signal"),
        "{}",
        runner.log()
    );
    assert_eq!(here.job("short")["state"], "completed");

    let mut runner = here.runner(&["--grace", "200ms"]);
    gate.enqueue(&["--id", "long"]);
    gate.started(2);
    assert_eq!(runner.stop().code(), Some(0));
    let long = here.job("long");
    assert_eq!(long["state"], "ready", "{long:#}");
    assert_eq!(long["attempt"], 0, "a shut-down uses no attempt: {long:#}");
    assert_eq!(long["crashes"], 0);
    assert_eq!(
        here.json(&["runner", "list"])["items"]
            .as_array()
            .unwrap()
            .len(),
        0
    );
}

#[test]
fn a_job_that_ends_while_the_store_is_unavailable_runs_once() {
    let mut store = STORE.start_durable();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let runner = here.runner(&[]);
    gate.hold(3);

    store.begin_outage();
    gate.open();
    gate.ended(3);
    runner.logs("store unavailable");
    store.end_outage();

    gate.all_complete(3, 1);
}
