//! Alerts without Prometheus: what is late, dead or cut off is reported once, to one webhook, with its cause, and again when it is over.
//! And readiness, which answers from the same claims.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::signing::hmac_sha256;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;

/// Soon enough for a test.
const SOON: [&str; 2] = ["--alert-after", "1s"];
/// The path of every webhook here, which nothing may show.
const SECRET: &str = "/T0/s3cret-path";

on_both_stores! {
    a_dead_fleet_is_reported_by_watch_until_a_runner_is_live
    late_jobs_are_reported_with_their_cause
    dead_letters_are_summed_up_without_the_handler_s_words
    one_of_several_runners_calls_the_webhook
}

fn receiver() -> MockHttpServer {
    MockHttpServer::start(|_| MockReply::status(200))
}

fn said(seen: &ReceivedRequest) -> Value {
    assert_eq!(
        (seen.method.as_str(), seen.target.as_str()),
        ("POST", SECRET)
    );
    serde_json::from_slice(&seen.body).expect("JSON")
}

/// Waits for the first message that is about this, as far as it says.
#[track_caller]
fn message(web: &MockHttpServer, about: &Value) -> Value {
    let wanted = about.as_object().expect("an object");
    let fits = |message: &Value| wanted.iter().all(|(name, value)| message[name] == *value);
    eventually(&format!("a message about {about}"), || {
        web.requests().iter().map(said).find(fits)
    })
}

fn a_dead_fleet_is_reported_by_watch_until_a_runner_is_live(on: StoreKind) {
    let store = on.start_with_free_space();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let web = receiver();
    here.ok(&["enqueue", "echo", "\"s3cret-payload\"", "--id", "x"]);
    let url = web.url(SECRET);
    let mut watch = here.watch(&[&SOON[..], &["--alert-webhook", &url]].concat());
    let arguments =
        fs::read_to_string(format!("/proc/{}/cmdline", watch.child.id())).expect("a process");
    assert!(
        arguments.contains("watch") && !arguments.contains("s3cret"),
        "{arguments}"
    );

    let firing = message(&web, &json!({"status": "firing"}));
    assert_eq!(
        (&firing["alert"], &firing["cause"]),
        (&json!("overdue"), &json!("no_runner"))
    );
    assert_eq!(
        (&firing["overdue"], &firing["slots"]),
        (&json!(1), &json!(0))
    );
    let text = firing["text"].as_str().expect("a text");
    assert!(
        text.starts_with("Hourhand: 1 job of queues echo, overdue by up to "),
        "{text}"
    );
    assert!(
        text.ends_with("no runner is live, start one with `hourhand run`"),
        "{text}"
    );

    let _runner = here.runner(&["--alert-after", "off"]);
    message(&web, &json!({"status": "resolved", "key": firing["key"]}));
    here.job_in("x", "completed");
    assert!(watch.stop().success());
    // While the runner starts, the queue may get an alert of its own.
    let about_runners = web
        .requests()
        .iter()
        .filter(|seen| said(seen)["key"] == firing["key"])
        .count();
    assert_eq!(about_runners, 2, "one message each");
    let log = watch.log();
    let lines = |words| {
        log.lines()
            .filter(|line| line.contains(words) && !line.contains("is on time again"))
            .count()
    };
    assert_eq!(
        (lines("alert: 1 job of queues "), lines("alert over: ")),
        (1, 1),
        "{log}"
    );
    assert!(!log.contains("s3cret"), "{log}");
    assert!(
        web.requests()
            .iter()
            .all(|seen| !String::from_utf8_lossy(&seen.body).contains("s3cret-payload"))
    );
}

