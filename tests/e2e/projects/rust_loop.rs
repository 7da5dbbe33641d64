//! A workspace from `init --sandbox`: its builds, the call stacks of its failures, and its logs.

use std::fs;
use std::process::{Command, Output};

use hourhand_core::call_stack;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::machine::toolchain::with_toolchain;
use hourhand_harness::output::{check, text};
use hourhand_harness::waiting::eventually_within;
use serde_json::Value;

use super::dev::{BUILD, Session, edit};

const HANDLERS: &str = r#"
use std::hint::black_box;

#[handler]
fn word() -> &'static str { include_str!("../word.txt") }

#[handler(cron = "@every 1s")]
fn tick() {}

#[handler(max_attempts = 1, timeout = "500ms")]
fn fails(how: String) { black_box(fail(&how)); }

#[handler(max_attempts = 1, timeout = "500ms", sql = "read")]
fn queries(ctx: &Context) {
    let endless = "with recursive n(i) as (select 1 union all select i from n) select count(*) from n";
    black_box(ctx.sql("shop").scalar::<i64>(endless, ()).is_ok());
}

#[inline(never)]
fn fail(how: &str) -> usize {
    match how {
        "panic" => panic!("as asked"),
        "spin" => loop { black_box(()) },
        "sleep" => std::thread::sleep(std::time::Duration::from_secs(60)),
        "recurse" => _ = black_box(black_box(fail as fn(&str) -> usize)(how)),
        _ => _ = black_box(vec![1_u8; 500 << 20]),
    }
    black_box(how.len())
}

#[handler(steps = true)]
fn parent(ctx: &Context) -> Result<String, Failure> {
    let children = ctx.call::<()>("children", "fails", ["panic"], hourhand_sdk::hours(1))?;
    Ok(children[0].as_ref().unwrap_err().to_string())
}

#[handler]
fn logs(ctx: &Context) -> Result<(), Failure> {
    log::debug!("too low");
    log::warn!("key {}\nforged", ctx.secret("key")?);
    log::info!("about to use ada@example.test and bob@example.test");
    ctx.state().set("customer", &std::collections::BTreeMap::from([("email", "bob@example.test")]))?;
    ctx.sql("shop").scalar::<String>("select 'ada@example.test' as email", ())?;
    (0..10_000).for_each(|number| log::info!("line {number}"));
    Ok(())
}
"#;

