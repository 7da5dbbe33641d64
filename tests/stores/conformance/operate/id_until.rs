//! How long a job keeps others from having its id, and how long it can be put off.

use hourhand_core::job::{ConcurrencyKey, DueTime, IdReservation, JobState, NewJob, OnConflict};
use hourhand_store::checks::RECORDS;
use hourhand_store::{
    ChangeJobs, EnqueueDisposition, EnqueueJobs, JobChange, ReclaimJobs, RepairStore,
};

use crate::fixture::*;
use crate::work::commit::{children, committing};
use crate::work::retention::prune_all;

pub async fn a_job_says_how_long_its_id_is_taken<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let enqueue = async |job: &NewJob| {
        store
            .enqueue(std::slice::from_ref(job))
            .await
            .expect("answers")
            .remove(0)
            .disposition
    };
    for (kind, until) in [
        ("a", IdReservation::Started),
        ("b", IdReservation::Ended),
        ("c", IdReservation::For(3_600_000)),
        ("d", IdReservation::Started),
    ] {
        // With a key, the job waits in another lane.
        let job = job_with_id(kind, "7").id_until(until);
        let job = if kind == "d" {
            job.with_key(ConcurrencyKey::Ordering("7"))
        } else {
            job
        };
        assert_eq!(enqueue(&job).await, EnqueueDisposition::Created);
        assert_eq!(
            enqueue(&job).await,
            EnqueueDisposition::Kept,
            "{kind} waits"
        );
        let first = hand.claim_one(kind).await;
        let while_it_runs = if until == IdReservation::Started {
            EnqueueDisposition::Created
        } else {
            EnqueueDisposition::Kept
        };
        assert_eq!(enqueue(&job).await, while_it_runs, "{kind} runs");
        hand.complete(&first).await;
        let after = if until == IdReservation::Ended {
            EnqueueDisposition::Created
        } else {
            EnqueueDisposition::Kept
        };
        assert_eq!(enqueue(&job).await, after, "{kind} has ended");
    }
    let brief = job_with_id("g", "7").id_until(IdReservation::For(20));
    assert_eq!(enqueue(&brief).await, EnqueueDisposition::Created);
    let first = hand.claim_one("g").await;
    hand.complete(&first).await;
    pass(store, 20).await;
    assert_eq!(
        enqueue(&brief).await,
        EnqueueDisposition::Created,
        "its time is over"
    );
    // The same holds for an end without a runner, also once the record is gone.
    let job = NewJob {
        due: DueTime::In(3_600_000),
        ..job_with_id("e", "7").id_until(IdReservation::Ended)
    };
    assert_eq!(enqueue(&job).await, EnqueueDisposition::Created);
    for change in [JobChange::Cancel(KEEP), JobChange::Delete] {
        store
            .change(&[job_ref("e", "7")], change, "")
            .await
            .expect("changed");
    }
    assert_eq!(
        enqueue(&job).await,
        EnqueueDisposition::Created,
        "it was cancelled and deleted"
    );
    let lost = job_with_id("f", "7").id_until(IdReservation::Started);
    assert_eq!(enqueue(&lost).await, EnqueueDisposition::Created);
    hand.claim_one("f").await;
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("taken back");
    assert_eq!(
        enqueue(&lost).await,
        EnqueueDisposition::Created,
        "it has started"
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn debounce_postpones_a_job_only_until_at_latest<B: Fixture>(fixture: B) {
    let store = fixture.store();
    for on_conflict in [OnConflict::Reschedule, OnConflict::Replace] {
        let kind = on_conflict.as_str();
        let again = NewJob {
            due: DueTime::In(30_000),
            on_conflict,
            ..job_with_id(kind, "7").at_latest(60_000)
        };
        enqueue_one(store, &again).await;
        let first = view(store, &id("7")).await;
        pass(store, 20).await;
        enqueue_one(store, &again).await;
        let moved = view(store, &id("7")).await;
        assert!(moved.due_ms >= first.due_ms + 20);
        enqueue_one(
            store,
            &NewJob {
                due: DueTime::In(90_000),
                ..again.clone()
            },
        )
        .await;
        assert_eq!(
            view(store, &id("7")).await.due_ms,
            first.job.enqueued_ms + 60_000,
            "{kind}"
        );
        store.delete(&[job_ref(kind, "7")]).await.expect("deleted");
    }
}

pub async fn debounce_keeps_the_due_time_of_a_job_that_stays_due<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let overdue = NewJob {
        due: DueTime::At(10_000),
        ..job_with_id("a", "7")
    };
    enqueue_one(store, &overdue).await;

    for on_conflict in [OnConflict::Reschedule, OnConflict::Replace] {
        let due_now = NewJob {
            on_conflict,
            ..job_with_id("a", "7")
        };
        enqueue_one(store, &due_now).await;
        assert_eq!(view(store, &id("7")).await.due_ms, 10_000);
    }
}

