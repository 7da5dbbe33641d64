//! `hourhand store copy` into a store that has data: after a rehearsal, on the way back, in use, and from a backup.

use serde_json::{Value, json};

use crate::handlers::canaries::{deployment, does};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_runner_on_the_target_runs_keys_in_order_and_last_jobs_last
    a_backup_brings_deleted_jobs_back_each_time
}

on_one_store! {
    Redis:
        jobs_that_use_the_ids_of_ended_jobs_wait_after_the_way_back
        a_replaced_job_comes_back_with_its_new_payload_and_due_time
        a_copied_job_still_follows_the_earlier_job_of_its_id
        a_failed_attempt_arrives_although_the_target_has_passed_the_id_on
        more_failed_attempts_win_over_a_later_one
        decisions_after_a_rehearsal_reach_the_target
        a_job_from_a_backup_waits_in_both_stores_although_a_copy_has_cancelled_it
        a_last_job_with_its_numbers_does_not_wait_for_the_next_batch_of_that_name;
    Sqlite:
        jobs_that_moved_to_shard_0_and_were_replaced_after_a_rehearsal_arrive
        schedules_come_back_as_they_are_and_no_time_runs_again
        a_backup_brings_no_job_of_a_removed_schedule
        a_dead_letter_that_was_retried_stays_behind_the_others_of_its_key;
}

/// A store of this kind and one of the other kind.
pub(crate) fn stores(on: StoreKind) -> [TestStore; 2] {
    let other = if on == StoreKind::Redis {
        StoreKind::Sqlite
    } else {
        StoreKind::Redis
    };
    [on.start(), other.start()]
}

/// Copies as in a rehearsal, after which runners may use both stores.
#[track_caller]
pub(crate) fn copy(from: &Hourhand, to: &Hourhand) {
    from.ok(&["store", "copy", "--from", &from.store, "--to", &to.store]);
    from.ok(&["store", "reopen"]);
}

pub(super) fn work_off(here: &Hourhand, flags: &[&str]) {
    here.ok(&[&["run", "--handlers", "handlers", "--until-idle"], flags].concat());
}

/// Id, payload and due time of each waiting job, in the order of the ids.
pub(super) fn waiting(here: &Hourhand) -> Vec<Value> {
    let jobs = here.all_jobs(&["--state", "scheduled,ready,blocked"]);
    let mut jobs: Vec<Value> = jobs
        .iter()
        .map(|job| json!([job["id"], job["payload"], job["due_at"]]))
        .collect();
    jobs.sort_by_key(Value::to_string);
    jobs
}

fn jobs_that_use_the_ids_of_ended_jobs_wait_after_the_way_back(on: StoreKind) {
    // With their records, and without. More jobs than one step of a copy takes.
    for (flags, count) in [(&[][..], 300), (&["--completed-age", "0"], 20)] {
        let stores = stores(on);
        let [a, b] = stores
            .each_ref()
            .map(|store| Hourhand::new(&store.url(), &["nonce"]));
        let jobs = |payload: &'static str, delay: &'static str| {
            let job = move |n| json!({"kind": "nonce", "id": format!("n{n}"), "id_until": "ended", "payload": payload, "delay": delay});
            (0..count).map(job)
        };
        a.enqueue_all(jobs("old", "0"));
        copy(&a, &b);
        work_off(&b, flags);
        b.enqueue_all(jobs("new", "1h"));
        let new = waiting(&b);
        assert_eq!(new.len(), count);
        copy(&b, &a);
        assert_eq!(waiting(&a), new, "{flags:?}");
    }
}

fn jobs_that_moved_to_shard_0_and_were_replaced_after_a_rehearsal_arrive(on: StoreKind) {
    let (cluster, target) = (Cluster::start(), on.start());
    let (a, b) = (
        Hourhand::new(&cluster.url(), &["nonce"]),
        Hourhand::new(&target.url(), &[]),
    );
    a.ok(&["shards", "set", "3"]);
    a.ok(&["shards", "buckets", "nonce", "3"]);
    // Due jobs move to shard 0, and wait there for the rate.
    a.manifest("nonce", "[fleet]\nrate = '1/d'\nburst = 1\n");
    let jobs = |payload: &'static str, delay: &'static str| {
        let job = move |n| json!({"kind": "nonce", "id": format!("n{n}"), "on_conflict": "replace", "payload": payload, "delay": delay});
        (0..30).map(job)
    };
    a.enqueue_all(jobs("old", "0"));
    copy(&a, &b);
    let mut runner = a.runner(&[]);
    eventually("one job has run, and the others are in shard 0", || {
        let has_run = a.json(&["queue", "show", "nonce"])["completed"] == 1;
        (has_run && a.json(&["shards", "list"])["items"][0]["waiting"] == 29).then_some(())
    });
    assert!(runner.stop().success());
    a.enqueue_all(jobs("new", "1h"));
    let new = waiting(&a);
    assert_eq!(new.len(), 30);
    copy(&a, &b);
    assert_eq!(waiting(&b), new);
}

