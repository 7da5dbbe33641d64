//! `hourhand doctor --smoke`: a real job from the enqueue to its outcome, and nothing of it left.

use std::os::unix::process::CommandExt;
use std::process::{Child, Output, Stdio};

use serde_json::{Value, json};

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        with_a_kind_the_live_runners_run_it;
    Sqlite:
        without_a_runner_the_doctor_runs_its_own_job_and_leaves_nothing
        a_job_that_does_not_end_is_taken_back;
}

fn said(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {output:?}"))
}

/// The messages of what went wrong with the smoke job.
fn complaints(said: &Value) -> String {
    let items = said["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter(|item| item["check"] == "smoke");
    items
        .map(|item| item["message"].as_str().unwrap_or_default())
        .collect::<Vec<_>>()
        .join("; ")
}

/// Starts a runner, and waits until its heartbeat names its kinds.
fn live_runner(here: &Hourhand) -> Runner {
    let runner = here.runner(&["--name", "live"]);
    eventually("the runner shows its kinds", || {
        let listed = here.json(&["runner", "list"])["items"][0].take();
        (listed["kinds"][0].is_string() && listed["loading"] != true).then_some(())
    });
    runner
}

fn send(child: &Child, signal: i32) {
    // SAFETY: kill() has no memory effects; the pid is our own child's, not yet waited for.
    #[allow(
        unsafe_code,
        reason = "the standard library sends no signals but SIGKILL"
    )]
    let sent = unsafe { libc::kill(child.id() as i32, signal) };
    assert_eq!(sent, 0);
}

fn without_a_runner_the_doctor_runs_its_own_job_and_leaves_nothing(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    let mut queues = Vec::new();
    for round in 0..2 {
        let output = here.run(&["doctor", "--smoke", "--json"]);
        let said = said(&output);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let smoke = &said["smoke"];
        assert_eq!(
            (&smoke["kind"], &smoke["state"]),
            (&json!("hourhand_smoke"), &json!("completed"))
        );
        let ms = |name: &str| {
            smoke[name]
                .as_f64()
                .unwrap_or_else(|| panic!("{name}: {smoke:#}"))
        };
        assert!(
            ms("lateness_ms") >= 0.0 && ms("settled_ms") >= ms("lateness_ms"),
            "{smoke:#}"
        );
        assert!(
            ms("total_ms") >= 1_000.0,
            "it was due in a second: {smoke:#}"
        );
        assert_eq!(here.all_jobs(&[]), [] as [Value; 0]);
        assert_eq!(here.json(&["runner", "list"])["items"], json!([]));
        assert_eq!(here.json(&["stats"])["queues"], json!([]));
        queues.push(here.json(&["queue", "list"])["items"].clone());
        assert_eq!(queues[round][0]["completed_total"], round + 1);
        assert_eq!(
            queues[round].as_array().map(Vec::len),
            Some(1),
            "one queue, however often: {queues:#?}"
        );
    }
    // `nohup` lets it go on when its terminal is closed. The pause holds its job until the signal is sent.
    here.ok(&["queue", "pause", "hourhand_smoke"]);
    let mut command = here.command(&["doctor", "--smoke", "--within", "10m"]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    // SAFETY: signal() may be called between fork and exec.
    #[allow(unsafe_code, reason = "the standard library cannot ignore signals")]
    unsafe {
        command.pre_exec(|| {
            libc::signal(libc::SIGHUP, libc::SIG_IGN);
            Ok(())
        });
    }
    let child = command.spawn().expect("start");
    eventually("the smoke job waits", || {
        here.all_jobs(&[]).first().map(drop)
    });
    send(&child, libc::SIGHUP);
    here.ok(&["queue", "resume", "hourhand_smoke"]);
    let output = child.wait_with_output().expect("it ends");
    check(&output, 0, "");
    assert!(
        text(&output.stdout).contains("\nsmoke: a job of kind hourhand_smoke completed on "),
        "{output:?}"
    );
}

fn with_a_kind_the_live_runners_run_it(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nonce", "order_close"]);
    store.initialize();
    // It doesn't wait for a runner.
    let output = here.run(&["doctor", "--smoke=nonce", "--within", "1h", "--json"]);
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(
        complaints(&said(&output)),
        "no live runner serves kind nonce: nothing was enqueued"
    );
    let mut runner = live_runner(&here);
    let output = here.run(&["doctor", "--smoke=nonce", "--json"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let smoke = said(&output)["smoke"].clone();
    assert_eq!(
        (&smoke["runner"], &smoke["state"]),
        (&json!("live"), &json!("completed"))
    );
    assert_eq!(here.all_jobs(&[]), [] as [Value; 0]);
    // A handler that wants another payload says so, and its dead letter does not stay.
    let output = here.run(&["doctor", "--smoke=order_close", "--json"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        complaints(&said(&output)).starts_with("the job ended dead: "),
        "{output:?}"
    );
    assert_eq!(here.all_jobs(&[]), [] as [Value; 0]);
    here.ok(&["queue", "pause", "nonce"]);
    let output = here.run(&["doctor", "--smoke=nonce", "--json"]);
    assert_eq!(
        complaints(&said(&output)),
        "queue nonce is paused: nothing was enqueued"
    );
    assert!(runner.stop().success());
}

fn a_job_that_does_not_end_is_taken_back(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    here.manifest("faults", "kinds = ['sleep_forever']\ntimeout = '1h'\n");
    let mut runner = live_runner(&here);
    // On a busy machine, the time may be over before the runner has taken the job.
    eventually("the time is over while the job runs", || {
        let output = here.run(&[
            "doctor",
            "--smoke=sleep_forever",
            "--within",
            "1s",
            "--json",
        ]);
        let said = said(&output);
        assert_eq!(
            (output.status.code(), &said["smoke"]["state"]),
            (Some(1), &json!(null)),
            "{output:?}"
        );
        assert_eq!(here.all_jobs(&[]), [] as [Value; 0]);
        let why = complaints(&said).replace("the job did not end within 1 s: ", "");
        assert!(
            ["it still ran", "no runner took it"].contains(&&*why),
            "{why}"
        );
        (why == "it still ran").then_some(())
    });

    for signal in [libc::SIGINT, libc::SIGHUP] {
        let mut child = here.command(&[
            "doctor",
            "--smoke=sleep_forever",
            "--within",
            "1h",
            "--json",
        ]);
        let child = child
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("start");
        eventually("the smoke job runs", || {
            here.all_jobs(&[])
                .first()
                .filter(|job| job["state"] == "running")
                .map(drop)
        });
        send(&child, signal);
        let output = child.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(1), "{signal}: {output:?}");
        assert_eq!(here.all_jobs(&[]), [] as [Value; 0]);
    }
    assert!(runner.stop().success());
}

#[test]
fn a_store_that_is_away_takes_no_smoke_job() {
    let here = Hourhand::new(&format!("redis://127.0.0.1:{}", free_port()), &[]);
    check(&here.run(&["doctor", "--smoke"]), 5, "store unavailable");
    check(&here.run(&["doctor", "--within", "1s"]), 2, "--smoke");
    check(
        &here.run(&["doctor", "--smoke", "--within", "soon"]),
        2,
        "--within",
    );
}
