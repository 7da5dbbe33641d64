//! The bounds of tokens: kinds, the role `cancel`, batches, and reserved metadata.

use hourhand_core::job::{NewJob, facts};
use serde_json::{Value, json};

use super::api::whole_list;
use super::dashboard::Browser;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        a_token_with_kinds_runs_sees_and_changes_no_other_kind
        batches_of_one_name_stay_apart_and_keep_their_name
        a_bound_token_learns_of_its_key_and_of_no_runner;
    Sqlite:
        a_program_cancels_and_reschedules_its_own_jobs_and_nothing_more
        a_stored_job_that_names_a_schedule_counts_only_in_its_queue;
}

#[track_caller]
pub(super) fn enqueue(api: &ApiClient, jobs: &Value) {
    let answer = api.post("/v1/jobs", &jobs.to_string());
    assert!(answer.status < 300, "{answer:?}");
}

fn a_token_with_kinds_runs_sees_and_changes_no_other_kind(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["boom"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let mail = local.with_token(&here, "mail", &["--role", "admin", "--kinds", "mail"]);
    let dead = json!({"kind": "boom", "queue": "mail", "id": "foreign-2", "payload": {"msg": "no"}, "max_attempts": 1});
    enqueue(
        &local,
        &json!([{"kind": "bill", "queue": "mail", "id": "foreign-1", "delay": "1h"}, dead]),
    );
    here.ok(&[
        "cron",
        "add",
        "foreign-3",
        "2090-01-01 00:00",
        "bill",
        "--queue",
        "mail",
    ]);
    here.job_in("foreign-2", "dead");
    enqueue(&mail, &json!({"kind": "mail", "id": "own"}));
    let before = (here.all_jobs(&[]), here.json(&["cron", "list"]));

    let schedule = |name, kind| json!({"name": name, "cron": "2090-01-01 00:00", "kind": kind, "queue": "mail"});
    for (path, body, status) in [
        ("/v1/jobs", json!({"kind": "bill", "queue": "mail"}), 403),
        ("/v1/jobs", json!({"kind": "mail", "queue": "bill"}), 403),
        (
            "/v1/jobs",
            json!([{"kind": "mail"}, {"kind": "bill", "queue": "mail"}]),
            403,
        ),
        (
            "/v1/jobs",
            json!({"kind": "mail", "id": "foreign-1", "on_conflict": "replace"}),
            409,
        ),
        (
            "/v1/jobs",
            json!({"kind": "mail", "id": "foreign-1", "on_conflict": "reschedule"}),
            409,
        ),
        ("/v1/schedules", schedule("new", "bill"), 403),
        ("/v1/schedules", schedule("foreign-3", "mail"), 409),
    ] {
        assert_eq!(mail.post(path, &body.to_string()).status, status, "{body}");
    }
    let of_job = [
        "GET ",
        "GET /logs",
        "DELETE ",
        "POST /cancel",
        "POST /retry",
        "POST /reschedule?delay=0",
    ];
    let of_schedule = [
        "GET ",
        "DELETE ",
        "POST /pause",
        "POST /resume",
        "POST /trigger",
    ];
    for (thing, asks) in [
        ("jobs/foreign-1", &of_job[..]),
        ("jobs/foreign-2", &of_job),
        ("schedules/foreign-3", &of_schedule),
    ] {
        for (method, end) in asks.iter().filter_map(|ask| ask.split_once(' ')) {
            let answer = mail.send(method, &format!("/v1/{thing}{end}"), &[], None);
            assert_eq!(answer.status, 404, "{method} {thing}{end}: {answer:?}");
        }
    }
    for (path, own) in [("/v1/jobs", 1), ("/v1/dead", 0), ("/v1/schedules", 0)] {
        assert_eq!(
            whole_list(&mail, path)["items"].as_array().map(Vec::len),
            Some(own),
            "{path}"
        );
    }

    // The forms of a page that the operator has loaded.
    let (browser, operator) = (Browser::sign_in(&mail), Browser::sign_in(&local));
    for path in ["/jobs", "/jobs?q=foreign-1", "/dead", "/schedules"] {
        let page = browser
            .get(path)
            .text
            .replace("q=foreign-1", "")
            .replace("value=\"foreign-1\"", "");
        assert!(!page.contains("foreign-"), "{path}: {page}");
    }
    for (path, fields) in [
        ("/job?queue=mail&id=foreign-2", "action=edit&payload=x"),
        ("/job?queue=mail&id=foreign-2", "action=retry"),
        (
            "/jobs",
            "action=delete&job=mail/foreign-1&job=mail/foreign-2",
        ),
        ("/schedules", "action=trigger&schedule=foreign-3"),
    ] {
        let answer = browser.submit_from(
            &(browser.get("/jobs").text + &operator.get(path).text),
            path,
            fields,
            &[],
        );
        assert!(
            answer.status == 404 || answer.text.contains("0 deleted"),
            "{path}: {answer:?}"
        );
    }
    assert_eq!(
        browser.get("/job/payload?queue=mail&id=foreign-2").status,
        404
    );
    assert_eq!((here.all_jobs(&[]), here.json(&["cron", "list"])), before);

    let listed = &here.json(&["token", "list"])["items"][0];
    assert_eq!(
        (&listed["kinds"], &listed["queues"]),
        (&json!(["mail"]), &json!(["mail"]))
    );
}

#[test]
fn token_add_warns_of_a_shared_queue() {
    let store = StoreKind::Sqlite.start();
    store.initialize();
    let here = Hourhand::new(&store.url(), &[]);
    for (rights, warning) in [
        ("c --role enqueue", ""),
        ("d --role enqueue --kinds mail --queues shared", ""),
        ("e --role read --kinds mail --queues shared", ""),
        (
            "f --role enqueue --kinds bill --queues shared",
            "uses queue shared for other kinds",
        ),
    ] {
        let args: Vec<&str> = ["token", "add"]
            .into_iter()
            .chain(rights.split(' '))
            .collect();
        let done = here.run(&args);
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(
            done.status.success() && done.stdout.starts_with(b"hh_"),
            "{rights}: {said}"
        );
        assert!(
            said.contains(warning) && said.is_empty() == warning.is_empty(),
            "{rights}: {said}"
        );
    }
}

fn a_program_cancels_and_reschedules_its_own_jobs_and_nothing_more(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let shop = local.with_token(
        &here,
        "shop",
        &["--role", "enqueue,cancel", "--kinds", "order_close"],
    );
    enqueue(
        &shop,
        &json!({"kind": "order_close", "id": "order-8", "delay": "30m", "payload": "hidden"}),
    );
    enqueue(
        &local,
        &json!({"kind": "bill", "id": "bill-8", "delay": "30m"}),
    );
    for (method, path, status) in [
        (
            "POST",
            "/v1/jobs/order-8/reschedule?at=2090-01-01T00:00:00Z",
            200,
        ),
        ("POST", "/v1/jobs/order-8/cancel", 200),
        ("POST", "/v1/jobs/bill-8/cancel", 404),
        ("POST", "/v1/jobs/bill-8/cancel?queue=bill", 403),
        ("POST", "/v1/jobs/order-8/retry", 403),
        ("DELETE", "/v1/jobs/order-8", 403),
        ("GET", "/v1/jobs/order-8", 403),
        ("POST", "/v1/queues/order_close/pause", 403),
        ("POST", "/v1/sign-in", 403),
    ] {
        let answer = shop.send(method, path, &[], None);
        assert!(
            answer.status == status && !answer.text.contains("hidden"),
            "{path}: {answer:?}"
        );
    }
    let order = here.job("order-8");
    assert_eq!(
        (&order["state"], &order["due_at"]),
        (&json!("cancelled"), &json!("2090-01-01T00:00:00.000Z"))
    );
    assert_eq!(here.job("bill-8")["state"], "scheduled");
}

fn batches_of_one_name_stay_apart_and_keep_their_name(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "reach"]);
    here.manifest("reach", "[allow]\nenqueue = [\"echo\"]\n");
    let (_runner, local) = runner_with_api(&here, &[]);
    let token =
        |name, queue| local.with_token(&here, name, &["--role", "admin", "--queues", queue]);
    let (mail, mail_again, bill) = (
        token("mail", "mail"),
        token("mail-2", "mail"),
        token("bill", "bill"),
    );
    let name = "in/port";
    enqueue(
        &bill,
        &json!({"kind": "echo", "queue": "bill", "batch": name, "delay": "10y"}),
    );
    enqueue(
        &local,
        &json!({"kind": "echo", "batch": name, "delay": "10y"}),
    );
    let join =
        json!({"do": "enqueue", "kind": "echo", "times": 2, "meta": [["hourhand.batch", name]]});
    enqueue(
        &mail,
        &json!({"kind": "reach", "queue": "mail", "id": "split", "batch": name, "payload": {"steps": [join]}}),
    );
    enqueue(
        &mail_again,
        &json!({"kind": "echo", "queue": "mail", "id": "last", "after_batch": name}),
    );

    let stored = here.job_in("last", "completed");
    assert_eq!(
        stored["meta"]["hourhand.after_batch"], "in/port~of-8a2e1160f8b423ff",
        "stored jobs have this hash"
    );
    let last = mail.get("/v1/jobs/last").json();
    let counts = json!({"batch": name, "jobs": 3, "completed": 3, "dead": 0, "cancelled": 0});
    for part in ["payload", "result"] {
        assert_eq!(
            serde_json::from_str::<Value>(last[part].as_str().expect("a text")).ok(),
            Some(counts.clone())
        );
    }
    assert_eq!(last["meta"], json!({"hourhand.after_batch": name}));
    assert_eq!(
        Browser::sign_in(&mail)
            .submit("/job?queue=mail&id=last", "action=delete")
            .status,
        200
    );

    // A handler opens a batch, although its own job is in none.
    for (api, queue, delay_ms) in [(&bill, "bill", 3_600_000), (&mail, "mail", 0)] {
        let open = json!({"do": "enqueue", "kind": "echo", "delay_ms": delay_ms, "meta": [["hourhand.batch", "night"]]});
        enqueue(
            api,
            &json!({"kind": "reach", "queue": queue, "id": queue, "payload": {"steps": [open]}}),
        );
        here.job_in(queue, "completed");
    }
    enqueue(
        &mail,
        &json!({"kind": "echo", "queue": "mail", "id": "morning", "after_batch": "night"}),
    );
    let morning = here.job_in("morning", "completed");
    assert!(
        morning["result"]
            .as_str()
            .is_some_and(|counts| counts.contains(r#""night","jobs":1,"#)),
        "{morning}"
    );
}

fn a_stored_job_that_names_a_schedule_counts_only_in_its_queue(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    let (_runner, local) = runner_with_api(&here, &[]);
    here.ok(&[
        "cron",
        "add",
        "payroll",
        yearly(),
        "echo",
        "--tz",
        "UTC",
        "--queue",
        "bill",
        "--overlap",
        "skip",
    ]);
    let forged = |kind: &str, time: &str| NewJob {
        id: Some(format!("payroll@{time}").parse().expect("an id")),
        queue: "mail".parse().expect("a name"),
        payload: r#"{"msg":"no"}"#.into(),
        meta: [
            (facts::META_SCHEDULE, "payroll"),
            (facts::META_SCHEDULED_FOR, time),
            (facts::META_OVERLAP, "skip"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into(),
        max_attempts: Some(1_000),
        ..NewJob::new(kind.parse().expect("a name"))
    };
    // Earlier versions accepted such jobs.
    store.enqueue(&[
        forged("boom", "2099-01-01T00:00:00Z"),
        forged("echo", "2098-01-01T00:00:00Z"),
    ]);
    here.job_in("payroll@2098-01-01T00:00:00Z", "completed");
    eventually("the other one has started", || {
        here.job("payroll@2099-01-01T00:00:00Z")["error"]
            .as_object()
            .map(drop)
    });

    let slot = here.all_jobs(&["--queue", "bill"]).remove(0);
    let id = slot["id"].as_str().expect("an id");
    here.ok(&["job", "reschedule", id, "--delay", "0"]);
    here.job_in(id, "completed");
    let last = eventually("its end is noted", || {
        local.get("/v1/schedules/payroll").json()["last"]
            .as_object()
            .cloned()
    });
    assert_eq!(last["scheduled_for"], slot["due_at"]);
}

fn a_bound_token_learns_of_its_key_and_of_no_runner(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "reach"]);
    std::fs::write(
        here.handlers().join("schedules.toml"),
        format!("[own]\ncron = '{}'\n", yearly()),
    )
    .expect("written");
    let (_runner, local) = runner_with_api(&here, &[]);
    let own = local.with_token(&here, "own", &["--role", "admin", "--queues", "own"]);
    let sleeps = json!({"steps": [{"do": "sleep", "ms": 600_000}]});
    enqueue(
        &own,
        &json!({"kind": "reach", "queue": "own", "id": "first", "ordering_key": "k", "payload": sleeps}),
    );
    enqueue(
        &own,
        &json!({"kind": "echo", "queue": "own", "id": "second", "ordering_key": "k"}),
    );
    enqueue(&own, &json!({"kind": "echo", "queue": "own", "id": "done"}));
    enqueue(
        &local,
        &json!({"kind": "echo", "id": "secret", "batch": "b", "delay": "1h"}),
    );
    enqueue(
        &local,
        &json!({"kind": "echo", "queue": "own", "id": "last", "after_batch": "b"}),
    );
    here.job_in("first", "running");
    let runner = here.job_in("done", "completed")["runner"]
        .as_str()
        .expect("a name")
        .to_owned();

    let waits_for = |id| own.get(&format!("/v1/jobs/{id}")).json()["waits_for"][0].clone();
    assert!(
        waits_for("second")["message"]
            .as_str()
            .is_some_and(|text| text.contains("first goes first"))
    );
    assert_eq!(
        waits_for("last"),
        json!({"reason": "key", "message": "the other jobs of batch b"})
    );
    let browser = Browser::sign_in(&own);
    let pages = [
        "/",
        "/jobs",
        "/job?queue=own&id=done",
        "/job?queue=own&id=first",
    ]
    .map(|path| browser.get(path));
    for answer in pages
        .into_iter()
        .chain(["/v1/jobs", "/v1/jobs/done"].map(|path| own.get(path)))
    {
        for hidden in [&runner, "secret", "Store:", "not been heard of"] {
            assert!(
                answer.status == 200 && !answer.text.contains(hidden),
                "{hidden}: {answer:?}"
            );
        }
    }
    eventually("the file's schedule is there", || {
        (own.get("/v1/schedules/own").status == 200).then_some(())
    });
    let changed = own.post("/v1/schedules", r#"{"name":"own","cron":"@daily"}"#);
    for answer in [changed, own.send("DELETE", "/v1/schedules/own", &[], None)] {
        assert!(
            answer.status == 409 && !answer.text.contains(&runner),
            "{answer:?}"
        );
    }
}

#[test]
fn a_bound_token_does_not_learn_the_address_of_a_store_that_fails() {
    let mut store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(&here, &[]);
    let own = local.with_token(&here, "own", &["--role", "read", "--queues", "own"]);
    assert_eq!(own.get("/v1/jobs").status, 200);
    store.begin_outage();
    for (api, is_told) in [(&local, true), (&own, false)] {
        let answer = api.get("/v1/jobs/x");
        assert!(
            answer.status == 503 && answer.text.contains("127.0.0.1") == is_told,
            "{answer:?}"
        );
    }
}

#[test]
fn a_forged_key_or_a_wrong_value_is_refused_by_name_on_every_way_in() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["reach"]);
    here.manifest("reach", "[allow]\nenqueue = [\"echo\"]\n");
    let (_runner, local) = runner_with_api(&here, &[]);
    for (key, value) in [
        ("hourhand.schedule", "payroll"),
        ("hourhand.expires_in", "10m"),
        ("hourhand.batsh", "b"),
    ] {
        let job = json!({"kind": "echo", "meta": {key: value}}).to_string();
        let answer = local.post("/v1/jobs", &job);
        assert!(
            answer.status == 400 && answer.text.contains(key),
            "{answer:?}"
        );
        std::fs::write(here.dir.path().join("jobs.ndjson"), job).expect("a file");
        for args in [
            &["enqueue", "--ndjson", "jobs.ndjson"][..],
            &["enqueue", "echo", "--meta", &format!("{key}={value}")],
        ] {
            let done = here.run(args);
            assert!(
                done.status.code() == Some(2)
                    && String::from_utf8_lossy(&done.stderr).contains(key),
                "{done:?}"
            );
        }
        let steps = json!({"steps": [{"do": "enqueue", "kind": "echo", "meta": [[key, value]]}]});
        enqueue(
            &local,
            &json!({"kind": "reach", "id": key, "payload": steps}),
        );
        let told = here.job_in(key, "completed")["result"].to_string();
        assert!(told.contains("Invalid") && told.contains(key), "{told}");
    }
    assert_eq!(here.all_jobs(&["--kind", "echo"]), [] as [Value; 0]);
}
