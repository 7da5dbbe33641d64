//! `hourhand store copy` after an earlier copy that was unusual, or that unusual things have followed.

use std::process::{Output, Stdio};

use hourhand_store::JobListQuery;
use serde_json::{Value, json};

use super::copying_again::{assert_no_time_runs_again, copy, run_until, stores, waiting, work_off};
use super::doctor::lose_jobs;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    jobs_from_a_killed_copy_are_updated_from_the_source
    a_job_that_is_quarantined_in_the_source_stays_in_the_target
}

on_one_store! {
    Redis:
        jobs_that_were_purged_in_the_target_are_named_until_the_source_is_preferred
        after_a_rehearsal_from_a_snapshot_a_job_that_is_gone_is_a_conflict
        a_job_that_ran_in_the_source_is_cancelled_beside_a_runner_and_keeps_its_id
        a_key_is_free_once_a_copy_has_cancelled_the_job_that_held_it;
    Sqlite:
        a_dead_letter_arrives_although_the_target_remembers_another_job_with_its_id
        the_runs_of_other_jobs_do_not_explain_a_deleted_one
        a_retry_in_the_source_does_not_bring_back_a_job_that_ran_in_the_target
        a_debounce_keeps_its_latest_due_time
        a_job_that_was_deleted_in_the_source_frees_its_id_in_the_target
        a_schedule_can_change_in_the_source_while_the_target_runs_it;
}

pub(super) fn try_copy(from: &Hourhand, to: &Hourhand, flags: &[&str]) -> Output {
    from.run(
        &[
            &["store", "copy", "--from", &from.store, "--to", &to.store],
            flags,
        ]
        .concat(),
    )
}

fn jobs_from_a_killed_copy_are_updated_from_the_source(on: StoreKind) {
    const JOBS: u64 = 1_500;
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    a.enqueue_all((0..JOBS).map(|n| json!({"kind": "k", "id": format!("n{n}"), "delay": "1h"})));
    a.ok(&["token", "add", "t", "--role", "admin"]);
    stores[1].initialize();
    let (runtime, target) = (
        tokio::runtime::Runtime::new().expect("a runtime"),
        stores[1].open(),
    );
    let arrived = || {
        runtime
            .block_on(target.counts())
            .expect("counts")
            .queues
            .first()
            .map_or(0, |it| it.scheduled)
    };
    let mut command = a.command(&["store", "copy", "--from", &a.store, "--to", &b.store]);
    let mut child = command.stdout(Stdio::null()).spawn().expect("a copy");
    let first = eventually("a job has arrived", || {
        runtime
            .block_on(target.list(&JobListQuery {
                limit: 1,
                ..JobListQuery::default()
            }))
            .expect("jobs")
            .items
            .pop()
    });
    // A copy may not have noted its last jobs. On a busy machine it can end before the kill, with the same results.
    let enough = JOBS.min(arrived() + 300);
    eventually("more jobs have arrived", || {
        (arrived() >= enough).then_some(())
    });
    child.kill().expect("a kill");
    println!(
        "{}, after {} of {JOBS} jobs",
        child.wait().expect("its end"),
        arrived()
    );

    a.ok(&["token", "revoke", "t"]);
    a.ok(&["job", "delete", first.job.id.as_str()]);
    copy(&a, &b);
    assert_eq!(b.json(&["token", "list"])["items"], json!([]));
    assert_eq!(b.job(first.job.id.as_str())["state"], "cancelled");
    assert_eq!(arrived(), JOBS - 1);
}

fn jobs_that_were_purged_in_the_target_are_named_until_the_source_is_preferred(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    a.enqueue_all(
        [("due", "0"), ("later", "1h")]
            .map(|(id, delay)| json!({"kind": "k", "id": id, "delay": delay})),
    );
    copy(&a, &b);
    b.ok(&["queue", "purge", "k", "--yes"]);
    for _ in 0..2 {
        let output = try_copy(&a, &b, &["--json"]);
        check(&output, 1, "--prefer source");
        let done: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let mut names: Vec<_> = done["left_out"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|it| it["name"].as_str())
            .collect();
        names.sort_unstable();
        assert_eq!(names, ["k/due", "k/later"].map(Some));
        assert_eq!(json!(waiting(&b)), json!([]));
    }
    check(&try_copy(&a, &b, &["--prefer", "source"]), 0, "");
    assert_eq!(waiting(&b), waiting(&a));
}

fn a_dead_letter_arrives_although_the_target_remembers_another_job_with_its_id(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["command"]));
    a.ok(&["enqueue", "command", "do exit 65", "--id", "x"]);
    work_off(&a, &[]);
    b.ok(&["enqueue", "command", "--id", "x"]);
    work_off(&b, &["--completed-age", "0"]);

    copy(&a, &b);

    let dead_letters = b.all_jobs(&["--state", "dead"]);
    let payloads = Vec::from_iter(dead_letters.iter().map(|job| job["payload"].clone()));
    assert_eq!(payloads, ["do exit 65"]);
}

fn a_retry_in_the_source_does_not_bring_back_a_job_that_ran_in_the_target(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["nonce", "command"]));
    a.ok(&["enqueue", "command", "--queue", "nonce", "--id", "retried"]);
    work_off(&a, &[]);
    a.ok(&["enqueue", "nonce"]);
    copy(&a, &b);

    work_off(&b, &["--kinds", "nonce", "--completed-age", "0"]);
    a.ok(&["job", "retry", "--again", "retried"]);
    check(&try_copy(&a, &b, &["--prefer", "source"]), 0, "");

    let ids = Vec::from_iter(waiting(&b).iter().map(|job| job[0].clone()));
    assert_eq!(ids, ["retried"]);
}

