//! The rule for a job without `on_conflict` whose id is taken.

use hourhand_core::job::{DueTime, JobState, Mark, NewJob, OnConflict, facts};
use hourhand_store::EnqueueDisposition::{self, Conflict, Created, Kept, Replaced, Rescheduled};
use hourhand_store::checks::lasting_name;
use hourhand_store::work::stand_ins::stand_in_for;
use hourhand_store::{JobChange, JobChangeOutcome, RepairStore, Retention, Store};
use hourhand_store::{JobListQuery, SettleReply};

use crate::fixture::*;
use crate::work::commit::{children, committing};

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

fn debounced(payload: &'static str) -> NewJob {
    let mut job = NewJob {
        on_conflict: OnConflict::Replace,
        ..order("a", payload)
    };
    facts::set(&mut job.meta, facts::META_ID_UNTIL, "started".to_owned());
    job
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

    for (hashes, on_conflict, expected) in [
        ("4c.2e", OnConflict::Replace, Replaced),
        ("5b.2e", OnConflict::Reschedule, Rescheduled),
    ] {
        let job = NewJob {
            on_conflict,
            ..request(hashes)
        };
        assert_eq!(
            [answer(store, &job).await, answer(store, &job).await],
            [expected, Kept]
        );
    }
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

pub async fn follow_up_jobs_go_by_the_same_rules_and_a_conflict_gets_a_stand_in<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    let mut queues = (0..).map(|number| format!("q{number}"));

    // The payload of the id's job afterwards, and whether there is a stand-in.
    for (fate, on_conflict, payload, expected, has_stand_in) in [
        (Fate::Waits, OnConflict::Unset, "first", "first", false),
        (Fate::Waits, OnConflict::Unset, "second", "first", true),
        (Fate::Dead, OnConflict::Unset, "first", "first", true),
        (
            Fate::CancelledBeforeStart,
            OnConflict::Unset,
            "second",
            "second",
            false,
        ),
        (
            Fate::CancelledBeforeStart,
            OnConflict::Keep,
            "second",
            "first",
            false,
        ),
        (Fate::Waits, OnConflict::Reject, "first", "first", true),
        (Fate::Waits, OnConflict::Replace, "second", "second", false),
        (
            Fate::Completed,
            OnConflict::Replace,
            "second",
            "second",
            false,
        ),
        (Fate::Runs, OnConflict::Replace, "second", "first", true),
        (
            Fate::Waits,
            OnConflict::Reschedule,
            "second",
            "first",
            false,
        ),
    ] {
        let case = format!("{fate:?} {on_conflict:?} {payload}");
        let queue = queues.next().expect("a name");
        prepare(&mut runner, store, &queue, fate, KEEP).await;

        let child = NewJob {
            on_conflict,
            due: DueTime::In(60_000),
            ..order(&queue, payload)
        };
        for _repeat in 0..2 {
            enqueue_as_follow_ups(&mut runner, store, std::slice::from_ref(&child)).await;
        }

        let query = JobListQuery {
            queue: Some(name(&queue)),
            limit: 10,
            ..JobListQuery::default()
        };
        let views = list_all(store, &query).await;
        let holder = views.iter().find(|view| view.job.id == id("order-41"));
        assert_eq!(holder.expect("a job").job.payload, expected, "{case}");

        let stand_in = stand_in_for(&child, &id("order-41"), 0);
        let stand_ins = views
            .iter()
            .filter(|view| facts::value(&view.job.meta, facts::META_CONFLICT).is_some());
        let found: Vec<_> = stand_ins
            .map(|view| (Some(&view.job.id), view.state))
            .collect();
        let wanted = has_stand_in.then_some((stand_in.id.as_ref(), JobState::Ready));
        assert_eq!(found, Vec::from_iter(wanted), "{case}");
    }
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

/// Completes a job that enqueues `jobs`.
async fn enqueue_as_follow_ups(runner: &mut ManualRunner<'_>, store: &dyn Store, jobs: &[NewJob]) {
    enqueue_one(store, &job("parent")).await;
    let parent = runner.claim_one("parent").await;
    let end = committing(&parent, children(jobs));
    assert_eq!(runner.settle_all(&[end]).await, [SettleReply::Done]);
}

pub async fn a_follow_up_job_with_a_used_id_keeps_its_place<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    prepare(&mut runner, store, "a", Fate::CancelledBeforeStart, KEEP).await;

    let jobs = ["before", "order-41", "after"].map(|id| job_with_id("a", id));
    enqueue_as_follow_ups(&mut runner, store, &jobs).await;

    for job in jobs {
        assert_eq!(Some(runner.claim_one("a").await.job.id), job.id);
    }
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_follow_up_debounce_takes_the_id_of_a_prefetched_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    let later = |payload| NewJob {
        due: DueTime::In(60_000),
        ..debounced(payload)
    };
    enqueue_one(store, &later("old")).await;
    assert_eq!(runner.prefetch(&["a"], 1).await.len(), 1);

    enqueue_as_follow_ups(&mut runner, store, &[later("new")]).await;
    assert_eq!(view(store, &id("order-41")).await.job.payload, "new");
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn replace_keeps_the_ordering_key<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut first = order("a", "first");
    facts::set(
        &mut first.meta,
        facts::META_ORDERING_KEY,
        "account".to_owned(),
    );
    enqueue_one(store, &first).await;

    let second = NewJob {
        on_conflict: OnConflict::Replace,
        ..order("a", "second")
    };
    assert_eq!(answer(store, &second).await, Replaced);
    let replaced = view(store, &id("order-41")).await.job;
    assert_eq!(
        (replaced.key(), &replaced.payload),
        (first.key(), &second.payload)
    );
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

pub async fn a_job_does_not_wait_for_the_retry_of_one_that_it_supersedes<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut runner = ManualRunner::new(store, "s");
    enqueue_one(store, &debounced("old")).await;
    let old = runner.claim_one("a").await;
    enqueue_one(store, &debounced("new")).await;
    let asked_ms = view(store, &id("order-41")).await.due_ms;
    assert_eq!(
        runner.claim(&["a"], 1).await.len(),
        0,
        "it waits for a running job"
    );

    runner.settle(&old, retry(3_600_000)).await;
    let new = runner.claim_when_due("a").await;
    assert_eq!(new.job.payload, "new");
    assert!(new.due_ms > asked_ms);
    let old_name = lasting_name(&old.job.id, old.lease.record);
    assert!(view(store, &old_name).await.marks.has(Mark::Superseded));
    assert_eq!(new.marks.due_ms_before_postponing(new.due_ms), asked_ms);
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
