//! The bounds of tokens in jobs that start later: those of schedules, edited jobs, and jobs in a copy of the store.

use std::fs;

use hourhand_core::job::{NewJob, facts};
use serde_json::{Value, json};

use super::dashboard::Browser;
use super::tenants::enqueue;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

const MAIL: [&str; 4] = ["--role", "admin", "--queues", "mail"];
/// The suffix of the batches of that token.
const OF_MAIL: &str = "~of-8a2e1160f8b423ff";

on_one_store! {
    Redis:
        of_two_tokens_that_want_a_name_at_once_one_is_refused
        schedules_and_edits_of_a_bound_token_open_its_own_batches;
    Sqlite:
        the_operator_takes_the_name_of_a_schedule_as_if_it_were_free
        a_job_of_the_schedule_that_lost_its_name_holds_back_no_slot
        a_copy_of_the_store_keeps_batches_apart;
}

#[track_caller]
fn post(api: &ApiClient, path: &str, body: &Value) -> Value {
    let answer = api.post(path, &body.to_string());
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

fn the_operator_takes_the_name_of_a_schedule_as_if_it_were_free(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (runner, local) = runner_with_api(&here, &[]);
    let mail = local.with_token(&here, "mail", &MAIL);
    let bill = local.with_token(&here, "bill", &["--role", "admin", "--queues", "bill"]);
    let schedule = |name: &str, queue| json!({"name": name, "cron": "2090-01-01 00:00", "kind": "echo", "queue": queue});
    let ways = ["file", "command", "request"];
    for way in ways {
        for name in [format!("{way}-active"), format!("{way}-paused")] {
            post(&mail, "/v1/schedules", &schedule(&name, "mail"));
            assert_eq!(
                bill.post("/v1/schedules", &schedule(&name, "bill").to_string())
                    .status,
                409
            );
        }
        post(
            &mail,
            &format!("/v1/schedules/{way}-paused/pause"),
            &json!({}),
        );
    }

    let mut file = String::new();
    for before in ["free", "active", "paused"] {
        file += &format!("[file-{before}]\ncron = '2090-01-01 00:00'\nkind = 'echo'\n");
        let command = here.json(&[
            "cron",
            "add",
            &format!("command-{before}"),
            "2090-01-01 00:00",
            "echo",
        ]);
        for answer in [
            command,
            post(
                &local,
                "/v1/schedules",
                &schedule(&format!("request-{before}"), "echo"),
            ),
        ] {
            let is_warned = answer["warnings"].to_string().contains("bound token");
            assert!(
                answer["result"] == "added" && is_warned == (before != "free"),
                "{answer}"
            );
        }
    }
    let staged = here.handlers().join(".schedules.staged");
    fs::write(&staged, file).expect("written");
    fs::rename(staged, here.handlers().join("schedules.toml")).expect("renamed");
    eventually("each schedule has its job", || {
        (here.all_jobs(&["--queue", "echo"]).len() == 9).then_some(())
    });
    eventually("the runner warns", || {
        runner
            .log()
            .contains("bound token had this name")
            .then_some(())
    });

    let shown = |name: String| {
        let mut shown = local.get(&format!("/v1/schedules/{name}")).json();
        shown["name"] = Value::Null;
        shown
    };
    for way in ways {
        for before in ["active", "paused"] {
            assert_eq!(
                shown(format!("{way}-{before}")),
                shown(format!("{way}-free"))
            );
        }
        assert_eq!(
            mail.post(
                "/v1/schedules",
                &schedule(&format!("{way}-active"), "mail").to_string()
            )
            .status,
            409
        );
    }
    assert_eq!(here.all_jobs(&["--queue", "mail"]), [] as [Value; 0]);
}

fn of_two_tokens_that_want_a_name_at_once_one_is_refused(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let tokens = ["mail", "bill"].map(|queue| {
        (
            queue,
            local.with_token(&here, queue, &["--role", "admin", "--queues", queue]),
        )
    });
    for n in 0..10 {
        let want = |(queue, api): &(&str, ApiClient)| {
            let schedule =
                json!({"name": format!("s{n}"), "cron": yearly(), "kind": "echo", "queue": queue});
            api.post("/v1/schedules", &schedule.to_string()).status
        };
        let mut statuses = std::thread::scope(|scope| {
            let other = scope.spawn(|| want(&tokens[0]));
            [want(&tokens[1]), other.join().expect("an answer")]
        });
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 409]);
    }
}

fn a_job_of_the_schedule_that_lost_its_name_holds_back_no_slot(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "reach"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    // The token's job has the id of the slot before the operator's first one, and has started.
    here.ok(&["cron", "add", "probe", yearly(), "echo"]);
    let next = local.get("/v1/schedules/probe").json()["next_at"].clone();
    let next = next.as_str().expect("a time").replace(".000Z", "Z");
    let (year, rest) = next.split_at(4);
    let year: u32 = year.parse().expect("a year");
    let [before, first] = [year - 1, year].map(|year| format!("payroll@{year}{rest}"));
    store.enqueue(&[NewJob {
        id: Some(before.parse().expect("an id")),
        queue: "mail".parse().expect("a name"),
        payload: json!({"steps": [{"do": "sleep", "ms": 600_000}]})
            .to_string()
            .into(),
        meta: vec![(facts::META_BATCHES.to_owned(), OF_MAIL.to_owned())],
        source: "schedule:payroll".to_owned(),
        ..NewJob::new("reach".parse().expect("a name"))
    }]);
    here.job_in(&before, "running");
    here.ok(&[
        "cron",
        "add",
        "payroll",
        yearly(),
        "echo",
        "--overlap",
        "skip",
    ]);
    here.ok(&["job", "reschedule", &first, "--delay", "0"]);
    here.job_in(&first, "completed");
}

