//! What stops a deploy before its switch, the canary of a deploy, and the events of switches.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use hourhand_handlers::release::{FileHash, files};
use hourhand_handlers::sha256_of;
use serde_json::{Value, json};

use super::deploy_fleet::{
    behind_proxy, ends, held_upload, module, over_http, store_runner, write_set,
};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{SqliteFile, StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;
use hourhand_test_guests as guests;

on_both_stores! {
    ci_starts_promotes_and_aborts_canaries_and_each_switch_is_one_event
}

fn yearly_report() -> Vec<u8> {
    format!("[yearly]\ncron = '{}'\nkind = 'report'\n", yearly()).into_bytes()
}

fn version(mark: &str) -> Vec<u8> {
    module(&guests::echo(), mark, 0)
}

#[track_caller]
fn run(here: &Hourhand, line: &str, code: i32, words: &[&str]) -> String {
    ends(
        here.spawn_logged(here.command(&Vec::from_iter(line.split(' '))), |_| ()),
        code,
        words,
    )
}

/// The events of releases, oldest first.
fn switches(store: &TestStore) -> Vec<FleetEventRecord> {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let all = runtime
        .block_on(async { events::list(&*store.open()).await })
        .expect("events");
    all.into_iter()
        .rev()
        .filter(|event| event.sort == FleetEventType::Release)
        .collect()
}

fn ci_starts_promotes_and_aborts_canaries_and_each_switch_is_one_event(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (runner, local) = store_runner(&here, "only");
    let api = local.with_token(&here, "ci", &["--role", "deploy"]);
    let ci = |line: &str, code: i32, words: &[&str]| {
        ends(
            here.spawn_logged(
                over_http(&here, &api, &Vec::from_iter(line.split(' '))),
                |_| (),
            ),
            code,
            words,
        )
    };
    let runs_on = |id: &str, mark: &str| {
        here.ok(&["enqueue", "shop", "--id", id]);
        here.job_in(id, "completed")["handler"] == sha256_of(&version(mark))[..12]
    };
    let canary = || here.json(&["handler", "canary", "shop"]);
    write_set(
        &here,
        "one",
        &[("shop.wasm", &version("1")), ("mail.wasm", &version("1"))],
    );
    write_set(&here, "two", &[("shop.wasm", &version("2"))]);
    assert!(!ci("one --strict", 0, &["release 1 serves"]).contains("warning"));
    ci("abort", 3, &["has no canary"]);

    ci(
        "two --canary 10",
        0,
        &["candidates: shop\nrelease 2 serves", "10 % of their jobs"],
    );
    assert_eq!(canary()["percent"], 10);
    ci("two --canary 50", 0, &["release 2 serves"]);
    assert_eq!(canary()["percent"], 50);
    here.ok(&["handler", "canary", "shop", "abort"]);
    ci(
        "promote",
        4,
        &["the canary of shop was aborted", "no switch was made"],
    );
    ci("abort", 0, &["candidates ended: shop\nrelease 3 serves"]);
    assert!(runs_on("aborted", "1"));

    ci("two --canary 100 -m 4f2a\nbody", 0, &[]);
    // A runner may learn of the share just after its switch.
    let mut ids = (0..).map(|number| format!("tried-{number}"));
    eventually("a job on the candidate", || {
        runs_on(&ids.next()?, "2").then_some(())
    });
    ci("promote", 0, &["changed: shop\n", "release 5 serves"]);
    assert!(runs_on("promoted", "2"));
    assert_eq!(canary()["state"], "promoted");
    ci("list", 0, &["4f2a "]);
    ci(
        "one --strict",
        1,
        &["shop goes back from its promoted version to that of release 1"],
    );
    ci("rollback", 0, &["changed: shop\nrelease 6 serves"]);
    assert!(runs_on("back", "1"));
    ci("two --canary 1", 0, &[]);
    here.ok(&["handler", "canary", "shop", "promote"]);

    let all = switches(&store);
    let seen = Vec::from_iter(
        all.iter()
            .map(|it| format!("{} {}", it.name, json!(it.kinds)).replace('"', "")),
    );
    assert_eq!(
        seen.join(" "),
        "1 [mail,shop] 2 [shop] 3 [] 4 [shop] 5 [shop] 6 [] 7 [shop] 8 [shop]"
    );
    assert!(
        all[..7]
            .iter()
            .all(|it| it.count == 1 && it.by.as_deref() == Some("token ci")),
        "{all:?}"
    );
    assert!(
        all[4].text.contains("promotion of shop \"4f2a\""),
        "{all:?}"
    );
    assert_eq!(
        all[5].text,
        "release 6: rollback to release 4 (changed: shop)"
    );
    assert!(
        !runner.log().contains("other versions than the canary"),
        "{}",
        runner.log()
    );
}

#[test]
fn a_dry_run_and_a_strict_deploy_with_warnings_change_nothing() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    here.settings("[ceiling]\ntimeout = '1m'\n");
    let _runner = store_runner(&here, "only");
    write_set(
        &here,
        "one",
        &[
            ("shop.wasm", &version("1")),
            ("report.wasm", &version("1")),
            ("schedules.toml", &yearly_report()),
        ],
    );
    write_set(
        &here,
        "two",
        &[
            ("shop.wasm", &version("2")),
            ("shop.toml", b"timeout = '1h'"),
            ("schedules.toml", &yearly_report()),
        ],
    );
    run(&here, "deploy one --strict", 0, &[]);
    eventually("the schedule has its job", || {
        here.all_jobs(&["--kind", "report"]).pop()
    });
    let before = here.json(&["deploy", "list"]);

    let warnings = [
        "runner only: ",
        "no handler has the kind report",
        "this removes kind report (1 waiting job)",
    ];
    assert!(run(&here, "deploy two --dry-run", 0, &warnings).contains("REMOVED: report\ndry run"));
    run(&here, "deploy two", 4, &[warnings[2], "add --yes"]);
    assert!(
        run(&here, "deploy two --strict --yes", 1, &warnings[..2]).contains("no switch was made")
    );
    assert!(
        !run(
            &here,
            "deploy two --strict --dry-run --yes",
            1,
            &warnings[..2]
        )
        .contains(warnings[2])
    );
    assert_eq!(
        here.json(&["deploy", "one", "--dry-run", "--strict"])["release"],
        Value::Null
    );
    assert_eq!(here.json(&["deploy", "list"]), before);

    assert_eq!(
        run(&here, "deploy two --yes", 0, &warnings[..2])
            .matches("warning: ")
            .count(),
        2
    );
    run(&here, "handler pin shop --handlers-from store", 0, &[]);
    run(
        &here,
        "deploy one --strict",
        1,
        &["a pin holds back this version of shop"],
    );
}

