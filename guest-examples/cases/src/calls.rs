//! The handlers that call the host as their payload describes, and return its answers.

use std::collections::BTreeMap;
use std::time::SystemTime;

use hourhand_sdk::prelude::*;
use serde_json::{Value, json};

/// The answer to a call, or its refusal as `REASON: message`.
fn answer(call: Result<impl Serialize, Refused>) -> Value {
    match call {
        Ok(value) => json!(value),
        Err(Refused::Denied(message)) => json!(format!("denied: {message}")),
        Err(Refused::Limit(message)) => json!(format!("limit: {message}")),
        Err(Refused::Invalid(message)) => json!(format!("invalid: {message}")),
        Err(other) => json!(format!("{other:?}")),
    }
}

#[handler]
fn secret(ctx: &Context, name: String) -> Value {
    let secret = ctx.secret(name);
    if let Ok(secret) = &secret {
        ctx.info(format_args!("read {secret}"));
    }
    answer(secret)
}

#[derive(Deserialize)]
struct NewJob {
    kind: String,
    payload: Option<Value>,
    bytes: Option<Vec<u8>>,
    #[serde(flatten)]
    options: BTreeMap<String, Value>,
}

#[handler]
fn enqueue(ctx: &Context, jobs: Vec<NewJob>) -> Vec<Value> {
    jobs.into_iter().map(|job| answer(enqueue_one(ctx, job))).collect()
}

fn enqueue_one(ctx: &Context, job: NewJob) -> Result<String, Refused> {
    let mut new = match (job.payload, job.bytes) {
        (Some(payload), _) => ctx.enqueue(job.kind, payload),
        (_, Some(bytes)) => ctx.enqueue(job.kind, Raw(bytes)),
        _ => ctx.enqueue(job.kind, ()),
    };
    for (option, value) in job.options {
        let (text, number) = (value.as_str().unwrap_or_default(), value.as_u64().unwrap_or_default());
        new = match option.as_str() {
            "id" => new.id(text),
            "queue" => new.queue(text),
            "priority" => new.priority(if text == "high" { Priority::High } else { Priority::Low }),
            "delay_ms" => new.delay(milliseconds(number)),
            "at_ms" => new.at(SystemTime::UNIX_EPOCH + milliseconds(number)),
            "max_attempts" => new.max_attempts(number as u32),
            "timeout_ms" => new.timeout(milliseconds(number)),
            "tenant" => new.meta("tenant", text),
            "id_until" => new.id_until(text),
            "id_until_ms" => new.id_until(number.to_string()),
            "ordering_key" => new.ordering_key(text),
            "limit_key" => new.limit_key(text),
            "batch" => new.batch(text),
            "after_batch" => new.after_batch(text),
            _ => panic!("no option {option}"),
        };
    }
    new.send()
}

#[derive(Deserialize)]
struct Step {
    call: String,
    key: String,
    #[serde(default)]
    value: Value,
    #[serde(default)]
    bytes: Vec<u8>,
    #[serde(default)]
    of: Vec<String>,
}

#[handler]
fn state(ctx: &Context, steps: Vec<Step>) -> Vec<Value> {
    let run = |Step { call, key, value, bytes, of }| {
        let state = of.iter().fold(ctx.state(), |state, scope| state.of(scope));
        match call.as_str() {
            "get" => answer(state.get::<Value>(key)),
            "get_bytes" => answer(state.get_bytes(key)),
            "set" => answer(state.set(key, &value)),
            "set_bytes" => answer(state.set_bytes(key, bytes)),
            "delete" => answer(state.delete(key)),
            _ => answer(state.increment(key, value.as_i64().expect("a whole number"))),
        }
    };
    steps.into_iter().map(run).collect()
}

#[derive(Deserialize)]
struct Request {
    method: Option<String>,
    url: String,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    json: Option<Value>,
    body: Option<String>,
    #[serde(default)]
    follow: bool,
    timeout_ms: Option<u64>,
}

#[handler(keep_results = true)]
fn request(ctx: &Context, asked: Request) -> Result<Value, Failure> {
    let mut request = ctx.http().request(asked.method.unwrap_or("GET".to_owned()), asked.url);
    for (name, value) in asked.headers {
        request = request.header(name, value);
    }
    if let Some(value) = asked.json {
        request = request.json(&value);
    }
    if let Some(body) = asked.body {
        request = request.body(body);
    }
    if asked.follow {
        request = request.follow_redirects(20);
    }
    if let Some(ms) = asked.timeout_ms {
        request = request.timeout(milliseconds(ms));
    }
    let fault = match request.send() {
        Ok(response) => {
            let (status, tag) = (response.status(), response.header("X-Tag"));
            return Ok(json!({"status": status, "tag": tag, "body": response.text()?}));
        }
        Err(HttpError::Denied(_)) => "denied",
        Err(HttpError::Invalid(_)) => "invalid",
        Err(HttpError::Limit(_)) => "limit",
        Err(HttpError::TimedOut(_)) => "timed-out",
        Err(HttpError::Connection(_)) => "connection",
        Err(HttpError::Response(_)) => "response",
        Err(other) => return Err(other.into()),
    };
    Ok(json!({"fault": fault}))
}

#[handler]
fn busy(ctx: &Context) -> Result<(), Failure> {
    let response = ctx.http().get("https://shop.example/").send()?;
    Err(Failure::retry("busy").after(ctx.retry_delay(response.retry_after())))
}

#[derive(Deserialize)]
struct Statement {
    call: String,
    database: String,
    text: String,
    #[serde(default)]
    parameters: Vec<Value>,
}

#[handler]
fn sql(ctx: &Context, Statement { call, database, text, parameters }: Statement) -> Value {
    #[derive(Serialize, Deserialize)]
    struct Order {
        id: i64,
    }
    type Row = BTreeMap<String, Value>;
    let db = ctx.sql(database);
    let done = match call.as_str() {
        "execute" => db.execute(&text, parameters).map(|changed| json!(changed)),
        "query" => db.query::<Row>(&text, parameters).map(|rows| json!(rows)),
        "one" => db.one::<Order>(&text, parameters).map(|row| json!(row)),
        "optional" => db.optional::<Row>(&text, parameters).map(|row| json!([row])),
        _ => db.run(&text, parameters).map(|rows| json!({"changed": rows.changed, "last_id": rows.last_id})),
    };
    done.unwrap_or_else(|error| match error {
        SqlError::Refused(refused) => answer(Err::<(), _>(refused)),
        error => json!({
            "message": error.to_string(), "sqlstate": error.sqlstate(), "code": error.code(),
            "constraint": error.constraint(),
        }),
    })
}
