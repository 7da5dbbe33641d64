//! The Rust projects of each release, and `handler upgrade`.

use std::fs;
use std::process::Command;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::check;
use hourhand_harness::paths::repository;

use super::dev::{BUILD, Session, edit};
use super::handler_new::{cargo_test, run_in};

const RELEASES: [&str; 5] = ["2dd5fd4", "6014989", "4b33cb5b", "b9a36f1f", "1847ae33"];

fn project_of(release: &str) -> Hourhand {
    let here = Session::folder();
    let archive = repository().join(format!("tests/released/{release}/rust-project.tar.gz"));
    let mut unpack = Command::new("tar");
    unpack
        .arg("-xmzf")
        .arg(archive)
        .current_dir(here.dir.path());
    check(&unpack.output().unwrap(), 0, "");

    if release == RELEASES[0] {
        let sdk = repository().join("sdk");
        edit(
            &here.dir.path().join("Cargo.toml"),
            "@SDK@",
            sdk.to_str().unwrap(),
        );
    }
    here
}

#[test]
fn the_copy_of_each_release_is_replaced_unless_it_has_edits() {
    check(
        &project_of(RELEASES[0]).run(&["handler", "upgrade"]),
        2,
        "git or a checkout",
    );

    for release in &RELEASES[1..] {
        let here = project_of(release);
        let source = here.dir.path().join("hourhand-sdk/src/lib.rs");
        edit(&source, "mod context;", "pub mod context;");
        check(&here.run(&["handler", "upgrade"]), 4, "local edits");

        edit(&source, "pub mod context;", "mod context;");
        edit(&source, "\n", "\r\n");
        assert_eq!(here.json(&["handler", "upgrade", "src"])["changed"], true);
        assert_eq!(here.json(&["handler", "upgrade"])["changed"], false);
    }
}

#[test]
fn edits_of_a_new_copy_are_named_and_only_force_drops_them() {
    let here = Session::folder();
    here.ok(&["handler", "new", "edited"]);
    let sources = here.dir.path().join("edited/hourhand-sdk/src");
    edit(
        &sources.join("lib.rs"),
        "mod context;",
        "mod context; mod mine;",
    );
    fs::write(sources.join("mine.rs"), "").unwrap();

    for command in [
        &["handler", "upgrade"][..],
        &["init", "--lang=rust", "--client-only"],
    ] {
        check(
            &run_in(&here, "edited", command),
            4,
            "changed or added: src/lib.rs, src/mine.rs)",
        );
    }

    edit(
        &sources.join("../Cargo.toml"),
        env!("CARGO_PKG_VERSION"),
        "0.100.0",
    );
    check(
        &here.run(&["handler", "upgrade", "edited"]),
        4,
        "has version 0.100.0",
    );

    here.ok(&["handler", "upgrade", "edited", "--force"]);
    assert!(!sources.join("mine.rs").exists());
}

#[test]
#[ignore = "it builds five SDKs: make old-projects"]
fn the_project_of_each_release_builds_tests_and_runs_under_dev() {
    for (release, minor) in RELEASES.into_iter().zip(1..) {
        let here = project_of(release);
        check(&cargo_test(here.dir.path()), 0, "");
        check(&run_in(&here, ".", &["handler", "test"]), 0, "3 passed");

        let mut dev = Session::start(here, &[]);
        dev.event_within(0, "serving", BUILD);
        let ended = dev.result_of(&format!(r#"greet_0_{minor} {{"name": "Ada"}}"#));
        assert_eq!(ended["result"], r#"{"text":"hello, Ada"}"#);
        dev.stop();

        if minor > 1 {
            let upgraded = project_of(release);
            upgraded.ok(&["handler", "upgrade"]);
            check(&run_in(&upgraded, ".", &["handler", "test"]), 0, "3 passed");
        }
    }
}
