//! Forms that earlier releases stored, and this one only reads.

use hourhand_core::job::JobState;
use hourhand_store::{
    ChangeJobs, FindJobs, IdRetention, JobChange, JobIdReservationStore, RepairStore, Settlement,
};

use redis::Commands;

use conformance::fixture::*;
use conformance::fixtures::redis::{RedisFixture, key};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_marks_of_a_job_are_read_from_the_events_of_an_earlier_version_however_many() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "one")).await;
    let run = "R1\x1f1\x1f1\x1f1\x1fr\x1fh\x1fsnoozed\x1f\x1f";
    for (events, event, has_run) in [
        (107, run, true),
        (1002, "E0\x1f1\x1frescheduled\x1f\x1f\x1fby cli:R1", false),
    ] {
        let past = format!(
            "w 0 0 0 1 00000000000001 0 0 0 - 0 {events}\n0:,{}:{event},",
            event.len()
        );
        redis::cmd("HSET")
            .arg(key("past"))
            .arg("00000000000001")
            .arg(past)
            .exec(&mut fixture.client())
            .expect("set");
        assert_eq!(
            store
                .life(&job_ref("a", "one"))
                .await
                .expect("read")
                .map(|life| life.has_run),
            Some(has_run)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_facts_of_a_job_of_version_0_3_are_read_from_its_events() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    let id = enqueue_one(store, &job_with_id("a", "one")).await;
    let mut hand = ManualRunner::new(store, "s");
    let job = hand.claim_one("a").await;
    hand.settle(&job, dead()).await;
    // That version has completed the job, and retried it.
    let note = "its result of 5000 bytes was not kept";
    let event =
        format!("R1\x1f1000\x1f500\x1f1\x1fr\x1fh\x1fcompleted\x1f\x1f{note}; not enqueued: a/b");
    let (mut client, rid) = (fixture.client(), format!("{:014}", job.lease.record));
    let past: String = redis::cmd("HGET")
        .arg(key("past"))
        .arg(&rid)
        .query(&mut client)
        .expect("read");
    let past = past.replacen("1\n0:,", &format!("2\n0:,{}:{event},", event.len()), 1);
    redis::cmd("HSET")
        .arg(key("past"))
        .arg(&rid)
        .arg(past)
        .exec(&mut client)
        .expect("set");

    let seen = view(store, &id).await;
    assert_eq!(
        (
            seen.history[2].completion.dropped_result_reason.as_deref(),
            seen.history[2].reason
        ),
        (Some(note), None)
    );
    assert_eq!(seen.job.completed_us(&seen.history, u64::MAX), 1_500);
    store
        .change(&[job_ref("a", "one")], JobChange::Requeue, "")
        .await
        .expect("requeued");
    assert_eq!(hand.claim_one("a").await.job.completed_us(&[], 0), 1_500);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_version_0_6_marked_as_free_names_its_job_until_another_takes_it() {
    let fixture = RedisFixture::start().await;
    let store = fixture.store();
    enqueue_one(store, &job_with_id("a", "x")).await;
    let mut hand = ManualRunner::new(store, "s");
    let first = hand.claim_one("a").await;
    let end = Settlement {
        id_memory: IdRetention {
            age_ms: 1,
            ..IdRetention::default()
        },
        ..settlement(&first, completed(b"first"))
    };
    hand.settle_all(&[end]).await;
    pass(store, 2).await;
    let marked = format!("0{:014}", first.lease.record);
    let () = fixture
        .client()
        .hset(key("ids"), "a/x", marked)
        .expect("set");

    assert_eq!(state(store, &id("x")).await, JobState::Completed);
    assert_eq!(store.kept_ids(None, &id("x")).await, Ok(vec![]));
    assert_eq!(store.doctor(false).await, Ok(vec![]));

    enqueue_one(store, &job_with_id("a", "x")).await;
    assert_eq!(state(store, &id("x")).await, JobState::Ready);
    let earlier = view(store, &id(&format!("x~{}", first.lease.record))).await;
    assert_eq!(earlier.result.as_deref(), Some(&b"first"[..]));
    assert_eq!(store.doctor(false).await, Ok(vec![]));
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}
