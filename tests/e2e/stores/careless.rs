//! Set-ups that would lose or double jobs end in a refusal with the remedy.

use std::fs;

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    runners_refuse_the_source_of_a_copy_until_it_is_reopened
}

#[test]
fn an_applications_redis_never_becomes_the_store() {
    let cache = RedisServer::start();
    let here = Hourhand::new("", &[]);

    for args in [&["enqueue", "k"][..], &["run", "--until-idle"], &["stats"]] {
        let mut command = here.command(args);
        let refused = command.env("REDIS_URL", cache.url()).output().unwrap();
        check(&refused, 2, "REDIS_URL is set, but no store is named");
    }

    assert!(!here.dir.path().join("hourhand.db").exists());
    let listed = here.json(&["job", "list", "--store", &cache.url()]);
    assert_eq!(listed["items"], serde_json::json!([]));
}

#[test]
fn no_store_is_created_where_no_runner_would_find_it() {
    let here = Hourhand::new("", &[]);
    fs::remove_dir(here.handlers()).unwrap();

    for args in [
        &["enqueue", "k"][..],
        &["cron", "add", "nightly", "@daily", "k"],
        &["queue", "pause", "k"],
        &["state", "set", "bucket", "key", "1"],
    ] {
        check(&here.run(args), 5, "choose a store with --store");
    }
    assert!(!here.dir.path().join("hourhand.db").exists());

    here.ok(&["enqueue", "k", "--store", "sqlite://hourhand.db"]);
    here.ok(&["enqueue", "k"]);
}

#[test]
fn a_filter_in_the_body_does_not_widen_a_bulk_action() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &[]);
    here.ok(&["enqueue", "order_close", "--id", "order", "--delay", "1h"]);

    let long = format!(r#"{{"error": "{}"}}"#, "x".repeat(100));
    for path in [
        "/v1/bulk?action=delete&state=scheduled",
        "/v1/jobs/order/cancel",
    ] {
        for body in [r#"{"kind": "newsletter"}"#, "kind=newsletter", &long] {
            let refused = api.post(path, body);
            assert_eq!(refused.status, 400, "{refused:?}");
            assert!(refused.text.contains("expected no body"), "{refused:?}");
        }
    }
    assert_eq!(here.job("order")["state"], "scheduled");

    for empty in ["", "{}", "{ }\n", "null"] {
        assert_eq!(api.post("/v1/queues/order_close/pause", empty).status, 200);
    }
}

#[test]
fn a_new_token_for_some_queues_names_its_kinds() {
    let store = StoreKind::Sqlite.start();
    store.initialize();
    let here = Hourhand::new(&store.url(), &[]);
    let add = [
        "token", "add", "tenant", "--role", "enqueue", "--queues", "a",
    ];

    check(&here.run(&add), 2, "expected --kinds with --queues");
    here.ok(&[&add[..], &["--kinds", "mail"]].concat());
}

#[test]
fn the_file_of_a_closed_store_has_every_job() {
    let here = Hourhand::patient("sqlite://jobs.db", &["echo"]);
    let jobs_in_a_copy = |name: &str| {
        fs::copy(here.dir.path().join("jobs.db"), here.dir.path().join(name)).unwrap();
        here.all_jobs(&["--store", &format!("sqlite://{name}")])
            .len()
    };

    here.ok(&["enqueue", "echo", "--delay", "1h"]);
    assert_eq!(jobs_in_a_copy("after-a-command.db"), 1);

    let (mut runner, api) = runner_with_api(&here, &[]);
    let enqueued = api.post("/v1/jobs", r#"{"kind": "echo", "delay": "1h"}"#);
    assert_eq!(enqueued.status, 201, "{enqueued:?}");

    let mut other = here.runner(&[]);
    runner.signal(libc::SIGTERM);
    assert!(other.stop().success() && runner.wait().success());
    assert_eq!(jobs_in_a_copy("after-runners.db"), 2);
}

fn runners_refuse_the_source_of_a_copy_until_it_is_reopened(on: StoreKind) {
    let stores = [on.start(), StoreKind::Sqlite.start()];
    let [old, new] = stores
        .each_ref()
        .map(|store| Hourhand::patient(&store.url(), &["echo"]));
    let copy = |from: &Hourhand, to: &Hourhand, flags: &[&str]| {
        let args = ["store", "copy", "--from", &from.store, "--to", &to.store];
        from.ok(&[&args, flags].concat());
    };
    let run = |here: &Hourhand| here.run(&["run", "--until-idle"]);

    old.ok(&["enqueue", "echo"]);
    copy(&old, &new, &["--dry-run"]);
    check(&run(&old), 0, "");

    old.ok(&["enqueue", "echo", "--id", "refund"]);
    copy(&old, &new, &[]);
    check(&run(&old), 2, "would run twice");
    for args in [
        &["stats"][..],
        &["doctor"],
        &["enqueue", "echo", "--id", "late"],
        &["job", "cancel", "late"],
    ] {
        check(&old.run(args), 0, "warning: runners refuse");
    }
    check(&run(&new), 0, "");
    assert_eq!(old.job("refund")["state"], "ready");
    assert_eq!(new.job("refund")["state"], "completed");

    copy(&new, &old, &[]);
    check(&run(&new), 2, "would run twice");
    check(&run(&old), 0, "");
    assert_eq!(old.job("refund")["attempt"], 1);

    assert_eq!(new.json(&["store", "reopen"])["reopened"], true);
    check(&run(&new), 0, "");
}

#[test]
fn a_runner_that_was_frozen_during_a_copy_stops() {
    let stores = [StoreKind::Redis.start(), StoreKind::Sqlite.start()];
    let here = Hourhand::patient(&stores[0].url(), &["echo"]);
    let mut runner = here.runner(&[]);

    here.freeze(&runner);
    here.ok(&[
        "store",
        "copy",
        "--from",
        &here.store,
        "--to",
        &stores[1].url(),
    ]);
    runner.signal(libc::SIGCONT);

    assert_eq!(runner.wait().code(), Some(2));
    runner.logs("would run twice");
}
