//! A cancel means an id: it reaches a hand-over, and waits for a job that may have a receipt.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_core::effects::META_PARENT;
use hourhand_core::job::{
    ConcurrencyKey, DueTime, IdReservation, JobState, Mark, NewJob, OnConflict,
};
use hourhand_core::outcome::{HISTORY_FIRST, HISTORY_LAST, Outcome};
use hourhand_store::maintain::copy::{
    CopyBaseline, CopyOptions, CopyPlan, MergeDecision, StoreInventory, merge,
};
use hourhand_store::operate::change::{CANCELLED_AT_HAND_OVER, CANCELLING};
use hourhand_store::{
    ChangeJobs, ClaimedJob, CountJobs, EnqueueDisposition, EnqueueJobs, FindJobs, JobChange,
    JobChangeOutcome, JobRestoreOutcome, LostRunner, ReclaimCounts, RepairStore, RestoreJobs,
    Retention, Store,
};

use super::commit::{children, committing};
use crate::fixture::*;
use crate::maintain::copy::copy;

/// The kind whose jobs have receipts.
pub const WRITING: &str = "a";

/// Reclaims all leases.
pub async fn lose_runner(store: &dyn Store) -> ReclaimCounts {
    let with_receipts = LostRunner {
        kinds_with_receipts: BTreeSet::from([name(WRITING)]),
        ..LostRunner::default()
    };
    let all = leases(store).await;
    let counts = store.reclaim(&all, None, KEEP, &with_receipts);
    counts.await.expect("a reclaim")
}

async fn cancel(store: &dyn Store, kind: &str) -> JobChangeOutcome {
    let outcomes = store.cancel(&[job_ref(kind, "7")], KEEP).await;
    outcomes.expect("an answer")[0]
}

/// Enqueues and claims the job `a/7`.
async fn start(hand: &mut ManualRunner<'_>) -> ClaimedJob {
    enqueue_one(hand.store, &job_with_id(WRITING, "7")).await;
    hand.claim_one(WRITING).await
}

/// Leaves the job `a/7` with a deferred cancel.
async fn start_lose_and_cancel(hand: &mut ManualRunner<'_>) {
    start(hand).await;
    lose_runner(hand.store).await;
    assert_eq!(cancel(hand.store, WRITING).await, JobChangeOutcome::Asked);
}

/// A follow-up job of `a/7`, in the same queue.
fn follow_up(kind: &str, id: &str) -> NewJob {
    NewJob {
        queue: name(WRITING),
        meta: vec![(META_PARENT.to_owned(), "a/7".to_owned())],
        ..job_with_id(kind, id)
    }
}

/// Completes `a/7` with a hand-over and another follow-up job.
async fn hand_over(hand: &ManualRunner<'_>, parent: &ClaimedJob, next: NewJob) {
    let follow_ups = children(&[next, follow_up("mail", "other")]);
    hand.settle_all(&[committing(parent, follow_ups)]).await;
}

async fn assert_only_the_hand_over_is_cancelled<B: Fixture>(fixture: &B) {
    let store = fixture.store();
    assert_eq!(state(store, &id("other")).await, JobState::Ready);

    let next = view(store, &id("7")).await;
    let message = next.error.map(|error| error.message);
    assert_eq!(next.state, JobState::Cancelled);
    assert_eq!(message.as_deref(), Some(CANCELLED_AT_HAND_OVER));

    let states = [JobState::Completed, JobState::Cancelled, JobState::Ready];
    assert_eq!(
        count_by_state(store, WRITING).await,
        states.map(|state| (state, 1)).into()
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_cancel_of_a_running_job_ends_its_hand_over<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let running = start(&mut hand).await;

    assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Asked);
    hand_over(&hand, &running, follow_up(WRITING, "7")).await;
    assert_only_the_hand_over_is_cancelled(&fixture).await;

    store
        .change(&[job_ref(WRITING, "7")], JobChange::Requeue, "")
        .await
        .expect("a retry");
    assert!(hand.claim_one(WRITING).await.job.is_hand_over());
}

pub async fn a_cancel_reports_an_earlier_job_that_it_has_already_removed<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let job = job_with_id(WRITING, "7").id_until(IdReservation::Started);
    enqueue_one(store, &job).await;
    let earlier = hand.claim_one(WRITING).await;
    enqueue_one(store, &job).await;
    hand.settle(&earlier, retry(SOON_MS)).await;

    let earlier_id = format!("7~{}", earlier.lease.record);
    let jobs = [job_ref(WRITING, "7"), job_ref(WRITING, &earlier_id)];
    let no_record = Retention {
        age_ms: Some(0),
        ..KEEP
    };
    let outcomes = store.cancel(&jobs, no_record).await.expect("an answer");
    assert_eq!(outcomes, [JobChangeOutcome::Done; 2]);
}

