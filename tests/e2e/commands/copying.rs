//! `hourhand store copy`: moving house, from one file to a server and back.

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::test_store::{SqliteFile, StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    jobs_of_a_killed_runner_are_reclaimed_in_the_copy
}

on_one_store! {
    Redis:
        a_store_is_the_same_in_another_and_back_again
        a_copy_into_a_store_that_is_in_use_leaves_it_alone
        a_paused_queue_is_paused_before_its_jobs_come
        jobs_finished_in_the_target_do_not_run_again_after_copying_back;
    Sqlite:
        a_copy_is_refused_while_a_runner_works_on_the_source
        jobs_finished_in_the_source_since_a_rehearsal_do_not_run_again
        a_batch_that_has_gone_on_is_not_copied_under_a_runner
        reclaimed_job_finished_in_the_target_is_finished_after_copying_back;
}

/// A world in which jobs have met every fate: a runner has been here, and is gone.
fn lived_in(url: &str) -> Hourhand {
    let here = Hourhand::new(url, &["nonce", "boom", "nap"]);
    here.manifest("boom", "[retry]\nbase = '1h'\nmax = '1h'\n");
    here.ok(&["enqueue", "nonce", "1", "--id", "forgotten"]);
    here.ok(&[
        "run",
        "--handlers",
        "handlers",
        "--until-idle",
        "--completed-age",
        "0",
    ]);
    let mut runner = here.runner(&["--name", "r1"]);
    let run = |id: &str, more: &[&str]| {
        let args = [&["enqueue", more[0], more[1], "--id", id][..], &more[2..]].concat();
        here.ok(&args);
    };
    run(
        "done é/1",
        &[
            "nonce",
            r#"{"a": 1}"#,
            "--queue",
            "orders",
            "--meta",
            "k=v",
            "--priority",
            "high",
        ],
    );
    run(
        "dead",
        &["boom", r#"{"msg":"no route"}"#, "--max-attempts", "1"],
    );
    run("retried", &["boom", r#"{"msg":"try again"}"#]);
    run(
        "again",
        &["boom", r#"{"msg":"once more"}"#, "--max-attempts", "1"],
    );
    run("stopped", &["nap", r#"{"ms":3000000}"#, "--timeout", "55m"]);
    here.job_in("done é/1", "completed");
    here.job_in("dead", "dead");
    here.job_in("again", "dead");
    here.job_in("stopped", "running");
    here.ok(&["job", "cancel", "stopped"]);
    here.job_in("stopped", "cancelled");
    here.counts("boom", "one is to be retried", |q| q["scheduled"] == 1);
    assert_eq!(runner.stop().code(), Some(0));
    here.ok(&["queue", "pause", "boom"]);
    here.ok(&["queue", "pause", "empty"]);
    here.ok(&["dead", "retry", "again"]);
    here.ok(&["job", "reschedule", "retried", "--delay", "0"]);
    here.ok(&[
        "enqueue",
        "later",
        "--delay",
        "1h",
        "--timeout",
        "3s",
        "--max-attempts",
        "7",
    ]);
    // Of one millisecond, some with ids that the store makes.
    let due = "\"at\": \"2090-01-01T00:00:00Z\"";
    let lines: String = (0..300)
        .map(|n| match n % 3 {
            0 => format!("{{\"kind\": \"later\", {due}, \"payload\": {n}}}\n"),
            1 => format!("{{\"kind\": \"nonce\", {due}, \"id\": \"n{n}\", \"priority\": \"low\"}}\n"),
            _ => format!(
                "{{\"kind\": \"later\", {due}, \"queue\": \"orders\", \"payload_base64\": \"AAEf/w==\"}}\n"
            ),
        })
        .collect();
    std::fs::write(here.dir.path().join("jobs"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs"]);
    for (bucket, key, value) in [
        ("counts", "n", "7"),
        ("counts", "é/1", "two\nlines"),
        ("seen", "k", ""),
    ] {
        here.ok(&["state", "set", bucket, key, value, "--store", url]);
    }
    // From here on time changes no figure: the next job is due in an hour.
    here.counts("boom", "the retry is overdue", |q| q["overdue"] == 2);
    here
}

/// Everything that the command line shows of a store, but for who runs it.
fn shown(here: &Hourhand, store: &str) -> Value {
    let ask = |args: &[&str]| here.json(&[args, &["--store", store]].concat());
    let mut jobs = Vec::new();
    let mut cursor = None;
    loop {
        let mut args = vec!["job", "list", "--limit", "1000"];
        args.extend(
            cursor
                .iter()
                .flat_map(|cursor: &String| ["--cursor", cursor]),
        );
        let page = ask(&args);
        jobs.extend(page["items"].as_array().expect("items").iter().cloned());
        match page["cursor"].as_str() {
            Some(next) => cursor = Some(next.to_owned()),
            None => break,
        }
    }
    let named = ["done é/1", "dead", "retried", "again", "stopped", "n1"];
    let of_each = |what: &str| named.map(|id| ask(&["job", what, id]));
    // Versions are a store's own.
    let values = |bucket: &str| -> Vec<[Value; 2]> {
        let listed = ask(&["state", "list", bucket]);
        let items = listed["items"].as_array().expect("items");
        items
            .iter()
            .map(|item| [item["key"].clone(), item["value"].clone()])
            .collect()
    };
    json!({
        "jobs": jobs,
        "buckets": ask(&["state", "list"]),
        "state": [values("counts"), values("seen")],
        "shown": of_each("show"),
        "logs": of_each("logs"),
        "dead": ask(&["dead", "list"]),
        "queues": ask(&["stats"])["queues"],
        "details": ask(&["queue", "list"]),
    })
}

fn the_other(on: StoreKind) -> StoreKind {
    if on == StoreKind::Redis {
        StoreKind::Sqlite
    } else {
        StoreKind::Redis
    }
}

fn a_store_is_the_same_in_another_and_back_again(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let back = on.start();
    let here = lived_in(&store.url());
    let before = shown(&here, &store.url());
    let jobs = before["jobs"].as_array().expect("jobs").len();
    here.ok(&["token", "add", "shop", "--role", "enqueue"]);
    let copy = |from: &str, to: &str| here.json(&["store", "copy", "--from", from, "--to", to]);
    let done = copy(&store.url(), &other.url());
    assert_eq!(
        done,
        json!({"copied": jobs, "already_there": 0, "copied_before": 0, "renewed": 0, "gone": 0, "doubtful": 0, "taken_back": 0, "remembered_ids": 1, "releases": false, "queues": 6, "state": 3, "tokens": 1, "schedules": 0, "journals": 0, "left_out": []})
    );
    assert_eq!(shown(&here, &other.url()), before);
    let again = copy(&store.url(), &other.url());
    assert_eq!(
        (&again["copied"], &again["already_there"]),
        (&json!(0), &json!(jobs)),
        "{again:#}"
    );
    copy(&other.url(), &back.url());
    for url in [other.url(), back.url(), store.url()] {
        assert_eq!(shown(&here, &url), before, "{url}");
        assert!(
            here.ok(&["doctor", "--store", &url])
                .contains("nothing is wrong"),
            "{url}"
        );
        let kept = here.json(&[
            "enqueue",
            "nonce",
            "2",
            "--on-conflict",
            "keep",
            "--id",
            "forgotten",
            "--store",
            &url,
        ]);
        assert_eq!(
            (&kept["created"], &kept["state"]),
            (&json!(false), &json!("completed")),
            "{url}"
        );
    }
    // What waited there runs here.
    let there = Hourhand::new(&back.url(), &["nonce", "boom"]);
    there.ok(&["queue", "resume", "boom"]);
    let _runner = there.runner(&[]);
    there.job_in("again", "dead");
    there.ok(&["job", "reschedule", "n1", "--delay", "0"]);
    there.job_in("n1", "completed");
}

fn a_copy_is_refused_while_a_runner_works_on_the_source(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nap"]);
    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--id", "n"]);
    // A copy watches a runner that has jobs for as long as its lease, so no stall hides the next heartbeat.
    let mut runner = here.runner(&["--name", "busy", "--lease", "1h", "--grace", "0"]);
    here.job_in("n", "running");
    let args = [
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
    ];
    let refused = here.run(&args);
    check(
        &refused,
        4,
        "runner busy works on the source: stop it (SIGTERM)",
    );
    assert_eq!(text(&refused.stdout), "");
    assert_eq!(
        here.json(&["stats", "--store", &other.url()])["queues"],
        json!([]),
        "nothing was copied"
    );
    runner.stop();
    assert_eq!(here.ok(&args), "1 jobs copied, 0 already there\n");
}

fn jobs_of_a_killed_runner_are_reclaimed_in_the_copy(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nap"]);
    let mut runner = here.runner(&["--name", "lost"]);
    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--id", "n"]);
    here.job_in("n", "running");
    runner.kill();
    let args = [
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
        "--json",
    ];
    let output = here.run(&args);
    check(&output, 0, "1 jobs were reclaimed from lost runners");
    let done: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(
        (&done["copied"], &done["taken_back"]),
        (&json!(1), &json!(1))
    );
    assert_eq!(here.job("n")["state"], "running", "the source is as it was");
    let job = here.json(&["job", "show", "n", "--store", &other.url()]);
    assert_eq!(
        (&job["state"], &job["attempt"], &job["crashes"]),
        (&json!("ready"), &json!(1), &json!(1))
    );
    let last = job["history"]
        .as_array()
        .expect("a history")
        .last()
        .expect("an event");
    assert_eq!(
        (&last["event"], &last["runner"]),
        (&json!("reclaimed"), &json!("lost")),
        "{job:#}"
    );
}

fn a_copy_into_a_store_that_is_in_use_leaves_it_alone(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let there = Hourhand::new(&other.url(), &["nonce"]);
    let _runner = there.runner(&[]);
    there.ok(&[
        "enqueue", "nonce", "theirs", "--id", "both", "--delay", "1h",
    ]);
    here.ok(&["enqueue", "nonce", "ours", "--id", "both", "--delay", "1h"]);
    here.ok(&["enqueue", "nonce", "ours", "--id", "due"]);
    let copy = [
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
    ];
    check(
        &here.run(&copy),
        4,
        "job nonce/both: another job waits with its id",
    );
    assert_eq!(
        there.run(&["job", "show", "due"]).status.code(),
        Some(3),
        "nothing was copied"
    );
    let decided = here.run(&[&copy[..], &["--prefer", "target"]].concat());
    check(&decided, 1, "job nonce/both: another job waits with its id");
    assert_eq!(text(&decided.stdout), "1 jobs copied, 0 already there\n");
    assert_eq!(there.job("both")["payload"], "theirs");
    there.job_in("due", "completed");
    let lateness = there.job("due")["lateness_ms"].as_f64().expect("a number");
    assert!(lateness > 0.0, "it was due before it came");
    there.ok(&["job", "delete", "due"]);
    here.ok(&["enqueue", "nonce", "ours", "--id", "new", "--delay", "1h"]);
    let again = here.json(&copy);
    assert_eq!(
        (&again["copied"], &again["copied_before"]),
        (&json!(1), &json!(2)),
        "{again:#}"
    );
    // The source is an outbox: it is purged, and an id is used again.
    there.ok(&["job", "reschedule", "new", "--delay", "2h"]);
    here.ok(&[
        "enqueue", "nonce", "first", "--id", "again", "--delay", "1h",
    ]);
    here.ok(&copy);
    here.ok(&["queue", "purge", "nonce", "--yes"]);
    here.ok(&[
        "enqueue", "nonce", "second", "--id", "again", "--delay", "1h",
    ]);
    check(
        &here.run(&copy),
        4,
        "job nonce/again: another job waits with its id",
    );
    here.ok(&["job", "delete", "again"]);
    here.ok(&["enqueue", "nonce", "second", "--delay", "1h"]);
    check(
        &here.run(&copy),
        0,
        "2 jobs were deleted in the source, and stay",
    );
    let mut payloads = Vec::from_iter(
        there
            .all_jobs(&["--state", "scheduled"])
            .iter()
            .map(|job| job["payload"].to_string()),
    );
    payloads.sort();
    assert_eq!(
        payloads,
        ["\"first\"", "\"ours\"", "\"second\"", "\"theirs\""]
    );
}

/// Runs everything that is due, and keeps nothing of it.
fn work_off(here: &Hourhand) {
    let mut runner = here.runner(&["--completed-age", "0"]);
    here.counts("nonce", "nothing is due", |q| {
        q["ready"] == 0 && q["running"] == 0
    });
    assert_eq!(runner.stop().code(), Some(0));
}

fn jobs_finished_in_the_source_since_a_rehearsal_do_not_run_again(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let there = Hourhand::new(&other.url(), &["nonce"]);
    let copy = [
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
    ];
    for n in 0..3 {
        here.ok(&["enqueue", "nonce", &n.to_string()]);
    }
    here.ok(&["enqueue", "nonce", "--id", "kept"]);
    here.ok(&["enqueue", "nonce", "--id", "cancelled", "--delay", "1h"]);
    here.ok(&["enqueue", "nonce", "--id", "later", "--delay", "1h"]);
    assert_eq!(here.ok(&copy), "6 jobs copied, 0 already there\n");
    here.ok(&["store", "reopen"]);
    work_off(&here);
    here.ok(&["job", "cancel", "cancelled"]);
    here.ok(&["enqueue", "nonce", "--id", "new"]);
    let again = here.json(&copy);
    let counts = ["copied", "renewed", "gone", "already_there"]
        .map(|key| again[key].as_u64().expect("a number"));
    assert_eq!(counts, [1, 1, 4, 1], "{again:#}");
    let mut runner = there.runner(&[]);
    there.job_in("new", "completed");
    assert_eq!(runner.stop().code(), Some(0));
    let ended = there.json(&["stats"])["queues"][0].clone();
    let counts =
        ["completed", "scheduled", "ready"].map(|key| ended[key].as_u64().expect("a number"));
    assert_eq!(counts, [1, 1, 0], "only the new one ran: {ended:#}");
    let third = here.json(&copy);
    assert_eq!(
        (&third["copied"], &third["renewed"], &third["gone"]),
        (&json!(0), &json!(0), &json!(0)),
        "{third:#}"
    );
}

fn jobs_finished_in_the_target_do_not_run_again_after_copying_back(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let there = Hourhand::new(&other.url(), &["nonce"]);
    for n in 0..3 {
        here.ok(&["enqueue", "nonce", &n.to_string()]);
    }
    here.ok(&[
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
    ]);
    work_off(&there);
    let back = here.json(&[
        "store",
        "copy",
        "--from",
        &other.url(),
        "--to",
        &store.url(),
    ]);
    assert_eq!(back["gone"], 3, "{back:#}");
    assert_eq!(here.json(&["stats"])["queues"][0]["ready"], 0);
}

fn reclaimed_job_finished_in_the_target_is_finished_after_copying_back(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nap"]);
    let mut runner = here.runner(&[]);
    // That heartbeat also shows that the kind has no receipts, so the cancel is immediate.
    eventually("a heartbeat has the kind", || {
        let runners = here.ok(&["runner", "list", "--json"]);
        runners.contains("\"nap\"").then_some(())
    });
    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--id", "n"]);
    here.job_in("n", "running");
    runner.kill();
    here.ok(&[
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
    ]);
    here.ok(&["job", "cancel", "n", "--store", &other.url()]);
    let back = here.json(&[
        "store",
        "copy",
        "--from",
        &other.url(),
        "--to",
        &store.url(),
    ]);
    assert_eq!(
        (&back["renewed"], &here.job("n")["state"]),
        (&json!(1), &json!("cancelled")),
        "{back:#}"
    );
}

fn a_batch_that_has_gone_on_is_not_copied_under_a_runner(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let (here, there) = (
        Hourhand::new(&store.url(), &["nonce"]),
        Hourhand::new(&other.url(), &["nonce"]),
    );
    let copy = [
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &other.url(),
    ];
    here.ok(&[
        "enqueue", "nonce", "--id", "first", "--batch", "b", "--delay", "1h",
    ]);
    here.ok(&copy);
    here.ok(&["job", "cancel", "first"]);
    here.ok(&[
        "enqueue", "nonce", "--id", "second", "--batch", "b", "--delay", "1h",
    ]);
    let mut runner = there.runner(&[]);
    let refused = here.run(&[&copy[..], &["--prefer", "source"]].concat());
    check(
        &refused,
        4,
        "batch b: it could end before all its jobs have arrived",
    );
    runner.stop();
    here.ok(&copy);
    let batch = there.json(&["batch", "show", "b"]);
    assert_eq!(
        (&batch["open"], &batch["cancelled"]),
        (&json!(1), &json!(1)),
        "{batch:#}"
    );
}

fn a_paused_queue_is_paused_before_its_jobs_come(on: StoreKind) {
    let (store, other) = (on.start(), the_other(on).start());
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let there = Hourhand::new(&other.url(), &["nonce"]);
    let lines: String = (0..1_000)
        .map(|_| "{\"kind\": \"nonce\", \"queue\": \"bank\"}\n")
        .collect();
    std::fs::write(here.dir.path().join("jobs"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs"]);
    here.ok(&["queue", "pause", "bank"]);
    let _runner = there.runner(&[]);
    there.ok(&["enqueue", "nonce", "--queue", "bank", "--wait"]);
    assert_eq!(
        here.ok(&[
            "store",
            "copy",
            "--from",
            &store.url(),
            "--to",
            &other.url()
        ]),
        "1000 jobs copied, 0 already there\n"
    );
    there.ok(&["enqueue", "nonce", "--wait"]);
    let queues = there.json(&["stats"])["queues"].clone();
    let bank = queues
        .as_array()
        .expect("queues")
        .iter()
        .find(|q| q["queue"] == "bank")
        .expect("it is there");
    assert_eq!(
        (&bank["ready"], &bank["completed"]),
        (&json!(1_000), &json!(1)),
        "{bank:#}"
    );
}

#[test]
fn a_file_that_is_made_anew_under_its_name_is_copied_whole() {
    let (folder, target) = (tempfile::tempdir().expect("a folder"), SqliteFile::new());
    let here = Hourhand::new(&target.url(), &[]);
    let outbox = format!("sqlite://{}", folder.path().join("out.db").display());
    for _ in 0..3 {
        for _ in 0..3 {
            here.ok(&["enqueue", "k", "--delay", "1h", "--store", &outbox]);
        }
        let copied = here.ok(&["store", "copy", "--from", &outbox, "--to", &target.url()]);
        assert_eq!(copied, "3 jobs copied, 0 already there\n");
        for file in std::fs::read_dir(folder.path()).expect("a folder") {
            std::fs::remove_file(file.expect("a file").path()).expect("removed");
        }
    }
    assert_eq!(here.json(&["stats"])["queues"][0]["scheduled"], 9);
}

#[test]
fn backup_restores_missing_jobs_and_reruns_none() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["nonce"]);
    here.ok(&["enqueue", "nonce", "--id", "ran"]);
    here.ok(&["enqueue", "nonce", "--id", "purged", "--delay", "1h"]);
    here.ok(&["enqueue", "nonce"]);
    here.ok(&["enqueue", "nonce", "--id", "stays", "--delay", "1h"]);
    let backup = store.path().with_file_name("backup.db");
    let client = rusqlite::Connection::open(store.path()).expect("opened");
    client
        .execute("VACUUM INTO ?1", [backup.to_str().expect("a path")])
        .expect("a backup");
    drop(client);
    work_off(&here);
    here.ok(&["job", "delete", "purged"]);
    here.ok(&["enqueue", "nonce", "--id", "newer", "--delay", "1h"]);
    let from = format!("sqlite://{}", backup.display());
    let copy = ["store", "copy", "--from", &from, "--to", &store.url()];
    for expected in [[1, 1, 2], [0, 0, 4]] {
        let output = here.run(&[&copy[..], &["--json"]].concat());
        check(&output, 0, "");
        assert!(
            !text(&output.stderr).contains("was replaced or deleted"),
            "{}",
            text(&output.stderr)
        );
        let done: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let counts = ["copied", "doubtful", "already_there"]
            .map(|key| done[key].as_u64().expect("a number"));
        assert_eq!(counts, expected, "{done:#}");
        assert_eq!(here.job("purged")["state"], "scheduled");
        assert_eq!(
            here.json(&["stats"])["queues"][0]["dead"],
            1,
            "the one of which no id tells that it has run"
        );
        assert_eq!(here.json(&["stats"])["queues"][0]["scheduled"], 3);
    }
    here.ok(&["dead", "retry", "--all"]);
    work_off(&here);
    assert_eq!(here.json(&["stats"])["queues"][0]["completed_total"], 3);
}

#[test]
fn a_copy_that_was_cut_short_goes_on() {
    let file = SqliteFile::new();
    let here = Hourhand::new(&file.url(), &[]);
    let payload = "x".repeat(1_000);
    let lines: String = (0..5_000)
        .map(|n| {
            format!(
                "{{\"kind\":\"k\",\"id\":\"n{n}\",\"delay\":\"1h\",\"payload\":\"{payload}\"}}\n"
            )
        })
        .collect();
    std::fs::write(here.dir.path().join("jobs"), lines).expect("a file");
    here.ok(&["enqueue", "--ndjson", "jobs"]);
    let redis = RedisServer::start();
    redis_admin::command(&redis, &["CONFIG", "SET", "maxmemory", "4mb"]);
    let args = [
        "store",
        "copy",
        "--from",
        &file.url(),
        "--to",
        &redis.url(),
        "--json",
    ];
    let output = here.run(&args);
    check(&output, 5, "run the same command again for the rest");
    assert_eq!(text(&output.stdout), "");
    let there = here.json(&["stats", "--store", &redis.url()])["queues"][0]["scheduled"]
        .as_u64()
        .unwrap();
    assert!(
        there > 0 && there < 5_000,
        "{there} jobs before the memory was full"
    );
    redis_admin::command(&redis, &["CONFIG", "SET", "maxmemory", "0"]);
    let done = here.json(&args[..args.len() - 1]);
    assert_eq!(
        (&done["copied"], &done["already_there"]),
        (&json!(5_000 - there), &json!(there))
    );
    let ids = |store: &str| {
        let page = here.json(&["job", "list", "--limit", "1000", "--store", store]);
        page["items"]
            .as_array()
            .expect("items")
            .iter()
            .map(|job| job["id"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(&redis.url()), ids(&file.url()), "in the same order");
    assert_eq!(
        here.json(&["stats", "--store", &redis.url()])["queues"][0]["enqueued_total"],
        5_000
    );
}

#[test]
fn the_journals_of_a_job_that_was_retried_by_hand_go_along() {
    let (source, target) = (SqliteFile::new(), RedisServer::start());
    let here = Hourhand::new(&source.url(), &["boom"]);
    std::fs::write(
        here.dir.path().join("handlers/boom.toml"),
        "record = \"all\"\n",
    )
    .expect("a manifest");
    here.ok(&[
        "enqueue",
        "boom",
        r#"{"msg":"no"}"#,
        "--id",
        "b",
        "--max-attempts",
        "1",
    ]);
    here.ok(&["run", "--handlers", "handlers", "--until-idle"]);
    here.ok(&["dead", "retry", "b"]);
    let done = here.json(&[
        "store",
        "copy",
        "--from",
        &source.url(),
        "--to",
        &target.url(),
        "--journals",
    ]);
    assert_eq!(done["journals"], 1, "{done:#}");
}

#[test]
fn a_dry_run_names_the_changes_and_makes_no_file() {
    let source = SqliteFile::new();
    let here = Hourhand::new(&source.url(), &[]);
    for id in ["moved", "deleted"] {
        here.ok(&["enqueue", "k", "--id", id, "--delay", "1h"]);
    }
    let copy = [
        "store",
        "copy",
        "--from",
        &source.url(),
        "--to",
        "sqlite://new.db",
    ];
    let dry_run = || here.ok(&[&copy[..], &["--dry-run"]].concat());
    assert_eq!(dry_run(), "2 jobs would be copied, 0 already there\n");
    assert!(!here.dir.path().join("new.db").exists());
    here.ok(&copy);
    here.ok(&["job", "reschedule", "moved", "--delay", "2h"]);
    here.ok(&["job", "delete", "deleted"]);
    here.ok(&["queue", "pause", "k"]);
    let expected = "job k/deleted: would be removed: the source no longer has it\n\
                    job k/moved: would become as in the source\n\
                    pause k: would be added\n\
                    0 jobs would be copied, 0 already there\n";
    assert_eq!([dry_run(), dry_run()], [expected; 2]);
}

#[test]
fn a_dry_run_migrates_neither_store() {
    const OF_0_1: &[u8] = include_bytes!("../../released/2dd5fd4/sqlite.db");
    let here = Hourhand::new("", &[]);
    let old = here.dir.path().join("old.db");
    std::fs::write(&old, OF_0_1).expect("a file");
    here.ok(&["enqueue", "k", "--store", "sqlite://new.db"]);

    let (old_url, new_url) = ("sqlite://old.db", "sqlite://new.db");
    for (from, to, code) in [
        (old_url, new_url, 0),
        (new_url, old_url, 0),
        (old_url, old_url, 2),
    ] {
        let output = here.run(&["store", "copy", "--dry-run", "--from", from, "--to", to]);
        check(&output, code, "");
        assert!(
            std::fs::read(&old).expect("a file") == OF_0_1,
            "{from} {to}"
        );
    }
}

#[test]
fn a_copy_that_makes_no_sense_is_refused() {
    let (file, redis) = (SqliteFile::new(), RedisServer::start());
    let here = Hourhand::new("", &[]);
    let (from, to) = (file.url(), redis.url());
    let copy = |more: &[&str]| here.run(&[&["store", "copy"], more].concat());
    check(&copy(&["--from", &from, "--to", &to]), 5, "no such file");
    assert!(!file.path().exists(), "and it is not made");
    here.ok(&["enqueue", "k", "--delay", "1h", "--store", &from]);
    check(&copy(&["--from", &from]), 2, "--to <URL>");
    check(
        &copy(&["--from", &from, "--to", &from]),
        2,
        "name the same store",
    );
    let again = format!("sqlite:///proc/self/root{}", file.path().display());
    check(
        &copy(&["--from", &from, "--to", &again]),
        2,
        "name the same store",
    );
    check(
        &copy(&["--from", &from, "--to", &to, "--store", &to]),
        2,
        "--store: store copy has --from and --to",
    );
    check(
        &copy(&["--from", &from, "--to", &to, "--durability", "normal"]),
        2,
        "--durability: store copy",
    );
    check(
        &copy(&["--from", "file.db", "--to", "redis://"]),
        2,
        "--from: expected sqlite://path",
    );
    let away = format!("redis://127.0.0.1:{}", free_port());
    check(
        &copy(&["--from", &from, "--to", &away]),
        5,
        "store unavailable",
    );
    let stats = here.json(&["stats", "--store", &from]);
    assert_eq!(stats["queues"][0]["scheduled"], 1);
    // A namespace is copied, and the others are not.
    let unknown = copy(&[
        "--from",
        &from,
        "--to",
        "sqlite://new.db",
        "--namespace",
        "hourhnad",
    ]);
    check(
        &unknown,
        3,
        "(namespace hourhnad): --namespace names another namespace",
    );
    assert!(
        !here.dir.path().join("new.db").exists(),
        "and no target is made"
    );
    here.ok(&["enqueue", "k", "--store", &from, "--namespace", "other"]);
    let done = copy(&["--from", &from, "--to", &to, "--namespace", "other"]);
    assert_eq!(text(&done.stdout), "1 jobs copied, 0 already there\n");
}
