//! The store comes back without some of what it was told, and a runner finds its jobs with another.

use crate::runners::recovery::outcomes_are_rejected;
use hourhand_harness::gate::{HELD, JobGate};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    runners_restore_in_flight_jobs_to_an_emptied_store
    a_store_that_went_back_starts_nothing_twice
}

on_one_store! {
    Sqlite:
        jobs_that_another_took_meanwhile_are_stopped;
}

/// Lets all runs end. Each of these jobs must complete with the only run that it has had.
#[track_caller]
fn all_ran_once(here: &Hourhand, gate: &JobGate<'_>, ids: &[String]) {
    gate.open();
    for id in ids {
        let job = here.job_in(id, "completed");
        assert_eq!(
            (&job["attempt"], &job["crashes"]),
            (&1.into(), &0.into()),
            "{job:#}"
        );
        let started = job["history"]
            .as_array()
            .expect("events")
            .iter()
            .filter(|e| e["event"] == "started");
        assert_eq!(started.count(), 1, "{job:#}");
    }
    assert_eq!(gate.starts().len(), ids.len());
}

/// The one line that says what was offered to the store, and what became of it.
fn offered(runner: &Runner) -> String {
    let log = eventually("it says what it offered", || {
        Some(runner.log()).filter(|log| log.contains("store lost data"))
    });
    let lines: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("store lost data"))
        .collect();
    assert_eq!(lines.len(), 1, "{log}");
    lines[0].to_owned()
}

fn runners_restore_in_flight_jobs_to_an_emptied_store(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    let gate = JobGate::new(&here);
    let arguments = ["--concurrency", "2"];
    let mut one = here.runner(&[&arguments[..], &["--state-dir", "one"]].concat());
    let two = here.runner(&[&arguments[..], &["--state-dir", "two"]].concat());
    let ids = [&[][..], &["--id", "chosen"], &["--priority", "high"], &[]]
        .map(|flags| gate.enqueue(flags));
    gate.started(4);
    store.wipe();
    // These get the first numbers again.
    let fresh: Vec<String> = (0..3)
        .map(|_| here.ok(&["enqueue", "nonce", "null"]).trim().to_owned())
        .collect();
    for runner in [&one, &two] {
        let line = offered(runner);
        assert!(
            line.contains("restored=2") && line.contains("taken=0"),
            "{line}"
        );
    }
    all_ran_once(&here, &gate, &ids);
    for id in &fresh {
        here.job_in(id, "completed");
    }
    for runner in [&one, &two] {
        assert!(
            !runner.log().contains("outcomes rejected"),
            "{}",
            runner.log()
        );
    }
    // The store has another name now, under which a restart finds what this one leaves.
    drop(two);
    gate.hold(1);
    one.kill();
    let _again = here.runner(&[&arguments[..], &["--state-dir", "one"]].concat());
    gate.started(6);
}

fn a_store_that_went_back_starts_nothing_twice(on: StoreKind) {
    let mut store = on.start_durable();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    let gate = JobGate::without_handler(&here);
    let runner = here.runner(&["--lease", "2s"]);
    // The backup has three jobs as due, and lacks two.
    let mut ids = Vec::from(["ends-1", "runs-on", "ends-2"].map(|id| gate.enqueue(&["--id", id])));
    let backup = store.backup();
    ids.extend([gate.enqueue(&["--id", "ends-3"]), gate.enqueue(&[])]);
    gate.install();
    gate.started(5);
    if on == StoreKind::Redis {
        // Some end while the store is away, some run on when it is back.
        store.begin_outage();
        gate.open_for("ends-");
        gate.ended(3);
        runner.logs("out of touch");
    }
    store.restore(&backup);
    here.ok(&["enqueue", "nonce", "null", "--wait"]);
    let line = offered(&runner);
    assert!(
        line.contains("restored=5") && line.contains("taken=0"),
        "{line}"
    );
    all_ran_once(&here, &gate, &ids);
    for id in &ids {
        assert!(
            here.ok(&["job", "logs", id]).contains("the run ends"),
            "the last word of its log is there"
        );
    }
    let counts = here.counts(HELD, "all are settled", |q| q["running"] == 0);
    assert_eq!(
        (&counts["completed_total"], &counts["failed_total"]),
        (&5.into(), &0.into()),
        "{counts:#}"
    );
    assert!(
        !runner.log().contains("outcomes rejected"),
        "{}",
        runner.log()
    );
}

fn jobs_that_another_took_meanwhile_are_stopped(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let stalled = here.runner(&["--state-dir", "s1", "--lease", "2s"]);
    gate.hold(3);
    here.freeze(&stalled);
    let other = here.runner(&["--state-dir", "s2"]);
    gate.started(6);
    stalled.signal(libc::SIGCONT);
    // Its own runs never end by themselves.
    outcomes_are_rejected(&stalled, 3);
    assert!(
        !stalled.log().contains("store lost data"),
        "{}",
        stalled.log()
    );
    let jobs = here.all_jobs(&["--state", "running"]);
    assert_eq!(jobs.len(), 3);
    assert!(jobs.iter().all(|job| job["attempt"] == 2), "{jobs:#?}");
    drop(other);
}
