//! `hourhand doctor`: what it says of a store that is as it should be, and of one that somebody has damaged.

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::test_store::{
    SqliteFile, StoreKind, TestStore, on_both_stores, on_one_store,
};

on_both_stores! {
    a_sound_store_has_nothing_wrong
    lost_job_is_reported_and_reindexed
    orphaned_index_entries_are_quarantined
}

on_one_store! {
    Sqlite:
        due_jobs_that_cannot_start_are_reported;
}

/// Takes the job `lost` out of where it waits, and leaves the rest of it.
fn lose_place(store: &TestStore) {
    match store {
        TestStore::Redis(server) => {
            redis_admin::command(server, &["DEL", "hourhand:{0}:due:k:k:n"]);
        }
        TestStore::Sqlite(file) => {
            file.client()
                .execute("DELETE FROM waiting", [])
                .expect("waiting is a table");
        }
    }
}

/// Takes every job away, and leaves their places.
pub(super) fn lose_jobs(store: &TestStore) {
    match store {
        TestStore::Redis(server) => {
            redis_admin::command(server, &["DEL", "hourhand:{0}:jobs"]);
        }
        TestStore::Sqlite(file) => {
            file.client()
                .execute("DELETE FROM jobs", [])
                .expect("jobs is a table");
        }
    }
}

fn a_sound_store_has_nothing_wrong(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &["nonce"]);
    here.ok(&["enqueue", "nonce", "--id", "done"]);
    here.ok(&["enqueue", "nonce", "--delay", "1h"]);
    here.ok(&[
        "run",
        "--handlers",
        "handlers",
        "--until-idle",
        "--kinds",
        "other",
    ]);
    for args in [&["doctor"][..], &["doctor", "--repair"]] {
        let output = here.run(args);
        check(&output, 0, "");
        assert_eq!(text(&output.stderr), "");
        let last = text(&output.stdout)
            .lines()
            .last()
            .unwrap_or_default()
            .to_owned();
        assert!(last.contains("nothing is wrong"), "{output:?}");
    }
    let said = here.json(&["doctor"]);
    let items = said["items"].as_array().expect("a list");
    assert!(
        items
            .iter()
            .all(|item| item["severity"] == "warning" && item["fix"].is_string()),
        "{items:?}"
    );
    assert!(
        said["server"]["claim_median_ms"]
            .as_f64()
            .is_some_and(|ms| ms > 0.0),
        "{said:#}"
    );
    assert_eq!(said["cursor"], json!(null));
}

fn lost_job_is_reported_and_reindexed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "k", "a payload", "--id", "lost", "--delay", "1h"]);
    let mut before = here.job("lost");
    lose_place(&store);
    let output = here.run(&["doctor"]);
    check(
        &output,
        1,
        "1 found: doctor --repair repairs what it can, and deletes nothing",
    );
    assert!(
        text(&output.stdout).contains("\nlost-job: job lost of queue k: it waits"),
        "{output:?}"
    );
    let output = here.run(&["doctor", "--json"]);
    check(&output, 1, "");
    let found: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(
        (&found["items"][0]["check"], &found["items"][0]["repaired"]),
        (&json!("lost-job"), &json!(null))
    );
    let output = here.run(&["doctor", "--repair"]);
    check(&output, 0, "all 1 repaired");
    assert!(
        text(&output.stdout).contains("(put into its place)\n"),
        "{output:?}"
    );
    assert_eq!(here.job("lost"), before);
    // Lists do not ask what each job waits for.
    before["waits_for"] = json!(null);
    assert_eq!(here.all_jobs(&["--state", "scheduled"]), [before]);
}

fn orphaned_index_entries_are_quarantined(on: StoreKind) {
    let store = on.start();
    let mut here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "k", "--id", "x", "--delay", "1h"]);
    lose_jobs(&store);
    check(&here.run(&["doctor"]), 1, "2 found");
    let mended = here.json(&["doctor", "--repair"]);
    let items = mended["items"].as_array().unwrap();
    let damages = items.iter().filter(|item| item["severity"] == "error");
    let checks: Vec<_> = damages.map(|item| &item["check"]).collect();
    assert_eq!(checks, ["orphan-entry", "wrong-id"]);
    let output = here.run(&["doctor"]);
    check(
        &output,
        0,
        "warning: the store has 1 quarantined index entries",
    );
    assert!(
        text(&output.stdout).contains("nothing is wrong"),
        "{output:?}"
    );
    // What was set aside stays to be looked at.
    here.store.clear();
}

