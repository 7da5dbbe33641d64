//! Batches through the binary: their records, their ends, and names that are used again.

use serde_json::{Value, json};

use super::operators::{has, stderr};
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};

on_one_store! {
    Redis:
        a_batch_that_was_given_up_adds_nothing_to_the_next_one
        enqueue_reports_the_last_job_status_and_conflicting_batch_names;
    Sqlite:
        every_last_job_of_a_batch_gets_its_numbers_and_starts_by_itself
        a_batch_without_a_last_job_is_shown_and_can_be_deleted
        a_bound_token_reaches_only_its_own_batches_by_their_plain_names;
}

/// State, jobs, open, completed, dead and cancelled of a batch.
fn record(here: &Hourhand, name: &str) -> Value {
    let batch = here.json(&["batch", "show", name]);
    json!(["state", "jobs", "open", "completed", "dead", "cancelled"].map(|key| &batch[key]))
}

/// Waits for a last job. Returns the jobs, completed, dead and cancelled that its handler got.
fn numbers(here: &Hourhand, id: &str) -> Value {
    let job = here.job_in(id, "completed");
    let got: Value = serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    json!(["jobs", "completed", "dead", "cancelled"].map(|key| &got[key]))
}

fn every_last_job_of_a_batch_gets_its_numbers_and_starts_by_itself(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.ok(&["queue", "pause", "paused"]);
    let members = [
        json!({"kind": "command", "batch": "t"}),
        json!({"kind": "command", "batch": "t", "meta": {"early": "65"}}),
    ];
    let last =
        |(id, queue)| json!({"kind": "command", "id": id, "queue": queue, "after_batch": "t"});
    let lasts = [("a", "paused"), ("b", "one"), ("c", "one"), ("d", "two")];
    here.write_jobs(members.into_iter().chain(lasts.map(last)));
    here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
    assert_eq!(record(&here, "t"), json!(["open", 2, 2, 0, 0, 0]));
    has(
        &here.ok(&["batch", "show", "t"]),
        "last job    a in queue paused\n",
    );

    let _runner = here.runner(&[]);
    for id in ["b", "c", "d"] {
        assert_eq!(numbers(&here, id), json!([2, 1, 1, 0]), "{id}");
    }
    assert_eq!(record(&here, "t"), json!(["ended", 2, 0, 1, 1, 0]));
    // The next batch of this name neither holds the remaining last job back nor changes its numbers.
    here.ok(&["enqueue", "command", "--batch", "t", "--delay", "1h"]);
    here.ok(&["queue", "resume", "paused"]);
    assert_eq!(numbers(&here, "a"), json!([2, 1, 1, 0]));
    assert_eq!(record(&here, "t"), json!(["open", 1, 1, 0, 0, 0]));
}

fn a_batch_that_was_given_up_adds_nothing_to_the_next_one(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    let _runner = here.runner(&[]);
    let enqueue = [
        "enqueue",
        "--ndjson",
        "jobs.ndjson",
        "--batch",
        "n",
        "--then",
        "command",
    ];
    here.write_jobs(
        (0..8).map(|n| json!({"kind": "command", "delay": if n < 3 { "0" } else { "1h" }})),
    );
    here.ok(&enqueue);
    here.counts("command", "three have completed", |counts| {
        counts["completed"] == 3
    });
    here.ok(&["job", "cancel", "after n"]);
    here.ok(&["queue", "purge", "command", "--yes"]);
    assert_eq!(record(&here, "n"), json!(["given_up", 8, 0, 3, 0, 5]));

    here.write_jobs([0; 2].map(|_| json!({"kind": "command"})));
    assert_eq!(here.json(&enqueue)["then"]["result"], "created");
    assert_eq!(numbers(&here, "after n"), json!([2, 2, 0, 0]));
}

fn a_batch_without_a_last_job_is_shown_and_can_be_deleted(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    let _runner = here.runner(&[]);
    here.ok(&["enqueue", "command", "--batch", "b", "--wait"]);
    here.ok(&["enqueue", "command", "--batch", "busy", "--delay", "1h"]);
    here.ok(&[
        "enqueue", "command", "--batch", "waits", "--then", "unserved", "--wait",
    ]);
    assert_eq!(record(&here, "b"), json!(["open", 1, 0, 1, 0, 0]));
    let listed = here.ok(&["batch", "list"]);
    let names: Vec<&str> = listed
        .lines()
        .skip(1)
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert_eq!(names, ["b", "busy", "waits"]);

    has(
        &stderr(&here, &["batch", "delete", "busy"], 4),
        "1 of its jobs have not ended",
    );
    has(
        &stderr(&here, &["batch", "delete", "waits"], 4),
        "its last job waits",
    );
    assert_eq!(
        here.json(&["batch", "delete", "b"]),
        json!({"name": "b", "result": "deleted"})
    );
    for verb in ["show", "delete"] {
        has(
            &stderr(&here, &["batch", verb, "b"], 3),
            "there is no batch",
        );
    }
    here.ok(&["enqueue", "command", "--batch", "b", "--then", "command"]);
    assert_eq!(numbers(&here, "after b"), json!([1, 1, 0, 0]));
}