pub async fn a_cancelled_hand_over_of_another_kind_frees_its_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let key = ConcurrencyKey::Ordering("k");
    enqueue_one(store, &job_with_id(WRITING, "7").with_key(key)).await;
    let running = hand.claim_one(WRITING).await;

    cancel(store, WRITING).await;
    hand_over(&hand, &running, follow_up("next", "7").with_key(key)).await;
    assert_only_the_hand_over_is_cancelled(&fixture).await;

    enqueue_one(store, &job_with_id(WRITING, "later").with_key(key)).await;
    assert_eq!(hand.claim_one(WRITING).await.job.id, id("later"));
}

pub async fn only_the_cancel_of_a_lost_job_with_receipts_is_deferred<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    start(&mut hand).await;
    enqueue_one(store, &job_with_id("other", "7")).await;
    hand.claim_one("other").await;

    lose_runner(store).await;
    assert_eq!(cancel(store, "other").await, JobChangeOutcome::Done);

    let writing = [job_ref(WRITING, "7")];
    let later = JobChange::Reschedule(DueTime::In(SOON_MS));
    store.change(&writing, later, "").await.expect("a change");
    for _ in 0..2 {
        assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Asked);
    }

    let found = store.find(Some(&name(WRITING)), &id("7")).await;
    let deferred = found.expect("the job").remove(0);
    let requests = deferred
        .history
        .iter()
        .filter(|event| event.event == CANCELLING);
    assert_eq!((deferred.state, requests.count()), (JobState::Ready, 1));
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_cancel_is_immediate_again_after_a_later_attempt<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    start(&mut hand).await;
    lose_runner(store).await;

    let next_attempt = hand.claim_one(WRITING).await;
    let snoozed = Outcome::Snoozed { delay_ms: SOON_MS };
    hand.settle_all(&[with_doubt(&next_attempt, snoozed, false)])
        .await;
    assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Done);
}

pub async fn a_reclaim_defers_a_cancel_even_in_the_last_attempt<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let once = NewJob {
        max_attempts: Some(1),
        ..job_with_id(WRITING, "7")
    };
    enqueue_one(store, &once).await;
    hand.claim_one(WRITING).await;

    assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Asked);
    assert_eq!(lose_runner(store).await.ready, 1);

    let with_receipt = hand.claim_one(WRITING).await;
    hand_over(&hand, &with_receipt, follow_up(WRITING, "7")).await;
    assert_only_the_hand_over_is_cancelled(&fixture).await;
}

pub async fn a_deferred_cancel_outlasts_a_release_and_a_crash_but_not_the_sixth<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    start_lose_and_cancel(&mut hand).await;

    let waiting_for_database = hand.claim_one(WRITING).await;
    hand.settle(&waiting_for_database, Outcome::Released { message: None })
        .await;
    for _ in 2..6 {
        hand.claim_one(WRITING).await;
        assert_eq!(lose_runner(store).await.ready, 1);
    }

    hand.claim_one(WRITING).await;
    assert_eq!(lose_runner(store).await.cancelled, 1);
}

pub async fn a_cancel_during_the_search_for_a_receipt_is_deferred<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    start(&mut hand).await;
    lose_runner(store).await;

    let searching = hand.claim_one(WRITING).await;
    assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Asked);
    hand.settle(&searching, Outcome::Released { message: None })
        .await;

    // A runner starts the job despite the cancel.
    let started = hand.claim_one(WRITING).await;
    hand.settle_all(&[with_doubt(&started, retry(0), false)])
        .await;
    assert_eq!(state(store, &id("7")).await, JobState::Cancelled);
}

pub async fn the_cancel_after_an_unanswered_commit_is_deferred<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let committing = start(&mut hand).await;
    hand.settle_all(&[with_doubt(&committing, retry(SOON_MS), true)])
        .await;
    assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Asked);

    let waiting_for_database = hand.claim_one(WRITING).await;
    assert!(waiting_for_database.marks.has(Mark::Cancelling));
    hand.settle(
        &waiting_for_database,
        Outcome::Snoozed { delay_ms: SOON_MS },
    )
    .await;

    let with_receipt = hand.claim_one(WRITING).await;
    hand_over(&hand, &with_receipt, follow_up(WRITING, "7")).await;
    assert_only_the_hand_over_is_cancelled(&fixture).await;
}

