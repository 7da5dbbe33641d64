//! One slow or bad thing never stops the rest: a reader that hangs, a slow way to the store, a job that takes all the room.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::servers::redis_admin::command;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        sleeping_job_reserves_no_unused_memory;
    Sqlite:
        a_runner_that_ends_when_idle_does_not_end_before
        a_runner_that_can_start_nothing_says_why;
}

fn set_mode(file: &File, flags: i32) {
    // SAFETY: the file is open.
    assert_ne!(
        unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) },
        -1
    );
}

/// A pipe that is full already: whoever writes into it waits for its reader.
fn full_pipe() -> (File, File) {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let (reader, mut writer) = (
        File::from(OwnedFd::from(reader)),
        File::from(OwnedFd::from(writer)),
    );
    set_mode(&writer, libc::O_NONBLOCK);
    while writer.write(&[b'.'; 4_096]).is_ok() {}
    set_mode(&writer, 0);
    (reader, writer)
}

#[test]
fn runner_with_a_blocked_log_pipe_keeps_working_and_stops_on_request() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (reader, writer) = full_pipe();
    let start = |log: &File| {
        here.runner_configured(&[], |command| {
            _ = command.stderr(log.try_clone().expect("a pipe"))
        })
    };
    let mut runner = start(&writer);
    here.ok(&["enqueue", "echo", "1", "--wait"]);
    here.install("nonce", "nonce");
    here.ok(&["enqueue", "nonce", "1", "--wait"]);
    assert_eq!(runner.stop().code(), Some(0), "in good order");
    drop(reader);
}

fn a_runner_that_ends_when_idle_does_not_end_before(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", "[retry]\nbase = \"5ms\"\nmax = \"60ms\"\n");
    for n in 0..3 {
        here.ok(&[
            "enqueue",
            "command",
            "do exit 1",
            "--max-attempts",
            "15",
            "--id",
            &format!("j{n}"),
        ]);
    }
    here.ok(&["run", "--handlers", "handlers", "--until-idle"]);
    for n in 0..3 {
        let job = here.job(&format!("j{n}"));
        assert_eq!(
            (&job["state"], &job["attempt"]),
            (&"dead".into(), &15.into()),
            "{job:#}"
        );
    }
}

#[test]
fn a_runner_far_from_its_store_ends_when_idle_and_not_before() {
    let redis = RedisServer::start();
    let links = ProxyGroup::to(redis.port(), 1);
    links
        .proxy(0)
        .delay(Duration::from_millis(15), Duration::from_millis(15));
    let here = Hourhand::patient(&redis.url(), &["command"]);
    here.manifest("command", "[retry]\nbase = \"20ms\"\nmax = \"60ms\"\n");
    here.ok(&[
        "enqueue",
        "command",
        "do exit 1",
        "--max-attempts",
        "15",
        "--id",
        "j",
    ]);
    here.ok(&[
        "run",
        "--handlers",
        "handlers",
        "--until-idle",
        "--store",
        &links.url(0),
    ]);
    assert_eq!(here.job("j")["attempt"], 15);
}

fn sleeping_job_reserves_no_unused_memory(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", "timeout = '1h'");
    let runner = here.runner(&["--concurrency", "16", "--memory-total", "128MiB"]);
    here.ok(&["enqueue", "command", "do sleep 3600000", "--id", "sleeps"]);
    here.job_in("sleeps", "running");
    here.ok(&["enqueue", "command", "hi", "--wait"]);
    assert_eq!(
        here.job("sleeps")["state"],
        "running",
        "it kept nobody waiting: {}",
        runner.log()
    );
}

fn a_runner_that_can_start_nothing_says_why(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", "timeout = '1h'");
    let runner = here.runner(&["--concurrency", "1"]);
    here.ok(&["enqueue", "command", "do sleep 3600000", "--id", "sleeps"]);
    here.job_in("sleeps", "running");
    here.ok(&["enqueue", "command", "hi"]);
    runner.logs("all 1 slots are busy");
}

