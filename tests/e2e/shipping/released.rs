//! What was released keeps working: what each release stored, answered and built (tests/released), and programs that were written for it.

use std::collections::BTreeMap;

use self::fixtures::{FIRST, SECOND, SOON, THIRD};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::text;
use hourhand_harness::servers::redis_server::RedisServer;

mod first;
pub(super) mod fixtures;
#[macro_use]
#[path = "../../released/6014989/library/mod.rs"]
mod library;
#[path = "../../released/4b33cb5b/library.rs"]
mod library_of_third;
mod second;
mod third;

/// Enqueues one job of the kind `echo` with a copy of `enqueue.lua`, as docs/reference/protocol.md describes it. `key` needs protocol 2.
fn enqueue_by_script(store: &RedisServer, script: &str, id: &str, key: Option<&str>) {
    let script = redis::Script::new(script);
    let mut call = script.prepare_invoke();
    for name in [
        "seq", "jobs", "past", "running", "ids", "lanes", "totals", "meta", "logs", "once:",
    ] {
        call.key(format!("hourhand:{{0}}:{name}"));
    }
    let (mut protocol, mut kind, mut meta) = ("1", "echo", String::new());
    if let Some(key) = key {
        (protocol, kind, meta) = (
            "2",
            "echo.-",
            format!(r#"[["hourhand.ordering_key","{key}"]]"#),
        );
        for name in ["lines", "open", "gates", "rests", "places", "members"] {
            call.key(format!("hourhand:keyed:{{0}}:{name}"));
        }
    }
    for part in ["h", "n", "l", "s"] {
        call.key(format!("hourhand:{{0}}:due:echo:{kind}:{part}"));
    }
    call.arg(&[protocol, "ab3de", "", "1", "echo", kind]);
    call.arg(&[
        "1",
        id,
        "",
        "",
        "",
        "",
        "",
        &meta,
        "a program",
        "",
        r#"{"from":"outside"}"#,
    ]);
    let answer: Vec<String> = call
        .invoke(&mut store.client())
        .expect("the script accepts the job");
    assert_eq!(answer[..2], ["created", id]);
}

#[test]
fn programs_with_the_released_scripts_enqueue() {
    let store = RedisServer::start();
    let here = FIRST.deployment(&store.url());
    let jobs = [
        (FIRST, "a", None),
        (SECOND, "b", None),
        (SECOND, "c", Some("k")),
        (SECOND, "d", Some("k")),
        (THIRD, "e", None),
        (THIRD, "f", Some("k")),
    ];
    for (release, id, key) in jobs {
        enqueue_by_script(&store, &release.text("enqueue.lua"), id, key);
    }
    let states = jobs.map(|(_, id, _)| here.job(id)["state"].clone());
    assert_eq!(
        states,
        ["ready", "ready", "ready", "blocked", "ready", "blocked"]
    );
    let _runner = here.runner(&[]);
    for (_, id, _) in jobs {
        assert_eq!(
            here.job_in(id, "completed", SOON)["result"],
            r#"{"from":"outside"}"#
        );
    }
}

#[test]
fn every_command_has_the_flags_that_it_had() {
    let here = Hourhand::new("", &[]);
    let lines = [FIRST, SECOND, THIRD]
        .map(|release| release.text("flags.txt"))
        .concat();
    let mut commands: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in lines.lines() {
        let (command, flag) = line.rsplit_once(' ').expect("a command and a flag");
        commands.entry(command.trim()).or_default().push(flag);
    }
    assert!(commands.len() > 60);
    for (command, flags) in commands {
        let help = here.ok(&command
            .split_whitespace()
            .chain(["--help"])
            .collect::<Vec<_>>());
        let known: Vec<&str> = help
            .split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'))
            .collect();
        for flag in flags {
            assert!(known.contains(&flag), "{command} does not know {flag}");
        }
    }
}

#[test]
fn every_variable_is_still_read() {
    let here = Hourhand::new("", &[]);
    // The error of one line would hide those of the next.
    for line in [SECOND, THIRD]
        .map(|release| release.text("variables.txt"))
        .concat()
        .lines()
    {
        let wrong = line.split(' ').map(|name| (name, "=\u{1}="));
        let output = here
            .command(&["run", "--until-idle"])
            .envs(wrong)
            .output()
            .expect("run the binary");
        let error = text(&output.stderr);
        for name in line.split(' ') {
            assert!(
                error.contains(&format!("{name}:")),
                "a wrong {name} is accepted: {error}"
            );
        }
    }
}