/// The payload of a job that opens a batch.
fn opens(batch: &str) -> Value {
    json!({"steps": [{"do": "enqueue", "kind": "echo", "id": batch, "meta": [["hourhand.batch", batch]]}]})
}

/// The stored name of a batch that [`opens`] has opened.
fn opened(here: &Hourhand, batch: &str) -> Value {
    let child = || {
        here.all_jobs(&["--queue", "echo"])
            .into_iter()
            .find(|job| job["id"] == batch)
    };
    eventually("the handler has opened its batch", child);
    here.job(batch)["meta"]["hourhand.batch"].clone()
}

fn with_reach(store: &str) -> Hourhand {
    let here = Hourhand::patient(store, &["echo", "reach"]);
    here.manifest("reach", "[allow]\nenqueue = [\"echo\"]\n");
    here
}

fn opening_schedule(name: &str) -> Value {
    json!({"name": name, "cron": "2090-01-01 00:00", "kind": "reach", "queue": "mail", "payload": opens(name)})
}

fn schedules_and_edits_of_a_bound_token_open_its_own_batches(on: StoreKind) {
    let store = on.start();
    let here = with_reach(&store.url());
    let (_runner, local) = runner_with_api(&here, &[]);
    let mail = local.with_token(&here, "mail", &MAIL);
    for (api, name) in [(&mail, "slot"), (&mail, "triggered"), (&local, "operator")] {
        assert_eq!(
            post(api, "/v1/schedules", &opening_schedule(name))["result"],
            "added"
        );
        assert_eq!(
            post(api, "/v1/schedules", &opening_schedule(name))["result"],
            "unchanged"
        );
    }
    // The operator's pause leaves the schedule with the token.
    here.ok(&["cron", "pause", "slot"]);
    here.ok(&["cron", "resume", "slot"]);
    let slot = "/v1/jobs/slot@2090-01-01T00:00:00Z";
    assert!(!mail.get(slot).text.contains(OF_MAIL));
    post(&mail, &format!("{slot}/reschedule?delay=0"), &json!({}));
    here.ok(&["cron", "trigger", "triggered"]);
    here.ok(&["cron", "trigger", "operator"]);

    // The operator's jobs in the token's queue, with payloads that the token chooses.
    let browser = Browser::sign_in(&mail);
    for action in ["edit", "save"] {
        enqueue(
            &local,
            &json!({"kind": "reach", "queue": "mail", "id": format!("to-{action}"), "delay": "1y"}),
        );
        let payload: String =
            url::form_urlencoded::byte_serialize(opens(action).to_string().as_bytes()).collect();
        let answer = browser.submit(
            &format!("/job?queue=mail&id=to-{action}"),
            &format!("action={action}&payload={payload}"),
        );
        assert_eq!(answer.status, 303, "{answer:?}");
    }
    here.ok(&["job", "reschedule", "to-save", "--delay", "0"]);

    for batch in ["slot", "triggered", "edit", "save"] {
        assert_eq!(opened(&here, batch), format!("{batch}{OF_MAIL}"));
    }
    assert_eq!(opened(&here, "operator"), "operator");
}

fn a_copy_of_the_store_keeps_batches_apart(on: StoreKind) {
    let other = if matches!(on, StoreKind::Redis) {
        StoreKind::Sqlite
    } else {
        StoreKind::Redis
    };
    let (from, to) = (on.start(), other.start());
    let here = Hourhand::patient(&from.url(), &[]);
    let (mut runner, local) = runner_with_api(&here, &[]);
    let mail = local.with_token(&here, "mail", &MAIL);
    let member = json!({"kind": "echo", "queue": "mail", "batch": "b"});
    let last = json!({"kind": "echo", "queue": "mail", "id": "last", "after_batch": "b"});
    enqueue(
        &mail,
        &json!([member, member, last, {"kind": "reach", "queue": "mail", "payload": opens("direct")}]),
    );
    enqueue(
        &local,
        &json!({"kind": "echo", "batch": "b", "delay": "1y"}),
    );
    post(&mail, "/v1/schedules", &opening_schedule("scheduled"));
    runner.stop();
    here.ok(&["store", "copy", "--from", &from.url(), "--to", &to.url()]);

    let there = with_reach(&to.url());
    let _runner = there.runner(&[]);
    there.ok(&["cron", "trigger", "scheduled"]);
    let counts = there.job_in("last", "completed")["result"].clone();
    let counts: Value = serde_json::from_str(counts.as_str().expect("a text")).expect("JSON");
    assert_eq!(
        counts,
        json!({"batch": "b", "jobs": 2, "completed": 2, "dead": 0, "cancelled": 0})
    );
    for batch in ["direct", "scheduled"] {
        assert_eq!(opened(&there, batch), format!("{batch}{OF_MAIL}"));
    }
}
