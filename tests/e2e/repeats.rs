//! A job's requests go out no more often than it has attempts: each cause of a repeat, in each language.
//!
//! The judge is the count of POSTs at a real server.

mod scene;

use std::fs;
use std::path::Path;
use std::time::Duration;

use hourhand_harness::guests::guest;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;
use serde_json::json;

use self::scene::{Scene, Stage};
use crate::databases::deadlines::with_enough_time;
use crate::databases::shop::events;

type Cause = fn(&Stage);

const CAUSES: [(&str, Cause); 14] = [
    ("a retry", retry),
    ("a stop", stop),
    ("an outage of the store", store_outage),
    ("a lost connection", lost_connection),
    ("a conflict in state", conflict),
    ("a request that changes after a conflict", changed_request),
    ("a deadlock", deadlock),
    ("a serialisation failure", serialisation_failure),
    ("a slow server", slow_server),
    ("memory", memory),
    ("memory against row locks", memory_against_locks),
    ("memory against connections", memory_against_connections),
    ("a budget", budgets),
    ("a canary", canary),
];

#[test]
fn in_rust() {
    try_all_causes(&guest("acts"));
}

#[test]
fn in_typescript() {
    let stage = build_and_try("acts.ts", include_str!("repeats/acts.ts"));
    concurrent_requests(&stage);
    left_out_request(&stage);
    request_with_timer(&stage);
}

#[test]
fn in_python() {
    build_and_try("acts.py", include_str!("repeats/acts.py"));
}

#[test]
fn on_redis() {
    let stage = Stage::new(&guest("acts"), StoreKind::Redis, DatabaseKind::Sqlite);
    conflict(&stage);
    changed_request(&stage);
    stop(&stage);
    store_outage(&stage);
}

#[test]
fn a_transaction_outlives_its_idle_timeout_on_other_servers() {
    for database in [DatabaseKind::MariaDb, DatabaseKind::PgBouncer] {
        slow_server(&Stage::new(&guest("acts"), StoreKind::Sqlite, database));
    }
}

#[test]
fn a_transaction_outlives_its_idle_timeout_while_the_job_uses_another_database() {
    let stage = Stage::new(&guest("acts"), StoreKind::Sqlite, DatabaseKind::Postgres);
    let reports = stage.database_settings().replace("shop]", "reports]");
    let scene = Scene::new(
        &stage,
        1,
        "allow.sql = { shop = 'write', reports = 'read' }",
        &format!("{SHORT_IDLE_TIMEOUT}\n{reports}"),
    );
    let _runner = scene.here.runner(&[]);

    let jobs = scene.run(
        [("7", "3200", 1), ("8", "200", 16)].map(|(row, ms, statements)| {
            let mut acts = vec![json!(["update", row]), json!(["post", scene.url("/")])];
            acts.extend(vec![json!(["wait_for_reports", ms]); statements]);
            json!(acts)
        }),
    );
    scene.assert_ends(&jobs, &[("completed", 1); 2], 2);
    assert_eq!(stage.total(), 2);
}

#[test]
fn jobs_that_keep_losing_conflicts_take_turns() {
    const JOBS: usize = 12;
    let stage = Stage::new(&guest("acts"), StoreKind::Sqlite, DatabaseKind::Sqlite);
    let scene = Scene::new(&stage, 1, HAS_STATE, "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([
        ["read_count", ""],
        ["post", scene.url(&format!("/meet/all/{JOBS}"))],
        ["get", scene.url("/brief")],
        ["write_count", ""]
    ]);

    let jobs = scene.run(vec![acts; JOBS]);
    scene.assert_ends(&jobs, &[("completed", 1); JOBS], JOBS);

    // Each job runs twice before it lines up. In its turn, it loses only to a job that needs no turn then.
    let runs = scene.server.requests().len() - JOBS;
    assert!(runs <= 3 * JOBS, "{runs}");
}

