//! What was released keeps working: what the first release stored, answered and built (tests/released), and programs that were written
//! for it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use crate::commands::cli::text;
use crate::harness::backing::{SqliteFile, StoreKind, on_both_stores};
use crate::harness::hourhand::Hourhand;
use crate::harness::servers::redis_server::RedisServer;

#[path = "../../released/client.rs"]
mod client;

const SOON: Duration = Duration::from_secs(20);

on_both_stores! {
    what_was_stored_is_shown_as_it_was_and_goes_on
    a_program_that_was_written_for_the_library_works
}

/// A file that the first release has left.
fn released(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released").join(name)
}

/// A store that it has written.
enum Stored {
    Redis(RedisServer, #[allow(dead_code, reason = "it is there as long as the server")] tempfile::TempDir),
    Sqlite(SqliteFile),
}

impl Stored {
    fn open(on: StoreKind) -> Self {
        if on == StoreKind::Sqlite {
            let file = SqliteFile::new();
            fs::copy(released("sqlite.db"), file.path()).expect("a copy");
            return Self::Sqlite(file);
        }
        let folder = tempfile::tempdir().expect("a folder");
        fs::copy(released("redis.rdb"), folder.path().join("dump.rdb")).expect("a copy");
        let server = RedisServer::start_with(&["--dir", folder.path().to_str().expect("a path")]);
        Self::Redis(server, folder)
    }

    fn url(&self) -> String {
        match self {
            Self::Redis(server, _) => server.url(),
            Self::Sqlite(file) => file.url(),
        }
    }
}

/// A deployment with the modules of the first release.
fn deployment(store: &str) -> Hourhand {
    let here = Hourhand::new(store, &[]);
    for kind in ["echo", "boom", "daily_report"] {
        let module = format!("{kind}.wasm");
        fs::copy(released("handlers").join(&module), here.handlers().join(&module)).expect("a copy");
    }
    here
}

/// Fails unless everything that was answered is there, and is what it was. There may be more, and queues in another order: those that need
/// attention come first.
fn assert_holds(at: &str, before: &Value, now: &Value) {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            for (key, value) in before {
                let Some(now) = now.get(key) else { panic!("{at}: {key} is missing") };
                assert_holds(&format!("{at}.{key}"), value, now);
            }
        }
        (Value::Array(before), Value::Array(now)) => {
            assert_eq!(before.len(), now.len(), "{at}: {now:#?}");
            for (place, before) in before.iter().enumerate() {
                let is_same = |now: &&Value| now["queue"] == before["queue"] && before["served"].is_boolean();
                assert_holds(at, before, now.iter().find(is_same).unwrap_or(&now[place]));
            }
        }
        _ => assert_eq!(before, now, "{at}"),
    }
}

fn what_was_stored_is_shown_as_it_was_and_goes_on(on: StoreKind) {
    let store = Stored::open(on);
    let here = deployment(&store.url());
    let file = released(if on == StoreKind::Redis { "redis.answers" } else { "sqlite.answers" });
    for line in fs::read_to_string(file).expect("answers").lines() {
        let asked: Value = serde_json::from_str(line).expect("JSON");
        let ask = asked["ask"].as_str().expect("a question");
        let answer = here.run(&[&ask.split(' ').collect::<Vec<_>>()[..], &["--json"]].concat());
        assert_eq!(
            answer.status.code().map(i64::from),
            asked["code"].as_i64(),
            "{ask}: {}",
            text(&answer.stderr)
        );
        if !asked["answer"].is_null() {
            let now = serde_json::from_slice(&answer.stdout).unwrap_or_else(|error| panic!("{ask}: {error}"));
            assert_holds(ask, &asked["answer"], &now);
        }
    }
    assert!(here.ok(&["doctor"]).contains("nothing is wrong"));

    here.ok(&["queue", "resume", "frozen"]);
    here.ok(&["dead", "retry", "dead"]);
    here.ok(&["job", "reschedule", "later", "--delay", "0"]);
    let _runner = here.runner(&["--dead-age", "none"]);
    for (id, state) in [("waits", "completed"), ("dead", "dead"), ("later", "completed")] {
        here.job_in(id, state, SOON);
    }
}

