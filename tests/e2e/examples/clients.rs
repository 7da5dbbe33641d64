//! Programs in other languages that enqueue over HTTP: those of `examples/enqueue`, as people copy them.

use std::collections::HashMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{LazyLock, Mutex};
use std::thread;

use serde_json::{Value, json};

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::{language, tools};
use hourhand_harness::output::text;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

/// Each program with the order that it enqueues here.
const PROGRAMS: [(&str, u64); 4] = [
    ("enqueue.go", 3),
    ("enqueue.php", 4),
    ("enqueue.sh", 5),
    ("Enqueue.java", 6),
];

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../examples/enqueue")
        .join(name)
}

/// The program in Go, compiled by the Go that compiles the handlers in `examples/go`.
static GO: LazyLock<PathBuf> = LazyLock::new(|| {
    language("go");
    let (tools, program) = (
        tools("go"),
        Path::new(env!("CARGO_TARGET_TMPDIR")).join("enqueue-go"),
    );
    // One build at a time: the first compiles Go's library, and the others find that in the cache.
    let turn = fs::File::create(program.with_extension("lock")).expect("a lock file");
    turn.lock().expect("the lock");
    // Another test may run the last one right now.
    let staged = program.with_extension(std::process::id().to_string());
    let output = Command::new(tools.join("venv/bin/go"))
        // Without optimisation and debug information, the library compiles sooner.
        .args([
            "build",
            "-gcflags=all=-N -l -dwarf=false",
            "-ldflags=-s -w",
            "-o",
        ])
        .args([&staged, &source("enqueue.go")])
        .env("GOCACHE", tools.join("cache"))
        .env("CGO_ENABLED", "0")
        .output()
        .expect("run go");
    assert!(output.status.success(), "{}", text(&output.stderr));
    fs::rename(staged, &program).expect("rename the program");
    program
});

/// Runs all programs at once, to their ends.
fn run_all(url: &str, token: &str) -> Vec<(u64, Output)> {
    let go = &*GO;
    let run = |name: &str, order: u64| {
        let mut command = match name.rsplit('.').next() {
            Some("php") => Command::new("php"),
            Some("java") => Command::new("java"),
            Some("sh") => Command::new("sh"),
            _ => Command::new(go),
        };
        if name.ends_with(".java") {
            // These halve the processor time of a short program.
            command.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
        }
        if !name.ends_with(".go") {
            command.arg(source(name));
        }
        command
            .arg(order.to_string())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOURHAND_URL", url)
            .env("HOURHAND_TOKEN", token);
        (
            order,
            command
                .output()
                .unwrap_or_else(|error| panic!("{name}: {error}")),
        )
    };
    thread::scope(|scope| {
        let running = PROGRAMS.map(|(name, order)| scope.spawn(move || run(name, order)));
        running
            .into_iter()
            .map(|program| program.join().expect("a program"))
            .collect()
    })
}

/// Fails unless every program has printed the id of its job with this result.
#[track_caller]
fn assert_enqueued(ends: &[(u64, Output)], result: &str) {
    for (order, end) in ends {
        assert!(end.status.success(), "order {order}: {}", text(&end.stderr));
        assert_eq!(text(&end.stdout), format!("order-{order} {result}\n"));
    }
}

#[test]
fn programs_repeat_a_call_with_the_same_job_until_it_is_answered() {
    let calls: Mutex<HashMap<Vec<u8>, u32>> = Mutex::default();
    let web = MockHttpServer::start(move |asked| {
        let mut calls = calls.lock().expect("no thread has panicked");
        let call = calls.entry(asked.body.clone()).or_default();
        *call += 1;
        let problem = |status| {
            let wait = vec![("Retry-After", "1".to_owned())];
            MockReply::Plain(status, wait, br#"{"status":0,"detail":"not now"}"#.to_vec())
        };
        match call {
            1 => problem(503),
            2 => problem(429),
            3 => MockReply::Close,
            _ => {
                let job: Value = serde_json::from_slice(&asked.body).expect("a job");
                let answer = json!({"id": job["id"], "created": false, "state": "scheduled", "result": "kept"});
                MockReply::Plain(200, Vec::new(), answer.to_string().into_bytes())
            }
        }
    });
    assert_enqueued(&run_all(&web.url("/"), "secret"), "kept");
    let seen = web.requests();
    assert_eq!(seen.len(), 4 * PROGRAMS.len());
    for asked in seen {
        assert_eq!(
            (asked.method.as_str(), asked.target.as_str()),
            ("POST", "/v1/jobs")
        );
        assert_eq!(asked.header("authorization"), Some("Bearer secret"));
        assert_eq!(asked.header("content-type"), Some("application/json"));
    }
}

#[test]
fn programs_take_no_redirect_for_a_success() {
    let web = MockHttpServer::start(|asked| match asked.method.as_str() {
        "POST" => MockReply::Plain(
            301,
            vec![("Location", "/v1/jobs/".to_owned())],
            br#"{"detail":"moved"}"#.to_vec(),
        ),
        _ => MockReply::text(r#"{"items":[]}"#),
    });
    for (order, end) in run_all(&web.url("/"), "secret") {
        let said = text(&end.stderr);
        assert!(
            !end.status.success() && said.contains(&format!("job order-{order}: moved")),
            "{said}"
        );
    }
    assert_eq!(web.requests().len(), PROGRAMS.len());
}

#[test]
fn programs_enqueue_once_even_if_they_start_before_the_runner() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &["order_close"]);
    // Makes the store.
    here.ok(&["run", "--until-idle"]);
    let token = here.ok(&["token", "add", "shop", "--role", "enqueue"]);
    let token = token.trim_end();
    // The first connections are lost. Then nothing listens there until the runner does.
    let closed = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let address = closed.local_addr().expect("its address").to_string();
    let url = format!("http://{address}");
    let _runner = thread::scope(|scope| {
        let programs = scope.spawn(|| run_all(&url, token));
        PROGRAMS
            .iter()
            .for_each(|_| drop(closed.accept().expect("a connection")));
        drop(closed);
        let runner = here.runner(&["--http", &address]);
        assert_enqueued(&programs.join().expect("programs"), "created");
        runner
    });

    for (_, order) in PROGRAMS {
        let job = here.job(&format!("order-{order}"));
        let payload: Value =
            serde_json::from_str(job["payload"].as_str().expect("a payload")).expect("JSON");
        assert_eq!(
            payload,
            json!({"id": order, "state": "unpaid", "pay_by_ms": 0})
        );
        assert_eq!(
            (&job["kind"], &job["state"]),
            (&json!("order_close"), &json!("scheduled")),
            "{job:#}"
        );
        let time = |key: &str| {
            job[key]
                .as_str()
                .expect(key)
                .parse::<jiff::Timestamp>()
                .expect("RFC 3339")
        };
        assert_eq!(
            time("due_at").duration_since(time("enqueued_at")).as_secs(),
            30 * 60,
            "{job:#}"
        );
    }

    assert_enqueued(&run_all(&url, token), "kept");
    assert_eq!(here.all_jobs(&[]).len(), PROGRAMS.len());

    for (order, end) in run_all(&url, "wrong") {
        let said = text(&end.stderr);
        assert!(
            !end.status.success() && said.contains(&format!("job order-{order}: ")),
            "{said}"
        );
        assert!(said.contains("token"), "{said}");
    }
}
