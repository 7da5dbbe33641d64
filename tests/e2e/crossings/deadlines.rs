//! What operators see of expired jobs, and what they can do with them.

use serde_json::json;

use crate::databases::waiting::shows;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    an_expired_job_is_seen_and_runs_only_with_a_new_deadline
}

fn an_expired_job_is_seen_and_runs_only_with_a_new_deadline(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let ok = |words: &str| here.ok(&Vec::from_iter(words.split(' ')));
    let refuses = |words: &str| {
        let output = here.run(&Vec::from_iter(words.split(' ')));
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(4) && said.contains("--deadline"),
            "{words}: {said}"
        );
    };
    ok("enqueue echo 7 --id a --deadline 1ms");
    ok("enqueue echo 7 --id b --deadline 1ms --ordering-key k");
    ok("enqueue echo 7 --expires-in 1ms");
    ok("enqueue echo 7 --id later --delay 1h --deadline 2h");
    assert_eq!(here.job("a")["waits_for"][0]["reason"], "expired");
    refuses("job edit a 8");
    refuses("job reschedule later --delay 3h");
    refuses("job edit later --deadline 30m");
    ok("job edit later --deadline 4h");
    ok("job reschedule later --delay 3h");

    let (runner, api) = runner_with_api(&here, &[]);
    shows(&["hourhand_expired_jobs_total{kind=\"echo\"} 3"], || {
        api.get("/metrics").text
    });
    refuses("job retry a");
    refuses("job edit a 8 --retry");
    assert_eq!(api.post("/v1/jobs/a/retry", "").status, 409);
    let all = api
        .post("/v1/bulk?action=retry&state=cancelled&kind=echo", "")
        .text;
    assert!(all.contains("2 left out, past their deadline"), "{all}");

    ok("job edit a --deadline 1h --retry");
    assert_eq!(
        api.post(
            "/v1/jobs/b/edit",
            r#"{"deadline":"1h","payload":8,"retry":true}"#
        )
        .status,
        200
    );
    assert_eq!(
        ["a", "b"].map(|id| here.job_in(id, "completed")["payload"].clone()),
        ["7", "8"]
    );
    runner.signal(libc::SIGTERM);
    runner.logs("jobs expired");
}

#[test]
fn a_wait_reports_the_expired_job_and_not_the_next_one_of_its_id() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    let first = here.command(&[
        "enqueue",
        "command",
        "--queue",
        "echo",
        "--id",
        "a",
        "--deadline",
        "1ms",
        "--wait",
    ]);
    let mut waits = here.spawn_logged(first, |_| {});
    eventually("it is enqueued", || {
        here.run(&["job", "show", "a"])
            .status
            .success()
            .then_some(())
    });
    here.ok(&["enqueue", "echo", "--id", "a", "--wait"]);
    here.install("command", "command");
    assert!(!waits.wait().success(), "{}", waits.log());
    waits.logs("expired");
}

#[test]
fn a_job_that_is_claimed_within_expires_in_runs() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let jobs = json!(vec![
        json!({"kind": "echo", "delay": "200ms", "expires_in": "201ms"});
        8
    ])
    .to_string();
    // A runner that stalls claims them too late, and gets another round.
    eventually("all prefetched jobs run", || {
        let answer = api.post("/v1/jobs", &jobs).json();
        let mut ended = answer["items"]
            .as_array()
            .expect("items")
            .iter()
            .map(|item| {
                let job = || here.job(item["id"].as_str().expect("an id"));
                eventually("it ends", || {
                    Some(job()).filter(|job| job["finished_at"].is_string())
                })
            });
        ended.all(|job| job["state"] == "completed").then_some(())
    });
}
