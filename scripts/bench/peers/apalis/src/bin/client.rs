//! Times Hourhand's client for Rust: QUEUE SINGLES JOBS PAYLOAD. ../clients.py runs it.
#![allow(
    clippy::disallowed_methods,
    reason = "a program of its own has its own clock"
)]

use std::error::Error;
use std::time::Instant;

use hourhand_jobs::client::Client;
use hourhand_jobs::{NewJob, hours};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [queue, singles, jobs, payload] = &arguments[..] else {
        return Err("expected QUEUE SINGLES JOBS PAYLOAD".into());
    };
    let singles = Vec::from_iter((0..singles.parse()?).map(|n: u32| format!("{queue}-one-{n}")));
    let many = Vec::from_iter((0..jobs.parse()?).map(|n: u32| format!("{queue}-{n}")));
    let payload: serde_json::Value = serde_json::from_str(payload)?;

    let client = Client::from_env()?;
    let job = |id: &String| {
        NewJob::untyped("noop", &payload)
            .queue(queue)
            .id(id)
            .delay(hours(1))
    };

    let start = Instant::now();
    for id in &singles {
        client.enqueue(&job(id)).await?;
    }
    let enqueue = start.elapsed().as_secs_f64();

    let start = Instant::now();
    for id in &singles {
        client.cancel(id.as_str()).await?;
    }
    let cancel = start.elapsed().as_secs_f64();

    let start = Instant::now();
    client
        .enqueue_many(&Vec::from_iter(many.iter().map(job)))
        .await?;
    let enqueue_many = start.elapsed().as_secs_f64();

    let seconds =
        serde_json::json!({ "enqueue": enqueue, "cancel": cancel, "enqueue_many": enqueue_many });
    println!("{seconds}");
    Ok(())
}
