//! The settings of a schedule's jobs, and what survives a pause, a purge, a removal and an absent runner.

use std::fs;

use hourhand_store::{ScheduleChange, ScheduleContent};
use serde_json::{Value, json};

use hourhand_harness::api::runner_with_api;
use hourhand_harness::calendar::{split_command, yearly};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    scheduled_and_triggered_jobs_have_the_settings_of_their_schedule
    a_pause_keeps_due_jobs_and_a_correction_reaches_a_job_whose_time_has_passed
}

on_one_store! {
    Redis:
        a_cancelled_time_comes_back_on_request_and_one_that_has_run_never;
    Sqlite:
        a_schedule_outlasts_its_runner_and_a_pause_outlasts_its_schedule
        a_schedule_follows_its_module_to_another_file;
}

fn run(here: &Hourhand, line: &str) -> Value {
    here.json(&split_command(line))
}

fn ids(here: &Hourhand, states: &str) -> Vec<String> {
    let jobs = here.all_jobs(&["--state", states]);
    jobs.iter()
        .map(|job| job["id"].as_str().expect("an id").to_owned())
        .collect()
}

fn declare(here: &Hourhand, text: &str) {
    let staged = here.handlers().join(".staged");
    fs::write(&staged, text).expect("written");
    fs::rename(staged, here.handlers().join("schedules.toml")).expect("renamed");
}

fn schedules_become(here: &Hourhand, names: &[&str]) {
    eventually(&format!("the schedules are {names:?}"), || {
        let list = run(here, "cron list");
        list["items"]
            .as_array()?
            .iter()
            .map(|item| &item["name"])
            .eq(names)
            .then_some(())
    });
}

fn scheduled_and_triggered_jobs_have_the_settings_of_their_schedule(on: StoreKind) {
    const AT: &str = "2099-01-01T09:00:00Z";
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let table =
        "kind = 'echo'\ndeadline = '1h'\npriority = 'high'\nmax_attempts = 2\ntimeout = '20s'";
    declare(
        &here,
        &format!("[file]\ncron = {AT}\n{table}\nordering_key = 'k'\nmeta.a = 'b'"),
    );
    let flags =
        "--deadline 1h --priority high --max-attempts 2 --timeout 20s --ordering-key k --meta a=b";
    run(&here, &format!("cron add cli {AT} echo {flags}"));
    let (_runner, local) = runner_with_api(&here, &[]);
    let api = local.with_token(&here, "bound", &["--role", "admin", "--queues", "echo"]);
    let body = json!({
        "name": "api", "cron": AT, "kind": "echo", "deadline": "1h", "priority": "high", "max_attempts": 2,
        "timeout": "20s", "ordering_key": "k", "meta": {"a": "b"},
    });
    assert_eq!(
        api.post("/v1/schedules", &body.to_string()).json()["result"],
        "added"
    );
    schedules_become(&here, &["api", "cli", "file"]);
    for name in ["api", "cli", "file"] {
        assert_eq!(
            run(&here, &format!("cron show {name}"))["deadline_ms"],
            3_600_000
        );
        let next = here.job(&format!("{name}@{AT}"));
        assert_eq!(next["meta"]["hourhand.deadline"], "@4070944800000");
        let id = format!("{name}@{AT}").parse().expect("an id");
        let stored = tokio::runtime::Runtime::new()
            .expect("a runtime")
            .block_on(store.open().find(None, &id));
        assert_eq!(stored.expect("read")[0].job.timeout_ms, Some(20_000));
        let triggered = run(&here, &format!("cron trigger {name}"));
        for job in [
            next,
            here.job_in(triggered["id"].as_str().expect("an id"), "completed"),
        ] {
            let meta = &job["meta"];
            assert_eq!(
                json!([job["priority"], job["max_attempts"]]),
                json!(["high", 2])
            );
            assert_eq!([&meta["a"], &meta["hourhand.ordering_key"]], ["b", "k"]);
            assert!(meta["hourhand.deadline"].is_string());
        }
    }
    run(
        &here,
        &format!("cron add cli {AT} echo --limit-key l --replace"),
    );
    assert_eq!(
        here.job(&format!("cli@{AT}"))["meta"]["hourhand.limit_key"],
        "l"
    );

    for (key, value, part) in [
        ("expires_in", json!("1m"), "set deadline"),
        ("jitter", json!("2h"), "deadline: expected more than"),
        ("max_attempts", json!(0), "max_attempts of 0"),
        ("limit_key", json!("l"), "expected one of them"),
        (
            "meta",
            json!({"hourhand.batch": "of-another"}),
            "no reserved one",
        ),
    ] {
        let mut wrong = body.clone();
        wrong[key] = value;
        let refused = api.post("/v1/schedules", &wrong.to_string());
        assert!(
            refused.status == 400 && refused.text.contains(part),
            "{refused:?}"
        );
    }
}

