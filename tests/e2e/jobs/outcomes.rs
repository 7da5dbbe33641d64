//! What handlers end in, and what the record says of it: by the module `faults`, which serves many kinds.

use serde_json::{Value, json};

use crate::harness::backing::{StoreKind, on_one_store};
use crate::harness::hourhand::Hourhand;
use crate::harness::waiting::{PATIENCE, eventually};

on_one_store! {
    Redis:
        a_snooze_is_no_failure
        a_permanent_failure_runs_once_and_a_flaky_one_until_it_works;
    Sqlite:
        each_way_to_fail_has_its_reason_and_its_text
        dead_letters_over_their_limit_are_counted_and_told;
}

fn a_snooze_is_no_failure(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let _runner = here.runner(&[]);
    here.ok(&[
        "enqueue",
        "snooze",
        r#"{"ms":1000}"#,
        "--id",
        "forever",
        "--max-attempts",
        "1",
    ]);
    let payload = r#"{"ms":1000,"times":1,"fails":2}"#;
    here.ok(&[
        "enqueue",
        "snooze",
        payload,
        "--id",
        "s",
        "--max-attempts",
        "3",
    ]);
    let job = here.job_in("s", "completed", PATIENCE);
    assert_eq!(
        (&job["attempt"], &job["result"]),
        (&json!(3), &json!("3")),
        "{job:#}"
    );
    let events: Vec<&str> = job["history"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|e| e["event"].as_str())
        .collect();
    let count = |event: &str| events.iter().filter(|e| **e == event).count();
    // The guest reckons by the time since its enqueue: on a busy machine, it starts too late for its snooze.
    let snoozed = count("snoozed");
    assert!(snoozed <= 1, "{events:?}");
    assert_eq!(
        count("started"),
        snoozed + 3,
        "after them two failures and one success: {events:?}"
    );
    assert_eq!((count("retry"), count("completed")), (2, 1), "{events:?}");
    eventually("a job with one attempt snoozes twice", PATIENCE, || {
        (here.job("forever")["history"]
            .to_string()
            .matches("\"snoozed\"")
            .count()
            >= 2)
            .then_some(())
    });
}

fn each_way_to_fail_has_its_reason_and_its_text(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let runner = here.runner(&[]);
    let log = runner.log();
    let start = log
        .lines()
        .find(|line| line.contains("the runner starts"))
        .expect("a line");
    for part in [
        "store=",
        "handlers=handlers",
        "concurrency=128",
        "memory_bytes=",
        "grace_ms=25000",
    ] {
        assert!(start.contains(part), "{start}");
    }
    for (kind, reason, words) in [
        ("exit7", "exit", "7"),
        ("abort_now", "trap", "unreachable"),
        ("panic_text", "panic", "bad id 7"),
        ("panic_in_drop", "panic", "faults/src/panics.rs:"),
        ("spawn_thread", "panic", "failed to spawn thread"),
    ] {
        here.ok(&["enqueue", kind, "--id", kind, "--max-attempts", "1"]);
        let job = here.job_in(kind, "dead", PATIENCE);
        assert_eq!(
            (&job["error"]["reason"], &job["attempt"]),
            (&json!(reason), &json!(1)),
            "{job:#}"
        );
        assert!(
            job["error"]["message"].as_str().unwrap().contains(words),
            "{job:#}"
        );
        let line = eventually("the runner logs it", PATIENCE, || {
            let log = runner.log();
            log.lines()
                .find(|line| line.contains(&format!("id=\"{kind}\"")))
                .map(str::to_owned)
        });
        let told = format!("a job became a dead letter kind={kind} queue={kind}");
        assert!(line.contains("WARN") && line.contains(&told), "{line}");
        assert!(
            line.contains(&format!("attempt=1 reason={reason} error=")) && line.contains(words),
            "{line}"
        );
    }
    here.ok(&["enqueue", "exit0", "--id", "exit0"]);
    assert_eq!(here.job_in("exit0", "completed", PATIENCE)["attempt"], 1);
}

fn a_permanent_failure_runs_once_and_a_flaky_one_until_it_works(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let _runner = here.runner(&[]);
    here.ok(&[
        "enqueue",
        "permanent",
        r#"{"msg":"never"}"#,
        "--id",
        "p",
        "--max-attempts",
        "10",
    ]);
    here.ok(&[
        "enqueue",
        "flaky",
        r#"{"fails":2,"after_ms":200}"#,
        "--id",
        "f",
    ]);
    let dead = here.job_in("p", "dead", PATIENCE);
    let error = |job: &Value| {
        (
            job["error"]["reason"].clone(),
            job["error"]["message"].clone(),
        )
    };
    assert_eq!(
        (error(&dead), &dead["attempt"]),
        ((json!("permanent"), json!("never")), &json!(1)),
        "{dead:#}"
    );
    let done = here.job_in("f", "completed", PATIENCE);
    assert_eq!(
        (&done["attempt"], &done["result"]),
        (&json!(3), &json!("3")),
        "{done:#}"
    );
    assert_eq!(
        done["max_attempts"], 20,
        "what the module declares: {done:#}"
    );
}

fn dead_letters_over_their_limit_are_counted_and_told(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let runner = here.runner(&["--dead-count", "3"]);
    for n in 0..8 {
        here.ok(&[
            "enqueue",
            "permanent",
            r#"{"msg":"never"}"#,
            "--id",
            &format!("p{n}"),
        ]);
    }
    let counts = here.counts("permanent", "all end", PATIENCE, |q| {
        q["dead"] == 3 && q["dead_dropped_total"] == 5 && q["failed_total"] == 8
    });
    assert_eq!(counts["enqueued_total"], 8, "{counts:#}");
    let line = eventually("the runner tells of it", PATIENCE, || {
        runner
            .log()
            .lines()
            .find(|line| line.contains("dead letters were dropped"))
            .map(str::to_owned)
    });
    assert!(
        line.contains("queue=permanent") && line.contains("WARN"),
        "{line}"
    );
    assert!(
        here.ok(&["queue", "show", "permanent"])
            .contains("5 dead letters dropped by a limit")
    );
}
