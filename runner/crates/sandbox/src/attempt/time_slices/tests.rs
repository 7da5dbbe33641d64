use tokio::time::sleep;

use super::*;
use crate::limits::kernel::thread_cpu_time;

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_core_extends_the_deadline_and_a_call_does_not() {
    let scheduler = CoreScheduler::new(1);
    let job = GuestJob::default();
    let started_at = monotonic();
    let activity = GuestActivity::until(started_at + MINUTE);
    let mut slicer = TimeSlicer::new(&scheduler, &job, &activity, started_at);

    let turn_of_neighbour = scheduler.request_turn("other", 1, TurnRank::Computing);
    let neighbour = async {
        sleep(5 * MINUTE).await;
        assert_eq!(activity.clock.deadline(), monotonic() + MINUTE);
        drop(turn_of_neighbour);

        sleep(MINUTE / 4).await;
        let mut request = scheduler.request_turn("other", 1, TurnRank::Computing);
        assert!(request.try_recv().is_ok(), "a guest has no core in a call");
    };
    let guest = Box::pin(async {
        activity.preempt().await;
        activity.begin_request();
        sleep(MINUTE / 2).await;
    });
    tokio::join!(slicer.run(guest), neighbour);

    let spent = slicer.finish();
    assert_eq!(spent.core_wait, 5 * MINUTE);
    assert_eq!(spent.main_activity(), "waiting for a server");
    assert_eq!(activity.clock.deadline(), started_at + 6 * MINUTE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_during_the_slice_of_a_computing_guest() {
    let attempt = async {
        let scheduler = CoreScheduler::new(1);
        let job = GuestJob::default();
        let activity = GuestActivity::until(monotonic());
        let mut slicer = TimeSlicer::new(&scheduler, &job, &activity, monotonic());

        let guest = Box::pin(async {
            let until = thread_cpu_time() + 2 * LONG_COMPUTATION;
            while thread_cpu_time() < until {}
            activity.preempt().await;

            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send("ran") });
            receiver.recv_timeout(MINUTE)
        });
        slicer.run(guest).await
    };

    assert_eq!(tokio::spawn(attempt).await.unwrap(), Ok("ran"));
}

#[tokio::test]
async fn time_in_which_the_thread_has_no_core_extends_the_deadline_and_is_not_cpu_time() {
    let scheduler = CoreScheduler::new(1);
    let job = GuestJob::default();
    let activity = GuestActivity::until(monotonic() + 60 * MINUTE);
    let mut slicer = TimeSlicer::new(&scheduler, &job, &activity, monotonic());

    let without_core = Duration::from_millis(100);
    let guest = Box::pin(async {
        std::thread::sleep(without_core);
        activity.preempt().await;
    });
    let cpu_time_before = thread_cpu_time();
    slicer.run(guest).await;

    assert!(slicer.finish().cpu <= thread_cpu_time() - cpu_time_before);
    assert!(activity.clock.time_paused() > without_core / 2);
}
