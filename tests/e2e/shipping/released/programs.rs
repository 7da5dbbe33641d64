//! Programs that follow the manual of the last release: its flags, variables, files, `enqueue.lua` and library.
//!
//! tests/scenarios/released/sixth.rs checks its metrics, and tests/e2e/projects/upgrade.rs its Rust project.

use std::fs;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::released::SIXTH;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;
use serde_json::json;

use crate::stores::tls::certificates;

#[path = "../../../released/5c2e8c03/library.rs"]
mod library;

const PAYLOAD: &str = r#"{"from":"outside"}"#;
const ORDERING_KEY: &str = "hourhand.ordering_key";
const DEADLINE: &str = "hourhand.deadline";

/// A key of a job's metadata, and its value.
type Pair<'a> = (&'a str, &'a str);

#[test]
fn every_command_has_the_flags_that_it_had() {
    let here = Hourhand::new("", &[]);
    let lines = SIXTH.text("flags.txt");
    assert!(lines.lines().count() > 60);

    for line in lines.lines() {
        let (command, flags) = line.split_once(": ").expect("a command and its flags");
        let args: Vec<&str> = command.split(' ').skip(1).chain(["--help"]).collect();

        let help = here.ok(&args);
        let words: Vec<&str> = help
            .split(|c: char| !(c.is_ascii_alphanumeric() || c == '-'))
            .collect();
        for flag in flags.split(' ') {
            assert!(words.contains(&flag), "{command} doesn't have {flag}");
        }
    }
}

#[test]
fn every_variable_is_still_read() {
    let here = Hourhand::new("", &[]);
    // The error of one line would hide those of the next.
    for line in SIXTH.text("variables.txt").lines() {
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

#[test]
fn settings_manifests_schedules_and_cases_mean_the_same() {
    let here = Hourhand::new("sqlite://jobs.db", &[]);
    let directory = here.dir.path();
    let placeholders = [("@DIR@", directory.to_str().expect("a path"))];
    SIXTH.copy("files", directory, &placeholders);
    SIXTH.copy(
        "handlers/script.wasm",
        &here.handlers().join("script.wasm"),
        &[],
    );

    // The secret is a client certificate with its key.
    certificates(directory);
    let parts = ["redis.pem", "redis.key"].map(|name| fs::read(directory.join(name)).expect(name));
    fs::write(directory.join("shop.pem"), parts.concat()).expect("a file");

    let tested = here.run(&[
        "handler",
        "test",
        "handlers/script.wasm",
        "--fixtures",
        "cases",
    ]);
    check(&tested, 0, "3 passed");

    let _runner = here.runner(&[]);
    eventually("the runner stores the schedule", || {
        let schedules = here.json(&["cron", "list"]);
        (schedules["items"][0]["ordering_key"] == "report").then_some(())
    });
}

pub(super) const ENQUEUE_SCRIPT: &str = include_str!("../../../../lua/enqueue.lua");

/// Enqueues one job of the kind `echo`, as docs/reference/protocol.md describes it.
pub(super) fn enqueue_by_script(
    store: &RedisServer,
    script: &str,
    id: &str,
    pair: Option<Pair<'_>>,
) -> redis::RedisResult<()> {
    let has_key = matches!(pair, Some((ORDERING_KEY, _)));
    let protocol = if has_key { "2" } else { "1" };
    let lane = if has_key { "echo.-" } else { "echo" };
    let meta = pair.map_or_else(String::new, |pair| json!([pair]).to_string());

    let script = redis::Script::new(script);
    let mut call = script.prepare_invoke();
    for name in [
        "seq", "jobs", "past", "running", "ids", "lanes", "totals", "meta", "logs", "once:",
    ] {
        call.key(format!("hourhand:{{0}}:{name}"));
    }
    if has_key {
        for name in ["lines", "open", "gates", "rests", "places", "members"] {
            call.key(format!("hourhand:keyed:{{0}}:{name}"));
        }
    }
    for part in ["h", "n", "l", "s"] {
        call.key(format!("hourhand:{{0}}:due:echo:{lane}:{part}"));
    }
    call.arg(&[protocol, "ab3de", "", "1", "echo", lane]);
    call.arg(&["1", id, "", "", "", "", "", &meta, "a program", "", PAYLOAD]);

    let answer: Vec<String> = call.invoke(&mut store.client())?;
    assert_eq!(answer[..2], ["created", id]);
    Ok(())
}

#[test]
fn a_program_of_the_release_enqueues_with_todays_script() {
    let store = RedisServer::start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let key = Some((ORDERING_KEY, "k"));
    let jobs = [
        ("plain", None, "ready"),
        ("first-of-key", key, "ready"),
        ("second-of-key", key, "blocked"),
        ("in-time", Some((DEADLINE, "86400000")), "ready"),
    ];

    for (id, pair, state) in jobs {
        enqueue_by_script(&store, ENQUEUE_SCRIPT, id, pair).expect("a job");
        assert_eq!(here.job(id)["state"], state, "{id}");
    }
    enqueue_by_script(&store, ENQUEUE_SCRIPT, "too-late", Some((DEADLINE, "@1"))).expect("a job");

    let _runner = here.runner(&[]);
    for (id, ..) in jobs {
        assert_eq!(here.job_in(id, "completed")["result"], PAYLOAD);
    }
    assert!(here.job("in-time")["deadline"].is_string());

    let too_late = here.job_in("too-late", "cancelled");
    assert_eq!(too_late["error"]["reason"], "expired");
}

#[test]
fn a_program_for_the_library_enqueues() {
    let store = RedisServer::start();
    let here = Hourhand::new(&store.url(), &[]);
    let spool = here.dir.path().join("spool");

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let enqueued = runtime.block_on(library::enqueue(&store.url(), &spool));
    let (id, place) = enqueued.expect("an enqueue");

    assert_eq!(place, "stored as ready");
    assert_eq!(here.job(&id)["payload"], PAYLOAD);
}
