//! Large numbers: nothing grows with the backlog, and no step is too large for the store.

use hourhand_core::job::{JobState, NewJob};
use hourhand_store::{
    BATCH_MAX, ChangeJobs, CountJobs, JobChange, JobChangeOutcome, JobRef, ReclaimJobs, Settlement,
};

use crate::fixture::*;
use hourhand_harness::size::small_or_full;

pub async fn a_backlog_of_many_batches_is_claimed_in_order<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: usize = small_or_full(3_000, 100_000);
    let expected = enqueue_all(store, &vec![job("a"); jobs]).await;
    let mut hand = ManualRunner::new(store, "s");
    let mut got = Vec::with_capacity(jobs);
    while got.len() < jobs {
        let claimed = hand.claim(&["a"], BATCH_MAX).await;
        assert_eq!(claimed.len(), BATCH_MAX);
        let settlements: Vec<Settlement> = claimed
            .iter()
            .map(|c| settlement(c, completed(b"")))
            .collect();
        hand.settle_all(&settlements).await;
        got.extend(claimed.into_iter().map(|c| c.job.id));
    }
    assert!(got == expected, "in the order of their enqueue");
    let counts = store.counts().await.expect("counts");
    assert_eq!(
        (
            counts.queues[0].completed,
            counts.queues[0].running,
            counts.queues[0].ready
        ),
        (jobs as u64, 0, 0)
    );
}

pub async fn operators_verbs_take_thousands_at_once<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let jobs: Vec<NewJob> = (0..5_000)
        .map(|i| job_with_id("a", &format!("{i}")))
        .collect();
    enqueue_all(store, &jobs).await;
    let refs: Vec<JobRef> = (0..5_000).map(|i| job_ref("a", &format!("{i}"))).collect();
    assert_eq!(
        store.cancel(&refs, KEEP).await,
        Ok(vec![JobChangeOutcome::Done; 5_000])
    );
    assert_eq!(
        store.change(&refs, JobChange::Requeue, "").await,
        Ok(vec![JobChangeOutcome::Done; 5_000])
    );
    assert_eq!(store.counts().await.expect("counts").queues[0].ready, 5_000);
    assert_eq!(
        store.delete(&refs).await,
        Ok(vec![JobChangeOutcome::Done; 5_000])
    );
    assert_eq!(count_by_state(store, "a").await.len(), 0);
}

pub async fn thousands_of_jobs_of_a_lost_runner_are_reclaimed_in_order<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let expected = enqueue_all(store, &vec![job("a"); 3_000]).await;
    let mut lost = ManualRunner::new(store, "lost");
    while !lost.claim(&["a"], BATCH_MAX).await.is_empty() {}
    let seen = leases(store).await;
    assert_eq!(seen.len(), 3_000);
    for batch in seen.chunks(BATCH_MAX) {
        assert_eq!(
            store
                .reclaim(batch, None, KEEP, CRASHED)
                .await
                .map(|r| r.ready),
            Ok(BATCH_MAX as u64)
        );
    }
    let mut hand = ManualRunner::new(store, "s");
    let mut order = Vec::new();
    for _ in 0..expected.len().div_ceil(BATCH_MAX) {
        order.extend(
            hand.claim(&["a"], BATCH_MAX)
                .await
                .into_iter()
                .map(|c| c.job.id),
        );
    }
    assert!(order == expected);
    assert_eq!(
        count_by_state(store, "a").await.get(&JobState::Running),
        Some(&3_000)
    );
}
