//! What handlers end in, and what the record says of it: by the module `faults`, which serves many kinds.

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Sqlite:
        each_way_to_fail_has_its_reason_and_its_text
        dropped_dead_letters_are_counted_and_logged;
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
        "handlers=/",
        "concurrency=128",
        "memory_bytes=",
        "grace_ms=35000",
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
        let job = here.job_in(kind, "dead");
        assert_eq!(
            (&job["error"]["reason"], &job["attempt"]),
            (&json!(reason), &json!(1)),
            "{job:#}"
        );
        assert!(
            job["error"]["message"].as_str().unwrap().contains(words),
            "{job:#}"
        );
        let line = eventually("the runner logs it", || {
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
    assert_eq!(here.job_in("exit0", "completed")["attempt"], 1);
}

fn dropped_dead_letters_are_counted_and_logged(on: StoreKind) {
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
    let counts = here.counts("permanent", "all end", |q| {
        q["dead"] == 3 && q["dead_dropped_total"] == 5 && q["failed_total"] == 8
    });
    assert_eq!(counts["enqueued_total"], 8, "{counts:#}");
    let line = eventually("the runner tells of it", || {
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