#[test]
fn a_job_that_cannot_be_repeated_counts_as_started() {
    let stage = Stage::new(&guest("acts"), StoreKind::Sqlite, DatabaseKind::Sqlite);
    let grants = format!("{HAS_STATE}\nallow.sql.shop = 'autocommit'");
    let scene = Scene::new(&stage, 1, &grants, "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([
        ["read_count", ""],
        ["update", "7"],
        ["get", scene.url("/meet/both/2")],
        ["write_count", ""]
    ]);

    let jobs = scene.run(vec![acts; 2]);
    scene.assert_ends(&jobs, &[("completed", 1), ("dead", 1)], 0);
    for job in jobs {
        assert_eq!(events(&job, "started").len(), 1, "{job:#}");
    }
}

#[test]
fn a_job_that_has_lost_a_deadlock_no_longer_expires() {
    for store in [StoreKind::Sqlite, StoreKind::Redis] {
        let stage = Stage::new(&guest("acts"), store, DatabaseKind::Postgres);

        with_enough_time(|ms| {
            let scene = Scene::new(&stage, 1, WRITES, "");
            let _runner = scene.here.runner(&[]);
            let both = scene.url("/meet/both/2");
            let pause = (ms / 1_000 + 1).to_string();
            let ids = [("7", "8"), ("8", "7")].map(|(first, second)| {
                let acts = json!([
                    ["update", first],
                    ["get", both],
                    ["sleep", pause],
                    ["update", second]
                ]);
                let enqueue = [
                    "enqueue",
                    "acts",
                    &acts.to_string(),
                    "--expires-in",
                    &format!("{ms}ms"),
                ];
                scene.here.ok(&enqueue).trim().to_owned()
            });

            let jobs = ids.map(|id| scene.ended(&id));
            let have_started = jobs.iter().all(|job| !events(job, "started").is_empty());
            if have_started {
                scene.assert_ends(&jobs, &[("completed", 1); 2], 0);
            }
            have_started
        });
    }
}

#[test]
fn a_job_that_keeps_the_writer_of_sqlite_waiting_is_retried_only_if_it_has_sent_nothing() {
    let stage = Stage::new(&guest("acts"), StoreKind::Sqlite, DatabaseKind::Sqlite);
    let scene = Scene::new(&stage, 2, WRITES, SHORT_IDLE_TIMEOUT);
    let _runner = scene.here.runner(&[]);

    for (act, attempts) in [("post", 1), ("get", 2)] {
        let jobs = scene.run([json!([["update", "7"], [act, scene.url("/slow")]])]);
        scene.assert_ends(&jobs, &[("dead", attempts)], 1);
    }
}

#[test]
fn a_repeat_stays_within_the_concurrency_of_its_kind() {
    let stage = Stage::new(&guest("acts"), StoreKind::Sqlite, DatabaseKind::Sqlite);
    let scene = Scene::new(&stage, 1, &format!("concurrency = 1\n{HAS_STATE}"), "");
    let _runner = scene.here.runner(&[]);
    let both = scene.url("/meet/both/2");
    let ids = scene.enqueue([
        json!([
            ["read_count", ""],
            ["post", scene.url("/")],
            ["get", both],
            ["get", scene.url("/brief")],
            ["write_count", ""]
        ]),
        json!([["get", scene.url("/next")]]),
    ]);

    scene.server.wait_for_requests(1);
    scene.here.ok(&["state", "set", "acts", "count", "5"]);
    scene.meet("/meet/both/2");

    scene.here.job_in(&ids[1], "completed");
    let targets = Vec::from_iter(
        scene
            .server
            .requests()
            .into_iter()
            .map(|request| request.target),
    );
    assert_eq!(
        targets.iter().filter(|target| *target == "/brief").count(),
        2
    );
    assert_eq!(targets.last().expect("a request"), "/next");
}

#[test]
fn a_stop_uses_an_attempt_after_a_statement_has_committed() {
    let stage = Stage::new(&guest("acts"), StoreKind::Sqlite, DatabaseKind::Postgres);
    let scene = Scene::new(&stage, 1, "allow.sql.shop = 'autocommit'", "");
    let mut runner = scene.here.runner(&["--grace", "0s"]);
    let id = scene
        .enqueue([json!([["update", "7"], ["sleep", "600"]])])
        .remove(0);

    eventually("the statement commits", || {
        (stage.total() == 1).then_some(())
    });
    runner.stop();
    scene.assert_ends(&[scene.here.job(&id)], &[("dead", 1)], 0);
}

