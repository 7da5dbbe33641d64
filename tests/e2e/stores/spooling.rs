//! The store is away, and enqueues go on: they wait in the spool, and nothing of it is lost, doubled or out of order.

use std::fs;
use std::process::Output;
use std::time::Duration;

use serde_json::{Value, json};

use hourhand_core::clock::monotonic;

use crate::commands::lost_replies::{losing, run_at};
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, item_values, text};
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_admin::{await_command, command};
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::PATIENCE;

on_both_stores! {
    spooled_jobs_keep_their_order_id_and_time
    a_drain_that_is_killed_again_and_again_brings_each_job_once
}

/// A call that has waited for the store has taken at least this long.
const ITS_SECOND: Duration = Duration::from_millis(800);

/// Milliseconds since 1970 of a time as the product prints it.
fn ms(time: &Value) -> i64 {
    let at: jiff::Timestamp = time.as_str().expect("a time").parse().expect("RFC 3339");
    at.as_millisecond()
}

/// Enqueues with the spool on. What came of it, and how long it took.
fn timed(here: &Hourhand, args: &[&str]) -> (Output, Duration) {
    let mut all = vec!["enqueue", "--spool"];
    all.extend(args);
    let began = monotonic();
    let output = here.run(&all);
    (output, began.elapsed())
}

/// Enqueues with the spool on, while the store is available. The store has a second to answer. If a busy machine makes it miss that,
/// a drain follows. Returns how long all of it took.
#[track_caller]
fn sent(here: &Hourhand, args: &[&str]) -> Duration {
    let began = monotonic();
    let (output, waited) = timed(here, args);
    check(&output, 0, "");
    if !listed(here, "id").is_empty() {
        assert!(waited >= ITS_SECOND, "spooled after {waited:?}: {output:?}");
        here.ok(&["spool", "drain"]);
    }
    began.elapsed()
}

/// Enqueues a job that must end in the spool; the id.
#[track_caller]
fn spooled(here: &Hourhand, args: &[&str]) -> String {
    let (output, _) = timed(here, args);
    check(&output, 0, "spooled: ");
    text(&output.stdout).trim().to_owned()
}

/// What `spool list` has, by one of its keys.
fn listed(here: &Hourhand, key: &str) -> Vec<Value> {
    let list = here.json(&["spool", "list", "--limit", "1000"]);
    item_values(&list, key)
}

fn spooled_jobs_keep_their_order_id_and_time(on: StoreKind) {
    let mut store = on.start_durable();
    store.initialize();
    let here = Hourhand::patient(&store.url(), &[]);
    store.begin_outage();
    let (output, waited) = timed(
        &here,
        &["a", "1", "--delay", "1h", "--id", "first", "--json"],
    );
    check(&output, 0, "spooled: the store is unavailable (");
    let answer: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(
        (&answer["id"], &answer["created"], &answer["state"]),
        (&json!("first"), &json!(true), &json!("spooled"))
    );
    assert!(waited >= ITS_SECOND, "the store has a second: {waited:?}");
    let second = spooled(&here, &["a", "2", "--delay", "1ms"]);
    let (output, _) = timed(&here, &["a", "3", "--wait", "--id", "third"]);
    check(&output, 5, "third is not lost");
    assert_eq!(text(&output.stdout), "third\n");
    assert_eq!(
        listed(&here, "id"),
        [json!("first"), json!(&second), json!("third")]
    );
    let accepted = listed(&here, "accepted_at");
    store.end_outage();

    // The next call brings them all, itself last.
    let took = sent(&here, &["a", "4", "--id", "fourth"]);
    assert_eq!(listed(&here, "id"), [] as [Value; 0]);
    let jobs: Vec<Value> = ["first", &second, "third", "fourth"]
        .map(|id| here.job(id))
        .to_vec();
    for (job, accepted) in jobs.iter().zip(&accepted) {
        let off = ms(&job["enqueued_at"]) - ms(accepted);
        // The store gets the age of a job, which is off by the way of that call.
        assert!(
            (-50..took.as_millis() as i64 + 50).contains(&off),
            "accepted {accepted}, and {job:#}"
        );
    }
    assert_eq!(
        ms(&jobs[0]["due_at"]) - ms(&jobs[0]["enqueued_at"]),
        3_600_000
    );
    assert_eq!(jobs[0]["state"], "scheduled");
    assert_eq!(
        (
            ms(&jobs[1]["due_at"]) - ms(&jobs[1]["enqueued_at"]),
            &jobs[1]["state"]
        ),
        (1, &json!("ready"))
    );
    let enqueued: Vec<i64> = jobs.iter().map(|job| ms(&job["enqueued_at"])).collect();
    assert!(enqueued.is_sorted(), "{enqueued:?}");

    // Five in vain, and it is not asked any more, by nobody who uses the directory.
    store.begin_outage();
    for n in 0..5 {
        let (output, waited) = timed(&here, &["a", "x", "--id", &format!("away{n}")]);
        check(&output, 0, "spooled: the store is unavailable (");
        assert!(waited >= ITS_SECOND, "call {n}: {waited:?}");
    }
    for n in 5..8 {
        check(
            &timed(&here, &["a", "x", "--id", &format!("away{n}")]).0,
            0,
            "five times in a row",
        );
    }
    check(
        &here.run(&["spool", "drain"]),
        5,
        "8 still wait in the spool, and none is lost",
    );
    store.end_outage();
    let drained = here.json(&["spool", "drain"]);
    assert_eq!(
        drained,
        json!({"drained": 8, "set_aside": 0, "left": 0, "for_other_stores": 0})
    );
    // It is asked again.
    sent(&here, &["a", "x"]);
    here.counts("a", "each job once", |q| q["enqueued_total"] == 13);
}

