//! The rows of outbox tables: each is decided once, and no job starts between the rows of a call.

use hourhand_core::job::facts::{META_DEADLINE, META_OUTBOX_ROW};
use hourhand_core::job::{ConcurrencyKey, DueTime, IdReservation, JobState, NewJob, OnConflict};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_core::outcome::Outcome;
use hourhand_store::work::outbox_rows::{
    IdCollisionRule, OutboxRowAction, OutboxRowBatch, OutboxRowLeaseWait, OutboxRowReply,
    OutboxRowToApply, OutboxTargetJob,
};
use hourhand_store::{ApplyOutboxRows, ChangeJobs, JobChange, RepairStore, Store};

use crate::fixture::*;

fn row(seq: i64) -> OutboxRowId {
    OutboxRowId {
        seq,
        created_ms: 1_000,
    }
}

fn command(seq: i64, action: OutboxRowAction) -> OutboxRowToApply {
    OutboxRowToApply {
        row: row(seq),
        action,
        waits_for: OutboxRowLeaseWait::Prefetch,
    }
}

fn enqueue_by(seq: i64, mut job: NewJob, id_rule: IdCollisionRule) -> OutboxRowToApply {
    job.meta
        .push((META_OUTBOX_ROW.to_owned(), row(seq).to_string()));
    command(seq, OutboxRowAction::Enqueue(Box::new(job), id_rule))
}

fn enqueue(seq: i64, id: &str, on_conflict: OnConflict) -> OutboxRowToApply {
    let job = NewJob {
        on_conflict,
        ..job_with_id("a", id)
    };
    enqueue_by(seq, job, IdCollisionRule::Usual)
}

fn target(id: &str) -> OutboxTargetJob {
    OutboxTargetJob {
        job: job_ref("a", id),
        kinds: vec![name("a")],
        only_after_change: false,
    }
}

fn cancel(seq: i64, id: &str) -> OutboxRowToApply {
    command(seq, OutboxRowAction::Cancel(target(id)))
}

fn reschedule(seq: i64, id: &str, due: DueTime) -> OutboxRowToApply {
    let action = OutboxRowAction::Reschedule {
        target: target(id),
        due,
        only_sooner: false,
    };
    command(seq, action)
}

/// The answers, separated by spaces.
async fn apply(store: &dyn Store, rows: &[OutboxRowToApply]) -> String {
    let call = OutboxRowBatch {
        database: name("shop"),
        retention: KEEP,
        rows: rows.to_vec(),
    };
    let word = |answer| match answer {
        OutboxRowReply::Result(result) => result.as_str(),
        OutboxRowReply::Conflict(..) => "conflict",
        OutboxRowReply::PastDeadline(_) => "deadline",
        OutboxRowReply::Busy => "busy",
    };

    let answers = store.apply_rows(&call).await.expect("answers");
    Vec::from_iter(answers.into_iter().map(word)).join(" ")
}

