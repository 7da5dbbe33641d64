//! Jobs start when they are due, by priority, and not after their deadline.

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::Hourhand;

use crate::STORE;

#[test]
fn an_idle_runner_wakes_for_jobs_of_before_and_of_others_and_never_early() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["enqueue", "echo", "1", "--id", "before", "--delay", "2s"]);
    let runner = here.runner(&[]);
    here.ok(&["enqueue", "echo", "1", "--id", "far", "--delay", "1h"]);
    here.ok(&["enqueue", "echo", "1", "--id", "idle", "--delay", "500ms"]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--id",
        "other",
        "--delay",
        "700ms",
        "--queue",
        "elsewhere",
    ]);
    for id in ["idle", "other", "before"] {
        let job = here.job_in(id, "completed");
        assert!(
            job["started_at"].as_str() >= job["due_at"].as_str(),
            "{job:#}"
        );
    }
    assert_eq!(here.job("far")["state"], "scheduled");
    drop(runner);
}

#[test]
fn priorities_hold_for_delayed_jobs() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let _runner = here.runner(&["--concurrency", "1"]);
    for id in ["first", "low"] {
        gate.enqueue(&["--id", id, "--priority", "low"]);
    }
    gate.started(1);
    gate.enqueue(&["--id", "high", "--priority", "high", "--delay", "200ms"]);
    here.job_in("high", "ready");
    gate.open();
    assert_eq!(gate.started(2), ["first", "high"]);
}

#[test]
fn no_job_starts_after_its_deadline() {
    let store = STORE.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.ok(&["enqueue", "echo", "1", "--id=expires", "--deadline=1s"]);
    here.ok(&["enqueue", "echo", "2", "--id=runs", "--deadline=1h"]);
    std::thread::sleep(std::time::Duration::from_millis(1_100));

    here.ok(&["run", "--until-idle"]);

    let expired = here.job("expires");
    assert_eq!(expired["state"], "cancelled", "{expired:#}");
    assert_eq!(expired["error"]["reason"], "expired", "{expired:#}");
    assert_eq!(here.job("runs")["state"], "completed");
}