/// 16 KiB a second in each direction of each connection, and 300 ms there and back.
#[test]
fn on_a_slow_way_every_job_completes_once() {
    let redis = RedisServer::start();
    let links = ProxyGroup::to(redis.port(), 2);
    links.each(|link| {
        link.rate(16 << 10);
        link.delay(Duration::from_millis(150), Duration::from_millis(150));
    });
    let here = Hourhand::patient(&redis.url(), &["nonce"]);
    // The runner starts while the jobs are enqueued, and then finds all of them at once.
    here.ok(&["queue", "pause", "nonce"]);
    // On a quiet machine, its heartbeats pass the large job within the usual lease.
    let runner = here.runner_unready(&[
        "--store",
        &links.url(0),
        "--lease",
        small_or_full("1h", "5s"),
    ]);
    // One that takes ten seconds alone, and small ones that come after it.
    let payload = "x".repeat(160_000);
    fs::write(here.dir.path().join("large"), &payload).expect("a file");
    let far = links.url(1);
    here.ok(&[
        "enqueue",
        "nonce",
        "--payload-file",
        "large",
        "--id",
        "large",
        "--store",
        &far,
    ]);
    let lines: String = (0..40)
        .map(|n| {
            format!(
                "{{\"kind\":\"nonce\",\"payload\":\"{n}{}\"}}\n",
                "x".repeat(2_000)
            )
        })
        .collect();
    fs::write(here.dir.path().join("jobs.ndjson"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson", "--store", &far]);
    eventually("the runner serves", || {
        runner.log().contains("the runner serves").then_some(())
    });
    here.ok(&["queue", "resume", "nonce"]);
    here.counts("nonce", "all complete", |queue| queue["completed"] == 41);
    let jobs = here.all_jobs(&["--queue", "nonce", "--state", "completed"]);
    assert!(
        jobs.iter()
            .all(|job| job["attempt"] == 1 && job["crashes"] == 0),
        "each once: {}",
        runner.log()
    );
    assert!(!runner.log().contains("out of touch"), "{}", runner.log());
}

#[test]
fn a_log_line_that_could_not_be_written_is_written_before_its_job_ends() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["nap"]);
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "nap", r#"{"ms":3600000}"#, "--id", "naps"]);
    redis.signal(libc::SIGSTOP);
    std::thread::sleep(Duration::from_secs(6));
    redis.signal(libc::SIGCONT);
    let log = eventually("its log", || {
        let log = here.ok(&["job", "logs", "naps"]);
        log.contains("nap").then_some(log)
    });
    assert_eq!(here.job("naps")["state"], "running", "{log}");
}

#[test]
fn a_queue_whose_outcomes_are_refused_keeps_no_other_waiting() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    command(&redis, &["SET", "hourhand:{0}:done:bad:echo:c", "foreign"]);
    // With one slot, so many outcomes in its hand stop a runner.
    let lines = |queue: &str, jobs: usize| {
        format!("{{\"kind\":\"echo\",\"queue\":\"{queue}\",\"payload\":1}}\n").repeat(jobs)
    };
    fs::write(here.dir.path().join("bad.ndjson"), lines("bad", 1_500)).expect("a file");
    here.ok(&["enqueue", "--ndjson", "bad.ndjson"]);
    let runner = here.runner(&["--concurrency", "1"]);
    eventually("the queue is left alone", || {
        runner
            .log()
            .contains("no more of them start until it accepts one")
            .then_some(())
    });
    fs::write(here.dir.path().join("good.ndjson"), lines("good", 30)).expect("a file");
    here.ok(&["enqueue", "--ndjson", "good.ndjson"]);
    // What counts all queues names the foreign key and no more.
    eventually("the others run", || {
        (here
            .all_jobs(&["--queue", "good", "--state", "completed"])
            .len()
            == 30)
            .then_some(())
    });
    command(&redis, &["DEL", "hourhand:{0}:done:bad:echo:c"]);
    here.ok(&[
        "enqueue",
        "echo",
        "1",
        "--queue",
        "bad",
        "--priority",
        "high",
        "--wait",
    ]);
    here.counts("bad", "it goes on", |queue| {
        queue["completed"].as_u64() >= Some(small_or_full(12, 1_501))
    });
}

#[test]
fn a_runner_that_stops_gives_back_jobs_whose_outcomes_are_refused() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    command(&redis, &["SET", "hourhand:{0}:done:bad:echo:c", "foreign"]);
    for n in 0..4 {
        here.ok(&[
            "enqueue",
            "echo",
            "1",
            "--queue",
            "bad",
            "--id",
            &format!("j{n}"),
        ]);
    }
    // A job is dead once three runners have gone away with it.
    for _ in 0..4 {
        let mut runner = here.runner(&[]);
        eventually("outcomes are refused", || {
            runner.log().contains("settle_alone").then_some(())
        });
        assert_eq!(
            runner.stop().code(),
            Some(0),
            "nothing is left to recovery: {}",
            runner.log()
        );
    }
    command(&redis, &["DEL", "hourhand:{0}:done:bad:echo:c"]);
    let _runner = here.runner(&[]);
    for n in 0..4 {
        let job = here.job_in(&format!("j{n}"), "completed");
        assert_eq!(
            (&job["attempt"], &job["crashes"]),
            (&1.into(), &0.into()),
            "{job:#}"
        );
    }
}
