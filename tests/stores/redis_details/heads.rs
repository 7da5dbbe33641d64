//! What claims tell of the lanes that they leave, where that is wanted: a runner that believes it looks later, or not at all.

use hourhand_core::job::{ConcurrencyKey, DueTime, NewJob};
use hourhand_store::{EnqueueJobs, Lane, WakeSignal, WakeSignalSource};

use tokio::sync::mpsc::Receiver;

use conformance::fixture::*;
use conformance::fixtures::redis::RedisFixture;
use conformance::work::subscriber::listen;

/// All signals of the kind that have come until a job of the kind `end` is signalled.
async fn heads(
    fixture: &RedisFixture,
    wakes: &mut Receiver<WakeSignal>,
) -> Vec<(Lane, Option<u64>)> {
    enqueue_one(fixture.store(), &job("end")).await;
    let mut all = Vec::new();
    loop {
        let wake = tokio::time::timeout(HANG_TIMEOUT, wakes.recv())
            .await
            .expect("in time");
        match wake.expect("it listens") {
            WakeSignal::Heads(heads) => {
                all.extend(heads.into_iter().filter(|(of, _)| *of != lane("end")))
            }
            WakeSignal::Due { lane: of, .. } if of == lane("end") => {
                ManualRunner::new(fixture.store(), "end")
                    .claim(&["end"], 10)
                    .await;
                return all;
            }
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_signal_remaining_jobs_only_on_request() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let mut wakes = listen(store).await;
    let mut hand = ManualRunner::new(store, "s");
    for _ in 0..2 {
        enqueue_one(store, &job("a")).await;
    }
    assert_eq!(hand.claim(&["a"], 1).await.len(), 1);
    assert_eq!(
        heads(&fixture, &mut wakes).await,
        [],
        "nobody has asked for it"
    );

    store.tell_heads(true);
    assert!(store.tells_heads_of(&lane("a")));
    let far = NewJob {
        due: DueTime::In(100_000),
        ..job("b")
    };
    let far_ms = store.enqueue(&[far]).await.expect("taken")[0].due_ms;
    for kind in ["a", "b", "c", "c", "c"] {
        enqueue_one(store, &job(kind)).await;
    }
    assert_eq!(hand.claim(&["nothing"], 9).await.len(), 0);
    assert_eq!(hand.claim(&["a", "b"], 9).await.len(), 3);
    assert_eq!(hand.claim(&["c"], 2).await.len(), 2);
    let told = heads(&fixture, &mut wakes).await;
    assert_eq!(
        told,
        [(lane("a"), None), (lane("b"), Some(far_ms))],
        "c has another job that is due"
    );

    // A job with a key waits beside the others, and may be due earlier than what they leave.
    enqueue_one(store, &job("a").with_key(ConcurrencyKey::Ordering("k"))).await;
    enqueue_one(store, &job("a")).await;
    assert!(!store.tells_heads_of(&lane("a")));
    assert_eq!(hand.claim(&["a"], 1).await.len(), 1);
    assert_eq!(heads(&fixture, &mut wakes).await, []);
}
