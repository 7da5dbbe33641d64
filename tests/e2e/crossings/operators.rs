//! What operators do to jobs with keys: retry many, edit one, and read why one waits.

use serde_json::{Value, json};

use crate::web::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

const HOLD: &str = "timeout = '1h'\n[fleet]\non_dead = 'hold'\n[retry]\nbase = '1h'\nmax = '1h'";
/// Payloads of the handler `command`: the job dies, or waits for its next attempt.
const DIES: &str = "do exit 65";
const FAILS: &str = "do exit 7";

on_one_store! {
    Redis:
        dead_letters_are_retried_with_the_oldest_first_over_all_pages
        an_edit_is_refused_outside_its_limits_and_the_bounds_of_a_token
        a_retry_warns_if_a_newer_job_has_the_id;
    Sqlite:
        an_edited_job_keeps_its_place_before_the_others_of_its_key
        refusals_and_advice_name_the_state_that_job_show_prints;
}

/// Runs a command that must end with this exit code. Returns its stderr.
#[track_caller]
pub(super) fn stderr(here: &Hourhand, args: &[&str], code: i32) -> String {
    let output = here.run(args);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
    text(&output.stderr)
}

#[track_caller]
pub(super) fn has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in: {text}");
}

fn ids(jobs: &[Value]) -> Vec<String> {
    jobs.iter()
        .map(|job| job["id"].as_str().expect("an id").to_owned())
        .collect()
}

fn enqueue(here: &Hourhand, id: &str, key: &str, payload: &str) {
    here.ok(&[
        "enqueue",
        "command",
        payload,
        "--id",
        id,
        "--ordering-key",
        key,
    ]);
}

fn dead_letters_are_retried_with_the_oldest_first_over_all_pages(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    let die = |count: usize| {
        let job = |n: usize| {
            let key = format!("k{}", n % 8);
            json!({"kind": "command", "id": n.to_string(), "ordering_key": key, "meta": {"early": "65"}})
        };
        here.write_jobs((0..count).map(job));
        here.ok(&["enqueue", "--ndjson", "jobs.ndjson"]);
        here.ok(&["queue", "resume", "command"]);
        here.counts("command", "all have died", |counts| counts["dead"] == count);
        here.ok(&["queue", "pause", "command"]);
    };
    // A list has waiting jobs in the order in which they start.
    let in_order = |count: usize| {
        let waiting = ids(&here.all_jobs(&["--state", "ready,blocked"]));
        assert_eq!(waiting.len(), count);
        for key in 0..8 {
            let numbers = waiting
                .iter()
                .map(|id| id.parse::<usize>().expect("a number"));
            assert!(
                numbers.filter(|n| n % 8 == key).is_sorted(),
                "key {key}: {waiting:?}"
            );
        }
        here.ok(&["queue", "purge", "command", "--yes"]);
    };
    // Three pages.
    die(510);
    assert_eq!(
        here.json(&["dead", "retry", "--all"]),
        json!({"requeued": 510, "skipped": 0})
    );
    in_order(510);

    die(20);
    let page = browser.get("/dead").text;
    assert_eq!(
        browser
            .submit_from(&page, "/dead", "action=retry", &["kind", "group"])
            .status,
        303
    );
    eventually("the retry ends", || {
        browser
            .get("/dead")
            .text
            .contains("20 requeued")
            .then_some(())
    });
    in_order(20);

    die(20);
    let newest = ids(&here.all_jobs(&[]));
    let chosen: String = newest
        .iter()
        .map(|id| format!("&job=command/{id}"))
        .collect();
    has(
        &browser
            .submit_from(
                &browser.get("/jobs").text,
                "/jobs",
                &format!("action=retry{chosen}"),
                &[],
            )
            .text,
        "20 requeued",
    );
    in_order(20);
}