fn a_replaced_job_comes_back_with_its_new_payload_and_due_time(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    a.ok(&["enqueue", "k", "old", "--id", "x", "--delay", "1h"]);
    copy(&a, &b);
    b.ok(&[
        "enqueue",
        "k",
        "new",
        "--id",
        "x",
        "--on-conflict",
        "replace",
        "--at",
        "2090-01-01T00:00:00Z",
    ]);
    copy(&b, &a);
    assert_eq!(
        waiting(&a),
        [json!(["x", "new", "2090-01-01T00:00:00.000Z"])]
    );
}

fn a_copied_job_still_follows_the_earlier_job_of_its_id(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["logbook"]));
    // Without its directory, this handler fails.
    a.manifest("logbook", "retry = { base = '1h', jitter = 0 }\n");
    let event = ["enqueue", "logbook", "--id", "x", "--id-until", "started"];
    a.ok(&event);
    let mut runner = a.runner(&[]);
    a.counts("logbook", "the job waits for its retry", |counts| {
        counts["scheduled"] == 1
    });
    assert!(runner.stop().success());
    a.ok(&event);
    // So the two jobs get other record numbers in the target.
    b.ok(&["enqueue", "other"]);
    copy(&a, &b);
    b.ok(&["job", "cancel", "x"]);
    assert_eq!(b.json(&["queue", "show", "logbook"])["cancelled"], 2);
}

fn a_failed_attempt_arrives_although_the_target_has_passed_the_id_on(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["logbook"]));
    // Without its directory, this handler fails.
    a.manifest("logbook", "retry = { base = '1h', jitter = 0 }\n");
    let event = ["enqueue", "logbook", "--id", "x", "--id-until", "started"];
    a.ok(&event);
    run_until_retry(&a, 1);
    a.ok(&["job", "reschedule", "x", "--delay", "0"]);
    copy(&a, &b);

    b.ok(&event);
    run_until_retry(&a, 2);
    copy(&a, &b);

    let jobs = b.all_jobs(&[]);
    let mut attempts = Vec::from_iter(jobs.iter().map(|job| job["attempt"].as_u64()));
    attempts.sort();
    assert_eq!(attempts, [Some(0), Some(2)]);
    assert_eq!(b.job("x")["attempt"], 0);
}

fn more_failed_attempts_win_over_a_later_one(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["logbook"]));
    // Without its directory, this handler fails.
    a.manifest("logbook", "retry = { base = '100ms', attempts = 20 }\n");
    b.manifest("logbook", "retry = { base = '1h', jitter = 0 }\n");
    a.ok(&["enqueue", "logbook", "--id", "x"]);
    copy(&a, &b);

    run_until_retry(&a, 2);
    run_until_retry(&b, 1);
    copy(&a, &b);

    assert_eq!(b.job("x")["attempt"], a.job("x")["attempt"]);
}

/// Runs the job `x` until it waits for a retry after this attempt or a later one.
fn run_until_retry(here: &Hourhand, attempt: u64) {
    let mut runner = here.runner(&[]);
    eventually("the job waits for its retry", || {
        let job = here.job("x");
        (job["state"] == "scheduled" && job["attempt"].as_u64() >= Some(attempt)).then_some(())
    });
    assert!(runner.stop().success());
}

/// Runs a schedule of the handler `nonce` until so many times have completed. Returns their ids, and their results, which are all different.
pub(super) fn run_until(here: &Hourhand, times: usize) -> Vec<(String, String)> {
    let mut runner = here.runner(&[]);
    here.counts("nonce", "times have run", |counts| {
        counts["completed"].as_u64() >= Some(times as u64)
    });
    assert!(runner.stop().success());
    let runs = here.all_jobs(&["--state", "completed"]);
    runs.iter()
        .map(|job| {
            (
                job["id"].as_str().expect("an id").to_owned(),
                job["result"].to_string(),
            )
        })
        .collect()
}

/// Runs that schedule further, and checks that each time that has run before still has only that run.
pub(super) fn assert_no_time_runs_again(here: &Hourhand, before: &[(String, String)]) {
    let after = run_until(here, before.len() + 2);
    for run @ (id, _) in before {
        assert_eq!(
            Vec::from_iter(after.iter().filter(|(other, _)| other.starts_with(id))),
            [run]
        );
    }
}