fn due_jobs_that_cannot_start_are_reported(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    here.ok(&["queue", "pause", "later"]);
    for [kind, queue] in [
        ["nonce", "later"],
        ["nonce", "later"],
        ["typo", "mixed"],
        ["nonce", "mixed"],
    ] {
        here.ok(&["enqueue", kind, "--queue", queue]);
    }
    let unserved = || {
        let said = here.json(&["doctor"]);
        let items = said["items"].as_array().expect("a list").iter();
        let word =
            |item: &serde_json::Value, name: &str| item[name].as_str().expect("text").to_owned();
        let told = items.filter(|item| item["check"] == "unserved");
        told.map(|item| ["place", "message", "fix"].map(|name| word(item, name)))
            .collect::<Vec<_>>()
    };
    here.counts("mixed", "its jobs are overdue", |q| q["overdue"] == 2);
    assert_eq!(
        unserved(),
        [[
            "runners",
            "none is live, and 4 jobs are due",
            "hourhand run"
        ]]
    );
    // It is no risk of the store's: a script may ask before it starts the first runner. A busy machine may be a risk.
    let strict = here.run(&["doctor", "--strict", "--json"]);
    let said: serde_json::Value = serde_json::from_slice(&strict.stdout).expect("JSON");
    let has_other = said["items"]
        .as_array()
        .expect("a list")
        .iter()
        .any(|item| item["check"] != "unserved");
    assert!(strict.status.success() || has_other, "{said:#}");
    let _runner = here.runner(&[]);
    here.counts("mixed", "the job with a handler ends", |q| {
        q["completed"] == 1
    });
    assert_eq!(
        unserved(),
        [
            [
                "queues",
                "2 jobs are due in paused queues: later",
                "hourhand queue resume later"
            ],
            [
                "kinds",
                "jobs are due, and no live runner has a handler for them, or takes their queue: typo",
                "`hourhand handler list` shows why a module is not loaded"
            ],
        ]
    );
}

#[test]
fn damaged_file_is_reported_and_cannot_be_repaired() {
    let file = SqliteFile::new();
    let mut here = Hourhand::new(&file.url(), &[]);
    here.enqueue_all(
        (0..50).map(|n| json!({"kind": "k", "id": format!("n{n}"), "payload": "x".repeat(3_000)})),
    );
    file.client()
        .query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))
        .expect("all is in the file");
    let mut bytes = std::fs::read(file.path()).expect("the file");
    let half = bytes.len() / 2;
    bytes[half..half + 20_000].fill(0xAB);
    std::fs::write(file.path(), bytes).expect("damaged");
    for args in [&["doctor"][..], &["doctor", "--repair"]] {
        let output = here.run(args);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(
            text(&output.stdout).contains("integrity: file "),
            "{output:?}"
        );
        assert!(text(&output.stdout).contains("keep a copy"), "{output:?}");
    }
    here.store.clear();
}

#[test]
fn a_store_that_is_away_is_no_finding() {
    let here = Hourhand::new(&format!("redis://127.0.0.1:{}", free_port()), &[]);
    check(&here.run(&["doctor"]), 5, "store unavailable");
    let here = Hourhand::new("sqlite://none.db", &[]);
    check(&here.run(&["doctor", "--repair"]), 5, "no such file");
}

#[test]
fn foreign_data_under_our_names_is_moved_aside_whole() {
    let redis = RedisServer::start();
    let here = Hourhand::new(&redis.url(), &[]);
    here.ok(&["enqueue", "k", "--id", "x", "--delay", "1h"]);
    for key in [
        "hourhand:{0}:paused",
        "hourhand:{0}:totals:odd",
        "hourhand:elsewhere",
    ] {
        redis_admin::command(&redis, &["SET", key, "somebody's"]);
    }
    let output = here.run(&["doctor"]);
    check(&output, 1, "1 found");
    let told = "\nwarning: unknown-name: key hourhand:{0}:totals:odd: ";
    assert!(text(&output.stdout).contains(told), "{output:?}");
    check(&here.run(&["doctor", "--repair"]), 0, "all 1 repaired");
    // What is in the way of none of ours is left alone.
    for key in [
        "hourhand:{0}:quarantine:paused",
        "hourhand:{0}:totals:odd",
        "hourhand:elsewhere",
    ] {
        let value = redis_admin::command(&redis, &["GET", key]);
        assert_eq!(
            redis::from_redis_value::<String>(value).expect("a string"),
            "somebody's",
            "{key}"
        );
    }
}
