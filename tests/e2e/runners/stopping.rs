//! SIGTERM in its variants.

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    stop_during_an_outage_ends_after_the_grace_period_and_reports_it
}

on_one_store! {
    Redis:
        a_second_signal_gives_the_jobs_back_and_ends_it_now;
}

fn a_second_signal_gives_the_jobs_back_and_ends_it_now(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let mut runner = here.runner(&["--grace", "1h"]);
    here.ok(&["enqueue", "nap", r#"{"ms":3600000}"#, "--id", "long"]);
    here.job_in("long", "running");
    runner.signal(libc::SIGTERM);
    runner.logs("the runner stops");
    // Signals in the first second count as the first one.
    eventually("it takes a second signal", || {
        runner.signal(libc::SIGTERM);
        runner.log().contains("second stop signal").then_some(())
    });
    assert_eq!(runner.wait().code(), Some(0));
    let long = here.job("long");
    assert_eq!(
        (&long["state"], &long["attempt"], &long["crashes"]),
        (&"ready".into(), &0.into(), &0.into())
    );
}

fn stop_during_an_outage_ends_after_the_grace_period_and_reports_it(on: StoreKind) {
    let mut store = on.start_durable();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let mut runner = here.runner(&["--grace", "200ms"]);
    gate.enqueue(&["--id", "n"]);
    gate.started(1);
    store.begin_outage();
    runner.signal(libc::SIGTERM);
    assert_eq!(runner.wait().code(), Some(5));
    // What could not be told is taken over at once by the next runner of this host.
    store.end_outage();
    let _again = here.runner(&[]);
    gate.started(2);
    gate.open();
    let job = here.job_in("n", "completed");
    assert_eq!(job["attempt"], 2, "{job:#}");
}

#[test]
fn a_stop_before_the_store_was_ever_there_is_clean() {
    let here = Hourhand::patient(&format!("redis://127.0.0.1:{}", free_port()), &["echo"]);
    let mut runner = here.runner_unready(&[]);
    runner.logs("store");
    runner.signal(libc::SIGTERM);
    assert_eq!(runner.wait().code(), Some(0));
}
