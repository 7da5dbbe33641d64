//! A changed retention applies to stored jobs, as the runners that serve their kind have set it.

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::redis_admin;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;
use serde_json::json;

on_both_stores! {
    only_the_runners_of_a_kind_decide_and_the_longest_limit_wins
    a_dead_letter_shows_its_date_and_is_logged_when_it_goes
    job_delete_takes_filters
}

/// Enqueues jobs of a kind with this payload, and waits until its queue has completed them.
fn complete(here: &Hourhand, kind: &str, count: u64, payload: &str) {
    here.enqueue_all((0..count).map(|_| json!({"kind": kind, "payload": payload})));
    here.counts(kind, "the jobs complete", |queue| {
        queue["completed_total"] == count
    });
}

fn completed_count(here: &Hourhand, kind: &str) -> usize {
    here.all_jobs(&["--kind", kind, "--state", "completed"])
        .len()
}

#[test]
fn a_lower_limit_frees_a_full_redis() {
    let redis = RedisServer::start();
    let here = Hourhand::patient(&redis.url(), &["echo"]);
    let mut runner = here.runner(&[]);
    complete(&here, "echo", 300, &"x".repeat(20_000));
    runner.stop();

    redis_admin::command(&redis, &["CONFIG", "SET", "maxmemory", "5mb"]);
    check(&here.run(&["enqueue", "echo"]), 5, "memory");

    let _runner = here.runner(&["--completed-age", "1s"]);
    eventually("the jobs are gone", || {
        (completed_count(&here, "echo") == 0).then_some(())
    });
    here.ok(&["enqueue", "echo", "--wait"]);
}

fn only_the_runners_of_a_kind_decide_and_the_longest_limit_wins(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let kinds = ["shared", "foreign", "own"];
    for kind in kinds {
        here.install("command", kind);
    }
    let mut runner = here.runner(&[]);
    for kind in kinds {
        complete(&here, kind, 30, "");
    }
    runner.stop();

    let _usual = here.runner(&["--kinds", "shared"]);
    let _strict = here.runner(&["--kinds", "shared,own", "--completed-count", "2"]);
    eventually("the limit applies", || {
        (completed_count(&here, "own") == 2).then_some(())
    });

    // Some of these end on the runner with the lower limit.
    here.enqueue_all((0..200).map(|_| json!({"kind": "shared"})));
    here.counts("shared", "the jobs complete", |queue| {
        queue["completed_total"] == 230
    });
    assert_eq!(kinds.map(|kind| completed_count(&here, kind)), [230, 30, 2]);
}

fn a_dead_letter_shows_its_date_and_is_logged_when_it_goes(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["reach"]);
    let die = |id: &str| {
        here.ok(&[
            "enqueue",
            "reach",
            "no script",
            "--id",
            id,
            "--max-attempts",
            "1",
        ]);
    };

    let mut runner = here.runner(&[]);
    die("old");
    let kept_until = here.job_in("old", "dead")["kept_until"].clone();
    let shown = here.ok(&["job", "show", "old"]);
    assert!(
        shown.contains(&format!("kept until  {}", kept_until.as_str().unwrap())),
        "{shown}"
    );
    runner.stop();

    let runner = here.runner(&["--dead-age", "1s"]);
    die("new");
    runner.logs("dead letters were dropped by a limit");
    here.counts("reach", "it is counted", |queue| {
        queue["dead_dropped_total"] == 1
    });
    assert_eq!(here.job("old")["kept_until"], kept_until);
}

fn job_delete_takes_filters(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    here.install("command", "other");
    let _runner = here.runner(&[]);
    complete(&here, "echo", 3, "");
    complete(&here, "other", 2, "");
    here.ok(&["enqueue", "echo", "--id", "waiting", "--delay", "1h"]);

    check(
        &here.run(&["job", "delete", "--all"]),
        2,
        "expected --state",
    );
    let running = ["job", "delete", "--all", "--state", "running"];
    check(&here.run(&running), 2, "any state but running");

    let command = [
        "job",
        "delete",
        "--all",
        "--kind",
        "echo",
        "--state",
        "completed",
    ];
    assert_eq!(
        here.json(&[&command[..], &["--dry-run"]].concat())["done"],
        3
    );
    assert_eq!(here.json(&command)["done"], 3);
    assert_eq!(
        ["echo", "other"].map(|kind| completed_count(&here, kind)),
        [0, 2]
    );
    assert_eq!(here.job("waiting")["state"], "scheduled");
}
