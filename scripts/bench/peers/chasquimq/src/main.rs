//! ChasquiMQ, with the output that ../queues.py describes:
//!
//! - `worker CONCURRENCY BATCH events|quiet` runs jobs that do nothing.
//! - `bulk COUNT DELAY_MS` enqueues jobs.
#![allow(
    clippy::disallowed_methods,
    reason = "a program of its own has its own clock"
)]

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use chasquimq::{Bytes, Consumer, ConsumerConfig, HandlerError, Job, Producer, ProducerConfig};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

type Any = Box<dyn std::error::Error + Send + Sync>;

const QUEUE: &str = "bench";
const ENQUEUE_BATCH: usize = 1_000;

#[derive(Clone, Serialize, Deserialize)]
struct Payload {
    due: u64,
    n: u64,
    text: String,
}

// The jobs that this worker has started. Times are milliseconds since 1970.
static COUNT: AtomicU64 = AtomicU64::new(0);
static FIRST: AtomicU64 = AtomicU64::new(0);
static LAST: AtomicU64 = AtomicU64::new(0);

#[tokio::main]
async fn main() -> Result<(), Any> {
    let url = format!("redis://127.0.0.1:{}", std::env::var("BENCH_PORT")?);
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();

    match words[..] {
        ["worker", concurrency, batch, events @ ("events" | "quiet")] => {
            let batch = batch.parse()?;
            let config = ConsumerConfig {
                queue_name: QUEUE.to_owned(),
                concurrency: concurrency.parse()?,
                batch,
                ack_batch: batch,
                ack_idle_ms: 2,
                delayed_poll_interval_ms: 10,
                delayed_promote_batch: 1_024,
                run_scheduler: false,
                events_enabled: events == "events",
                ..ConsumerConfig::default()
            };
            run_worker(&url, config).await
        }
        ["bulk", count, delay_ms] => {
            let delay = Duration::from_millis(delay_ms.parse()?);
            enqueue(&url, count.parse()?, delay).await
        }
        _ => Err("expected worker CONCURRENCY BATCH events|quiet, or bulk COUNT DELAY_MS".into()),
    }
}

async fn run_worker(url: &str, config: ConsumerConfig) -> Result<(), Any> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let consumer = Consumer::new(url, config);
    let worker = tokio::spawn(consumer.run(count_job, CancellationToken::new()));

    tokio::select! {
        ended = worker => Err(format!("the worker ended: {ended:?}").into()),
        _ = sigterm.recv() => write_counts(),
    }
}

async fn count_job(_: Job<Payload>) -> Result<Bytes, HandlerError> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a time after 1970");
    let now_ms = now.as_millis() as u64;

    if COUNT.fetch_add(1, Relaxed) == 0 {
        FIRST.store(now_ms, Relaxed);
    }
    LAST.store(now_ms, Relaxed);
    Ok(Bytes::new())
}

fn write_counts() -> Result<(), Any> {
    let counts = serde_json::json!({
        "count": COUNT.load(Relaxed),
        "first": FIRST.load(Relaxed),
        "last": LAST.load(Relaxed),
    });
    let directory = std::env::var("BENCH_OUT")?;
    let file = format!("{directory}/{}.json", std::process::id());
    Ok(std::fs::write(file, counts.to_string())?)
}

/// Without a delay, the jobs go straight into the stream.
async fn enqueue(url: &str, count: usize, delay: Duration) -> Result<(), Any> {
    let payload: Payload = serde_json::from_str(&std::env::var("BENCH_PAYLOAD")?)?;
    let config = ProducerConfig {
        queue_name: QUEUE.to_owned(),
        ..ProducerConfig::default()
    };
    let producer = Producer::connect(url, config).await?;

    let start = Instant::now();
    for first in (0..count).step_by(ENQUEUE_BATCH) {
        let batch = vec![payload.clone(); ENQUEUE_BATCH.min(count - first)];
        producer.add_in_bulk(delay, batch).await?;
    }
    let seconds = start.elapsed().as_secs_f64();

    println!("{}", serde_json::json!({ "seconds": seconds }));
    Ok(())
}