pub async fn a_last_attempt_that_may_have_committed_ends_only_after_a_look_at_its_receipt<
    B: Fixture,
>(
    fixture: B,
) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");

    for (job_id, is_lost, end, state) in [
        ("lost", true, completed(b""), JobState::Completed),
        ("lost-early", true, dead(), JobState::Dead),
        ("unanswered", false, completed(b""), JobState::Completed),
    ] {
        let once = NewJob {
            max_attempts: Some(1),
            ..job_with_id(WRITING, job_id)
        };
        enqueue_one(store, &once).await;
        let last_attempt = hand.claim_one(WRITING).await;
        if is_lost {
            assert_eq!(lose_runner(store).await.ready, 1);
        } else {
            let mut failed = with_doubt(&last_attempt, retry(SOON_MS), true);
            failed.marks.set(Mark::Dying, true);
            hand.settle_all(&[failed]).await;
        }

        let waiting_for_database = hand.claim_one(WRITING).await;
        hand.settle(&waiting_for_database, Outcome::Released { message: None })
            .await;
        let look = hand.claim_one(WRITING).await;
        assert!(look.marks.has(Mark::Dying), "{job_id}");
        hand.settle_all(&[with_doubt(&look, end, false)]).await;

        let ended = view(store, &id(job_id)).await;
        assert_eq!((ended.state, ended.attempt), (state, 1), "{job_id}");
        assert!(!ended.marks.is_ending());
    }

    let counts = store.counts().await.expect("counts");
    assert_eq!(counts.queues[0].failed_total, 3);
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_retry_ends_a_deferred_cancel<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    start_lose_and_cancel(&mut hand).await;
    let without_receipt = hand.claim_one(WRITING).await;
    hand.settle(&without_receipt, Outcome::Cancelled).await;

    store
        .change(&[job_ref(WRITING, "7")], JobChange::Requeue, "")
        .await
        .expect("a retry");
    hand.claim_one(WRITING).await;
    lose_runner(store).await;

    let next_attempt = hand.claim_one(WRITING).await;
    hand.settle(&next_attempt, retry(SOON_MS)).await;
    assert_eq!(state(store, &id("7")).await, JobState::Scheduled);
}

pub async fn a_replace_follows_a_job_whose_cancel_is_deferred<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    start_lose_and_cancel(&mut hand).await;

    for (on_conflict, expected) in [
        (OnConflict::Keep, EnqueueDisposition::Kept),
        (OnConflict::Replace, EnqueueDisposition::Created),
    ] {
        let again = NewJob {
            on_conflict,
            ..job_with_id(WRITING, "7")
        };
        let replies = store.enqueue(&[again]).await.expect("an answer");
        assert_eq!(replies[0].disposition, expected);
    }

    let with_receipt = hand.claim_one(WRITING).await;
    hand_over(&hand, &with_receipt, follow_up(WRITING, "7")).await;
    let new_job = view(store, &id("7")).await;
    assert!(!new_job.job.is_hand_over() && !new_job.state.is_finished());
    assert_eq!(state(store, &id("other")).await, JobState::Ready);
}

pub async fn a_retry_ends_a_cancel_even_if_a_long_history_loses_the_retry<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &job_with_id(WRITING, "7")).await;
    snooze(&mut hand, HISTORY_FIRST - 2).await;

    // The request and the end of the attempt are the last of the first events that a history keeps.
    let running = hand.claim_one(WRITING).await;
    let job = [job_ref(WRITING, "7")];
    let request = store.change(&job, JobChange::Cancel(KEEP), "operator");
    request.await.expect("an answer");
    hand.settle(&running, Outcome::Cancelled).await;
    store
        .change(&job, JobChange::Requeue, "")
        .await
        .expect("a retry");
    snooze(&mut hand, HISTORY_LAST).await;

    hand.claim_one(WRITING).await;
    lose_runner(store).await;
    snooze(&mut hand, 1).await;
    assert_eq!(state(store, &id("7")).await, JobState::Ready);
}

async fn snooze(hand: &mut ManualRunner<'_>, times: usize) {
    for _ in 0..times {
        let running = hand.claim_one(WRITING).await;
        hand.settle(&running, Outcome::Snoozed { delay_ms: 0 })
            .await;
    }
}

