//! The store of the fifth release: events with ids, markers of changed code, the results of outbox rows, and webhooks that may have run.

use hourhand_harness::api::{ApiClient, api_of};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::{FIFTH, copy_last_start, database, name_of};
use hourhand_harness::servers::mock_http::MockHttpServer;
use hourhand_harness::test_store::StoreKind;
use serde_json::{Value, json};

use super::ends::Ends;
use super::workflows::{self, RUN_KINDS, event};
use crate::STORE;

mod receiver;

const ENDS: Ends = Ends {
    release: FIFTH,
    first_unsent_row: 3,
    is_recorded: |_| true,
};

#[test]
fn stored_data_reads_unchanged_and_its_jobs_continue() {
    let stored = FIFTH.store(STORE);
    let here = workflows::deployment(FIFTH, &stored.store.url());
    if STORE == StoreKind::Redis {
        copy_last_start(FIFTH, "last-start.json", &here, &stored.store);
    }
    FIFTH.assert_answers(&here, name_of(STORE));

    let receiver = MockHttpServer::start(receiver::reply);
    let runner = workflows::start_runner(&here, &receiver);
    let api = api_of(&runner, &here);

    enqueue_new_jobs(&here);
    here.ok(&["job", "retry", "flow-thrown", "plain-thrown"]);
    // Meanwhile, the jobs that must wait have the time to start by mistake.
    ENDS.wait_for_all_but(&here, &["far", "queued", "handed-over", "debounced"]);

    here.ok(&["queue", "resume", "frozen"]);
    repeat_stored_events(&here);
    send_the_awaited_events(&here, &api);
    here.ok(&["job", "wake", "flow-woken-far"]);
    here.ok(&["job", "wake", "plain-woken-far"]);
    workflows::complete_the_newer_twin(&here, "debounced");

    ENDS.wait_for_all_but(&here, &[]);
    ENDS.assert_as_released(&here);
    assert_restored_run_has_its_steps(&here);
    assert_no_new_loss_of_data(&here);
    receiver::assert_no_second_free_request(&receiver);

    FIFTH.assert_requests(&api, STORE, &format!("{}.api", name_of(STORE)));
}

fn event_with_id(kind: &str, run: &str, name: &str, id: &str, payload: &str) -> Value {
    let mut event = event(kind, run, name, payload);
    event["event_id"] = json!(id);
    event
}

/// Both handlers use the SQL parameters and functions that the release has added.
fn enqueue_new_jobs(here: &Hourhand) {
    let report = json!({"ids": [2, 5], "square": 6.25, "text": "abc", "price": 12.5});
    let jobs = [
        json!({"kind": "values", "id": "new-values", "queue": "shop", "payload": null}),
        json!({"kind": "report", "id": "new-report", "queue": "shop", "payload": report}),
    ];
    here.enqueue_all(&jobs);
}

/// The release has delivered events with these ids, so the runs must ignore them.
fn repeat_stored_events(here: &Hourhand) {
    for kind in RUN_KINDS {
        for (run, id) in [("queued", "1"), ("queued", "3"), ("handed-over", "1")] {
            here.enqueue_all(&[event_with_id(kind, run, "price", id, "a repeat")]);
            here.job_in(&format!("{kind}-{run}@price@{id}"), "completed");
        }
    }
}

/// Sends events with ids in each way: as lines of JSON, as rows of the outbox, by `send`, and by HTTP.
fn send_the_awaited_events(here: &Hourhand, api: &ApiClient) {
    for kind in RUN_KINDS {
        let line = event_with_id(kind, "handed-over", "price", "3", "number 3");
        here.enqueue_all(&[line]);

        let row = event_with_id(kind, "queued", "price", "6", "by the package");
        let insert = "insert into hourhand_outbox (job) values (?)";
        database(here)
            .execute(insert, [row.to_string()])
            .expect("a row");
    }

    let payload = r#""by command""#;
    here.ok(&[
        "send",
        "flow",
        "flow-any-far",
        "cancelled",
        payload,
        "--event-id",
        "1",
    ]);

    let admin = FIFTH.with_token(api, STORE, Some("admin"));
    let body = event_with_id("plain", "any-far", "cancelled", "1", "by HTTP");
    let answer = admin.post("/v1/jobs", &body.to_string());
    assert_eq!(answer.status, 201, "{}", answer.text);
}

/// The store has lost the event of this run. Only its receipt shows that the wait didn't time out.
fn assert_restored_run_has_its_steps(here: &Hourhand) {
    let run = here.job("flow-restored");
    let steps = run["steps"].as_array().expect("steps");

    let states: Vec<Value> = steps
        .iter()
        .map(|step| json!([step["name"], step["state"]]))
        .collect();
    assert_eq!(
        json!(states),
        json!([["first", "completed"], ["price", "completed"]])
    );
}

/// The store has had one loss of data, which an operator has acknowledged.
fn assert_no_new_loss_of_data(here: &Hourhand) {
    let stats = here.json(&["stats"]);
    for problem in stats["problems"].as_array().expect("problems") {
        assert_ne!(problem["cause"], "data_lost", "{problem:#}");
    }
}
