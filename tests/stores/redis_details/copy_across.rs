//! Copying from each kind of store to the other and back.

use hourhand_core::job::ConcurrencyKey;
use hourhand_store::{FleetLimits, JobChange, Store};

use conformance::fixture::*;
use conformance::fixtures::redis::RedisFixture;
use conformance::fixtures::sqlite::SqliteFixture;
use conformance::maintain::copy;
use conformance::work::keys::{claim_with, ids, ordered};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_the_embedded_store_to_redis_and_back() {
    let (sqlite, redis) = (SqliteFixture::start().await, RedisFixture::start().await);
    copy::across(sqlite.store(), redis.store(), &sqlite.open("back").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_redis_to_the_embedded_store_and_back() {
    let (sqlite, redis) = (SqliteFixture::start().await, RedisFixture::start().await);
    copy::across(redis.store(), sqlite.store(), &redis.open("back").await).await;
}

/// Keys, places and batches are the same in the copy: what may start there is what could start here.
async fn keys_go_along(from: &dyn Store, to: &dyn Store) {
    let part = |kind: &str, text: &str| job_with_id(kind, text).in_batch("all");
    enqueue_all(
        from,
        &[
            ordered("a", "one", "7"),
            ordered("a", "two", "7"),
            ordered("a", "three", "7"),
        ],
    )
    .await;
    enqueue_all(
        from,
        &[ordered("d", "dies", "7"), ordered("d", "held", "7")],
    )
    .await;
    enqueue_all(
        from,
        &[part("b", "done"), part("b", "failed"), part("b", "left")],
    )
    .await;
    enqueue_one(
        from,
        &job_with_id("c", "last").with_key(ConcurrencyKey::AfterBatch("all")),
    )
    .await;
    let mut hand = ManualRunner::new(from, "s");
    let one = hand.claim_one("a").await;
    hand.settle(&one, retry(0)).await;
    for job in hand.claim(&["b"], 2).await {
        let end = if job.job.id.as_str() == "done" {
            completed(b"")
        } else {
            dead()
        };
        hand.settle(&job, end).await;
    }
    let hold = FleetLimits {
        dead_keeps_key: true,
        ..FleetLimits::default()
    };
    let dies = claim_with(&mut hand, "d", hold).await.remove(0);
    hand.settle(&dies, dead()).await;
    copy::copy(from, to).await;
    let mut hand = ManualRunner::new(to, "t");
    assert_eq!(
        claim_with(&mut hand, "d", hold).await,
        [],
        "a dead letter keeps its key"
    );
    to.change(&[job_ref("d", "dies")], JobChange::Delete, "")
        .await
        .expect("deleted");
    assert_eq!(ids(&claim_with(&mut hand, "d", hold).await), ["held"]);
    for expected in ["one", "two", "three"] {
        let claimed = hand.claim(&["a"], 5).await;
        assert_eq!(ids(&claimed), [expected]);
        hand.complete(&claimed[0]).await;
    }
    assert_eq!(
        hand.claim(&["c"], 5).await,
        [],
        "a job of the batch is left"
    );
    let left = hand.claim_one("b").await;
    hand.complete(&left).await;
    let last = hand.claim_one("c").await;
    let numbers = r#"{"batch":"all","jobs":3,"completed":2,"dead":1,"cancelled":0}"#;
    assert_eq!(String::from_utf8_lossy(&last.job.payload), numbers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_batches_go_along() {
    let (sqlite, redis) = (SqliteFixture::start().await, RedisFixture::start().await);
    keys_go_along(sqlite.store(), redis.store()).await;
    let (sqlite, redis) = (SqliteFixture::start().await, RedisFixture::start().await);
    keys_go_along(redis.store(), sqlite.store()).await;
}