/// The payloads of `fails`, and the reasons of their failures.
const FAILURES: [(&str, &str); 5] = [
    (r#""panic""#, "panic"),
    (r#""spin""#, "timeout"),
    (r#""sleep""#, "timeout"),
    (r#""recurse""#, "stack"),
    (r#""allocate""#, "memory"),
];

/// Runs a command with flags for native code in `RUSTFLAGS`, which no build for WebAssembly survives.
fn run(here: &Hourhand, words: &str) -> Output {
    let mut command = here.command(&Vec::from_iter(words.split(' ')));
    with_toolchain(&mut command)
        .env("RUSTFLAGS", "-Clink-arg=-fuse-ld=mold")
        .output()
        .unwrap()
}

fn cargo(here: &Hourhand, words: &str) {
    let mut command = Command::new("cargo");
    command.args(words.split(' ')).current_dir(here.dir.path());
    check(&with_toolchain(&mut command).output().unwrap(), 0, "");
}

fn workspace() -> Hourhand {
    let here = Session::folder();
    let root = here.dir.path();
    cargo(&here, "init --vcs none --name shop");
    check(
        &run(&here, "init --lang rust --sandbox loop_jobs"),
        0,
        "hourhand dev",
    );

    let source = root.join("loop_jobs/src/lib.rs");
    fs::write(&source, fs::read_to_string(&source).unwrap() + HANDLERS).unwrap();
    let settings = format!(
        "secrets.key.file = {:?}\ndatabases.shop.url = 'sqlite:shop.db'",
        root.join("key")
    );
    for (path, content) in [
        ("loop_jobs/word.txt", "one"),
        (
            "loop_jobs/manifests/loop_jobs.toml",
            "record_without = ['/email']\nallow = { enqueue = ['fails'], secrets = ['key'], state = true, sql.shop = 'read' }",
        ),
        ("hourhand.toml", settings.as_str()),
        ("shop.db", ""),
        ("key", "s3cret-of-the-shop"),
    ] {
        fs::write(root.join(path), content).unwrap();
    }
    here
}

/// One test, because its parts share their builds.
#[test]
fn a_new_workspace_runs_its_jobs_and_shows_where_they_fail() {
    let here = workspace();
    check(&run(&here, "handler test"), 0, "`hourhand-dev` profile");
    check(
        &run(&here, "handler test --release"),
        0,
        "`hourhand` profile",
    );
    check(&run(&here, "handler build"), 0, "");

    shipped_module_has_call_stacks_and_forwards_its_log(&here);
    dev_has_lines_and_follows_included_files(here);
}

fn shipped_module_has_call_stacks_and_forwards_its_log(workspace: &Hourhand) {
    let here = Hourhand::patient("sqlite://jobs.db", &[]);
    for path in [
        "handlers/loop_jobs.wasm",
        "handlers/loop_jobs.toml",
        "hourhand.toml",
        "shop.db",
    ] {
        fs::copy(workspace.dir.path().join(path), here.dir.path().join(path)).unwrap();
    }
    let runner = here.runner(&["--handler-log", "info", "--log-format", "json"]);

    for (number, (payload, reason)) in FAILURES.into_iter().enumerate() {
        let id = format!("failure-{number}");
        here.ok(&["enqueue", "fails", payload, "--id", &id]);
        here.job_in(&id, "dead");

        let shown = here.ok(&["job", "show", &id]);
        assert!(
            shown.contains(reason) && shown.contains("loop_jobs::fail\n"),
            "{shown}"
        );
        assert!(
            !shown.contains("hourhand_sdk::") && !shown.contains("std::"),
            "{shown}"
        );
    }

    let seen_by_parent = here.ok(&["enqueue", "parent", "--wait"]);
    assert!(
        seen_by_parent.trim_end().ends_with("as asked\""),
        "{seen_by_parent}"
    );

    here.ok(&["enqueue", "logs", "--id", "chatty", "--wait"]);
    runner.logs("further lines are only in");
    let lines = runner.log();
    let lines = lines.lines().flat_map(str::parse::<Value>);
    let lines =
        Vec::from_iter(lines.filter(|line| line["target"] == "handler" && line["id"] == "chatty"));

    assert_eq!(lines[0]["message"], "key (secret key)\nforged");
    assert_eq!([&lines[0]["level"], &lines[0]["kind"]], ["WARN", "logs"]);
    assert_eq!(lines[0]["attempt"], 1);
    assert_eq!(lines[1]["message"], "about to use (hidden) and (hidden)");
    assert!(lines.len() < 1_000, "{} lines", lines.len());
}

fn dev_has_lines_and_follows_included_files(here: Hourhand) {
    let root = here.dir.path().to_owned();
    let mut dev = Session::start(here, &["--no-schedules"]);
    dev.event_within(0, "built", BUILD);

    let greeting = dev.result_of(r#"app.greet {"name": "Ada"}"#);
    assert_eq!(greeting["result"], r#""hello, Ada""#);

    for (payload, reason) in FAILURES {
        let ended = dev.result_of(&format!("fails {payload}"));
        assert_eq!(ended["reason"], reason, "{ended}");

        let calls = Vec::from_iter(call_stack::calls(ended["message"].as_str().unwrap()));
        assert!(
            calls[0].starts_with("loop_jobs::fail at loop_jobs/src/lib.rs"),
            "{ended}"
        );
        // A recursion fills all the frames that the runner captures.
        assert!(
            reason == "stack" || calls[1].starts_with("loop_jobs::fails at loop_jobs/src/lib.rs:"),
            "{ended}"
        );
    }

    let message = &dev.result_of("queries")["message"];
    assert!(
        message
            .as_str()
            .unwrap()
            .contains("\n  loop_jobs::queries at "),
        "{message}"
    );

    edit(&root.join("loop_jobs/word.txt"), "one", "two");
    eventually_within("the edit serves", BUILD, || {
        (dev.result_of("word")["result"] == r#""two""#).then_some(())
    });
    let is_scheduled_job = |event: &Value| event["event"] == "ended" && event["kind"] == "tick";
    assert!(!dev.events().iter().any(is_scheduled_job));
    dev.stop();
}

#[test]
fn a_build_names_the_dependency_that_cannot_work_and_refuses_a_manifest_at_once() {
    let here = workspace();
    cargo(
        &here,
        "add --package loop_jobs tokio@1 --features rt-multi-thread",
    );
    check(
        &run(&here, "handler build"),
        1,
        "the crate tokio doesn't build for wasm32-wasip1",
    );

    let manifest = here.dir.path().join("loop_jobs/manifests/loop_jobs.toml");
    fs::write(manifest, "allow.enqueue = { kinds = ['a'], jobs = 5000 }").unwrap();
    let refused = run(&here, "handler build");
    check(&refused, 2, "5000");
    assert!(!text(&refused.stderr).contains("Compiling"), "{refused:?}");
}

#[test]
fn init_refuses_what_it_cannot_set_up() {
    let here = workspace();

    for (flags, code, message) in [
        ("loop_jobs --database sqlite://app.db", 4, "[databases.app]"),
        ("other", 4, "hourhand handler new NAME --member"),
        ("test", 2, "a name that a crate can have"),
    ] {
        check(
            &run(&here, &format!("init --lang rust --sandbox {flags}")),
            code,
            message,
        );
    }
    assert!(!here.dir.path().join("hourhand.env").exists());
}
