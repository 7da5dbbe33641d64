//! A signal of the store reaches the claimer. No heartbeat runs here, so nothing else can find the job.

use std::time::Duration;

use hourhand_core::job::{DueTime, NewJob};
use hourhand_core::names::Name;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::time::timeout;

use super::*;
use crate::tests::TestRunner;

const HANG_TIMEOUT: Duration = Duration::from_secs(120);

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

#[tokio::test]
async fn the_signal_of_a_new_job_wakes_the_claimer_with_its_due_time() {
    let runner = TestRunner::with_slots(1).await;
    // The signals come from another thread.
    tokio::time::resume();

    let shared = &runner.parts.shared;
    let store = shared.store_handle.store.clone();
    let lane_watcher = &shared.lane_watcher;
    let monitored = LoopMonitor::default().register("wakes");
    tokio::spawn(listen_to_store(
        shared.clone(),
        runner.parts.heartbeat.clone(),
        monitored,
    ));

    timeout(HANG_TIMEOUT, lane_watcher.changed())
        .await
        .expect("a subscription begins with `Missed`");
    let requested = lane_watcher.requested_refresh();
    assert_eq!(
        (requested.reread_list, requested.recheck_all),
        (true, true),
        "all lanes are to be checked"
    );

    lane_watcher
        .read_lane_list(&*store)
        .await
        .expect("the lanes");
    assert_eq!(lane_watcher.lanes().next_check_ms(), None);

    let job = NewJob {
        queue: name("other"),
        due: DueTime::In(3_600_000),
        ..NewJob::new(name("k"))
    };
    let due_ms = store.enqueue(&[job]).await.expect("taken")[0].due_ms;
    timeout(HANG_TIMEOUT, lane_watcher.changed())
        .await
        .expect("the claimer is woken");
    assert_eq!(lane_watcher.lanes().next_check_ms(), Some(due_ms));
}
