//! Connections to the store that stand and bring nothing any more.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;

/// A runner's connections freeze while the store is there for everybody else: its jobs go on, and so do its wake-ups.
fn noticed(freeze: impl Fn(&Proxy)) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    let _runner = here.runner(&["--store", &proxy.url()]);
    here.ok(&["enqueue", "echo", "1", "--wait"]);
    eventually("it listens for wake-ups", || {
        (redis.ask(&["PUBSUB", "CHANNELS"]) != redis::Value::Array(Vec::new())).then_some(())
    });
    let before = proxy.connections();
    freeze(&proxy);
    here.ok(&["enqueue", "echo", "1", "--id", "e"]);
    eventually(
        "the job completes and both connections are replaced",
        || {
            (proxy.connections() >= before + 2 && here.job("e")["state"] == "completed")
                .then_some(())
        },
    );
    // What its lost claims have taken is given back before anybody takes it for lost.
    let job = here.job("e");
    assert_eq!(
        (&job["attempt"], &job["crashes"]),
        (&1.into(), &0.into()),
        "{job:#}"
    );
}

#[test]
fn connections_that_carry_nothing_are_noticed() {
    noticed(Proxy::freeze_open);
}

#[test]
fn connections_that_carry_no_replies_are_noticed() {
    noticed(Proxy::freeze_replies);
}
