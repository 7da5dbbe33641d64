//! Dead letters that retention removes are counted forever.

use std::collections::BTreeMap;

use hourhand_core::job::{JobState, JobView, NewJob};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimRequest, JobChange, JobChangeOutcome, JobListQuery, JobRef, Lane,
    LaneClaimRequest, PruneJobs, ReclaimJobs, RepairStore, Retention, RetentionInForce, Settlement,
    Store,
};

use crate::fixture::*;

/// Runs jobs of a kind to their ends, in batches of 150.
pub(super) async fn end(
    store: &dyn Store,
    kind: &str,
    count: usize,
    outcome: Outcome,
    retention: Retention,
) {
    let mut hand = ManualRunner::new(store, "finisher");
    for left in (1..=count).rev().step_by(150) {
        enqueue_all(store, &vec![job(kind); left.min(150)]).await;
        let claimed = hand.claim(&[kind], 150).await;
        let settlements: Vec<Settlement> = claimed
            .iter()
            .map(|c| Settlement {
                retention,
                ..settlement(c, outcome.clone())
            })
            .collect();
        hand.settle_all(&settlements).await;
    }
}

/// Lets jobs of a kind in a queue die, each in its own step.
async fn die(store: &dyn Store, queue: &str, kind: &str, count: usize, retention: Retention) {
    let lane = Lane {
        queue: name(queue),
        kind: name(kind),
    };
    let jobs = vec![
        NewJob {
            queue: name(queue),
            ..job(kind)
        };
        count
    ];
    enqueue_all(store, &jobs).await;
    let mut hand = ManualRunner::new(store, "finisher");
    for _ in 0..count {
        let request = ClaimRequest {
            lanes: vec![LaneClaimRequest::new(lane.clone(), 1)],
            ..hand.request(&[], 1)
        };
        let claimed = hand.send(request).await.jobs;
        hand.settle_with_retention(&claimed[0], dead(), retention)
            .await;
    }
}

pub async fn a_limit_of_one_kind_takes_nothing_of_the_others_in_its_queue<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let one = Retention {
        count: Some(1),
        ..KEEP
    };
    die(store, "orders", "pay", 5, KEEP).await;
    die(store, "orders", "orders", 2, KEEP).await;
    die(store, "orders", "mail", 3, one).await;
    die(
        store,
        "orders",
        "orders",
        3,
        Retention {
            bytes: Some(1),
            ..KEEP
        },
    )
    .await;
    let of = async |kind: Option<&str>| {
        let query = JobListQuery {
            queue: Some(name("orders")),
            kind: kind.map(name),
            states: vec![JobState::Dead],
            limit: 2,
            ..JobListQuery::default()
        };
        list_all(store, &query).await.len()
    };
    assert_eq!(
        (
            of(Some("pay")).await,
            of(Some("mail")).await,
            of(Some("orders")).await
        ),
        (5, 1, 0)
    );
    assert_eq!(
        (of(None).await, dead_and_dropped(store).await["orders"]),
        (6, (6, 7))
    );
    let pay = JobListQuery {
        kind: Some(name("pay")),
        limit: 10,
        ..JobListQuery::default()
    };
    let ids: Vec<JobRef> = list_all(store, &pay).await.iter().map(ref_of).collect();
    assert_eq!(
        store.change(&ids[..2], JobChange::Requeue, "").await,
        Ok(vec![JobChangeOutcome::Done; 2])
    );
    assert_eq!(
        store.delete(&ids[2..4]).await,
        Ok(vec![JobChangeOutcome::Done; 2])
    );
    assert_eq!(
        (
            of(Some("pay")).await,
            dead_and_dropped(store).await["orders"]
        ),
        (1, (2, 7))
    );
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}

fn ref_of(view: &JobView) -> JobRef {
    JobRef {
        queue: view.job.queue.clone(),
        id: view.job.id.clone(),
    }
}

/// Dead letters of each queue: present ones, and those ever removed by a limit. A prune must report the same.
async fn dead_and_dropped(store: &dyn Store) -> BTreeMap<String, (u64, u64)> {
    let counts = store.counts().await.expect("counts");
    let counted: BTreeMap<String, (u64, u64)> = counts
        .queues
        .iter()
        .map(|q| (q.queue.to_string(), (q.dead, q.dead_dropped_total)))
        .collect();
    let pruned = store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    assert!(!pruned.more);
    let told: BTreeMap<String, u64> = pruned
        .dead_dropped
        .iter()
        .map(|(queue, total)| (queue.to_string(), *total))
        .collect();
    let expected: BTreeMap<String, u64> = counted
        .iter()
        .map(|(queue, (_, dropped))| (queue.clone(), *dropped))
        .collect();
    assert_eq!(told, expected);
    counted
}

pub async fn of_ten_thousand_and_fifty_dead_letters_fifty_are_over_the_cap_and_counted<
    B: Fixture,
>(
    fixture: B,
) {
    let store = fixture.store();
    let cap = Retention {
        count: Some(10_000),
        ..Retention::DEAD
    };
    end(store, "capped", 10_050, dead(), cap).await;
    let seen = dead_and_dropped(store).await;
    assert_eq!(seen["capped"], (10_000, 50));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

pub async fn dead_letters_that_a_limit_takes_are_counted_for_ever_and_no_others<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let three = Retention {
        count: Some(3),
        ..KEEP
    };
    // Other finished jobs are not counted.
    end(store, "fine", 10, completed(b""), three).await;
    end(store, "stopped", 10, Outcome::Cancelled, three).await;
    end(
        store,
        "aged",
        4,
        dead(),
        Retention {
            age_ms: Some(1),
            ..three
        },
    )
    .await;
    end(
        store,
        "unkept",
        4,
        dead(),
        Retention {
            age_ms: Some(0),
            ..KEEP
        },
    )
    .await;
    end(
        store,
        "unwanted",
        4,
        dead(),
        Retention {
            count: Some(0),
            ..KEEP
        },
    )
    .await;
    end(
        store,
        "heavy",
        2,
        dead(),
        Retention {
            bytes: Some(1),
            ..KEEP
        },
    )
    .await;
    end(
        store,
        "heavy",
        1,
        dead(),
        Retention {
            bytes: Some(0),
            ..KEEP
        },
    )
    .await;
    end(store, "many", 10, dead(), three).await;
    pass(store, 2).await;
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    let seen = dead_and_dropped(store).await;
    let expected = [
        ("aged", (0, 4)),
        ("fine", (0, 0)),
        ("heavy", (0, 3)),
        ("many", (3, 7)),
        ("stopped", (0, 0)),
        ("unkept", (0, 4)),
        ("unwanted", (0, 4)),
    ];
    assert_eq!(
        seen,
        expected
            .map(|(queue, counts)| (queue.to_owned(), counts))
            .into()
    );

    // The same limits apply to jobs of a lost runner.
    let mut hand = ManualRunner::new(store, "lost");
    enqueue_all(
        store,
        &[hourhand_core::job::NewJob {
            max_attempts: Some(1),
            ..job("many")
        }],
    )
    .await;
    assert_eq!(hand.claim(&["many"], 1).await.len(), 1);
    store
        .reclaim(&leases(store).await, None, three, CRASHED)
        .await
        .expect("reclaimed");
    assert_eq!(dead_and_dropped(store).await["many"], (3, 8));

    // A copy adds the total once, however often it is repeated.
    let target = fixture.open("target").await;
    for _ in 0..2 {
        crate::maintain::copy::copy(store, &target).await;
    }
    assert_eq!(dead_and_dropped(&target).await["many"], (3, 8));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}
