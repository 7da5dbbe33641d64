//! The store of the sixth release, as a killed runner has left it: commits in doubt, deferred cancels, leases, and a release with a canary.

use std::collections::BTreeMap;

use hourhand_harness::api::api_of;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{FIFTH, SIXTH, assert_in_order, column, name_of};
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

use super::ends::Ends;
use super::workflows::{WEBHOOK_SECRET, completed};
use crate::STORE;

const ENDS: Ends = Ends {
    release: SIXTH,
    first_unsent_row: 2,
    // Only the stored release has handlers for these kinds.
    is_recorded: |job| job["kind"] != "greet" && job["kind"] != "echo",
};

/// These jobs are due in 2090.
const FAR_JOBS: [&str; 2] = ["retrying-far", "yearly"];

#[test]
fn stored_data_reads_unchanged_and_its_jobs_continue() {
    let stored = SIXTH.store(STORE);
    let application = MockHttpServer::start(reply);
    let here = deployment(&stored.store.url());
    install_handlers(&here, &application);
    SIXTH.assert_answers(&here, name_of(STORE));
    assert_ids_stay_taken(&here);

    let variables = [
        ("WEBHOOK_SECRET", WEBHOOK_SECRET),
        // One metric exists only while traces are exported.
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*application.url("")),
    ];
    let runner = here.runner_with(&["--http", "127.0.0.1:0"], &variables);

    here.ok(&["job", "cancel", "doubt-cancelled-later"]);
    here.ok(&["job", "retry", "doubt-dead"]);
    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["queue", "resume", "crashed"]);
    send_the_awaited_event(&here);

    ENDS.wait_for_all_but(&here, &FAR_JOBS);
    ENDS.assert_as_released(&here);
    assert_eq!(column(&here, "select state from orders"), ["closed"]);
    assert_keys_and_the_batch_held(&here);
    assert_webhook_ids(&application);

    let admin = SIXTH.with_token(&api_of(&runner, &here), STORE, Some("admin"));
    SIXTH.assert_metrics(&admin, "metrics.txt");
}

#[test]
fn the_stored_release_serves_with_its_canary() {
    let stored = SIXTH.store(STORE);
    let here = deployment(&stored.store.url());
    let command = here.command(&["run", "--handlers-from", "store", "--http", "127.0.0.1:0"]);
    let runner = here.spawn_logged(command, |command| {
        command.env("WEBHOOK_SECRET", WEBHOOK_SECRET);
    });
    let api = api_of(&runner, &here);

    assert_eq!(version_of(&here, "greeted"), "without a semicolon");
    assert_eq!(here.job_in("echoed", "completed")["result"], "hello");
    // The manifest has `on_limit = "permanent"`.
    assert_eq!(here.job_in("over-the-limit", "dead")["attempt"], 1);

    for version in ["candidate", "stable"] {
        eventually(&format!("the {version} version runs a job"), || {
            let enqueued = here.json(&["enqueue", "tried"]);
            let id = enqueued["id"].as_str().expect("an id");
            (version_of(&here, id) == version).then_some(())
        });
    }
    SIXTH.assert_metrics(&api, "canary-metrics.txt");
}

/// The settings and the database. The lease is long, because a job of `quick` writes again if its runner counts as lost.
fn deployment(store: &str) -> Hourhand {
    let here = Hourhand::patient(store, &[]);
    SIXTH.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
    SIXTH.restore_database(&here, STORE);
    here
}

fn install_handlers(here: &Hourhand, application: &MockHttpServer) {
    let handlers = here.handlers();
    let port = application.port().to_string();

    SIXTH.copy("handlers", &handlers, &[("@PORT@", &port)]);
    SIXTH.copy("handlers/script.wasm", &handlers.join("quick.wasm"), &[]);
    FIFTH.copy("handlers/flow.wasm", &handlers.join("flow.wasm"), &[]);
}

/// The application accepts probes and traces. Its proxy answers 502 for the job that crashes it.
fn reply(request: &ReceivedRequest) -> MockReply {
    match webhook_job(request) {
        Some(job) if job["payload"] == "crash" => MockReply::status(502),
        _ => completed(&json!("done")),
    }
}

/// `None` for a probe or a trace.
fn webhook_job(request: &ReceivedRequest) -> Option<Value> {
    let has_job = request.target == "/hook" && !request.body.is_empty();
    has_job.then(|| serde_json::from_slice(&request.body).expect("JSON"))
}

/// Retention has removed the jobs `remembered-…`, and `doubt-written` is past its deadline.
fn assert_ids_stay_taken(here: &Hourhand) {
    for (kind, queue, id) in [
        ("fleeting", "fleeting", "remembered-1"),
        ("fleeting", "fleeting", "remembered-2"),
        ("quick", "shop", "long-history"),
        ("quick", "shop", "failed-twice"),
        ("script", "crashed", "doubt-written"),
        ("script", "leased", "leased-written"),
    ] {
        let job = ["enqueue", kind, "--id", id, "--queue", queue];
        let enqueued = here.json(&[&job[..], &["--on-conflict", "keep"]].concat());
        assert_eq!(enqueued["result"], "kept", "{id}");
    }
}

/// The run `parked` has taken one `price` event, and waits for a second.
fn send_the_awaited_event(here: &Hourhand) {
    assert_eq!(here.job("parked")["state"], "scheduled");

    let event = ["send", "flow", "parked", "price", r#""after the upgrade""#];
    here.ok(&[&event[..], &["--event-id", "2"]].concat());
}

fn assert_keys_and_the_batch_held(here: &Hourhand) {
    assert_in_order(here, &["ordered-1", "ordered-2", "ordered-3"]);
    assert_in_order(here, &["limited-1", "limited-2"]);
    assert_in_order(here, &["leased-with-key", "behind-leased"]);
    assert_in_order(here, &["member-waiting", "batch-last"]);
    assert_in_order(here, &["leased-unwritten", "batch-last"]);
}

/// Each job has had its free request after a 502. So it gets only one more, with the `Webhook-Id` that the release has sent.
fn assert_webhook_ids(application: &MockHttpServer) {
    let mut ids: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for request in application.requests() {
        let Some(job) = webhook_job(&request) else {
            continue;
        };
        let job_id = job["id"].as_str().expect("an id");
        let webhook_id = request.header("webhook-id").expect("a Webhook-Id");
        ids.entry(job_id.into())
            .or_default()
            .push(webhook_id.into());
    }

    let known = SIXTH.json(&format!("{}.known.json", name_of(STORE)));
    assert_eq!(json!(ids), known["webhook_ids"]);
}

/// Waits for a job of the stored release, whose `.sql` files return their version.
fn version_of(here: &Hourhand, id: &str) -> Value {
    let job = here.job_in(id, "completed");
    let result = job["result"].as_str().expect("a result");
    let result: Value = serde_json::from_str(result).expect("JSON");
    result["rows"][0]["version"].clone()
}