fn enqueue_reports_the_last_job_status_and_conflicting_batch_names(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    let _runner = here.runner(&[]);
    let enqueue = |name| {
        [
            "enqueue",
            "--ndjson",
            "jobs.ndjson",
            "--batch",
            name,
            "--then",
            "command",
        ]
    };
    here.write_jobs(
        ["n", "other", "third"].map(|batch| json!({"kind": "command", "batch": batch})),
    );
    let said = stderr(&here, &enqueue("n"), 0);
    has(
        &said,
        r#"a job names the batch "other", but --batch puts every job into "n""#,
    );
    has(&said, r#"last job "after n": created"#);
    assert_eq!(numbers(&here, "after n"), json!([3, 3, 0, 0]));

    here.write_jobs(Vec::<Value>::new());
    has(
        &stderr(&here, &enqueue("n"), 0),
        r#"last job "after n": kept. It is completed already"#,
    );
    let then = &here.json(&enqueue("new"))["then"];
    assert_eq!(
        (&then["id"], &then["result"]),
        (&json!("after new"), &json!("created"))
    );
    assert_eq!(
        here.json(&["enqueue", "command", "--batch", "one", "--then", "command"])["then"]["id"],
        "after one"
    );
}

/// The names of all batches that a token sees, read in small pages, and the text of all answers.
fn listed(api: &ApiClient) -> (Vec<String>, String) {
    let (mut names, mut answers, mut path) =
        (Vec::new(), String::new(), "/v1/batches?limit=1".to_owned());
    loop {
        let answer = api.get(&path);
        answers += &answer.text;
        let page = answer.json();
        let items = page["items"]
            .as_array()
            .unwrap_or_else(|| panic!("{answer:?}"));
        names.extend(
            items
                .iter()
                .filter_map(|batch| batch["name"].as_str().map(str::to_owned)),
        );
        let Some(cursor) = page["cursor"].as_str() else {
            break;
        };
        let cursor: String = url::form_urlencoded::byte_serialize(cursor.as_bytes()).collect();
        path = format!("/v1/batches?limit=1&cursor={cursor}");
    }
    names.sort();
    names.dedup();
    (names, answers)
}

fn a_bound_token_reaches_only_its_own_batches_by_their_plain_names(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let token = |queue| local.with_token(&here, queue, &["--role", "admin", "--queues", queue]);
    let (mail, bill) = (token("mail"), token("bill"));
    for (api, kind, id, batch) in [
        (&mail, "mail", "1", "in/port"),
        (&mail, "mail", "2", "own"),
        (&bill, "bill", "3", "in/port"),
        (&bill, "bill", "4", "in/port"),
        (&bill, "bill", "5", "a secret"),
        (&local, "bill", "6", "m secret"),
    ] {
        assert_eq!(
            api.post(
                "/v1/jobs",
                &json!({"kind": kind, "id": id, "batch": batch}).to_string()
            )
            .status,
            201
        );
    }
    let stored = |id| {
        here.job(id)["meta"]["hourhand.batch"]
            .as_str()
            .expect("a batch")
            .to_owned()
    };
    local.post(
        "/v1/jobs",
        &json!({"kind": "secret", "after_batch": stored("2")}).to_string(),
    );
    let (names, answers) = listed(&mail);
    assert_eq!(names, ["in/port", "own"]);
    assert!(!answers.contains("secret"), "{answers}");
    assert_eq!(listed(&local).0.len(), 5);
    assert_eq!(
        local.get(&format!("/v1/batches/{}", stored("2"))).json()["last_jobs"][0]["queue"],
        "secret"
    );

    let path = "/v1/batches/in%2Fport";
    assert_eq!(
        [&mail, &bill].map(|api| api.get(path).json()["open"].clone()),
        [1, 2]
    );
    for name in [
        "m%20secret".to_owned(),
        "a%20secret".to_owned(),
        stored("3").replace('/', "%2F"),
    ] {
        for method in ["GET", "DELETE"] {
            assert_eq!(
                mail.send(method, &format!("/v1/batches/{name}"), &[], None)
                    .status,
                404,
                "{method} {name}"
            );
        }
    }
    assert_eq!(mail.send("DELETE", path, &[], None).status, 409);
    here.ok(&["job", "cancel", "1"]);
    assert_eq!(
        mail.send("DELETE", path, &[], None).json(),
        json!({"name": "in/port", "result": "deleted"})
    );
    assert_eq!([&mail, &bill].map(|api| api.get(path).status), [404, 200]);
}
