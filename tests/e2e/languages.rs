//! Rust, TypeScript and Python behave the same: one table of cases, and the same handlers in each language.

mod awaits;
mod differential;
mod engine_state;
mod event_loop;
mod intl;
mod on_a_runner;
mod packages;
mod table;
mod top_level;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use hourhand_sandbox::{HandlerMetadata, read_handler_metadata};
use tempfile::TempDir;

use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::{build, link_packages};
use hourhand_harness::test_store::StoreKind;

const MANIFEST: &str = include_str!("languages/manifest.toml");
const MODULE: &str = "handlers/cases.wasm";

#[test]
fn all_cases_hold_in_rust() {
    check(&guest("cases"));
}

#[test]
fn all_cases_hold_in_typescript() {
    let dir = copies(&["cases.ts"]);
    check(&build(&dir.path().join("cases.ts")).unwrap_or_else(|error| panic!("{error}")));
}

#[test]
fn all_cases_hold_in_python() {
    let dir = copies(&["cases.py"]);
    check(&build(&dir.path().join("cases.py")).unwrap_or_else(|error| panic!("{error}")));
}

#[test]
fn the_fake_host_of_typescript_agrees_with_the_runner() {
    let dir = copies(&["cases.ts", "fake_host.ts"]);
    link_packages(dir.path());
    table::check_fake_host(
        dir.path(),
        Command::new("node").args(["--import", "hourhand/register", "fake_host.ts"]),
    );
}

#[test]
fn the_fake_host_of_python_agrees_with_the_runner() {
    let dir = copies(&["cases.py", "fake_host.py"]);
    let library = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk/python");
    table::check_fake_host(
        dir.path(),
        Command::new("python3")
            .args(["-B", "fake_host.py"])
            .env("PYTHONPATH", library),
    );
}

fn source(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../tests/e2e/languages")
        .join(name)
}

/// A temporary directory with these sources.
fn copies(names: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for name in names {
        fs::copy(source(name), dir.path().join(name)).expect("copy a source");
    }
    dir
}

/// On one store: to a handler, both are the same.
fn check(module: &Path) {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    let dir = here.dir.path().display();
    let settings = format!(
        "[ceiling]\nprivate = ['127.0.0.0/8']\n[secrets]\nmail_key = {{ file = '{dir}/mail_key' }}\n\
         [databases.shop]\nurl = 'sqlite://{dir}/shop.db'\n"
    );
    let files = [
        ("hourhand.toml", &*settings),
        ("mail_key", table::MAIL_KEY),
        ("shop.db", ""),
    ];
    files
        .iter()
        .for_each(|(name, text)| fs::write(here.dir.path().join(name), text).expect("a file"));
    fs::copy(module, here.dir.path().join(MODULE)).expect("copy the module");
    here.manifest("cases", MANIFEST);

    table::check_module(&here, MODULE);
    assert_eq!(declared(module), declared(&guest("cases")));
    on_a_runner::check(&here);
}

/// The settings that a module declares. The JSON of `handler check` lacks the jitter.
fn declared(module: &Path) -> Vec<HandlerMetadata> {
    let mut handlers =
        read_handler_metadata(&fs::read(module).expect("a module")).expect("valid settings");
    assert_eq!(
        handlers[0].sdk_version.as_deref(),
        Some(env!("CARGO_PKG_VERSION"))
    );

    for handler in &mut handlers {
        // These depend on the SDK, and not on the handler's settings.
        handler.early_env.clear();
        handler.sdk_version = None;
        handler.checks_local_times = false;
    }
    handlers.sort_by(|a, b| a.kind.as_str().cmp(b.kind.as_str()));
    handlers
}