fn schedules_come_back_as_they_are_and_no_time_runs_again(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["nonce"]));
    a.ok(&[
        "cron",
        "add",
        "bill",
        "@every 1s",
        "nonce",
        "--missed",
        "all",
    ]);
    a.ok(&["cron", "add", "changed", "2090-01-01 00:00", "later"]);
    a.ok(&["cron", "add", "removed", "2090-01-01 00:00", "later"]);
    copy(&a, &b);
    b.ok(&["cron", "add", "changed", "2091-01-01 00:00", "later"]);
    b.ok(&["cron", "remove", "removed"]);
    let in_b = run_until(&b, 2);
    copy(&b, &a);

    let listed = a.json(&["cron", "list"]);
    let schedules = listed["items"]
        .as_array()
        .expect("items")
        .iter()
        .map(|it| json!([it["name"], it["cron"]]));
    assert_eq!(
        json!(Vec::from_iter(schedules)),
        json!([["bill", "@every 1s"], ["changed", "2091-01-01 00:00"]])
    );
    let later = a.all_jobs(&["--kind", "later", "--state", "scheduled"]);
    assert_eq!(
        Vec::from_iter(later.iter().map(|job| &job["id"])),
        ["changed@2091-01-01T00:00:00Z"]
    );
    assert_no_time_runs_again(&a, &in_b);
}

/// Jobs, completed, dead and cancelled, as a last job of the handler `command` has got them.
fn numbers(here: &Hourhand, id: &str) -> Value {
    let job = here.job_in(id, "completed");
    let got: Value = serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    json!(["jobs", "completed", "dead", "cancelled"].map(|key| &got[key]))
}

fn a_runner_on_the_target_runs_keys_in_order_and_last_jobs_last(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["command"]));
    // Other jobs between them spread them over many steps of the copy.
    let some = |n| {
        let in_line = json!({"kind": "command", "id": format!("k{n}"), "queue": "line", "ordering_key": "one"});
        let others = vec![json!({"kind": "later", "delay": "1h"}); 50];
        [in_line, json!({"kind": "command", "batch": "b"})]
            .into_iter()
            .chain(others)
    };
    a.enqueue_all(
        (10..40)
            .flat_map(some)
            .chain([json!({"kind": "command", "id": "last", "after_batch": "b"})]),
    );
    let _runner = b.runner(&[]);
    copy(&a, &b);
    assert_eq!(numbers(&b, "last"), json!([30, 30, 0, 0]));
    b.counts("line", "all jobs of the key have run", |counts| {
        counts["completed"] == 30
    });
    let mut line = b.all_jobs(&["--queue", "line"]);
    line.sort_by_key(|job| [&job["started_at"], &job["id"]].map(Value::to_string));
    let ids: Vec<&str> = line
        .iter()
        .map(|job| job["id"].as_str().expect("an id"))
        .collect();
    assert!(ids.is_sorted(), "{ids:?}");
}

fn decisions_after_a_rehearsal_reach_the_target(on: StoreKind) {
    for (decision, state) in [("abort", "aborted"), ("promote", "promoted")] {
        let stores = stores(on);
        let [a, b] = stores
            .each_ref()
            .map(|store| deployment(&store.url(), &does(""), &does("")));
        let decide = |words: &[&str]| {
            let mut runner = a.runner(&[]);
            let args = [&["handler", "canary", "versioned"], words].concat();
            eventually("the runner has the candidate", || {
                a.run(&args).status.success().then_some(())
            });
            assert!(runner.stop().success());
        };
        decide(&["--percent", "50"]);
        a.ok(&["token", "add", "t", "--role", "admin"]);
        copy(&a, &b);
        assert_eq!(b.json(&["token", "list"])["items"][0]["name"], "t");
        decide(&[decision]);
        a.ok(&["token", "revoke", "t"]);
        copy(&a, &b);

        assert_eq!(b.json(&["token", "list"])["items"], json!([]));
        let canary = b.json(&["handler", "canary", "versioned"]);
        assert_eq!(canary["state"], state);
        b.enqueue_all(vec![json!({"kind": "versioned", "payload": {}}); 20]);
        work_off(&b, &[]);
        let version = &canary[if decision == "abort" {
            "stable"
        } else {
            "candidate"
        }];
        let jobs = b.all_jobs(&["--state", "completed"]);
        assert_eq!(
            Vec::from_iter(jobs.iter().map(|job| &job["handler"])),
            [version; 20]
        );
    }
}