#[test]
fn a_kill_during_a_stop_uses_an_attempt_only_if_the_handler_can_send() {
    let stage = Stage::new(&guest("acts"), StoreKind::Redis, DatabaseKind::Sqlite);
    for (can_send, end) in [(true, ("dead", 1)), (false, ("ready", 0))] {
        let scene = Scene::new(&stage, 1, "", "");
        if !can_send {
            scene
                .here
                .install_backdated("acts.toml", "timeout = '1h'\nretry.attempts = 1");
        }
        let mut runner = scene.here.runner(&["--grace", "1h"]);
        let id = scene.enqueue([json!([["sleep", "600"]])]).remove(0);
        scene.here.job_in(&id, "running");

        runner.signal(libc::SIGTERM);
        eventually("the heartbeat shows the stop", || {
            (scene.here.json(&["runner", "list"])["items"][0]["stopping"] == true).then_some(())
        });
        runner.kill();

        let _reclaimer = scene.here.runner(&["--queues", "other"]);
        let job = scene.here.job_in(&id, end.0);
        assert_eq!(job["crashes"], 0);
        scene.assert_ends(&[job], &[end], 0);
    }
}

fn build_and_try(name: &str, source: &str) -> Stage {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(name);
    fs::write(&path, source).expect("a file");
    try_all_causes(&build(&path).unwrap_or_else(|error| panic!("{error}")))
}

fn try_all_causes(module: &Path) -> Stage {
    let stage = Stage::new(module, StoreKind::Sqlite, DatabaseKind::Postgres);
    for (name, cause) in CAUSES {
        println!("{name}");
        cause(&stage);
    }
    stage
}

const WRITES: &str = "allow.sql.shop = 'write'";
const HAS_STATE: &str = "allow.state = true";
const SHORT_IDLE_TIMEOUT: &str = "idle_timeout = '2s'";
/// Two jobs at their limit of 128 MiB.
const LITTLE_MEMORY: [&str; 2] = ["--memory-total", "256MiB"];

/// A retry sends again, with a key by which the server can tell it from a later job with the same id.
fn retry(stage: &Stage) {
    let scene = Scene::new(stage, 2, "", "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([["post_key", scene.url("/")], ["fail", ""]]).to_string();

    for _ in 0..2 {
        scene.here.ok(&[
            "enqueue",
            "acts",
            &acts,
            "--id",
            "7",
            "--on-conflict",
            "replace",
        ]);
        scene.here.job_in("7", "dead");
    }
    scene.here.ok(&["job", "retry", "7"]);

    scene.server.wait_for_requests(6);
    let keys = Vec::from_iter(
        scene
            .server
            .requests()
            .into_iter()
            .map(|request| request.body),
    );
    let (first, second) = (&keys[0], &keys[2]);
    assert_eq!(
        keys,
        [first, first, second, second, second, second].map(Clone::clone)
    );
    assert_ne!(first, second);
    assert_eq!(first.len(), 32);
}

fn stop(stage: &Stage) {
    let scene = Scene::new(stage, 1, "", "");
    let mut runner = scene.here.runner(&["--grace", "0s"]);
    let both = scene.url("/meet/both/2");
    let hang = json!(["get", scene.url("/meet/never/3")]);
    let ids = scene.enqueue(["post", "get"].map(|act| json!([[act, both], hang])));

    scene.server.wait_for_requests(2);
    runner.stop();
    let jobs = ids.iter().map(|id| scene.here.job(id)).collect::<Vec<_>>();
    scene.assert_ends(&jobs, &[("dead", 1), ("ready", 0)], 1);
}

/// A runner that has been cut off for a whole lease aborts the job's second request.
fn store_outage(stage: &Stage) {
    let scene = Scene::new(stage, 1, "", "");
    let _runner = scene.here.runner(&["--lease", "2s"]);
    let acts = json!([
        ["post", scene.url("/")],
        ["get", scene.url("/meet/never/2")]
    ]);
    let id = scene.enqueue([acts]).remove(0);

    scene.server.wait_for_requests(1);
    let job = eventually("the outage ends the attempt", || {
        scene.store.block(Duration::from_secs(3));
        Some(scene.here.job(&id)).filter(|job| job["state"] != "running")
    });
    scene.assert_ends(&[job], &[("dead", 1)], 1);
}

fn lost_connection(stage: &Stage) {
    let scene = Scene::new(stage, 2, WRITES, "");
    let _runner = scene.here.runner(&[]);

    let jobs = scene.run([json!([
        ["update", "7"],
        ["post", scene.url("/")],
        ["disconnect", ""]
    ])]);
    scene.assert_ends(&jobs, &[("dead", 2)], 2);
}

fn conflict(stage: &Stage) {
    let scene = Scene::new(stage, 1, HAS_STATE, "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([
        ["read_count", ""],
        ["post", scene.url("/meet/all/20")],
        ["write_count", ""]
    ]);

    let jobs = scene.run(vec![acts; 20]);
    scene.assert_ends(&jobs, &[("completed", 1); 20], 20);
    assert_eq!(
        scene.here.ok(&["state", "get", "acts", "count"]).trim(),
        "20"
    );
}

