//! Runners in containers: the same name, the same host name, both process number 1.

use crate::runners::stopping_early::{children, is_alive};
use hourhand_harness::gate::{HELD, JobGate};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        a_live_twin_in_another_container_is_not_robbed;
    Sqlite:
        a_container_that_starts_again_takes_its_jobs_back;
}

const TWIN: [&str; 2] = ["--name", "runner-0"];

fn with(state_dir: &str) -> Vec<&str> {
    TWIN.iter()
        .copied()
        .chain(["--state-dir", state_dir])
        .collect()
}

/// Its twins start beside it: one with a state directory of its own, one on the same volume.
fn a_live_twin_in_another_container_is_not_robbed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let Some(first) = here.runner_as_pid_1(&with("volume")) else {
        return;
    };
    gate.hold(3);
    let apart = here.runner_as_pid_1(&with("another-volume"));
    let beside = here.runner_as_pid_1(&with("volume"));
    gate.open();
    here.counts(HELD, "all complete", |q| q["completed"] == 3);
    for job in here.all_jobs(&[]) {
        assert_eq!(
            (&job["attempt"], &job["crashes"]),
            (&1.into(), &0.into()),
            "{job:#}"
        );
    }
    drop((first, apart, beside));
}

/// On the same volume without waiting for the lease, on another one after the lease.
fn a_container_that_starts_again_takes_its_jobs_back(on: StoreKind) {
    for (again_with, lease) in [("volume", "1h"), ("another-volume", "2s")] {
        let store = on.start();
        let here = Hourhand::patient(&store.url(), &[]);
        let gate = JobGate::new(&here);
        let Some(mut first) =
            here.runner_as_pid_1(&[with("volume"), vec!["--lease", lease]].concat())
        else {
            return;
        };
        let id = gate.enqueue(&[]);
        gate.started(1);
        let inside = children(first.child.id());
        first.kill();
        eventually("what was in the container is gone too", || {
            (!inside.iter().any(|pid| is_alive(*pid))).then_some(())
        });
        let _again = here.runner_as_pid_1(&with(again_with)).expect("as before");
        gate.started(2);
        gate.open();
        let job = here.job_in(&id, "completed");
        assert_eq!(
            (&job["attempt"], &job["crashes"]),
            (&2.into(), &1.into()),
            "{job:#}"
        );
    }
}
