//! What the HTTP API costs the jobs, and the jobs the API: `make bench PART=api-load`. Prints figures.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::json;

use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::size::number_from_env;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

/// Requests/s, and the connections that send them.
const RATE: u32 = 1_000;
const CONNECTIONS: u32 = 16;

/// Milliseconds at a part of the whole.
fn percentile(sorted: &[f64], part: f64) -> f64 {
    sorted
        .get((sorted.len() as f64 * part) as usize)
        .or(sorted.last())
        .copied()
        .unwrap_or(f64::NAN)
}

fn memory_mib(runner: &Runner) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", runner.child.id()))
        .expect("a live runner");
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .expect("a line");
    line.split_whitespace()
        .nth(1)
        .and_then(|kib| kib.parse::<u64>().ok())
        .expect("a number")
        / 1_024
}

/// Sends jobs at a steady rate; the milliseconds that each answer took, from when its request was due.
#[allow(clippy::disallowed_methods, reason = "a measurement's own clock")]
fn send_steadily(api: &ApiClient, part: u32, seconds: u64) -> Vec<f64> {
    let mut stream = BufReader::new(TcpStream::connect(&api.address).expect("the API is open"));
    stream.get_ref().set_nodelay(true).expect("an option");
    let token = api.token.as_deref().expect("a token");
    let pause = Duration::from_secs(1) * CONNECTIONS / RATE;
    let began = Instant::now() + pause * part / CONNECTIONS;
    let mut took = Vec::new();
    for n in 0..(seconds * u64::from(RATE / CONNECTIONS)) as u32 {
        let due = began + pause * n;
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let body = format!(
            r#"{{"kind":"noop","queue":"http","id":"{part}-{n}","payload":{{"n":{n},"text":"x"}}}}"#
        );
        let request = format!(
            "POST /v1/jobs HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {token}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            api.address,
            body.len()
        );
        stream
            .get_mut()
            .write_all(request.as_bytes())
            .expect("send a request");
        let (mut length, mut status, mut line) = (0, String::new(), String::new());
        while stream.read_line(&mut line).expect("an answer") > 2 {
            if status.is_empty() {
                status.clone_from(&line);
            }
            if let Some(bytes) = line.to_lowercase().strip_prefix("content-length:") {
                length = bytes.trim().parse().expect("a number");
            }
            line.clear();
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).expect("a body");
        assert!(
            status.contains(" 201 "),
            "{status}{}",
            String::from_utf8_lossy(&body)
        );
        took.push(due.elapsed().as_secs_f64() * 1_000.0);
    }
    took
}

/// The histogram of start delays: milliseconds, and how many jobs started within them.
fn start_delays(metrics: &str) -> Vec<(f64, u64)> {
    let lines = metrics
        .lines()
        .filter(|line| line.starts_with("hourhand_start_delay_seconds_bucket{kind=\"noop\""));
    let read = |line: &str| {
        let (bound, count) = line.split_once("le=\"")?.1.split_once("\"} ")?;
        Some((
            bound.replace("+Inf", "inf").parse::<f64>().ok()? * 1_000.0,
            count.parse().ok()?,
        ))
    };
    lines.filter_map(read).collect()
}

fn measure(on: StoreKind, jobs_per_second: u64) {
    let seconds = number_from_env("HOURHAND_LOAD_SECONDS", 60);
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["noop"]);
    // Jobs that are due evenly over the time, beside the requests.
    let now = hourhand_core::clock::wall_ms() + 5_000 + seconds * jobs_per_second / 25;
    let at = |ms: u64| hourhand_util::units::rfc3339(ms);
    let lines: String = (0..seconds * jobs_per_second)
        .map(|n| {
            format!(
                "{{\"kind\":\"noop\",\"payload\":{{\"n\":1,\"text\":\"x\"}},\"at\":\"{}\"}}\n",
                at(now + n * 1_000 / jobs_per_second)
            )
        })
        .collect();
    here.enqueue_ndjson(lines);
    let args = ["--completed-count", "none", "--completed-bytes", "none"];
    let (runner, api) = runner_with_api(&here, &args);
    assert!(
        hourhand_core::clock::wall_ms() < now,
        "the first jobs were due before the runner could start them"
    );
    let before = memory_mib(&runner);
    std::thread::sleep(Duration::from_millis(
        now.saturating_sub(hourhand_core::clock::wall_ms()),
    ));
    let api = &api;
    let mut took: Vec<f64> = std::thread::scope(|scope| {
        let senders: Vec<_> = (0..CONNECTIONS)
            .map(|part| scope.spawn(move || send_steadily(api, part, seconds)))
            .collect();
        senders
            .into_iter()
            .flat_map(|sender| sender.join().expect("no error"))
            .collect()
    });
    took.sort_by(f64::total_cmp);
    let jobs = seconds * jobs_per_second + took.len() as u64;
    let delays = eventually("all jobs have run", || {
        let delays = start_delays(&api.get("/metrics").text);
        (delays.last()?.1 >= jobs).then_some(delays)
    });
    // The first bound that so many jobs have kept.
    let within = |part: f64| {
        delays
            .iter()
            .find(|(_, count)| *count as f64 >= jobs as f64 * part)
            .map(|(ms, _)| ms)
    };
    println!(
        "{}",
        json!({
            "store": format!("{on:?}"), "jobs_per_second": jobs_per_second, "requests": took.len(),
            "request_ms": {"p50": percentile(&took, 0.5), "p99": percentile(&took, 0.99), "max": took.last()},
            "start_delay_ms_at_most": {"p50": within(0.5), "p99": within(0.99), "max": within(1.0), "jobs": jobs},
            "memory_mib": {"before": before, "after": memory_mib(&runner)},
        })
    );
}

#[test]
#[ignore = "a measurement: make bench PART=api-load"]
fn requests_beside_jobs_on_redis() {
    measure(
        StoreKind::Redis,
        number_from_env("HOURHAND_LOAD_JOBS", 20_000),
    );
}

#[test]
#[ignore = "a measurement: make bench PART=api-load"]
fn requests_beside_jobs_on_sqlite() {
    measure(
        StoreKind::Sqlite,
        number_from_env("HOURHAND_LOAD_JOBS", 12_000),
    );
}
