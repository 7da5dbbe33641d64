//! `overlap = "skip"` with each way in which a run can start.

use std::fs;

use serde_json::Value;

use hourhand_harness::api::runner_with_api;
use hourhand_harness::calendar::yearly;
use hourhand_harness::gate::{HELD, JobGate, WAITS};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    only_a_forced_job_runs_beside_the_one_that_holds_the_schedule
}

on_one_store! {
    Redis: retried_jobs_with_an_ordering_key_do_not_wait_for_each_other_forever;
    Sqlite:
        after_an_outage_of_the_database_the_newest_time_runs
        times_are_counted_as_left_out_until_a_triggered_job_is_cancelled;
}

/// Adds or changes the schedule `s`. Returns the id of its next job.
fn add(here: &Hourhand, args: &[&str]) -> String {
    here.ok(&[
        &["cron", "add", "s", yearly()],
        args,
        &["--overlap", "skip"],
    ]
    .concat());
    let next = here.json(&["cron", "show", "s"])["next_at"].take();
    format!("s@{}", next.as_str().expect("a time").replace(".000Z", "Z"))
}

fn trigger(here: &Hourhand, flags: &[&str]) -> String {
    here.ok(&[&["cron", "trigger", "s"], flags].concat())
        .trim()
        .to_owned()
}

fn count(job: &Value, event: &str) -> usize {
    job["history"]
        .as_array()
        .expect("a history")
        .iter()
        .filter(|it| it["event"] == event)
        .count()
}

fn only_a_forced_job_runs_beside_the_one_that_holds_the_schedule(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    let waits = |id: &str| {
        eventually("the job waits", || {
            (count(&here.job(id), "snoozed") > 0).then_some(())
        });
    };
    add(&here, &[HELD, WAITS]);
    let triggered = [trigger(&here, &[]), trigger(&here, &[])];
    let (_runner, api) = runner_with_api(&here, &[]);
    let holder = gate.started(1).remove(0);
    let other = triggered
        .iter()
        .find(|id| **id != holder)
        .expect("another job");
    waits(other);
    here.ok(&["job", "cancel", other]);

    here.ok(&["cron", "remove", "s"]);
    let slot = add(&here, &[HELD, WAITS, "--queue", "elsewhere"]);
    let refused = here.run(&["cron", "trigger", "s"]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("--force"),
        "{refused:?}"
    );
    assert_eq!(
        api.send("POST", "/v1/schedules/s/trigger", &[], None)
            .status,
        409
    );
    here.ok(&["job", "reschedule", &slot, "--delay", "0s"]);
    let skipped = here.job_in(&slot, "cancelled");
    assert_eq!(
        skipped["error"]["message"],
        format!("job {holder} had not ended")
    );
    here.ok(&["job", "retry", &slot]);
    waits(&slot);
    assert_eq!(gate.starts().len(), 1);

    trigger(&here, &["--force"]);
    assert_eq!(
        api.send("POST", "/v1/schedules/s/trigger?force=true", &[], None)
            .status,
        200
    );
    assert!(!gate.started(3).contains(&slot));
    gate.open();
    assert_eq!(gate.started(4)[3], slot);
}

fn times_are_counted_as_left_out_until_a_triggered_job_is_cancelled(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let gate = JobGate::new(&here);
    add(&here, &[HELD, WAITS]);
    let holder = trigger(&here, &[]);
    let _runner = here.runner(&[]);
    gate.started(1);
    here.ok(&[
        "cron",
        "add",
        "s",
        "@every 1s",
        HELD,
        WAITS,
        "--overlap",
        "skip",
    ]);
    eventually("a time is left out", || {
        here.all_jobs(&["--state", "cancelled"]).pop()?;
        here.json(&["cron", "show", "s"])["left_out"]
            .as_u64()
            .filter(|count| *count > 0)
    });
    here.ok(&["job", "cancel", &holder]);
    gate.started(2);
}

fn retried_jobs_with_an_ordering_key_do_not_wait_for_each_other_forever(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    add(&here, &["command", "do exit 65", "--ordering-key", "k"]);
    let ids = [trigger(&here, &[]), trigger(&here, &[])];
    let _runner = here.runner(&[]);
    here.job_in(&ids[1], "dead");
    // The first job gets the key, while the schedule's record names the second.
    here.ok(&["dead", "retry", &ids[0], &ids[1]]);
    for id in &ids {
        assert_eq!(count(&here.job_in(id, "dead"), "started"), 2);
    }
}

fn after_an_outage_of_the_database_the_newest_time_runs(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let file = here.dir.path().join("shop.db");
    let settings = format!("[databases.shop]\nurl = 'sqlite:{}'\n", file.display());
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("written");
    here.manifest("tally", "allow.sql.shop = 'read'");
    fs::write(here.handlers().join("tally.sql"), "select 1;").expect("written");
    here.ok(&["cron", "add", "piles", yearly(), "tally"]);
    let _runner = here.runner(&[]);
    here.ok(&[
        "cron",
        "add",
        "s",
        "@every 1s",
        "tally",
        "--overlap",
        "skip",
    ]);
    let ids = |state, least| {
        eventually(&format!("{least} jobs are {state}"), || {
            let jobs = here.all_jobs(&["--state", state]);
            (jobs.len() >= least)
                .then(|| Vec::from_iter(jobs.iter().map(|job| job["id"].to_string())))
        })
    };
    eventually("the list warns", || {
        let said = here.run(&["cron", "list"]).stderr;
        String::from_utf8_lossy(&said)
            .contains("is unavailable, but schedule piles")
            .then_some(())
    });
    let oldest = ids("ready", 2).into_iter().min().expect("a job");
    fs::write(file, "").expect("an empty database");
    assert!(ids("completed", 1).iter().all(|id| *id > oldest));
}