pub async fn a_row_that_is_sent_again_gets_its_result_and_changes_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let rows = [
        cancel(1, "x"),
        enqueue(2, "x", OnConflict::Keep),
        reschedule(3, "x", DueTime::In(60_000)),
        enqueue(4, "y", OnConflict::Keep),
        cancel(5, "y"),
        enqueue(6, "y", OnConflict::Keep),
        reschedule(7, "y", DueTime::In(60_000)),
        enqueue(800, "x", OnConflict::Replace),
        enqueue(900, "x", OnConflict::Reschedule),
    ];
    let results =
        "not_found created rescheduled created cancelled kept too_late replaced rescheduled";
    assert_eq!(apply(store, &rows).await, results);

    let job = hand.claim_one("a").await;
    hand.complete(&job).await;
    assert_eq!(apply(store, &rows).await, results);
    assert_eq!(hand.claim(&["a"], 5).await, []);

    let recorded = store
        .row_results(&name("shop"), &[row(3), row(900)])
        .await
        .expect("results");
    assert_eq!(
        [recorded[&row(3)], recorded[&row(900)]],
        [OutboxRowResult::Rescheduled; 2]
    );
    assert!(
        store
            .row_results(&name("other"), &[row(3)])
            .await
            .expect("results")
            .is_empty()
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_cancel_applies_again_after_a_row_that_has_committed_late<B: Fixture>(fixture: B) {
    let store = fixture.store();
    assert_eq!(apply(store, &[cancel(2, "x")]).await, "not_found");
    assert_eq!(
        apply(store, &[enqueue(1, "x", OnConflict::Keep), cancel(2, "x")]).await,
        "created cancelled"
    );
    assert_eq!(state(store, &id("x")).await, JobState::Cancelled);

    // Alone, it leaves the job that an operator has retried since.
    store
        .change(&[job_ref("a", "x")], JobChange::Requeue, "")
        .await
        .expect("verdicts");
    assert_eq!(apply(store, &[cancel(2, "x")]).await, "cancelled");
    assert!(!state(store, &id("x")).await.is_finished());
}

pub async fn changes_that_are_sent_again_spare_the_job_of_a_later_row<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let rows = [
        enqueue(1, "x", OnConflict::Keep),
        reschedule(2, "x", DueTime::In(SOON_MS)),
        cancel(3, "x"),
        enqueue(4, "x", OnConflict::Replace),
    ];
    let results = "created rescheduled cancelled created";
    assert_eq!(apply(store, &rows).await, results);

    assert_eq!(apply(store, &rows).await, results);
    assert_eq!(state(store, &id("x")).await, JobState::Ready);
}

pub async fn a_row_changes_only_the_job_that_it_means<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut with_deadline = job_with_id("a", "x");
    with_deadline
        .meta
        .push((META_DEADLINE.to_owned(), "60000".to_owned()));
    enqueue_one(store, &with_deadline).await;
    let before = view(store, &id("x")).await;

    let of_other_kind = OutboxTargetJob {
        kinds: vec![name("b")],
        ..target("x")
    };
    let of_older_job = OutboxTargetJob {
        only_after_change: true,
        ..target("x")
    };
    let rows = [
        command(1, OutboxRowAction::Cancel(of_other_kind)),
        command(2, OutboxRowAction::Cancel(of_older_job)),
        reschedule(3, "x", DueTime::In(120_000)),
        enqueue(4, "x", OnConflict::Reject),
    ];
    assert_eq!(
        apply(store, &rows).await,
        "not_found superseded deadline conflict"
    );
    assert_eq!(view(store, &id("x")).await, before);

    // A refused row may be retried, so it has no result.
    let recorded = store
        .row_results(&name("shop"), &[row(1)])
        .await
        .expect("results");
    assert_eq!(recorded.len(), 2);
}

