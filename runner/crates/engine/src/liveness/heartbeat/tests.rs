use async_trait::async_trait;
use futures_util::FutureExt;
use hourhand_fleet::peer_reports::PeerReports;
use hourhand_sandbox::AttemptStopReason;
use parking_lot::Mutex;

use super::*;
use crate::tests::{TestRunner, pass_ms, unavailable};

/// Records its calls, and restores the jobs `released` and `abandoned` as their ids say.
struct RecordingListener {
    calls: Mutex<Vec<&'static str>>,
    lane_watcher: Arc<DueLaneWatcher>,
}

impl RecordingListener {
    fn record(&self, call: &'static str) {
        self.record_wake_up();
        self.calls.lock().push(call);
    }

    fn record_wake_up(&self) {
        if self.lane_watcher.changed().now_or_never().is_some() {
            self.calls.lock().push("claimer woken");
        }
    }

    fn take_calls(&self) -> Vec<&'static str> {
        self.record_wake_up();
        std::mem::take(&mut self.calls.lock())
    }
}

#[async_trait]
impl HeartbeatListener for RecordingListener {
    fn on_reply(&self, _: &AnsweredHeartbeat<'_>) {
        self.record("reply");
    }

    fn on_store_failure(&self) {
        self.record("failure");
    }

    fn restore_mode(&self, job: &ClaimedJob) -> Option<JobRestoreMode> {
        match job.job.id.as_str() {
            "released" => Some(JobRestoreMode::Release),
            "abandoned" => Some(JobRestoreMode::Abandon),
            _ => None,
        }
    }

    async fn on_store_confirmed(&self, _: &StoreHandle, _: &HeartbeatReply, _: &PeerReports) {
        self.record("confirmed");
    }
}

/// A sender for the runner's session that has had its first reply, and its only listener.
async fn recorded_heartbeat(runner: &TestRunner) -> (HeartbeatSender, Arc<RecordingListener>) {
    let shared = &runner.parts.shared;
    let listener = Arc::new(RecordingListener {
        calls: Mutex::default(),
        lane_watcher: shared.lane_watcher.clone(),
    });
    let heartbeat = HeartbeatSender::new(&runner.settings, shared, vec![listener.clone()]);

    heartbeat.send(None).await.expect("a reply");
    listener.take_calls();
    (heartbeat, listener)
}

#[tokio::test]
async fn a_heartbeat_reports_the_present_state_and_a_fixed_start() {
    let runner = TestRunner::with_running_jobs(&["a", "b"]).await;
    let first = runner.reported().await.info;
    assert_eq!(first.running, 2);
    assert_eq!(first.kinds, [runner.running_job("a").job.kind.clone()]);
    assert!(first.started_ms > 0);

    runner.complete("a");
    pass_ms(5_000).await;

    let second = runner.reported().await.info;
    assert_eq!(second.running, 1);
    assert_eq!(second.started_ms, first.started_ms);

    runner.parts.shared.shutdown.begin();
    let reply = runner.parts.heartbeat.send(None).await.expect("a reply");
    assert!(reply.sessions[0].info.as_ref().expect("a runner").stopping);
}

#[tokio::test]
async fn no_heartbeat_is_sent_before_the_outbox_tables_are_known() {
    let runner = TestRunner::with_slots(1).await;
    let heartbeat = &runner.parts.heartbeat;
    runner.store.fail_next("state_page", 1, unavailable());
    runner.store.take_calls();

    assert_eq!(heartbeat.send(None).await.err(), Some(unavailable()));
    assert_eq!(runner.store.take_calls(), ["state_page"]);

    heartbeat.send(None).await.expect("a reply");
    assert_eq!(runner.store.take_calls()[..2], ["state_page", "heartbeat"]);
}

#[tokio::test]
async fn the_claimer_wakes_only_after_the_listeners_have_the_reply() {
    let runner = TestRunner::with_slots(1).await;
    let (heartbeat, listener) = recorded_heartbeat(&runner).await;

    heartbeat.send(None).await.expect("a reply");
    assert_eq!(
        listener.take_calls(),
        ["reply", "confirmed", "claimer woken"]
    );

    runner.store.fail_next("heartbeat", 1, unavailable());
    assert_eq!(heartbeat.send(None).await.err(), Some(unavailable()));
    assert_eq!(listener.take_calls(), ["failure"]);
}

#[tokio::test]
async fn after_a_loss_each_job_in_flight_is_restored_by_its_mode() {
    let runner = TestRunner::with_running_jobs(&["abandoned", "plain", "released"]).await;
    let (heartbeat, _) = recorded_heartbeat(&runner).await;
    let identity = runner.parts.shared.store_handle.identity.subscribe();

    runner.store.lose_all_data();
    let reply = heartbeat.send(None).await.expect("a reply");

    let lease_lost = Some(AttemptStopReason::LeaseLost);
    for (id, state, stop_reason) in [
        ("plain", "running", None),
        ("released", "ready", lease_lost),
        ("abandoned", "missing", lease_lost),
    ] {
        assert_eq!(runner.stored_state(id).await, state, "{id}");
        assert_eq!(runner.running_job(id).stop.reason(), stop_reason, "{id}");
    }
    assert!(identity.has_changed().expect("a sender"));
    assert_eq!(*identity.borrow(), reply.identity);
}

#[tokio::test]
async fn a_failed_restore_blocks_claims_and_the_next_heartbeat_repeats_it() {
    let runner = TestRunner::with_running_jobs(&["a"]).await;
    let (heartbeat, listener) = recorded_heartbeat(&runner).await;
    runner.store.lose_all_data();
    runner.store.fail_next("offer", 1, unavailable());

    assert_eq!(heartbeat.send(None).await.err(), Some(unavailable()));
    assert_eq!(listener.take_calls(), ["reply", "failure"]);
    assert_eq!(heartbeat.loss_recovery.trusted_beat(), None);

    let reply = heartbeat.send(None).await.expect("a reply");
    assert_eq!(runner.stored_state("a").await, "running");
    assert_eq!(heartbeat.loss_recovery.trusted_beat(), Some(reply.beat));
    assert_eq!(heartbeat.loss_recovery.restore_count(), 1);
}

#[tokio::test]
async fn an_idle_runner_sends_a_heartbeat_each_second_and_one_on_request() {
    let runner = TestRunner::with_slots(1).await;
    tokio::spawn(runner.parts.lease_recovery().run());
    pass_ms(500).await;
    runner.store.take_calls();

    pass_ms(3_000).await;
    assert_eq!(runner.store.take_calls(), ["heartbeat"; 3]);

    runner.parts.heartbeat.request();
    pass_ms(1).await;
    assert_eq!(runner.store.take_calls(), ["heartbeat"]);
}
