use super::*;
use crate::tests::{TestRunner, pass_ms, unavailable};

const SETTLE: &str = "settle";

fn refused() -> StoreError {
    StoreError::refused("foreign data".to_owned())
}

/// A runner whose outcome writer finds the completions of these jobs at the test's next `await`.
async fn with_completed_jobs(ids: &[&str]) -> TestRunner {
    let mut runner = TestRunner::with_running_jobs(ids).await;
    for id in ids {
        runner.complete(id);
    }
    runner.spawn_outcome_writer();
    runner
}

#[tokio::test]
async fn outcomes_share_one_call_which_follows_their_logs() {
    let mut runner = TestRunner::with_running_jobs(&["a", "b"]).await;
    runner.running_job("a").log.warn("a line");
    runner.complete("a");
    runner.complete("b");
    runner.spawn_outcome_writer();

    pass_ms(100).await;
    assert_eq!(runner.store.take_calls(), ["write_logs", SETTLE]);
    assert_eq!(runner.stored_state("a").await, "completed");
    assert_eq!(runner.stored_state("b").await, "completed");
    assert_eq!(runner.ids_in_flight(), [""; 0]);
}

#[tokio::test]
async fn an_outcome_outlasts_an_outage_and_the_closing_of_its_channel() {
    let mut runner = TestRunner::with_running_jobs(&["a"]).await;
    runner.store.keep_failing(SETTLE, unavailable());
    let writer = runner.spawn_outcome_writer();
    runner.complete("a");
    runner.parts.executor.close();

    pass_ms(300_000).await;
    assert_eq!(runner.ids_in_flight(), ["a"]);
    assert!(runner.parts.shared.store_handle.health.is_failing());
    assert!(!writer.is_finished());

    runner.store.recover();
    pass_ms(1_100).await;
    assert_eq!(runner.stored_state("a").await, "completed");
    assert!(!runner.parts.shared.store_handle.health.is_failing());
    assert!(writer.is_finished());
}

#[tokio::test]
async fn an_outcome_whose_reply_was_lost_is_sent_again() {
    let runner = with_completed_jobs(&["a"]).await;
    runner.store.lose_next_reply(SETTLE);

    pass_ms(1_000).await;
    assert_eq!(runner.store.take_calls(), [SETTLE, SETTLE]);
    assert_eq!(runner.stored_state("a").await, "completed");
    assert_eq!(runner.ids_in_flight(), [""; 0]);
}

#[tokio::test]
async fn a_refused_outcome_delays_no_other_and_is_retried() {
    let runner = with_completed_jobs(&["a", "b"]).await;
    // The batch, and then `a` alone.
    runner.store.fail_next(SETTLE, 2, refused());

    pass_ms(10).await;
    assert_eq!(runner.stored_state("a").await, "running");
    assert_eq!(runner.stored_state("b").await, "completed");

    pass_ms(1_000).await;
    assert_eq!(runner.stored_state("a").await, "completed");
}

#[tokio::test]
async fn many_refused_outcomes_block_their_lane_until_the_store_accepts_one() {
    let ids: [&str; REFUSED_MAX] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    let runner = with_completed_jobs(&ids).await;
    runner.store.keep_failing(SETTLE, refused());
    pass_ms(100).await;

    runner.enqueue(&["next"], 0).await;
    runner.spawn_claimer();
    tokio::spawn(runner.parts.lease_recovery().run());
    pass_ms(10_000).await;
    assert_eq!(runner.stored_state("next").await, "ready");

    runner.store.recover();
    pass_ms(10_000).await;
    assert_eq!(runner.ids_in_flight(), ["next"]);
}

#[tokio::test]
async fn an_invalid_completion_becomes_a_dead_letter_alone() {
    let runner = with_completed_jobs(&["a", "b"]).await;
    // The batch, and then `a` alone.
    runner
        .store
        .fail_next(SETTLE, 2, StoreError::Invalid("too large".to_owned()));

    pass_ms(100).await;
    let dead_letter = runner.stored_job("a").await.expect("a job");
    assert_eq!(dead_letter.state_word(), "dead");
    assert_eq!(
        dead_letter.error.expect("an error").message,
        "the store does not accept the jobs and state that it wrote: too large"
    );
    assert_eq!(runner.stored_state("b").await, "completed");
}

#[tokio::test]
async fn an_outcome_is_written_after_its_job_is_restored_to_an_emptied_store() {
    let runner = with_completed_jobs(&["a"]).await;
    runner.store.lose_all_data();

    pass_ms(100).await;
    assert_eq!(runner.stored_state("a").await, "completed");
    assert_eq!(runner.ids_in_flight(), [""; 0]);
}

#[tokio::test]
async fn after_a_failed_call_an_event_runs_again_and_a_plain_job_completes() {
    let mut runner = TestRunner::with_running_jobs(&["event", "plain"]).await;
    runner.end("event", Outcome::EventCompleted { result: "1".into() });
    runner.complete("plain");
    runner.store.fail_next(SETTLE, 1, unavailable());
    runner.spawn_outcome_writer();

    pass_ms(1_000).await;
    assert_eq!(runner.stored_state("event").await, "ready");
    assert_eq!(runner.stored_state("plain").await, "completed");
}
