//! A call whose reply was lost is repeated only while the server knows that it was done.

use std::time::Duration;

use hourhand_redis::RedisOptions;
use hourhand_store::{EnqueueJobs, StoreError};

use crate::faults::{connect_with, job};
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_enqueue_is_not_repeated_once_its_answer_is_forgotten() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.port()).await;
    // Single enqueues have a connection of their own, and half of this time on it.
    let options = RedisOptions {
        call_timeout: Duration::from_secs(31),
        ..RedisOptions::default()
    };
    let store = connect_with(&proxy.url(), options);
    let enqueue = || async { store.enqueue(&[job("a")]).await };
    let mut taken = 0;
    while proxy.connections() < 2 || taken < 3 {
        enqueue().await.expect("taken");
        taken += 1;
    }
    enqueue().await.expect("taken there");
    proxy.freeze_replies();
    let late = async {
        let mut client = server.client();
        // The server has done the call, and its reply is held back.
        while stored(&server) < taken + 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let once: Vec<String> = redis::cmd("KEYS")
            .arg("*once:*")
            .query(&mut client)
            .expect("keys");
        // The server does so after 20 s.
        let _: () = redis::cmd("DEL")
            .arg(once)
            .query(&mut client)
            .expect("deleted");
    };
    let (answer, ()) = tokio::join!(enqueue(), late);
    assert!(
        matches!(answer, Err(StoreError::Unreachable(_))),
        "{answer:?}"
    );
    assert_eq!(stored(&server), taken + 2, "no job is there twice");
}

fn stored(server: &RedisServer) -> usize {
    redis::cmd("HLEN")
        .arg("faults:{0}:jobs")
        .query(&mut server.client())
        .expect("a hash")
}