fn late_jobs_are_reported_with_their_cause(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap", "nonce"]);
    here.manifest("nap", "concurrency = 1\n");
    here.ok(&["queue", "pause", "later"]);
    let web = receiver();
    let url = web.url(SECRET);
    let runner = here.runner_with(
        &[&SOON[..], &["--name", "one"]].concat(),
        &[("HOURHAND_ALERT_WEBHOOK", &url)],
    );
    here.ok(&["enqueue", "nap", "{\"ms\":3000000}", "--id", "long"]);
    here.job_in("long", "running");
    for [kind, queue, payload] in [
        ["typo", "orders", "1"],
        ["nonce", "later", "1"],
        ["nap", "nap", "{\"ms\":0}"],
    ] {
        here.ok(&["enqueue", kind, payload, "--queue", queue]);
    }
    for (queue, cause, why) in [
        (
            "orders",
            "no_handler",
            "no live runner has a handler for typo, or takes this queue",
        ),
        ("later", "paused_queue", "the queue is paused"),
        (
            "nap",
            "limit",
            "the limit of its kinds or the memory for jobs lets no more of nap start",
        ),
    ] {
        let firing = message(
            &web,
            &json!({"alert": "overdue", "queue": queue, "cause": cause, "status": "firing"}),
        );
        assert_eq!(firing["runner"], "one");
        assert!(
            firing["text"].as_str().expect("a text").contains(why),
            "{firing}"
        );
        assert!(
            firing["last_claim_seconds"].is_u64() && firing["round_trip_ms"].is_u64(),
            "{firing}"
        );
        assert_eq!(
            (&firing["slots"], &firing["overdue"]),
            (&json!(128), &json!(1))
        );
        let line = format!(
            "alert=\"overdue\" cause=\"{cause}\" queue=\"{queue}\" overdue=1 late_seconds="
        );
        eventually(&line, || runner.log().contains(&line).then_some(()));
    }
    here.ok(&["queue", "resume", "later"]);
    message(&web, &json!({"status": "resolved", "queue": "later"}));

    // A runner with one slot has no other for the next job.
    here.ok(&["queue", "pause", "orders"]);
    drop(runner);
    let small = [&SOON[..], &["--name", "two", "--concurrency", "1"]].concat();
    let _runner = here.runner_with(&small, &[("HOURHAND_ALERT_WEBHOOK", &url)]);
    eventually("the long job naps on", || {
        Some(here.job("long")).filter(|job| job["attempt"] == 2 && job["state"] == "running")
    });
    here.ok(&["enqueue", "nonce", "1", "--queue", "crowded"]);
    let firing = message(
        &web,
        &json!({"runner": "two", "queue": "crowded", "cause": "full_runners"}),
    );
    assert!(
        firing["text"]
            .as_str()
            .expect("a text")
            .contains("are busy, 1 of them with jobs of nap"),
        "{firing}"
    );

    // A job without a handler hides no other cause, and a new one is reported.
    let firing = message(&web, &json!({"runner": "two", "queue": "orders"}));
    assert_eq!(
        firing["cause"], "no_handler",
        "to resume it would not help: {firing}"
    );
    here.ok(&["enqueue", "nonce", "1", "--queue", "orders"]);
    here.ok(&["queue", "resume", "orders"]);
    message(
        &web,
        &json!({"key": firing["key"], "cause": "full_runners", "status": "firing"}),
    );
}

