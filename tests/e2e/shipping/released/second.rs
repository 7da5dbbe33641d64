//! The data, settings and HTTP API of the second release. tests/released/README.md describes the jobs in its stores.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use super::fixtures::{SECOND, SOON, VARIABLES, assert_in_order, name_of};
use crate::stores::tls::certificates;
use hourhand_harness::api::api_of;
use hourhand_harness::backing::{Backing, SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::web::{Reply, Web};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    what_was_stored_is_shown_as_it_was_and_goes_on
    a_stored_journal_replays_the_same
    stored_tokens_get_the_answers_and_the_metrics_that_they_got
}

/// The deployment that wrote the stores.
fn deployment(store: &str) -> Hourhand {
    let here = SECOND.deployment(store);
    SECOND.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
    // The candidate of the canary is the stable module with an empty custom section.
    let stable = fs::read(here.handlers().join("echo.wasm")).expect("a module");
    fs::write(
        here.handlers().join("echo.next.wasm"),
        [&stable[..], b"\0\x05\x04next"].concat(),
    )
    .expect("a file");
    here
}

/// Waits until a runner has both versions of `echo`.
fn wait_for_the_candidate(here: &Hourhand) {
    eventually("the runner loads the candidate", SOON, || {
        (here.json(&["handler", "canary", "echo"])["runners_with_it"] == 1).then_some(())
    });
}