#[test]
fn a_full_spool_takes_nothing_and_nothing_acknowledged_is_lost() {
    let mut redis = RedisServer::start_with_aof();
    let here = Hourhand::patient(&redis.url(), &[]);
    redis.kill();
    let lines: String = (1..=350)
        .map(|n| format!("{{\"kind\":\"a\",\"id\":\"n{n}\"}}\n"))
        .collect();
    fs::write(here.dir.path().join("many.ndjson"), lines).unwrap();
    let bounded = ["--ndjson", "many.ndjson", "--spool-jobs", "250", "--json"];
    let (output, _) = timed(&here, &bounded);
    check(&output, 5, "the spool is full: ");
    check(
        &output,
        5,
        "line 250 was the last one enqueued: continue with --from-line 251",
    );
    check(&output, 5, "from line 1 on, jobs wait on this machine");
    let tally: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(
        (&tally["spooled"], &tally["created"], &tally["last_line"]),
        (&json!(250), &json!(0), &json!(250))
    );
    let (output, _) = timed(&here, &["a", "--id", "one", "--spool-jobs", "250"]);
    check(&output, 5, "it holds 250 jobs of at most 250");
    assert!(output.stdout.is_empty());
    let (output, _) = timed(
        &here,
        &[
            "a",
            &"x".repeat(2_000),
            "--spool-bytes",
            "1KiB",
            "--spool-dir",
            "other",
        ],
    );
    check(&output, 5, "the spool is full: ");
    redis.restart();
    let mut rest = bounded.to_vec();
    rest.extend(["--from-line", "251"]);
    here.ok(&["spool", "drain"]);
    sent(&here, &rest);
    here.counts("a", "each line once", |q| q["enqueued_total"] == 350);
    let mut ids: Vec<String> = here
        .all_jobs(&[])
        .iter()
        .map(|job| job["id"].as_str().unwrap()[1..].to_owned())
        .collect();
    ids.sort_by_key(|id| id.parse::<u32>().expect("a number"));
    assert!(ids.into_iter().eq((1..=350).map(|n| n.to_string())));
}

