//! Keys and their order beside retries, the spool, debounce, retention, copies and shards.

use std::time::Duration;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::servers::proxy::Proxy;
use hourhand_harness::servers::redis_admin::command;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;
use hourhand_store::RetentionInForce;

/// The payload of a job that becomes a dead letter at once.
const DIES: &str = "do exit 65";
const HOLD: &str = "[fleet]\non_dead = 'hold'\n";
const FROM: &str = "[fleet.key]\nfrom = '/c'\nrate = '1/h'\n";

on_both_stores! {
    many_spared_dead_letters_protect_no_others
}

on_one_store! {
    Redis:
        the_spool_keeps_the_order_of_a_key
        debounce_finds_a_job_that_got_its_key_from_the_payload
        a_limit_spares_dead_letters_that_hold_up_jobs
        a_copy_recognises_a_job_that_got_its_key_from_the_payload;
    Sqlite:
        a_retried_job_with_a_key_runs_although_no_other_has_one
        spooled_jobs_of_a_key_run_by_their_due_times
        a_blocked_job_names_a_holder_that_has_lost_its_id;
}

/// A deployment with the handler `command` as the kind `c`.
fn site(store: &str, manifest: &str) -> Hourhand {
    let here = Hourhand::patient(store, &[]);
    here.install("command", "c");
    here.manifest("c", manifest);
    here
}

fn enqueue_with(here: &Hourhand, options: &[&str], jobs: impl IntoIterator<Item = Value>) {
    here.write_jobs(jobs);
    here.ok(&[&["enqueue", "--ndjson", "jobs.ndjson"], options].concat());
}

fn ordered(id: &str, key: &str) -> Value {
    json!({"kind": "c", "id": id, "ordering_key": key})
}

fn dying(id: &str, key: &str) -> Value {
    json!({"kind": "c", "id": id, "ordering_key": key, "meta": {"early": "65"}})
}

fn dead_ids(here: &Hourhand) -> Vec<String> {
    let dead = here.all_jobs(&["--state", "dead"]);
    let mut ids: Vec<String> = dead
        .iter()
        .map(|job| job["id"].as_str().expect("an id").to_owned())
        .collect();
    ids.sort();
    ids
}

fn runs_of(job: &Value) -> usize {
    job["history"]
        .as_array()
        .expect("a history")
        .iter()
        .filter(|event| event["event"] == "started")
        .count()
}

fn a_retried_job_with_a_key_runs_although_no_other_has_one(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url(), "");
    let _runner = here.runner(&[]);
    for key in ["ordering_key", "limit_key", "after_batch"] {
        here.enqueue_all([json!({"kind": "c", "id": key, key: "k", "meta": {"early": "65"}})]);
        here.job_in(key, "dead");
        here.ok(&["dead", "retry", key]);
        eventually("a second run", || {
            (runs_of(&here.job(key)) == 2).then_some(())
        });
    }
}

#[test]
fn the_doctor_repairs_a_job_that_is_not_in_the_line_of_its_key() {
    let redis = RedisServer::start();
    let here = site(&redis.url(), "");
    here.enqueue_all([ordered("a", "k")]);
    for name in ["lines", "open", "gates"] {
        command(&redis, &["DEL", &format!("hourhand:keyed:{{0}}:{name}")]);
    }
    let output = here.run(&["doctor", "--repair"]);
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("put into the line"),
        "{output:?}"
    );
    let _runner = here.runner(&[]);
    here.job_in("a", "completed");
}

#[test]
fn a_user_without_permission_for_keys_only_enqueues() {
    let redis = RedisServer::start();
    let here = site(&redis.url(), "");
    command(
        &redis,
        &[
            "ACL",
            "SETUSER",
            "plain",
            "on",
            ">pw",
            "~hourhand:{0}:*",
            "&*",
            "+@all",
        ],
    );
    let url = format!("redis://plain:pw@127.0.0.1:{}", redis.port());
    let plain = |args: &[&str]| here.run(&[args, &["--store", &url]].concat());
    here.enqueue_all([ordered("keyed", "k")]);
    here.ok(&["job", "cancel", "keyed"]);
    for _ in 0..2 {
        check(
            &plain(&["enqueue", "c", "1", "--id", "p", "--on-conflict", "replace"]),
            0,
            "",
        );
    }
    for change in [["job", "cancel", "p"], ["job", "retry", "keyed"]] {
        let refused = plain(&change);
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains("lacks a permission"),
            "{refused:?}"
        );
    }
    assert_eq!(here.job("p")["state"], "ready");
    assert_eq!(here.job("keyed")["state"], "cancelled");
}

