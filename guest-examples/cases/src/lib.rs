//! The handlers for `tests/e2e/languages/cases.toml`. The same handlers in TypeScript and Python are beside that table.

mod calls;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use hourhand_sdk::prelude::*;
use serde_json::{Value, json};

fn ms(time: SystemTime) -> u128 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis()
}

#[handler(
    kind = "all.settings",
    timeout = "1m30s",
    max_attempts = 7,
    backoff = "exp(5s, 10m, 10%)",
    keep_results = true,
    memory = "96MiB",
    http = ["https://shop.example"],
    env = ["MODE"],
    secrets = ["mail_key"],
    enqueue = ["mail*"],
    state = true,
    cron = "30 2 29 2 *",
    tz = "Europe/Berlin"
)]
fn all_settings(ctx: &Context) -> Value {
    json!({"max_attempts": ctx.max_attempts(), "backoff_ms": ctx.retry_delay(None).as_millis()})
}

#[handler(backoff = "none", keep_results = false, http = [], env = [], secrets = [], enqueue = [], state = false)]
fn nothing() {}

#[handler]
fn echo(payload: Value) -> Value {
    json!([payload])
}

#[handler]
fn reverse(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.reverse();
    bytes
}

#[derive(Deserialize)]
struct Order {
    name: String,
}

#[handler]
fn greet(order: Order) -> String {
    format!("hello, {}", order.name)
}

#[derive(Deserialize)]
struct Failing {
    how: String,
    ms: Option<u64>,
}

#[handler(backoff = "fixed(30s)", max_attempts = 3)]
fn fail(ctx: &Context, failing: Failing) -> Result<BTreeMap<(u8, u8), u8>, Failure> {
    ctx.state().set("failed", &true)?;
    ctx.enqueue("mail", ()).send()?;
    Err(match (failing.how.as_str(), failing.ms.map(milliseconds)) {
        ("retry", None) => Failure::retry("no bank in Zürich"),
        ("retry", Some(delay)) => Failure::retry("no bank in Zürich").after(delay),
        ("permanent", _) => Failure::permanent("no such order"),
        ("snooze", Some(delay)) => Failure::snooze(delay),
        ("decode", _) => Failure::decode("no order"),
        ("denied", _) => Failure::permanent(ctx.secret("other_key")?),
        ("result", _) => return Ok([((1, 2), 3)].into()),
        _ => std::io::Error::other("a bug").into(),
    })
}

#[handler]
fn report(ctx: &Context) {
    ctx.error("one");
    ctx.warn("two");
    ctx.info("three 🍵 %s {}");
    ctx.debug("four");
    ctx.trace("five");
    ctx.progress(0, "");
    ctx.progress(50, "größer");
    ctx.progress(250, "done");
}

#[handler]
fn facts(ctx: &Context) -> Value {
    json!({
        "id": ctx.id(),
        "kind": ctx.kind(),
        "queue": ctx.queue(),
        "attempt": [ctx.attempt(), ctx.max_attempts()],
        "is_last_attempt": ctx.is_last_attempt(),
        "is_cancelled": ctx.is_cancelled(),
        "due_ms": ms(ctx.due_at()),
        "meta": ctx.meta_all().collect::<BTreeMap<_, _>>(),
        "scheduled_for": ctx.scheduled_for(),
        "backoff_ms": ctx.fact("backoff_ms"),
    })
}

#[handler]
fn environment() -> Value {
    println!("printed é\nin one piece");
    json!({"mode": std::env::var("MODE").ok(), "path": std::env::var("PATH").ok()})
}

static JOBS: AtomicU32 = AtomicU32::new(0);

/// Returns all that a snapshot of memory could make the same for each job.
#[handler(timeout = "10m")]
fn fresh(ctx: &Context) -> Result<Value, Failure> {
    Ok(json!({
        "random": [getrandom::u64()?.to_string()],
        "jobs": JOBS.fetch_add(1, Ordering::Relaxed) + 1,
        "enqueued_ms": ms(ctx.enqueued_at()),
        "now_ms": ms(SystemTime::now()),
        "deadline_ms": ms(ctx.deadline()),
        "remaining_ms": ctx.remaining().as_millis(),
        "traceparent": ctx.traceparent(),
    }))
}

#[handler(timeout = "10m")]
fn until_cancelled(ctx: &Context) {
    ctx.progress(1, "waiting");
    while !ctx.is_cancelled() {
        std::thread::sleep(milliseconds(5));
    }
    ctx.info("cleaned up");
}