/// The loser would send another count. That is left to its second attempt.
fn changed_request(stage: &Stage) {
    let scene = Scene::new(stage, 2, HAS_STATE, "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([
        ["read_count", ""],
        ["post_count", scene.url("/meet/both/2")],
        ["write_count", ""]
    ]);

    let jobs = scene.run(vec![acts; 2]);
    scene.assert_ends(&jobs, &[("completed", 1), ("completed", 2)], 3);
}

fn deadlock(stage: &Stage) {
    let scene = Scene::new(stage, 1, WRITES, "");
    let _runner = scene.here.runner(&[]);
    let total_before = stage.total();
    let both = scene.url("/meet/both/2");

    let jobs = scene.run(
        [("7", "8"), ("8", "7")]
            .map(|(first, second)| json!([["update", first], ["post", both], ["update", second]])),
    );
    scene.assert_ends(&jobs, &[("completed", 1); 2], 2);
    assert_eq!(stage.total(), total_before + 4);
}

fn serialisation_failure(stage: &Stage) {
    let scene = Scene::new(stage, 1, WRITES, "");
    let _runner = scene.here.runner(&[]);
    let total_before = stage.total();
    let acts = json!([
        ["serialize", ""],
        ["post", scene.url("/meet/both/2")],
        ["update", "7"]
    ]);

    let jobs = scene.run(vec![acts; 2]);
    scene.assert_ends(&jobs, &[("completed", 1); 2], 2);
    assert_eq!(stage.total(), total_before + 2);
}

/// The chains draw their random numbers in the order of their answers, also in a repeat, where only the GET and a timer take time.
fn concurrent_requests(stage: &Stage) {
    let scene = Scene::new(stage, 1, HAS_STATE, "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([
        ["read_count", ""],
        ["post_chains", scene.url("")],
        ["get", scene.url("/meet/both/2")],
        ["write_count", ""]
    ]);

    let jobs = scene.run(vec![acts; 2]);
    scene.assert_ends(&jobs, &[("completed", 1); 2], 10);
}

fn left_out_request(stage: &Stage) {
    let scene = Scene::new(stage, 1, HAS_STATE, "");
    let _runner = scene.here.runner(&[]);
    let acts = json!([
        ["read_count", ""],
        ["post_if_uncounted", scene.url("/meet/both/2")],
        ["write_count", ""]
    ]);

    let jobs = scene.run(vec![acts; 2]);
    scene.assert_ends(&jobs, &[("completed", 1); 2], 2);
    let warned = jobs.iter().filter(|job| job["warnings"] == 1);
    assert_eq!(warned.count(), 1, "{jobs:#?}");
}

/// In the repeat, the GET that came first is slow. The POST's response must not wait for it beyond the POST's own timeout.
fn request_with_timer(stage: &Stage) {
    let scene = Scene::new(stage, 1, HAS_STATE, "");
    let _runner = scene.here.runner(&[]);
    let both = scene.url("/meet/both/2");
    let ids = scene.enqueue([json!([
        ["read_count", ""],
        ["post_with_timer", scene.url("")],
        ["get", both],
        ["write_count", ""]
    ])]);

    scene.server.wait_for_requests(2);
    scene.here.ok(&["state", "set", "acts", "count", "5"]);
    scene.meet("/meet/both/2");

    let job = scene.ended(&ids[0]);
    scene.assert_ends(&[job], &[("completed", 1)], 1);
}