/// Jobs whose ids sort in the order of their enqueue. They differ in their key and due time by `more`.
fn numbered(jobs: usize, more: Value) -> impl Iterator<Item = Value> {
    (0..jobs).map(move |n| {
        let mut job = more.clone();
        (job["kind"], job["id"]) = (json!("c"), json!(format!("{n:04}")));
        job
    })
}

#[track_caller]
fn assert_due_in_order(here: &Hourhand, queue: &str, count: usize) {
    let mut jobs = here.all_jobs(&["--queue", queue]);
    assert_eq!(jobs.len(), count);
    jobs.sort_by_key(|job| job["id"].to_string());
    let due = |job: &Value| {
        job["due_at"]
            .as_str()
            .expect("a time")
            .parse::<jiff::Timestamp>()
            .expect("RFC 3339")
    };
    for pair in jobs.windows(2) {
        assert!(
            due(&pair[0]) <= due(&pair[1]),
            "{queue}: {} is due before {}",
            pair[1]["id"],
            pair[0]["id"]
        );
    }
}

/// Spools jobs with a key, delayed jobs with a key, and jobs without one. Returns their queues.
fn spool_three_queues(here: &Hourhand, each: usize) -> [&'static str; 3] {
    let jobs = [
        json!({"queue": "now", "ordering_key": "k"}),
        json!({"queue": "later", "ordering_key": "k", "delay": "1h"}),
        json!({"queue": "plain"}),
    ];
    let mut jobs = jobs.map(|more| numbered(each, more));
    let mixed = (0..3 * each).filter_map(|n| jobs[n % 3].next());
    enqueue_with(here, &["--spool"], mixed);
    ["now", "later", "plain"]
}

fn the_spool_keeps_the_order_of_a_key(on: StoreKind) {
    let mut store = on.start_durable();
    store.initialize();
    let here = Hourhand::patient(&store.url(), &[]);
    store.begin_outage();
    let queues = spool_three_queues(&here, 150);
    store.end_outage();
    here.ok(&["spool", "drain"]);
    queues
        .iter()
        .for_each(|queue| assert_due_in_order(&here, queue, 150));
}

#[test]
fn the_spool_keeps_its_order_on_a_slow_and_unsteady_link() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let redis = RedisServer::start();
    let proxy = runtime.block_on(Proxy::start(redis.port()));
    let here = Hourhand::patient(&proxy.url(), &[]);
    proxy.refuse(true);
    let queues = spool_three_queues(&here, 80);
    proxy.delay(Duration::ZERO, Duration::from_millis(60));
    proxy.refuse(false);
    here.ok(&["spool", "drain"]);
    proxy.delay(Duration::ZERO, Duration::ZERO);
    queues
        .iter()
        .for_each(|queue| assert_due_in_order(&here, queue, 80));
}

#[test]
fn a_spooled_job_stays_behind_one_whose_call_arrived_late() {
    let redis = RedisServer::start();
    let here = site(&redis.url(), "");
    let mut jobs: Vec<Value> = numbered(4, json!({"ordering_key": "k"})).collect();
    jobs[2]["expires_in"] = json!("1h");
    // It is overdue too, but due after the jobs that follow it.
    jobs.insert(
        1,
        numbered(5, json!({"ordering_key": "k", "delay": "300ms"}))
            .last()
            .unwrap(),
    );
    // The call times out, and Redis drops it. The test makes it again, as a server that was only slow would have.
    command(&redis, &["CLIENT", "PAUSE", "600000", "WRITE"]);
    enqueue_with(&here, &["--spool"], [jobs[0].clone()]);
    enqueue_with(&here, &["--spool"], jobs[1..].iter().cloned());
    command(&redis, &["CLIENT", "UNPAUSE"]);
    std::thread::sleep(Duration::from_millis(300));
    here.enqueue_all([jobs[0].clone()]);
    here.ok(&["spool", "drain"]);
    assert_due_in_order(&here, "c", 5);
    let _runner = here.runner(&[]);
    here.job_in("0004", "completed");
    let started = |id| here.job_in(id, "completed")["started_at"].to_string();
    assert!(
        ["0000", "0001", "0002", "0003", "0004"]
            .map(started)
            .is_sorted()
    );
}