fn an_edited_job_keeps_its_place_before_the_others_of_its_key(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", HOLD);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    let edit = |way: &str, id: &str, payload: &str, retry: bool| match way {
        "cli" => {
            let args = ["job", "edit", id, payload, "--retry"];
            assert_eq!(
                here.json(&args[..4 + usize::from(retry)])["result"],
                "edited"
            );
        }
        "api" => {
            let body = format!(r#"{{"payload":{payload},"retry":{retry}}}"#);
            assert_eq!(
                api.post(&format!("/v1/jobs/{id}/edit"), &body).json()["result"],
                "edited"
            );
        }
        _ => {
            let fields = format!(
                "action={}&payload={payload}",
                if retry { "edit" } else { "save" }
            );
            assert_eq!(
                browser
                    .submit(&format!("/job?queue=command&id={id}"), &fields)
                    .status,
                303
            );
        }
    };
    for (way, payload, state) in [
        ("cli", FAILS, "scheduled"),
        ("api", DIES, "dead"),
        ("page", DIES, "dead"),
    ] {
        let key = format!("{way}-{state}");
        let [first, second, third] = [1, 2, 3].map(|n| format!("{key}-{n}"));
        [(&first, payload), (&second, "old"), (&third, "3")]
            .iter()
            .for_each(|(id, payload)| enqueue(&here, id, &key, payload));
        let before = here.job_in(&first, state);
        edit(way, &first, "0", false);
        edit(way, &second, "2", false);
        let after = here.job(&first);
        for same in ["state", "attempt", "due_at", "enqueued_at", "meta"] {
            assert_eq!(after[same], before[same], "{key}: {same}");
        }
        assert_eq!(
            (&after["payload"], &here.job(&second)["state"]),
            (&json!("0"), &json!("blocked")),
            "{key}"
        );

        edit(way, &first, "1", true);
        let jobs = [&first, &second, &third].map(|id| here.job_in(id, "completed"));
        assert_eq!(
            jobs.each_ref().map(|job| job["result"].as_str()),
            ["1", "2", "3"].map(Some),
            "{key}"
        );
        assert!(
            jobs.is_sorted_by_key(|job| job["started_at"].to_string()),
            "{jobs:#?}"
        );
        has(&jobs[0]["history"].to_string(), r#""event":"edited""#);
    }
    assert_eq!(here.all_jobs(&[]).len(), 9);
}

fn an_edit_is_refused_outside_its_limits_and_the_bounds_of_a_token(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", "timeout = '1h'");
    let (_runner, api) = runner_with_api(&here, &[]);
    here.ok(&["enqueue", "command", "do sleep 600000", "--id", "runs"]);
    here.ok(&[
        "enqueue", "mail", "old", "--id", "own", "--batch", "b", "--then", "mail",
    ]);
    here.ok(&[
        "enqueue",
        "bill",
        "old",
        "--id",
        "other-kind",
        "--queue",
        "mail",
    ]);
    here.job_in("runs", "running");
    std::fs::write(here.dir.path().join("large"), vec![0xff; (1 << 20) + 1]).expect("a file");
    for (id, payload, code, said) in [
        ("runs", "x", 4, "runs is running: cannot be edited"),
        ("none", "x", 3, "there is no job none"),
        ("after b", "x", 2, "batch"),
        ("own", "@large", 2, "1 MiB"),
    ] {
        has(&stderr(&here, &["job", "edit", id, payload], code), said);
    }
    has(&stderr(&here, &["job", "edit", "own"], 2), "PAYLOAD");

    let mail = api.with_token(&here, "mail", &["--role", "admin", "--kinds", "mail"]);
    let shop = api.with_token(
        &here,
        "shop",
        &["--role", "enqueue,cancel,read", "--payloads"],
    );
    let (good, large) = (
        r#"{"payload":1}"#,
        json!({"payload": "x".repeat(1 << 20)}).to_string(),
    );
    for (api, path, body, status) in [
        (&shop, "own/edit", good, 403),
        (&mail, "other-kind/edit", good, 404),
        (&mail, "runs/edit", good, 404),
        (&mail, "runs/edit?queue=command", good, 403),
        (&api, "runs/edit", good, 409),
        (&mail, "own/edit", "{}", 400),
        (&mail, "own/edit", r#"{"payload":1,"retry":"yes"}"#, 400),
        (&mail, "own/edit", r#"{"payload":1,"kind":"bill"}"#, 400),
        (&mail, "own/edit", &large, 400),
    ] {
        let answer = api.post(&format!("/v1/jobs/{path}"), body);
        assert_eq!(answer.status, status, "{path}: {answer:?}");
    }
    assert_eq!(
        ["own", "other-kind"].map(|id| here.job(id)["payload"].clone()),
        ["old"; 2]
    );
    let answer = mail
        .post("/v1/jobs/own/edit", r#"{"payload_base64":"/wA="}"#)
        .json();
    assert_eq!(
        answer,
        json!({"id": "own", "queue": "mail", "result": "edited", "state": "ready", "id_taken_until": null})
    );
    assert_eq!(here.job("own")["payload_base64"], "/wA=");
}

fn refusals_and_advice_name_the_state_that_job_show_prints(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", HOLD);
    let (_runner, api) = runner_with_api(&here, &[]);
    for (state, payload, advice) in [
        (
            "dead",
            DIES,
            "dead goes first, and is a dead letter that holds the key",
        ),
        (
            "scheduled",
            FAILS,
            "scheduled goes first, and waits for its next attempt",
        ),
        (
            "running",
            "do sleep 600000",
            "running goes first, and is running",
        ),
    ] {
        let next = format!("after-{state}");
        enqueue(&here, state, state, payload);
        enqueue(&here, &next, state, "");
        here.job_in(state, state);
        let shown = here.ok(&["job", "show", &next]);
        has(&shown, advice);
        has(&shown, "no limit in [fleet.key] applies");
        assert_eq!(shown.contains("dead letter"), state == "dead", "{shown}");
    }
    let id = "after-dead";
    for (args, code) in [
        (&["job", "retry", id][..], 4),
        (&["dead", "retry", id], 4),
        (&["dead", "delete", id], 4),
        (&["enqueue", "command", "--id", id], 0),
        (
            &["enqueue", "command", "--id", id, "--on-conflict", "reject"],
            4,
        ),
    ] {
        has(&stderr(&here, args, code), "is blocked");
    }
    has(
        &text(&here.run(&["job", "retry", id, "--json"]).stdout),
        r#""state":"blocked""#,
    );
    has(
        &api.post("/v1/jobs/after-dead/retry", "").text,
        "is blocked",
    );

    // The advice names the dead letter, and not the job that has taken its id.
    here.ok(&[
        "enqueue",
        "command",
        "--id",
        "dead",
        "--ordering-key",
        "dead",
        "--on-conflict",
        "replace",
    ]);
    let holder = ids(&here.all_jobs(&["--state", "dead"])).remove(0);
    has(&holder, "dead~");
    has(
        &here.ok(&["job", "show", "dead"]),
        &format!("{holder} goes first, and is a dead letter"),
    );
}

fn a_retry_warns_if_a_newer_job_has_the_id(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    here.ok(&["enqueue", "command", DIES, "--id", "a"]);
    here.job_in("a", "dead");
    assert_eq!(stderr(&here, &["dead", "retry", "a"], 0), "");
    here.job_in("a", "dead");
    here.ok(&[
        "enqueue",
        "command",
        "--id",
        "a",
        "--on-conflict",
        "replace",
        "--delay",
        "1h",
    ]);
    let old = ids(&here.all_jobs(&["--state", "dead"])).remove(0);
    let one = "a newer job has the id a and is scheduled";
    let chosen = "newer jobs have taken the ids of 1 of them";
    let left_out = "1 left out, because newer jobs have taken their ids";
    let ways: [(&dyn Fn() -> String, &str); 7] = [
        (&|| stderr(&here, &["dead", "retry", &old], 0), one),
        (
            &|| stderr(&here, &["job", "edit", &old, DIES, "--retry"], 0),
            one,
        ),
        (
            &|| here.json(&["dead", "retry", "--all"])["warning"].to_string(),
            left_out,
        ),
        (
            &|| api.post(&format!("/v1/jobs/{old}/retry"), "").json()["warning"].to_string(),
            one,
        ),
        (
            &|| {
                browser
                    .submit(&format!("/job?queue=command&id={old}"), "action=retry")
                    .text
            },
            one,
        ),
        (
            &|| {
                browser
                    .submit("/jobs", &format!("action=retry&job=command/{old}"))
                    .text
            },
            chosen,
        ),
        (
            &|| {
                browser.submit_from(
                    &browser.get("/dead").text,
                    "/dead",
                    "action=retry",
                    &["kind", "group"],
                );
                eventually("the retry ends", || {
                    Some(browser.get("/dead").text).filter(|page| page.contains(": done<"))
                })
            },
            left_out,
        ),
    ];
    for (retry, warning) in ways {
        here.job_in(&old, "dead");
        let history = here.job(&old)["history"].clone();
        has(&retry(), warning);

        let is_untouched = here.job(&old)["history"] == history;
        assert_eq!(is_untouched, warning == left_out, "{warning}");
    }
}

#[test]
fn a_retry_says_that_the_job_waits_for_an_earlier_one_of_its_id() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", HOLD);
    let _runner = here.runner(&[]);
    let id = ["--id", "a", "--id-until", "started"];
    here.ok(&[&["enqueue", "command", FAILS][..], &id].concat());
    eventually("the first job fails", || {
        here.job("a")["error"].is_object().then_some(())
    });
    here.ok(&[&["enqueue", "command", "--delay", "1h"][..], &id].concat());

    has(
        &stderr(&here, &["job", "retry", "a"], 0),
        "a waits for the earlier job of its id: a~",
    );
}

#[test]
fn a_key_beside_another_in_the_metadata_is_refused() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let why = "ordering_key: expected no other key beside it, got hourhand.after_batch";

    let flags = "enqueue report --meta hourhand.after_batch=b --ordering-key k";
    has(&stderr(&here, &Vec::from_iter(flags.split(' ')), 2), why);

    let line =
        json!({"kind": "report", "meta": {"hourhand.after_batch": "b"}, "ordering_key": "k"});
    here.write_jobs([line]);
    has(
        &stderr(&here, &["enqueue", "--ndjson", "jobs.ndjson"], 2),
        why,
    );
}

#[test]
fn a_rate_takes_any_duration() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    store.initialize();
    let check = |fleet: &str| {
        here.manifest("echo", &format!("[fleet]\n{fleet}"));
        let output = here.run(&["handler", "check", "handlers/echo.wasm"]);
        (
            output.status.success(),
            format!("{}{}", text(&output.stdout), text(&output.stderr)),
        )
    };
    for (fleet, is_valid, said) in [
        ("rate = '2000/d'", true, "2000 starts a day"),
        ("rate = '3/15m'", true, "12 starts an hour"),
        (
            "rate = '1/y'\nburst = 21",
            false,
            "expected a burst of at most 20",
        ),
        ("rate = ['10/s', '2000/d']", false, "and burst = 10"),
    ] {
        let (passed, shown) = check(fleet);
        assert!(
            passed == is_valid && shown.contains(said),
            "{fleet}: {shown}"
        );
    }
}