fn a_backup_brings_deleted_jobs_back_each_time(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.enqueue_all(
        ["o1", "o2"].map(|id| json!({"kind": "k", "id": id, "payload": id, "delay": "1h"})),
    );
    let (before, backup) = (waiting(&here), store.opened_backup());
    for id in ["o1", "o2", "o1"] {
        here.ok(&["job", "delete", id]);
        let done = here.json(&[
            "store",
            "copy",
            "--from",
            &backup.url(),
            "--to",
            &store.url(),
        ]);
        assert_eq!(done["copied"], 1, "{id}: {done:#}");
        assert_eq!(waiting(&here), before);
    }
}

fn a_backup_brings_no_job_of_a_removed_schedule(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["cron", "add", "mail", "2090-01-01 00:00", "k"]);
    let backup = store.opened_backup();
    here.ok(&["cron", "remove", "mail"]);
    let output = here.run(&[
        "store",
        "copy",
        "--from",
        &backup.url(),
        "--to",
        &store.url(),
        "--json",
    ]);
    assert_eq!(json!(here.all_jobs(&[])), json!([]));
    assert_eq!(here.json(&["cron", "list"])["items"], json!([]));
    check(&output, 1, "mail");
    let done: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let left_out = done["left_out"].as_array().expect("a list");
    assert!(
        left_out
            .iter()
            .any(|it| it["what"] == "schedule" && it["name"] == "mail"),
        "{done:#}"
    );
}

fn a_job_from_a_backup_waits_in_both_stores_although_a_copy_has_cancelled_it(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &[]));
    a.ok(&["enqueue", "k", "--id", "x", "--delay", "1h"]);
    copy(&a, &b);
    let (before, backup) = (waiting(&a), stores[0].opened_backup());
    a.ok(&["job", "delete", "x"]);
    copy(&a, &b);
    assert_eq!(b.job("x")["state"], "cancelled");
    a.ok(&["store", "copy", "--from", &backup.url(), "--to", &a.store]);
    for (from, to) in [(&b, &a), (&a, &b)] {
        copy(from, to);
        assert_eq!(waiting(to), before);
    }
}

fn a_dead_letter_that_was_retried_stays_behind_the_others_of_its_key(on: StoreKind) {
    let stores = stores(on);
    let [a, b] = stores
        .each_ref()
        .map(|store| Hourhand::new(&store.url(), &["command"]));
    a.ok(&[
        "enqueue",
        "command",
        "do exit 65",
        "--id",
        "retried",
        "--ordering-key",
        "k",
    ]);
    work_off(&a, &[]);
    a.ok(&["enqueue", "command", "--id", "next", "--ordering-key", "k"]);
    a.ok(&["job", "retry", "retried"]);
    copy(&a, &b);
    for here in [&a, &b] {
        assert_eq!(
            ["next", "retried"].map(|id| here.job(id)["state"].clone()),
            ["ready", "blocked"]
        );
    }
}

fn a_last_job_with_its_numbers_does_not_wait_for_the_next_batch_of_that_name(on: StoreKind) {
    for is_rehearsed in [false, true] {
        let stores = stores(on);
        let [a, b] = stores
            .each_ref()
            .map(|store| Hourhand::new(&store.url(), &["command"]));
        a.ok(&["queue", "pause", "paused"]);
        let last =
            |queue| json!({"kind": "command", "id": queue, "queue": queue, "after_batch": "t"});
        let members = vec![json!({"kind": "command", "batch": "t"}); 2];
        a.enqueue_all(members.into_iter().chain(["first", "paused"].map(last)));
        if is_rehearsed {
            copy(&a, &b);
        }
        let mut runner = a.runner(&[]);
        a.job_in("first", "completed");
        assert!(runner.stop().success());
        a.ok(&["enqueue", "command", "--batch", "t", "--delay", "1h"]);
        copy(&a, &b);

        let batch = |here: &Hourhand| {
            let batch = here.json(&["batch", "show", "t"]);
            json!(["state", "jobs", "open", "last_jobs"].map(|key| &batch[key]))
        };
        assert_eq!(
            batch(&b),
            json!(["open", 1, 1, []]),
            "rehearsed: {is_rehearsed}"
        );
        b.ok(&["queue", "resume", "paused"]);
        let _runner = b.runner(&[]);
        assert_eq!(numbers(&b, "paused"), json!([2, 2, 0, 0]));
        assert_eq!(batch(&b), json!(["open", 1, 1, []]));
    }
}