fn spooled_jobs_of_a_key_run_by_their_due_times(on: StoreKind) {
    let mut store = on.start_durable();
    store.initialize();
    let here = site(&store.url(), "");
    let mut close = ordered("close", "k");
    close["delay"] = json!("300ms");
    store.begin_outage();
    enqueue_with(&here, &["--spool"], [close, ordered("pay", "k")]);
    // Both are overdue after this.
    std::thread::sleep(Duration::from_millis(300));
    store.end_outage();
    here.ok(&["spool", "drain"]);
    assert_eq!(
        (&here.job("pay")["state"], &here.job("close")["state"]),
        (&json!("ready"), &json!("blocked"))
    );
}

#[test]
fn a_past_due_time_survives_copies_and_is_no_start_delay() {
    let stores = [StoreKind::Sqlite, StoreKind::Redis, StoreKind::Sqlite].map(|kind| kind.start());
    let (sites, at) = (
        stores.each_ref().map(|store| site(&store.url(), "")),
        "2020-01-01T00:00:00.000Z",
    );
    sites[0].enqueue_all([
        ordered("now", "k"),
        json!({"kind": "c", "id": "past", "ordering_key": "k", "at": at}),
    ]);
    for pair in stores.windows(2) {
        sites[0].ok(&[
            "store",
            "copy",
            "--from",
            &pair[0].url(),
            "--to",
            &pair[1].url(),
        ]);
    }
    for here in &sites[1..] {
        here.ok(&["store", "reopen"]);
        here.ok(&["job", "reschedule", "past", "--delay", "0s"]);
        assert_eq!(here.job("now")["state"], "blocked");
        let _runner = here.runner(&[]);
        let job = here.job_in("past", "completed");
        assert!(
            job["due_at"] == at && job["lateness_ms"].as_f64().unwrap() < 864e5,
            "{job:#}"
        );
    }
}

