//! Batches, and the jobs that come after them.

use hourhand_core::job::{ConcurrencyKey, DueTime, NewJob, OnConflict};
use hourhand_store::{ChangeJobs, EnqueueDisposition, EnqueueJobs, Retention, SettleReply};

use crate::fixture::*;
use crate::work::keys::ids;

pub async fn a_job_comes_after_all_of_its_batch<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut hand = ManualRunner::new(store, "s");
    let after =
        |text: &str| job_with_id("then", text).with_key(ConcurrencyKey::AfterBatch("night"));
    let member = |text: &str| job_with_id("a", text).in_batch("night");
    enqueue_all(store, &["1", "2", "3", "4"].map(member)).await;
    enqueue_all(
        store,
        &[after("then"), job_with_id("a", "other").in_batch("day")],
    )
    .await;
    assert_eq!(hand.claim(&["then"], 1).await, []);
    let blocked = view(store, &id("then")).await.blocked.expect("it waits");
    assert!(
        blocked
            .by
            .is_some_and(|by| ["1", "2", "3", "4"].contains(&by.as_str()))
    );
    let some = hand.claim(&["a"], 3).await;
    hand.complete(&some[0]).await;
    assert_eq!(hand.settle(&some[1], retry(0)).await, SettleReply::Done);
    assert_eq!(hand.settle(&some[2], dead()).await, SettleReply::Done);
    store
        .cancel(&[job_ref("a", "4")], KEEP)
        .await
        .expect("cancelled");
    enqueue_one(store, &member("5")).await;
    let last = hand.claim(&["a"], 10).await;
    assert_eq!(ids(&last), ["other", "2", "5"]);
    hand.complete(&last[1]).await;
    assert_eq!(hand.claim(&["then"], 1).await, []);
    let none = Retention {
        age_ms: Some(0),
        ..KEEP
    };
    assert_eq!(
        hand.settle_with_retention(&last[2], completed(b""), none)
            .await,
        SettleReply::Done
    );
    let then = hand.claim_one("then").await;
    let numbers: serde_json::Value = serde_json::from_slice(&then.job.payload).expect("JSON");
    assert_eq!(
        numbers,
        serde_json::json!({"batch": "night", "jobs": 5, "completed": 3, "dead": 1, "cancelled": 1})
    );
    // Another batch of the same name, while the first one's job is tried again.
    enqueue_all(store, &[member("6"), after("again")]).await;
    assert_eq!(hand.settle(&then, retry(0)).await, SettleReply::Done);
    let retried = hand.claim(&["then"], 10).await;
    assert_eq!(
        (ids(&retried), &retried[0].job.payload),
        (vec!["then"], &then.job.payload)
    );
    hand.complete(&retried[0]).await;
    assert_eq!(hand.claim(&["then"], 1).await, []);
    store.delete(&[job_ref("a", "6")]).await.expect("deleted");
    let again = hand.claim_one("then").await;
    let numbers: serde_json::Value = serde_json::from_slice(&again.job.payload).expect("JSON");
    assert_eq!(
        (
            again.job.id.as_str(),
            &numbers["jobs"],
            &numbers["cancelled"]
        ),
        ("again", &1.into(), &1.into())
    );
    hand.complete(&again).await;
    enqueue_one(store, &after("alone")).await;
    assert!(
        hand.claim_one("then")
            .await
            .job
            .payload
            .starts_with(br#"{"batch":"night","jobs":0"#)
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn batches_of_one_name_follow_each_other<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let part = |text: &str| job_with_id("a", text).in_batch("night");
    let last = || job_with_id("b", "after night").with_key(ConcurrencyKey::AfterBatch("night"));
    let numbers = |jobs: u32| {
        format!(r#"{{"batch":"night","jobs":{jobs},"completed":{jobs},"dead":0,"cancelled":0}}"#)
    };
    let mut hand = ManualRunner::new(store, "s");
    enqueue_all(store, &[part("1"), part("2"), last()]).await;
    for job in hand.claim(&["a"], 5).await {
        hand.complete(&job).await;
    }
    let first = hand.claim_one("b").await;
    assert_eq!(String::from_utf8_lossy(&first.job.payload), numbers(2));
    let again = store.enqueue(&[part("1"), last()]).await.expect("answered");
    let kept = [EnqueueDisposition::Kept; 2];
    assert_eq!(
        [again[0].disposition, again[1].disposition],
        kept,
        "a repeat makes no second one"
    );
    // It is tried again while the next batch of that name is open.
    enqueue_all(store, &[part("3")]).await;
    assert_eq!(
        store.enqueue(&[last()]).await.expect("answered")[0].disposition,
        EnqueueDisposition::Created
    );
    hand.settle(&first, retry(0)).await;
    let first = hand.claim_one("b").await;
    assert_eq!(String::from_utf8_lossy(&first.job.payload), numbers(2));
    for job in hand.claim(&["a"], 5).await {
        hand.complete(&job).await;
    }
    hand.complete(&first).await;
    let second = hand.claim_one("b").await;
    assert_eq!(String::from_utf8_lossy(&second.job.payload), numbers(1));
    hand.complete(&second).await;
    // A job that is replaced stays in its batch, and counts once.
    enqueue_all(
        store,
        &[
            NewJob {
                due: DueTime::In(3_600_000),
                ..part("4")
            },
            part("5"),
        ],
    )
    .await;
    let replace = |job: NewJob| NewJob {
        on_conflict: OnConflict::Replace,
        ..job
    };
    store
        .enqueue(&[replace(job_with_id("a", "4"))])
        .await
        .expect("replaced");
    store
        .enqueue(&[replace(part("5"))])
        .await
        .expect("replaced");
    enqueue_one(store, &last()).await;
    for job in hand.claim(&["a"], 5).await {
        hand.complete(&job).await;
    }
    assert_eq!(
        String::from_utf8_lossy(&hand.claim_one("b").await.job.payload),
        numbers(2)
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
