//! The examples in C, Go and plain Rust, on a runner with the pool that a user has.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use crate::runners::stopping_early::children;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::languages::language;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually_within;

/// Compiling one of the large ones, beside whatever else this machine does.
const COMPILED: Duration = Duration::from_secs(600);

const ORDER: &str = r#"{"order": 7, "items": [{"name": "tea", "cents": 450, "count": 2}, {"name": "cup", "cents": 99, "count": 1}]}"#;
const EMPTY_ORDER: &str = r#"{"order": 7, "items": []}"#;
const C_ORDER: &str = "tea 450 2\ncup 99 1\n";

fn install(here: &Hourhand, module: &Path, kind: &str) {
    let staged = here.handlers().join(format!(".{kind}.staged"));
    fs::copy(module, &staged).expect("copy the module");
    fs::rename(&staged, here.handlers().join(format!("{kind}.wasm"))).expect("rename the module");
}

/// A runner once it serves all these kinds.
fn runner_with(here: &Hourhand, kinds: &[&str]) -> Runner {
    let runner = here.runner_unready(&[]);
    eventually_within("the runner serves", COMPILED, || {
        runner.log().contains("the runner serves").then_some(())
    });
    for kind in kinds {
        assert!(
            runner.log().contains(&format!("{kind}.wasm hash=")),
            "{kind} is loaded: {}",
            runner.log()
        );
    }
    runner
}

fn order(kind: &str) -> &'static str {
    if kind == "receipt_c" { C_ORDER } else { ORDER }
}

/// Checks a loaded example: its results, its log, and each way in which it fails.
fn completes_and_fails_as_it_should(here: &Hourhand, kind: &str) {
    // Two jobs, each in a sandbox of its own, get their own random numbers and times.
    let mut receipts = BTreeSet::new();
    let mut issued = 0;
    for n in 0..2 {
        let id = format!("{kind}-{n}");
        here.ok(&["enqueue", kind, order(kind), "--id", &id]);
        let job = here.job_in(&id, "completed");
        let result: Value =
            serde_json::from_str(job["result"].as_str().expect("a result")).expect("JSON");
        assert_eq!(result["cents"], 999, "{job:#}");
        assert!(
            receipts.insert(result["receipt"].as_str().expect("a receipt").to_owned()),
            "{receipts:?}"
        );
        let now = result["issued_ms"].as_u64().expect("a time");
        assert!(
            now > issued && now > 1_700_000_000_000,
            "{kind}: {now} after {issued}"
        );
        issued = now;
        let log = here.ok(&["job", "logs", &id]);
        assert!(
            log.contains(&format!("attempt 1 of job {id}")),
            "{kind}: {log}"
        );
    }
    let empty = if kind == "receipt_c" { "" } else { EMPTY_ORDER };
    for (payload, words) in [(empty, "no items"), ("tea", "expect")] {
        let id = format!("{kind}-{words}");
        here.ok(&["enqueue", kind, payload, "--id", &id]);
        let job = here.job_in(&id, "dead");
        assert_eq!(
            (&job["attempt"], &job["error"]["reason"]),
            (&json!(1), &json!("permanent")),
            "{job:#}"
        );
        let message = job["error"]["message"]
            .as_str()
            .expect("a message")
            .to_lowercase();
        assert!(message.contains(words), "{job:#}");
    }
}

/// On one store: to a handler, both are the same.
#[test]
fn the_examples_in_c_and_plain_rust_complete_and_fail_as_they_should() {
    let examples = [("c", "receipt_c"), ("plain-rust", "receipt_rs")];
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    examples
        .iter()
        .for_each(|(name, kind)| install(&here, &language(name), kind));
    let _runner = runner_with(&here, &examples.map(|(_, kind)| kind));
    examples
        .iter()
        .for_each(|(_, kind)| completes_and_fails_as_it_should(&here, kind));
}