fn the_runs_of_other_jobs_do_not_explain_a_deleted_one(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["nonce"]));
    a.enqueue_all(["deleted", "runs"].map(|id| json!({"kind": "nonce", "id": id})));
    copy(&a, &b);
    b.ok(&["job", "delete", "deleted"]);
    b.ok(&["run", "--handlers", "handlers", "--until-idle"]);
    check(
        &try_copy(&a, &b, &[]),
        1,
        "job nonce/deleted: it waits in the source",
    );
}

fn after_a_rehearsal_from_a_snapshot_a_job_that_is_gone_is_a_conflict(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["nonce"]));
    a.ok(&["enqueue", "nonce", "--id", "ran", "--id-until", "ended"]);
    a.ok(&["enqueue", "other", "--id", "waits", "--delay", "1h"]);
    let snapshot = stores[0].opened_backup();
    a.ok(&["store", "copy", "--from", &snapshot.url(), "--to", &b.store]);
    work_off(&a, &["--completed-age", "0"]);
    check(&try_copy(&a, &b, &[]), 4, "nonce/ran");
    assert_eq!(b.job("ran")["state"], "ready");
    check(&try_copy(&a, &b, &["--prefer", "source"]), 1, "nonce/ran");
    assert_eq!(b.job("ran")["state"], "cancelled");
    assert_eq!(waiting(&b), waiting(&a));
}

fn a_debounce_keeps_its_latest_due_time(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    let put_off = |here: &Hourhand, delay| {
        let flags = [
            "--id",
            "x",
            "--on-conflict",
            "reschedule",
            "--at-latest",
            "2h",
            "--delay",
            delay,
        ];
        here.json(&[&["enqueue", "k"], &flags[..]].concat())["due_at"].clone()
    };
    put_off(&a, "30m");
    copy(&a, &b);
    let due = put_off(&a, "1h");
    copy(&a, &b);
    assert_eq!(b.job("x")["due_at"], due);
    assert_eq!(
        put_off(&b, "3h"),
        put_off(&a, "3h"),
        "two hours after the first enqueue"
    );
}

fn a_job_that_ran_in_the_source_is_cancelled_beside_a_runner_and_keeps_its_id(on: StoreKind) {
    let stores = stores(on);
    // The runner of the target has no handler for the job.
    let (a, b) = (
        Hourhand::new(&stores[0].url(), &["nonce"]),
        Hourhand::new(&stores[1].url(), &["echo"]),
    );
    let again = ["enqueue", "nonce", "--id", "x"];
    a.ok(&again);
    copy(&a, &b);
    work_off(&a, &["--completed-age", "0"]);
    let mut runner = b.runner(&[]);
    copy(&a, &b);
    assert!(runner.stop().success());
    assert_eq!(json!(waiting(&b)), json!([]));
    assert_eq!(b.json(&again)["result"], "kept");
    copy(&b, &a);
    assert_eq!(a.json(&again)["result"], "kept");
}

fn a_job_that_was_deleted_in_the_source_frees_its_id_in_the_target(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    let again = ["enqueue", "k", "--id", "x", "--delay", "1h"];
    a.ok(&again);
    copy(&a, &b);
    a.ok(&["job", "delete", "x"]);
    copy(&a, &b);
    assert_eq!(b.json(&again)["result"], "created");
}

fn a_key_is_free_once_a_copy_has_cancelled_the_job_that_held_it(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["command"]));
    a.manifest("command", "[retry]\nbase = '1h'\nmax = '1h'\n");
    a.ok(&[
        "enqueue",
        "command",
        "do exit 7",
        "--id",
        "fails",
        "--ordering-key",
        "k",
    ]);
    a.ok(&["enqueue", "command", "--id", "next", "--ordering-key", "k"]);
    let mut runner = a.runner(&[]);
    a.job_in("fails", "scheduled");
    assert!(runner.stop().success());
    copy(&a, &b);
    assert_eq!(b.job("next")["state"], "blocked");
    a.ok(&["job", "delete", "fails"]);
    copy(&a, &b);
    assert_eq!(b.job("next")["state"], "ready");
}

fn a_job_that_is_quarantined_in_the_source_stays_in_the_target(on: StoreKind) {
    let stores = stores(on);
    let [mut a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    a.ok(&["enqueue", "k", "--id", "damaged", "--delay", "1h"]);
    copy(&a, &b);
    lose_jobs(&stores[0]);
    a.ok(&["doctor", "--repair"]);
    a.ok(&["enqueue", "k", "--id", "new", "--delay", "1h"]);
    check(
        &try_copy(&a, &b, &[]),
        4,
        "k/damaged: the source no longer has it, or has it in quarantine",
    );
    check(&try_copy(&a, &b, &["--prefer", "target"]), 1, "k/damaged");
    assert_eq!(
        ["damaged", "new"].map(|id| b.job(id)["state"].clone()),
        ["scheduled"; 2]
    );
    // The doctor would report the quarantine at the end of the test.
    a.store.clear();
}

fn a_schedule_can_change_in_the_source_while_the_target_runs_it(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["nonce"]));
    let add = |payload| {
        a.ok(&[
            "cron",
            "add",
            "bill",
            "@every 1s",
            "nonce",
            payload,
            "--missed",
            "all",
        ])
    };
    add("old");
    copy(&a, &b);
    let before = run_until(&b, 2);
    add("new");
    copy(&a, &b);
    assert_eq!(b.json(&["cron", "list"])["items"][0]["payload"], "new");
    assert_no_time_runs_again(&b, &before);
}
