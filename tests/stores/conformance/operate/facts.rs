//! Crosses every fact of a job with every verb.

use bytes::Bytes;
use hourhand_core::job::facts::{
    META_AFTER_BATCH, MetaValueType, RESERVED_KEYS, ReservedMetaKeyDefinition, value, visible_bytes,
};
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{DueTime, Job, META_BYTES_MAX, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, EnqueueDisposition, JobAmendment, JobChange, JobChangeOutcome, JobRef, Store,
};

use crate::fixture::*;
use crate::maintain::copy::copy;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Verb {
    Claim,
    Retry,
    Edit,
    Reschedule,
    Debounce,
    Replace,
    Cancel,
    Requeue,
}

const VERBS: [Verb; 8] = [
    Verb::Claim,
    Verb::Retry,
    Verb::Edit,
    Verb::Reschedule,
    Verb::Debounce,
    Verb::Replace,
    Verb::Cancel,
    Verb::Requeue,
];

/// A value that keeps no job from starting. `unique` differs for each job.
fn sample(fact: &ReservedMetaKeyDefinition, unique: &str) -> String {
    let text = match fact.value_type {
        MetaValueType::Key
        | MetaValueType::Batch
        | MetaValueType::JobId
        | MetaValueType::EventName
        | MetaValueType::EventId
        | MetaValueType::Text => unique,
        MetaValueType::Delay
        | MetaValueType::Deadline
        | MetaValueType::IdUntil
        | MetaValueType::Milliseconds => "36000000",
        MetaValueType::Microseconds | MetaValueType::Count | MetaValueType::Records => "7",
        MetaValueType::Instant => "2026-12-01T09:00:00Z",
        MetaValueType::OutboxRow => "17/1800000000000",
        MetaValueType::Json => r#"{"a":"/"}"#,
    };
    assert_eq!(fact.value_type.check(text), Ok(()));
    text.to_owned()
}

/// A job with this fact, whose other metadata fills all the room that the fact leaves it.
fn job_with(fact: &ReservedMetaKeyDefinition, kind: &str) -> NewJob {
    let mut job = job_with_id(kind, "1");
    job.meta.push((fact.key.to_owned(), sample(fact, kind)));

    let room = META_BYTES_MAX - visible_bytes(&job.meta);
    job.meta
        .push(("own".to_owned(), "x".repeat(room - "own".len())));
    job
}

async fn stored(store: &dyn Store, kind: &str) -> Job {
    let found = store
        .find(Some(&name(kind)), &id("1"))
        .await
        .expect("find answers");
    found.into_iter().next().expect("the job").job
}

async fn apply(store: &dyn Store, verb: Verb, job: &JobRef) {
    let kind = job.queue.as_str();
    let jobs = std::slice::from_ref(job);
    let again = |on_conflict| NewJob {
        on_conflict,
        due: DueTime::In(60_000),
        ..job_with_id(kind, "1")
    };
    let mut hand = ManualRunner::new(store, kind);
    store.lanes().await.expect("lanes");

    match verb {
        Verb::Claim => {
            let before = stored(store, kind).await;
            assert_eq!(hand.claim_one(kind).await.job.meta, before.meta);
        }
        Verb::Retry => {
            let claimed = hand.claim_one(kind).await;
            hand.settle(&claimed, retry(60_000)).await;
        }
        Verb::Edit => {
            let is_last_job = value(&stored(store, kind).await.meta, META_AFTER_BATCH).is_some();
            let edit = JobAmendment {
                priority: None,
                payload: (!is_last_job).then(|| Bytes::from_static(b"new")),
                meta: vec![("own".to_owned(), "y".to_owned())],
                requeue: false,
            };
            assert_eq!(
                store.amend(job, &edit, "").await,
                Ok(JobChangeOutcome::Done)
            );
        }
        Verb::Reschedule => assert_eq!(
            store.reschedule(job, DueTime::In(60_000)).await,
            Ok(JobChangeOutcome::Done)
        ),
        Verb::Debounce => {
            let answers = store
                .enqueue(&[again(OnConflict::Reschedule)])
                .await
                .expect("an answer");
            assert_eq!(answers[0].disposition, EnqueueDisposition::Rescheduled);
        }
        Verb::Replace => {
            let answers = store
                .enqueue(&[again(OnConflict::Replace)])
                .await
                .expect("an answer");
            assert_eq!(answers[0].disposition, EnqueueDisposition::Replaced);
        }
        Verb::Cancel => assert_eq!(
            store.cancel(jobs, KEEP).await,
            Ok(vec![JobChangeOutcome::Done])
        ),
        Verb::Requeue => {
            let claimed = hand.claim_one(kind).await;
            hand.settle(&claimed, dead()).await;
            assert_eq!(
                store.change(jobs, JobChange::Requeue, "").await,
                Ok(vec![JobChangeOutcome::Done])
            );
        }
    }
}

pub async fn every_fact_survives_the_verbs_that_the_table_names<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut cases = Vec::new();
    for (number, fact) in RESERVED_KEYS.iter().enumerate() {
        for verb in VERBS {
            let kind = format!("{verb:?}-{number}");
            let job = job_with(fact, &kind);
            enqueue_one(store, &job).await;
            apply(store, verb, &job_ref(&kind, "1")).await;

            let survives = verb != Verb::Replace || fact.kept_by.replace;
            let expected = survives.then(|| sample(fact, &kind));
            let meta = stored(store, &kind).await.meta;
            assert_eq!(
                value(&meta, fact.key),
                expected.as_deref(),
                "{} after {verb:?}",
                fact.key
            );
            cases.push((kind, fact, expected));
        }
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());

    let other = B::start().await;
    copy(store, other.store()).await;
    for (kind, fact, expected) in cases {
        let meta = stored(other.store(), &kind).await.meta;
        // A copy writes the numbers that the records have in the target.
        if fact.value_type != MetaValueType::Records {
            assert_eq!(
                value(&meta, fact.key),
                expected.as_deref(),
                "{} in a copy of {kind}",
                fact.key
            );
        }
    }
}

pub async fn warnings_are_counted_apart_from_the_message<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let note = CompletionNote {
        dropped_result_reason: Some("too large; warnings in its log: 9".to_owned()),
        warnings: 3,
    };
    enqueue_one(store, &job_with_id("a", "1")).await;
    let mut settlement = settlement(
        &hand.claim_one("a").await,
        Outcome::Completed { result: None },
    );
    settlement.run.as_mut().expect("a run").completion = note;
    hand.settle_all(&[settlement]).await;

    let completed = view(store, &id("1")).await;
    assert_eq!(completed.warnings(), 3);

    store
        .change(&[job_ref("a", "1")], JobChange::Requeue, "")
        .await
        .expect("verdicts");
    assert_eq!(view(store, &id("1")).await.warnings(), 0);
}