#[test]
fn a_terminal_asks_before_removals_and_blocks_no_other_deploy() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    write_set(
        &here,
        "all",
        &[
            ("shop.wasm", &version("1")),
            ("report.wasm", &version("1")),
            ("schedules.toml", &yearly_report()),
        ],
    );
    write_set(&here, "part", &[("shop.wasm", &version("1"))]);
    assert!(
        here.on_terminal(&["deploy", "all"])
            .contains("release 1 is current")
    );
    for (answer, result) in [
        ("\n", "nothing was deployed"),
        ("\x03", "interrupted"),
        ("y\n", "release 2 is"),
    ] {
        let mut terminal = here.terminal(&["deploy", "part"]);
        let mut terminal = terminal
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("run script");
        let (mut output, mut shown) = (
            BufReader::new(terminal.stdout.take().expect("a pipe")),
            Vec::new(),
        );
        output.read_until(b']', &mut shown).expect("the question");
        assert_eq!(here.json(&["deploy", "list"])["pending"], Value::Null);
        terminal
            .stdin
            .as_mut()
            .expect("a pipe")
            .write_all(answer.as_bytes())
            .expect("answer");
        output.read_to_end(&mut shown).expect("the rest");
        terminal.wait().expect("it ends");
        let shown = String::from_utf8_lossy(&shown);
        assert!(
            shown.contains("removes kind report (no waiting jobs), schedule yearly")
                && shown.contains(result),
            "{shown}"
        );
    }
}

