//! What operators see of batches, and their deletion.

use hourhand_core::job::{ConcurrencyKey, NewJob};
use hourhand_store::{
    BatchQuery, BatchSnapshot, BatchState, BatchStore, ChangeJobs, DeleteBatchOutcome, FindJobs,
    JobChange, LAST_JOBS_SHOWN, Store, StoreError,
};

use crate::fixture::*;
use crate::work::keys::ordered;

fn member(text: &str) -> NewJob {
    job_with_id("a", text).in_batch("night")
}

fn last(text: &str) -> NewJob {
    job_with_id("then", text).with_key(ConcurrencyKey::AfterBatch("night"))
}

async fn night(store: &dyn Store) -> BatchSnapshot {
    store
        .batch("night")
        .await
        .expect("batch answers")
        .expect("the batch exists")
}

/// The state, and the open, completed, dead and cancelled members.
async fn numbers(store: &dyn Store) -> (BatchState, [u64; 4]) {
    let batch = night(store).await;
    (
        batch.state,
        [batch.open, batch.completed, batch.dead, batch.cancelled],
    )
}

async fn names(store: &dyn Store, prefix: &str, suffix: &str, limit: usize) -> Vec<String> {
    let mut query = BatchQuery {
        prefix: prefix.to_owned(),
        suffix: suffix.to_owned(),
        limit,
        cursor: None,
    };
    let mut names = Vec::new();
    loop {
        let page = store.batches(&query).await.expect("batches answers");
        names.extend(page.items.into_iter().map(|batch| batch.name));
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            names.sort_unstable();
            return names;
        }
    }
}

pub async fn a_batch_shows_its_state_its_numbers_and_its_last_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    assert_eq!(store.batch("night").await, Ok(None));
    enqueue_all(store, &["1", "2", "3"].map(member)).await;
    assert_eq!(numbers(store).await, (BatchState::Open, [3, 0, 0, 0]));
    assert!(night(store).await.changed_ms.is_some());
    let some = hand.claim(&["a"], 2).await;
    hand.complete(&some[0]).await;
    hand.settle(&some[1], dead()).await;
    enqueue_one(store, &last("first")).await;
    assert_eq!(night(store).await.last_jobs, [job_ref("then", "first")]);
    store
        .cancel(&[job_ref("then", "first")], KEEP)
        .await
        .expect("cancelled");
    assert_eq!(numbers(store).await, (BatchState::GivenUp, [1, 1, 1, 0]));
    let waiting = enqueue_all(
        store,
        &vec![
            NewJob {
                id: None,
                ..last("x")
            };
            LAST_JOBS_SHOWN + 1
        ],
    )
    .await;
    store
        .cancel(&[job_ref("a", "3")], KEEP)
        .await
        .expect("cancelled");
    assert_eq!(numbers(store).await, (BatchState::Open, [0, 1, 1, 1]));
    let shown: Vec<_> = night(store)
        .await
        .last_jobs
        .into_iter()
        .map(|job| job.id)
        .collect();
    assert_eq!(shown, waiting[..LAST_JOBS_SHOWN]);
    hand.claim_one("then").await;
    assert_eq!(numbers(store).await, (BatchState::Ended, [0, 1, 1, 1]));
    assert_eq!(night(store).await.last_jobs, []);
    let page = store
        .batches(&BatchQuery {
            limit: 10,
            ..BatchQuery::default()
        })
        .await
        .expect("answered");
    assert_eq!((page.items, page.cursor), (vec![night(store).await], None));
}

