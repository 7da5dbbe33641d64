//! `webhook` against a receiver that fails, stalls, redirects to where nobody may go, and recovers: delivered once for each key, signed, and sent
//! nowhere else.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

const KEY: &str = "whsec_+/8gYSBrZXkgdGhhdCBib3RoIHNpZGVzIGtub3cgISE=";
const EVENTS: usize = 12;

on_both_stores! {
    webhooks_are_delivered_once_and_never_where_they_may_not_go
    a_receiver_sets_the_delay_only_within_bounds
    only_a_redirect_that_keeps_the_event_delivers_it
}

/// A receiver that takes each event once, and makes trouble first: a different kind for each.
#[derive(Default)]
struct Receiver {
    ids: Mutex<std::collections::HashMap<u64, String>>,
    /// How often each key came, and how often it was taken.
    asked: Mutex<BTreeMap<String, (u32, u32)>>,
    recovered: AtomicBool,
}

impl Receiver {
    fn answer(&self, seen: &ReceivedRequest, elsewhere: &str) -> MockReply {
        let event: Value = serde_json::from_slice(&seen.body).expect("JSON");
        let n = event["n"].as_u64().expect("a number");
        let id = seen.header("webhook-id").expect("an id");
        let mut ids = self.ids.lock().expect("no thread has panicked");
        assert_eq!(
            ids.entry(n).or_insert_with(|| id.to_owned()),
            id,
            "the same in each attempt"
        );

        let key = format!("event-{n}");
        let mut asked = self.asked.lock().expect("no thread has panicked");
        let (times, taken) = asked.entry(key.clone()).or_default();
        *times += 1;
        // A receiver that cannot tell a repetition would take an event twice: this one counts.
        if *taken > 0 {
            *taken += 1;
            return MockReply::status(200);
        }
        if !self.recovered.load(SeqCst) || *times == 1 {
            return match n % 6 {
                0 => MockReply::status(500),
                1 => MockReply::Close,
                2 => MockReply::status(502),
                3 => MockReply::Plain(
                    503,
                    vec![("Retry-After", "1".to_owned())],
                    b"later".to_vec(),
                ),
                4 => MockReply::redirect(elsewhere),
                _ => MockReply::Raw(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc".to_vec()),
            };
        }
        *taken += 1;
        MockReply::status(202)
    }
}

/// Verifies each call, and makes sure that the library rejects a changed body.
const VERIFY: &str = r#"
import json, sys
from standardwebhooks import Webhook, WebhookVerificationError

secret = open("key").read().strip()
for call in json.load(open("calls.json")):
    Webhook(secret).verify(call["body"], dict(call["headers"]))
    try:
        Webhook(secret).verify(call["body"] + " ", dict(call["headers"]))
        sys.exit("a changed body was accepted")
    except WebhookVerificationError:
        pass
"#;

/// Fails unless a library of Standard Webhooks accepts all these calls.
pub(crate) fn assert_verified(here: &Hourhand, calls: &[ReceivedRequest]) {
    assert!(!calls.is_empty());
    let calls = calls
        .iter()
        .map(|seen| json!({"body": text(&seen.body), "headers": seen.headers}));
    fs::write(
        here.dir.path().join("calls.json"),
        Value::from_iter(calls).to_string(),
    )
    .expect("a file");
    let output = Command::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../scripts/test/standardwebhooks.sh"
    ))
    .args(["-c", VERIFY])
    .current_dir(here.dir.path())
    .output()
    .expect("run scripts/test/standardwebhooks.sh");
    assert!(output.status.success(), "{}", text(&output.stderr));
}

/// Lets `webhook` reach this server and sign with this key. `more` is the rest of its manifest.
fn grant(here: &Hourhand, server: &MockHttpServer, key: &str, more: &str) {
    let origin = server.url("");
    here.manifest(
        "webhook",
        &format!("[allow]\nhttp = ['{origin}']\nsecrets = ['webhook_key']\n\n{more}"),
    );
    let file = here.dir.path().join("key");
    fs::write(&file, format!("{key}\n")).expect("a file");
    let settings = format!(
        "[ceiling]\nprivate = ['127.0.0.0/8']\n\n[secrets]\nwebhook_key = {{ file = '{}' }}\n",
        file.display()
    );
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
}

fn hook(here: &Hourhand, id: &str, url: &str) {
    here.ok(&[
        "enqueue",
        "webhook",
        &json!({"url": url, "event": {"paid": "€7"}}).to_string(),
        "--id",
        id,
    ]);
}

/// Waits until the first attempt has failed. Returns its message, and the stored delay of the retry in seconds.
/// The delay is cut to whole minutes, because it counts from the run's end and includes the time to settle.
pub(crate) fn first_retry(here: &Hourhand, id: &str) -> (String, i64) {
    let job = eventually("the first attempt has ended", || {
        Some(here.job(id)).filter(|job| job["error"].is_object())
    });
    assert_eq!(
        (&job["state"], &job["attempt"]),
        (&json!("scheduled"), &json!(1)),
        "{job:#}"
    );
    let ms = |time: &Value| {
        time.as_str()
            .expect("a time")
            .parse::<jiff::Timestamp>()
            .expect("RFC 3339")
            .as_millisecond()
    };
    let delay_ms = ms(&job["due_at"]) - ms(&job["error"]["at"]);
    (
        job["error"]["message"]
            .as_str()
            .expect("a message")
            .to_owned(),
        (delay_ms + 500) / 60_000 * 60,
    )
}

