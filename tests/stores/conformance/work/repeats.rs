//! The rule for a job without `on_conflict` whose id is taken.

use hourhand_core::job::{JobState, NewJob, facts};
use hourhand_store::EnqueueDisposition::{self, Conflict, Created, Kept};
use hourhand_store::{JobChange, JobChangeOutcome, RepairStore, Retention, Store};

use crate::fixture::*;

const NO_RECORD: Retention = Retention {
    age_ms: Some(0),
    ..KEEP
};

/// How far the first job of an id has got.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Waits,
    Runs,
    Completed,
    Dead,
    CancelledAfterStart,
    CancelledBeforeStart,
}

fn order(queue: &str, payload: &'static str) -> NewJob {
    NewJob {
        payload: payload.into(),
        ..job_with_id(queue, "order-41")
    }
}

async fn answer(store: &dyn Store, job: &NewJob) -> EnqueueDisposition {
    let replies = store.enqueue(std::slice::from_ref(job)).await;
    replies.expect("an answer")[0].disposition
}

async fn change(store: &dyn Store, queue: &str, change: JobChange) -> JobChangeOutcome {
    let outcomes = store
        .change(&[job_ref(queue, "order-41")], change, "")
        .await;
    outcomes.expect("an answer")[0]
}

/// Enqueues the job with the payload `first` in a queue of its own, and brings it to its fate.
async fn prepare(
    runner: &mut ManualRunner<'_>,
    store: &dyn Store,
    queue: &str,
    fate: Fate,
    retention: Retention,
) {
    enqueue_one(store, &order(queue, "first")).await;

    let outcome = match fate {
        Fate::Waits | Fate::CancelledBeforeStart => None,
        Fate::Runs => {
            runner.claim_one(queue).await;
            None
        }
        Fate::Completed => Some(completed(b"")),
        Fate::Dead => Some(dead()),
        Fate::CancelledAfterStart => Some(retry(60_000)),
    };
    if let Some(outcome) = outcome {
        let claimed = runner.claim_one(queue).await;
        runner
            .settle_with_retention(&claimed, outcome, retention)
            .await;
    }
    if matches!(fate, Fate::CancelledAfterStart | Fate::CancelledBeforeStart) {
        change(store, queue, JobChange::Cancel(retention)).await;
    }
}

pub async fn without_on_conflict_an_id_drops_only_a_true_repeat<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    let mut queues = (0..).map(|number| format!("q{number}"));

    // The record is kept, is deleted later, or is never written.
    for (retention, is_deleted) in [(KEEP, false), (KEEP, true), (NO_RECORD, false)] {
        for (fate, for_repeat, for_other) in [
            (Fate::Waits, Kept, Conflict),
            (Fate::Runs, Kept, Conflict),
            (Fate::Completed, Kept, Conflict),
            (Fate::Dead, Conflict, Conflict),
            (Fate::CancelledAfterStart, Conflict, Conflict),
            (Fate::CancelledBeforeStart, Created, Created),
        ] {
            for (kind, payload, expected) in [
                (None, "first", for_repeat),
                (None, "second", for_other),
                (Some("other"), "first", for_other),
            ] {
                let queue = queues.next().expect("a name");
                prepare(&mut runner, store, &queue, fate, retention).await;
                if is_deleted && !matches!(fate, Fate::Waits | Fate::Runs) {
                    change(store, &queue, JobChange::Delete).await;
                }

                let job = NewJob {
                    kind: name(kind.unwrap_or(&queue)),
                    ..order(&queue, payload)
                };
                assert_eq!(
                    answer(store, &job).await,
                    expected,
                    "{fate:?}, {retention:?}, deleted: {is_deleted}; {kind:?} {payload}"
                );
            }
        }
    }
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_call_that_began_before_the_end_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    let mut queues = (0..).map(|number| format!("q{number}"));

    for retention in [KEEP, NO_RECORD] {
        for fate in [
            Fate::Dead,
            Fate::CancelledAfterStart,
            Fate::CancelledBeforeStart,
        ] {
            let queue = queues.next().expect("a name");
            prepare(&mut runner, store, &queue, fate, retention).await;
            pass(store, 3).await;

            for (payload, age_ms, expected) in [
                ("first", 3_600_000, Kept),
                ("second", 3_600_000, Conflict),
                // It may have been slow on its way.
                ("first", 1, Conflict),
            ] {
                let job = NewJob {
                    age_ms,
                    ..order(&queue, payload)
                };
                assert_eq!(
                    answer(store, &job).await,
                    expected,
                    "{fate:?} {payload} {age_ms}"
                );
            }
        }
    }
}

pub async fn a_job_that_is_being_cancelled_is_no_repeat<B: Fixture>(fixture: B) {
    let store = fixture.store();
    prepare(
        &mut ManualRunner::new(store, "s"),
        store,
        "a",
        Fate::Runs,
        KEEP,
    )
    .await;
    assert_eq!(
        change(store, "a", JobChange::Cancel(KEEP)).await,
        JobChangeOutcome::Asked
    );

    assert_eq!(answer(store, &order("a", "first")).await, Conflict);
}

pub async fn a_repeated_request_does_not_undo_a_cancel<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let request = |hashes| {
        let mut job = order("a", "first");
        facts::set_request(&mut job, hashes);
        job
    };
    enqueue_one(store, &request("1f.2e")).await;
    change(store, "a", JobChange::Cancel(KEEP)).await;

    assert_eq!(answer(store, &request("1f.2e")).await, Kept);
    assert_eq!(answer(store, &request("3d.2e")).await, Created);
}

pub async fn any_job_of_its_kind_repeats_a_hand_over<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand_over = order("a", "page 2");
    facts::set(
        &mut hand_over.meta,
        facts::META_PARENT,
        "a/order-41".to_owned(),
    );
    enqueue_one(store, &hand_over).await;

    assert_eq!(answer(store, &order("a", "page 1")).await, Kept);
    let other_kind = NewJob {
        kind: name("b"),
        ..order("a", "page 1")
    };
    assert_eq!(answer(store, &other_kind).await, Conflict);
}

pub async fn two_retries_run_a_job_once<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    prepare(&mut runner, store, "a", Fate::Dead, KEEP).await;

    let retry = JobChange::RequeueUnlessCompleted;
    assert_eq!(change(store, "a", retry).await, JobChangeOutcome::Done);
    let claimed = runner.claim_one("a").await;
    runner.complete(&claimed).await;

    assert_eq!(
        change(store, "a", retry).await,
        JobChangeOutcome::Conflict(JobState::Completed)
    );
    assert_eq!(
        change(store, "a", JobChange::Requeue).await,
        JobChangeOutcome::Done
    );
}
