//! Handlers as members of an application's workspace. `shipping/rust_shop.rs` runs a whole one.

use std::fs;
use std::path::Path;
use std::process::Command;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::machine::toolchain::with_toolchain;
use hourhand_harness::output::{check, text};
use hourhand_harness::paths::scratch;
use hourhand_harness::waiting::eventually_within;
use serde_json::Value;

use super::dev::{BUILD, Session, edit};
use super::handler_new::run_in;

const APPLICATION: &str =
    "# ours\n[package]\nname = \"app\"\nedition = \"2024\"\n\n[profile.release]\ndebug = true\n";

fn write(root: &Path, path: &str, text: &str) {
    fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
    fs::write(root.join(path), text).unwrap();
}

/// A single package that doesn't compile.
fn application(more_manifest: &str) -> Hourhand {
    let here = Session::folder();
    write(
        here.dir.path(),
        "Cargo.toml",
        &format!("{APPLICATION}{more_manifest}"),
    );
    write(
        here.dir.path(),
        "src/main.rs",
        "compile_error!(\"the application was built\");",
    );
    here
}

/// Runs a command of `handler`, checks its exit code and stderr, and returns its stdout.
#[track_caller]
fn handler(here: &Hourhand, dir: &str, words: &str, code: i32, stderr: &str) -> String {
    let args = Vec::from_iter(["handler"].into_iter().chain(words.split(' ')));
    let mut command = here.command(&args);
    with_toolchain(&mut command).env_remove("HOURHAND_HANDLERS");
    let output = command
        .current_dir(here.dir.path().join(dir))
        .output()
        .unwrap();
    check(&output, code, stderr);
    text(&output.stdout)
}