fn a_program_that_was_written_for_the_library_works(on: StoreKind) {
    let store = on.start();
    let folder = tempfile::tempdir().expect("a folder");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let store = client::open(&store.url()).expect("opened");
        let id = client::enqueue(store.clone(), folder.path()).await.expect("taken");
        let view = client::take_back(&*store, &id).await.expect("taken back");
        assert_eq!(view.job.payload, &b"{\"id\":7}"[..]);
    });
}

#[test]
fn a_program_with_the_released_script_enqueues() {
    let store = RedisServer::start();
    let here = deployment(&store.url());
    let key = |name: &str| format!("hourhand:{{0}}:{name}");
    let names = ["seq", "jobs", "past", "running", "ids", "lanes", "totals", "meta", "logs", "once:"];
    let due = ["h", "n", "l", "s"].map(|part| format!("due:echo:echo:{part}"));
    let script = redis::Script::new(&fs::read_to_string(released("enqueue.lua")).expect("the script"));
    let mut call = script.prepare_invoke();
    for name in names.iter().copied().chain(due.iter().map(String::as_str)) {
        call.key(key(name));
    }
    let arguments = ["1", "ab3de", "", "1", "echo", "echo"];
    let job = ["1", "by a script", "", "", "", "", "", "", "a program", "", r#"{"from":"outside"}"#];
    for argument in arguments.iter().chain(&job) {
        call.arg(*argument);
    }
    let answer: Vec<String> = call.invoke(&mut store.client()).expect("it is taken");
    assert_eq!(answer[..3], ["created", "by a script", "ready"]);
    let _runner = here.runner(&[]);
    here.job_in("by a script", "completed", SOON);
}

#[test]
fn jobs_in_a_released_spool_are_handed_over() {
    let store = SqliteFile::new();
    let here = deployment(&store.url());
    let folder = here.dir.path().join("spool");
    fs::create_dir(&folder).expect("a folder");
    fs::copy(released("spool.db"), folder.join("spool.db")).expect("a copy");
    let listed = here.json(&["spool", "list", "--spool-dir", "spool"]);
    assert_eq!(listed["items"][0]["id"], "spooled", "{listed:#}");
    here.ok(&["spool", "drain", "--all", "--spool-dir", "spool"]);
    assert_eq!(here.job("spooled")["payload"], r#"{"n":4}"#);
}

#[test]
fn settings_and_manifests_of_the_first_release_are_read() {
    let store = SqliteFile::new();
    let here = deployment(&store.url());
    fs::copy(released("hourhand.toml"), here.dir.path().join("hourhand.toml")).expect("a copy");
    fs::copy(released("handlers/echo.toml"), here.handlers().join("echo.toml")).expect("a copy");
    let ok = |args: &[&str]| {
        let output = here.command(args).env("SIGNING_KEY", "k").env("TZ", "UTC").output().expect("run");
        assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    };
    ok(&["enqueue", "echo", "--queue", "orders", "--id", "one"]);
    ok(&["handler", "check", "handlers/echo.wasm"]);
    ok(&["run", "--until-idle"]);
    ok(&["job", "show", "one"]);
    assert_eq!(here.job("one")["state"], "completed");
}

#[test]
fn every_command_has_the_flags_that_it_had() {
    let here = Hourhand::new("", &[]);
    let mut commands: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in fs::read_to_string(released("flags.txt")).expect("flags").lines() {
        let (command, flag) = line.rsplit_once(' ').expect("a command and a flag");
        commands.entry(command.trim().to_owned()).or_default().push(flag.to_owned());
    }
    assert!(commands.len() > 30);
    for (command, flags) in commands {
        let help = here.ok(&[&command.split(' ').collect::<Vec<_>>()[..], &["--help"]].concat());
        let known: Vec<&str> = help.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-')).collect();
        for flag in flags {
            assert!(known.contains(&&*flag), "{command} does not know {flag}");
        }
    }
}

#[test]
fn a_handler_that_was_written_for_the_sdk_works() {
    let store = SqliteFile::new();
    let here = Hourhand::new(&store.url(), &["promised"]);
    here.manifest("promised", "[allow]\nstate = true\nenqueue = [\"promised.child\"]\n");
    here.ok(&["enqueue", "promised", r#"{"id":7}"#, "--id", "p"]);
    let _runner = here.runner(&[]);
    let job = here.job_in("p", "completed", SOON);
    let result: Value = serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
    assert_eq!(result, json!({"runs": 1, "seen": null, "status": null, "child": "after p"}));
    assert_eq!(here.job("after p")["queue"], "children");
}