#[test]
fn the_list_offers_no_rollback_that_the_keys_of_a_runner_refuse() {
    let file = SqliteFile::new();
    let [here, there] = [(); 2].map(|()| Hourhand::patient(&file.url(), &[]));
    let keys = format!(
        "deploy_keys = ['{}']",
        here.ok(&["deploy", "key", "key.pem"]).trim()
    );
    write_set(&here, "one", &[("shop.wasm", &version("1"))]);
    write_set(&here, "two", &[("shop.wasm", &version("2"))]);
    run(&here, "deploy one", 0, &[]);
    run(&here, "deploy two --sign key.pem", 0, &[]);
    run(&here, "deploy list", 0, &["rollback goes here"]);
    fs::write(there.dir.path().join("hourhand.toml"), keys).expect("a file");
    let _runner = store_runner(&there, "only");
    eventually("no way back", || {
        here.json(&["deploy", "list"])["rollback_to"].as_null()
    });
    run(
        &here,
        "deploy list",
        0,
        &["1        refused by deploy_keys"],
    );
}

#[test]
fn a_removed_schedule_that_a_directory_still_has_is_a_warning() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    write_set(
        &here,
        "handlers",
        &[
            ("report.wasm", &version("1")),
            ("schedules.toml", &yearly_report()),
        ],
    );
    write_set(&here, "part", &[("report.wasm", &version("1"))]);
    run(&here, "deploy handlers", 0, &[]);
    let _runner = here.spawn_logged(here.command(&["run", "--http", "127.0.0.1:0"]), |_| ());
    eventually("the schedule", || {
        here.ok(&["cron", "list"]).contains("yearly").then_some(())
    });
    run(
        &here,
        "deploy part --beside-directories --yes",
        0,
        &["warning: schedule yearly keeps firing"],
    );
}

#[test]
fn only_the_long_help_has_the_older_ways() {
    let here = Hourhand::new(&SqliteFile::new().url(), &[]);
    for (command, older) in [("deploy", "--candidate"), ("handler", "\n  canary ")] {
        assert_eq!(
            ["-h", "--help"].map(|flag| here.ok(&[command, flag]).contains(older)),
            [false, true]
        );
    }
}

#[test]
fn a_rollback_does_not_wait_for_a_deploy() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    for mark in ["1", "2"] {
        write_set(&here, "set", &[("shop.wasm", &version(mark))]);
        run(&here, "deploy set", 0, &[]);
    }
    let (_runner, local) = store_runner(&here, "only");
    let (links, api) = behind_proxy(&local.with_token(&here, "ci", &["--role", "deploy"]));
    write_set(
        &here,
        "set",
        &[("shop.wasm", &module(&guests::echo(), "3", 800_000))],
    );
    let deploy = held_upload(&here, links.proxy(0), over_http(&here, &api, &["set"]));
    assert!(!run(&here, "deploy rollback", 0, &["release 3 serves"]).contains("waiting for the"));
    links.proxy(0).hold(false, false);
    ends(deploy, 4, &["has replaced", "no switch was made"]);
}

#[test]
fn a_dry_run_drops_no_release_and_leaves_no_file() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    here.settings("deploy_bytes = '1MiB'");
    for (mark, line) in [
        ("1", "set"),
        ("2", "set"),
        ("3", "set"),
        ("4", "set --dry-run"),
    ] {
        write_set(
            &here,
            "set",
            &[("shop.wasm", &module(&guests::echo(), mark, 300_000))],
        );
        run(&here, &format!("deploy {line}"), 0, &[]);
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let stored = runtime
        .block_on(async { files::read_catalog(&*store.open()).await })
        .expect("the files");
    let is_stored = |mark| {
        stored.contains_key(&FileHash::from_contents(&module(
            &guests::echo(),
            mark,
            300_000,
        )))
    };
    assert_eq!(["1", "4"].map(is_stored), [true, false]);
    let oldest = || here.json(&["deploy", "list"])["items"][2]["number"].take();
    assert_eq!(oldest(), 1);
    run(&here, "deploy set", 0, &[]);
    assert_eq!(oldest(), 2);
}