fn a_pause_keeps_due_jobs_and_a_correction_reaches_a_job_whose_time_has_passed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let add = |payload| {
        here.ok(&[
            "cron",
            "add",
            "s",
            "@every 1s",
            "echo",
            payload,
            "--missed",
            "all",
        ])
    };
    add("1");
    let mut all = ids(&here, "scheduled,ready");
    all.sort();
    all.dedup();
    let (moved, due) = (&all[0], &all[1]);
    let due_at = run(&here, &format!("job reschedule {moved} --delay 1h"))["due_at"].clone();
    here.job_in(due, "ready");
    add("2");
    run(&here, "cron pause s");
    assert_eq!(ids(&here, "scheduled"), all[..1]);
    run(&here, "cron resume s");
    let job = here.job(moved);
    assert_eq!(
        json!([job["payload"], job["due_at"], here.job(due)["state"]]),
        json!(["2", due_at, "ready"])
    );
    run(&here, "cron remove s");
    assert_eq!(
        [&here.job(moved)["state"], &here.job(due)["state"]],
        ["cancelled"; 2]
    );
}

fn a_cancelled_time_comes_back_on_request_and_one_that_has_run_never(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let add = || assert_eq!(run(&here, "cron add s {yearly} echo")["result"], "added");
    add();
    let first = ids(&here, "scheduled").remove(0);
    let waits = || ids(&here, "scheduled").contains(&first);
    run(&here, &format!("job delete {first}"));
    run(&here, "queue purge echo --yes");
    assert!(!waits());
    run(&here, "cron resume s --cancelled");
    assert!(waits());
    run(&here, &format!("job cancel {first}"));
    run(&here, "cron remove s");
    add();
    let moved = run(&here, &format!("job reschedule {first} --delay 1h"));
    assert_eq!(
        run(&here, "cron list")["items"][0]["next_at"],
        moved["due_at"]
    );

    run(&here, &format!("job retry {first}"));
    here.ok(&["run", "--until-idle"]);
    run(&here, "cron remove s");
    assert_eq!(here.run(&["cron", "show", "s"]).status.code(), Some(3));
    add();
    run(&here, "cron resume s --cancelled");
    assert_eq!(here.job(&first)["state"], "completed");
}

/// Notes in all schedules that their runners have been gone for years.
fn leave_long_ago(store: &TestStore) {
    let store = store.open();
    tokio::runtime::Runtime::new()
        .expect("a runtime")
        .block_on(async {
            for stored in store.schedules(None).await.expect("read").items {
                let record = stored
                    .record
                    .replace(r#""upheld":"#, r#""left_ms":1,"upheld":"#);
                let text = ScheduleContent {
                    wake_ms: stored.wake_ms,
                    record,
                };
                let change = ScheduleChange::new(stored.name, stored.version, Some(text));
                store.change_schedules(&[change]).await.expect("written");
            }
        });
}

fn a_schedule_outlasts_its_runner_and_a_pause_outlasts_its_schedule(on: StoreKind) {
    let both = format!("[echo]\ncron = '{0}'\n[nap]\ncron = '{0}'", yearly());
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "nap"]);
    declare(&here, &both);
    let mut runner = here.runner(&[]);
    schedules_become(&here, &["echo", "nap"]);
    run(&here, "cron pause echo");
    assert!(runner.stop().success());
    leave_long_ago(&store);

    // This runner is the successor for only one of the kinds.
    let other = Hourhand::patient(&store.url(), &["echo"]);
    declare(&other, "");
    let mut successor = other.runner(&[]);
    successor.logs("no live runner declares a schedule");
    schedules_become(&here, &["nap"]);
    assert!(successor.stop().success());

    // The hidden record gives way to a new schedule of its name.
    let newer = on.start();
    let added = Hourhand::patient(&newer.url(), &[]);
    added.ok(&["cron", "add", "echo", "2099-01-01 00:00"]);
    here.ok(&[
        "store",
        "copy",
        "--from",
        &store.url(),
        "--to",
        &newer.url(),
    ]);
    assert_eq!(run(&added, "cron show echo")["paused"], false);

    let copy = on.start();
    let there = Hourhand::patient(&copy.url(), &["echo"]);
    here.ok(&["store", "copy", "--from", &store.url(), "--to", &copy.url()]);
    declare(&there, &both);
    let _runner = there.runner(&[]);
    schedules_become(&there, &["echo", "nap"]);
    assert_eq!(run(&there, "cron show echo")["paused"], true);
    assert_eq!(ids(&there, "scheduled").len(), 1);
}

/// A schedule outlasts an error in its file, so the store must know which file that is.
fn a_schedule_follows_its_module_to_another_file(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["tick"]);
    here.manifest("tick", "kinds = ['tick']");
    let is_declared_in = |file| here.ok(&["cron", "list"]).contains(file).then_some(());

    let mut runner = here.runner(&[]);
    eventually("the first file", || is_declared_in("tick.wasm"));
    assert!(runner.stop().success());

    for (old, new) in [("tick.wasm", "moved.wasm"), ("tick.toml", "moved.toml")] {
        fs::rename(here.handlers().join(old), here.handlers().join(new)).expect("renamed");
    }
    let _runner = here.runner(&[]);
    eventually("the second file", || is_declared_in("moved.wasm"));
    schedules_become(&here, &["tick"]);
}
