//! A Redis under the eyes of sentinels: fail-overs under load, what they may lose, and what waiting for replicas keeps.

use std::collections::BTreeSet;
use std::process::Output;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hourhand_harness::gate::JobGate;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::servers::sentinel::{MASTER, SentinelGroup, SentinelPasswords, info};
use hourhand_harness::size::small_or_full;
use hourhand_harness::waiting::eventually;

/// Ids that an enqueue was acknowledged for.
#[derive(Default)]
pub(crate) struct Acknowledged(Mutex<BTreeSet<String>>);

impl Acknowledged {
    /// Enqueues one job after the other until it is over, each as often as it takes, as a caller with ids would.
    pub(crate) fn enqueue_until(&self, here: &Hourhand, over: &AtomicBool) {
        for n in 0.. {
            let id = format!("n{n}");
            while !over.load(Ordering::Relaxed) {
                let output = here.run(&["enqueue", "nonce", "null", "--id", &id]);
                match output.status.code() {
                    Some(0) => {
                        self.0.lock().unwrap().insert(id);
                        std::thread::sleep(Duration::from_millis(small_or_full(200, 0)));
                        break;
                    }
                    Some(5) => std::thread::sleep(Duration::from_millis(200)),
                    code => panic!("{code:?}: {}", stderr(&output)),
                }
            }
            if over.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.ids().len()
    }

    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.0.lock().unwrap().clone()
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Enqueues jobs that fall due over six seconds. Returns how many.
pub(crate) fn load(here: &Hourhand) -> usize {
    let count = small_or_full(150, 2_000);
    let line = |n: usize| {
        let delay = n * 6_000 / count;
        format!(
            "{{\"kind\":\"nonce\",\"id\":\"load{n}\",\"delay\":\"{delay}ms\",\"payload\":null}}\n"
        )
    };
    std::fs::write(
        here.dir.path().join("load.ndjson"),
        (0..count).map(line).collect::<String>(),
    )
    .unwrap();
    here.ok(&["enqueue", "--ndjson", "load.ndjson"]);
    count
}

/// How many listen to wake-ups at a server.
fn listeners(server: &RedisServer) -> u64 {
    let answer = redis_admin::command(server, &["PUBSUB", "NUMSUB", "hourhand:{0}:wake"]);
    let (_, count): (String, u64) = redis::from_redis_value(answer).expect("a count");
    count
}

/// After a fail-over: jobs run, wake-ups come from the new primary, and the log tells of it once.
pub(crate) fn works_on(here: &Hourhand, runner: &Runner, primary: &RedisServer, changes: usize) {
    let id = format!("after{changes}");
    here.ok(&["enqueue", "nonce", "null", "--id", &id]);
    here.job_in(&id, "completed");
    eventually("the listener has moved", || {
        (listeners(primary) == 1).then_some(())
    });
    let told = |log: &String| log.matches("the primary has changed").count() >= changes;
    let log = eventually("the log tells of it", || Some(runner.log()).filter(told));
    assert_eq!(
        log.matches("the primary has changed").count(),
        changes,
        "{log}"
    );
    assert!(!log.contains("panicked"), "{log}");
    assert!(!log.contains("S3cr3t"), "{log}");
}

#[test]
fn a_primary_that_dies_under_load_costs_no_restart_and_nothing_that_was_replicated() {
    let mut watched = SentinelGroup::start(2);
    // The first sentinel of the URL is not there.
    let here = Hourhand::patient(&watched.url(Some(free_port())), &["nonce"]);
    let runner = here.runner(&[]);
    assert!(
        runner
            .log()
            .contains(&format!("{MASTER}/0 (namespace hourhand)")),
        "{}",
        runner.log()
    );
    let (acknowledged, over) = (Acknowledged::default(), AtomicBool::new(false));
    let before = watched.servers[0].port();
    let loaded = load(&here);
    let mut replicated = BTreeSet::new();
    std::thread::scope(|scope| {
        scope.spawn(|| acknowledged.enqueue_until(&here, &over));
        eventually("there is load", || (acknowledged.count() > 5).then_some(()));
        replicated = acknowledged.ids();
        watched.servers[0].wait_for_replicas(2);
        watched.servers[0].kill();
        watched.wait_for_new_primary(before);
        let so_far = acknowledged.count();
        eventually("enqueues are taken again", || {
            (acknowledged.count() > so_far + 2).then_some(())
        });
        over.store(true, Ordering::Relaxed);
    });
    let primary = watched.primary().expect("a primary");
    works_on(&here, &runner, primary, 1);
    here.counts("nonce", "all end", |q| {
        q["scheduled"] == 0 && q["ready"] == 0 && q["running"] == 0
    });
    // A replica has what the primary had written, but for the last moments of it.
    let there: BTreeSet<String> = here
        .all_jobs(&[])
        .iter()
        .map(|job| job["id"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(
        there.iter().filter(|id| id.starts_with("load")).count(),
        loaded,
        "what is old is everywhere"
    );
    assert_eq!(
        here.all_jobs(&["--state", "dead"]),
        Vec::<serde_json::Value>::new()
    );
    let lost = acknowledged.ids().difference(&there).count();
    println!(
        "{} enqueues acknowledged, {lost} lost with the primary",
        acknowledged.count()
    );
    assert_eq!(
        replicated.difference(&there).next(),
        None,
        "the replicas had it"
    );
}

#[test]
fn a_primary_that_is_replaced_under_load_is_left() {
    let passwords = SentinelPasswords {
        servers: "S3cr3t-a",
        sentinel: "S3cr3t-b",
    };
    let watched = SentinelGroup::start_with(1, Some(passwords));
    let here = Hourhand::patient(&watched.url(None), &["nonce"]);
    let runner = here.runner(&[]);
    let (acknowledged, over) = (Acknowledged::default(), AtomicBool::new(false));
    let old = &watched.servers[0];
    // The old primary takes writes until the sentinel demotes it, some ten seconds after the fail-over. Here that never happens, so
    // the runner has to leave by itself.
    redis_admin::command(
        old,
        &["ACL", "SETUSER", "default", "-replicaof", "-slaveof"],
    );
    std::thread::scope(|scope| {
        scope.spawn(|| acknowledged.enqueue_until(&here, &over));
        eventually("there is load", || (acknowledged.count() > 3).then_some(()));
        watched.fail_over();
        watched.wait_for_new_primary(old.port());
        let so_far = acknowledged.count();
        eventually("enqueues are taken again", || {
            (acknowledged.count() > so_far + 2).then_some(())
        });
        over.store(true, Ordering::Relaxed);
    });
    works_on(&here, &runner, watched.primary().expect("a primary"), 1);
    eventually("nobody listens to the old one", || {
        (listeners(old) == 0).then_some(())
    });
    let role = info(old, "replication");
    assert!(
        role.contains("role:master"),
        "the old primary still takes itself for one: {role}"
    );
    here.counts("nonce", "all end", |q| {
        q["scheduled"] == 0 && q["ready"] == 0 && q["running"] == 0
    });
}

#[test]
fn a_primary_that_hangs_is_left() {
    let watched = SentinelGroup::start(1);
    let here = Hourhand::patient(&watched.url(None), &["nonce"]);
    let runner = here.runner(&[]);
    let old = &watched.servers[0];
    // It keeps its connections and answers nobody, as a machine that is gone would.
    old.signal(libc::SIGSTOP);
    works_on(&here, &runner, watched.wait_for_new_primary(old.port()), 1);
}

#[test]
fn failover_loses_no_job_acknowledged_by_replicas() {
    let mut watched = SentinelGroup::start(1);
    let here = Hourhand::patient(&watched.url(None), &["nonce"]);
    let gate = JobGate::new(&here);
    let runner = here.runner(&[]);
    let waiting = |id: &str| {
        here.run(&[
            "enqueue",
            "nonce",
            "null",
            "--id",
            id,
            "--wait-replicas",
            "1",
        ])
    };
    // A replica has a second, so a busy machine may leave an enqueue unacknowledged. Such a job gets no promise.
    let mut ids = (0..).map(|n| format!("safe{n}"));
    let safe = [(); 3].map(|()| {
        eventually("an enqueue is acknowledged", || {
            ids.next().filter(|id| waiting(id).status.success())
        })
    });
    gate.enqueue(&["--id", "over-it"]);
    gate.started(1);
    // From here on the replica gets nothing any more, and does not know.
    let nowhere = free_port().to_string();
    redis_admin::command(&watched.servers[1], &["REPLICAOF", "127.0.0.1", &nowhere]);
    let unsafe_one = waiting("unsafe");
    let message = stderr(&unsafe_one);
    assert_eq!(unsafe_one.status.code(), Some(5), "{message}");
    for part in [
        "has taken it, but only 0 of 1 replicas have it",
        "writes twice only if",
        MASTER,
    ] {
        assert!(message.contains(part), "{message}");
    }
    here.ok(&["enqueue", "nonce", "null", "--id", "lost0", "--wait"]);
    let before = watched.servers[0].port();
    watched.servers[0].kill();
    watched.wait_for_new_primary(before);
    // Its replica is gone, so that there is nobody to wait for.
    eventually("it answers that there is no replica", || {
        let again = waiting("unsafe");
        assert_eq!(again.status.code(), Some(5), "{}", stderr(&again));
        stderr(&again).contains("only 0 of 1").then_some(())
    });
    let primary = watched.primary().expect("a primary");
    works_on(&here, &runner, primary, 1);
    gate.open();
    for id in &safe {
        here.job_in(id, "completed");
    }
    assert_eq!(
        here.run(&["job", "show", "lost0"]).status.code(),
        Some(3),
        "the store went back in time"
    );
    here.job_in("over-it", "completed");
    here.job_in("unsafe", "completed");
}

#[test]
fn sentinel_url_errors_omit_secrets() {
    let watched = SentinelGroup::start(0);
    let (sentinel, server) = (watched.sentinel_port(), watched.servers[0].port());
    let here = Hourhand::patient(&watched.url(None), &[]);
    let nowhere = free_port();
    for (url, code, said) in [
        (
            format!("redis+sentinel://127.0.0.1:{sentinel}/other"),
            1,
            "knows no master named other",
        ),
        (
            format!("redis+sentinel://127.0.0.1:{server}/{MASTER}"),
            1,
            "is not a sentinel",
        ),
        (format!("redis://127.0.0.1:{sentinel}"), 1, "is a sentinel"),
        (
            format!(
                "redis+sentinel://:S3cr3t@127.0.0.1:{nowhere}/{MASTER}?sentinel_password=S3cr3t"
            ),
            5,
            "no primary found: sentinel 127.0.0.1",
        ),
        (
            format!("redis+sentinel://:S3cr3t@127.0.0.1:{sentinel}/{MASTER}"),
            5,
            "password",
        ),
        (
            format!("redis+sentinel://127.0.0.1:{sentinel}"),
            2,
            "expected /master-name after the sentinels",
        ),
        (
            format!("redis://:S3cr3t@127.0.0.1:{server},127.0.0.1:{sentinel}"),
            2,
            "redis+sentinel://",
        ),
    ] {
        let output = here
            .command(&["stats"])
            .env("HOURHAND_STORE", &url)
            .output()
            .expect("run the binary");
        let message = stderr(&output);
        assert_eq!(output.status.code(), Some(code), "{url}: {message}");
        assert!(
            message.contains(said) && !message.contains("S3cr3t"),
            "{url}: {message}"
        );
    }
    let embedded = here
        .command(&["enqueue", "nonce", "--wait-replicas", "1"])
        .env("HOURHAND_STORE", "sqlite://x.db")
        .output()
        .expect("run the binary");
    assert_eq!(embedded.status.code(), Some(2));
    assert!(
        stderr(&embedded).contains("--wait-replicas: only a Redis store has replicas"),
        "{}",
        stderr(&embedded)
    );
}
