//! A machine that was suspended: its runner wakes up with jobs that others have by then, and touches nothing before it has asked.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_redis::{RedisOptions, RedisStore};
use hourhand_store::{ReclaimJobs, Retention, RunnerSessionStore};
use serde_json::json;

use crate::handlers::http::fetching;
use hourhand_harness::hourhand::Runner;
use hourhand_harness::machine::suspend::SuspendableMachine;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;

/// Far longer than a test: only the sleep makes a runner lose touch.
const LEASE: [&str; 2] = ["--lease", "10m"];

fn store_of(redis: &RedisServer) -> RedisStore {
    let namespace = Name::new("hourhand").expect("a name");
    RedisStore::connect(&redis.url(), &namespace, RedisOptions::default()).expect("a URL")
}

/// What other runners do once they have seen no heartbeat for the lease.
async fn take_over(redis: &RedisServer) {
    let store = store_of(redis);
    let leases = store.leases(None).await.expect("leases").items;
    assert_eq!(leases.len(), 1, "the runner has the job");
    store
        .reclaim(&leases, None, Retention::DEAD, &Default::default())
        .await
        .expect("reclaimed");
    store
        .end_session(&leases[0].lease.session)
        .await
        .expect("ended");
}

fn its_outcome_is_refused(runner: &Runner) {
    eventually("its outcome is refused", || {
        runner.log().contains("outcomes rejected").then_some(())
    });
}

#[test]
fn a_job_makes_no_call_after_its_machine_has_slept() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let asked = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
    let of_server = Arc::clone(&asked);
    let server = MockHttpServer::start(move |_| {
        let [begun, answered] = &*of_server;
        begun.store(true, SeqCst);
        while !answered.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(2));
        }
        MockReply::text("ok")
    });
    let here = fetching(&redis.url(), &[&server.url("")], "");
    let machine = SuspendableMachine::new();
    let runner = here.runner_configured(&LEASE, |command| _ = command.envs(machine.variables()));
    let asks = json!([{"url": server.url("/before")}, {"url": server.url("/after")}]).to_string();
    here.ok(&[
        "enqueue",
        "fetch",
        &asks,
        "--id",
        "x",
        "--max-attempts",
        "1",
    ]);
    eventually("the job calls", || asked[0].load(SeqCst).then_some(()));
    machine.suspend_during(&runner, || {
        runtime.block_on(take_over(&redis));
        // The answer waits for the guest, which goes on at once.
        asked[1].store(true, SeqCst);
        server.wait_for_requests(1);
    });
    its_outcome_is_refused(&runner);
    assert_eq!(here.job("x")["error"]["reason"], "lost");
    let targets: Vec<String> = server
        .requests()
        .into_iter()
        .map(|seen| seen.target)
        .collect();
    assert_eq!(targets, ["/before"], "{}", runner.log());
}

#[test]
fn a_job_that_was_claimed_before_its_machine_slept_does_not_start_after_it() {
    a_claim_is_answered_after_a_heartbeat(|machine, runner, meanwhile| {
        machine.suspend_during(runner, meanwhile)
    });
}

/// No clock shows such a pause: only the store tells the runner that it was declared lost.
#[test]
fn a_job_that_was_claimed_before_its_machine_was_paused_does_not_start_after_it() {
    a_claim_is_answered_after_a_heartbeat(|_, runner, meanwhile| {
        runner.signal(libc::SIGSTOP);
        meanwhile();
        runner.signal(libc::SIGCONT);
    });
}

fn a_claim_is_answered_after_a_heartbeat(
    stands_still: fn(&SuspendableMachine, &Runner, &dyn Fn()),
) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let server = MockHttpServer::start(|_| MockReply::text("ok"));
    let here = fetching(&redis.url(), &[&server.url("")], "");
    let machine = SuspendableMachine::new();
    let url = proxy.url();
    let args = [&LEASE[..], &["--store", &url]].concat();
    let mut runner = here.runner_configured(&args, |command| _ = command.envs(machine.variables()));
    let ask = |target: &str| json!([{"url": server.url(target)}]).to_string();
    here.ok(&["enqueue", "fetch", &ask("/before"), "--wait"]);
    // The runner claims the job, and is asleep when the answer comes.
    proxy.hold_replies_from("/once");
    here.ok(&["enqueue", "fetch", &ask("/once"), "--id", "x"]);
    eventually("the job is claimed", || proxy.holds_replies().then_some(()));
    stands_still(&machine, &runner, &|| {
        runtime.block_on(take_over(&redis));
        here.ok(&[
            "run",
            "--handlers",
            "handlers",
            "--state-dir",
            "other",
            "--until-idle",
        ]);
        assert_eq!(here.job("x")["state"], "completed");
        proxy.let_other_connections_pass();
    });
    let beat =
        || runtime.block_on(async { Some(store_of(&redis).sessions().await.ok()?.first()?.beat) });
    let first = eventually("the runner is back", beat);
    eventually("it has read the answer to that heartbeat", || {
        beat().filter(|beat| *beat > first)
    });
    proxy.hold(false, false);
    // It claims this one after it has got that answer, or has given it up. The stop waits for all that has started.
    here.ok(&["enqueue", "fetch", &ask("/after"), "--wait"]);
    assert!(runner.stop().success());
    let targets: Vec<String> = server
        .requests()
        .into_iter()
        .map(|seen| seen.target)
        .collect();
    assert_eq!(targets, ["/before", "/once", "/after"], "{}", runner.log());
}
