//! A runner drains the spool of its machine, and hears of changes by SIGHUP.

use std::fs;
use std::time::Duration;

use hourhand_client::{Spool, SpoolOptions};
use serde_json::json;

use crate::handlers::reload_files::without_terminal;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        a_runner_that_is_given_the_folder_drains_it;
}

fn a_runner_that_is_given_the_folder_drains_it(on: StoreKind) {
    let mut store = on.start_durable();
    store.initialize();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    let _runner = here.runner(&["--spool-dir", "shared/spool"]);
    store.begin_outage();
    for n in 0..3 {
        let id = format!("n{n}");
        let args = [
            "enqueue",
            "nonce",
            "--id",
            &id,
            "--spool",
            "--spool-dir",
            "shared/spool",
        ];
        check(&here.run(&args), 0, "spooled: ");
    }
    store.end_outage();
    here.counts("nonce", "they are drained", |q| q["enqueued_total"] == 3);
    for n in 0..3 {
        here.job_in(&format!("n{n}"), "completed");
    }
    here.counts("nonce", "each job once", |q| q["enqueued_total"] == 3);
}

#[test]
fn a_change_does_not_overtake_a_spooled_job_and_knows_an_ended_one() {
    let mut store = StoreKind::Redis.start_durable();
    let here = Hourhand::patient(&store.url(), &["nonce"]);
    let settings = "spool = 'on'\nspool_dir = 'spool'\ncompleted_count = 0\n";
    fs::write(here.dir.path().join("hourhand.toml"), settings).unwrap();
    let (_runner, local) = runner_with_api(&here, &[]);
    let bound =
        |name, kinds| local.with_token(&here, name, &["--role", "cancel", "--kinds", kinds]);
    let (own, other) = (bound("own", "nonce,a"), bound("other", "b"));
    let changes = ["cancel", "reschedule?delay=1h"];

    local.post("/v1/jobs", r#"{"kind":"nonce","id":"done"}"#);
    eventually("its record is gone", || {
        (local.get("/v1/jobs/done/result").status == 410).then_some(())
    });
    for (api, state) in [
        (&local, json!("completed")),
        (&own, json!("completed")),
        (&other, json!(null)),
    ] {
        for change in changes {
            let answer = api.post(&format!("/v1/jobs/done/{change}"), "");
            assert_eq!(
                (answer.status, &answer.json()["state"]),
                (404, &state),
                "{answer:?}"
            );
        }
    }

    store.begin_outage();
    assert_eq!(
        local.post("/v1/jobs", r#"{"kind":"a","id":"x"}"#).status,
        202
    );
    // While the test has the right to drain, the job stays in the spool.
    let address = here.json(&["spool", "list"])["items"][0]["store"]
        .as_str()
        .unwrap()
        .to_owned();
    let spool = Spool::new(&here.dir.path().join("spool"), SpoolOptions::default());
    let drainer = eventually("the spool is free", || spool.drainer(&address).unwrap());
    store.end_outage();
    eventually("the store is back", || {
        (own.post("/v1/jobs/y/cancel", "").status == 404).then_some(())
    });
    for change in changes {
        let answer = own.post(&format!("/v1/jobs/x/{change}"), "");
        assert!(
            answer.status == 503 && answer.json()["detail"].to_string().contains("spool"),
            "{answer:?}"
        );
        assert_eq!(other.post(&format!("/v1/jobs/x/{change}"), "").status, 404);
    }
    check(
        &here.run(&["job", "cancel", "x"]),
        5,
        "x still waits in the spool",
    );
    check(
        &here.run(&["job", "reschedule", "x", "--delay", "1h"]),
        5,
        "x still waits in the spool",
    );
    drop(drainer);
    let answer = eventually("it is sent", || {
        Some(own.post("/v1/jobs/x/cancel", "")).filter(|answer| answer.status != 503)
    });
    assert_eq!(
        (answer.status, &answer.json()["result"]),
        (200, &json!("cancelled"))
    );
}

#[test]
fn sighup_turns_draining_on_and_off_and_a_broken_file_changes_nothing() {
    let mut store = StoreKind::Sqlite.start();
    store.initialize();
    let here = Hourhand::new(&store.url(), &["nonce"]);
    let settings = here.dir.path().join("hourhand.toml");
    let enqueue = |id: &str| {
        let output = here.run(&["enqueue", "nonce", "--id", id, "--spool"]);
        check(&output, 0, "spooled: ");
    };
    fs::write(&settings, "spool = 'off'\nlease = '5s'\n").unwrap();
    store.begin_outage();
    enqueue("a");
    store.end_outage();
    let runner = here.runner_configured(&[], without_terminal);
    runner.logs("the runner serves");

    fs::write(&settings, "spool = 'perhaps'\nlease = 'long'\n").unwrap();
    runner.signal(libc::SIGHUP);
    runner.logs("the settings are invalid: nothing was changed");
    runner.logs("hourhand.toml:1: spool: expected on or off");
    runner.logs("hourhand.toml:2: lease: ");
    std::thread::sleep(Duration::from_millis(1_500));
    fs::write(&settings, "").unwrap();
    assert_eq!(
        here.json(&["spool", "list"])["items"][0]["id"],
        json!("a"),
        "nobody drains it"
    );

    fs::write(&settings, "spool = 'on'\nlease = '6s'\n").unwrap();
    runner.signal(libc::SIGHUP);
    here.counts("nonce", "it is drained and runs", |q| q["completed"] == 1);
    runner.logs("changed settings take effect after a restart");
    let warned: Vec<String> = runner
        .log()
        .lines()
        .filter(|l| l.contains("after a restart"))
        .map(str::to_owned)
        .collect();
    assert!(
        warned.len() == 1 && warned[0].contains("lease") && !warned[0].contains("spool"),
        "{warned:?}"
    );

    fs::write(&settings, "spool = 'off'\nlease = '5s'\n").unwrap();
    runner.signal(libc::SIGHUP);
    eventually("it is off", || {
        (runner.log().matches("spool settings reloaded").count() == 2).then_some(())
    });
    store.begin_outage();
    enqueue("b");
    store.end_outage();
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(here.json(&["spool", "list"])["items"][0]["id"], json!("b"));
    here.ok(&["spool", "drain"]);
    here.job_in("b", "completed");
}