fn dead_letters_are_summed_up_without_the_handler_s_words(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["boom", "nap"]);
    let web = receiver();
    let die = |kind, count| {
        here.counts(kind, "they have failed", |queue| {
            queue["failed_total"] == count && queue["dead"] != 0
        })
    };
    // A page of a list has fewer of these.
    let payload = json!({"msg": "s3cret-words", "large": "x".repeat(1_000_000)});
    let line = json!({"kind": "boom", "payload": payload, "max_attempts": 1});
    fs::write(
        here.dir.path().join("jobs.ndjson"),
        format!("{line}\n").repeat(6),
    )
    .expect("a file");
    let _runner = here.runner(&["--alert-after", "off"]);
    // Dead letters from before are no news.
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    here.ok(&["enqueue", "nap", "\"s3cret-words\"", "--max-attempts", "1"]);
    die("boom", 6);
    die("nap", 1);
    here.ok(&["enqueue", "typo"]);
    let watch = here.watch(&[&SOON[..], &["--alert-webhook", &web.url(SECRET)]].concat());
    message(&web, &json!({"alert": "overdue", "queue": "typo"}));
    // Its next look finds all of them.
    here.freeze(&watch);
    here.ok(&["dead", "retry", "--kind", "nap"]);
    die("nap", 2);
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    die("boom", 12);
    watch.signal(libc::SIGCONT);
    for (kind, dead, letters, reason) in [
        ("boom", 6, "6 new dead letters", "error"),
        ("nap", 1, "1 new dead letter", "decode"),
    ] {
        let firing = message(&web, &json!({"alert": "dead_letters", "kind": kind}));
        assert_eq!(
            (&firing["dead"], &firing["reason"]),
            (&json!(dead), &json!(reason))
        );
        let text = format!("Hourhand: {letters} of kind {kind}; the commonest reason: {reason}");
        assert_eq!(firing["text"], text);
    }

    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    die("boom", 18);
    // Something else is reported after those, and they are not.
    here.ok(&["enqueue", "other"]);
    message(&web, &json!({"alert": "overdue", "queue": "other"}));
    assert_eq!(
        web.requests()
            .iter()
            .filter(|seen| said(seen)["alert"] == "dead_letters")
            .count(),
        2
    );
    assert!(
        web.requests()
            .iter()
            .all(|seen| !String::from_utf8_lossy(&seen.body).contains("s3cret-words"))
    );
}

fn one_of_several_runners_calls_the_webhook(on: StoreKind) {
    let store = on.start_with_free_space();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let web = MockHttpServer::start(|seen| {
        MockReply::status(if said(seen)["queue"] == "typo" {
            400
        } else {
            200
        })
    });
    let url = web.url(SECRET);
    let start = |name| {
        let variables = [("HOURHAND_ALERT_WEBHOOK", &*url)];
        here.runner_with(&[&SOON[..], &["--name", name]].concat(), &variables)
    };
    let mut first = start("first");
    let second = start("second");
    here.ok(&["enqueue", "typo"]);
    web.wait_for_requests(3);
    // It has given up on that message for now, and goes on with others.
    here.ok(&["enqueue", "other"]);
    message(&web, &json!({"queue": "other"}));
    assert!(
        web.requests()
            .iter()
            .all(|seen| said(seen)["runner"] == "first")
    );
    assert!(!second.log().contains("alert: "), "{}", second.log());

    // Who takes over reports what is still wrong, under the same keys.
    first.stop();
    for queue in ["typo", "other"] {
        let key = message(&web, &json!({"queue": queue, "runner": "first"}))["key"].clone();
        message(
            &web,
            &json!({"runner": "second", "key": key, "status": "firing"}),
        );
    }
}

#[test]
fn a_call_is_signed_tried_again_and_never_redirected() {
    let store = StoreKind::Sqlite.start_with_free_space();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "k"]);
    let elsewhere = receiver();
    let (asked, to) = (Arc::new(AtomicUsize::new(0)), elsewhere.url("/"));
    let web = MockHttpServer::start(move |_| match asked.fetch_add(1, SeqCst) {
        0 => MockReply::status(500),
        1 => MockReply::redirect(to.clone()),
        _ => MockReply::status(204),
    });
    fs::write(
        here.dir.path().join("webhook"),
        format!("{}\n", web.url(SECRET)),
    )
    .expect("a file");
    here.settings("alert_webhook = '@webhook'\nalert_secret = 'k3y'\n");
    let _watch = here.watch(&SOON);
    web.wait_for_requests(3);
    let seen = web.requests();
    for call in &seen {
        assert_eq!(
            (said(call), call.header("content-type")),
            (said(&seen[0]), Some("application/json"))
        );
        let time = call.header("webhook-timestamp").expect("a time");
        let signed = [time.as_bytes(), b".", &call.body].concat();
        let code: String = hmac_sha256(b"k3y", &signed)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(call.header("webhook-signature"), Some(&*code));
    }
    assert_eq!(elsewhere.connections(), 0);
}