fn slow_server(stage: &Stage) {
    let scene = Scene::new(stage, 1, WRITES, SHORT_IDLE_TIMEOUT);
    let _runner = scene.here.runner(&[]);
    let total_before = stage.total();

    let jobs = scene.run([json!([
        ["update", "7"],
        ["post", scene.url("/slow")],
        ["update", "8"]
    ])]);
    scene.assert_ends(&jobs, &[("completed", 1)], 1);
    assert_eq!(stage.total(), total_before + 2);
}

/// The three jobs need more than the runner has, and grow only when all have sent.
fn memory(stage: &Stage) {
    let scene = Scene::new(stage, 1, "", "");
    let runner = scene.here.runner(&LITTLE_MEMORY);
    let acts = json!([
        ["post", scene.url("/meet/all/3")],
        ["grow", "88"],
        ["get", scene.url("/brief")]
    ]);

    let jobs = scene.run(vec![acts; 3]);
    scene.assert_ends(&jobs, &[("completed", 1); 3], 3);
    runner.logs("jobs wait for memory");
}

/// The first job borrows memory, and then needs the row of the second, which waits for memory.
fn memory_against_locks(stage: &Stage) {
    let scene = Scene::new(stage, 1, WRITES, "");
    let _runner = scene.here.runner(&LITTLE_MEMORY);
    let started = json!(["post", scene.url("/meet/started/3")]);
    let first_has_grown = json!(["get", scene.url("/meet/grown/3")]);
    let all_have_grown = json!(["get", scene.url("/meet/done/2")]);

    let jobs = scene.run([
        json!([
            started,
            ["grow", "70"],
            first_has_grown,
            ["update", "7"],
            all_have_grown
        ]),
        json!([["update", "7"], started, first_has_grown, ["grow", "70"]]),
        json!([started, first_has_grown, all_have_grown]),
    ]);
    scene.assert_ends(&jobs, &[("completed", 1); 3], 3);
}

/// More jobs than connections, and more than fit into the memory.
fn memory_against_connections(stage: &Stage) {
    let scene = Scene::new(stage, 1, WRITES, "connections = 3");
    let _runner = scene.here.runner(&LITTLE_MEMORY);
    let acts = json!([["post", scene.url("/")], ["grow", "88"], ["update", "7"]]);

    let jobs = scene.run(vec![acts; 6]);
    scene.assert_ends(&jobs, &[("completed", 1); 6], 6);
}

fn budgets(stage: &Stage) {
    // Each budget, and what exceeds it when it is done twice. `None` stands for the server's URL.
    for (budget, act, argument) in [
        ("allow.http_limits.requests = 1", "get", None),
        ("allow.http_limits.received = '1B'", "get", None),
        ("allow.http_limits.sent = '1KiB'", "post_large", None),
        ("memory = '64MiB'", "grow", Some("44")),
        ("output = '1KiB'", "return_large", Some("")),
        (
            "allow.enqueue = { kinds = ['other'], jobs = 1 }",
            "enqueue",
            Some("other"),
        ),
        (
            "allow.state = { bucket = 'small', bytes = '1KiB' }",
            "write_large",
            Some(""),
        ),
        (WRITES, "select", Some("10001")),
    ] {
        println!("  {budget}");
        let scene = Scene::new(stage, 3, budget, "");
        let _runner = scene.here.runner(&[]);
        let url = scene.url("/");
        let excess = json!([act, argument.unwrap_or(&url)]);

        let jobs = scene.run([json!([["post", url], excess, excess])]);
        scene.assert_ends(&jobs, &[("dead", 1)], 1);
    }
}

/// The stable version gets a further attempt only for the job that has sent nothing.
fn canary(stage: &Stage) {
    let scene = Scene::new(stage, 1, "", "");
    scene.add_candidate();
    let _runner = scene.here.runner(&[]);
    scene.start_canary();

    let jobs = scene.run([
        json!([["post", scene.url("/")], ["fail", ""]]),
        json!([["fail", ""]]),
    ]);
    scene.assert_ends(&jobs, &[("dead", 1), ("dead", 2)], 1);
}
