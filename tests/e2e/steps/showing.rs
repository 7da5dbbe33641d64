//! What an operator sees of a run: commands, the API, the dashboard and metrics.

use serde_json::{Value, json};

use super::{Sagas, event, saga};
use crate::web::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_run_shows_its_steps_and_is_on_time_while_it_waits
    the_step_that_is_running_retrying_or_dead_comes_last
}

const PAGE: &str = "/job?queue=saga&id=r";

fn column(job: &Value, key: &str) -> Value {
    job["steps"]
        .as_array()
        .unwrap()
        .iter()
        .map(|step| step[key].clone())
        .collect()
}

#[track_caller]
fn has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part} in:\n{text}");
    }
}

fn a_run_shows_its_steps_and_is_on_time_while_it_waits(on: StoreKind) {
    let sagas = Sagas::new(on);
    let here = &sagas.here;
    let (_runner, api) = runner_with_api(here, &[]);
    let browser = Browser::sign_in(&api);
    let actions = json!([
        {"step": "<i>hold", "log": "<i>held", "fail": 1, "value": "<i>secret"},
        {"step": "large", "bytes": 200_000},
        {"step": "try", "fail_for_good": true, "catch": []},
        {"wait": "paid"},
        {"log": "bye"}
    ]);
    sagas.enqueue(&[saga("r", actions)]);
    sagas.parked("r", 4);

    let job = here.job("r");
    assert_eq!(
        column(&job, "state"),
        json!(["completed", "completed", "failed", "waiting"])
    );
    assert_eq!(column(&job, "attempts"), json!([2, 1, 1, 1]));
    assert_eq!(job["steps"][0]["value"], "\"<i>secret\"");
    let waits = format!(
        "event \"paid\" until {}",
        job["steps"][3]["until"].as_str().unwrap()
    );
    assert_eq!(
        job["waits_for"],
        json!([{"reason": "step", "message": waits}])
    );
    assert_eq!(api.get("/v1/jobs/r").json()["steps"], job["steps"]);
    let (text, page) = (here.ok(&["job", "show", "r"]), browser.get(PAGE).text);
    has(&text, &[&waits, "200002 bytes: --json prints all"]);
    has(
        &page,
        &[
            "Waits for event",
            "Log of step &quot;&lt;i&gt;hold&quot;, attempt 2",
        ],
    );
    assert!(!page.contains("<i>") && page.len() < 100_000, "{page}");
    assert!(
        !text.contains("snoozed") && !page.contains("snoozed"),
        "{text}"
    );
    assert_eq!(here.all_jobs(&["--retrying"]).len(), 0);
    assert_eq!(here.json(&["stats"])["problems"], json!([]));

    let reader = api.with_token(here, "reader", &["--role", "read"]);
    for text in [
        reader.get("/v1/jobs/r").text,
        Browser::sign_in(&reader).get(PAGE).text,
    ] {
        assert!(
            text.contains("large") && !text.contains("secret") && !text.contains("was told"),
            "{text}"
        );
    }

    sagas.enqueue(&[event("r", "paid", 990)]);
    let done = sagas.ended("r");
    assert_eq!(column(&done, "started_at"), column(&job, "started_at"));
    assert_eq!(column(&done, "value"), json!([null, null, null, null]));
    for command in [&["job", "logs", "r"][..], &["job", "logs", "r", "--follow"]] {
        has(
            &here.ok(command),
            &[
                "== step \"<i>hold\", attempt 2 ==",
                "== after step 4, attempt 1 ==",
            ],
        );
    }
    assert_eq!(
        api.get("/v1/jobs/r/logs").json()["items"][0]["step"],
        "<i>hold"
    );
    has(
        &browser.get("/job?queue=saga&id=r%40paid").text,
        &["id=r\">r</a>"],
    );
    for (outcome, count) in [("step", 4), ("event", 1), ("completed", 1), ("snoozed", 0)] {
        let line =
            format!("hourhand_outcomes_total{{kind=\"saga\",outcome=\"{outcome}\"}} {count}\n");
        eventually(&line, || {
            api.get("/metrics").text.contains(&line).then_some(())
        });
    }
}

fn the_step_that_is_running_retrying_or_dead_comes_last(on: StoreKind) {
    let sagas = Sagas::new(on);
    let here = &sagas.here;
    let (runner, api) = runner_with_api(here, &[]);
    let browser = Browser::sign_in(&api);
    let mut run = saga(
        "r",
        json!([{"step": "hold"}, {"step": "ship", "get": sagas.gate("g"), "fail": 3}]),
    );
    run["id_until"] = "ended".into();
    let call =
        json!([{"call": "labels", "children": [{"kind": "unserved"}, {"kind": "unserved"}]}]);
    sagas.enqueue(&[run, saga("caller", call)]);
    sagas.parked("caller", 1);
    has(
        &here.ok(&["job", "show", "caller"]),
        &["2 child jobs until"],
    );
    sagas.gates.wait_for("g", 1);
    assert_eq!(
        column(&here.job_in("r", "running"), "state"),
        json!(["completed", "running"])
    );

    here.ok(&["queue", "pause", "saga"]);
    sagas.gates.open("g");
    assert_eq!(
        column(&here.job_in("r", "ready"), "state"),
        json!(["completed", "retrying"])
    );
    here.ok(&["queue", "resume", "saga"]);
    let dead = sagas.ended("r");
    assert_eq!(column(&dead, "state"), json!(["completed", "dead"]));
    assert_eq!(column(&dead, "attempts"), json!([1, 3]));
    has(
        &browser.get(PAGE).text,
        &["a retry goes on at step &quot;ship&quot;"],
    );
    runner.logs("ship");

    // A newer run takes the id.
    sagas.enqueue(&[saga("r", json!([{"sleep": "cool off"}]))]);
    sagas.parked("r", 1);
    let renamed = here.all_jobs(&["--state", "dead"]).remove(0);
    assert_eq!(
        here.job(renamed["id"].as_str().unwrap())["steps"],
        dead["steps"]
    );
    has(
        &browser.submit(PAGE, "action=run-now").text,
        &["due now, but the sleep &quot;cool off&quot; can"],
    );
}
