//! Jobs that go from one shard to another: their order, and the memory limit of the shard that gets them.
//!
//! Of three shards, queue `a` is in shard 2, `b` in 1 and `c` in 0.

use std::time::Duration;

use hourhand_core::job::{DueTime, NewJob, Priority};
use hourhand_store::{
    ClaimJobs, ClaimRequest, CountJobs, EnqueueJobs, FleetLimits, JobKeyAssignment, Lane,
    LaneClaimRequest, StoreError,
};

use super::shards::{Three, assert_sound, waiting};
use conformance::fixture::*;
use conformance::work::commit::{children, committing};
use conformance::work::keys::{at_once, claim_with, ids};

const MONTH: DueTime = DueTime::In(30 * 86_400_000);

fn set_full(fixture: &Three, shard: usize, is_full: bool) {
    let _: () = redis::cmd("CONFIG")
        .arg(&["SET", "maxmemory", if is_full { "1" } else { "0" }])
        .query(&mut fixture.shards[shard].client())
        .expect("set");
}

fn limited(lane: Lane, most: u32) -> LaneClaimRequest {
    let fleet = FleetLimits {
        kind: at_once(most),
        ..FleetLimits::default()
    };
    LaneClaimRequest {
        fleet: Some(fleet),
        ..LaneClaimRequest::new(lane, 5)
    }
}

#[tokio::test]
async fn a_due_job_moves_before_later_jobs_and_beside_the_backlog_of_another_kind() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    enqueue_all(
        store,
        &vec![
            NewJob {
                due: MONTH,
                ..job("a")
            };
            1_000
        ],
    )
    .await;
    enqueue_one(
        store,
        &NewJob {
            priority: Priority::Low,
            ..job_with_id("a", "low")
        },
    )
    .await;
    assert_eq!(
        ids(&claim_with(&mut hand, "a", FleetLimits::default()).await),
        ["low"]
    );

    enqueue_all(store, &vec![job("a"); 1_000]).await;
    let other = NewJob {
        queue: name("a"),
        priority: Priority::Low,
        ..job_with_id("k", "other")
    };
    enqueue_all(
        store,
        &[
            other.clone(),
            NewJob {
                priority: Priority::High,
                ..job_with_id("a", "high")
            },
        ],
    )
    .await;
    let lanes = vec![limited(lane("a"), 2), limited(Lane::from(&other), 2)];
    let request = ClaimRequest {
        lanes,
        ..hand.request(&[], 10)
    };
    let claimed = hand.send(request).await.jobs;
    assert!(
        matches!(ids(&claimed)[..], ["high", _, "other"]),
        "{:?}",
        ids(&claimed)
    );
}

#[tokio::test]
async fn later_jobs_and_a_backlog_stay_in_their_shard_although_shard_0_has_room() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    let later = store
        .enqueue(&vec![
            NewJob {
                due: MONTH,
                ..job("a")
            };
            10
        ])
        .await
        .expect("enqueued")[0]
        .due_ms;
    let mut claim = async |most| {
        let request = ClaimRequest {
            lanes: vec![limited(lane("a"), most)],
            ..hand.request(&[], 250)
        };
        hand.send(request).await
    };
    assert_eq!(claim(1).await.next_due_ms, Some(later));
    assert_eq!(waiting(store).await, (vec![0, 0, 10], 0));

    enqueue_all(store, &vec![job("a"); 1_000]).await;
    for _ in 0..5 {
        claim(1).await;
    }
    assert_eq!(waiting(store).await, (vec![249, 0, 760], 0));
    for left in [249, 250, 250, 250] {
        assert_eq!(claim(2_000).await.jobs.len(), left);
    }
    assert_eq!(waiting(store).await, (vec![0, 0, 10], 0));
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn a_full_shard_0_gets_only_the_jobs_that_start_next_and_all_due_jobs_run() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    let later = store
        .enqueue(&[NewJob {
            due: MONTH,
            ..job("a")
        }])
        .await
        .expect("enqueued")[0]
        .due_ms;
    enqueue_all(store, &vec![job("a"); 600]).await;
    set_full(&fixture, 0, true);

    let mut claim = async |most| {
        let request = ClaimRequest {
            lanes: vec![limited(lane("a"), most)],
            ..hand.request(&[], 250)
        };
        hand.send(request).await
    };
    let first = claim(1).await;
    assert_eq!(first.jobs.len(), 1);
    for _ in 0..3 {
        let claimed = claim(1).await;
        assert_eq!(
            (claimed.jobs.len(), waiting(store).await),
            (0, (vec![249, 0, 351], 0))
        );
        assert!(
            claimed.next_due_ms > Some(first.now_us / 1_000),
            "the runner may sleep"
        );
    }
    let refusal = store.enqueue(&[job("a")]).await;
    assert!(matches!(refusal, Err(StoreError::Full(_))), "{refusal:?}");

    set_full(&fixture, 0, false);
    let urgent = NewJob {
        priority: Priority::High,
        ..job_with_id("a", "high")
    };
    enqueue_one(store, &urgent).await;
    set_full(&fixture, 0, true);
    assert_eq!(ids(&claim(2).await.jobs), ["high"]);
    assert_eq!(waiting(store).await, (vec![249, 0, 351], 0));

    for left in [249, 250, 100] {
        let claimed = claim(1_000).await;
        assert_eq!(claimed.jobs.len(), left);
        let claims_again = claimed.next_due_ms <= Some(claimed.now_us / 1_000);
        assert_eq!(
            claims_again,
            left > 100,
            "the runner claims again while due jobs are left"
        );
    }
    assert_eq!(claim(1_000).await.next_due_ms, Some(later));
    assert_eq!(waiting(store).await, (vec![0, 0, 1], 0));
    set_full(&fixture, 0, false);
    assert_sound(&fixture).await;
}

