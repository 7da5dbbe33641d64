use super::*;
use crate::tests::{TestRunner, pass_ms, unavailable};

async fn reported_claim_error(runner: &TestRunner) -> Option<String> {
    let report = runner.reported().await.report.expect("a report");
    report.obstacles.claims
}

#[tokio::test]
async fn a_claim_takes_only_as_many_jobs_as_slots_are_free() {
    let mut runner = TestRunner::with_slots(2).await;
    runner.enqueue(&["a", "b", "c", "d"], 0).await;
    runner.spawn_claimer();
    runner.spawn_outcome_writer();

    pass_ms(10_300).await;
    assert_eq!(runner.ids_in_flight(), ["a", "b"]);
    assert_eq!(runner.stored_state("c").await, "ready");

    // The free slot wakes the claimer, long before its next poll.
    runner.complete("a");
    pass_ms(50).await;
    assert_eq!(runner.ids_in_flight(), ["b", "c"]);
}

#[tokio::test]
async fn a_delayed_job_is_claimed_at_its_due_time_and_not_long_before() {
    let runner = TestRunner::with_slots(1).await;
    runner.enqueue(&["a"], 61_500).await;
    runner.spawn_claimer();

    pass_ms(61_500 - 2 * LOOK_AHEAD_MS_MAX).await;
    assert_eq!(runner.ids_in_flight(), [""; 0]);

    // Tokio rounds each sleep up to a millisecond.
    pass_ms(2 * LOOK_AHEAD_MS_MAX + 2).await;
    assert_eq!(runner.ids_in_flight(), ["a"]);
}

#[tokio::test]
async fn no_claim_is_sent_before_a_heartbeat_has_succeeded() {
    let runner = TestRunner::with_slots(1).await;
    runner.enqueue(&["a"], 0).await;
    runner.store.keep_failing("heartbeat", unavailable());
    runner.spawn_claimer();

    pass_ms(10_000).await;
    assert!(!runner.store.take_calls().contains(&"claim"));

    runner.store.recover();
    pass_ms(1_100).await;
    assert_eq!(runner.ids_in_flight(), ["a"]);
}

#[tokio::test]
async fn a_failing_claim_is_retried_and_reported_until_it_succeeds() {
    let runner = TestRunner::with_slots(2).await;
    let shared = &runner.parts.shared;
    runner.enqueue(&["a"], 0).await;
    runner.store.keep_failing("claim", unavailable());
    runner.spawn_claimer();

    pass_ms(60_000).await;
    assert_eq!(runner.status.claims.error(), Some(unavailable()));
    assert_eq!(
        shared.store_handle.health.current_error(),
        Some(unavailable())
    );
    assert_eq!(
        reported_claim_error(&runner).await,
        Some(unavailable().to_string())
    );
    assert_eq!(shared.session.lost_claims(), 0, "these calls had no effect");
    assert!(!shared.session.is_claiming());

    runner.store.recover();
    pass_ms(1_100).await;
    assert_eq!(runner.ids_in_flight(), ["a"]);
    assert_eq!(runner.status.claims.check_ready(), Ok(()));
    assert_eq!(shared.store_handle.health.current_error(), None);
    assert_eq!(reported_claim_error(&runner).await, None);
}

#[tokio::test]
async fn a_job_whose_claim_reply_was_lost_is_released_and_claimed_again() {
    let runner = TestRunner::with_slots(1).await;
    runner.enqueue(&["a"], 0).await;
    runner.store.lose_next_reply("claim");
    runner.spawn_claimer();

    pass_ms(1_000).await;
    assert_eq!(runner.ids_in_flight(), [""; 0]);
    assert_eq!(runner.stored_state("a").await, "running");
    assert_eq!(runner.parts.shared.session.lost_claims(), 1);

    tokio::spawn(runner.parts.lease_recovery().run());
    pass_ms(10_000).await;
    assert_eq!(runner.running_job("a").attempt, 1);
    assert!(!runner.parts.shared.session.has_unaudited_claims());
}

#[tokio::test]
async fn a_runner_that_was_declared_lost_claims_nothing() {
    let runner = TestRunner::with_slots(1).await;
    let contact = &runner.parts.shared.session.contact;
    runner.enqueue(&["a"], 0).await;
    contact.set_declared_lost(true);
    runner.spawn_claimer();

    pass_ms(10_000).await;
    assert_eq!(runner.stored_state("a").await, "ready");

    contact.set_declared_lost(false);
    pass_ms(1_100).await;
    assert_eq!(runner.ids_in_flight(), ["a"]);
}

#[tokio::test]
async fn an_idle_claimer_keeps_the_runner_ready_and_ends_at_shutdown() {
    let runner = TestRunner::with_slots(1).await;
    let claimer = runner.spawn_claimer();

    pass_ms(50_000).await;
    assert_eq!(runner.status.claims.check_ready(), Ok(()));

    runner.parts.shared.shutdown.begin();
    pass_ms(1).await;
    assert!(claimer.is_finished());
}