#[test]
fn members_share_one_sdk_and_a_refusal_writes_nothing() {
    let here = application("");
    let root = here.dir.path();
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    write(root, ".cargo/config.toml", "[build]\r\njobs = 1");

    handler(&here, ".", "new app --member", 4, "has a crate app already");
    handler(&here, ".", "new handlers --member", 2, "such as jobs");
    handler(
        &here,
        ".",
        "new a --member --lang sql",
        2,
        "only a handler in Rust",
    );
    assert_eq!(read("Cargo.toml"), APPLICATION);

    handler(&here, ".", "new first --member", 0, "hourhand-sdk");
    handler(
        &here,
        "first",
        "new second --member --no-cases --dir ../crates/second",
        0,
        "",
    );
    handler(&here, ".", "new alone", 0, "--member");

    let manifest = read("Cargo.toml");
    assert!(manifest.starts_with(APPLICATION), "{manifest}");
    assert!(
        manifest.contains(r#"members = ["first", "crates/second"]"#),
        "{manifest}"
    );
    assert!(read(".cargo/config.toml").starts_with("[build]\r\njobs = 1\r\n"));
    assert_eq!(
        read(".cargo/config.toml")
            .matches("-zstack-size=131072")
            .count(),
        1
    );
    assert!(!root.join("first/hourhand-sdk").exists());
    handler(&here, "crates/second", "test", 2, "no case");
}

#[test]
fn a_member_takes_the_sdk_from_where_the_application_has_its_jobs() {
    let source = r#"{ git = "https://git.example/hourhand", branch = "release/0.6" }"#;
    let here = application(&format!("[dependencies]\nhourhand-jobs = {source}\n"));
    handler(&here, ".", "new jobs --member", 0, "");

    let manifest = fs::read_to_string(here.dir.path().join("Cargo.toml")).unwrap();
    assert!(
        manifest.contains(&format!("hourhand-sdk = {source}")),
        "{manifest}"
    );
    assert!(!here.dir.path().join("hourhand-sdk").exists());
}

/// The crate `member_jobs` has the kinds `word` and `count`. Its word comes from `words`, through `types`.
fn application_with_two_kinds() -> Hourhand {
    let here = application("");
    let root = here.dir.path();
    check(&run_in(&here, ".", &["init", "--lang=rust"]), 0, "");
    handler(
        &here,
        ".",
        "new member_jobs --member --no-cases --dir jobs",
        0,
        "",
    );

    let script = "cargo new --lib --vcs none types && cargo new --lib --vcs none words && \
        cargo add -p types --path words && cargo add -p types --path hourhand-sdk/jobs && \
        cargo add -p types serde@1 && cargo add -p member_jobs --path types";
    let mut shell = Command::new("sh");
    check(
        &with_toolchain(shell.args(["-c", script]).current_dir(root))
            .output()
            .unwrap(),
        0,
        "",
    );

    let types = r#"
        pub use words::WORD;
        #[derive(serde::Deserialize, hourhand_jobs::Job)] #[job(kind = "word")] pub struct Word;"#;
    let handlers = r#"
        use hourhand_sdk::prelude::*;
        #[handler(typed)] fn word(_: types::Word) -> &'static str { types::WORD }
        #[handler] fn count(ctx: &Context) -> bool { ctx.state().set("n", &1).is_ok() }"#;
    write(root, "words/src/lib.rs", r#"pub const WORD: &str = "one";"#);
    write(root, "types/src/lib.rs", types);
    write(root, "jobs/src/lib.rs", handlers);

    write(
        root,
        "hourhand.toml",
        &format!("secrets.webhook.file = {:?}", root.join("secret")),
    );
    write(root, "secret", "whsec_MDEyMzQ1Njc4OWFiY2RlZg==");
    edit(
        &root.join("handlers/app.toml"),
        r#"{ env = "HOURHAND_WEBHOOK_URL" }"#,
        "'https://shop.example'",
    );
    here
}

/// One test, because its parts share their build.
#[test]
fn each_command_finds_the_manifests_and_dev_follows_path_dependencies() {
    let here = application_with_two_kinds();
    let root = here.dir.path().to_owned();
    handler(&here, ".", "build", 0, "`hourhand` profile");

    write(
        &root,
        "jobs/manifests/counts.toml",
        "kinds = ['count']\nallow = { state = true, secrets.webhook = 'read' }",
    );
    handler(
        &here,
        ".",
        "build",
        2,
        "for the kind count, got counts.toml and member_jobs.toml",
    );
    fs::remove_file(root.join("jobs/manifests/member_jobs.toml")).unwrap();
    handler(&here, ".", "check", 2, "for the kind word, got none");
    write(&root, "jobs/manifests/words.toml", "kinds = ['word']");
    handler(
        &here,
        ".",
        "build",
        4,
        "member_jobs.wasm both have the kind count",
    );
    let changes = handler(&here, "types/src", "build --take-over", 0, "");
    assert!(
        changes.contains("removed  handlers/member_jobs.wasm"),
        "{changes}"
    );
    assert!(handler(&here, "jobs", "list", 0, "").contains("words.wasm"));
    assert!(root.join("handlers/words.wasm").exists());

    write(
        &root,
        "jobs/fixtures/a.toml",
        "kind = 'count'\nexpect = { outcome = 'completed', result = true }",
    );
    for dir in [".", "jobs"] {
        handler(&here, dir, "test", 0, "1 passed");
        assert!(handler(&here, dir, "run --kind count", 0, "").contains("result    true"));
    }

    let module = scratch().join("new-handlers/wasm32-wasip1/hourhand/member_jobs.wasm");
    let reports = handler(
        &here,
        ".",
        &format!("check --json {}", module.display()),
        0,
        "",
    );
    let reports: Vec<Value> = reports.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(
        [&reports[0]["kinds"][0], &reports[1]["kinds"][0]],
        ["count", "word"]
    );
    assert!(
        reports[0]["memory_bytes_initial"].as_u64().unwrap() < 1 << 20,
        "the stack is small"
    );

    // A test needs only the secrets that its manifests grant.
    let unset = "secrets.other.env = 'UNSET'\nsecrets.webhook";
    edit(&root.join("hourhand.toml"), "secrets.webhook", unset);
    handler(&here, "jobs/src", "test", 0, "1 passed");
    edit(&root.join("hourhand.toml"), unset, "secrets.webhook");

    write(&root, "handlers/schedules.toml", "");
    here.install("echo", "echo");
    let mut dev = Session::start(here, &[]);
    dev.event_within(0, "built", BUILD);
    assert_eq!(dev.result_of("count")["result"], "true");
    assert_eq!(dev.result_of("word")["result"], r#""one""#);
    for file in ["app.toml", "echo.wasm", "schedules.toml"] {
        assert!(
            root.join(".hourhand/handlers").join(file).exists(),
            "{file}"
        );
    }

    edit(&root.join("words/src/lib.rs"), "one", "two");
    eventually_within("the edit serves", BUILD, || {
        (dev.result_of("word")["result"] == r#""two""#).then_some(())
    });
    dev.stop();
}