#[tokio::test]
async fn jobs_that_have_got_their_keys_count_as_waiting_in_a_full_shard_0() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    enqueue_all(store, &vec![job("a"); 600]).await;
    set_full(&fixture, 0, true);
    for moved in [250, 0] {
        let plain = LaneClaimRequest {
            fleet: Some(FleetLimits::default()),
            ..LaneClaimRequest::new(lane("a"), 5)
        };
        let lanes = vec![
            plain,
            LaneClaimRequest {
                kind_max: Some(0),
                ..limited(lane("a").for_keys(), 1)
            },
        ];
        let request = ClaimRequest {
            lanes,
            ..hand.request(&[], 250)
        };
        let jobs: Vec<_> = hand
            .send(request)
            .await
            .jobs
            .into_iter()
            .map(|job| JobKeyAssignment { job, rate: None })
            .collect();
        assert_eq!(store.give_keys(&jobs).await, Ok(moved));
    }
    assert_eq!(waiting(store).await, (vec![250, 0, 350], 0));
}

#[tokio::test]
async fn once_a_full_shard_has_taken_children_no_shard_takes_parents_until_it_has_room() {
    let fixture = Three::start().await;
    let (store, mut hand) = (fixture.store(), ManualRunner::new(fixture.store(), "s"));
    set_full(&fixture, 1, true);
    enqueue_one(store, &job("a")).await;
    let parent = hand.claim_one("a").await;
    hand.settle_all(&[committing(&parent, children(&[job_with_id("b", "child")]))])
        .await;
    let refusal = store.enqueue(&[job("a")]).await;
    assert!(
        matches!(&refusal, Err(StoreError::Full(text)) if text.contains("(shard 1)")),
        "{refusal:?}"
    );
    assert_eq!(waiting(store).await, (vec![0, 1, 0], 0));

    store.set_shards(1).await.expect("set");
    enqueue_one(store, &job("a")).await;
    store.set_shards(3).await.expect("set");
    assert!(matches!(
        store.enqueue(&[job("a")]).await,
        Err(StoreError::Full(_))
    ));
    assert!(matches!(store.takes_jobs().await, Err(StoreError::Full(_))));

    set_full(&fixture, 1, false);
    enqueue_one(store, &job("a")).await;
    // After a while with room, a full shard refuses only its own jobs again.
    let is_forgotten = async {
        loop {
            hand.heartbeat().await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            set_full(&fixture, 1, true);
            if store.enqueue(&[job("a")]).await.is_ok() {
                break;
            }
            set_full(&fixture, 1, false);
        }
    };
    tokio::time::timeout(Duration::from_secs(60), is_forgotten)
        .await
        .expect("a heartbeat notes the room");
}
