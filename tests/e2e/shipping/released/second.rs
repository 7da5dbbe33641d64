//! The journals, shards, settings and HTTP API of the second release. tests/released/README.md describes the jobs in its stores.

use std::fs;

use serde_json::json;

use crate::stores::tls::certificates;
use hourhand_harness::api::api_of;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::second::{deployment, wait_for_the_candidate};
use hourhand_harness::released::{SECOND, VARIABLES};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{SqliteFile, StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_stored_journal_replays_the_same
    stored_tokens_get_the_answers_that_they_got
}

fn a_stored_journal_replays_the_same(on: StoreKind) {
    let stored = SECOND.store(on);
    let here = deployment(&stored.store.url());
    SECOND.copy("replay", &here.handlers(), &[]);
    SECOND.assert_answers(&here, "replay");
}

fn stored_tokens_get_the_answers_that_they_got(on: StoreKind) {
    let stored = SECOND.store(on);
    let here = deployment(&stored.store.url());
    let shop = MockHttpServer::start(|_| MockReply::status(200));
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
        || {
            let kinds = admin.get("/v1/runners").json()["items"][0]["kinds"].clone();
            let last = admin.get("/v1/schedules/steady").json()["last"].clone();
            (kinds.as_array()?.len() == 5 && last.is_object() && admin.get("/readyz").status == 200)
                .then_some(())
        },
    );
    SECOND.assert_requests(&admin, on, "api");
}

#[test]
fn jobs_in_shards_keep_their_ids_and_run() {
    let stored = SECOND.older_redis(
        "shards.rdb",
        &["--cluster-enabled", "yes", "--cluster-port", ""],
    );
    let TestStore::Redis(node) = &stored.store else {
        panic!("a Redis")
    };
    // The node has taken the slots of the three shards by itself.
    node.ask(&["CLUSTER", "DELSLOTS", "4657", "9719", "13907"]);
    node.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    node.wait_for_slots();
    let here = SECOND.deployment(&node.url());
    here.ok(&["store", "migrate"]);
    SECOND.assert_answers(&here, "shards");

    here.ok(&["queue", "resume", "orders"]);
    let _runner = here.runner(&[]);
    for n in 0..9 {
        assert_eq!(
            here.job_in(&format!("order-{n}"), "completed")["result"],
            n.to_string()
        );
    }
}

#[test]
fn settings_manifests_schedules_and_cases_with_every_key_mean_the_same() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["command"]);
    let directory = here.dir.path();
    let alerts = MockHttpServer::start(|_| MockReply::status(200));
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
    let job = here.job_in("one", "completed");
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
