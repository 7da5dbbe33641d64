//! The receiver as a service, without a server.

#![cfg(feature = "receiver")]
#![allow(clippy::disallowed_methods, reason = "a request has the time of day")]

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hmac::{Hmac, KeyInit, Mac};
use hourhand_jobs::receiver::{JobContext, Receiver};
use hourhand_jobs::{Job, Permanent, RetryAfter, Snooze, hours, milliseconds, minutes, seconds};
use http::Request;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tower_service::Service;

const PATIENCE: Duration = minutes(5);
const KEY: &str = "0123456789abcdef";

#[derive(serde::Deserialize, Job)]
#[job(kind = "act")]
#[serde(rename_all = "snake_case")]
enum Act {
    Echo(f64),
    Describe,
    Fail,
    Refuse,
    RetryLater,
    Snooze,
    Panic,
    Wait,
    Block,
}

struct Gates {
    /// Has a permit for each function that has started.
    started: Semaphore,
    may_end: Semaphore,
}

async fn act(gates: Arc<Gates>, ctx: JobContext, job: Act) -> anyhow::Result<Value> {
    gates.started.add_permits(1);
    match job {
        Act::Echo(number) => return Ok(json!(number)),
        Act::Describe => {
            return Ok(json!([
                ctx.id(),
                ctx.queue(),
                ctx.is_last_attempt(),
                ctx.meta("a")
            ]));
        }
        Act::Fail => Err(anyhow::anyhow!("refused")).context("no bank")?,
        Act::Refuse => Err(Permanent::new("no order")).context("cannot close")?,
        Act::RetryLater => bail!(RetryAfter::new(milliseconds(1_500), "busy")),
        Act::Snooze => bail!(Snooze::new(minutes(1))),
        Act::Panic => panic!("attempt {}", ctx.attempt()),
        Act::Wait => gates.may_end.acquire().await?.forget(),
        Act::Block => tokio::task::block_in_place(|| {
            // It also ends by itself, so that a failed test doesn't hang.
            let until = Instant::now() + PATIENCE;
            while !gates.may_end.is_closed() && Instant::now() < until {
                std::thread::sleep(milliseconds(10));
            }
        }),
    }
    Ok(json!("done"))
}

/// A receiver with one slot, whose second secret is the right one.
fn receiver() -> (Receiver<Arc<Gates>>, Arc<Gates>) {
    let gates = Arc::new(Gates {
        started: Semaphore::new(0),
        may_end: Semaphore::new(0),
    });
    let secrets = format!(
        "whsec_{} whsec_{}",
        "A".repeat(24),
        BASE64_STANDARD.encode(KEY)
    );

    let receiver = Receiver::new(&secrets, Arc::clone(&gates)).unwrap();
    (receiver.job(act).slots(1), gates)
}

fn body(payload: &str) -> String {
    format!(
        r#"{{"id":"x","kind":"act","queue":"q","attempt":2,"max_attempts":2,"meta":{{"a":"b"}},
        "enqueued_at":"2030-01-01T00:00:00.000Z","payload":{payload}}}"#
    )
}

fn signed(id: &str, body: String, timeout: Duration) -> Request<String> {
    let now = UNIX_EPOCH.elapsed().unwrap();
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(KEY.as_bytes()).unwrap();
    mac.update(format!("{id}.{}.{body}", now.as_secs()).as_bytes());
    let signature = BASE64_STANDARD.encode(mac.finalize().into_bytes());

    Request::post("/")
        .header("webhook-id", id)
        .header("webhook-timestamp", now.as_secs())
        .header("webhook-signature", format!("v1,AAAA v1,{signature}"))
        .header("hourhand-deadline", (now + timeout).as_millis().to_string())
        .body(body)
        .unwrap()
}

fn job(id: &str, action: &str) -> Request<String> {
    signed(id, body(&format!("{action:?}")), hours(1))
}

fn health_check() -> Request<String> {
    Request::default()
}