pub async fn a_batch_is_deleted_only_without_open_members_and_last_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    assert_eq!(
        store.delete_batch("night").await,
        Ok(DeleteBatchOutcome::NotFound)
    );
    enqueue_one(store, &member("1")).await;
    assert_eq!(
        store.delete_batch("night").await,
        Ok(DeleteBatchOutcome::InUse(night(store).await))
    );
    store
        .cancel(&[job_ref("a", "1")], KEEP)
        .await
        .expect("cancelled");
    assert_eq!(
        store.delete_batch("night").await,
        Ok(DeleteBatchOutcome::Done)
    );
    assert_eq!(store.batch("night").await, Ok(None));
    enqueue_one(store, &last("last")).await;
    assert_eq!(numbers(store).await, (BatchState::Open, [0; 4]));
    assert_eq!(
        store.delete_batch("night").await,
        Ok(DeleteBatchOutcome::InUse(night(store).await))
    );
    let mut hand = ManualRunner::new(store, "s");
    let job = hand.claim_one("then").await;
    assert_eq!(
        store.delete_batch("night").await,
        Ok(DeleteBatchOutcome::Done)
    );
    hand.complete(&job).await;
    assert_eq!(names(store, "", "", 10).await, [""; 0]);
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn every_batch_is_listed_once_whatever_the_page<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut all: Vec<String> = (0..300).map(|n| format!("day {n}~{}", n % 3)).collect();
    all.extend(["day", "b/*", "é", "%"].map(str::to_owned));
    all.sort_unstable();
    let members: Vec<NewJob> = all.iter().map(|name| job("a").in_batch(name)).collect();
    enqueue_all(store, &members).await;
    // Keys share tables with batches.
    enqueue_all(
        store,
        &[ordered("b", "1", "day"), ordered("rb", "1", "day")],
    )
    .await;
    enqueue_one(
        store,
        &job("then").with_key(ConcurrencyKey::AfterBatch("day")),
    )
    .await;
    enqueue_one(
        &fixture.open("other").await,
        &job("a").in_batch("elsewhere"),
    )
    .await;
    let mut hand = ManualRunner::new(store, "s");
    for job in hand.claim(&["a"], 20).await {
        hand.complete(&job).await;
    }
    for (prefix, suffix, limit) in [
        ("", "", 7),
        ("", "", 1_000),
        ("day", "", 50),
        ("day 1", "~2", 1),
        ("b/*", "*", 5),
        ("", "/é", 5),
        ("%", "", 5),
    ] {
        let wanted = all
            .iter()
            .filter(|name| name.starts_with(prefix) && name.ends_with(suffix));
        assert_eq!(
            names(store, prefix, suffix, limit).await,
            Vec::from_iter(wanted.cloned())
        );
    }
    for (limit, cursor) in [
        (0, None),
        (1_001, None),
        (1, Some("what")),
        (1, Some("g-1")),
    ] {
        let query = BatchQuery {
            limit,
            cursor: cursor.map(str::to_owned),
            ..BatchQuery::default()
        };
        assert!(
            matches!(store.batches(&query).await, Err(StoreError::Invalid(_))),
            "{query:?}"
        );
    }
}

pub async fn a_cancelled_batch_that_is_requeued_waits_for_its_jobs_in_any_order<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    enqueue_all(store, &[member("1"), member("2"), last("report")]).await;
    let mut jobs = [
        job_ref("then", "report"),
        job_ref("a", "1"),
        job_ref("a", "2"),
    ];

    for _ in 0..jobs.len() {
        store.cancel(&jobs, KEEP).await.expect("cancelled");
        store
            .change(&jobs, JobChange::Requeue, "")
            .await
            .expect("requeued");

        assert_eq!(
            numbers(store).await,
            (BatchState::Open, [2, 0, 0, 0]),
            "{jobs:?}"
        );
        assert!(
            view(store, &id("report")).await.blocked.is_some(),
            "{jobs:?}"
        );
        jobs.rotate_left(1);
    }
}

pub async fn a_batch_that_is_given_up_counts_its_requeued_jobs<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_all(store, &[member("1"), member("2"), last("report")]).await;
    let report = [job_ref("then", "report")];
    let members = [job_ref("a", "1"), job_ref("a", "2")];
    store.cancel(&report, KEEP).await.expect("cancelled");
    store.cancel(&members, KEEP).await.expect("cancelled");

    store
        .change(&members[..1], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(numbers(store).await, (BatchState::GivenUp, [1, 0, 0, 1]));

    let mut hand = ManualRunner::new(store, "s");
    let first = hand.claim_one("a").await;
    hand.complete(&first).await;
    store
        .change(&members[1..], JobChange::Requeue, "")
        .await
        .expect("requeued");
    store
        .change(&report, JobChange::Requeue, "")
        .await
        .expect("requeued");

    assert_eq!(numbers(store).await, (BatchState::Open, [1, 1, 0, 0]));
    assert!(view(store, &id("report")).await.blocked.is_some());
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn a_last_job_awaits_its_batch_until_it_has_the_final_counts<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let awaited = async |queue, id| {
        let job = job_ref(queue, id);
        store.awaited_batch(&job).await.expect("an answer")
    };

    enqueue_all(store, &[member("1"), last("early")]).await;
    assert_eq!(awaited("a", "1").await, None);
    assert_eq!(awaited("then", "missing").await, None);

    // Without open members, the last job gets counts that may still change.
    for job in [job_ref("a", "1"), job_ref("then", "early")] {
        store.cancel(&[job], KEEP).await.expect("cancelled");
    }
    assert!(!view(store, &id("early")).await.job.payload.is_empty());
    assert_eq!(awaited("then", "early").await.as_deref(), Some("night"));

    enqueue_all(store, &[last("first"), last("second")]).await;
    let mut hand = ManualRunner::new(store, "s");
    hand.claim_one("then").await;
    let second = [job_ref("then", "second")];
    store.cancel(&second, KEEP).await.expect("cancelled");

    assert_eq!(awaited("then", "first").await, None);
    assert_eq!(awaited("then", "second").await, None);
    assert_eq!(awaited("then", "early").await.as_deref(), Some("night"));
}
