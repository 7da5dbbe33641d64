//! Kinds and schedules that move, get another name or go away, while a schedule of seconds fires.

use std::fs;

use hourhand_util::units::parse_timestamp_ms;

use super::deploy_fleet::{ends, over_http, store_runner, write_set};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

on_both_stores! {
    a_kind_that_moves_to_a_broken_module_loses_no_time
    a_schedule_ends_with_the_runner_that_is_replaced
}

const TICK: &str = r#"{"kind":"tick","cron":"@every 1s"}"#;
const MAIL: &str = r#"{"kind":"mail"}"#;
const OTHER: &str = r#"{"kind":"other"}"#;

fn module_with(handlers: &[&str]) -> Vec<u8> {
    guests::echo().handlers(&handlers.join("\n")).build()
}

fn put(here: &Hourhand, name: &str, bytes: &[u8]) {
    let staged = here.handlers().join(".staged");
    fs::write(&staged, bytes).unwrap();
    fs::rename(staged, here.handlers().join(name)).unwrap();
}

/// The seconds of a schedule whose jobs are in this state, in order.
fn seconds(here: &Hourhand, schedule: &str, state: &str) -> Vec<u64> {
    let mut seconds = Vec::new();
    for job in here.all_jobs(&["--state", state]) {
        if let Some((name, time)) = job["id"].as_str().unwrap().split_once('@')
            && name == schedule
        {
            seconds.push(parse_timestamp_ms(time).unwrap() / 1_000);
        }
    }
    seconds.sort_unstable();
    seconds
}

/// Waits until two more jobs of a schedule are in this state.
fn two_more(here: &Hourhand, schedule: &str, state: &str) {
    let before = seconds(here, schedule, state).len();
    eventually(&format!("two more {state} jobs of {schedule}"), || {
        (seconds(here, schedule, state).len() >= before + 2).then_some(())
    });
}

#[track_caller]
fn assert_each_second_has_run_once(here: &Hourhand, schedule: &str) {
    two_more(here, schedule, "completed");
    let ran = seconds(here, schedule, "completed");
    let expected = Vec::from_iter(ran[0]..=ran[ran.len() - 1]);

    // Jobs that have waited may end in any order.
    eventually(&format!("{ran:?} has no gap"), || {
        seconds(here, schedule, "completed")
            .starts_with(&expected)
            .then_some(())
    });
}

fn a_kind_that_moves_to_a_broken_module_loses_no_time(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    put(&here, "a.wasm", &module_with(&[TICK, OTHER]));
    let runners = [here.runner(&[]), here.runner(&[])];
    two_more(&here, "tick", "completed");

    put(&here, "b.wasm", b"no module");
    for runner in &runners {
        runner.logs("b.wasm");
    }
    put(&here, "a.wasm", &module_with(&[OTHER]));
    two_more(&here, "tick", "ready");

    put(&here, "b.wasm", &module_with(&[TICK]));
    assert_each_second_has_run_once(&here, "tick");
}

fn a_schedule_ends_with_the_runner_that_is_replaced(on: StoreKind) {
    let store = on.start();
    let [old, new] = [(); 2].map(|()| Hourhand::patient(&store.url(), &["echo"]));
    let table = |name: &str| format!("[{name}]\ncron = '@every 1s'\nkind = 'echo'\n");
    put(&old, "schedules.toml", table("digest").as_bytes());
    put(&new, "schedules.toml", table("later").as_bytes());

    let mut old_runner = old.runner(&[]);
    two_more(&old, "digest", "completed");
    let new_runner = new.runner(&[]);
    two_more(&old, "later", "completed");
    two_more(&old, "digest", "completed");

    assert!(old_runner.stop().success());
    new_runner.logs("removed=1");
    assert_eq!(seconds(&old, "digest", "scheduled"), [0; 0]);
    two_more(&old, "later", "completed");
}

#[test]
fn a_deploy_over_http_removes_a_kind_or_a_schedule_only_with_yes() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    let (_runner, local) = store_runner(&here, "only");
    let api = local.with_token(&here, "ci", &["--role", "deploy"]);
    let deploy = |args: &[&str], code, words: &[&str]| {
        ends(
            here.spawn_logged(over_http(&here, &api, args), |_| ()),
            code,
            words,
        )
    };

    let all = module_with(&[TICK, MAIL, OTHER]);
    write_set(&here, "all", &[("a.wasm", &all)]);
    let moved = [module_with(&[TICK, MAIL]), module_with(&[OTHER])];
    write_set(
        &here,
        "moved",
        &[("b.wasm", &moved[0]), ("c.wasm", &moved[1])],
    );
    let less = module_with(&[r#"{"kind":"tick"}"#]);
    write_set(&here, "less", &[("b.wasm", &less), ("c.wasm", &moved[1])]);

    deploy(&["all"], 0, &[]);
    for _ in 0..3 {
        here.ok(&["enqueue", "mail", "--delay", "1h"]);
    }
    two_more(&here, "tick", "completed");
    deploy(&["moved"], 0, &[]);
    assert_each_second_has_run_once(&here, "tick");

    let removals = "this removes kind mail (3 waiting jobs), schedule tick";
    deploy(&["less"], 4, &[removals]);
    deploy(&["less", "--canary", "10"], 4, &[removals]);
    deploy(&["less", "--dry-run", "--strict"], 1, &[removals]);
    assert_eq!(here.json(&["deploy", "list"])["items"][0]["number"], 2);
    deploy(
        &["less", "--yes"],
        0,
        &["kinds REMOVED: mail", "release 3 serves"],
    );
}

#[test]
fn cron_add_drops_options_only_with_replace() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    let add = |args: &[&str]| here.code_and_output(&[&["cron", "add", "n"], args].concat());
    let (code, output) = add(&[
        "0 7 * * *",
        "report",
        "{}",
        "--tz",
        "Europe/Berlin",
        "--meta",
        "a=b",
    ]);
    assert_eq!(code, Some(0), "{output}");

    let (code, output) = add(&["0 8 * * *"]);
    assert_eq!(code, Some(4), "{output}");
    assert!(
        output.contains("would lose its tz, kind, payload, meta:"),
        "{output}"
    );
    assert_eq!(here.json(&["cron", "show", "n"])["cron"], "0 7 * * *");

    let repeated = ["0 8 * * *", "report", "", "--tz", "UTC", "--meta", "a=c"];
    assert_eq!(add(&repeated).0, Some(0));
    assert_eq!(add(&["0 9 * * *", "--replace"]).0, Some(0));
    assert_eq!(here.json(&["cron", "show", "n"])["kind"], "n");
}

#[test]
fn a_file_adds_no_schedule_whose_weekday_means_another_day_in_quartz() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &["echo"]);
    let tables = "[echo]\ncron = '0 0 9 ? * TUE'\n[numbered]\ncron = '0 0 9 ? * 2'\nkind = 'echo'";
    put(&here, "schedules.toml", tables.as_bytes());
    let _runner = here.runner(&[]);

    let listed = eventually("the error is reported", || {
        let listed = here.json(&["cron", "list"]);
        let is_settled = listed["broken"].to_string().contains("but MON in Quartz")
            && listed["items"][0].is_object();
        is_settled.then_some(listed)
    });
    assert_eq!(listed["items"].as_array().unwrap().len(), 1, "{listed:#}");

    let dir = here.handlers().display().to_string();
    for command in [["cron", "check"], ["deploy", dir.as_str()]] {
        let (code, output) = here.code_and_output(&command);
        assert!(
            code == Some(2) && output.contains("but MON in Quartz"),
            "{output}"
        );
    }
}