pub async fn the_rows_of_an_id_wait_together_for_a_prefetched_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let soon = NewJob {
        due: DueTime::In(LOOK_AHEAD_MS / 2),
        ..job_with_id("a", "x")
    };
    enqueue_one(store, &soon).await;
    let held = hand.prefetch(&["a"], 1).await.remove(0);

    let rows = [
        reschedule(1, "x", DueTime::In(3_600_000)),
        enqueue(2, "x", OnConflict::Replace),
        cancel(3, "x"),
        enqueue(4, "y", OnConflict::Keep),
    ];
    assert_eq!(apply(store, &rows).await, "busy busy busy created");
    assert_eq!(apply(store, &rows[1..3]).await, "busy busy");
    let plain_after_replace = [rows[1].clone(), enqueue(5, "x", OnConflict::Keep)];
    assert_eq!(apply(store, &plain_after_replace).await, "busy busy");
    assert_eq!(hand.heartbeat().await.recalls.len(), 1);

    hand.settle(&held, Outcome::Released { message: None })
        .await;
    assert_eq!(
        apply(store, &rows).await,
        "rescheduled replaced cancelled created"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn lost_row_takes_its_id_or_merges_by_its_id_rule<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let debounced = || job_with_id("a", "x").id_until(IdReservation::Started);
    let rows = [
        enqueue_by(1, debounced(), IdCollisionRule::Take),
        enqueue_by(2, debounced(), IdCollisionRule::TakeUnordered),
        enqueue_by(3, debounced(), IdCollisionRule::Take),
    ];
    assert_eq!(apply(store, &rows).await, "created created created");

    let started = hand.claim(&["a"], 5).await;
    let made_by: Vec<_> = started
        .iter()
        .map(|job| job.job.facts().outbox_row())
        .collect();
    assert_eq!(
        made_by,
        [Some(row(1)), Some(row(2))],
        "the third waits for the second"
    );
    for job in &started {
        hand.complete(job).await;
    }
    let last = hand.claim_when_due("a").await;
    hand.complete(&last).await;

    let merging = [
        enqueue_by(4, debounced(), IdCollisionRule::Merge),
        enqueue_by(5, job_with_id("a", "unknown"), IdCollisionRule::Merge),
    ];
    assert_eq!(apply(store, &merging).await, "kept created");
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn old_results_are_forgotten_by_table<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let rows = [row(1), row(100)];
    apply(store, &[cancel(1, "x"), cancel(100, "x")]).await;
    let left_after = async |table, seq, created_ms| {
        store
            .forget_row_results(&name(table), OutboxRowId { seq, created_ms })
            .await
            .expect("it forgets");
        store
            .row_results(&name("shop"), &rows)
            .await
            .expect("results")
            .len()
    };

    assert_eq!(left_after("other", i64::MAX, u64::MAX).await, 2);
    assert_eq!(left_after("shop", i64::MAX, 1_000).await, 2);
    assert_eq!(left_after("shop", 100, u64::MAX).await, 1);
    assert_eq!(left_after("shop", 101, u64::MAX).await, 0);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn the_last_job_of_a_batch_waits_for_a_busy_row<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let member = NewJob {
        on_conflict: OnConflict::Replace,
        ..job_with_id("a", "x").in_batch("b")
    };
    let last_job = job_with_id("a", "last").with_key(ConcurrencyKey::AfterBatch("b"));
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &member).await;
    let running = hand.claim_one("a").await;

    let mut rows = [
        enqueue_by(1, member, IdCollisionRule::Usual),
        enqueue_by(2, last_job, IdCollisionRule::Usual),
    ];
    rows[0].waits_for = OutboxRowLeaseWait::AnyLease;
    assert_eq!(apply(store, &rows).await, "busy busy");

    hand.settle(&running, Outcome::Completed { result: None })
        .await;
    assert_eq!(apply(store, &rows).await, "created created");
}

pub async fn a_lost_row_takes_its_id_from_a_finished_job<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let rows = [
        enqueue(1, "x", OnConflict::Keep),
        cancel(2, "x"),
        enqueue_by(3, job_with_id("a", "x"), IdCollisionRule::Take),
    ];
    assert_eq!(apply(store, &rows).await, "created cancelled created");
}

pub async fn the_doctor_spares_a_job_whose_id_a_row_has_taken<B: Fixture>(fixture: B) {
    let store = fixture.store();
    for id in ["ordered", "unordered", "replaced"] {
        enqueue_one(store, &job_with_id("a", id)).await;
    }

    let rows = [
        enqueue_by(1, job_with_id("a", "ordered"), IdCollisionRule::Take),
        enqueue_by(
            2,
            job_with_id("a", "unordered"),
            IdCollisionRule::TakeUnordered,
        ),
        enqueue_by(3, job_with_id("a", "replaced"), IdCollisionRule::Take),
    ];
    assert_eq!(apply(store, &rows).await, "created created created");

    let replacement = NewJob {
        on_conflict: OnConflict::Replace,
        ..job_with_id("a", "replaced")
    };
    enqueue_one(store, &replacement).await;

    assert_eq!(store.doctor(true).await, Ok(Vec::new()));

    let mut hand = ManualRunner::new(store, "s");
    let started = hand.claim(&["a"], 10).await;
    let started_rows = started
        .iter()
        .filter_map(|job| job.job.facts().outbox_row());
    assert_eq!(
        Vec::from_iter(started_rows),
        [row(2)],
        "only the unordered row's job starts without waiting"
    );
    assert_eq!(started.len(), 4, "the three earlier jobs start too");

    for job in &started {
        hand.complete(job).await;
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
