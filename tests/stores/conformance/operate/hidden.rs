//! The facts that a store keeps with a job for Hourhand's own use.

use bytes::Bytes;
use hourhand_core::job::facts::{self, META_COMPLETED, META_UNSURE, value};
use hourhand_core::job::{Job, META_BYTES_MAX, NewJob, OnConflict, Priority, TokenBatchNameSuffix};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimedJob, JobAmendment, JobChange, JobChangeOutcome, SettleReply, Store,
};

use super::edit::scoped;
use crate::fixture::*;
use crate::maintain::copy::copy;

async fn requeue(store: &dyn Store) {
    assert_eq!(
        store
            .change(&[job_ref("a", "1")], JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
}

/// Adds so many edits to the history.
async fn fill_history(store: &dyn Store, events: usize) {
    for n in 0..events {
        let edit = JobAmendment {
            priority: None,
            payload: Some(n.to_string().into()),
            ..JobAmendment::default()
        };
        assert_eq!(
            store.amend(&job_ref("a", "1"), &edit, "").await,
            Ok(JobChangeOutcome::Done)
        );
    }
}

/// Completes a job without a result. Returns the time of the completion, in microseconds since 1970.
async fn complete(hand: &ManualRunner<'_>, job: &ClaimedJob, note: Option<&str>) -> u64 {
    let mut settlement = settlement(job, Outcome::Completed { result: None });
    let run = settlement.run.as_mut().expect("a run");
    run.completion.dropped_result_reason = note.map(str::to_owned);
    let completed_us = run.started_us + run.duration_us;
    assert_eq!(hand.settle_all(&[settlement]).await, [SettleReply::Done]);
    // The next due time must be later than this run's.
    pass(hand.store, 3).await;
    completed_us
}

fn stored_us(job: &Job) -> Option<u64> {
    value(&job.meta, META_COMPLETED).map(|us| us.parse().expect("a number"))
}

pub async fn a_requeue_stores_the_last_completion_however_long_the_history<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &job_with_id("a", "1")).await;
    let job = hand.claim_one("a").await;
    assert_eq!(stored_us(&job.job), None);
    hand.settle(&job, dead()).await;
    requeue(store).await;
    fill_history(store, 10).await;
    let job = hand.claim_one("a").await;
    assert_eq!(stored_us(&job.job), Some(0), "it has never completed");

    let first_us = complete(&hand, &job, None).await;
    let edit = JobAmendment {
        priority: None,
        payload: Some(Bytes::from_static(b"new")),
        requeue: true,
        meta: Vec::new(),
    };
    assert_eq!(
        store.amend(&job_ref("a", "1"), &edit, "").await,
        Ok(JobChangeOutcome::Done)
    );
    let edited = view(store, &id("1")).await.job;
    assert_eq!(
        (stored_us(&edited), edited.payload),
        (Some(first_us), edit.payload.expect("a payload"))
    );

    fill_history(store, 45).await;
    let job = hand.claim_one("a").await;
    hand.settle(&job, dead()).await;
    requeue(store).await;
    let job = hand.claim_one("a").await;
    assert_eq!(job.job.completed_us(), first_us, "a dead letter keeps it");

    let second_us = complete(&hand, &job, None).await;
    requeue(store).await;
    let job = hand.claim_one("a").await;
    assert_eq!(stored_us(&job.job), Some(second_us));

    complete(&hand, &job, None).await;
    fill_history(store, 45).await;
    requeue(store).await;
    assert!(
        stored_us(&view(store, &id("1")).await.job) > Some(second_us),
        "a dropped completion counts too"
    );

    enqueue_one(
        store,
        &NewJob {
            on_conflict: OnConflict::Replace,
            ..job_with_id("a", "1")
        },
    )
    .await;
    assert_eq!(
        stored_us(&hand.claim_one("a").await.job),
        None,
        "a replace makes a new job"
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn the_facts_leave_an_edit_all_the_room_for_metadata<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let edit = scoped(&TokenBatchNameSuffix::new(&[1; 32]));
    let scope = edit.meta[0].clone();
    let own = (
        "a".to_owned(),
        "b".repeat(META_BYTES_MAX - 1 - scope.0.len() - scope.1.len()),
    );
    let keys = [
        "hourhand.awaited",
        "hourhand.request",
        META_COMPLETED,
        META_UNSURE,
    ];
    for key in keys {
        let meta = vec![own.clone(), (key.to_owned(), "1".to_owned())];
        let id = enqueue_one(
            store,
            &NewJob {
                meta: meta.clone(),
                ..job("a")
            },
        )
        .await;
        assert_eq!(
            store.amend(&job_ref("a", id.as_str()), &edit, "").await,
            Ok(JobChangeOutcome::Done),
            "{key}"
        );
        assert_eq!(
            view(store, &id).await.job.meta,
            [meta, vec![scope.clone()]].concat()
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_requeue_changes_nothing_else_in_a_record<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let plain = NewJob {
        payload: Bytes::from_static(b"\x1f\x1em\xff"),
        ..job("a")
    };
    let of_source = NewJob {
        source: "%1 m".to_owned(),
        ..plain.clone()
    };
    let with_all = NewJob {
        priority: Priority::High,
        timeout_ms: Some(7),
        traceparent: Some("00-a".to_owned()),
        meta: vec![
            ("a/b".to_owned(), "\"%1\u{1e}\u{e9}".to_owned()),
            ("a/b".to_owned(), String::new()),
        ],
        ..of_source.clone()
    };
    let full = NewJob {
        meta: vec![("a".to_owned(), "b".repeat(META_BYTES_MAX - 1))],
        ..plain.clone()
    };
    for asked in [plain, of_source, with_all, full] {
        let place = job_ref("a", enqueue_one(store, &asked).await.as_str());
        let mut job = hand.claim_one("a").await;
        let mut expected = job.job.clone();
        for _ in 0..2 {
            let completed_us = complete(&hand, &job, None).await;
            assert_eq!(
                store
                    .change(std::slice::from_ref(&place), JobChange::Requeue, "")
                    .await,
                Ok(vec![JobChangeOutcome::Done])
            );
            job = hand.claim_one("a").await;
            expected.meta = [
                &asked.meta[..],
                &[(META_COMPLETED.to_owned(), completed_us.to_string())],
            ]
            .concat();
            assert_eq!(job.job, expected);
        }
        hand.complete(&job).await;
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_completion_stores_that_its_result_was_not_kept<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    for note in [None, Some("too large")] {
        let id = enqueue_one(store, &job("a")).await;
        let job = hand.claim_one("a").await;
        complete(&hand, &job, note).await;
        let seen = view(store, &id).await;
        let last = seen.history.last().expect("an event");
        assert_eq!(
            (seen.dropped_result_reason(), last.reason, &seen.error),
            (note, None, &None)
        );
        assert_eq!(seen.job.shown_meta().count(), 0);
    }
}

pub async fn a_copy_keeps_the_facts_of_a_job<B: Fixture>(fixture: B) {
    let (from, other) = (fixture.store(), B::start().await);
    let mut hand = ManualRunner::new(from, "s");
    let mut asked = job_with_id("a", "1");
    facts::set_request(&mut asked, "1f.2e");
    facts::set_awaited(&mut asked);
    enqueue_one(
        from,
        &NewJob {
            source: String::new(),
            ..asked
        },
    )
    .await;
    let job = hand.claim_one("a").await;
    let completed_us = complete(&hand, &job, None).await;
    requeue(from).await;
    let job = hand.claim_one("a").await;
    complete(&hand, &job, Some("too large")).await;

    copy(from, other.store()).await;
    let seen = view(other.store(), &id("1")).await;
    let job = &seen.job;
    assert_eq!(
        (job.is_awaited(), job.request(), stored_us(job)),
        (true, Some("1f.2e"), Some(completed_us))
    );
    assert_eq!(seen.dropped_result_reason(), Some("too large"));
}
