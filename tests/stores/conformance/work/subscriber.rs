//! Wake-ups: there is a signal for whatever makes a job claimable earlier, and for nothing else.

use hourhand_core::job::{DueTime, NewJob};
use hourhand_store::{
    ChangeJobs, EnqueueJobs, JobChange, JobChangeOutcome, ManageQueues, ReclaimJobs, Store,
    WakeSignal,
};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

use crate::fixture::*;

async fn next(wakes: &mut Receiver<WakeSignal>) -> WakeSignal {
    timeout(HANG_TIMEOUT, wakes.recv())
        .await
        .expect("a signal in time")
        .expect("the store still listens")
}

/// Subscribes, and waits until the subscription works.
pub async fn listen(store: &dyn Store) -> Receiver<WakeSignal> {
    let mut wakes = store.wakes();
    assert_eq!(
        next(&mut wakes).await,
        WakeSignal::Missed,
        "the first signal says that earlier ones may be missed"
    );
    wakes
}

/// The next signal about a kind's own lane: its due time.
async fn next_due(wakes: &mut Receiver<WakeSignal>, kind: &str) -> u64 {
    loop {
        if let WakeSignal::Due { lane: of, due_ms } = next(wakes).await
            && of == lane(kind)
        {
            return due_ms;
        }
    }
}

pub async fn making_a_job_claimable_earlier_sends_a_wake_signal<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut wakes = listen(store).await;
    let mut hand = ManualRunner::new(store, "s");
    let far = store
        .enqueue(&[NewJob {
            due: DueTime::In(7_200_000),
            ..job_with_id("a", "x")
        }])
        .await
        .expect("taken");
    assert_eq!(next_due(&mut wakes, "a").await, far[0].due_ms, "an enqueue");
    let near = store
        .enqueue(&[NewJob {
            due: DueTime::In(3_600_000),
            ..job_with_id("a", "y")
        }])
        .await
        .expect("taken");
    assert_eq!(
        next_due(&mut wakes, "a").await,
        near[0].due_ms,
        "an earlier one"
    );
    assert_eq!(
        store
            .reschedule(&job_ref("a", "x"), DueTime::In(SOON_MS))
            .await,
        Ok(JobChangeOutcome::Done)
    );
    assert!(
        next_due(&mut wakes, "a").await < near[0].due_ms,
        "a reschedule"
    );
    assert_eq!(
        store
            .change(&[job_ref("a", "x")], JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    let now = next_due(&mut wakes, "a").await;
    assert!(now < near[0].due_ms, "a requeue");
    let claimed = hand.claim_one("a").await;
    hand.settle(&claimed, retry(1_000)).await;
    assert!(
        next_due(&mut wakes, "a").await > now,
        "a retry that is the next"
    );
    store
        .reschedule(&job_ref("a", "x"), DueTime::NOW)
        .await
        .expect("rescheduled");
    next_due(&mut wakes, "a").await;
    hand.claim_one("a").await;
    store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    next_due(&mut wakes, "a").await;
    store.pause(&name("a")).await.expect("paused");
    store.resume(&name("a")).await.expect("resumed");
    next_due(&mut wakes, "a").await;
}

pub async fn enqueue_behind_a_backlog_sends_no_wake_signal<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job("a")).await;
    let mut wakes = listen(store).await;
    for _ in 0..20 {
        enqueue_all(store, &vec![job("a"); 10]).await;
    }
    enqueue_one(store, &job("b")).await;
    let wake = next(&mut wakes).await;
    assert!(
        matches!(&wake, WakeSignal::Due { lane: of, .. } if *of == lane("b")),
        "the first signal is b's: {wake:?}"
    );
}

pub async fn a_recall_wakes_its_session<B: Fixture>(fixture: B) {
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    hand.claim_one("a").await;
    let mut wakes = listen(store).await;
    assert_eq!(
        store.cancel(&[job_ref("a", "x")], KEEP).await,
        Ok(vec![JobChangeOutcome::Asked])
    );
    assert_eq!(
        next(&mut wakes).await,
        WakeSignal::Recall(hand.session.clone())
    );
}