/// Go's memory grows in large steps, as the order does.
fn a_large_order_completes(here: &Hourhand) {
    let items = vec![json!({"name": "tea", "cents": 1, "count": 3}); 20_000];
    let order = here.dir.path().join("order.json");
    fs::write(&order, json!({"order": 8, "items": items}).to_string()).expect("a file");
    here.ok(&[
        "enqueue",
        "receipt_go",
        "--payload-file",
        order.to_str().expect("a path"),
        "--id",
        "large",
    ]);
    let large = here.job_in("large", "completed");
    assert!(
        large["result"]
            .as_str()
            .expect("a result")
            .contains("\"cents\":60000"),
        "{large:#}"
    );
}

/// On one store: it is the compiler that takes the time.
#[test]
fn the_go_example_compiles_beside_running_jobs_runs_as_it_should_and_is_cached_for_a_restart() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    // A cache of its own, so that it really compiles.
    fs::write(
        here.dir.path().join("cached.toml"),
        "cache_dir = \"code\"\n",
    )
    .expect("a file");
    let start = || {
        let log = here.dir.path().join("cached.log");
        let file = fs::File::create(&log).expect("a log");
        let mut command =
            here.command(&["run", "--handlers", "handlers", "--config", "cached.toml"]);
        command
            .env_remove("HOURHAND_CACHE_DIR")
            .stderr(file)
            .stdout(std::process::Stdio::null());
        (command.spawn().expect("start a runner"), log)
    };
    let end = |mut runner: std::process::Child| {
        let _ = runner.kill();
        let _ = runner.wait();
    };
    let (runner, log) = start();
    let said = |words: &str| fs::read_to_string(&log).unwrap_or_default().contains(words);
    eventually_within("the runner serves", COMPILED, || {
        said("the runner serves").then_some(())
    });
    eventually_within("the first compile has ended", COMPILED, || {
        said("echo.wasm hash=").then_some(())
    });
    install(&here, &language("go"), "receipt_go");
    let pid = runner.id();
    let compiler = eventually_within("it compiles", COMPILED, || {
        // Until its exec, a child has the runner's arguments, and the runner waits for it.
        let arguments = |pid: u32| fs::read(format!("/proc/{pid}/cmdline")).ok();
        children(pid)
            .into_iter()
            .find(|child| arguments(*child) != arguments(pid))
    });
    // SAFETY: kill() has no memory effects; the pid is that of a child of our own runner.
    #[allow(
        unsafe_code,
        reason = "the standard library sends no signals but SIGKILL"
    )]
    let signal = |signal| assert_eq!(unsafe { libc::kill(compiler as i32, signal) }, 0);
    // The compile lasts until a job has completed beside it.
    signal(libc::SIGSTOP);
    here.ok(&["enqueue", "echo", "{}", "--id", "beside"]);
    here.job_in("beside", "completed");
    assert!(!said("receipt_go.wasm hash="));
    signal(libc::SIGCONT);
    eventually_within("it is loaded", COMPILED, || {
        assert!(
            !said("does not load"),
            "{}",
            fs::read_to_string(&log).unwrap_or_default()
        );
        said("receipt_go.wasm hash=").then_some(())
    });
    assert!(said("cached=false"));
    here.ok(&["enqueue", "receipt_go", ORDER, "--id", "first"]);
    let first = here.job_in("first", "completed");
    completes_and_fails_as_it_should(&here, "receipt_go");
    a_large_order_completes(&here);
    end(runner);

    let (runner, _) = start();
    eventually_within("the runner serves", COMPILED, || {
        said("the runner serves").then_some(())
    });
    let text = fs::read_to_string(&log).expect("a log");
    let loaded: Vec<&str> = text
        .lines()
        .filter(|line| line.contains("handler loaded"))
        .collect();
    assert_eq!(loaded.len(), 2, "{text}");
    assert!(
        loaded.iter().all(|line| line.contains("cached=true")),
        "{text}"
    );
    here.ok(&["enqueue", "receipt_go", ORDER, "--id", "second"]);
    let second = here.job_in("second", "completed");
    assert_eq!(second["handler"], first["handler"]);
    assert_ne!(second["result"], first["result"], "another receipt");
    assert_eq!(second["error"], json!(null));
    end(runner);
}
