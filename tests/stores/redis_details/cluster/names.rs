//! A job has one lasting name in all shards. Of three shards, queue `a` is in shard 2.

use hourhand_core::job::{IdReservation, JobState};
use hourhand_store::checks::{RECORDS, lasting_name};
use hourhand_store::{ChangeJobs, FindJobs, JobChange, JobChangeOutcome, JobListQuery};

use super::shards::Three;
use conformance::fixture::*;
use conformance::fixtures::cluster::connect;
use conformance::operate::id_until::start_job_and_cancel_its_successor;

#[tokio::test]
async fn jobs_with_one_id_and_equal_records_in_two_shards_have_two_names() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, "other", Default::default());
    let mut hand = ManualRunner::new(&store, "s");
    let again = job_with_id("a", "x").id_until(IdReservation::Ended);
    let mut records = Vec::new();
    for outcome in [dead(), completed(b"")] {
        enqueue_one(&store, &again).await;
        let claimed = hand.claim_when_due("a").await;
        assert_eq!(
            state(&store, &lasting_name(&id("x"), claimed.lease.record)).await,
            JobState::Running
        );
        hand.settle(&claimed, outcome).await;
        records.push(claimed.lease.record);
        store.set_shards(3).await.expect("set");
    }
    enqueue_one(&store, &again).await;
    assert_eq!(records[1], 2 * RECORDS + records[0]);
    let [first, second] = [0, 1].map(|n| lasting_name(&id("x"), records[n]));
    let listed = list_all(
        &store,
        &JobListQuery {
            limit: 10,
            ..JobListQuery::default()
        },
    )
    .await;
    assert!(
        [&first, &second]
            .iter()
            .all(|name| listed.iter().any(|view| view.job.id == **name)),
        "{listed:?}"
    );
    assert_eq!(
        (state(&store, &first).await, state(&store, &second).await),
        (JobState::Dead, JobState::Completed)
    );
    assert_eq!(
        store
            .find(None, &lasting_name(&id("x"), RECORDS + records[0]))
            .await,
        Ok(Vec::new())
    );

    let short = [job_ref("a", first.as_str())];
    assert_eq!(
        store
            .change(&short, JobChange::DeleteDead(u64::MAX >> 12), "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );
    assert_eq!(store.find(None, &first).await, Ok(Vec::new()));
    assert_eq!(
        store
            .change(&[job_ref("a", second.as_str())], JobChange::Requeue, "")
            .await,
        Ok(vec![JobChangeOutcome::Done])
    );

    enqueue_one(&store, &job_with_id("a", second.as_str())).await;
    assert_eq!(
        count_by_state(&store, "a").await[&JobState::Ready],
        2,
        "no new job gets a lasting name"
    );
}

#[tokio::test]
async fn a_job_follows_the_earlier_job_of_its_id_into_another_shard() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, "other", Default::default());
    let mut hand = ManualRunner::new(&store, "s");
    let event = job_with_id("a", "x").id_until(IdReservation::Started);
    enqueue_one(&store, &event).await;
    let earlier = hand.claim_when_due("a").await;
    store.set_shards(3).await.expect("set");
    enqueue_one(&store, &event).await;
    assert!(
        view(&store, &id("x"))
            .await
            .job
            .follows()
            .eq([earlier.lease.record])
    );
}

#[tokio::test]
async fn a_job_follows_an_earlier_job_that_outlasts_a_cancel_into_another_shard() {
    let fixture = Three::start().await;
    let store = connect(&fixture.cluster, "other", Default::default());
    let mut hand = ManualRunner::new(&store, "s");
    let running = start_job_and_cancel_its_successor(&mut hand, "x").await;

    store.set_shards(3).await.expect("set");
    enqueue_one(&store, &job_with_id("a", "x")).await;

    let new_job = view(&store, &id("x")).await.job;
    assert_eq!(Vec::from_iter(new_job.follows()), [running]);
}
