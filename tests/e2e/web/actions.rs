//! The actions of operators are events, from the command line, the API and the dashboard.

use std::collections::BTreeMap;

use super::dashboard::Browser;
use hourhand_harness::api::{ApiClient, dashboard_with_api};
use hourhand_harness::calendar::{YEARLY, split_command, yearly};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    each_change_by_a_command_is_an_event
    each_change_over_http_is_an_event_with_its_token
}

/// Each command, with the text and the count of its event. Those without a text leave none.
const COMMANDS: &[(&str, &str, u64)] = &[
    ("queue pause mail", "queue mail paused", 1),
    ("queue pause mail", "", 0),
    ("queue resume mail", "queue mail resumed", 1),
    ("job reschedule a --delay 2h", "", 0),
    ("job cancel a", "", 0),
    ("job edit a s3cret", "job a in queue mail edited", 1),
    ("job retry a", "job a in queue mail requeued", 1),
    ("job delete a b", "job b in queue mail deleted", 2),
    ("queue purge mail --yes", "jobs in queue mail purged", 2),
    ("dead retry --all", "", 0),
    (
        "cron add tick {yearly} tick s3cret",
        "schedule tick added",
        1,
    ),
    ("cron add tick {yearly} tick s3cret", "", 0),
    ("cron pause tick", "schedule tick paused", 1),
    ("cron resume tick", "schedule tick resumed", 1),
    ("cron resume tick", "", 0),
    ("cron trigger tick", "schedule tick triggered", 1),
    ("cron remove tick", "schedule tick removed", 1),
    (
        "state set users s3cret s3cret",
        "state in bucket users set",
        1,
    ),
    (
        "state delete users --yes",
        "state in bucket users deleted",
        1,
    ),
    ("token add ci --role read", "token ci added", 1),
    ("token revoke ci", "token ci revoked", 1),
];

/// Commands whose events need more than a store, such as a runner or a database.
const RECORDED_TOO: &str = "dead delete, deploy abort, deploy promote, deploy rollback, doctor, events ack, handler canary, \
    handler pin, handler rollback, handler unpin, job wake, outbox delete, outbox retry, outbox take, shards buckets, shards set";
/// Commands that are no actions of operators on this store, besides each `list`, `show` and `check`.
const NO_ACTIONS: &str = "alerts test, api, batch delete, bench, completions, cron next, dashboard, database schema, deploy key, \
    dev, enqueue, handler new, handler build, handler upgrade, handler run, handler snapshot, handler test, handler versions, init, job logs, job replay, \
    man-pages, plan, run, send, spool delete, spool drain, state get, stats, store copy, store migrate, store reopen, watch";

/// Each request, with its body and the text of its event.
const REQUESTS: &[(&str, &str, &str)] = &[
    ("POST /v1/jobs", r#"{"kind": "other"}"#, ""),
    ("POST /v1/jobs/{id}/reschedule?delay=2h", "", ""),
    ("POST /v1/jobs/{id}/cancel", "", ""),
    (
        "POST /v1/jobs/{id}/edit",
        r#"{"payload": "s3cret"}"#,
        "job a in queue mail edited",
    ),
    (
        "POST /v1/jobs/{id}/retry",
        "",
        "job a in queue mail requeued",
    ),
    ("DELETE /v1/jobs/{id}", "", "job a in queue mail deleted"),
    (
        "POST /v1/bulk?action=cancel&kind=other&state=ready,blocked",
        "",
        "jobs of kind other cancelled",
    ),
    ("POST /v1/queues/{queue}/pause", "", "queue mail paused"),
    ("POST /v1/queues/{queue}/resume", "", "queue mail resumed"),
    (
        "POST /v1/schedules",
        r#"{"name": "tick", "cron": "{yearly}"}"#,
        "schedule tick added",
    ),
    (
        "POST /v1/schedules/{name}/pause",
        "",
        "schedule tick paused",
    ),
    (
        "POST /v1/schedules/{name}/resume",
        "",
        "schedule tick resumed",
    ),
    (
        "POST /v1/schedules/{name}/trigger",
        "",
        "schedule tick triggered",
    ),
    ("DELETE /v1/schedules/{name}", "", "schedule tick removed"),
    ("POST /v1/sign-in", "", ""),
];

/// The count of each action, by its text, of the operators whose names have this part.
pub(crate) fn actions(here: &Hourhand, by: &str) -> BTreeMap<String, u64> {
    let events = here.json(&["events", "--only", "action"]);
    assert!(!events.to_string().contains("s3cret"), "{events}");
    let own = events["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|it| it["by"].as_str().unwrap().contains(by));
    own.map(|it| {
        (
            it["text"].as_str().unwrap().to_owned(),
            it["count"].as_u64().unwrap(),
        )
    })
    .collect()
}

fn counted<'a>(events: impl IntoIterator<Item = (&'a str, u64)>) -> BTreeMap<String, u64> {
    events
        .into_iter()
        .filter(|(text, _)| !text.is_empty())
        .map(|(text, n)| (text.to_owned(), n))
        .collect()
}