/// Leaves two jobs with the id 7: the earlier one waits for its retry, and the later one is due.
async fn enqueue_behind_a_retry(hand: &mut ManualRunner<'_>) {
    let job = job_with_id("a", "7").id_until(IdReservation::Started);
    enqueue_one(hand.store, &job).await;
    let earlier = hand.claim_one("a").await;

    enqueue_one(hand.store, &job).await;
    hand.settle(&earlier, retry(SOON_MS)).await;
    assert_eq!(state(hand.store, &id("7")).await, JobState::Ready);
}

pub async fn a_job_waits_for_an_earlier_job_of_its_id<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_behind_a_retry(&mut hand).await;

    assert_eq!(hand.claim(&["a"], 10).await, []);
}

pub async fn cancel_also_ends_the_earlier_jobs_of_an_id<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_behind_a_retry(&mut hand).await;

    store
        .cancel(&[job_ref("a", "7")], KEEP)
        .await
        .expect("cancelled");
    assert_eq!(
        count_by_state(store, "a").await,
        [(JobState::Cancelled, 2)].into()
    );
}

/// Starts a job of `a`, enqueues a second one with its id, cancels that id, and lets `prune` mark it as free.
/// The first job is still running. Returns its record number within its shard.
pub async fn start_job_and_cancel_its_successor(hand: &mut ManualRunner<'_>, id_text: &str) -> u64 {
    let job = job_with_id("a", id_text).id_until(IdReservation::Started);
    enqueue_one(hand.store, &job).await;
    let running = hand.claim_one("a").await;

    enqueue_one(hand.store, &job).await;
    let cancel = hand.store.cancel(&[job_ref("a", id_text)], KEEP).await;
    cancel.expect("cancelled");
    prune_all(hand.store).await;

    running.lease.record % RECORDS
}

pub async fn a_job_waits_for_an_earlier_job_that_outlasts_a_cancel<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let running = start_job_and_cancel_its_successor(&mut hand, "7").await;

    enqueue_one(store, &job_with_id("a", "7")).await;

    let new_job = view(store, &id("7")).await.job;
    assert_eq!(Vec::from_iter(new_job.follows()), [running]);
    assert_eq!(hand.claim(&["a"], 10).await, []);
}

pub async fn a_child_waits_for_an_earlier_job_that_outlasts_a_cancel<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");

    // With three shards, the child of `b` comes from another one.
    for (parent_kind, child_id) in [("a", "7"), ("b", "8")] {
        enqueue_one(store, &job(parent_kind)).await;
        let parent = hand.claim_one(parent_kind).await;
        let running = start_job_and_cancel_its_successor(&mut hand, child_id).await;

        let effects = children(&[job_with_id("a", child_id)]);
        hand.settle_all(&[committing(&parent, effects)]).await;

        let child = view(store, &id(child_id)).await.job;
        assert_eq!(Vec::from_iter(child.follows()), [running]);
        assert_eq!(hand.claim(&["a"], 10).await, []);
    }
}