fn a_receiver_sets_the_delay_only_within_bounds(on: StoreKind) {
    const CASES: [(&str, i64); 4] = [
        ("0", 10),
        ("Sun, 06 Nov 1994 08:00:00 GMT", 10),
        ("1800", 30),
        ("1800000000", 130),
    ];
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["webhook"]);
    let server = MockHttpServer::start(|seen| {
        let n: usize = seen.target[1..].parse().expect("a number");
        MockReply::Plain(
            429,
            vec![("Retry-After", CASES[n].0.to_owned())],
            Vec::new(),
        )
    });
    grant(&here, &server, KEY, "[retry]\nbase = '10m'\njitter = 0\n");
    let _runner = here.runner(&[]);
    for (n, (asked, minutes)) in CASES.into_iter().enumerate() {
        hook(&here, asked, &server.url(&format!("/{n}")));
        assert_eq!(
            first_retry(&here, asked),
            ("the receiver asks to wait (429)".to_owned(), minutes * 60),
            "{asked}"
        );
    }
    assert_eq!(server.requests().len(), CASES.len());
}

#[test]
fn a_silent_receiver_fails_the_attempt() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &["webhook"]);
    let server = MockHttpServer::start(|_| MockReply::Stall(Vec::new()));
    grant(
        &here,
        &server,
        KEY,
        "[allow.http_limits]\ntimeout = '200ms'\n\n[retry]\nbase = '10m'\n",
    );
    let _runner = here.runner(&[]);
    hook(&here, "event", &server.url("/"));
    let (message, _) = first_retry(&here, "event");
    assert!(message.contains("time"), "{message}");
}

fn only_a_redirect_that_keeps_the_event_delivers_it(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["webhook"]);
    let server = MockHttpServer::start(|seen| match seen.target[1..].parse() {
        Ok(status) => MockReply::Plain(status, vec![("Location", "/new".to_owned())], Vec::new()),
        Err(_) => MockReply::status(200),
    });
    // The library also agrees about a secret without its prefix, and about ids with any characters.
    grant(
        &here,
        &server,
        KEY.trim_start_matches("whsec_"),
        "[retry]\nbase = '10m'\n",
    );
    let _runner = here.runner(&[]);
    for status in [301, 302, 303, 307, 308] {
        let id = format!("été.{status}");
        hook(&here, &id, &server.url(&format!("/{status}")));
        if status >= 307 {
            here.job_in(&id, "completed");
        } else {
            let (message, _) = first_retry(&here, &id);
            assert!(
                message.contains(&format!("status {status}, a redirect that is not followed")),
                "{message}"
            );
        }
    }
    let arrived: Vec<ReceivedRequest> = server
        .requests()
        .into_iter()
        .filter(|seen| seen.target == "/new")
        .collect();
    assert_eq!(
        arrived
            .iter()
            .map(|seen| seen.method.as_str())
            .collect::<Vec<_>>(),
        ["POST"; 2]
    );
    assert_verified(&here, &arrived);
}

fn webhooks_are_delivered_once_and_never_where_they_may_not_go(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["webhook"]);
    // What a redirect would lead to: a service of this machine that nobody is to reach.
    let inside = MockHttpServer::start(|_| MockReply::text("the keys to everything"));
    let receiver = Arc::new(Receiver::default());
    let (answering, elsewhere) = (Arc::clone(&receiver), inside.url("/latest/meta-data/"));
    let server = MockHttpServer::start(move |seen| answering.answer(seen, &elsewhere));
    let origin = server.url("");
    let limits = "[retry]\nattempts = 50\nbase = '300ms'\nmax = '1s'\n";
    grant(&here, &server, KEY, limits);
    let runner = here.runner(&[]);
    for n in 0..EVENTS {
        let payload = json!({"url": format!("{origin}/hooks"), "event": {"n": n}}).to_string();
        let args = [
            "enqueue",
            "webhook",
            &payload,
            "--id",
            &format!("event-{n}"),
            "--max-attempts",
            "50",
        ];
        here.ok(&args);
    }
    // All have failed at least twice, each in its own way.
    eventually("every event is refused twice", || {
        let asked = receiver.asked.lock().expect("no thread has panicked");
        (asked.len() == EVENTS && asked.values().all(|(times, _)| *times >= 2)).then_some(())
    });
    receiver.recovered.store(true, SeqCst);
    here.counts("webhook", "all are delivered", |q| q["completed"] == EVENTS);

    let asked = receiver
        .asked
        .lock()
        .expect("no thread has panicked")
        .clone();
    for n in 0..EVENTS {
        let id = format!("event-{n}");
        assert_eq!(asked[&id].1, 1, "{id} was taken once");
        let job = here.job(&id);
        assert_eq!(
            job["attempt"], asked[&id].0,
            "one request an attempt: {job:#}"
        );
        let wanted = if n % 6 == 4 { "denied" } else { "error" };
        let failed: Vec<&Value> = job["history"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|event| event["reason"].is_string())
            .collect();
        assert!(
            !failed.is_empty() && failed.iter().all(|event| event["reason"] == wanted),
            "{job:#}"
        );
        if n % 6 == 4 {
            let line = format!(
                "webhook.toml: [allow] http = [\"{origin}\", \"{}\"]",
                inside.url("")
            );
            assert!(
                failed[0]["message"].as_str().unwrap().contains(&line),
                "{line}: {:#}",
                failed[0]
            );
        }
    }
    assert_verified(&here, &server.requests());
    assert_eq!(inside.connections(), 0, "nobody came where nobody may go");
    let log = runner.log();
    assert!(!log.contains(KEY) && !here.ok(&["job", "logs", "event-4"]).contains(KEY));
}
