//! Jobs that get their keys from their payloads.

use hourhand_core::job::{IdReservation, JobState, NewJob, OnConflict};
use hourhand_store::{
    ChangeJobs, ClaimJobs, ClaimRequest, EnqueueDisposition, EnqueueJobs, JobChangeOutcome,
    JobKeyAssignment, LaneClaimRequest, ReclaimJobs,
};

use crate::fixture::*;

pub async fn a_job_that_is_claimed_for_its_key_has_not_started<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let job = NewJob {
        max_attempts: Some(1),
        ..job_with_id("a", "one")
    }
    .id_until(IdReservation::Started);
    enqueue_one(store, &job).await;
    let mut hand = ManualRunner::new(store, "lost");
    let for_keys = LaneClaimRequest {
        kind_max: Some(0),
        ..LaneClaimRequest::new(lane("a").for_keys(), 5)
    };
    let lanes = vec![LaneClaimRequest::new(lane("a"), 5), for_keys];
    let request = ClaimRequest {
        lanes: lanes.clone(),
        ..hand.request(&[], 10)
    };
    assert_eq!(hand.send(request).await.jobs.len(), 1);
    assert_eq!(view(store, &id("one")).await.state, JobState::Ready);
    let answer = store
        .enqueue(&[NewJob {
            on_conflict: OnConflict::Replace,
            ..job
        }])
        .await
        .expect("answered");
    assert_eq!(
        (answer[0].disposition, answer[0].state),
        (EnqueueDisposition::Conflict, JobState::Scheduled)
    );
    let reclaimed = store
        .reclaim(&leases(store).await, None, KEEP, CRASHED)
        .await
        .expect("reclaimed");
    assert_eq!((reclaimed.ready, reclaimed.dead), (1, 0));

    let request = ClaimRequest {
        lanes,
        ..hand.request(&[], 10)
    };
    let job = hand.send(request).await.jobs.remove(0);
    assert_eq!(
        store.release(&job_ref("a", "one")).await,
        Ok(JobChangeOutcome::Asked)
    );
    assert_eq!(
        store
            .give_keys(&[JobKeyAssignment { job, rate: None }])
            .await,
        Ok(1)
    );
    let started = hand.claim_one("a").await;
    assert_eq!((started.attempt, started.crashes), (1, 0));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