fn a_drain_that_is_killed_again_and_again_brings_each_job_once(on: StoreKind) {
    let count: usize = small_or_full(1_500, 3_000);
    let mut rng = SeededRng::new(seed());
    let mut store = on.start_durable();
    store.initialize();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    store.begin_outage();
    // Those that would refuse or replace themselves are among them.
    let hows = ["keep", "reject", "replace", "reschedule"];
    let lines: String = (0..count)
        .map(|n| match n % 3 {
            0 => "{\"kind\":\"nonce\"}\n".to_owned(),
            _ => format!(
                "{{\"kind\":\"nonce\",\"id\":\"n{n}\",\"on_conflict\":\"{}\"}}\n",
                hows[n % 4]
            ),
        })
        .collect();
    fs::write(here.dir.path().join("many.ndjson"), lines).unwrap();
    let (output, _) = timed(&here, &["--ndjson", "many.ndjson"]);
    check(&output, 0, "spooled: ");
    store.end_outage();
    let mut killed: u64 = 0;
    let any_waits = || here.json(&["spool", "list", "--limit", "1"])["items"] != json!([]);
    while any_waits() && killed < 25 {
        let mut drain = here.command(&["spool", "drain"]).spawn().expect("a drain");
        // Later drains get longer, so that kills meet them at work on a slow machine too.
        std::thread::sleep(Duration::from_micros(
            15_000 + rng.below(60_000 + killed * 10_000),
        ));
        drain.kill().expect("killed");
        drain.wait().expect("its end");
        killed += 1;
    }
    println!("{killed} drains were killed");
    assert!(
        killed > small_or_full(0, 1),
        "they were too quick to be killed"
    );
    here.ok(&["spool", "drain"]);
    assert_eq!(
        listed(&here, "id"),
        [] as [Value; 0],
        "and nothing is set aside"
    );
    here.counts("nonce", "each job is there once", |q| {
        q["ready"] == count && q["enqueued_total"] == count
    });
    if small_or_full(true, false) {
        return;
    }
    let _runner = here.runner(&[]);
    here.counts("nonce", "all complete", |q| q["completed"] == count);
    let jobs = here.all_jobs(&["--queue", "nonce"]);
    let ids: std::collections::BTreeSet<&str> =
        jobs.iter().map(|job| job["id"].as_str().unwrap()).collect();
    assert_eq!((jobs.len(), ids.len()), (count, count));
    assert!(jobs.iter().all(|job| job["attempt"] == 1), "each ran once");
    here.counts("nonce", "none was enqueued twice", |q| {
        q["enqueued_total"] == count
    });
}

#[test]
fn unresponsive_store_does_not_block_enqueue() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let here = Hourhand::patient(&proxy.url(), &[]);
    let (output, waited) = timed(&here, &["a", "0"]);
    check(&output, 0, "");
    assert!(
        !here.dir.path().join("state/spool").exists() || waited >= ITS_SECOND,
        "a store that answers needs no spool"
    );
    proxy.freeze();
    spooled(&here, &["a", "1", "--id", "x", "--on-conflict", "reject"]);
    proxy.thaw_for_new_connections();
    let (output, waited) = timed(&here, &["a", "2", "--id", "x", "--on-conflict", "reject"]);
    if output.status.success() && waited >= ITS_SECOND {
        // On a busy machine, it has joined the first one in the spool.
        check(
            &here.run(&["spool", "drain"]),
            1,
            "x exists in queue a and is ready",
        );
        here.ok(&["spool", "delete", "x"]);
    } else {
        check(&output, 4, "x exists in queue a and is ready");
    }
    assert_eq!(here.job("x")["payload"], "1");
    // What is in conflict when it is drained is set aside, and said.
    proxy.freeze();
    spooled(&here, &["a", "3", "--id", "x", "--on-conflict", "reject"]);
    proxy.thaw_for_new_connections();
    let output = here.run(&["spool", "drain"]);
    check(
        &output,
        1,
        "x exists in queue a and is ready: not enqueued, because on_conflict is reject",
    );
    assert_eq!(listed(&here, "state"), ["set_aside"]);
    check(
        &here.run(&["spool", "delete", "y"]),
        3,
        "there is no job y in the spool",
    );
    here.ok(&["spool", "delete", "x"]);
    check(&here.run(&["spool", "list"]), 0, "the spool is empty");
}

