//! SIGTERM while a runner starts, compiles, or waits for a claim that brings nothing.

use std::fs;
use std::time::Duration;

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_stop_during_the_start_ends_it_where_it_is
}

fn starts(runner: &Runner) {
    eventually("it starts", || {
        runner.log().contains("the runner starts").then_some(())
    });
}

/// The predecessor's jobs are to be taken back, and the store does not answer: the next start will do it.
fn a_stop_during_the_start_ends_it_where_it_is(on: StoreKind) {
    let mut store = on.start_durable();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let mut first = here.runner(&[]);
    gate.enqueue(&["--id", "n"]);
    gate.started(1);
    first.kill();
    store.begin_outage();
    let mut second = here.runner_unready(&[]);
    starts(&second);
    // Any moment of the start will do.
    std::thread::sleep(Duration::from_millis(500));
    second.signal(libc::SIGTERM);
    assert_eq!(second.wait().code(), Some(0), "{}", second.log());
    store.end_outage();
    let _third = here.runner(&[]);
    gate.started(2);
    gate.open();
    let job = here.job_in("n", "completed");
    assert_eq!(
        (&job["attempt"], &job["crashes"]),
        (&2.into(), &1.into()),
        "{job:#}"
    );
}

#[test]
fn a_stop_while_the_store_accepts_and_never_answers_ends_it() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    proxy.freeze();
    let mut runner = here.runner_unready(&["--store", &proxy.url()]);
    starts(&runner);
    eventually("it tries", || (proxy.connections() > 0).then_some(()));
    runner.signal(libc::SIGTERM);
    assert_eq!(runner.wait().code(), Some(0), "{}", runner.log());
}

/// The ids of a process's children.
pub(crate) fn children(pid: u32) -> Vec<u32> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    lists
        .flat_map(|list| {
            list.split_whitespace()
                .filter_map(|pid| pid.parse().ok())
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Its files are open until its last thread has ended, which may be after the first.
pub(crate) fn is_alive(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    threads > 1
        || fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn a_stop_during_a_compile_ends_both() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["thumbnail"]);
    let mut runner = here.runner_configured(&[], |command| {
        command.env(
            "HOURHAND_CACHE_DIR",
            here.dir.path().join("a-cache-of-its-own"),
        );
    });
    let pid = runner.child.id();
    let compilers = eventually("it compiles", || {
        // Until its exec, a child has the runner's arguments, and the runner waits for it.
        let arguments = |pid: u32| fs::read(format!("/proc/{pid}/cmdline")).ok();
        let mut children = children(pid);
        children.retain(|child| arguments(*child) != arguments(pid));
        (!children.is_empty()).then_some(children)
    });
    // These compiles never end by themselves.
    for compiler in &compilers {
        // SAFETY: kill() has no memory effects; the pid is that of a child of our own runner.
        #[allow(
            unsafe_code,
            reason = "the standard library sends no signals but SIGKILL"
        )]
        let _ = unsafe { libc::kill(*compiler as i32, libc::SIGSTOP) };
    }
    runner.signal(libc::SIGTERM);
    assert_eq!(runner.wait().code(), Some(0), "{}", runner.log());
    for compiler in compilers {
        eventually("the compiler ends too", || {
            (!is_alive(compiler)).then_some(())
        });
    }
}

/// Lets a claim take a job, and holds its reply back. Then it tells the runner to stop. Returns the job's id.
fn stopped_during_a_claim(here: &Hourhand, proxy: &Proxy, runner: &Runner) -> &'static str {
    const ID: &str = "taken-by-a-lost-claim";
    proxy.hold_replies_from(ID);
    here.ok(&["enqueue", "nap", r#"{"ms":0}"#, "--id", ID]);
    eventually("the job is claimed", || proxy.holds_replies().then_some(()));
    runner.signal(libc::SIGTERM);
    runner.logs("the runner stops");
    ID
}

/// A claim was done, and its reply is lost: the stop gives back what it has taken, unspent.
#[test]
fn stop_releases_jobs_whose_claim_reply_was_lost() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let here = Hourhand::patient(&redis.url(), &["nap"]);
    let mut runner = here.runner(&["--store", &proxy.url()]);
    let id = stopped_during_a_claim(&here, &proxy, &runner);
    // That reply never comes, and new connections work.
    proxy.freeze_replies();
    proxy.hold(false, false);
    assert_eq!(runner.wait().code(), Some(0), "{}", runner.log());
    let job = here.job(id);
    assert_eq!(
        (&job["state"], &job["attempt"], &job["crashes"]),
        (&"ready".into(), &0.into(), &0.into())
    );
    assert_eq!(
        here.json(&["runner", "list"])["items"]
            .as_array()
            .unwrap()
            .len(),
        0
    );
}

/// The same while the store stays away: nobody can tell, so the runner says that something may be left.
#[test]
fn stop_reports_a_lost_claim_that_it_cannot_resolve() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let here = Hourhand::patient(&redis.url(), &["nap"]);
    let mut runner = here.runner(&["--store", &proxy.url(), "--grace", "1s"]);
    let id = stopped_during_a_claim(&here, &proxy, &runner);
    assert_eq!(runner.wait().code(), Some(5), "{}", runner.log());
    // The next start on this host takes it back at once.
    let _again = here.runner(&[]);
    here.job_in(id, "completed");
}
