//! Many names, as with one queue for each customer. Idle queues cost nothing, and can still be found.

use hourhand_core::job::{JobState, NewJob};
use hourhand_store::{
    ChangeJobs, ClaimJobs, CountJobs, EnqueueJobs, FindJobs, JobChange, JobListQuery, LISTED_MAX,
    ManageQueues, QueueSelection, RepairStore, RetentionInForce, Store,
};

use crate::fixture::*;
use crate::work::reclaim::reclaim_all;

/// Too many to list idle ones.
const QUEUES: usize = LISTED_MAX as usize + 200;

fn of_customer(number: usize) -> NewJob {
    NewJob {
        queue: name(&format!("customer-{number}")),
        ..job_with_id("a", &format!("order-{number}"))
    }
}

fn lane_of(number: usize) -> hourhand_store::Lane {
    hourhand_store::Lane {
        queue: name(&format!("customer-{number}")),
        kind: name("a"),
    }
}

/// Continues until all lanes were looked at and nothing was removed.
async fn prune_round(store: &dyn Store) -> usize {
    for calls in 1..1_000 {
        let pruned = store
            .prune(&RetentionInForce::default())
            .await
            .expect("pruned");
        if pruned.round && !pruned.more {
            return calls;
        }
    }
    panic!("a round never ends");
}

/// A customer whose queue is not listed.
async fn rested_of(store: &dyn Store) -> usize {
    let listed = store.lanes().await.expect("lanes");
    (0..QUEUES)
        .find(|number| !listed.contains(&lane_of(*number)))
        .expect("one at rest")
}

pub async fn idle_queues_leave_the_lane_list_but_keep_their_jobs_and_counts<B: Fixture>(
    fixture: B,
) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..QUEUES).map(of_customer).collect();
    for batch in jobs.chunks(200) {
        store.enqueue(batch).await.expect("taken");
    }
    assert_eq!(
        store.lanes().await.expect("lanes").len(),
        QUEUES,
        "something waits in each"
    );
    let mut hand = ManualRunner::new(store, "s");
    for first in (0..QUEUES).step_by(50) {
        let lanes = (first..QUEUES.min(first + 50))
            .map(|n| hourhand_store::LaneClaimRequest::new(lane_of(n), 5));
        let request = hourhand_store::ClaimRequest {
            lanes: lanes.collect(),
            ..hand.request(&[], 50)
        };
        let claimed = hand.send(request).await.jobs;
        let dies = |job: &hourhand_store::ClaimedJob| job.job.id.as_str() == "order-7";
        let ends = claimed
            .iter()
            .map(|job| settlement(job, if dies(job) { dead() } else { completed(b"r") }));
        hand.settle_all(&ends.collect::<Vec<_>>()).await;
    }
    let calls = prune_round(store).await;
    assert!(calls > 1, "each call looks at some");
    prune_round(store).await;

    // The runner's list, and the usual counts.
    let listed = store.lanes().await.expect("lanes").len();
    assert!(listed <= LISTED_MAX as usize, "{listed} lanes");
    let busy = store.counts_of(QueueSelection::Busy).await.expect("counts");
    assert!(
        busy.left_out && busy.queues.len() <= LISTED_MAX as usize,
        "{} queues",
        busy.queues.len()
    );
    assert!(
        busy.queues
            .iter()
            .any(|queue| queue.queue == name("customer-7") && queue.dead == 1)
    );
    let all = store.counts().await.expect("counts");
    assert_eq!((all.queues.len(), all.left_out), (QUEUES, false));
    assert_eq!(
        all.queues.iter().map(|queue| queue.completed).sum::<u64>(),
        QUEUES as u64 - 1
    );
    assert!(all.queues.iter().all(|queue| queue.kinds == [name("a")]));
    let rested = name(&format!("customer-{}", rested_of(store).await));
    store.pause(&rested).await.expect("paused");
    let busy = store.counts_of(QueueSelection::Busy).await.expect("counts");
    let paused = busy
        .queues
        .iter()
        .find(|queue| queue.queue == rested)
        .expect("it is shown");
    assert_eq!(
        (paused.paused, paused.completed, paused.completed_total),
        (true, 1, 1)
    );
    store.resume(&rested).await.expect("resumed");

    // By id alone, in a list, and by the name of a queue.
    for number in [0, 7, QUEUES - 1] {
        assert_eq!(
            store
                .find(None, &id(&format!("order-{number}")))
                .await
                .expect("found")
                .len(),
            1
        );
        let queue = name(&format!("customer-{number}"));
        let one = store
            .counts_of(QueueSelection::One(&queue))
            .await
            .expect("counts");
        assert_eq!((one.queues.len(), one.queues[0].enqueued_total), (1, 1));
    }
    let query = JobListQuery {
        states: vec![JobState::Completed],
        limit: 250,
        ..JobListQuery::default()
    };
    assert_eq!(list_all(store, &query).await.len(), QUEUES - 1);
    assert_eq!(store.doctor(false).await, Ok(vec![]));

    // A new job makes the lane listed again.
    let rested = rested_of(store).await;
    store
        .change(
            &[job_ref(
                &format!("customer-{rested}"),
                &format!("order-{rested}"),
            )],
            JobChange::Requeue,
            "",
        )
        .await
        .expect("requeued");
    assert!(
        store
            .lanes()
            .await
            .expect("lanes")
            .contains(&lane_of(rested)),
        "a job that was brought back"
    );
    let request = hourhand_store::ClaimRequest {
        lanes: vec![hourhand_store::LaneClaimRequest::new(lane_of(rested), 5)],
        ..hand.request(&[], 5)
    };
    assert_eq!(hand.send(request).await.jobs.len(), 1);
}

pub async fn claim_reports_the_remaining_work_of_each_lane<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let later = hourhand_core::job::DueTime::In(60_000);
    let due_ms = store
        .enqueue(&[
            job("a"),
            NewJob {
                due: later,
                ..job("b")
            },
        ])
        .await
        .expect("taken")[1]
        .due_ms;
    store.enqueue(&[job("c")]).await.expect("taken");
    store.pause(&name("c")).await.expect("paused");
    let mut hand = ManualRunner::new(store, "s");
    let request = hand.request(&["a", "b", "c", "nowhere"], 10);
    let claimed = hand.send(request).await;
    let heads: Vec<_> = claimed
        .heads
        .iter()
        .map(|head| (head.due_ms, head.suspect_ms))
        .collect();
    assert_eq!(
        heads,
        [
            (None, None),
            (Some(due_ms), None),
            (None, None),
            (None, None)
        ]
    );
    reclaim_all(store).await;
    let request = hand.request(&["a"], 1);
    hand.send(request).await;
    reclaim_all(store).await;
    let request = hourhand_store::ClaimRequest {
        suspect: false,
        ..hand.request(&["a"], 1)
    };
    let claimed = hand.send(request).await;
    assert_eq!(
        (claimed.jobs.len(), claimed.next_due_ms),
        (0, None),
        "it waits for another suspect's end"
    );
    let head = claimed.heads[0];
    assert!(
        head.due_ms.is_none() && head.suspect_ms.is_some(),
        "{head:?}"
    );
}
