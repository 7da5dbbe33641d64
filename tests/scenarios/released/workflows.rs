//! The application of the fourth and the fifth release: workflows, an outbox table, and a receiver of webhooks.

use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::released::ReleaseFixture;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::waiting::eventually;
use serde_json::{Value, json};

use crate::STORE;

/// Both kinds have the same module and the same runs. Only `flow` writes receipts.
pub(super) const RUN_KINDS: [&str; 2] = ["flow", "plain"];

pub(super) const WEBHOOK_SECRET: &str = "whsec_dGhlIG5ldyBtYWRlLXVwIGtleSBvZiB0aGUgdGVzdHM=";

/// The deployment that wrote the stores. Its lease is long, because a step of `plain` writes again if its runner counts as lost.
pub(super) fn deployment(release: ReleaseFixture, store: &str) -> Hourhand {
    let here = Hourhand::patient(store, &[]);
    let plain = here.handlers().join("plain.wasm");

    release.copy("hourhand.toml", &here.dir.path().join("hourhand.toml"), &[]);
    release.copy("handlers", &here.handlers(), &[]);
    release.copy("handlers/flow.wasm", &plain, &[]);
    release.restore_database(&here, STORE);
    here
}

/// Starts a runner that has an API, and posts its webhooks to `receiver`.
pub(super) fn start_runner(here: &Hourhand, receiver: &MockHttpServer) -> Runner {
    let variables = [
        ("HOURHAND_WEBHOOK_URL", &*receiver.url("/")),
        ("HOURHAND_WEBHOOK_SECRET", WEBHOOK_SECRET),
    ];
    here.runner_with(&["--http", "127.0.0.1:0"], &variables)
}

/// An event for the run `KIND-RUN`.
pub(super) fn event(kind: &str, run: &str, name: &str, payload: &str) -> Value {
    json!({"kind": kind, "to": format!("{kind}-{run}"), "event": name, "payload": payload})
}

/// Twins are two jobs with one id. The newer job waits until the older job has ended.
pub(super) fn complete_the_newer_twin(here: &Hourhand, id: &str) {
    eventually("the newer twin completes", || {
        let state = here.job(id)["state"].clone();
        // The runner postpones a newer twin for up to 30 s at a time.
        if state == "scheduled" {
            here.run(&["job", "reschedule", id, "--delay", "0s"]);
        }
        (state == "completed").then_some(())
    });
}

/// The reply of a receiver that has completed its job.
pub(super) fn completed(result: &Value) -> MockReply {
    let headers = vec![
        ("Hourhand-Outcome", "completed".to_owned()),
        ("Content-Type", "application/json".to_owned()),
    ];
    MockReply::Plain(200, headers, result.to_string().into())
}
