//! A full disk: enqueues stop first, existing jobs can still be settled, and everything continues once there is space
//! again.

use std::path::Path;

use bytes::Bytes;
use hourhand_core::job::{JobState, NewJob};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ClaimedJob, CountJobs, EnqueueJobs, FindJobs, JobListQuery, RetentionInForce, SettleJobs,
    SettleReply, Store, StoreError, WakeSignal, WakeSignalSource,
};
use tokio::sync::mpsc::Receiver;

use crate::support::{PATIENCE, assert_whole, store, tell};
use conformance::fixture::{ManualRunner, job, lane, settlement, state};
use hourhand_harness::disk::{Disk, on_a_disk};

const TEST: &str =
    "full_disk::a_full_disk_stops_enqueues_first_and_nothing_is_lost_or_done_falsely";

#[test]
fn a_full_disk_stops_enqueues_first_and_nothing_is_lost_or_done_falsely() {
    on_a_disk(TEST, |disk| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build();
        runtime.expect("a runtime").block_on(fill(disk));
    });
}

async fn fill(disk: &Disk) {
    let file = disk.path().join("jobs.db");
    disk.take("ballast", 16 << 20);
    let store = store(&file);
    let mut wakes = store.wakes();
    assert_eq!(wakes.recv().await, Some(WakeSignal::Missed));
    let mut taken = 0;
    let refused = loop {
        let jobs = vec![
            NewJob {
                payload: Bytes::from(vec![b'x'; 4_000]),
                ..job("a")
            };
            50
        ];
        match store.enqueue(&jobs).await {
            Ok(enqueued) => taken += enqueued.len() as u64,
            Err(error) => break error,
        }
    };
    tell(&format!(
        "after {taken} jobs, with {} MiB free: {refused}",
        disk.free() >> 20
    ));
    assert!(matches!(refused, StoreError::Full(_)), "{refused:?}");
    assert!(disk.free() >= 16 << 20, "there is a reserve");
    // Existing jobs are claimed and settled all the same.
    let mut hand = ManualRunner::new(&store, "s");
    let mut claimed = Vec::new();
    while claimed.len() < 1_000 {
        claimed.extend(hand.claim(&["a"], 50).await);
    }
    for job in claimed.drain(..100) {
        hand.complete(&job).await;
    }
    // Now another program takes the rest.
    disk.fill_up("hog");
    let (settled, unsettled) = settle_until_full(&hand, claimed).await;
    tell(&format!("{settled} more settled without any room"));
    // No call reports success without having written its work.
    for _ in 0..3 {
        for job in unsettled.iter().take(5) {
            let error = store.settle(&[large(job)]).await.expect_err("no room");
            assert!(matches!(error, StoreError::Full(_)), "{error:?}");
            assert_eq!(state(&store, &job.job.id).await, JobState::Running);
        }
        let error = store.enqueue(&[job("a")]).await.expect_err("no room");
        assert!(matches!(error, StoreError::Full(_)), "{error:?}");
    }
    let page = store
        .list(&JobListQuery {
            limit: 10,
            ..JobListQuery::default()
        })
        .await
        .expect("reads go on");
    assert!(!page.items.is_empty());
    let counts = store.counts().await.expect("counted").queues.remove(0);
    assert_eq!(counts.completed, 100 + settled);
    assert_eq!(counts.running, unsettled.len() as u64);
    assert_eq!(counts.ready + counts.running + counts.completed, taken);
    disk.give_back("hog");
    disk.give_back("ballast");
    go_on(&store, &file, &hand, &unsettled, &mut wakes).await;
}

/// A settlement that needs room.
fn large(job: &ClaimedJob) -> hourhand_store::Settlement {
    settlement(
        job,
        Outcome::Completed {
            result: Some(Bytes::from(vec![b'r'; 100_000])),
        },
    )
}

/// Settles until there is no space. Returns how many were settled, and the rest.
async fn settle_until_full(
    hand: &ManualRunner<'_>,
    jobs: Vec<ClaimedJob>,
) -> (u64, Vec<ClaimedJob>) {
    for (index, job) in jobs.iter().enumerate() {
        match hand.store.settle(&[large(job)]).await {
            Ok(settled) => assert_eq!(settled, [SettleReply::Done]),
            Err(error) => {
                assert!(matches!(error, StoreError::Full(_)), "{error:?}");
                assert!(error.to_string().contains("free some space"), "{error}");
                return (index as u64, jobs[index..].to_vec());
            }
        }
    }
    panic!("the disk was never full");
}

/// There is space again: everything works, with the old connections and subscribers.
async fn go_on(
    store: &impl Store,
    file: &Path,
    hand: &ManualRunner<'_>,
    unsettled: &[ClaimedJob],
    wakes: &mut Receiver<WakeSignal>,
) {
    for job in unsettled {
        hand.complete(job).await;
    }
    store.enqueue(&[job("fresh")]).await.expect("taken");
    let woken = async {
        while let Some(wake) = wakes.recv().await {
            if matches!(&wake, WakeSignal::Due { lane: woken, .. } if *woken == lane("fresh")) {
                return;
            }
        }
        panic!("nobody listens any more");
    };
    tokio::time::timeout(PATIENCE, woken)
        .await
        .expect("the listener has survived");
    store
        .prune(&RetentionInForce::default())
        .await
        .expect("pruned");
    assert_whole(file);
}
