//! `job list --ndjson`, whose lines `enqueue --ndjson` reads.

use std::fs;

use serde_json::{Value, json};

use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores!(an_export_names_the_keys_that_lose_their_order);

#[test]
fn exported_jobs_are_enqueued_with_the_same_payloads_and_options() {
    let (first, second) = (StoreKind::Sqlite.start(), StoreKind::Sqlite.start());
    let (source, target) = (
        Hourhand::new(&first.url(), &[]),
        Hourhand::new(&second.url(), &[]),
    );
    let payloads: [&[u8]; 7] = [
        br#"{"a": 1.0}"#,
        b"null",
        b"",
        b"text",
        b" 1",
        b"[\n]",
        b"\xff\x00",
    ];
    let enqueue = "enqueue mail --payload-file payload --queue q --delay 1h --deadline 2h --priority high \
        --max-attempts 9 --timeout 1500ms --ordering-key k --meta from=shop";
    for payload in payloads {
        fs::write(source.dir.path().join("payload"), payload).expect("a file");
        source.ok(&enqueue.split(' ').collect::<Vec<_>>());
    }
    let kept = |here: &Hourhand| -> Vec<Value> {
        let keys = "/id /kind /queue /priority /due_at /deadline /max_attempts /payload /payload_base64 \
            /meta/from /meta/hourhand.ordering_key";
        let parts = |job: &Value| {
            json!(
                keys.split(' ')
                    .map(|key| job.pointer(key))
                    .collect::<Vec<_>>()
            )
        };
        here.all_jobs(&[]).iter().map(parts).collect()
    };
    let before = kept(&source);
    source.ok(&["cron", "add", "rare", yearly(), "mail"]);

    let lines = source.ok(&["job", "list", "--ndjson"]);
    assert_eq!(lines.lines().count(), payloads.len(), "{lines}");
    fs::write(target.dir.path().join("jobs"), lines).expect("a file");
    target.ok(&["enqueue", "--ndjson", "jobs"]);
    assert_eq!(kept(&target), before);
    let again = target.ok(&["job", "list", "--ndjson"]);
    assert!(
        again.contains(r#""timeout":"1500ms""#) && again.contains(r#""payload":{"a": 1.0}"#),
        "{again}"
    );
}

#[test]
fn an_export_has_every_unfinished_job_and_event() {
    let (first, second) = (StoreKind::Redis.start(), StoreKind::Sqlite.start());
    let (source, target) = (
        Hourhand::new(&first.url(), &[]),
        Hourhand::new(&second.url(), &[]),
    );
    let jobs: Vec<_> = (0..1100)
        .map(|n| json!({"kind": "mail", "id": format!("m{n}")}).to_string())
        .collect();
    fs::write(source.dir.path().join("jobs"), jobs.join("\n")).expect("a file");
    source.ok(&["enqueue", "--ndjson", "jobs"]);
    source.ok(&["job", "cancel", "m0", "m1"]);
    source.ok(&["send", "mail", "m2", "paid"]);

    fs::write(
        target.dir.path().join("jobs"),
        source.ok(&["job", "list", "--ndjson"]),
    )
    .expect("a file");
    target.ok(&["enqueue", "--ndjson", "jobs"]);
    assert_eq!(
        target.ok(&["job", "list", "--ndjson"]).lines().count(),
        1099
    );
    target.ok(&["job", "show", "m2@paid"]);
    assert_eq!(
        source
            .ok(&["job", "list", "--ndjson", "--state", "cancelled"])
            .lines()
            .count(),
        2
    );
}

#[test]
fn an_export_has_a_last_job_after_its_whole_batch_or_fails() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let members = ["a", "b"].map(|id| json!({"kind": "mail", "id": id, "delay": "1h"}).to_string());
    fs::write(here.dir.path().join("jobs"), members.join("\n")).expect("a file");
    let enqueue = "enqueue --ndjson jobs --batch news --then report";
    here.ok(&Vec::from_iter(enqueue.split(' ')));
    let kinds = |lines: &str| -> Vec<Value> {
        let kind = |line| serde_json::from_str::<Value>(line).expect("JSON")["kind"].clone();
        lines.lines().map(kind).collect()
    };

    let whole = here.ok(&["job", "list", "--ndjson"]);
    assert_eq!(kinds(&whole), ["mail", "mail", "report"]);

    here.ok(&["job", "cancel", "a"]);
    let partial = here.run(&["job", "list", "--ndjson"]);
    check(
        &partial,
        1,
        "1 left out, because the lines lack jobs of the batch",
    );
    assert_eq!(kinds(&text(&partial.stdout)), ["mail"]);
}

#[test]
fn an_export_fails_for_a_job_whose_expires_in_would_count_again() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "mail", "--id", "code", "--expires-in", "1h"]);

    let output = here.run(&["job", "list", "--ndjson"]);
    check(
        &output,
        1,
        "would count again from the import, such as code",
    );
    assert_eq!(text(&output.stdout), "");
}

fn an_export_names_the_keys_that_lose_their_order(store: StoreKind) {
    let store = store.start();
    let here = Hourhand::patient(&store.url(), &["saga"]);
    here.manifest(
        "saga",
        "retry = { attempts = 2, base = '1h' }\nfleet.on_dead = 'hold'",
    );

    // The first job of each key fails, and holds the key. The second is due before or after a retry.
    let keys = [
        ("due", r#"[{"fail": 1}]"#, "0s"),
        ("soon", r#"[{"fail": 1}]"#, "20m"),
        ("later", r#"[{"fail": 1}]"#, "1d"),
        ("dead", r#"[{"fail_for_good": true}]"#, "0s"),
    ];
    for (key, actions, delay) in keys {
        here.ok(&[
            "enqueue",
            "errand",
            actions,
            "--ordering-key",
            key,
            "--id",
            key,
        ]);
        here.ok(&[
            "enqueue",
            "errand",
            "1",
            "--ordering-key",
            key,
            "--delay",
            delay,
        ]);
    }
    let before_any_start = here.run(&["job", "list", "--ndjson"]);
    assert_eq!(text(&before_any_start.stderr), "");

    let mut runner = here.runner(&[]);
    for (key, ..) in keys {
        eventually("the first job fails", || {
            here.job(key)["error"].is_object().then_some(())
        });
    }
    runner.stop();

    let export = here.run(&["job", "list", "--ndjson"]);
    check(&export, 0, "may lose its order");
    assert_eq!(text(&export.stdout).lines().count(), 7);

    let warnings = text(&export.stderr);
    for (key, ..) in keys {
        let is_named = warnings.contains(&format!("key {key} of queue errand"));
        assert_eq!(is_named, key != "later", "{key}: {warnings}");
    }
}
