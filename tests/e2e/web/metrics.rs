//! What a runner measures, as Prometheus reads it; and the alerts, the dashboard and the page of documentation that are
//! made for it. `promtool` is the judge (scripts/test/promtool.sh).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use hourhand_core::clock::monotonic;
use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::proxy_group::ProxyGroup;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        metrics_page_shows_runner_activity_and_backlog
        two_thousand_invented_kinds_and_queues_add_few_series;
    Sqlite:
        jobs_of_a_killed_runner_are_counted_by_the_one_that_takes_them
        jobs_one_after_another_share_a_connection;
}

/// The page, once it has all these lines.
#[track_caller]
fn page_with(api: &ApiClient, lines: &[&str]) -> String {
    let mut last = String::new();
    let found = catch_unwind(AssertUnwindSafe(|| {
        eventually("the page", || {
            let answer = api.get("/metrics");
            assert_eq!(answer.status, 200, "{answer:?}");
            last = answer.text;
            lines
                .iter()
                .all(|line| last.lines().any(|found| found == *line))
                .then_some(())
        });
    }));
    assert!(found.is_ok(), "not all of {lines:#?} are in:\n{last}");
    last
}

fn metrics_page_shows_runner_activity_and_backlog(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    fs::write(here.handlers().join("broken.wasm"), "no module").expect("a file");
    fs::write(
        here.handlers().join("schedules.toml"),
        "['a \"b\" \\c']\ncron = 1",
    )
    .expect("a file");
    let (_runner, api) = runner_with_api(&here, &[]);
    let api = api.with_token(&here, "prometheus", &["--role", "read"]);
    assert!(
        api.get("/metrics")
            .head
            .contains("text/plain; version=0.0.4"),
        "Prometheus knows the format by it"
    );
    page_with(
        &api,
        &[r#"hourhand_oldest_due_age_seconds{queue="(other)"} 0.0"#],
    );
    here.ok(&["enqueue", "echo", "1", "--queue", "orders"]);
    here.ok(&["enqueue", "boom", r#"{"msg":"no"}"#, "--max-attempts", "1"]);
    here.ok(&["enqueue", "echo", "1", "--queue", "orders", "--delay", "1h"]);
    here.ok(&["queue", "pause", "held"]);
    here.ok(&["enqueue", "unknown", "1"]);
    assert_eq!(
        api.post("/v1/jobs", r#"{"kind":"echo"}"#).status,
        403,
        "it may only read"
    );
    let text = page_with(
        &api,
        &[
            r#"hourhand_outcomes_total{kind="echo",outcome="completed"} 1"#,
            r#"hourhand_outcomes_total{kind="echo",outcome="dead"} 0"#,
            r#"hourhand_outcomes_total{kind="boom",outcome="dead"} 1"#,
            r#"hourhand_start_delay_seconds_count{kind="echo"} 1"#,
            r#"hourhand_run_duration_seconds_count{kind="boom"} 1"#,
            r#"hourhand_rejected_enqueues_total{reason="denied"} 1"#,
            r#"hourhand_handler_loads_total{outcome="loaded"} 2"#,
            r#"hourhand_handler_loads_total{outcome="failed"} 1"#,
            r#"hourhand_jobs{queue="orders",state="scheduled"} 1"#,
            r#"hourhand_jobs{queue="orders",state="completed"} 1"#,
            r#"hourhand_jobs{queue="boom",state="dead"} 1"#,
            r#"hourhand_overdue_jobs{queue="unknown"} 1"#,
            r#"hourhand_unserved_queues{queue="unknown"} 1"#,
            r#"hourhand_unserved_queues{queue="orders"} 0"#,
            r#"hourhand_paused_queues{queue="held"} 1"#,
            r#"hourhand_problem_size{state="broken",cause="broken_schedule",queue="",name="a \"b\" \\c"} 1"#,
            "hourhand_jobs_due_together 1",
            "hourhand_slots_busy 0",
            "hourhand_store_up 1",
            "hourhand_runners 1",
        ],
    );
    let value = |name: &str| -> f64 {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|value| value.parse().ok())
            .unwrap_or_else(|| panic!("no {name} in:\n{text}"))
    };
    assert!(
        value("hourhand_claim_duration_seconds_count") >= 2.0,
        "{text}"
    );
    assert!(
        value("hourhand_store_round_trip_seconds_count") >= 1.0,
        "{text}"
    );
    assert!(
        value(r#"hourhand_oldest_due_age_seconds{queue="unknown"}"#) >= 1.0,
        "{text}"
    );
    promtool(&["check", "metrics"], &text);
    names_exist(&text);
}

fn two_thousand_invented_kinds_and_queues_add_few_series(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    for batch in 0..8 {
        let jobs = (0..250).map(
            |n| json!({"kind": format!("invented-{batch}-{n}"), "id": format!("job_id-{batch}-{n}")}),
        );
        let posted = api.post("/v1/jobs", &Value::from_iter(jobs).to_string());
        assert_eq!(posted.status, 200, "{posted:?}");
    }
    let text = page_with(
        &api,
        &[
            r#"hourhand_jobs{queue="(other)",state="ready"} 1950"#,
            r#"hourhand_problem_size{state="late",cause="no_handler",queue="(other)",name=""} 1950"#,
            r#"hourhand_problems{state="late"} 2000"#,
        ],
    );
    let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(series.len() < 800, "{} series:\n{text}", series.len());
    assert!(!text.contains("job_id-"), "an id is on the page:\n{text}");
}

fn jobs_of_a_killed_runner_are_counted_by_the_one_that_takes_them(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    let (mut first, _) = runner_with_api(&here, &[]);
    here.ok(&["enqueue", "nap", r#"{"ms":3000000}"#, "--id", "n"]);
    here.job_in("n", "running");
    first.kill();
    let (_second, api) = runner_with_api(&here, &[]);
    eventually("it runs again", || {
        Some(here.job("n")).filter(|job| job["attempt"] == 2 && job["state"] == "running")
    });
    here.ok(&["job", "cancel", "n"]);
    page_with(
        &api,
        &[
            r#"hourhand_reclaimed_jobs_total{outcome="ready"} 1"#,
            r#"hourhand_outcomes_total{kind="nap",outcome="cancelled"} 1"#,
        ],
    );
}

fn jobs_one_after_another_share_a_connection(on: StoreKind) {
    // It accepts one connection, and answers each GET on it.
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let origin = format!("http://{}", listener.local_addr().expect("its address"));
    thread::spawn(move || {
        let (stream, _) = listener.accept().expect("a connection");
        drop(listener);
        for _ in BufReader::new(&stream)
            .lines()
            .map_while(Result::ok)
            .filter(String::is_empty)
        {
            (&stream)
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                .expect("an answer");
        }
    });
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["fetch"]);
    here.manifest("fetch", &format!("[allow]\nhttp = ['{origin}']\n"));
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8']\n");
    let (_runner, api) = runner_with_api(&here, &[]);
    let payload = json!([{"url": origin, "must": true}]).to_string();
    for _ in 0..5 {
        here.ok(&[
            "enqueue",
            "fetch",
            &payload,
            "--max-attempts",
            "1",
            "--wait",
        ]);
    }
    page_with(
        &api,
        &[
            "hourhand_http_connections_opened_total 1",
            "hourhand_http_connections_reused_total 4",
            "hourhand_http_connections_resumed_total 0",
            "hourhand_http_connections_idle 1",
        ],
    );
}

#[test]
fn a_store_that_is_far_away_is_up_at_the_first_scrape() {
    let redis = RedisServer::start();
    let links = ProxyGroup::to(redis.port(), 1);
    let mut here = Hourhand::patient(&links.url(0), &[]);
    here.ok(&["enqueue", "later", "--delay", "1h"]);
    let (_runner, api) = runner_with_api(&here, &["--alert-after", "off"]);
    links
        .proxy(0)
        .delay(Duration::from_millis(50), Duration::from_millis(50));
    let (began, text) = (monotonic(), api.get("/metrics").text);
    let (took, has) = (began.elapsed(), |line| {
        text.lines().any(|found| found == line)
    });
    let (up, jobs) = (
        "hourhand_store_up 1",
        r#"hourhand_jobs{queue="later",state="scheduled"} 1"#,
    );
    // A page never gives up early: after 3 s of silence, or after 8 s without a whole reading.
    let patience = Duration::from_secs(if has(up) { 8 } else { 3 });
    assert!(
        has(up) && has(jobs) || took >= patience,
        "after {took:?}:\n{text}"
    );
    page_with(&api, &[up, jobs]);
    // The doctor makes many calls at the end, so it connects directly.
    here.store = redis.url();
}

/// Every metric that alerts, dashboard and documentation name is on the page, and the documentation has all of them with
/// their types.
fn names_exist(page: &str) {
    let types: BTreeMap<&str, &str> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .collect();
    for file in [
        "monitoring/rules.yml",
        "monitoring/rules.test.yml",
        "monitoring/grafana.json",
        "docs/reference/metrics.md",
    ] {
        let text = fs::read_to_string(from_root(file)).expect("a file");
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let words = text
            .split(|c| !is_part(c))
            .filter(|word| word.starts_with("hourhand_"));
        let words: BTreeSet<&str> = words.collect();
        assert!(words.len() > 5, "{file} names {words:?}");
        for word in words {
            let of_histogram = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|part| word.strip_suffix(part));
            let is_there = types.contains_key(word)
                || of_histogram.is_some_and(|metric| types.get(metric) == Some(&"histogram"));
            assert!(is_there, "{file} names {word}, which is not on the page");
        }
    }
    let documented = fs::read_to_string(from_root("docs/reference/metrics.md")).expect("a file");
    for (name, kind) in types {
        assert!(
            documented.contains(&format!("| `{name}` | {kind} |")),
            "docs/reference/metrics.md lacks {name}, a {kind}: give it a series in MetricsPageRenderer::specimen"
        );
    }
}

#[test]
fn each_alert_fires_when_it_should() {
    promtool(
        &[
            "check",
            "rules",
            "--lint=all",
            "--lint-fatal",
            "monitoring/rules.yml",
        ],
        "",
    );
    promtool(&["test", "rules", "monitoring/rules.test.yml"], "");
    let read = |file: &str| fs::read_to_string(from_root(file)).expect("a file");
    let (rules, tests, page) = (
        read("monitoring/rules.yml"),
        read("monitoring/rules.test.yml"),
        read("docs/reference/alert-rules.md"),
    );
    let alerts: Vec<&str> = rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .collect();
    assert!(alerts.len() >= 6, "{alerts:?}");
    for alert in alerts {
        let fires = format!("alertname: {alert}\n        exp_alerts:");
        assert!(tests.contains(&fires), "no test has {alert} fire");
        assert!(
            page.contains(&format!("`{alert}`")),
            "docs/reference/alert-rules.md lacks {alert}"
        );
    }
}

/// Grafana itself is not here. Its queries are checked as if they were rules.
#[test]
fn the_dashboard_has_valid_queries() {
    let text = fs::read_to_string(from_root("monitoring/grafana.json")).expect("a file");
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let queries = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let mut rules = "groups:\n- name: dashboard\n  rules:\n".to_owned();
    for (number, query) in queries.enumerate() {
        let query = query["expr"]
            .as_str()
            .expect("a query")
            .replace("$__rate_interval", "1m");
        rules += &format!(
            "  - record: query:{number}\n    expr: {}\n",
            Value::from(query)
        );
    }
    assert!(rules.lines().count() > 20, "{rules}");
    let mut file = tempfile::NamedTempFile::new().expect("a file");
    file.write_all(rules.as_bytes()).expect("write it");
    promtool(
        &[
            "check",
            "rules",
            file.path().to_str().expect("a plain path"),
        ],
        "",
    );
}

fn from_root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// Runs promtool in the root of the tree. It must find nothing wrong.
#[track_caller]
fn promtool(args: &[&str], stdin: &str) {
    let found = Command::new(from_root("scripts/test/promtool.sh"))
        .output()
        .expect("run scripts/test/promtool.sh");
    assert!(
        found.status.success(),
        "{}",
        String::from_utf8_lossy(&found.stderr)
    );
    let program = String::from_utf8(found.stdout).expect("a path");
    let mut command = Command::new(program.trim_end());
    command
        .args(args)
        .current_dir(from_root(""))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut running = command.spawn().expect("start promtool");
    running
        .stdin
        .take()
        .expect("its stdin")
        .write_all(stdin.as_bytes())
        .expect("write to promtool");
    let output = running.wait_with_output().expect("wait for promtool");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "promtool {args:?}:\n{said}");
}