#[test]
fn a_reply_that_is_lost_makes_no_second_job() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    here.ok(&["enqueue", "a", "0"]);
    let port = losing(redis.port(), "unsure");
    // The store has taken each, and says so in vain. None is a second job, and none is in conflict with itself.
    for more in [
        &[][..],
        &["--id", "y"],
        &["--id", "x", "--on-conflict", "reject"],
    ] {
        let args: Vec<&str> = ["enqueue", "a", "unsure", "--spool"]
            .iter()
            .chain(more)
            .copied()
            .collect();
        check(&run_at(&here, port, &args), 0, "spooled: ");
    }
    check(
        &here.run(&["spool", "drain"]),
        0,
        "3 wait for redis://127.0.0.1:",
    );
    let drained = here.json(&["spool", "drain", "--all"]);
    assert_eq!(
        (&drained["drained"], &drained["set_aside"]),
        (&json!(3), &json!(0))
    );
    here.counts("a", "each job once", |q| q["enqueued_total"] == 4);
}

#[test]
fn drain_blocked_by_a_damaged_queue_counts_remaining_jobs_of_all_stores() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    let nobody = free_port();
    for (queue, count) in [("damaged", 3), ("well", 2)] {
        for _ in 0..count {
            check(
                &run_at(
                    &here,
                    nobody,
                    &["enqueue", "a", "1", "--spool", "--queue", queue],
                ),
                0,
                "spooled: ",
            );
        }
    }
    command(
        &redis,
        &["SET", "hourhand:{0}:due:damaged:a:n", "no sorted set"],
    );
    check(
        &here.run(&["spool", "drain", "--all"]),
        1,
        "2 drained; 3 still wait in the spool",
    );
    command(&redis, &["DEL", "hourhand:{0}:due:damaged:a:n"]);
    assert_eq!(here.json(&["spool", "drain", "--all"])["drained"], 3);
}

#[test]
fn invalid_spool_settings_and_files_are_rejected_without_changes() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    for (args, part) in [
        (
            &["enqueue", "a", "--spool=maybe"][..],
            "--spool: expected on or off, got \"maybe\"",
        ),
        (
            &["enqueue", "a", "--spool", "--spool-jobs", "0"],
            "--spool-jobs: expected a number of jobs",
        ),
        (
            &["enqueue", "a", "--spool", "--spool-bytes", "12"],
            "--spool-bytes: expected a size",
        ),
        (
            &["enqueue", "a", "--spool-dir", ""],
            "--spool-dir: expected a directory",
        ),
        (&["run", "--spool=perhaps"], "--spool: expected on or off"),
        (
            &["spool", "list", "--cursor", "x"],
            "--cursor: expected the cursor of an earlier list",
        ),
        (&["spool", "delete"], "required"),
    ] {
        check(&here.run(args), 2, part);
    }
    fs::create_dir_all(here.dir.path().join("bad")).unwrap();
    let file = here.dir.path().join("bad/spool.db");
    fs::write(&file, "no database ".repeat(100)).unwrap();
    for args in [
        &["enqueue", "a", "--spool", "--spool-dir", "bad"][..],
        &["spool", "drain", "--spool-dir", "bad"],
        &["spool", "list", "--spool-dir", "bad"],
    ] {
        check(&here.run(args), 1, "spool.db is not an SQLite database");
    }
    assert_eq!(
        fs::read(&file).unwrap(),
        "no database ".repeat(100).into_bytes()
    );
    assert_eq!(
        here.all_jobs(&[]).len(),
        0,
        "the order cannot be kept: nothing was sent"
    );
    here.ok(&["enqueue", "a", "--spool-dir", "bad"]);
}

#[test]
fn tokens_that_changed_while_a_runner_had_no_requests_count_in_an_outage() {
    let mut redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &["--spool"]);
    let job = r#"{"kind":"a"}"#;
    let revoked = local.with_token(&here, "revoked", &["--role", "enqueue"]);
    assert!([201, 202].contains(&revoked.post("/v1/jobs", job).status));
    here.ok(&["token", "revoke", "revoked"]);
    let added = local.with_token(&here, "added", &["--role", "enqueue"]);
    await_command(&redis, ":tokens\"", PATIENCE);
    redis.kill();
    assert_eq!(revoked.post("/v1/jobs", job).status, 503);
    assert_eq!(added.post("/v1/jobs", job).status, 202);
}
