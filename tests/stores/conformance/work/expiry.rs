//! An id is free when its job has really expired, and not when a time has passed.

use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::{DueTime, JobState, NewJob, OnConflict};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::{ClaimedJob, EnqueueDisposition, EnqueueJobs, IdRetention, Settlement, Store};

use super::cancels::{WRITING, lose_runner};
use crate::fixture::*;

/// Enqueues and claims a job whose deadline passes right afterwards.
async fn claimed_just_in_time(hand: &mut ManualRunner<'_>, kind: &str) -> ClaimedJob {
    for attempt in 0.. {
        let mut job = job_with_id(kind, &format!("job-{attempt}"));
        job.meta
            .push((META_DEADLINE.to_owned(), (50_u64 << attempt).to_string()));
        enqueue_one(hand.store, &job).await;

        let claimed = hand.claim_one(kind).await;
        let deadline_ms = claimed.job.deadline_ms().expect("a deadline");
        let now_ms = hand.store.counts().await.expect("counts").now_ms;
        if now_ms <= deadline_ms {
            pass(hand.store, deadline_ms - now_ms + 1).await;
            return claimed;
        }
    }
    unreachable!("the deadlines grow")
}

async fn repeat(store: &dyn Store, job: &ClaimedJob) -> EnqueueDisposition {
    let again = NewJob {
        id: Some(job.job.id.clone()),
        ..NewJob::new(job.job.kind.clone())
    };
    store.enqueue(&[again]).await.expect("an answer")[0].disposition
}

fn unanswered_commit(job: &ClaimedJob) -> Settlement {
    let message = Some("connection lost".to_owned());
    with_doubt(job, Outcome::Released { message }, true)
}

pub async fn a_job_that_has_failed_or_snoozed_frees_its_id_at_its_deadline<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");

    let quoting = Outcome::Retry {
        reason: FailureReason::Error,
        message: "the bank timed out; it may have committed".to_owned(),
        delay_ms: 0,
    };

    for (kind, outcome) in [
        ("a", retry(0)),
        ("b", Outcome::Snoozed { delay_ms: 0 }),
        ("c", quoting),
    ] {
        let running = claimed_just_in_time(&mut hand, kind).await;
        assert_eq!(repeat(store, &running).await, EnqueueDisposition::Kept);

        hand.settle(&running, outcome).await;
        assert_eq!(repeat(store, &running).await, EnqueueDisposition::Created);
        assert_eq!(
            hand.claim(&[kind], 2).await.len(),
            2,
            "the new job waits for nothing"
        );
    }
}

pub async fn an_expired_job_keeps_its_id_after_any_crash<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let writing = claimed_just_in_time(&mut hand, WRITING).await;
    let other = claimed_just_in_time(&mut hand, "other").await;

    lose_runner(store).await;
    assert_eq!(repeat(store, &writing).await, EnqueueDisposition::Kept);
    assert_eq!(repeat(store, &other).await, EnqueueDisposition::Kept);
}

pub async fn a_failure_after_an_unanswered_commit_frees_the_id<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let first = claimed_just_in_time(&mut hand, "a").await;
    hand.settle_all(&[unanswered_commit(&first)]).await;

    let waiting_for_database = hand.claim_one("a").await;
    hand.settle(&waiting_for_database, Outcome::Snoozed { delay_ms: 0 })
        .await;
    assert_eq!(repeat(store, &first).await, EnqueueDisposition::Kept);

    let without_receipt = hand.claim_one("a").await;
    hand.settle_all(&[with_doubt(&without_receipt, retry(0), false)])
        .await;
    assert_eq!(repeat(store, &first).await, EnqueueDisposition::Created);
}

pub async fn a_job_that_may_have_committed_keeps_its_id_until_a_runner_ends_it_as_expired<
    B: Fixture,
>(
    fixture: B,
) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let running = claimed_just_in_time(&mut hand, "a").await;
    assert_eq!(repeat(store, &running).await, EnqueueDisposition::Kept);

    hand.settle_all(&[unanswered_commit(&running)]).await;
    assert_eq!(repeat(store, &running).await, EnqueueDisposition::Kept);

    let late = hand.claim_one("a").await;
    let outcome = Outcome::NotStarted {
        reason: FailureReason::Expired,
        message: "too late".to_owned(),
    };
    let expired = Settlement {
        run: None,
        id_memory: IdRetention {
            age_ms: 0,
            ..IdRetention::default()
        },
        ..settlement(&late, outcome)
    };
    hand.settle_all(&[expired]).await;
    let ended = view(store, &late.job.id).await;
    assert_eq!((ended.state, ended.attempt), (JobState::Cancelled, 0));
    assert_eq!(ended.history.last().map(|event| event.attempt), Some(0));
    assert_eq!(repeat(store, &running).await, EnqueueDisposition::Created);
}

pub async fn a_cancelled_job_keeps_its_id_beyond_its_deadline<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let running = claimed_just_in_time(&mut hand, "a").await;

    hand.settle(&running, Outcome::Cancelled).await;
    assert_eq!(repeat(store, &running).await, EnqueueDisposition::Conflict);
}

pub async fn a_job_that_never_started_frees_its_id_at_its_deadline<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut job = job_with_id("a", "x");
    job.meta.push((META_DEADLINE.to_owned(), "20".to_owned()));
    enqueue_one(store, &job).await;
    pass(store, 21).await;

    let replies = store.enqueue(&[job]).await.expect("an answer");
    assert_eq!(replies[0].disposition, EnqueueDisposition::Created);
}

pub async fn debounce_beyond_the_deadline_is_a_conflict<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut job = job_with_id("a", "x");
    job.meta
        .push((META_DEADLINE.to_owned(), SOON_MS.to_string()));
    enqueue_one(store, &job).await;

    let too_late = NewJob {
        due: DueTime::In(2 * SOON_MS),
        on_conflict: OnConflict::Reschedule,
        ..job_with_id("a", "x")
    };
    let replies = store.enqueue(&[too_late]).await.expect("an answer");
    assert_eq!(replies[0].disposition, EnqueueDisposition::Conflict);
}
