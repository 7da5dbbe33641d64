//! The store of the fourth release: parked runs, events, deadlines, and the rows of its application's outbox.

use hourhand_harness::api::{ApiClient, api_of};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::released::answers::assert_holds;
use hourhand_harness::released::{FOURTH, assert_in_order, column, database, name_of};
use hourhand_harness::waiting::eventually;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::ends::Ends;
use super::workflows::{self, RUN_KINDS};
use crate::STORE;

mod receiver;

const ENDS: Ends = Ends {
    release: FOURTH,
    first_unsent_row: 8,
    is_recorded,
};

/// The jobs of other queues have ids that Hourhand has generated.
const NAMED_QUEUES: [&str; 4] = ["flow", "plain", "shop", "frozen"];

#[test]
fn stored_data_reads_unchanged_and_its_jobs_continue() {
    let stored = FOURTH.store(STORE);
    let here = workflows::deployment(FOURTH, &stored.store.url());
    FOURTH.assert_answers(&here, name_of(STORE));

    let receiver = receiver::start(database(&here));
    let runner = workflows::start_runner(&here, &receiver);
    let api = api_of(&runner, &here);

    enqueue_new_jobs(&here);
    resume_stored_jobs(&here);
    // Meanwhile, the jobs that must wait have the time to start by mistake.
    ENDS.wait_for_all_but(&here, &["far", "waiting", "twins"]);
    end_the_twins(&here);
    send_the_awaited_events(&here, &api);

    ENDS.wait_for_all_but(&here, &["sleeping-far", "deadline-far"]);
    // A retried run is briefly ready before it sleeps again.
    for id in ["flow-sleeping-far", "plain-sleeping-far"] {
        here.job_in(id, "scheduled");
    }

    ENDS.assert_as_released(&here);
    assert_step_keys(&here);
    assert_in_order(&here, &["flow-waiting", "flow-behind-waiting"]);
    assert_in_order(&here, &["plain-waiting", "plain-behind-waiting"]);
    assert_schedules_pass_their_settings(&here);

    FOURTH.assert_requests(&api, STORE, &format!("{}.api", name_of(STORE)));
}

fn is_recorded(job: &Value) -> bool {
    let id = job["id"].as_str().expect("an id");
    let is_named = NAMED_QUEUES.iter().any(|queue| job["queue"] == *queue);
    // Other events than `paid` report the end of a child to its run.
    let is_report = id.contains('@') && !id.ends_with("@paid");

    is_named && !is_report
}

/// The event `paid` for a run.
fn paid(kind: &str, run: &str, payload: &str) -> Value {
    workflows::event(kind, run, "paid", payload)
}

/// New jobs for the release's module and receiver, and events for runs that have ended.
fn enqueue_new_jobs(here: &Hourhand) {
    let steps = json!([
        {"write": "first"},
        {"sleep": ["rest", 0]},
        {"call": ["labels", 1, ["labels"]]},
        {"wait": ["paid", 1]},
    ]);
    let mut jobs = vec![
        json!({"kind": "flow", "id": "flow-new", "payload": steps}),
        paid("flow", "new", "at once"),
        json!({
            "kind": "app.facts",
            "id": "new-facts",
            "queue": "shop",
            "payload": {"text": "é", "whole": 9_007_199_254_740_993_u64},
            "meta": {"team": "shop"},
            "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "max_attempts": 3,
        }),
    ];

    for outcome in ["permanent", "retry", "snooze"] {
        let id = format!("new-{outcome}");
        jobs.push(json!({"kind": "app.answer", "id": id, "queue": "shop", "payload": outcome}));
    }
    for kind in RUN_KINDS {
        jobs.push(paid(kind, "done", "too late"));
    }
    here.enqueue_all(&jobs);
}

/// A retry doesn't shorten the sleep of a run.
fn resume_stored_jobs(here: &Hourhand) {
    here.ok(&["job", "edit", "expired-then-retried", "--deadline", "1h"]);
    here.ok(&["job", "retry", "expired-then-retried"]);
    here.ok(&["job", "retry", "flow-dead", "plain-dead"]);
    here.ok(&["job", "retry", "flow-sleeping-far", "plain-sleeping-far"]);
    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["queue", "resume", "frozen-labels"]);
}

fn end_the_twins(here: &Hourhand) {
    workflows::complete_the_newer_twin(here, "twins");

    // The cancel fails while a runner has claimed the newer twin to postpone it.
    eventually("the far twins are cancelled", || {
        here.run(&["job", "cancel", "twins-far"]);
        (here.job("twins-far")["state"] == "cancelled").then_some(())
    });
}

fn send_the_awaited_events(here: &Hourhand, api: &ApiClient) {
    here.ok(&["send", "flow", "flow-waiting", "paid", r#""by command""#]);

    let application = FOURTH.with_token(api, STORE, Some("application"));
    let event = paid("plain", "waiting", "by HTTP");
    let answer = application.post("/v1/jobs", &event.to_string());
    assert_eq!(answer.status, 201, "{}", answer.text);
}

/// Fails unless a step has the same idempotency key before and after the upgrade, and no other step has that key.
fn assert_step_keys(here: &Hourhand) {
    let retried = "select key from writes where job = 'plain-retrying' and step = 'charge'";
    let keys = column(here, retried);
    assert_eq!(keys.len(), 2);
    assert_eq!(keys[0], keys[1]);

    let shared = "select key from writes group by key having count(distinct job || step) > 1";
    assert_eq!(column(here, shared), [""; 0]);
}

fn assert_schedules_pass_their_settings(here: &Hourhand) {
    here.ok(&["cron", "resume", "steady"]);
    here.ok(&["cron", "trigger", "filed"]);

    for (schedule, key, deadline_hours) in [
        ("steady", "hourhand.ordering_key", 1),
        ("filed", "hourhand.limit_key", 1),
        ("once", "hourhand.ordering_key", 30_000 * 24),
    ] {
        let job = eventually(&format!("a job of {schedule} completes"), || {
            here.all_jobs(&["--queue", schedule, "--state", "completed"])
                .pop()
        });
        let settings = json!({
            "priority": "low",
            "max_attempts": 7,
            "meta": {"team": "sales", key: "report"},
        });
        assert_holds(schedule, &settings, &job);

        let slot = job["meta"].get("hourhand.scheduled_for");
        let slot = timestamp(slot.unwrap_or(&job["due_at"]));
        let deadline = timestamp(&job["deadline"]);
        // The slot is in whole seconds, and the deadline of a triggered job is not.
        let hours = deadline.duration_since(slot).as_hours();
        assert_eq!(hours, deadline_hours, "{job:#}");
    }
    here.ok(&["cron", "remove", "steady"]);
}

fn timestamp(value: &Value) -> Timestamp {
    let text = value.as_str().expect("a text");
    text.parse().expect("a timestamp")
}
