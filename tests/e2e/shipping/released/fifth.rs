//! The records that runners of the fifth release keep: rolled-back versions, the last start on a Redis, and the counts of a minute.

use std::collections::BTreeMap;
use std::path::PathBuf;

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::{
    FIFTH, FIFTH_ROLLBACK, copy_last_start, database, name_of, short_hash,
};
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

on_both_stores! {
    the_stored_counts_of_a_minute_show_the_same_problems
}

/// The reasons for which the counted jobs have failed.
const REASONS: [&str; 3] = ["error", "panic", "decode"];

/// A deploy has deleted the `.pin` file of the rollback, and the handlers directory still has the bad version.
#[test]
fn a_rolled_back_version_serves_only_after_unpin() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    FIFTH_ROLLBACK.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
    FIFTH_ROLLBACK.copy("handlers", &here.handlers(), &[]);
    FIFTH_ROLLBACK.copy("kept", &kept_versions_directory(&here), &[]);
    // The handler's database must exist.
    drop(database(&here));
    FIFTH_ROLLBACK.assert_answers(&here, "versions");

    // The metrics have a problem for the ignored file, and one for this mistyped kind.
    here.ok(&["enqueue", "great", "--delay", "1h"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    assert_eq!(serving_version(&here), "good");
    FIFTH_ROLLBACK.assert_metrics(&api, "metrics.txt");

    here.ok(&["handler", "unpin", "greet"]);
    eventually("the directory's version serves", || {
        (serving_version(&here) == "bad").then_some(())
    });
}

/// The release names this directory after the path of the handlers.
fn kept_versions_directory(here: &Hourhand) -> PathBuf {
    let command = here.command(&[]);
    let cache = command
        .get_envs()
        .find(|(name, _)| *name == "HOURHAND_CACHE_DIR")
        .and_then(|(_, value)| value)
        .expect("a cache directory");

    let handlers = here.handlers().canonicalize().expect("a directory");
    let name = short_hash(handlers.to_str().expect("a path"));
    PathBuf::from(cache).join("versions").join(name)
}

/// Runs a job of the kind `greet`, which returns its handler's version.
fn serving_version(here: &Hourhand) -> Value {
    let enqueued = here.json(&["enqueue", "greet"]);
    let id = enqueued["id"].as_str().expect("an id");
    let job = here.job_in(id, "completed");

    let result = job["result"].as_str().expect("a result");
    let result: Value = serde_json::from_str(result).expect("JSON");
    result["rows"][0]["version"].clone()
}

#[test]
fn the_record_of_a_later_start_reveals_a_restored_redis() {
    let stored = FIFTH.store(StoreKind::Redis);
    let here = Hourhand::new(&stored.store.url(), &[]);
    copy_last_start(FIFTH, "later-start.json", &here, &stored.store);

    super::acknowledge_the_loss_that_a_runner_finds(&here);
}

fn the_stored_counts_of_a_minute_show_the_same_problems(on: StoreKind) {
    // Only recent counts make a problem, so an answer is valid only in the minute that has the counts.
    let problems = eventually("`stats` answers within the minute", || {
        let stored = FIFTH.store(on);
        let here = Hourhand::new(&stored.store.url(), &[]);
        let counts = FIFTH.text(&format!("minutes/{}.txt", name_of(on)));

        let minute = current_minute();
        put_counts(&stored.store, minute, &counts);
        let problems = problems(&here);
        (current_minute() == minute).then_some(problems)
    });

    assert_holds(
        "problems",
        &FIFTH.json("minutes/problems.json"),
        &json!(problems),
    );
}

fn current_minute() -> u64 {
    hourhand_core::clock::wall_ms() / 60_000
}

/// Writes the counts where the release would, before today's binary opens the store.
fn put_counts(store: &TestStore, minute: u64, counts: &str) {
    match store {
        TestStore::Sqlite(file) => {
            let insert =
                "insert into minutes (ns, minute, counts) select ns, ?, ? from minutes limit 1";
            let minute = i64::try_from(minute).expect("a minute");
            let inserted = file.client().execute(insert, (minute, counts));
            assert_eq!(inserted.expect("an insert"), 1);
        }
        TestStore::Redis(server) => {
            let key = format!("hourhand:minutes:{{0}}:{minute}");
            server.ask(&["SET", &key, counts, "EX", "3600"]);
        }
    }
}

/// The problems of `stats`, in the form of minutes/problems.json.
fn problems(here: &Hourhand) -> BTreeMap<String, Value> {
    let stats = here.json(&["stats"]);

    let mut problems = BTreeMap::new();
    for problem in stats["problems"].as_array().expect("problems") {
        let cause = problem["cause"].as_str().expect("a cause");
        let Some(kind) = problem["kinds"][0].as_str() else {
            continue;
        };

        let summary = json!({
            "state": problem["state"],
            "size": problem["size"],
            "reasons": reasons_of(problem),
        });
        problems.insert(format!("{cause} of {kind}"), summary);
    }
    problems
}

/// A problem has the reason of failures only as a word in its text.
fn reasons_of(problem: &Value) -> BTreeMap<&'static str, bool> {
    let text = format!("{} {}", problem["summary"], problem["detail"]);
    let words: Vec<&str> = text.split(|c: char| !c.is_alphanumeric()).collect();

    let reasons = REASONS.map(|reason| (reason, words.contains(&reason)));
    BTreeMap::from(reasons)
}
