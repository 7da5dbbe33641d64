//! A change finds its job in one call, and changes it in the next. The job can move in between.

use std::time::Duration;

use hourhand_core::job::{JobState, META_LIMIT_KEY};
use hourhand_store::{ChangeJobs, JobChangeOutcome, JobKeyAssignment, Store};

use crate::faults::connect;
use conformance::fixture::*;
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_follows_a_job_that_gets_its_key_meanwhile() {
    let server = RedisServer::start();
    let redis = connect(&server.url());
    let store: &dyn Store = &redis;
    let mut hand = ManualRunner::new(store, "s");
    enqueue_one(store, &job_with_id("moving", "1")).await;
    let mut job = hand.claim_one("moving").await;
    job.job
        .meta
        .push((META_LIMIT_KEY.to_owned(), "k".to_owned()));

    // The reply of the lookup has the job's kind.
    let proxy = Proxy::start(server.port()).await;
    proxy.hold_replies_from("moving");
    let operator = connect(&proxy.url());
    let target = [job_ref("moving", "1")];

    let give_key = async {
        while !proxy.holds_replies() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let assignment = JobKeyAssignment { job, rate: None };
        assert_eq!(store.give_keys(&[assignment]).await, Ok(1));
        proxy.hold(false, false);
    };
    let (outcomes, ()) = tokio::join!(operator.cancel(&target, KEEP), give_key);

    assert_eq!(outcomes, Ok(vec![JobChangeOutcome::Done]));
    assert_eq!(state(store, &id("1")).await, JobState::Cancelled);
    assert_eq!(store.doctor(false).await, Ok(vec![]));
}