#[test]
fn a_call_that_fails_is_logged_without_its_url() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "k"]);
    let web = MockHttpServer::start(|_| MockReply::Close);
    let url = format!("http://localhost:{}{SECRET}", web.port());
    let watch = here.watch(&[&SOON[..], &["--alert-webhook", &url]].concat());
    let log = eventually("it gives up", || {
        Some(watch.log()).filter(|log| log.contains("did not reach the webhook"))
    });
    assert!(!log.contains("localhost") && !log.contains(SECRET), "{log}");
}

/// Waits until a runner is ready.
#[track_caller]
fn turns_green(api: &ApiClient) {
    eventually("it is ready", || {
        (api.get("/readyz").status == 200).then_some(())
    });
}

/// Waits until a runner is not ready for this reason.
#[track_caller]
fn turns_red(api: &ApiClient, why: &str) {
    eventually(&format!("it is not ready, because {why}"), || {
        let answer = api.get("/readyz");
        (answer.status == 503 && answer.json()["reason"].as_str()?.contains(why)).then_some(())
    });
}

/// All at once, because each takes a while.
#[test]
fn a_runner_that_cannot_claim_is_not_ready_until_it_can() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["nap"]);
    let web = receiver();
    let url = web.url(SECRET);
    let args = ["--name", "a", "--kinds", "other", "--alert-webhook", &url];
    let (_idle, idle) = runner_with_api(&here, &[&SOON[..], &args].concat());
    let (_full, full) = runner_with_api(&here, &["--kinds", "nap", "--concurrency", "1"]);
    here.ok(&["enqueue", "nap", "{\"ms\":3000000}", "--id", "hung"]);
    here.job_in("hung", "running");
    let mut stores = [StoreKind::Redis, StoreKind::Sqlite].map(StoreKind::start_durable);
    let worlds = [&stores[0], &stores[1]].map(|store| Hourhand::patient(&store.url(), &[]));
    let others = [&worlds[0], &worlds[1]].map(|here| runner_with_api(here, &SOON));
    let quiet_store = StoreKind::Sqlite.start();
    let quiet_here = Hourhand::patient(&quiet_store.url(), &[]);
    let (_quiet, quiet) = runner_with_api(&quiet_here, &[]);
    [&idle, &quiet, &others[0].1, &others[1].1]
        .into_iter()
        .for_each(turns_green);

    // Heartbeats and PING work on.
    redis_admin::command(&redis, &["ACL", "SETUSER", "default", "-zrangebyscore"]);
    stores.iter_mut().for_each(TestStore::begin_outage);
    turns_red(&idle, "the user lacks a permission");
    turns_red(&full, "all 1 slots are busy");
    others
        .iter()
        .for_each(|(_, api)| turns_red(api, "store unavailable"));
    // It has had no jobs for as long, and goes on claiming.
    turns_green(&quiet);
    let firing = message(
        &web,
        &json!({"alert": "claims", "key": "claims/a", "status": "firing"}),
    );
    assert!(
        firing["text"]
            .as_str()
            .expect("a text")
            .contains("the user lacks a permission"),
        "{firing}"
    );

    others[0].0.logs("alert: runner");

    redis_admin::command(&redis, &["ACL", "SETUSER", "default", "+zrangebyscore"]);
    stores.iter_mut().for_each(TestStore::end_outage);
    here.ok(&["job", "cancel", "hung"]);
    [&idle, &full, &others[0].1, &others[1].1]
        .into_iter()
        .for_each(turns_green);
    message(
        &web,
        &json!({"key": "claims/a", "status": "resolved", "urgent": true, "state": firing["state"]}),
    );
    eventually("the outage is among the events", || {
        let events = worlds[0].ok(&["events", "--only", "alert"]);
        (events.find("starts no jobs")? < events.find("claims jobs again")?).then_some(())
    });
    drop(others);
    // Their stores are looked at when they end.
    drop(worlds);
}