fn debounces_across_lanes(here: &Hourhand) {
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "c", r#"{"c":1}"#, "--id", "first"]);
    here.job_in("first", "completed");
    let again = |payload: &str, how: &str| {
        let id = ["--id", "s", "--id-until", "started", "--on-conflict", how];
        here.json(&[&["enqueue", "c", payload][..], &id].concat())
    };
    again(r#"{"c":1,"n":1}"#, "replace");
    for how in ["replace", "reschedule"] {
        here.job_in("s", "blocked");
        assert_eq!(again(r#"{"c":1,"n":2}"#, how)["created"], false, "{how}");
    }
    assert_eq!(here.job_in("s", "blocked")["payload"], r#"{"c":1,"n":2}"#);
    // A job without a key waits for no rate.
    again("{}", "replace");
    here.job_in("s", "completed");
}

fn debounce_finds_a_job_that_got_its_key_from_the_payload(on: StoreKind) {
    let store = on.start();
    debounces_across_lanes(&site(&store.url(), FROM));
}

#[test]
fn debounce_finds_a_job_that_got_its_key_in_another_shard() {
    let cluster = Cluster::start();
    let here = site(&cluster.url(), FROM);
    here.ok(&["shards", "set", "3"]);
    here.ok(&["shards", "buckets", "c", "3"]);
    debounces_across_lanes(&here);
    let _runner = here.runner(&[]);
    here.enqueue_all(
        (0..20).map(|n| json!({"kind": "c", "id": format!("j{n}"), "payload": {"c": 10 + n}})),
    );
    here.counts("c", "the jobs of all shards complete", |queue| {
        queue["completed"] == 22
    });
}

#[test]
fn a_replace_lists_no_lane_that_gets_no_job() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &[]);
    here.ok(&["enqueue", "c", "1", "--id", "a", "--on-conflict", "replace"]);
    assert_eq!(
        command(&redis, &["SCARD", "hourhand:{0}:lanes"]),
        redis::Value::Int(1)
    );
}

fn a_limit_spares_dead_letters_that_hold_up_jobs(on: StoreKind) {
    for limit in [
        "dead_count = 1",
        "dead_count = 0",
        "dead_bytes = '1B'",
        "dead_age = '0'",
    ] {
        let store = on.start();
        let here = site(&store.url(), &format!("{HOLD}[retention]\n{limit}\n"));
        let held = [
            dying("a", "1"),
            ordered("after-a", "1"),
            dying("b", "2"),
            ordered("after-b", "2"),
        ];
        here.enqueue_all(held.into_iter().chain([dying("alone", "3")]));
        let mut runner = here.runner(&[]);
        here.counts("c", "three jobs die", |queue| queue["failed_total"] == 3);
        runner.stop();
        assert_eq!(dead_ids(&here), ["a", "b"], "{limit}");
        assert_eq!(here.job("after-a")["state"], "blocked", "{limit}");
        here.ok(&["job", "delete", "a"]);
        assert_eq!(here.job("after-a")["state"], "ready", "{limit}");
    }
}

fn many_spared_dead_letters_protect_no_others(on: StoreKind) {
    /// More than one step looks at.
    const HELD: usize = 510;
    let store = on.start();
    let here = site(
        &store.url(),
        &format!("{HOLD}[retention]\ndead_age = '1ms'\n"),
    );
    let pair = |n: usize| {
        [
            dying(&format!("held-{n}"), &n.to_string()),
            ordered(&format!("next-{n}"), &n.to_string()),
        ]
    };
    here.enqueue_all((0..HELD).flat_map(pair));
    let dies = |runner_args: &[&str], id: &str, failed: usize| {
        let mut runner = here.runner(runner_args);
        here.counts("c", "the holders die", |queue| {
            queue["failed_total"] == failed - 1
        });
        here.enqueue_all([dying(id, id)]);
        here.counts("c", "one more dies", |queue| {
            queue["failed_total"] == failed
        });
        runner.stop();
    };
    dies(&[], "by-age", HELD + 1);
    let (opened, runtime) = (
        store.open(),
        tokio::runtime::Runtime::new().expect("a runtime"),
    );
    eventually("pruning passes the holders", || {
        runtime
            .block_on(opened.prune(&RetentionInForce::default()))
            .expect("pruned");
        (here.run(&["job", "show", "by-age"]).status.code() == Some(3)).then_some(())
    });
    here.manifest("c", HOLD);
    dies(&["--dead-count", "5"], "by-count", HELD + 2);
    let dead = dead_ids(&here);
    assert!(
        dead.len() == HELD && dead.iter().all(|id| id.starts_with("held-")),
        "{dead:?}"
    );
}

fn a_blocked_job_names_a_holder_that_has_lost_its_id(on: StoreKind) {
    let store = on.start();
    let here = site(&store.url(), HOLD);
    let _runner = here.runner(&[]);
    let options = [
        "--id",
        "a",
        "--ordering-key",
        "k",
        "--on-conflict",
        "replace",
    ];
    here.ok(&[&["enqueue", "c", DIES][..], &options].concat());
    here.job_in("a", "dead");
    here.ok(&[&["enqueue", "c", "mended"][..], &options].concat());
    let [holder] = &dead_ids(&here)[..] else {
        panic!("one dead letter")
    };
    let waits_for = here.job_in("a", "blocked")["waits_for"].to_string();
    assert!(
        holder.starts_with("a~") && waits_for.contains(holder),
        "{holder}: {waits_for}"
    );
    here.ok(&["job", "delete", holder]);
    here.job_in("a", "completed");
}

fn a_copy_recognises_a_job_that_got_its_key_from_the_payload(on: StoreKind) {
    let (source, target) = (StoreKind::Sqlite.start(), on.start());
    let (there, here) = (
        Hourhand::patient(&source.url(), &[]),
        site(&target.url(), FROM),
    );
    there.enqueue_all(numbered(3, json!({"payload": {"c": 1}})));
    let copy = || {
        here.json(&[
            "store",
            "copy",
            "--from",
            &source.url(),
            "--to",
            &target.url(),
        ])
    };
    assert_eq!(copy()["copied"], 3);
    let mut runner = here.runner(&[]);
    here.job_in("0000", "completed");
    here.job_in("0002", "blocked");
    runner.stop();
    there.ok(&["job", "cancel", "0002"]);
    copy();
    let states = ["0000", "0001", "0002"].map(|id| here.job(id)["state"].clone());
    assert_eq!(states, ["completed", "blocked", "cancelled"]);
}