fn with_jobs(store: &str) -> Hourhand {
    let here = Hourhand::patient(store, &[]);
    for id in ["a", "b", "c", "d"] {
        here.ok(&["enqueue", "mail", "--id", id, "--delay", "1h"]);
    }
    here
}

fn each_change_by_a_command_is_an_event(on: StoreKind) {
    let store = on.start();
    let here = with_jobs(&store.url());
    for (command, ..) in COMMANDS {
        here.ok(&split_command(command));
    }
    assert_eq!(
        here.run(&["token", "revoke", "nobody"]).status.code(),
        Some(3)
    );
    // A command that fails for one job has still changed the other.
    here.ok(&["enqueue", "sms", "--id", "e"]);
    assert_eq!(
        here.run(&["job", "delete", "e", "missing"]).status.code(),
        Some(3)
    );
    let expected = COMMANDS.iter().map(|&(_, text, count)| (text, count));
    assert_eq!(
        actions(&here, "@"),
        counted(expected.chain([("job e in queue sms deleted", 1)]))
    );
}

#[test]
fn each_command_is_known_as_an_action_or_as_none() {
    let mut commands = Vec::new();
    for command in hourhand::cli::definition().get_subcommands() {
        let name = command.get_name();
        let below = command
            .get_subcommands()
            .filter(|it| !["list", "show", "check"].contains(&it.get_name()));
        commands.extend(below.map(|it| format!("{name} {}", it.get_name())));
        commands.extend((!command.has_subcommands()).then(|| name.to_owned()));
    }
    commands.retain(|name| !COMMANDS.iter().any(|(tried, ..)| tried.starts_with(name)));
    commands.retain(|name| {
        !RECORDED_TOO
            .split(", ")
            .chain(NO_ACTIONS.split(", "))
            .any(|it| it == name)
    });
    assert!(
        commands.is_empty(),
        "list {commands:?} here, and call `actions::report` for each change"
    );
}

fn each_change_over_http_is_an_event_with_its_token(on: StoreKind) {
    let store = on.start();
    let here = with_jobs(&store.url());
    let (_dashboard, local) = dashboard_with_api(&here);
    let [ada, bob] = ["ada", "bob"].map(|name| local.with_token(&here, name, &["--role", "admin"]));
    check_that_all_routes_are_tried(&local);
    for &(request, body, _) in REQUESTS {
        let (method, path) = request.split_once(' ').unwrap();
        let path = path
            .replace("{id}", "a")
            .replace("{queue}", "mail")
            .replace("{name}", "tick");
        let answer = ada.send(
            method,
            &path,
            &[("content-type", "application/json")],
            Some(&body.replace(YEARLY, yearly())),
        );
        assert!(answer.status < 300, "{request}: {answer:?}");
    }
    assert_eq!(ada.post("/v1/queues/missing/resume", "").status, 404);
    assert_eq!(
        actions(&here, "token ada"),
        counted(REQUESTS.iter().map(|&(.., text)| (text, 1)))
    );

    let browser = Browser::sign_in(&bob);
    browser.submit("/", "action=pause&queue=mail");
    browser.submit("/job?queue=mail&id=b", "action=cancel");
    browser.submit("/jobs", "action=delete&job=mail/c");
    let expected = [
        "queue mail paused",
        "job b in queue mail cancelled",
        "job c in queue mail deleted",
    ];
    assert_eq!(
        actions(&here, "token bob"),
        counted(expected.map(|text| (text, 1)))
    );
}

fn check_that_all_routes_are_tried(api: &ApiClient) {
    // Batches belong to applications. The others need a runner or an event.
    let left_out = ["/v1/batches", "/v1/canaries", "/v1/deploys", "/v1/events"];
    for (path, methods) in api.get("/openapi.json").json()["paths"]
        .as_object()
        .unwrap()
    {
        for method in methods
            .as_object()
            .unwrap()
            .keys()
            .filter(|method| *method != "get")
        {
            let route = format!("{} {path}", method.to_uppercase());
            let is_tried = REQUESTS
                .iter()
                .any(|(request, ..)| request.split('?').next() == Some(&route));
            assert!(
                is_tried || left_out.iter().any(|it| path.starts_with(it)),
                "add {route} to REQUESTS"
            );
        }
    }
}