/// The status, the outcome with any delay, and the body.
async fn send(mut receiver: Receiver<Arc<Gates>>, request: Request<String>) -> String {
    let (head, body) = receiver.call(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();

    let mut outcome = head.headers["hourhand-outcome"]
        .to_str()
        .unwrap()
        .to_owned();
    if let Some(seconds) = head.headers.get("retry-after") {
        outcome += &format!(" after {}", seconds.to_str().unwrap());
    }
    format!(
        "{} {outcome}: {}",
        head.status.as_u16(),
        String::from_utf8_lossy(&body)
    )
}

async fn expect(receiver: &Receiver<Arc<Gates>>, request: Request<String>, beginning: &str) {
    let answer = send(receiver.clone(), request).await;
    assert!(
        answer.starts_with(beginning),
        "expected {beginning}, got {answer}"
    );
}

#[tokio::test]
async fn each_end_of_a_function_has_its_outcome_and_frees_the_slot() {
    let (receiver, _) = receiver();

    for (action, answer) in [
        ("fail", "500 retry: no bank: refused"),
        ("refuse", "422 permanent: cannot close: no order"),
        ("retry_later", "500 retry after 2: busy"),
        ("snooze", "503 snooze after 60"),
        ("panic", "500 retry: the function panicked: attempt 2"),
        (
            "dance",
            "422 permanent: invalid payload: unknown variant `dance`",
        ),
        ("describe", r#"200 completed: ["x","q",true,"b"]"#),
    ] {
        expect(&receiver, job("same", action), answer).await;
    }

    let float = signed("float", body(r#"{"echo":212.91890726713459}"#), hours(1));
    expect(&receiver, float, "200 completed: 212.91890726713459").await;
}

#[tokio::test]
async fn bad_requests_start_no_function() {
    let (receiver, gates) = receiver();
    let with_body = |body| signed("a", body, hours(1));
    let with_header = |name: &'static str, value: &str| {
        let mut request = job("a", "fail");
        request.headers_mut().insert(name, value.parse().unwrap());
        request
    };
    let probe = Request::post("/").body(String::new()).unwrap();

    for (request, answer) in [
        (probe, "401 unavailable: expected a Webhook-Timestamp"),
        (
            with_header("webhook-timestamp", "1"),
            "401 unavailable: expected a Webhook-Timestamp",
        ),
        (
            with_header("webhook-id", "b"),
            "401 unavailable: invalid signature",
        ),
        (
            with_header("webhook-signature", "v1,"),
            "401 unavailable: invalid signature",
        ),
        (
            job("a", "fail").map(|body| body + " "),
            "401 unavailable: invalid signature",
        ),
        (
            with_header("hourhand-deadline", "1"),
            "408 unavailable: the deadline passed",
        ),
        (
            with_body(" ".repeat(3 << 20)),
            "413 retry: expected a body of at most",
        ),
        (
            with_body("{}".to_owned()),
            "400 retry: expected a job in JSON: missing field",
        ),
        (
            with_body(body("1").replace("act", "other")),
            r#"404 retry: no function for the kind other: the receiver has ["act"]"#,
        ),
        (
            with_body(body("1").replace("payload", "payload_base64")),
            "422 permanent: invalid payload: expected JSON",
        ),
    ] {
        expect(&receiver, request, answer).await;
    }
    assert_eq!(gates.started.available_permits(), 0);
}

#[tokio::test]
async fn a_function_outlives_its_request_and_serves_repeats_during_a_stop() {
    let (receiver, gates) = receiver();
    let first = tokio::spawn(send(receiver.clone(), job("a", "wait")));
    gates.started.acquire().await.unwrap().forget();
    first.abort();
    expect(&receiver, job("b", "fail"), "503 busy").await;
    expect(&receiver, health_check(), "200 unavailable: ok").await;

    let mut context = Context::from_waker(Waker::noop());
    let mut closing = pin!(receiver.close());
    let mut repeat = pin!(expect(&receiver, job("a", "wait"), "200 completed"));
    assert!(closing.as_mut().poll(&mut context).is_pending());
    assert!(repeat.as_mut().poll(&mut context).is_pending());
    for request in [job("b", "fail"), health_check()] {
        expect(
            &receiver,
            request,
            "503 unavailable: the receiver is shutting down",
        )
        .await;
    }

    gates.may_end.add_permits(1);
    closing.await;
    repeat.await;
    expect(&receiver, job("a", "wait"), r#"200 completed: "done""#).await;
    assert_eq!(gates.started.available_permits(), 0);
}

#[tokio::test]
async fn only_the_last_thousand_completions_are_remembered() {
    let (receiver, _) = receiver();
    for number in 0..=1_000 {
        expect(&receiver, job(&number.to_string(), "describe"), "200").await;
    }

    expect(&receiver, job("1", "fail"), "200 completed").await;
    expect(&receiver, job("0", "fail"), "500 retry").await;
}

#[tokio::test]
async fn overdue_functions_in_all_slots_fail_the_health_check() {
    let (receiver, _) = receiver();

    let started = Instant::now();

    // On a busy machine, a request may arrive after its deadline, and start nothing.
    while send(receiver.clone(), health_check())
        .await
        .starts_with("200")
    {
        tokio::spawn(send(
            receiver.clone(),
            signed("a", body(r#""wait""#), milliseconds(50)),
        ));
        tokio::time::sleep(milliseconds(20)).await;
        assert!(
            started.elapsed() < PATIENCE,
            "the health check never failed"
        );
    }

    let refusal = "503 unavailable: restart the receiver: functions past their deadline hold all its 1 slots: act";
    expect(&receiver, job("b", "fail"), refusal).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hard_limit_drops_a_function_that_waits_and_reports_one_that_blocks() {
    let (receiver, gates) = receiver();
    let receiver = receiver.hard_limit(seconds(1));
    let failure = "500 retry: the function has passed the hard limit of 1s";

    expect(&receiver, job("a", "wait"), failure).await;
    expect(&receiver, health_check(), "200").await;

    gates.started.forget_permits(1);
    while gates.started.available_permits() == 0 {
        expect(&receiver, job("a", "block"), failure).await;
    }
    let health = send(receiver.clone(), health_check()).await;
    receiver.close().await;
    gates.may_end.close();
    assert_eq!(
        health,
        "503 unavailable: functions hang: restart the receiver"
    );
}

#[tokio::test]
async fn an_empty_payload_gets_the_defaults_of_a_struct() {
    #[derive(serde::Deserialize, Job)]
    #[job(kind = "tick")]
    struct Tick {
        #[serde(default)]
        count: u8,
    }

    let (receiver, _) = receiver();
    let receiver = receiver.job(async |_, _, job: Tick| anyhow::Ok(job.count));
    let request = signed("a", body("null").replace("act", "tick"), hours(1));
    expect(&receiver, request, "200 completed: 0").await;
}

#[tokio::test]
async fn a_function_gets_the_jobs_of_its_alias() {
    #[derive(serde::Deserialize, Job)]
    #[job(kind = "new", alias = "old")]
    struct Renamed;

    let (receiver, _) = receiver();
    let receiver = receiver.job(async |_, _, _: Renamed| anyhow::Ok(7));
    for kind in ["new", "old"] {
        let request = signed(kind, body("null").replace("act", kind), hours(1));
        expect(&receiver, request, "200 completed: 7").await;
    }
}

#[test]
fn an_invalid_secret_is_refused_and_not_shown() {
    for secret in ["", "hidden", "whsec_hiddenAA"] {
        let error = Receiver::new(secret, ()).unwrap_err().to_string();
        assert!(
            error.contains("HOURHAND_WEBHOOK_SECRET") && !error.contains("hidden"),
            "{error}"
        );
    }
}