fn what_was_stored_is_shown_as_it_was_and_goes_on(on: StoreKind) {
    let stored = SECOND.store(on);
    let here = deployment(&stored.store.url());
    SECOND.assert_answers(&here, name_of(on));

    here.ok(&["spool", "drain", "--all", "--spool-dir", "spool"]);
    SECOND.assert_answers(&here, "spool");
    here.ok(&["queue", "resume", "frozen"]);
    let _runner = here.runner_with(&[], &VARIABLES);

    assert_in_order(&here, &["ordered-1", "ordered-2", "ordered-3", "ordered-4"]);
    assert_in_order(&here, &["limited-1", "limited-2", "limited-3"]);
    assert_in_order(&here, &["spooled-1", "spooled-2"]);
    assert_eq!(
        here.job("held")["state"],
        "blocked",
        "a dead letter holds its key"
    );
    here.ok(&["dead", "delete", "holder"]);
    here.job_in("held", "completed", SOON);

    let last = here.job_in("batch-last", "completed", SOON);
    let numbers: Value =
        serde_json::from_str(last["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(
        numbers,
        json!({"batch": "import", "jobs": 5, "completed": 3, "dead": 1, "cancelled": 1})
    );

    assert_eq!(
        here.job_in("expired", "cancelled", SOON)["error"]["reason"],
        "expired"
    );
    here.job_in("expires-late", "completed", SOON);
    for (id, queue, result) in [
        ("id-long", "echo", "kept"),
        ("id-ended", "frozen", "created"),
    ] {
        here.job_in(id, "completed", SOON);
        assert_eq!(
            here.json(&["enqueue", "echo", "--id", id, "--queue", queue])["result"],
            result,
            "{id}"
        );
    }

    // The store has ten jobs of this schedule.
    here.counts("steady", "the schedule fires", SOON, |counts| {
        counts["completed_total"].as_u64() > Some(10)
    });
    assert_eq!(
        here.json(&["queue", "show", "resting"])["completed_total"],
        0,
        "its schedule is paused"
    );

    wait_for_the_candidate(&here);
    let mut versions = BTreeSet::new();
    eventually("both versions of the canary run jobs", SOON, || {
        let id = here.json(&["enqueue", "echo"])["id"].clone();
        let job = here.job_in(id.as_str().expect("an id"), "completed", SOON);
        versions.insert(job["handler"].to_string());
        (versions.len() == 2).then_some(())
    });
}

fn a_stored_journal_replays_the_same(on: StoreKind) {
    let stored = SECOND.store(on);
    let here = deployment(&stored.store.url());
    SECOND.copy("replay", &here.handlers(), &[]);
    SECOND.assert_answers(&here, "replay");
}

fn stored_tokens_get_the_answers_and_the_metrics_that_they_got(on: StoreKind) {
    let stored = SECOND.store(on);
    let here = deployment(&stored.store.url());
    let shop = Web::start(|_| Reply::status(200));
    // With these grants, the list of handlers has all of its keys.
    SECOND.copy(
        "grants",
        &here.handlers(),
        &[("@PORT@", &shop.port().to_string())],
    );
    here.install("fetch", "fetch");
    here.install("promised", "promised");
    let runner = here.runner_with(&["--http", "127.0.0.1:0"], &VARIABLES);
    let admin = SECOND.with_token(&api_of(&runner, &here), on, Some("admin"));

    wait_for_the_candidate(&here);
    eventually(
        "all modules are loaded, and a job of a schedule has ended",
        SOON,
        || {
            let kinds = admin.get("/v1/runners").json()["items"][0]["kinds"].clone();
            let last = admin.get("/v1/schedules/steady").json()["last"].clone();
            (kinds.as_array()?.len() == 5 && last.is_object() && admin.get("/readyz").status == 200)
                .then_some(())
        },
    );
    SECOND.assert_requests(&admin, on);
    SECOND.assert_metrics(&admin);
}

#[test]
fn jobs_in_shards_keep_their_ids_and_run() {
    let stored = SECOND.redis(
        "shards.rdb",
        &["--cluster-enabled", "yes", "--cluster-port", ""],
    );
    let Backing::Redis(node) = &stored.store else {
        panic!("a Redis")
    };
    // The node has taken the slots of the three shards by itself.
    node.ask(&["CLUSTER", "DELSLOTS", "4657", "9719", "13907"]);
    node.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    node.wait_for_slots();
    let here = SECOND.deployment(&node.url());
    SECOND.assert_answers(&here, "shards");

    here.ok(&["queue", "resume", "orders"]);
    let _runner = here.runner(&[]);
    for n in 0..9 {
        assert_eq!(
            here.job_in(&format!("order-{n}"), "completed", SOON)["result"],
            n.to_string()
        );
    }
}

#[test]
fn settings_manifests_schedules_and_cases_with_every_key_mean_the_same() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["command"]);
    let (directory, alerts) = (here.dir.path(), Web::start(|_| Reply::status(200)));
    let blanks = [
        ("@DIR@", directory.to_str().expect("a path")),
        ("@PORT@", &alerts.port().to_string()),
    ];
    SECOND.copy("files", directory, &blanks);
    SECOND.copy(
        "handlers/echo.wasm",
        &here.handlers().join("echo.wasm"),
        &[],
    );
    fs::copy(
        guest("promised"),
        directory.join("cases/module/promised.wasm"),
    )
    .expect("a copy");
    fs::create_dir(directory.join("out")).expect("a directory");
    certificates(directory);

    here.ok(&["enqueue", "command", "do variables", "--id", "one"]);
    let mut runner = here.runner_with(&[], &VARIABLES);
    let job = here.job_in("one", "completed", SOON);
    assert_eq!(
        (&job["runner"], &job["max_attempts"]),
        (&json!("every-key"), &json!(8))
    );
    let variables = job["result"].as_str().expect("a result");
    assert!(
        variables.contains("MODE=live") && variables.contains("ZONE=UTC"),
        "{variables}"
    );
    eventually(
        "the runner stores the schedules and loads both modules",
        SOON,
        || {
            let schedules = here.json(&["cron", "list"])["items"].as_array()?.len();
            let kinds = here.json(&["runner", "list"])["items"][0]["kinds"]
                .as_array()?
                .len();
            (schedules == 2 && kinds == 2).then_some(())
        },
    );
    runner.stop();
    SECOND.assert_answers(&here, "files");
}