pub async fn a_deferred_cancel_outlasts_a_long_history_and_a_copy<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &job_with_id(WRITING, "7")).await;
    snooze(&mut hand, HISTORY_FIRST).await;
    hand.claim_one(WRITING).await;
    lose_runner(store).await;
    assert_eq!(cancel(store, WRITING).await, JobChangeOutcome::Asked);

    for _ in 0..HISTORY_LAST {
        let waiting_for_database = hand.claim_one(WRITING).await;
        hand.settle(&waiting_for_database, Outcome::Released { message: None })
            .await;
    }
    hand.claim_one(WRITING).await;

    let target = fixture.open("target").await;
    copy(store, &target).await;
    let mut hand = ManualRunner::new(&target, "t");
    let with_receipt = hand.claim_one(WRITING).await;
    hand_over(&hand, &with_receipt, follow_up(WRITING, "7")).await;
    assert_eq!(state(&target, &id("7")).await, JobState::Cancelled);
}

async fn inventory_of(store: &dyn Store) -> StoreInventory {
    let mut inventory = StoreInventory::default();
    inventory.read(store, 0, 0).await.expect("an inventory");
    inventory
}

pub async fn a_deferred_cancel_wins_a_merge_against_a_later_reclaim<B: Fixture>(fixture: B) {
    let original = fixture.store();
    let mut hand = ManualRunner::new(original, "s");
    start(&mut hand).await;
    lose_runner(original).await;

    let moved = fixture.open("target").await;
    copy(original, &moved).await;
    assert_eq!(cancel(&moved, WRITING).await, JobChangeOutcome::Asked);
    hand.claim_one(WRITING).await;
    lose_runner(original).await;

    let source = inventory_of(&moved).await;
    let target = inventory_of(original).await;
    let plan = CopyPlan::new(
        source,
        target,
        &CopyBaseline::default(),
        CopyOptions::default(),
    );
    let step = plan
        .steps
        .values()
        .find(|step| step.source_job().is_some())
        .expect("a job");

    let cancelled = step.source.as_ref().map(|item| &item.version);
    let reclaimed = &step.target.as_ref().expect("a job").version;
    assert_eq!(
        merge(cancelled, Some(reclaimed), Some(reclaimed.decided)),
        MergeDecision::Take
    );
}

pub async fn the_cancel_of_a_job_that_a_copy_has_reclaimed_is_deferred<B: Fixture>(fixture: B) {
    let store = fixture.store();
    start(&mut ManualRunner::new(store, "s")).await;

    let target = fixture.open("target").await;
    copy(store, &target).await;
    assert_eq!(cancel(&target, WRITING).await, JobChangeOutcome::Asked);

    let mut hand = ManualRunner::new(&target, "t");
    let with_receipt = hand.claim_one(WRITING).await;
    hand_over(&hand, &with_receipt, follow_up(WRITING, "7")).await;
    assert_eq!(state(&target, &id("other")).await, JobState::Ready);
    assert_eq!(state(&target, &id("7")).await, JobState::Cancelled);
}

pub async fn a_lost_job_is_not_restored_after_a_later_cancel_of_its_id<B: Fixture>(fixture: B) {
    const BEFORE_CANCEL: u64 = 1;
    const AFTER_CANCEL: u64 = 3_600_000;

    let mut lost = start(&mut ManualRunner::new(fixture.store(), "s")).await;

    // Each store has gone back to an earlier job of the id. The lost one was enqueued `gap_ms` after that.
    for (case, earlier_kind, gap_ms, expected) in [
        ("cancelled", WRITING, BEFORE_CANCEL, false),
        ("cancelled_in_other_lane", "other", BEFORE_CANCEL, false),
        ("restarted", WRITING, AFTER_CANCEL, true),
        ("restarted_in_other_lane", "other", AFTER_CANCEL, true),
    ] {
        let store = fixture.open(case).await;
        enqueue_one(&store, &follow_up(earlier_kind, "7")).await;
        lost.job.enqueued_ms = view(&store, &id("7")).await.job.enqueued_ms + gap_ms;
        lost.due_ms = lost.job.enqueued_ms;

        tokio::time::sleep(Duration::from_millis(BEFORE_CANCEL + 4)).await;
        cancel(&store, WRITING).await;

        let answers = store
            .offer(std::slice::from_ref(&lost))
            .await
            .expect("an answer");
        let is_restored = matches!(answers[0], JobRestoreOutcome::Restored { .. });
        assert_eq!(is_restored, expected, "{case}");
    }
}
